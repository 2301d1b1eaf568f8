//! Exports a past state of a session by replaying its events. The session may have ended since.

use std::io;
use std::sync::Arc;

use snakepit_client::Moment;
use snakepit_evidence::removal;
use snakepit_machine::{
    ListItems, ProgramRow, Rejection, RejectionKind, Row, RowsExt as _, VariableRow, incomplete,
};
use snakepit_proto::session::{ExportSessionRequest, SessionExport};
use snakepit_storage::StateStore;
use snakepit_storage::state_store::{ListCursor, PastSession};

use super::{ExportBuilder, PartSink};
use crate::failure::Failure;
use crate::messages::convert::ViewContext;
use crate::replica::last_rules::{LatestAccessRules, PastVariable};
use crate::services::{Reply, Scope};

pub(super) async fn read(
    scope: &Scope,
    request: ExportSessionRequest,
    parts: PartSink,
) -> Reply<SessionExport> {
    if request.at_position > 0 && request.at_ms > 0 {
        let message = "at_position and at_ms are both set; hint: set only one of them";
        return Err(Failure::Invalid(message.into()));
    }
    let (replica, context) = (&scope.node.replica, &scope.context);
    context.check_session(&request.session_id)?;
    let barrier = replica.barrier(context).await?;
    let view = context.view(barrier.time_ms);
    let (subjects, session_id) = (&scope.node.subjects, &request.session_id);
    subjects.fetch_keys_for_history(context, session_id).await?;
    let read = replica.read_blocking(move |state| export(state, &request, &view, parts));
    Ok((barrier.index, read.await?))
}

fn export(
    state: &StateStore,
    request: &ExportSessionRequest,
    view: &ViewContext,
    parts: PartSink,
) -> Result<SessionExport, Failure> {
    let position = match request.at_ms {
        0 => request.at_position,
        time_ms => state.position_at(time_ms)?,
    };
    let last = state.head().position;
    if position > last {
        return Err(Failure::Invalid(format!(
            "at_position is {position}, but the last event is {last}; hint: use an earlier position"
        )));
    }
    let id = &request.session_id;
    let past = state.session_at(id, position)?;
    let Some(session) = past.rows.session(id)? else {
        let problem = match removal::remark_at(state.removals()?, Moment::Position(position)) {
            Some(remark) => format!("the log has no session {id} at event {position}; {remark}"),
            None => format!("there was no session {id} at event {position}"),
        };
        let message = format!("{problem}; hint: find it with `snakepit log replay`");
        return Err(Rejection::new(RejectionKind::NotFound, message).into());
    };
    if incomplete::import_id(&session).is_some() {
        return Err(incomplete::refusal(id).into());
    }
    let mut builder = ExportBuilder::new(Arc::unwrap_or_clone(session), parts);
    builder.export.position = past.position;
    add_rows(state, past, view, &mut builder)?;
    Ok(builder.export)
}

/// Adds the past session's variables and programs. The caller must be allowed to read each variable under three sets of
/// rules: its rules at that time, its most recent rules, and the rules of whichever variable has its name now.
fn add_rows(
    state: &StateStore,
    past: PastSession,
    view: &ViewContext,
    builder: &mut ExportBuilder,
) -> Result<(), Failure> {
    let current_rows = state.rows();
    let id = builder.export.session_id.clone();
    let mut latest_rules = LatestAccessRules::new(&id);
    for (_, row) in past.rows.iter() {
        match row {
            Row::Variable(row) => {
                let current_variable = current_rows.variable_named(&id, &row.name)?;
                let most_recent_rules =
                    latest_rules.lookup(state, PastVariable::from_row(row, past.position))?;
                let rules = [
                    row.access_json.as_str(),
                    most_recent_rules.as_str(),
                    current_variable
                        .as_ref()
                        .map_or("", |current_variable| &current_variable.access_json),
                ];
                let readable = view.readable_under(&id, &row.name, &rules)?;
                let mut items = PastListReader::new(state, row, builder.parts.bytes_max / 4)?;
                builder.add_variable(readable, row, |_, bytes_max| Ok(items.next(bytes_max)?))?;
            }
            Row::Program(program) => builder.add_program(ProgramRow::clone(program), view)?,
            _ => {}
        }
    }
    Ok(())
}

/// The size limit for a page with more than one item.
const PAGE_BYTES_MAX: u64 = 1 << 20;

/// Reads a past version of a list from front to back. Events only link backwards, so a first pass records the page
/// boundaries, and only those stay in memory.
struct PastListReader<'a> {
    state: &'a StateStore,
    /// The end and item count of each page that is still to be returned, oldest last.
    pages: Vec<(ListCursor, u64)>,
}

impl<'a> PastListReader<'a> {
    /// Prepares to read a variable's items. Yields none unless it is a list that is stored as rows.
    fn new(state: &'a StateStore, row: &VariableRow, page_bytes: u64) -> io::Result<Self> {
        let length = row.value.list_span().map_or(0, |span| span.length());
        let mut cursor = ListCursor::at_end(row.position(), length);
        let (mut pages, page_bytes) = (Vec::new(), page_bytes.clamp(1, PAGE_BYTES_MAX));
        while cursor.remaining > 0 {
            let end = cursor;
            let items = state.list_items_back(&mut cursor, u64::MAX, page_bytes)?;
            if !items.is_empty() {
                pages.push((end, items.len() as u64));
            }
        }
        Ok(Self { state, pages })
    }

    /// Returns the next items, stopping once they reach `bytes_max`.
    fn next(&mut self, bytes_max: u64) -> io::Result<ListItems> {
        let (mut items, mut bytes) = (ListItems::default(), 0);
        while bytes < bytes_max
            && let Some((mut end, count)) = self.pages.pop()
        {
            let mut page = self.state.list_items_back(&mut end, count, u64::MAX)?;
            page.reverse();
            bytes += page.bytes();
            items.extend(page);
        }
        Ok(items)
    }
}
