//! Asks the leader for as many jobs as the pools of this node can run. Without jobs, it sleeps.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_machine::{Command, JobPlace, JobRow, Rate};
use snakepit_proto::capacity::{JobCapacity, SLOT_SHARES};
use snakepit_proto::peer::{FindJobsRequest, FindJobsResponse, OfferedTool, Suggestion};
use snakepit_storage::StateStorage;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::attempt::{Attempts, Claim};
use super::consensus::Consensus;
use super::liveness::Liveness;
use super::tuning::{AWAKE_TIME, FIND_TIMEOUT, OFFERS_INTERVAL, RETRY_PAUSE};
use super::window::{JobLoad, Window};
use super::workers::{PoolOffer, ReadyJob, ToolOffer, Workers};
use super::{eager, finder, sweeper};
use crate::Group;
use crate::job_leader::Waiting;
use crate::propose::eager_claim::ClaimReply;
use crate::runtime::{self, Instant, lock};
use crate::store::job_index::open_job;

/// How long a node that stops tries to write the ends of its attempts.
const LAST_WRITES_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of jobs that a node works on. Those that wait to write their end have no slot, but they count here.
const JOBS_MAX: u32 = 65_536;

/// Runs jobs on this node, until [`Runner::stop`] or the stop of the group.
pub struct Runner {
    /// Each job has a permit.
    permits: Arc<Semaphore>,
    closing: CancellationToken,
    interrupt: CancellationToken,
    /// Cancelled to end all tasks.
    halt: CancellationToken,
}

impl Runner {
    /// Begin no more tools, and wait up to `grace` for those that run. Then cancel the rest, and write that they were
    /// interrupted. The group must still run. Attempts whose end is not written count as lost later.
    pub async fn stop(&self, grace: Duration) {
        self.closing.cancel();
        let all_done = |limit| runtime::timeout(limit, self.permits.acquire_many(JOBS_MAX));
        if all_done(grace).await.is_err() {
            self.interrupt.cancel();
            if all_done(LAST_WRITES_TIMEOUT).await.is_err() {
                tracing::warn!(
                    "the outcomes of some jobs were not written, so they will count as lost"
                );
            }
        }
        self.halt.cancel();
    }
}

impl Group {
    /// Start the tasks that work while this node leads, even if it runs no jobs itself.
    pub(crate) fn lead_jobs(&self, requests: mpsc::Receiver<Waiting>) {
        let (group, stop) = (Consensus::of(self), self.inner.stop.clone());
        let finder = finder::serve(group.clone(), requests);
        runtime::spawn(stop.clone().run_until_cancelled_owned(finder));
        runtime::spawn(stop.run_until_cancelled_owned(sweeper::run(group)));
    }

    /// Whether a tool, or with `None` any tool, has ready jobs in the entries that this node has applied.
    pub fn has_ready_jobs(&self, tool: Option<&str>) -> bool {
        let index = &self.inner.job_index;
        tool.map_or_else(|| index.has_ready_jobs(), |it| index.has_ready_jobs_of(it))
    }

    /// The number of running attempts on all nodes, by the name of their pool.
    pub fn running_jobs_by_pool(&self) -> BTreeMap<String, u64> {
        let mut counts = BTreeMap::new();
        for attempt in self.inner.job_index.attempts() {
            *counts.entry(attempt.row.pool.clone()).or_default() += 1;
        }
        counts
    }

    /// Run jobs on the workers of this node. A process calls this once. The leader gives up its attempts if it does not
    /// hear from the node for `node_timeout`.
    pub fn run_jobs<W: Workers>(&self, workers: Arc<W>, node_timeout: Duration) -> Runner {
        let halt = self.inner.stop.child_token();
        let runner = Runner {
            permits: Arc::new(Semaphore::new(JOBS_MAX as usize)),
            closing: halt.child_token(),
            interrupt: CancellationToken::new(),
            halt,
        };
        let search = Arc::new(Search {
            attempts: Attempts {
                group: Consensus::of(self),
                workers,
                liveness: Liveness::new(Consensus::of(self), node_timeout),
                closing: runner.closing.clone(),
                interrupt: runner.interrupt.clone(),
            },
            windows: Mutex::default(),
            is_awake: watch::Sender::new(false),
            permits: runner.permits.clone(),
            halt: runner.halt.clone(),
        });
        let weak = Arc::downgrade(&search);
        let claimant = move |command: &Command| weak.upgrade()?.start_eagerly(command);
        let _ = self.inner.claimant.set(Box::new(claimant));
        let pools = search.clone().follow_pools();
        runtime::spawn(runner.closing.clone().run_until_cancelled_owned(pools));
        let liveness = async move { search.attempts.liveness.run().await };
        runtime::spawn(runner.halt.clone().run_until_cancelled_owned(liveness));
        runner
    }
}

/// Looks for jobs, with one task for each version of each pool.
struct Search<W> {
    attempts: Attempts<W>,
    /// By the name of the pool.
    windows: Mutex<BTreeMap<String, Arc<Mutex<Window>>>>,
    is_awake: watch::Sender<bool>,
    permits: Arc<Semaphore>,
    halt: CancellationToken,
}

/// An offer, and the [`Workers::view`] of each of its tools.
type Offer = (PoolOffer, Vec<u64>);
/// The offer of each version of each pool. Dropping it ends that version's task.
type Pools = BTreeMap<(String, u64), watch::Sender<Offer>>;

impl<W: Workers> Search<W> {
    async fn follow_pools(self: Arc<Self>) {
        let group = &self.attempts.group;
        let (mut changes, mut pools) = (group.index.changes(), Pools::new());
        loop {
            changes.mark_unchanged();
            if !group.index.has_ready_jobs() {
                self.is_awake.send_replace(false);
                // The index outlives this task.
                let _ = changes.changed().await;
            }
            let mut until = Instant::now() + AWAKE_TIME;
            while Instant::now() < until {
                self.update_pools(&mut pools);
                let wake = |is_awake: &mut bool| !std::mem::replace(is_awake, true);
                self.is_awake.send_if_modified(wake);
                runtime::sleep(OFFERS_INTERVAL).await;
                if changes.borrow_and_update().has_changed() {
                    until = Instant::now() + AWAKE_TIME;
                }
            }
        }
    }

    fn update_pools(self: &Arc<Self>, pools: &mut Pools) {
        let mut offers = match self.attempts.group.takes_jobs() {
            true => self.attempts.workers.offers(),
            false => Vec::new(),
        };
        offers.retain(|offer| !offer.tools.is_empty());
        let is_offered = |name: &String| offers.iter().any(|offer| offer.name == *name);
        pools.retain(|(name, version), _| {
            offers
                .iter()
                .any(|it| it.name == *name && it.version == *version)
        });
        lock(&self.windows).retain(|name, it| is_offered(name) || Arc::strong_count(it) > 1);
        for offer in offers {
            let view = |tool: &ToolOffer| self.attempts.workers.view(offer.version, &tool.name);
            let (key, views) = (
                (offer.name.clone(), offer.version),
                offer.tools.iter().map(view).collect(),
            );
            let offer = (offer, views);
            let current = pools.entry(key).or_insert_with(|| {
                let (current, changes) = watch::channel(offer.clone());
                let closing = self.attempts.closing.clone();
                runtime::spawn(closing.run_until_cancelled_owned(self.clone().fill(changes)));
                current
            });
            if *current.borrow() != offer {
                current.send_replace(offer);
            }
        }
    }

    fn window_of(&self, pool: &str) -> Arc<Mutex<Window>> {
        lock(&self.windows)
            .entry(pool.to_owned())
            .or_default()
            .clone()
    }

    /// Keep a version of a pool busy.
    async fn fill(self: Arc<Self>, mut offer: watch::Receiver<Offer>) {
        let PoolOffer { name, version, .. } = offer.borrow().0.clone();
        let mut is_awake = self.is_awake.subscribe();
        while offer.has_changed().is_ok() {
            drop(is_awake.wait_for(|is_awake| *is_awake).await);
            let capacity = self.attempts.workers.capacity(&name, version);
            if let Ok(capacity) = runtime::timeout(OFFERS_INTERVAL, capacity).await
                && offer.has_changed().is_ok()
            {
                let request = self.request(&offer.borrow_and_update(), &capacity);
                self.ask(request, &mut offer).await;
            }
        }
    }

    fn request(&self, (offer, views): &Offer, capacity: &JobCapacity) -> FindJobsRequest {
        let offered = |(tool, view): (&ToolOffer, &u64)| OfferedTool {
            name: tool.name.clone(),
            is_default: tool.is_default,
            running_max: tool.running_max,
            rate_runs: tool.rate.map_or(0, |rate| rate.runs),
            rate_window_ms: tool.rate.map_or(0, |rate| rate.window_ms),
            shares: *capacity.quick_tools.get(&tool.name).unwrap_or(&SLOT_SHARES),
            streams: tool.streams,
            view: *view,
            is_last_resort: tool.is_last_resort,
        };
        let mut request = FindJobsRequest {
            node_id: self.attempts.group.node,
            pool: offer.name.clone(),
            tools: offer.tools.iter().zip(views).map(offered).collect(),
            room: capacity.shares,
            version: offer.version,
            reports_declines: true,
            ..FindJobsRequest::default()
        };
        let Some(pool) = capacity.large else {
            return request;
        };
        let window = self.window_of(&offer.name);
        request.limits = Some(lock(&window).limits(pool, Instant::now()));
        request
    }

    /// Send one request and start its jobs. If the offer changes meanwhile, the leader answers at once.
    async fn ask(self: &Arc<Self>, request: FindJobsRequest, offer: &mut watch::Receiver<Offer>) {
        let leader = &self.attempts.group.leader;
        let mut found = std::pin::pin!(runtime::timeout(
            FIND_TIMEOUT,
            leader.find_jobs(request.clone())
        ));
        let found = tokio::select! {
            biased;
            found = &mut found => found,
            // Just dropping the request would leave jobs reserved, if its answer is already on the way.
            _ = offer.changed() => match self.attempts.tell_leader(&request.pool, request.version, None).await {
                true => found.await,
                false => return,
            },
        };
        let rows = match found {
            Ok(Some(found)) => self.ready_rows(found).await,
            _ => None,
        };
        let Some(rows) = rows else {
            runtime::sleep(RETRY_PAUSE).await;
            return;
        };
        for row in rows {
            self.start(row, &request).await;
        }
    }

    /// The rows of the suggested jobs that are still ready; `None` if this node cannot read them now.
    async fn ready_rows(&self, found: FindJobsResponse) -> Option<Vec<Arc<JobRow>>> {
        if found.jobs.is_empty() {
            return Some(Vec::new());
        }
        let (group, deadline) = (&self.attempts.group, Instant::now() + FIND_TIMEOUT);
        let mut applied = group.applied_index();
        applied.expect_commit(found.index);
        let reached = runtime::timeout_at(deadline, applied.reach(found.index));
        reached.await.ok()?.ok()?;
        let jobs: Arc<[Suggestion]> = found.jobs.into();
        let read = || {
            let (store, jobs) = (group.store.clone(), jobs.clone());
            runtime::blocking(move || read_ready(&*store, &jobs))
        };
        let mut rows = read().await;
        // The leader may have seen the rows of an entry before it has counted that entry as applied.
        if rows.as_ref().is_ok_and(|rows| rows.len() < jobs.len()) {
            group.catch_up(deadline).await.ok()?;
            rows = read().await;
        }
        let report = |error: &io::Error| tracing::error!(%error, "the rows of jobs cannot be read");
        rows.inspect_err(report).ok()
    }

    /// Returns the claim for the job that a command submits, and runs the job if that claim is accepted.
    fn start_eagerly(self: Arc<Self>, command: &Command) -> Option<(Command, ClaimReply)> {
        let (attempt, hold, reservation) = self
            .attempts
            .reserve_for_submit(command, |pool| self.window_of(pool))?;
        let permit = self.permits.clone().try_acquire_owned().ok()?;
        let claim = Command::from_node(self.attempts.group.node, eager::claim(&attempt));
        let job = &attempt.job;
        let load = JobLoad::new(self.window_of(&job.pool), job.row.tool.clone(), SLOT_SHARES);
        let (reply, outcome) = oneshot::channel();
        let eager = Claim::Eager(outcome, Instant::now());
        runtime::spawn(self.halt.clone().run_until_cancelled_owned(async move {
            self.attempts
                .drive(attempt, hold, reservation, eager, load)
                .await;
            drop(permit);
        }));
        Some((claim, ClaimReply(reply)))
    }

    async fn start(self: &Arc<Self>, row: Arc<JobRow>, asked: &FindJobsRequest) {
        // The name may have passed to a job for another tool or pool.
        let Some(tool) = asked.tools.iter().find(|tool| tool.name == row.tool) else {
            return;
        };
        if row.pool != asked.pool && !(row.pool.is_empty() && tool.is_default) {
            return;
        }
        let Ok(permit) = self.permits.clone().acquire_owned().await else {
            return;
        };
        let job = ReadyJob {
            session_id: row.session_id.clone(),
            name: row.name.clone(),
            pool: asked.pool.clone(),
            version: asked.version,
            row,
            rate: Rate::new(tool.rate_runs, tool.rate_window_ms),
        };
        let reservation = self.attempts.workers.reserve(&job);
        let load = JobLoad::new(self.window_of(&job.pool), tool.name.clone(), tool.shares);
        let search = self.clone();
        runtime::spawn(self.halt.clone().run_until_cancelled_owned(async move {
            match reservation {
                Some(reservation) => search.attempts.take(job, reservation, load).await,
                None => _ = search.attempts.decline(&job, None).await,
            }
            drop(permit);
        }));
    }
}

fn read_ready(store: &impl StateStorage, jobs: &[Suggestion]) -> io::Result<Vec<Arc<JobRow>>> {
    let mut rows = Vec::with_capacity(jobs.len());
    for job in jobs {
        let row = open_job(store, &job.session_id, &job.name)?;
        rows.extend(row.filter(|row| row.place == JobPlace::Ready));
    }
    Ok(rows)
}
