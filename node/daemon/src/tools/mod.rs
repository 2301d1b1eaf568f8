//! Knows which tools exist and where they can run, and keeps this node's pools up to date. It runs no calls itself.
//!
//! | Module | Purpose |
//! |---|---|
//! | `catalog` | Looks up a tool in the pools of all nodes, and waits for pools that are starting |
//! | `last_worker` | Keeps work that crashes workers away from the last ready one |
//! | `placement` | Picks the node and the worker for a call |
//! | `jobs` | Checks submits against their tools, and explains why a job isn't starting |
//! | `cluster_pools` | Runs the pools that the settings and the cluster define |
//! | `fleets` | Shares and caches the tools of fleets |
//! | `releases` | Installs deployed code, and decides rollouts |
//! | `schedules` | Checks a pool's schedules before they take effect |
//! | `job_check` | Predicts what new code would do to open jobs |
//! | `streaming` | Learns which workflows stream to readers |

mod catalog;
mod cluster_pools;
mod fleets;
mod job_check;
mod jobs;
mod last_worker;
pub(crate) mod placement;
mod releases;
mod schedules;
mod streaming;
mod versions;

use std::sync::Arc;

use snakepit_pool::Pools;

pub(crate) use self::catalog::{ListedTool, rate_limit, supports_prefetch};
pub(crate) use self::cluster_pools::{ClusterPools, check_definition};
pub(crate) use self::releases::interpreter;
pub(crate) use self::schedules::prepare_schedules;
use self::streaming::StreamingWorkflows;
pub(crate) use self::versions::{Version, view_of};
use crate::peers::Peers;
use crate::replica::Replica;

/// This node's view of the tools and pools of all nodes. What it knows about other nodes is up to one poll old.
pub(crate) struct Catalog {
    pub(crate) replica: Arc<Replica>,
    pub(crate) pools: Pools,
    pub(crate) peers: Peers,
    pub(crate) streaming_workflows: StreamingWorkflows,
}

impl Catalog {
    pub(crate) fn new(replica: Arc<Replica>, pools: Pools, peers: Peers) -> Arc<Self> {
        Arc::new(Self {
            replica,
            pools,
            peers,
            streaming_workflows: StreamingWorkflows::default(),
        })
    }
}
