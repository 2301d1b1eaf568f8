//! Shows a session at any moment to people. The work depends on the size of a page, not on that of the session.

use std::io;
use std::sync::Arc;

use snakepit_evidence::format::cut;
use snakepit_machine::access::Action;
use snakepit_machine::types::ANY;
use snakepit_machine::{
    Event, Lifetime as _, ListKey, Payload, Row, Rows, RowsExt as _, Value, VariableRow,
};
use snakepit_proto::session::{SessionView, VariableView, ViewSessionRequest};
use snakepit_proto::{events, values};
use snakepit_storage::{StateStore, StoredEvent};

use crate::convert::ViewContext;
use crate::failure::{Failure, invalid_data};
use crate::keys::variable_aad;
use crate::lists;
use crate::replica::history::event_at;
use crate::services::{Reply, Scope, rows};

const PAGE_SIZE: usize = 50;
/// Maximum number and size of the events before a moment, and after it, in which changes are searched.
const NEAR_EVENTS: usize = 100;
const NEAR_BYTES: usize = 1 << 20;
/// Maximum number of items at the end of a shortened list.
const LAST_ITEMS: u64 = 20;

pub(crate) async fn handle(scope: Scope, request: ViewSessionRequest) -> Reply<SessionView> {
    let (replica, context) = (&scope.node.replica, &scope.context);
    context.check_session(&request.session_id)?;
    if request.session_id.is_empty() || request.session_id.len() > snakepit_machine::ID_BYTES_MAX {
        let message = "session_id is empty or too long; hint: name a session";
        return Err(Failure::Invalid(message.into()));
    }
    let size = rows::page_size("page_size", request.page_size, PAGE_SIZE)?;
    let barrier = replica.barrier(context).await?;
    let view = context.view(barrier.time_ms);
    // Without a key, the view says that a value is missing.
    let _ = replica.copy_past_keys(context, &request.session_id).await;
    let read = replica.read_blocking(move |state| {
        let viewer = Viewer {
            state,
            request: &request,
            view: &view,
            size,
        };
        Ok(viewer.session())
    });
    Ok((barrier.index, read.await??))
}

struct Viewer<'a> {
    state: &'a StateStore,
    request: &'a ViewSessionRequest,
    view: &'a ViewContext,
    size: usize,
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
        let last_position = state
            .last_session_event(id)?
            .map_or(0, |event| event.position);
        let (position, page) = if moment >= last_position {
            let page = state.with_view(|now| {
                let first = now
                    .variable_named(id, first_name)?
                    .map(Arc::unwrap_or_clone);
                let rest = rows::variables(now, id, first_name.clone());
                self.page(now, first.map(Ok).into_iter().chain(rest))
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
            (past.position, self.page(&past.rows, variables)?)
        };
        let before =
            decode_all(state.session_events_back(id, position, NEAR_EVENTS, NEAR_BYTES)?)?;
        let after = decode_all(state.session_events(id, position + 1, NEAR_EVENTS, NEAR_BYTES)?)?;
        let first = decode_all(state.session_events(id, 1, 1, 0)?)?.pop();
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

    /// The session in these rows, with the first of these variables.
    fn page(
        &self,
        rows: &impl Rows,
        variables: impl Iterator<Item = io::Result<VariableRow>>,
    ) -> Result<SessionView, Failure> {
        let Some(session) = rows.session(&self.request.session_id)? else {
            return Ok(SessionView::default());
        };
        let mut page = SessionView {
            exists: true,
            created_ms: session.created_ms,
            expires_ms: session.deadline_ms(rows.outage_end_ms()?),
            variable_count: session.variables,
            ..SessionView::default()
        };
        let mut bytes = 0;
        for row in variables {
            let row = row?;
            if page.variables.len() == self.size || bytes >= rows::PAGE_BYTES {
                page.next_name = row.name;
                break;
            }
            let variable = self.variable(rows, row)?;
            bytes += (variable.value_json.len() + variable.constraints_json.len()) as u64;
            page.variables.push(variable);
        }
        Ok(page)
    }

    /// The caller must be allowed to read a variable by its rules at the moment, and by its present ones.
    fn variable(&self, rows: &impl Rows, mut row: VariableRow) -> Result<VariableView, Failure> {
        let (id, view) = (&self.request.session_id, self.view);
        let now = self.state.rows().variable_named(id, &row.name)?;
        let is_allowed_now = now.map_or(Ok(()), |now| view.check(Action::Read, &now));
        if let Err(refusal) = is_allowed_now.and_then(|()| view.check(Action::Read, &row)) {
            return Ok(VariableView {
                name: row.name,
                refusal: refusal.message,
                ..VariableView::default()
            });
        }
        view.note_shown(id, &row.name, row.version);
        let written = row
            .chain
            .first()
            .map(|position| event_at(self.state, *position))
            .transpose()?;
        let mut variable = VariableView {
            name: row.name.clone(),
            r#type: row.type_name.clone(),
            constraints_json: std::mem::take(&mut row.constraints_json),
            version: row.version,
            position: written.as_ref().map_or(0, |event| event.position),
            time_ms: row.updated_ms,
            cause: written.as_ref().map(Into::into),
            ..VariableView::default()
        };
        match self.add_value(rows, row, &mut variable) {
            // Its key is missing.
            Ok(()) | Err(Failure::Refused(_)) => Ok(variable),
            Err(failure) => Err(failure),
        }
    }

    fn add_value(
        &self,
        rows: &impl Rows,
        mut row: VariableRow,
        variable: &mut VariableView,
    ) -> Result<(), Failure> {
        let (session_id, view) = (&self.request.session_id, self.view);
        let chars_max = match self.request.value_chars_max {
            0 => usize::MAX,
            chars_max => chars_max as usize,
        };
        if let Value::Items(end) = row.value {
            (variable.r#type, variable.length) = ("list".into(), Some(end.length));
            if end.bytes > view.value_bytes_max.min(chars_max as u64) {
                // The newest items are at the end.
                let (name, mut shown, mut chars) = (&row.name, Vec::new(), 0);
                for index in (end.length.saturating_sub(LAST_ITEMS)..end.length).rev() {
                    let item = ListKey { session_id, name }.items(
                        rows,
                        end,
                        index,
                        index + 1,
                        u64::MAX,
                    )?;
                    let item = lists::open(&view.decryptor, session_id, name, item)?.concat();
                    chars += item.chars().count() + 1;
                    if chars > chars_max && !shown.is_empty() {
                        break;
                    }
                    shown.insert(0, cut(&item, chars_max));
                }
                if (shown.len() as u64) < end.length {
                    shown.insert(0, "…".into());
                }
                (variable.value_json, variable.is_shortened) = (lists::join(&shown), true);
                return Ok(());
            }
            lists::load(rows, session_id, &mut row, view)?;
        }
        let value = view
            .decryptor
            .open(&variable_aad(session_id, &row.name), &row.value)?;
        if variable.r#type == ANY {
            value.type_name().clone_into(&mut variable.r#type);
        }
        let text = values::to_json_text(&value);
        variable.value_json = cut(&text, chars_max);
        variable.is_shortened = variable.value_json != text;
        Ok(())
    }
}

fn decode_all(stored: Vec<StoredEvent>) -> io::Result<Vec<Event>> {
    let decode = |event: StoredEvent| events::decode(&event.bytes).map_err(invalid_data);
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
