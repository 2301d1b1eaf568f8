//! Simulated connections between machines. Messages arrive in order and with a random delay. While a link is cut, they
//! wait. A connection breaks if its link is cut for too long or if one of its processes ends. The address of an ended
//! process refuses connections, unless its machine is silent.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, Either, poll_fn, select};
use futures_util::stream::{BoxStream, StreamExt as _, unfold};
use http_body::{Body as _, Frame};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use simulated_raft::Instant;
use simulated_raft::simulation::{Process, sleep};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service as _, http};
use tonic::service::Routes;

/// Time between two checks of a process or a link.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// Number of checks with a cut link after which a connection breaks.
const CHECKS_MAX: u32 = 75;
/// Maximum number of frames that wait to be read.
const FRAMES_MAX: usize = 64;

/// The largest frame that passes a lossy link.
const MTU_BYTES: usize = 1_400;

/// A process that serves requests.
#[derive(Clone)]
pub struct Server {
    pub node: u64,
    pub process: Process,
    pub routes: Routes,
}

#[derive(Clone)]
pub struct Network {
    shared: Arc<Mutex<Shared>>,
    /// Process of the network itself. Messages in transit belong to it, so they survive the end of their sender.
    process: Process,
}

struct Shared {
    servers: BTreeMap<String, Server>,
    /// Cut links, as pairs of sender and receiver.
    cut: BTreeSet<(u64, u64)>,
    /// Links that drop large frames. Later frames wait behind them until the connection breaks.
    lossy: BTreeSet<(u64, u64)>,
    /// How long each byte takes, by sender.
    byte_times: BTreeMap<u64, Duration>,
    /// Links on which connections break at once, and new ones are refused.
    refused: BTreeSet<(u64, u64)>,
    /// Machines that are off. All their links are cut until they start again.
    silent: BTreeSet<u64>,
    /// Whether a request ends when its caller drops it, as on a healthy connection. Otherwise it runs on.
    cancels_requests: bool,
    /// Added to the delay of each message.
    latency: Duration,
    random: StdRng,
}

impl Network {
    pub fn new(seed: u64) -> Self {
        Self {
            shared: Arc::new(Mutex::new(Shared {
                servers: BTreeMap::new(),
                cut: BTreeSet::new(),
                lossy: BTreeSet::new(),
                byte_times: BTreeMap::new(),
                refused: BTreeSet::new(),
                silent: BTreeSet::new(),
                cancels_requests: false,
                latency: Duration::ZERO,
                random: StdRng::seed_from_u64(seed),
            })),
            process: Process::default(),
        }
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// From now on, a request ends when its caller drops it.
    pub fn cancel_dropped_requests(&self) {
        self.shared().cancels_requests = true;
    }

    /// Register the process that serves an address. A node that has moved no longer serves its old one.
    pub fn serve(&self, address: &str, server: Server) {
        self.shared().silent.remove(&server.node);
        let servers = &mut self.shared().servers;
        servers.retain(|_, other| other.node != server.node);
        servers.insert(address.to_owned(), server);
    }

    /// Delay all messages, in each direction.
    pub fn set_latency(&self, latency: Duration) {
        self.shared().latency = latency;
    }

    /// Cut exactly these links, and restore all others.
    pub fn cut(&self, links: impl IntoIterator<Item = (u64, u64)>) {
        self.shared().cut = links.into_iter().collect();
    }

    /// Drop large frames on exactly these links.
    pub fn drop_large(&self, links: impl IntoIterator<Item = (u64, u64)>) {
        self.shared().lossy = links.into_iter().collect();
    }

    /// Limit the bandwidth of each stream from exactly these machines.
    pub fn throttle(&self, nodes: &[u64], byte_time: Duration) {
        self.shared().byte_times = nodes.iter().map(|node| (*node, byte_time)).collect();
    }

    /// Cut exactly the links between two groups of machines.
    pub fn separate(&self, some: &[u64], others: &[u64]) {
        let pairs = some
            .iter()
            .flat_map(|one| others.iter().map(|other| (*one, *other)));
        self.cut(pairs.flat_map(|(one, other)| [(one, other), (other, one)]));
    }

    /// Refuse exactly the connections between one machine and some others, as a firewall does.
    pub fn refuse(&self, one: u64, others: &[u64]) {
        let links = others
            .iter()
            .flat_map(|other| [(one, *other), (*other, one)]);
        self.shared().refused = links.collect();
    }

    /// Let no message pass to or from a machine until it starts again.
    pub fn silence(&self, node: u64) {
        self.shared().silent.insert(node);
    }

    fn is_refused(&self, link: (u64, u64)) -> bool {
        self.shared().refused.contains(&link)
    }

    fn is_cut(&self, from: u64, to: u64) -> bool {
        let shared = self.shared();
        let is_silent = shared.silent.contains(&from) || shared.silent.contains(&to);
        is_silent || shared.cut.contains(&(from, to))
    }

    /// When a message that is sent now has covered the distance. Several messages can be on their way at once.
    fn arrival(&self) -> Instant {
        Instant::now() + self.shared().latency
    }

    /// Wait until a message arrives. Fails if the connection breaks.
    async fn deliver(&self, from: u64, to: u64, bytes: usize) -> Result<(), Status> {
        let micros = self.shared().random.random_range(50..800);
        let byte_time = self.shared().byte_times.get(&from).copied();
        sleep(Duration::from_micros(micros) + byte_time.unwrap_or_default() * bytes as u32).await;
        for _ in 0..CHECKS_MAX {
            if self.is_refused((from, to)) {
                return Err(Status::unavailable("the connection was refused"));
            }
            let is_dropped = bytes > MTU_BYTES && self.shared().lossy.contains(&(from, to));
            if !self.is_cut(from, to) && !is_dropped {
                return Ok(());
            }
            sleep(CHECK_INTERVAL).await;
        }
        Err(Status::unavailable("the connection broke"))
    }

    /// Transfer a body frame by frame, from the first process to the second.
    fn transfer(&self, body: Body, link: (u64, u64), processes: [Process; 2]) -> Body {
        let (sender, receiver) = mpsc::channel(FRAMES_MAX);
        let this = self.clone();
        self.process.spawn(async move {
            let mut body = Box::pin(body);
            loop {
                // A body runs code of its process, which must not run after the process has ended, or while it is frozen.
                let frame = poll_fn(|context| {
                    match processes.iter().any(Process::is_killed) || processes[0].holds(context) {
                        true => Poll::Pending,
                        false => body.as_mut().poll_frame(context),
                    }
                });
                let frame = this.while_open(link, &processes, frame);
                let frame = match select(Box::pin(frame), Box::pin(sender.closed())).await {
                    Either::Left((Ok(Some(frame)), _)) => frame,
                    Either::Left((Ok(None), _)) | Either::Right(_) => return,
                    Either::Left((Err(error), _)) => Err(error),
                };
                let data = frame.as_ref().ok().and_then(Frame::data_ref);
                let bytes = data.map_or(0, Bytes::len);
                let frame = match this.deliver(link.0, link.1, bytes).await {
                    Ok(()) => frame,
                    Err(error) => Err(error),
                };
                let is_last = frame.is_err();
                if sender.send((this.arrival(), frame)).await.is_err() || is_last {
                    return;
                }
            }
        });
        let frames = unfold(receiver, |mut receiver| async {
            let (arrival, frame) = receiver.recv().await?;
            wait_until(arrival).await;
            Some((frame, receiver))
        });
        Body::new(TransferredBody(frames.fuse().boxed()))
    }

    /// Wait for a future that depends on a connection between two processes. Fails if it is closed first.
    async fn while_open<T>(
        &self,
        link: (u64, u64),
        processes: &[Process; 2],
        future: impl Future<Output = T>,
    ) -> Result<T, Status> {
        let mut future = Box::pin(future);
        loop {
            match select(future, Box::pin(sleep(CHECK_INTERVAL))).await {
                Either::Left((output, _)) => return Ok(output),
                Either::Right((_, _)) if processes.iter().any(Process::is_killed) => {
                    return Err(Status::unavailable("one side of the connection has ended"));
                }
                Either::Right((_, _)) if self.is_refused(link) => {
                    return Err(Status::unavailable("the connection was reset"));
                }
                Either::Right((_, pending)) => future = pending,
            }
        }
    }
}

async fn wait_until(time: Instant) {
    if time > Instant::now() {
        sleep(time - Instant::now()).await;
    }
}

struct TransferredBody(BoxStream<'static, Result<Frame<Bytes>, Status>>);

impl http_body::Body for TransferredBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        self.0.poll_next_unpin(context)
    }
}

impl simulated_raft::simulation::Network for Network {
    fn call(
        &self,
        from: u64,
        address: &str,
        request: http::Request<Body>,
    ) -> BoxFuture<'static, Result<http::Response<Body>, Status>> {
        let this = self.clone();
        let server = self.shared().servers.get(address).cloned();
        let caller = self
            .shared()
            .servers
            .values()
            .find(|server| server.node == from)
            .map(|server| server.process.clone());
        Box::pin(async move {
            let server =
                server.ok_or_else(|| Status::unavailable("no process listens at this address"))?;
            let to = server.node;
            this.deliver(from, to, 0).await?;
            if server.process.is_killed() {
                return Err(Status::unavailable("no process listens at this address"));
            }
            let processes = [caller.unwrap_or_default(), server.process.clone()];
            let request = request.map(|body| this.transfer(body, (from, to), processes.clone()));
            wait_until(this.arrival()).await;
            let mut routes = server.routes;
            let dropped = CancellationToken::new();
            let cancels = this.shared().cancels_requests;
            let _guard = cancels.then(|| dropped.clone().drop_guard());
            let response = server.process.spawn(async move {
                let response = dropped.run_until_cancelled(routes.call(request)).await?;
                Some(response.unwrap_or_else(|never| match never {}))
            });
            let response = this.while_open((to, from), &processes, response).await?;
            let response = response
                .ok()
                .flatten()
                .ok_or_else(|| Status::unavailable("the server task failed"))?;
            this.deliver(to, from, 0).await?;
            let [caller, server] = processes;
            let response = response.map(|body| this.transfer(body, (to, from), [server, caller]));
            wait_until(this.arrival()).await;
            Ok(response)
        })
    }
}
