//! Connections to the other nodes. Log entries, snapshots, and votes with heartbeats use separate channels, so that
//! none of them delays the others.

mod append;
mod commit_delay;
mod heartbeat;
mod snapshot;
pub(crate) mod stalled;
mod vote;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures_util::Stream;
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{
    Backoff, NetBackoff, NetSnapshot, NetStreamAppend, RPCOption, RPCTypes, RaftNetworkFactory,
};
use openraft::raft::{AppendEntriesRequest, AppendResult, SnapshotResponse};
use snakepit_proto::peer;
use snakepit_proto::peer::raft_client::RaftClient;
use snakepit_storage::{NodeAddress, SnapshotRef};
use tonic::Code;

use crate::peers::channels::{Channels, PeerChannel, Purpose};
use crate::peers::local_node::SharedTrust;
use crate::read::lease::Leases;
use crate::store::convert::wire;
use crate::types::{Snapshot, TypeConfig, Vote};
use crate::{PEER_MESSAGE_BYTES_MAX, runtime};

/// Minimum timeout for opening a stream, which takes up to three round trips with TLS.
const OPEN_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// The result of a call to another node.
type RpcResult<T> = Result<T, RPCError<TypeConfig>>;
/// The results of a stream of log entries.
type AppendResults<'s> = BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>;

/// Creates connections for openraft.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) channels: Arc<Channels>,
    /// Maximum delay of a message that contains only a commit index.
    pub(crate) commit_delay_max: Duration,
    pub(crate) trust: SharedTrust,
    pub(crate) leases: Arc<Leases>,
}

impl Network {
    fn connection(&self, target: u64, node: &NodeAddress, purpose: Purpose) -> Connection {
        Connection {
            channels: self.channels.clone(),
            commit_delay_max: self.commit_delay_max,
            trust: self.trust.clone(),
            leases: self.leases.clone(),
            target,
            member: node.clone(),
            acknowledged: self.channels.acknowledged(node),
            purpose,
            idle: None,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, node: &NodeAddress) -> Connection {
        self.connection(target, node, Purpose::Append)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &NodeAddress) -> Connection {
        self.connection(target, node, Purpose::Control)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &NodeAddress) -> Connection {
        self.connection(target, node, Purpose::Snapshot)
    }
}

/// A connection to one node for one purpose.
pub(crate) struct Connection {
    channels: Arc<Channels>,
    commit_delay_max: Duration,
    trust: SharedTrust,
    leases: Arc<Leases>,
    target: u64,
    /// The node's addresses in the membership, which may be old.
    member: NodeAddress,
    /// Last committed entry that the other node has acknowledged.
    acknowledged: Arc<AtomicU64>,
    purpose: Purpose,
    idle: Option<heartbeat::Idle>,
}

impl Connection {
    /// A client at the node's latest known address.
    fn client(&self, purpose: Purpose) -> RaftClient<PeerChannel> {
        RaftClient::new(self.channels.get(self.target, &self.member, purpose))
            .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX)
    }

    /// Fails while this node gives way, because each of its messages would put off the election.
    fn check_may_send(&self) -> RpcResult<()> {
        match self.channels.links.is_giving_way() {
            true => Err(bad_message("this node leaves leadership to the others")),
            false => Ok(()),
        }
    }

    /// Run a call with a timeout. A node that does not respond in time counts as unreachable.
    async fn with_timeout<T>(
        &self,
        action: RPCTypes,
        timeout: Duration,
        call: impl Future<Output = Result<T, tonic::Status>>,
    ) -> RpcResult<T> {
        match runtime::timeout(timeout, call).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(status)) => {
                if status.code() == Code::FailedPrecondition {
                    self.channels.refusals.log(self.target, &status);
                }
                Err(unreachable_peer(&status))
            }
            Err(_) => Err(Timeout {
                action,
                id: self.channels.local.id(),
                target: self.target,
                timeout,
            }
            .into()),
        }
    }
}

/// Record the report in a node's response. Fails if the node is too old, so that its response doesn't count.
fn record_report(channels: &Channels, node: u64, report: Option<peer::Report>) -> RpcResult<()> {
    channels.reports.record(node, report).map_err(|status| {
        channels.refusals.log(node, &status);
        unreachable_peer(&status)
    })
}

fn unreachable_peer(status: &tonic::Status) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::from_string(format!(
        "{}: {}",
        status.code(),
        status.message()
    )))
}

fn bad_message(error: impl std::fmt::Display) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::from_string(error))
}

impl NetBackoff<TypeConfig> for Connection {
    fn backoff(&self) -> Option<Backoff> {
        None
    }
}

impl NetStreamAppend<TypeConfig> for Connection {
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<AppendResults<'s>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.purpose == Purpose::Control {
            let responses = heartbeat::stream(self, input, option);
            return Box::pin(std::future::ready(Ok(responses)));
        }
        Box::pin(append::stream(self, input, option))
    }
}

impl NetSnapshot<TypeConfig> for Connection {
    type SnapshotData = SnapshotRef;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            result = snapshot::send(self, vote, snapshot) => result,
        }
    }
}
