//! Why workers are killed, are replaced, and end.

use std::fmt;
use std::os::unix::process::ExitStatusExt as _;

use rustix::process::WaitIdStatus;

/// Why the node kills the process of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KillReason {
    /// An operator asked for it.
    Asked,
    /// The worker sent chunks beyond its credits, or too many appends.
    BeyondLimits,
    /// The worker sent no heartbeat for too long.
    Silent,
    /// Cancelled calls do not end, and no other call is left.
    Stuck,
    /// The worker did not finish in time after it was asked to end.
    Slow,
}

impl KillReason {
    /// What the callers of lost calls read. `wording::is_kill_by_node` must recognise it.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Asked | Self::BeyondLimits => "killed by its node",
            Self::Silent => {
                "killed by its node, because it sent no heartbeat (heartbeat_misses_max)"
            }
            Self::Stuck => "killed by its node, because a cancelled call did not end",
            Self::Slow => "killed by its node, because it did not finish in time",
        }
    }
}

snakepit_machine::text_enum! {
    /// Why the node replaces a worker as planned: a successor starts, then the worker drains. The text is the `reason`
    /// in metrics and events.
    #[derive(Default)]
    pub(crate) enum RetireReason as as_str {
        /// An operator asked for it.
        #[default]
        Asked = "asked",
        /// The worker has reached its maximum age.
        Age = "age",
        /// The worker has run its maximum number of calls.
        Calls = "calls",
        /// The worker uses too much memory.
        Memory = "memory",
        /// The pool's settings have changed.
        Settings = "settings",
        /// A cancelled call does not end.
        Stuck = "stuck",
    }
}

snakepit_machine::text_enum! {
    /// Why a worker's process has ended. The text is the `reason` in metrics and events.
    pub(crate) enum ExitReason as as_str {
        /// It ended unexpectedly after it was ready.
        Crashed = "crashed",
        /// It never became ready.
        StartFailed = "start_failed",
        /// It was killed for any reason except silence.
        Killed = "killed",
        /// It was killed because it sent no heartbeat.
        Silent = "silent",
        /// It was asked to drain.
        Drained = "drained",
        /// A successor replaced it.
        Recycled = "recycled",
        /// The node no longer needs it.
        Stopped = "stopped",
    }
}

/// How a process ended.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ExitStatus {
    Code(i32),
    Signal(i32),
    Unknown,
}

impl ExitStatus {
    /// Whether the exit code is 0.
    pub(crate) fn success(self) -> bool {
        matches!(self, Self::Code(0))
    }

    pub(crate) fn from_wait(status: Option<WaitIdStatus>) -> Self {
        let code = status.as_ref().and_then(WaitIdStatus::exit_status);
        let signal = status.as_ref().and_then(WaitIdStatus::terminating_signal);
        match (code, signal) {
            (Some(code), _) => Self::Code(code),
            (None, Some(signal)) => Self::Signal(signal),
            (None, None) => Self::Unknown,
        }
    }
}

impl fmt::Display for ExitStatus {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Code(code) => write!(formatter, "exited with code {code}"),
            Self::Signal(signal) => {
                // The standard library knows the names: `signal: 9 (SIGKILL)`.
                let status = std::process::ExitStatus::from_raw(*signal).to_string();
                write!(formatter, "killed by {}", status.replacen(':', "", 1))
            }
            Self::Unknown => formatter.write_str("ended for an unknown reason"),
        }
    }
}
