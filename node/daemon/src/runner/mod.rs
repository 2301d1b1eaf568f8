//! Runs job attempts on this node's workers.
//!
//! The Raft group's runner (`raft/group/src/jobs`) finds ready jobs, claims them and detects lost attempts. This layer
//! implements its [`Workers`] trait, and supplies everything that depends on tools and pools. A tool starts only after
//! its claim is committed, and an attempt's result, changes and follow-up jobs are committed together or not at all.
//!
//! | Module | Purpose |
//! |---|---|
//! | `claim` | Decides which jobs this node takes, with which timeout and how many retries |
//! | `preference` | Decides which versions of a tool should run a job |
//! | `dropped_fields` | Counts the fields of a job's arguments that a version would ignore |
//! | `attempt` | Runs the tool once |
//! | `slot_waits` | Lets a workflow keep its slot through short waits |
//! | `items` | Buffers the values that a tool yields, for streaming clients |
//! | `outcome` | Holds what a run produced |
//! | `retry` | Decides whether and when a job runs again |
//! | `handover` | Passes a job to other code if an external worker's can't run it |
//! | `finish` | Commits the outcome |
//! | `provisional_serial` | Unblocks jobs that were serial only because their tool was unknown |
//! | `blocked` | Counts blocked workflows, and retries them when there is new code |
//! | `early_wake` | Wakes the workflows that a deploy's check may have missed |
//! | `schedules` | Submits the runs of declared schedules |
//! | `metrics` | Reports job metrics |
//! | `demand` | Reports how many slots each pool could use |

mod attempt;
mod blocked;
mod claim;
mod demand;
mod dropped_fields;
mod early_wake;
mod finish;
mod handover;
mod items;
mod metrics;
mod outcome;
mod preference;
mod provisional_serial;
mod retry;
mod rules;
mod schedules;
mod slot_waits;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_pool::{Pools, Provider, is_earlier_version};
use snakepit_proto::capacity::JobCapacity;
use snakepit_raft::{Attempt, Ending, PoolOffer, ReadyJob, Runner, Start, Stop, Workers};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use self::claim::{KnownTools, reservation_terms};
pub(crate) use self::items::{DraftItem, ItemBuffers, yielded_items};
use self::outcome::AttemptOutcome;
use crate::dispatch::Dispatcher;
use crate::jobs::{EARLIER_TAG, has_run_on_earlier_worker};
use crate::replica::Replica;
use crate::tasks;
use crate::tools::{Catalog, view_of};
use crate::transactions::Transactions;

/// Runs job attempts on this node's workers, on behalf of the Raft group's [`Runner`].
struct JobExecutor {
    replica: Arc<Replica>,
    pools: Pools,
    catalog: Arc<Catalog>,
    dispatcher: Arc<Dispatcher>,
    transactions: Arc<Transactions>,
    items: Arc<ItemBuffers>,
    /// The tools that have jobs, or recently had some. They are offered on behalf of wildcard adapters, which list no tools.
    wanted_tools: Mutex<BTreeSet<String>>,
    known_tools: KnownTools,
    /// Each attempt that may wait in its slot holds a clone, and notifies it when it begins.
    slot_waits: Arc<Notify>,
}

/// Runs jobs on this node until the returned runner is stopped. The background tasks run until `stop`.
pub(crate) fn start(
    transactions: Arc<Transactions>,
    items: Arc<ItemBuffers>,
    stop: &CancellationToken,
) -> Runner {
    let catalog = transactions.dispatcher.catalog.clone();
    let (replica, pools) = (catalog.replica.clone(), catalog.pools.clone());
    let executor = Arc::new(JobExecutor {
        known_tools: KnownTools::start(&replica.settings.node.data_dir, &pools, stop),
        wanted_tools: Mutex::default(),
        slot_waits: Arc::default(),
        dispatcher: transactions.dispatcher.clone(),
        replica: replica.clone(),
        pools,
        catalog: catalog.clone(),
        transactions,
        items: items.clone(),
    });
    let metrics = executor.clone().run_metrics();
    tasks::spawn_until(stop, metrics);
    tasks::spawn_until(stop, demand::run_gauge(catalog.clone()));
    tasks::spawn_until(stop, executor.clone().run_slot_reclaimer());
    tasks::spawn_until(stop, blocked::run_sweeper(catalog.clone()));
    tasks::spawn_until(stop, catalog.clone().track_fleet_codes());
    tasks::spawn_until(stop, schedules::run_ticker(catalog.clone()));
    let sweeper = provisional_serial::run_sweeper(catalog);
    tasks::spawn_until(stop, sweeper);
    tasks::spawn_until(stop, items.run_expiry(replica.clone()));
    let node_timeout = Duration::from_millis(replica.settings.jobs.node_timeout_ms);
    replica.group.run_jobs(executor, node_timeout)
}

pub(crate) fn is_workflow(tool: Provider<'_>) -> bool {
    tool.mark("snakepit.workflow") == Some("true")
}

struct Reservation {
    slot: snakepit_pool::Reservation,
    /// How long the job has waited, if this is the node that empties a worker for it.
    suspect_wait: Option<Duration>,
}

impl snakepit_raft::Reservation for Reservation {
    async fn granted(&mut self) -> bool {
        let is_granted = self.slot.granted().await;
        if !is_granted && let Some(waited) = self.suspect_wait {
            self.slot.empty_worker(waited);
        }
        is_granted
    }

    fn free_slot(&mut self) {
        self.slot.free_slot();
    }
}

impl Workers for JobExecutor {
    type Reservation = Reservation;
    type End = AttemptOutcome;

    fn offers(&self) -> Vec<PoolOffer> {
        self.pool_offers()
    }

    fn view(&self, version: u64, tool: &str) -> u64 {
        view_of(version, &self.catalog.versions(tool, "", |_| ()))
    }

    fn allows_safe_runs(&self, job: &ReadyJob) -> bool {
        let (tool, pool) = (&job.row.tool, &job.row.pool);
        self.replica.machine_version() >= snakepit_machine::SAFE_DEFAULTS_SINCE
            && !self.catalog.has_earlier_workers(tool, pool)
    }

    fn attempt_tag(&self, job: &ReadyJob) -> &'static str {
        match is_earlier_version(job.version) || has_run_on_earlier_worker(&job.row) {
            true => EARLIER_TAG,
            false => "",
        }
    }

    async fn capacity(&self, pool: &str, version: u64) -> JobCapacity {
        self.pools.job_capacity(pool, version).await
    }

    fn has_free_slot(&self, pool: &str) -> bool {
        self.pools.has_free_job_slot(pool)
    }

    fn reserve(&self, job: &ReadyJob) -> Option<Reservation> {
        let (row, terms) = (&job.row, |tool: Provider<'_>| reservation_terms(job, tool));
        let slot =
            self.pools
                .reserve_for_job((&job.pool, job.version), &row.tool, row.id(), terms)?;
        let empties_worker = slot.terms().group_max == Some(0) && self.is_turn_to_empty(job);
        let loss = row.ending.as_ref().filter(|_| empties_worker);
        let age_ms = loss.map(|it| self.replica.group.now_ms().saturating_sub(it.time_ms));
        Some(Reservation {
            suspect_wait: age_ms.map(Duration::from_millis),
            slot,
        })
    }

    async fn rules(&self, job: &ReadyJob) -> Start {
        self.decide_start(job).await.unwrap_or_else(|failure| {
            tracing::debug!(?failure, job = job.row.id(), "cannot start a job now");
            Start::Skip
        })
    }

    async fn run(
        &self,
        attempt: &Attempt,
        reservation: &mut Reservation,
    ) -> Result<AttemptOutcome, Stop> {
        let reservation = &reservation.slot;
        let overdue = async {
            attempt.stopped.cancelled().await;
            reservation.stop().await
        };
        tokio::select! {
            biased;
            result = self.run_attempt(attempt, reservation) => result,
            never = self.forward_workflow_stop(attempt, reservation) => match never {},
            grace = overdue => Err(Stop::Cancelled(format!(
                "it was stopped, but its tool did not return within {grace:?}; hint: use until_stopped in the tool, or raise the pool's cancel_grace_ms"
            ))),
        }
    }

    async fn end(&self, attempt: &Attempt, outcome: &mut AttemptOutcome) -> Ending {
        self.finish_attempt(attempt, outcome).await
    }
}
