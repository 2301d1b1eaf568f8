//! `snakepit calls`: list the tool calls that run now, and those that have ended.

use std::cmp::Reverse;

use clap::builder::{NonEmptyStringValueParser, PossibleValuesParser};
use snakepit_client::{CallQuery, Client, ClientError, ListedCall};
use snakepit_evidence::removal;
use snakepit_report::notes::Progress;

use crate::input::{Time, or_unlimited, time_ms};
use crate::output::{Cell, Column, Tone, print_note, warn};
use crate::shared::{removed_history, user_filter};
use crate::{Context, Error, Result, note};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Only calls to this tool
    #[arg(long, value_name = "TOOL")]
    tool: Option<String>,
    /// Only calls with one of these comma-separated outcomes; an unfinished call is queued or running
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(ListedCall::outcomes()), value_name = "OUTCOME")]
    outcome: Vec<String>,
    /// Only calls in this session
    #[arg(short, long, value_name = "ID")]
    session: Option<String>,
    /// Only calls by NAME or NAME/…, such as a user, or web/acme for one customer of a service
    #[arg(long, value_parser = NonEmptyStringValueParser::new(), value_name = "NAME")]
    user: Option<String>,
    /// Skip calls that finished before this time, such as 2026-11-26T12:00:00Z, or 10m for ten minutes ago
    #[arg(long, default_value = "1d", value_name = "TIME")]
    since: Time,
    /// Maximum number of finished calls to list; 0 for all
    #[arg(long, default_value_t = 50, value_name = "N")]
    limit: usize,
}

const COLUMNS: &[Column<ListedCall>] = &[
    ("tool", "tool", |c| Cell::text(&c.tool)),
    ("outcome", "outcome", |c| {
        Cell::attempt_outcome(&c.outcome, c.ended_as)
    }),
    ("", "ended_as", |c| Cell::text(c.ended_as)),
    ("error", "error_type", |c| Cell::text(&c.error_type)),
    ("duration", "duration_ms", |c| {
        c.duration_ms.map_or_else(Cell::none, Cell::duration)
    }),
    ("ended", "ended_ms", |c| Cell::time_ms(c.ended_ms)),
    ("session", "session", |c| {
        Cell::toned(&c.session, Tone::Long)
    }),
    ("who", "principal", |c| Cell::who(&c.principal, false)),
    ("node", "node", |c| Cell::node(c.node)),
    ("pool", "pool", |c| Cell::text(&c.pool)),
    ("worker", "worker", |c| Cell::text(&c.worker)),
    ("code", "code", |c| Cell::text(&c.code)),
    ("job", "job", |c| Cell::text(&c.job)),
    ("call", "call", |c| Cell::text(&c.id)),
];

/// Titles of the columns that are shown without `--wide`.
const LISTED: [&str; 9] = [
    "tool", "outcome", "error", "duration", "ended", "session", "who", "code", "job",
];

pub(crate) async fn run(context: &Context, args: Args) -> Result {
    let client = context.client_with_clock().await?;
    let query = CallQuery {
        tool: args.tool.unwrap_or_default(),
        session: args.session.unwrap_or_default(),
        user: args.user.unwrap_or_default(),
        outcomes: args.outcome,
        since_ms: time_ms(args.since),
    };
    let mut calls = match query.wants_open() {
        true => open(&client, &query).await?,
        false => Vec::new(),
    };
    if query.wants_ended() {
        let ended = ended(context, &client, &query, args.limit).await?;
        // A call can end between the two requests.
        calls.retain(|open| ended.iter().all(|ended| ended.id != open.id));
        calls.extend(ended);
    }
    let principals = calls.iter().map(|call| call.principal.as_str());
    user_filter::note_others(context, &query.user, "calls", principals);
    context.table_of(&LISTED, COLUMNS, &calls)
}

/// The calls of all nodes, the oldest one first.
async fn open(client: &Client, query: &CallQuery) -> Result<Vec<ListedCall>> {
    let mut calls = Vec::new();
    for (member, open) in client.open_calls_of_members(query).await? {
        let node = member.node_id;
        match open {
            Ok(open) => {
                calls.extend(open.calls);
                if open.left_out > 0 {
                    note!(
                        "warning: node {node} omitted {} calls\nhint: narrow the list with --tool",
                        open.left_out
                    );
                }
            }
            Err(error) => {
                warn(&Error::from(error).context(&format!("node {node} does not list its calls")))
            }
        }
    }
    calls.sort_by_key(|call| Reverse(call.duration_ms));
    Ok(calls)
}

async fn ended(
    context: &Context,
    client: &Client,
    query: &CallQuery,
    limit: usize,
) -> Result<Vec<ListedCall>> {
    let limit = or_unlimited(limit);
    let mut progress = Progress::new(print_note);
    let on_progress = |position| progress.searched_back(position);
    match client.list_ended_calls(query, limit, on_progress).await {
        Ok((calls, has_more)) => {
            if has_more {
                note!("showing only the last {limit} finished calls; --limit 0 lists all");
            } else if !context.globals.is_calls_since_given {
                note!("showing only the last day's finished calls; --since reaches further back");
            }
            if !has_more {
                removed_history::note_since(&removal::of_cluster(client).await, query.since_ms);
            }
            if calls.is_empty() {
                note!("pools do not record finished calls while their journal is off");
            }
            if !query.user.is_empty() {
                note!(
                    "--user leaves out lost and cancelled attempts of jobs, which name no caller; see `snakepit job ls --user`"
                );
            }
            Ok(calls)
        }
        // Only auditors read the log. Others still see what runs.
        Err(error @ ClientError::Denied(_)) if query.outcomes.is_empty() => {
            warn(&Error::from(error).context("finished calls are not shown"));
            Ok(Vec::new())
        }
        Err(error) => Err(error.into()),
    }
}
