//! Runs an attempt on the workers of this node. Only the log decides whether a job runs again, so there is no placement,
//! and nothing is retried here.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use snakepit_machine::wording::without_hint;
use snakepit_machine::{Event, JobRow, Payload, Postponement};
use snakepit_pool::{CallError, JobAttempt, Provider, Reservation, ToolCall};
use snakepit_proto::bridge::{ExecuteToolRequest, ToolSpec};
use snakepit_proto::worker;
use snakepit_raft::{Attempt, Stop};
use snakepit_storage::StateStore;

use super::JobAttempts;
use super::end::{End, loss};
use super::items::{COUNT, RUN};
use super::metrics::record_wait;
use crate::failure::{Failure, invalid_data};
use crate::replica::versions::{cached_event_at, event_at};
use crate::telemetry::correlation::{self, CorrelationId};
use crate::telemetry::shared_options;
use crate::telemetry::trace::{TRACEPARENT, TRACESTATE};
use crate::transactions::{CONFLICTS_WITH_VALUES_MAX, JobTurn};

/// After this many returns in a row, a job gets long pauses, because each return costs events.
const QUICK_RETURNS_MAX: u32 = 5;
/// After this many returns in a row, a tiny timeout counts although the tool has not begun.
const TINY_RETURNS_MAX: u32 = 2;

impl JobAttempts {
    /// Runs the tool of an attempt once. Dropping the future cancels it.
    pub(super) async fn run_attempt(
        &self,
        attempt: &Attempt,
        reservation: &Reservation,
    ) -> Result<End, Stop> {
        match self.run_tool_of(attempt, reservation).await {
            Err(Stop::Postponed(reason)) if self.returns(attempt).await >= QUICK_RETURNS_MAX => {
                Err(Stop::Blocked(reason))
            }
            Err(Stop::Returned(reason)) if self.returns(attempt).await >= QUICK_RETURNS_MAX => {
                Err(Stop::Postponed(reason))
            }
            result => result,
        }
    }

    async fn run_tool_of(&self, attempt: &Attempt, reservation: &Reservation) -> Result<End, Stop> {
        let call = self.call_of(attempt, reservation).await;
        let (mut call, takes_values, yields) =
            call.map_err(|failure| without_arguments(self.replica.id(), failure))?;
        let _items = self.items.begin(&call, attempt.runs, yields);
        let mut turn = None;
        if takes_values {
            if attempt.job.may_start_late() && self.queues.lines.is_open_for(&call) {
                reservation.free_slot();
                turn = Box::pin(self.queues.turn_of_job(&call)).await;
            }
            call.read_index = match (attempt.runs, turn.as_ref().map_or(0, JobTurn::index)) {
                (CONFLICTS_WITH_VALUES_MAX.., _) => 0,
                // It must see the change with which it had a conflict.
                (1.., 0) => self.prefetcher.new_read_index(&call).await,
                (_, index) => index.max(attempt.index),
            };
        }
        // The end needs no arguments, and they may be large.
        let request = std::mem::take(&mut call.request);
        call.request.session_id.clone_from(&request.session_id);
        call.request.tool_name.clone_from(&request.tool_name);
        let whole = ToolCall {
            request,
            ..call.clone()
        };
        let limit = Duration::from_millis(attempt.rules.timeout_ms);
        match self.dispatcher.run_here(whole).await {
            Ok(mut response) => {
                if response.metadata.contains_key(COUNT) {
                    response
                        .metadata
                        .insert(RUN.into(), attempt.runs.to_string());
                }
                Ok(End::of_response(call, response).with_turn(turn, takes_values))
            }
            Err(Failure::Call(error @ CallError::DeadlineExceeded { maybe: false })) => {
                let cause =
                    format!("the time limit of {limit:?} has passed before the tool could begin");
                if limit >= JobAttempt::TINY_TIMEOUT
                    || self.returns(attempt).await < TINY_RETURNS_MAX
                {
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
            Err(failure) if failure.maybe_done() => {
                match (call.job.as_ref(), loss(&failure, attempt)) {
                    (Some(job), _) if job.is_loss_excused() => {
                        Err(Stop::Interrupted(without_hint(&failure.to_string()).into()))
                    }
                    // Only an end can store the output.
                    (Some(job), Stop::Lost(reason)) if job.last_output().is_some() => {
                        Ok(End::of_error(call, failure, reason))
                    }
                    (_, stop) => Err(stop),
                }
            }
            Err(Failure::Call(CallError::QueueTimeout { pool, .. })) => Err(Stop::Returned(
                format!("the tool has not begun, because the workers of pool {pool} were busy"),
            )),
            // The hints of the pool are for callers, who must repeat their calls themselves.
            Err(failure) => Err(Stop::Postponed(without_hint(&failure.to_string()).into())),
        }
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

    /// The call of an attempt, whether its tool can get variables with it, and whether it is a generator.
    async fn call_of(
        &self,
        attempt: &Attempt,
        reservation: &Reservation,
    ) -> Result<(ToolCall, bool, bool), Failure> {
        let (row, pool) = (&attempt.job.row, &attempt.job.pool);
        if attempt.runs == 0
            && let Payload::JobStarted(started) = self.job_event(row.last_event).await?.payload
        {
            record_wait(started.waited_ms);
        }
        let mut request = self.request_of(row).await?;
        let mut optional = std::mem::take(&mut request.parameters_if_declared);
        let read = |provider: Provider<'_>| {
            let parameters = provider.spec.iter().flat_map(|spec| &spec.parameters);
            let names = parameters.map(|parameter| &parameter.name);
            let declared = names.filter(|name| optional.contains_key(*name)).cloned();
            let takes_values = !provider.offer && provider.spec.is_some_and(|spec| spec.atomic);
            let yields = provider.spec.is_some_and(ToolSpec::yields);
            (declared.collect::<Vec<_>>(), takes_values, yields)
        };
        let tool = self.pools.providers(&row.tool, pool, read).pop();
        let (declared, takes_values, yields) = tool.unwrap_or_default();
        for (name, value) in declared
            .iter()
            .filter_map(|name| optional.remove_entry(name))
        {
            shared_options::report(&row.tool, &name);
            request.parameters.entry(name).or_insert(value);
        }
        // A wrong id in the metadata must not hold up the job for ever.
        let correlation_id = correlation::of_call(&mut request, &CorrelationId::default());
        let description = worker::JobAttempt {
            id: row.id(),
            attempt: row.attempts,
            due_ms: row.due_ms,
            idempotency_key: row.idempotency_key(),
            node_version: *snakepit_machine::VERSIONS.end(),
            wants_items: true,
        };
        let trace = |key| request.metadata.get(key).cloned().unwrap_or_default();
        let call = ToolCall {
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
            job: Some(reservation.attempt(description)),
            ..ToolCall::default()
        };
        let takes_values = call.atomic && takes_values;
        Ok((call, takes_values, yields))
    }

    async fn job_event(&self, position: u64) -> Result<Event, Failure> {
        match cached_event_at(&self.replica.state, position) {
            Some(event) => Ok(event),
            None => {
                self.replica
                    .read_blocking(move |state| event_at(state, position))
                    .await
            }
        }
    }

    /// The arguments of a job, from the event that has submitted it.
    pub(super) async fn request_of(&self, row: &JobRow) -> Result<ExecuteToolRequest, Failure> {
        let position = row.submitted;
        let Payload::JobSubmitted(submitted) = self.job_event(position).await?.payload else {
            return Err(invalid_data(format!("event {position} has submitted no job")).into());
        };
        self.jobs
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Earlier releases have archived events without pinning them.
    #[test]
    fn a_job_whose_arguments_are_in_a_missing_segment_is_blocked() {
        let error = io::Error::new(io::ErrorKind::NotFound, "it is not here; hint: wait");
        let Stop::Blocked(reason) = without_arguments(1, error.into()) else {
            panic!("the job is not blocked");
        };
        assert!(reason.contains("it is not here; hint: copy"), "{reason}");
        assert!(reason.ends_with("cancel the job"), "{reason}");
    }
}
