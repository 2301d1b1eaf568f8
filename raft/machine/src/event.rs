//! Events: the changes that commands have made.

use serde::{Deserialize, Serialize};

/// A change.
pub use crate::stored::event::Payload;
pub use crate::stored::{CallRead, CallRecord, Past, Removal};
use crate::{Answer, ID_BYTES_MAX, Value};

/// One change, with its author and cause.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// Number of the event in the whole log, from 1 without gaps.
    pub position: u64,
    /// The changed session; empty for a change of the whole cluster.
    pub session_id: String,
    /// Number of the event in its session, from 1 without gaps.
    pub revision: u64,
    /// Index of the log entry that made the event.
    pub raft_index: u64,
    /// Term of that entry.
    pub raft_term: u64,
    /// The cluster's time, milliseconds since 1970. It never decreases.
    pub time_ms: u64,
    /// Who sent the request.
    pub principal: Principal,
    /// The request, and the tool call that sent it.
    pub cause: Cause,
    /// The answer to the request, on the last of its events.
    pub answer: Option<Answer>,
    /// The change.
    pub payload: Payload,
}

/// The sender of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Principal {
    /// Name; empty if the sender gave none.
    pub name: String,
    /// Whether the name was authenticated. If false, the sender only claims it.
    pub verified: bool,
}

/// The request that caused an event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cause {
    /// Request id; empty if none.
    pub request_id: String,
    /// The tool call that sent the request; empty if none.
    pub call_id: String,
    /// The tool of that call.
    pub tool: String,
    /// The worker of that call.
    pub worker: String,
    /// The node that received the request.
    pub node: u64,
    /// The code identity of the worker; empty if it is not known.
    pub code: String,
    /// The version that the worker declares for the tool.
    pub tool_version: String,
    /// Whether stored answers last for a day. Only set where their epoch might otherwise end after ten minutes.
    pub keeps_answers: bool,
}

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

include!(concat!(env!("OUT_DIR"), "/payload_names.rs"));

/// A call that an event is about. Texts that the event does not have are empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventCall<'a> {
    /// Its id.
    pub id: &'a str,
    /// Its tool.
    pub tool: &'a str,
    /// The worker that ran it.
    pub worker: &'a str,
    /// The code identity of that worker.
    pub code: &'a str,
    /// Who sent it, if that is not the event's principal.
    pub principal: &'a str,
}

/// What an event is about. Filters, watches and indexes find it by this.
#[derive(Default)]
struct Subjects<'a> {
    variables: Vec<&'a str>,
    calls: Vec<EventCall<'a>>,
    /// A value that the event always has, although protobuf makes it optional.
    value: Option<&'a Option<Value>>,
}

impl Payload {
    /// Names of the variables that the event is about. They belong to its session.
    pub fn variables(&self) -> Vec<&str> {
        self.subjects().variables
    }

    /// The calls that the event is about.
    pub fn calls(&self) -> Vec<EventCall<'_>> {
        self.subjects().calls
    }

    /// Name of the job that the event is about. It belongs to its session.
    pub fn job(&self) -> Option<&str> {
        match self {
            Self::JobSubmitted(body) => Some(&body.name),
            Self::JobDue(body) => Some(&body.name),
            Self::JobStarted(body) => Some(&body.name),
            Self::JobPostponed(body) => Some(&body.name),
            Self::JobEnded(body) => Some(&body.name),
            Self::JobStopRequested(body) => Some(&body.name),
            Self::JobStepStored(body) => Some(&body.name),
            Self::JobEntryRecorded(body) => Some(&body.name),
            Self::JobAnswered(body) => Some(&body.name),
            _ => None,
        }
    }

    /// Position of the event of the same job before this one. `None` for its submit and its steps, and for events of no job.
    pub fn previous_of_job(&self) -> Option<u64> {
        match self {
            Self::JobDue(body) => Some(body.previous),
            Self::JobStarted(body) => Some(body.previous),
            Self::JobPostponed(body) => Some(body.previous),
            Self::JobEnded(body) => Some(body.previous),
            Self::JobStopRequested(body) => Some(body.previous),
            _ => None,
        }
    }

    /// Whether the event has its value, if it must have one.
    pub fn has_required_value(&self) -> bool {
        self.subjects().value.is_none_or(Option::is_some)
    }

    fn subjects(&self) -> Subjects<'_> {
        let variables = |variables| Subjects {
            variables,
            ..Subjects::default()
        };
        let with_value = |name, value| Subjects {
            value: Some(value),
            ..variables(vec![name])
        };
        let calls = |calls| Subjects {
            calls,
            ..Subjects::default()
        };
        let attempt = |id, tool| {
            calls(vec![EventCall {
                id,
                tool,
                ..EventCall::default()
            }])
        };
        match self {
            Self::VariableRegistered(body) => with_value(body.name.as_str(), &body.value),
            Self::VariableSet(body) => with_value(body.name.as_str(), &body.value),
            Self::VariableRolledBack(body) => with_value(body.name.as_str(), &body.value),
            Self::VariableDeleted(body) => variables(vec![body.name.as_str()]),
            Self::ListChanged(body) => variables(vec![body.name.as_str()]),
            Self::VariableAccessSet(body) => variables(vec![body.name.as_str()]),
            Self::DependencyAdded(body) => variables(vec![body.from.as_str(), body.to.as_str()]),
            Self::DependencyRemoved(body) => variables(vec![body.from.as_str(), body.to.as_str()]),
            Self::OptimizationStarted(body) => variables(vec![body.name.as_str()]),
            Self::OptimizationStopped(body) => variables(vec![body.name.as_str()]),
            Self::ProgramPut(body) => Subjects {
                value: Some(&body.value),
                ..Subjects::default()
            },
            Self::CallStarted(body) => calls(vec![EventCall {
                id: &body.call_id,
                tool: &body.tool,
                ..EventCall::default()
            }]),
            Self::CallEnded(body) => calls(vec![EventCall {
                id: &body.call_id,
                tool: &body.tool,
                worker: &body.worker,
                code: &body.code,
                ..EventCall::default()
            }]),
            Self::CallChunksPut(body) => calls(vec![EventCall {
                id: &body.call_id,
                ..EventCall::default()
            }]),
            Self::CallKeyHeld(body) => calls(vec![EventCall {
                id: &body.call_id,
                ..EventCall::default()
            }]),
            Self::CallsRecorded(body) => {
                let records = body.calls.iter().map(|call| EventCall {
                    id: &call.call_id,
                    tool: &call.tool,
                    worker: &call.worker,
                    code: &call.code,
                    principal: &call.principal,
                });
                calls(records.collect())
            }
            Self::JobStarted(body) => attempt(&body.call_id, &body.tool),
            // Without a `CallEnded`, only these say how the attempt has ended.
            Self::JobPostponed(body) if body.call_position == 0 => {
                attempt(&body.call_id, &body.tool)
            }
            Self::JobEnded(body) if body.call_position == 0 && !body.call_id.is_empty() => {
                attempt(&body.call_id, &body.tool)
            }
            Self::JobSubmitted(_)
            | Self::JobDue(_)
            | Self::JobPostponed(_)
            | Self::JobEnded(_)
            | Self::JobsPaused(_)
            | Self::JobStopRequested(_)
            | Self::JobStepStored(_)
            | Self::JobEntryRecorded(_)
            | Self::JobAnswered(_)
            | Self::SessionCreated(_)
            | Self::SessionTouched(_)
            | Self::SessionDeleted(_)
            | Self::SessionExpired(_)
            | Self::SessionTtlSet(_)
            | Self::SessionExtended(_)
            | Self::ProgramExtended(_)
            | Self::ProgramDeleted(_)
            | Self::ProgramExpired(_)
            | Self::ToolsRegistered(_)
            | Self::PoolPut(_)
            | Self::PoolRemoved(_)
            | Self::ReleaseStaged(_)
            | Self::ReleasePartPut(_)
            | Self::RolloutEnded(_)
            | Self::WorkerBound(_)
            | Self::WorkerUnbound(_)
            | Self::EventsArchived(_)
            | Self::EventRemoved(_)
            | Self::SubjectPut(_)
            | Self::SubjectErased(_)
            | Self::NodePut(_)
            | Self::NodeRemoved(_)
            | Self::BackupMade(_)
            | Self::WorkersControlled(_)
            | Self::OutageEnded(_)
            | Self::ProgramRenewed(_)
            | Self::UserPut(_)
            | Self::UserRemoved(_)
            | Self::ClusterRestored(_) => Subjects::default(),
        }
    }
}

/// Who sent a request, and through which tool call.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// Id of the request, so that a retry takes effect only once; empty if none.
    pub request_id: String,
    /// Whether an earlier attempt of the request may have taken effect.
    pub is_repeat: bool,
    /// The caller.
    pub principal: Principal,
    /// The tool call that sent the request; empty if none.
    pub call_id: String,
    /// The tool of that call.
    pub tool: String,
    /// The worker of that call, as a [`WorkerLabel`](crate::WorkerLabel).
    pub worker: String,
    /// The node that received the request.
    pub node: u64,
    /// The optimization whose locks the request holds; empty if none.
    pub optimization_id: String,
}

impl Origin {
    /// The id under which this request runs if another principal has already used its id: `ID@HASH`.
    pub fn personal_request_id(&self) -> String {
        // FNV-1a. Nodes check whose an answer is, so a collision cannot give it to the wrong caller.
        let bytes = self
            .principal
            .name
            .bytes()
            .chain([0])
            .chain(self.request_id.bytes());
        let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
        });
        let suffix = format!("@{hash:016x}");
        let end = self
            .request_id
            .floor_char_boundary(ID_BYTES_MAX - suffix.len());
        format!("{}{suffix}", &self.request_id[..end])
    }
}
