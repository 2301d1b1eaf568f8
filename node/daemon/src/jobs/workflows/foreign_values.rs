//! Encrypts what a workflow has read from the sealed sessions of other subjects, so that an erasure reaches its journal.
//!
//! The worker lists the sessions that an operation has read. The outcome is then encrypted with a key that is derived from
//! the keys of all their subjects, and takes the place of the entry's `result`. Replays and timelines decrypt it. After an
//! erasure, the worker gets the ciphertext, and fails the job.

use std::collections::BTreeSet;

use prost::Message;
use snakepit_keys::Key;
use snakepit_machine::stored::JobEntryRecorded;
use snakepit_machine::{JobRow, RowsExt as _};
use snakepit_storage::StateStore;
use snakepit_storage::state_store::is_unavailable;

use crate::failure::{Failure, invalid_data};
use crate::jobs::Jobs;
use crate::jobs::entry::{response_without_values, sources, split_state};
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
    /// An encrypted `JobEntryRecorded` with only `result` and `state`. Empty if a subject was erased just after the read.
    #[prost(bytes = "vec", tag = "2")]
    data: Vec<u8>,
}

impl Jobs {
    /// Encrypts an entry's outcome if it may be derived from the values of other subjects.
    pub(super) async fn seal_foreign_values(
        &self,
        context: &RequestContext,
        job: &JobRow,
        entry: &mut JobEntryRecorded,
    ) -> Result<(), Failure> {
        let mut sessions = sources(entry);
        sessions.retain(|id| is_sealed(id));
        if sessions.is_empty() {
            return Ok(());
        }
        // The operation may have read them through another node.
        self.replica.barrier(context).await?;
        let (own_id, started_ms) = (job.session_id.clone(), job.started_ms);
        let read = self.replica.read_blocking(move |state| {
            let mut subjects = BTreeSet::new();
            for id in &sessions {
                subjects.extend(readable_subject(state, id, started_ms)?);
            }
            if let Some(own) = state.rows().session(&own_id)? {
                subjects.remove(&own.subject);
            }
            Ok(Vec::from_iter(subjects))
        });
        let subjects = read.await?;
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
        let key = self.joint_key(&subjects, &aad).await?;
        let data = key.map(|key| key.seal(aad.as_bytes(), &values.encode_to_vec()));
        let data = data.unwrap_or_default();
        entry.result = [PREFIX, &Envelope { subjects, data }.encode_to_vec()].concat();
        Ok(())
    }

    /// Reverses [`Self::seal_foreign_values`], unless one of the subjects was erased.
    pub(in crate::jobs) async fn open_foreign_values(
        &self,
        session_id: &str,
        entry: &mut JobEntryRecorded,
    ) -> Result<(), Failure> {
        let Some(envelope) = entry.result.strip_prefix(PREFIX) else {
            return Ok(());
        };
        let Envelope { subjects, data } = Envelope::decode(envelope)?;
        let aad = journal_aad(session_id, &entry.name);
        if let Some(key) = self.joint_key(&subjects, &aad).await? {
            let plaintext = key.open(aad.as_bytes(), &data).map_err(damaged)?;
            let values = JobEntryRecorded::decode(&*plaintext)?;
            (entry.result, entry.state) = (values.result, values.state);
        }
        Ok(())
    }

    /// A key for one journal that can only be derived from the keys of all subjects. `None` if one was erased.
    async fn joint_key(&self, subjects: &[String], aad: &str) -> Result<Option<Key>, Failure> {
        let mut secret = [PREFIX, aad.as_bytes()].concat();
        for subject in subjects {
            match self.replica.key_of_subject(subject).await {
                Err(Failure::Rejected(_)) => return Ok(None),
                key => secret = key?.digest(&secret),
            }
        }
        let key = Key::from_bytes(&secret);
        let key = key.ok_or_else(|| invalid_data("a sealed journal entry names no subject"))?;
        Ok(Some(key))
    }
}

/// The subject of a session, unless an attempt that began at `started_ms` can't have read any of its values.
fn readable_subject(
    state: &StateStore,
    id: &str,
    started_ms: u64,
) -> Result<Option<String>, Failure> {
    let mut session = state.rows().session(id)?;
    if session.is_none() {
        let end = match find_last_event(state, id, u64::MAX, |_| true) {
            Err(error) if is_unavailable(&error) => None,
            end => end?,
        };
        if let Some(end) = end.filter(|end| end.time_ms >= started_ms) {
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
