//! Decides whether a call runs directly or as a job.
//!
//! - A call or a stream is a job if its tool is durable.
//! - A client that can't follow jobs gets the items as ordinary chunks. It is refused if the tool is serial, or has a
//!   `rate` or `running_max`.
//! - A unary call's idempotency key keeps the plan of its first use, even if the tool has since become durable or
//!   stopped being durable. Otherwise, a retry could run the tool a second time.

use std::sync::Arc;

use snakepit_pool::{Journal, Provider, ToolCall};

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
        if !call.pool.is_empty() || is_resumed(call) {
            return self.plan_in_pool(call, mode, context).await;
        }
        let choice = self
            .catalog
            .choose_pool(call.tool(), &context.origin.worker);
        call.pool = choice.clone().unwrap_or_default();
        let plan = self.plan_in_pool(call, mode, context).await?;
        if matches!(plan, CallPlan::Job) {
            // The submit chooses its pool again, and keeps that choice out of its digest.
            call.pool.clear();
        } else if let Err(ambiguity) = choice
            && !(mode == CallMode::Unary && self.is_key_used(call).await?)
        {
            return Err(Failure::Refused(ambiguity));
        }
        Ok(plan)
    }

    async fn plan_in_pool(
        &self,
        call: &mut ToolCall,
        mode: CallMode,
        context: &RequestContext,
    ) -> Result<CallPlan, Failure> {
        match mode {
            CallMode::Unary if context.resumes_job => return Ok(CallPlan::Job),
            CallMode::StreamOrJob if self.is_job_stream(call, context).await? => {
                return Ok(CallPlan::Job);
            }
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
            // Such a tool may be atomic, and this client can't be told that its items are provisional.
            return Err(Failure::Refused(format!(
                "tool {} is serial or has a rate or concurrency limit, so its stream is a job, which this client cannot follow; hint: upgrade the client, set with_job over gRPC, or call the tool without streaming",
                call.tool()
            )));
        } else if is_durable && self.streams_as_job(call, context).await? == Some(true) {
            return Ok(CallPlan::Job);
        }
        track_reads(call, journal);
        Ok(CallPlan::Direct {
            journal,
            may_be_durable,
        })
    }

    /// Whether a stream is a job, for a client that can follow one. Only such streams may have an idempotency key.
    async fn is_job_stream(
        &self,
        call: &ToolCall,
        context: &RequestContext,
    ) -> Result<bool, Failure> {
        let has_key = !call.idempotency_key.is_empty();
        let mut needs_job = Some(false);
        if !is_resumed(call) {
            self.wait_for_pool(call).await?;
            // `wait_for_pool` skips calls with a key. Unless the job already exists, the tool must be known, so wait
            // for it here.
            if has_key && !self.has_job_for_key(call)? {
                Box::pin(self.catalog.wait_for_called_tool(call)).await?;
            }
            needs_job = self.streams_as_job(call, context).await?;
        }
        match needs_job {
            Some(false) if has_key => Err(Failure::Invalid(format!(
                "tool {} is not durable, so its stream cannot have an idempotency key; hint: omit the key, or submit a job and stream that",
                call.tool()
            ))),
            flag => Ok(flag.unwrap_or(has_key)),
        }
    }

    /// Whether the streams of a call's tool are jobs. `None` if no pool currently has the tool.
    async fn streams_as_job(
        &self,
        call: &ToolCall,
        context: &RequestContext,
    ) -> Result<Option<bool>, Failure> {
        let is_durable_stream = |provider: Provider<'_>| {
            provider.durable().is_some() && provider.spec.is_some_and(|it| it.supports_streaming)
        };
        let (tool, pool) = (call.tool(), &call.pool);
        let is_durable_stream = self
            .catalog
            .read_providers(tool, pool, is_durable_stream)
            .any(|it| it);
        // A tool can't wait for a job, so a job without safe defaults keeps its direct streams.
        if is_durable_stream && !Box::pin(self.jobs.is_from_earlier_job(context)).await? {
            return Ok(Some(true));
        }
        Ok(self.catalog.is_limited(tool, pool))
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
