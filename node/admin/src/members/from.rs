//! Begins a local cluster with the data of a backup, or of a stopped cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use snakepit_backup::load_settings;
use snakepit_backup::restore::{OldEvents, RemovalReport, RestorePlan};
use snakepit_client::{Client, Member, Moment};
use snakepit_local::inherit::{Overrides, Predecessor};
use snakepit_local::{BASE_PORT, Layout, NODES, Record, settings};
use snakepit_report::format::{time, without_fraction};
use snakepit_report::{Error, Notes, Result, failed, file, tell};
use snakepit_storage::MembershipRecord;
use snakepit_storage::restore::{Purpose, RestoreSource};
use tokio::time::Instant;

use crate::change;

/// The data of the new cluster.
pub(super) struct OldData {
    path: PathBuf,
    source: OldEvents,
    /// The stopped cluster, if it was a local one.
    cluster: Option<Predecessor>,
    /// The members of the stopped cluster; none for a backup.
    members: MembershipRecord,
}

impl OldData {
    pub fn open(path: &Path, at: Option<Moment>, notes: Notes) -> Result<Self> {
        let cluster = path.is_dir().then(|| Predecessor::find(path)).transpose()?;
        let mut cluster = cluster.flatten();
        cluster.as_ref().map_or(Ok(()), check_not_nested)?;
        let mut paths = vec![path.to_owned()];
        if let Some(old) = cluster
            .as_ref()
            .filter(|_| Layout::new(Some(path)).is_ok_and(|it| it.record().exists()))
        {
            let dirs = old.data_dirs();
            if dirs.iter().any(|dir| !dir.starts_with(old.layout.dir())) {
                let shown = Vec::from_iter(dirs.iter().map(|dir| dir.display().to_string()));
                tell!(
                    notes,
                    "warning: the old nodes' data is in {}, but the new nodes keep theirs in the cluster's directory",
                    shown.join(", ")
                );
                paths = dirs;
            }
        }
        let source = OldEvents::open(&paths, at, notes).map_err(|mut error| {
            if let Some(old) = &cluster
                && old.record.nodes.iter().any(|node| node.running().is_some())
            {
                error.hint = Some(format!(
                    "stop the old cluster with `snakepit cluster down --dir {}`, and run the command again",
                    old.layout.dir().display()
                ));
            }
            error
        })?;
        let mut members = MembershipRecord::default();
        match &source.events {
            RestoreSource::Nodes(nodes) => members.clone_from(nodes.membership()),
            RestoreSource::Backup(_) => cluster = None,
        }
        Ok(Self {
            path: path.to_owned(),
            source,
            cluster,
            members,
        })
    }

    /// Whether the source is a local cluster, whose record and settings the new one takes over.
    pub fn is_local_cluster(&self) -> bool {
        self.cluster.is_some()
    }

    /// The record of the new cluster. What the user does not choose is as in the old one. The copy of a backup gets an
    /// id of its own, because the original may still run.
    pub fn record(&self, layout: &Layout, nodes: Option<u16>, base_port: Option<u16>) -> Record {
        let has_vote = |id: u64| {
            let mut configs = self.members.configs.iter();
            !self.members.nodes.contains_key(&id) || configs.any(|voters| voters.contains(&id))
        };
        let mut record = match &self.cluster {
            Some(old) => old.record.successor(nodes, base_port, has_vote),
            None => Record::new(nodes.unwrap_or(NODES), base_port.unwrap_or(BASE_PORT)),
        };
        if let RestoreSource::Nodes(nodes) = &self.source.events {
            nodes.cluster_id().clone_into(&mut record.cluster_id);
        }
        record.node_key = record.node_key.map(|_| layout.node_key());
        record.restored = true;
        record
    }

    /// Write the keys and settings of the nodes, and restore the data on the first one. The caller then saves the record.
    pub async fn restore(
        self,
        (layout, record): (&Layout, &Record),
        mut plan: RestorePlan,
        overrides: &Overrides,
        notes: Notes,
    ) -> Result {
        begin(layout, &self.path)?;
        let mut left_out = Vec::new();
        match &self.cluster {
            Some(old) => left_out.extend(old.hand_over(layout, record, overrides)?),
            None => settings::write(layout, record)?,
        }
        let load = |id| {
            load_settings(Some(&layout.settings(id))).map_err(|error| match &self.cluster {
                Some(old) => error.context(&format!(
                    "the settings from {} must be corrected there",
                    old.layout.dir().display()
                )),
                None => error,
            })
        };
        let settings = record.nodes.iter().map(|node| load(node.id));
        let settings = settings.collect::<Result<Vec<_>>>()?.swap_remove(0);
        let elsewhere = self.members_elsewhere(record);
        if !elsewhere.is_empty() {
            // These nodes could form a quorum of their own. Once replaced, they stop when they reach the new node.
            plan.purpose = Purpose::Replace;
        }
        let is_backup = self.source.moment.is_some();
        let restored = plan.run(self.source, settings, notes).await?;
        tell!(
            notes,
            "restored {} events and {} sessions, up to {}",
            restored.events,
            restored.sessions,
            without_fraction(&time(restored.time_ms))
        );
        if let Some(report) = RemovalReport::of(&restored, false) {
            for line in report.lines() {
                tell!(notes, "{line}");
            }
            report.advise(is_backup, notes);
        }
        if !restored.removed_pools.is_empty() && (restored.rewrite.is_some() || !is_backup) {
            tell!(
                notes,
                "warning: --workers 0 has removed these pools: {}\nhint: deploy them again, or repeat the restore without that option",
                restored.removed_pools.join(", ")
            );
        }
        if !left_out.is_empty() {
            tell!(
                notes,
                "warning: the new cluster must not share the old one's archives, so these settings were not copied: {}\nhint: add them to each node.toml in {}, with new places beside the old ones, and restart the cluster",
                left_out.join(", "),
                layout.dir().display()
            );
        }
        if !elsewhere.is_empty() {
            tell!(
                notes,
                "warning: the nodes at {} are not part of the restored cluster\nhint: on each of those machines, move the cluster's directory away, and join again; `snakepit cluster invite` prints the command",
                elsewhere.join(", ")
            );
        }
        Ok(())
    }

    /// The addresses of the old members on other machines, if the new cluster answers where they expect the old one.
    fn members_elsewhere(&self, record: &Record) -> Vec<String> {
        let old = self.cluster.as_ref().map(|old| &old.record);
        let Some(old) =
            old.filter(|old| (&old.address, old.base_port) == (&record.address, record.base_port))
        else {
            return Vec::new();
        };
        let others = self.members.nodes.iter();
        let others = others.filter(|(id, _)| old.address.is_some() && old.node(**id).is_err());
        others.map(|(_, address)| address.client.clone()).collect()
    }
}

/// Refuse a source that contains another directory of the same cluster. `mv default old` has that result if an earlier
/// removal has left `old` behind, and the outer directory then lacks all later writes.
fn check_not_nested(old: &Predecessor) -> Result {
    let dir = old.layout.dir();
    let entries = fs::read_dir(dir).map_err(Error::file("read", dir))?;
    for entry in entries.flatten() {
        let inner = Layout::new(Some(&entry.path()))?;
        if let Ok(Some(record)) = Record::find(&inner)
            && record.cluster_id == old.record.cluster_id
        {
            let (dir, inner) = (dir.display(), inner.dir().display());
            return Err(failed!("{dir} contains another directory of the same cluster, which may have later writes: {inner}")
                .hint("move the inner directory out, and pass the one that ran last to --from"));
        }
    }
    Ok(())
}

/// Mark a directory without a record as the target of a restore, and remove the nodes of an unfinished one.
fn begin(layout: &Layout, source: &Path) -> Result {
    let source = source.canonicalize().unwrap_or_else(|_| source.to_owned());
    let source = source.as_os_str().as_encoded_bytes();
    let is_repeated = fs::read(layout.restoring()).is_ok_and(|earlier| earlier == source);
    if !is_repeated {
        // The new cluster would get the keys of the earlier source.
        check_not_restoring(layout)?;
    }
    let entries = fs::read_dir(layout.dir()).map_err(Error::file("read", layout.dir()))?;
    for id in entries
        .flatten()
        .filter_map(|entry| Layout::node_id(&entry.path()))
    {
        let folder = layout.node(id);
        if !is_repeated {
            return Err(
                failed!("{} already exists, and may have data", folder.display())
                    .hint("move it away, or choose a new directory with --dir"),
            );
        }
        fs::remove_dir_all(&folder).map_err(Error::file("remove", &folder))?;
    }
    file::write(&layout.restoring(), source)
}

/// Refuse to create another cluster in place of an unfinished restore.
pub(super) fn check_not_restoring(layout: &Layout) -> Result {
    let Ok(source) = fs::read(layout.restoring()) else {
        return Ok(());
    };
    let (dir, source) = (layout.dir().display(), String::from_utf8_lossy(&source));
    Err(failed!("the restore from {source} into {dir} has not finished").hint(format!(
        "run the same `snakepit cluster up --from` command again; to give up instead, delete what it has written in {dir}: node-*, node.key, cluster.key, cluster.pub and restoring"
    )))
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
            voter: !record.non_voters.contains(&node.id),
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
