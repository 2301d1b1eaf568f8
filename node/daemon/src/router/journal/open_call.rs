//! A call of a pool with `journal = "full"`, from its start in the log to its end.

use std::sync::Arc;

use snakepit_machine::EndCall;
use snakepit_pool::ToolCall;
use tokio::task::JoinHandle;

use super::{RunningCall, cancelled, end_id, failed, start_id, stopped};
use crate::failure::Failure;
use crate::router::Router;

/// A call whose start is in the log. If it is dropped, the log gets its end as cancelled.
pub(crate) struct OpenCall {
    router: Arc<Router>,
    call: Arc<ToolCall>,
    /// `None` after its end.
    running: Option<RunningCall>,
}

impl OpenCall {
    /// Logs the start of a call. If the caller goes away meanwhile, the end follows.
    pub(crate) async fn start(router: &Arc<Router>, call: &Arc<ToolCall>) -> Result<Self, Failure> {
        let start = {
            let (router, call) = (router.clone(), call.clone());
            async move {
                // Other nodes may see the start in the log before this one gets the answer.
                let running = Some(RunningCall::new(&router, &call.call_id));
                let request_id = start_id(&call.call_id);
                router.log_start(&call, &request_id, 1, true).await?;
                Ok(Self {
                    router,
                    call,
                    running,
                })
            }
        };
        router.tasks.spawn(start).await.map_err(stopped)?
    }

    /// Logs the end of the call. This continues if the caller goes away.
    pub(crate) async fn end(mut self, ending: EndCall) -> Result<(), Failure> {
        self.spawn_end(ending).await.map_err(stopped)?
    }

    /// Logs nothing, because a commit has written the end.
    pub(crate) fn discard(mut self) {
        self.running = None;
    }

    fn spawn_end(&mut self, ending: EndCall) -> JoinHandle<Result<(), Failure>> {
        let (router, call, running) = (self.router.clone(), self.call.clone(), self.running.take());
        self.router.tasks.spawn(async move {
            let _running = running;
            let request_id = end_id(&call.call_id);
            router.log_end_or_warn(&call, &request_id, ending).await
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
