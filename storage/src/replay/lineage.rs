//! Derives a cluster's [`History`] from its stored events, with a binary search for each restore.

use std::io;

use snakepit_machine::Payload;

use super::decode;
use crate::codec::StoredEvent;
use crate::lineage::{Beginning, History, restores_before};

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
            Ok(restores_before(decode(&event(position)?)?.raft_index))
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
        let event = decode(stored)?;
        let id = Self::id_of(&stored.hash);
        (self.is_copy, self.removals) = match &event.payload {
            Payload::ClusterRestored(body) => (body.is_copy, body.removals.clone()),
            _ => (false, Vec::new()),
        };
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
}
