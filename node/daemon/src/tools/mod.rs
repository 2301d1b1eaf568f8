//! Tools.

mod catalog;
pub(crate) mod cluster_pools;
mod jobs;
pub(crate) mod releases;
pub(crate) mod starvation;

pub(crate) use self::catalog::{Catalog, ListedTool};
pub(crate) use self::cluster_pools::ClusterPools;
pub(crate) use self::jobs::JobTools;
pub(crate) use self::releases::{NodeReleases, Rollouts};
