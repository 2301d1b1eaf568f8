//! A job: its state, its arguments and its result, its attempts and its steps.

use snakepit_client::{Job, JobAttempt, JobId, JobState};
use snakepit_machine::Payload;
use snakepit_machine::wording::{split_hint, without_hint};
use snakepit_proto::session::{JobStep, Submit};
use snakepit_report::format::human_ms;

use super::{ROWS, bars, call, journal, step_values, values};
use crate::events::{call_link, who};
use crate::html::{Block, Page, Result, Table, Text, plural};
use crate::links::{self, link, session_link};
use crate::live::{self, Subject};
use crate::request::Request;

/// Maximum number of events that are read to list the attempts before a retry. An attempt has about three.
const EARLIER_EVENTS_MAX: usize = 60;

pub(crate) async fn page(request: Request) -> Result {
    let id = id(&request)?;
    let live = live::start(&request, Subject::Jobs(&id.session)).await?;
    let job = request.client.job_details(&id).await?;
    // Only auditors can follow the links.
    let retried = request.client.retried_position(&job).await.ok().flatten();
    let retried = match retried {
        Some(position) => earlier_attempts(&request, &job, position).await,
        None => Vec::new(),
    };
    let headline = Block::Steps([vec![state(&job)], actions(&job)].concat());
    let summary = reason(&job)
        .into_iter()
        .chain([Block::Facts(details(&job))]);
    let bars = bars::of_job(&job);
    let values = arguments_and_result(&job)?;
    let attempts = attempts(&job).into_iter().chain(retried);
    let questions = journal::questions(std::slice::from_ref(&job))?;
    let questions = (!job.0.questions.is_empty()).then(|| questions.into());
    let timeline = (!job.steps.is_empty()).then(|| match job.has_journal() {
        true => journal::timeline(&job),
        false => stored_steps(&job),
    });
    // An empty part stays on the page, so that a live update can fill it.
    let heading = |text: &'static str, is_shown: bool| if is_shown { text } else { "" };
    Ok(Page::new(&job.name)
        .above(above(&job))
        .live(live)
        .part("state", "", [headline])
        .part("facts", "", summary)
        .part(
            "questions",
            heading("Open questions", !job.0.questions.is_empty()),
            questions,
        )
        .part("bars", heading("Timeline", bars.is_some()), bars)
        .part("journal", "", timeline)
        .part("values", "Arguments and result", values)
        .part("attempts", "Attempts", attempts))
}

/// The stored steps, the oldest one first.
fn stored_steps(job: &Job) -> Block {
    let row = |step: &JobStep| {
        vec![
            Text::time(step.stored_ms),
            Text::count(step.attempt.into()),
            Text::plain(&step.name),
            match step.result.as_str() {
                "" => Text::dim(plural(step.result_bytes, "byte")),
                _ => step_values::result(step).unwrap_or_else(Text::none),
            },
        ]
    };
    let columns = ["Stored", "Attempt", "Step", "Result"];
    Table::new("Timeline", &columns, job.steps.iter().map(row)).into()
}

/// The job that the address or the form names.
pub(crate) fn id(request: &Request) -> Result<JobId> {
    let (name, session) = (request.required("name")?, request.required("session")?);
    Ok(JobId::new(name, session))
}

pub(crate) fn above(job: &Job) -> Text {
    let session = session_link(&job.session_id);
    Text::link("Jobs", "/jobs".into()) + " / " + session + " / Job"
}

pub(super) fn state(job: &Job) -> Text {
    match job.state() {
        Some(JobState::Succeeded) => Text::good(&job.state),
        Some(JobState::Failed) => Text::bad(&job.state),
        Some(JobState::Cancelled) => Text::dim(&job.state),
        _ if job.blocked => Text::bad("blocked"),
        _ => Text::plain(&job.state),
    }
}

/// A link to the change that the state of a job allows.
pub(super) fn action(job: &Job) -> Option<Text> {
    let fields = [("session", &*job.session_id), ("name", &job.name)];
    let link = |label, path| link(label, path, &fields).unbroken();
    match job.is_open() {
        true => Some(link("Cancel", "/cancel")),
        false => job.can_retry().then(|| link("Retry", "/retry")),
    }
}

/// All changes that a job with its details allows.
fn actions(job: &Job) -> Vec<Text> {
    let fields = [("session", &*job.session_id), ("name", &job.name)];
    let has_backoff = job
        .steps
        .iter()
        .any(|step| journal::next_try_ms(job, step).is_some());
    // For any other job, a stop is a cancellation or has no effect.
    let can_clean_up =
        job.is(JobState::Running) || (job.is_open() && job.has_journal() && !job.blocked);
    let actions = [
        (job.can_retry() || has_backoff).then(|| link("Retry", "/retry", &fields)),
        (can_clean_up && !job.stopped).then(|| link("Stop", "/stop", &fields)),
        job.is_open().then(|| link("Cancel", "/cancel", &fields)),
    ];
    actions
        .into_iter()
        .flatten()
        .map(|link| link.class("action"))
        .collect()
}

fn reason(job: &Job) -> Option<Block> {
    let text = match split_hint(&job.reason) {
        ("", _) => return None,
        (reason, None) => format!("Reason: {reason}."),
        (reason, Some(hint)) => format!("Reason: {reason}. Hint: {hint}."),
    };
    Some(Block::note(text))
}

pub(crate) fn facts(job: &Job) -> Block {
    Block::Facts([vec![("State", state(job))], details(job)].concat())
}

fn details(job: &Job) -> Vec<(&'static str, Text)> {
    let position = job.position;
    let submitted = Text::link(format!("event {position}"), links::event(position));
    let mut facts = vec![
        ("Tool", link(&job.tool, "/jobs", &[("tool", &job.tool)])),
        ("Runs as", who(&job.principal, job.principal_verified)),
        ("Submitted", Text::time(job.submitted_ms) + ", " + submitted),
    ];
    if job.is_open() && job.has_due_time() && job.due_ms > job.submitted_ms {
        facts.push(("Due", Text::time(job.due_ms)));
    }
    if !job.is_open() {
        facts.push(("Ended", Text::time(job.ended_ms)));
    }
    if job.attempt > 0 {
        facts.push(("Attempts", Text::count(job.attempt.into())));
    }
    if let Some(duration_ms) = job.elapsed_ms() {
        facts.push(("Duration", Text::duration(Some(duration_ms))));
    }
    facts.extend(job.submit.iter().flat_map(|submit| options(job, submit)));
    facts.push(("Id", Text::plain(job.id().to_string()).code()));
    facts
}

/// The options that the submit has set.
fn options(job: &Job, submit: &Submit) -> Vec<(&'static str, Text)> {
    let given = |text: &str| (!text.is_empty()).then(|| Text::plain(text));
    let time = |ms| Text::plain(human_ms(ms));
    let awaited = submit.when_ended.iter().take(ROWS as usize);
    let awaited = awaited.map(|name| Text::link(name, links::job(&job.session_id, name)));
    let more = submit.when_ended.len().saturating_sub(ROWS as usize) as u64;
    let more = (more > 0).then(|| Text::dim(plural(more, "more job")));
    let awaited = (!submit.when_ended.is_empty()).then(|| Text::join(awaited.chain(more)));
    let yes_or_no = |is| Text::plain(if is { "yes" } else { "no" });
    let options = [
        ("Cron", given(&submit.cron).map(Text::code)),
        ("Starts after", awaited),
        ("Pool", given(&submit.pool)),
        ("Idempotent", submit.idempotent.map(yes_or_no)),
        ("Retries", submit.retries.map(u64::from).map(Text::count)),
        ("Initial retry delay", submit.retry_delay_ms.map(time)),
        ("Timeout", submit.timeout_ms.map(time)),
    ];
    let options = options.into_iter();
    options
        .filter_map(|(name, text)| Some((name, text?)))
        .collect()
}

fn arguments_and_result(job: &Job) -> Result<Vec<Block>> {
    let refusal = || Block::dim(format!("Not shown: {}.", without_hint(&job.refusal)));
    if !job.has_values() {
        return Ok(vec![refusal()]);
    }
    let arguments = job.arguments()?.unwrap_or_default();
    let mut blocks = vec![match arguments.is_empty() {
        true => Block::dim("No arguments."),
        false => values::block(&arguments.into()),
    }];
    let options = job.arguments_if_declared()?;
    if !options.is_empty() {
        let text = Text::plain("Also passed to the tool, if it has matching parameters:");
        blocks.extend([Block::Text(text), values::block(&options.into())]);
    }
    if let Some(progress) = job.progress()? {
        blocks.extend([Block::plain("Progress:"), values::block(&progress)]);
    }
    if let Some(answer) = job.answer()? {
        blocks.extend(call::outcome(&answer.outcome));
    }
    if let Some(response) = &job.result {
        for (stream, text) in [("output", &response.stdout), ("error", &response.stderr)] {
            if !text.is_empty() {
                let title = Text::plain(format!("Last lines of standard {stream}:"));
                blocks.extend([Block::Text(title), values::lines(text.trim_end())]);
            }
        }
    }
    blocks.extend((!job.refusal.is_empty()).then(refusal));
    Ok(blocks)
}

/// The attempts of the jobs that a retry has repeated. `position` is that of the last one's end.
async fn earlier_attempts(request: &Request, job: &Job, position: u64) -> Vec<Block> {
    let starts = request.client.earlier_starts(position, EARLIER_EVENTS_MAX);
    let starts = starts.await.unwrap_or_default();
    let rows = starts.iter().filter_map(|event| match &event.payload {
        Payload::JobStarted(start) => Some(vec![
            Text::time(event.time_ms),
            call_link(&job.tool, &start.call_id, &job.session_id),
        ]),
        _ => None,
    });
    let end = Text::link(format!("event {position}"), links::event(position));
    let table = Table::new(
        "Before the retry",
        &["Started earlier", "Earlier call"],
        rows,
    );
    vec![
        Block::Text(Text::plain("This is a retry of the job that ended with ") + end + "."),
        table.or("No earlier attempts found."),
    ]
}

/// The attempts, the newest one first.
fn attempts(job: &Job) -> Vec<Block> {
    let row = |attempt: &JobAttempt| {
        let duration_ms = match attempt.ended_ms {
            0 => job.duration_ms(),
            ended_ms => ended_ms.checked_sub(attempt.started_ms),
        };
        let reason = match (attempt.error_message.as_str(), attempt.reason.as_str()) {
            ("", reason) => Text::or_none(without_hint(reason)),
            (message, _) => Text::plain(message),
        };
        let outcome = match attempt.outcome.as_str() {
            "" => "running",
            outcome => outcome,
        };
        vec![
            Text::count(attempt.number.into()),
            call::attempt_outcome(outcome, &attempt.error_type, &attempt.ended_as),
            reason,
            Text::time(attempt.started_ms),
            Text::duration(duration_ms),
            Text::count(attempt.node),
            call_link(&job.tool, &attempt.call_id, &job.session_id),
        ]
    };
    let columns = [
        "Attempt", "Outcome", "Reason", "Started", "Duration", "Node", "Call",
    ];
    let rows = job.history.iter().rev().take(ROWS as usize).map(row);
    let table = Table::new("Attempts", &columns, rows).or("The job has not started yet.");
    let earlier = (job.history.len() > ROWS as usize).then(|| {
        let fields = [
            ("event", "JobStarted"),
            ("tool", &job.tool),
            ("session", &job.session_id),
        ];
        Block::Steps(vec![link("Earlier attempts →", "/log", &fields)])
    });
    [table].into_iter().chain(earlier).collect()
}
