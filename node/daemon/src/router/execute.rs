//! The entry of every tool call with one response. Runs the call, and records it as its pool's journal requires.

use std::sync::Arc;

use prost::Message as _;
use snakepit_machine::EndCall;
use snakepit_pool::{Journal, ToolCall};
use snakepit_proto::bridge::ExecuteToolResponse;
use tokio::sync::oneshot;
use tokio::task::JoinError;

use super::call_log::{CallRecorder, RunningCall};
use super::commit::CallEnd;
use super::journal::{cancelled, ending, failed};
use super::reads::note_reads;
use crate::failure::Failure;
use crate::replica::RequestPermit;
use crate::router::Router;

impl Router {
    /// Runs a call on a suitable worker, and records it as its pool's journal requires.
    ///
    /// If the caller goes away, the call is cancelled. A call with an idempotency key continues, because the caller can
    /// get its response later. It holds `permit` until its end.
    pub(crate) async fn execute(
        self: &Arc<Self>,
        mut call: ToolCall,
        permit: Option<RequestPermit>,
    ) -> Result<ExecuteToolResponse, Failure> {
        self.wait_for_pool_of(&call).await?;
        let journal = self.journal_of(&call);
        note_reads(&mut call, journal);
        call.atomic = self.can_commit(&call).await?;
        if !call.idempotency_key.is_empty() {
            return Box::pin(self.run_once(call, journal, permit)).await;
        }
        match journal {
            Journal::Off => self.run(&call, &mut CallEnd::Off).await,
            Journal::Outcome => {
                let mut end = CallEnd::Record(CallRecorder::start(self, &call).into());
                let result = self.run(&call, &mut end).await;
                if let CallEnd::Record(recorder) = end {
                    recorder.record(&result);
                }
                result
            }
            Journal::Full => {
                Box::pin(self.log_start(&call, &start_id(&call.call_id), 1, true)).await?;
                Box::pin(self.run_and_log_end(call)).await
            }
        }
    }

    /// Runs a call whose start is in the log, and logs its end before the response. The end is also logged if the caller
    /// goes away.
    async fn run_and_log_end(
        self: &Arc<Self>,
        call: ToolCall,
    ) -> Result<ExecuteToolResponse, Failure> {
        let running = RunningCall::new(self, &call.call_id);
        let call = Arc::new(call);
        let (end, ended) = oneshot::channel();
        let logged = self.tasks.spawn({
            let (router, call) = (self.clone(), call.clone());
            async move {
                let _running = running;
                let ending = ended.await.unwrap_or_else(|_| Some(failed(&cancelled())));
                // The commit of an atomic tool has logged the end.
                let Some(ending) = ending else { return Ok(()) };
                let call_id = &call.call_id;
                let logged = router.log_end(&call, &end_id(call_id), ending).await;
                if let Err(failure) = &logged {
                    tracing::warn!(?failure, call_id, "the end of a call is not in the log");
                }
                logged.map(|_| ())
            }
        });
        let mut call_end = CallEnd::Event;
        let result = self.run(&call, &mut call_end).await;
        let is_written = matches!(call_end, CallEnd::Written);
        let _ = end.send((!is_written).then(|| ending_with_result(&result)));
        logged.await.unwrap_or_else(|error| Err(stopped(error)))?;
        result
    }
}

/// How a call ended, with its response.
pub(super) fn ending_with_result(result: &Result<ExecuteToolResponse, Failure>) -> EndCall {
    let response = result.as_ref().ok();
    EndCall {
        result: response.map_or_else(Vec::new, ExecuteToolResponse::encode_to_vec),
        ..ending(result)
    }
}

/// The failure of a call whose task has stopped, because the node stops.
pub(super) fn stopped(_: JoinError) -> Failure {
    cancelled()
}

/// The request id for the start of a call.
pub(super) fn start_id(call_id: &str) -> String {
    format!("call:{call_id}:start")
}

/// The request id for the end of a call.
pub(super) fn end_id(call_id: &str) -> String {
    format!("call:{call_id}:end")
}
