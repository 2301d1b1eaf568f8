//! Checks that a log has a record for its removed events. Otherwise anyone could erase events, and hash the log again.

use snakepit_machine::{Payload, Removal};
use snakepit_proto::events::decode;
use snakepit_proto::events::schema::Wire;
use snakepit_report::{Result, failed};
use snakepit_storage::StoredEvent;

/// The numbers of two fields of `Event`. Decoding all events once more would slow the verification down.
const CLUSTER_RESTORED: u32 = 85;
const EVENT_REMOVED: u32 = 93;

/// The removed events and the records so far. Records follow their events, so it can begin anywhere in a log.
#[derive(Debug, Default)]
pub(super) struct Coverage {
    count: u64,
    /// Position of the last removed event.
    last: u64,
    /// Position of the last restore.
    restore: u64,
    /// Its records, which include all earlier ones.
    removals: Vec<Removal>,
    /// Position of the first restore that has dropped or changed an earlier record.
    forgetful: Option<u64>,
}

impl Coverage {
    pub(super) fn observe(&mut self, stored: &StoredEvent) {
        let mut fields = Wire(&stored.bytes);
        let mut numbers = std::iter::from_fn(|| fields.field()).map(|(number, _)| number);
        if !numbers.any(|number| [CLUSTER_RESTORED, EVENT_REMOVED].contains(&number)) {
            return;
        }
        // The replay reports events that cannot be decoded.
        match decode(&stored.bytes).map(|event| event.payload) {
            Ok(Payload::EventRemoved(_)) => {
                (self.count, self.last) = (self.count + 1, stored.position)
            }
            Ok(Payload::ClusterRestored(body)) => {
                if !body.removals.starts_with(&self.removals) {
                    self.forgetful.get_or_insert(stored.position);
                }
                (self.restore, self.removals) = (stored.position, body.removals);
            }
            _ => {}
        }
    }

    /// The records so far, whether or not they cover the removed events.
    pub(super) fn claimed(&self) -> &[Removal] {
        &self.removals
    }

    /// The records, if they cover all removed events. They may count more, because a restore to an earlier moment repeats
    /// them unchanged.
    pub(super) fn finish(self) -> Result<Vec<Removal>> {
        let records = || self.removals.iter();
        let recorded = records().fold(0, |sum, it| it.events.saturating_add(sum));
        let end = records().map(|it| it.old_size).max().unwrap_or(0);
        if let Some(position) = self.forgetful {
            return Err(failed!(
                "the restore at event {position} does not repeat the records of earlier removals"
            ));
        }
        if self.last > end.min(self.restore) {
            return Err(failed!(
                "event {} was removed, but no record of a removal covers it",
                self.last
            ));
        }
        if self.count > recorded {
            return Err(failed!(
                "{} events were removed, but the records of removals cover only {recorded}",
                self.count
            ));
        }
        Ok(self.removals)
    }
}
