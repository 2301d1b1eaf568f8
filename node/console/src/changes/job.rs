//! Cancels a job, submits it again, or answers its question.

use axum::http::StatusCode;
use axum::response::Redirect;
use serde_json::Value as Json;
use snakepit_client::Job;

use crate::html::{Block, Field, Form, Page, Problem, Result, Text};
use crate::links;
use crate::pages::job::{above, facts, id};
use crate::request::Request;

pub(crate) async fn cancel_form(request: Request) -> Result {
    let job = request.client.job_status(&id(&request)?).await?;
    if !job.is_open() {
        return Err(has_ended(&job));
    }
    let effect = "This cancels the job and stops its tool if it is running. Changes that the job has already written, \
        and jobs that it has submitted, are kept.";
    Ok(form(&job, "/cancel", "Cancel", effect))
}

pub(crate) async fn cancel(request: Request) -> Result<Redirect> {
    let job = confirmed(&request).await?;
    let client = &request.client;
    match client.cancel_job_at(&job.id(), job.position).await? {
        true => Ok(links::redirect(&links::job(&job.session_id, &job.name))),
        false => Err(has_ended(&job)),
    }
}

pub(crate) async fn retry_form(request: Request) -> Result {
    let job = request.client.job_status(&id(&request)?).await?;
    if !job.can_retry() {
        return Err(conflict(format!(
            "the state of job {} is {}; hint: only failed or cancelled jobs can be retried",
            job.id(),
            job.state
        )));
    }
    if job.blocked {
        let effect = "This replays the workflow's journal with the current code. Finished steps don't run again.";
        return Ok(form(&job, "/retry", "Retry", effect));
    }
    let effect = "This resubmits the job as you, with the same arguments and options. Delays and dependencies are skipped, but a cron job waits for its next scheduled time. Side effects of earlier attempts may be repeated.";
    Ok(form(&job, "/retry", "Retry", effect))
}

pub(crate) async fn retry(request: Request) -> Result<Redirect> {
    let job = confirmed(&request).await?;
    request.client.retry_job_at(&job.id(), job.position).await?;
    Ok(links::redirect(&links::job(&job.session_id, &job.name)))
}

pub(crate) async fn answer_form(request: Request) -> Result {
    let job = request.client.job_status(&id(&request)?).await?;
    let wanted = request.number("question")?;
    let mut questions = job.questions()?.into_iter();
    let (question, value) = questions
        .find(|(question, _)| question.id == wanted)
        .ok_or_else(|| {
            conflict(format!(
                "question {wanted} is no longer open; hint: see the job's page for its outcome"
            ))
        })?;
    let form = |label, value| {
        let fields = [
            Field::hidden("session", &job.session_id),
            Field::hidden("name", &job.name),
            Field::hidden("question", wanted.to_string()),
            value,
        ];
        Form::change("/answer", label, fields).into()
    };
    let facts = vec![
        ("For", Text::plain(question.by.join(", "))),
        ("Deadline", Text::time(question.deadline_ms)),
    ];
    let blocks = [
        Block::Code(format!("{value:#}")),
        Block::Facts(facts),
        form("Approve", Field::hidden("value", "true")),
        form("Deny", Field::hidden("value", "false")),
        form(
            "Send this answer",
            Field::line("value", "Another answer, as JSON or text", ""),
        ),
    ];
    Ok(Page::new(format!("Answer {}", job.tool))
        .above(above(&job))
        .part("change", "", blocks))
}

pub(crate) async fn answer(request: Request) -> Result<Redirect> {
    let id = id(&request)?;
    let text = request.required("value")?;
    let value = serde_json::from_str(text).unwrap_or_else(|_| Json::from(text));
    request
        .client
        .answer_job(&id, request.number("question")?, &value)
        .await?;
    Ok(links::redirect(&links::job(&id.session, &id.name)))
}

fn form(job: &Job, action: &'static str, verb: &str, effect: &str) -> Page {
    let fields = [
        Field::hidden("session", &job.session_id),
        Field::hidden("name", &job.name),
        Field::hidden("position", job.position.to_string()),
    ];
    let back = Text::link("Back to the job", links::job(&job.session_id, &job.name));
    let blocks = [
        facts(job),
        Block::plain(effect),
        Form::change(action, &format!("{verb} the job"), fields).into(),
        Block::Steps(vec![back]),
    ];
    Page::new(format!("{verb} {}", job.name))
        .above(above(job))
        .part("change", "", blocks)
}

/// The job that the form has shown. An old or repeated form must not change a later job with the same name.
async fn confirmed(request: &Request) -> Result<Job> {
    let job = request.client.job_status(&id(request)?).await?;
    if job.position != request.number("position")? {
        return Err(conflict(format!(
            "job {} was submitted again meanwhile, so nothing was changed; hint: reload the job's page",
            job.id()
        )));
    }
    Ok(job)
}

fn has_ended(job: &Job) -> Problem {
    conflict(format!(
        "job {} has already finished; hint: see the job's page for its outcome",
        job.id()
    ))
}

fn conflict(message: String) -> Problem {
    Problem::new(StatusCode::CONFLICT, message)
}
