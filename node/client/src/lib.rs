//! A client of a snakepit cluster.
//!
//! [`Client`] uses one node until it fails, and then the next one. Failed requests are retried until their deadline. A
//! write keeps its request id, so that it takes effect only once. A tool call is retried only if it has definitely not
//! started, is idempotent, or has an idempotency key. [`ClientError`] states what the caller can do after a failure.
//!
//! The crate is internal: only the programs of this repository use it, and its functions may change with every commit.
//! Other programs use the gRPC services or the Python package.
//!
//! This crate contains no logic about state. Its requests and responses are the messages of `snakepit-proto`, with
//! values as JSON.

mod access;
mod attempt;
mod audit;
mod call;
mod call_list;
mod catalog;
mod client;
pub mod clock;
mod cluster;
mod commit;
mod connection_string;
mod connections;
mod constraints;
mod document;
mod endpoint;
mod error;
mod export;
pub mod idempotency;
mod job;
mod json;
mod lineage;
mod lists;
pub mod local_user;
mod optimization;
mod program;
mod progress;
mod relay;
mod releases;
mod response;
mod resumable;
mod retry;
mod schedules;
pub mod sender_filter;
mod session;
mod stream;
mod tool;
mod user;
mod variable;
mod versions;
mod watch;
mod workers;

pub use access::Access;
pub use audit::{BaseStream, EventQuery, EventStream, decode_event};
pub use call_list::{CallCursor, CallQuery, EndedCalls, ListedCall, OpenCalls};
pub use catalog::Tool;
pub use client::{Client, ClientOptions, Consistency};
pub use cluster::is_member;
pub use commit::{Commit, Committed, ListChange, ListPart};
pub use connection_string::ConnectionString;
pub use constraints::find_unused_constraint;
pub use document::{export_from_json, export_to_json};
pub use endpoint::{Endpoint, parse_endpoints};
pub use error::{ClientError, ErrorText};
pub use export::Moment;
pub use job::{
    Attention, BulkAction, BulkOrder, EndedAs, Job, JobFilter, JobId, JobPage, JobQuery,
    JobRequest, JobState, JobTotals, Pauses, RISKY_CHILD, Schedules, ToolTotal,
    WAITS_FOR_NEWER_WORKER, WAITS_FOR_REPEATABLE_CODE, describe_risks, refuses_retry,
    risky_retry_refusal,
};
pub use json::{any_to_json, argument_from_text};
pub use optimization::{Lock, Optimization, Optimizing, Stopped};
pub use program::{Program, PutProgram};
pub use relay::Reached;
pub use releases::{
    FORCED_ROLLOUT, JobEffect, STRICT_ROLLOUT, is_forced, rollout_seed, rollout_warnings,
};
pub use response::{Indexed, Page};
pub use resumable::ItemStream;
pub use schedules::{DeclaredSchedule, ScheduleState, explain_pause};
pub use session::{Deletion, NewSession, Session, SessionQuery};
pub use stream::{Chunk, ChunkStream};
pub use tool::{CallAnswer, CallRequest, StreamPosition};
pub use variable::{Assigned, Assignment, Registration, SetMany, Variable};
pub use versions::{HistoryEntry, HistoryPage, Rollback};
pub use watch::{Update, UpdateStream, WatchQuery};
pub use workers::{WorkerAction, merge_streams};

// These need no conversion, so callers use them as they are.
pub use snakepit_machine::types::ANY;
pub use snakepit_proto::bridge::{ChangeCause, Dependency, ToolError};
pub use snakepit_proto::cluster::{
    Circuit, DigestResponse, EventFilter, GetCheckpointResponse, JoinResponse, Member, Pool,
    PutUserRequest, ReadWorkerLogsResponse, Sample, Segment, StatusResponse, StoredEvent, User,
    Worker, WorkerLogCursor, WorkerLogLine,
};
pub use snakepit_proto::session::{
    JobAttempt, JobUpdate, SessionExport, SessionView, Subject, ToolJobs, VariableView,
    ViewSessionRequest,
};
pub use snakepit_proto::values::{any_from_json, bytes_to_json, parse_json, type_name_of};
