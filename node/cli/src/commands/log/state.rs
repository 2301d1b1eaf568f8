//! `snakepit log state` and `snakepit log diff`: the contents of sessions at past moments.

use std::iter;
use std::path::PathBuf;

use serde_json::{Value as Json, json};
use snakepit_bucket::is_backup;
use snakepit_evidence::diff::states_to_compare;
use snakepit_evidence::export::write_state;
use snakepit_evidence::source::{LogSource, backup_at};
use snakepit_evidence::state::{Items, Key, PastState, changes, state_at};
use snakepit_report::format::counted;

use crate::input::MomentArg;
use crate::output::changes::{CHANGES, variable_name};
use crate::output::{Cell, Column, print_note};
use crate::shared::removed_history;
use crate::{Context, Result, failed, note};

#[derive(Debug, clap::Args)]
pub(crate) struct Scope {
    /// Only this session
    #[arg(short, long, value_name = "ID")]
    session: Option<String>,
    /// Read from a backup (a directory or an s3:// URL) or a stopped node's data directory instead of a running cluster
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Table {
    /// Write a table in this format to --out, with a row for each variable and each item of a list
    #[arg(long, value_parser = ["parquet"], requires = "out")]
    form: Option<String>,
    /// File for the table
    #[arg(long, value_name = "FILE", requires = "form")]
    out: Option<PathBuf>,
}

impl Scope {
    async fn at(&self, context: &Context, moment: MomentArg) -> Result<PastState> {
        let source = match self.dir.as_deref() {
            Some(dir) if is_backup(dir) => {
                LogSource::Backup(backup_at(dir, moment.moment(), print_note)?)
            }
            dir => context.events_in(dir).await?,
        };
        let state = state_at(
            &source,
            self.session.as_deref(),
            moment.moment(),
            print_note,
        )
        .await?;
        removed_history::warn_partial(&source.removals().await, &[moment.moment()]);
        Ok(state)
    }

    async fn at_both(
        &self,
        context: &Context,
        from: MomentArg,
        to: MomentArg,
    ) -> Result<[PastState; 2]> {
        // A backup is read without an index, and the two moments may be in different histories.
        if self.session.is_some() || self.dir.as_deref().is_some_and(is_backup) {
            return Ok([self.at(context, from).await?, self.at(context, to).await?]);
        }
        let source = context.events_in(self.dir.as_deref()).await?;
        let states = states_to_compare(&source, [from.moment(), to.moment()], print_note).await?;
        removed_history::warn_partial(&source.removals().await, &[from.moment(), to.moment()]);
        Ok(states)
    }
}

const ITEMS: &[Column<(Key, Json)>] = &[
    ("session", "session", |(key, _)| Cell::text(&key.0)),
    ("variable", "variable", |(key, _)| variable_name(key)),
    ("type", "type", |(_, item)| {
        let type_name = item.get("type").and_then(Json::as_str);
        type_name.map_or_else(Cell::none, Cell::text)
    }),
    ("value", "value", |(_, item)| {
        item.get("value").map_or_else(Cell::none, Cell::value)
    }),
    ("version", "version", |(_, item)| {
        item.get("version").map_or_else(Cell::none, Cell::number)
    }),
];

pub(super) async fn state(
    context: &Context,
    scope: &Scope,
    at: MomentArg,
    table: &Table,
) -> Result {
    let state = scope.at(context, at).await?;
    if let Some(session) = &scope.session
        && state.items().next().is_none()
    {
        return Err(failed!("there was no session {session} at {at}")
            .hint("find the session with `snakepit log replay --event SessionCreated`"));
    }
    let items = listed(state.items());
    let Some(path) = &table.out else {
        return context.stream_table(ITEMS, items);
    };
    let rows = write_state(items, path)?;
    let sentence = format!("wrote {} to {}", counted(rows, "row"), path.display());
    context.done(&sentence, &json!({ "file": path, "rows": rows }))
}

/// A session has a row of its own only if it has no variables.
fn listed(items: Items<'_>) -> impl Iterator<Item = Result<(Key, Json)>> {
    let mut items = items.peekable();
    iter::from_fn(move || match (items.next()?, items.peek()) {
        (Ok(((_, None), _)), Some(Ok(((_, Some(_)), _)))) => items.next(),
        (item, _) => Some(item),
    })
}

pub(super) async fn diff(
    context: &Context,
    scope: &Scope,
    from: MomentArg,
    to: MomentArg,
) -> Result {
    let [before, after] = scope.at_both(context, from, to).await?;
    let mut changes = changes(&before, &after).peekable();
    if changes.peek().is_none() && !context.is_json() {
        note!("no differences between {from} and {to}");
        return Ok(());
    }
    context.stream_table(CHANGES, changes)
}
