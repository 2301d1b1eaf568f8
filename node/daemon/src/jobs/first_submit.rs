//! Tells which rules a job follows: those of state machine version 18, or the earlier ones with which it began.
//!
//! A worker of 0.10.0 knows only the earlier rules, which give steps other keys and results. So it never gets a job that has
//! begun under the current ones, and a job that it begins keeps the earlier ones, however it was submitted.

use snakepit_machine::stored::JobSubmitted;
use snakepit_machine::{CHECKED_CRON, FIRST_SUBMIT, JobRow, Payload};
use snakepit_storage::{StateStore, StateView};

use super::read::submit_event_at;
use super::{Jobs, job_events};
use crate::failure::Failure;
use crate::replica::events::cached_event_at;

/// In the ids of all attempts of a job, or of a cron job's run, from the first one on a worker of 0.10.0.
pub(crate) const EARLIER_TAG: &str = "earlier-";

/// Whether the running attempt of an open job, or else its last one, has [`EARLIER_TAG`].
pub(crate) fn has_run_on_earlier_worker(job: &JobRow) -> bool {
    let last = job.ending.as_ref().filter(|_| job.attempts > 0);
    let id = job.attempt_id().or(last.map(|it| it.call_id.as_str()));
    id.is_some_and(|id| id.contains(EARLIER_TAG))
}

/// The position of a job's first submit, which retries keep. `None` if the job follows the earlier rules.
pub(crate) fn first_submit(
    state: &StateStore,
    rows: &StateView<'_>,
    job: &JobRow,
) -> Result<Option<u64>, Failure> {
    first_submit_given(rows, job, &submit_event_at(state, job.submitted)?)
}

fn first_submit_given(
    rows: &dyn snakepit_machine::Rows,
    job: &JobRow,
    submit: &JobSubmitted,
) -> Result<Option<u64>, Failure> {
    let position = snakepit_machine::first_submit(rows, job, submit)?;
    Ok(position.filter(|_| !has_run_on_earlier_worker(job)))
}

/// Whether an open job may have run under the current rules, so that no worker of 0.10.0 may get it.
pub(crate) fn needs_current_worker(
    state: &StateStore,
    rows: &StateView<'_>,
    job: &JobRow,
) -> Result<bool, Failure> {
    let submit = submit_event_at(state, job.submitted)?;
    let may_have_run = job.attempts > 0 || (submit.retried > 0 && job.cron.is_empty());
    Ok(may_have_run && first_submit_given(rows, job, &submit)?.is_some())
}

/// Whether this is a cron job that was submitted before version 18, so that its arguments keep their earlier checks.
pub(crate) fn has_earlier_arguments(job: &JobRow, submit: &JobSubmitted) -> bool {
    !job.cron.is_empty() && !submit.metadata.contains_key(CHECKED_CRON)
}

/// The metadata that keeps the rules of an ended job in its retry.
pub(super) fn retry_marks(
    state: &StateStore,
    job: &JobRow,
    submit: &JobSubmitted,
) -> Vec<(String, String)> {
    // The row of a job that was cancelled between two attempts names neither of them.
    let mut events = job_events(state, job.last_event, job.submitted).map_while(Result::ok);
    let last_attempt = events.find_map(|event| match event.payload {
        Payload::JobStarted(started) => Some(started.call_id),
        _ => None,
    });
    let mut marks = snakepit_machine::retry_mark(submit, job.submitted);
    if has_run_on_earlier_worker(job) || last_attempt.is_some_and(|id| id.contains(EARLIER_TAG)) {
        marks.retain(|(key, _)| key != FIRST_SUBMIT);
    }
    marks
}

impl Jobs {
    /// Whether a job, or the current run of a cron job, began under version 18 or later.
    pub(crate) fn has_safe_defaults(
        &self,
        job: &JobRow,
        submit: &JobSubmitted,
    ) -> Result<bool, Failure> {
        Ok(first_submit_given(&self.replica.state.rows(), job, submit)?.is_some())
    }

    /// See [`first_submit`].
    pub(super) async fn first_submit(&self, job: &JobRow) -> Result<Option<u64>, Failure> {
        let state = &self.replica.state;
        if let Some(event) = cached_event_at(state, job.submitted)
            && let Payload::JobSubmitted(submit) = event.payload
        {
            return first_submit_given(&state.rows(), job, &submit);
        }
        let job = job.clone();
        let read = move |state: &StateStore, rows: &StateView<'_>| first_submit(state, rows, &job);
        self.replica.read_view(read).await
    }

    /// See [`needs_current_worker`].
    pub(crate) async fn needs_current_worker(&self, job: &JobRow) -> Result<bool, Failure> {
        let job = job.clone();
        let read =
            move |state: &StateStore, rows: &StateView<'_>| needs_current_worker(state, rows, &job);
        self.replica.read_view(read).await
    }
}
