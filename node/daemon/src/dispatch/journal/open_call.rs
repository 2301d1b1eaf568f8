//! A call of a pool with `journal = "full"`, from its start in the log to its end.

use std::sync::Arc;

use snakepit_machine::EndCall;
use snakepit_pool::ToolCall;

use super::{CallJournal, RunningCall, cancelled, end_id, failed, start_id};
use crate::failure::Failure;

/// A call whose start is in the log. If it is dropped, the log gets its end as cancelled.
pub(crate) struct OpenCall {
    journal: Arc<CallJournal>,
    call: Arc<ToolCall>,
    /// `None` after its end.
    running: Option<RunningCall>,
}

impl OpenCall {
    /// Logs the start of a call. If the caller goes away meanwhile, the end follows.
    pub(crate) async fn start(
        journal: &Arc<CallJournal>,
        call: &Arc<ToolCall>,
        tool_version: String,
    ) -> Result<Self, Failure> {
        let start = {
            let (journal, call) = (journal.clone(), call.clone());
            async move {
                let running = Some(journal.mark_running(&call.call_id));
                let request_id = start_id(&call.call_id);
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

    /// Logs the end of the call. This continues if the caller goes away.
    pub(crate) async fn end(mut self, ending: EndCall) -> Result<(), Failure> {
        self.spawn_end(ending).await?
    }

    /// Logs nothing, because a commit has written the end.
    pub(crate) fn discard(mut self) {
        self.running = None;
    }

    fn spawn_end(
        &mut self,
        ending: EndCall,
    ) -> impl Future<Output = Result<Result<(), Failure>, Failure>> + use<> {
        let (journal, call, running) =
            (self.journal.clone(), self.call.clone(), self.running.take());
        self.journal.spawn(async move {
            let _running = running;
            let request_id = end_id(&call.call_id);
            journal.log_end_or_warn(&call, &request_id, ending).await
        })
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        // Without a runtime, the process is exiting.
        if self.running.is_some() && tokio::runtime::Handle::try_current().is_ok() {
            drop(self.spawn_end(failed(&cancelled())));
        }
    }
}
