//! Typed lookups of job rows, and what follows from them: what a job waits for, and which jobs wait for it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::rows::{read, wrong_type};
use crate::{
    AttemptRow, Dependent, ID_BYTES_MAX, JOB_DEPENDENTS_MAX, JobPlace, JobRow, JobSteps,
    JobWaiters, OPEN_EPOCH, PaceRow, PausesRow, Row, RowKey, Rows, RowsError, SessionJobsRow,
    ToolJobsRow, WorkflowRow, attempt_of,
};

/// Reads the rows of jobs by type.
pub trait JobRows: Rows {
    /// A job, open or ended. This reads several rows: on rows that change meanwhile, it can miss a job that is being
    /// replaced.
    fn job(&self, session_id: &str, name: &str) -> Result<Option<Arc<JobRow>>, RowsError> {
        match self.open_job(session_id, name)? {
            None => Ok(self.ended_job(session_id, name)?.map(|(_, job)| job)),
            open => Ok(open),
        }
    }

    /// An open job.
    fn open_job(&self, session_id: &str, name: &str) -> Result<Option<Arc<JobRow>>, RowsError> {
        let key = RowKey::Job(session_id.to_owned(), name.to_owned());
        Ok(read!(self, Job, key))
    }

    /// An ended job that is still stored, with its epoch.
    fn ended_job(
        &self,
        session_id: &str,
        name: &str,
    ) -> Result<Option<(u64, Arc<JobRow>)>, RowsError> {
        let ended = self.session_jobs(session_id)?.ended;
        if ended.count == 0 {
            return Ok(None);
        }
        let epochs = [Some(ended.epoch), ended.epoch.checked_sub(1)];
        for epoch in epochs.into_iter().flatten() {
            let key = RowKey::EndedJob(session_id.to_owned(), epoch, name.to_owned());
            if let Some(job) = read!(self, Job, key) {
                return Ok(Some((epoch, job)));
            }
        }
        Ok(None)
    }

    /// What a session knows about its jobs; a default row if it has had none.
    fn session_jobs(&self, session_id: &str) -> Result<SessionJobsRow, RowsError> {
        let key = RowKey::SessionJobs(session_id.to_owned());
        Ok(read!(self, SessionJobs, key).unwrap_or_default())
    }

    /// An attempt, while it runs. For the call that an attempt has made, use [`crate::attempt_of`] first.
    fn attempt(&self, call_id: &str) -> Result<Option<Arc<AttemptRow>>, RowsError> {
        Ok(read!(self, Attempt, RowKey::Attempt(call_id.to_owned())))
    }

    /// The job whose running attempt is this call, or has made it.
    fn job_of_call(&self, call_id: &str) -> Result<Option<Arc<JobRow>>, RowsError> {
        let id = attempt_of(call_id).filter(|id| id.len() <= ID_BYTES_MAX);
        match id.map_or(Ok(None), |id| self.attempt(id))? {
            Some(attempt) => self.open_job(&attempt.session_id, &attempt.name),
            None => Ok(None),
        }
    }

    /// Whether an open job is only guessed to be serial.
    fn is_serial_guess(&self, job: &JobRow) -> Result<bool, RowsError> {
        Ok(job.serial
            && self
                .get(&RowKey::SerialGuess(job.serial_guess().into()))?
                .is_some())
    }

    /// See [`RowKey::SafeRuns`].
    fn has_safe_runs(&self, job: &JobRow) -> Result<bool, RowsError> {
        Ok(!job.cron.is_empty() && self.get(&RowKey::SafeRuns(job.submitted))?.is_some())
    }

    /// The numbers of open jobs of a tool.
    fn tool_jobs(&self, tool: &str) -> Result<ToolJobsRow, RowsError> {
        Ok(read!(self, ToolJobs, RowKey::ToolJobs(tool.to_owned())).unwrap_or_default())
    }

    /// How much of its rate limit a tool has used.
    fn tool_pace(&self, tool: &str) -> Result<PaceRow, RowsError> {
        Ok(read!(self, ToolPace, RowKey::ToolPace(tool.to_owned())).unwrap_or_default())
    }

    /// The steps of a job that has ended in this epoch, or with [`OPEN_EPOCH`](crate::OPEN_EPOCH) those of an open one.
    fn job_steps(
        &self,
        session_id: &str,
        epoch: u64,
        name: &str,
    ) -> Result<Option<JobSteps>, RowsError> {
        let key = RowKey::JobSteps(session_id.to_owned(), epoch, name.to_owned());
        Ok(match self.get(&key)? {
            Some(Row::JobSteps(steps)) => Some(steps),
            _ => None,
        })
    }

    /// The state of an open job, if it has a journal.
    fn workflow(
        &self,
        session_id: &str,
        name: &str,
    ) -> Result<Option<Arc<WorkflowRow>>, RowsError> {
        let key = RowKey::JobSteps(session_id.to_owned(), OPEN_EPOCH, name.to_owned());
        Ok(match self.get(&key)? {
            Some(Row::Workflow(workflow)) => Some(workflow),
            _ => None,
        })
    }

    /// Like [`Self::workflow`], also for a job that has failed or was cancelled.
    fn workflow_of(&self, job: &JobRow) -> Result<Option<Arc<WorkflowRow>>, RowsError> {
        if job.state().is_open() {
            return self.workflow(&job.session_id, &job.name);
        }
        let stored = self.ended_job(&job.session_id, &job.name)?;
        let Some((epoch, _)) = stored.filter(|(_, stored)| stored.submitted == job.submitted)
        else {
            return Ok(None);
        };
        let key = RowKey::JobSteps(job.session_id.clone(), epoch, job.name.clone());
        Ok(match self.get(&key)? {
            Some(Row::Workflow(workflow)) => Some(workflow),
            _ => None,
        })
    }

    /// The positions of the entries in a job's journal, in order. A job that has succeeded has none.
    fn journal(&self, session_id: &str, name: &str) -> Result<Vec<u64>, RowsError> {
        let Some(job) = self.job(session_id, name)? else {
            return Ok(Vec::new());
        };
        let workflow = self.workflow_of(&job)?.unwrap_or_default();
        let epoch = match job.state().is_open() {
            true => OPEN_EPOCH,
            false => self
                .ended_job(session_id, name)?
                .map_or(0, |(epoch, _)| epoch),
        };
        let mut positions = Vec::new();
        for page in 0..workflow.full_pages() {
            let key = journal_page_key(session_id, epoch, name, page);
            match self.get(&key)? {
                Some(Row::JournalPage(page)) => positions.extend(page),
                _ => return Err(wrong_type(&key)),
            }
        }
        positions.extend(&workflow.tail);
        Ok(positions)
    }

    /// See [`RowKey::LastDeletion`].
    fn last_deletion(&self, session_id: &str) -> Result<Option<u64>, RowsError> {
        let key = RowKey::LastDeletion(session_id.to_owned());
        Ok(read!(self, LastDeletion, key))
    }

    /// The jobs that wait for a variable, if any do.
    fn job_waiters(&self, session_id: &str, name: &str) -> Result<Option<JobWaiters>, RowsError> {
        let key = RowKey::JobWaiters(session_id.to_owned(), name.to_owned());
        Ok(read!(self, JobWaiters, key))
    }

    /// Where no jobs start.
    fn pauses(&self) -> Result<PausesRow, RowsError> {
        Ok(read!(self, Pauses, RowKey::Pauses).unwrap_or_default())
    }

    /// What a job waits for. `None` if it runs, has ended, or waits only for a free worker of its tool.
    fn job_wait(&self, job: &JobRow) -> Result<Option<JobWait>, RowsError> {
        Ok(match job.place {
            JobPlace::Awaiting { jobs } => Some(JobWait::Jobs(jobs)),
            JobPlace::Timer { wake_ms } if wake_ms == job.due_ms => Some(JobWait::Time(wake_ms)),
            JobPlace::Timer { wake_ms } => Some(JobWait::NextAttempt(wake_ms)),
            JobPlace::Variable { .. } => Some(JobWait::variable(
                job.ending.as_ref().map_or("", |ending| &ending.reason),
            )),
            JobPlace::Suspended { .. } | JobPlace::Blocked { .. } => {
                let ending = job.ending.as_ref();
                ending.map(|ending| JobWait::Workflow(ending.reason.clone()))
            }
            JobPlace::Line => Some(JobWait::Turn(self.session_jobs(&job.session_id)?.first)),
            JobPlace::Ready => {
                let pauses = self.pauses()?;
                pauses.all.then_some(JobWait::Paused(pauses.reason))
            }
            JobPlace::Running { .. } | JobPlace::Ended(_) => None,
        })
    }
}

impl<R: Rows + ?Sized> JobRows for R {}

/// What a job waits for. It is displayed as a reason for people, without the time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobWait {
    /// The end of this number of jobs.
    Jobs(u32),
    /// The time at which it is due, milliseconds since 1970.
    Time(u64),
    /// The end of the pause after an attempt, milliseconds since 1970.
    NextAttempt(u64),
    /// A write to a variable. Its name often comes from the job's arguments, so not everybody may see it.
    Variable,
    /// The same, after the job has skipped a write that an earlier job had consumed.
    NewWrite,
    /// Whatever a workflow gave as the reason for ending its attempt.
    Workflow(String),
    /// Its turn. The job with this name has the turn now.
    Turn(String),
    /// The end of the pause of all nodes, which has this reason.
    Paused(String),
}

impl JobWait {
    /// The wait for a variable, given the reason with which an attempt has ended.
    pub(crate) fn variable(reason: &str) -> Self {
        match reason == Self::NewWrite.to_string() {
            true => Self::NewWrite,
            false => Self::Variable,
        }
    }
}

impl fmt::Display for JobWait {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Jobs(1) => write!(out, "waits for the end of 1 job"),
            Self::Jobs(jobs) => write!(out, "waits for the end of {jobs} jobs"),
            Self::Time(_) => write!(out, "waits for its time"),
            Self::NextAttempt(_) => write!(out, "waits before its next attempt"),
            Self::Variable => write!(out, "waits for a variable"),
            // Stored attempts and their decisions depend on this text.
            Self::NewWrite => write!(
                out,
                "waits for a variable, and has skipped a write that an earlier job consumed; hint: for a flag that many jobs wait for, use wait_for(…, shared=True)"
            ),
            Self::Workflow(reason) => write!(out, "{reason}"),
            Self::Turn(name) => write!(out, "waits for its turn, which job {name} has now"),
            Self::Paused(reason) if reason.is_empty() => write!(out, "jobs are paused"),
            Self::Paused(reason) => write!(out, "jobs are paused: {reason}"),
        }
    }
}

/// Finds the dependents that still wait for a job. A cancelled job isn't removed from the jobs that it awaited, because
/// there can be thousands; it is dropped when a list is full. Lookups are cached, because the jobs that one submit awaits
/// often share dependents.
#[derive(Default)]
pub(crate) struct Waiters {
    is_open: BTreeMap<Dependent, bool>,
}

impl Waiters {
    /// The dependents that a job keeps when it gets another one.
    pub(crate) fn of(
        &mut self,
        rows: &dyn Rows,
        job: &JobRow,
    ) -> Result<Vec<Dependent>, RowsError> {
        if job.dependents.len() < JOB_DEPENDENTS_MAX {
            return Ok(job.dependents.clone());
        }
        let mut kept = Vec::new();
        for dependent in &job.dependents {
            if !self.is_open.contains_key(dependent) {
                let row = rows.open_job(&job.session_id, &dependent.name)?;
                let is_open = row.is_some_and(|row| row.submitted == dependent.submitted);
                self.is_open.insert(dependent.clone(), is_open);
            }
            if self.is_open.get(dependent) == Some(&true) {
                kept.push(dependent.clone());
            }
        }
        Ok(kept)
    }

    /// Number of rows that were read so far.
    pub(crate) fn known(&self) -> usize {
        self.is_open.len()
    }
}

/// The key of a full journal page. It expires with the job's steps, and can't collide with them: job names have no `@`.
pub(crate) fn journal_page_key(session_id: &str, epoch: u64, name: &str, page: u32) -> RowKey {
    RowKey::JobSteps(session_id.to_owned(), epoch, format!("{name}@{page}"))
}
