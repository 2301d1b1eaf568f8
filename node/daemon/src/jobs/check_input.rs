//! Loads what a job's next attempt would get, for the worker that checks a release. Nobody else may see these values.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use snakepit_client::JobId;
use snakepit_machine::stored::JobStepStored;
use snakepit_machine::{JobRow, JobRows as _, OPEN_EPOCH, Payload, VERSIONS};
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::session::{LoadJournalResponse, PutStepRequest, Submit};
use snakepit_proto::worker::{Call, JobAttempt, OpenJob};

use super::foreign_values::split_step;
use super::{Jobs, Parameters, has_earlier_arguments};
use crate::failure::{Failure, invalid_data};
use crate::replica::events::event_at;
use crate::replica::sealing::{decrypt_bytes, step_aad};

/// An open job, decrypted.
pub(crate) struct CheckInput {
    row: Arc<JobRow>,
    /// The call, without its arguments.
    call: Call,
    arguments: Submit,
    journal: LoadJournalResponse,
    steps: BTreeSet<String>,
    /// See [`OpenJob::results`].
    results: Vec<Bytes>,
}

impl Jobs {
    /// Returns `None` if the job has ended, or is running and has stored nothing. Leaves out the steps that `release`
    /// itself has stored.
    pub(crate) async fn load_for_check(
        &self,
        id: JobId,
        release: String,
    ) -> Result<Option<CheckInput>, Failure> {
        let mut budget = self.replica.settings.limits.message_bytes_max / 2;
        let read = self.replica.read_view(move |state, rows| {
            let Some(row) = rows.open_job(&id.session, &id.name)? else {
                return Ok(None);
            };
            let Payload::JobSubmitted(submitted) = event_at(state, row.submitted)?.payload else {
                return Err(
                    invalid_data(format!("event {} has submitted no job", row.submitted)).into(),
                );
            };
            let (mut steps, mut results) = (BTreeSet::new(), Vec::new());
            let stored = rows.job_steps(&id.session, OPEN_EPOCH, &id.name)?;
            for position in stored.unwrap_or_default().values() {
                let event = event_at(state, *position)?;
                if let Payload::JobStepStored(step) = event.payload
                    && event.cause.code != release
                {
                    steps.insert(step.step.clone());
                    if let Some(rest) = budget.checked_sub(step.encoded_len()) {
                        budget = rest;
                        results.push(step);
                    }
                }
            }
            Ok(Some((row, submitted, steps, results)))
        });
        let Some((row, submitted, steps, results)) = read.await? else {
            return Ok(None);
        };
        let journal = self.journal_for_check(&row).await?;
        let has_journal = !journal.entries.is_empty();
        if row.attempt_id().is_some() && row.cron.is_empty() && !has_journal && steps.is_empty() {
            return Ok(None);
        }
        let request = self
            .job_request(&row.session_id, &row.name, &submitted)
            .await?;
        let results = self.results_for_check(&row, results).await?;
        let job = JobAttempt {
            id: row.id(),
            attempt: row.attempts + 1,
            due_ms: row.due_ms,
            idempotency_key: row.idempotency_key(),
            node_version: *VERSIONS.end(),
            cluster_version: self.replica.machine_version(),
            now_ms: journal.now_ms,
            has_journal,
            safe_defaults: self.has_safe_defaults(&row, &submitted)?,
            earlier_arguments: has_earlier_arguments(&row, &submitted),
            ..JobAttempt::default()
        };
        let call = Call {
            atomic: !row.without_session,
            session_id: request.session_id,
            tool: request.tool_name,
            metadata: request.metadata,
            nested_arrays: request.nested_arrays,
            principal: row.principal.name.clone(),
            may_submit: true,
            job: Some(job),
            ..Call::default()
        };
        let arguments = Submit {
            parameters: request.parameters,
            binary_parameters: request.binary_parameters,
            parameters_if_declared: request.parameters_if_declared,
            ..Submit::default()
        };
        Ok(Some(CheckInput {
            row,
            call,
            arguments,
            journal,
            steps,
            results,
        }))
    }

    async fn results_for_check(
        &self,
        row: &JobRow,
        steps: Vec<JobStepStored>,
    ) -> Result<Vec<Bytes>, Failure> {
        let context = self.replica.internal_context(&row.principal)?;
        let key = self.replica.session_key(&context, &row.session_id).await?;
        let mut encoded = Vec::new();
        for step in steps {
            let aad = step_aad(&row.session_id, &step.digest);
            let bytes = decrypt_bytes(key.as_deref(), &aad, &step.result)?;
            let result = match split_step(&bytes)?.1 {
                None => {
                    self.open_foreign_step(&row.session_id, &row.name, &bytes)
                        .await?
                }
                result => result,
            };
            // After an erasure, no release can load the result.
            if result.is_some() {
                let request = PutStepRequest {
                    result,
                    step: step.step,
                    ..PutStepRequest::default()
                };
                encoded.push(request.encode_to_vec().into());
            }
        }
        Ok(encoded)
    }

    /// The first page of the journal, under the read rules that apply to the job itself.
    async fn journal_for_check(&self, row: &Arc<JobRow>) -> Result<LoadJournalResponse, Failure> {
        let mut context = self.replica.internal_context(&row.principal)?;
        Arc::make_mut(&mut context.origin)
            .tool
            .clone_from(&row.tool);
        let (mut journal, entries) = self.read_journal(&context, row.clone(), 0, 0).await?;
        for entry in entries {
            journal
                .entries
                .push(self.encode_entry(&context, &row.session_id, entry)?);
        }
        Ok(journal)
    }
}

impl CheckInput {
    /// Whether the whole journal fits into one message.
    pub(crate) fn is_complete(&self) -> bool {
        !self.journal.more
    }

    pub(crate) fn row(&self) -> &JobRow {
        &self.row
    }

    pub(crate) fn is_cron(&self) -> bool {
        !self.row.cron.is_empty()
    }

    pub(crate) fn has_journal(&self) -> bool {
        !self.journal.entries.is_empty()
    }

    /// Why the names of the arguments don't fit a tool. A journal may have replaced them, so then only a replay can tell.
    pub(crate) fn find_mismatch(&self, tool: &ToolSpec) -> Option<String> {
        if self.has_journal() {
            return None;
        }
        let parameters = Parameters::from_spec(tool)?;
        Some(
            parameters
                .find_mismatch(&self.arguments, !self.row.without_session)?
                .0,
        )
    }

    pub(crate) fn into_message(self, tool: &ToolSpec) -> OpenJob {
        let mut parameters = self.arguments.parameters_if_declared;
        parameters.retain(|name, _| tool.parameters.iter().any(|it| it.name == *name));
        parameters.extend(self.arguments.parameters);
        OpenJob {
            call: Some(Call {
                parameters,
                binary_parameters: self.arguments.binary_parameters,
                ..self.call
            }),
            journal: self.journal.encode_to_vec().into(),
            steps: self.steps.into_iter().collect(),
            results: self.results,
        }
    }
}
