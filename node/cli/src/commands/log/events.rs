//! `snakepit log replay` and `tail`: select events, and print them as a table or as JSON lines.

use std::path::{Path, PathBuf};
use std::pin::{Pin, pin};
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use snakepit_client::{EventFilter, EventQuery, StoredEvent};
use snakepit_evidence::event::{self, EventJson};
use snakepit_evidence::source::{Events, LogSource, decode, online};
use snakepit_evidence::{filter, removal};
use snakepit_machine::Removal;
use snakepit_report::format::without_fraction;
use snakepit_report::{Kind, Notes};

use super::cursor;
use super::long_values::{Compared, LongValues};
use super::printing::{self, Lines};
use crate::input::signals::stopped;
use crate::input::{Time, time_ms};
use crate::output::{columns, print_note, table};
use crate::shared::{removed_history, user_filter};
use crate::{Context, Error, Result, note};

/// Number of past events to print if no position is given.
const PAST_EVENTS: u64 = 10;
/// How long a search may be silent.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Maximum number of events that are printed before the cursor is saved.
const CURSOR_EVENTS: usize = 1_000;

/// Selects events, and the source to read them from.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct EventOptions {
    /// Only events in this session
    #[arg(short, long, value_name = "ID")]
    pub session: Option<String>,
    /// First position to read
    #[arg(long, default_value_t = 1, value_name = "POSITION")]
    pub from: u64,
    /// Maximum number of events; 0 for all
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub limit: u64,
    /// Last position to read [default: the end of the log]
    #[arg(long, value_name = "POSITION")]
    pub to: Option<u64>,
    #[command(flatten)]
    pub filters: Filters,
    /// Read from a backup (a directory or an s3:// URL) or a stopped node's data directory instead of a running cluster
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
}

/// An event must match all given filters.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Filters {
    /// Only events of this kind, for example VariableSet; may be repeated
    #[arg(long = "event", value_name = "KIND")]
    events: Vec<String>,
    /// Only events for this variable
    #[arg(long, value_name = "NAME")]
    variable: Option<String>,
    /// Only events caused by NAME or NAME/…, such as a user, or web/acme for one customer of a service
    #[arg(long, value_parser = NonEmptyStringValueParser::new(), value_name = "NAME")]
    user: Option<String>,
    /// Only events caused by exactly this principal; may be a pattern such as `web/staff-*`
    #[arg(long, value_name = "NAME")]
    principal: Option<String>,
    /// Only calls to this tool, and the changes they made
    #[arg(long, value_name = "TOOL")]
    tool: Option<String>,
    /// Only calls on this worker, and the changes they made
    #[arg(long, value_name = "ID")]
    worker: Option<String>,
    /// Only calls that ran this code, and the changes they made
    #[arg(long, value_name = "CODE")]
    code: Option<String>,
    /// Only events from requests that this node received
    #[arg(long, value_name = "ID")]
    node: Option<u64>,
    /// Only events at or after this time, for example 2026-11-26T12:00:00Z, or 10m for ten minutes ago
    #[arg(long, value_name = "TIME")]
    since: Option<Time>,
    /// Only events before this time
    #[arg(long, value_name = "TIME")]
    until: Option<Time>,
    /// Only this tool call, and the changes it made
    #[arg(long, value_name = "ID")]
    call: Option<String>,
    /// Only events caused by the request with this id
    #[arg(long, value_name = "ID")]
    request: Option<String>,
    /// Only events of the HTTP writes, calls and submits that had this idempotency key
    #[arg(long, value_parser = NonEmptyStringValueParser::new(), value_name = "KEY")]
    idempotency_key: Option<String>,
}

impl Filters {
    /// Convert the options into a filter, check it, and say what it leaves out.
    pub fn filter(self) -> Result<EventFilter> {
        let filter = EventFilter {
            events: self.events,
            variable: self.variable.unwrap_or_default(),
            principal: self.principal.unwrap_or_default(),
            tool: self.tool.unwrap_or_default(),
            worker: self.worker.unwrap_or_default(),
            node: self.node.unwrap_or_default(),
            since_ms: self.since.map_or(0, time_ms),
            until_ms: self.until.map_or(0, time_ms),
            call_id: self.call.unwrap_or_default(),
            request_id: self.request.unwrap_or_default(),
            code: self.code.unwrap_or_default(),
            user: self.user.unwrap_or_default(),
            idempotency_key: self.idempotency_key.unwrap_or_default(),
        };
        filter::check(&filter).map_err(Error::usage)?;
        note_omissions(&filter);
        Ok(filter)
    }
}

/// Say what a filter leaves out that its user may expect.
fn note_omissions(wanted: &EventFilter) {
    user_filter::note_pattern(&wanted.user);
    if filter::has_exact_principal(wanted) {
        let name = &wanted.principal;
        note!("--principal selects only this exact name; --user {name} also selects {name}/…");
    }
    let kinds = filter::omitted_kinds(wanted);
    if !kinds.is_empty() {
        note!(
            "similar events are left out; to include them, add --event {}",
            kinds.join(" --event ")
        );
    }
    if !wanted.idempotency_key.is_empty() {
        note!(
            "a key selects its request's own events; --call ID shows what its tool changed, and `snakepit job show` how its job ended"
        );
    }
}

impl EventOptions {
    pub fn query(self) -> Result<EventQuery> {
        Ok(EventQuery {
            from: self.from.max(1),
            to: self.to.unwrap_or_default(),
            limit: self.limit,
            session: self.session.unwrap_or_default(),
            filter: self.filters.filter()?,
            ..Default::default()
        })
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Tail {
    /// Only events in this session
    #[arg(short, long, value_name = "ID")]
    session: Option<String>,
    /// First position to print [default: the last ten events, or the first one with --since or --cursor]
    #[arg(long, value_name = "POSITION")]
    from: Option<u64>,
    /// Print JSON lines, and keep the last position and hash in FILE. The next run resumes there, regardless of --from
    /// and --since
    #[arg(long, value_name = "FILE")]
    cursor: Option<PathBuf>,
    #[command(flatten)]
    filters: Filters,
    /// Stop after this many events; 0 follows until Ctrl-C
    #[arg(long, default_value_t = 0, value_name = "N")]
    limit: u64,
}

pub(super) async fn tail(context: &Context, args: Tail) -> Result {
    let client = context.client_with_clock().await?;
    let mut query = EventQuery {
        limit: args.limit,
        session: args.session.unwrap_or_default(),
        with_calls: true,
        follow: true,
        filter: args.filters.filter()?,
        ..Default::default()
    };
    query.from = match args.from {
        Some(from) => from,
        None if args.cursor.is_some() || query.filter.since_ms > 0 => 1,
        None => {
            let from = (client.status().await?.position + 1).saturating_sub(PAST_EVENTS);
            if from > 1 && !(query.session.is_empty() && filter::is_open(&query.filter)) {
                note!(
                    "searching only the log's last {PAST_EVENTS} events and new ones; --since or --from reaches further back"
                );
            }
            from
        }
    };
    if let Some(path) = &args.cursor {
        cursor::resume(path, &mut query)?;
    }
    removed_history::note_search(&removal::of_cluster(&client).await, &query);
    let mut next = None;
    let events = online(client.read_events(query.clone()))
        .take_until(Box::pin(stopped()))
        .inspect_ok(|stored| next = Some(stored.position + 1));
    let result = if context.is_json() || args.cursor.is_some() {
        follow_as_json(events, &query, args.cursor.as_deref()).await
    } else {
        let is_wide = context.globals.wide;
        let rows = compared(events, query).map_ok(|event| row(&event, is_wide));
        columns::follow(event::HEADERS.to_vec(), is_wide, rows).await
    };
    // After a restore, a bare position would skip events.
    let can_resume = !matches!(&result, Err(error) if error.kind == Kind::Failed);
    if let Some(next) = next.filter(|_| can_resume && args.cursor.is_none()) {
        note!("resume with --from {next}");
    }
    result
}

pub(super) async fn replay(context: &Context, selection: EventOptions) -> Result {
    let source = context.events_in(selection.dir.as_deref()).await?;
    let session = selection.session.clone();
    let mut query = selection.query()?;
    query.with_calls = true;
    let mut events = search(&source, &query)?.peekable();
    let is_empty = Pin::new(&mut events).peek().await.is_none();
    let has_request = !query.filter.request_id.is_empty();
    print_events(context, Box::pin(events), query.clone()).await?;
    if is_empty && has_request {
        note!(
            "--request takes a request id; to search for an idempotency key, use --idempotency-key"
        );
    }
    let removals = source.removals().await;
    match session.filter(|_| is_empty) {
        Some(session) => explain_missing(&source, session, &removals).await?,
        None => removed_history::note_search(&removals, &query),
    }
    Ok(())
}

/// The events of a query. A filter scans the log, and may find nothing for a long time.
pub(super) fn search(source: &LogSource, query: &EventQuery) -> Result<Events> {
    let events = source.events(query.clone())?;
    Ok(match filter::is_open(&query.filter) {
        true => events,
        false => with_progress(events, SILENCE_MAX, print_note),
    })
}

fn with_progress(events: Events, silence_max: Duration, notes: Notes) -> Events {
    let events = stream::unfold(events, move |mut events| async move {
        loop {
            let next = tokio::time::timeout(silence_max, events.next()).await;
            match next {
                Ok(event) => return event.map(|event| (event, events)),
                Err(_) => notes("still searching; --session, --since and --until shorten a search"),
            }
        }
    });
    Box::pin(events.fuse())
}

/// Say why a session has no events: the filters exclude them all, or the session was removed or has never existed.
async fn explain_missing(source: &LogSource, session: String, removals: &[Removal]) -> Result {
    let mut events = source.events(EventQuery::of_session(&session).with_limit(1))?;
    match events.next().await {
        None => match removal::of_missing_session(removals, &session) {
            Some(reason) => note!("{reason}"),
            None => note!("session {session} never existed"),
        },
        Some(event) => {
            event?;
            note!("session {session} has no matching events");
            removed_history::note_search(removals, &EventQuery::default());
        }
    }
    Ok(())
}

/// Print events as they arrive. The cursor is saved after them, so a crash can repeat events, but never skips one.
async fn follow_as_json(
    events: impl Stream<Item = Result<StoredEvent>>,
    query: &EventQuery,
    cursor: Option<&Path>,
) -> Result {
    let mut chunks = pin!(events.ready_chunks(CURSOR_EVENTS));
    while let Some(chunk) = chunks.next().await {
        let (mut lines, mut last) = (Lines::default(), None);
        let result: Result = chunk.into_iter().try_for_each(|stored| {
            let stored = stored?;
            add_json(query, &stored, &mut lines)?;
            last = Some(stored);
            Ok(())
        });
        lines.print()?;
        if let Some((path, last)) = cursor.zip(last) {
            cursor::save(path, &last)?;
        }
        result?;
    }
    Ok(())
}

fn add_json(query: &EventQuery, stored: &StoredEvent, lines: &mut Lines) -> Result {
    let mut event = decode(stored)?;
    filter::narrow(&query.session, &query.filter, &mut event);
    lines.push(&EventJson {
        event: &event,
        hash: &stored.hash,
    })
}

/// What a table has a row for: each event, and each matching call of a batch.
fn compared(
    events: impl Stream<Item = Result<StoredEvent>>,
    query: EventQuery,
) -> impl Stream<Item = Result<Compared>> {
    let mut values = LongValues::default();
    let rows = events.map(move |stored| {
        let mut compared = values.compare(&stored?)?;
        filter::narrow(&query.session, &query.filter, &mut compared.event);
        Ok::<_, Error>(stream::iter(compared.by_call().map(Ok)))
    });
    rows.try_flatten()
}

async fn print_events(context: &Context, events: Events, query: EventQuery) -> Result {
    if context.is_json() {
        return printing::json_lines(events, move |stored, lines| add_json(&query, stored, lines))
            .await;
    }
    let is_wide = context.globals.wide;
    let events = compared(events, query);
    let row = move |compared: &_| Ok(row(compared, is_wide));
    printing::table(event::HEADERS, is_wide, events, row).await
}

/// The cells of an event. Without --wide, the time has no milliseconds, and the cause is only the tool.
fn row(compared: &Compared, is_wide: bool) -> [String; 7] {
    let event = &compared.event;
    let chars_max = table::chars_max(is_wide);
    let change = compared.change(chars_max);
    let change = change.unwrap_or_else(|| event::change_text(event, chars_max));
    let [position, time, session, kind, change, who, cause] = event::row_with(event, change);
    let (time, cause) = match is_wide {
        true => (time, cause),
        false if event.cause.tool.is_empty() => (without_fraction(&time), "-".to_owned()),
        false => (
            without_fraction(&time),
            format!("tool {}", event.cause.tool),
        ),
    };
    [position, time, session, kind, change, who, cause]
}

#[cfg(test)]
mod tests {
    use tokio::sync::Notify;

    use super::*;

    #[tokio::test]
    async fn a_silent_search_says_that_it_goes_on() {
        static NOTED: Notify = Notify::const_new();
        let after_note = stream::once(async {
            NOTED.notified().await;
            Ok::<_, Error>(StoredEvent::default())
        });
        let silence_max = Duration::from_millis(1);
        let events = with_progress(Box::pin(after_note), silence_max, |_| NOTED.notify_one());
        let count = tokio::time::timeout(Duration::from_secs(60), events.count());
        assert_eq!(count.await.unwrap(), 1);
    }
}
