//! The identity of a history. The id of a cluster is only a name, which people use again after a loss or a restore.
//!
//! The identity follows from the events, so all data of earlier releases has one too.

use std::io;

use serde::{Deserialize, Serialize};
use snakepit_machine::Payload;
use snakepit_proto::hex;
use snakepit_proto::history::HistoryRank;

use crate::identity::is_zero;
use crate::replay;
use crate::restore::restores_before;
use crate::stored_event::StoredEvent;

/// Number of hexadecimal digits in the id of a history.
const ID_DIGITS: usize = 16;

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
    /// The history of a log with `count` events; `None` if it is empty. Only a few events are read.
    pub(crate) fn of(
        count: u64,
        event: impl Fn(u64) -> io::Result<StoredEvent>,
    ) -> io::Result<Option<Self>> {
        if count == 0 {
            return Ok(None);
        }
        let mut history = Self::default();
        history.begin(&event(1)?)?;
        history.continued(1, count, event).map(Some)
    }

    /// Add the restores after the event at `position`, up to the one at `count`.
    pub(crate) fn continued(
        mut self,
        mut position: u64,
        count: u64,
        event: impl Fn(u64) -> io::Result<StoredEvent>,
    ) -> io::Result<Self> {
        let restores = |position| -> io::Result<u64> {
            Ok(restores_before(
                replay::decode(&event(position)?)?.raft_index,
            ))
        };
        loop {
            let current = restores(position)?;
            if restores(count)? == current {
                return Ok(self);
            }
            let (mut low, mut high) = (position, count);
            while high - low > 1 {
                let middle = low + (high - low) / 2;
                match restores(middle)? == current {
                    true => low = middle,
                    false => high = middle,
                }
            }
            position = high;
            self.begin(&event(position)?)?;
        }
    }

    /// Add a beginning.
    pub(crate) fn begin(&mut self, stored: &StoredEvent) -> io::Result<()> {
        let event = replay::decode(stored)?;
        let id = Self::id_of(&stored.hash);
        self.is_copy = matches!(&event.payload, Payload::ClusterRestored(body) if body.is_copy);
        (self.line, self.rank) = match event.payload {
            Payload::ClusterRestored(body) if !body.line.is_empty() => (body.line, body.rank),
            _ => (id.clone(), 0),
        };
        self.beginnings.push(Beginning {
            id,
            position: event.position,
            index: event.raft_index,
        });
        Ok(())
    }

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
        line == self.line || self.beginnings.iter().any(|first| first.id == line)
    }

    /// Its place in its line.
    pub fn ranked(&self) -> HistoryRank {
        HistoryRank {
            line: self.line.clone(),
            rank: self.rank,
        }
    }
}
