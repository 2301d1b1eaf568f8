//! Runs a call as a job: submits it, and waits for its result.
//!
//! The job's name is derived from the call's idempotency key, or else from its request id and arguments. A retry
//! therefore finds the existing job instead of submitting a second one. These names are stored, so their derivation
//! must never change.

use std::sync::Arc;

use prost::Message as _;
use snakepit_client::JobId;
use snakepit_client::idempotency::{job_name, stable_hash};
use snakepit_json::canonical;
use snakepit_machine::{
    JOBS_PREFIX, JobRow, JobRows as _, Rejection, RejectionKind, SAFE_DEFAULTS_SINCE,
};
use snakepit_pool::ToolCall;
use snakepit_proto::bridge::ExecuteToolResponse;
use snakepit_proto::session::Submit;

use super::Router;
use super::idempotency::key_reused_error;
use crate::dispatch::journal::start_request_id;
use crate::failure::Failure;
use crate::jobs::{STREAMED_KEY, call_to_submit};
use crate::replica::events::event_at;
use crate::request::{RequestContext, stored_or_current};
use crate::telemetry::correlation::METADATA_KEY as CORRELATION_ID;
use crate::telemetry::trace::{TRACEPARENT, TRACESTATE};

/// Longer keys of metadata that begin with this describe the types of the arguments. Clients of 0.10.0 send none.
const DESCRIPTIONS: &str = "dtypes:*";

/// The job that runs a call.
pub(super) struct SubmittedJob {
    pub(super) id: JobId,
    /// The log index of the submit.
    pub(super) index: u64,
    /// Whether an earlier attempt of the call may have submitted it.
    may_exist: bool,
}

impl Router {
    /// Whether a call has an idempotency key that already belongs to a job.
    ///
    /// This reads without a barrier, which would slow down every call with a key. A stale read is safe, because the
    /// result only matters after a deploy has changed whether the tool is durable, and new code takes longer to reach
    /// this node than the job's row does.
    pub(super) fn has_job_for_key(&self, call: &ToolCall) -> Result<bool, Failure> {
        Ok(!call.idempotency_key.is_empty()
            && self.has_job(call, call.session_id(), &job_name_for_key(call))?)
    }

    /// Whether this node's rows have a job with this name that belongs to the caller.
    fn has_job(&self, call: &ToolCall, session_id: &str, name: &str) -> Result<bool, Failure> {
        let rows = self.replica.state.rows();
        if !session_id.is_empty() {
            return Ok(rows.job(session_id, name)?.is_some());
        }
        // A job without a session is stored in one of two internal sessions, depending on its submitter.
        let user = call.principal.name.split('/').next().unwrap_or_default();
        let belongs_to_caller = |job: &JobRow| {
            // Someone else may have retried the job, which changes its principal.
            job.principal == call.principal
                || (call.principal.verified && job.user != user && job.submitter() == user)
        };
        for owner in ["local", if user == "local" { "local_" } else { user }] {
            let job = rows.job(&format!("{JOBS_PREFIX}{owner}"), name)?;
            if job.is_some_and(|job| job.without_session && belongs_to_caller(&job)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Submits a call as a job, and waits for its result. The job continues if the caller disconnects or times out.
    pub(super) async fn call_as_job(
        &self,
        mut call: ToolCall,
        context: &mut RequestContext,
    ) -> Result<ExecuteToolResponse, Failure> {
        context.check_may_wait()?;
        let _permit = self.replica.watch_permit(context)?;
        let job = self.submit_call(&mut call, context).await?;
        let request_id = start_request_id(&call.call_id);
        // Release the request's permit, or waiting calls could starve the requests that their jobs need in order to
        // finish.
        context.permit = None;
        let response = self
            .jobs
            .job_response(context, &job.id, job.index, call.deadline);
        let mut response = response.await?;
        if job.may_exist {
            let submitted_by_this_call = self.replica.read_blocking(move |state| {
                let job = state.rows().job(&job.id.session, &job.id.name)?;
                let submit = job.map(|job| event_at(state, job.submitted)).transpose()?;
                Ok(submit.is_none_or(|event| event.cause.request_id == request_id))
            });
            // The tool has run, so return its response even if this lookup failed.
            response.recorded = matches!(submitted_by_this_call.await, Ok(false));
        }
        Ok(response)
    }

    /// Submits a call's job, unless it already exists. Takes the request out of `call`.
    pub(super) async fn submit_call(
        &self,
        call: &mut ToolCall,
        context: &mut RequestContext,
    ) -> Result<SubmittedJob, Failure> {
        let session_id = call.session_id().to_owned();
        let mut submit = call_to_submit(std::mem::take(&mut call.request), "");
        submit.pool.clone_from(&call.pool);
        let stable_job_name = self.stable_job_name(call, &session_id, &submit, context);
        let stable_job_name = stable_job_name.await?;
        let may_exist = stable_job_name.is_some();
        let name = stable_job_name.unwrap_or_else(|| uuid::Uuid::now_v7().simple().to_string());
        if context.resumes_job {
            // If there is no job, the first attempt may have run as a direct call, so it isn't safe to start one.
            self.replica.catch_up_for(context).await?;
            if !self.has_job(call, &session_id, &name)? {
                return Err(Rejection::no_job(&session_id, &name).into());
            }
        }
        submit.name.clone_from(&name);
        // A client may reuse its request id for different calls, so deduplicate by the job's name alone.
        Arc::make_mut(&mut context.origin).request_id = start_request_id(&call.call_id);
        let has_session = !session_id.is_empty();
        // Don't validate the arguments: bad ones fail in the tool, as in a direct call.
        let submits = self
            .catalog
            .resolve_serial_flags_unvalidated(vec![submit], has_session, &context.origin.worker)
            .await?;
        // The caller goes on to wait for the job, so the leader must not delay this commit.
        let _demand = self.replica.group.applied_index().follow();
        let submit_result = self.jobs.submit_jobs(context, &session_id, submits).await;
        let (index, session_id) = match submit_result {
            Err(Failure::Rejected(rejection))
                if rejection.kind == RejectionKind::AlreadyExists
                    && !call.idempotency_key.is_empty() =>
            {
                return Err(key_reused_error());
            }
            submit_result => submit_result?,
        };
        Ok(SubmittedJob {
            id: JobId::new(name, session_id),
            index,
            may_exist,
        })
    }

    /// A job name that is the same for every retry of a call. `None` if the call has neither a key nor a request id.
    async fn stable_job_name(
        &self,
        call: &ToolCall,
        session_id: &str,
        submit: &Submit,
        context: &RequestContext,
    ) -> Result<Option<String>, Failure> {
        if !call.idempotency_key.is_empty() {
            return Ok(Some(job_name_for_key(call)));
        }
        if call.request_id.is_empty() {
            return Ok(None);
        }
        let mut normalized = submit.clone();
        let ids = [CORRELATION_ID, TRACEPARENT, TRACESTATE, STREAMED_KEY];
        normalized
            .metadata
            .retain(|key, _| !ids.contains(&key.as_str()));
        let job_name_for = async |submit: &Submit| {
            let digest = blake3::hash(&submit.encode_to_vec()).as_bytes().to_vec();
            // Job names are never encrypted, so they must not let others test guesses about sealed arguments.
            let digest = self.replica.digest_as_logged(context, session_id, digest);
            let (principal, id) = (&call.principal.name, &call.request_id);
            let digest = digest.await?;
            let parts: [&[u8]; 4] = [b"request", principal.as_bytes(), id.as_bytes(), &digest];
            Ok::<_, Failure>(stable_hash(&parts))
        };
        let all_metadata = normalized.metadata.clone();
        // Nodes of 0.10.0 digest all metadata, and a retry may reach one of them.
        if self.replica.machine_version() >= SAFE_DEFAULTS_SINCE {
            let is_description = |key: &str| key.starts_with(DESCRIPTIONS) && key != DESCRIPTIONS;
            normalized.metadata.retain(|key, _| !is_description(key));
        }
        let mut former_names = vec![job_name_for(&normalized).await?];
        canonical::rewrite(normalized.parameters.values_mut());
        canonical::rewrite(normalized.parameters_if_declared.values_mut());
        let name = job_name_for(&normalized).await?;
        if normalized.metadata != all_metadata {
            normalized.metadata = all_metadata;
            former_names.push(job_name_for(&normalized).await?);
        }
        let exists = |name: String| async move {
            // If the call was accepted without a barrier, this node may not have an earlier attempt's job yet.
            if call.read_index == 0 && !session_id.is_empty() {
                self.replica.barrier(context).await?;
            }
            self.has_job(call, session_id, &name)
        };
        Ok(Some(stored_or_current(name, former_names, exists).await?))
    }
}

/// The job name for an idempotency key. Different principals never share one.
fn job_name_for_key(call: &ToolCall) -> String {
    job_name(&call.idempotency_key, &call.principal.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_one_name_for_each_principal() {
        let name = |principal: &str, key: &str| {
            let mut call = ToolCall {
                idempotency_key: key.into(),
                ..ToolCall::default()
            };
            call.principal.name = principal.into();
            job_name_for_key(&call)
        };
        let bytes = b"\x03\0\0\0\0\0\0\0key\x03\0\0\0\0\0\0\0ann\x01\0\0\0\0\0\0\0k";
        assert_eq!(name("ann", "k"), blake3::hash(bytes).to_hex()[..32]);
        assert_ne!(name("ann", "k"), name("bob", "k"));
        assert_ne!(name("an", "nk"), name("ann", "k"));
    }
}
