//! Prints jobs, their attempts and their steps.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};
use snakepit_client::{Job, JobAttempt, JobState};
use snakepit_machine::wording::{split_hint, without_hint};
use snakepit_proto::session::{JobStep, Question, RetryPlan, RetryRisk, Submit};
use snakepit_report::format::cut;

use super::retry_args::RetryArgs;
use crate::output::{Cell, Column, Tone, line, object, objects, titled};
use crate::{Context, Result};

/// Maximum length of a reason in a list that is not wide.
const REASON_CHARS: usize = 70;
/// The Python client's own metadata, which describes the types of the arguments, begins with this.
const TYPES_PREFIX: &str = "dtypes:*";

const COLUMNS: &[Column<Job>] = &[
    ("job", "id", |j| Cell::text(j.id().to_string())),
    ("", "name", |j| Cell::text(&j.name)),
    ("", "session", |j| Cell::text(&j.session_id)),
    ("tool", "tool", |j| Cell::text(&j.tool)),
    ("state", "state", |j| match j.state() {
        Some(JobState::Succeeded) => Cell::toned(&j.state, Tone::Good),
        Some(JobState::Failed) => Cell::toned(&j.state, Tone::Bad),
        _ if j.blocked => Cell::toned("blocked", Tone::Bad).with_json(&*j.state),
        _ if j.is_open() && !j.cron.is_empty() => {
            Cell::text(format!("{} (cron)", j.state)).with_json(&*j.state)
        }
        _ => Cell::text(&j.state),
    }),
    ("attempt", "attempt", |j| Cell::number(j.attempt)),
    ("duration", "duration_ms", |j| {
        let elapsed = j.elapsed_ms().map_or_else(Cell::none, Cell::duration);
        elapsed.with_json(j.duration_ms())
    }),
    ("time", "", |j| match j.state() {
        Some(JobState::Waiting) if j.has_due_time() => Cell::time(j.due_ms.max(j.submitted_ms)),
        _ => Cell::time(time_ms(j)),
    }),
    ("who", "principal", |j| {
        Cell::who(&j.principal, j.principal_verified)
    }),
    ("", "principal_verified", |j| {
        Cell::json(j.principal_verified)
    }),
    ("submitted", "submitted_ms", |j| {
        Cell::time_ms(j.submitted_ms)
    }),
    ("due", "due_ms", |j| match j.has_due_time() {
        true => Cell::time_ms(j.due_ms),
        false => Cell::none().with_json(j.due_ms),
    }),
    ("started", "started_ms", |j| Cell::time_ms(j.started_ms)),
    ("ended", "ended_ms", |j| Cell::time_ms(j.ended_ms)),
    ("node", "node", |j| Cell::node(j.node)),
    ("pool", "pool", |j| Cell::text(&j.pool)),
    ("cron", "cron", |j| Cell::text(&j.cron)),
    ("", "position", |j| Cell::json(j.position)),
    ("", "call", |j| Cell::text(&j.call_id)),
    ("", "outcome", |j| Cell::text(&j.outcome)),
    ("", "stopped", |j| Cell::json(j.stopped)),
    ("", "blocked", |j| Cell::json(j.blocked)),
    ("reason", "reason", |j| {
        let reason = without_hint(&j.reason);
        // Random names are so long that a table with 100 characters would have no room for it.
        Cell::text(reason).with_short(cut(reason, REASON_CHARS))
    }),
    ("", "hint", hint),
];

/// Titles of the columns that `ls` shows without `--wide`.
const LISTED: [&str; 7] = [
    "job", "tool", "state", "attempt", "duration", "time", "reason",
];

/// What a submit has set. The tool decides about the others.
const OPTIONS: &[Column<Submit>] = &[
    ("when ended", "when_ended", |s| {
        Cell::list(&s.when_ended, ", ")
    }),
    ("idempotent", "idempotent", |s| {
        s.idempotent
            .map_or_else(Cell::none, |is| Cell::value(&is.into()))
    }),
    ("retries", "retries", |s| {
        s.retries.map_or_else(Cell::none, Cell::number)
    }),
    ("retry delay", "retry_delay_ms", |s| {
        s.retry_delay_ms.map_or_else(Cell::none, Cell::duration)
    }),
    ("deadline", "timeout_ms", |s| {
        s.timeout_ms.map_or_else(Cell::none, Cell::duration)
    }),
    ("metadata", "metadata", |s| Cell::pairs(&s.metadata)),
];

const ATTEMPTS: &[Column<JobAttempt>] = &[
    ("attempt", "number", |a| Cell::number(a.number)),
    ("node", "node", |a| Cell::node(a.node)),
    ("pool", "pool", |a| Cell::text(&a.pool)),
    ("worker", "worker", |a| Cell::text(&a.worker)),
    ("code", "code", |a| Cell::text(&a.code)),
    ("", "tool_version", |a| Cell::text(&a.tool_version)),
    ("started", "started_ms", |a| Cell::time_ms(a.started_ms)),
    ("", "ended_ms", |a| Cell::time_ms(a.ended_ms)),
    ("duration", "duration_ms", |a| {
        let duration_ms = a.ended_ms.checked_sub(a.started_ms);
        duration_ms.map_or_else(Cell::none, Cell::duration)
    }),
    ("outcome", "outcome", |a| match a.ended_ms {
        0 => Cell::outcome("running"),
        _ => Cell::attempt_outcome(&a.outcome, &a.ended_as),
    }),
    ("", "ended_as", |a| Cell::text(&a.ended_as)),
    ("call", "call", |a| Cell::text(&a.call_id)),
    ("", "error_type", |a| Cell::text(&a.error_type)),
    ("", "error_message", |a| Cell::text(&a.error_message)),
    ("", "reason", |a| Cell::text(without_hint(&a.reason))),
    ("reason", "", |a| match a.error_message.as_str() {
        "" => Cell::toned(without_hint(&a.reason), Tone::Long),
        message => Cell::toned(format!("{}: {message}", a.error_type), Tone::Long),
    }),
];

/// Titles of the columns of attempts without `--wide`.
const ATTEMPTS_LISTED: [&str; 7] = [
    "attempt", "node", "code", "started", "duration", "outcome", "reason",
];

const STEPS: &[Column<JobStep>] = &[
    ("stored", "stored_ms", |s| Cell::time_ms(s.stored_ms)),
    ("attempt", "attempt", |s| Cell::number(s.attempt)),
    ("step", "name", |s| Cell::text(&s.name)),
    ("bytes", "result_bytes", |s| Cell::number(s.result_bytes)),
    ("result", "result", |s| Cell::toned(&s.result, Tone::Long)),
];

/// The steps of a workflow.
const OPERATIONS: &[Column<JobStep>] = &[
    ("#", "number", |s| Cell::nonzero(s.number.into())),
    ("", "dropped", |s| Cell::json(s.dropped)),
    ("started", "started_ms", |s| Cell::time_ms(s.started_ms)),
    ("", "stored_ms", |s| Cell::time_ms(s.stored_ms)),
    ("duration", "duration_ms", |s| {
        let duration_ms = s.stored_ms.checked_sub(s.started_ms);
        duration_ms.map_or_else(Cell::none, Cell::duration)
    }),
    ("kind", "kind", |s| Cell::text(&s.kind)),
    ("name", "name", |s| Cell::text(&s.name)),
    ("arguments", "arguments", |s| {
        Cell::toned(&s.arguments, Tone::Long)
    }),
    ("outcome", "outcome", |s| {
        match (s.dropped, s.outcome.as_str()) {
            (false, outcome) => Cell::outcome(outcome),
            (true, "") => Cell::toned("dropped", Tone::Dim).with_json(""),
            (true, outcome) => {
                Cell::toned(format!("{outcome}, dropped"), Tone::Dim).with_json(outcome)
            }
        }
    }),
    ("retries", "retries", |s| Cell::number(s.retries)),
    ("by", "by", |s| Cell::text(&s.by)),
    ("code", "code", |s| Cell::text(&s.code)),
    ("", "children", |s| Cell::list(&s.children, ", ")),
    ("", "result", |s| Cell::text(&s.result)),
    ("result", "", |s| match s.result.as_str() {
        "" => Cell::list(&s.children, ", "),
        result => Cell::toned(result, Tone::Long),
    }),
];

/// Titles of the columns of operations without `--wide`.
const OPERATIONS_LISTED: [&str; 8] = [
    "#",
    "duration",
    "kind",
    "name",
    "arguments",
    "outcome",
    "by",
    "result",
];

/// What a retry would repeat in one job.
const REPEATS: &[Column<JobStep>] = &[
    ("#", "number", |s| Cell::number(s.number)),
    ("kind", "kind", |s| Cell::text(&s.kind)),
    ("would repeat", "name", |s| Cell::text(&s.name)),
    ("arguments", "", |s| Cell::toned(&s.arguments, Tone::Long)),
    ("last outcome", "outcome", |s| Cell::outcome(&s.outcome)),
];

/// How often a bulk retry would repeat an effect with this kind, name and outcome.
const REPEAT_COUNTS: &[Column<([String; 3], u64)>] = &[
    ("kind", "", |([kind, ..], _)| Cell::text(kind)),
    ("would repeat", "", |([_, name, _], _)| Cell::text(name)),
    ("last outcome", "", |([.., outcome], _)| {
        Cell::outcome(outcome)
    }),
    ("times", "", |(_, count)| Cell::number(*count)),
];

/// An open question, with its job's id and its value.
type Asked = (String, Question, Json);

const QUESTIONS: &[Column<Asked>] = &[
    ("job", "job", |(job, ..)| Cell::text(job)),
    ("question", "id", |(_, q, _)| Cell::value(&q.id.into())),
    ("by", "by", |(_, q, _)| Cell::list(&q.by, ", ")),
    ("deadline", "deadline_ms", |(_, q, _)| {
        Cell::time_ms(q.deadline_ms)
    }),
    // Never truncated: the missing part could be the amount that somebody approves.
    ("value", "value", |(.., value)| {
        Cell::text(value.to_string()).with_json(value.clone())
    }),
];

fn questions(job: &Job) -> Result<Vec<Asked>> {
    let with_job = |(question, value)| (job.id().to_string(), question, value);
    Ok(job.questions()?.into_iter().map(with_job).collect())
}

pub(super) fn inbox(context: &Context, jobs: &[Job]) -> Result {
    let questions: Vec<_> = jobs.iter().map(questions).collect::<Result<_>>()?;
    context.table(QUESTIONS, &questions.concat())
}

fn hint(job: &Job) -> Cell {
    Cell::text(split_hint(&job.reason).1.unwrap_or_default())
}

/// The time of its end, or of its submit if it is open.
pub(super) fn time_ms(job: &Job) -> u64 {
    if job.is_open() {
        job.submitted_ms
    } else {
        job.ended_ms
    }
}

pub(super) fn list(context: &Context, jobs: &[Job]) -> Result {
    context.table_of(&LISTED, COLUMNS, jobs)
}

/// The dry run of one retry.
pub(super) fn plan(context: &Context, job: &Job, plan: &RetryPlan, args: &RetryArgs) -> Result {
    if context.is_json() {
        return context.json(&plan_json(job, plan, args));
    }
    if plan.repeats.is_empty() {
        return line("no recorded step, question or write would repeat");
    }
    context.table(REPEATS, &plan.repeats)
}

/// The dry run of a bulk retry.
pub(super) fn plans(context: &Context, plans: &[(Job, RetryPlan)], args: &RetryArgs) -> Result {
    if context.is_json() {
        return context.json(&Json::from_iter(
            plans.iter().map(|(job, plan)| plan_json(job, plan, args)),
        ));
    }
    let plans = Vec::from_iter(plans.iter().filter(|(_, plan)| !args.skips(&plan.risks)));
    context.table_of(&LISTED, COLUMNS, plans.iter().map(|(job, _)| job))?;
    let mut counts = BTreeMap::new();
    for effect in plans.iter().flat_map(|(_, plan)| &plan.repeats) {
        let key = [&effect.kind, &effect.name, &effect.outcome].map(String::clone);
        *counts.entry(key).or_insert(0_u64) += 1;
    }
    if counts.is_empty() {
        return Ok(());
    }
    line("")?;
    context.table(REPEAT_COUNTS, &Vec::from_iter(counts))
}

fn plan_json(job: &Job, plan: &RetryPlan, args: &RetryArgs) -> Json {
    let mut json = object(COLUMNS, job);
    json["from_entry"] = (plan.from_entry > 0).then_some(plan.from_entry).into();
    json["repeats"] = objects(REPEATS, &plan.repeats).into();
    json["risks"] = plan.risks_checked.then(|| risks_json(&plan.risks)).into();
    json["skipped"] = args.skips(&plan.risks).into();
    if !plan.children.is_empty() {
        json["children"] = json!(plan.children);
    }
    json
}

pub(super) fn risks_json(risks: &[RetryRisk]) -> Json {
    Json::from_iter(risks.iter().map(|risk| {
        let job = Some(&risk.job).filter(|id| !id.is_empty());
        json!({ "kind": risk.kind, "job": job, "message": risk.message })
    }))
}

/// `retried` is the position of the end of the job that this one repeats.
pub(super) fn show(context: &Context, job: &Job, retried: Option<u64>) -> Result {
    let if_declared = Some(job.arguments_if_declared()?)
        .filter(|all| !all.is_empty())
        .map(Json::from);
    let output = job.result.as_ref().map(|it| (&*it.stdout, &*it.stderr));
    let (stdout, stderr) = output.unwrap_or_default();
    let mut submit = job.submit.clone().unwrap_or_default();
    submit
        .metadata
        .retain(|key, _| !key.starts_with(TYPES_PREFIX));
    let (arguments, progress) = (job.arguments()?.map(Json::from), job.progress()?);
    let (result, error) = match job.answer()? {
        Some(answer) => (answer.outcome.clone().ok(), answer.outcome.err()),
        None => (None, None),
    };
    if context.is_json() {
        let mut json = object(COLUMNS, job);
        json["options"] = object(OPTIONS, &submit);
        json["arguments"] = arguments.into();
        json["arguments_if_declared"] = if_declared.into();
        json["stdout"] = stdout.into();
        json["stderr"] = stderr.into();
        json["retried_position"] = retried.into();
        json["progress"] = progress.into();
        json["result"] = result.into();
        json["error"] = error
            .map(|error| json!({ "type": error.r#type, "message": error.message, "traceback": error.traceback }))
            .into();
        json["hidden"] = without_hint(&job.refusal).into();
        json["attempts"] = objects(ATTEMPTS, &job.history).into();
        let columns = if job.has_journal() { OPERATIONS } else { STEPS };
        json["steps"] = objects(columns, &job.steps).into();
        json["questions"] = objects(QUESTIONS, &questions(job)?).into();
        return context.json(&json);
    }
    let value = |value: Option<Json>| value.as_ref().map_or_else(Cell::none, Cell::value);
    let traceback = error.as_ref().map_or("", |error| &error.traceback);
    let traceback = Cell::toned(traceback.trim_end(), Tone::Long);
    let error = error.map(|error| format!("{}: {}", error.r#type, error.message));
    let retried = retried.map(|position| {
        let (session, tool) = (&job.session_id, &job.tool);
        format!("earlier attempts: snakepit log replay -s {session} --tool {tool} --to {position}")
    });
    let hidden = if job.has_values() {
        "not shown"
    } else {
        "values hidden"
    };
    let more = [
        ("hint", hint(job)),
        ("arguments", value(arguments)),
        ("given options", value(if_declared)),
        ("progress", value(progress)),
        ("result", value(result)),
        ("error", Cell::text(error.unwrap_or_default())),
        ("traceback", traceback),
        ("stdout", Cell::toned(stdout.trim_end(), Tone::Long)),
        ("stderr", Cell::toned(stderr.trim_end(), Tone::Long)),
        ("retry", Cell::text(retried.unwrap_or_default())),
        (hidden, Cell::text(without_hint(&job.refusal))),
    ];
    let fields = titled(COLUMNS, job)
        .filter(|(title, _)| *title != "time")
        .chain(more)
        .chain(titled(OPTIONS, &submit));
    context.fields(fields.filter(|(_, cell)| cell.tone != Tone::Dim))?;
    for question in questions(job)? {
        line("")?;
        context.fields(titled(&QUESTIONS[1..], &question))?;
    }
    if job.history.is_empty() {
        return Ok(());
    }
    line("")?;
    context.table_of(&ATTEMPTS_LISTED, ATTEMPTS, job.history.iter().rev())?;
    if job.steps.is_empty() {
        return Ok(());
    }
    line("")?;
    if job.has_journal() {
        return journal(context, &job.steps);
    }
    context.table(STEPS, &job.steps)
}

/// The table truncates values, so the answered questions follow it.
fn journal(context: &Context, steps: &[JobStep]) -> Result {
    context.table_of(&OPERATIONS_LISTED, OPERATIONS, steps)?;
    for step in steps {
        if step.kind == "ask" && step.outcome == "ok" && !step.dropped {
            line("")?;
            context.fields([
                ("asked", Cell::text(&step.arguments)),
                ("answer", Cell::text(&step.result)),
                ("by", Cell::text(&step.by)),
            ])?;
        }
    }
    Ok(())
}
