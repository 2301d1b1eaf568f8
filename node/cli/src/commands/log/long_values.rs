//! Remembers long values, so that tables of events can show what has changed in them.

use std::collections::HashMap;

use snakepit_client::StoredEvent;
use snakepit_evidence::event::by_call;
use snakepit_evidence::source::decode;
use snakepit_evidence::writes::variable;
use snakepit_machine::{Event, Value};
use snakepit_report::format::cut_middle;

use crate::Result;
use crate::output::difference;

/// Smaller events have short values, which tables show completely.
const EVENT_BYTES_MIN: usize = 160;
/// Maximum size of the events whose values are remembered. After that, they are forgotten, and tables show whole values
/// again.
const BYTES_MAX: usize = 256 << 20;

/// An event, and the value that it has replaced if both values are long.
#[derive(Debug)]
pub(super) struct Compared {
    pub event: Event,
    previous: Option<Value>,
}

#[derive(Debug)]
struct Remembered {
    value: Value,
    version: u64,
    event_bytes: usize,
}

/// The variables whose last value is long, by session and name.
#[derive(Debug, Default)]
pub(super) struct LongValues {
    values: HashMap<(String, String), Remembered>,
    bytes: usize,
}

impl LongValues {
    /// Decode an event, find the value that it has replaced, and remember its own.
    pub fn compare(&mut self, stored: &StoredEvent) -> Result<Compared> {
        let event = decode(stored)?;
        let previous = self.replace(&event, stored.event.len());
        Ok(Compared { event, previous })
    }

    fn replace(&mut self, event: &Event, event_bytes: usize) -> Option<Value> {
        let (name, version, value) = variable(&event.payload);
        let key = || (event.session_id.clone(), name.to_owned());
        let Some(value) = value.filter(|_| event_bytes >= EVENT_BYTES_MIN) else {
            if !self.values.is_empty() {
                self.bytes -= self.values.remove(&key())?.event_bytes;
            }
            return None;
        };
        self.bytes += event_bytes;
        if self.bytes > BYTES_MAX {
            self.values.clear();
            self.bytes = event_bytes;
        }
        let current = Remembered {
            value: value.clone(),
            version,
            event_bytes,
        };
        let previous = self.values.insert(key(), current)?;
        self.bytes -= previous.event_bytes;
        // A filter can hide versions. Their changes must not look like those of this event's author.
        (previous.version + 1 == version).then_some(previous.value)
    }
}

impl Compared {
    /// See [`by_call`].
    pub fn by_call(self) -> impl Iterator<Item = Self> {
        let mut previous = self.previous;
        by_call(self.event).into_iter().map(move |event| Self {
            event,
            previous: previous.take(),
        })
    }

    /// What has changed in a long value, such as `chat: + "hello" (v7)`.
    pub fn change(&self, chars_max: usize) -> Option<String> {
        let (name, version, value) = variable(&self.event.payload);
        let [before, after] = [self.previous.as_ref()?, value?].map(snakepit_evidence::value_json);
        let change = cut_middle(&difference::summary(&before, &after)?, chars_max);
        Some(format!("{name}: {change} (v{version})"))
    }
}

#[cfg(test)]
mod tests {
    use snakepit_machine::{Payload, stored};

    use super::*;

    fn event(session: &str, version: u64, items: usize) -> StoredEvent {
        let items: Vec<_> = (0..items)
            .map(|number| format!("message {number}"))
            .collect();
        let payload = Payload::VariableSet(stored::VariableSet {
            name: "chat".into(),
            value: Some(Value::List(serde_json::json!(items).to_string())),
            version,
            ..Default::default()
        });
        let event = Event {
            session_id: session.into(),
            payload,
            position: 1,
            revision: 1,
            raft_index: 1,
            raft_term: 1,
            time_ms: 1,
            principal: Default::default(),
            cause: Default::default(),
            answer: None,
        };
        StoredEvent {
            position: 1,
            event: snakepit_proto::events::encode(event).into(),
            ..Default::default()
        }
    }

    /// The changes of events, which are given by session, version and number of items.
    fn changes<const N: usize>(events: [(&str, u64, usize); N]) -> [String; N] {
        let mut values = LongValues::default();
        events.map(|(session, version, items)| {
            let compared = values.compare(&event(session, version, items)).unwrap();
            compared.change(60).unwrap_or_default()
        })
    }

    #[test]
    fn the_previous_value_of_the_same_variable_is_compared() {
        assert_eq!(
            changes([("a", 6, 50), ("b", 6, 90), ("a", 7, 51), ("a", 8, 1)]),
            ["", "", "chat: + \"message 50\" (v7)", ""]
        );
    }

    #[test]
    fn an_older_value_is_never_compared() {
        let short_between = [("a", 1, 50), ("a", 2, 1), ("a", 3, 51)];
        assert_eq!(changes(short_between), ["", "", ""]);
        let registered_again = [("a", 1, 50), ("a", 1, 1), ("a", 2, 51)];
        assert_eq!(changes(registered_again), ["", "", ""]);
        let hidden_by_a_filter = [("a", 1, 50), ("a", 3, 52), ("a", 4, 53)];
        assert_eq!(
            changes(hidden_by_a_filter),
            ["", "", "chat: + \"message 52\" (v4)"]
        );
    }
}
