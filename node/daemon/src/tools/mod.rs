//! Knows which tools exist and where they can run, and keeps this node's pools up to date. It runs no calls itself.
//!
//! | Module | Purpose |
//! |---|---|
//! | `catalog` | Looks up a tool in the pools of all nodes, and waits for pools that are starting |
//! | `last_worker` | Keeps work that crashes workers away from the last ready one |
//! | `overlaps` | Refuses tool names that different projects or adapters share |
//! | `placement` | Picks the node and the worker for a call |
//! | `jobs` | Checks submits against their tools, and explains why a job isn't starting |
//! | `cluster_pools` | Runs the pools that the settings and the cluster define |
//! | `fleets` | Shares and caches the tools of fleets |
//! | `earlier_workers` | Explains the wait of the jobs that workers of 0.10.0 may not run |
//! | `fleet_codes` | Remembers which versions of a fleet may be reconnecting |
//! | `repeatable` | Decides whether a version of a tool may run a job again |
//! | `releases` | Installs deployed code, and decides rollouts |
//! | `schedules` | Checks a pool's schedules before they take effect |
//! | `job_check` | Predicts what new code would do to open jobs |
//! | `streaming` | Learns which workflows stream to readers |

mod catalog;
mod cluster_pools;
mod earlier_workers;
mod fleet_codes;
mod fleets;
mod job_check;
mod jobs;
mod last_worker;
mod overlaps;
pub(crate) mod placement;
mod releases;
mod repeatable;
mod schedules;
mod streaming;
mod versions;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use snakepit_pool::Pools;

pub(crate) use self::catalog::{ListedTool, rate_limit, supports_prefetch};
pub(crate) use self::cluster_pools::{ClusterPools, check_definition};
use self::fleet_codes::FleetCodes;
pub(crate) use self::releases::interpreter;
pub(crate) use self::repeatable::is_repeatable;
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
    fleet_codes: FleetCodes,
    /// The position of the last pool change that the running pools reflect.
    applied_pools_position: AtomicU64,
}

impl Catalog {
    pub(crate) fn new(replica: Arc<Replica>, pools: Pools, peers: Peers) -> Arc<Self> {
        Arc::new(Self {
            fleet_codes: FleetCodes::load(&replica.settings.node.data_dir),
            replica,
            pools,
            peers,
            streaming_workflows: StreamingWorkflows::default(),
            applied_pools_position: AtomicU64::default(),
        })
    }
}
