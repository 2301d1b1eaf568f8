//! `snakepit log blame` and `snakepit var blame`: who wrote a value, when, through which tool call, and what that call
//! read.

use std::collections::BTreeMap;

use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use prost::Message as _;
use serde_json::{Map, Value as Json, json};
use snakepit_client::{Client, EventFilter, EventQuery};
use snakepit_evidence::journal::{Journal, arguments, arguments_text};
use snakepit_machine::{CallRecord, Event, ListItems, Payload, Value, json, stored};
use snakepit_proto::bridge::ExecuteToolRequest;

use super::reads;
use super::source::{decode, online};
use crate::output::{Cell, Column, Tone};
use crate::{Context, Result, failed, note};

/// Events that create a version of a variable, or delete the variable.
const WRITES: [&str; 5] = [
    "ListChanged",
    "VariableRegistered",
    "VariableSet",
    "VariableRolledBack",
    "VariableDeleted",
];

/// An event that wrote a variable.
struct Write {
    event: Event,
    /// Journal data of the call that wrote it. Empty if the call was not journaled.
    call: CallRecord,
    /// The arguments of the call, if the log has them.
    arguments: Option<Map<String, Json>>,
    /// What the call read. Empty unless the output is JSON.
    reads: Vec<Json>,
}

const COLUMNS: &[Column<Write>] = &[
    ("variable", "variable", |w| Cell::text(w.variable().0)),
    ("version", "version", |w| Cell::number(w.variable().1)),
    ("value", "value", |w| match w.variable().2 {
        Some(value) => Cell::value(&snakepit_evidence::value_json(value)),
        None => match &w.event.payload {
            // As in the history of the variable, the value has only the new items.
            Payload::ListChanged(change) => {
                let items = Json::from(added_items(change));
                Cell::toned(
                    snakepit_evidence::list_change_text(change, &items.to_string()),
                    Tone::Value,
                )
                .with_json(items)
            }
            _ => Cell::text("(deleted)").with_json(Json::Null),
        },
    }),
    ("", "event", |w| Cell::json(w.event.payload.name())),
    ("", "list_step", |w| match &w.event.payload {
        Payload::ListChanged(step) => Cell::json(
            json!({ "removed": step.removed, "dropped": step.dropped, "length": step.length }),
        ),
        _ => Cell::json(Json::Null),
    }),
    ("", "position", |w| Cell::json(w.event.position)),
    ("who", "principal", |w| {
        let principal = &w.event.principal;
        let (name, verified) = (&principal.name, principal.verified);
        let json = json!({ "name": name, "verified": verified });
        Cell::who(name, verified).with_json(json)
    }),
    ("time", "time", |w| Cell::time(w.event.time_ms)),
    ("", "time_ms", |w| Cell::json(w.event.time_ms)),
    ("tool", "tool", |w| {
        let tool = &w.event.cause.tool;
        let text = format!("{tool} {}", w.call.tool_version);
        Cell::text(text.trim()).with_json(tool.as_str())
    }),
    ("", "tool_version", |w| Cell::text(&w.call.tool_version)),
    ("worker", "worker", |w| Cell::text(&w.event.cause.worker)),
    ("", "worker_node", |w| Cell::json(w.call.node)),
    ("node", "node", |w| Cell::number(w.event.cause.node)),
    ("", "request", |w| Cell::text(&w.event.cause.request_id)),
    ("call", "call", |w| Cell::text(&w.event.cause.call_id)),
    ("", "pool", |w| Cell::text(&w.call.pool)),
    ("arguments", "arguments", |w| match &w.arguments {
        Some(all) => Cell::toned(arguments_text(all), Tone::Long).with_json(all.clone()),
        None => Cell::hash(&w.call.arguments_digest).with_json(Json::Null),
    }),
    ("", "arguments_digest", |w| {
        Cell::hash(&w.call.arguments_digest)
    }),
    ("read", "reads", |w| {
        let summary = reads::summary(&w.call, &w.event.session_id);
        Cell::toned(summary, Tone::Long).with_json(w.reads.clone())
    }),
    ("", "reads_left_out", |w| Cell::json(w.call.reads_left_out)),
];

/// Titles of the columns that are shown without `--wide`.
const LISTED: [&str; 7] = [
    "variable", "version", "value", "who", "time", "tool", "node",
];

/// The same if the log has arguments.
const LISTED_WITH_ARGUMENTS: [&str; 7] = [
    "variable",
    "version",
    "value",
    "who",
    "time",
    "tool",
    "arguments",
];

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Leave out versions that have the same value as the version before them
    #[arg(long)]
    changes: bool,
}

impl Write {
    fn variable(&self) -> (&str, u64, Option<&Value>) {
        variable(&self.event.payload)
    }
}

/// Name, version and value of the variable that an event wrote. A deletion and a change of a list have no value.
pub(crate) fn variable(payload: &Payload) -> (&str, u64, Option<&Value>) {
    match payload {
        Payload::VariableRegistered(stored::VariableRegistered {
            name,
            version,
            value: Some(value),
            ..
        })
        | Payload::VariableSet(stored::VariableSet {
            name,
            version,
            value: Some(value),
            ..
        })
        | Payload::VariableRolledBack(stored::VariableRolledBack {
            name,
            version,
            value: Some(value),
            ..
        }) => (name, *version, Some(value)),
        Payload::VariableDeleted(stored::VariableDeleted { name, version, .. })
        | Payload::ListChanged(stored::ListChanged { name, version, .. }) => (name, *version, None),
        _ => ("", 0, None),
    }
}

/// The items that were added to a list, unless they are encrypted.
pub(crate) fn added_items(change: &stored::ListChanged) -> Vec<Json> {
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

/// Print all writes of a variable, newest first, or only the given version. Without a variable, print the last write of
/// each variable that exists.
pub(crate) async fn blame(
    context: &Context,
    session: &str,
    variable: Option<&str>,
    version: Option<u64>,
    options: &Options,
) -> Result {
    let client = context.client()?;
    let events = match variable {
        Some(variable) => versions(&client, session, variable, version, options).await?,
        None => latest(&client, session, options).await?,
    };
    if events.is_empty() {
        let variable = variable.unwrap_or("any variable");
        let version = version.map_or(String::new(), |version| format!(" at version {version}"));
        return Err(failed!(
            "the log has no write of {variable}{version} in session {session}"
        ));
    }
    let mut writes = Vec::new();
    for event in events {
        let journal = journal(&client, &event.cause.call_id).await?;
        let request = journal
            .request()
            .and_then(|bytes| ExecuteToolRequest::decode(bytes).ok());
        let (call, journaled) = (journal.call, journal.end_position);
        let reads = match context.is_json() {
            true => reads::with_values(&client, &call, event.position, journaled).await?,
            false => Vec::new(),
        };
        writes.push(Write {
            event,
            call,
            arguments: request.as_ref().map(arguments),
            reads,
        });
    }
    if writes.iter().any(|write| write.arguments.is_some()) {
        return context.table_of(&LISTED_WITH_ARGUMENTS, COLUMNS, &writes);
    }
    context.table_of(&LISTED, COLUMNS, &writes)?;
    let has_calls = writes.iter().any(|write| !write.call.call_id.is_empty());
    if has_calls && (options.changes || context.globals.wide) && !context.is_json() {
        note!(
            "the log has arguments of calls only after `snakepit pool set POOL journal=full`, and not in sealed sessions"
        );
    }
    Ok(())
}

/// The events that wrote a variable, newest first.
async fn versions(
    client: &Client,
    session: &str,
    name: &str,
    version: Option<u64>,
    options: &Options,
) -> Result<Vec<Event>> {
    let mut events: Vec<_> = writes(client, session, name).try_collect().await?;
    if options.changes {
        events.dedup_by(|write, before| is_unchanged(&before.payload, &write.payload));
    }
    events.retain(|event| version.is_none_or(|version| version == variable(&event.payload).1));
    events.reverse();
    Ok(events)
}

/// The last write of each variable that exists, sorted by name.
async fn latest(client: &Client, session: &str, options: &Options) -> Result<Vec<Event>> {
    let mut latest = BTreeMap::<String, Event>::new();
    let mut events = writes(client, session, "");
    while let Some(event) = events.try_next().await? {
        let (name, ..) = variable(&event.payload);
        let before = latest.get(name).filter(|_| options.changes);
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
    let filter = EventFilter {
        events: WRITES.map(str::to_owned).to_vec(),
        variable: variable.to_owned(),
        ..Default::default()
    };
    let events = client.read_events(EventQuery {
        session: session.to_owned(),
        filter,
        ..Default::default()
    });
    online(events).map(|stored| decode(&stored?))
}

/// Read the journal of a call. It is empty if there was no call, or if it was not journaled.
pub(crate) async fn journal(client: &Client, call_id: &str) -> Result<Journal> {
    let mut journal = Journal::default();
    if call_id.is_empty() {
        return Ok(journal);
    }
    let mut events = online(client.read_events(EventQuery {
        journal_of: call_id.to_owned(),
        ..Default::default()
    }));
    while let Some(stored) = events.next().await {
        journal.add(call_id, decode(&stored?)?);
    }
    Ok(journal)
}
