//! The queue of commands that wait to be written to the log, with its limits for batches and bytes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use snakepit_machine::{Body, Command, Outcome, Reason, Rejection};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use crate::ProposeError;
use crate::runtime::{Instant, planted};

/// The index of the log entry, and the outcome of each command.
pub(crate) type BatchResult = Result<(u64, Vec<Outcome>), ProposeError>;

const WAITING: u8 = 0;
const SENT: u8 = 1;
const CANCELLED: u8 = 2;
const IN_DOUBT: u8 = 3;

/// The progress of a batch, shared by its sender and its caller. A cancelled batch is never sent, and a batch that may
/// take effect cannot be cancelled.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stage(Arc<AtomicU8>);

impl Stage {
    /// Change the stage if it is `from`. Returns the stage before.
    fn change(&self, from: u8, to: u8) -> u8 {
        let result = self
            .0
            .compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire);
        result.unwrap_or_else(|current| current)
    }

    /// Returns true if the commands may be sent because the caller has not cancelled them.
    pub(crate) fn mark_sent(&self) -> bool {
        self.change(WAITING, SENT) != CANCELLED
    }

    /// Returns true if the commands have had no effect and never will.
    pub(crate) fn cancel(&self) -> bool {
        matches!(self.change(WAITING, CANCELLED), WAITING | CANCELLED)
    }

    /// The last attempt definitely had no effect. The batch can be cancelled again, unless it is in doubt.
    pub(crate) fn mark_not_done(&self) {
        self.change(SENT, WAITING);
    }

    /// The last attempt may have taken effect. Later attempts do not change that.
    pub(crate) fn mark_in_doubt(&self) {
        self.change(SENT, IN_DOUBT);
    }

    /// Whether an earlier attempt may have taken effect.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.0.load(Ordering::Acquire) == IN_DOUBT
    }
}

/// Commands that are written to the same log entry, and the channel for their result.
#[derive(Debug)]
pub(crate) struct CommandBatch {
    pub(crate) commands: Vec<Command>,
    pub(crate) bytes: usize,
    /// Positions of the commands that were refused and removed from `commands`, and the outcome of each.
    pub(crate) refused: Vec<(usize, Outcome)>,
    /// The batch must not be forwarded: another node has forwarded it to this one, or only the leader may propose it.
    pub(crate) forwarded: bool,
    /// The caller stops waiting then. It may repeat the commands, so they must not reach the leader later.
    pub(crate) deadline: Option<Instant>,
    pub(crate) stage: Stage,
    pub(crate) reply: Option<oneshot::Sender<BatchResult>>,
    /// Bytes that the batch occupies in the queue.
    pub(crate) _permit: OwnedSemaphorePermit,
}

impl CommandBatch {
    /// Whether the commands can safely be sent twice.
    pub(crate) fn is_repeatable(&self) -> bool {
        self.commands.iter().all(|command| {
            !command.origin.request_id.is_empty()
                || matches!(
                    command.body,
                    Body::TouchSession(_) | Body::ExpireSession(_) | Body::StartNewJob(_)
                )
        })
    }

    /// The first version of the state machine that knows all its commands.
    pub(crate) fn since(&self) -> u32 {
        let versions = self.commands.iter().map(|command| command.body.since());
        versions.max().unwrap_or(0)
    }

    /// Mark the commands as repeated: an earlier attempt may have taken effect.
    pub(crate) fn mark_repeated(&mut self) {
        planted!(ForgetEnds => return);
        for command in &mut self.commands {
            command.origin.is_repeat = true;
        }
    }

    /// Remove the commands that need disk space, for the given reason. Another node forwards the commands of many callers
    /// as one batch, so each of them gets its own outcome. Returns `None` if no command is left.
    ///
    /// Commands that may have taken effect stay: a refusal would mean that they were not done.
    pub(crate) fn refuse_without_space(mut self, reason: &str) -> Option<Self> {
        let is_accepted =
            |command: &Command| command.body.is_allowed_when_full() || command.origin.is_repeat;
        let mut accepted: Vec<bool> = self.commands.iter().map(is_accepted).collect();
        planted!(RefuseTogether => if accepted.contains(&false) { accepted.fill(false) });
        let rejection = || Rejection::exhausted(reason).because(Reason::DiskFull);
        if !accepted.contains(&true) {
            self.answer(Err(ProposeError::Exhausted(rejection())));
            return None;
        }
        let refused = accepted
            .iter()
            .enumerate()
            .filter(|(_, accepted)| !**accepted);
        let outcome = || Err(rejection());
        self.refused = refused.map(|(position, _)| (position, outcome())).collect();
        let mut accepted = accepted.into_iter();
        self.commands.retain(|_| accepted.next() == Some(true));
        Some(self)
    }

    /// Whether the caller has stopped waiting for the result.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.reply.as_ref().is_none_or(oneshot::Sender::is_closed)
    }

    pub(crate) fn answer(mut self, result: BatchResult) {
        self.reply(result);
    }

    fn reply(&mut self, mut result: BatchResult) {
        if let Some(reply) = self.reply.take() {
            if let Ok((_, outcomes)) = &mut result {
                for (position, outcome) in self.refused.drain(..) {
                    outcomes.insert(position, outcome);
                }
            }
            // The caller may have stopped waiting.
            let _ = reply.send(result);
        }
    }
}

impl Drop for CommandBatch {
    /// If the node stops after it has sent a batch, the batch may have taken effect. A node that forwarded it must not
    /// assume the opposite and send it again.
    fn drop(&mut self) {
        self.reply(Err(match self.stage.cancel() {
            true => ProposeError::Stopping,
            false => ProposeError::Unknown("the node stopped before the write was answered".into()),
        }));
    }
}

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
