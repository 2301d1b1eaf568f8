//! Reports the jobs of a pool to its pacer, and decides which of their commands wait for its batches.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_machine::{Body, Command, JobRules};
use tokio::sync::Notify;

use super::pacer::Pacer;
use super::workers::ReadyJob;
use crate::runtime::{self, Instant, lock};

/// An attempt waits for batches for at most its timeout divided by this, so that they don't make it time out.
const TIMEOUT_DIVISOR: u64 = 100;
/// The time that a command must have left after its wait.
const COMMIT_TIME_MIN: Duration = Duration::from_secs(1);

/// What the jobs of a pool share with the task that asks for more.
#[derive(Default)]
pub(super) struct PoolLoad {
    pub(super) pacer: Mutex<Pacer>,
    pub(super) job_ended: Notify,
    /// By call id.
    batched: Mutex<BTreeMap<String, BatchedAttempt>>,
}

struct BatchedAttempt {
    tool: String,
    wait_left: Duration,
}

impl PoolLoad {
    /// When to propose a command. `None` means now, as for all that don't come from this pool's attempts.
    pub(super) fn batch_time(
        &self,
        command: &Command,
        deadline: Instant,
        now: Instant,
    ) -> Option<Instant> {
        if !may_wait(&command.body) {
            return None;
        }
        let mut batched = lock(&self.batched);
        let attempt = batched.get_mut(&command.origin.call_id)?;
        let time = lock(&self.pacer).batch_time(&attempt.tool, now);
        let time = time.filter(|time| *time + COMMIT_TIME_MIN < deadline)?;
        attempt.wait_left = attempt.wait_left.checked_sub(time - now)?;
        Some(time)
    }
}

/// Whether a command only records a job's progress. One that depends on reads would risk more conflicts, and keep its
/// session's queue waiting.
fn may_wait(body: &Body) -> bool {
    let changes = match body {
        Body::AppendJournal(append) => &append.changes,
        Body::SuspendWorkflow(suspend) => &suspend.end,
        Body::CommitJobs(changes) if changes.end.is_some() => changes,
        _ => return false,
    };
    changes.commit.seen.is_empty()
}

/// A job counts as running until this is dropped.
pub(super) struct JobLoad {
    pool: Arc<PoolLoad>,
    tool: String,
    shares: u32,
    /// Set if the job's commands may wait for batches.
    call_id: Option<String>,
    pub(super) began: Instant,
}

impl JobLoad {
    pub(super) fn new(pool: Arc<PoolLoad>, tool: String, shares: u32) -> Self {
        let began = Instant::now();
        lock(&pool.pacer).record_start(&tool, shares, began);
        Self {
            pool,
            tool,
            shares,
            call_id: None,
            began,
        }
    }

    /// Wait until the job's claim may be proposed.
    pub(super) async fn until_batch(&self) {
        let time = lock(&self.pool.pacer).batch_time(&self.tool, Instant::now());
        if let Some(time) = time {
            runtime::sleep_until(time).await;
        }
    }

    /// Let an attempt's commands wait for the batches of its tool.
    pub(super) fn join_batches(&mut self, call_id: &str, timeout_ms: u64) {
        let attempt = BatchedAttempt {
            tool: self.tool.clone(),
            wait_left: Duration::from_millis(timeout_ms / TIMEOUT_DIVISOR),
        };
        lock(&self.pool.batched).insert(call_id.to_owned(), attempt);
        self.call_id = Some(call_id.to_owned());
    }

    pub(super) fn record_claim(&self, time: Duration) {
        lock(&self.pool.pacer).record_claim(time);
    }
}

impl Drop for JobLoad {
    fn drop(&mut self) {
        if let Some(call_id) = &self.call_id {
            lock(&self.pool.batched).remove(call_id);
        }
        lock(&self.pool.pacer).record_end(&self.tool, self.shares);
        self.pool.job_ended.notify_one();
    }
}

/// Whether a job's tool leaves its pace to the node. Otherwise, waiting for batches would keep it below its own limit.
pub(super) fn may_batch(job: &ReadyJob, rules: &JobRules) -> bool {
    job.rate.is_none() && rules.running_max == 0
}

#[cfg(test)]
mod tests {
    use snakepit_machine::{AppendJournal, CommitJobs, SeenVariable};

    use super::super::pacer::tests::congested;
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    /// An attempt whose next batch is in 20 ms, and the current time.
    fn attempt(timeout: Duration) -> (JobLoad, Instant) {
        let (pacer, now) = congested();
        let pool = PoolLoad {
            pacer: Mutex::new(pacer),
            ..PoolLoad::default()
        };
        let mut load = JobLoad::new(Arc::new(pool), "batch".into(), 1);
        load.join_batches("attempt", timeout.as_millis() as u64);
        (load, now)
    }

    fn command(call_id: &str, body: Body) -> Command {
        let mut command = Command::from_node(1, body);
        command.origin.call_id = call_id.into();
        command
    }

    fn append(call_id: &str, seen: Vec<SeenVariable>) -> Command {
        let mut changes = CommitJobs::default();
        changes.commit.seen = seen;
        let append = AppendJournal {
            length: 0,
            entries: Vec::new(),
            changes,
        };
        command(call_id, Body::AppendJournal(append))
    }

    #[test]
    fn only_progress_waits_for_a_batch() {
        let (load, now) = attempt(HOUR);
        let (pool, step) = (load.pool.clone(), append("attempt", Vec::new()));
        let waits = |command: &Command, left| pool.batch_time(command, now + left, now).is_some();
        assert!(waits(&step, HOUR));
        assert!(!waits(&step, COMMIT_TIME_MIN));
        assert!(!waits(&append("other", Vec::new()), HOUR));
        let after_a_read = append("attempt", vec![SeenVariable::default()]);
        assert!(!waits(&after_a_read, HOUR));
        let write = command("attempt", Body::CommitJobs(CommitJobs::default()));
        assert!(!waits(&write, HOUR));
        drop(load);
        assert!(!waits(&step, HOUR));
    }

    #[test]
    fn an_attempt_waits_for_one_percent_of_its_timeout() {
        let (load, now) = attempt(Duration::from_secs(30));
        let step = append("attempt", Vec::new());
        let times = (0..1_000).filter_map(|_| load.pool.batch_time(&step, now + HOUR, now));
        let waited: Duration = times.map(|time| time - now).sum();
        assert_eq!(waited, Duration::from_millis(300));
    }
}
