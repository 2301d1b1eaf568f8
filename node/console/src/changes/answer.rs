//! Answers a workflow's question.

use axum::response::Redirect;
use serde_json::Value as Json;
use snakepit_client::Job;
use snakepit_proto::session::Question;

use super::job::conflict;
use crate::html::{Block, Field, Form, Input, Page, Problem, Result, Text};
use crate::links;
use crate::pages::job::{above, id};
use crate::pages::journal::who_may_answer;
use crate::request::Request;

const VERDICTS: &[(&str, &str)] = &[("true", "Approve"), ("false", "Deny")];

pub(crate) async fn form(request: Request) -> Result {
    let (job, question, value) = find(&request).await?;
    let principal = &request.client.options().principal;
    let facts = vec![
        (
            "Job",
            Text::link(&job.name, links::job(&job.session_id, &job.name)),
        ),
        ("Who may answer", who_may_answer(&question)),
        ("Deadline", Text::time(question.deadline_ms)),
    ];
    let blocks = [
        Block::Code(match value {
            Json::String(text) => text,
            value => format!("{value:#}"),
        }),
        Block::Facts(facts),
        fields(&job, &question, principal, "").into(),
    ];
    Ok(Page::new(format!("Answer {}", job.tool))
        .above(above(&job))
        .part("change", "", blocks))
}

/// The open question that the request names, with its job and its value.
async fn find(request: &Request) -> Result<(Job, Question, Json)> {
    let job = request.client.job_status(&id(request)?).await?;
    let wanted = request.number("question")?;
    let mut questions = job.questions()?.into_iter();
    let (question, value) = questions
        .find(|(question, _)| question.id == wanted)
        .ok_or_else(|| {
            conflict(format!(
                "question {wanted} is no longer open; hint: see the job's page for its outcome"
            ))
        })?;
    let question = question.clone();
    Ok((job, question, value))
}

fn fields(job: &Job, question: &Question, principal: &str, other: &str) -> Form {
    let hint = format!(
        "Your principal must match {}. If it doesn't, enter the name of the person you act for. The log records that as USER/NAME if you have a token or the node key, and otherwise as unverified.",
        question.by.join(" or ")
    );
    let fields = [
        Field::hidden("session", &job.session_id),
        Field::hidden("name", &job.name),
        Field::hidden("question", question.id.to_string()),
        Field::line("principal", "Answer as", principal).hint(hint),
        Field::new("value", "", "", Input::Buttons(VERDICTS)),
        Field::line("other", "Another answer, as JSON or text", other),
    ];
    Form::change("/answer", "Send this answer", fields)
}

pub(crate) async fn submit(request: Request) -> Result<Redirect> {
    let problem = match send(&request).await {
        Ok(redirect) => return Ok(redirect),
        Err(problem) => problem,
    };
    let (principal, other) = (request.text("principal"), request.text("other"));
    Err(match find(&request).await {
        Ok((job, question, _)) => problem.with_form(fields(&job, &question, principal, other)),
        Err(_) => problem,
    })
}

async fn send(request: &Request) -> Result<Redirect> {
    let id = id(request)?;
    let text = match (request.text("value"), request.text("other").trim()) {
        ("", "") => {
            return Err(Problem::invalid(
                "the answer is empty, so it was not sent; hint: choose Approve or Deny, or enter another answer",
            ));
        }
        ("", text) | (text, "") => text,
        _ => {
            return Err(Problem::invalid(
                "the form has two answers, so neither was sent; hint: choose Send this answer, or clear the other answer first",
            ));
        }
    };
    let value = serde_json::from_str(text).unwrap_or_else(|_| Json::from(text));
    // As with `--principal`, the node decides what this name is worth.
    let client = match request.text("principal").trim() {
        "" => request.client.clone(),
        name => request.client.clone().with_principal(name),
    };
    client
        .answer_job(&id, request.number("question")?, &value)
        .await?;
    Ok(links::redirect(&links::job(&id.session, &id.name)))
}
