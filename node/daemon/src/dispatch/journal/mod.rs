//! Writes calls to the log, as their pool's `journal` setting requires, and looks them up again.
//!
//! - `journal = "outcome"` writes one record per call, in the background after the response (`records`).
//! - `journal = "full"` writes the arguments before the call starts, and the result before the response (`open_call`).
//!
//! Each write has a request id derived from the call, so retrying it is safe. The modules `outcome` and `digests`
//! build the records, `reads` and `stream_worker` carry it back from other nodes, and `lookup` reads it from the log.

mod digests;
mod lookup;
mod open_call;
mod outcome;
pub(super) mod reads;
mod records;
pub(super) mod stream_worker;

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::TryFutureExt as _;
use prost::Message as _;
use snakepit_machine::{Answer, Body, EndCall, RejectionKind, StartCall};
use snakepit_pool::ToolCall;
use snakepit_raft::ProposeError;
use tokio_util::task::TaskTracker;

use self::digests::arguments_digest;
pub(crate) use self::digests::equivalent_digests;
pub(crate) use self::lookup::{already_completed_error, call_lost_error};
pub(crate) use self::open_call::OpenCall;
pub(crate) use self::outcome::{
    build_end_command, cancelled_error, completion_for_lost_node, completion_from_failure,
    completion_with_result, completion_without_result, worker_label,
};
pub(crate) use self::reads::track_reads;
pub(crate) use self::records::CallRecorder;
use self::records::RecordQueue;
pub(crate) use self::stream_worker::StreamTimer;
use crate::failure::{ErrorKind, Failure};
use crate::locks::Locked as _;
use crate::replica::Replica;
use crate::tasks;

/// How long to keep trying to log the completion of a call with an idempotency key, for example while there is no
/// leader. Without a completion record, the call counts as lost.
const LOG_COMPLETION_TIMEOUT: Duration = Duration::from_secs(600);
/// The delay before retrying a write to the log.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// How an atomic tool's commit logs the completion of its call.
pub(crate) enum CompletionLog {
    /// The call isn't journaled.
    Off,
    /// As a record, for `journal = "outcome"`.
    Record(Box<CallRecorder>),
    /// As an event that includes the result, for `journal = "full"`.
    Event,
    /// Like `Event`, under a request id that all calls with the same idempotency key share.
    Idempotent(String),
    /// A commit has already logged the completion.
    AlreadyLogged,
}

/// The request id for the start of a call.
pub(crate) fn start_request_id(call_id: &str) -> String {
    format!("call:{call_id}:start")
}

/// The request id for the completion of a call.
pub(crate) fn end_request_id(call_id: &str) -> String {
    format!("call:{call_id}:end")
}

/// Whether a proposal may succeed if it is retried.
fn is_temporary(failure: &Failure) -> bool {
    matches!(
        failure,
        Failure::NotReady { .. }
            | Failure::Propose(
                ProposeError::NoLeader { .. }
                    | ProposeError::Exhausted(_)
                    | ProposeError::Unknown(_)
            )
    )
}

/// Writes calls to the log, and looks them up.
pub(crate) struct CallJournal {
    replica: Arc<Replica>,
    records: RecordQueue,
    /// The ids of the running calls whose start may be in the log.
    running: Mutex<HashSet<String>>,
    tasks: TaskTracker,
}

/// Marks a call as running until it is dropped.
pub(crate) struct RunningCall {
    journal: Arc<CallJournal>,
    call_id: String,
}

impl Drop for RunningCall {
    fn drop(&mut self) {
        self.journal.running.locked().remove(&self.call_id);
    }
}

impl CallJournal {
    pub(crate) fn new(replica: Arc<Replica>) -> Arc<Self> {
        Arc::new(Self {
            replica,
            records: RecordQueue::default(),
            running: Mutex::default(),
            tasks: TaskTracker::new(),
        })
    }

    /// Spawns work that must finish for a call's completion to be logged. It continues if the caller disconnects, and
    /// shutdown waits for it.
    pub(crate) fn spawn<F>(
        &self,
        work: F,
    ) -> impl Future<Output = Result<F::Output, Failure>> + use<F>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        tasks::spawn_with_output(self.tasks.track_future(work)).map_err(|_| cancelled_error())
    }

    /// Marks a call as running on this node. Do this before logging its start, because other nodes may see the start
    /// before this node gets the response.
    pub(crate) fn mark_running(self: &Arc<Self>, call_id: &str) -> RunningCall {
        self.running.locked().insert(call_id.to_owned());
        RunningCall {
            journal: self.clone(),
            call_id: call_id.to_owned(),
        }
    }

    pub(crate) fn is_running(&self, call_id: &str) -> bool {
        self.running.locked().contains(call_id)
    }

    /// Logs the start of a call.
    pub(crate) async fn log_start(
        &self,
        call: &ToolCall,
        tool_version: &str,
        request_id: &str,
        attempt: u32,
        with_arguments: bool,
    ) -> Result<Answer, Failure> {
        let remaining = call.deadline.map_or(Duration::ZERO, |deadline| {
            deadline.saturating_duration_since(Instant::now())
        });
        let arguments = with_arguments.then(|| call.request.encode_to_vec());
        let mut context = self.replica.call_context(call)?;
        // Digests are only ever compared for calls with an idempotency key.
        let uses_value_digest = !call.idempotency_key.is_empty();
        let start = StartCall {
            session_id: call.session_id().to_owned(),
            of_session: call.session_id().to_owned(),
            call_id: call.call_id.clone(),
            pool: call.pool.clone(),
            tool: call.tool().to_owned(),
            tool_version: outcome::truncate_label(tool_version),
            idempotency_key: call.idempotency_key.clone(),
            arguments: arguments.unwrap_or_default(),
            arguments_digest: arguments_digest(call, uses_value_digest),
            deadline_ms: remaining.as_millis() as u64,
            attempt,
        };
        let origin = Arc::make_mut(&mut context.origin);
        request_id.clone_into(&mut origin.request_id);
        // Set the event's `cause.call_id` to this call. `lost_calls` skips stored starts that lack it.
        call.call_id.clone_into(&mut origin.call_id);
        let proposed = self.replica.propose(&context, Body::StartCall(start));
        Ok(proposed.await?.1)
    }

    /// Logs the completion of a call. With an idempotency key, temporary failures are retried.
    pub(crate) async fn log_completion(
        &self,
        call: &ToolCall,
        request_id: &str,
        end: EndCall,
    ) -> Result<Answer, Failure> {
        let mut end = build_end_command(call, end);
        let began = Instant::now();
        let log_result = loop {
            let log_result = self.propose_completion(call, request_id, &mut end).await;
            let can_retry = log_result.as_ref().is_err_and(is_temporary);
            if !can_retry
                || call.idempotency_key.is_empty()
                || began.elapsed() > LOG_COMPLETION_TIMEOUT
            {
                break log_result;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        };
        log_result.map_err(|failure| self.not_logged_error(call, failure))
    }

    /// Like [`Self::log_completion`], but also warns about a failure, for cases where no client would see it.
    pub(crate) async fn log_completion_or_warn(
        &self,
        call: &ToolCall,
        request_id: &str,
        end: EndCall,
    ) -> Result<(), Failure> {
        let log_result = self.log_completion(call, request_id, end).await;
        if let Err(failure) = &log_result {
            let call_id = &call.call_id;
            tracing::warn!(?failure, call_id, "a call's outcome is not in the log");
        }
        log_result.map(drop)
    }

    /// Proposes a call's completion record. If the state machine rejects a part of it, retries once without that part.
    async fn propose_completion(
        &self,
        call: &ToolCall,
        request_id: &str,
        end: &mut EndCall,
    ) -> Result<Answer, Failure> {
        let propose = |end: &EndCall| {
            let body = Body::EndCall(end.clone());
            self.replica.propose_for_call(call, request_id, body)
        };
        let log_result = propose(end).await;
        let Err(Failure::Rejected(rejection)) = &log_result else {
            return log_result;
        };
        match rejection.kind {
            // The session is gone, so log the completion outside it.
            RejectionKind::NotFound | RejectionKind::Lost if !end.session_id.is_empty() => {
                end.session_id.clear()
            }
            // The result is too large for the log, so log only its digest.
            RejectionKind::Invalid if !end.result.is_empty() => end.result = Vec::new(),
            _ => return log_result,
        }
        propose(end).await
    }

    /// The error for a call that ran, but whose result couldn't be logged.
    pub(crate) fn not_logged_error(&self, call: &ToolCall, failure: Failure) -> Failure {
        let message = format!(
            "the result of call {} is not in the log: {}; it may be done; hint: check whether it took effect",
            call.call_id,
            self.replica.status(failure).message()
        );
        Failure::uncertain(ErrorKind::Unknown, message)
    }
}
