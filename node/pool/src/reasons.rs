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
            Self::Silent => "killed by its node, because it sent no heartbeat",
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
