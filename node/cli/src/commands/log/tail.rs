//! `snakepit log tail`: print the latest events, then new events as they arrive.

use futures_util::{StreamExt as _, TryStreamExt as _};
use snakepit_client::{EventQuery, StoredEvent};
use snakepit_evidence::event::{self, EventJson};
use snakepit_evidence::source::{decode, online};

use super::long_values::LongValues;
use super::selection::Filters;
use super::{flexible, row};
use crate::input::signals::stopped;
use crate::output::columns;
use crate::{Context, Result, note};

/// Number of past events to print if no position is given.
const PAST_EVENTS: u64 = 10;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Only events in this session
    #[arg(short, long, value_name = "ID")]
    session: Option<String>,
    /// First position to print [default: the last ten events]
    #[arg(long, value_name = "POSITION")]
    from: Option<u64>,
    #[command(flatten)]
    filters: Filters,
    /// Stop after this many events; 0 follows until Ctrl-C
    #[arg(long, default_value_t = 0, value_name = "N")]
    limit: u64,
}

pub(super) async fn run(context: &Context, args: Args) -> Result {
    let client = context.client()?;
    let from = match args.from {
        Some(from) => from,
        None => (client.status().await?.position + 1).saturating_sub(PAST_EVENTS),
    };
    let mut next = None;
    let events = online(client.read_events(EventQuery {
        from,
        limit: args.limit,
        session: args.session.unwrap_or_default(),
        follow: true,
        filter: args.filters.filter()?,
        ..Default::default()
    }));
    let events = events
        .take_until(Box::pin(stopped()))
        .inspect_ok(|stored| next = Some(stored.position + 1));
    let result = if context.is_json() {
        let print = async |stored: StoredEvent| {
            let (event, hash) = (&decode(&stored)?, &stored.hash);
            context.json_line(&EventJson { event, hash })
        };
        events.try_for_each(print).await
    } else {
        let is_wide = context.globals.wide;
        let mut values = LongValues::default();
        let rows = events.map(|stored| Ok(row(&values.compare(&stored?)?, is_wide)));
        columns::follow(event::HEADERS.to_vec(), flexible(is_wide), rows).await
    };
    if let Some(next) = next {
        note!("resume with --from {next}");
    }
    result
}
