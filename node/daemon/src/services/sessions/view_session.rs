//! Shows a session at any moment to people. The work depends on the size of a page, not on that of the session.

use std::cell::Cell;
use std::io;
use std::sync::Arc;

use snakepit_machine::types::ANY;
use snakepit_machine::{Event, ListItems, ListKey, Payload, Row, Rows, RowsExt as _, VariableRow};
use snakepit_proto::session::{SessionView, VariableView, ViewSessionRequest};
use snakepit_report::format::cut;
use snakepit_storage::state_store::{ListCursor, is_unavailable};
use snakepit_storage::{StateStore, StateView, StoredEvent};

use crate::failure::Failure;
use crate::messages::convert::{self, ViewContext};
use crate::messages::pages;
use crate::messages::pages::ResponseBudget;
use crate::messages::readable::{Readable, join_items};
use crate::replica::events::{decode_event, event_at};
use crate::replica::last_rules::{LastRules, PastVariable};
use crate::services::{Reply, Scope};

const PAGE_SIZE: usize = 50;
/// Maximum number and size of the events before a moment, and after it, in which changes are searched.
const NEAR_EVENTS: usize = 100;
const NEAR_BYTES: usize = 1 << 20;
/// Space in a response for the positions of these changes, and for their authors, in bytes.
const CHANGES_BYTES: usize = 8 << 10;
/// Maximum number of items at the end of a shortened list.
const LAST_ITEMS: u64 = 20;

pub(crate) async fn view_session(scope: Scope, request: ViewSessionRequest) -> Reply<SessionView> {
    let (replica, context) = (&scope.node.replica, &scope.context);
    context.check_session(&request.session_id)?;
    if request.session_id.is_empty() || request.session_id.len() > snakepit_machine::ID_BYTES_MAX {
        let message = "session_id is empty or too long; hint: name a session";
        return Err(Failure::Invalid(message.into()));
    }
    let size = pages::page_size("page_size", request.page_size, PAGE_SIZE)?;
    let barrier = replica.barrier(context).await?;
    let view = context.view(barrier.time_ms);
    // Without a key, the view says that a value is missing.
    let _ = scope
        .node
        .subjects
        .copy_past_keys(context, &request.session_id)
        .await;
    let read = replica.read_blocking(move |state| {
        let viewer = Viewer {
            state,
            request: &request,
            view: &view,
            size,
            lacks_events: Cell::new(false),
        };
        viewer.session()
    });
    Ok((barrier.index, read.await?))
}

struct Viewer<'a> {
    state: &'a StateStore,
    request: &'a ViewSessionRequest,
    view: &'a ViewContext,
    size: usize,
    /// Whether a read of old events has failed. Each further one could wait for a timeout.
    lacks_events: Cell<bool>,
}

impl Viewer<'_> {
    fn session(&self) -> Result<SessionView, Failure> {
        let (state, id, first_name) = (
            self.state,
            &self.request.session_id,
            &self.request.first_name,
        );
        let moment = match (self.request.at_position, self.request.at_ms) {
            (0, 0) => u64::MAX,
            (0, time_ms) => state.position_at(time_ms)?,
            (position, _) => position,
        };
        let last_position = match self.optional(|| state.last_session_event(id))? {
            Some(last) => last.map_or(0, |event| event.position),
            // The session has not changed since.
            None => state.last_moved()?,
        };
        let (position, page) = if moment >= last_position {
            let page = state.with_view(|now| {
                let first = now
                    .variable_named(id, first_name)?
                    .map(Arc::unwrap_or_clone);
                let rest = now.find_variables(id, "*", first_name)?;
                self.page(
                    now,
                    Some(now),
                    last_position,
                    first.map(Ok).into_iter().chain(rest),
                )
            })?;
            (last_position, page)
        } else {
            let past = state.session_at(id, moment)?;
            let variables = past.rows.iter().filter_map(|(_, row)| match row {
                Row::Variable(row) if row.name >= *first_name => Some(row),
                _ => None,
            });
            let mut variables: Vec<_> = variables.collect();
            variables.sort_by_key(|row| &row.name);
            let variables = variables.into_iter().map(|row| Ok(VariableRow::clone(row)));
            (
                past.position,
                self.page(&past.rows, None, past.position, variables)?,
            )
        };
        let events = |read: &dyn Fn() -> io::Result<Vec<StoredEvent>>| {
            decode_all(self.optional(read)?.unwrap_or_default())
        };
        let before = events(&|| state.session_events_back(id, position, NEAR_EVENTS, NEAR_BYTES))?;
        let after = events(&|| state.session_events(id, position + 1, NEAR_EVENTS, NEAR_BYTES))?;
        let first = events(&|| state.session_events(id, 1, 1, 0))?.pop();
        let creation = first
            .as_ref()
            .filter(|first| first.time_ms == page.created_ms);
        let last_change = before
            .iter()
            .find(|event| is_change(event))
            .or(before.first());
        Ok(SessionView {
            position,
            time_ms: last_change.map_or(0, |event| event.time_ms),
            cause: last_change.map(Into::into),
            first_position: first.as_ref().map_or(0, |first| first.position),
            last_position,
            creator: creation.map(Into::into),
            changes: changes(&before.iter().rev().chain(&after).collect::<Vec<_>>()),
            ..page
        })
    }

    /// Reads events that only tell authors and changes. `None` if they are out of reach.
    fn optional<T>(&self, read: impl FnOnce() -> io::Result<T>) -> io::Result<Option<T>> {
        if self.lacks_events.get() {
            return Ok(None);
        }
        match read() {
            Err(error) if is_unavailable(&error) => {
                self.lacks_events.set(true);
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// The session in these rows, which are of the event at this position, with the first of these variables. Only the
    /// `current` rows have the items of lists.
    fn page(
        &self,
        rows: &impl Rows,
        current: Option<&StateView<'_>>,
        position: u64,
        variables: impl Iterator<Item = io::Result<VariableRow>>,
    ) -> Result<SessionView, Failure> {
        let Some(session) = rows.session(&self.request.session_id)? else {
            return Ok(SessionView::default());
        };
        let mut page = SessionView {
            exists: true,
            created_ms: session.created_ms,
            expires_ms: convert::expires_ms(&session, rows, self.view.now_ms)?,
            variable_count: session.variables,
            ..SessionView::default()
        };
        let mut last_rules = LastRules::new(&session.id);
        let mut budget =
            ResponseBudget::new(self.view.message_bytes_max.saturating_sub(CHANGES_BYTES));
        let mut bytes = 0;
        for row in variables {
            let row = row?;
            if page.variables.len() < self.size && bytes < pages::PAGE_BYTES {
                let rules = last_rules.of(self.state, PastVariable::of(&row, position))?;
                let variable = self.variable(current, &row, &rules)?;
                if budget.take(&variable) {
                    bytes += (variable.value_json.len() + variable.constraints_json.len()) as u64;
                    page.variables.push(variable);
                    continue;
                }
            }
            page.next_name = row.name;
            break;
        }
        Ok(page)
    }

    /// The caller must be allowed to read a variable by its rules at the moment, by its last ones, and by those of the
    /// variable that has its name now.
    fn variable(
        &self,
        current: Option<&StateView<'_>>,
        row: &VariableRow,
        last_rules: &str,
    ) -> Result<VariableView, Failure> {
        let id = &self.request.session_id;
        let now = self.state.rows().variable_named(id, &row.name)?;
        let rules = [
            now.as_ref().map_or("", |now| &now.access_json),
            last_rules,
            &row.access_json,
        ];
        let readable = match self.view.readable_by(id, &row.name, &rules) {
            Ok(readable) => readable,
            Err(refusal) => {
                return Ok(VariableView {
                    name: row.name.clone(),
                    refusal: refusal.message,
                    ..VariableView::default()
                });
            }
        };
        readable.note_read(row.version);
        let read = || event_at(self.state, row.position());
        let written = match row.position() > self.state.last_moved()? {
            true => Some(read()?),
            false => self.optional(read)?,
        };
        let mut variable = VariableView {
            name: row.name.clone(),
            r#type: row.type_name.clone(),
            constraints_json: row.constraints_json.clone(),
            version: row.version,
            position: row.position(),
            time_ms: row.updated_ms,
            cause: written.as_ref().map(Into::into),
            ..VariableView::default()
        };
        match self.add_value(current, readable, row, &mut variable) {
            // Its key is missing.
            Ok(()) | Err(Failure::Refused(_)) => Ok(variable),
            Err(failure) => Err(failure),
        }
    }

    fn add_value(
        &self,
        current: Option<&StateView<'_>>,
        readable: Readable<'_>,
        row: &VariableRow,
        variable: &mut VariableView,
    ) -> Result<(), Failure> {
        let chars_max = match self.request.value_chars_max {
            0 => usize::MAX,
            chars_max => chars_max as usize,
        };
        let (text, type_name) = match row.value.list_span() {
            None => readable.text(&row.value)?,
            Some(span) => {
                (variable.r#type, variable.length) = ("list".into(), Some(span.length()));
                let end = ListCursor::at_end(row.position(), span.length());
                let (session_id, name) = (&self.request.session_id, &row.name);
                let key = ListKey { session_id, name };
                let bytes_max = self.view.value_bytes_max.min(chars_max as u64);
                let items = match current {
                    Some(rows) => {
                        Some(key.items(rows, span, 0, u64::MAX, bytes_max.saturating_add(1))?)
                    }
                    None => self.state.list_items(end, bytes_max)?,
                };
                let Some(items) = items.filter(|items| items.bytes() <= bytes_max) else {
                    // A character has up to four bytes, and encryption adds some.
                    let bytes_max = (chars_max as u64).saturating_mul(4).saturating_add(1 << 10);
                    let bytes_max = bytes_max.min(self.view.value_bytes_max);
                    let last = match current {
                        Some(rows) => key.last_items(rows, span, 0, LAST_ITEMS, bytes_max)?,
                        None => self
                            .state
                            .list_items_back(&mut { end }, LAST_ITEMS, bytes_max)?,
                    };
                    variable.value_json = end_of_list(readable, last, span.length(), chars_max)?;
                    variable.is_shortened = true;
                    return Ok(());
                };
                readable.text(&readable.list(items)?)?
            }
        };
        if variable.r#type == ANY {
            type_name.clone_into(&mut variable.r#type);
        }
        variable.value_json = cut(&text, chars_max);
        variable.is_shortened = variable.value_json != text;
        Ok(())
    }
}

/// The text for a list that is too long to be shown, from its newest items.
fn end_of_list(
    readable: Readable<'_>,
    items: ListItems,
    length: u64,
    chars_max: usize,
) -> Result<String, Failure> {
    let (mut shown, mut chars) = (Vec::new(), 0);
    for item in readable.item_texts(items)? {
        chars += item.chars().count() + 1;
        if chars > chars_max && !shown.is_empty() {
            break;
        }
        shown.insert(0, cut(&item, chars_max));
    }
    if (shown.len() as u64) < length {
        shown.insert(0, "…".into());
    }
    Ok(join_items(&shown))
}

fn decode_all(stored: Vec<StoredEvent>) -> io::Result<Vec<Event>> {
    let decode = |event: StoredEvent| decode_event(&event);
    stored.into_iter().map(decode).collect()
}

/// Whether an event changes what a view shows. Most others say that the session was used.
fn is_change(event: &Event) -> bool {
    let is_life = matches!(
        event.payload,
        Payload::SessionCreated(_) | Payload::SessionDeleted(_) | Payload::SessionExpired(_)
    );
    is_life || !event.payload.variables().is_empty()
}

/// The position of the last change of each request. If there may be more events, the first and the last one count too, so
/// that a person can step beyond them.
fn changes(events: &[&Event]) -> Vec<u64> {
    let is_edge =
        |index: usize| events.len() >= NEAR_EVENTS && (index == 0 || index + 1 == events.len());
    let changes = events
        .iter()
        .enumerate()
        .filter(|(index, event)| is_change(event) || is_edge(*index));
    let changes: Vec<_> = changes.map(|(_, event)| event).collect();
    let requests = changes
        .chunk_by(|one, other| (one.raft_index, &one.cause) == (other.raft_index, &other.cause));
    requests
        .filter_map(|request| Some(request.last()?.position))
        .collect()
}
