//! What one run of a job's tool produced. It stays in memory until `finish` has committed it, and is turned into a
//! failure if the cluster rejects it.

use bytes::Bytes;
use snakepit_machine::{Rejection, RejectionKind, Suspension};
use snakepit_pool::ToolCall;
use snakepit_proto::bridge::{ExecuteToolResponse, ToolError, VariableWait};

use crate::failure::Failure;
use crate::transactions::{QueuePermit, is_fast_enough_to_queue, rejected_response};

/// The result of one run, and the state of committing it.
pub(super) struct AttemptOutcome {
    /// The call, without its arguments.
    pub(super) call: ToolCall,
    pub(super) result: Result<ExecuteToolResponse, Failure>,
    /// The encoded changes and submits of an atomic tool.
    pub(super) changes: Bytes,
    /// What the tool is waiting for, if it has called `wait_for`, and the rest of its timeout in milliseconds.
    pub(super) wait: Option<(Box<VariableWait>, u64)>,
    /// What becomes of a workflow that has neither returned nor raised, and why.
    pub(super) suspension: Option<(Suspension, String)>,
    /// Whether the worker already noticed that the tool's reads are stale.
    pub(super) is_outdated: bool,
    /// Whether the run conflicted with another writer, and will be repeated.
    pub(super) has_conflict: bool,
    /// If the worker has rejected the arguments, and one with other code may accept them: the pause before the next attempt.
    pub(super) handover_ms: Option<u64>,
    /// The delay before the first retry, according to the version of the tool that ran.
    pub(super) retry_delay_ms: Option<u64>,
    /// Why the run failed, if the result doesn't say.
    pub(super) reason: String,
    /// The step whose exception has failed a workflow. The names of steps are never encrypted.
    pub(super) failed_step: Option<String>,
    /// How many times the cluster has rejected the commit.
    pub(super) rejections: u32,
    /// Whether the tool is atomic, and quick enough to join its session's queue after a conflict.
    pub(super) may_queue: bool,
    /// The permit from that queue, held until the commit.
    pub(super) permit: Option<QueuePermit>,
}

fn read_suspension(error: &ToolError) -> Option<(Suspension, String)> {
    let message = error.suspension.as_ref()?;
    let suspension = match message.state.as_str() {
        "waiting" => Suspension::Waiting {
            seen: message.seen,
            wake_ms: message.wake_ms,
        },
        "cancelled" => Suspension::Cancelled,
        _ => Suspension::Blocked,
    };
    Some((suspension, error.message.clone()))
}

impl AttemptOutcome {
    /// The outcome of a workflow that must not run.
    pub(super) fn blocked(call: ToolCall, reason: &str) -> Self {
        let response = ExecuteToolResponse {
            success: true,
            ..ExecuteToolResponse::default()
        };
        let mut outcome = Self::from_response(call, response);
        outcome.suspension = Some((Suspension::Blocked, reason.into()));
        outcome
    }

    pub(super) fn from_response(call: ToolCall, mut response: ExecuteToolResponse) -> Self {
        let mut changes = std::mem::take(&mut response.commit);
        if !response.success {
            changes = Bytes::new();
        }
        // Waiting is no failure, so the log records the call as a success without a value.
        let suspension = response
            .error
            .take_if(|error| error.wait.is_some() || error.suspension.is_some());
        if suspension.is_some() {
            (response.success, response.error_message) = (true, String::new());
        }
        Self {
            call,
            changes,
            suspension: suspension.as_ref().and_then(read_suspension),
            wait: suspension
                .and_then(|error| Some((error.wait?, error.retry_after_ms.unwrap_or(0)))),
            is_outdated: std::mem::take(&mut response.outdated),
            has_conflict: false,
            handover_ms: None,
            retry_delay_ms: None,
            failed_step: response.metadata.remove("snakepit.failed_step"),
            result: Ok(response),
            reason: String::new(),
            rejections: 0,
            may_queue: false,
            permit: None,
        }
    }

    pub(super) fn with_permit(mut self, permit: Option<QueuePermit>, uses_prefetch: bool) -> Self {
        let is_quick = self.result.as_ref().is_ok_and(is_fast_enough_to_queue);
        (self.permit, self.may_queue) = (permit, uses_prefetch && is_quick);
        self
    }

    pub(super) fn from_error(call: ToolCall, error: impl Into<Failure>, reason: String) -> Self {
        Self {
            result: Err(error.into()),
            reason,
            ..Self::from_response(call, ExecuteToolResponse::default())
        }
    }

    /// Replaces the result with an error, and drops the changes. `reason` must not quote the rejection, which may
    /// contain values.
    pub(super) fn reject(&mut self, rejection: &Rejection, reason: &str) {
        (self.changes, self.wait) = (Bytes::new(), None);
        (self.suspension, self.handover_ms) = (None, None);
        reason.clone_into(&mut self.reason);
        if let Ok(response) = &mut self.result {
            *response = rejected_response(std::mem::take(response), rejection);
            if let Some(error) = &mut response.error {
                // A retry would repeat the tool's effects, and most likely be rejected too.
                error.no_retry = matches!(
                    rejection.kind,
                    RejectionKind::Invalid | RejectionKind::Denied
                );
            }
        }
    }

    pub(super) fn check_size(&mut self, bytes_max: u64) {
        let Ok(response) = &self.result else { return };
        let bytes = result_bytes(response);
        if bytes > bytes_max {
            let reason = format!(
                "the result has {bytes} bytes, the limit value_bytes_max is {bytes_max}; hint: store large results elsewhere, and return their names"
            );
            self.reject(&Rejection::invalid(reason.clone()), &reason);
        }
    }
}

/// The size that counts towards `value_bytes_max`.
pub(super) fn result_bytes(response: &ExecuteToolResponse) -> u64 {
    let value = response.result.as_ref().map_or(0, |any| any.value.len());
    (value + response.binary_result.len()) as u64
}
