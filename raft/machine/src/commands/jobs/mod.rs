//! The commands of jobs, and what jobs forbid to other commands.
//!
//! The first five are rejected with `Refused` before version 9.

mod answer;
mod append_journal;
mod cancel_with_children;
mod commit;
mod cut_journal;
mod ending;
mod pause;
mod put_step;
mod release;
mod start;
mod start_new;
mod start_paced;
mod start_safe_run;
mod stop;
mod submit;
mod suspend;
mod unblock;
mod wait;
mod wake;

pub use self::answer::AnswerJob;
pub use self::append_journal::AppendJournal;
pub use self::cancel_with_children::{AwaitedChild, CHILDREN_STOPPED_MAX, CancelWithChildren};
pub use self::commit::{CommitJobs, EndAttempt};
pub use self::cut_journal::CutJournal;
pub use self::pause::PauseJobs;
pub use self::put_step::{PutSignalStep, PutStep};
pub use self::release::ReleaseJob;
pub use self::start::StartJob;
pub use self::start_new::StartNewJob;
pub use self::start_paced::StartPacedJob;
pub use self::start_safe_run::StartSafeRun;
pub use self::stop::{StopJobs, StopOutcome, StoppedJob};
pub use self::submit::{Replace, SubmitJob};
pub use self::suspend::{SuspendWorkflow, Suspension};
pub use self::unblock::UnblockJob;
pub use self::wait::WaitJob;
pub(crate) use self::wait::check_wakes;
pub use self::wake::WakeJob;

use super::{Body, Context, DecideError};
use crate::{
    ID_BYTES_MAX, JOB_NAME_BYTES_MAX, JOB_REASON_BYTES_MAX, JOB_RETRIES_MAX, JobRows as _,
    Rejection, Rows, attempt_of,
};

/// See [`EndAttempt::LATER`].
const LATER: &str = "later";

/// The fence: refuse the command of an attempt that has ended, or of a call that it has made.
pub(crate) fn check_fence(
    rows: &dyn Rows,
    context: Context<'_>,
    body: &Body,
) -> Result<(), DecideError> {
    let Some(call_id) = attempt_of(&context.origin.call_id) else {
        return Ok(());
    };
    // The journal must say how calls that have begun went on. And an attempt begins with `StartJob`.
    let is_exempt = matches!(
        body,
        Body::EndCall(_)
            | Body::PutChunks(_)
            | Body::HoldCallKey(_)
            | Body::RecordCalls(_)
            | Body::StartJob(_)
            | Body::StartPacedJob(_)
            | Body::StartSafeRun(_)
    );
    if is_exempt
        || !context.version.has_jobs()
        || (call_id.len() <= ID_BYTES_MAX && rows.attempt(call_id)?.is_some())
    {
        return Ok(());
    }
    Err(Rejection::fenced(call_id).into())
}

/// Refuse to delete a session with open jobs, which would stay in the indexes.
pub(super) fn check_no_open_jobs(
    rows: &dyn Rows,
    context: Context<'_>,
    session_id: &str,
) -> Result<(), DecideError> {
    let open = rows.session_jobs(session_id)?.open;
    if open == 0 {
        return Ok(());
    }
    if let Some(call_id) = attempt_of(&context.origin.call_id)
        && let Some(attempt) = rows.attempt(call_id)?
        && attempt.session_id == session_id
    {
        return Err(Rejection::refused(format!(
            "job {} cannot delete its own session {session_id}; hint: give the session a short time to live instead",
            attempt.name
        ))
        .into());
    }
    Err(Rejection::conflict(format!(
        "session {session_id} has open jobs ({open}); hint: cancel them, or wait for their end"
    ))
    .into())
}

fn check_version(context: Context<'_>) -> Result<(), Rejection> {
    if context.version.has_jobs() {
        return Ok(());
    }
    Err(Rejection::refused(format!(
        "jobs need version 9 of the state machine, and the cluster has {}; hint: upgrade all nodes",
        context.version.0
    )))
}

/// Check a name before it becomes a key. The store cannot read keys of any length.
fn check_name_length(name: &str) -> Result<(), Rejection> {
    super::check_length("the name of the job", name, JOB_NAME_BYTES_MAX)
}

fn check_retries(retries: u32) -> Result<(), Rejection> {
    if retries <= JOB_RETRIES_MAX {
        return Ok(());
    }
    Err(Rejection::invalid(format!(
        "retries is {retries}, the limit is {JOB_RETRIES_MAX}; hint: use fewer, with a longer retry_delay_s"
    )))
}

/// A reason for an event. It is cut, because its length must not prevent the end of a job.
fn short_reason(reason: &str) -> String {
    reason[..reason.floor_char_boundary(JOB_REASON_BYTES_MAX)].to_owned()
}
