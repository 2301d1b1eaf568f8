//! Cancels, stops or retries a job.

use axum::http::StatusCode;
use axum::response::Redirect;
use snakepit_client::Job;
use snakepit_proto::session::RetryRisk;

use super::risks;
use crate::html::{Block, Field, Page, Problem, Result, Text};
use crate::links;
use crate::pages::job::{above, facts, id};
use crate::pages::journal::next_try_ms;
use crate::request::Request;

pub(crate) async fn cancel_form(request: Request) -> Result {
    let job = request.client.job_status(&id(&request)?).await?;
    if !job.is_open() {
        return Err(has_ended(&job));
    }
    let effect = "This cancels the job and stops its tool if it is running. Changes that the job has already written, \
        and jobs that it has submitted, are kept. A workflow's cleanup code doesn't run.";
    Ok(form(&job, "/cancel", "Cancel", effect, &[]))
}

pub(crate) async fn cancel(request: Request) -> Result<Redirect> {
    let job = confirmed(&request).await?;
    let client = &request.client;
    match client.cancel_job_at(&job.id(), job.position).await? {
        true => Ok(links::redirect(&links::job(&job.session_id, &job.name))),
        false => Err(has_ended(&job)),
    }
}

pub(crate) async fn stop_form(request: Request) -> Result {
    let job = request.client.job_status(&id(&request)?).await?;
    if !job.is_open() {
        return Err(has_ended(&job));
    }
    let effect = "This asks the job to finish early. A workflow finishes its steps and their retries, gets the request at a wait, and can then clean up.";
    Ok(form(&job, "/stop", "Stop", effect, &[]))
}

pub(crate) async fn stop(request: Request) -> Result<Redirect> {
    let job = confirmed(&request).await?;
    match request.client.stop_job_at(&job.id(), job.position).await? {
        true => Ok(links::redirect(&links::job(&job.session_id, &job.name))),
        false => Err(has_ended(&job)),
    }
}

pub(crate) async fn retry_form(request: Request) -> Result {
    let job = request.client.job_details(&id(&request)?).await?;
    if job
        .steps
        .iter()
        .any(|step| next_try_ms(&job, step).is_some())
    {
        let effect = "This skips the backoff, so that the failing steps are tried again now.";
        let risks = retry_risks(&request, &job).await?;
        return Ok(form(&job, "/retry", "Retry", effect, &risks));
    }
    if !job.can_retry() {
        return Err(conflict(format!(
            "the state of job {} is {}; hint: only failed or cancelled jobs can be retried",
            job.id(),
            job.state
        )));
    }
    let risks = retry_risks(&request, &job).await?;
    if job.blocked {
        let effect = "This replays the workflow's journal with the current code. Finished steps don't run again.";
        return Ok(form(&job, "/retry", "Retry", effect, &risks));
    }
    if job.has_journal() && job.cron.is_empty() {
        let effect = "This resumes the workflow as you, together with the children that made it fail. Steps that have succeeded don't run again. Nor does a failed step after which the workflow went on: for that, use \"Rerun from here\" in the timeline.";
        return Ok(form(&job, "/retry", "Retry", effect, &risks));
    }
    let effect = "This resubmits the job as you, with the same arguments and options. Delays and dependencies are skipped, but a cron job waits for its next scheduled time. Side effects of earlier attempts may be repeated.";
    Ok(form(&job, "/retry", "Retry", effect, &risks))
}

pub(crate) async fn retry(request: Request) -> Result<Redirect> {
    let job = confirmed(&request).await?;
    let force = risks::check_accepted(&request, &retry_risks(&request, &job).await?)?;
    request
        .client
        .retry_job_at(&job.id(), job.position, force)
        .await?;
    Ok(links::redirect(&links::job(&job.session_id, &job.name)))
}

async fn retry_risks(request: &Request, job: &Job) -> Result<Vec<RetryRisk>> {
    let plan = request
        .client
        .plan_retry(&job.id(), job.position, "")
        .await?;
    Ok(plan.risks)
}

fn form(job: &Job, action: &'static str, verb: &str, effect: &str, risks: &[RetryRisk]) -> Page {
    let fields = [
        Field::hidden("session", &job.session_id),
        Field::hidden("name", &job.name),
        Field::hidden("position", job.position.to_string()),
    ];
    let back = Text::link("Back to the job", links::job(&job.session_id, &job.name));
    let mut blocks = vec![facts(job), Block::plain(effect)];
    blocks.extend(risks::form(
        action,
        &format!("{verb} the job"),
        fields,
        risks,
    ));
    blocks.push(Block::Steps(vec![back]));
    Page::new(format!("{verb} {}", job.name))
        .above(above(job))
        .part("change", "", blocks)
}

/// The job that the form has shown. An old or repeated form must not change a later job with the same name.
pub(super) async fn confirmed(request: &Request) -> Result<Job> {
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

pub(super) fn conflict(message: String) -> Problem {
    Problem::new(StatusCode::CONFLICT, message)
}
