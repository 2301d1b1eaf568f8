//! Reads any version of a list from its events, the newest items first. Each event links to the one before it, and events
//! never change. So a reader can continue on any node, whatever happens to the list meanwhile.

use std::io;

use snakepit_machine::{ListItems, Payload, Value, VariableRow, stored};

use super::{StateStore, past};
use crate::error::invalid_input;

/// Maximum number and size of the events in one read. Those of removed items yield nothing.
const READ_EVENTS_MAX: usize = 20_000;
const READ_BYTES_MAX: usize = 64 << 20;

/// A place in a version of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListCursor {
    /// Position of the event that is read next.
    pub position: u64,
    /// Number of items to leave out at the end of the list, as it was after this event.
    pub skip: u64,
    /// Number of items that are still to be read.
    pub remaining: u64,
}

impl ListCursor {
    /// The end of the list with this length that the event at this position has made.
    pub fn at_end(position: u64, length: u64) -> Self {
        Self {
            position,
            skip: 0,
            remaining: length,
        }
    }

    /// Pass over items.
    pub fn advance(&mut self, count: u64) {
        let count = count.min(self.remaining);
        self.skip = self.skip.saturating_add(count);
        self.remaining -= count;
    }
}

/// A version of a list, and where its items are in the current version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EarlierList {
    /// Its number.
    pub version: u64,
    /// Its number of items.
    pub length: u64,
    /// Number of items at its end that were removed since.
    removed: u64,
    /// Number of items at the end of the current version that are newer.
    newer: u64,
    current_length: u64,
}

impl EarlierList {
    /// For the item with `skip` items after it: how many come after it in the current version. `None` if it is gone.
    pub fn skip_now(&self, skip: u64) -> Option<u64> {
        let now = skip.checked_sub(self.removed)?.saturating_add(self.newer);
        (skip < self.length && now < self.current_length).then_some(now)
    }

    /// Whether the current version begins with all of its items.
    pub fn is_kept(&self) -> bool {
        self.removed == 0 && self.length + self.newer == self.current_length
    }
}

impl StateStore {
    /// Compare the version of a list at a position with the current one, by reading only the changes since. So its
    /// items can be read from the rows, without their events, which may be years old. `None` if it is no such version, if
    /// there are too many changes, or if all events are at hand anyway.
    pub fn earlier_list(
        &self,
        row: &VariableRow,
        position: u64,
    ) -> io::Result<Option<EarlierList>> {
        let Some(span) = row.value.list_span() else {
            return Ok(None);
        };
        let mut list = EarlierList {
            version: row.version,
            length: span.length(),
            removed: 0,
            newer: 0,
            current_length: span.length(),
        };
        let (mut next, mut bytes) = (row.position(), 0);
        if next == position {
            return Ok(Some(list));
        }
        let moved = self.last_moved()?;
        for _ in 0..READ_EVENTS_MAX {
            if moved == 0 || next <= position.max(moved) || bytes >= READ_BYTES_MAX {
                break;
            }
            let event = self.event(next)?;
            bytes += event.bytes.len();
            let Payload::ListChanged(change) = past::decode(&event)?.payload else {
                break;
            };
            let added = (change.items_json.len() + change.items_sealed.len()) as u64;
            list.newer += added.saturating_sub(list.removed);
            list.removed = list.removed.saturating_sub(added) + change.removed;
            list.length = (change.length + change.dropped + change.removed).saturating_sub(added);
            list.version -= 1;
            next = change.past.unwrap_or_default().previous;
        }
        Ok((next == position).then_some(list))
    }

    /// Read the items before a cursor, the newest first, and move it: at most `limit`, and no more after `bytes_max`
    /// bytes. The work is limited, so there can be none although items remain.
    ///
    /// # Errors
    ///
    /// `InvalidInput` if the cursor is not a place in a list.
    pub fn list_items_back(
        &self,
        cursor: &mut ListCursor,
        limit: u64,
        bytes_max: u64,
    ) -> io::Result<ListItems> {
        let (mut items, mut bytes, mut read_bytes) = (ListItems::default(), 0, 0);
        for _ in 0..READ_EVENTS_MAX {
            let wanted = cursor.remaining.min(limit - items.len() as u64);
            if wanted == 0 || bytes >= bytes_max || read_bytes >= READ_BYTES_MAX {
                break;
            }
            let position = cursor.position;
            let no_list = || invalid_input(format_args!("event {position} lacks the items"));
            if position == 0 {
                return Err(no_list());
            }
            let event = self.event(position)?;
            read_bytes += event.bytes.len();
            let (mut added, removed, previous) =
                step(past::decode(&event)?.payload).ok_or_else(no_list)?;
            let count = added.len() as u64;
            let _ = added.split_off(count.saturating_sub(cursor.skip) as usize);
            added.reverse();
            let mut taken = 0;
            for size in added.sizes() {
                if taken == wanted || bytes >= bytes_max {
                    break;
                }
                (taken, bytes) = (taken + 1, bytes + size + 1);
            }
            let _ = added.split_off(taken as usize);
            items.extend(added);
            cursor.advance(taken);
            if cursor.skip >= count && cursor.remaining > 0 {
                cursor.skip = (cursor.skip - count).saturating_add(removed);
                cursor.position = previous;
            }
        }
        Ok(items)
    }

    /// All items of a version of a list, in their order. `None` if they have more than `bytes_max` bytes.
    pub fn list_items(
        &self,
        mut cursor: ListCursor,
        bytes_max: u64,
    ) -> io::Result<Option<ListItems>> {
        let (mut items, mut left) = (ListItems::default(), bytes_max);
        while cursor.remaining > 0 {
            let part = self.list_items_back(&mut cursor, u64::MAX, left.saturating_add(1))?;
            let Some(rest) = left.checked_sub(part.bytes()) else {
                return Ok(None);
            };
            left = rest;
            items.extend(part);
        }
        items.reverse();
        Ok(Some(items))
    }
}

/// The items that an event has added to a list, the number that it has removed first, and the position of the version
/// before. Items that were dropped from the start do not change the places of the others, counted from the end.
fn step(payload: Payload) -> Option<(ListItems, u64, u64)> {
    match payload {
        Payload::ListChanged(body) => {
            let items = ListItems {
                json: body.items_json,
                sealed: body.items_sealed,
            };
            Some((items, body.removed, body.past.unwrap_or_default().previous))
        }
        Payload::VariableRegistered(stored::VariableRegistered { value, .. })
        | Payload::VariableSet(stored::VariableSet { value, .. })
        | Payload::VariableRolledBack(stored::VariableRolledBack { value, .. }) => match value? {
            Value::List(text) => Some((ListItems::of_text(&text), 0, 0)),
            _ => None,
        },
        _ => None,
    }
}
