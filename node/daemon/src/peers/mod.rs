//! The other nodes of the cluster: polls the tools and load of their workers, and forwards calls to them.
//!
//! | Module | Purpose |
//! |---|---|
//! | `requests` | Short requests about keys, releases and calls |
//! | `items` | Streams a job's items from the node that runs it |
//! | `known_tools` | Omits unchanged tool specs from load reports |

mod items;

pub(crate) mod known_tools;
mod requests;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use futures_util::{Stream, StreamExt};
use snakepit_pool::{Affinity, Busy, Journal, KnownTool, Load, Provider, StartingPool};
use snakepit_proto::bridge::{ExecuteToolResponse, ToolChunk, ToolSpec};
use snakepit_proto::headers;
use snakepit_proto::peer::calls_client::CallsClient;
use snakepit_proto::peer::keys_client::KeysClient;
use snakepit_proto::peer::releases_client::ReleasesClient;
use snakepit_proto::peer::{
    CapacityRequest, CapacityResponse, PoolCapacity, RoutedCall, WorkerCapacity,
};
use snakepit_proto::tools::ANY_TOOL;
use snakepit_proto::transport::{WholeRequests, never_begun};
use snakepit_raft::{Group, MemberStatus, PeerChannel};
use snakepit_storage::NodeAddress;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

pub(crate) use self::requests::KEYS_PER_REQUEST_MAX;
use self::requests::with_timeout;
use crate::failure::{ErrorKind, marked_status, unavailable};
use crate::locks::Locked as _;
use crate::tasks;

/// Pause between requests for a node's capacity.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum wait for a node's capacity or the state of a call. A node that does not report its capacity gets only the
/// calls of sessions that are bound to its workers.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// For this long, a node that doesn't report is assumed to be busy rather than down.
const LATE_MAX: Duration = Duration::from_secs(5);

/// Another node of the cluster.
#[derive(Debug)]
struct Peer {
    address: NodeAddress,
    client: CallsClient<WholeRequests<PeerChannel>>,
    keys: KeysClient<PeerChannel>,
    releases: ReleasesClient<PeerChannel>,
    /// For the items of jobs. There are several, because a connection carries only 1,024 requests.
    items: [CallsClient<PeerChannel>; 4],
    load: Mutex<PeerLoad>,
}

/// What this node knows about the load of another one.
#[derive(Debug, Default)]
struct PeerLoad {
    /// The last report of the node. `None` if it did not respond the last request.
    report: Option<CapacityResponse>,
    /// Number of unfinished calls that this node has sent since the last poll.
    new_calls: u32,
    /// Number of unfinished calls that this node has sent to selected workers, by worker id.
    worker_calls: HashMap<String, u32>,
    /// Number of finished polls, including those without a response.
    polls: u64,
    /// While the node does not respond: since when, and its last report.
    unresponsive: Option<(Instant, CapacityResponse)>,
    /// How often the node has stopped responding.
    outages: u64,
}

impl PeerLoad {
    /// The last report about a pool.
    fn pool(&mut self, name: &str) -> Option<&mut PoolCapacity> {
        let mut pools = self.report.as_mut()?.pools.iter_mut();
        pools.find(|pool| pool.name == name)
    }

    /// The last report of a node that has only just stopped responding.
    fn late_report(&self) -> Option<&CapacityResponse> {
        let (since, report) = self.unresponsive.as_ref()?;
        (since.elapsed() < LATE_MAX).then_some(report)
    }
}

/// A call that this node has sent to another one. When it ends, its slot counts as free without waiting for a poll.
#[derive(Debug)]
struct SentCall {
    peer: Arc<Peer>,
    pool: String,
    /// The selected worker; empty means any.
    worker: String,
    /// The value of [`PeerLoad::polls`] when the call was sent.
    polls: u64,
}

impl SentCall {
    fn new(peer: &Arc<Peer>, call: &RoutedCall) -> Self {
        let mut load = peer.load.locked();
        load.new_calls += 1;
        if !call.worker.is_empty() {
            *load.worker_calls.entry(call.worker.clone()).or_default() += 1;
        }
        Self {
            peer: peer.clone(),
            pool: call.pool.clone(),
            worker: call.worker.clone(),
            polls: load.polls,
        }
    }
}

impl Drop for SentCall {
    fn drop(&mut self) {
        let mut load = self.peer.load.locked();
        if let Some(count) = load.worker_calls.get_mut(&self.worker) {
            *count -= 1;
            load.worker_calls.retain(|_, count| *count > 0);
        }
        if load.polls == self.polls {
            load.new_calls -= 1;
        } else if let Some(pool) = load.pool(&self.pool) {
            // The node sent its last report during the call, so the report does not count this slot as free.
            pool.free = (pool.free + 1).min(pool.slots);
            let is_selected = |worker: &&mut WorkerCapacity| worker.id == self.worker;
            if let Some(worker) = pool.workers.iter_mut().find(is_selected) {
                worker.free = (worker.free + 1).min(worker.slots);
            }
        }
    }
}

type PeerMap = BTreeMap<u64, Arc<Peer>>;

/// The other nodes of the cluster. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Peers {
    peers: Arc<Mutex<Arc<PeerMap>>>,
    /// Notified after each poll of a node.
    polled: Arc<Notify>,
}

impl Peers {
    /// Polls the capacity of all other members of the group. Follows changes of the membership until `stop`.
    pub fn start(group: &Group, message_bytes_max: usize, stop: &CancellationToken) -> Self {
        let peers = Self::default();
        let (group, this) = (group.clone(), peers.clone());
        let follow_members = async move {
            loop {
                this.update_members(&group, message_bytes_max);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tasks::spawn_until(stop, follow_members);
        peers
    }

    fn all(&self) -> Arc<PeerMap> {
        self.peers.locked().clone()
    }

    fn update_members(&self, group: &Group, message_bytes_max: usize) {
        let known = self.all();
        let members = group.status().members.into_iter();
        let others = members.filter(|member| member.id != group.local().id());
        let peers = others.map(|member| {
            let peer = match known.get(&member.id) {
                Some(peer) if peer.address == member.address => peer.clone(),
                _ => self.connect(group, &member, message_bytes_max),
            };
            (member.id, peer)
        });
        let peers = Arc::new(peers.collect());
        *self.peers.locked() = peers;
    }

    /// Creates the clients for a node, and starts to poll its capacity.
    fn connect(&self, group: &Group, member: &MemberStatus, message_bytes_max: usize) -> Arc<Peer> {
        let channel = group.channel_to(member.id, &member.address);
        let peer = Arc::new(Peer {
            address: member.address.clone(),
            keys: KeysClient::new(channel.clone()),
            releases: ReleasesClient::new(channel.clone()),
            items: std::array::from_fn(|number| {
                CallsClient::new(group.stream_channel_to(member.id, &member.address, number))
            }),
            client: CallsClient::new(WholeRequests(channel))
                .max_decoding_message_size(message_bytes_max)
                .max_encoding_message_size(message_bytes_max),
            load: Mutex::default(),
        });
        tasks::spawn(poll_capacity(Arc::downgrade(&peer), self.polled.clone()));
        peer
    }

    /// Waits until the capacity of a node has been polled.
    pub async fn wait_for_poll(&self) {
        self.polled.notified().await;
    }

    /// Calls `read` with the last report about each pool on the other nodes, and returns the results.
    fn read_pools<T: IntoIterator>(
        &self,
        mut read: impl FnMut(u64, &PeerLoad, &PoolCapacity) -> T,
    ) -> Vec<T::Item> {
        let mut results = Vec::new();
        for (node, peer) in &*self.all() {
            let load = peer.load.locked();
            let pools = load.report.iter().flat_map(|report| &report.pools);
            results.extend(pools.flat_map(|pool| read(*node, &load, pool)));
        }
        results
    }

    /// Like [`Self::read_pools`], but only returns the first result.
    fn find_pool<T>(
        &self,
        read: impl FnMut(u64, &PeerLoad, &PoolCapacity) -> Option<T>,
    ) -> Option<T> {
        self.read_pools(read).into_iter().next()
    }

    /// Number of free slots of a pool on the other nodes. Nodes where calls wait for the pool do not count, nor do
    /// those that cannot run `tool`.
    pub fn free_slots(&self, name: &str, tool: Option<&str>) -> usize {
        let free_slots = self.read_pools(|_, load, pool| {
            let runs =
                |tool| offers(pool, tool) && pool.circuits_open.iter().all(|open| open != tool);
            let is_usable = pool.name == name && pool.queued == 0 && tool.is_none_or(runs);
            is_usable.then(|| pool.free.saturating_sub(load.new_calls) as usize)
        });
        free_slots.into_iter().sum()
    }

    /// Reads each tool of each pool on the other nodes, without copying it.
    pub fn read_tools(&self, mut read: impl FnMut(KnownTool<'_>)) {
        self.read_pools(|node, _, pool| {
            for spec in &pool.tools {
                read(KnownTool {
                    node,
                    spec,
                    offer: pool.offer,
                    is_served: pool.slots > 0,
                });
            }
            None::<()>
        });
    }

    /// Reads each pool on the other nodes that has a tool: the one called `name`; empty means all.
    pub fn providers<T>(&self, tool: &str, name: &str, read: impl Fn(Provider<'_>) -> T) -> Vec<T> {
        self.read_pools(|_, _, pool| {
            let is_selected = (name.is_empty() || pool.name == name) && offers(pool, tool);
            is_selected.then(|| {
                read(Provider {
                    spec: pool.tools.iter().find(|spec| spec.name == tool),
                    offer: pool.offer,
                    journal: Journal::named(&pool.journal).unwrap_or_default(),
                })
            })
        })
    }

    /// The pools whose first worker is starting on another node.
    pub fn starting(&self) -> Vec<StartingPool> {
        self.read_pools(|_, _, pool| StartingPool::of_report(pool))
    }

    /// The names of the pools whose tools another node knows.
    pub fn with_tools(&self) -> Vec<String> {
        self.read_pools(|_, _, pool| (!pool.tools.is_empty()).then(|| pool.name.clone()))
    }

    /// The pools of the other nodes, except offers, and whether each has a worker there.
    pub fn served_pools(&self) -> Vec<(String, bool)> {
        self.read_pools(|_, _, pool| (!pool.offer).then(|| (pool.name.clone(), pool.slots > 0)))
    }

    /// Waits until no other node is draining. Each check waits for new reports, because nodes may be stopped together.
    pub async fn wait_until_none_drains(&self) {
        let is_draining = |peer: &Arc<Peer>| {
            let load = peer.load.locked();
            let report = load.report.as_ref().or(load.late_report());
            report.is_some_and(|report| report.is_draining)
        };
        while !self.all().is_empty() {
            tokio::time::sleep(POLL_INTERVAL + RESPONSE_TIMEOUT).await;
            if !self.all().values().any(is_draining) {
                return;
            }
        }
    }

    /// Whether each node was asked for its pools at least once.
    pub fn are_polled(&self) -> bool {
        self.all().values().all(|peer| peer.load.locked().polls > 0)
    }

    /// The address of a node for MCP clients and browsers; `None` if the node does not respond.
    pub fn web_address(&self, node: u64) -> Option<String> {
        let peer = self.peer(node).ok()?;
        let load = peer.load.locked();
        Some(load.report.as_ref()?.web_address.clone())
    }

    /// The load of the other nodes' pools that offer a tool: their last reports, plus all calls that were sent to them
    /// since then.
    pub fn loads(&self, tool: &str) -> Vec<Load> {
        self.read_pools(|node, load, pool| {
            offers(pool, tool).then(|| Load {
                node,
                pool: pool.name.clone(),
                offer: pool.offer,
                exact: pool.tools.iter().any(|spec| spec.name == tool),
                slots: pool.slots,
                free: pool.free.saturating_sub(load.new_calls),
                waiting: pool.queued + load.new_calls.saturating_sub(pool.free),
                circuit_open: pool.circuits_open.iter().any(|name| name == tool),
            })
        })
    }

    /// The first node that runs a pool.
    pub fn node_with_pool(&self, name: &str) -> Option<u64> {
        self.find_pool(|node, _, pool| (pool.name == name).then_some(node))
    }

    /// A pool's affinity, from the first node that reports it.
    pub fn affinity(&self, name: &str) -> Option<Affinity> {
        self.find_pool(|_, _, pool| Affinity::named(&pool.affinity).filter(|_| pool.name == name))
    }

    /// The workers of a pool on the other nodes, each with its node.
    pub fn workers(&self, name: &str) -> Vec<(u64, String, Busy)> {
        self.read_pools(|node, load, pool| {
            let busy = |worker: &WorkerCapacity| match load.worker_calls.get(&worker.id) {
                Some(calls) if *calls >= worker.slots.max(1) => Busy::Yes,
                _ if worker.free > 0 => Busy::No,
                _ => Busy::Perhaps,
            };
            let workers = pool.workers.iter().filter(|_| pool.name == name);
            let workers = workers.map(|worker| (node, worker.id.clone(), busy(worker)));
            workers.collect::<Vec<_>>()
        })
    }

    /// Records that a pool has no free slot, because its node sent a call back. Valid until the next report.
    pub fn mark_full(&self, node: u64, pool: &str) {
        if let Ok(peer) = self.peer(node)
            && let Some(pool) = peer.load.locked().pool(pool)
        {
            pool.free = 0;
        }
    }

    /// Removes a worker that has ended from the last report of its node.
    pub fn remove_worker(&self, node: u64, pool: &str, worker_id: &str) {
        if let Ok(peer) = self.peer(node)
            && let Some(pool) = peer.load.locked().pool(pool)
        {
            pool.workers.retain(|worker| worker.id != worker_id);
        }
    }

    /// Whether a node responded to the last request for its capacity.
    pub fn is_reachable(&self, node: u64) -> bool {
        self.peer(node)
            .is_ok_and(|peer| peer.load.locked().report.is_some())
    }

    /// Whether a node had a tool until a moment ago, when it stopped responding. `name` selects a pool; empty means any.
    pub fn recently_had_tool(&self, tool: &str, name: &str) -> bool {
        let has_tool =
            |pool: &PoolCapacity| (name.is_empty() || pool.name == name) && offers(pool, tool);
        self.all().values().any(|peer| {
            let load = peer.load.locked();
            load.late_report()
                .is_some_and(|it| it.pools.iter().any(has_tool))
        })
    }

    /// A number that changes when a node stops responding or leaves the cluster.
    pub fn outages(&self) -> u64 {
        self.all()
            .values()
            .map(|peer| peer.load.locked().outages + 1)
            .sum()
    }

    fn peer(&self, node: u64) -> Result<Arc<Peer>, Status> {
        self.all()
            .get(&node)
            .cloned()
            .ok_or_else(|| Status::unavailable(format!("node {node} is not known; hint: retry")))
    }

    /// Runs a call on another node.
    pub async fn execute(
        &self,
        node: u64,
        call: RoutedCall,
    ) -> Result<ExecuteToolResponse, Status> {
        let peer = self.peer(node)?;
        let _sent_call = SentCall::new(&peer, &call);
        let response = peer.client.clone().execute(call).await;
        response
            .map(tonic::Response::into_inner)
            .map_err(|status| call_error(node, status))
    }

    /// Runs a streaming call on another node.
    pub async fn execute_stream(
        &self,
        node: u64,
        call: RoutedCall,
    ) -> Result<impl Stream<Item = Result<ToolChunk, Status>> + Send + 'static + use<>, Status>
    {
        let peer = self.peer(node)?;
        let sent_call = SentCall::new(&peer, &call);
        let chunks = peer.client.clone().execute_stream(call).await;
        let chunks = chunks.map_err(|status| call_error(node, status))?;
        Ok(chunks.into_inner().map(move |chunk| {
            // The call counts as unfinished until the stream is dropped.
            let _sent_call = &sent_call;
            chunk.map_err(|status| call_error(node, status))
        }))
    }
}

/// Polls the capacity of a node until the node is removed from [`Peers`].
async fn poll_capacity(peer: Weak<Peer>, polled: Arc<Notify>) {
    while let Some(peer) = peer.upgrade() {
        let mut client = peer.client.clone();
        let known = peer.load.locked().report.as_ref().map(|it| it.tools_digest);
        let tools_digest = known.unwrap_or(0);
        let request = client.capacity(CapacityRequest { tools_digest });
        let response = with_timeout(RESPONSE_TIMEOUT, request).await.ok();
        {
            let mut load = peer.load.locked();
            load.polls += 1;
            load.new_calls = 0;

            match (response, load.report.take()) {
                (Some(mut report), previous) => {
                    known_tools::restore(&mut report, previous.unwrap_or_default());
                    (load.report, load.unresponsive) = (Some(report), None);
                }
                (None, Some(previous)) => {
                    load.unresponsive = Some((Instant::now(), previous));
                    load.outages += 1;
                }
                (None, None) => {}
            }
        }
        polled.notify_one();
        drop(peer);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn offers(pool: &PoolCapacity, tool: &str) -> bool {
    let matches = |spec: &ToolSpec| spec.name == tool || spec.name == ANY_TOOL;
    pool.tools.iter().any(matches)
}

/// The error of a call to another node. An error that the node itself returned stays unchanged. An error of the
/// connection says whether the call may have run.
fn call_error(node: u64, status: Status) -> Status {
    if status.metadata().contains_key(headers::ERROR_KIND) || status.code() == Code::Unimplemented {
        return status;
    }
    let reason = status.message();
    if never_begun(&status) {
        let message =
            format!("node {node} cannot be reached: {reason}; hint: the call did not run, retry");
        return unavailable(message);
    }
    let message = format!(
        "the connection to node {node} broke during the call: {reason}; the call may have run; hint: retry only if running it twice does no harm"
    );
    marked_status(Code::Unknown, ErrorKind::Unknown, true, message)
}
