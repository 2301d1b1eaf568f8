//! Questions to the other members that decide whether this node may run, or stop: has a restored cluster taken their
//! place, is this data directory an old copy, and do they have all that this node has?

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use snakepit_proto::history::HistoryRank;
use snakepit_proto::peer::raft_client::RaftClient;
use snakepit_proto::{headers, peer};
use snakepit_storage::{LogStorage as _, NodeAddress, StateStorage as _};
use tonic::Status;

use crate::group::Group;
use crate::members::introduction::{LocalNode, old_copy};
use crate::members::next_step::{is_majority, voters};
use crate::members::reports::is_complete;
use crate::network::{PeerChannel, new_channel};
use crate::runtime::{self, LogBackend, StateBackend};

/// Maximum time for a node to respond.
const TIMEOUT: Duration = Duration::from_secs(1);
const HANDOVER_RETRY_AFTER: Duration = Duration::from_millis(200);

async fn ask(
    local: &LocalNode,
    channel: PeerChannel,
) -> Result<peer::AcknowledgedResponse, Status> {
    let incarnation = local.incarnation().to_owned();
    let mut client = RaftClient::new(channel);
    let response = client.acknowledged(peer::AcknowledgedRequest { incarnation });
    match runtime::timeout(TIMEOUT, response).await {
        Ok(response) => Ok(response?.into_inner()),
        Err(_) => Err(Status::deadline_exceeded("it does not respond")),
    }
}

/// Ask a node on a new connection.
pub(super) async fn ask_anew(
    local: &LocalNode,
    node: u64,
    address: &NodeAddress,
) -> Result<peer::AcknowledgedResponse, Status> {
    ask(local, new_channel(local, node, address, Arc::default())).await
}

/// Why this data directory is an old copy, if it is at another address than the cluster knows. This must be asked before
/// the first other call, which would take the address from the original.
///
/// # Errors
///
/// If the stores cannot be read.
pub async fn moved_copy(
    local: &LocalNode,
    log: &LogBackend,
    state: &StateBackend,
) -> std::io::Result<Option<String>> {
    let mut members = state.member_addresses()?;
    let known = members.remove(&local.id());
    if known.is_none_or(|known| known.peer == local.address().peer) {
        return Ok(None);
    }
    let last = log.bounds()?.1.max(state.applied()?.last);
    let last = last.map_or(0, |id| id.index);
    let visitor = &local.as_visitor();
    let answers = members.iter().map(async |(id, address)| {
        let acknowledged = ask_anew(visitor, *id, address).await.ok()?.index;
        (acknowledged > last).then(|| old_copy(last, acknowledged, *id))
    });
    Ok(join_all(answers).await.into_iter().flatten().next())
}

/// A restored cluster that has replaced this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Successor {
    /// The rank of its history.
    pub rank: u64,
    /// The address of a member of this cluster, at which one of its nodes answers.
    pub address: String,
}

impl Group {
    /// Ask all other members. Returns their ids, addresses and responses.
    async fn ask_members(&self) -> Vec<(u64, String, Result<peer::AcknowledgedResponse, Status>)> {
        let mut members = self.status().members;
        members.retain(|member| member.id != self.local().id());
        let answers = members.into_iter().map(async |member| {
            let channel = self.channel_to(member.id, &member.address);
            (
                member.id,
                member.address.peer,
                ask(self.local(), channel).await,
            )
        });
        join_all(answers).await
    }

    /// The latest restored cluster that has replaced this one, and answers at the address of a member.
    pub async fn replaced_by(&self) -> Option<Successor> {
        let own = self.inner.store.history_rank()?;
        let answers = self.ask_members().await.into_iter();
        let successors = answers.filter_map(|(_, address, response)| {
            let refusal = response.err()?;
            let other = refusal.metadata().get(headers::HISTORY)?.to_str().ok()?;
            let other: HistoryRank = other.parse().ok()?;
            let rank = other.rank;
            other.replaces(&own).then_some(Successor { rank, address })
        });
        successors.max_by_key(|successor| successor.rank)
    }

    /// Wait until a majority of the remaining voters has all keys and segments that this node could give them.
    pub async fn handed_over(&self) {
        let (index, own) = (self.applied_index().get(), self.local().id());
        loop {
            let answers = self.ask_members().await.into_iter();
            let complete = answers.filter_map(|(id, _, response)| {
                let report = response.ok()?.report.unwrap_or_default();
                is_complete(&report, index, |unasked| unasked != own).then_some(id)
            });
            let complete = complete.collect();
            if is_majority(&voters(&self.goal()), &complete) {
                return;
            }
            runtime::sleep(HANDOVER_RETRY_AFTER).await;
        }
    }
}
