//! Removes nodes from a running cluster.

use snakepit_client::{Client, JobId, Member};
use snakepit_local::{Layout, NodeRecord, Record, stop};
use snakepit_report::{Result, tell};
use tokio::time::Instant;

use super::Members;
use crate::change;

/// Time without a response after which a node may not learn that it is removed, in milliseconds.
const SILENCE_MS: u64 = 2_000;

/// A cluster after nodes have left it.
#[derive(Debug)]
pub struct Removed {
    /// The remaining members.
    pub members: Vec<Member>,
    /// Whether all removed nodes have stopped.
    pub are_stopped: bool,
    /// Whether no member has some keys or segments.
    pub is_lost: bool,
    /// The jobs that the removal has interrupted.
    pub interrupted: Vec<JobId>,
}

impl Members<'_> {
    /// Remove nodes, and wait until they have left. The directory may have started some of them.
    pub async fn remove(&self, client: &Client, layout: &Layout, ids: &[u64]) -> Result<Removed> {
        let status = client.status().await?;
        let removed = on_this_machine(layout, &status.cluster_id, ids)?;
        change::find_remaining(client, status.members, ids).await;
        let members = client.leader_status().await?.members;
        let mut are_stopped = true;
        let is_elsewhere = |id: &&u64| removed.iter().all(|node| node.id != **id);
        for id in ids.iter().filter(is_elsewhere) {
            match members.iter().find(|member| member.node_id == *id) {
                Some(member) if member.silent_ms.is_none_or(|time_ms| time_ms < SILENCE_MS) => {
                    continue;
                }
                Some(_) => tell!(
                    self.notes,
                    "node {id} is not responding; if it comes back, it will shut itself down"
                ),
                None => tell!(self.notes, "node {id} is not a member"),
            }
            are_stopped = false;
        }
        let leaving = members.iter().map(|member| member.node_id);
        let leaving: Vec<_> = leaving.filter(|id| ids.contains(id)).collect();
        let were_members = !leaving.is_empty();
        let drained = self.drain(client, &leaving).await;
        let deadline = Instant::now() + self.wait;
        if let Err(error) = client.change_nodes(Vec::new(), ids.to_vec()).await {
            self.resume(client, &drained).await;
            return Err(error.into());
        }
        let members = change::wait(client, &[], ids, deadline).await;
        self.resume(client, &drained).await;
        let interrupted = self.report_interrupted(client, &drained).await;
        let members = members?;
        let is_lost = change::warn_if_lost(client, self.notes).await;
        if removed.is_empty() && were_members && !is_lost {
            tell!(
                self.notes,
                "delete the data directories of removed nodes: they still contain the keys of sealed sessions"
            );
        }
        if !removed.is_empty() {
            stop::wait_until_ended(&removed, self.wait).await?;
            Record::remove_nodes(layout, ids)?;
            for node in removed.iter().filter(|_| !is_lost) {
                tell!(
                    self.notes,
                    "delete {}: it still contains the data of node {}, including the keys of sealed sessions",
                    layout.node(node.id).display(),
                    node.id
                );
            }
        }
        Ok(Removed {
            members,
            are_stopped,
            is_lost,
            interrupted,
        })
    }
}

/// Those of the nodes that the directory has started for this cluster.
fn on_this_machine(layout: &Layout, cluster_id: &str, ids: &[u64]) -> Result<Vec<NodeRecord>> {
    let record = Record::find(layout)?.filter(|record| record.cluster_id == cluster_id);
    let nodes = record.into_iter().flat_map(|record| record.nodes);
    Ok(nodes.filter(|node| ids.contains(&node.id)).collect())
}
