//! The job updates of a watch. Each event shows its job as it was at that point, so a job never appears finished before
//! its changes to variables arrive. Queued jobs also change without events, such as when they become ready, so they are
//! polled. An update has the questions that were asked up to its event and are still open, so that a watch that catches
//! up never offers one that can no longer be answered.

use std::collections::BTreeMap;
use std::sync::Arc;

use snakepit_machine::{JobRow, JobRows as _, JobState, SessionRow};
use snakepit_proto::bridge::VariableUpdate;
use snakepit_proto::session::Job;
use snakepit_proto::times;
use snakepit_storage::{StateStore, StateView};

use super::change::JobChange;
use crate::failure::Failure;
use crate::jobs::{job_with_reason, row_after_event};
use crate::replica::events::event_at;
use crate::services::Scope;

/// The most jobs that a watch sends initially, and the most queued jobs that it tracks.
const JOBS_MAX: usize = 10_000;
/// How many of the oldest queued jobs are polled.
const POLLED_JOBS_MAX: usize = 100;

/// A job's row, and its message without values.
pub(super) type JobEntry = (Arc<JobRow>, Job);

/// What a watch remembers about its session's jobs.
pub(super) struct WatchedJobs {
    session_id: String,
    subject: String,
    /// The queued jobs by submit position: each one's name, and the state and reason that were last sent.
    queued: BTreeMap<u64, (String, [String; 2])>,
}

pub(super) struct JobWatch {
    scope: Arc<Scope>,
    watched: WatchedJobs,
}

/// The update that carries a job.
pub(super) fn update(position: u64, (row, _): &JobEntry) -> VariableUpdate {
    VariableUpdate {
        timestamp: Some(times::timestamp(row.changed_ms)),
        update_type: "job".to_owned(),
        position,
        ..VariableUpdate::default()
    }
}

fn is_queued(row: &JobRow) -> bool {
    matches!(row.state(), JobState::Waiting | JobState::Ready)
}

/// Starts watching a session's jobs. With `with_values`, also returns every job that hasn't succeeded, in submit order.
pub(super) fn start(
    state: &StateStore,
    rows: &StateView<'_>,
    session: &SessionRow,
    with_values: bool,
) -> Result<(WatchedJobs, Vec<JobEntry>), Failure> {
    let open_rows = rows.open_jobs(Some(&session.id), None)?;
    let mut job_rows: Vec<_> = open_rows.take(JOBS_MAX + 1).collect::<Result<_, _>>()?;
    let queued = job_rows.iter().filter(|row| is_queued(row));
    let watched = WatchedJobs {
        session_id: session.id.clone(),
        subject: session.subject.clone(),
        queued: queued
            .map(|row| (row.submitted, (row.name.clone(), Default::default())))
            .collect(),
    };
    if !with_values {
        return Ok((watched, Vec::new()));
    }
    let ended_rows = rows.ended_jobs(Some(&session.id), None)?;
    let ended_rows =
        ended_rows.filter(|job| !matches!(job, Ok((_, row)) if row.state() == JobState::Succeeded));
    for job in ended_rows.take(JOBS_MAX + 1) {
        job_rows.push(job?.1);
    }
    if job_rows.len() > JOBS_MAX {
        return Err(Failure::Refused(format!(
            "session {} has more than {JOBS_MAX} jobs that have not succeeded; hint: watch without initial values, and list the jobs",
            session.id
        )));
    }
    job_rows.sort_by_key(|row| row.submitted);
    let read = |row: Arc<JobRow>| job_with_reason(state, rows, &row).map(|job| (row, job));
    let jobs: Result<_, _> = job_rows.into_iter().map(read).collect();
    Ok((watched, jobs?))
}

impl JobWatch {
    pub(super) fn new(scope: Arc<Scope>, watched: WatchedJobs) -> Self {
        Self { scope, watched }
    }

    /// The job that an event belongs to, as it was right after that event. `None` if the event needs no update.
    pub(super) async fn job_after_event(
        &self,
        position: u64,
        change: &JobChange,
    ) -> Result<Option<(VariableUpdate, JobEntry)>, Failure> {
        let is_closed = matches!(change, JobChange::QuestionClosed);
        let is_question = is_closed || matches!(change, JobChange::QuestionOpened);
        let read = move |state: &StateStore, rows: &StateView<'_>| {
            let event = event_at(state, position)?;
            let row = match rows.job(&event.session_id, event.payload.job().unwrap_or_default())? {
                Some(row) if row.last_event == position => row,
                // If the job has changed since, the update for that change has the questions.
                Some(row) if is_question && row.last_event < position && row.state().is_open() => {
                    row
                }
                _ => match row_after_event(state, &event)? {
                    Some(row) => Arc::new(row),
                    None => return Ok(None),
                },
            };
            let job = (row.clone(), job_with_reason(state, rows, &row)?);
            let update = VariableUpdate {
                timestamp: Some(times::timestamp(event.time_ms)),
                raft_index: event.raft_index,
                // The caller may not have seen the question, and so mustn't learn who has answered it.
                cause: (!is_closed).then(|| (&event).into()),
                ..update(position, &job)
            };
            Ok(Some((update, job)))
        };
        self.scope.node.replica.read_view(read).await
    }

    /// The queued jobs whose state or reason has changed since they were last sent. Jobs with events after `position`
    /// are skipped, because the watch will send them when it reaches those events.
    pub(super) async fn changed_queued_jobs(
        &self,
        position: u64,
    ) -> Result<Vec<JobEntry>, Failure> {
        let (node, queued) = (&self.scope.node, &self.watched.queued);
        if queued.is_empty() {
            return Ok(Vec::new());
        }
        let id = self.watched.session_id.clone();
        let oldest = queued.values().take(POLLED_JOBS_MAX);
        let names: Vec<_> = oldest.map(|(name, _)| name.clone()).collect();
        let read = move |state: &StateStore, rows: &StateView<'_>| {
            let (mut job_rows, mut jobs) = (Vec::new(), Vec::new());
            for name in &names {
                let row = rows.open_job(&id, name)?;
                if let Some(row) = row.filter(|it| it.last_event <= position) {
                    jobs.push(job_with_reason(state, rows, &row)?);
                    job_rows.push(row);
                }
            }
            Ok((job_rows, jobs))
        };
        let (rows, mut jobs) = node.replica.read_view(read).await?;
        node.catalog.explain_ready_jobs(&mut jobs).await?;
        let has_changed = |(row, job): &JobEntry| {
            let last_sent = queued.get(&row.submitted);
            last_sent
                .is_some_and(|(_, [state, reason])| *state != job.state || *reason != job.reason)
        };
        Ok(rows.into_iter().zip(jobs).filter(has_changed).collect())
    }

    /// Prepares a job for sending: adds its reason, and the values and questions that the caller may see. The watch
    /// is at `position`.
    pub(super) async fn prepare_for_send(
        &mut self,
        (row, mut job): JobEntry,
        position: u64,
    ) -> Result<Job, Failure> {
        let (Scope { node, context }, watched) = (&*self.scope, &mut self.watched);
        let jobs = std::slice::from_mut(&mut job);
        node.catalog.explain_ready_jobs(jobs).await?;
        watched.queued.remove(&row.submitted);
        if is_queued(&row) && watched.queued.len() < JOBS_MAX {
            let last_sent = [job.state.clone(), job.reason.clone()];
            let entry = (row.name.clone(), last_sent);
            watched.queued.insert(row.submitted, entry);
        }
        let (jobs, subject) = (&node.jobs, &watched.subject);
        jobs.add_visible_questions(context, &row, &mut job).await?;
        job.questions.retain(|question| question.id <= position);
        let job = jobs.add_arguments_and_result(context, subject, (row, job));
        let mut job = job.await?;
        if let Some(result) = job.result.take() {
            let dispatcher = &node.dispatcher;
            job.result = Some(dispatcher.convert_arrays(result, context.arrays).await);
        }
        Ok(job)
    }
}
