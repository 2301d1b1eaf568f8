//! Which worker got a streaming call. Its chunks do not say so.

use std::sync::Arc;

use parking_lot::Mutex;

/// The worker of a call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assigned {
    /// The node of the worker. None: this node.
    pub node: Option<u64>,
    /// The pool of the worker.
    pub pool: String,
    /// The [`WorkerLabel`](snakepit_machine::WorkerLabel) of the worker.
    pub label: Arc<str>,
    /// Time from admission until the worker was chosen, in microseconds.
    pub queued_us: u64,
}

/// Receives the worker of a call. All attempts of the call share it.
#[derive(Debug, Default)]
pub struct Assignment(Mutex<Option<Assigned>>);

impl Assignment {
    /// Record that a worker got the call.
    pub fn set(&self, assigned: Assigned) {
        *self.0.lock() = Some(assigned);
    }

    /// The last worker that got the call, if any.
    pub fn get(&self) -> Option<Assigned> {
        self.0.lock().clone()
    }
}
