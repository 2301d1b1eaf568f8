//! Keeps the indexes and the counts of jobs equal to their places.
//!
//! Ended jobs are grouped in epochs, like stored answers: when a new one begins, the one before the last is deleted whole.
//! How long they stay is part of the format, because the same events must give the same rows on every node.

use std::sync::Arc;

use super::Jobs;
use crate::{
    JobPlace, JobRow, JobRows as _, JobState, Row, RowKey, RowPrefix, RowsError, ToolJobsRow,
};

/// Minimum time for which an ended job is stored, in milliseconds.
pub const ENDED_JOBS_KEPT_MS: u64 = 7 * 24 * 3_600_000;
/// Maximum number of ended jobs that a session stores. A job may be deleted once half as many have ended after it.
pub const ENDED_JOBS_KEPT_MAX: u64 = 1_000_000;

impl Jobs<'_> {
    /// Remove a job from the index of its place. [`Self::enter`] must follow.
    pub(super) fn leave(&mut self, job: &JobRow) -> Result<(), RowsError> {
        match &job.place {
            JobPlace::Timer { wake_ms } | JobPlace::Suspended { wake_ms } => {
                self.rows.delete(timer_key(*wake_ms, job));
            }
            JobPlace::Blocked { wake_ms } => {
                self.rows.delete(timer_key(*wake_ms, job));
                self.rows.delete(blocked_key(job));
            }
            JobPlace::Variable { name, wake_ms, .. } => {
                self.rows.delete(timer_key(*wake_ms, job));
                self.change_waiters(name, |jobs| _ = jobs.remove(&job.name))?;
            }
            JobPlace::Ready => self.rows.delete(RowKey::Ready(job.ready_key().into())),
            JobPlace::Running { call_id } => self.rows.delete(RowKey::Attempt(call_id.clone())),
            JobPlace::Awaiting { .. } | JobPlace::Line | JobPlace::Ended(_) => {}
        }
        self.count(job, -1)
    }

    /// Write a job in its new place. For a running job, the caller writes the row of the attempt.
    pub(super) fn enter(&mut self, mut job: JobRow, place: JobPlace) -> Result<(), RowsError> {
        job.place = place;
        job.position = self.event.position;
        job.changed_ms = self.event.time_ms;
        match &job.place {
            JobPlace::Timer { wake_ms } | JobPlace::Suspended { wake_ms } => {
                self.rows.put(timer_key(*wake_ms, &job), Row::Deadline);
            }
            JobPlace::Blocked { wake_ms } => {
                self.rows.put(timer_key(*wake_ms, &job), Row::Deadline);
                self.rows.put(blocked_key(&job), Row::Deadline);
            }
            JobPlace::Variable { name, by, wake_ms } => {
                self.rows.put(timer_key(*wake_ms, &job), Row::Deadline);
                self.change_waiters(name, |jobs| _ = jobs.insert(job.name.clone(), by.clone()))?;
            }
            JobPlace::Ready => {
                let key = RowKey::Ready(job.ready_key().into());
                self.rows.put(key, Row::Ready(job.position));
            }
            JobPlace::Ended(_) => {
                self.put_ended(job);
                return Ok(());
            }
            JobPlace::Awaiting { .. } | JobPlace::Line | JobPlace::Running { .. } => {}
        }
        self.count(&job, 1)?;
        self.put(job);
        Ok(())
    }

    fn count(&mut self, job: &JobRow, change: i64) -> Result<(), RowsError> {
        let mut counts = self.rows.tool_jobs(&job.tool)?;
        let count = match job.state() {
            JobState::Waiting => &mut counts.waiting,
            JobState::Ready => &mut counts.ready,
            JobState::Running => &mut counts.running,
            JobState::Succeeded | JobState::Failed | JobState::Cancelled => return Ok(()),
        };
        *count = count.saturating_add_signed(change);
        let key = RowKey::ToolJobs(job.tool.clone());
        match counts == ToolJobsRow::default() {
            true => self.rows.delete(key),
            false => self.rows.put(key, Row::ToolJobs(counts)),
        }
        Ok(())
    }

    /// Count one more ended job, which may begin an epoch.
    pub(in crate::evolve) fn count_ended(&mut self) {
        let (session_id, now_ms) = (&self.event.session_id, self.event.time_ms);
        let epochs = &mut self.summary.ended;
        let is_old =
            epochs.count > 0 && now_ms.saturating_sub(epochs.began_ms) > ENDED_JOBS_KEPT_MS;
        if is_old || epochs.count >= ENDED_JOBS_KEPT_MAX / 2 {
            if let Some(expired) = epochs.epoch.checked_sub(1) {
                let prefix = RowPrefix::EndedJobEpoch(session_id.clone(), expired);
                self.rows.clear(prefix);
                self.rows
                    .clear(RowPrefix::JobSteps(session_id.clone(), expired));
            }
            epochs.epoch += 1;
            epochs.count = 0;
        }
        if epochs.count == 0 {
            epochs.began_ms = now_ms;
        }
        epochs.count += 1;
    }

    fn put_ended(&mut self, job: JobRow) {
        self.summary.open = self.summary.open.saturating_sub(1);
        self.count_ended();
        let (session_id, name) = (&self.event.session_id, job.name.clone());
        self.rows
            .delete(RowKey::Job(session_id.clone(), name.clone()));
        let key = RowKey::EndedJob(session_id.clone(), self.summary.ended.epoch, name);
        self.rows.put(key, Row::Job(Arc::new(job)));
    }
}

fn timer_key(wake_ms: u64, job: &JobRow) -> RowKey {
    RowKey::JobTimer(wake_ms, job.session_id.clone(), job.name.clone())
}

fn blocked_key(job: &JobRow) -> RowKey {
    RowKey::BlockedJob(job.session_id.clone(), job.name.clone())
}
