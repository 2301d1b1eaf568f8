//! Gets one release's verdicts on a backlog.

use std::time::Duration;

use snakepit_client::JobEffect::{Fail, NotChecked, Wait};
use snakepit_pool::{CheckWorker, PoolSettings};
use snakepit_proto::worker::JobVerdict;
use tokio::time::{Instant, timeout, timeout_at};

use super::backlog::Backlog;
use super::job::Job;
use super::{JobChecker, PASS_TIMEOUT, verdicts};
use crate::failure::Failure;
use crate::jobs::CheckInput;
use crate::tools::repeatable::is_repeatable;

/// The timeout for loading one job, and for its replay.
const JOB_TIMEOUT: Duration = Duration::from_secs(10);

// Why jobs were not checked.
pub(super) const OUT_OF_TIME: &str = "the check reached its limit of one minute or 100,000 jobs";
const NO_WORKER: &str = "the worker for the check did not start";
const SLOW_WORKER: &str = "the worker for the check did not start in time";
const NO_JOURNAL: &str = "the job is blocked, and has no journal to replay";
const NO_SIZE: &str = "the pool has size = 0";
const HUNG: &str = "the replay took more than 10 s; hint: restore a lost @step, or put new slow work into a step behind `if changed(\"…\")`";
const CRASHED: &str =
    "the worker crashed during the replay; hint: try the workflow in `snakepit dev`";
pub(super) const UNREADABLE: &str =
    "the node can't read the arguments or the journal; hint: see `snakepit doctor`";
const TOO_LARGE: &str =
    "the journal exceeds half of message_bytes_max; hint: return less from steps, or use `restart`";

/// `None` if a job needs no check. The error says why it gets none.
type Loaded = Result<Option<CheckInput>, &'static str>;

pub(super) struct Pass<'a> {
    checker: &'a JobChecker,
    settings: &'a PoolSettings,
    /// The id of the new release, even if `settings` are those of the baseline.
    release: &'a str,
}

impl<'a> Pass<'a> {
    pub(super) fn new(
        checker: &'a JobChecker,
        settings: &'a PoolSettings,
        release: &'a str,
    ) -> Self {
        Self {
            checker,
            settings,
            release,
        }
    }

    /// Reports each verdict. Returns why jobs are left in the backlog, if any are.
    pub(super) async fn run(
        &self,
        backlog: &mut Backlog,
        mut report: impl FnMut(Job, JobVerdict),
    ) -> &'static str {
        let mut deadline = None;
        let is_late = |deadline: Option<Instant>| deadline.is_some_and(|it| Instant::now() >= it);
        while !backlog.is_empty() && !is_late(deadline) {
            match self.start_worker(deadline).await {
                Ok(worker) => {
                    let end = *deadline.get_or_insert_with(|| Instant::now() + PASS_TIMEOUT);
                    self.use_worker(worker, backlog, end, &mut report).await;
                }
                Err(reason) => {
                    let (catalog, pool) = (&self.checker.catalog, &self.settings.name);
                    backlog.retain_own(|tool| catalog.tool_spec(tool, pool).is_some());
                    return if is_late(deadline) {
                        OUT_OF_TIME
                    } else {
                        reason
                    };
                }
            }
        }
        OUT_OF_TIME
    }

    async fn start_worker(&self, deadline: Option<Instant>) -> Result<CheckWorker, &'static str> {
        if self.settings.size == 0 {
            return Err(NO_SIZE);
        }
        let start = self.checker.catalog.pools.start_check_worker(self.settings);
        let limit = Instant::now() + Duration::from_millis(self.settings.start_timeout_ms);
        let started = timeout_at(deadline.map_or(limit, |it| it.min(limit)), start).await;
        started.map_err(|_| SLOW_WORKER)?.map_err(|_| NO_WORKER)
    }

    /// Checks jobs until the worker fails, or no job or time is left. Each job is loaded during the previous one's replay.
    async fn use_worker(
        &self,
        mut worker: CheckWorker,
        backlog: &mut Backlog,
        deadline: Instant,
        report: &mut impl FnMut(Job, JobVerdict),
    ) {
        backlog.retain_own(|tool| worker.tool(tool).is_some());
        let mut next = self.load(backlog.pop()).await;
        while let Some((mut job, loaded)) = next {
            let began = Instant::now();
            let following = (began < deadline).then(|| backlog.pop()).flatten();
            let verdict;
            (verdict, next) = tokio::join!(ask(&mut worker, &job, loaded), self.load(following));
            // After a failure, this covers the start of another worker.
            let time = if verdict.is_ok() {
                began.elapsed()
            } else {
                JOB_TIMEOUT
            };
            backlog.charge(&job, time);
            // From here on, the job counts as this pool's, even if the baseline lacks its tool.
            job.tool.is_shared = false;
            match verdict {
                Ok(Some(verdict)) => report(job, verdict),
                Ok(None) => {}
                Err(reason) => {
                    report(job, verdicts::aborted(reason));
                    if let Some((job, _)) = next {
                        backlog.push(job);
                    }
                    return;
                }
            }
        }
        worker.stop().await;
    }

    async fn load(&self, job: Option<Job>) -> Option<(Job, Loaded)> {
        let job = job?;
        let load = self
            .checker
            .jobs
            .load_for_check(job.id.clone(), self.release.to_owned());
        let loaded = match timeout(JOB_TIMEOUT, load).await {
            Ok(Ok(Some(input))) if !input.is_complete() => Err(TOO_LARGE),
            Ok(Ok(input)) => Ok(input),
            // The subject was erased, so no release can run the job.
            Ok(Err(Failure::Rejected(_))) => Ok(None),
            _ => Err(UNREADABLE),
        };
        Some((job, loaded))
    }
}

/// The verdict on a job, if it needs one. After an error, the worker must be replaced.
async fn ask(
    worker: &mut CheckWorker,
    job: &Job,
    loaded: Loaded,
) -> Result<Option<JobVerdict>, &'static str> {
    let input = match loaded {
        Ok(Some(input)) => input,
        Ok(None) => return Ok(None),
        Err(reason) => return Ok(Some(verdicts::new(NotChecked, reason))),
    };
    let Some(tool) = worker.tool(&job.tool.name) else {
        let reason = match input.is_cron() {
            true => {
                "the code doesn't have the tool of this cron job, which never ends; hint: cancel the job, deploy, and submit it again with the new tool"
            }
            false => {
                "the code doesn't have this tool; hint: keep it until its jobs have ended, or cancel them"
            }
        };
        return Ok(Some(verdicts::new(Wait, reason)));
    };
    if input.row().is_retry() && !is_repeatable(Some(tool), &input.row().options) {
        let reason = "the job is due for a retry, but this code doesn't declare its tool safe to repeat; hint: keep retries or idempotent until such jobs have ended, or cancel them";
        return Ok(Some(verdicts::new(Wait, reason)));
    }
    if let Some(problem) = input.find_mismatch(tool) {
        let reason =
            format!("the tool {problem}; hint: keep old parameters, and give new ones a default");
        return Ok(Some(verdicts::new(Fail, &reason)));
    }
    if job.is_blocked && !input.has_journal() {
        return Ok(Some(verdicts::new(NotChecked, NO_JOURNAL)));
    }
    let message = input.into_message(tool);
    let verdict = timeout(JOB_TIMEOUT, worker.check(&message)).await;
    verdict.map_err(|_| HUNG)?.map(Some).map_err(|_| CRASHED)
}
