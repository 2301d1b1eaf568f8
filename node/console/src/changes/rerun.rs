//! Retries a workflow from an entry of its journal. The confirmation is the node's dry run.

use axum::response::Redirect;
use snakepit_proto::session::{JobStep, RetryPlan};

use super::job::{confirmed, conflict};
use super::risks;
use crate::html::{Block, Field, Page, Result, Table, Text};
use crate::links;
use crate::pages::job::{above, facts, id};
use crate::pages::{journal, step_values};
use crate::request::Request;

pub(crate) async fn form(request: Request) -> Result {
    let client = &request.client;
    let job = client.job_details(&id(&request)?).await?;
    let plan = client
        .plan_retry(&job.id(), job.position, request.required("from")?)
        .await?;
    let row = |repeat: &JobStep| {
        let recorded = job.steps.iter().find(|step| step.number == repeat.number);
        vec![
            journal::number(repeat),
            journal::name(repeat),
            recorded
                .and_then(step_values::arguments)
                .unwrap_or_else(Text::none),
            Text::or_none(&repeat.outcome),
        ]
    };
    let columns = ["Entry", "Operation", "Arguments", "Outcome so far"];
    let repeats = Table::new("What happens again", &columns, plan.repeats.iter().map(row));
    let fields = [
        Field::hidden("session", &job.session_id),
        Field::hidden("name", &job.name),
        Field::hidden("position", job.position.to_string()),
        Field::hidden("from", plan.from_entry.to_string()),
        Field::hidden("plan", fingerprint(&plan)),
    ];
    let button = format!("Rerun from entry {}", plan.from_entry);
    let back = Text::link("Back to the job", links::job(&job.session_id, &job.name));
    let mut blocks = vec![
        repeats.or("No recorded effects."),
        Block::note(
            "Nothing is undone. A step that has succeeded runs again with a new idempotency key, so its effect is repeated.",
        ),
    ];
    blocks.extend(risks::form("/rerun", &button, fields, &plan.risks));
    blocks.push(Block::Steps(vec![back]));
    Ok(Page::new(format!("Rerun {}", job.name))
        .above(above(&job))
        .part("facts", "", [facts(&job)])
        .part("change", "What happens again", blocks))
}

pub(crate) async fn submit(request: Request) -> Result<Redirect> {
    let client = &request.client;
    let job = confirmed(&request).await?;
    let from = request.required("from")?;
    // An open workflow may have gone on, and paid something that the form hasn't listed.
    let plan = client.plan_retry(&job.id(), job.position, from).await?;
    if fingerprint(&plan) != request.text("plan") {
        return Err(conflict(format!(
            "job {} has made progress meanwhile, so nothing was changed; hint: reload the form to see what would happen again",
            job.id()
        )));
    }
    let force = risks::check_accepted(&request, &plan.risks)?;
    client
        .rerun_job(&job.id(), job.position, from, force)
        .await?;
    Ok(links::redirect(&links::job(&job.session_id, &job.name)))
}

fn fingerprint(plan: &RetryPlan) -> String {
    let repeats: Vec<_> = plan
        .repeats
        .iter()
        .map(|step| format!("{}:{}", step.number, step.outcome))
        .collect();
    repeats.join(",")
}
