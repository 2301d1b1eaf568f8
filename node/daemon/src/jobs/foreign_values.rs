//! Encrypts what a job has read from the sealed sessions of other subjects, so that an erasure reaches its journal or its
//! stored steps.
//!
//! The worker lists the sessions that an operation or a step has read. The outcome is then encrypted with a key that is
//! derived from the keys of all their subjects, and takes the place of the event's `result`. Replays and timelines decrypt
//! it. After an erasure, a replay that needs it fails the job.

use std::collections::BTreeSet;

use prost::Message;
use snakepit_keys::Key;
use snakepit_machine::stored::JobEntryRecorded;
use snakepit_machine::{JobRow, RowsExt as _};
use snakepit_proto::session::StepResult;
use snakepit_storage::StateStore;
use snakepit_storage::state_store::is_unavailable;

use super::Jobs;
use super::entry::{response_without_values, sources, split_state};
use crate::failure::{Failure, invalid_data};
use crate::messages::decryptor::damaged;
use crate::replica::events::find_last_event;
use crate::replica::sealing::{is_sealed, journal_aad};
use crate::request::RequestContext;

/// Precedes an encoded [`Envelope`]. Readers of the log take whatever begins with `snakepit-sealed/` for ciphertext.
const PREFIX: &[u8] = b"snakepit-sealed/foreign/1\0";

#[derive(Message)]
struct Envelope {
    #[prost(string, repeated, tag = "1")]
    subjects: Vec<String>,
    /// An encrypted `StepResult`, or `JobEntryRecorded` with only `result` and `state`. Empty if a subject was erased just
    /// after the read.
    #[prost(bytes = "vec", tag = "2")]
    data: Vec<u8>,
}

/// Follows a step's `StepResult` or [`Envelope`] as one more field, which their decoders skip.
#[derive(Message)]
struct StepSources {
    #[prost(string, repeated, tag = "15")]
    sessions: Vec<String>,
}

/// The other sessions that a stored step has read, and its result unless their subjects' keys encrypt it.
pub(super) fn split_step(stored: &[u8]) -> Result<(Vec<String>, Option<StepResult>), Failure> {
    Ok(match stored.strip_prefix(PREFIX) {
        Some(envelope) => (StepSources::decode(envelope)?.sessions, None),
        None => (
            StepSources::decode(stored)?.sessions,
            Some(StepResult::decode(stored)?),
        ),
    })
}

impl Jobs {
    /// Encrypts an entry's outcome if it may be derived from the values of other subjects.
    pub(super) async fn seal_foreign_values(
        &self,
        context: &RequestContext,
        job: &JobRow,
        entry: &mut JobEntryRecorded,
    ) -> Result<(), Failure> {
        let subjects = self
            .foreign_subjects(context, job, sources(entry), job.started_ms)
            .await?;
        if subjects.is_empty() {
            return Ok(());
        }
        let rest = [split_state(entry).0, b"\n", &response_without_values(entry)].concat();
        let values = JobEntryRecorded {
            result: std::mem::take(&mut entry.result),
            state: std::mem::replace(&mut entry.state, rest),
            ..JobEntryRecorded::default()
        };
        let aad = journal_aad(&job.session_id, &job.name);
        entry.result = self.seal(subjects, &aad, &values.encode_to_vec()).await?;
        Ok(())
    }

    /// Reverses [`Self::seal_foreign_values`], unless one of the subjects was erased.
    pub(super) async fn open_foreign_values(
        &self,
        session_id: &str,
        entry: &mut JobEntryRecorded,
    ) -> Result<(), Failure> {
        let aad = journal_aad(session_id, &entry.name);
        if let Some(values) = self.open::<JobEntryRecorded>(&aad, &entry.result).await? {
            (entry.result, entry.state) = (values.result, values.state);
        }
        Ok(())
    }

    /// What to store for the result of a step that has read other `sessions`.
    pub(super) async fn seal_foreign_step(
        &self,
        context: &RequestContext,
        job: &JobRow,
        mut result: Vec<u8>,
        sessions: Vec<String>,
    ) -> Result<Vec<u8>, Failure> {
        // Through a nested step that it has replayed, a step can have values of a session that ended before this attempt.
        let subjects = self
            .foreign_subjects(context, job, sessions.clone(), 0)
            .await?;
        if !subjects.is_empty() {
            let aad = journal_aad(&job.session_id, &job.name);
            result = self.seal(subjects, &aad, &result).await?;
        }
        result.extend(StepSources { sessions }.encode_to_vec());
        Ok(result)
    }

    /// Decrypts the result that [`split_step`] has left out. `None` if one of the subjects was erased.
    pub(super) async fn open_foreign_step(
        &self,
        session_id: &str,
        job_name: &str,
        stored: &[u8],
    ) -> Result<Option<StepResult>, Failure> {
        self.open(&journal_aad(session_id, job_name), stored).await
    }

    /// The subjects of the sessions, except for the job's own. Sessions that ended before `since_ms` don't count.
    async fn foreign_subjects(
        &self,
        context: &RequestContext,
        job: &JobRow,
        mut sessions: Vec<String>,
        since_ms: u64,
    ) -> Result<Vec<String>, Failure> {
        sessions.retain(|id| is_sealed(id));
        if sessions.is_empty() {
            return Ok(Vec::new());
        }
        // The operation may have read them through another node.
        self.replica.barrier(context).await?;
        let (own_id, started_ms) = (job.session_id.clone(), job.started_ms);
        let read = self.replica.read_blocking(move |state| {
            let mut subjects = BTreeSet::new();
            for id in &sessions {
                subjects.extend(readable_subject(state, id, since_ms, started_ms)?);
            }
            if let Some(own) = state.rows().session(&own_id)? {
                subjects.remove(&own.subject);
            }
            Ok(Vec::from_iter(subjects))
        });
        read.await
    }

    async fn seal(
        &self,
        subjects: Vec<String>,
        aad: &str,
        plaintext: &[u8],
    ) -> Result<Vec<u8>, Failure> {
        let key = self.joint_key(&subjects, aad).await?;
        let data = key.map(|key| key.seal(aad.as_bytes(), plaintext));
        let data = data.unwrap_or_default();
        Ok([PREFIX, &Envelope { subjects, data }.encode_to_vec()].concat())
    }

    /// `None` if the bytes have no envelope, or one of its subjects was erased.
    async fn open<M: Message + Default>(
        &self,
        aad: &str,
        bytes: &[u8],
    ) -> Result<Option<M>, Failure> {
        let Some(envelope) = bytes.strip_prefix(PREFIX) else {
            return Ok(None);
        };
        let Envelope { subjects, data } = Envelope::decode(envelope)?;
        let Some(key) = self.joint_key(&subjects, aad).await? else {
            return Ok(None);
        };
        let plaintext = key.open(aad.as_bytes(), &data).map_err(damaged)?;
        Ok(Some(M::decode(&*plaintext)?))
    }

    /// A key for one job that can only be derived from the keys of all subjects. `None` if one was erased.
    async fn joint_key(&self, subjects: &[String], aad: &str) -> Result<Option<Key>, Failure> {
        let mut secret = [PREFIX, aad.as_bytes()].concat();
        for subject in subjects {
            match self.replica.key_of_subject(subject).await {
                Err(Failure::Rejected(_)) => return Ok(None),
                key => secret = key?.digest(&secret),
            }
        }
        let key = Key::from_bytes(&secret);
        let key = key.ok_or_else(|| invalid_data("an encrypted outcome names no subject"))?;
        Ok(Some(key))
    }
}

/// The subject of a session, unless the session ended before `since_ms`, or the subject was erased before `started_ms`.
fn readable_subject(
    state: &StateStore,
    id: &str,
    since_ms: u64,
    started_ms: u64,
) -> Result<Option<String>, Failure> {
    let mut session = state.rows().session(id)?;
    if session.is_none() {
        let end = match find_last_event(state, id, u64::MAX, |_| true) {
            Err(error) if is_unavailable(&error) => None,
            end => end?,
        };
        if let Some(end) = end.filter(|end| end.time_ms >= since_ms) {
            session = state.session_at(id, end.position - 1)?.rows.session(id)?;
        }
    }
    let Some(session) = session else {
        return Ok(None);
    };
    let subject = state.rows().subject(&session.subject)?;
    let was_erased = subject.is_none_or(|it| (1..started_ms).contains(&it.erased_ms));
    Ok((!was_erased).then(|| session.subject.clone()))
}
