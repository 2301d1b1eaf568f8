//! What a call has in addition if it is an attempt of a job.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prost::Message as _;
use snakepit_proto::worker;
use tokio::sync::{Notify, SetOnce};

/// Maximum size of the progress of an attempt.
const PROGRESS_BYTES_MAX: usize = 64 << 10;

/// How long to wait for the report of a timeout. A worker that is stuck in native code or is older sends none.
const REPORT_TIMEOUT: Duration = Duration::from_millis(400);

/// One start of a job. Its time limit begins each time it gets a worker.
#[derive(Debug)]
pub struct JobAttempt {
    pub(crate) description: worker::JobAttempt,
    pub(crate) time_limit: Duration,
    /// Only then may it wait at a busy worker. If that one dies, nobody knows whether the tool has begun.
    pub(crate) is_repeatable: bool,
    deadline: Mutex<Option<Instant>>,
    is_wanted_back: AtomicBool,
    /// Notified when it gets a worker, or is wanted back.
    pub(crate) changed: Notify,
    progress: Mutex<Option<Box<worker::Progress>>>,
    timeout_report: SetOnce<Box<worker::Result>>,
}

impl JobAttempt {
    /// An attempt that has no worker yet. The tool gets `description`.
    pub fn new(description: worker::JobAttempt, time_limit: Duration, is_repeatable: bool) -> Self {
        Self {
            description,
            time_limit,
            is_repeatable,
            deadline: Mutex::default(),
            is_wanted_back: AtomicBool::new(false),
            changed: Notify::new(),
            progress: Mutex::default(),
            timeout_report: SetOnce::new(),
        }
    }

    /// The job's id, `NAME@SESSION`.
    pub fn id(&self) -> &str {
        &self.description.id
    }

    /// The stack and the output of its tool at the deadline, if the worker reports them soon.
    pub async fn timeout_report(&self) -> Option<worker::Result> {
        let report = tokio::time::timeout(REPORT_TIMEOUT, self.timeout_report.wait()).await;
        Some(report.ok()?.as_ref().clone())
    }

    /// Keep the first report, which is an encoded result.
    pub(crate) fn set_timeout_report(&self, encoded: &[u8]) {
        if let Ok(report) = worker::Result::decode(encoded) {
            let _ = self.timeout_report.set(Box::new(report));
        }
    }

    /// When its time ends. None while it has no worker.
    pub fn deadline(&self) -> Option<Instant> {
        *self.deadline.lock()
    }

    /// The attempt gets a worker. Returns its deadline.
    pub(crate) fn begin(&self, now: Instant) -> Instant {
        let deadline = now + self.time_limit;
        *self.deadline.lock() = Some(deadline);
        self.changed.notify_one();
        deadline
    }

    /// The attempt has left its worker without having begun.
    pub(crate) fn wait_again(&self) {
        *self.deadline.lock() = None;
    }

    /// Let the pool refuse the attempt if it waits for a worker, or inside one. A tool that has begun goes on.
    pub fn ask_back(&self) {
        self.is_wanted_back.store(true, Ordering::Relaxed);
        self.changed.notify_one();
    }

    pub(crate) fn is_wanted_back(&self) -> bool {
        self.is_wanted_back.load(Ordering::Relaxed)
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
