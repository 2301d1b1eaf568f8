//! Finds the later job that may have done a job's work, or that a retry would overwrite.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use snakepit_machine::stored::JobStarted;
use snakepit_machine::{JobRow, JobRows as _, JobState, Payload, attempt_of};
use snakepit_schedule::{is_run, is_scheduled};
use snakepit_storage::{StateStore, StateView};

use super::read::submit_event_at;
use crate::failure::Failure;
use crate::replica::events::{event_at, find_last_event};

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

/// The start of a job's latest attempt, even if that came before a retry.
pub(super) fn last_start(state: &StateStore, job: &JobRow) -> Result<Option<JobStarted>, Failure> {
    let mut position = job.last_event;
    while position > 0 {
        position = match event_at(state, position)?.payload {
            Payload::JobStarted(start) => return Ok(Some(start)),
            Payload::JobSubmitted(submit) => submit.retried,
            payload => payload.previous_of_job().unwrap_or(0),
        };
    }
    Ok(None)
}

/// Another run of a job's schedule, or another serial job, that was submitted later or has run since the job ended. It counts
/// once it is due, and even if it has failed, because its own retry may come first.
///
/// If there was none at the position `checked`, only jobs with events since then are read.
pub(super) fn later_job(
    state: &StateStore,
    rows: &StateView<'_>,
    job: &JobRow,
    checked: Option<u64>,
) -> Result<Option<Arc<JobRow>>, Failure> {
    let is_scheduled = is_scheduled(rows, job)?;
    if !job.cron.is_empty() || !(job.serial || is_scheduled) {
        return Ok(None);
    }
    let first = FirstRun::of(state, job)?;
    let is_scheduled = is_scheduled && !first.is_child(state)?;
    let has_started = last_start(state, job)?.is_some();
    for other in jobs_since(state, rows, &job.session_id, checked)? {
        let other = other?;
        let is_due = other.state() == JobState::Ready || other.line.is_some();
        let has_begun = other.started_ms > 0 || (is_due && !job.state().is_open());
        if other.name == job.name || !has_begun {
            continue;
        }
        let outlasts = |position| other.state().is_open() || other.position > position;
        // A serial job keeps its turn until it ends.
        let outlasts_end = first.ended.is_some_and(outlasts);
        let shares_line = job.serial && other.serial && outlasts_end;
        if shares_line
            || (is_scheduled && outlasts(first.submitted) && has_same_schedule(rows, job, &other)?)
        {
            let next = FirstRun::of(state, &other)?;
            let is_later = next.submitted > first.submitted || (has_started && outlasts_end);
            if is_later && (shares_line || !next.is_child(state)?) {
                return Ok(Some(other));
            }
        }
    }
    Ok(None)
}

type Rows<'a> = Box<dyn Iterator<Item = io::Result<Arc<JobRow>>> + 'a>;

/// The jobs of a session that were submitted, became due or started after a position; without one, all of them.
fn jobs_since<'a>(
    state: &StateStore,
    rows: &'a StateView<'_>,
    session_id: &str,
    position: Option<u64>,
) -> Result<Rows<'a>, Failure> {
    let Some(position) = position else {
        let ended = rows.ended_jobs(Some(session_id), None)?;
        let ended = ended.map(|row| row.map(|(_, job)| job));
        let open = rows.open_jobs(Some(session_id), None)?;
        return Ok(Box::new(open.chain(ended)));
    };
    let mut names = BTreeSet::new();
    find_last_event(state, session_id, state.head().position, |event| {
        names.extend(match &event.payload {
            Payload::JobSubmitted(job) => Some(job.name.clone()),
            Payload::JobDue(job) => Some(job.name.clone()),
            Payload::JobStarted(job) => Some(job.name.clone()),
            _ => None,
        });
        event.position <= position
    })?;
    let jobs = names.iter().map(|name| rows.job(session_id, name));
    let jobs = jobs.collect::<Result<Vec<_>, _>>()?;
    Ok(Box::new(jobs.into_iter().flatten().map(Ok)))
}

/// Runs that were submitted by hand have only their tool, which a deploy can rename.
fn has_same_schedule(rows: &StateView<'_>, job: &JobRow, other: &JobRow) -> Result<bool, Failure> {
    let [own, others] = [job, other].map(|it| it.name.rsplit_once('-').map(|(name, _)| name));
    Ok(job.tool == other.tool || (own == others && is_run(rows, other)?))
}
