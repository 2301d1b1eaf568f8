//! Jobs: tool calls that are written to their session first, and that any node runs later.
//!
//! An open job is in exactly one [`JobPlace`], and moves through them in this order: it awaits other jobs, its time, its
//! turn and a node. Then an attempt runs it. Between attempts, it can wait for a time or a variable. The state machine
//! cannot scan rows, so each place has an index, or is linked from other jobs.

mod rate;
mod rows;
mod workflow;

pub use self::rate::{PaceRow, Rate};
pub use self::rows::{
    AttemptRow, Dependent, EntryPhase, JobEnding, JobOutcome, JobPlace, JobQueue, JobRow, JobState,
    JobSteps, JobWaiters, LineLinks, OPEN_EPOCH, PausesRow, Postponement, ReadyKey, SERIAL_GUESS,
    SerialGuess, SessionJobsRow, ToolJobsRow, submit_digest,
};
pub(crate) use self::workflow::JOURNAL_PAGE_ENTRIES;
pub use self::workflow::{ConsumedSignal, OpenWait, WorkflowRow};
use crate::{JOB_NAME_BYTES_MAX, Rejection};

// Commands and rows contain these two, so they cannot get fields.
pub use crate::stored::{JobOptions, JobRules};

/// The call ids of attempts, and of the calls that they make, begin with this.
pub const ATTEMPT_PREFIX: &str = "job:";

/// The id prefix of the sessions that store the jobs which are submitted without one.
pub const JOBS_PREFIX: &str = "jobs:";

/// The id prefix of the sessions in which declared schedules run.
pub const SCHEDULES_PREFIX: &str = "schedules:";

/// Returns the id of a user's jobs session. `user` is empty for callers without a token.
pub fn jobs_session(user: &str) -> String {
    match user {
        "" => format!("{JOBS_PREFIX}local"),
        // Keep this user apart from callers without a token. User names can't contain underscores.
        "local" => format!("{JOBS_PREFIX}local_"),
        user => format!("{JOBS_PREFIX}{user}"),
    }
}

/// The call id of an attempt: `job:NODE:UNIQUE`. `unique` contains no slash. If it is empty, the result is the prefix of
/// all attempts of the node.
pub fn attempt_id(node: u64, unique: &str) -> String {
    format!("{ATTEMPT_PREFIX}{node}:{unique}")
}

/// The attempt that a call is, or that has made it. Calls of an attempt have ids like `ATTEMPT/UUID`, at any depth.
pub fn attempt_of(call_id: &str) -> Option<&str> {
    let is_of_job = call_id.starts_with(ATTEMPT_PREFIX);
    is_of_job.then(|| call_id.split_once('/').map_or(call_id, |(first, _)| first))
}

/// The node that runs an attempt. `None` for all other calls, also for those that an attempt has made.
pub fn attempt_node(call_id: &str) -> Option<u64> {
    let (digits, unique) = call_id.strip_prefix(ATTEMPT_PREFIX)?.split_once(':')?;
    // A node finds its attempts by their prefix, so its number must have only one form.
    let is_plain = !digits.starts_with(['0', '+']);
    let is_attempt = is_plain && !unique.is_empty() && !unique.contains('/');
    digits.parse().ok().filter(|_| is_attempt)
}

/// Check the name of a new job.
pub fn check_job_name(name: &str) -> Result<(), Rejection> {
    let problem = if name.is_empty() || name.len() > JOB_NAME_BYTES_MAX {
        format!("has {} bytes", name.len())
    } else if name.contains('@') {
        "contains @, which separates it from the session".to_owned()
    } else if name.chars().any(char::is_control) {
        "contains control characters".to_owned()
    } else {
        return Ok(());
    };
    Err(Rejection::invalid(format!(
        "the name of the job {problem}; hint: use 1 to {JOB_NAME_BYTES_MAX} bytes of letters, digits and punctuation other than @"
    )))
}
