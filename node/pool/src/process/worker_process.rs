//! A worker's process and its process group.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, kill_process, kill_process_group, pidfd_open,
    waitid,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::process::descendants::{is_idle, kill_group, kill_tree};
use crate::process::env_file::Secrets;
use crate::process::guard::Guard;
use crate::process::output::Output;
use crate::reasons::ExitStatus;

/// How long Python's resource trackers may take to remove the shared memory of a worker that has ended.
const TRACKER_TIMEOUT: Duration = Duration::from_secs(30);
/// Time between two checks whether they are at work. One that sleeps waits for a process that has left the group.
const TRACKER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Owns a process. Dropping it kills the whole process group.
///
/// The group is killed before its leader is reaped. Until then the kernel does not reuse the process id, so no
/// other process can be hit.
pub(crate) struct Process {
    pid: Pid,
    /// Readable when the process has ended. Reading does not reap the process.
    exit_watch: AsyncFd<OwnedFd>,
    output: Output,
    guard: Arc<Mutex<Guard>>,
    exit_status: Option<ExitStatus>,
    /// What the `env_file` contained when it started.
    pub(crate) secrets: Arc<Secrets>,
}

impl Process {
    /// Take over a child of this process. It must lead its own process group, and no other code may wait for it.
    pub(crate) fn new(
        pid: Pid,
        output: Output,
        guard: Arc<Mutex<Guard>>,
        secrets: Arc<Secrets>,
    ) -> io::Result<Self> {
        // Add it to the guard first: from now on the group ends with the node.
        guard.lock().add(pid);
        let pidfd = pidfd_open(pid, PidfdFlags::empty()).map_err(io::Error::from);
        let exit_watch = pidfd.and_then(|pidfd| watch(pidfd, Interest::READABLE));
        if exit_watch.is_err() {
            let _ = kill_process_group(pid, Signal::KILL);
            guard.lock().remove(pid);
        }
        Ok(Self {
            pid,
            exit_watch: exit_watch?,
            output,
            guard,
            exit_status: None,
            secrets,
        })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.pid.as_raw_pid().cast_unsigned()
    }

    /// Wait until the process has ended. Does not reap it.
    pub(crate) async fn exited(&self) {
        // On an error the state is unknown. The caller then kills the group.
        let _ = self.exit_watch.readable().await;
    }

    /// Send SIGTERM, which ends a worker at once unless its adapter handles the signal.
    pub(crate) fn terminate(&self) {
        if self.exit_status.is_none() {
            let _ = kill_process(self.pid, Signal::TERM);
        }
    }

    /// Kill the rest of the group, reap the process, and read its last output.
    pub(crate) async fn end(&mut self) -> ExitStatus {
        if let Some(status) = self.exit_status {
            return status;
        }
        if !self.has_exited() {
            kill_tree(self.pid);
            self.exited().await;
        }
        // Also end its children, however the process ended.
        let trackers = kill_group(self.pid);
        let _ = tokio::time::timeout(TRACKER_TIMEOUT, wait_for_trackers(&trackers)).await;
        let _ = kill_process_group(self.pid, Signal::KILL);
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG;
        let status = waitid(WaitId::Pid(self.pid), options);
        let status = ExitStatus::from_wait(status.ok().flatten());
        self.exit_status = Some(status);
        self.guard.lock().remove(self.pid);
        self.output.end(!status.success()).await;
        status
    }

    /// Call this before [`Self::end`] for a worker that was ready. If the worker has ended by itself, its
    /// children are orphans now.
    pub(crate) fn record_exit(&self) {
        if self.has_exited() {
            self.guard.lock().exit_count += 1;
        }
    }

    pub(crate) fn has_exited(&self) -> bool {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
        matches!(waitid(WaitId::Pid(self.pid), options), Ok(Some(_)))
    }

    /// The latest output of the process.
    pub(crate) fn recent_output(&self) -> String {
        self.output.recent()
    }
}

/// Wait until resource trackers have ended, or have nothing to do.
async fn wait_for_trackers(trackers: &[Pid]) {
    loop {
        let ended = tokio::time::timeout(TRACKER_CHECK_INTERVAL, wait_for_all(trackers)).await;
        if ended.is_ok() || trackers.iter().all(|tracker| is_idle(*tracker)) {
            return;
        }
    }
}

/// Wait until processes have ended.
async fn wait_for_all(pids: &[Pid]) {
    for &pid in pids {
        let pidfd = pidfd_open(pid, PidfdFlags::empty()).map_err(io::Error::from);
        if let Ok(exit_watch) = pidfd.and_then(|pidfd| watch(pidfd, Interest::READABLE)) {
            let _ = exit_watch.readable().await;
        }
    }
}

// The replacement of this constructor is an unsafe function, for types that lend their file descriptor. This
// type owns it.
#[allow(deprecated)]
pub(crate) fn watch(fd: OwnedFd, interest: Interest) -> io::Result<AsyncFd<OwnedFd>> {
    AsyncFd::with_interest(fd, interest)
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.exit_status.is_none() {
            kill_tree(self.pid);
            kill_group(self.pid);
            self.guard.lock().remove(self.pid);
        }
    }
}
