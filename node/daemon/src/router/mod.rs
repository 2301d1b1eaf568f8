//! Runs tool calls: selects a node and a worker, retries, and records calls in the log.
//!
//! | Module | |
//! |---|---|
//! | `call` | accepts calls, and converts them for other nodes |
//! | `catalog` | the tools of all nodes, and the pools that start |
//! | `optional_arguments` | arguments that a tool gets only if it has such parameters |
//! | `placement` | selects the node and the worker for a call |
//! | `attempts` | runs a call, and retries it if that is safe |
//! | `atomic`, `commit` | atomic tools: runs them again after a conflict, and commits their changes |
//! | `sent_values`, `moment`, `habits` | the variables that an atomic tool gets with its call |
//! | `line`, `pace`, `chain`, `turns` | the calls of a busy session wait for each other, and their commits are chained |
//! | `bindings` | sessions that are bound to one worker |
//! | `balance` | moves waiting calls to nodes with free workers |
//! | `streams` | calls that return a stream |
//! | `execute` | the entry of calls with one response |
//! | `idempotency` | calls with an idempotency key, which run once |
//! | `token_user` | ends such calls when their user loses access |
//! | `lost_calls` | records the end of calls that were lost with their node |
//! | `stream_worker` | where and how long a stream ran |
//! | `journal`, `open_call`, `call_log`, `outcome` | the records of calls in the log |
//! | `chunk_log`, `resume`, `repetition` | streams whose chunks are in the log, and their continuation |
//! | `reads` | which variables a call has read |
//! | `response` | the response to the caller |
//! | `cluster_pools` | pools that are defined for the whole cluster |

mod atomic;
mod attempts;
mod call;
mod catalog;
mod cluster_pools;
mod execute;
mod idempotency;
mod journal;
mod optional_arguments;
mod placement;
mod response;
mod streams;

use std::sync::Arc;

use snakepit_pool::Pools;
use tokio_util::task::TaskTracker;

use self::atomic::{Habits, Lines, Turns};
pub(crate) use self::call::from_peer;
pub(crate) use self::catalog::ListedTool;
pub use self::cluster_pools::wanted_pools;
use self::journal::CallLog;
pub(crate) use self::journal::{send_reads, send_stream_reads, send_worker};
use crate::peers::Peers;
use crate::replica::Replica;

/// Runs tool calls on the workers of all nodes.
pub struct Router {
    replica: Arc<Replica>,
    /// The workers of this node.
    pub pools: Pools,
    /// The other nodes.
    pub peers: Peers,
    calls: CallLog,
    habits: Habits,
    lines: Lines,
    turns: Turns,
    /// Work that continues if the caller goes away: calls with an idempotency key, and the ends of calls for the log.
    tasks: TaskTracker,
}

impl std::fmt::Debug for Router {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Router").finish_non_exhaustive()
    }
}

impl Router {
    /// Combines the parts of a router.
    pub fn new(replica: Arc<Replica>, pools: Pools, peers: Peers) -> Arc<Self> {
        Arc::new(Self {
            replica,
            pools,
            peers,
            calls: CallLog::default(),
            habits: Habits::default(),
            lines: Lines::default(),
            turns: Turns::default(),
            tasks: TaskTracker::new(),
        })
    }

    /// Whether this node has accepted a call that has not ended.
    pub(crate) fn has_call(&self, call_id: &str) -> bool {
        self.calls.is_running(call_id) || self.pools.has_call(call_id)
    }
}
