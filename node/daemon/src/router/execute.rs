//! The entry of every tool call with one response. Runs the call, and records it as its pool's journal requires.

use std::sync::Arc;

use snakepit_pool::{Journal, ToolCall};
use snakepit_proto::bridge::ExecuteToolResponse;

use super::journal::{CallEnd, CallRecorder, OpenCall, ending_with_result, note_reads};
use crate::failure::Failure;
use crate::replica::RequestContext;
use crate::router::Router;

impl Router {
    /// Runs a call on a suitable worker, and records it as its pool's journal requires.
    ///
    /// If the caller goes away, the call is cancelled. A call with an idempotency key continues, because the caller can
    /// get its response later. It holds the permit of its request until its end.
    pub(crate) async fn execute(
        self: &Arc<Self>,
        mut call: ToolCall,
        context: &mut RequestContext,
    ) -> Result<ExecuteToolResponse, Failure> {
        if context.resumes_job {
            return Box::pin(self.call_durable(call, context)).await;
        }
        self.wait_for_pool_of(&call).await?;
        let (journal, is_durable) = self.treatment_of(&call);
        if self.is_job(&call, is_durable == Some(true)).await? {
            return Box::pin(self.call_durable(call, context)).await;
        }
        note_reads(&mut call, journal);
        call.atomic = self.can_commit(&call).await?;
        if !call.idempotency_key.is_empty() {
            return match is_durable {
                Some(false) => Box::pin(self.run_once(call, journal, context)).await,
                _ => Box::pin(self.run_once_or_submit(call, journal, context)).await,
            };
        }
        match journal {
            Journal::Off => self.run(&call, &mut CallEnd::Off).await,
            Journal::Outcome => {
                let mut end = CallEnd::Record(self.recorder(&call).into());
                let result = self.run(&call, &mut end).await;
                if let CallEnd::Record(recorder) = end {
                    recorder.record(&result);
                }
                result
            }
            Journal::Full => Box::pin(self.run_with_log(Arc::new(call))).await,
        }
    }

    /// Begins the record of a call.
    pub(super) fn recorder(&self, call: &ToolCall) -> CallRecorder {
        CallRecorder::start(&self.journal, call, &self.tool_version(call))
    }

    /// Logs the start of a call, runs it, and logs its end before the response.
    async fn run_with_log(
        self: &Arc<Self>,
        call: Arc<ToolCall>,
    ) -> Result<ExecuteToolResponse, Failure> {
        let open = OpenCall::start(&self.journal, &call, self.tool_version(&call)).await?;
        let mut call_end = CallEnd::Event;
        let result = self.run(&call, &mut call_end).await;
        match call_end {
            CallEnd::Written => open.discard(),
            _ => open.end(ending_with_result(&result)).await?,
        }
        result
    }

    /// Runs a call on a suitable worker. Only the calls of atomic tools need more than that.
    pub(super) async fn run(
        self: &Arc<Self>,
        call: &ToolCall,
        end: &mut CallEnd,
    ) -> Result<ExecuteToolResponse, Failure> {
        let mut first_run = None;
        if !self.takes_values(call) {
            let run = |node, mut call: ToolCall| {
                // With a read index, the call would get values.
                call.read_index = 0;
                self.run_at(node, call)
            };
            let (mut response, attempts) = self.run_with_retries(call, None, run).await?;
            response.attempts = attempts;
            if response.commit.is_empty() && !response.outdated {
                return Ok(response);
            }
            first_run = Some(Box::new(response));
        }
        self.run_until_committed(call, first_run, end).await
    }
}
