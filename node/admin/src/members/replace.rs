//! Replaces a node with a new one.

use snakepit_client::{Client, Endpoint, Member};
use snakepit_local::{Layout, NodeRecord, Record, lock, settings, spawn, stop};
use snakepit_report::{Error, Result, failed, tell};
use tokio::time::Instant;

use super::Members;
use crate::change;
use crate::status::STATUS_TIMEOUT;

impl Members<'_> {
    /// Replace a node with a running one, which may have been started here. Also returns whether no member has some keys or
    /// segments.
    pub async fn replace(
        &self,
        client: &Client,
        lost: u64,
        new: &Endpoint,
        is_here: bool,
    ) -> Result<(Member, bool)> {
        let deadline = Instant::now() + self.wait;
        change::find_remaining(client, client.status().await?.members, &[lost]).await;
        let mut member = change::new_member(client, new, deadline).await?;
        // The directories of nodes on this machine have their ids in their names.
        member.takes_any_id &= !is_here;
        let patient = client.clone().with_timeout(self.wait);
        member.node_id = patient.replace_node(lost, member.clone()).await?;
        change::wait(client, &[member.node_id], &[lost], deadline).await?;
        Ok((member, change::warn_if_lost(client, self.notes).await))
    }

    /// Start a node here. It gets the addresses of a lost one, so that clients need no new addresses.
    pub async fn replace_here(&self, layout: &Layout, lost: u64) -> Result<(Member, bool)> {
        let record = Record::find(layout)?.ok_or_else(|| {
            let dir = layout.dir().display();
            failed!("there is no cluster in {dir} to start a new node for").hint(
                "start the new node yourself, and pass its client address with --with HOST:PORT",
            )
        })?;
        self.stop_without_data(layout, &record, lost).await?;
        let others = match self.connect.named_client()? {
            Some(named) => named,
            None => self.connect.client_of(&record)?,
        };
        // The new node of an interrupted command may be needed for a quorum.
        if record.nodes.iter().all(|node| node.replaces != Some(lost)) {
            self.check_quorum(&others, lost).await?;
        }
        let status = others.with_timeout(STATUS_TIMEOUT).status().await;
        let highest_id = status.map_or(0, |status| status.highest_node_id);
        let (record, node) = prepare(layout, lost, highest_id)?;
        let client = self.client_of_others(&record, node.id)?;
        if node.running().is_none() {
            spawn::start(layout, &node, self.notes)?;
        }
        let (member, is_lost) = self
            .replace(&client, lost, &node.client.parse()?, true)
            .await?;
        if let Ok(old) = record.node(lost) {
            // It stops by itself as soon as it has no vote.
            stop::wait_until_ended(std::slice::from_ref(old), self.wait).await?;
            Record::remove_nodes(layout, &[lost])?;
        }
        Record::change(layout, |record| {
            if let Some(new) = record.nodes.iter_mut().find(|other| other.id == node.id) {
                new.replaces = None;
            }
        })?;
        let advice = match is_lost {
            true => "keep it",
            false => "delete it when you no longer need it",
        };
        let dir = layout.node(lost);
        tell!(
            self.notes,
            "the data of node {lost} remains in {}; {advice}",
            dir.display()
        );
        Ok((member, is_lost))
    }

    /// Without a quorum, the replacement would fail after it has taken the place of a node that may still be repaired.
    async fn check_quorum(&self, others: &Client, lost: u64) -> Result {
        // Any linearizable read will do, whether it finds something or not.
        match others
            .clone()
            .with_timeout(self.wait)
            .get_session("default")
            .await
        {
            Err(error) if error.is_outage() => {
                let message =
                    format!("node {lost} was not replaced, because the cluster has no quorum");
                Err(Error::unavailable(message).hint(
                    "start the other nodes; if their data is damaged too, stop all of them, and restore it with `snakepit cluster up --dir NEW --from DIR`",
                ))
            }
            _ => Ok(()),
        }
    }

    /// A client of the nodes that the new one joins.
    fn client_of_others(&self, record: &Record, new: u64) -> Result<Client> {
        let others = record.nodes.iter().filter(|other| other.id != new);
        let others = others.map(|other| other.client.parse());
        let mut others = others.collect::<Result<Vec<Endpoint>, _>>()?;
        if others.is_empty() {
            let named = self.connect.named_client()?.ok_or_else(|| {
                Error::usage("--endpoints is missing").hint(
                    "all other nodes are on other machines: pass one of them with --endpoints",
                )
            })?;
            others = named.endpoints();
        }
        self.connect.client_at(record, others)
    }

    /// Stop the lost node if it runs with an empty directory. It has no vote, so the cluster does not need it.
    async fn stop_without_data(&self, layout: &Layout, record: &Record, lost: u64) -> Result {
        let mut nodes = record.nodes.iter();
        let running = nodes.find(|node| node.id == lost && node.running().is_some());
        if let Some(node) = running.filter(|_| record.begun) {
            let client = self.connect.client_at(record, vec![node.client.parse()?])?;
            let status = client.with_timeout(STATUS_TIMEOUT).status().await;
            if status.is_ok_and(|status| status.members.is_empty()) {
                stop::kill(layout, lost).await?;
            }
        }
        Ok(())
    }
}

/// Record a new node, unless an interrupted command has already done so.
fn prepare(layout: &Layout, lost: u64, highest_id: u64) -> Result<(Record, NodeRecord)> {
    let _lock = lock(layout)?;
    let mut record = Record::load(layout)?;
    let existing = record.nodes.iter().find(|node| node.replaces == Some(lost));
    if let Some(node) = existing.cloned() {
        return Ok((record, node));
    }
    let old = record.node(lost)?.clone();
    record.skip_ids(highest_id);
    let mut node = old.clone();
    match old.running() {
        Some(_) => node = record.add_node()?,
        None => (node.id, node.process) = (record.new_id(), None),
    }
    node.replaces = Some(lost);
    // A lost node makes room for the new one, and a running one stays until it has stopped.
    record
        .nodes
        .retain(|other| other.id != node.id && other.client != node.client);
    record.nodes.push(node.clone());
    settings::write_node(layout, &record, &node)?;
    record.save(layout)?;
    Ok((record, node))
}
