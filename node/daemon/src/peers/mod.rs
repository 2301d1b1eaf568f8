//! Tracks the other nodes of the cluster: polls their tools and worker load, and forwards calls to them. Load figures
//! are estimates, based on each node's last report and the calls sent since.
//!
//! | Module | Purpose |
//! |---|---|
//! | `requests` | Short requests about keys, releases and calls |
//! | `items` | Streams a job's items from the node that runs it |
//! | `health` | Summarizes how a pool's tools and workers fare on the other nodes |
//! | `view` | Presents a reported pool like one of this node |
//! | `external` | Waits for and reads the reports about external workers |
//! | `known_tools` | Omits unchanged tool specs from load reports |

mod external;
mod health;
mod items;

pub(crate) mod known_tools;
mod requests;
mod view;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use futures_util::{Stream, StreamExt};
use snakepit_pool::PoolView as _;
use snakepit_proto::bridge::{ExecuteToolResponse, ToolChunk, ToolSpec};
use snakepit_proto::headers;
use snakepit_proto::peer::calls_client::CallsClient;
use snakepit_proto::peer::keys_client::KeysClient;
use snakepit_proto::peer::releases_client::ReleasesClient;
use snakepit_proto::peer::{
    CapacityRequest, CapacityResponse, PoolCapacity, RoutedCall, WorkerCapacity,
};
use snakepit_proto::tools::ANY_TOOL;
use snakepit_proto::transport::{WholeRequests, causes, never_begun};
use snakepit_raft::{Group, MemberStatus, PeerChannel};
use snakepit_storage::NodeAddress;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

pub(crate) use self::requests::KEYS_PER_REQUEST_MAX;
use self::requests::with_timeout;
use self::view::ReportedPool;
use crate::failure::{ErrorKind, status_with_metadata, unavailable};
use crate::locks::Locked as _;
use crate::tasks;

/// How often to poll each node's capacity.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout for capacity polls and call state requests. A node that misses a poll only gets calls from sessions that
/// are bound to its workers.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// After this long, a node's report reflects what has happened there, or it is gone.
pub(crate) const REPORT_AGE_MAX: Duration = POLL_INTERVAL.saturating_add(RESPONSE_TIMEOUT);
/// For this long, a node that doesn't report is assumed to be busy rather than down.
const UNRESPONSIVE_GRACE: Duration = Duration::from_secs(5);

/// A node is reported as unreachable after this many failed polls in a row, which take 2 to 6 s.
const UNREACHABLE_POLLS: u64 = 8;
/// After this many, the link to a node counts as broken. A single failure may be due to a pause of this process.
const SILENT_POLLS: u64 = 2;

/// Another node of the cluster.
#[derive(Debug)]
struct Peer {
    address: NodeAddress,
    client: CallsClient<WholeRequests<PeerChannel>>,
    keys: KeysClient<PeerChannel>,
    releases: ReleasesClient<PeerChannel>,
    /// Separate connections for job items. There are several, because each carries at most 1,024 concurrent requests.
    items: [CallsClient<PeerChannel>; 4],
    load: Mutex<PeerLoad>,
}

/// This node's view of a peer's load.
#[derive(Debug, Default)]
struct PeerLoad {
    /// The peer's last report. `None` if it didn't answer the last poll.
    report: Option<CapacityResponse>,
    /// The number of unfinished calls sent to the peer since the last poll.
    calls_since_poll: u32,
    /// The number of unfinished calls sent to specific workers, by worker id.
    worker_calls: HashMap<String, u32>,
    /// The number of completed polls, including failed ones.
    polls: u64,
    /// How many polls in a row have failed.
    failed_polls: u64,
    /// Whether the last poll found the peer's port closed. Its process is down then, rather than cut off.
    is_down: bool,
    /// While the peer is unresponsive: when that started, and its last report.
    unresponsive: Option<(Instant, CapacityResponse)>,
    /// How many times the peer has become unresponsive.
    outages: u64,
}

impl PeerLoad {
    /// Whether the peer responds, and reports that it is ready.
    fn is_ready(&self) -> bool {
        self.report.as_ref().is_some_and(CapacityResponse::is_ready)
    }

    /// Whether the peer doesn't respond, but may be running.
    fn is_silent(&self) -> bool {
        self.failed_polls >= SILENT_POLLS && !self.is_down
    }

    /// Returns a pool's entry in the last report.
    fn pool(&mut self, name: &str) -> Option<&mut PoolCapacity> {
        let mut pools = self.report.as_mut()?.pools.iter_mut();
        pools.find(|pool| pool.name == name)
    }

    /// Returns the last report of a peer that stopped responding less than [`UNRESPONSIVE_GRACE`] ago.
    fn recent_report(&self) -> Option<&CapacityResponse> {
        let (since, report) = self.unresponsive.as_ref()?;
        (since.elapsed() < UNRESPONSIVE_GRACE).then_some(report)
    }
}

/// A guard for a call in flight to a peer. Dropping it marks the call's slot as free in this node's estimate, without
/// waiting for the next poll.
#[derive(Debug)]
struct InFlightCall {
    peer: Arc<Peer>,
    pool: String,
    /// The target worker, or empty for any.
    worker: String,
    /// The value of [`PeerLoad::polls`] when the call was sent.
    polls: u64,
}

impl InFlightCall {
    fn new(peer: &Arc<Peer>, call: &RoutedCall) -> Self {
        let mut load = peer.load.locked();
        load.calls_since_poll += 1;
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

impl Drop for InFlightCall {
    fn drop(&mut self) {
        let mut load = self.peer.load.locked();
        if let Some(count) = load.worker_calls.get_mut(&self.worker) {
            *count -= 1;
            load.worker_calls.retain(|_, count| *count > 0);
        }
        if load.polls == self.polls {
            load.calls_since_poll -= 1;
        } else if let Some(pool) = load.pool(&self.pool) {
            // The last report arrived during the call, so it counts this call's slot as busy. Correct the report.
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
    /// Starts polling the capacity of all other members, and follows membership changes until `stop`.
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
        let known_peers = self.all();
        let members = group.status().members.into_iter();
        let others = members.filter(|member| member.id != group.local().id());
        let peers = others.map(|member| {
            let peer = match known_peers.get(&member.id) {
                Some(peer) if peer.address == member.address => peer.clone(),
                _ => self.connect(group, &member, message_bytes_max),
            };
            (member.id, peer)
        });
        let peers = Arc::new(peers.collect());
        *self.peers.locked() = peers;
    }

    /// Creates the clients for a node, and starts polling its capacity.
    fn connect(&self, group: &Group, member: &MemberStatus, message_bytes_max: usize) -> Arc<Peer> {
        let channel = group.channel_to(member.id, &member.address);
        let peer = Arc::new(Peer {
            address: member.address.clone(),
            keys: KeysClient::new(channel.clone()),
            releases: ReleasesClient::new(channel.clone()),
            items: std::array::from_fn(|number| {
                CallsClient::new(group.stream_channel_to(member.id, &member.address, number))
                    .max_decoding_message_size(message_bytes_max)
            }),
            client: CallsClient::new(WholeRequests(channel))
                .max_decoding_message_size(message_bytes_max)
                .max_encoding_message_size(message_bytes_max),
            load: Mutex::default(),
        });
        tasks::spawn(poll_capacity(Arc::downgrade(&peer), self.polled.clone()));
        peer
    }

    /// Waits until a poll of any node completes.
    pub async fn wait_for_poll(&self) {
        self.polled.notified().await;
    }

    /// Calls `read` with the last report of each pool on the other nodes, and collects the results.
    fn read_reports<T: IntoIterator>(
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

    /// Counts a pool's free slots on the other nodes. Excludes nodes where calls are queued for the pool, and nodes
    /// that are unready or can't run `tool`.
    pub fn free_slots(&self, name: &str, tool: Option<&str>) -> usize {
        let free_slots = self.read_reports(|node, peer, pool| {
            if !peer.is_ready() || pool.name != name || pool.queued > 0 {
                return None;
            }
            let Some(tool) = tool else {
                return Some(pool.free.saturating_sub(peer.calls_since_poll));
            };
            let load = ReportedPool { node, peer, pool }.load(tool)?;
            load.can_run().then_some(load.free)
        });
        free_slots.into_iter().map(|free| free as usize).sum()
    }

    /// Returns the other nodes' pools, excluding those of external workers, and whether each has a worker there.
    pub fn served_pools(&self) -> Vec<(String, bool)> {
        self.read_reports(|_, _, pool| (!pool.offer).then(|| (pool.name.clone(), pool.slots > 0)))
    }

    /// The pools in which calls are queued on other nodes.
    pub fn pools_with_queues(&self) -> Vec<String> {
        self.read_reports(|_, _, pool| (pool.queued > 0).then(|| pool.name.clone()))
    }

    /// Waits until no other node is draining. Each check waits for fresh reports, because several nodes may be stopped
    /// at once.
    pub async fn wait_until_none_draining(&self) {
        let is_draining = |peer: &Arc<Peer>| {
            let load = peer.load.locked();
            let report = load.report.as_ref().or(load.recent_report());
            report.is_some_and(|report| report.is_draining)
        };
        while !self.all().is_empty() {
            tokio::time::sleep(POLL_INTERVAL + RESPONSE_TIMEOUT).await;
            if !self.all().values().any(is_draining) {
                return;
            }
        }
    }

    /// Whether every node has been polled at least once.
    pub fn have_all_been_polled(&self) -> bool {
        self.all().values().all(|peer| peer.load.locked().polls > 0)
    }

    /// Returns a node's web address, or `None` if the node is unresponsive.
    pub fn web_address(&self, node: u64) -> Option<String> {
        let peer = self.peer(node).ok()?;
        let load = peer.load.locked();
        Some(load.report.as_ref()?.web_address.clone())
    }

    /// Marks a pool as full until the next report, because its node rejected a call as busy.
    pub fn mark_full(&self, node: u64, pool: &str) {
        if let Ok(peer) = self.peer(node)
            && let Some(pool) = peer.load.locked().pool(pool)
        {
            pool.free = 0;
        }
    }

    /// Removes a worker that has exited from its node's last report.
    pub fn remove_worker(&self, node: u64, pool: &str, worker_id: &str) {
        if let Ok(peer) = self.peer(node)
            && let Some(pool) = peer.load.locked().pool(pool)
        {
            pool.workers.retain(|worker| worker.id != worker_id);
        }
    }

    /// Whether a node answered the last capacity poll.
    pub fn is_reachable(&self, node: u64) -> bool {
        self.peer(node)
            .is_ok_and(|peer| peer.load.locked().report.is_some())
    }

    /// Whether a node can serve sessions, according to its last report.
    pub fn is_ready(&self, node: u64) -> bool {
        self.peer(node)
            .is_ok_and(|peer| peer.load.locked().is_ready())
    }

    /// Whether the other nodes seem to work without this one: at least one is ready, and a majority may be. A node that
    /// doesn't respond may only be cut off from this one.
    pub fn have_ready_quorum(&self, voter_sets: &[BTreeSet<u64>]) -> bool {
        let peers = self.all();
        let is_ready = |peer: &Arc<Peer>| peer.load.locked().report.as_ref()?.is_ready;
        let may_have_majority = |voters: &BTreeSet<u64>| {
            let others = voters.iter().filter_map(|node| peers.get(node));
            let running = others.filter(|peer| !peer.load.locked().is_down);
            2 * running.filter(|peer| is_ready(peer) != Some(false)).count() > voters.len()
        };
        peers.values().any(|peer| is_ready(peer) == Some(true))
            && voter_sets.iter().all(may_have_majority)
    }

    /// Whether the voters that this node can't reach could form a quorum among themselves.
    pub fn have_silent_quorum(&self, voter_sets: &[BTreeSet<u64>]) -> bool {
        let has_majority = |voters: &BTreeSet<u64>| {
            2 * voters.iter().filter(|node| self.is_silent(**node)).count() > voters.len()
        };
        !voter_sets.is_empty() && voter_sets.iter().all(has_majority)
    }

    fn is_silent(&self, node: u64) -> bool {
        self.peer(node)
            .is_ok_and(|peer| peer.load.locked().is_silent())
    }

    /// Returns the nodes that don't respond, except those that may only be busy.
    pub fn unreachable(&self) -> Vec<u64> {
        let is_unreachable = |peer: &Peer| peer.load.locked().failed_polls >= UNREACHABLE_POLLS;
        let peers = self.all();
        let unreachable = peers.iter().filter(|(_, peer)| is_unreachable(peer));
        unreachable.map(|(node, _)| *node).collect()
    }

    /// Whether a node that only just became unresponsive provided `tool`. A nonempty `name` selects only that pool.
    pub fn recently_had_tool(&self, tool: &str, name: &str) -> bool {
        self.recently_had(|pool| {
            (name.is_empty() || pool.name == name) && provides_tool(pool, tool)
        })
    }

    /// The same for the pools whose workers the nodes start.
    pub fn recently_managed_tool(&self, tool: &str) -> bool {
        self.recently_had(|pool| !pool.offer && provides_tool(pool, tool))
    }

    fn recently_had(&self, matches: impl Fn(&PoolCapacity) -> bool) -> bool {
        self.all().values().any(|peer| {
            let load = peer.load.locked();
            load.recent_report()
                .is_some_and(|it| it.pools.iter().any(&matches))
        })
    }

    /// Returns a number that changes when a node becomes unresponsive or leaves the cluster.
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
        let _in_flight = InFlightCall::new(&peer, &call);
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
        let in_flight = InFlightCall::new(&peer, &call);
        let chunks = peer.client.clone().execute_stream(call).await;
        let chunks = chunks.map_err(|status| call_error(node, status))?;
        Ok(chunks.into_inner().map(move |chunk| {
            // The call counts as unfinished until the stream is dropped.
            let _in_flight = &in_flight;
            chunk.map_err(|status| call_error(node, status))
        }))
    }
}

/// Polls a node's capacity until it is removed from [`Peers`].
async fn poll_capacity(peer: Weak<Peer>, polled: Arc<Notify>) {
    while let Some(peer) = peer.upgrade() {
        let mut client = peer.client.clone();
        let known_digest = peer.load.locked().report.as_ref().map(|it| it.tools_digest);
        let tools_digest = known_digest.unwrap_or(0);
        let request = client.capacity(CapacityRequest { tools_digest });
        let response = with_timeout(RESPONSE_TIMEOUT, request).await;
        let is_down = response.as_ref().is_err_and(is_refused);
        let response = response.ok();
        {
            let mut load = peer.load.locked();
            load.polls += 1;
            load.is_down = is_down;
            load.failed_polls = if response.is_some() {
                0
            } else {
                load.failed_polls + 1
            };
            load.calls_since_poll = 0;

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

fn is_refused(status: &Status) -> bool {
    let mut errors = causes(status).filter_map(|cause| cause.downcast_ref::<io::Error>());
    errors.any(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

/// Whether a pool declares the tool, or has a wildcard adapter that accepts any tool.
fn provides_tool(pool: &PoolCapacity, tool: &str) -> bool {
    let matches = |spec: &ToolSpec| spec.name == tool || spec.name == ANY_TOOL;
    pool.tools.iter().any(matches)
}

/// Converts the error of a forwarded call. The remote node's own errors pass through unchanged, and connection errors
/// say whether the call may have run.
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
    status_with_metadata(Code::Unknown, ErrorKind::Unknown, true, message)
}
