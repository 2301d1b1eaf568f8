//! A tool call: its caller, its arguments and its result, and what it read and wrote.

use prost::Message as _;
use serde_json::Value as Json;
use snakepit_client::{CallAnswer, Client, EndedAs, EventQuery, JobId, ListedCall};
use snakepit_evidence::journal::Journal;
use snakepit_evidence::removal;
use snakepit_machine::{Event, SEALED_PREFIX};
use snakepit_proto::bridge::{ExecuteToolResponse, ToolError};

use super::reads::Versions;
use super::{ROWS, UNFINISHED_SEARCH, values};
use crate::events::{self, call_link, who};
use crate::html::{Block, Page, Result, Table, Text, plural};
use crate::links::{self, link, session_link, url};
use crate::live::{self, Subject};
use crate::request::Request;

/// The start of a call has the time of a node's clock. The cluster's time may differ from it by this much.
const CLOCK_MARGIN_MS: u64 = 10_000;

pub(crate) async fn page(request: Request) -> Result {
    let id = request.required("id")?;
    let live = live::start(&request, Subject::Log).await?;
    let journal = events::journal(&request.client, id).await?;
    let (client, call) = (request.quick_client(), &journal.call);
    let session = match call.session_id.as_str() {
        "" => request.text("session"),
        session => session,
    };
    let (writes, has_more) = writes(&client, id, session, &journal).await?;
    let ended_as = ended_as(&client, &journal).await?;
    let tool = writes.first().map_or(&call.tool, |write| &write.cause.tool);
    let mut above = Text::link("Cluster", "/".into());
    if !session.is_empty() {
        above = above + " / " + session_link(session);
    }
    let facts = match call.call_id.is_empty() {
        true => {
            let remark = removal::remark(&removal::of_cluster(&client).await);
            let removed = remark.map(|remark| format!(" It may also be too old: {remark}."));
            Block::note(format!(
                "Call {id} is not in the journal. Either it is still running, its pool's journal is off, or it does not exist.{}",
                removed.unwrap_or_default()
            ))
        }
        false => facts(&journal, ended_as),
    };
    let if_empty = match has_more {
        true => UNFINISHED_SEARCH,
        false => "No changes found.",
    };
    let mut wrote = vec![events::table("Changes made by the call", &writes).or(if_empty)];
    if has_more {
        let all = url("/log", &[("session", session), ("call", id)]);
        wrote.push(Block::Steps(vec![Text::link("Search further back →", all)]));
    }
    let last_write = writes.first().map_or(0, |write| write.position);
    let title = if tool.is_empty() {
        "Unknown call"
    } else {
        tool
    };
    let values = arguments_and_result(&journal, ended_as);
    let reads = reads(&client, &journal, last_write).await;
    let others = neighbours(&client, id, session, last_write).await?;
    let page = Page::new(title)
        .above(above + " / Call")
        .part("facts", "", [facts])
        .part("arguments", "Arguments and result", values)
        .part("read", "Read", reads)
        .part("wrote", "Wrote", wrote)
        .part("others", "", others);
    // Nothing changes after the end of a call.
    Ok(if journal.end_position == 0 {
        page.live(live)
    } else {
        page
    })
}

/// The name of an [`EndedAs`] if the call is such an attempt; otherwise empty.
async fn ended_as(client: &Client, journal: &Journal) -> Result<&'static str> {
    let Some(job) = journal.job.as_ref().filter(|_| journal.end_position > 0) else {
        return Ok("");
    };
    let id = job.id.parse::<JobId>().unwrap_or_default();
    let mut query = EventQuery::range(journal.end_position, 0)
        .in_session(&id.session)
        .with_limit(1);
    query.filter.events = vec!["JobPostponed".into(), "JobEnded".into()];
    let end = events::read(client, query).await?.pop();
    let ended_as = end.and_then(|event| EndedAs::of_event(&event.payload));
    Ok(ended_as.map_or("", EndedAs::name))
}

fn facts(journal: &Journal, ended_as: &str) -> Block {
    let call = &journal.call;
    let outcome = match call.outcome.as_str() {
        "" => Text::plain("not finished"),
        outcome => attempt_outcome(outcome, &call.error_type, ended_as),
    };
    let milliseconds = |us: u64| Text::plain(format!("{:.1} ms", us as f64 / 1_000.0));
    let mut facts = vec![
        ("Outcome", outcome),
        ("Caller", who(&call.principal, journal.is_verified)),
        ("Started", Text::time(call.started_ms)),
        ("Through", Text::plain(format!("node {}", journal.origin))),
    ];
    if let Some(job) = &journal.job {
        let JobId { name, session } = &job.id.parse::<JobId>().unwrap_or_default();
        let attempt = format!(", attempt {}, ", job.attempt);
        let submit = Text::link("submission", links::event(job.submit_position));
        let job = Text::link(name, links::job(session, name));
        facts.push(("Job", job + &*attempt + submit));
    }
    if !call.worker.is_empty() {
        let worker = link(&call.worker, "/log", &[("worker", &call.worker)]);
        facts.extend([
            ("Waited", milliseconds(call.queued_us)),
            ("Ran", milliseconds(call.duration_us)),
            ("Pool", Text::plain(&call.pool)),
            ("Worker", worker + &*format!(" on node {}", call.node)),
            ("Code", events::code_link(&call.code)),
        ]);
    }
    let calls = link("its calls", "/calls", &[("tool", &call.tool)]);
    let tool = Text::link(&call.tool, links::tool(&call.tool, &call.session_id));
    facts.push(("Tool", Text::join([tool, calls])));
    let position = journal.end_position.max(journal.start_position);
    let id = Text::link(&call.call_id, links::event(position));
    facts.push(("Id", id.code()));
    Block::Facts(facts)
}

/// How a call has ended, or what it does until then.
pub(super) fn outcome_name(outcome: &str, error_type: &str) -> Text {
    match outcome {
        "ok" => Text::good(outcome),
        _ if ListedCall::OPEN.contains(&outcome) || EndedAs::is_wait(outcome) => {
            Text::plain(outcome)
        }
        _ => Text::bad(format!("{outcome} {error_type}").trim_end()),
    }
}

/// Like [`outcome_name`], unless the call is an attempt that has neither returned nor failed.
pub(super) fn attempt_outcome(outcome: &str, error_type: &str, ended_as: &str) -> Text {
    match ended_as {
        "" => outcome_name(outcome, error_type),
        _ => outcome_name(ended_as, ""),
    }
}

/// The changes of a call, the newest first, and whether there may be more.
async fn writes(
    client: &Client,
    id: &str,
    session: &str,
    journal: &Journal,
) -> Result<(Vec<Event>, bool)> {
    if session.is_empty() {
        return Ok((Vec::new(), false));
    }
    let range = EventQuery::range(journal.start_position, journal.end_position);
    let mut query = range.in_session(session).in_call(id);
    query.limit = ROWS.into();
    query.filter.since_ms = journal.call.started_ms.saturating_sub(CLOCK_MARGIN_MS);
    let (mut events, next) = events::newest(client, query).await?;
    // The end of an attempt is no change that its tool has made.
    events.retain(|event| {
        event.payload.calls().is_empty() && event.payload.previous_of_job().is_none()
    });
    Ok((events, next.is_some()))
}

fn arguments_and_result(journal: &Journal, ended_as: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    match journal.named_arguments() {
        Some(arguments) => blocks.push(values::block(&arguments.into())),
        _ if journal.call.session_id.starts_with(SEALED_PREFIX) => {
            blocks.push(Block::dim(
                "The session is sealed, so its arguments are not readable in the log.",
            ));
        }
        _ => {
            let pool = Some(journal.call.pool.as_str()).filter(|pool| !pool.is_empty());
            let command = format!("snakepit pool set {} journal=full", pool.unwrap_or("POOL"));
            let text = Text::dim(
                "Arguments and results are recorded only when the pool's journal is set to full. Enable that with ",
            );
            blocks.push(Block::Text(
                text + Text::plain(command).code() + Text::dim(", or in the pool's settings file."),
            ));
        }
    }
    let response = ExecuteToolResponse::decode(journal.result.as_slice()).ok();
    let answer = response
        .filter(|_| !journal.result.is_empty())
        .filter(|response| ended_as.is_empty() || !response.success)
        .map(CallAnswer::try_from);
    if let Some(Ok(answer)) = answer {
        blocks.extend(outcome(&answer.outcome));
    }
    if journal.chunks > 0 {
        let chunks = plural(journal.chunks, "chunk");
        blocks.push(Block::plain(format!("It returned {chunks}.")));
    }
    blocks
}

/// What a tool has returned or raised.
pub(crate) fn outcome(outcome: &std::result::Result<Json, ToolError>) -> [Block; 2] {
    match outcome {
        Ok(value) => [Block::plain("It returned:"), values::block(value)],
        Err(error) => {
            let title = format!("{}: {}", error.r#type, error.message);
            let mut lines = vec![&*title, error.advice(), &error.traceback];
            lines.retain(|text| !text.is_empty());
            let lines = lines.join("\n\n");
            [
                Block::Text(Text::bad("It raised an exception:")),
                values::lines(lines.trim_end()),
            ]
        }
    }
}

async fn reads(client: &Client, journal: &Journal, last_write: u64) -> Vec<Block> {
    let call = &journal.call;
    let shown = &call.reads[..call.reads.len().min(ROWS as usize)];
    let versions = Versions::of(client, shown.iter().map(|read| (call, read))).await;
    let rows = shown.iter().map(|read| {
        let link = versions.link(call, read, last_write);
        let Some(seen) = versions.seen(read, journal.end_position) else {
            return vec![link, Text::dim("no longer available"), Text::none()];
        };
        let value = match seen.kind.as_str() {
            "list_change" => Text::link(
                "a list",
                links::value(&read.session_id, &read.name, seen.position),
            ),
            _ => values::of_json(&seen.value, &read.session_id, &read.name, seen.position),
        };
        vec![link, value, events::author(&seen.cause)]
    });
    let columns = ["Variable", "Value", "Written by"];
    let table = Table::new("Variables read by the call", &columns, rows);
    let more = (call.reads.len() - shown.len()) as u64 + call.reads_left_out;
    let mut blocks = vec![table.or("No reads were recorded.")];
    blocks.extend(Block::not_shown(more, "more read"));
    blocks
}

/// Links to the calls that have changed the session shortly before and after this position.
async fn neighbours(
    client: &Client,
    id: &str,
    session: &str,
    position: u64,
) -> Result<Option<Block>> {
    if position == 0 {
        return Ok(None);
    }
    let query = |from, to| {
        let events = EventQuery::range(from, to).in_session(session);
        events.with_limit(ROWS.into())
    };
    let (before, after) = tokio::try_join!(
        events::newest(client, query(0, position)),
        events::read(client, query(position, 0))
    )?;
    let link = |events: &[Event]| {
        let mut causes = events.iter().map(|event| &event.cause);
        let other = causes.find(|cause| !cause.call_id.is_empty() && cause.call_id != id)?;
        Some(call_link(&other.tool, &other.call_id, session))
    };
    let state = links::session(session, position);
    let steps = [
        link(&before.0).map(|link| Text::plain("← Earlier call: ") + link),
        Some(Text::link("The session after this call", state)),
        link(&after).map(|link| Text::plain("Later call: ") + link + " →"),
    ];
    Ok(Some(Block::steps(steps)))
}
