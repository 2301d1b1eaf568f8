//! What a call has in addition if it is an attempt of a job.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prost::Message as _;
use snakepit_proto::worker;

/// Maximum size of the progress of an attempt.
const PROGRESS_BYTES_MAX: usize = 64 << 10;

/// One start of a job. It waits for a worker as long as its pool has one, and its time limit begins when it gets one.
#[derive(Debug)]
pub struct JobAttempt {
    pub(crate) description: worker::JobAttempt,
    pub(crate) time_limit: Duration,
    /// Only then may it wait at a busy worker. If that one dies, nobody knows whether the tool has begun.
    pub(crate) is_repeatable: bool,
    deadline: OnceLock<Instant>,
    progress: Mutex<Option<Box<worker::Progress>>>,
}

impl JobAttempt {
    /// An attempt that has no worker yet. The tool gets `description`.
    pub fn new(description: worker::JobAttempt, time_limit: Duration, is_repeatable: bool) -> Self {
        Self {
            description,
            time_limit,
            is_repeatable,
            deadline: OnceLock::new(),
            progress: Mutex::default(),
        }
    }

    /// When its time ends. None until it has a worker for the first time.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline.get().copied()
    }

    /// The attempt gets a worker. Returns its deadline.
    pub(crate) fn begin(&self, now: Instant) -> Instant {
        *self.deadline.get_or_init(|| now + self.time_limit)
    }

    /// The last item that its tool has yielded.
    pub fn progress(&self) -> Option<worker::Progress> {
        self.progress.lock().as_deref().cloned()
    }

    pub(crate) fn set_progress(&self, mut progress: worker::Progress) {
        if progress.encoded_len() <= PROGRESS_BYTES_MAX {
            // Otherwise, these bytes would keep the whole message of the worker in memory.
            progress.binary_value = progress.binary_value.to_vec().into();
            *self.progress.lock() = Some(Box::new(progress));
        }
    }
}
