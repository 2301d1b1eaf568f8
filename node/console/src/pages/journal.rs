//! The parts of pages that show a workflow: its timeline and its open questions.

use snakepit_client::Job;
use snakepit_proto::session::JobStep;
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
        let name = match step.name.as_str() {
            name if name.is_empty() || name == step.kind => Text::plain(&step.kind),
            name => Text::dim(&step.kind) + " " + Text::plain(name),
        };
        let result = step_values::result(step)
            .into_iter()
            .chain(step.children.iter().map(child));
        vec![
            Text::time(step.started_ms),
            Text::duration(step.stored_ms.checked_sub(step.started_ms)),
            name,
            step_values::arguments(step).unwrap_or_else(Text::none),
            outcome(job, step),
            Text::join(result),
            Text::or_none(&step.code),
        ]
    };
    let columns = [
        "Started",
        "Duration",
        "Operation",
        "Arguments",
        "Outcome",
        "Result",
        "Release",
    ];
    Table::new("Timeline", &columns, job.steps.iter().map(row)).into()
}

fn outcome(job: &Job, step: &JobStep) -> Text {
    let text = match (&*step.kind, &*step.outcome) {
        ("ask", "ok") => Text::plain(format!("answered by {}", step.by)),
        ("signal", "ok") if !step.by.is_empty() => Text::plain(format!("set by {}", step.by)),
        (_, "") if step.stored_ms > 0 => Text::none(),
        (_, "") if job.is_open() => Text::plain("in progress"),
        (_, "") => Text::dim("abandoned"),
        (_, outcome) => call::outcome_name(outcome, ""),
    };
    match step.retries {
        0 => text,
        retries => text + Text::dim(format!(", try {}", retries + 1)),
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
                Text::plain(cut(&value.to_string(), QUESTION_CHARS)).code(),
                Text::plain(question.by.join(", ")),
                Text::time(question.deadline_ms),
                link("Answer", "/answer", &fields).unbroken(),
            ]);
        }
    }
    let columns = [
        "Workflow", "Session", "Question", "For", "Deadline", "Action",
    ];
    Ok(Table::new("Open questions", &columns, rows))
}
