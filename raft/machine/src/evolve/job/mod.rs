//! Applies the events of jobs. One event can also move other jobs: the next one in the line, and those that await its job.

mod line;
mod places;
mod steps;
mod waiters;
mod workflow;

use std::sync::Arc;

pub use self::places::{ENDED_JOBS_KEPT_MAX, ENDED_JOBS_KEPT_MS};
pub(super) use self::waiters::wake_waiters;
pub(super) use self::workflow::note_deletion;
use super::{Fold, invalid_event};
use crate::job_lookup::Waiters;
use crate::rows::wrong_type;
use crate::{
    AttemptRow, Dependent, Event, JobEnding, JobOutcome, JobPlace, JobRow, JobRows as _,
    OPEN_EPOCH, PaceRow, PausesRow, Postponement, Row, RowKey, RowPrefix, RowsError, RowsMut,
    SERIAL_GUESS, SessionJobsRow, stored,
};

/// Apply the event of a job, which also counts as a use of its session.
pub(super) fn change(
    fold: &mut Fold<'_>,
    apply: impl FnOnce(&mut Jobs<'_>) -> Result<(), RowsError>,
) -> Result<(), RowsError> {
    fold.record_use()?;
    if !fold.rows.keeps_jobs() {
        return Ok(());
    }
    let event = fold.event;
    let before = fold.rows.session_jobs(&event.session_id)?;
    let mut jobs = Jobs {
        rows: fold.rows,
        event,
        summary: before.clone(),
    };
    apply(&mut jobs)?;
    let after = jobs.summary;
    if (before.open == 0) != (after.open == 0) {
        let deadline = fold.deadline_key()?;
        match after.open {
            0 => fold.rows.put(deadline, Row::Deadline),
            _ => fold.rows.delete(deadline),
        }
    }
    if after != before {
        let key = RowKey::SessionJobs(event.session_id.clone());
        fold.rows.put(key, Row::SessionJobs(after));
    }
    Ok(())
}

/// Delete the ended jobs of the event's session, which has no open ones.
pub(super) fn session_ended(fold: &mut Fold<'_>) -> Result<(), RowsError> {
    let session_id = &fold.event.session_id;
    let jobs = fold.rows.session_jobs(session_id)?;
    if jobs.open > 0 {
        return Err(fold.invalid_event("its session has open jobs"));
    }
    // Most sessions have had no jobs, and to clear a prefix is not free.
    if jobs.ended.count > 0 {
        fold.rows.delete(RowKey::SessionJobs(session_id.clone()));
        if fold.rows.last_deletion(session_id)?.is_some() {
            fold.rows.delete(RowKey::LastDeletion(session_id.clone()));
            fold.rows
                .clear(RowPrefix::ConsumedSignals(session_id.clone()));
        }
        fold.rows.clear(RowPrefix::EndedJobs(session_id.clone()));
        for epoch in jobs.ended.epoch.saturating_sub(1)..=jobs.ended.epoch {
            fold.rows
                .clear(RowPrefix::JobSteps(session_id.clone(), epoch));
        }
    }
    Ok(())
}

pub(super) fn paused(fold: &mut Fold<'_>, body: &stored::JobsPaused) -> Result<(), RowsError> {
    let mut pauses = fold.rows.pauses()?;
    match (body.node, body.paused) {
        (0, true) => (pauses.all, pauses.reason) = (true, body.reason.clone()),
        (0, false) => pauses = PausesRow::default(),
        (node, true) => _ = pauses.nodes.insert(node),
        (node, false) => _ = pauses.nodes.remove(&node),
    }
    match pauses == PausesRow::default() {
        true => fold.rows.delete(RowKey::Pauses),
        false => fold.rows.put(RowKey::Pauses, Row::Pauses(pauses)),
    }
    Ok(())
}

/// The jobs of the event's session.
pub(super) struct Jobs<'a> {
    rows: &'a mut dyn RowsMut,
    event: &'a Event,
    /// Written once, after the event.
    summary: SessionJobsRow,
}

impl Jobs<'_> {
    pub(super) fn submitted(&mut self, body: &stored::JobSubmitted) -> Result<(), RowsError> {
        let event = self.event;
        let session_id = &event.session_id;
        if self.rows.open_job(session_id, &body.name)?.is_some() {
            return Err(invalid_event(event, "an open job has its name"));
        }
        if let Some((epoch, _)) = self.rows.ended_job(session_id, &body.name)? {
            let key = RowKey::EndedJob(session_id.clone(), epoch, body.name.clone());
            self.rows.delete(key);
            self.move_steps(&body.name, epoch, (body.retried > 0).then_some(OPEN_EPOCH))?;
        }
        if !body.journal.is_empty() {
            self.restore_journal(&body.name, &body.journal)?;
        }
        let mut waiters = Waiters::default();
        let mut awaited = 0;
        for name in &body.when_ended {
            let Some(mut other) = self.find(name)? else {
                continue;
            };
            other.dependents = waiters.of(self.rows, &other)?;
            other.dependents.push(Dependent {
                name: body.name.clone(),
                submitted: event.position,
            });
            self.put(other);
            awaited += 1;
        }
        self.summary.open += 1;
        let job = JobRow {
            session_id: session_id.clone(),
            name: body.name.clone(),
            tool: body.tool.clone(),
            pool: body.pool.clone(),
            principal: event.principal.clone(),
            user: body.user.clone(),
            key: body.key.clone(),
            digest: body.digest.clone(),
            options: body.options.unwrap_or_default(),
            serial: body.serial,
            without_session: body.without_session,
            cron: body.cron.clone(),
            submitted: event.position,
            last_event: event.position,
            submitted_ms: event.time_ms,
            due_ms: body.due_ms,
            ..JobRow::default()
        };
        if body.serial && body.metadata.contains_key(SERIAL_GUESS) {
            self.rows.put(
                RowKey::SerialGuess(job.serial_guess().into()),
                Row::Deadline,
            );
        }
        match awaited {
            0 => self.wait_until_due(job),
            jobs => self.enter(job, JobPlace::Awaiting { jobs }),
        }
    }

    pub(super) fn due(&mut self, body: &stored::JobDue) -> Result<(), RowsError> {
        let event = self.event;
        let mut job = self.take(&body.name)?;
        // A blocked workflow can be woken at any time.
        let is_blocked = matches!(job.place, JobPlace::Blocked { .. });
        let is_guess = !is_blocked && self.rows.is_serial_guess(&job)?;
        let is_time = job
            .place
            .is_due(if is_guess { event.time_ms } else { u64::MAX });
        if job.last_event != body.previous || !(is_time || is_guess) {
            return Err(invalid_event(event, "its job is in another state"));
        }
        job.last_event = event.position;
        if !is_time {
            return self.stop_being_serial(job);
        }
        self.leave(&job)?;
        self.wait_for_turn(job)
    }

    pub(super) fn started(&mut self, body: &stored::JobStarted) -> Result<(), RowsError> {
        let is_possible = |job: &JobRow| job.place == JobPlace::Ready;
        let mut job = self.take_subject(&body.name, body.previous, is_possible)?;
        job.attempts = body.attempt;
        job.started_ms = self.event.time_ms;
        let attempt = AttemptRow {
            session_id: job.session_id.clone(),
            name: job.name.clone(),
            node: body.node,
            pool: body.pool.clone(),
            rules: body.rules.unwrap_or_default(),
            next_ms: body.next_ms,
            position: self.event.position,
        };
        if body.safe_defaults {
            self.rows
                .put(RowKey::SafeRuns(job.submitted), Row::Deadline);
        }
        if body.paced_until_us > 0 {
            let pace = PaceRow {
                started_ms: self.event.time_ms,
                until_us: body.paced_until_us,
            };
            self.rows
                .put(RowKey::ToolPace(job.tool.clone()), Row::ToolPace(pace));
        }
        let call_id = body.call_id.clone();
        self.rows.put(
            RowKey::Attempt(call_id.clone()),
            Row::Attempt(Arc::new(attempt)),
        );
        self.enter(job, JobPlace::Running { call_id })
    }

    pub(super) fn postponed(&mut self, body: &stored::JobPostponed) -> Result<(), RowsError> {
        let event = self.event;
        let why = Postponement::from_name(&body.why)
            .ok_or_else(|| invalid_event(event, "its cause is not known"))?;
        let is_possible = |job: &JobRow| job.attempt_id() == Some(&body.call_id);
        let mut job = self.take_subject(&body.name, body.previous, is_possible)?;
        if why != Postponement::Returned {
            job.ending = Some(JobEnding {
                call_id: body.call_id.clone(),
                call_outcome: body.call_outcome.clone(),
                call_position: body.call_position,
                reason: body.reason.clone(),
                time_ms: event.time_ms,
            });
        }
        match why {
            Postponement::Retry => {
                job.failures = job.failures.saturating_add(1);
                job.order = event.position;
            }
            Postponement::Lost => job.losses = job.losses.saturating_add(1),
            Postponement::Interrupted | Postponement::Later => {}
            Postponement::Suspended | Postponement::Blocked => job.order = event.position,
            Postponement::Returned => job.attempts = job.attempts.saturating_sub(1),
            Postponement::Cron => {
                self.leave_line(&mut job)?;
                self.end_workflow(&body.name)?;
                self.move_steps(&body.name, OPEN_EPOCH, None)?;
                (job.attempts, job.failures, job.losses) = (0, 0, 0);
                job.runs += 1;
                job.due_ms = body.due_ms;
                return self.wait_until_due(job);
            }
        }
        self.enter(job, JobPlace::after(body, event.time_ms))
    }

    pub(super) fn ended(&mut self, body: &stored::JobEnded) -> Result<(), RowsError> {
        let event = self.event;
        let outcome = JobOutcome::from_name(&body.outcome)
            .ok_or_else(|| invalid_event(event, "its outcome is not known"))?;
        let is_possible = |job: &JobRow| job.attempt_id().unwrap_or_default() == body.call_id;
        let mut job = self.take_subject(&body.name, body.previous, is_possible)?;
        job.ending = Some(JobEnding {
            call_id: body.call_id.clone(),
            call_outcome: body.call_outcome.clone(),
            call_position: body.call_position,
            reason: body.reason.clone(),
            time_ms: event.time_ms,
        });
        self.forget_guess(&job)?;
        if self.rows.has_safe_runs(&job)? {
            self.rows.delete(RowKey::SafeRuns(job.submitted));
        }
        self.leave_line(&mut job)?;
        if self.end_workflow(&body.name)? {
            job.order = JobRow::STOPPED;
        }
        self.notify_joiners(job.submitted)?;
        let dependents = std::mem::take(&mut job.dependents);
        // Only a retry can use the steps, and that of a cron job begins a new run.
        let keeps_steps = outcome != JobOutcome::Succeeded && job.cron.is_empty();
        self.enter(job, JobPlace::Ended(outcome))?;
        let epoch = keeps_steps.then_some(self.summary.ended.epoch);
        self.move_steps(&body.name, OPEN_EPOCH, epoch)?;
        dependents
            .iter()
            .try_for_each(|dependent| self.release(dependent))
    }

    pub(super) fn stopped(&mut self, body: &stored::JobStopRequested) -> Result<(), RowsError> {
        let mut job = self.take(&body.name)?;
        let is_workflow = self.rows.workflow(&job.session_id, &job.name)?.is_some();
        if job.last_event != body.previous || (job.attempt_id().is_none() && !is_workflow) {
            return Err(invalid_event(self.event, "its job is in another state"));
        }
        if is_workflow {
            job.last_event = self.event.position;
            self.put(job);
            return self.stop_workflow(&body.name);
        }
        (job.last_event, job.order) = (self.event.position, JobRow::STOPPED);
        self.put(job);
        Ok(())
    }

    /// A job waits for one job less, unless it was cancelled meanwhile.
    fn release(&mut self, dependent: &Dependent) -> Result<(), RowsError> {
        let job = self
            .rows
            .open_job(&self.event.session_id, &dependent.name)?;
        let Some(job) = job.filter(|job| job.submitted == dependent.submitted) else {
            return Ok(());
        };
        let mut job = Arc::unwrap_or_clone(job);
        match &mut job.place {
            JobPlace::Awaiting { jobs: 1 } => {
                self.leave(&job)?;
                self.wait_until_due(job)
            }
            JobPlace::Awaiting { jobs } => {
                *jobs = jobs.saturating_sub(1);
                self.put(job);
                Ok(())
            }
            _ => Err(invalid_event(
                self.event,
                "a dependent of its job does not wait",
            )),
        }
    }

    /// The job awaits no other one.
    fn wait_until_due(&mut self, job: JobRow) -> Result<(), RowsError> {
        match job.due_ms {
            wake_ms if wake_ms > self.event.time_ms => self.enter(job, JobPlace::Timer { wake_ms }),
            _ => self.wait_for_turn(job),
        }
    }

    /// Take the job of the event out of its place.
    fn take_subject(
        &mut self,
        name: &str,
        previous: u64,
        is_possible: impl FnOnce(&JobRow) -> bool,
    ) -> Result<JobRow, RowsError> {
        let mut job = self.take(name)?;
        if job.last_event != previous || !is_possible(&job) {
            return Err(invalid_event(self.event, "its job is in another state"));
        }
        self.leave(&job)?;
        job.last_event = self.event.position;
        Ok(job)
    }

    /// Take an open job, which must exist, to write it again.
    fn take(&mut self, name: &str) -> Result<JobRow, RowsError> {
        self.find(name)?
            .ok_or_else(|| invalid_event(self.event, "a job that it changes is not open"))
    }

    /// Take an open job, if it exists, to write it again.
    fn find(&mut self, name: &str) -> Result<Option<JobRow>, RowsError> {
        let key = RowKey::Job(self.event.session_id.clone(), name.to_owned());
        match self.rows.take(&key)? {
            None => Ok(None),
            Some(Row::Job(job)) => Ok(Some(Arc::unwrap_or_clone(job))),
            Some(_) => Err(wrong_type(&key)),
        }
    }

    /// Write an open job.
    fn put(&mut self, job: JobRow) {
        let key = RowKey::Job(job.session_id.clone(), job.name.clone());
        self.rows.put(key, Row::Job(Arc::new(job)));
    }
}
