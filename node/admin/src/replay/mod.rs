//! Calls a tool again as the log recorded it, and compares the results.

mod runs;
mod selection;

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt as _;
use prost::Message as _;
use serde::Serialize;
use serde_json::{Value as Json, json};
use snakepit_client::{CallAnswer, Client, Deletion, EventQuery, Moment, bytes_to_json};
use snakepit_evidence::journal::{Journal, journal};
use snakepit_evidence::removal;
use snakepit_evidence::source::decoded;
use snakepit_machine::SEALED_PREFIX;
use snakepit_proto::bridge::{ExecuteToolRequest, ExecuteToolResponse};
use snakepit_report::{Kind, Notes, Result, failed, tell};
use tokio::time::sleep;

use self::selection::FORK_PREFIX;
pub use self::selection::Selection;

/// Lifetime of the forked session after the timeout of the call. The session expires even if this process was killed.
const FORK_TTL_BEYOND_S: u64 = 60;
/// Metadata that identifies the recorded call and must not identify the new one.
const IDENTIFYING: [&str; 3] = ["idempotency_key", "correlation_id", "traceparent"];
/// Marks a fork in its metadata. Nodes cancel the jobs that tools submit in such a session, before they start.
const FORK_MARK: &str = "snakepit.replay";
/// How often the log is read for the record of a call.
const JOURNAL_ATTEMPTS: u32 = 5;
/// Time between these attempts.
const JOURNAL_DELAY: Duration = Duration::from_millis(100);

/// Options for replaying calls.
#[derive(Debug)]
pub struct Replay {
    /// The pool that runs them; `None` for the one that the recorded call named.
    pub pool: Option<String>,
    /// Timeout for each call; `None` for the client's.
    pub deadline: Option<Duration>,
    /// Whether the JSON describes both runs. This takes further reads of the log.
    pub has_details: bool,
    /// Gets the warnings.
    pub notes: Notes,
}

/// The result of a replay.
#[derive(Debug)]
pub struct Comparison {
    /// How the results differ, or why the call has not run.
    pub differences: Result<Vec<Difference>, String>,
    /// The comparison as JSON.
    pub json: Json,
}

impl Comparison {
    /// Whether the call has run, with the recorded result.
    pub fn is_equal(&self) -> bool {
        self.differences.as_ref().is_ok_and(Vec::is_empty)
    }
}

/// A recorded call.
struct Recorded {
    journal: Journal,
    request: ExecuteToolRequest,
    response: ExecuteToolResponse,
}

impl Replay {
    /// Call a tool again, and compare the results.
    pub async fn run(&self, reader: &Client, id: &str) -> Result<Comparison> {
        let recorded = read(reader, id).await?;
        let mut request = recorded.request;
        // A job runs a generator to its end. An ordinary call cannot, unless it becomes a job.
        if recorded.journal.job.is_some()
            && let Some(tool) = reader.find_tool(&request.tool_name).await?
            && tool.only_streams()
            && tool.durable.is_none()
        {
            return Err(failed!(
                "call {id} cannot be replayed: its tool returns a stream; hint: replay calls that return one result"
            ));
        }
        self.warn_of_steps(reader, id).await?;
        for key in IDENTIFYING {
            request.metadata.remove(key);
        }
        if let Some(pool) = &self.pool {
            request.metadata.insert("pool".into(), pool.clone());
        }
        let mut client = reader.clone();
        if let Some(deadline) = self.deadline {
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
            && let Err(error) = client.end_session(&session, Deletion::FORCED).await
        {
            tell!(
                self.notes,
                "session {session} was not deleted and will expire: {error}"
            );
        }
        let (then, now): (CallAnswer, _) = (recorded.response.try_into()?, answer?.value);
        let mut details = Json::Null;
        if self.has_details {
            details = runs::recorded(reader, &recorded.journal, Some(&then)).await?;
            let mut journal = journal(reader, &now.call_id).await?;
            runs::complete(&mut journal, &session, &now);
            details["now"] = runs::run(reader, &journal, Some(&now)).await?;
        }
        let (recorded, replayed) = (outcome(then), outcome(now));
        let differences = Difference::between(&recorded, &replayed);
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
            differences: Ok(differences),
            json: merged(details, json),
        })
    }

    /// Warn if a call is an attempt of a job with stored steps. A replay is a new job, so it can't use them.
    pub async fn warn_of_steps(&self, client: &Client, id: &str) -> Result<()> {
        let journal = journal(client, id).await?;
        let Some(job) = &journal.job else {
            return Ok(());
        };
        let (name, session) = job.id.split_once('@').unwrap_or_default();
        let first = if job.is_retry { 0 } else { job.submit_position };
        let mut query = EventQuery::range(first, journal.end_position).in_session(session);
        query.filter.events = vec!["JobStepStored".into()];
        let mut events = decoded(client, query);
        while let Some(event) = events.next().await {
            if event?.payload.job() == Some(name) {
                tell!(
                    self.notes,
                    "warning: job {name} has steps; replaying call {id} runs them again, with their side effects and under a new idempotency key"
                );
                break;
            }
        }
        Ok(())
    }

    /// As [`Self::run`], but a call that cannot run is a result, so that the next calls still run.
    pub async fn run_among_others(&self, client: &Client, id: &str) -> Result<Comparison> {
        let error = match self.run(client, id).await {
            Err(error) if error.kind == Kind::Failed => error,
            other => return other,
        };
        // The results so far are needed, also if the log cannot be read any more.
        let json = plan(client, id).await.unwrap_or_default();
        let more = json!({
            "call": id,
            "equal": false,
            "same": false,
            "error": error.message,
            "not_run": error.message,
            "hint": error.hint,
        });
        Ok(Comparison {
            differences: Err(error.message),
            json: merged(json, more),
        })
    }
}

/// Add the fields of `more` to `object`.
fn merged(mut object: Json, more: Json) -> Json {
    for (name, value) in more.as_object().into_iter().flatten() {
        object[name] = value.clone();
    }
    object
}

/// Describe a recorded call without running it, including why it cannot be replayed, if it cannot.
pub async fn plan(client: &Client, id: &str) -> Result<Json> {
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

/// Read a call from the log. Its journal may be written a moment after its response.
async fn read(client: &Client, call_id: &str) -> Result<Recorded> {
    let mut attempts = JOURNAL_ATTEMPTS;
    loop {
        attempts -= 1;
        let journal = journal(client, call_id).await?;
        let is_unknown = journal.call.call_id.is_empty();
        match decode(call_id, journal) {
            Err(error) if error.kind == Kind::Failed && attempts > 0 => sleep(JOURNAL_DELAY).await,
            Err(error) if is_unknown => {
                return Err(match removal::remark(&removal::of_cluster(client).await) {
                    Some(remark) => {
                        error.append_hint(&format!("it may also be too old, because {remark}"))
                    }
                    None => error,
                });
            }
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
            "the log does not have its result; hint: the call is still running, was lost, or returned a result too large to log",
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
    export.metadata.insert(FORK_MARK.into(), String::new());
    let id = format!("{FORK_PREFIX}{}", uuid::Uuid::now_v7());
    Ok(client.import_session(&id, export).await?.value.session_id)
}

/// The position of the first event that the fork must not include. An atomic tool saw the session as it was just before
/// its commit, no matter how long it waited or how often it ran.
async fn first_unseen_position(client: &Client, journal: &Journal) -> Result<u64> {
    if journal.commit_id.is_empty() {
        return Ok(journal.start_position);
    }
    let query = EventQuery::range(journal.start_position + 1, journal.end_position);
    let mut caused = decoded(client, query.in_call(&journal.call.call_id));
    let first = caused.next().await.transpose()?;
    // If the call has written beside its transaction, the replay makes this change again.
    let commit = first.filter(|event| event.cause.request_id == journal.commit_id);
    // Every attempt of a job ends in a commit, also that of a plain tool, which has read the session earlier.
    let commit =
        commit.filter(|event| journal.job.is_none() || event.position < journal.end_position);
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

/// Maximum number of differences to report.
pub const DIFFERENCES_MAX: usize = 100;

/// A difference between two results.
#[derive(Debug, PartialEq, Serialize)]
pub struct Difference {
    /// JSON pointer.
    pub path: String,
    /// The recorded value; `None` if there was none at this path.
    pub recorded: Option<Json>,
    /// The replayed value; `None` if there is none at this path.
    pub replayed: Option<Json>,
}

impl Difference {
    /// The first differences between two results.
    pub fn between(recorded: &Json, replayed: &Json) -> Vec<Self> {
        let mut differences = Vec::new();
        compare("", Some(recorded), Some(replayed), &mut differences);
        differences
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
