//! Logs that events are selected from: the store of a node, or a backup.

use std::io;

use snakepit_machine::Event;
use snakepit_proto::events;
use snakepit_storage::{Backup, StateStore, StoredEvent};

use crate::session_calls;

/// Maximum number of events in one read.
const READ_EVENTS: usize = 1_024;
/// Maximum total size of the events in one read, in bytes.
const READ_BYTES: usize = 1 << 20;

/// A log that events are selected from. Each read returns the next events from a position on, and none only at the end.
pub trait EventLog {
    /// Position of the last event; 0 if there is none.
    fn last_position(&self) -> u64;
    /// Position of the last event at or before a time, in milliseconds since 1970; 0 if there is none.
    fn last_at(&self, time_ms: u64) -> io::Result<u64>;
    /// Read events of the whole log.
    fn read(&self, from: u64) -> io::Result<Vec<StoredEvent>>;
    /// Read the event at a position, if there is one.
    fn read_one(&self, position: u64) -> io::Result<Option<StoredEvent>>;
    /// Read events of a session.
    fn read_session(&self, id: &str, from: u64) -> io::Result<Vec<StoredEvent>>;
    /// Read events of a tool call.
    fn read_call(&self, id: &str, from: u64) -> io::Result<Vec<StoredEvent>>;
    /// Read events that include those of a session and the records of its calls. Those after `to` are not needed.
    fn read_with_calls(&self, _id: &str, from: u64, _to: u64) -> io::Result<Vec<StoredEvent>> {
        self.read(from)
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

    fn read_one(&self, position: u64) -> io::Result<Option<StoredEvent>> {
        self.event(position).map(Some)
    }

    fn read_session(&self, id: &str, from: u64) -> io::Result<Vec<StoredEvent>> {
        self.session_events(id, from, READ_EVENTS, READ_BYTES)
    }

    fn read_call(&self, id: &str, from: u64) -> io::Result<Vec<StoredEvent>> {
        self.call_events(id, from, READ_EVENTS, READ_BYTES)
    }

    fn read_with_calls(&self, id: &str, from: u64, to: u64) -> io::Result<Vec<StoredEvent>> {
        session_calls::oldest(self, id, from..=to)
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

    fn read_one(&self, position: u64) -> io::Result<Option<StoredEvent>> {
        Ok(self.events(position, 1, READ_BYTES)?.pop())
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
