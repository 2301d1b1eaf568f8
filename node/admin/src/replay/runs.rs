//! How a call went in the log and in its replay: the fields `then` and `now` of `snakepit call replay`.

use std::collections::BTreeMap;

use futures_util::StreamExt as _;
use serde_json::{Value as Json, json};
use snakepit_client::{CallAnswer, Client, EventQuery};
use snakepit_evidence::journal::Journal;
use snakepit_evidence::source::decoded;
use snakepit_evidence::value_json;
use snakepit_evidence::writes::{added_items, variable};
use snakepit_machine::{Payload, stored};
use snakepit_report::Result;
use snakepit_report::format::time;

/// What all results say about a recorded call, also if it does not run again.
pub(super) async fn recorded(
    client: &Client,
    journal: &Journal,
    answer: Option<&CallAnswer>,
) -> Result<Json> {
    let call = &journal.call;
    Ok(json!({
        "session": call.session_id,
        "tool": call.tool,
        "time": time(call.started_ms),
        "time_ms": call.started_ms,
        "then": run(client, journal, answer).await?,
    }))
}

/// One run of a call.
pub(super) async fn run(
    client: &Client,
    journal: &Journal,
    answer: Option<&CallAnswer>,
) -> Result<Json> {
    let call = &journal.call;
    // The journal has the pool only if the caller has named one.
    let pool = answer
        .map(|answer| &answer.pool)
        .filter(|pool| !pool.is_empty());
    let mut run = json!({
        "call": call.call_id,
        "tool_version": call.tool_version,
        "code": call.code,
        "pool": pool.unwrap_or(&call.pool),
        "worker": call.worker,
        "node": call.node,
        "outcome": call.outcome,
        "chunks": journal.chunks,
        "written": written(client, journal).await?,
        "duration_us": call.duration_us,
    });
    match answer.map(|answer| &answer.outcome) {
        Some(Ok(result)) => run["result"] = result.clone(),
        Some(Err(error)) => {
            run["error"] = json!({ "type": error.r#type, "message": error.message })
        }
        None => {}
    }
    Ok(run)
}

/// Add what the answer says to the journal of a call. Its pool may write the journal later, or never.
pub(super) fn complete(journal: &mut Journal, session: &str, answer: &CallAnswer) {
    let call = &mut journal.call;
    if call.outcome.is_empty() {
        call.outcome = answer.outcome.as_ref().map_or("raised", |_| "ok").into();
        call.duration_us = answer.execution_time_ms * 1_000;
    }
    (call.call_id, call.session_id) = (answer.call_id.clone(), session.to_owned());
    (call.worker, call.node) = (answer.worker_id.clone(), answer.node_id);
}

/// The last values that a call has written to the variables and programs of its session.
async fn written(client: &Client, journal: &Journal) -> Result<Vec<Json>> {
    let call = &journal.call;
    if call.session_id.is_empty() {
        return Ok(Vec::new());
    }
    let query = EventQuery::range(journal.start_position, journal.end_position);
    let query = query.in_session(&call.session_id).in_call(&call.call_id);
    let mut events = decoded(client, query);
    let mut written = BTreeMap::<String, Json>::new();
    while let Some(event) = events.next().await {
        let payload = event?.payload;
        let (name, _, value) = variable(&payload);
        let (what, value) = match &payload {
            Payload::ProgramPut(stored::ProgramPut {
                program_id, value, ..
            }) => (format!("program {program_id}"), value.as_ref()),
            Payload::ProgramDeleted(program) => (format!("program {}", program.program_id), None),
            _ if name.is_empty() => continue,
            _ => (format!("variable {name}"), value),
        };
        let entry = match (&payload, value) {
            (Payload::ListChanged(change), _) => {
                let earlier = written
                    .get(&what)
                    .and_then(|entry| entry["added"].as_array());
                let added = [earlier.cloned().unwrap_or_default(), added_items(change)].concat();
                json!({ "what": what, "added": added, "length": change.length })
            }
            (_, Some(value)) => json!({ "what": what, "value": value_json(value) }),
            (_, None) => json!({ "what": what, "deleted": true }),
        };
        written.insert(what, entry);
    }
    Ok(written.into_values().collect())
}
