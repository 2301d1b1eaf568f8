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

mod absence;
mod access;
mod attempt;
mod audit;
mod backoff;
mod call;
mod call_list;
mod catalog;
mod client;
mod cluster;
mod commit;
mod connection_string;
mod connections;
mod discovery;
mod document;
mod endpoint;
mod error;
mod export;
mod histories;
mod history;
mod indexed;
mod job;
mod json;
mod lists;
pub mod local_user;
mod optimization;
mod options;
mod program;
mod progress;
mod relay;
mod releases;
mod resumable;
mod session;
mod stream;
mod subject;
mod tool;
mod user;
mod variable;
mod view;
mod watch;
mod worker_pools;
mod workers;

pub use access::Access;
pub use audit::{
    BaseStream, EventFilter, EventQuery, EventStream, GetCheckpointResponse,
    ProveConsistencyResponse, ProveInclusionResponse, RowStream, Segment, StoredEvent,
};
pub use call_list::{CallCursor, CallQuery, EndedCalls, ListedCall, OpenCalls};
pub use client::Client;
pub use cluster::{Page, Tool, is_member};
pub use commit::{Commit, Committed, ListChange, ListPart};
pub use connection_string::ConnectionString;
pub use document::{export_from_json, export_to_json};
pub use endpoint::{Endpoint, parse_endpoints};
pub use error::{ClientError, ErrorText};
pub use export::{ImportSessionResponse, Moment, SessionExport};
pub use history::{HistoryEntry, HistoryPage, Rollback};
pub use indexed::Indexed;
pub use job::{Job, JobAttempt, JobId, JobPage, JobQuery, JobRequest, JobUpdate, Pauses, ToolJobs};
pub use json::{
    any_from_json, any_to_json, argument_from_text, bytes_to_json, parse_json, type_name_of,
};
pub use optimization::{Lock, Optimization, Optimizing, Stopped};
pub use options::{ClientOptions, Consistency};
pub use program::{Program, PutProgram};
pub use relay::Reached;
pub use releases::{STRICT_ROLLOUT, rollout_warnings};
pub use resumable::ItemStream;
pub use session::{NewSession, Session, SessionQuery};
pub use stream::{Chunk, ChunkStream};
pub use subject::{EraseSubjectResponse, Subject};
pub use tool::{CallAnswer, CallRequest, StreamPosition, ToolError};
pub use user::{ListUsersResponse, PutUserRequest, User};
pub use variable::{Assigned, Assignment, Dependency, Registration, SetMany, Variable};
pub use view::{Sample, SessionView, VariableView, ViewSessionRequest};
pub use watch::{ChangeCause, Update, UpdateStream, WatchQuery};
pub use worker_pools::{Circuit, Pool};
pub use workers::{ReadWorkerLogsResponse, Worker, WorkerAction, WorkerLogCursor, WorkerLogLine};

/// The type of variables that accept all values.
pub use snakepit_machine::types::ANY;
/// The messages for the status of a node and the digest of its rows.
pub use snakepit_proto::cluster::{DigestResponse, JoinResponse, Member, StatusResponse};
