//! The line of a session: its serial jobs that are due, as a linked list. The first one has the turn.

use super::Jobs;
use crate::{JobPlace, JobRow, JobRows as _, LineLinks, RowKey, RowsError};

impl Jobs<'_> {
    /// The job is due. A serial one joins the line, unless it has kept its turn since an attempt.
    pub(super) fn wait_for_turn(&mut self, mut job: JobRow) -> Result<(), RowsError> {
        if job.serial && job.line.is_none() {
            let ahead = std::mem::replace(&mut self.summary.last, job.name.clone());
            job.line = Some(LineLinks {
                ahead: ahead.clone(),
                behind: String::new(),
            });
            if !ahead.is_empty() {
                let mut ahead = self.take(&ahead)?;
                ahead.line.get_or_insert_default().behind = job.name.clone();
                self.put(ahead);
                return self.enter(job, JobPlace::Line);
            }
            self.summary.first.clone_from(&job.name);
        }
        self.make_ready(job)
    }

    /// Take a job out of the line, if it is there. If it had the turn, the next one gets it.
    pub(super) fn leave_line(&mut self, job: &mut JobRow) -> Result<(), RowsError> {
        let Some(LineLinks { ahead, behind }) = job.line.take() else {
            return Ok(());
        };
        if ahead.is_empty() {
            self.summary.first.clone_from(&behind);
        } else {
            let mut ahead = self.take(&ahead)?;
            ahead.line.get_or_insert_default().behind = behind.clone();
            self.put(ahead);
        }
        if behind.is_empty() {
            self.summary.last = ahead;
            return Ok(());
        }
        let mut behind = self.take(&behind)?;
        let has_turn = ahead.is_empty();
        behind.line.get_or_insert_default().ahead = ahead;
        if has_turn {
            self.leave(&behind)?;
            return self.make_ready(behind);
        }
        self.put(behind);
        Ok(())
    }

    /// The job was only guessed to be serial. Unless it has waited for its turn, it keeps its place, so that a claim which
    /// is on its way still holds.
    pub(super) fn stop_being_serial(&mut self, mut job: JobRow) -> Result<(), RowsError> {
        self.forget_guess(&job)?;
        job.serial = false;
        self.leave_line(&mut job)?;
        if job.place == JobPlace::Line {
            self.leave(&job)?;
            return self.make_ready(job);
        }
        self.put(job);
        Ok(())
    }

    /// Take a job out of the index of guesses, if it is there.
    pub(super) fn forget_guess(&mut self, job: &JobRow) -> Result<(), RowsError> {
        if self.rows.is_serial_guess(job)? {
            self.rows
                .delete(RowKey::SerialGuess(job.serial_guess().into()));
        }
        Ok(())
    }

    /// The job goes to the end of its queue.
    fn make_ready(&mut self, mut job: JobRow) -> Result<(), RowsError> {
        job.order = self.event.position;
        self.enter(job, JobPlace::Ready)
    }
}
