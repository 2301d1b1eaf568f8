//! Decides whether a call runs directly or as a job.
//!
//! - A unary call is a job if its tool is durable.
//! - A stream is a job if its tool is serial, or has a `rate` or `running_max`. It is refused if the client can't follow
//!   jobs.
//! - A unary call's idempotency key keeps the plan of its first use, even if the tool has since become durable or
//!   stopped being durable. Otherwise, a retry could run the tool a second time.

use std::sync::Arc;

use snakepit_pool::{Journal, ToolCall};

use super::Router;
use crate::dispatch::journal::{CallRecorder, track_reads};
use crate::failure::Failure;
use crate::messages::outcome::LoggedOutcome;
use crate::request::RequestContext;

/// The kind of response that the client expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallMode {
    Unary,
    /// A stream of chunks.
    Stream,
    /// A stream, for a client that can also follow a job (`with_job`).
    StreamOrJob,
}

/// How a call runs.
pub(super) enum CallPlan {
    /// Submit a job, or find the one that an earlier attempt submitted, and follow it.
    Job,
    /// Send the call straight to a worker.
    Direct {
        journal: Journal,
        /// Whether the tool is durable, or still unknown.
        may_be_durable: bool,
    },
}

impl Router {
    /// Decides how a call runs, and prepares a direct call for its journal.
    pub(super) async fn plan(
        &self,
        call: &mut ToolCall,
        mode: CallMode,
        context: &RequestContext,
    ) -> Result<CallPlan, Failure> {
        match mode {
            CallMode::Unary if context.resumes_job => return Ok(CallPlan::Job),
            CallMode::StreamOrJob if self.is_job_stream(call).await? => return Ok(CallPlan::Job),
            CallMode::Unary => {}
            CallMode::Stream | CallMode::StreamOrJob => call.assignment = Some(Arc::default()),
        }
        let (journal, is_durable) = if mode != CallMode::Unary && is_resumed(call) {
            // A resumed stream continues from the log, so it doesn't need its tool.
            (Journal::Full, Some(false))
        } else {
            self.wait_for_pool(call).await?;
            self.catalog.journal_and_durability(call)
        };
        let may_be_durable = is_durable != Some(false);
        let is_durable = is_durable == Some(true);
        if mode == CallMode::Unary {
            if self.has_job_for_key(call)? || (is_durable && !self.is_key_used(call).await?) {
                return Ok(CallPlan::Job);
            }
        } else if is_durable && self.catalog.is_limited(call.tool(), &call.pool) == Some(true) {
            // This client wouldn't notice if the job restarted.
            return Err(Failure::Refused(format!(
                "tool {} is serial or has a rate or concurrency limit, so its stream is a job, which this client cannot follow; hint: upgrade the client, set with_job over gRPC, or call the tool without streaming",
                call.tool()
            )));
        }
        track_reads(call, journal);
        Ok(CallPlan::Direct {
            journal,
            may_be_durable,
        })
    }

    /// Whether a stream is a job, for a client that can follow one. Only such streams may have an idempotency key.
    async fn is_job_stream(&self, call: &ToolCall) -> Result<bool, Failure> {
        let has_key = !call.idempotency_key.is_empty();
        let mut needs_job = Some(false);
        if !is_resumed(call) {
            self.wait_for_pool(call).await?;
            // `wait_for_pool` skips calls with a key. Unless the job already exists, the tool must be known, so wait
            // for it here.
            if has_key && !self.has_job_for_key(call)? {
                Box::pin(self.catalog.wait_for_called_tool(call)).await?;
            }
            needs_job = self.catalog.is_limited(call.tool(), &call.pool);
        }
        match needs_job {
            Some(false) if has_key => Err(Failure::Invalid(format!(
                "tool {} is not serial, so its stream cannot have an idempotency key; hint: omit the key, or submit a job and stream that",
                call.tool()
            ))),
            flag => Ok(flag.unwrap_or(has_key)),
        }
    }

    /// Waits until a call's pool is known, since the pool determines the journal. A failure is recorded as the call's
    /// outcome. A call with an idempotency key doesn't wait here, because the log may already have its response.
    pub(super) async fn wait_for_pool(&self, call: &ToolCall) -> Result<(), Failure> {
        if !call.idempotency_key.is_empty() || self.catalog.has_tool(call.tool(), &call.pool) {
            return Ok(());
        }
        let is_recorded = self.catalog.journal_and_durability(call).0 != Journal::Off;
        let recorder = is_recorded.then(|| Box::new(CallRecorder::start(&self.journal, call)));
        let waited = Box::pin(self.catalog.wait_for_called_tool(call)).await;
        match (recorder, &waited) {
            (Some(recorder), Ok(())) => recorder.discard(),
            (Some(recorder), Err(failure)) => {
                recorder.record_outcome(LoggedOutcome::from_failure(failure))
            }
            (None, _) => {}
        }
        waited
    }
}

/// Whether a stream continues an earlier one.
pub(super) fn is_resumed(call: &ToolCall) -> bool {
    !call.request.resume_call_id.is_empty()
}
