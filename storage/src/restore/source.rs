//! The events that are restored: those of a backup, or of stopped nodes.

use std::collections::BTreeSet;
use std::io;

use snakepit_machine::Event;

use super::StoppedNodes;
use crate::backup::Backup;
use crate::codec::StoredEvent;
use crate::error::invalid_input;
use crate::lineage::History;
use crate::state_store::events::READ_BYTES;
use crate::state_store::past::{continues, last_at};
use crate::{EntryPayload, replay};

/// All events of a cluster.
pub enum RestoreSource {
    /// A backup.
    Backup(Backup),
    /// Data directories of stopped nodes.
    Nodes(StoppedNodes),
}

/// A moment of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// After the event at this position.
    Position(u64),
    /// After the last event at or before this time, milliseconds since 1970.
    TimeMs(u64),
}

impl RestoreSource {
    /// Id of the cluster.
    pub fn cluster_id(&self) -> &str {
        match self {
            Self::Backup(backup) => &backup.manifest().cluster_id,
            Self::Nodes(nodes) => nodes.cluster_id(),
        }
    }

    /// The history of the events; `None` if there are none.
    ///
    /// # Errors
    ///
    /// If an event cannot be read.
    pub fn history(&self) -> io::Result<Option<History>> {
        match self {
            Self::Backup(backup) => backup.history().map(Some),
            Self::Nodes(nodes) => nodes.history(),
        }
    }

    /// Addresses of the old nodes for clients, as far as they are known.
    pub fn client_addresses(&self) -> Vec<String> {
        match self {
            // A restore from an earlier history also replaces the cluster that has made the latest backup.
            Self::Backup(backup) => {
                let manifests = [Some(backup.manifest()), backup.folder().latest()];
                let nodes = manifests
                    .into_iter()
                    .flatten()
                    .flat_map(|last| last.nodes.clone());
                Vec::from_iter(BTreeSet::from_iter(nodes))
            }
            Self::Nodes(nodes) => nodes.client_addresses().into_iter().collect(),
        }
    }

    /// The highest rank of all histories that the source has heard of.
    pub(super) fn highest_rank(&self) -> u64 {
        match self {
            Self::Backup(backup) => {
                let histories = backup.folder().histories();
                histories.map(|history| history.rank).max().unwrap_or(0)
            }
            Self::Nodes(nodes) => nodes.replaced_by(),
        }
    }

    /// Position of the last event.
    pub fn position(&self) -> u64 {
        match self {
            Self::Backup(backup) => backup.manifest().position,
            Self::Nodes(nodes) => nodes.position(),
        }
    }

    /// The cluster's time at the end of the source, milliseconds since 1970. Damage can only make it earlier, and is left for
    /// the restore to report.
    pub fn end_ms(&self) -> u64 {
        let mut end_ms = self.event(self.position()).map_or(0, |last| last.time_ms);
        match self {
            Self::Backup(backup) => {
                let time = backup.manifest().time.parse::<jiff::Timestamp>();
                let time_ms = time.ok().and_then(|it| it.as_millisecond().try_into().ok());
                end_ms = end_ms.max(time_ms.unwrap_or(0));
            }
            // A killed node has its last writes only in the Raft log.
            Self::Nodes(nodes) => drop(nodes.visit_log(|entries| {
                for entry in entries {
                    if let EntryPayload::Proposal(proposal) = entry.payload {
                        end_ms = end_ms.max(proposal.time_ms);
                    }
                }
                Ok(())
            })),
        }
        end_ms
    }

    /// Read at most `limit` events from a position on; empty after the last one.
    pub(super) fn events(&self, from_position: u64, limit: usize) -> io::Result<Vec<StoredEvent>> {
        match self {
            Self::Backup(backup) => backup.events(from_position, limit, READ_BYTES),
            Self::Nodes(nodes) => nodes.events(from_position, limit, READ_BYTES),
        }
    }

    fn event(&self, position: u64) -> io::Result<Event> {
        match self.events(position, 1)?.first() {
            Some(stored) => Ok(replay::decode(stored)?),
            None => Err(invalid_input(format_args!("there is no event {position}"))),
        }
    }

    /// Position of the last event before a moment. A moment inside a request means its end, so that a repeated request
    /// gets its answer.
    ///
    /// # Errors
    ///
    /// `InvalidInput` if the moment is before the first event, or its position is after the last one.
    pub(super) fn position_at(&self, moment: Moment) -> io::Result<u64> {
        let last = self.position();
        let mut position = match (moment, self) {
            (Moment::Position(position), _) if position > last => {
                return Err(invalid_input(format_args!(
                    "event {position} does not exist, the last one is {last}; hint: choose an earlier point in time"
                )));
            }
            (Moment::Position(position), _) => position,
            (Moment::TimeMs(time_ms), Self::Backup(backup)) => backup.position_at(time_ms)?,
            (Moment::TimeMs(time_ms), Self::Nodes(_)) => {
                last_at(last, time_ms, |position| self.event(position))?
            }
        };
        if position == 0 {
            return Err(invalid_input(
                "there are no events before this point in time; hint: choose a later one",
            ));
        }
        while position < last && continues(&self.event(position)?, &self.event(position + 1)?) {
            position += 1;
        }
        Ok(position)
    }
}
