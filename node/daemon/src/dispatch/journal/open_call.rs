//! The journal for `journal = "full"`: once the start of a call is logged, its outcome is logged too, even if the
//! caller disconnects.

use std::sync::Arc;

use snakepit_machine::EndCall;
use snakepit_pool::ToolCall;

use super::{
    CallJournal, RunningCall, cancelled_error, completion_from_failure, end_request_id,
    start_request_id,
};
use crate::failure::Failure;

/// A call whose start has been logged. Dropping it logs the call as cancelled.
pub(crate) struct OpenCall {
    journal: Arc<CallJournal>,
    call: Arc<ToolCall>,
    /// `None` once the call has ended.
    running: Option<RunningCall>,
}

impl OpenCall {
    /// Logs the start of a call. If the caller disconnects meanwhile, the call is logged as cancelled.
    pub(crate) async fn start(
        journal: &Arc<CallJournal>,
        call: &Arc<ToolCall>,
        tool_version: String,
    ) -> Result<Self, Failure> {
        let start = {
            let (journal, call) = (journal.clone(), call.clone());
            async move {
                let running = Some(journal.mark_running(&call.call_id));
                let request_id = start_request_id(&call.call_id);
                journal
                    .log_start(&call, &tool_version, &request_id, 1, true)
                    .await?;
                Ok(Self {
                    journal,
                    call,
                    running,
                })
            }
        };
        journal.spawn(start).await?
    }

    /// Logs the completion of the call. The write continues if the caller disconnects.
    pub(crate) async fn end(mut self, end: EndCall) -> Result<(), Failure> {
        self.spawn_log_completion(end).await?
    }

    /// Logs nothing, because a commit has already logged the completion.
    pub(crate) fn discard(mut self) {
        self.running = None;
    }

    fn spawn_log_completion(
        &mut self,
        end: EndCall,
    ) -> impl Future<Output = Result<Result<(), Failure>, Failure>> + use<> {
        let (journal, call, running) =
            (self.journal.clone(), self.call.clone(), self.running.take());
        self.journal.spawn(async move {
            let _running = running;
            let request_id = end_request_id(&call.call_id);
            journal
                .log_completion_or_warn(&call, &request_id, end)
                .await
        })
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        // Without a runtime, the process is exiting.
        if self.running.is_some() && tokio::runtime::Handle::try_current().is_ok() {
            drop(self.spawn_log_completion(completion_from_failure(&cancelled_error())));
        }
    }
}
