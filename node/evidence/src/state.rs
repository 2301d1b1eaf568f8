//! The contents of sessions at past moments, and the differences between them.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::{io, iter};

use serde_json::{Value as Json, json};
use snakepit_client::{Client, ClientError, EventQuery, Moment, SessionExport};
use snakepit_machine::{ListItems, ListKey, ListSpan, Row, RowKey, Value, VariableRow};
use snakepit_proto::values;
use snakepit_report::notes::Progress;
use snakepit_report::{Error, Notes, Result};
use snakepit_storage::replay::{ReplayedSessions, continue_in_threads};
use snakepit_storage::state_store::ListCursor;
use snakepit_storage::{ReplayedRows, StateStore, StoredEvent};

use crate::bases::is_before;
use crate::batches::Batches;
use crate::log::decode;
use crate::source::LogSource;

/// The id of a session, and the name of one of its variables. A session itself has no name, and sorts before its
/// variables.
pub type Key = (String, Option<String>);
/// The sessions and variables at one moment. A variable is an object with its type, value and version. A session is an
/// empty object.
pub type State = BTreeMap<Key, Json>;
/// The entries of a [`State`], in order.
pub type Items<'a> = Box<dyn Iterator<Item = Result<(Key, Json)>> + 'a>;

/// A state that need not fit into memory.
#[derive(Debug)]
pub enum PastState {
    /// One session.
    Session(State),
    /// The result of a replay.
    Replayed(Box<ReplayedSessions>),
}

impl PastState {
    pub(crate) fn of(rows: ReplayedRows) -> Result<Self> {
        let sessions = rows.into_sessions().map_err(Error::failed)?;
        Ok(Self::Replayed(Box::new(sessions)))
    }

    /// Its sessions and variables, read one at a time.
    pub fn items(&self) -> Items<'_> {
        match self {
            Self::Session(state) => Box::new(
                state
                    .iter()
                    .map(|(key, item)| Ok((key.clone(), item.clone()))),
            ),
            Self::Replayed(sessions) => Box::new(sessions.ids().flat_map(|id| {
                let items = id.and_then(|id| replayed_items(sessions, id));
                items.unwrap_or_else(|error| Box::new(iter::once(Err(Error::failed(error)))))
            })),
        }
    }
}

/// A difference between two states. A value is `None` if the item did not exist.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The item.
    pub key: Key,
    /// Its content in the first state.
    pub before: Option<Json>,
    /// Its content in the second state.
    pub after: Option<Json>,
}

impl Change {
    /// The name of the variable; `None` if the session itself has changed.
    pub fn variable(&self) -> Option<&str> {
        self.key.1.as_deref()
    }
}

/// The variables that have different values in two exports of a session, ordered by name.
pub fn differences(before: &SessionExport, after: &SessionExport) -> Result<Vec<Change>> {
    let [before, after] = [exported(before)?, exported(after)?].map(PastState::Session);
    let mut changes = changes(&before, &after).collect::<Result<Vec<_>>>()?;
    changes
        .retain(|change| typed_value(change.before.as_ref()) != typed_value(change.after.as_ref()));
    Ok(changes)
}

fn typed_value(variable: Option<&Json>) -> Option<[&Json; 2]> {
    variable.map(|variable| [&variable["type"], &variable["value"]])
}

/// The differences between two states, ordered by key.
pub fn changes(before: &PastState, after: &PastState) -> impl Iterator<Item = Result<Change>> {
    let (mut before, mut after) = (before.items().peekable(), after.items().peekable());
    let mut next = move || -> Result<Option<Change>> {
        loop {
            let order = match (before.peek(), after.peek()) {
                (Some(Ok((old, _))), Some(Ok((new, _)))) => old.cmp(new),
                // One side has ended or failed.
                _ => Ordering::Equal,
            };
            let old = before.next_if(|_| order.is_le()).transpose()?.unzip();
            let new = after.next_if(|_| order.is_ge()).transpose()?.unzip();
            let Some(key) = old.0.or(new.0) else {
                return Ok(None);
            };
            if old.1 != new.1 {
                let (before, after) = (old.1, new.1);
                return Ok(Some(Change { key, before, after }));
            }
        }
    };
    iter::from_fn(move || next().transpose())
}

/// The state at a moment. Only the state of all sessions, and that of a backup, require a replay. It begins at the last base
/// before the moment.
pub async fn state_at(
    source: &LogSource,
    session: Option<&str>,
    at: Moment,
    notes: Notes,
) -> Result<PastState> {
    let Some(session) = session else {
        return PastState::of(replay_until(source, at, notes).await?);
    };
    let state = match source {
        LogSource::Node(state, _) => stored_session(state, session, at).map_err(Error::failed),
        LogSource::Backup(_) => {
            let all = PastState::of(replay_until(source, at, notes).await?)?;
            let is_other = |((owner, _), _): &(Key, Json)| owner != session;
            all.items()
                .filter(|item| !item.as_ref().is_ok_and(is_other))
                .collect()
        }
        LogSource::Cluster(client) => exported_session(client, session, at).await,
    };
    state.map(PastState::Session)
}

async fn replay_until(source: &LogSource, moment: Moment, notes: Notes) -> Result<ReplayedRows> {
    let start = source
        .replay_from(|base| is_before(base, moment), notes)
        .await;
    let mut batches = Batches::new(source.events(EventQuery::range(start.position() + 1, 0))?);
    let task = tokio::task::spawn_blocking(move || {
        let (mut progress, mut is_complete) = (Progress::new(notes), false);
        let next_batch = || {
            let mut batch = (!is_complete).then(|| batches.next())??;
            if let Some(index) = first_after(&batch, moment) {
                batch.truncate(index);
                is_complete = true;
            }
            if let Some(last) = batch.last() {
                progress.events("replayed", last.position, 0);
            }
            Some(batch)
        };
        let replayed = continue_in_threads(start, next_batch, &[], |_, _| {});
        let replay = replayed.end.map_err(Error::failed)?;
        match batches.error {
            Some(error) if !is_complete => Err(error),
            _ => Ok(replay.into_rows()),
        }
    });
    task.await.map_err(Error::failed)?
}

/// The index of the first event after a moment. An event that cannot be decoded is for the replay to report.
fn first_after(batch: &[StoredEvent], moment: Moment) -> Option<usize> {
    let is_later = |stored: &StoredEvent| match moment {
        Moment::Now => Some(false),
        Moment::Position(position) => Some(stored.position > position),
        Moment::TimeMs(time_ms) => Some(decode(stored).ok()?.time_ms > time_ms),
    };
    // Times never decrease, so the last event usually answers for the whole batch.
    if is_later(batch.last()?) == Some(false) {
        return None;
    }
    batch
        .iter()
        .position(|stored| is_later(stored) == Some(true))
}

/// A session of a stopped node; empty if it did not exist.
fn stored_session(store: &StateStore, session: &str, moment: Moment) -> io::Result<State> {
    let position = match moment {
        Moment::TimeMs(time_ms) => store.position_at(time_ms)?,
        Moment::Position(position) => position,
        Moment::Now => u64::MAX,
    };
    let mut state = State::new();
    for (key, row) in store.session_at(session, position)?.rows.iter() {
        match (key, row) {
            (_, Row::Session(session)) => drop(state.insert((session.id.clone(), None), json!({}))),
            (RowKey::Variable(session, name), Row::Variable(row)) => {
                let item = row_item(row, |span| {
                    let end = ListCursor::at_end(row.position(), span.length());
                    Ok(store.list_items(end, u64::MAX)?.unwrap_or_default())
                })?;
                state.insert((session.clone(), Some(name.clone())), item);
            }
            _ => {}
        }
    }
    Ok(state)
}

/// A session of a running cluster; empty if it did not exist.
async fn exported_session(client: &Client, session: &str, moment: Moment) -> Result<State> {
    match client.export_session_at(session, moment).await {
        Err(ClientError::NotFound(_)) => Ok(State::new()),
        export => exported(&export?.value),
    }
}

/// The state of an exported session.
fn exported(export: &SessionExport) -> Result<State> {
    let session = &export.session_id;
    let mut state = State::from([((session.clone(), None), json!({}))]);
    for variable in &export.variables {
        let value = variable.value.clone().unwrap_or_default();
        let value =
            values::decode_exported(&value, &variable.binary_value).map_err(Error::failed)?;
        let version = u64::try_from(variable.version).unwrap_or(0);
        let item = variable_item(&variable.r#type, version, &value);
        state.insert((session.clone(), Some(variable.name.clone())), item);
    }
    Ok(state)
}

/// A session of a replay, and then its variables.
fn replayed_items(sessions: &ReplayedSessions, id: String) -> io::Result<Items<'_>> {
    let session = Ok(((id.clone(), None), json!({})));
    let variables = sessions.variables(id.clone())?.map(move |row| {
        let Row::Variable(row) = row.map_err(Error::failed)? else {
            return Err(Error::failed("a variable's row has the wrong type"));
        };
        let list = ListKey {
            session_id: &id,
            name: &row.name,
        };
        let item = row_item(&row, |span| {
            let items = list.items(sessions.rows(), span, 0, u64::MAX, u64::MAX);
            items.map_err(io::Error::other)
        });
        let key = (id.clone(), Some(row.name.clone()));
        Ok((key, item.map_err(Error::failed)?))
    });
    Ok(Box::new(iter::once(session).chain(variables)))
}

fn row_item(
    row: &VariableRow,
    read_items: impl FnOnce(ListSpan) -> io::Result<ListItems>,
) -> io::Result<Json> {
    let items = row.value.list_span().map(read_items).transpose()?;
    // Of an encrypted list, only the length is known.
    let items = items.filter(|items| items.sealed.is_empty());
    let list = items.map(|items| Value::List(format!("[{}]", items.json.join(","))));
    let value = list.as_ref().unwrap_or(&row.value);
    Ok(variable_item(&row.type_name, row.version, value))
}

fn variable_item(type_name: &str, version: u64, value: &Value) -> Json {
    let value = crate::value_json(value);
    json!({ "type": type_name, "value": value, "version": version })
}

#[cfg(test)]
mod tests {
    use snakepit_machine::{Event, Payload, replay, stored};

    use super::*;

    fn created() -> Payload {
        Payload::SessionCreated(stored::SessionCreated {
            ttl_ms: 1_000,
            ..Default::default()
        })
    }

    fn registered(name: &str) -> Payload {
        Payload::VariableRegistered(stored::VariableRegistered {
            id: format!("var_{name}_1"),
            name: name.into(),
            r#type: "integer".into(),
            value: Some(Value::Integer(1.into())),
            constraints_json: String::new(),
            metadata: BTreeMap::new(),
            version: 1,
            access_json: String::new(),
            past: Default::default(),
        })
    }

    fn set(name: &str, value: i64) -> Payload {
        Payload::VariableSet(stored::VariableSet {
            id: format!("var_{name}_1"),
            name: name.into(),
            value: Some(Value::Integer(value.into())),
            metadata: BTreeMap::new(),
            version: 2,
            past: Default::default(),
            r#type: "integer".into(),
            access_json: String::new(),
        })
    }

    fn event(position: u64, session: &str, payload: Payload) -> Event {
        Event {
            position,
            session_id: session.to_owned(),
            revision: position,
            raft_index: position,
            raft_term: 1,
            time_ms: position,
            principal: Default::default(),
            cause: Default::default(),
            answer: None,
            payload,
        }
    }

    /// The state after these events, each given with its session.
    fn state_after(events: &[(&str, Payload)]) -> PastState {
        let mut rows = ReplayedRows::default();
        for (position, (session, payload)) in (1..).zip(events) {
            replay(&mut rows, &event(position, session, payload.clone())).unwrap();
        }
        PastState::of(rows).unwrap()
    }

    #[test]
    fn a_batch_ends_before_the_first_later_event() {
        let mut batch = Vec::from_iter((1..=4).map(|position| StoredEvent {
            position,
            bytes: snakepit_proto::events::encode(event(position, "a", created())),
            hash: [0; 32],
        }));
        assert_eq!(first_after(&batch, Moment::TimeMs(4)), None);
        assert_eq!(first_after(&batch, Moment::Position(1)), Some(1));
        // An event that cannot be decoded matters only if it comes before the moment's end.
        batch[3].bytes = vec![0xff];
        assert_eq!(first_after(&batch, Moment::TimeMs(2)), Some(2));
        assert_eq!(first_after(&batch, Moment::TimeMs(3)), None);
    }

    #[test]
    fn changes_lists_exactly_the_differences() {
        let mut events = vec![
            ("a", created()),
            ("a", registered("unchanged")),
            ("a", registered("set")),
            ("b", created()),
            ("b", registered("x")),
            ("same", created()),
        ];
        let before = state_after(&events);
        events.extend([
            ("a", set("set", 7)),
            ("a", registered("new")),
            ("b", Payload::SessionDeleted(stored::SessionDeleted {})),
            ("c", created()),
            ("c", registered("y")),
        ]);
        let after = state_after(&events);
        let changes = |before, after| Vec::from_iter(changes(before, after).map(Result::unwrap));
        let actual = changes(&before, &after);
        let variable = |value: i64, version: u64| {
            Some(json!({ "type": "integer", "value": value, "version": version }))
        };
        let change = |session: &str, name: Option<&str>, before, after| Change {
            key: (session.to_owned(), name.map(str::to_owned)),
            before,
            after,
        };
        let expected = [
            change("a", Some("new"), None, variable(1, 1)),
            change("a", Some("set"), variable(1, 1), variable(7, 2)),
            change("b", None, Some(json!({})), None),
            change("b", Some("x"), variable(1, 1), None),
            change("c", None, None, Some(json!({}))),
            change("c", Some("y"), None, variable(1, 1)),
        ];
        assert_eq!(actual, expected);
        assert_eq!(changes(&after, &after), []);
        assert_eq!(
            changes(&before, &after).len(),
            changes(&after, &before).len()
        );
    }
}
