//! Answers to commands.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{ListItems, Rejection, Value};

/// The result of one command: an answer, or a rejection that changed nothing.
pub type Outcome = Result<Answer, Rejection>;

/// The answer to each kind of command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// To `CreateSession`.
    SessionCreated {
        /// False if the session already existed.
        created: bool,
    },
    /// To `DeleteSession` and `ExpireSession`.
    SessionDeleted {
        /// False if there was no such session.
        existed: bool,
        /// Number of variables, programs and tools that were deleted with it.
        resources: u64,
    },
    /// To `TouchSession`.
    SessionTouched {
        /// False if there is no such session.
        valid: bool,
    },
    /// To `RegisterVariable`.
    VariableRegistered {
        /// `var_<name>_<n>`, never reused.
        id: String,
        /// 1 for a new variable.
        version: u64,
    },
    /// To `SetVariables`.
    VariablesSet {
        /// New versions, by the identifier in the request.
        versions: BTreeMap<String, u64>,
        /// Rejected updates, by the identifier in the request.
        refused: BTreeMap<String, Rejection>,
    },
    /// To `DeleteVariable`.
    VariableDeleted,
    /// To commands with nothing else to report.
    Done {
        /// Whether the thing that the command changes or removes existed.
        existed: bool,
    },
    /// To `StartOptimization`.
    OptimizationStarted {
        /// `opt_<name>_<n>`, never reused.
        optimization_id: String,
        /// When the lock expires unless it is renewed, milliseconds since 1970.
        expires_ms: u64,
    },
    /// To `RollbackVariable`.
    VariableRolledBack {
        /// The new version.
        version: u64,
        /// Position of the event that made it.
        position: u64,
    },
    /// To `StopOptimization`.
    OptimizationStopped {
        /// False if no optimization had locked the variable.
        existed: bool,
        /// Position of the event that set the variable's current value.
        position: u64,
    },
    /// To `PutProgram`.
    ProgramPut {
        /// 1 for a new program.
        version: u64,
    },
    /// To `ImportSession`.
    SessionImported {
        /// Number of variables in the session.
        variables: u64,
        /// Number of programs in the session.
        programs: u64,
    },
    /// To `PutPool`.
    PoolPut {
        /// 1 for a new pool.
        version: u64,
    },
    /// To `BindWorker`: the current binding.
    WorkerBound {
        /// The node of the worker.
        node: u64,
        /// The worker.
        worker: String,
        /// False if the session was already bound to another worker, which is named here.
        bound: bool,
    },
    /// To `StartCall` and `StartJob`.
    CallStarted {
        /// The call.
        call_id: String,
        /// The node that received the call.
        node: u64,
        /// Position of the event.
        position: u64,
    },
    /// To `EndCall`.
    CallEnded {
        /// One of [`crate::CALL_OUTCOMES`].
        outcome: String,
        /// The encoded response, if the command contained it.
        #[serde(with = "crate::byte_string")]
        result: Vec<u8>,
        /// Position of the event.
        position: u64,
    },
    /// To `PutChunks`.
    CallChunksPut {
        /// Position of the event.
        position: u64,
        /// Number of the first chunk in the stream, from 0.
        first: u64,
        /// Number of chunks.
        count: u64,
    },
    /// To `Commit` and `CommitJobs`. All maps are by the names of variables.
    Committed {
        /// The changed variables, without deleted ones.
        changed: BTreeMap<String, VariableVersion>,
        /// The sums after additions.
        sums: BTreeMap<String, Value>,
        /// The lists whose end has changed.
        lists: BTreeMap<String, ChangedList>,
        /// [`Commit::attempt`](crate::Commit).
        attempt: u32,
        /// The end of the call, if the log has its result.
        call: Option<EndedCall>,
    },
    /// To `PutUser`.
    UserPut {
        /// When the newest token of the user ends, milliseconds since 1970; 0: never.
        expires_ms: u64,
    },
    /// Between nodes: the stored answer to an earlier request with the same id. It is never stored like this.
    Repeated(Box<Answer>),
    /// To `StopJobs`.
    JobsStopped {
        /// The jobs that it has ended or postponed, in the order of the command.
        names: Vec<String>,
    },
}

/// A version of a variable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VariableVersion {
    /// The variable's id.
    pub id: String,
    /// From 1.
    pub version: u64,
}

/// A list after a change of its end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedList {
    /// Its new length.
    pub length: u64,
    /// The removed items, if the caller wanted them.
    pub removed: ListItems,
}

/// The end of a call that a commit has logged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedCall {
    /// One of [`crate::CALL_OUTCOMES`].
    pub outcome: String,
    /// The encoded response, if the command contained it.
    #[serde(with = "crate::byte_string")]
    pub result: Vec<u8>,
    /// Position of the event.
    pub position: u64,
}

impl EndedCall {
    /// The same end in the answer to [`EndCall`](crate::EndCall). `None` for other answers.
    pub(crate) fn from_answer(answer: Answer) -> Option<Self> {
        match answer {
            Answer::CallEnded {
                outcome,
                result,
                position,
            } => Some(Self {
                outcome,
                result,
                position,
            }),
            _ => None,
        }
    }
}

impl Answer {
    /// The part of an answer that is stored for retries. Messages of rejections are removed, as they depend on the
    /// release.
    pub(crate) fn without_messages(&self) -> Self {
        let mut answer = self.clone();
        if let Self::VariablesSet { refused, .. } = &mut answer {
            for rejection in refused.values_mut() {
                rejection.message.clear();
                rejection.known_details = None;
            }
        }
        answer
    }
}
