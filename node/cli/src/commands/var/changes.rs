//! `snakepit var history` and `snakepit var watch`: past and new changes of variables.

use futures_util::{StreamExt as _, TryStreamExt as _};
use serde_json::{Value as Json, json};
use snakepit_client::{ChangeCause, HistoryEntry, Job, Update, WatchQuery};

use super::{COLUMNS, Named, SessionArg};
use crate::input::signals::stopped;
use crate::output::{Cell, Column, columns, difference, object, titled};
use crate::shared::missing_session;
use crate::{Context, Error, Result, note};

/// Maximum number of versions in one request.
const PAGE_SIZE: u32 = 1_000;
/// Kinds of changes that have a value.
const KINDS_WITH_VALUE: [&str; 5] = [
    "initial_value",
    "registered",
    "constraint_change",
    "value_change",
    "rollback",
];

#[derive(Debug, clap::Args)]
pub(crate) struct History {
    #[command(flatten)]
    variable: Named,
    /// Maximum number of versions to list
    #[arg(long, default_value_t = 100, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Only versions before this one
    #[arg(long, value_name = "VERSION", value_parser = clap::value_parser!(u64).range(1..))]
    before: Option<u64>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Watch {
    /// Names or ids of variables [default: all variables of the session, including new ones]
    names: Vec<String>,
    /// Print the current values first
    #[arg(long, conflicts_with = "after")]
    initial: bool,
    /// Also print the changes of the session's jobs, with their arguments
    #[arg(long)]
    jobs: bool,
    /// Resume after the change at this log position
    #[arg(long, value_name = "POSITION", value_parser = clap::value_parser!(u64).range(1..))]
    after: Option<u64>,
    #[command(flatten)]
    session: SessionArg,
}

/// A version, and the value before it if it is known.
type Version = (HistoryEntry, Option<Json>);

const VERSIONS: &[Column<Version>] = &[
    ("version", "version", |(e, _)| Cell::number(e.version)),
    ("time", "time", |(e, _)| Cell::time(e.time_ms)),
    ("value", "value", |(e, before)| match before {
        Some(before) => difference::cell(before, &e.value),
        None => Cell::value(&e.value),
    }),
    ("change", "change", |(e, _)| match e.rolled_back_to {
        Some(version) => Cell::text(format!("{} to {version}", e.kind)).with_json(e.kind.as_str()),
        None => {
            let step = e.list_step.unwrap_or_default();
            let counts = [
                ("removed", step.removed),
                ("dropped the oldest", step.dropped),
            ];
            let counts = counts.iter().filter(|(_, count)| *count > 0);
            let counts: String = counts
                .map(|(verb, count)| format!(", {verb} {count}"))
                .collect();
            Cell::text(format!("{}{counts}", e.kind)).with_json(e.kind.as_str())
        }
    }),
    ("who", "", |(e, _)| who(&e.cause)),
    ("through", "cause", |(e, _)| cause(&e.cause)),
    ("", "rolled_back_to", |(e, _)| Cell::json(e.rolled_back_to)),
    ("", "list_step", |(e, _)| {
        Cell::json(e.list_step.map(|step| json!({ "removed": step.removed, "dropped": step.dropped, "length": step.length })))
    }),
    ("", "metadata", |(e, _)| Cell::pairs(&e.metadata)),
    ("", "position", |(e, _)| Cell::json(e.position)),
];

/// Titles of the columns that `watch` shows without `--wide`.
const WATCHED: [&str; 7] = [
    "position", "time", "variable", "value", "change", "who", "through",
];

const UPDATES: &[Column<Update>] = &[
    ("position", "position", |u| Cell::nonzero(u.position)),
    ("time", "time", |u| Cell::time(u.time_ms)),
    ("variable", "variable", |u| match &u.job {
        Some(job) => Cell::text(job.id().to_string()).with_json(Json::Null),
        None => Cell::text(&u.variable.name).with_json(object(COLUMNS, &u.variable)),
    }),
    ("version", "", |u| Cell::number(u.variable.version)),
    ("value", "", |u| {
        if let Some(job) = &u.job {
            let arguments = job.arguments().ok().flatten().map(Json::from);
            let text = format!("{} {}", job.state, arguments.unwrap_or_default());
            return Cell::text(format!("{text} {}", job.reason).trim_end());
        }
        match KINDS_WITH_VALUE.contains(&u.kind.as_str()) {
            true => Cell::value(&u.variable.value),
            false => Cell::none(),
        }
    }),
    ("change", "change", |u| Cell::text(&u.kind)),
    ("who", "", |u| who(&u.cause)),
    ("through", "cause", |u| cause(&u.cause)),
    ("", "metadata", |u| Cell::pairs(&u.metadata)),
    ("", "index", |u| Cell::json(u.raft_index)),
];

fn job_json(job: &Job) -> Json {
    json!({
        "id": job.id().to_string(),
        "tool": job.tool,
        "state": job.state,
        "reason": job.reason,
        "stopped": job.stopped,
        "attempt": job.attempt,
        "position": job.position,
        "call": job.call_id,
        "arguments": job.arguments().ok().flatten(),
    })
}

fn who(cause: &ChangeCause) -> Cell {
    Cell::who(&cause.principal, cause.principal_verified)
}

/// The tool, worker and node through which a change was made.
fn cause(cause: &ChangeCause) -> Cell {
    let ChangeCause {
        tool, worker, node, ..
    } = cause;
    let parts = [
        (!tool.is_empty()).then(|| format!("tool {tool}")),
        (!worker.is_empty()).then(|| format!("worker {worker}")),
        (*node > 0).then(|| format!("node {node}")),
    ];
    let parts: Vec<_> = parts.into_iter().flatten().collect();
    let short = parts.first().cloned().unwrap_or_default();
    Cell::text(parts.join(", "))
        .with_short(short)
        .with_json(json!({
            "principal": cause.principal,
            "request_id": cause.request_id,
            "call_id": cause.call_id,
            "tool": tool,
            "worker": worker,
            "code": cause.code,
            "tool_version": cause.tool_version,
            "node": node,
        }))
}

pub(super) async fn history(context: &Context, args: &History) -> Result {
    let Named { name, session } = &args.variable;
    let client = context.client()?;
    let mut entries: Vec<HistoryEntry> = Vec::new();
    let mut before = args.before;
    loop {
        let remaining = args.limit - entries.len() as u32;
        let limit = remaining.min(PAGE_SIZE);
        let page = client.variable_history(&session.id, name, limit, before);
        let page = missing_session::explain(&client, page.await, &session.id);
        let page = page.await?.value;
        entries.extend(page.entries);
        before = page.next_before;
        if before.is_none() || entries.len() as u32 >= args.limit {
            break;
        }
    }
    // Of a change of a list, the history has only the new items, so there is nothing to compare.
    let older = entries.windows(2).map(|pair| {
        let are_whole = pair.iter().all(|entry| entry.kind != "list_change");
        are_whole.then(|| pair[1].value.clone())
    });
    let older: Vec<_> = older.chain([None]).collect();
    let versions: Vec<Version> = entries.into_iter().zip(older).collect();
    context.table(VERSIONS, &versions)?;
    if let Some(version) = before {
        note!("there are older versions; list them with --before {version}");
    }
    Ok(())
}

pub(super) async fn watch(context: &Context, args: Watch) -> Result {
    let query = WatchQuery {
        session: args.session.id,
        identifiers: args.names,
        initial: args.initial,
        after_position: args.after.unwrap_or(0),
        jobs: args.jobs,
    };
    let mut position = 0;
    let updates = context.client()?.watch_variables(query);
    let updates = updates
        .take_until(Box::pin(stopped()))
        .map_err(Error::from)
        .inspect_ok(|update| position = update.position.max(position));
    let result = if context.is_json() {
        let print = |update: Update| {
            let mut json = object(UPDATES, &update);
            if let Some(job) = &update.job {
                json["job"] = job_json(job);
            }
            std::future::ready(context.json_line(&json))
        };
        updates.try_for_each(print).await
    } else {
        let is_wide = context.globals.wide;
        let is_shown = |title: &&str| !title.is_empty() && (is_wide || WATCHED.contains(title));
        let titles = UPDATES.iter().map(|(title, ..)| *title);
        let titles: Vec<_> = titles.filter(is_shown).collect();
        let rows = updates.map_ok(|update| {
            let cells = titled(UPDATES, &update);
            let cells = cells.filter(|(title, _)| is_shown(title));
            cells
                .map(|(_, cell)| cell.into_text(is_wide))
                .collect::<Vec<_>>()
        });
        columns::follow(titles, is_wide, rows).await
    };
    if position > 0 {
        note!("resume with --after {position}");
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_names_tool_worker_and_node() {
        let text = |change: &ChangeCause| cause(change).into_text(true);
        let change = ChangeCause {
            tool: "train".into(),
            worker: "n2-w1".into(),
            node: 2,
            ..Default::default()
        };
        assert_eq!(text(&change), "tool train, worker n2-w1, node 2");
        assert_eq!(text(&ChangeCause::default()), "-");
    }
}
