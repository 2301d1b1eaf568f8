//! Jobs: tool calls that are written to their session first, and that any node runs later.
//!
//! An open job is in exactly one [`JobPlace`], and moves through them in this order: it awaits other jobs, its time, its
//! turn and a node. Then an attempt runs it. The state machine cannot scan rows, so each place has an index, or is linked
//! from other jobs.

mod ids;
mod rate;
mod read;
mod rows;
mod waiters;

pub use self::ids::{ATTEMPT_PREFIX, attempt_id, attempt_node, attempt_of, check_job_name};
pub use self::rate::{PaceRow, Rate};
pub use self::read::{JobRows, JobWait};
pub(crate) use self::rows::stored_digest;
pub use self::rows::{
    AttemptRow, Dependent, JobEnding, JobOutcome, JobPlace, JobQueue, JobRow, JobState, JobSteps,
    LineLinks, OPEN_EPOCH, PausesRow, Postponement, ReadyKey, SERIAL_GUESS, SerialGuess,
    SessionJobsRow, ToolJobsRow, submit_digest,
};
pub(crate) use self::waiters::Waiters;
// Commands and rows contain these two, so they cannot get fields.
pub use crate::stored::{JobOptions, JobRules};
