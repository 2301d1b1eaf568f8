//! A cluster's lineage: its founding and its restores, which identify a [`History`]. The cluster id can't, because it is
//! only a name that people reuse after a loss or a restore.
//!
//! The lineage is derived from the events (`replay/lineage.rs`), so the data of earlier releases has one too.

use serde::{Deserialize, Serialize};
use snakepit_machine::Removal;
use snakepit_proto::hex;
use snakepit_proto::lineage::HistoryRank;

use crate::identity::is_zero;

/// Number of hexadecimal digits in the id of a history.
const ID_DIGITS: usize = 16;

/// A restored cluster's log begins after the next multiple of this number, so clients that watch the old cluster notice
/// that their positions no longer exist.
pub(crate) const INDEX_STEP: u64 = 1_000_000_000_000;

/// How often the cluster was restored before a log index.
pub fn restores_before(index: u64) -> u64 {
    index / INDEX_STEP
}

/// Milliseconds since 1970 as a time for messages, without the fraction of a second.
pub(crate) fn utc(time_ms: u64) -> String {
    let time = jiff::Timestamp::from_second((time_ms / 1_000) as i64);
    time.unwrap_or(jiff::Timestamp::MAX).to_string()
}

/// The founding and the restores that have led to the events of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The founding first, then each restore.
    pub beginnings: Vec<Beginning>,
    /// See [`HistoryRank`].
    pub line: String,
    /// See [`HistoryRank`].
    pub rank: u64,
    /// Whether it was made only for tests.
    #[serde(default)]
    pub is_copy: bool,
    /// The restores that have removed old events, the oldest first. Each has changed the ids of the beginnings before it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removals: Vec<Removal>,
}

/// The first event after a founding or a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Beginning {
    /// The first digits of its chain hash.
    pub id: String,
    /// Its position. Only nodes know it and the index, so manifests of backups have neither.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub position: u64,
    /// Its index in the Raft log.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub index: u64,
}

impl History {
    /// The id of a history whose first event has this chain hash.
    pub fn id_of(hash: &[u8]) -> String {
        hex(&hash[..hash.len().min(ID_DIGITS / 2)])
    }

    /// Its id.
    pub fn id(&self) -> &str {
        self.beginnings.last().map_or("", |last| &last.id)
    }

    /// The id of its first ancestor. Histories with different ones have no event in common.
    pub fn founding(&self) -> &str {
        self.beginnings.first().map_or("", |first| &first.id)
    }

    /// Whether a line is its own, or that of an ancestor.
    pub fn descends_from(&self, line: &str) -> bool {
        let mut former_ids = self.removals.iter().flat_map(|it| &it.former_ids);
        line == self.line
            || self.beginnings.iter().any(|first| first.id == line)
            || former_ids.any(|id| id == line)
    }

    /// Whether this is the id of its founding, or was before a removal.
    pub fn has_founding(&self, id: &str) -> bool {
        let mut former_ids = self.removals.iter().flat_map(|it| it.former_ids.first());
        id == self.founding() || former_ids.any(|former| former == id)
    }

    /// Its place in its line.
    pub fn ranked(&self) -> HistoryRank {
        HistoryRank {
            line: self.line.clone(),
            rank: self.rank,
        }
    }
}
