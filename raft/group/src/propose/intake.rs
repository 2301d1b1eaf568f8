//! Adds commands to the queue, within its limits for batches and bytes.

use std::sync::Arc;

use snakepit_machine::{Command, Reason, Rejection};
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::ProposeError;
use crate::propose::queue::{BatchResult, CommandBatch, Stage};
use crate::runtime::Instant;

/// The sending side of the queue; cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Intake {
    queue: mpsc::Sender<CommandBatch>,
    bytes: Arc<Semaphore>,
    bytes_max: usize,
}

impl Intake {
    pub(crate) fn new(queue: mpsc::Sender<CommandBatch>, bytes_max: usize) -> Self {
        Self {
            queue,
            bytes: Arc::new(Semaphore::new(bytes_max)),
            bytes_max,
        }
    }

    /// Add commands that must be written to the same log entry. With the returned stage, the caller can cancel them.
    pub(crate) fn enqueue(
        &self,
        commands: Vec<Command>,
        bytes: usize,
        forwarded: bool,
    ) -> Result<(oneshot::Receiver<BatchResult>, Stage), ProposeError> {
        self.enqueue_until(commands, bytes, forwarded, None)
    }

    /// The same for commands that must not take effect if they reach the leader after `deadline`.
    pub(crate) fn enqueue_until(
        &self,
        commands: Vec<Command>,
        bytes: usize,
        forwarded: bool,
        deadline: Option<Instant>,
    ) -> Result<(oneshot::Receiver<BatchResult>, Stage), ProposeError> {
        let size = bytes.clamp(1, self.bytes_max);
        let size = u32::try_from(size).unwrap_or(u32::MAX);
        let Ok(permit) = self.bytes.clone().try_acquire_many_owned(size) else {
            let state = format!("the waiting writes have reached {} bytes", self.bytes_max);
            return Err(overloaded(&state, "propose_queue_bytes_max"));
        };
        let (reply, result) = oneshot::channel();
        let stage = Stage::default();
        let batch = CommandBatch {
            commands,
            bytes,
            refused: Vec::new(),
            forwarded,
            deadline,
            stage: stage.clone(),
            reply: Some(reply),
            _permit: permit,
        };
        match self.queue.try_send(batch) {
            Ok(()) => Ok((result, stage)),
            Err(mpsc::error::TrySendError::Full(_)) => {
                let state = format!("{} writes are waiting", self.queue.max_capacity());
                Err(overloaded(&state, "propose_queue_max"))
            }
            Err(mpsc::error::TrySendError::Closed(_)) => Err(ProposeError::Stopping),
        }
    }
}

fn overloaded(state: &str, limit: &'static str) -> ProposeError {
    let message = format!("{state}, the limit {limit}; hint: back off and retry");
    let rejection = Rejection::exhausted(message).because(Reason::Overloaded);
    ProposeError::Exhausted(rejection.with_limit(limit))
}
