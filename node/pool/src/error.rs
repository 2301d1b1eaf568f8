//! Why a call has no result.

use std::time::Duration;

use snakepit_proto::bridge::ToolError;

/// The kinds of [`CallError`]. Each kind maps to one gRPC status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallErrorKind {
    /// INVALID_ARGUMENT. Correct the request.
    Invalid,
    /// NOT_FOUND. There is no such tool.
    NotFound,
    /// RESOURCE_EXHAUSTED. A limit is reached; retry later.
    Exhausted,
    /// RESOURCE_EXHAUSTED, between nodes only. Another node seems to have a free worker.
    Busy,
    /// UNAVAILABLE. This node cannot run the call now; retry on another node.
    Unavailable,
    /// UNAVAILABLE. The pool refuses the tool for a while; retry later or on another node.
    CircuitOpen,
    /// FAILED_PRECONDITION. The worker to which the session was bound has ended.
    WorkerLost,
    /// FAILED_PRECONDITION. The pool cannot run the call, for example because no worker starts; correct the problem.
    Refused,
    /// DEADLINE_EXCEEDED. The deadline has passed.
    Deadline,
    /// UNKNOWN. The call was lost after it was sent to a worker, and may have run.
    Unknown,
    /// CANCELLED. The caller cancelled the call.
    Cancelled,
    /// UNKNOWN. A streaming tool raised an exception.
    Tool,
}

/// A call without a result. A Python exception is a result ([`CallOutcome`](crate::CallOutcome)), except in a stream.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum CallError {
    /// No pool offers the tool.
    #[error(
        "no tool is named {tool:?}{}; hint: {}",
        without_pools(broken_pools),
        name_list(tools)
    )]
    NoSuchTool {
        /// The requested tool.
        tool: String,
        /// The names of all known tools, sorted.
        tools: Vec<String>,
        /// Pools whose tools are unknown because their workers do not start.
        broken_pools: Vec<String>,
    },
    /// The call is larger than the maximum message.
    #[error(
        "the call has {bytes} bytes, the limit is {limit}; hint: pass smaller arguments, or raise message_bytes_max of pool {pool}"
    )]
    TooLarge {
        /// The pool.
        pool: String,
        /// The size of the call.
        bytes: usize,
        /// The pool's limit for a call: `message_bytes_max` minus some overhead.
        limit: usize,
    },
    /// The pool's queue is full.
    #[error(
        "the queue of pool {pool} is full, {queued} calls wait; hint: retry later, use another node, or add workers"
    )]
    QueueFull {
        /// The pool.
        pool: String,
        /// The number of waiting calls.
        queued: usize,
    },
    /// The pool's queue has no room for a call of this size.
    #[error(
        "the queue of pool {pool} is full, it holds {queued_bytes} bytes and the call has {bytes}; hint: retry later, use another node, or raise queue_bytes_max"
    )]
    QueueBytesFull {
        /// The pool.
        pool: String,
        /// The size of the waiting calls.
        queued_bytes: usize,
        /// The size of the call.
        bytes: usize,
    },
    /// No worker was free in time. The call will not run.
    #[error(
        "no worker of pool {pool} was free within {} ms; hint: the call did not run, retry; add workers if this happens often",
        waited.as_millis()
    )]
    QueueTimeout {
        /// The pool.
        pool: String,
        /// How long the call waited.
        waited: Duration,
    },
    /// No worker was free in time, and a stream that its reader has closed still holds one. The call will not run.
    #[error(
        "no worker of pool {pool} was free in time, because a closed stream has not reached its next yield; hint: the call did not run, retry; to stop such streams sooner, lower cancel_yield_ms, or cancel_grace_ms if the pool sets it"
    )]
    BehindClosedStream {
        /// The pool.
        pool: String,
        /// Whether the call's own deadline has passed.
        deadline_passed: bool,
    },
    /// A fleet had no worker here while the call waited. The call will not run.
    #[error(
        "no worker of pool {pool} was free in time, because none is connected; hint: the call did not run, start a worker and retry, or submit a job, which waits for one"
    )]
    EmptyFleet {
        /// The pool.
        pool: String,
        /// Whether the call's own deadline has passed.
        deadline_passed: bool,
    },
    /// The pool has no worker.
    #[error("pool {pool} has no worker: {reason}")]
    NoWorkers {
        /// The pool.
        pool: String,
        /// Why its last worker ended or did not start, with a hint.
        reason: String,
    },
    /// The pool has no worker, and one is starting. The call will not run.
    #[error(
        "the workers of pool {pool} are still starting ({} s so far); hint: the call did not run, {}",
        elapsed.as_secs(),
        if *deadline_passed { "set a longer deadline" } else { "retry" }
    )]
    StillStarting {
        /// The pool.
        pool: String,
        /// How long the start has taken so far.
        elapsed: Duration,
        /// Whether the call's own deadline has passed.
        deadline_passed: bool,
    },
    /// No worker is free here, and another node seems to have one.
    #[error("no worker of pool {pool} is free here; hint: the call did not run, use another node")]
    NoneFree {
        /// The pool.
        pool: String,
    },
    /// The requested pool does not exist or does not offer the tool.
    #[error(
        "no pool named {pool} offers tool {tool:?}; hint: see snakepit pool ls and snakepit tool ls"
    )]
    NoSuchPool {
        /// The requested pool.
        pool: String,
        /// The requested tool.
        tool: String,
    },
    /// The tool is durable, but the node that accepted the call did not know this.
    #[error(
        "tool {tool} is durable, but its call was not made a job; hint: the call did not run; call again"
    )]
    NeedsJob {
        /// The tool.
        tool: String,
    },
    /// The tool failed repeatedly, and the pool refuses it for a while.
    #[error(
        "tool {tool} of pool {pool} has failed {failures} times in a row, its circuit is open; hint: the call did not run, retry after {} ms, or at once {}",
        retry_after.as_millis(),
        if *is_own { "with a longer timeout" } else { "on another node" }
    )]
    CircuitOpen {
        /// The pool.
        pool: String,
        /// The tool.
        tool: String,
        /// The number of failures in a row.
        failures: u32,
        /// Time until the pool accepts a call of the tool again.
        retry_after: Duration,
        /// Whether the caller's own timeouts have opened it, so that it rejects only this caller.
        is_own: bool,
    },
    /// The session's worker has ended.
    #[error(
        "the session is bound to worker {worker_id} of pool {pool}, which has ended; hint: the call did not run; data that only this worker had is lost; call again to use another worker"
    )]
    BoundWorkerGone {
        /// The pool.
        pool: String,
        /// The worker.
        worker_id: String,
    },
    /// The session's worker is busy.
    #[error(
        "the session is bound to worker {worker_id} of pool {pool}, which is busy; hint: the call did not run, retry later"
    )]
    BoundWorkerBusy {
        /// The pool.
        pool: String,
        /// The worker.
        worker_id: String,
    },
    /// The call's deadline has passed.
    #[error("the call's deadline has passed{}; hint: set a longer deadline", maybe_text(*maybe))]
    DeadlineExceeded {
        /// Whether the tool may have run.
        maybe: bool,
    },
    /// The worker no longer has the call and has not answered it.
    #[error("worker {worker_id} {cause}{}; hint: {}", maybe_text(*maybe), retry_text(*maybe))]
    Lost {
        /// The worker.
        worker_id: String,
        /// What happened, such as `died during the call: killed by signal 11 (SIGSEGV)`.
        cause: String,
        /// Whether the tool may have run.
        maybe: bool,
    },
    /// The node is stopping.
    #[error("the node is stopping; hint: the call did not run, use another node")]
    Draining,
    /// The caller cancelled the call.
    #[error("the call was cancelled{}", maybe_text(*maybe))]
    Cancelled {
        /// Whether the tool may have run.
        maybe: bool,
    },
    /// A streaming tool raised an exception.
    #[error("{}: {}", error.r#type, error.message)]
    ToolFailed {
        /// The exception.
        error: Box<ToolError>,
    },
}

impl CallError {
    /// The error for a tool that is not among these, which are sorted.
    pub fn no_such_tool(tool: &str, known: impl Iterator<Item = String>) -> Self {
        Self::NoSuchTool {
            tool: shorten(tool),
            tools: known.map(|name| shorten(&name)).collect(),
            broken_pools: Vec::new(),
        }
    }

    /// The kind, which determines the gRPC status.
    pub fn kind(&self) -> CallErrorKind {
        match self {
            Self::NoSuchTool { .. } | Self::NoSuchPool { .. } => CallErrorKind::NotFound,
            Self::CircuitOpen { .. } => CallErrorKind::CircuitOpen,
            Self::BoundWorkerGone { .. } => CallErrorKind::WorkerLost,
            Self::NoWorkers { .. } | Self::NeedsJob { .. } => CallErrorKind::Refused,
            Self::StillStarting {
                deadline_passed: true,
                ..
            }
            | Self::BehindClosedStream {
                deadline_passed: true,
                ..
            }
            | Self::EmptyFleet {
                deadline_passed: true,
                ..
            } => CallErrorKind::Deadline,
            Self::TooLarge { .. } => CallErrorKind::Invalid,
            Self::QueueFull { .. }
            | Self::QueueBytesFull { .. }
            | Self::QueueTimeout { .. }
            | Self::StillStarting { .. }
            | Self::BehindClosedStream { .. }
            | Self::EmptyFleet { .. }
            | Self::BoundWorkerBusy { .. } => CallErrorKind::Exhausted,
            Self::NoneFree { .. } => CallErrorKind::Busy,
            Self::DeadlineExceeded { .. } => CallErrorKind::Deadline,
            Self::Lost { maybe: true, .. } => CallErrorKind::Unknown,
            Self::Lost { maybe: false, .. } | Self::Draining => CallErrorKind::Unavailable,
            Self::Cancelled { .. } => CallErrorKind::Cancelled,
            Self::ToolFailed { .. } => CallErrorKind::Tool,
        }
    }

    /// The name of the pool's setting whose limit is reached.
    pub fn limit(&self) -> Option<&'static str> {
        match self {
            Self::TooLarge { .. } => Some("message_bytes_max"),
            Self::QueueFull { .. } => Some("queue_max"),
            Self::QueueBytesFull { .. } => Some("queue_bytes_max"),
            _ if self.kind() == CallErrorKind::Deadline => None,
            Self::QueueTimeout { .. }
            | Self::StillStarting { .. }
            | Self::EmptyFleet { .. }
            | Self::BehindClosedStream { .. } => Some("queue_timeout_ms"),
            _ => None,
        }
    }

    /// Whether the tool may have run, completely or in part.
    pub fn maybe_done(&self) -> bool {
        match self {
            Self::DeadlineExceeded { maybe }
            | Self::Lost { maybe, .. }
            | Self::Cancelled { maybe } => *maybe,
            Self::ToolFailed { error } => !error.rejects_arguments(),
            _ => false,
        }
    }
}

/// Maximum number of tool names in an error message.
const NAMES_SHOWN_MAX: usize = 50;

/// Maximum length of a tool's name in the list of an error message, in characters. gRPC limits the size of errors.
const NAME_CHARS_MAX: usize = 100;

/// The beginning of a long name.
pub(crate) fn shorten(name: &str) -> String {
    match name.char_indices().nth(NAME_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &name[..end]),
        None => name.to_owned(),
    }
}

fn name_list(names: &[String]) -> String {
    if names.is_empty() {
        return "no tools are known: no worker has started yet, or its adapter has no tools".into();
    }
    let shown = names[..names.len().min(NAMES_SHOWN_MAX)].join(", ");
    match names.len().saturating_sub(NAMES_SHOWN_MAX) {
        0 => format!("known tools are {shown}"),
        others => format!("known tools are {shown} and {others} more"),
    }
}

fn without_pools(broken_pools: &[String]) -> String {
    let (whose, their) = match broken_pools {
        [] => return String::new(),
        [_] => ("pool", "its"),
        _ => ("pools", "their"),
    };
    let names = broken_pools.join(", ");
    format!("; the tools of {whose} {names} are unknown, because {their} workers do not start")
}

fn maybe_text(maybe: bool) -> &'static str {
    match maybe {
        true => "; the call may have run",
        false => "; the call did not run",
    }
}

fn retry_text(maybe: bool) -> &'static str {
    match maybe {
        true => "retry only if running it twice does no harm",
        false => "retry",
    }
}
