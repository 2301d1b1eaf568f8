//! Begins a local cluster with the data of a backup, or of a stopped cluster.

use std::fs;
use std::path::Path;
use std::time::Duration;

use snakepit_backup::load_settings;
use snakepit_backup::restore::{OldEvents, RemovalReport, RestorePlan};
use snakepit_client::{Client, Member, Moment};
use snakepit_local::{BASE_PORT, Layout, NODES, Record, settings};
use snakepit_report::{Error, Notes, Result, tell};
use snakepit_storage::restore::RestoreSource;
use tokio::time::Instant;

use crate::change;

/// The data of the new cluster.
pub(super) struct OldData {
    source: OldEvents,
    /// The stopped cluster, if it was a local one.
    cluster: Option<(Layout, Record)>,
}

impl OldData {
    pub fn open(path: &Path, at: Option<Moment>, notes: Notes) -> Result<Self> {
        let source = OldEvents::open(&[path.to_owned()], at, notes)?;
        let mut cluster = None;
        if let RestoreSource::Nodes(_) = source.events {
            let layout = Layout::new(Some(path))?;
            cluster = Record::find(&layout)?.map(|record| (layout, record));
        }
        Ok(Self { source, cluster })
    }

    /// The record of the new cluster. What the user does not choose is as in the old one. The copy of a backup gets an
    /// id of its own, because the original may still run.
    pub fn record(&self, nodes: Option<u16>, base_port: Option<u16>) -> Record {
        let old = self.cluster.as_ref().map(|(_, record)| record);
        let old_nodes = old.and_then(|old| u16::try_from(old.nodes.len()).ok());
        let nodes = nodes.or(old_nodes).unwrap_or(NODES);
        let old_port = old.map(|old| old.base_port);
        let mut record = Record::new(nodes, base_port.or(old_port).unwrap_or(BASE_PORT));
        if let RestoreSource::Nodes(nodes) = &self.source.events {
            nodes.cluster_id().clone_into(&mut record.cluster_id);
        }
        if let Some(old) = old {
            record.pool.clone_from(&old.pool);
            record.raft.clone_from(&old.raft);
        }
        record.restored = true;
        record
    }

    /// Restore the data on the first node.
    pub async fn restore(
        self,
        layout: &Layout,
        record: &Record,
        plan: RestorePlan,
        notes: Notes,
    ) -> Result {
        if let Some((old, _)) = &self.cluster {
            // Checkpoints of the old cluster stay valid.
            for (from, to) in [
                (old.signing_key(), layout.signing_key()),
                (old.verifying_key(), layout.verifying_key()),
            ] {
                if from.exists() && !to.exists() {
                    fs::copy(&from, &to).map_err(Error::file("copy", &from))?;
                }
            }
        }
        settings::write(layout, record)?;
        let settings = load_settings(Some(&layout.settings(record.nodes[0].id)))?;
        let (scope, is_backup) = (plan.remove.clone(), self.source.moment.is_some());
        let restored = plan.run(self.source, settings, notes).await?;
        tell!(
            notes,
            "restored {} events and {} sessions",
            restored.events,
            restored.sessions
        );
        if let Some(report) = RemovalReport::of(scope.as_ref(), &restored, false) {
            for line in report.lines() {
                tell!(notes, "{line}");
            }
            report.advise(is_backup, notes);
            if !restored.removed_pools.is_empty() {
                tell!(
                    notes,
                    "warning: --workers 0 has removed these pools: {}\nhint: deploy them again, or repeat the restore without that option",
                    restored.removed_pools.join(", ")
                );
            }
            if let Some((old_layout, old)) = &self.cluster {
                warn_about_settings((old_layout, old), (layout, record), notes)?;
            }
        }
        Ok(())
    }
}

/// After a removal, the new cluster takes the place of the old one, but it has new settings files.
fn warn_about_settings(
    (old_layout, old): (&Layout, &Record),
    (layout, record): (&Layout, &Record),
    notes: Notes,
) -> Result {
    let edited = Vec::from_iter(settings::edited(old_layout, old)?);
    if !edited.is_empty() {
        tell!(
            notes,
            "warning: these settings of the old nodes were not copied: {}\nhint: add them to each node.toml in {}, with new places for archives, and restart the cluster",
            edited.join(", "),
            layout.dir().display()
        );
    }
    if old.pool.is_none() && record.pool.is_some() {
        tell!(
            notes,
            "warning: the new nodes have a default pool in their settings, which the old ones had not\nhint: if you don't want it, delete [[pool]] from each node.toml, and restart the cluster"
        );
    }
    Ok(())
}

/// Add the other nodes to the cluster of the first one as soon as they answer, and wait until they have votes. If that
/// takes too long, the leader continues.
pub(super) async fn join(
    client: &Client,
    record: &Record,
    time_limit: Duration,
    notes: Notes,
) -> Result {
    let deadline = Instant::now() + time_limit;
    let mut members = Vec::new();
    for node in &record.nodes[1..] {
        let endpoint = node.client.parse()?;
        let member = change::new_member(client, &endpoint, deadline).await?;
        members.push(Member {
            voter: true,
            ..member
        });
    }
    if members.is_empty() {
        return Ok(());
    }
    let ids = client.change_nodes(members, Vec::new()).await?;
    if let Err(error) = change::wait(client, &ids, &[], deadline).await {
        error.tell("warning", notes);
    }
    Ok(())
}
