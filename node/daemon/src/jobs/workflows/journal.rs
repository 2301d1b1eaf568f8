//! Loads and appends the entries of a journal. Requests can't name a job, so an attempt can only access its own.

use std::sync::Arc;

use prost::Message as _;
use snakepit_keys::Key;
use snakepit_machine::stored::JobEntryRecorded;
use snakepit_machine::{
    Answer, AppendJournal, CALL_EXTRA_BYTES_MAX, CommitJobs, EntryPhase, JobRow, JobRows as _,
    OPEN_EPOCH, Rejection, Rows, WorkflowRow,
};
use snakepit_proto::session::{AppendJournalRequest, JournalEntry, LoadJournalResponse};
use snakepit_storage::StateStore;

use super::take_entry;
use crate::failure::Failure;
use crate::jobs::Jobs;
use crate::messages::commits::commit_response;
use crate::replica::events::decode_event;
use crate::request::RequestContext;

/// A decrypted entry, and the answer to the changes that it has committed.
pub(crate) struct LoadedEntry {
    pub entry: JobEntryRecorded,
    pub answer: Option<Answer>,
    /// The size of its event.
    bytes: usize,
}

impl LoadedEntry {
    fn read(state: &StateStore, position: u64, key: Option<&Key>) -> Result<Self, Failure> {
        let stored = state.event(position)?;
        let mut event = decode_event(&stored)?;
        Ok(Self {
            entry: take_entry(&mut event, key)?,
            answer: event.answer,
            bytes: stored.bytes.len(),
        })
    }
}

/// The error for an append that its attempt and the journal's length don't identify.
pub(crate) fn append_needs_id() -> Failure {
    Failure::Invalid(
        "only an append of starts and ends, without a commit, may lack a request id; hint: send one".into(),
    )
}

/// Adds the state of a workflow to a page of its journal.
fn describe_workflow(
    page: &mut LoadJournalResponse,
    rows: &dyn Rows,
    job: &JobRow,
    workflow: &WorkflowRow,
) -> Result<(), Failure> {
    page.open_waits = workflow.waits.keys().copied().collect();
    page.is_stopped = Some(workflow.stop > 0);
    page.has_steps = rows
        .job_steps(&job.session_id, OPEN_EPOCH, &job.name)?
        .is_some();
    page.is_retried = workflow.last_entry < job.submitted;
    Ok(())
}

impl Jobs {
    /// Reads a page of the journal. The caller adds the entries to the response. No barrier is needed: this node has applied
    /// the attempt's claim, which fences all earlier attempts.
    pub(crate) async fn load_journal(
        &self,
        context: &RequestContext,
        skip: usize,
    ) -> Result<(LoadJournalResponse, Vec<LoadedEntry>), Failure> {
        let job = self.calling_job(context)?;
        let retries = self.calling_attempt(context)?.rules.retries;
        self.read_journal(context, job, retries, skip).await
    }

    /// Reads a page of any job's journal, without checking who asks.
    pub(in crate::jobs) async fn read_journal(
        &self,
        context: &RequestContext,
        job: Arc<JobRow>,
        retries: u32,
        skip: usize,
    ) -> Result<(LoadJournalResponse, Vec<LoadedEntry>), Failure> {
        let key = self.replica.session_key(context, &job.session_id).await?;
        let mut response = self.page_with_settings(&job, retries, key.as_deref());
        let page_bytes = context.message_bytes_max / 2;
        let session_id = job.session_id.clone();
        let read = self.replica.read_view(move |state, rows| {
            let (id, name) = (&job.session_id, &job.name);
            let workflow = rows.workflow(id, name)?.unwrap_or_default();
            describe_workflow(&mut response, rows, &job, &workflow)?;

            let positions = rows.journal(id, name)?.into_iter();
            let mut entries = Vec::new();
            let mut bytes = 0;
            for position in positions
                .chain(workflow.retries.values().copied())
                .skip(skip)
            {
                let entry = LoadedEntry::read(state, position, key.as_deref())?;
                bytes += entry.bytes;
                if bytes > page_bytes && !entries.is_empty() {
                    response.more = true;
                    break;
                }
                entries.push(entry);
            }
            Ok((response, entries))
        });
        let (mut response, mut entries) = read.await?;
        for loaded in &mut entries {
            self.open_foreign_values(&session_id, &mut loaded.entry)
                .await?;
        }
        response.now_ms = self.replica.group.now_ms();
        Ok((response, entries))
    }

    /// What [`Self::load_journal`] would return for an attempt whose job has no journal yet. The page can't become outdated
    /// before the first append, because until then a stop cancels the attempt instead of entering its journal.
    pub(crate) async fn empty_journal(
        &self,
        job: &JobRow,
        retries: u32,
    ) -> Result<LoadJournalResponse, Failure> {
        let context = self.replica.internal_context(&job.principal)?;
        let key = self.replica.session_key(&context, &job.session_id).await?;
        let mut page = self.page_with_settings(job, retries, key.as_deref());
        describe_workflow(
            &mut page,
            &self.replica.state.rows(),
            job,
            &WorkflowRow::default(),
        )?;
        page.now_ms = self.replica.group.now_ms();
        Ok(page)
    }

    fn page_with_settings(
        &self,
        job: &JobRow,
        retries: u32,
        key: Option<&Key>,
    ) -> LoadJournalResponse {
        let limits = &self.replica.settings.limits;
        let seed = job.idempotency_key().into_bytes();
        LoadJournalResponse {
            seed: key.map(|key| key.digest(&seed)).unwrap_or(seed).into(),
            retries,
            retry_delay_ms: job.options.retry_delay_ms,
            entries_max: limits.journal_entries_max,
            // The rest is for names and encryption.
            bytes_max: limits.value_bytes_max + CALL_EXTRA_BYTES_MAX / 2,
            ..LoadJournalResponse::default()
        }
    }

    /// Encodes an entry for a worker that runs with the rights of `context`.
    pub(crate) fn encode_entry(
        &self,
        context: &RequestContext,
        session_id: &str,
        loaded: LoadedEntry,
    ) -> Result<JournalEntry, Failure> {
        let has_popped = matches!(&loaded.answer, Some(Answer::Committed { lists, .. })
        if lists.values().any(|list| !list.removed.is_empty()));
        let response = loaded
            .answer
            .map(|answer| commit_response(context, &self.replica.state.rows(), session_id, answer));
        let changed = response.transpose()?.unwrap_or_default().changed;
        // The replay would take the list for empty, and lose the item.
        if has_popped && changed.values().all(|change| change.removed.is_empty()) {
            return Err(Failure::Invalid(
            "the job may not read a list whose item it has removed; hint: let it read the variable"
                .into(),
        ));
        }
        Ok(JournalEntry {
            entry: loaded.entry.encode_to_vec().into(),
            changed,
        })
    }

    /// Appends the request's entries, with the changes of the last one. Returns the log index.
    pub(crate) async fn append_journal(
        &self,
        context: &RequestContext,
        job: &JobRow,
        request: AppendJournalRequest,
        mut changes: CommitJobs,
    ) -> Result<u64, Failure> {
        changes.commit.session_id.clone_from(&job.session_id);
        let mut entries = Vec::new();
        for bytes in request.entries {
            let mut entry = JobEntryRecorded::decode(bytes).map_err(|error| {
                Failure::Invalid(format!(
                    "a journal entry is malformed: {error}; hint: upgrade the worker's package"
                ))
            })?;
            let phase = EntryPhase::from_name(&entry.phase);
            let is_start_or_end = matches!(phase, Some(EntryPhase::Start | EntryPhase::End));
            if context.origin.request_id.is_empty() && !is_start_or_end {
                return Err(append_needs_id());
            }
            // Sealing binds the values to this name.
            entry.name.clone_from(&job.name);
            if let Some(wait) = entry.wait.as_mut().filter(|wait| !wait.jobs.is_empty()) {
                wait.jobs = self
                    .follow_retries(job, std::mem::take(&mut wait.jobs))
                    .await?;
            }
            // See `AppendJournal::entries`.
            (entry.exclude_submitter, entry.consumes_signal) = (false, false);
            self.seal_foreign_values(context, job, &mut entry).await?;
            entries.push(entry);
        }
        let body = AppendJournal {
            length: request.length,
            entries,
            changes,
        };
        Ok(self.replica.commit_entries(context, body).await?.0)
    }

    /// Whether the calling attempt still runs, and its journal has this length. Only the attempt can change the length, so
    /// this tells whether an append without a request id has taken effect.
    pub(crate) async fn has_journal_length(
        &self,
        context: &RequestContext,
        length: usize,
    ) -> Result<bool, Failure> {
        self.replica.catch_up_for(context).await?;
        let call_id = context.origin.call_id.clone();
        let read = self.replica.read_view(move |_, rows| {
            let Some(attempt) = rows.attempt(&call_id)? else {
                return Ok(false);
            };
            let workflow = rows.workflow(&attempt.session_id, &attempt.name)?;
            Ok(workflow.is_some_and(|workflow| workflow.length as usize == length))
        });
        read.await
    }

    /// Reads back the entry that the attempt has just appended at this log index, so that it sees exactly what a replay will.
    pub(crate) async fn last_entry(
        &self,
        context: &RequestContext,
        index: u64,
    ) -> Result<LoadedEntry, Failure> {
        self.replica.wait_until_applied(context, index).await?;
        let job = self.calling_job(context)?;
        let key = self.replica.session_key(context, &job.session_id).await?;
        let (call_id, session_id) = (context.origin.call_id.clone(), job.session_id.clone());
        let read = self.replica.read_view(move |state, rows| {
            let workflow = rows
                .attempt(&call_id)?
                .and(rows.workflow(&job.session_id, &job.name)?);
            let workflow = workflow.ok_or_else(|| Rejection::fenced(&call_id))?;
            LoadedEntry::read(state, workflow.last_entry, key.as_deref())
        });
        let mut loaded = read.await?;
        self.open_foreign_values(&session_id, &mut loaded.entry)
            .await?;
        Ok(loaded)
    }
}
