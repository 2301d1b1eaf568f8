//! Runs tool calls: selects a node and a worker, retries, and records calls in the log.
//!
//! | Module | |
//! |---|---|
//! | `call` | accepts calls, and converts them for other nodes |
//! | `catalog` | the tools of all nodes, and the pools that start |
//! | `placement` | selects the node and the worker for a call |
//! | `attempts` | runs a call, and retries it if that is safe |
//! | `commit` | atomic tools: commits their changes, and runs them again after a conflict |
//! | `bindings` | sessions that are bound to one worker |
//! | `balance` | moves waiting calls to nodes with free workers |
//! | `streams` | calls that return a stream |
//! | `execute` | the entry of calls with one response |
//! | `idempotency` | calls with an idempotency key, which run once |
//! | `journal`, `call_log`, `outcome` | the records of calls in the log |
//! | `chunk_log`, `resume` | streams whose chunks are in the log, and their continuation |
//! | `reads` | which variables a call has read |
//! | `response` | the response to the caller |
//! | `cluster_pools` | pools that are defined for the whole cluster |

mod attempts;
mod balance;
mod bindings;
mod call;
mod call_log;
mod catalog;
mod chunk_log;
mod cluster_pools;
mod commit;
mod execute;
mod idempotency;
mod journal;
mod outcome;
mod placement;
mod reads;
mod response;
mod resume;
mod streams;

use std::sync::Arc;

use snakepit_pool::Pools;
use tokio_util::task::TaskTracker;

pub(crate) use self::call::from_peer;
use self::call_log::CallLog;
pub(crate) use self::catalog::ListedTool;
pub use self::cluster_pools::wanted_pools;
pub(crate) use self::reads::{send_reads, send_stream_reads};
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
            tasks: TaskTracker::new(),
        })
    }

    /// Whether this node has accepted a call that has not ended.
    pub(crate) fn has_call(&self, call_id: &str) -> bool {
        self.calls.is_running(call_id) || self.pools.has_call(call_id)
    }
}
