//! Runs tool calls. The table follows a call from its start to its end.
//!
//! | Module | |
//! |---|---|
//! | `call` | accepts the call, and converts it for other nodes |
//! | `optional_arguments` | adds the arguments that the tool gets only if it has such parameters |
//! | `catalog` | finds the tool among those of all nodes, and waits for pools that start |
//! | `execute` | runs a call with one response; `streams` does this for the others |
//! | `idempotency` | lets a call with an idempotency key run only once |
//! | `atomic` | gives an atomic tool its variables, commits its changes, and runs it again after a conflict |
//! | `placement` | selects the node and the worker |
//! | `attempts` | sends the call there, and retries it if that is safe |
//! | `response` | makes the response for the caller |
//! | `journal` | records the call in the log |
//!
//! Apart from calls, `cluster_pools` decides which pools this node runs. `jobs` runs the attempts of jobs, and turns the
//! calls of durable tools into jobs.

mod atomic;
mod attempts;
mod call;
mod catalog;
mod cluster_pools;
mod execute;
mod idempotency;
mod jobs;
mod journal;
mod optional_arguments;
mod placement;
mod response;
mod streams;

use std::sync::Arc;

use snakepit_pool::Pools;

use self::atomic::{Habits, Lines, Turns};
pub(crate) use self::call::from_peer;
pub(crate) use self::catalog::ListedTool;
pub use self::cluster_pools::wanted_pools;
use self::journal::CallJournal;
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
    /// The calls in the log.
    pub journal: Arc<CallJournal>,
    habits: Habits,
    lines: Lines,
    turns: Turns,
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
            journal: CallJournal::new(replica.clone()),
            replica,
            pools,
            peers,
            habits: Habits::default(),
            lines: Lines::default(),
            turns: Turns::default(),
        })
    }

    /// Whether this node has accepted a call that has not ended.
    pub(crate) fn has_call(&self, call_id: &str) -> bool {
        self.journal.is_running(call_id) || self.pools.has_call(call_id)
    }
}
