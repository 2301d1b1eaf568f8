//! Input and result of a call, the session variables that are sent with it, and the load by which it is placed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prost::Message as _;
use snakepit_machine::{CallRead, Principal};
use snakepit_proto::bridge::{ExecuteToolRequest, Variable};
use snakepit_proto::worker;
use snakepit_proto::worker::Calls;

use crate::job::JobAttempt;
use crate::kind::PoolKind;
use crate::reads::Reads;

/// A tool call, from the node that accepts it to the pool that runs it.
#[derive(Clone, Debug, Default)]
pub struct ToolCall {
    /// The tool, its arguments, the session and metadata for the tool.
    pub request: ExecuteToolRequest,
    /// The call's id in the cluster.
    pub call_id: String,
    /// Who made the call.
    pub principal: Principal,
    /// The id of the request that made the call. May be empty.
    pub request_id: String,
    /// Identifies all work for one request of a client.
    pub correlation_id: String,
    /// The W3C trace context of the call. Empty: no trace.
    pub traceparent: String,
    /// Vendor data of the trace context.
    pub tracestate: String,
    /// When the caller stops waiting. None: the pool's `call_timeout_ms` from now.
    pub deadline: Option<Instant>,
    /// The node that accepted the call.
    pub origin: u64,
    /// The pool that must run the call. Empty: any pool that offers the tool.
    pub pool: String,
    /// The worker chosen by session affinity. Empty: any.
    pub worker: String,
    /// The [version](crate::ToolVersion::id) that should run it, because another one has rejected its arguments. 0: any.
    pub version: u64,
    /// Refuse the call if it would wait, because another node seems to have a free worker.
    pub refuse_if_busy: bool,
    /// Whether the call may move to another node while it waits. Only a fleet's streams can.
    pub may_move: bool,
    /// A repeated call with this key gets the recorded result. Empty: no key.
    pub idempotency_key: String,
    /// With a key: the options of the client that are also arguments, if the tool declares them.
    pub optional_arguments: BTreeMap<String, prost_types::Any>,
    /// Records the variables that the call reads, if the journal needs them.
    pub reads: Option<Arc<Reads>>,
    /// Whether the node that accepted the call can commit the changes of an atomic tool.
    pub atomic: bool,
    /// Receives the worker of a stream, if the journal needs it.
    pub assignment: Option<Arc<Assignment>>,
    /// Whether a tool has made the call.
    pub is_nested: bool,
    /// Rows at this log index have all writes from before the call. 0: none is known.
    pub read_index: u64,
    /// The variables that the worker gets with the call, if it is one of the node's own.
    pub values: Option<Arc<dyn ValueSource>>,
    /// Its place in a chain. If the worker cannot run it there, the call fails with
    /// [`CallError::NoneFree`](crate::CallError::NoneFree).
    pub link: Option<ChainLink>,
    /// Set if the call is an attempt of a job. It then has no `deadline` of its own.
    pub job: Option<Arc<JobAttempt>>,
}

/// Provides variables of a call's session.
pub trait ValueSource: std::fmt::Debug + Send + Sync {
    /// Called when the call goes to a worker. It must not block, and the message must not exceed `bytes_max`.
    fn values(&self, bytes_max: usize) -> Option<worker::SessionValues>;
}

/// A place among calls that one worker runs in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChainLink {
    /// The chain's id on this node, not 0.
    pub chain: u64,
    /// The number of the call in the chain, from 1.
    pub number: u32,
}

impl ToolCall {
    /// The tool's name.
    pub fn tool(&self) -> &str {
        &self.request.tool_name
    }

    /// The caller's session. Empty if there is none.
    pub fn session_id(&self) -> &str {
        &self.request.session_id
    }

    /// Its id and its tool, and the id of its job if it has one.
    pub(crate) fn log_name(&self) -> String {
        match &self.job {
            Some(job) => format!("{} ({}, job {})", self.call_id, self.tool(), job.id()),
            None => format!("{} ({})", self.call_id, self.tool()),
        }
    }

    /// Whether the caller allows the call to run more than once. The tool can also be marked.
    pub fn is_idempotent(&self) -> bool {
        let idempotent = self.request.metadata.get("idempotent");
        idempotent.is_some_and(|text| text == "true")
    }

    /// Whether the caller forbids a second run, even if the tool is marked as idempotent.
    pub fn forbids_rerun(&self) -> bool {
        let idempotent = self.request.metadata.get("idempotent");
        idempotent.is_some_and(|text| text == "false")
    }

    /// Whether the deadline is later than the end of a pause.
    pub fn has_time_for(&self, pause: Duration) -> bool {
        self.deadline
            .or_else(|| self.job.as_ref()?.deadline())
            .is_none_or(|deadline| deadline > Instant::now() + pause)
    }
}

/// The result of a call: a value or a Python exception.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CallOutcome {
    /// What the worker sent.
    pub result: worker::Result,
    /// Time from admission until a worker was chosen, in microseconds.
    pub queued_us: u64,
    /// The worker that ran the call.
    pub worker_id: String,
    /// Its [`WorkerLabel`](snakepit_machine::WorkerLabel).
    pub label: Arc<str>,
    /// The pool that ran the call.
    pub pool: String,
}

snakepit_machine::text_enum! {
    /// How a call ended, for metrics and events. The text is the `result` in metrics and events.
    pub enum CallResult as as_str {
        /// The tool returned a value.
        Ok = "ok",
        /// The tool raised an exception, or its workflow is blocked.
        Raised = "raised",
        /// The tool's job waits, and runs again later.
        Suspended = "suspended",
        /// A worker got the call and has not answered it. It may have run.
        Lost = "lost",
        /// Its caller cancelled it, or its deadline passed.
        TakenBack = "taken_back",
        /// It did not run.
        Refused = "refused",
    }
}

impl CallResult {
    /// Classifies a worker's answer. The protocol reports a wait as an error.
    pub fn of_answer(result: &worker::Result) -> Self {
        let error = match &result.error {
            _ if result.success => return Self::Ok,
            Some(error) => error,
            None => return Self::Raised,
        };
        match error.suspension.as_ref().map(|it| it.state.as_str()) {
            Some("waiting") => Self::Suspended,
            Some("cancelled") => Self::TakenBack,
            None if error.wait.is_some() || error.postpone => Self::Suspended,
            _ => Self::Raised,
        }
    }
}

/// A running call, as its state callbacks need it.
#[derive(Clone, Debug, Default)]
pub struct CallContext {
    /// The call's id in the cluster.
    pub call_id: String,
    /// The tool's name.
    pub tool: String,
    /// The [`WorkerLabel`](snakepit_machine::WorkerLabel) of the worker that runs the call.
    pub label: Arc<str>,
    /// The caller's session; empty if there is none.
    pub session_id: String,
    /// Who made the call.
    pub principal: Principal,
    /// Records the variables that the call reads, if the journal needs them.
    pub reads: Option<Arc<Reads>>,
    /// The user whose fleet runs the call; empty in other pools.
    pub served_by: String,
}

impl CallContext {
    /// Record that the call read a variable, if the journal needs it.
    pub fn note_read(&self, session_id: &str, variable: &Variable) {
        if let Some(reads) = &self.reads {
            let version = u64::try_from(variable.version).unwrap_or(0);
            reads.note(session_id, &variable.name, version);
        }
    }
}

/// The readiness of one pool.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct PoolReadiness {
    /// The pool's name.
    pub pool: String,
    /// The configured number of workers.
    pub size: usize,
    /// The number of ready workers.
    pub ready: usize,
    /// Why workers are missing, if known.
    pub problem: Option<String>,
}

/// The load of a pool on one node, for a given tool.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Load {
    /// The node's id.
    pub node: u64,
    /// The pool's name.
    pub pool: String,
    /// Who runs its workers.
    pub kind: PoolKind,
    /// Whether all its workers take their jobs from other nodes.
    pub only_calls: bool,
    /// Whether the pool offers this tool by name, not as [`ANY_TOOL`].
    pub exact: bool,
    /// Number of calls that the pool can run at once.
    pub slots: u32,
    /// Number of free slots in which a call of the tool would start at once.
    pub free: u32,
    /// Number of waiting calls.
    pub waiting: u32,
    /// Why the pool cannot run the tool now, even after waiting for a slot.
    pub obstacle: Option<Obstacle>,
}

impl Load {
    /// Whether the pool can run the tool now, or as soon as a slot is free.
    pub fn can_run(&self) -> bool {
        self.obstacle.is_none()
    }
}

/// Why a pool or a worker gets no work, or gets it last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The tool's circuit is open.
    CircuitOpen,
    /// The pool has no workers on this node.
    NoWorkers,
    /// Another node reports one of these, but not which.
    Reported,
    /// The worker is about to end.
    Draining,
    /// Its stream has broken.
    Reconnecting,
    /// It is set aside for jobs that may crash it.
    Isolating,
    /// It is being emptied for such a job.
    Emptying,
    /// It has missed heartbeats.
    Silent,
    /// Its event loop is blocked, and the tool needs it.
    Blocked,
    /// The tool keeps raising in it.
    Failing,
    /// Its predecessors have crashed too often.
    Tainted,
    /// It lacks the tool, or isn't the version that the work needs.
    OtherCode,
    /// It takes its jobs from another node, or leaves them to its successor.
    TakesNoJobs,
}

/// How a tool fares in the same pool on the other nodes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Elsewhere {
    /// A counter of its successes.
    pub successes: u64,
    /// Whether any of them has a worker in which it doesn't keep raising.
    pub has_worker: bool,
    /// Whether such a node has a free slot.
    pub has_free_slot: bool,
}

/// The worker of a call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assigned {
    /// The node of the worker. None: this node.
    pub node: Option<u64>,
    /// The pool of the worker.
    pub pool: String,
    /// The [`WorkerLabel`](snakepit_machine::WorkerLabel) of the worker.
    pub label: Arc<str>,
    /// Time from admission until the worker was chosen, in microseconds.
    pub queued_us: u64,
}

/// Records which worker got a streaming call, because its chunks don't say. All attempts of the call share it.
#[derive(Debug, Default)]
pub struct Assignment(Mutex<Option<Assigned>>);

impl Assignment {
    /// Record that a worker got the call.
    pub fn set(&self, assigned: Assigned) {
        *self.0.lock() = Some(assigned);
    }

    /// The last worker that got the call, if any.
    pub fn get(&self) -> Option<Assigned> {
        self.0.lock().clone()
    }
}

/// Maximum size of a message with values, in bytes, so that its first call does not wait long for the others.
const VALUES_MESSAGE_BYTES_MAX: usize = 2 << 20;
/// Size of the field around the values of a call, in bytes.
const FIELD_BYTES: usize = 16;

/// The values that a call still needs. They are read without the pool's lock.
pub(crate) struct DueValues {
    /// The call's position in its message.
    pub(crate) position: usize,
    pub(crate) source: Arc<dyn ValueSource>,
    pub(crate) reads: Option<Arc<Reads>>,
}

/// Add session variables to the calls in a message for a worker, as long as it stays below `bytes_max`.
pub(crate) fn add_values(message: &mut Calls, due: Vec<DueValues>, bytes_max: usize) {
    if due.is_empty() {
        return;
    }
    let bytes_max = bytes_max.min(VALUES_MESSAGE_BYTES_MAX);
    let mut left = bytes_max.saturating_sub(message.encoded_len());
    for due in due {
        let Some(values) = due.source.values(left.saturating_sub(FIELD_BYTES)) else {
            continue;
        };
        left = left.saturating_sub(values.encoded_len() + FIELD_BYTES);
        let call = &mut message.calls[due.position];
        if let Some(reads) = due.reads {
            let sent = values.variables.iter().chain(&values.tails);
            let sent = sent.map(|variable| CallRead {
                session_id: call.session_id.clone(),
                name: variable.name.clone(),
                version: u64::try_from(variable.version).unwrap_or(0),
            });
            reads.set_sent(sent.collect());
        }
        call.values = Some(values);
    }
}
