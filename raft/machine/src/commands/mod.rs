//! The commands: what each one contains, and how it is decided. One file per command.
//!
//! The table [`commands`] lists them, and says how to add one.

mod add_dependency;
mod archive_events;
mod bind_worker;
mod call;
mod change_nodes;
mod checks;
mod commit;
mod create_session;
mod delete_program;
mod delete_session;
mod delete_variable;
mod end_call;
mod end_outage;
mod erase_subject;
mod expire_program;
mod expire_session;
mod hold_call_key;
mod import_part;
mod import_session;
mod imported;
mod jobs;
mod log_backup;
mod log_worker_control;
mod put_chunks;
mod put_pool;
mod put_program;
mod put_subject;
mod put_user;
mod record_calls;
mod register_tools;
mod register_variable;
mod remove_dependency;
mod remove_pool;
mod remove_user;
mod restore_cluster;
mod rollback_variable;
mod rollout;
mod row_size;
mod seal;
mod set_access;
mod set_ttl;
mod set_variables;
mod size;
mod start_call;
mod start_optimization;
mod stop_optimization;
mod touch_session;
mod unbind_worker;

use serde::{Deserialize, Serialize};

use crate::{Answer, Limits, Origin, Payload, Rejection, Rows, RowsError, VERSIONS, Version};

pub use add_dependency::DEPENDENCY_KINDS;
pub use call::{CALL_OUTCOMES, CallReads};
pub(crate) use checks::{
    Work, check_actor, check_constraints_size, check_length, check_value_size,
};
pub use commit::{
    ChangeAction, CommittedCall, ListChange, OpenedList, SeenVariable, SessionState, VariableChange,
};
pub(crate) use imported::Imported;
pub use imported::{ImportedProgram, ImportedVariable};
pub use jobs::{
    AwaitedChild, CHILDREN_STOPPED_MAX, EndAttempt, Replace, StopOutcome, StoppedJob, SubmitJob,
    Suspension,
};
pub(crate) use jobs::{check_fence, check_wakes};
pub use set_variables::SetVariable;

/// What each command defines about itself.
trait CommandBody {
    /// Whether it contains values or data of calls. Sealed sessions encrypt them before the command is proposed.
    const HAS_VALUES: bool;
    /// Whether it is accepted while the disks are nearly full: it frees space, keeps a session alive, or changes nodes.
    const ALLOWED_WHEN_FULL: bool = false;
    /// The lowest of the [`VERSIONS`] that knows the command.
    const SINCE: u32 = *VERSIONS.start();

    /// Approximate size of its values, texts and lists, in bytes. Short names and ids do not count.
    fn size_bytes(&self) -> usize {
        const { assert!(!Self::HAS_VALUES, "a command with values must count them") };
        0
    }

    /// Accept the command with an answer and events, or reject it.
    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError>;
}

/// How many commands at the start of `added` all [`VERSIONS`] know. Later ones must state their version.
const ADDED_TO_ALL_VERSIONS: usize = 29;

macro_rules! commands {
    (
        of_sessions { $($session_module:ident::$session_command:ident,)* }
        of_the_cluster { $($module:ident::$command:ident,)* }
        added { $($of:ident $added_module:ident::$added_command:ident,)* }
    ) => {
        $(pub use $session_module::$session_command;)*
        $(pub use $module::$command;)*
        $(pub use $added_module::$added_command;)*

        const _: () = {
            let versions = [$($added_command::SINCE,)*];
            let mut index = ADDED_TO_ALL_VERSIONS;
            while index < versions.len() {
                assert!(versions[index] > *VERSIONS.start(), "the command must state its SINCE");
                index += 1;
            }
        };

        /// A command of any kind.
        #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
        #[allow(missing_docs)]
        pub enum Body {
            $($session_command($session_command),)*
            $($command($command),)*
            $($added_command($added_command),)*
        }

        impl Body {
            /// The names of all commands.
            pub const NAMES: &[&str] = &[
                $(stringify!($session_command),)*
                $(stringify!($command),)*
                $(stringify!($added_command),)*
            ];

            /// The session that the command changes; empty if none.
            pub fn session_id(&self) -> &str {
                match self {
                    $(Self::$session_command(body) => &body.session_id,)*
                    $(Self::$command(_) => "",)*
                    $(Self::$added_command(body) => commands!(@session_id $of body),)*
                }
            }

            /// The lowest of the [`VERSIONS`] that knows the command. A node with a lower version stops at it.
            pub fn since(&self) -> u32 {
                match self {
                    $(Self::$session_command(_) => $session_command::SINCE,)*
                    $(Self::$command(_) => $command::SINCE,)*
                    $(Self::$added_command(_) => $added_command::SINCE,)*
                }
            }

            /// Whether the command contains values or data of calls, which sealed sessions encrypt.
            pub fn has_values(&self) -> bool {
                match self {
                    $(Self::$session_command(_) => $session_command::HAS_VALUES,)*
                    $(Self::$command(_) => $command::HAS_VALUES,)*
                    $(Self::$added_command(_) => $added_command::HAS_VALUES,)*
                }
            }

            /// Whether the command is accepted while the disks are nearly full.
            pub fn is_allowed_when_full(&self) -> bool {
                match self {
                    $(Self::$session_command(_) => $session_command::ALLOWED_WHEN_FULL,)*
                    $(Self::$command(_) => $command::ALLOWED_WHEN_FULL,)*
                    $(Self::$added_command(_) => $added_command::ALLOWED_WHEN_FULL,)*
                }
            }

            /// Approximate size of the command in memory, in bytes.
            pub fn size_bytes(&self) -> usize {
                64 + match self {
                    $(Self::$session_command(body) => body.size_bytes(),)*
                    $(Self::$command(body) => body.size_bytes(),)*
                    $(Self::$added_command(body) => body.size_bytes(),)*
                }
            }

            /// Decide the command.
            pub fn decide(
                &self,
                rows: &dyn Rows,
                context: Context<'_>,
            ) -> Result<Decision, DecideError> {
                match self {
                    $(Self::$session_command(body) => body.decide(rows, context),)*
                    $(Self::$command(body) => body.decide(rows, context),)*
                    $(Self::$added_command(body) => body.decide(rows, context),)*
                }
            }
        }
    };
    (@session_id session $body:ident) => { &$body.session_id };
    (@session_id commit $body:ident) => { &$body.commit.session_id };
    (@session_id start $body:ident) => { &$body.start.session_id };
    (@session_id end $body:ident) => { &$body.end.commit.session_id };
    (@session_id changes $body:ident) => { &$body.changes.commit.session_id };
    (@session_id step $body:ident) => { &$body.step.session_id };
    (@session_id cancel $body:ident) => { &$body.cancel.session_id };
    (@session_id cluster $body:ident) => {{ let _ = $body; "" }};
}

// The place of a command in this table is its number in the Raft log. So no command is ever moved or removed, and no
// field of one is ever added, removed or changed: write a new command instead. To add a command, for example one that
// renames a session:
//
// 1. Write its file, `rename_session.rs`. It states the version of the state machine from which the command exists: the
//    highest one in `version.rs`, or a new one if a release already has that version.
//
//        impl CommandBody for RenameSession {
//            const HAS_VALUES: bool = false;
//            const SINCE: u32 = 18;
//
// 2. Add a line to the end of `added`, which begins with `session` if the command has a field `session_id`, and with
//    `cluster` otherwise:
//
//        session rename_session::RenameSession,
//
// 3. Add an example to `storage/src/codec/golden_tests/commands.rs`, and write its golden file.
//
// Until all members have this version, the proposer refuses the command with `ProposeError::Unsupported`.
commands! {
    of_sessions {
        create_session::CreateSession,
        delete_session::DeleteSession,
        touch_session::TouchSession,
        expire_session::ExpireSession,
        import_session::ImportSession,
        register_variable::RegisterVariable,
        set_variables::SetVariables,
        delete_variable::DeleteVariable,
        rollback_variable::RollbackVariable,
        set_access::SetAccess,
        add_dependency::AddDependency,
        remove_dependency::RemoveDependency,
        start_optimization::StartOptimization,
        stop_optimization::StopOptimization,
        put_program::PutProgram,
        delete_program::DeleteProgram,
        register_tools::RegisterTools,
        bind_worker::BindWorker,
        unbind_worker::UnbindWorker,
        start_call::StartCall,
        end_call::EndCall,
        put_chunks::PutChunks,
    }
    of_the_cluster {
        expire_program::ExpireProgram,
        put_pool::PutPool,
        remove_pool::RemovePool,
        record_calls::RecordCalls,
        archive_events::ArchiveEvents,
        put_subject::PutSubject,
        erase_subject::EraseSubject,
    }
    added {
        session hold_call_key::HoldCallKey,
        cluster end_outage::EndOutage,
        session commit::Commit,
        session import_part::ImportPart,
        cluster put_user::PutUser,
        cluster remove_user::RemoveUser,
        cluster change_nodes::ChangeNodes,
        cluster restore_cluster::RestoreCluster,
        cluster log_backup::LogBackup,
        session set_ttl::SetTtl,
        cluster log_worker_control::LogWorkerControl,
        commit jobs::CommitJobs,
        session jobs::StartJob,
        session jobs::StopJobs,
        session jobs::WakeJob,
        cluster jobs::PauseJobs,
        session jobs::ReleaseJob,
        cluster rollout::StageRelease,
        cluster rollout::PutReleasePart,
        cluster rollout::EndRollout,
        start jobs::StartPacedJob,
        session jobs::PutStep,
        end jobs::WaitJob,
        changes jobs::AppendJournal,
        end jobs::SuspendWorkflow,
        session jobs::AnswerJob,
        session jobs::UnblockJob,
        start jobs::StartNewJob,
        session jobs::CutJournal,
        step jobs::PutSignalStep,
        cancel jobs::CancelWithChildren,
        start jobs::StartSafeRun,
    }
}

impl Body {
    /// Whether the stored answer outlives the session: the command begins or ends one, or belongs to none.
    pub(crate) fn answer_outlives_session(&self) -> bool {
        match self {
            Self::CreateSession(_)
            | Self::DeleteSession(_)
            | Self::ExpireSession(_)
            | Self::ImportSession(_) => true,
            other => other.session_id().is_empty(),
        }
    }
}

/// Everything that a decision depends on, except the rows.
#[derive(Clone, Copy, Debug)]
pub struct Context<'a> {
    /// The time at which the command takes effect, milliseconds since 1970.
    pub time_ms: u64,
    /// Position that the command's first event will get.
    pub position: u64,
    /// Term of the log entry, and so of the leader that has accepted the command.
    pub term: u64,
    /// Version of the state machine that decides.
    pub version: Version,
    /// Limits that the leader added to the proposal.
    pub limits: &'a Limits,
    /// Who sent the request, and through which tool call.
    pub origin: &'a Origin,
}

/// The result of an accepted command.
#[derive(Clone, Debug, PartialEq)]
pub struct Decision {
    /// The answer for the caller.
    pub answer: Answer,
    /// The changes, all in the command's session; empty if nothing changed.
    pub events: Vec<Payload>,
}

impl Decision {
    fn unchanged(answer: Answer) -> Self {
        Self {
            answer,
            events: Vec::new(),
        }
    }
}

/// The reason why a command was not decided.
#[derive(Debug, thiserror::Error)]
pub enum DecideError {
    /// The command is rejected. Nothing changes.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The rows cannot be read. The node must stop.
    #[error(transparent)]
    Rows(#[from] RowsError),
}
