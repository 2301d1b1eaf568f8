//! Calls of durable tools. The node submits a job, and waits for its end.

use std::sync::Arc;

use prost::Message as _;
use snakepit_json::canonical;
use snakepit_machine::{JobRow, JobRows as _, Rejection, RejectionKind};
use snakepit_pool::{Journal, ToolCall};
use snakepit_proto::bridge::ExecuteToolResponse;
use snakepit_proto::session::Submit;
use snakepit_raft::Consistency;

use crate::calls::idempotency::{Idempotency, key_reused};
use crate::dispatch::CallJournal;
use crate::dispatch::journal::start_id;
use crate::failure::{Failure, invalid_data};
use crate::jobs::{Jobs, lasting_hash, submit_of};
use crate::replica::versions::event_at;
use crate::replica::{JOBS_PREFIX, Replica, RequestContext, stores_value_digests};
use crate::telemetry::correlation::METADATA_KEY as CORRELATION_ID;
use crate::telemetry::trace::{TRACEPARENT, TRACESTATE};
use crate::tools::{Catalog, JobTools};

/// Runs the calls of durable tools as jobs.
pub(crate) struct DurableCalls {
    pub replica: Arc<Replica>,
    pub jobs: Arc<Jobs>,
    pub journal: Arc<CallJournal>,
    pub catalog: Arc<Catalog>,
    pub job_tools: Arc<JobTools>,
    pub idempotency: Arc<Idempotency>,
}

/// The job of a call.
pub(crate) struct SubmittedCall {
    pub session_id: String,
    pub name: String,
    /// The log index of the submit.
    pub index: u64,
    /// Whether an earlier call may have submitted it.
    may_exist: bool,
}

impl DurableCalls {
    /// Whether a call is a job. An idempotency key stays with its first call, even if the tool has become durable since, or
    /// is no longer durable.
    pub(crate) async fn is_job(&self, call: &ToolCall, is_durable: bool) -> Result<bool, Failure> {
        if call.idempotency_key.is_empty() {
            return Ok(is_durable);
        }
        // This has no barrier, which would slow down all calls with a key. New code takes longer to arrive than a row.
        if self.has_job(call, call.session_id(), &name_for_key(call))? {
            return Ok(true);
        }
        Ok(is_durable && !Box::pin(self.journal.has_started(call)).await?)
    }

    /// Whether this node knows a job of the caller with this name.
    fn has_job(&self, call: &ToolCall, session_id: &str, name: &str) -> Result<bool, Failure> {
        let rows = self.replica.state.rows();
        if !session_id.is_empty() {
            return Ok(rows.job(session_id, name)?.is_some());
        }
        // These sessions can keep the jobs of this principal.
        let user = call.principal.name.split('/').next().unwrap_or_default();
        let is_own = |job: &JobRow| {
            // Somebody else may have retried it.
            job.principal == call.principal
                || (call.principal.verified && job.user != user && job.submitter() == user)
        };
        for keeper in ["local", if user == "local" { "local_" } else { user }] {
            let job = rows.job(&format!("{JOBS_PREFIX}{keeper}"), name)?;
            if job.is_some_and(|job| job.without_session && is_own(&job)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Runs a call as a job. If the caller goes away or its time ends, the job continues.
    pub(crate) async fn call_durable(
        &self,
        mut call: ToolCall,
        context: &mut RequestContext,
    ) -> Result<ExecuteToolResponse, Failure> {
        context.check_may_wait()?;
        let _permit = self.replica.watch_permit(context)?;
        let SubmittedCall {
            session_id,
            name,
            may_exist,
            ..
        } = self.submit_call(&mut call, context).await?;
        let request_id = start_id(&call.call_id);
        // Waiting calls must not use up the permits of the requests that would let their jobs end.
        context.permit = None;
        let response = self
            .jobs
            .job_response(context, &session_id, &name, call.deadline);
        let mut response = response.await?;
        if may_exist {
            let is_own = self.replica.read_blocking(move |state| {
                let job = state.rows().job(&session_id, &name).map_err(invalid_data)?;
                let submit = job.map(|job| event_at(state, job.submitted)).transpose()?;
                Ok(submit.is_none_or(|event| event.cause.request_id == request_id))
            });
            // The tool has run, so its caller must get the response in any case.
            response.recorded = matches!(is_own.await, Ok(false));
        }
        Ok(response)
    }

    /// Submits the job of a call, unless it exists. This takes the request out of the call.
    pub(crate) async fn submit_call(
        &self,
        call: &mut ToolCall,
        context: &mut RequestContext,
    ) -> Result<SubmittedCall, Failure> {
        let session_id = call.session_id().to_owned();
        let mut submit = submit_of(std::mem::take(&mut call.request), "");
        submit.pool.clone_from(&call.pool);
        let lasting_name = self.lasting_name(call, &session_id, &submit, context);
        let lasting_name = lasting_name.await?;
        let may_exist = lasting_name.is_some();
        let name = lasting_name.unwrap_or_else(|| uuid::Uuid::now_v7().simple().to_string());
        if context.resumes_job {
            // Without a job, the first attempt may have run as a plain call, so nothing may start.
            let group = &self.replica.group;
            group
                .barrier(Consistency::Linearizable, context.deadline)
                .await?;
            if !self.has_job(call, &session_id, &name)? {
                return Err(Rejection::no_job(&session_id, &name).into());
            }
        }
        submit.name.clone_from(&name);
        // A caller may give its id to several calls, so only the name of the job tells which of them are the same.
        Arc::make_mut(&mut context.origin).request_id = start_id(&call.call_id);
        // Wrong arguments fail in the tool, as in any other call.
        let submits = self
            .job_tools
            .mark_unchecked(vec![submit], !session_id.is_empty());
        let submits = submits.await?;
        let submitted = self.jobs.submit_jobs(context, &session_id, submits).await;
        let (index, session_id) = match submitted {
            Err(Failure::Rejected(rejection))
                if rejection.kind == RejectionKind::AlreadyExists
                    && !call.idempotency_key.is_empty() =>
            {
                return Err(key_reused());
            }
            submitted => submitted?,
        };
        Ok(SubmittedCall {
            session_id,
            name,
            index,
            may_exist,
        })
    }

    /// The name that a call gets again if it is repeated. `None` if nothing identifies the call.
    async fn lasting_name(
        &self,
        call: &ToolCall,
        session_id: &str,
        submit: &Submit,
        context: &RequestContext,
    ) -> Result<Option<String>, Failure> {
        if !call.idempotency_key.is_empty() {
            return Ok(Some(name_for_key(call)));
        }
        if call.request_id.is_empty() {
            return Ok(None);
        }
        let mut same = submit.clone();
        let ids = [CORRELATION_ID, TRACEPARENT, TRACESTATE];
        same.metadata.retain(|key, _| !ids.contains(&key.as_str()));
        let name_of = async |submit: &Submit| {
            let digest = blake3::hash(&submit.encode_to_vec()).as_bytes().to_vec();
            // Names are never sealed, and must not let others test guesses about arguments.
            let sealer = self.replica.sealer();
            let digest = sealer.logged_digest(context, session_id, digest);
            let (principal, id) = (&call.principal.name, &call.request_id);
            let digest = digest.await?;
            let parts: [&[u8]; 4] = [b"request", principal.as_bytes(), id.as_bytes(), &digest];
            Ok::<_, Failure>(lasting_hash(&parts))
        };
        let by_text = name_of(&same).await?;
        if self.has_job(call, session_id, &by_text)?
            || !stores_value_digests(&self.replica, context).await
        {
            return Ok(Some(by_text));
        }
        canonical::rewrite(same.parameters.values_mut());
        canonical::rewrite(same.parameters_if_declared.values_mut());
        let by_value = name_of(&same).await?;
        // The call may have been accepted without a barrier.
        if by_value != by_text && call.read_index == 0 && !session_id.is_empty() {
            self.replica.barrier(context).await?;
            if self.has_job(call, session_id, &by_text)? {
                return Ok(Some(by_text));
            }
        }
        Ok(Some(by_value))
    }

    /// Runs a call with an idempotency key whose tool may be durable. It does not wait for the tool first, because the log
    /// may have its response. If the key is free and the tool is durable, its pool refuses the call, and it becomes a job.
    pub(crate) async fn run_once_or_submit(
        &self,
        call: ToolCall,
        journal: Journal,
        context: &mut RequestContext,
    ) -> Result<ExecuteToolResponse, Failure> {
        match self
            .idempotency
            .run_once(call.clone(), journal, context)
            .await
        {
            Err(failure)
                if !failure.maybe_done() && self.catalog.treatment_of(&call).1 == Some(true) =>
            {
                match self.journal.has_started(&call).await? {
                    true => Err(failure),
                    false => self.call_durable(call, context).await,
                }
            }
            result => result,
        }
    }

    /// Whether the runs of a tool wait for their turn: it is serial, or has a rate limit. `None` if the tool is not known.
    pub(crate) fn is_serial(&self, call: &ToolCall) -> Option<bool> {
        let (tools, tool) = (&self.job_tools, call.tool());
        Some(tools.is_marked_serial(tool, &call.pool)? || tools.rate(tool, &call.pool).is_some())
    }

    /// Refuses a stream that is a job for a caller that cannot follow jobs. It would not notice a restart.
    pub(crate) fn check_may_stream(&self, call: &ToolCall) -> Result<(), Failure> {
        if self.is_serial(call) != Some(true) {
            return Ok(());
        }
        Err(Failure::Refused(format!(
            "tool {} is serial or has a rate limit, so its stream is a job, which this client cannot follow; hint: upgrade the client, set with_job over gRPC, or call the tool without streaming",
            call.tool()
        )))
    }
}

/// The name of the job for an idempotency key. The calls of different principals never share one.
fn name_for_key(call: &ToolCall) -> String {
    let (principal, key) = (&call.principal.name, &call.idempotency_key);
    lasting_hash(&[b"key", principal.as_bytes(), key.as_bytes()])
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
            name_for_key(&call)
        };
        let bytes = b"\x03\0\0\0\0\0\0\0key\x03\0\0\0\0\0\0\0ann\x01\0\0\0\0\0\0\0k";
        assert_eq!(name("ann", "k"), blake3::hash(bytes).to_hex()[..32]);
        assert_ne!(name("ann", "k"), name("bob", "k"));
        assert_ne!(name("an", "nk"), name("ann", "k"));
    }
}
