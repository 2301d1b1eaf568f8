//! What the runner needs from the rest of its node. The daemon implements it with its pools, the simulation with tasks.

use std::sync::Arc;

use snakepit_machine::{JobRow, JobRules, Rate};
use snakepit_proto::capacity::JobCapacity;
use tokio_util::sync::CancellationToken;

/// Runs the attempts of this node, and owns their slots.
///
/// For each job, the runner calls [`Self::reserve`] and [`Self::rules`], claims the job, and then calls [`Self::run`] and
/// [`Self::end`]. It proposes `StartJob` and `StopJobs` itself.
pub trait Workers: Send + Sync + 'static {
    /// Capacity that a pool keeps for one job.
    type Reservation: Reservation;
    /// What an attempt has produced, until it is in the log.
    type End: Send + 'static;

    /// Each version of each pool that takes jobs now. While there are jobs, the runner asks several times a second.
    fn offers(&self) -> Vec<PoolOffer>;

    /// Identifies everything that [`Start::Unsuited`] depends on, apart from the job: this version, and the others that have the
    /// tool. The default suits workers that never find a job unsuited.
    fn view(&self, _version: u64, _tool: &str) -> u64 {
        0
    }

    /// Whether the cluster and all workers of a cron job know the rules of version 18, see [`snakepit_machine::StartSafeRun`].
    fn allows_safe_runs(&self, _job: &ReadyJob) -> bool {
        false
    }

    /// What precedes the UUID in the id of the job's next attempt. The job's row keeps that id until the attempt after it.
    fn attempt_tag(&self, _job: &ReadyJob) -> &'static str {
        ""
    }

    /// Wait until a version of a pool can take more jobs. The runner also asks again several times a second.
    fn capacity(&self, pool: &str, version: u64) -> impl Future<Output = JobCapacity> + Send;

    /// Whether a pool could start a job right now. Only then can a job start eagerly, in the log entry that submits it.
    fn has_free_slot(&self, pool: &str) -> bool;

    /// Take capacity for a job at once. `None` if its pool or its version has gone.
    fn reserve(&self, job: &ReadyJob) -> Option<Self::Reservation>;

    /// Decide whether and how a ready job starts. This node has applied the job's row, unless the job
    /// [is new](ReadyJob::is_new). In that case, the future is polled only once.
    fn rules(&self, job: &ReadyJob) -> impl Future<Output = Start> + Send;

    /// Run the tool, within its timeout, and then free its capacity. This node has applied the claim. To cancel the tool, the
    /// runner drops the future.
    fn run(
        &self,
        attempt: &Attempt,
        reservation: &mut Self::Reservation,
    ) -> impl Future<Output = Result<Self::End, Stop>> + Send;

    /// Propose the end of an attempt once, with a deadline of some seconds. Its slot is free meanwhile.
    fn end(&self, attempt: &Attempt, end: &mut Self::End) -> impl Future<Output = Ending> + Send;
}

/// Capacity that a pool keeps for one job. Dropping it frees the capacity.
pub trait Reservation: Send + 'static {
    /// Wait until the job may be claimed. Returns false if it would wait so long that another node should have it.
    fn granted(&mut self) -> impl Future<Output = bool> + Send;

    /// Let calls use the slot, because the job will not run soon. The node takes no other job in its place yet.
    fn free_slot(&mut self);
}

/// The workers of a pool of this node that have the same code, and take jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolOffer {
    /// Name of the pool.
    pub name: String,
    /// Identifies the code.
    pub version: u64,
    /// How many jobs it may run at once. When this changes, the runner asks for its capacity again.
    pub slots: u32,
    /// The tools whose jobs it could start soon.
    pub tools: Vec<ToolOffer>,
}

/// A tool of a pool.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ToolOffer {
    /// Name of the tool.
    pub name: String,
    /// Whether the pool also gets the jobs of this tool that name no pool.
    pub is_default: bool,
    /// How many of its jobs may run in the cluster; 0 for no limit.
    pub running_max: u32,
    /// How often it may run in the cluster.
    pub rate: Option<Rate>,
    /// Whether it returns a stream, or is a workflow whose drafts have readers.
    pub streams: bool,
    /// Whether it should only get the jobs for which no other pool has a free slot.
    pub is_last_resort: bool,
}

/// A job that a pool of this node may claim.
#[derive(Clone, Debug)]
pub struct ReadyJob {
    /// Its session.
    pub session_id: String,
    /// Its name.
    pub name: String,
    /// The pool that would run it.
    pub pool: String,
    /// The [`PoolOffer::version`] that would run it, and whose rules apply.
    pub version: u64,
    /// Its row.
    pub row: Arc<JobRow>,
    /// The rate limit of its tool. Claims count towards it, so the tool must run at most once in each attempt.
    pub rate: Option<Rate>,
}

impl ReadyJob {
    /// Whether it is about to be submitted, so that its row is incomplete and it has no events.
    pub fn is_new(&self) -> bool {
        self.row.submitted == 0
    }

    /// Whether it may wait in a queue after its claim. Jobs that then start together could exceed their rate limit.
    pub fn may_start_late(&self) -> bool {
        self.rate.is_none_or(Rate::allows_late_starts)
    }
}

/// Whether and how a job starts.
#[derive(Clone, Debug)]
pub enum Start {
    /// Claim the job.
    Claim {
        /// The rules of the attempt. The runner sets the timeout of the node.
        rules: JobRules,
        /// The next time of a cron job, milliseconds since 1970; otherwise 0.
        next_ms: u64,
    },
    /// Not here, or not now. Other pools get the job at once, and this one again after a second.
    Skip,
    /// Another version should run it. This one doesn't get it again while its [`Workers::view`] is this number.
    Unsuited(u64),
    /// Cancel the job, for this reason.
    Cancel(String),
    /// Fail the job, for this reason.
    Fail(String),
}

/// A start of a job that this node has claimed.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// The job, with its row after the claim.
    pub job: ReadyJob,
    /// The id of its call: `job:NODE:UUID`, with any [tag](Workers::attempt_tag) before the UUID.
    pub call_id: String,
    /// The rules of the claim.
    pub rules: JobRules,
    /// The log index of the claim. Rows at this index have all writes from before the attempt.
    pub index: u64,
    /// How often the tool has run in this attempt before, see [`Ending::RunAgain`].
    pub runs: u32,
    /// Cancelled when the job is asked to stop. The runner starts no run after that.
    pub stopped: CancellationToken,
}

/// Why an attempt ends without a result. The reasons are stored in plain text, so they must quote no values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The tool may have begun, for example before its worker died. A repeatable job is ready again.
    Lost(String),
    /// Like `Lost`, but other work in its worker may be the cause. This does not count towards the job's limit.
    Interrupted(String),
    /// The tool has not begun, because its slot was taken or did not become free. The job is ready again, and nothing counts.
    Returned(String),
    /// The tool has not begun, and the pool refuses it for now. The job waits for a second, and nothing counts.
    Postponed(String),
    /// The tool has not begun, and cannot begin on any node for now. The job waits for a minute, and nothing counts.
    Blocked(String),
    /// Another attempt would not help. The job fails.
    Failed(String),
    /// The job was asked to stop, and its tool has not returned in time. The job is cancelled.
    Cancelled(String),
}

/// What has come of proposing the end of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The end is written, or the attempt had ended before.
    Done,
    /// There is no definite answer, or the cluster accepts no writes now. The runner tries again after a pause.
    Retry,
    /// The commit of an atomic tool has a conflict. The runner runs the tool again, in the same attempt.
    RunAgain,
    /// This end cannot be written.
    Stop(Stop),
}
