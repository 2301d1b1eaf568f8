//! Runs an attempt on the workers of this node. Only the log decides whether a job runs again, so there is no placement,
//! and nothing is retried here.

use std::sync::Arc;
use std::time::Duration;

use snakepit_machine::{JobRow, Payload};
use snakepit_pool::{CallError, JobAttempt, Provider, ToolCall};
use snakepit_proto::bridge::ExecuteToolRequest;
use snakepit_proto::worker;
use snakepit_raft::{Attempt, Stop};
use snakepit_storage::StateStore;

use super::end::{End, loss};
use super::meters::record_wait;
use crate::failure::{Failure, invalid_data};
use crate::replica::history::event_at;
use crate::router::Router;
use crate::router::atomic::CONFLICTS_WITH_VALUES_MAX;
use crate::telemetry::correlation::{self, CorrelationId};
use crate::telemetry::trace::{TRACEPARENT, TRACESTATE};

impl Router {
    /// Runs the tool of an attempt once. Dropping the future cancels it.
    pub(super) async fn run_attempt(&self, attempt: &Attempt) -> Result<End, Stop> {
        let mut call = self
            .call_of(attempt)
            .await
            .map_err(|failure| match failure {
                // The key of its session is erased.
                Failure::Rejected(rejection) => Stop::Failed(rejection.to_string()),
                // No node that responds has this key.
                Failure::Unavailable(reason) => Stop::Blocked(reason),
                failure => Stop::Postponed(failure.to_string()),
            })?;
        // The end needs no arguments, and they may be large.
        let request = std::mem::take(&mut call.request);
        call.request.session_id.clone_from(&request.session_id);
        call.request.tool_name.clone_from(&request.tool_name);
        let whole = ToolCall {
            request,
            ..call.clone()
        };
        match self.run_here(whole).await {
            Ok(response) => Ok(End::of_response(call, response)),
            Err(Failure::Call(error @ CallError::DeadlineExceeded { .. })) => {
                let reason = format!(
                    "the attempt has reached its time limit of {:?}, and may have done a part of its work; hint: raise timeout_s",
                    Duration::from_millis(attempt.rules.timeout_ms)
                );
                Ok(End::of_error(call, error, reason))
            }
            Err(Failure::Call(error @ CallError::TooLarge { .. })) => {
                let reason = error.to_string();
                Ok(End::of_error(call, error, reason))
            }
            Err(failure) if failure.maybe_done() => Err(loss(&failure, attempt)),
            Err(failure) => Err(Stop::Postponed(failure.to_string())),
        }
    }

    async fn call_of(&self, attempt: &Attempt) -> Result<ToolCall, Failure> {
        let (row, pool) = (&attempt.job.row, &attempt.job.pool);
        let mut request = self.request_of(row, attempt.runs == 0).await?;
        let mut optional = std::mem::take(&mut request.parameters_if_declared);
        let read = |provider: Provider<'_>| {
            let parameters = provider.spec.iter().flat_map(|spec| &spec.parameters);
            let names = parameters.map(|parameter| &parameter.name);
            let declared = names.filter(|name| optional.contains_key(*name)).cloned();
            let takes_values = !provider.offer && provider.spec.is_some_and(|spec| spec.atomic);
            (declared.collect::<Vec<_>>(), takes_values)
        };
        let tool = self.pools.providers(&row.tool, pool, read).pop();
        let (declared, takes_values) = tool.unwrap_or_default();
        for (name, value) in declared
            .iter()
            .filter_map(|name| optional.remove_entry(name))
        {
            request.parameters.entry(name).or_insert(value);
        }
        // A wrong id in the metadata must not hold up the job for ever.
        let correlation_id = correlation::of_call(&mut request, &CorrelationId::default());
        let description = worker::JobAttempt {
            id: row.id(),
            attempt: row.attempts,
            due_ms: row.due_ms,
            idempotency_key: row.idempotency_key(),
        };
        let time_limit = Duration::from_millis(attempt.rules.timeout_ms);
        let job = JobAttempt::new(description, time_limit, attempt.rules.repeatable);
        let trace = |key| request.metadata.get(key).cloned().unwrap_or_default();
        let mut call = ToolCall {
            atomic: !request.session_id.is_empty(),
            traceparent: trace(TRACEPARENT),
            tracestate: trace(TRACESTATE),
            request,
            call_id: attempt.call_id.clone(),
            principal: row.principal.clone(),
            correlation_id: correlation_id.unwrap_or_default(),
            origin: self.replica.id(),
            pool: pool.clone(),
            reads: Some(Arc::default()),
            may_submit: true,
            job: Some(Arc::new(job)),
            ..ToolCall::default()
        };
        if call.atomic && takes_values {
            call.read_index = match attempt.runs {
                0 => attempt.index,
                // It must see the change with which it had a conflict.
                1..CONFLICTS_WITH_VALUES_MAX => self.new_read_index(&call).await,
                _ => 0,
            };
        }
        Ok(call)
    }

    /// The arguments of a job, from the event that has submitted it. Before the first run, this also records its wait.
    async fn request_of(
        &self,
        row: &JobRow,
        is_first: bool,
    ) -> Result<ExecuteToolRequest, Failure> {
        let (position, start) = (row.submitted, row.last_event);
        let read = move |state: &StateStore| {
            if is_first && let Payload::JobStarted(started) = event_at(state, start)?.payload {
                record_wait(started.waited_ms);
            }
            event_at(state, position)
        };
        let Payload::JobSubmitted(submitted) = self.replica.read_blocking(read).await?.payload
        else {
            return Err(invalid_data(format!("event {position} has submitted no job")).into());
        };
        self.replica
            .job_request(&row.session_id, &row.name, &submitted)
            .await
    }
}
