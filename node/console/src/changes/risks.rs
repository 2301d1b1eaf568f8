//! Asks before a retry that has risks.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use axum::http::StatusCode;
use snakepit_client::{describe_risks, refuses_retry};
use snakepit_proto::session::RetryRisk;

use crate::html::{Block, Field, Form, Problem, Result, Table, Text};
use crate::links;
use crate::request::Request;

/// A form, below the risks that its button accepts. No button accepts a risky child.
pub(super) fn form(
    action: &'static str,
    button: &str,
    fields: impl IntoIterator<Item = Field>,
    risks: &[RetryRisk],
) -> Vec<Block> {
    if risks.is_empty() {
        return vec![Form::change(action, button, fields).into()];
    }
    let row = |risk: &RetryRisk| {
        let job = match risk.job.split_once('@') {
            Some((name, session)) => Text::link(&risk.job, links::job(session, name)),
            None => Text::none(),
        };
        vec![Text::bad(&risk.message), job]
    };
    let table =
        Table::new("Risks", &["Risk", "Related job"], risks.iter().map(row)).or("No risks.");
    if refuses_retry(risks, true) {
        return vec![
            table,
            Block::note("Retry those children first, and then this job."),
        ];
    }
    let fields = fields
        .into_iter()
        .chain([Field::hidden("risks", fingerprint(risks))]);
    vec![
        table,
        Block::note("Continue only if you have checked that these risks are harmless."),
        Form::change(action, &format!("{button} anyway"), fields).into(),
    ]
}

/// Fails if there are other risks than the form has shown. Returns whether the retry needs `force`.
pub(super) fn check_accepted(request: &Request, risks: &[RetryRisk]) -> Result<bool> {
    if risks.is_empty() || fingerprint(risks) == request.text("risks") {
        return Ok(!risks.is_empty());
    }
    let message = format!(
        "the job was not retried, because {}; hint: reload the form to review its risks",
        describe_risks(risks)
    );
    Err(Problem::new(StatusCode::CONFLICT, message))
}

fn fingerprint(risks: &[RetryRisk]) -> String {
    let mut hasher = DefaultHasher::new();
    for risk in risks {
        risk.message.hash(&mut hasher);
    }
    hasher.finish().to_string()
}
