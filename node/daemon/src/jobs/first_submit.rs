//! Tells which rules a job follows: those of state machine version 18, or the earlier ones with which it began.

use snakepit_machine::{JobRow, Payload};
use snakepit_storage::{StateStore, StateView};

use super::Jobs;
use super::read::submit_event_at;
use crate::failure::Failure;
use crate::replica::events::cached_event_at;

/// The position of a job's first submit, which retries keep. `None` if the job follows the earlier rules.
pub(crate) fn first_submit(
    state: &StateStore,
    rows: &StateView<'_>,
    job: &JobRow,
) -> Result<Option<u64>, Failure> {
    let submit = submit_event_at(state, job.submitted)?;
    Ok(snakepit_machine::first_submit(rows, job, &submit)?)
}

impl Jobs {
    /// Whether a job, or the current run of a cron job, began under version 18 or later.
    pub(crate) async fn has_safe_defaults(&self, job: &JobRow) -> Result<bool, Failure> {
        Ok(self.first_submit(job).await?.is_some())
    }

    /// See [`first_submit`].
    pub(super) async fn first_submit(&self, job: &JobRow) -> Result<Option<u64>, Failure> {
        let state = &self.replica.state;
        if let Some(event) = cached_event_at(state, job.submitted)
            && let Payload::JobSubmitted(submit) = event.payload
        {
            return Ok(snakepit_machine::first_submit(&state.rows(), job, &submit)?);
        }
        let job = job.clone();
        let read = move |state: &StateStore, rows: &StateView<'_>| first_submit(state, rows, &job);
        self.replica.read_view(read).await
    }
}
