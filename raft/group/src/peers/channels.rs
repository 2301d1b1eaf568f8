//! Long-lived channels and streams to the other nodes, and a rate-limited log of the calls that they reject.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_proto::headers;
use snakepit_storage::NodeAddress;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::interceptor::InterceptedService;
use tonic::{Response, Status, Streaming};

use crate::peers::addresses::Addresses;
use crate::peers::links::Links;
use crate::peers::local_node::{Introducer, LocalNode};
use crate::peers::reports::Reports;
use crate::runtime::{Instant, lock};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    Append,
    Control,
    Snapshot,
    Forward,
    Calls,
    /// A lost message blocks its connection, so large probes have their own.
    Probe,
    Streams(usize),
}

/// A channel to another node. Each call on it introduces this node.
pub type PeerChannel = InterceptedService<Transport, Introducer>;

pub(crate) struct Channels {
    pub(crate) local: LocalNode,
    channels: Mutex<BTreeMap<(u64, Purpose), (NodeAddress, PeerChannel)>>,
    pub(crate) addresses: Arc<Addresses>,
    /// Last committed entry that each data directory has acknowledged, by its incarnation.
    acknowledged: Mutex<BTreeMap<String, Arc<AtomicU64>>>,
    /// Highest read index that another node waits for.
    awaited: watch::Sender<u64>,
    /// Last entry of the latest snapshot that was sent to each node.
    snapshots: Mutex<BTreeMap<u64, u64>>,
    pub(crate) reports: Arc<Reports>,
    pub(crate) links: Links,
    /// Calls between nodes that were refused.
    pub(crate) refusals: Refusals,
}

impl Channels {
    pub(crate) fn new(local: LocalNode, reports: Arc<Reports>, addresses: Arc<Addresses>) -> Self {
        Self {
            local,
            channels: Mutex::default(),
            addresses,
            acknowledged: Mutex::default(),
            awaited: watch::Sender::new(0),
            snapshots: Mutex::default(),
            reports,
            links: Links::default(),
            refusals: Refusals::default(),
        }
    }

    /// The last committed entry that a node has acknowledged. The caller updates it with each response.
    pub(crate) fn acknowledged(&self, address: &NodeAddress) -> Arc<AtomicU64> {
        let mut all = lock(&self.acknowledged);
        all.entry(address.incarnation.clone()).or_default().clone()
    }

    /// Like [`Self::acknowledged`], for the id of a data directory; 0 if none is known.
    pub(crate) fn acknowledged_by(&self, incarnation: &str) -> u64 {
        let all = lock(&self.acknowledged);
        all.get(incarnation)
            .map_or(0, |index| index.load(Ordering::Relaxed))
    }

    /// Another node waits for a read index. The commit index must be sent without delay once it reaches this index.
    pub(crate) fn await_commit(&self, index: u64) {
        self.awaited.send_if_modified(|awaited| {
            let is_higher = index > *awaited;
            *awaited = index.max(*awaited);
            is_higher
        });
    }

    /// The highest read index that another node waits for.
    pub(crate) fn awaited(&self) -> watch::Receiver<u64> {
        self.awaited.subscribe()
    }

    /// Record that a snapshot with the last entry `last` is being sent to a node.
    pub(crate) fn record_snapshot(&self, node: u64, last: u64) {
        lock(&self.snapshots).insert(node, last);
    }

    /// The last entry of the latest snapshot that was sent to a node; 0 if there is none.
    pub(crate) fn snapshot_sent_to(&self, node: u64) -> u64 {
        lock(&self.snapshots).get(&node).copied().unwrap_or(0)
    }

    /// The channel to a node, at its latest known address. `member` are its addresses in the membership. It connects with
    /// its first use, and reconnects after a failure.
    pub(crate) fn get(&self, target: u64, member: &NodeAddress, purpose: Purpose) -> PeerChannel {
        let address = self.addresses.of(target, Some(member));
        let address = address.unwrap_or_else(|| member.clone());
        let mut channels = lock(&self.channels);
        if let Some((known, channel)) = channels.get(&(target, purpose))
            && *known == address
        {
            return channel.clone();
        }
        let acknowledged = self.acknowledged(&address);
        let channel = new_channel(&self.local, target, &address, acknowledged);
        channels.insert((target, purpose), (address, channel.clone()));
        channel
    }
}

/// Create a channel to a node. It connects with its first use.
pub(crate) fn new_channel(
    local: &LocalNode,
    target: u64,
    address: &NodeAddress,
    acknowledged: Arc<AtomicU64>,
) -> PeerChannel {
    let introducer = local.introduce_to(target, address, acknowledged);
    InterceptedService::new(connect_to(local, &address.peer), introducer)
}

#[cfg(feature = "simulation")]
use crate::simulation::SimulatedChannel as Transport;
#[cfg(not(feature = "simulation"))]
use tonic::transport::Channel as Transport;

#[cfg(feature = "simulation")]
fn connect_to(local: &LocalNode, address: &str) -> Transport {
    crate::simulation::connect(local.id(), address)
}

#[cfg(not(feature = "simulation"))]
fn connect_to(local: &LocalNode, address: &str) -> Transport {
    use tonic::transport::Endpoint;

    /// Idle time after which a ping is sent. Pings are the only timeout of heartbeats and streams.
    const PING_AFTER: Duration = Duration::from_millis(1_000);
    /// Maximum time for the response to a ping before the connection is closed.
    const PING_TIMEOUT: Duration = Duration::from_millis(1_000);
    /// Maximum time to establish a connection.
    const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        // The settings were checked, so the address can be parsed. The fallback address never responds.
        .unwrap_or_else(|_| Endpoint::from_static("http://127.0.0.1:0"));
    let endpoint = endpoint
        .tcp_nodelay(true)
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(PING_AFTER)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(8 << 20)
        .initial_connection_window_size(16 << 20);
    snakepit_proto::transport::connect(endpoint, local.security().clone())
}

/// A long-lived stream with one request at a time, so that each request costs one message in each direction.
///
/// [`Exchange::request`] consumes the stream and returns it with the response. If a request is dropped before its
/// response arrives, the stream is closed.
#[derive(Debug)]
pub(crate) struct Exchange<Q, A> {
    requests: mpsc::Sender<Q>,
    responses: Streaming<A>,
}

impl<Q, A> Exchange<Q, A> {
    /// Open a stream. `call` sends the requests and returns the responses.
    pub(crate) async fn open<F>(call: impl FnOnce(ReceiverStream<Q>) -> F) -> Result<Self, Status>
    where
        F: Future<Output = Result<Response<Streaming<A>>, Status>>,
    {
        let (requests, outgoing) = mpsc::channel(1);
        let responses = call(ReceiverStream::new(outgoing)).await?.into_inner();
        Ok(Self {
            requests,
            responses,
        })
    }

    /// Send a request and wait for the response.
    pub(crate) async fn request(mut self, request: Q) -> Result<(A, Self), Status> {
        let ended = || Status::unavailable("the stream has ended");
        self.requests.send(request).await.map_err(|_| ended())?;
        let response = self.responses.message().await?.ok_or_else(ended)?;
        Ok((response, self))
    }
}

/// The kind of the error for a call to a lost member, from the node that replaces it. Nobody needs to act.
pub(super) const REPLACING: &str = "replacing";
/// Minimum time before the same refusal is logged again.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of refusals that are remembered for this.
const REFUSALS_MAX: usize = 64;

/// The logged refusals, by node and reason, and the time of logging.
#[derive(Debug, Default)]
pub(crate) struct Refusals(Mutex<BTreeMap<(u64, String), Instant>>);

impl Refusals {
    /// Log a refusal, unless the same one was logged recently.
    pub(crate) fn log(&self, node: u64, status: &Status) {
        let reason = status.message();
        let mut logged = lock(&self.0);
        logged.retain(|_, at| at.elapsed() < REFUSAL_LOG_INTERVAL);
        let key = (node, reason.to_owned());
        if logged.len() < REFUSALS_MAX && !logged.contains_key(&key) {
            match status.metadata().get(headers::ERROR_KIND) {
                Some(kind) if kind == REPLACING => tracing::info!(node, "{reason}"),
                _ => tracing::error!(node, reason, "a request between nodes was rejected"),
            }
            logged.insert(key, Instant::now());
        }
    }
}
