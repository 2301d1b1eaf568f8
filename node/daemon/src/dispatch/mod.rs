//! Gets a call to a worker and back, and records it in the log.
//!
//! A call runs at most once unless it is idempotent: it only moves to another node if it certainly hasn't started.
//!
//! | Module | Purpose |
//! |---|---|
//! | `retry` | Picks a target for each attempt, and retries when that is safe |
//! | `bindings` | Binds sessions to workers, for pools with strict affinity |
//! | `remote` | Forwards calls to other nodes, and serves the calls that they forward |
//! | `local` | Runs calls on this node's workers |
//! | `prefetch` | Sends an atomic tool the variables that it is likely to read |
//! | `response` | Builds responses, and adapts them to what the client understands |
//! | `journal` | Writes calls to the log, and looks them up |
//! | `lost_calls` | Logs the completion of calls whose node has died |
//! | `lost_inputs` | Remembers the inputs that were lost with their workers |

mod bindings;
pub(crate) mod journal;
mod local;
mod lost_calls;
mod lost_inputs;
pub(crate) mod prefetch;
mod remote;
mod response;
mod retry;

use std::sync::Arc;

use prost::Message as _;
use snakepit_machine::JobRows as _;
use snakepit_pool::{PoolView, Pools};
use snakepit_proto::worker::Progress;
use tokio_util::sync::CancellationToken;

use self::journal::CallJournal;
use self::lost_inputs::LostInputs;
use self::prefetch::Prefetcher;
pub(crate) use self::response::{on_stream_end, strip_return_value};
use crate::peers::{Peers, REPORT_AGE_MAX};
use crate::replica::Replica;
use crate::tasks;
use crate::tools::Catalog;

/// Sends calls to workers, on this node or another.
pub(crate) struct Dispatcher {
    replica: Arc<Replica>,
    pools: Pools,
    peers: Peers,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) journal: Arc<CallJournal>,
    pub(crate) prefetcher: Prefetcher,
    lost_inputs: LostInputs,
}

impl Dispatcher {
    pub(crate) fn new(catalog: Arc<Catalog>) -> Arc<Self> {
        let replica = catalog.replica.clone();
        Arc::new(Self {
            journal: CallJournal::new(replica.clone()),
            prefetcher: Prefetcher {
                replica: replica.clone(),
                predictor: Default::default(),
            },
            lost_inputs: LostInputs::default(),
            pools: catalog.pools.clone(),
            peers: catalog.peers.clone(),
            replica,
            catalog,
        })
    }

    /// Starts the balancer and the search for lost calls, which run until `stop`.
    pub(crate) fn start(self: &Arc<Self>, stop: &CancellationToken) {
        let (balancer, lost_calls) = (self.clone().run_balancer(), self.clone().watch_lost_calls());
        tasks::spawn_until(stop, balancer);
        tasks::spawn_until(stop, lost_calls);
    }

    /// After each poll of a peer, bounces the queued calls that can start sooner on other nodes. The nodes that accepted
    /// those calls then run them elsewhere.
    async fn run_balancer(self: Arc<Self>) {
        loop {
            // Without peers there are no polls, but the pools must still forget the last one.
            let _ = tokio::time::timeout(REPORT_AGE_MAX, self.peers.wait_for_poll()).await;
            self.pools.observe(|pool, tool| {
                // A node whose jobs are paused would leave them waiting.
                let pauses = self.replica.state.rows().pauses().unwrap_or_default();
                self.peers
                    .elsewhere(pool, tool, |node| !pauses.covers(node))
            });
            self.pools
                .give_back(|pool, tool| self.room_elsewhere(pool, tool));
        }
    }

    /// How many queued calls of a tool should move. If this node can't run them, even another node's queue is better.
    fn room_elsewhere(&self, pool: &str, tool: &str) -> usize {
        let can_run = |view: &dyn PoolView| view.load(tool)?.can_run().then(|| view.node());
        let nodes = self.catalog.collect_from(pool, can_run);
        match !nodes.is_empty() && !nodes.contains(&self.replica.id()) {
            true => usize::MAX,
            false => self.peers.free_slots(pool, Some(tool)),
        }
    }

    /// Whether a call is still in progress on this node.
    pub(crate) fn has_call(&self, call_id: &str) -> bool {
        self.journal.is_running(call_id) || self.pools.has_call(call_id)
    }

    /// The latest value that a job attempt has yielded. `None` if there is none, or if its node doesn't respond.
    pub(crate) async fn job_progress(&self, node: u64, call_id: &str) -> Option<Progress> {
        if node == self.replica.id() {
            return self.pools.job_progress(call_id);
        }
        let progress = self.peers.call_state(node, call_id, true).await?.progress;
        if progress.is_empty() {
            return None;
        }
        Progress::decode(progress).ok()
    }
}
