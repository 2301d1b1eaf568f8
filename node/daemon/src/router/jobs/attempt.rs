//! Runs an attempt on the workers of this node. Only the log decides whether a job runs again, so there is no placement,
//! and nothing is retried here.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use snakepit_machine::wording::without_hint;
use snakepit_machine::{JobRow, Payload, Postponement};
use snakepit_pool::{CallError, JobAttempt, Load, Provider, ToolCall};
use snakepit_proto::bridge::ExecuteToolRequest;
use snakepit_proto::worker;
use snakepit_raft::{Attempt, Stop};
use snakepit_storage::StateStore;

use super::end::{End, loss};
use super::meters::record_wait;
use crate::failure::{Failure, invalid_data};
use crate::replica::history::{cached_event_at, event_at};
use crate::router::Router;
use crate::router::atomic::CONFLICTS_WITH_VALUES_MAX;
use crate::telemetry::correlation::{self, CorrelationId};
use crate::telemetry::trace::{TRACEPARENT, TRACESTATE};

/// Time between two looks for an idle node, while an attempt waits for a worker.
const MOVE_INTERVAL: Duration = Duration::from_millis(500);
/// After this many returns in a row, a job keeps its place at a busy pool. An idle node may be paused, for example.
const MOVES_MAX: u32 = 3;
/// After this many returns in a row, a job gets long pauses, because each return costs events.
const QUICK_RETURNS_MAX: u32 = 5;
/// A shorter time limit may always pass before the tool begins.
const TINY_LIMIT: Duration = Duration::from_secs(1);
/// After this many returns in a row, such a limit counts although the tool has not begun.
const TINY_RETURNS_MAX: u32 = 2;

impl Router {
    /// Runs the tool of an attempt once. Dropping the future cancels it.
    pub(super) async fn run_attempt(&self, attempt: &Attempt) -> Result<End, Stop> {
        match self.run_tool_of(attempt).await {
            Err(Stop::Postponed(reason)) if self.returns(attempt).await >= QUICK_RETURNS_MAX => {
                Err(Stop::Blocked(reason))
            }
            result => result,
        }
    }

    async fn run_tool_of(&self, attempt: &Attempt) -> Result<End, Stop> {
        let call = self.call_of(attempt).await;
        let mut call = call.map_err(|failure| without_arguments(self.replica.id(), failure))?;
        // The end needs no arguments, and they may be large.
        let request = std::mem::take(&mut call.request);
        call.request.session_id.clone_from(&request.session_id);
        call.request.tool_name.clone_from(&request.tool_name);
        let whole = ToolCall {
            request,
            ..call.clone()
        };
        let limit = Duration::from_millis(attempt.rules.timeout_ms);
        let result = tokio::select! {
            biased;
            result = self.run_here(whole) => result,
            never = self.look_for_idle_node(attempt, call.job.as_deref()) => match never {},
        };
        match result {
            Ok(response) => Ok(End::of_response(call, response)),
            Err(Failure::Call(error @ CallError::DeadlineExceeded { maybe: false })) => {
                let cause =
                    format!("the time limit of {limit:?} has passed before the tool could begin");
                if limit >= TINY_LIMIT || self.returns(attempt).await < TINY_RETURNS_MAX {
                    return Err(Stop::Postponed(cause));
                }
                Ok(End::of_error(
                    call,
                    error,
                    format!("{cause}; hint: raise timeout_s"),
                ))
            }
            Err(Failure::Call(error @ CallError::DeadlineExceeded { .. })) => {
                let reason = format!(
                    "the attempt has reached its time limit of {limit:?}, and may have done a part of its work; hint: raise timeout_s"
                );
                Ok(End::of_error(call, error, reason))
            }
            Err(Failure::Call(error @ CallError::TooLarge { .. })) => {
                let reason = error.to_string();
                Ok(End::of_error(call, error, reason))
            }
            Err(failure) if failure.maybe_done() => Err(loss(&failure, attempt)),
            // The hints of the pool are for callers, who must repeat their calls themselves.
            Err(failure) => Err(Stop::Postponed(without_hint(&failure.to_string()).into())),
        }
    }

    /// Asks the pool for the attempt if it waits while another node could run it. Otherwise, it keeps its place before later
    /// calls. It may also wait inside a worker, and only this worker knows whether it has begun.
    async fn look_for_idle_node(&self, attempt: &Attempt, job: Option<&JobAttempt>) -> Infallible {
        while let Some(job) = job {
            tokio::time::sleep(MOVE_INTERVAL).await;
            if self.has_idle_peer(attempt) {
                if self.returns(attempt).await < MOVES_MAX {
                    job.ask_back();
                }
                break;
            }
        }
        std::future::pending().await
    }

    fn has_idle_peer(&self, attempt: &Attempt) -> bool {
        let job = &attempt.job;
        // The settings of other nodes are not known here. They rarely differ.
        let settings = self.pools.settings_for(&job.row.tool, &job.pool);
        let kept = settings.unwrap_or_default().slots_for_calls;
        let is_idle = |load: &Load| {
            load.node != self.replica.id()
                && !load.circuit_open
                && load.free > kept.min(load.slots.saturating_sub(1))
        };
        let loads = self.job_candidates(&job.row.tool, &job.row.pool);
        loads.iter().any(is_idle)
    }

    /// How often in a row the job was returned before this attempt, up to [`QUICK_RETURNS_MAX`].
    async fn returns(&self, attempt: &Attempt) -> u32 {
        let mut position = attempt.job.row.last_event;
        let count = move |state: &StateStore| {
            let mut returns = 0;
            while returns < QUICK_RETURNS_MAX {
                position = match event_at(state, position).map(|event| event.payload) {
                    Ok(Payload::JobStarted(started)) => started.previous,
                    Ok(Payload::JobDue(due)) => due.previous,
                    Ok(Payload::JobPostponed(it)) if it.why == Postponement::Returned.name() => {
                        returns += 1;
                        it.previous
                    }
                    _ => break,
                };
            }
            Ok(returns)
        };
        self.replica.read_blocking(count).await.unwrap_or(0)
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
        let read = async |position| match cached_event_at(&self.replica.state, position) {
            Some(event) => Ok(event),
            None => {
                self.replica
                    .read_blocking(move |state| event_at(state, position))
                    .await
            }
        };
        if is_first && let Payload::JobStarted(started) = read(row.last_event).await?.payload {
            record_wait(started.waited_ms);
        }
        let position = row.submitted;
        let Payload::JobSubmitted(submitted) = read(position).await?.payload else {
            return Err(invalid_data(format!("event {position} has submitted no job")).into());
        };
        self.replica
            .job_request(&row.session_id, &row.name, &submitted)
            .await
    }
}

/// What becomes of an attempt whose arguments this node cannot get.
fn without_arguments(node: u64, failure: Failure) -> Stop {
    match failure {
        // The key of its session is erased.
        Failure::Rejected(rejection) => Stop::Failed(rejection.to_string()),
        // No node that responds has this key.
        Failure::Unavailable(reason) => Stop::Blocked(reason),
        Failure::Storage(error) => {
            let hint = match error.kind() {
                io::ErrorKind::NotFound => {
                    "copy the file of the segment to archive/ in the data directory of a node"
                }
                _ => "use snakepit log verify",
            };
            Stop::Blocked(format!(
                "node {node} cannot read the arguments of the job: {}; hint: {hint}, or cancel the job",
                without_hint(&error.to_string())
            ))
        }
        failure => Stop::Postponed(failure.to_string()),
    }
}
