//! The releases of deployed pools.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Maximum size of a release's bundle.
pub const RELEASE_BYTES_MAX: u64 = 16 << 20;
/// Size of each part of a bundle, except the last one.
pub const RELEASE_PART_BYTES: u64 = 256 << 10;
/// Number of bytes of a release's digest that form its id.
pub const RELEASE_ID_BYTES: usize = 6;

crate::text_enum! {
    /// How a rollout has ended. The text is the name in events.
    #[derive(Serialize, Deserialize)]
    pub enum RolloutOutcome as name {
        /// The candidate became the current release.
        Deployed = "deployed",
        /// The candidate could not run.
        Failed = "failed",
        /// Somebody has withdrawn the candidate.
        Cancelled = "cancelled",
    }
}

/// The releases that nodes need without reading events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleasesRow {
    /// By pool. Each has a current release or a candidate.
    pub pools: BTreeMap<String, PoolReleases>,
    /// Position of the last `RolloutEnded`, which links to all earlier ones; 0 if none.
    pub last_ended: u64,
}

/// The releases of one pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolReleases {
    /// The release that serves calls.
    pub current: Option<Release>,
    /// The last different release before it.
    pub previous: Option<Release>,
    /// The release that is being rolled out.
    pub candidate: Option<Release>,
}

impl PoolReleases {
    /// Those of the three that exist.
    pub fn all(&self) -> impl Iterator<Item = &Release> {
        [&self.current, &self.previous, &self.candidate]
            .into_iter()
            .flatten()
    }

    pub(crate) fn parts(&self) -> BTreeSet<u64> {
        self.all().flat_map(|it| &it.parts).copied().collect()
    }
}

/// One rollout of a release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// Id of the rollout.
    pub rollout: String,
    /// SHA-256 of the bundle.
    pub digest: Vec<u8>,
    /// Size of the bundle, in bytes.
    pub size: u64,
    /// The pool's settings.
    pub definition_json: String,
    /// The Git commit that the deployer reported; empty if none.
    pub git_commit: String,
    /// Whether the deployer had uncommitted changes.
    pub git_dirty: bool,
    /// Position of its `ReleaseStaged`.
    pub staged: u64,
    /// Time of that event or of the last part, milliseconds since 1970.
    pub updated_ms: u64,
    /// Positions of the parts so far, which are also the keys of their rows.
    pub parts: Vec<u64>,
}

impl Release {
    /// Number of bytes that have been uploaded.
    pub fn uploaded(&self) -> u64 {
        (self.parts.len() as u64 * RELEASE_PART_BYTES).min(self.size)
    }

    /// Whether the whole bundle has been uploaded.
    pub fn is_complete(&self) -> bool {
        self.uploaded() == self.size
    }
}
