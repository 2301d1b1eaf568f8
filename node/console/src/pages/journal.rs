//! The parts of pages that show a workflow: its timeline and its open questions.

use snakepit_client::{Job, JobState};
use snakepit_proto::session::{JobStep, Question};
use snakepit_report::format::{cut, cut_middle};

use super::{call, step_values};
use crate::html::{Block, Result, Table, Text};
use crate::links::{self, link, session_link};

/// How much of a question a table shows, in characters. The form for the answer shows all of it.
const QUESTION_CHARS: usize = 200;
/// Maximum length of a child's name.
const NAME_CHARS: usize = 16;

/// The operations of a journal, in the order in which they began.
pub(super) fn timeline(job: &Job) -> Block {
    let child = |name: &String| {
        Text::link(
            cut_middle(name, NAME_CHARS),
            links::job(&job.session_id, name),
        )
    };
    let row = |step: &JobStep| {
        let result = step_values::result(step)
            .into_iter()
            .chain(step.children.iter().map(child));
        vec![
            number(step),
            name_in_timeline(job, step),
            Text::time(step.started_ms),
            step_values::arguments(step).unwrap_or_else(Text::none),
            outcome(job, step),
            Text::join(result),
            Text::or_none(&step.code),
            retry_link(job, step).unwrap_or_else(Text::none),
        ]
    };
    let columns = [
        "Entry",
        "Operation",
        "Started",
        "Arguments",
        "Outcome",
        "Result",
        "Release",
        "Action",
    ];
    Table::new("Timeline", &columns, job.steps.iter().map(row)).into()
}

/// The number that reasons and `--from` refer to.
pub(crate) fn number(step: &JobStep) -> Text {
    Text::dim(step.number.to_string())
}

pub(crate) fn name(step: &JobStep) -> Text {
    match step.name.as_str() {
        name if name.is_empty() || name == step.kind => Text::plain(&step.kind),
        name => Text::dim(&step.kind) + " " + Text::plain(name),
    }
}

/// A cut can begin at the end of an operation, which has no row of its own to refer to.
fn name_in_timeline(job: &Job, step: &JobStep) -> Text {
    let start = step
        .name
        .strip_prefix("from ")
        .filter(|_| step.kind == "cut");
    match start.and_then(|start| start.parse::<u32>().ok()) {
        Some(start) if job.steps.iter().all(|it| it.number != start) => {
            Text::dim(&step.kind) + " to resume an earlier operation"
        }
        _ => name(step),
    }
}

fn retry_link(job: &Job, step: &JobStep) -> Option<Text> {
    let is_operation = !["cut", "restart"].contains(&&*step.kind);
    let is_between_runs = !job.cron.is_empty() && job.attempt == 0;
    if !is_operation || step.dropped || is_between_runs || job.is(JobState::Running) {
        return None;
    }
    let from = step.number.to_string();
    let fields = [
        ("session", &*job.session_id),
        ("name", &job.name),
        ("from", &from),
    ];
    Some(link("Rerun from here", "/rerun", &fields).unbroken())
}

/// When a step tries again, if it has failed and waits for that.
pub(crate) fn next_try_ms(job: &Job, step: &JobStep) -> Option<u64> {
    let is_pending =
        job.is(JobState::Waiting) && !job.blocked && step.stored_ms == 0 && !step.dropped;
    let backoff = step.backoffs.last().filter(|_| is_pending)?;
    (backoff.until_ms > backoff.from_ms).then_some(backoff.until_ms)
}

fn outcome(job: &Job, step: &JobStep) -> Text {
    if let Some(due_ms) = next_try_ms(job, step) {
        return Text::plain(format!("try {} is due ", step.retries + 1)) + Text::time(due_ms);
    }
    let mut text = match (&*step.kind, &*step.outcome) {
        ("cut", _) if !step.by.is_empty() => Text::plain(format!("ordered by {}", step.by)),
        ("ask", "ok") => Text::plain(format!("answered by {}", step.by)),
        ("signal", "ok") if !step.by.is_empty() => Text::plain(format!("set by {}", step.by)),
        (_, "") if step.stored_ms > 0 => Text::none(),
        (_, "") if job.is_open() && !step.dropped => Text::plain("in progress"),
        (_, "") => Text::dim("abandoned"),
        (_, outcome) => call::outcome_name(outcome, ""),
    };
    if step.retries > 0 {
        text = text + Text::dim(format!(", try {}", step.retries + 1));
    }
    if step.dropped {
        text = text + Text::dim(", dropped by a retry");
    }
    text
}

pub(crate) fn who_may_answer(question: &Question) -> Text {
    let allowed = Text::join(question.by.iter().map(|by| match by.as_str() {
        "*" => Text::plain("anybody"),
        by => Text::plain(by).code(),
    }));
    match &question.excluded_submitter {
        Some(submitter) => allowed + ", except the submitter " + submitter.as_str(),
        None => allowed,
    }
}

/// The open questions of these jobs.
pub(super) fn questions(jobs: &[Job]) -> Result<Table> {
    let mut rows = Vec::new();
    for job in jobs {
        for (question, value) in job.questions()? {
            let id = question.id.to_string();
            let fields = [
                ("session", &*job.session_id),
                ("name", &job.name),
                ("question", &id),
            ];
            rows.push(vec![
                Text::link(&job.tool, links::job(&job.session_id, &job.name)),
                session_link(&job.session_id),
                Text::plain(cut(
                    &value
                        .as_str()
                        .map_or_else(|| value.to_string(), |text| text.replace('\n', " ")),
                    QUESTION_CHARS,
                ))
                .code(),
                who_may_answer(&question),
                Text::time(question.deadline_ms),
                link("Answer", "/answer", &fields).unbroken(),
            ]);
        }
    }
    let columns = [
        "Workflow",
        "Session",
        "Question",
        "Who may answer",
        "Deadline",
        "Action",
    ];
    Ok(Table::new("Open questions", &columns, rows))
}
