//! Finds the events that have written the variables of a session.

use std::collections::BTreeMap;

use futures_util::{Stream, TryStreamExt as _};
use serde_json::Value as Json;
use snakepit_client::{Client, EventQuery};
use snakepit_machine::{Event, ListItems, Payload, Value, json, stored};
use snakepit_report::Result;

use crate::source::decoded;

/// Events that create a version of a variable, or delete the variable.
const WRITES: [&str; 5] = [
    "ListChanged",
    "VariableRegistered",
    "VariableSet",
    "VariableRolledBack",
    "VariableDeleted",
];

/// Name, version and value of the variable that an event wrote. A deletion and a change of a list have no value.
pub fn variable(payload: &Payload) -> (&str, u64, Option<&Value>) {
    match payload {
        Payload::VariableRegistered(write) if write.value.is_some() => {
            (&write.name, write.version, write.value.as_ref())
        }
        Payload::VariableSet(write) if write.value.is_some() => {
            (&write.name, write.version, write.value.as_ref())
        }
        Payload::VariableRolledBack(write) if write.value.is_some() => {
            (&write.name, write.version, write.value.as_ref())
        }
        Payload::VariableDeleted(write) => (&write.name, write.version, None),
        Payload::ListChanged(write) => (&write.name, write.version, None),
        _ => ("", 0, None),
    }
}

/// The items that were added to a list, unless they are encrypted.
pub fn added_items(change: &stored::ListChanged) -> Vec<Json> {
    let items = change.items_json.iter();
    items
        .map(|item| json::read(item).unwrap_or_default())
        .collect()
}

/// Whether a write has left the value as the write before it had made it.
fn is_unchanged(before: &Payload, write: &Payload) -> bool {
    match (variable(before).2, write) {
        (value, Payload::ListChanged(change)) => {
            let length = match (value, before) {
                (Some(Value::List(text)), _) => Some(ListItems::of_text(text).len() as u64),
                (_, Payload::ListChanged(before)) => Some(before.length),
                _ => None,
            };
            let has_items = !change.items_json.is_empty() || !change.items_sealed.is_empty();
            !has_items && length == Some(change.length)
        }
        // After a deletion or an expiry, the variable is a new one.
        (_, Payload::VariableRegistered(_)) => false,
        (value, write) => value.is_some() && value == variable(write).2,
    }
}

/// The events that wrote a variable, newest first. With `only_changes`, those that have left its value as it was are left
/// out.
pub async fn versions(
    client: &Client,
    session: &str,
    name: &str,
    version: Option<u64>,
    only_changes: bool,
) -> Result<Vec<Event>> {
    let mut events: Vec<_> = writes(client, session, name).try_collect().await?;
    if only_changes {
        events.dedup_by(|write, before| is_unchanged(&before.payload, &write.payload));
    }
    events.retain(|event| version.is_none_or(|version| version == variable(&event.payload).1));
    events.reverse();
    Ok(events)
}

/// The last write of each variable that exists, sorted by name.
pub async fn latest(client: &Client, session: &str, only_changes: bool) -> Result<Vec<Event>> {
    let mut latest = BTreeMap::<String, Event>::new();
    let mut events = writes(client, session, "");
    while let Some(event) = events.try_next().await? {
        let (name, ..) = variable(&event.payload);
        let before = latest.get(name).filter(|_| only_changes);
        if !before.is_some_and(|before| is_unchanged(&before.payload, &event.payload)) {
            latest.insert(name.to_owned(), event);
        }
    }
    let exists = |event: &Event| !matches!(event.payload, Payload::VariableDeleted(_));
    Ok(latest.into_values().filter(exists).collect())
}

/// All writes of a session, or of one of its variables.
fn writes(
    client: &Client,
    session: &str,
    variable: &str,
) -> impl Stream<Item = Result<Event>> + Unpin {
    let mut query = EventQuery::of_session(session);
    query.filter.events = WRITES.map(str::to_owned).to_vec();
    query.filter.variable = variable.to_owned();
    decoded(client, query)
}
