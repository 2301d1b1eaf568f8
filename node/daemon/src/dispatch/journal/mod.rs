//! What the log contains about a call, as its pool's `journal` setting requires.
//!
//! `outcome`: a record for each call, written after the response (`call_log`). `full`: the arguments before the call
//! starts, and the result before the response (`open_call`).

mod call_log;
mod digests;
mod open_call;
mod outcome;
mod reads;
mod recorded;
mod stream_worker;

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_util::TryFutureExt as _;
use prost::Message as _;
use snakepit_machine::{Answer, Body, EndCall, RejectionKind, StartCall};
use snakepit_pool::ToolCall;
use snakepit_raft::ProposeError;
use tokio_util::task::TaskTracker;

use self::call_log::CallLog;
pub(crate) use self::call_log::CallRecorder;
use self::digests::arguments_digest;
pub(crate) use self::digests::digests_of_same_call;
pub(crate) use self::open_call::OpenCall;
pub(crate) use self::outcome::{
    LoggedOutcome, cancelled, end_command, ending, ending_with_result, failed, label_of,
    lost_with_node, outcome_of_failure, outcome_of_status,
};
pub(crate) use self::reads::{
    note_reads, send_reads, send_stream_reads, take_reads, take_stream_reads,
};
pub(crate) use self::recorded::{lost, other_attempt};
pub(crate) use self::stream_worker::{StreamRun, note_worker, send_worker};
use crate::failure::{ErrorKind, Failure};
use crate::locks::Locked as _;
use crate::replica::{Replica, stores_value_digests};

/// How long a node tries to log the end of a call with an idempotency key, for example while there is no leader. Without
/// its end, the call counts as lost.
const LOG_END_TIME: Duration = Duration::from_secs(600);
/// The pause before a write to the log is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// How the log gets the end of a call whose changes are committed.
pub(crate) enum CallEnd {
    /// It does not.
    Off,
    /// As a record.
    Record(Box<CallRecorder>),
    /// As an event with the result.
    Event,
    /// As an event with the result, for an idempotency key. Other calls with the key use the same request id.
    Shared(String),
    /// The commit has written it.
    Written,
}

/// The request id for the start of a call.
pub(crate) fn start_id(call_id: &str) -> String {
    format!("call:{call_id}:start")
}

/// The request id for the end of a call.
pub(crate) fn end_id(call_id: &str) -> String {
    format!("call:{call_id}:end")
}

/// Whether a proposal may succeed if it is repeated.
fn is_temporary(failure: &Failure) -> bool {
    matches!(
        failure,
        Failure::Propose(
            ProposeError::NoLeader { .. } | ProposeError::Exhausted(_) | ProposeError::Unknown(_)
        )
    )
}

/// Writes calls to the log, and reads them there.
pub(crate) struct CallJournal {
    replica: Arc<Replica>,
    records: CallLog,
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
            records: CallLog::default(),
            running: Mutex::default(),
            tasks: TaskTracker::new(),
        })
    }

    /// Runs work that leads to the end of a call in the log. It continues if the caller goes away, and a node that stops
    /// waits for it.
    pub(crate) fn spawn<F>(
        &self,
        work: F,
    ) -> impl Future<Output = Result<F::Output, Failure>> + use<F>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        self.tasks.spawn(work).map_err(|_| cancelled())
    }

    /// Do this before the start is logged: other nodes may see it in the log before this one gets the answer.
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

    /// Logs that a call starts.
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
        let mut context = self.replica.internal_context(&call.principal)?;
        // Only calls with a key are ever compared.
        let by_value =
            !call.idempotency_key.is_empty() && stores_value_digests(&self.replica, &context).await;
        let start = StartCall {
            session_id: call.session_id().to_owned(),
            of_session: call.session_id().to_owned(),
            call_id: call.call_id.clone(),
            pool: call.pool.clone(),
            tool: call.tool().to_owned(),
            tool_version: outcome::clip(tool_version),
            idempotency_key: call.idempotency_key.clone(),
            arguments: arguments.unwrap_or_default(),
            arguments_digest: arguments_digest(call, by_value),
            deadline_ms: remaining.as_millis() as u64,
            attempt,
        };
        let origin = Arc::make_mut(&mut context.origin);
        request_id.clone_into(&mut origin.request_id);
        // This tells `lost_calls` that the start is not of an earlier release.
        call.call_id.clone_into(&mut origin.call_id);
        Ok(self
            .replica
            .propose(&context, Body::StartCall(start))
            .await?
            .1)
    }

    /// Logs that a call has ended, with its result.
    pub(crate) async fn log_end(
        &self,
        call: &ToolCall,
        request_id: &str,
        ending: EndCall,
    ) -> Result<Answer, Failure> {
        let mut end = end_command(call, ending);
        let began = Instant::now();
        let logged = loop {
            let logged = self.propose_end(call, request_id, &mut end).await;
            let may_succeed = logged.as_ref().is_err_and(is_temporary);
            if !may_succeed || call.idempotency_key.is_empty() || began.elapsed() > LOG_END_TIME {
                break logged;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        };
        logged.map_err(|failure| self.not_logged(call, failure))
    }

    /// Like [`Self::log_end`], if the caller of the tool may not see the failure.
    pub(crate) async fn log_end_or_warn(
        &self,
        call: &ToolCall,
        request_id: &str,
        ending: EndCall,
    ) -> Result<(), Failure> {
        let logged = self.log_end(call, request_id, ending).await;
        if let Err(failure) = &logged {
            let call_id = &call.call_id;
            tracing::warn!(?failure, call_id, "a call's outcome is not in the log");
        }
        logged.map(drop)
    }

    /// Proposes the end of a call, without the parts that the state machine refuses.
    async fn propose_end(
        &self,
        call: &ToolCall,
        request_id: &str,
        end: &mut EndCall,
    ) -> Result<Answer, Failure> {
        let body = Body::EndCall(end.clone());
        let logged = self
            .replica
            .propose_for(&call.principal, request_id, body)
            .await;
        if let Err(Failure::Rejected(rejection)) = &logged {
            let is_changed = match rejection.kind {
                // The session has ended. The end of the call is logged without it.
                RejectionKind::NotFound | RejectionKind::Lost => {
                    !std::mem::take(&mut end.session_id).is_empty()
                }
                // The result is too large for the log. Its digest is enough.
                RejectionKind::Invalid => !std::mem::take(&mut end.result).is_empty(),
                _ => false,
            };
            if is_changed {
                let body = Body::EndCall(end.clone());
                return self
                    .replica
                    .propose_for(&call.principal, request_id, body)
                    .await;
            }
        }
        logged
    }

    /// The failure of a call that has run, but whose result is not in the log.
    pub(crate) fn not_logged(&self, call: &ToolCall, failure: Failure) -> Failure {
        let message = format!(
            "the result of call {} is not in the log: {}; it may be done; hint: check whether it took effect",
            call.call_id,
            self.replica.status(failure).message()
        );
        Failure::uncertain(ErrorKind::Unknown, message)
    }
}
