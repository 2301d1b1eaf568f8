//! What must follow a change of the state, outside its lock.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::call::{CallContext, CallOutcome, CallResult};
use crate::error::CallError;
use crate::state::circuit::Circuit;
use crate::state::ticket::ResultSender;
use crate::stream::connection::Connection;

/// A call that was assigned to a worker. Only recorded if events have a subscriber.
pub(crate) struct Dispatched {
    pub(crate) queue_time: Duration,
    pub(crate) context: CallContext,
    pub(crate) correlation_id: String,
}

/// What must follow a change of the state, without the lock.
#[derive(Default)]
pub(crate) struct Effects {
    pub(crate) answers: Vec<(ResultSender, Result<CallOutcome, CallError>)>,
    /// Reservations that have got a slot.
    pub(crate) granted: Vec<oneshot::Sender<()>>,
    pub(crate) wake: Vec<Arc<Connection>>,
    pub(crate) queue_times: Vec<Duration>,
    /// From admission to answer.
    pub(crate) finished: Vec<(Duration, CallResult)>,
    pub(crate) calls_moved: u64,
    /// Tools whose circuit has changed, with the new circuit.
    pub(crate) circuit_changes: Vec<(String, Circuit)>,
    pub(crate) dispatched: Vec<Dispatched>,
}

impl Effects {
    /// Answer the callers and wake the workers. Call this without the lock.
    pub(crate) fn apply(self) {
        for (reply, answer) in self.answers {
            reply.send(answer);
        }
        for granted in self.granted {
            let _ = granted.send(());
        }
        for connection in self.wake {
            connection.wake();
        }
    }
}
