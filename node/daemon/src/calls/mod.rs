//! Runs tool calls. The table follows a call from its start to its end.
//!
//! | Module | Struct | |
//! |---|---|---|
//! | `call`, `execute` | `Router` | accepts the call, and chooses how it runs |
//! | `intake`, `optional_arguments` | `Intake` | waits for its pool, and adds the arguments that the tool gets only if it declares them |
//! | `catalog` | `Catalog` | finds the tool among those of all nodes |
//! | `streams` | `Streams` | runs a call with many responses |
//! | `streams::job` | `JobStreams` | follows the items of a job |
//! | `jobs` | `DurableCalls` | turns the call of a durable tool into a job |
//! | `idempotency` | `Idempotency` | lets a call with an idempotency key run only once |
//! | `atomic` | `Executor` | runs the call; for an atomic tool, with `Prefetcher`, `SessionQueues` and `Committer` |
//! | `placement` | `Bindings` | selects the node and the worker |
//! | `attempts`, `response` | `Dispatcher` | sends the call there, and retries it if that is safe |
//! | `journal`, `lost_calls` | `CallJournal` | records the call in the log, even if its node dies |
//!
//! Apart from calls, `ClusterPools` decides which pools this node runs, and `JobAttempts` runs jobs.

pub(crate) mod accept;
mod durable;
mod execute;
mod idempotency;
mod intake;
mod optional_arguments;
mod streams;

use std::sync::Arc;

use snakepit_pool::Pools;
use tokio_util::sync::CancellationToken;

pub(crate) use self::accept::from_peer;
pub(crate) use self::durable::DurableCalls;
use self::idempotency::Idempotency;
use self::intake::Intake;
use self::streams::{JobStreams, Streams};
use crate::dispatch::placement::bindings::Bindings;
use crate::dispatch::{CallJournal, Dispatcher, LostCalls, Prefetcher};
use crate::jobs::Jobs;
use crate::peers::Peers;
use crate::replica::Replica;
use crate::tools::{Catalog, ClusterPools, JobTools, NodeReleases, Rollouts};
use crate::transactions::{Committer, Executor, SessionQueues};

/// Runs tool calls on the workers of all nodes.
pub struct Router {
    pub(crate) replica: Arc<Replica>,
    pub(crate) jobs: Arc<Jobs>,
    pub(crate) pools: Pools,
    pub(crate) peers: Peers,
    pub(crate) journal: Arc<CallJournal>,
    pub(crate) cluster_pools: Arc<ClusterPools>,
    pub(crate) rollouts: Arc<Rollouts>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) intake: Arc<Intake>,
    pub(crate) dispatcher: Arc<Dispatcher>,
    pub(crate) job_tools: Arc<JobTools>,
    pub(crate) committer: Arc<Committer>,
    pub(crate) queues: Arc<SessionQueues>,
    pub(crate) executor: Arc<Executor>,
    pub(crate) idempotency: Arc<Idempotency>,
    pub(crate) durable: Arc<DurableCalls>,
    pub(crate) streams: Arc<Streams>,
    pub(crate) job_streams: Arc<JobStreams>,
}

impl std::fmt::Debug for Router {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Router").finish_non_exhaustive()
    }
}

impl Router {
    /// Builds the parts of a router. Each uses only those before it.
    pub(crate) fn new(
        replica: Arc<Replica>,
        jobs: Arc<Jobs>,
        pools: Pools,
        peers: Peers,
    ) -> Arc<Self> {
        let journal = CallJournal::new(replica.clone());
        let rollouts = Arc::new(Rollouts {
            replica: replica.clone(),
            peers: peers.clone(),
            local: Arc::new(NodeReleases::new(
                replica.clone(),
                jobs.clone(),
                pools.clone(),
            )),
        });
        let cluster_pools = Arc::new(ClusterPools {
            replica: replica.clone(),
            pools: pools.clone(),
            releases: rollouts.local.clone(),
            applied: Default::default(),
        });
        let catalog = Arc::new(Catalog {
            replica: replica.clone(),
            pools: pools.clone(),
            peers: peers.clone(),
        });
        let intake = Arc::new(Intake {
            pools: pools.clone(),
            peers: peers.clone(),
            journal: journal.clone(),
            catalog: catalog.clone(),
            cluster_pools: cluster_pools.clone(),
        });
        let bindings = Arc::new(Bindings {
            replica: replica.clone(),
            pools: pools.clone(),
            peers: peers.clone(),
            catalog: catalog.clone(),
        });
        let prefetcher = Arc::new(Prefetcher {
            replica: replica.clone(),
            habits: Default::default(),
        });
        let dispatcher = Arc::new(Dispatcher {
            replica: replica.clone(),
            pools: pools.clone(),
            peers: peers.clone(),
            journal: journal.clone(),
            catalog: catalog.clone(),
            bindings: bindings.clone(),
            prefetcher: prefetcher.clone(),
        });
        let job_tools = Arc::new(JobTools {
            replica: replica.clone(),
            pools: pools.clone(),
            peers: peers.clone(),
            catalog: catalog.clone(),
            cluster_pools: cluster_pools.clone(),
        });
        let committer = Arc::new(Committer {
            replica: replica.clone(),
            jobs: jobs.clone(),
            journal: journal.clone(),
            catalog: catalog.clone(),
            job_tools: job_tools.clone(),
        });
        let queues = Arc::new(SessionQueues {
            replica: replica.clone(),
            pools: pools.clone(),
            peers: peers.clone(),
            catalog: catalog.clone(),
            prefetcher: prefetcher.clone(),
            dispatcher: dispatcher.clone(),
            lines: Default::default(),
            turns: Default::default(),
        });
        let executor = Arc::new(Executor {
            catalog: catalog.clone(),
            prefetcher: prefetcher.clone(),
            dispatcher: dispatcher.clone(),
            queues: queues.clone(),
            committer: committer.clone(),
        });
        let idempotency = Arc::new(Idempotency {
            replica: replica.clone(),
            peers: peers.clone(),
            journal: journal.clone(),
            catalog: catalog.clone(),
            intake: intake.clone(),
            prefetcher: prefetcher.clone(),
            dispatcher: dispatcher.clone(),
            committer: committer.clone(),
            executor: executor.clone(),
        });
        let durable = Arc::new(DurableCalls {
            replica: replica.clone(),
            jobs: jobs.clone(),
            journal: journal.clone(),
            catalog: catalog.clone(),
            job_tools: job_tools.clone(),
            idempotency: idempotency.clone(),
        });
        let job_streams = Arc::new(JobStreams {
            replica: replica.clone(),
            jobs: jobs.clone(),
            peers: peers.clone(),
            catalog: catalog.clone(),
            dispatcher: dispatcher.clone(),
            items: Arc::default(),
        });
        let streams = Arc::new(Streams {
            replica: replica.clone(),
            pools: pools.clone(),
            peers: peers.clone(),
            journal: journal.clone(),
            catalog: catalog.clone(),
            intake: intake.clone(),
            dispatcher: dispatcher.clone(),
            idempotency: idempotency.clone(),
            durable: durable.clone(),
            job_streams: job_streams.clone(),
        });
        Arc::new(Self {
            replica,
            jobs,
            pools,
            peers,
            journal,
            cluster_pools,
            rollouts,
            catalog,
            intake,
            dispatcher,
            job_tools,
            committer,
            queues,
            executor,
            idempotency,
            durable,
            streams,
            job_streams,
        })
    }

    /// Starts the router's background tasks, which run until `stop`.
    pub(crate) fn start(&self, stop: &CancellationToken) {
        tokio::spawn(self.cluster_pools.clone().run_pool_updates(stop.clone()));
        tokio::spawn(
            stop.clone()
                .run_until_cancelled_owned(self.rollouts.clone().run()),
        );
        tokio::spawn(self.dispatcher.clone().run_balancer(stop.clone()));
        let starvation =
            crate::tools::starvation::watch(self.replica.clone(), self.cluster_pools.pools.clone());
        tokio::spawn(stop.clone().run_until_cancelled_owned(starvation));
        let expiry = self.job_streams.items.clone().run_expiry();
        tokio::spawn(stop.clone().run_until_cancelled_owned(expiry));
        let lost_calls = LostCalls {
            replica: self.replica.clone(),
            peers: self.peers.clone(),
            journal: self.journal.clone(),
            dispatcher: self.dispatcher.clone(),
        };
        tokio::spawn(lost_calls.run(stop.clone()));
    }
}
