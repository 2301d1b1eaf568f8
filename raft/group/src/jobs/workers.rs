//! What the runner needs from the rest of its node. The daemon implements it with its pools, the simulation with tasks.

use std::sync::Arc;

use snakepit_machine::{JobRow, JobRules};

/// Runs the attempts of this node.
///
/// For each job, the runner calls [`Self::rules`], claims the job, and then calls [`Self::run`] and [`Self::end`]. It
/// proposes `StartJob` and `StopJobs` itself. It also counts the slots.
pub trait Workers: Send + Sync + 'static {
    /// What an attempt has produced, until it is in the log.
    type End: Send + 'static;

    /// The pools that take jobs now. While there are jobs, the runner asks several times a second.
    fn offers(&self) -> Vec<PoolOffer>;

    /// Decide whether and how a ready job starts. This node has applied the job's row.
    fn rules(&self, job: &ReadyJob) -> impl Future<Output = Start> + Send;

    /// Run the tool, within its time limit. This node has applied the claim. To cancel the tool, the runner drops the
    /// future.
    fn run(&self, attempt: &Attempt) -> impl Future<Output = Result<Self::End, Stop>> + Send;

    /// Propose the end of an attempt once, with a deadline of some seconds. Its slot is free meanwhile.
    fn end(&self, attempt: &Attempt, end: &mut Self::End) -> impl Future<Output = Ending> + Send;
}

/// A pool of this node that takes jobs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolOffer {
    /// Name of the pool.
    pub name: String,
    /// How many jobs it may run at once, whether its workers are busy now or not. Slots for calls do not count.
    pub slots: u32,
    /// Its tools, without those whose circuit is open.
    pub tools: Vec<ToolOffer>,
}

/// A tool of a pool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ToolOffer {
    /// Name of the tool.
    pub name: String,
    /// Whether the pool also gets the jobs of this tool that name no pool.
    pub is_default: bool,
    /// How many of its jobs may run in the cluster; 0 for no limit.
    pub running_max: u32,
}

/// A job that the leader has suggested to a pool of this node.
#[derive(Clone, Debug)]
pub struct ReadyJob {
    /// Its session.
    pub session_id: String,
    /// Its name.
    pub name: String,
    /// The pool that would run it.
    pub pool: String,
    /// Its row.
    pub row: Arc<JobRow>,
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
    /// Not here, or not now. The job stays ready, and is suggested again after a second.
    Skip,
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
    /// The id of its call: `job:NODE:UUID`.
    pub call_id: String,
    /// The rules of the claim.
    pub rules: JobRules,
    /// The log index of the claim. Rows at this index have all writes from before the attempt.
    pub index: u64,
    /// How often the tool has run in this attempt before, see [`Ending::RunAgain`].
    pub runs: u32,
}

/// Why an attempt ends without a result. The reasons are stored in plain text, so they must quote no values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The tool may have begun, for example before its worker died. A repeatable job is ready again.
    Lost(String),
    /// The tool has not begun, and the pool refuses it for now. The job waits for a second, and nothing counts.
    Postponed(String),
    /// The tool has not begun, and cannot begin on any node for now. The job waits for a minute, and nothing counts.
    Blocked(String),
    /// Another attempt would not help. The job fails.
    Failed(String),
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
