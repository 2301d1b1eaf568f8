//! Logs that events are selected from: the store of a node, or a backup.

use std::io;

use snakepit_machine::{Event, Payload};
use snakepit_proto::events;
use snakepit_storage::{Backup, StateStore, StoredEvent};

/// Maximum number of events in one read.
const READ_EVENTS: usize = 1_024;
/// Maximum total size of the events in one read, in bytes.
const READ_BYTES: usize = 1 << 20;
/// For how long after a session's end its calls are searched. A call is recorded when it ends, and may outlive its session.
const LATE_CALLS_MS: u64 = 60 * 60 * 1_000;

/// A log that events are selected from. Each read returns the next events from a position on, and none only at the end.
pub trait EventLog {
    /// Position of the last event; 0 if there is none.
    fn last_position(&self) -> u64;
    /// Position of the last event at or before a time, in milliseconds since 1970; 0 if there is none.
    fn last_at(&self, time_ms: u64) -> io::Result<u64>;
    /// Read events of the whole log.
    fn read(&self, from: u64) -> io::Result<Vec<StoredEvent>>;
    /// Read events of a session.
    fn read_session(&self, id: &str, from: u64) -> io::Result<Vec<StoredEvent>>;
    /// Read events of a tool call.
    fn read_call(&self, id: &str, from: u64) -> io::Result<Vec<StoredEvent>>;
    /// The last position up to `to` that is within the lifetime of a session, and so may record its calls; 0 if there is
    /// none. A log without an index returns `to`.
    fn last_in_lifetime(&self, _id: &str, to: u64) -> io::Result<u64> {
        Ok(to)
    }
}

impl EventLog for StateStore {
    fn last_position(&self) -> u64 {
        self.head().position
    }

    fn last_at(&self, time_ms: u64) -> io::Result<u64> {
        self.position_at(time_ms)
    }

    fn read(&self, from: u64) -> io::Result<Vec<StoredEvent>> {
        self.events(from, READ_EVENTS, READ_BYTES)
    }

    fn read_session(&self, id: &str, from: u64) -> io::Result<Vec<StoredEvent>> {
        self.session_events(id, from, READ_EVENTS, READ_BYTES)
    }

    fn read_call(&self, id: &str, from: u64) -> io::Result<Vec<StoredEvent>> {
        self.call_events(id, from, READ_EVENTS, READ_BYTES)
    }

    fn last_in_lifetime(&self, id: &str, to: u64) -> io::Result<u64> {
        let Some(last) = self.session_events_back(id, to, 1, 0)?.pop() else {
            return Ok(0);
        };
        let last = decode(&last)?;
        Ok(match last.payload {
            Payload::SessionDeleted(_) | Payload::SessionExpired(_) => {
                to.min(self.position_at(last.time_ms.saturating_add(LATE_CALLS_MS))?)
            }
            _ => to,
        })
    }
}

impl EventLog for Backup {
    fn last_position(&self) -> u64 {
        self.manifest().position
    }

    fn last_at(&self, time_ms: u64) -> io::Result<u64> {
        self.position_at(time_ms)
    }

    fn read(&self, from: u64) -> io::Result<Vec<StoredEvent>> {
        self.events(from, READ_EVENTS, READ_BYTES)
    }

    fn read_session(&self, id: &str, from: u64) -> io::Result<Vec<StoredEvent>> {
        search(self, from, |event| event.session_id == id)
    }

    fn read_call(&self, id: &str, from: u64) -> io::Result<Vec<StoredEvent>> {
        search(self, from, |event| {
            event.payload.calls().iter().any(|call| call.id == id)
        })
    }
}

/// Find events without an index.
fn search(
    backup: &Backup,
    mut from: u64,
    is_wanted: impl Fn(&Event) -> bool,
) -> io::Result<Vec<StoredEvent>> {
    loop {
        let events = backup.read(from)?;
        let Some(last) = events.last() else {
            return Ok(events);
        };
        from = last.position + 1;
        let mut found = Vec::new();
        for event in events {
            if is_wanted(&decode(&event)?) {
                found.push(event);
            }
        }
        if !found.is_empty() {
            return Ok(found);
        }
    }
}

pub(crate) fn decode(event: &StoredEvent) -> io::Result<Event> {
    events::decode(&event.bytes).map_err(|error| {
        let message = format!("event {}: {error}", event.position);
        io::Error::new(io::ErrorKind::InvalidData, message)
    })
}
