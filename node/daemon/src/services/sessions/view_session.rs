//! Renders a session at any point in time, for the console and the CLI. The cost depends on the page size, not on the
//! size of the session.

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
use crate::replica::last_rules::{LatestAccessRules, PastVariable};
use crate::services::{Reply, Scope};

const PAGE_SIZE: usize = 50;
/// How far to search for changes on each side of the requested point, in events and in bytes.
const NEARBY_EVENTS: usize = 100;
const NEARBY_BYTES: usize = 1 << 20;
/// Space reserved in a response for the positions and authors of those nearby changes.
const CHANGES_BYTES: usize = 8 << 10;
/// How many trailing items of a truncated list are shown.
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
    // If a key is unavailable, the view reports the value as missing.
    let subjects = &scope.node.subjects;
    let _ = subjects
        .fetch_keys_for_history(context, &request.session_id)
        .await;
    let read = replica.read_blocking(move |state| {
        let builder = SessionViewBuilder {
            state,
            request: &request,
            view: &view,
            size,
            events_unavailable: Cell::new(false),
        };
        builder.session()
    });
    Ok((barrier.index, read.await?))
}

struct SessionViewBuilder<'a> {
    state: &'a StateStore,
    request: &'a ViewSessionRequest,
    view: &'a ViewContext,
    size: usize,
    /// Set once a read of old events has failed, because every further read could wait for a timeout.
    events_unavailable: Cell<bool>,
}

impl SessionViewBuilder<'_> {
    fn session(&self) -> Result<SessionView, Failure> {
        let state = self.state;
        let (id, first_name) = (&self.request.session_id, &self.request.first_name);
        let target = match (self.request.at_position, self.request.at_ms) {
            (0, 0) => u64::MAX,
            (0, time_ms) => state.position_at(time_ms)?,
            (position, _) => position,
        };
        let last_position = match self.read_if_available(|| state.last_session_event(id))? {
            Some(last) => last.map_or(0, |event| event.position),
            // The session's last event is in the archive, which is unavailable. It can't be newer than the last
            // archived event, so use that position instead.
            None => state.last_moved()?,
        };
        let (position, page) = if target >= last_position {
            let page = state.with_view(|current_rows| {
                let first = current_rows.variable_named(id, first_name)?;
                let first = first.map(|row| Ok(Arc::unwrap_or_clone(row)));
                let rest = current_rows.find_variables(id, "*", first_name)?;
                self.page(
                    current_rows,
                    Some(current_rows),
                    last_position,
                    first.into_iter().chain(rest),
                )
            })?;
            (last_position, page)
        } else {
            let past = state.session_at(id, target)?;
            let variables = past.rows.iter().filter_map(|(_, row)| match row {
                Row::Variable(row) if row.name >= *first_name => Some(row),
                _ => None,
            });
            let mut variables: Vec<_> = variables.collect();
            variables.sort_by_key(|row| &row.name);
            let variables = variables.into_iter().map(|row| Ok(VariableRow::clone(row)));
            let page = self.page(&past.rows, None, past.position, variables)?;
            (past.position, page)
        };
        let read_events = |read: &dyn Fn() -> io::Result<Vec<StoredEvent>>| {
            let stored = self.read_if_available(read)?.unwrap_or_default();
            stored
                .iter()
                .map(decode_event)
                .collect::<io::Result<Vec<_>>>()
        };
        let before =
            read_events(&|| state.session_events_back(id, position, NEARBY_EVENTS, NEARBY_BYTES))?;
        let after =
            read_events(&|| state.session_events(id, position + 1, NEARBY_EVENTS, NEARBY_BYTES))?;
        let first = read_events(&|| state.session_events(id, 1, 1, 0))?.pop();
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
            changes: change_positions(&before.iter().rev().chain(&after).collect::<Vec<_>>()),
            ..page
        })
    }

    /// Reads events that are only needed for authors and change positions. Returns `None` if they are unavailable.
    fn read_if_available<T>(&self, read: impl FnOnce() -> io::Result<T>) -> io::Result<Option<T>> {
        if self.events_unavailable.get() {
            return Ok(None);
        }
        match read() {
            Err(error) if is_unavailable(&error) => {
                self.events_unavailable.set(true);
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// Builds one page from `rows`, which hold the session as of `position`. `current` is set if that is the session's
    /// present state. List items are then read from its rows; otherwise, they are read from events.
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
        let mut latest_rules = LatestAccessRules::new(&session.id);
        let mut budget =
            ResponseBudget::new(self.view.message_bytes_max.saturating_sub(CHANGES_BYTES));
        let mut bytes = 0;
        for row in variables {
            let row = row?;
            if page.variables.len() < self.size && bytes < pages::PAGE_BYTES {
                let rules =
                    latest_rules.lookup(self.state, PastVariable::from_row(&row, position))?;
                let variable = self.variable(current, &row, &rules)?;
                if budget.try_add(&variable) {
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

    /// Builds the view of one variable. To see it, the caller must be allowed to read it under three sets of access
    /// rules: its rules at that time, its most recent rules, and the rules of whichever variable has its name now.
    fn variable(
        &self,
        current: Option<&StateView<'_>>,
        row: &VariableRow,
        latest_rules: &str,
    ) -> Result<VariableView, Failure> {
        let id = &self.request.session_id;
        let current_variable = self.state.rows().variable_named(id, &row.name)?;
        let rules = [
            current_variable
                .as_ref()
                .map_or("", |current_variable| &current_variable.access_json),
            latest_rules,
            &row.access_json,
        ];
        let readable = match self.view.readable_under(id, &row.name, &rules) {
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
        let read_event = || event_at(self.state, row.position());
        let write_event = match row.position() > self.state.last_moved()? {
            true => Some(read_event()?),
            false => self.read_if_available(read_event)?,
        };
        let mut variable = VariableView {
            name: row.name.clone(),
            r#type: row.type_name.clone(),
            constraints_json: row.constraints_json.clone(),
            version: row.version,
            position: row.position(),
            time_ms: row.updated_ms,
            cause: write_event.as_ref().map(Into::into),
            ..VariableView::default()
        };
        match self.add_value(current, readable, row, &mut variable) {
            // `Refused` means that the encryption key is missing. The variable is then shown without its value.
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
                    // The list is too long, so show only its last items. To fill `chars_max`, allow four bytes per
                    // character, plus encryption overhead.
                    let bytes_max = (chars_max as u64).saturating_mul(4).saturating_add(1 << 10);
                    let bytes_max = bytes_max.min(self.view.value_bytes_max);
                    let last = match current {
                        Some(rows) => key.last_items(rows, span, 0, LAST_ITEMS, bytes_max)?,
                        None => self
                            .state
                            .list_items_back(&mut { end }, LAST_ITEMS, bytes_max)?,
                    };
                    variable.value_json =
                        render_list_tail(readable, last, span.length(), chars_max)?;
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

/// Renders the last items of a list that is too long to show in full.
fn render_list_tail(
    readable: Readable<'_>,
    items: ListItems,
    length: u64,
    chars_max: usize,
) -> Result<String, Failure> {
    let (mut rendered, mut chars) = (Vec::new(), 0);
    for item in readable.item_texts(items)? {
        chars += item.chars().count() + 1;
        if chars > chars_max && !rendered.is_empty() {
            break;
        }
        rendered.insert(0, cut(&item, chars_max));
    }
    if (rendered.len() as u64) < length {
        rendered.insert(0, "…".into());
    }
    Ok(join_items(&rendered))
}

/// Whether an event changes what a view shows. Most other events only record that the session was used.
fn is_change(event: &Event) -> bool {
    let is_lifecycle = matches!(
        event.payload,
        Payload::SessionCreated(_) | Payload::SessionDeleted(_) | Payload::SessionExpired(_)
    );
    is_lifecycle || !event.payload.variables().is_empty()
}

/// The positions that the user can step to: one per request, at the last change that it made. If the search hit its
/// limit, the first and last of `events` are included too, so that the user can step beyond them.
fn change_positions(events: &[&Event]) -> Vec<u64> {
    let is_edge =
        |index: usize| events.len() >= NEARBY_EVENTS && (index == 0 || index + 1 == events.len());
    let indexed = events.iter().enumerate();
    let changes = indexed.filter(|(index, event)| is_change(event) || is_edge(*index));
    let changes: Vec<_> = changes.map(|(_, event)| event).collect();
    let requests = changes
        .chunk_by(|one, other| (one.raft_index, &one.cause) == (other.raft_index, &other.cause));
    requests
        .filter_map(|request| Some(request.last()?.position))
        .collect()
}
