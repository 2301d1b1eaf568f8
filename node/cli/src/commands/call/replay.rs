//! `snakepit call replay`: call a tool again as the log recorded it, and compare the results.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt as _;
use prost::Message as _;
use serde::Serialize;
use serde_json::{Value as Json, json};
use snakepit_client::{CallAnswer, Client, EventFilter, EventQuery, Moment, bytes_to_json};
use snakepit_evidence::Kind;
use snakepit_evidence::format::cut;
use snakepit_evidence::journal::{Journal, journal};
use snakepit_evidence::source::{self, online};
use snakepit_machine::SEALED_PREFIX;
use snakepit_proto::bridge::{ExecuteToolRequest, ExecuteToolResponse};
use tokio::time::sleep;

use super::runs;
use super::selection::{CallOptions, FORK_PREFIX};
use crate::input::duration;
use crate::output::difference::{self, is_short};
use crate::output::{Cell, FAILED};
use crate::{Context, Error, Result, failed, note};

/// Lifetime of the forked session after the timeout of the call. The session expires even if this process was killed.
const FORK_TTL_BEYOND_S: u64 = 60;
/// Metadata that identifies the recorded call and must not identify the new one.
const IDENTIFYING: [&str; 3] = ["idempotency_key", "correlation_id", "traceparent"];
/// How often the log is read for the record of a call.
const JOURNAL_ATTEMPTS: u32 = 5;
/// Time between these attempts.
const JOURNAL_DELAY: Duration = Duration::from_millis(100);
/// Maximum number of differences to report.
const DIFFERENCES_MAX: usize = 100;
/// Maximum length of a value in a printed difference.
const VALUE_CHARS: usize = 60;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Ids of the recorded calls; the journal of their pools must be "full"
    #[arg(value_name = "CALL", required_unless_present_any = ["session", "tool", "since"])]
    calls: Vec<String>,
    /// Pool that runs the calls [default: the pool that the recorded call named]
    #[arg(long, value_name = "POOL")]
    pool: Option<String>,
    /// Maximum duration of each call [default: the value of --timeout]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    deadline: Option<Duration>,
    #[command(flatten)]
    selection: CallOptions,
    /// Only list the calls that would run
    #[arg(long)]
    dry_run: bool,
    /// Run the calls that --session, --tool and --since select
    #[arg(short, long)]
    yes: bool,
}

/// A recorded call.
struct Recorded {
    journal: Journal,
    request: ExecuteToolRequest,
    response: ExecuteToolResponse,
}

/// The result of a replay.
struct Comparison {
    is_equal: bool,
    /// For people.
    lines: Vec<String>,
    json: Json,
}

pub(super) async fn run(context: &Context, args: &Args) -> Result {
    let client = context.client()?;
    if let ([id], false) = (&args.calls[..], args.dry_run) {
        let replayed = replay(context, &client, id, args).await?;
        context.done_in_lines(&replayed.lines, &replayed.json)?;
        return exit_code(replayed.is_equal);
    }
    let calls = match args.calls.is_empty() {
        true => args.selection.find(&client).await?,
        false => args.calls.clone(),
    };
    if args.dry_run && context.is_json() {
        let mut plans = Vec::new();
        for id in &calls {
            plans.push(plan(&client, id).await?);
        }
        return context.json(&plans);
    }
    if args.dry_run {
        return context.table(&[("call", "call", |id: &String| Cell::text(id))], &calls);
    }
    if args.calls.is_empty() && !args.yes {
        let count = calls.len();
        return Err(Error::usage(format!("this runs {count} calls again"))
            .hint("list them with --dry-run, then run them with --yes"));
    }
    let (mut results, mut are_equal, mut stopped) = (Vec::new(), true, None);
    for id in &calls {
        let replayed = match replay(context, &client, id, args).await {
            Err(error) if error.kind == Kind::Failed => {
                // The results so far are printed, also if the log cannot be read any more.
                let json = plan(&client, id).await.unwrap_or_default();
                let more = json!({
                    "call": id,
                    "equal": false,
                    "same": false,
                    "error": error.message,
                    "not_run": error.message,
                    "hint": error.hint,
                });
                Comparison {
                    is_equal: false,
                    json: merged(json, more),
                    lines: vec![error.message],
                }
            }
            // The results so far are printed, because the tools have run.
            Err(error) => {
                stopped = Some(error);
                break;
            }
            Ok(replayed) => replayed,
        };
        are_equal &= replayed.is_equal;
        if !context.is_json() {
            let lines = replayed.lines.iter().map(|line| format!("{id}: {line}"));
            context.done_in_lines(lines, &())?;
        }
        results.push(replayed.json);
    }
    if context.is_json() {
        context.json(&results)?;
    }
    stopped.map_or_else(|| exit_code(are_equal), Err)
}

fn exit_code(are_equal: bool) -> Result {
    match are_equal {
        true => Ok(()),
        false => Err(Error::silent(FAILED)),
    }
}

/// An object with the fields of two.
fn merged(mut object: Json, more: Json) -> Json {
    for (name, value) in more.as_object().into_iter().flatten() {
        object[name] = value.clone();
    }
    object
}

/// What the log says about a call, and why it cannot run again.
async fn plan(client: &Client, id: &str) -> Result<Json> {
    let journal = journal(client, id).await?;
    let mut more = json!({ "call": id });
    let answer = match decode(id, journal.clone()) {
        Ok(recorded) => Some(recorded.response.try_into()?),
        Err(error) => {
            more["not_run"] = error.message.into();
            None
        }
    };
    Ok(merged(
        runs::recorded(client, &journal, answer.as_ref()).await?,
        more,
    ))
}

/// Call a tool again, and compare the results.
async fn replay(context: &Context, reader: &Client, id: &str, args: &Args) -> Result<Comparison> {
    let recorded = read(reader, id).await?;
    let mut request = recorded.request;
    for key in IDENTIFYING {
        request.metadata.remove(key);
    }
    if let Some(pool) = &args.pool {
        request.metadata.insert("pool".into(), pool.clone());
    }
    let mut client = reader.clone();
    if let Some(deadline) = args.deadline {
        request.metadata.remove("timeout_ms");
        client = client.with_timeout(deadline);
    }
    if !request.session_id.is_empty() {
        let before = first_unseen_position(reader, &recorded.journal).await? - 1;
        request.session_id = fork(&client, &request.session_id, before).await?;
    }
    let session = request.session_id.clone();
    let answer = client.call_recorded(request).await;
    if !session.is_empty()
        && let Err(error) = client.end_session(&session, true).await
    {
        note!("session {session} was not deleted and will expire: {error}");
    }
    let (then, now): (CallAnswer, _) = (recorded.response.try_into()?, answer?.value);
    let mut details = Json::Null;
    if context.is_json() {
        details = runs::recorded(reader, &recorded.journal, Some(&then)).await?;
        let mut journal = journal(reader, &now.call_id).await?;
        runs::complete(&mut journal, &session, &now);
        details["now"] = runs::run(reader, &journal, Some(&now)).await?;
    }
    let (recorded, replayed) = (outcome(then), outcome(now));
    let mut differences = Vec::new();
    compare("", Some(&recorded), Some(&replayed), &mut differences);
    let is_equal = differences.is_empty();
    let json = json!({
        "call": id,
        "equal": is_equal,
        "same": is_equal && details["then"]["written"] == details["now"]["written"],
        "recorded": recorded,
        "replayed": replayed,
        "differences": differences,
    });
    Ok(Comparison {
        is_equal,
        lines: match is_equal {
            true => vec!["the results are equal".to_owned()],
            false => differences.iter().map(Difference::text).collect(),
        },
        json: merged(details, json),
    })
}

/// Read a call from the log. Its journal may be written a moment after its response.
async fn read(client: &Client, call_id: &str) -> Result<Recorded> {
    let mut attempts = JOURNAL_ATTEMPTS;
    loop {
        attempts -= 1;
        match decode(call_id, journal(client, call_id).await?) {
            Err(error) if error.kind == Kind::Failed && attempts > 0 => sleep(JOURNAL_DELAY).await,
            recorded => return recorded,
        }
    }
}

/// The request and the response in the journal of a call.
fn decode(call_id: &str, journal: Journal) -> Result<Recorded> {
    let (arguments, result) = (&journal.arguments, &journal.result);
    let refused = |reason: &str| failed!("call {call_id} cannot be replayed: {reason}");
    if journal.call.session_id.starts_with(SEALED_PREFIX) {
        return Err(refused(
            "its session is sealed; hint: replay calls of other sessions",
        ));
    }
    if arguments.is_empty() {
        return Err(refused(
            "the log does not have its arguments; hint: check the id, and set the journal of the pool to \"full\" to record arguments",
        ));
    }
    let damaged = |error: prost::DecodeError| refused(&format!("its record is damaged: {error}"));
    let request = ExecuteToolRequest::decode(arguments.as_slice()).map_err(damaged)?;
    if request.stream {
        return Err(refused(
            "it is a stream; hint: replay calls that return one result",
        ));
    }
    if result.is_empty() {
        return Err(refused(
            "the log does not have its result; hint: the call is still running, was lost, or returned too much for the log",
        ));
    }
    let response = ExecuteToolResponse::decode(result.as_slice()).map_err(damaged)?;
    Ok(Recorded {
        journal,
        request,
        response,
    })
}

/// Create a copy of a session as it was at a position of the log. Returns the id of the new session.
async fn fork(client: &Client, session: &str, position: u64) -> Result<String> {
    let moment = Moment::Position(position);
    let mut export = client.export_session_at(session, moment).await?.value;
    let ttl_s = client.options().timeout.as_secs() + FORK_TTL_BEYOND_S;
    export.config.get_or_insert_default().ttl_seconds = i64::try_from(ttl_s).unwrap_or(i64::MAX);
    let id = format!("{FORK_PREFIX}{}", uuid::Uuid::now_v7());
    Ok(client.import_session(&id, export).await?.value.session_id)
}

/// The position of the first event that the fork must not have. An atomic tool has seen the session as it was just before
/// its commit, however long it has waited and however often it has run.
async fn first_unseen_position(client: &Client, journal: &Journal) -> Result<u64> {
    if journal.commit_id.is_empty() {
        return Ok(journal.start_position);
    }
    let mut caused = online(client.read_events(EventQuery {
        from: journal.start_position + 1,
        to: journal.end_position,
        filter: EventFilter {
            call_id: journal.call.call_id.clone(),
            ..EventFilter::default()
        },
        ..EventQuery::default()
    }));
    let first = caused.next().await.transpose()?;
    let first = first.as_ref().map(source::decode).transpose()?;
    // If the call has written beside its transaction, the replay makes this change again.
    let commit = first.filter(|event| event.cause.request_id == journal.commit_id);
    Ok(commit.map_or(journal.start_position, |event| event.position))
}

/// What a tool returned or raised.
fn outcome(answer: CallAnswer) -> Json {
    match answer.outcome {
        Ok(result) if answer.binary.is_empty() => json!({ "result": result }),
        Ok(result) => json!({ "result": result, "binary": bytes_to_json(&answer.binary) }),
        Err(error) => json!({ "error": { "type": error.r#type, "message": error.message } }),
    }
}

/// A difference between two results.
#[derive(Debug, PartialEq, Serialize)]
struct Difference {
    /// JSON pointer.
    path: String,
    /// `None` if nothing was there.
    recorded: Option<Json>,
    replayed: Option<Json>,
}

impl Difference {
    fn text(&self) -> String {
        let both = match (&self.recorded, &self.replayed) {
            (Some(recorded), Some(replayed)) if !(is_short(recorded) && is_short(replayed)) => {
                difference::parts(recorded, replayed)
            }
            (recorded, replayed) => [recorded, replayed].map(|value| {
                let text = value.as_ref().map(Json::to_string);
                text.unwrap_or_else(|| "nothing".to_owned())
            }),
        };
        let [recorded, replayed] = both.map(|text| cut(&text, VALUE_CHARS));
        format!("{}: {recorded} → {replayed}", self.path)
    }
}

/// Add the differences between two values, up to [`DIFFERENCES_MAX`]. `path` is the JSON pointer of the values.
fn compare(
    path: &str,
    recorded: Option<&Json>,
    replayed: Option<&Json>,
    differences: &mut Vec<Difference>,
) {
    if recorded == replayed || differences.len() == DIFFERENCES_MAX {
        return;
    }
    match (recorded, replayed) {
        (Some(Json::Object(before)), Some(Json::Object(now))) => {
            for key in before.keys().chain(now.keys()).collect::<BTreeSet<_>>() {
                let path = format!("{path}/{}", key.replace('~', "~0").replace('/', "~1"));
                compare(&path, before.get(key), now.get(key), differences);
            }
        }
        (Some(Json::Array(before)), Some(Json::Array(now))) => {
            for index in 0..before.len().max(now.len()) {
                let path = format!("{path}/{index}");
                compare(&path, before.get(index), now.get(index), differences);
            }
        }
        _ => differences.push(Difference {
            path: path.to_owned(),
            recorded: recorded.cloned(),
            replayed: replayed.cloned(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn differences(recorded: &Json, replayed: &Json) -> Vec<String> {
        let mut differences = Vec::new();
        compare("", Some(recorded), Some(replayed), &mut differences);
        differences.iter().map(Difference::text).collect()
    }

    #[test]
    fn differences_have_json_pointers() {
        let before = json!({"score": 0.91, "tags": ["a", "b"], "a/b": 1, "gone": null});
        let now = json!({"score": 0.93, "tags": ["a", "c", "d"], "a/b": 2});
        assert!(differences(&before, &before.clone()).is_empty());
        assert_eq!(
            differences(&before, &now),
            [
                "/a~1b: 1 → 2",
                "/gone: null → nothing",
                "/score: 0.91 → 0.93",
                "/tags/1: \"b\" → \"c\"",
                "/tags/2: nothing → \"d\"",
            ]
        );
        assert_eq!(
            differences(&json!([1]), &json!({"a": 1})),
            [": [1] → {\"a\":1}"]
        );
        let many: Json = (0..200).collect();
        let others: Json = (1..201).collect();
        assert_eq!(differences(&many, &others).len(), DIFFERENCES_MAX);
    }
}
