//! Reads events for pages, and shows them as rows of a table.

use std::collections::BTreeSet;

use futures_util::TryStreamExt as _;
use snakepit_client::{ChangeCause, Client, ClientError, EventQuery, decode_event};
use snakepit_evidence::journal::Journal;
use snakepit_machine::{Event, Payload};
use snakepit_report::format::last_chars;
use snakepit_report::terminal::escape_name;

use crate::html::{Table, Text};
use crate::links::{self, link};

/// Maximum number of calls of one event that get a link.
const CALLS_MAX: usize = 3;
const COLUMNS: &[&str] = &[
    "Position", "Time", "Session", "Event", "Change", "Who", "Through",
];

/// The newest events, and where the search for earlier ones continues.
pub(crate) async fn newest(
    client: &Client,
    query: EventQuery,
) -> Result<(Vec<Event>, Option<u64>), ClientError> {
    let (events, next) = client.newest_events(query).await?;
    let events = events.iter().map(decode_event);
    Ok((events.collect::<Result<_, _>>()?, next))
}

/// Events in the order of the log.
pub(crate) async fn read(client: &Client, query: EventQuery) -> Result<Vec<Event>, ClientError> {
    let stored: Vec<_> = client.read_events(query).try_collect().await?;
    stored.iter().map(decode_event).collect()
}

/// The journal of a call, without the chunks of a stream.
pub(crate) async fn journal(client: &Client, call_id: &str) -> Result<Journal, ClientError> {
    let mut query = EventQuery {
        journal_of: call_id.to_owned(),
        ..EventQuery::default()
    };
    query.filter.events = Journal::EVENTS.map(str::to_owned).into();
    let mut journal = Journal::default();
    for event in read(client, query).await? {
        journal.add(call_id, event);
    }
    if let Some(query) = journal.submit_query() {
        for event in read(client, query).await? {
            journal.add(call_id, event);
        }
    }
    Ok(journal)
}

/// The name of a caller, with a link to all its changes. As in commands, a check mark says that a node has verified it.
pub(crate) fn who(name: &str, is_verified: bool) -> Text {
    if name.is_empty() {
        return Text::none();
    }
    let link = link(escape_name(name), "/log", &[("principal", name)]);
    if is_verified {
        link + Text::dim("\u{a0}✓")
    } else {
        link
    }
}

/// Who has made a change.
pub(crate) fn author(cause: &ChangeCause) -> Text {
    who(&cause.principal, cause.principal_verified)
}

/// A link to a call: its tool, and the end of its id, which is random.
pub(crate) fn call_link(tool: &str, id: &str, session: &str) -> Text {
    let label = format!("{tool}\u{a0}…{}", last_chars(id, 4));
    Text::link(label.trim_start(), links::call(id, session))
}

/// The call or the request that has made a change in a session.
pub(crate) fn through(cause: &ChangeCause, session: &str) -> Text {
    match (cause.call_id.as_str(), cause.node) {
        ("", 0) => Text::none(),
        ("", node) => Text::dim(format!("request to node\u{a0}{node}")),
        (id, _) if cause.code.is_empty() => call_link(&cause.tool, id, session),
        (id, _) => call_link(&cause.tool, id, session) + " " + code_link(&cause.code),
    }
}

/// A code identity, with a link to what it has done.
pub(crate) fn code_link(code: &str) -> Text {
    match code {
        "" => Text::none(),
        code => link(code, "/log", &[("code", code)]).code(),
    }
}

pub(crate) fn table(label: &'static str, events: &[Event]) -> Table {
    Table::new(label, COLUMNS, events.iter().map(row))
}

fn row(event: &Event) -> Vec<Text> {
    let [_, _, session, kind, change, ..] = snakepit_evidence::event::row(event);
    let (cause, calls) = (ChangeCause::from(event), event.payload.calls());
    let change = match event.payload.variables().first() {
        Some(name) => {
            let version = version(&event.payload);
            Text::link(change, links::variable(&session, name, version)).code()
        }
        None => match event.payload.job() {
            Some(name) => Text::link(change, links::job(&session, name)),
            None => Text::plain(change),
        },
    };
    let shown = calls.iter().take(CALLS_MAX);
    let through = match calls.len() {
        0 => through(&cause, &session),
        _ => Text::join(shown.map(|call| call_link(call.tool, call.id, ""))),
    };
    let author = match &event.payload {
        // The node writes these records by itself.
        Payload::CallsRecorded(_) => {
            let callers: BTreeSet<_> = calls.iter().map(|call| call.principal).collect();
            let callers = callers.into_iter().take(CALLS_MAX);
            Text::join(callers.map(|name| who(name, false)))
        }
        _ => author(&cause),
    };
    vec![
        Text::link(event.position.to_string(), links::event(event.position)).number(),
        Text::time(event.time_ms),
        match session.is_empty() {
            true => Text::none(),
            false => Text::link(&session, links::session(&session, event.position)),
        },
        Text::plain(kind).unbroken(),
        change,
        author,
        through,
    ]
}

/// The version of a variable that an event has written; 0 for other events.
fn version(payload: &Payload) -> u64 {
    match payload {
        Payload::VariableRegistered(body) => body.version,
        Payload::VariableSet(body) => body.version,
        Payload::VariableRolledBack(body) => body.version,
        Payload::ListChanged(body) => body.version,
        _ => 0,
    }
}
