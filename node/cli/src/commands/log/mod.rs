//! `snakepit log`: the event log of a running cluster, of the data directory of a stopped node, or of a backup.

mod archive;
mod export;
mod long_values;
mod printing;
mod selection;
mod state;
mod tail;
mod tree;
mod verify;

use std::pin::Pin;

use futures_util::StreamExt as _;
use snakepit_client::EventQuery;
use snakepit_evidence::event::{self, EventJson};
use snakepit_evidence::source::{Events, LogSource, decode};
use snakepit_report::format::{cut_middle, without_fraction};

use self::long_values::{Compared, LongValues};
use self::selection::EventOptions;
use crate::input::{BlameOptions, MomentArg};
use crate::output::blame;
use crate::{Context, Result, note};

/// Maximum length of a change in a long value.
const CHANGE_CHARS: usize = 60;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Print the event log: who changed what, in which tool call, on which worker
    Replay(EventOptions),
    /// Replay each node's log and compare the result with the node's current state, or verify an export
    Verify(verify::Args),
    /// Export events as JSON lines or Parquet
    Export(export::Args),
    /// Print the latest events and follow new ones
    Tail(tail::Args),
    /// Print the state of sessions at a point in time
    State {
        /// Log position, or a time such as 2026-11-26T12:00:00Z
        #[arg(long, value_name = "POSITION|TIME")]
        at: MomentArg,
        #[command(flatten)]
        scope: state::Scope,
        #[command(flatten)]
        table: state::Table,
    },
    /// Print what changed between two points in time
    Diff {
        /// Start: a log position or a time
        #[arg(value_name = "POSITION|TIME")]
        from: MomentArg,
        /// End: a log position or a time
        #[arg(value_name = "POSITION|TIME")]
        to: MomentArg,
        #[command(flatten)]
        scope: state::Scope,
    },
    /// Show who wrote the current value of each variable, and in which tool call
    Blame {
        /// Session id
        session: String,
        /// Show all writes to this variable, like `var blame`
        #[arg(long, hide = true, value_name = "NAME")]
        variable: Option<String>,
        /// Only this version of the variable
        #[arg(long, hide = true, value_name = "N", requires = "variable")]
        at_version: Option<u64>,
        #[command(flatten)]
        options: BlameOptions,
    },
    /// Print a signed checkpoint: the log's size and Merkle root
    Checkpoint(tree::Checkpoint),
    /// Print a Merkle proof that the log contains an event (inclusion), or that its earlier events are unchanged
    /// (consistency)
    Prove(tree::Prove),
    /// Move old events out of every node's database into segment files
    Archive {
        /// Last event to archive: a log position or a time
        #[arg(long, value_name = "POSITION|TIME")]
        through: MomentArg,
    },
    /// List the segment files of archived events
    Segments,
    /// Generate a checkpoint signing key
    Keygen(tree::Keygen),
}

pub(crate) async fn run(context: &Context, verb: Verb) -> Result {
    let mut context = context.clone();
    if matches!(verb, Verb::Replay(_) | Verb::Export(_) | Verb::Tail(_)) {
        // Here, --principal is a filter, and does not name the caller.
        context.globals.principal = None;
    }
    let context = &context;
    match verb {
        Verb::Replay(selection) => replay(context, selection).await,
        Verb::Verify(args) => verify::run(context, &args).await,
        Verb::Export(args) => export::run(context, args).await,
        Verb::Tail(args) => tail::run(context, args).await,
        Verb::State { at, scope, table } => state::state(context, &scope, at, &table).await,
        Verb::Diff { from, to, scope } => state::diff(context, &scope, from, to).await,
        Verb::Blame {
            session,
            variable,
            at_version,
            options,
        } => blame::blame(context, &session, variable.as_deref(), at_version, &options).await,
        Verb::Checkpoint(args) => tree::checkpoint(context, &args).await,
        Verb::Prove(args) => tree::prove(context, &args).await,
        Verb::Archive { through } => archive::archive(context, through).await,
        Verb::Segments => archive::list(context).await,
        Verb::Keygen(args) => tree::keygen(context, &args),
    }
}

async fn replay(context: &Context, selection: EventOptions) -> Result {
    let source = context.events_in(selection.dir.as_deref())?;
    let session = selection.session.clone();
    let mut events = source.events(selection.query()?)?.peekable();
    let is_empty = Pin::new(&mut events).peek().await.is_none();
    print_events(context, Box::pin(events)).await?;
    if let Some(session) = session.filter(|_| is_empty) {
        explain_missing(&source, session).await?;
    }
    Ok(())
}

/// Say why a session has no events: the filters exclude them all, or the session has never existed.
async fn explain_missing(source: &LogSource, session: String) -> Result {
    let mut events = source.events(EventQuery::of_session(&session).with_limit(1))?;
    match events.next().await {
        None => note!("session {session} never existed"),
        Some(event) => {
            event?;
            note!("session {session} has no matching events");
        }
    }
    Ok(())
}

async fn print_events(context: &Context, events: Events) -> Result {
    if context.is_json() {
        return printing::json_lines(events, |stored, lines| {
            let event = &decode(stored)?;
            let hash = &stored.hash;
            lines.push(&EventJson { event, hash })
        })
        .await;
    }
    let is_wide = context.globals.wide;
    let mut values = LongValues::default();
    let events = events.map(move |stored| values.compare(&stored?));
    let row = move |compared: &_| Ok(row(compared, is_wide));
    printing::table(event::HEADERS, flexible(is_wide), events, row).await
}

/// The cells of an event. Without --wide, the time has no milliseconds, and the cause is only the tool.
fn row(compared: &Compared, is_wide: bool) -> [String; 7] {
    let event = &compared.event;
    let [position, time, session, kind, change, who, cause] = match compared.change() {
        Some(change) => event::row_with(event, cut_middle(&change, CHANGE_CHARS)),
        None => event::row(event),
    };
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

/// The column that is shortened if the table is too wide.
fn flexible(is_wide: bool) -> Option<&'static str> {
    (!is_wide).then_some("change")
}
