//! The part of jobs that needs tools and workers. The runner of the Raft group finds jobs, claims them, and notices losses.
//!
//! | Module | |
//! |---|---|
//! | `tools` | what the tools mean for a submit, and why a job does not start |
//! | `durable` | turns the call of a durable tool into a job |
//! | `guesses` | releases jobs that were serial only because their tool was not known |
//! | `start` | which jobs this node takes, and the rules of their attempts |
//! | `known_tools` | remembers the tools of each pool across restarts |
//! | `attempt` | runs an attempt on the workers of this node |
//! | `items` | buffers what attempts yield, for the streams of their jobs |
//! | `end` | writes its end, with its result, its changes and the jobs that it has submitted |
//! | `meters` | the metrics of jobs |

mod attempt;
mod end;
pub(crate) mod items;
mod known_tools;
mod metrics;
mod provisional_serial;
pub(crate) mod start;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_pool::Pools;
use snakepit_raft::{Attempt, Capacity, Ending, PoolOffer, ReadyJob, Runner, Start, Stop, Workers};
use tokio_util::sync::CancellationToken;

use self::end::End;
pub(crate) use self::items::ItemBuffers;
use self::known_tools::KnownTools;
use self::provisional_serial::Guesses;
use crate::calls::Router;
use crate::dispatch::{Dispatcher, Prefetcher};
use crate::jobs::Jobs;
use crate::replica::Replica;
use crate::transactions::{Committer, SessionQueues};

/// The workers of this node, as the runner of jobs uses them.
struct JobWorkers {
    router: Arc<Router>,
    attempts: JobAttempts,
    /// The tools that have jobs, or had some lately. An adapter that accepts any name does not list its tools.
    wanted_tools: Mutex<BTreeSet<String>>,
    known_tools: KnownTools,
}

struct Reservation(snakepit_pool::Reservation);

impl snakepit_raft::Reservation for Reservation {
    async fn granted(&mut self) -> bool {
        self.0.granted().await
    }

    fn free_slot(&mut self) {
        self.0.free_slot();
    }
}

/// Runs the attempts of jobs, and commits their outcomes.
struct JobAttempts {
    replica: Arc<Replica>,
    jobs: Arc<Jobs>,
    pools: Pools,
    prefetcher: Arc<Prefetcher>,
    dispatcher: Arc<Dispatcher>,
    queues: Arc<SessionQueues>,
    committer: Arc<Committer>,
    items: Arc<ItemBuffers>,
}

impl Router {
    /// Runs jobs on this node until the runner is stopped, and updates their metrics until `stop`.
    pub fn run_jobs(self: &Arc<Self>, stop: &CancellationToken) -> Runner {
        let workers = Arc::new(JobWorkers {
            router: self.clone(),
            attempts: JobAttempts {
                replica: self.replica.clone(),
                jobs: self.jobs.clone(),
                pools: self.pools.clone(),
                prefetcher: self.executor.prefetcher.clone(),
                dispatcher: self.dispatcher.clone(),
                queues: self.queues.clone(),
                committer: self.committer.clone(),
                items: self.job_streams.items.clone(),
            },
            wanted_tools: Mutex::default(),
            known_tools: KnownTools::start(&self.replica.settings.node.data_dir, &self.pools, stop),
        });
        let meters = workers.clone().run_meters();
        tokio::spawn(stop.clone().run_until_cancelled_owned(meters));
        let guesses = Guesses {
            replica: self.replica.clone(),
            job_tools: self.job_tools.clone(),
        };
        let guesses = guesses.release_guesses();
        tokio::spawn(stop.clone().run_until_cancelled_owned(guesses));
        let node_timeout = Duration::from_millis(self.replica.settings.jobs.node_timeout_ms);
        self.replica.group.run_jobs(workers, node_timeout)
    }
}

impl Workers for JobWorkers {
    type Reservation = Reservation;
    type End = End;

    fn offers(&self) -> Vec<PoolOffer> {
        self.pool_offers()
    }

    async fn capacity(&self, pool: &str) -> Capacity {
        let capacity = self.router.pools.job_capacity(pool).await;
        Capacity {
            shares: capacity.shares,
            quick_tools: capacity.quick_tools,
        }
    }

    fn reserve(&self, job: &ReadyJob) -> Option<Reservation> {
        let (row, terms) = (&job.row, self.terms_of(job)?);
        let pools = &self.router.pools;
        pools
            .reserve_for_job(&job.pool, &row.tool, row.id(), terms)
            .map(Reservation)
    }

    async fn rules(&self, job: &ReadyJob) -> Start {
        self.decide_start(job).await.unwrap_or_else(|failure| {
            tracing::debug!(?failure, job = job.row.id(), "cannot start a job now");
            Start::Skip
        })
    }

    async fn run(&self, attempt: &Attempt, reservation: &mut Reservation) -> Result<End, Stop> {
        let reservation = &reservation.0;
        let overdue = async {
            attempt.stopped.cancelled().await;
            reservation.stop().await
        };
        tokio::select! {
            biased;
            result = self.attempts.run_attempt(attempt, reservation) => result,
            grace = overdue => Err(Stop::Cancelled(format!(
                "it was stopped, but its tool did not return within {grace:?}; hint: use until_stopped in the tool, or raise the pool's cancel_grace_ms"
            ))),
        }
    }

    async fn end(&self, attempt: &Attempt, end: &mut End) -> Ending {
        self.attempts.end_attempt(attempt, end).await
    }
}
