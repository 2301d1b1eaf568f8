//! The entry of every tool call with one response. Runs the call, and records it as its pool's journal requires.

use std::sync::Arc;

use snakepit_pool::{Journal, ToolCall};
use snakepit_proto::bridge::ExecuteToolResponse;

use crate::calls::Router;
use crate::dispatch::journal::{ending_with_result, note_reads};
use crate::dispatch::{CallEnd, OpenCall};
use crate::failure::Failure;
use crate::replica::RequestContext;

impl Router {
    /// Runs a call on a suitable worker, and records it as its pool's journal requires.
    ///
    /// If the caller goes away, the call is cancelled. A call with an idempotency key continues, because the caller can
    /// get its response later. It holds the permit of its request until its end.
    pub(crate) async fn execute(
        &self,
        mut call: ToolCall,
        context: &mut RequestContext,
    ) -> Result<ExecuteToolResponse, Failure> {
        if context.resumes_job {
            return Box::pin(self.durable.call_durable(call, context)).await;
        }
        self.intake.wait_for_pool_of(&call).await?;
        let (journal, is_durable) = self.catalog.treatment_of(&call);
        if self.durable.is_job(&call, is_durable == Some(true)).await? {
            return Box::pin(self.durable.call_durable(call, context)).await;
        }
        note_reads(&mut call, journal);
        call.atomic = self.committer.can_commit(&call).await?;
        if !call.idempotency_key.is_empty() {
            return match is_durable {
                Some(false) => Box::pin(self.idempotency.run_once(call, journal, context)).await,
                _ => Box::pin(self.durable.run_once_or_submit(call, journal, context)).await,
            };
        }
        match journal {
            Journal::Off => self.executor.run(&call, &mut CallEnd::Off).await,
            Journal::Outcome => {
                let mut end = CallEnd::Record(self.intake.recorder(&call).into());
                let result = self.executor.run(&call, &mut end).await;
                if let CallEnd::Record(recorder) = end {
                    recorder.record(&result);
                }
                result
            }
            Journal::Full => Box::pin(self.run_with_log(Arc::new(call))).await,
        }
    }

    /// Logs the start of a call, runs it, and logs its end before the response.
    async fn run_with_log(&self, call: Arc<ToolCall>) -> Result<ExecuteToolResponse, Failure> {
        let open = OpenCall::start(&self.journal, &call, self.catalog.tool_version(&call)).await?;
        let mut call_end = CallEnd::Event;
        let result = self.executor.run(&call, &mut call_end).await;
        match call_end {
            CallEnd::Written => open.discard(),
            _ => open.end(ending_with_result(&result)).await?,
        }
        result
    }
}
