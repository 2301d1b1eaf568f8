//! One worker that the supervisor keeps running. When its process ends, another process replaces it. Users see
//! the child as the worker's place. The supervisor writes the status; queries read it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use crate::connection::Connection;
use crate::problem::Problem;
use crate::process::env_file::Secrets;
use crate::reasons::RetireReason;
use crate::state::REPLACED_MAX;

snakepit_machine::text_enum! {
    /// The state of a child without a connected worker. The text is the state in the status of workers.
    #[derive(Default)]
    pub(crate) enum IdleState as as_str {
        /// It waits for permission to start a worker.
        #[default]
        Waiting = "waiting",
        /// Its worker has not sent its hello yet.
        Starting = "starting",
        /// It pauses after a failure.
        BackingOff = "backing_off",
        Stopped = "stopped",
    }
}

#[derive(Default)]
pub(crate) struct Child {
    pub(crate) index: usize,
    /// Whether it is the pool's extra worker, which runs only suspect jobs.
    pub(crate) is_quarantine: bool,
    /// Stops the child and its worker.
    pub(crate) stop: CancellationToken,
    /// Requests for a new worker, with their reason. A ready worker continues until the new one is ready; a start in
    /// progress is aborted. The initial reason is never read.
    pub(crate) renewals: watch::Sender<RetireReason>,
    pub(crate) replaced: ReplacedPermits,
    status: Mutex<ChildStatus>,
}

/// Each replaced worker that still finishes its calls holds a permit.
pub(crate) struct ReplacedPermits {
    pub(crate) semaphore: Arc<Semaphore>,
    /// Number of permits above the usual limit, at most as many again.
    extra: Mutex<usize>,
}

impl Default for ReplacedPermits {
    fn default() -> Self {
        Self {
            semaphore: Arc::new(Semaphore::new(REPLACED_MAX)),
            extra: Mutex::new(0),
        }
    }
}

impl ReplacedPermits {
    pub(crate) fn has_room(&self, may_exceed: bool) -> bool {
        self.semaphore.available_permits() > 0 || (may_exceed && *self.extra.lock() < REPLACED_MAX)
    }

    /// Exceed the limit if the next replacement would have to wait otherwise.
    pub(crate) fn make_room(&self) {
        let mut extra = self.extra.lock();
        if self.semaphore.available_permits() == 0 && *extra < REPLACED_MAX {
            *extra += 1;
            self.semaphore.add_permits(1);
        }
    }

    pub(crate) fn release(&self, permit: OwnedSemaphorePermit) {
        let mut extra = self.extra.lock();
        if *extra > 0 {
            *extra -= 1;
            permit.forget();
        }
    }
}

/// A worker that has not sent its hello yet.
#[derive(Clone)]
pub(crate) struct Start {
    worker_id: String,
    pid: u32,
    began_at: Instant,
}

/// The current state of a child, with its history.
#[derive(Clone, Default)]
pub(crate) struct ChildStatus {
    pub(crate) worker_id: String,
    /// The process id; 0 if there is no process.
    pub(crate) pid: u32,
    pub(crate) generation: u64,
    /// What the `env_file` contained when its latest worker started.
    pub(crate) secrets: Arc<Secrets>,
    pub(crate) started: Option<Instant>,
    pub(crate) connection: Option<Arc<Connection>>,
    /// The worker that is loading, possibly as the successor of the connected one.
    pub(crate) start: Option<Start>,
    /// The state if there is no connection.
    pub(crate) idle_state: IdleState,
    pub(crate) restarts: u32,
    /// Why the last worker crashed, was killed or failed to start. None if it ended as requested.
    pub(crate) problem: Option<Arc<Problem>>,
    /// Times of the latest crashes.
    crashes: Vec<Instant>,
    tainted_until: Option<Instant>,
}

impl Child {
    pub(crate) fn new(index: usize, is_quarantine: bool) -> Self {
        Self {
            index,
            is_quarantine,
            ..Self::default()
        }
    }

    pub(crate) fn status(&self) -> MutexGuard<'_, ChildStatus> {
        self.status.lock()
    }
}

impl ChildStatus {
    pub(crate) fn set_starting(&mut self, worker_id: &str) {
        self.start = Some(Start {
            worker_id: worker_id.to_owned(),
            pid: 0,
            began_at: Instant::now(),
        });
        self.show_start();
    }

    /// Describe the worker that is loading, unless an old one still runs.
    pub(crate) fn show_start(&mut self) {
        if let (Some(start), None) = (&self.start, &self.connection) {
            self.idle_state = IdleState::Starting;
            self.worker_id.clone_from(&start.worker_id);
            (self.pid, self.started) = (start.pid, Some(start.began_at));
        }
    }

    /// The process of the worker that is starting was created.
    pub(crate) fn set_pid(&mut self, pid: u32) {
        if let Some(start) = &mut self.start {
            start.pid = pid;
        }
        self.show_start();
    }

    /// There is no worker any more.
    pub(crate) fn set_idle(&mut self, idle_state: IdleState) {
        self.idle_state = idle_state;
        (self.pid, self.connection, self.started) = (0, None, None);
    }

    /// Whether there is no worker and the child is in this state.
    pub(crate) fn is_idle(&self, idle_state: IdleState) -> bool {
        self.connection.is_none() && self.idle_state == idle_state
    }

    /// How long the current start has taken so far. None if no worker is starting.
    pub(crate) fn start_elapsed(&self, now: Instant) -> Option<Duration> {
        let started = self.started.filter(|_| self.is_idle(IdleState::Starting))?;
        Some(now.saturating_duration_since(started))
    }

    /// Record a crash. Returns true if the child is now tainted: `limit` crashes within `window`; 0 never taints.
    pub(crate) fn record_crash(&mut self, limit: u32, window: Duration, now: Instant) -> bool {
        if limit == 0 {
            return false;
        }
        self.crashes.push(now);
        let is_recent = |crash: &Instant| now.saturating_duration_since(*crash) <= window;
        self.crashes.retain(is_recent);
        let excess = self.crashes.len().saturating_sub(limit as usize);
        self.crashes.drain(..excess);
        let tainted = self.crashes.len() == limit as usize;
        if tainted {
            self.tainted_until = Some(now + window);
        }
        tainted
    }

    /// Until then, other workers get calls first. None if not tainted.
    pub(crate) fn tainted_until(&self, now: Instant) -> Option<Instant> {
        self.tainted_until.filter(|until| now < *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_explains_a_missing_worker() {
        let child = Child::new(0, false);
        assert!(
            child.status().is_idle(IdleState::Waiting),
            "it has no permit yet"
        );
        assert_eq!(child.status().start_elapsed(Instant::now()), None);
        child.status().set_starting("w");
        assert!(child.status().is_idle(IdleState::Starting));
        assert!(child.status().start_elapsed(Instant::now()).is_some());
        child.status().connection = Some(Arc::default());
        assert!(!child.status().is_idle(IdleState::Starting));
        child.status().set_idle(IdleState::BackingOff);
        assert!(child.status().is_idle(IdleState::BackingOff));
    }

    #[test]
    fn crashes_within_the_window_taint_for_a_while() {
        let (mut status, window) = (ChildStatus::default(), Duration::from_secs(60));
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        assert!(!status.record_crash(3, window, after(0)));
        assert!(!status.record_crash(3, window, after(50)));
        assert!(
            !status.record_crash(3, window, after(70)),
            "the first is too long ago"
        );
        assert!(status.record_crash(3, window, after(100)));
        assert!(status.tainted_until(after(159)).is_some());
        assert!(status.tainted_until(after(160)).is_none());
        assert!(
            !status.record_crash(0, window, after(101)),
            "0 never taints"
        );
    }
}
