//! Runs one attempt of a job on this node's workers.
//!
//! There is no placement and no retry here. The job was claimed for this node, and only a committed outcome or loss can
//! make it run again (see `retry`). If the tool never started, the job is *requeued* without using a retry, which the
//! log calls "returned".

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use snakepit_machine::stored::JobSubmitted;
use snakepit_machine::wording::{with_suspect_group, without_hint};
use snakepit_machine::{Event, JobRow, JobRows as _, OPEN_EPOCH, Payload, Rejection, RowsExt as _};
use snakepit_pool::{CallError, JobAttempt, PoolKind, Reservation, ToolCall};
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::values::any_from_json;
use snakepit_proto::worker;
use snakepit_raft::{Attempt, Stop};
use snakepit_storage::StateStore;

use super::items::{ITEM_COUNT_KEY, LAST_ITEM_KEY, RUN_KEY};
use super::metrics::record_wait;
use super::outcome::{AttemptOutcome, result_bytes};
use super::retry::{QUICK_REQUEUES_MAX, lost_attempt};
use super::{JobExecutor, is_workflow};
use crate::failure::{Failure, invalid_data};
use crate::jobs::keywords::{UNCHECKED_KEY, clash_message, find_clash};
use crate::jobs::{REPLAY_METADATA_KEY, STREAMED_KEY, has_earlier_arguments};
use crate::messages::outcome::LoggedOutcome;
use crate::replica::events::{cached_event_at, event_at};
use crate::telemetry::correlation::{self, CorrelationId};
use crate::telemetry::trace::{TRACEPARENT, TRACESTATE};
use crate::tools::supports_prefetch;
use crate::transactions::PREFETCH_CONFLICTS_MAX;

/// A job whose timeout passes before its tool starts is normally requeued. If the timeout is very short, that could
/// repeat forever, so the attempt fails after this many consecutive requeues.
const TINY_TIMEOUT_REQUEUES_MAX: u32 = 2;

impl JobExecutor {
    /// Runs an attempt's tool once. Dropping the future cancels it.
    pub(super) async fn run_attempt(
        &self,
        attempt: &Attempt,
        reservation: &Reservation,
    ) -> Result<AttemptOutcome, Stop> {
        match self.run_tool(attempt, reservation).await {
            Err(Stop::Postponed(reason))
                if self.consecutive_requeues(attempt).await >= QUICK_REQUEUES_MAX =>
            {
                Err(Stop::Blocked(reason))
            }
            Err(Stop::Returned(reason))
                if self.consecutive_requeues(attempt).await >= QUICK_REQUEUES_MAX =>
            {
                Err(Stop::Postponed(reason))
            }
            Err(stop) => Err(stop),
            Ok(mut outcome) => {
                outcome.retry_delay_ms = reservation
                    .provider()
                    .durable()
                    .and_then(|it| it.retry_delay_ms);
                Ok(outcome)
            }
        }
    }

    async fn run_tool(
        &self,
        attempt: &Attempt,
        reservation: &Reservation,
    ) -> Result<AttemptOutcome, Stop> {
        let slot_waits = self.permit_slot_waits(&attempt.job, reservation);
        let call = self
            .build_call(attempt, reservation, slot_waits.is_some())
            .await;
        let (mut call, uses_prefetch, yields) =
            call.map_err(|failure| stop_for_unreadable_arguments(self.replica.id(), failure))?;
        let emits = is_workflow(reservation.provider());
        let is_streamed = call.request.metadata.contains_key(STREAMED_KEY);
        let items = self
            .items
            .begin(&call, attempt.runs, yields || is_streamed, emits);
        let mut permit = None;
        if uses_prefetch {
            if attempt.job.may_start_late() && self.transactions.queues.is_queued(&call) {
                reservation.free_slot();
                permit = Box::pin(self.transactions.wait_in_queue(&call)).await;
            }
            // Choose the log index for the prefetched variables. 0 turns prefetching off, after too many conflicts.
            call.read_index = match (
                attempt.runs,
                permit.as_ref().map_or(0, |permit| permit.index),
            ) {
                (PREFETCH_CONFLICTS_MAX.., _) => 0,
                // A rerun must see the write that it conflicted with.
                (1.., 0) => self.dispatcher.prefetcher.new_read_index(&call).await,
                (_, index) => index.max(attempt.index),
            };
        }
        // Keep a copy of the call without its arguments, which may be large and aren't needed for the commit.
        let request = std::mem::take(&mut call.request);
        call.request.session_id.clone_from(&request.session_id);
        call.request.tool_name.clone_from(&request.tool_name);
        if self.has_lost_its_workflow(attempt, reservation) {
            let reason = "blocked: the job has a journal, but its tool is no longer a @workflow; hint: roll back";
            return Ok(AttemptOutcome::blocked(call, reason));
        }
        let with_arguments = ToolCall {
            request,
            ..call.clone()
        };
        let limit = Duration::from_millis(attempt.rules.timeout_ms);
        match self.dispatcher.run_locally(with_arguments).await {
            Ok(mut response) => {
                if emits && let Some(has_streamed) = items.has_streamed() {
                    let workflows = &self.catalog.streaming_workflows;
                    workflows.record_attempt(call.tool(), &call.request.session_id, has_streamed);
                }
                if response.metadata.contains_key(ITEM_COUNT_KEY) {
                    let run = attempt.runs.to_string();
                    response.metadata.insert(RUN_KEY.into(), run);
                }
                // Items may be larger than results. A caller that asked for the items doesn't need the last one twice.
                let is_last_item = response.metadata.remove(LAST_ITEM_KEY).is_some();
                let bytes_max = self.replica.settings.limits.value_bytes_max;
                if is_streamed && is_last_item && result_bytes(&response) > bytes_max {
                    let (null, payload) = any_from_json(&serde_json::Value::Null, None);
                    response.result = Some(null);
                    response.binary_result = payload;
                }
                let code = response.code.clone();
                let mut outcome = AttemptOutcome::from_response(call, response);
                if reservation.provider().kind.is_external() {
                    Box::pin(self.hand_over(&attempt.job.row, &code, &mut outcome)).await;
                }
                Ok(outcome.with_permit(permit, uses_prefetch))
            }
            Err(Failure::Call(error @ CallError::DeadlineExceeded { maybe: false })) => {
                let cause =
                    format!("the time limit of {limit:?} has passed before the tool could begin");
                if limit >= JobAttempt::TINY_TIMEOUT
                    || self.consecutive_requeues(attempt).await < TINY_TIMEOUT_REQUEUES_MAX
                {
                    return Err(Stop::Postponed(cause));
                }
                let reason = format!("{cause}; hint: raise timeout_s");
                Ok(AttemptOutcome::from_error(call, error, reason))
            }
            Err(Failure::Call(error @ CallError::DeadlineExceeded { .. })) => {
                let reason = format!(
                    "the attempt has reached its time limit of {limit:?}, and may have done a part of its work; hint: raise timeout_s"
                );
                Ok(AttemptOutcome::from_error(call, error, reason))
            }
            Err(Failure::Call(error @ CallError::TooLarge { .. })) => {
                let reason = error.to_string();
                Ok(AttemptOutcome::from_error(call, error, reason))
            }
            Err(failure) if failure.maybe_done() => {
                let group_max = call.job.as_ref().and_then(|job| job.next_group_max());
                match (
                    call.job.as_ref(),
                    lost_attempt(&failure, attempt, group_max),
                ) {
                    (Some(job), _) if job.is_loss_excused() => {
                        let reason =
                            with_suspect_group(group_max, without_hint(&failure.to_string()));
                        Err(Stop::Interrupted(reason))
                    }
                    // Return an outcome instead of a `Stop`, because only a committed outcome can store the tool's last
                    // output.
                    (Some(job), Stop::Lost(reason)) if job.last_output().is_some() => {
                        Ok(AttemptOutcome::from_error(call, failure, reason))
                    }
                    (_, stop) => Err(stop),
                }
            }
            Err(Failure::Call(
                CallError::QueueTimeout { pool, .. } | CallError::EmptyFleet { pool, .. },
            )) => Err(Stop::Returned(format!(
                "the tool has not begun, because the workers of pool {pool} were busy"
            ))),
            // Drop the pool's hint, which tells direct callers to retry.
            Err(failure) => Err(Stop::Postponed(without_hint(&failure.to_string()).into())),
        }
    }

    /// Tells a running workflow when it is asked to stop, so that its steps needn't poll for that.
    pub(super) async fn forward_workflow_stop(
        &self,
        attempt: &Attempt,
        reservation: &Reservation,
    ) -> Infallible {
        let row = &attempt.job.row;
        if !is_workflow(reservation.provider()) {
            std::future::pending::<Infallible>().await;
        }
        let replica = &self.replica;
        let is_stopped = || {
            let workflow = replica.state.rows().workflow(&row.session_id, &row.name);
            matches!(workflow, Ok(Some(workflow)) if workflow.stop > 0)
        };
        let mut watch = replica
            .group
            .watch_job_passively(&row.session_id, &row.name);
        while !is_stopped() {
            watch.changed().await;
        }
        reservation.stop_workflow().await
    }

    /// Python workers check this too. A worker without a workflow engine would repeat the job's first step.
    fn has_lost_its_workflow(&self, attempt: &Attempt, reservation: &Reservation) -> bool {
        let (row, tool) = (&attempt.job.row, reservation.provider());
        // A fleet may have other workers, in which the tool still is a workflow.
        if is_workflow(tool) || tool.kind == PoolKind::Fleet {
            return false;
        }
        let rows = self.replica.state.rows();
        matches!(rows.workflow(&row.session_id, &row.name), Ok(Some(_)))
    }

    /// Builds the call for an attempt. Also returns whether its variables can be prefetched, and whether its tool is a
    /// generator.
    async fn build_call(
        &self,
        attempt: &Attempt,
        reservation: &Reservation,
        may_wait_in_slot: bool,
    ) -> Result<(ToolCall, bool, bool), Failure> {
        let (row, pool) = (&attempt.job.row, &attempt.job.pool);
        if attempt.runs == 0
            && let Payload::JobStarted(started) = self.job_event(row.last_event).await?.payload
        {
            record_wait(started.waited_ms);
        }
        let (jobs, submit) = (&self.transactions.jobs, self.submit_event(row).await?);
        let mut request = jobs
            .job_request(&row.session_id, &row.name, &submit)
            .await?;
        let safe_defaults = jobs.has_safe_defaults(row, &submit)?;
        let earlier_arguments = has_earlier_arguments(row, &submit);
        let mut optional_arguments = std::mem::take(&mut request.parameters_if_declared);
        let tool = reservation.provider();
        let (uses_prefetch, yields) = (
            supports_prefetch(tool),
            tool.spec.is_some_and(ToolSpec::yields),
        );
        let parameters = tool.spec.iter().flat_map(|spec| &spec.parameters);
        // A lost attempt may not have got as far as this check.
        let may_be_unchecked = row.attempts <= 1
            || (row.ending.as_ref())
                .is_some_and(|it| it.call_outcome == LoggedOutcome::Lost.as_str());
        if request.metadata.remove(UNCHECKED_KEY).is_some()
            && may_be_unchecked
            && let Some(name) = tool.spec.and_then(|it| find_clash(it, &optional_arguments))
        {
            return Err(Rejection::invalid(clash_message(&row.tool, &name)).into());
        }
        for (name, value) in parameters.filter_map(|it| optional_arguments.remove_entry(&it.name)) {
            request.parameters.entry(name).or_insert(value);
        }
        // Ignore an invalid correlation id, which would otherwise block the job forever.
        let correlation_id = correlation::resolve_for_call(&mut request, &CorrelationId::default());
        let rows = self.replica.state.rows();
        let has_journal = rows.workflow(&row.session_id, &row.name)?.is_some();
        let steps = rows.job_steps(&row.session_id, OPEN_EPOCH, &row.name)?;
        let stored_steps = steps.map_or(0, |steps| steps.len());
        let session = rows.session(&row.session_id)?;
        let copy = session.filter(|session| !session.imported_from.is_empty());
        let description = worker::JobAttempt {
            id: row.id(),
            attempt: row.attempts,
            due_ms: row.due_ms,
            idempotency_key: row.idempotency_key(),
            node_version: *snakepit_machine::VERSIONS.end(),
            wants_items: true,
            cluster_version: self.replica.machine_version(),
            now_ms: self.replica.group.now_ms(),
            has_journal,
            may_wait_in_slot,
            safe_defaults,
            earlier_arguments,
            // The previous run of this attempt isn't fenced, so its last step may still commit.
            stored_steps: u32::try_from(stored_steps)
                .ok()
                .filter(|_| attempt.runs == 0),
            session_is_copy: copy.is_some(),
            is_replay: copy.is_some_and(|copy| copy.metadata.contains_key(REPLAY_METADATA_KEY)),
            ..worker::JobAttempt::default()
        };
        let job = reservation.attempt(description);
        // After an earlier run of this attempt, the leader may have entries that this node lacks. If the page can't be
        // read, the worker learns why when it asks for it.
        if is_workflow(tool)
            && !has_journal
            && attempt.runs == 0
            && let Ok(page) = jobs.empty_journal(row, attempt.rules.retries).await
        {
            job.send_journal(page);
        }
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
            job: Some(job),
            ..ToolCall::default()
        };
        let uses_prefetch = call.atomic && uses_prefetch;
        Ok((call, uses_prefetch, yields))
    }

    async fn job_event(&self, position: u64) -> Result<Event, Failure> {
        if let Some(event) = cached_event_at(&self.replica.state, position) {
            return Ok(event);
        }
        let read = move |state: &StateStore| Ok(event_at(state, position)?);
        self.replica.read_blocking(read).await
    }

    async fn submit_event(&self, row: &JobRow) -> Result<JobSubmitted, Failure> {
        let position = row.submitted;
        match self.job_event(position).await?.payload {
            Payload::JobSubmitted(submit) => Ok(submit),
            _ => Err(invalid_data(format!("event {position} has submitted no job")).into()),
        }
    }
}

/// Decides what happens to an attempt whose arguments this node can't load.
fn stop_for_unreadable_arguments(node: u64, failure: Failure) -> Stop {
    match failure {
        // The session's key has been erased, or a keyword clashes.
        Failure::Rejected(rejection) => Stop::Failed(rejection.to_string()),
        // No reachable node has the key.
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

    /// Old data directories have archived events without pins for those that open jobs need.
    #[test]
    fn a_job_whose_arguments_are_in_a_missing_segment_is_blocked() {
        let error = io::Error::new(io::ErrorKind::NotFound, "it is not here; hint: wait");
        let Stop::Blocked(reason) = stop_for_unreadable_arguments(1, error.into()) else {
            panic!("the job is not blocked");
        };
        assert!(reason.contains("it is not here; hint: copy"), "{reason}");
        assert!(reason.ends_with("cancel the job"), "{reason}");
    }
}
