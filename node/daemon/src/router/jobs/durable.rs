//! Calls of durable tools. The node submits a job, and waits for its end.

use std::sync::Arc;

use snakepit_machine::{JobRows as _, RejectionKind};
use snakepit_pool::{Journal, ToolCall};
use snakepit_proto::bridge::ExecuteToolResponse;

use crate::failure::{Failure, invalid_data};
use crate::replica::history::event_at;
use crate::replica::{RequestContext, submit_of};
use crate::router::Router;
use crate::router::idempotency::key_reused;
use crate::router::journal::start_id;

impl Router {
    /// Runs a call as a job. If the caller goes away or its time ends, the job continues.
    pub(in crate::router) async fn call_durable(
        &self,
        call: ToolCall,
        context: &RequestContext,
    ) -> Result<ExecuteToolResponse, Failure> {
        context.check_may_wait()?;
        if !call.idempotency_key.is_empty() {
            return self.call_durable_once(call, context).await;
        }
        let deadline = call.deadline;
        let (session_id, name) = self.submit_call(call, context).await?;
        self.replica
            .job_response(context, &session_id, &name, deadline)
            .await
    }

    /// Like [`Self::call_durable`], with the answers that other tools give to a repeated idempotency key.
    async fn call_durable_once(
        &self,
        call: ToolCall,
        context: &RequestContext,
    ) -> Result<ExecuteToolResponse, Failure> {
        // By this id, the log shows which of the calls with the key has submitted the job.
        let (request_id, deadline) = (start_id(&call.call_id), call.deadline);
        let mut own = self.replica.internal_context(&call.principal)?;
        request_id.clone_into(&mut Arc::make_mut(&mut own.origin).request_id);
        (own.deadline, own.trace) = (context.deadline, context.trace.clone());
        let (session_id, name) = match self.submit_call(call, &own).await {
            Err(Failure::Rejected(rejection)) if rejection.kind == RejectionKind::AlreadyExists => {
                return Err(key_reused());
            }
            submitted => submitted?,
        };
        let response = self
            .replica
            .job_response(context, &session_id, &name, deadline);
        let mut response = response.await?;
        let is_own = self.replica.read_blocking(move |state| {
            let job = state.rows().job(&session_id, &name).map_err(invalid_data)?;
            let submit = job.map(|job| event_at(state, job.submitted)).transpose()?;
            Ok(submit.is_none_or(|event| event.cause.request_id == request_id))
        });
        // The tool has run, so its caller must get the response in any case.
        response.recorded = matches!(is_own.await, Ok(false));
        Ok(response)
    }

    /// Returns the session and the name of the job.
    async fn submit_call(
        &self,
        call: ToolCall,
        context: &RequestContext,
    ) -> Result<(String, String), Failure> {
        let (name, session_id) = (job_name(&call), call.session_id().to_owned());
        let mut submit = submit_of(call.request, name.clone());
        submit.pool = call.pool;
        let submits = self
            .mark_submits(vec![submit], !session_id.is_empty())
            .await?;
        let submitted = self.replica.submit_jobs(context, &session_id, submits);
        Ok((submitted.await?.1, name))
    }

    /// Runs a call with an idempotency key whose tool is not known yet. It does not wait for the tool first, because the log
    /// may have its response. If the tool turns out to be durable, its pool refuses the call, and it becomes a job.
    pub(in crate::router) async fn run_once_or_submit(
        self: &Arc<Self>,
        call: ToolCall,
        journal: Journal,
        context: &RequestContext,
    ) -> Result<ExecuteToolResponse, Failure> {
        match self.run_once(call.clone(), journal, context).await {
            Err(failure) if !failure.maybe_done() && self.treatment_of(&call).1 == Some(true) => {
                self.call_durable(call, context).await
            }
            result => result,
        }
    }

    /// Refuses the stream of a serial tool. It could not wait for its turn.
    pub(in crate::router) fn check_may_stream(&self, call: &ToolCall) -> Result<(), Failure> {
        if self.is_marked_serial(call.tool(), &call.pool) != Some(true) {
            return Ok(());
        }
        Err(Failure::Refused(format!(
            "tool {} is serial, so it cannot run as a stream; hint: call it without a stream, or submit it and read its progress",
            call.tool()
        )))
    }
}

/// A repeated call gets the same name, and so the same job. The calls of different principals never do.
fn job_name(call: &ToolCall) -> String {
    let (kind, id) = match (&call.idempotency_key, &call.request_id) {
        (key, _) if !key.is_empty() => ("key", key),
        (_, id) if !id.is_empty() => ("request", id),
        _ => return uuid::Uuid::now_v7().simple().to_string(),
    };
    let principal = &call.principal.name;
    let hash = blake3::hash(format!("{kind} {} {principal}{id}", principal.len()).as_bytes());
    hash.to_hex()[..32].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_repeated_call_gets_the_same_name() {
        let name = |principal: &str, key: &str, request_id: &str| {
            let mut call = ToolCall {
                idempotency_key: key.into(),
                request_id: request_id.into(),
                ..ToolCall::default()
            };
            call.principal.name = principal.into();
            job_name(&call)
        };
        assert_eq!(name("ann", "k", "1"), name("ann", "k", "2"));
        assert_eq!(name("ann", "", "1"), name("ann", "", "1"));
        assert_ne!(name("ann", "", ""), name("ann", "", ""));
        assert_ne!(name("ann", "k", ""), name("bob", "k", ""));
        assert_ne!(name("ann", "k", ""), name("ann", "", "k"));
        assert_ne!(name("an", "nk", ""), name("ann", "k", ""));
    }
}
