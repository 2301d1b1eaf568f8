//! Loads and appends the entries of a journal. Requests can't name a job, so an attempt can only access its own.

use std::sync::Arc;

use prost::Message as _;
use snakepit_keys::Key;
use snakepit_machine::stored::JobEntryRecorded;
use snakepit_machine::{
    Answer, AppendJournal, CALL_EXTRA_BYTES_MAX, CommitJobs, JobRow, JobRows as _, OPEN_EPOCH,
    Rejection,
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
        let limits = &self.replica.settings.limits;
        let seed = job.idempotency_key().into_bytes();
        let mut response = LoadJournalResponse {
            seed: key
                .as_ref()
                .map(|key| key.digest(&seed))
                .unwrap_or(seed)
                .into(),
            retries,
            retry_delay_ms: job.options.retry_delay_ms,
            entries_max: limits.journal_entries_max,
            // The rest is for names and encryption.
            bytes_max: limits.value_bytes_max + CALL_EXTRA_BYTES_MAX / 2,
            ..LoadJournalResponse::default()
        };
        let page_bytes = context.message_bytes_max / 2;
        let session_id = job.session_id.clone();
        let read = self.replica.read_view(move |state, rows| {
            let (id, name) = (&job.session_id, &job.name);
            let workflow = rows.workflow(id, name)?.unwrap_or_default();
            response.open_waits = workflow.waits.keys().copied().collect();
            response.is_stopped = Some(workflow.stop > 0);
            response.has_steps = rows.job_steps(id, OPEN_EPOCH, name)?.is_some();
            response.is_retried = workflow.last_entry < job.submitted;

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
