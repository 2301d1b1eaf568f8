//! Finds the later job that may have done a job's work, or that a retry would overwrite.

use std::sync::Arc;

use snakepit_machine::{JobRow, JobState, Payload, attempt_of};
use snakepit_schedule::{is_run, is_scheduled};
use snakepit_storage::{StateStore, StateView};

use super::read::submit_event_at;
use crate::failure::Failure;
use crate::replica::events::event_at;

/// A job's place in the order of its session, which its retries don't change.
pub(super) struct FirstRun {
    /// The position of its first submit.
    pub submitted: u64,
    /// The position of its first end.
    ended: Option<u64>,
}

impl FirstRun {
    /// Follows a job's retries back.
    pub(super) fn of(state: &StateStore, job: &JobRow) -> Result<Self, Failure> {
        let ended = (!job.state().is_open()).then_some(job.position);
        Self::before(state, job.submitted, ended)
    }

    /// The same for the job that was submitted or retried at a position.
    pub(super) fn before(
        state: &StateStore,
        submitted: u64,
        ended: Option<u64>,
    ) -> Result<Self, Failure> {
        let mut run = Self { submitted, ended };
        while let retried @ 1.. = submit_event_at(state, run.submitted)?.retried
            && let Payload::JobEnded(end) = event_at(state, retried)?.payload
        {
            (run.submitted, run.ended) = (end.submitted, Some(retried));
        }
        Ok(run)
    }

    fn is_child(&self, state: &StateStore) -> Result<bool, Failure> {
        Ok(attempt_of(&event_at(state, self.submitted)?.cause.call_id).is_some())
    }
}

/// A later run of a job's schedule, or a serial job that has overtaken it. Such a job counts once it is due, and even if it
/// has failed, because its own retry may come first.
pub(super) fn later_job(
    state: &StateStore,
    rows: &StateView<'_>,
    job: &JobRow,
) -> Result<Option<Arc<JobRow>>, Failure> {
    let is_scheduled = is_scheduled(rows, job)?;
    if !job.cron.is_empty() || !(job.serial || is_scheduled) {
        return Ok(None);
    }
    let first = FirstRun::of(state, job)?;
    let is_scheduled = is_scheduled && !first.is_child(state)?;
    // A serial job keeps its turn until it ends.
    let turn_ended = first.ended.filter(|_| job.serial);

    let session_id = Some(job.session_id.as_str());
    let ended = rows.ended_jobs(session_id, None)?;
    let ended = ended.map(|row| row.map(|(_, other)| other));
    for other in rows.open_jobs(session_id, None)?.chain(ended) {
        let other = other?;
        let is_due = other.state() == JobState::Ready || other.line.is_some();
        let has_begun = other.started_ms > 0 || (is_due && !job.state().is_open());
        if other.name == job.name || !has_begun {
            continue;
        }
        let outlasts = |position| other.state().is_open() || other.position > position;
        if let Some(turn_ended) = turn_ended.filter(|it| other.serial && outlasts(*it)) {
            let next = FirstRun::of(state, &other)?;
            let has_had_later_turn = next.ended.is_none_or(|ended| ended > turn_ended);
            if next.submitted > first.submitted || (job.started_ms > 0 && has_had_later_turn) {
                return Ok(Some(other));
            }
        }
        if is_scheduled && outlasts(first.submitted) && has_same_schedule(rows, job, &other)? {
            let next = FirstRun::of(state, &other)?;
            if next.submitted > first.submitted && !next.is_child(state)? {
                return Ok(Some(other));
            }
        }
    }
    Ok(None)
}

/// Runs that were submitted by hand have only their tool, which a deploy can rename.
fn has_same_schedule(rows: &StateView<'_>, job: &JobRow, other: &JobRow) -> Result<bool, Failure> {
    let [own, others] = [job, other].map(|it| it.name.rsplit_once('-').map(|(name, _)| name));
    Ok(job.tool == other.tool || (own == others && is_run(rows, other)?))
}
