//! Selects the node from which a backup reads, and the last event that it must copy.

use std::cmp::Reverse;
use std::time::Duration;

use futures_util::future::join_all;
use snakepit_client::{
    Client, ClientError, ClientOptions, Consistency, Endpoint, GetCheckpointResponse,
    StatusResponse, clock, is_member,
};
use snakepit_evidence::source::last_index;
use snakepit_report::format::time;
use snakepit_report::{Error, Notes, Result, failed, tell};
use snakepit_storage::History;
use snakepit_storage::lineage::Beginning;
use tokio::time::{Instant, sleep};

/// Time limit for a node to return its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_AFTER: Duration = Duration::from_millis(50);
const SEE_STATUS: &str = "see `snakepit cluster status`";

/// A cluster, at the moment of a backup.
#[derive(Clone)]
pub(crate) struct Original {
    pub client: Client,
    pub status: StatusResponse,
    /// The tree of all events up to this moment.
    pub end: GetCheckpointResponse,
    pub time: String,
    pub history: History,
    /// Why no majority has confirmed that these are all acknowledged writes.
    pub unconfirmed: Option<String>,
}

impl Original {
    pub async fn open(client: Client) -> Result<Self> {
        let (client, first) = away_from_leader(client).await?;
        let now_ms = clock::now_ms();
        let confirming = client.clone().with_consistency(Consistency::Linearizable);
        let (index, unconfirmed) = match last_index(&confirming).await {
            Ok(index) => (index, None),
            Err(ClientError::Unavailable(reason) | ClientError::Unknown(reason)) => {
                (0, Some(reason.text))
            }
            Err(error) => return Err(error.into()),
        };
        let client = client.with_consistency(match unconfirmed {
            Some(_) => Consistency::Stale,
            None => Consistency::Linearizable,
        });
        let status = status_after(&client, index).await?;
        let histories = status.history.as_ref().zip(first.history.as_ref());
        if histories.is_some_and(|(own, named)| own != named) {
            return Err(failed!(
                "the responding nodes have two different histories, so nothing was copied"
            )
            .hint(SEE_STATUS));
        }
        if status.position == 0 {
            return Err(match unconfirmed {
                Some(reason) => Error::unavailable(reason),
                None => failed!("the cluster has no events yet"),
            });
        }
        let end = client.checkpoint(status.position).await?;
        if end.chain_hash != status.chain_head {
            return Err(failed!("the nodes have different events").hint(SEE_STATUS));
        }
        let history = history_of(&status).ok_or_else(|| {
            failed!("node {} cannot read the cluster's history", status.node_id).hint(SEE_STATUS)
        })?;
        Ok(Self {
            client,
            status,
            end,
            time: time(now_ms),
            history,
            unconfirmed,
        })
    }

    /// The last event whose loss may be accepted. Another member still has the later ones, although this one may not.
    pub async fn last_acceptable(&self, notes: Notes) -> Result<u64> {
        let mut last = u64::MAX;
        for (member, reached) in self.client.locate(self.status.members.clone()).await {
            let id = member.node_id;
            let dropped = reached.map(|it| it.status.dropped_position).map_err(|_| {
                Error::unavailable(format!(
                    "node {id} does not respond, and may still have the lost events"
                ))
                .hint("start or remove it, and run the command again")
            })?;
            if dropped < self.status.dropped_position.min(last) {
                last = dropped;
                tell!(
                    notes,
                    "node {id} still has the events after {last}, so their loss is not accepted; if the archive lacks them, make it the leader"
                );
            }
        }
        Ok(last)
    }
}

fn history_of(status: &StatusResponse) -> Option<History> {
    let history = status.history.clone()?;
    let beginning = |id| Beginning {
        id,
        ..Beginning::default()
    };
    Some(History {
        beginnings: history.ids.into_iter().map(beginning).collect(),
        line: history.line,
        rank: history.rank,
        is_copy: history.is_copy,
        removals: history.removals,
    })
}

/// The status of a node that has applied a log index. Behind a proxy, each request may go to another node.
async fn status_after(client: &Client, index: u64) -> Result<StatusResponse> {
    let deadline = Instant::now() + client.options().timeout;
    loop {
        let status = client.status().await?;
        if status.applied_index >= index {
            return Ok(status);
        }
        if Instant::now() >= deadline {
            let reason = format!("node {} is missing the latest writes", status.node_id);
            return Err(Error::unavailable(reason).hint(SEE_STATUS));
        }
        sleep(RETRY_AFTER).await;
    }
}

/// The nodes that answer at these addresses. A connection string without a key allows only its own ones.
pub(crate) async fn statuses(
    client: &Client,
    endpoints: Vec<Endpoint>,
) -> Vec<(Endpoint, StatusResponse)> {
    let client = client.with_timeout_at_most(STATUS_TIMEOUT);
    let answers = endpoints.into_iter().map(async |endpoint| {
        let status = client.status_at(&endpoint).await.ok()?;
        Some((endpoint, status))
    });
    join_all(answers).await.into_iter().flatten().collect()
}

/// Prefer a member that has all archived events and does not lead, because the leader has the most work. Also returns the
/// status of the node that has named the members.
async fn away_from_leader(client: Client) -> Result<(Client, StatusResponse)> {
    // If old nodes and a restored cluster both run, the client learns here which of them to use.
    statuses(&client, client.endpoints()).await;
    let first = client.status().await?;
    let members = &first.members;
    let addresses = members
        .iter()
        .filter_map(|member| member.client_address.parse().ok());
    let mut nodes = statuses(&client, addresses.collect()).await;
    // A node of another history may have the address of a member.
    nodes.retain(|(_, status)| members.iter().any(|member| is_member(status, member)));
    let mut losses = nodes.iter().flat_map(|(_, status)| &status.lost_events);
    let has_loss = losses.any(|loss| !loss.is_accepted);
    nodes.sort_by_key(|(_, status)| {
        let is_whole = status.missing.is_none_or(|missing| missing.segments == 0);
        Reverse((
            status.leader_id != 0,
            is_whole,
            // A node that has not dropped the lost events yet can repair the archive.
            has_loss.then_some(Reverse(status.dropped_position)),
            status.role == "follower",
            status.applied_index,
        ))
    });
    if nodes.is_empty() {
        return Ok((client, first));
    }
    // If members answer, the other addresses of the client add nothing, and may belong to old nodes.
    let endpoints = nodes.into_iter().map(|(endpoint, _)| endpoint);
    let options = ClientOptions {
        finds_nodes: false,
        ..client.options().clone()
    };
    Ok((Client::new(endpoints, options)?, first))
}
