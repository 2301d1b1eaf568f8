//! Why workers are killed, are replaced, and end.

/// Why the node kills the process of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KillReason {
    /// An operator asked for it.
    Asked,
    /// The worker sent chunks beyond its credits.
    TooManyChunks,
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
            Self::Asked | Self::TooManyChunks => "killed by its node",
            Self::Silent => {
                "killed by its node, because it sent no heartbeat (heartbeat_misses_max)"
            }
            Self::Stuck => "killed by its node, because a cancelled call did not end",
            Self::Slow => "killed by its node, because it did not finish in time",
        }
    }
}

/// Why the node replaces a worker as planned: a successor starts, then the worker drains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RetireReason {
    /// An operator asked for it.
    #[default]
    Asked,
    /// The worker has reached its maximum age.
    Age,
    /// The worker has run its maximum number of calls.
    Calls,
    /// The worker uses too much memory.
    Memory,
    /// The pool's settings have changed.
    Settings,
    /// A cancelled call does not end.
    Stuck,
}

impl RetireReason {
    /// The `reason` in metrics and events.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Asked => "asked",
            Self::Age => "age",
            Self::Calls => "calls",
            Self::Memory => "memory",
            Self::Settings => "settings",
            Self::Stuck => "stuck",
        }
    }
}

/// Why a worker's process has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExitReason {
    /// It ended unexpectedly after it was ready.
    Crashed,
    /// It never became ready.
    StartFailed,
    /// It was killed for any reason except silence.
    Killed,
    /// It was killed because it sent no heartbeat.
    Silent,
    /// It was asked to drain.
    Drained,
    /// A successor replaced it.
    Recycled,
    /// The node no longer needs it.
    Stopped,
}

impl ExitReason {
    /// The `reason` in metrics and events.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Crashed => "crashed",
            Self::StartFailed => "start_failed",
            Self::Killed => "killed",
            Self::Silent => "silent",
            Self::Drained => "drained",
            Self::Recycled => "recycled",
            Self::Stopped => "stopped",
        }
    }
}
