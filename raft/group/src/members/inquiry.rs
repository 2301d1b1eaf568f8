//! Questions to the other members that decide whether this node may run, or stop: has a restored cluster taken their
//! place, is this data directory an old copy, and do they have all that this node has?

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use snakepit_machine::VERSIONS;
use snakepit_proto::lineage::HistoryRank;
use snakepit_proto::peer::raft_client::RaftClient;
use snakepit_proto::{headers, peer};
use snakepit_storage::{LogStorage as _, NodeAddress, StateStorage as _};
use tonic::Status;

use crate::group::Group;
use crate::members::next_step::{is_majority, voters};
use crate::peers::channels::{PeerChannel, new_channel};
use crate::peers::introduction::{REMOVED, old_copy};
use crate::peers::local_node::LocalNode;
use crate::peers::reports::{is_complete, too_old};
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

/// A data directory that has not moved, but was copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MovedCopy {
    /// It lacks acknowledged entries. This is the reason.
    Old(String),
    /// The original still runs at this address.
    Second(String),
}

/// Whether this data directory is a copy, if it is at another address than the cluster knows. This must be asked before
/// the first other call, which would take the address from the original.
///
/// # Errors
///
/// If the stores cannot be read.
pub async fn moved_copy(
    local: &LocalNode,
    log: &LogBackend,
    state: &StateBackend,
) -> std::io::Result<Option<MovedCopy>> {
    let mut members = state.member_addresses()?;
    let known = members.remove(&local.id());
    let Some(known) = known.filter(|known| known.peer != local.address().peer) else {
        return Ok(None);
    };
    let last = log.bounds()?.1.max(state.applied()?.last);
    let last = last.map_or(0, |id| id.index);
    let visitor = &local.as_visitor();
    let answers = members.iter().map(async |(id, address)| {
        let acknowledged = ask_anew(visitor, *id, address).await.ok()?.index;
        (acknowledged > last).then(|| old_copy(last, acknowledged, *id))
    });
    let (reasons, original) = join(join_all(answers), ask_anew(visitor, local.id(), &known)).await;
    let old = reasons.into_iter().flatten().next().map(MovedCopy::Old);
    // Only a leader knows what others have acknowledged, so nobody can tell this about its own copy.
    Ok(old.or(original.ok().map(|_| MovedCopy::Second(known.peer))))
}

/// Why a node must not take part any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Dismissal {
    /// A restored cluster has replaced that of the node.
    Replaced {
        /// The rank of its history.
        rank: u64,
        /// The address of a member, at which one of its nodes answers.
        address: String,
    },
    /// The node was removed while it did not respond.
    Removed,
    /// The cluster still runs with a member that is too old for this release. This is the reason.
    OldMember(String),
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

    /// Ask at the addresses of all members whether this node may still take part. Restored clusters up to a rank do not
    /// count.
    pub async fn dismissal(&self, ignored_rank: u64) -> Option<Dismissal> {
        let own = self.inner.store.history_rank();
        let mut answers = self.ask_members().await.into_iter();
        // Once the cluster has moved on, it is the old member that stops.
        let applied = self.inner.store.applied();
        let is_old_cluster = applied.is_ok_and(|it| it.machine_version < *VERSIONS.start());
        answers.find_map(|(id, address, response)| {
            let refusal = match response {
                Ok(response) => {
                    let reason = too_old(id, &response.report.unwrap_or_default());
                    return reason.filter(|_| is_old_cluster).map(Dismissal::OldMember);
                }
                Err(refusal) => refusal,
            };
            let header = |name| refusal.metadata().get(name)?.to_str().ok();
            if header(headers::ERROR_KIND) == Some(REMOVED) {
                return Some(Dismissal::Removed);
            }
            let other: HistoryRank = header(headers::HISTORY)?.parse().ok()?;
            let rank = other.rank;
            let is_replaced = other.replaces(own.as_ref()?) && rank > ignored_rank;
            is_replaced.then_some(Dismissal::Replaced { rank, address })
        })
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
