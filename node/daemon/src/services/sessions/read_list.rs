//! Reads one page of a list of any size, in its current or an earlier version. Items that the list still contains are
//! read from its rows. Items that have since been removed are read from the event log.

use std::io;

use snakepit_machine::{ListItems, ListKey, Rejection, RowsExt as _, Value};
use snakepit_proto::session::{ReadListRequest, ReadListResponse};
use snakepit_storage::state_store::ListCursor;
use snakepit_storage::{StateStore, StateView};

use crate::failure::Failure;
use crate::messages::convert::{self, ViewContext};
use crate::messages::pages::{PAGE_BYTES, PAGE_SIZE_MAX};
use crate::messages::readable::{self, Readable};
use crate::replica::events::event_at;
use crate::replica::last_rules::LatestAccessRules;
use crate::replica::versions::Version;
use crate::services::{Reply, Scope};

/// An upper bound on the encoding overhead of one item in a response.
const ITEM_OVERHEAD_BYTES: u64 = 56;

pub(crate) async fn read_list(scope: Scope, request: ReadListRequest) -> Reply<ReadListResponse> {
    scope.context.check_session(&request.session_id)?;
    let token = PageToken::parse(&request.page_token)?;
    let position = token.map_or(request.at_position, |token| token.version_position);
    if position > 0 && !request.newest_first {
        let message =
            "at_position and page_token require newest_first; hint: set it, and reverse the items";
        return Err(Failure::Invalid(message.into()));
    }
    let session_id = request.session_id.clone();
    let read = move |state: &StateStore, view: &ViewContext| {
        let reader = ListReader::new(&request, token, view);
        match state.with_view(|rows| reader.read_rows(state, rows, position))? {
            Some(response) => Ok(response),
            None => reader.read_events(state, position),
        }
    };
    if position == 0 {
        let read = scope.read_session(&session_id, move |state, _, view| read(state, view));
        return read.await;
    }
    // An earlier version can be read even if its session has ended, because a watch may still be delivering updates
    // that refer to it.
    let (replica, context) = (&scope.node.replica, &scope.context);
    let barrier = replica.barrier(context).await?;
    let subjects = &scope.node.subjects;
    subjects
        .fetch_keys_for_history(context, &session_id)
        .await?;
    let view = context.view(barrier.time_ms);
    let response = replica.read_blocking(move |state| read(state, &view));
    Ok((barrier.index, response.await?))
}

/// Where the next page starts.
#[derive(Clone, Copy, Debug, PartialEq)]
struct PageToken {
    /// The position of the event that created the version.
    version_position: u64,
    cursor: ListCursor,
}

impl PageToken {
    fn parse(text: &str) -> Result<Option<Self>, Failure> {
        if text.is_empty() {
            return Ok(None);
        }
        let numbers: Option<Vec<u64>> = text.splitn(4, '.').map(|page| page.parse().ok()).collect();
        match numbers.as_deref() {
            Some(&[version_position @ 1..=u64::MAX, position, skip, remaining]) => Ok(Some(Self {
                version_position,
                cursor: ListCursor {
                    position,
                    skip,
                    remaining,
                },
            })),
            _ => Err(invalid_token()),
        }
    }

    fn encode(self) -> String {
        let (version, cursor) = (self.version_position, self.cursor);
        match cursor.remaining {
            0 => String::new(),
            remaining => format!("{version}.{}.{}.{remaining}", cursor.position, cursor.skip),
        }
    }
}

fn invalid_token() -> Failure {
    Failure::Invalid(
        "page_token does not belong to this list; hint: send next_page_token from the previous page"
            .into(),
    )
}

struct ListReader<'a> {
    request: &'a ReadListRequest,
    token: Option<PageToken>,
    view: &'a ViewContext,
    /// The limits on a page's item count and size.
    limit: u64,
    bytes_max: u64,
}

impl<'a> ListReader<'a> {
    fn new(request: &'a ReadListRequest, token: Option<PageToken>, view: &'a ViewContext) -> Self {
        let limit = match request.limit {
            0 => PAGE_SIZE_MAX as u64,
            limit => limit,
        };
        // A page's last item can be as large as any value, so reserve space for it. Half of the remaining space is for
        // the other items, and half for the per-item overhead.
        let half_spare_bytes =
            (view.message_bytes_max as u64).saturating_sub(view.value_bytes_max) / 2;
        Self {
            request,
            token,
            view,
            limit: limit.min(half_spare_bytes / ITEM_OVERHEAD_BYTES).max(1),
            bytes_max: PAGE_BYTES
                .min(2 * view.value_bytes_max)
                .min(half_spare_bytes)
                .max(1),
        }
    }

    /// Where this page starts within the version at `position`.
    fn cursor(&self, position: u64, length: u64) -> ListCursor {
        let mut cursor = ListCursor::at_end(position, length);
        cursor.advance(self.request.from);
        self.token.map_or(cursor, |token| token.cursor)
    }

    /// Reads the page from the rows, for the version at `position` or, if that is 0, the current one. Returns `None` if
    /// the rows don't have it.
    fn read_rows(
        &self,
        state: &StateStore,
        rows: &StateView<'_>,
        position: u64,
    ) -> Result<Option<ReadListResponse>, Failure> {
        let (session_id, identifier) =
            (&self.request.session_id, &self.request.variable_identifier);
        let row = match position {
            0 => readable::find(rows, session_id, identifier)?,
            _ => match rows.variable(session_id, identifier)? {
                Some(row) => row,
                None => return Ok(None),
            },
        };
        let (id, name) = (&row.id, &row.name);
        let view = self.view;
        let readable = match view.readable(session_id, &row) {
            Err(_) if position > 0 => {
                match view.watchable_under(session_id, name, &[&row.access_json]) {
                    // For a specific version, permission to watch is enough (see `read_events`). The row only has the
                    // current rules, so this shortcut requires that they haven't changed since that version.
                    Ok(readable) if row.rules_position <= position => readable,
                    _ => return Ok(None),
                }
            }
            readable => readable?,
        };
        let position = if position == 0 {
            row.position()
        } else {
            position
        };
        let is_current = position == row.position();
        let Some(span) = row.value.list_span() else {
            if !is_current {
                return Ok(None);
            }
            let page = self.page_from_inline_list(readable, name, &row.value, position)?;
            return page.response(readable, id, row.version).map(Some);
        };
        if self.token.is_some_and(|it| it.cursor.position != position) {
            return Ok(None);
        }
        let Some(list) = state.earlier_list(&row, position)? else {
            return Ok(None);
        };
        let mut cursor = self.cursor(position, list.length);
        // `skip_now` translates an offset in the earlier version to one in the current rows.
        let Some(skip) = is_current
            .then_some(cursor.skip)
            .or(list.skip_now(cursor.skip))
        else {
            return Ok(None);
        };
        let key = ListKey { session_id, name };
        let items = match self.request.newest_first {
            true => key.last_items(rows, span, skip, self.limit, self.bytes_max)?,
            false => key.items(rows, span, skip, self.limit, self.bytes_max)?,
        };
        cursor.advance(items.len() as u64);
        let page = self.page(items, list.length, position, cursor);
        page.response(readable, id, list.version).map(Some)
    }

    /// Reads the page from events. Access is checked against the variable's most recent rules, as in a history request.
    fn read_events(&self, state: &StateStore, position: u64) -> Result<ReadListResponse, Failure> {
        let version = self.version_at(state, position)?;
        let session_id = &self.request.session_id;
        let rules = LatestAccessRules::new(session_id).lookup(state, version.variable())?;
        let readable = self
            .view
            .readable_under(session_id, &version.name, &[&rules]);
        // A caller who may only watch the variable may also read this version. A watch sends short lists inline, but
        // tells its client to fetch long ones with this request.
        let watchable =
            self.view
                .watchable_under(session_id, &version.name, &[&rules, &version.access_json]);
        let readable = readable.or_else(|refusal| watchable.map_err(|_| refusal))?;
        let Some(end) = version.list_end() else {
            let page =
                self.page_from_inline_list(readable, &version.name, &version.value, position)?;
            return page.response(readable, &version.id, version.number);
        };
        let mut cursor = self.cursor(position, end.remaining);
        if cursor.position != position && self.version_at(state, cursor.position)?.id != version.id
        {
            return Err(invalid_token());
        }
        let items = match state.list_items_back(&mut cursor, self.limit, self.bytes_max) {
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                return Err(invalid_token());
            }
            items => items?,
        };
        let page = self.page(items, end.remaining, position, cursor);
        page.response(readable, &version.id, version.number)
    }

    /// The version created by the event at `position`, which must belong to the requested variable.
    fn version_at(&self, state: &StateStore, position: u64) -> Result<Version, Failure> {
        let identifier = &self.request.variable_identifier;
        let exists = (1..=state.head().position).contains(&position);
        let event = exists.then(|| event_at(state, position)).transpose()?;
        let event = event.filter(|event| event.session_id == self.request.session_id);
        let version = event.and_then(Version::from_event);
        let version = version.filter(|version| [&version.id, &version.name].contains(&identifier));
        version.ok_or_else(|| {
            Failure::Invalid(format!(
                "event {position} is not a version of variable {identifier} on this node; hint: use its \
                 unsent_position, in a read that is not stale"
            ))
        })
    }

    /// A page of a list that is stored as a single value.
    fn page_from_inline_list(
        &self,
        readable: Readable<'_>,
        name: &str,
        value: &Value,
        position: u64,
    ) -> Result<Page, Failure> {
        let decrypted = readable.open(value)?;
        let Value::List(text) = &*decrypted else {
            return Err(Rejection::invalid(format!(
                "variable {name} has type {}, not list; hint: read its whole value",
                decrypted.type_name()
            ))
            .into());
        };
        let mut items = ListItems::of_text(text);
        let length = items.len() as u64;
        if self.request.newest_first {
            items.reverse();
        }
        let mut cursor = self.cursor(position, length);
        let mut items = items.split_off(to_usize(cursor.skip));
        let _ = items.split_off(to_usize(self.limit));
        cursor.advance(items.len() as u64);
        Ok(self.page(items, length, position, cursor))
    }

    fn page(
        &self,
        items: ListItems,
        length: u64,
        version_position: u64,
        cursor: ListCursor,
    ) -> Page {
        let next = self.request.newest_first.then_some(PageToken {
            version_position,
            cursor,
        });
        Page {
            items,
            length,
            next,
        }
    }
}

struct Page {
    items: ListItems,
    /// The length of the whole list.
    length: u64,
    next: Option<PageToken>,
}

impl Page {
    fn response(
        self,
        readable: Readable<'_>,
        id: &str,
        version: u64,
    ) -> Result<ReadListResponse, Failure> {
        readable.note_read(version);
        Ok(ReadListResponse {
            items: readable.items(self.items)?,
            length: self.length,
            version: convert::to_wire_int(version),
            variable_id: id.to_owned(),
            next_page_token: self.next.map(PageToken::encode).unwrap_or_default(),
        })
    }
}

fn to_usize(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}
