//! Adds nodes to a running cluster.

use snakepit_client::{Client, Endpoint, Member};
use snakepit_local::spawn::{self, Started};
use snakepit_local::{Layout, NodeRecord, Record, lock, settings};
use snakepit_report::{Result, failed, tell};
use tokio::time::Instant;

use super::Members;
use crate::change;

/// The numbers of the new nodes, and all members.
type Added = (Vec<u64>, Vec<Member>);

impl Members<'_> {
    /// Add running nodes, and wait until they have joined.
    pub async fn add(&self, client: &Client, endpoints: &[Endpoint], vote: bool) -> Result<Added> {
        let ids = self.propose(client, endpoints, vote, false).await?;
        self.finish(client, ids, vote).await
    }

    /// Start new nodes of a local cluster, and wait until they have joined.
    pub async fn add_here(&self, layout: &Layout, count: u16, vote: bool) -> Result<Added> {
        let record = Record::find(layout)?.ok_or_else(|| {
            let dir = layout.dir().display();
            failed!("there is no cluster in {dir} to start new nodes for")
                .hint("start the new nodes yourself, and pass their client addresses")
        })?;
        let client = self.connect.client_of(&record)?;
        let highest = client.status().await?.highest_node_id;
        let nodes = prepare(layout, count, highest)?;
        let mut started = Vec::new();
        let proposed = async {
            for node in &nodes {
                started.push(spawn::start(layout, node, self.notes)?);
            }
            let endpoints = nodes.iter().map(|node| node.client.parse());
            let endpoints = endpoints.collect::<Result<Vec<Endpoint>, _>>()?;
            self.propose(&client, &endpoints, vote, true).await
        };
        let proposed = proposed.await;
        if proposed.is_err() {
            // The cluster does not know them.
            started.iter_mut().for_each(Started::kill);
            let ids: Vec<u64> = nodes.iter().map(|node| node.id).collect();
            Record::remove_nodes(layout, &ids)?;
        }
        self.finish(&client, proposed?, vote).await
    }

    /// Tell the cluster about the new nodes as soon as they answer. Returns their numbers.
    async fn propose(
        &self,
        client: &Client,
        endpoints: &[Endpoint],
        vote: bool,
        are_here: bool,
    ) -> Result<Vec<u64>> {
        let deadline = Instant::now() + self.wait;
        let mut members = Vec::new();
        for endpoint in endpoints {
            let member = change::new_member(client, endpoint, deadline).await?;
            members.push(Member {
                voter: vote,
                // The directories of nodes on this machine have their ids in their names.
                takes_any_id: member.takes_any_id && !are_here,
                ..member
            });
        }
        let before = client.status().await?.members;
        let ids = client.change_nodes(members.clone(), Vec::new()).await?;
        for (new, id) in members.iter().zip(&ids) {
            if new.node_id != *id {
                tell!(
                    self.notes,
                    "the node at {} gets the id {id}",
                    new.client_address
                );
            }
            let is_old = |old: &&Member| old.peer_address == new.peer_address && old.node_id != *id;
            for old in before.iter().filter(is_old) {
                tell!(
                    self.notes,
                    "node {id} has the same address as node {}, and replaces that node if it is lost",
                    old.node_id
                );
            }
        }
        Ok(ids)
    }

    /// Wait until the new nodes have joined.
    async fn finish(&self, client: &Client, ids: Vec<u64>, vote: bool) -> Result<Added> {
        let deadline = Instant::now() + self.wait;
        let members = change::wait(client, &ids, &[], deadline).await?;
        if vote {
            change::check_votes(&members, &ids)?;
        }
        change::warn_if_lost(client, self.notes).await;
        Ok((ids, members))
    }
}

/// Record new nodes, and write their settings.
fn prepare(layout: &Layout, count: u16, highest_id: u64) -> Result<Vec<NodeRecord>> {
    let _lock = lock(layout)?;
    let mut record = Record::load(layout)?;
    record.skip_ids(highest_id);
    let nodes = (0..count).map(|_| record.add_node());
    let nodes = nodes.collect::<Result<Vec<_>>>()?;
    for node in &nodes {
        settings::write_node(layout, &record, node)?;
    }
    record.save(layout)?;
    Ok(nodes)
}
