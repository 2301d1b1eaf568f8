//! `snakepit log search`: lists the events that hold a value.

use std::io::{self, IsTerminal as _};
use std::path::PathBuf;

use futures_util::TryStreamExt as _;
use snakepit_bucket::is_manifest;
use snakepit_client::EventQuery;
use snakepit_evidence::ValueSearch;
use snakepit_evidence::source::{LogSource, decode, warn_left_out};
use snakepit_evidence::verify::open_longest;
use snakepit_machine::SEALED_PREFIX;
use snakepit_report::format::counted;
use snakepit_report::notes::Progress;

use crate::input::files;
use crate::output::{Cell, Column, print_note};
use crate::{Context, Error, Result, failed, note};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The exact text or number to find; - for standard input, which keeps a secret out of your shell's history
    #[arg(allow_negative_numbers = true)]
    value: String,
    /// Search a backup (a directory or an s3:// URL) or a stopped node's data directory instead of a running cluster
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// An event with the value. Its content isn't shown, so that the output is no further copy.
struct Match {
    position: u64,
    time_ms: u64,
    session: String,
    kind: &'static str,
}

const COLUMNS: &[Column<Match>] = &[
    ("position", "position", |it| Cell::number(it.position)),
    ("time", "time", |it| Cell::time(it.time_ms)),
    ("session", "session", |it| Cell::text(&it.session)),
    ("event", "event", |it| Cell::text(it.kind)),
];

pub(super) async fn run(context: &Context, args: Args) -> Result {
    let value = match args.value.as_str() {
        "-" => {
            if io::stdin().is_terminal() {
                note!("paste the value, then press Enter and Ctrl-D");
            }
            files::read_text("-".as_ref())?.trim().to_owned()
        }
        _ => args.value,
    };
    if value.is_empty() {
        return Err(Error::usage("the value to search for is empty"));
    }
    let (source, last, _copy) = match &args.dir {
        Some(dir) => open_longest(std::slice::from_ref(dir)).await?,
        None => {
            let source = context.events_in(None).await?;
            let last = source.tree_head(0).await?.size;
            (source, last, None)
        }
    };
    let mut events = source.events(EventQuery::range(1, last))?;
    let (mut search, mut progress) = (
        ValueSearch::new(value.as_bytes()),
        Progress::new(print_note),
    );
    let (mut matches, mut searched, mut sealed) = (Vec::new(), 0, 0);
    while let Some(stored) = events.try_next().await? {
        let event = decode(&stored)?;
        searched += 1;
        sealed += u64::from(event.session_id.starts_with(SEALED_PREFIX));
        if search.matches(&stored.event, &event.payload) {
            matches.push(Match {
                position: event.position,
                time_ms: event.time_ms,
                kind: event.payload.name(),
                session: event.session_id,
            });
        }
        progress.events("searched", stored.position, last);
    }
    context.table(COLUMNS, &matches)?;
    let searched_events = counted(searched, "event");
    note!("found the value in {} of {searched_events}", matches.len());
    if sealed > 0 {
        let sealed = counted(sealed, "event");
        note!("the encrypted values in {sealed} of sealed sessions were not searched");
    }
    if searched < last {
        let lacking = counted(last - searched, "event");
        return Err(failed!(
            "the search is incomplete, because the source lacks {lacking}"
        ));
    }
    if let (LogSource::Backup(backup), Some(dir)) = (&source, &args.dir)
        && !is_manifest(dir)
        && !backup.left_out().is_empty()
    {
        warn_left_out(backup, print_note);
        return Err(failed!(
            "the search is incomplete, because it covers only that backup"
        ));
    }
    Ok(())
}
