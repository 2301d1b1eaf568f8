//! `log blame` and `var blame`: who wrote a value, when, in which tool call, and what that call read.

use serde_json::{Map, Value as Json, json};
use snakepit_evidence::journal::{JournalJob, arguments_text, journal};
use snakepit_evidence::writes::{added_items, latest, variable, versions};
use snakepit_evidence::{list_change_text, removal, value_json};
use snakepit_machine::{CallRecord, Event, Payload};

use super::reads;
use crate::output::{Cell, Column, Tone};
use crate::{Context, Result, failed, note};

#[derive(Debug, clap::Args)]
pub(crate) struct BlameOptions {
    /// Skip versions that did not change the value
    #[arg(long)]
    changes: bool,
}

/// An event that wrote a variable.
struct BlamedWrite {
    event: Event,
    /// Journal data of the call that wrote it. Empty if the call was not journaled.
    call: CallRecord,
    /// The job, if the call is one of its attempts.
    job: Option<JournalJob>,
    /// The arguments of the call, if the log has them.
    arguments: Option<Map<String, Json>>,
    /// What the call read. Empty unless the output is JSON.
    reads: Vec<Json>,
}

impl BlamedWrite {
    /// Falls back to the journal only for events whose cause has no code or version, because the journal's record may be
    /// of a later attempt.
    fn tool_version(&self) -> &str {
        let cause = &self.event.cause;
        match cause.code.is_empty() && cause.tool_version.is_empty() {
            true => &self.call.tool_version,
            false => &cause.tool_version,
        }
    }
}

const COLUMNS: &[Column<BlamedWrite>] = &[
    ("variable", "variable", |w| {
        Cell::text(variable(&w.event.payload).0)
    }),
    ("version", "version", |w| {
        Cell::number(variable(&w.event.payload).1)
    }),
    ("value", "value", |w| match variable(&w.event.payload).2 {
        Some(value) => Cell::value(&value_json(value)),
        None => match &w.event.payload {
            // As in the history of the variable, the value has only the new items.
            Payload::ListChanged(change) => {
                let items = Json::from(added_items(change));
                let text = list_change_text(change, &items.to_string());
                Cell::toned(text, Tone::Value).with_json(items)
            }
            _ => Cell::text("(deleted)").with_json(Json::Null),
        },
    }),
    ("", "event", |w| Cell::json(w.event.payload.name())),
    ("", "list_step", |w| match &w.event.payload {
        Payload::ListChanged(step) => Cell::json(
            json!({ "removed": step.removed, "dropped": step.dropped, "length": step.length }),
        ),
        _ => Cell::json(Json::Null),
    }),
    ("", "position", |w| Cell::json(w.event.position)),
    ("who", "principal", |w| {
        let principal = &w.event.principal;
        let (name, verified) = (&principal.name, principal.verified);
        let json = json!({ "name": name, "verified": verified });
        Cell::who(name, verified).with_json(json)
    }),
    ("time", "time", |w| Cell::time(w.event.time_ms)),
    ("", "time_ms", |w| Cell::json(w.event.time_ms)),
    ("tool", "tool", |w| {
        let tool = &w.event.cause.tool;
        let text = format!("{tool} {}", w.tool_version());
        Cell::text(text.trim()).with_json(tool.as_str())
    }),
    ("", "tool_version", |w| Cell::text(w.tool_version())),
    ("code", "code", |w| Cell::text(&w.event.cause.code)),
    ("worker", "worker", |w| Cell::text(&w.event.cause.worker)),
    ("", "worker_node", |w| Cell::json(w.call.node)),
    ("node", "node", |w| Cell::number(w.event.cause.node)),
    ("", "request", |w| Cell::text(&w.event.cause.request_id)),
    ("call", "call", |w| Cell::text(&w.event.cause.call_id)),
    ("job", "job", |w| match &w.job {
        Some(job) => Cell::text(&job.id),
        None => Cell::none(),
    }),
    ("", "job_attempt", |w| {
        Cell::json(w.job.as_ref().map(|job| job.attempt))
    }),
    ("", "job_submit_position", |w| {
        Cell::json(w.job.as_ref().map(|job| job.submit_position))
    }),
    ("", "job_submit_call", |w| {
        Cell::json(w.job.as_ref().map(|job| job.submit_call_id.as_str()))
    }),
    ("", "pool", |w| Cell::text(&w.call.pool)),
    ("arguments", "arguments", |w| match &w.arguments {
        Some(all) => Cell::toned(arguments_text(all), Tone::Long).with_json(all.clone()),
        None => Cell::hash(&w.call.arguments_digest).with_json(Json::Null),
    }),
    ("", "arguments_digest", |w| {
        Cell::hash(&w.call.arguments_digest)
    }),
    ("read", "reads", |w| {
        let summary = reads::summary(&w.call, &w.event.session_id);
        Cell::toned(summary, Tone::Long).with_json(w.reads.clone())
    }),
    ("", "reads_left_out", |w| Cell::json(w.call.reads_left_out)),
];

/// Titles of the columns that are shown without `--wide`. The arguments take the last place if the log has them.
const LISTED: [&str; 8] = [
    "variable", "version", "value", "who", "time", "tool", "code", "node",
];

/// Print all writes of a variable, newest first, or only the given version. Without a variable, print the last write of
/// each variable that exists.
pub(crate) async fn blame(
    context: &Context,
    session: &str,
    variable: Option<&str>,
    version: Option<u64>,
    options: &BlameOptions,
) -> Result {
    let client = context.client()?;
    let events = match variable {
        Some(variable) => versions(&client, session, variable, version, options.changes).await?,
        None => latest(&client, session, options.changes).await?,
    };
    if events.is_empty() {
        let variable = variable.unwrap_or("any variable");
        let version = version.map_or(String::new(), |version| format!(" at version {version}"));
        let remark = removal::remark(&removal::of_cluster(&client).await);
        let reason = remark.map_or(String::new(), |remark| format!("; {remark}"));
        return Err(failed!(
            "the log has no write of {variable}{version} in session {session}{reason}"
        ));
    }
    let mut writes = Vec::new();
    for event in events {
        let journal = journal(&client, &event.cause.call_id).await?;
        let arguments = journal.named_arguments();
        let (call, journaled) = (journal.call, journal.end_position);
        let reads = match context.is_json() {
            true => reads::with_values(&client, &call, event.position, journaled).await?,
            false => Vec::new(),
        };
        writes.push(BlamedWrite {
            event,
            job: journal.job,
            call,
            arguments,
            reads,
        });
    }
    if writes.iter().any(|write| write.arguments.is_some()) {
        let titles = [&LISTED[..LISTED.len() - 1], &["arguments"]].concat();
        return context.table_of(&titles, COLUMNS, &writes);
    }
    context.table_of(&LISTED, COLUMNS, &writes)?;
    let has_calls = writes.iter().any(|write| !write.call.call_id.is_empty());
    if has_calls && (options.changes || context.globals.wide) && !context.is_json() {
        note!(
            "the log records call arguments only after `snakepit pool set POOL journal=full`, and never in sealed sessions"
        );
    }
    Ok(())
}
