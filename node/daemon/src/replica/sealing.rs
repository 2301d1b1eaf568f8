//! Encrypts and decrypts the values of sealed sessions. [`Replica::seal_command`] runs before a command is proposed, so
//! the log never contains plaintext.

mod commit;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use snakepit_keys::{Key, KeyId};
use snakepit_machine::{
    Body, EndCall, ImportedProgram, ImportedVariable, Rejection, RejectionKind, Replace,
    RowsExt as _, SEALED_PREFIX, Sealed, SetVariable, StartCall, SubmitJob, Value, VariableRow,
};
use snakepit_proto::events;

use crate::failure::{Failure, invalid_data};
use crate::messages::decryptor::{Decryptor, damaged, program_aad, variable_aad};
use crate::replica::Replica;
use crate::request::RequestContext;
use crate::tasks;

/// The prefix that marks encrypted arguments, results and chunks.
const SEALED_BYTES_PREFIX: &[u8] = b"snakepit-sealed/1\0";

/// Whether a session's values are sealed.
pub(crate) fn is_sealed(session_id: &str) -> bool {
    session_id.starts_with(SEALED_PREFIX)
}

fn seal_imported(
    key: &Key,
    session_id: &str,
    variables: &mut BTreeMap<String, ImportedVariable>,
    programs: &mut BTreeMap<String, ImportedProgram>,
) {
    for (name, variable) in variables {
        variable.value = seal_value(key, &variable_aad(session_id, name), &variable.value);
    }
    for (id, program) in programs {
        program.value = seal_value(key, &program_aad(session_id, id), &program.value);
    }
}

fn seal_value(key: &Key, aad: &[u8], value: &Value) -> Value {
    Value::Sealed(Sealed {
        key_id: key.id().to_string(),
        data: key.seal(aad, &events::encode_value(value)),
    })
}

impl Replica {
    /// Returns a decryptor that uses this node's keys.
    pub(crate) fn decryptor(&self) -> Decryptor {
        Decryptor(self.keys.clone())
    }

    /// Returns a session's key, fetching it from another node if necessary. Returns `None` if the session isn't sealed
    /// or doesn't exist.
    pub(crate) async fn session_key(
        &self,
        context: &RequestContext,
        session_id: &str,
    ) -> Result<Option<Arc<Key>>, Failure> {
        if !is_sealed(session_id) {
            return Ok(None);
        }
        // Box this rarely needed future, so that it doesn't enlarge every request's future.
        Box::pin(self.key_of_sealed_session(context, session_id)).await
    }

    async fn key_of_sealed_session(
        &self,
        context: &RequestContext,
        session_id: &str,
    ) -> Result<Option<Arc<Key>>, Failure> {
        let mut subject = self.subject_of_session(session_id)?;
        if subject.is_none() {
            // The session may have just been created through another node.
            self.barrier(context).await?;
            subject = self.subject_of_session(session_id)?;
        }
        match subject {
            Some(subject) => self.key_of_subject(&subject).await.map(Some),
            None => Ok(None),
        }
    }

    fn subject_of_session(&self, session_id: &str) -> Result<Option<String>, Failure> {
        let session = self.state.rows().session(session_id)?;
        Ok(session.map(|session| session.subject.clone()))
    }

    /// Encrypts the values in a command if its session is sealed.
    pub(crate) async fn seal_command(
        &self,
        context: &RequestContext,
        body: Body,
    ) -> Result<Body, Failure> {
        let session_id = match &body {
            Body::StartCall(StartCall { of_session, .. })
            | Body::EndCall(EndCall { of_session, .. }) => of_session.clone(),
            Body::PutChunks(chunks) => chunks.of_session.clone(),
            other => other.session_id().to_owned(),
        };
        if !is_sealed(&session_id) {
            return Ok(body);
        }
        Box::pin(self.seal_values(context, session_id, body)).await
    }

    async fn seal_values(
        &self,
        context: &RequestContext,
        session_id: String,
        body: Body,
    ) -> Result<Body, Failure> {
        if let Body::ImportSession(mut body) = body {
            let key = self.key_of_subject(&body.subject).await?;
            seal_imported(&key, &session_id, &mut body.variables, &mut body.programs);
            return Ok(Body::ImportSession(body));
        }
        if !body.has_values() {
            return Ok(body);
        }
        let Some(key) = self.session_key(context, &session_id).await? else {
            return Err(Rejection::no_session(&session_id).into());
        };
        Ok(match body {
            Body::CommitJobs(mut body) => {
                self.seal_commit(context, &key, &mut body.commit).await?;
                seal_submits(&key, &session_id, &mut body.submit);
                Body::CommitJobs(body)
            }
            Body::AppendJournal(mut body) => {
                self.seal_commit(context, &key, &mut body.changes.commit)
                    .await?;
                seal_submits(&key, &session_id, &mut body.changes.submit);
                for entry in &mut body.entries {
                    let aad = journal_aad(&session_id, &entry.name);
                    for field in [&mut entry.arguments, &mut entry.result, &mut entry.state] {
                        *field = seal_bytes(&key, &aad, field);
                    }
                }
                Body::AppendJournal(body)
            }
            Body::CutJournal(mut body) => {
                body.state = seal_bytes(&key, &journal_aad(&session_id, &body.name), &body.state);
                Body::CutJournal(body)
            }
            Body::AnswerJob(mut body) => {
                body.value = seal_bytes(&key, &journal_aad(&session_id, &body.name), &body.value);
                Body::AnswerJob(body)
            }
            Body::SuspendWorkflow(mut body) => {
                self.seal_commit(context, &key, &mut body.end.commit)
                    .await?;
                Body::SuspendWorkflow(body)
            }
            Body::WaitJob(mut body) => {
                self.seal_commit(context, &key, &mut body.end.commit)
                    .await?;
                Body::WaitJob(body)
            }
            Body::ImportPart(mut body) => {
                seal_imported(&key, &session_id, &mut body.variables, &mut body.programs);
                Body::ImportPart(body)
            }
            Body::RegisterVariable(mut body) => {
                let aad = variable_aad(&session_id, &body.name);
                body.value = seal_value(&key, &aad, &body.value);
                Body::RegisterVariable(body)
            }
            Body::SetVariables(mut body) => {
                let is_only_update = body.updates.len() == 1;
                for update in &mut body.updates {
                    let row = self
                        .state
                        .rows()
                        .variable(&session_id, &update.identifier)?;
                    seal_update(&key, &session_id, row, update, is_only_update)?;
                }
                Body::SetVariables(body)
            }
            Body::RollbackVariable(mut body) => {
                let row = self.state.rows().variable(&session_id, &body.id)?;
                let row = row.ok_or_else(|| Rejection::no_variable(&body.id))?;
                let aad = variable_aad(&session_id, &row.name);
                body.value = seal_value(&key, &aad, &body.value);
                Body::RollbackVariable(body)
            }
            Body::Commit(mut body) => {
                self.seal_commit(context, &key, &mut body).await?;
                Body::Commit(body)
            }
            Body::PutProgram(mut body) => {
                let aad = program_aad(&session_id, &body.program_id);
                body.value = seal_value(&key, &aad, &body.value);
                Body::PutProgram(body)
            }
            Body::StartCall(mut body) => {
                body.arguments = seal_bytes(&key, &body.call_id, &body.arguments);
                body.arguments_digest = key.digest(&body.arguments_digest);
                Body::StartCall(body)
            }
            Body::EndCall(mut body) => {
                seal_completion(&key, &mut body);
                Body::EndCall(body)
            }
            Body::PutChunks(mut body) => {
                for chunk in &mut body.chunks {
                    *chunk = seal_bytes(&key, &body.call_id, chunk);
                }
                Body::PutChunks(body)
            }
            Body::PutStep(mut body) => {
                seal_step(&key, &mut body);
                Body::PutStep(body)
            }
            Body::PutSignalStep(mut body) => {
                seal_step(&key, &mut body.step);
                Body::PutSignalStep(body)
            }
            _ => {
                return Err(Failure::Refused(
                    "this request is not supported in sealed sessions; hint: use a session without a subject".into(),
                ));
            }
        })
    }

    /// Decrypts a rollback's value so that it can be validated. Other commands are returned unchanged.
    pub(crate) async fn decrypt_rollback(
        &self,
        context: &RequestContext,
        body: Body,
    ) -> Result<Body, Failure> {
        let Body::RollbackVariable(mut body) = body else {
            return Ok(body);
        };
        if self.session_key(context, &body.session_id).await?.is_none() {
            return Err(Rejection::no_session(&body.session_id).into());
        }
        let row = self.state.rows().variable(&body.session_id, &body.id)?;
        let row = row.ok_or_else(|| Rejection::no_variable(&body.id))?;
        let aad = variable_aad(&body.session_id, &row.name);
        body.value = self.decryptor().open(&aad, &body.value)?.into_owned();
        Ok(Body::RollbackVariable(body))
    }

    /// Decrypts call data that [`Self::seal_command`] encrypted. Unencrypted bytes are returned unchanged.
    pub(crate) async fn decrypt_call_data(
        &self,
        context: &RequestContext,
        session_id: &str,
        call_id: &str,
        bytes: Vec<u8>,
    ) -> Result<Vec<u8>, Failure> {
        let Some(sealed) = bytes.strip_prefix(SEALED_BYTES_PREFIX) else {
            return Ok(bytes);
        };
        let Some(key) = self.session_key(context, session_id).await? else {
            return Err(Failure::Refused(
                "the result of the call is sealed, and its session has ended; hint: call the tool again with a different idempotency key".into(),
            ));
        };
        key.open(call_id.as_bytes(), sealed).map_err(damaged)
    }

    /// Returns a digest in the form that the log stores, which is keyed if the session is sealed.
    pub(crate) async fn digest_as_logged(
        &self,
        context: &RequestContext,
        session_id: &str,
        digest: Vec<u8>,
    ) -> Result<Vec<u8>, Failure> {
        Ok(match self.session_key(context, session_id).await? {
            Some(key) => key.digest(&digest),
            None => digest,
        })
    }

    /// Returns an existing subject's key, fetching it from another node if necessary.
    pub(crate) async fn key_of_subject(&self, subject: &str) -> Result<Arc<Key>, Failure> {
        let row = self.state.rows().subject(subject)?.ok_or_else(|| {
            Rejection::refused(format!(
                "subject {subject} has no key; hint: create its session again"
            ))
        })?;
        if row.erased_ms != 0 {
            return Err(Rejection::refused(format!(
                "the values of subject {subject} were erased; hint: begin a session of another subject"
            ))
            .into());
        }
        let id: KeyId = row.key_id.parse().map_err(invalid_data)?;
        if self.keys.get(&id).is_none() {
            self.fetch_keys(vec![id.clone()], &mut BTreeSet::new())
                .await?;
        }
        self.keys.get(&id).ok_or_else(|| {
            Failure::Unavailable(format!(
                "no reachable node has the key of subject {subject}; hint: start the other nodes, and retry"
            ))
        })
    }

    /// Fetches keys from other nodes, and returns how many no node could supply. Skips the nodes in `unresponsive`, and
    /// adds any that fail to respond.
    pub(crate) async fn fetch_keys(
        &self,
        mut ids: Vec<KeyId>,
        unresponsive: &mut BTreeSet<u64>,
    ) -> Result<usize, Failure> {
        for member in self.completeness.other_members() {
            if ids.is_empty() || unresponsive.contains(&member) {
                continue;
            }
            let Ok(fetched_keys) = self.peers.get_keys(member, &ids).await else {
                unresponsive.insert(member);
                continue;
            };
            let fetched_keys = fetched_keys
                .iter()
                .filter_map(|bytes| Key::from_bytes(bytes));
            let fetched_keys: Vec<_> = fetched_keys.filter(|key| ids.contains(key.id())).collect();
            ids.retain(|id| fetched_keys.iter().all(|key| key.id() != id));
            let keys = self.keys.clone();
            let store_result = tasks::spawn_blocking(move || keys.put_all(fetched_keys)).await;
            store_result.map_err(io::Error::other)??;
        }
        Ok(ids.len())
    }
}

/// Encrypts one update in a batch. If its value is invalid and it is the batch's only update, returns that error. In a
/// larger batch, the error goes into the log, so one that might quote the value is replaced with
/// [`Rejection::unquoted_invalid_value`].
fn seal_update(
    key: &Key,
    session_id: &str,
    row: Option<Arc<VariableRow>>,
    update: &mut SetVariable,
    is_only_update: bool,
) -> Result<(), Failure> {
    match (row, &update.value) {
        (Some(row), Ok(value)) => {
            update.value = Ok(seal_value(key, &variable_aad(session_id, &row.name), value));
        }
        (Some(_), Err(rejection)) if is_only_update => return Err(rejection.clone().into()),
        (Some(_), Err(rejection)) if is_safe_to_log(rejection) => {}
        // If the variable does not exist, the state machine reports that instead.
        _ => update.value = Err(Rejection::unquoted_invalid_value()),
    }
    Ok(())
}

/// Whether a rejection is safe to log, because it is only about permissions or a value's size.
fn is_safe_to_log(rejection: &Rejection) -> bool {
    rejection.kind == RejectionKind::Denied || rejection.is_value_too_large()
}

fn seal_submits(key: &Key, session_id: &str, jobs: &mut [SubmitJob]) {
    // A resubmitted job's arguments and digest come from the log, so they are already sealed.
    for job in jobs
        .iter_mut()
        .filter(|job| !matches!(job.replace, Replace::EndedAt(_)))
    {
        let aad = arguments_aad(session_id, &job.name);
        job.arguments = seal_bytes(key, &aad, &job.arguments);
        job.digest = key.digest(&job.digest);
    }
}

fn seal_completion(key: &Key, end: &mut EndCall) {
    end.result = seal_bytes(key, &end.call_id, &end.result);
    end.result_digest = key.digest(&end.result_digest);
}

/// The associated data for a job's arguments. It can't collide with a call id.
pub(crate) fn arguments_aad(session_id: &str, name: &str) -> String {
    format!("{name}@{session_id}")
}

/// The associated data for a step's result. It can't collide with a job id, because job names don't contain `@`.
pub(crate) fn step_aad(session_id: &str, digest: &[u8]) -> String {
    format!("@{}@{session_id}", blake3::hash(digest).to_hex())
}

fn seal_step(key: &Key, step: &mut snakepit_machine::PutStep) {
    step.digest = key.digest(&step.digest);
    let aad = step_aad(&step.session_id, &step.digest);
    step.result = seal_bytes(key, &aad, &step.result);
}

/// The associated data for the journal entries and answers of a workflow.
pub(crate) fn journal_aad(session_id: &str, name: &str) -> String {
    format!("@journal@{name}@{session_id}")
}

/// Encrypts bytes, bound to `aad`: a call id, an [`arguments_aad`], a [`step_aad`] or a [`journal_aad`].
fn seal_bytes(key: &Key, aad: &str, bytes: &[u8]) -> Vec<u8> {
    if bytes.is_empty() {
        return Vec::new();
    }
    [SEALED_BYTES_PREFIX, &key.seal(aad.as_bytes(), bytes)].concat()
}

/// Decrypts the output of [`seal_bytes`]. Unencrypted bytes are returned unchanged.
pub(crate) fn decrypt_bytes<'a>(
    key: Option<&Key>,
    aad: &str,
    bytes: &'a [u8],
) -> Result<Cow<'a, [u8]>, Failure> {
    match (bytes.strip_prefix(SEALED_BYTES_PREFIX), key) {
        (None, _) => Ok(bytes.into()),
        (Some(sealed), Some(key)) => Ok(key.open(aad.as_bytes(), sealed).map_err(damaged)?.into()),
        (Some(_), None) => Err(Rejection::refused(
            "the values of the job are sealed, and its session has ended; hint: read them before the session ends",
        )
        .into()),
    }
}
