use serde::{Deserialize, Serialize};

use super::append_journal::check_limit;
use super::{CommitJobs, Replace, SubmitJob, check_name_length};
use crate::commands::call::check_size;
use crate::commands::checks::check_id;
use crate::commands::{CommandBody, Context, DecideError, Decision};
use crate::stored::JobEntryRecorded;
use crate::{
    Commit, EntryPhase, JOURNAL_ENTRIES_MAX, JobRow, JobRows as _, JobState, Payload, Rejection,
    Rows,
};

/// Append a cut to the journal of a workflow that isn't running, and wake or resubmit it.
///
/// The answer is that of [`CommitJobs`], as for every entry. So are the rejections, and:
///
/// - `NotFound`: the job is unknown.
/// - `Conflict`: the job has started, has ended or has another journal by now.
/// - `Invalid`: a field breaks its rule, or the journal is full.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CutJournal {
    /// The job's session.
    pub session_id: String,
    /// The job's name.
    pub name: String,
    /// The position of the journal's latest entry, as the sender has seen it.
    pub last_entry: u64,
    /// The number of the first entry to drop; 0 for none.
    pub start: u32,
    /// The position of the request to stop, if the cut drops the entry that delivered it; otherwise 0.
    pub dropped_stop: u64,
    /// The entry's state for the worker, encrypted in a sealed session.
    pub state: Vec<u8>,
    /// The retry of a job that has ended, with [`Replace::EndedAt`].
    pub resubmit: Option<SubmitJob>,
    /// If the job has succeeded, the positions of its entries, which the rows no longer have.
    pub journal: Vec<u64>,
}

impl CommandBody for CutJournal {
    const HAS_VALUES: bool = true;

    fn size_bytes(&self) -> usize {
        let resubmit = self.resubmit.as_ref().map_or(0, SubmitJob::size_bytes);
        self.state.len() + resubmit + size_of_val(&*self.journal)
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        check_id("session_id", &self.session_id)?;
        check_name_length(&self.name)?;
        check_size("the journal entry", self.state.len() as u64, context.limits)?;
        let job = rows.job(&self.session_id, &self.name)?;
        let job = job.ok_or_else(|| Rejection::no_job(&self.session_id, &self.name))?;
        let length = self.journal_length(rows, &job)?;
        self.check_fields(length)?;

        // Even without a submit, this checks that the session can be changed.
        let changes = CommitJobs {
            commit: Commit {
                session_id: self.session_id.clone(),
                ..Commit::default()
            },
            submit: Vec::from_iter(self.resubmit.clone()),
            end: None,
        };
        let Decision { answer, mut events } = changes.decide(rows, context)?;
        let mut submitted = job.submitted;
        for (event, position) in events.iter_mut().zip(context.position..) {
            if let Payload::JobSubmitted(retry) = event {
                retry.journal.clone_from(&self.journal);
                submitted = position;
            }
        }
        events.push(Payload::JobEntryRecorded(JobEntryRecorded {
            name: self.name.clone(),
            submitted,
            previous: self.last_entry,
            number: length as u32 + 1,
            phase: EntryPhase::Cut.name().into(),
            start: self.start,
            state: self.state.clone(),
            event: self.dropped_stop,
            ..JobEntryRecorded::default()
        }));
        Ok(Decision { answer, events })
    }
}

impl CutJournal {
    /// The number of entries so far. Fails unless the job is as the sender has seen it.
    fn journal_length(&self, rows: &dyn Rows, job: &JobRow) -> Result<usize, DecideError> {
        let length = match rows.workflow_of(job)? {
            Some(workflow) if workflow.last_entry == self.last_entry && self.journal.is_empty() => {
                workflow.length as usize
            }
            None if job.state() == JobState::Succeeded => self.journal.len(),
            _ => 0,
        };
        let has_ended = !job.state().is_open();
        if length > 0 && job.attempt_id().is_none() && has_ended == self.resubmit.is_some() {
            return Ok(length);
        }
        Err(Rejection::conflict(format!(
            "job {} has moved on meanwhile, so nothing was changed; hint: check its current state",
            job.id()
        ))
        .into())
    }

    fn check_fields(&self, length: usize) -> Result<(), Rejection> {
        let reopens_job = |job: &SubmitJob| {
            job.name == self.name
                && matches!(job.replace, Replace::EndedAt(_))
                && job.cancel_reason.is_empty()
        };
        if self.start as usize > length || !self.resubmit.as_ref().is_none_or(reopens_job) {
            return Err(Rejection::invalid(
                "the cut does not fit its job; hint: name one of its entries, and resubmit only that job",
            ));
        }
        check_limit(
            "entries in a journal",
            length + 1,
            JOURNAL_ENTRIES_MAX as usize,
        )
    }
}
