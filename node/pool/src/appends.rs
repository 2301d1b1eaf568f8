//! The interface between the pools, which receive the appends to workflows' journals, and the node, which commits them.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use snakepit_proto::worker::{Append, AppendOutcome};

use crate::call::{CallContext, ToolCall};

/// Serves the appends of workers. Its methods are called with the lock of a pool, so they must not block.
pub trait AppendService: Send + Sync {
    /// The sink for the appends of an attempt in one worker. No response may exceed `response_bytes_max`. None if the node has
    /// stopped.
    fn open(
        &self,
        call: &ToolCall,
        context: CallContext,
        response_bytes_max: usize,
    ) -> Option<Arc<dyn AppendSink>>;

    /// The answer to an append that reaches no sink.
    fn refuse(&self, append: &Append, refusal: AppendRefusal) -> AppendOutcome;
}

/// Receives the appends of one attempt.
pub trait AppendSink: Send + Sync {
    /// Commit an append. The pool polls these futures for the first time in the order of the appends, and runs them to their
    /// end even if the worker has gone.
    fn append(self: Arc<Self>, append: Append) -> BoxFuture<'static, AppendOutcome>;
}

/// Why a pool refuses an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendRefusal {
    /// The worker has no running attempt with this sequence.
    #[error("the attempt that sent this append has ended; hint: end the workflow's function")]
    NoAttempt,
    /// The worker's unanswered appends are too large.
    #[error("the worker's unanswered appends have reached {0} bytes; hint: back off and retry")]
    TooManyBytes(usize),
}
