//! Pools of Python worker processes. The node starts the workers, sends them calls, and replaces them.
//!
//! | Module | |
//! |---|---|
//! | `settings`, `settings_struct` | settings of a pool, and the macro that declares settings |
//! | `pools`, `catalog`, `selection`, `chunks`, `status` | the public handle of all pools: tools, calls, streams, status |
//! | `pool::shared` | what all pools of a node use |
//! | `call`, `reads`, `error` | input, result and errors of a call |
//! | `job`, `job_rooms` | calls that are attempts of jobs, and their reservations |
//! | `appends` | how the appends to workflows' journals reach the node |
//! | `pool`, `admission`, `state` | calls and workers of one pool; `state` has no IO or clocks |
//! | `child`, `supervisor`, `throttle`, `problem`, `reasons` | keep the configured number of workers running |
//! | `pool::standby`, `staging` | workers that start before their settings take effect |
//! | `check_worker` | the one-shot worker that checks open jobs |
//! | `process` | worker processes: start, output, end and cleanup |
//! | `stream`, `connection` | connections of workers |
//! | `external`, `kind`, `offer`, `fleet` | workers that the node does not start, and their two kinds of pools |
//! | `old_packages` | refuses Python workers whose package is too old |
//! | `events`, `metrics` | telemetry |
//! | `labels` | labels of nodes, which decide where a pool runs |
//!
//! **A call runs at most once**, unless it is idempotent. It waits in the pool's queue until a worker has a
//! free slot, or is prefetched if its tool is quick (`state/dispatch.rs`). If a worker dies, the node sends its unsent calls
//! to other workers. Its other calls fail with [`CallError::Lost`], because they may have run. The router, not this crate,
//! retries idempotent calls.
//!
//! **Workers end with their node**, at most a moment later. `process/guard.rs` explains how, and the
//! exceptions.
//!
//! Lock order: first the status of a `Child`, then the state of a `Pool`. No lock is held across an `await`.

mod admission;
mod appends;
mod call;
mod catalog;
mod check_worker;
mod child;
mod chunks;
mod code_source;
mod connection;
mod error;
pub mod events;
mod external;
mod fleet;
mod job;
mod job_rooms;
mod kind;
pub mod labels;
mod metrics;
mod offer;
mod old_packages;
mod pool;
mod pools;
mod problem;
mod process;
mod reads;
mod reasons;
mod selection;
mod settings;
mod settings_struct;
mod staging;
mod starvation;
mod state;
mod status;
mod stream;
mod supervisor;
mod throttle;

pub use appends::{AppendRefusal, AppendService, AppendSink};
pub use call::{
    Assigned, Assignment, CallContext, CallOutcome, CallResult, ChainLink, Elsewhere, Load,
    Obstacle, PoolReadiness, ToolCall, ValueSource,
};
pub use catalog::{PoolView, Provider, StartingPool, ToolVersion};
pub use check_worker::CheckWorker;
pub use chunks::CallStream;
pub use code_source::CodeSource;
pub use error::{CallError, CallErrorKind};
pub use external::Applicant;
pub use job::{Demand, ItemSink, JobAttempt, JobRoom, JobTerms, JobTool};
pub use job_rooms::Reservation;
pub use kind::PoolKind;
pub use pool::standby::{Standby, StartFailure, Supply};
pub use pools::Pools;
pub use reads::Reads;
pub use selection::WaitPermit;
pub use settings::{
    Affinity, AffinitySetting, Concurrency, Journal, PoolSettings, STOP_GRACE_DEFAULT, Start,
};
pub use settings_struct::out_of_range;
#[cfg(feature = "model")]
pub use state::model::node as model;
pub use state::{FIRST_EMPTYING, is_earlier_version, issuer_of_token};
pub use status::{Busy, Control};
pub use stream::messages::PROTOCOL;
pub use stream::outgoing::Outgoing;
pub use stream::socket::{OwnProcesses, PATH_BYTES_MAX, listen_unix, socket_path};

#[cfg(test)]
mod tests;
