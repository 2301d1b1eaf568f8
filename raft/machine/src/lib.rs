//! The replicated state machine: it decides commands and produces events.
//!
//! [`step`] decides one command and applies the resulting events to the rows. Everything here is a pure function of its
//! arguments, without clocks, randomness, IO or the order of a hash map. The leader puts the time, ids and limits into the
//! [`Proposal`], so that every node computes the same bytes at the same log index.

pub mod access;
mod answer;
mod array;
mod byte_string;
pub mod code;
mod commands;
mod details;
mod event;
pub mod evolve;
pub mod glob;
pub mod incomplete;
mod job;
mod job_lookup;
mod job_marks;
mod job_signals;
pub mod json;
mod kept;
mod lifetime;
mod limits;
mod list;
mod list_items;
mod memory;
mod outages;
mod overlay;
pub mod prepare;
mod proposal;
mod rejection;
mod release;
mod row;
mod rows;
mod step;
mod text_enum;
pub mod types;
mod value;
mod value_encoding;
mod version;
pub mod wording;

/// The stored form of events, generated from `proto/snakepit/events/v1/events.proto`.
#[allow(missing_docs, unreachable_pub, clippy::all)]
pub mod stored {
    include!(concat!(env!("OUT_DIR"), "/snakepit.events.v1.rs"));
}

pub use answer::{Answer, ChangedList, EndedCall, Outcome, VariableVersion};
pub use array::{Array, DIMENSIONS_MAX, Dtype, special_number};
pub use code::{CODE_DIGITS, WorkerLabel, is_code};
pub use commands::*;
pub use details::{Details, Reason};
pub use event::{
    CallRead, CallRecord, Cause, Event, EventCall, Origin, Past, Payload, Principal, Removal,
};
pub use job::{
    ATTEMPT_PREFIX, AttemptRow, ConsumedSignal, Dependent, EntryPhase, JOBS_PREFIX, JobEnding,
    JobOptions, JobOutcome, JobPlace, JobQueue, JobRow, JobRules, JobState, JobSteps, JobWaiters,
    LineLinks, OPEN_EPOCH, OpenWait, PaceRow, PausesRow, Postponement, Rate, ReadyKey,
    SCHEDULES_PREFIX, SERIAL_GUESS, SerialGuess, SessionJobsRow, ToolJobsRow, WorkflowRow,
    attempt_id, attempt_node, attempt_of, check_job_name, jobs_session, submit_digest,
};
pub use job_lookup::{JobRows, JobWait};
pub use job_marks::{
    CHECKED_CRON, EARLIER_WORKERS, FIRST_SUBMIT, PARENT, first_submit, is_mark, retry_mark,
};
pub use job_signals::EarlierSignals;
pub use kept::Kept;
pub use lifetime::Lifetime;
pub use limits::{
    ACCESS_BYTES_MAX, BINDINGS_PER_SESSION_MAX, CALL_EXTRA_BYTES_MAX, CALL_READS_MAX,
    CHUNKS_PER_BATCH_MAX, DEPENDENCIES_VISITED_MAX, DIGEST_BYTES, ERROR_TYPE_BYTES_MAX,
    EVENT_BYTES, HASH_BYTES, ID_BYTES_MAX, INTEGER_BITS_MAX, JOB_DEPENDENTS_MAX, JOB_LOSSES_MAX,
    JOB_NAME_BYTES_MAX, JOB_REASON_BYTES_MAX, JOB_RETRIES_MAX, JOB_STEPS_MAX, JOB_WAITERS_MAX,
    JOBS_AWAITED_MAX, JOBS_STOPPED_MAX, JOBS_WOKEN_MAX, JOURNAL_ENTRIES_MAX, KEY_ID_BYTES,
    LEASE_MAX_MS, LEASE_MIN_MS, Limits, NODES_MAX, NUMBER_DIGITS_MAX, POOL_NAME_BYTES_MAX,
    RECORDED_CALLS_MAX, RECORDED_READS_MAX, REJECTION_BYTES_MAX, SEALED_EXTRA_BYTES, SEALED_PREFIX,
    SEEN_MAX, USER_NAME_BYTES_MAX, USER_ROLES_MAX, USER_SESSIONS_MAX, USERS_MAX,
    WORKER_ID_BYTES_MAX,
};
pub use list::ListKey;
pub use list_items::ListItems;
pub use memory::MemoryRows;
pub use outages::{Downtime, OutagesRow};
pub use overlay::{Changes, Overlay};
pub use proposal::{Command, Proposal};
pub use rejection::{Rejection, RejectionKind};
pub use release::{
    PoolReleases, RELEASE_BYTES_MAX, RELEASE_ID_BYTES, RELEASE_PART_BYTES, Release, ReleasesRow,
    RolloutOutcome,
};
pub use row::{
    BackupRow, Binding, ChunkRow, HeadRow, Lock, NodeRow, NodesRow, PoolRow, ProgramRow, Row,
    RowKey, RowPrefix, SegmentRow, SessionConfig, SessionRow, SubjectRow, ToolRow, UserRow,
    VariableRow,
};
pub use rows::{Chunks, Rows, RowsError, RowsExt, RowsMut, variable_id, variable_number};
pub use step::{LogPoint, StepResult, replay, step};
pub use value::{ListEnd, ListSpan, ListStart, Sealed, Value};
pub use version::{
    REMOVALS_SINCE, SAFE_DEFAULTS_SINCE, Stamp, VERSIONS, Version, automatic_version,
};
