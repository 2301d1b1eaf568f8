//! Applies the read rules of variables to a job's timeline, and to a workflow's raw drafts.
//!
//! A tool can read variables that its caller can't, and any later argument, result or error of a step may be derived from
//! them. Nothing tracks that, and reads inside steps aren't recorded. So a timeline has values only for a reader who may
//! read every variable that the session has had since the job was first submitted.

use std::sync::Arc;

use snakepit_machine::access::{self, Action, Actor};
use snakepit_machine::{JobRow, JobRows as _, Payload, Row, RowsExt as _};
use snakepit_proto::session::Job;
use snakepit_storage::state_store::is_unavailable;
use snakepit_storage::{StateStore, StateView};

use super::Jobs;
use super::read::submit_event_at;
use crate::failure::{Failure, invalid_data};
use crate::replica::events::{event_at, find_last_event};
use crate::request::RequestContext;

/// How much of the log one request may search for deleted variables, in bytes. An event counts as at least
/// `EVENT_BYTES_MIN`.
const SEARCH_BYTES_MAX: usize = 128 << 20;
const EVENT_BYTES_MIN: usize = 1 << 10;

const DENIED: &str = "its session has or had a variable that you may not read";
const UNKNOWN: &str = "the access rules of its session are too far back in the log";

impl Jobs {
    /// Removes the values from a job's steps, unless the caller may read all that they could be derived from.
    pub(super) async fn apply_read_rules(
        &self,
        context: &RequestContext,
        row: Arc<JobRow>,
        job: &mut Job,
    ) -> Result<(), Failure> {
        if job.steps.is_empty() || row.without_session || context.may_read_log() {
            return Ok(());
        }
        let origin = context.origin.clone();
        let read = self.replica.read_view(move |state, rows| {
            let reader = Actor {
                principal: &origin.principal.name,
                tool: &origin.tool,
            };
            match reason_to_hide(state, rows, &row, reader) {
                Err(Failure::Storage(error)) if is_unavailable(&error) => Ok(Some(UNKNOWN)),
                result => result,
            }
        });
        let Some(reason) = read.await? else {
            return Ok(());
        };
        for step in &mut job.steps {
            step.arguments.clear();
            step.result.clear();
            step.result_bytes = 0;
        }
        let separator = if job.refusal.is_empty() { "" } else { "; " };
        job.refusal = format!(
            "the values of its steps, because {reason}{separator}{}",
            job.refusal
        );
        job.refusal_kind = "history".into();
        Ok(())
    }

    /// Whether the caller may see a job's items and progress. A workflow's are drafts for any of its session's lists.
    pub(crate) async fn may_see_items(
        &self,
        context: &RequestContext,
        session_id: &str,
        name: &str,
    ) -> Result<bool, Failure> {
        let workflow = || self.replica.state.rows().workflow(session_id, name);
        if context.may_read_log() || workflow()?.is_none() {
            return Ok(true);
        }
        let (origin, session_id) = (context.origin.clone(), session_id.to_owned());
        let read = self.replica.read_view(move |_, rows| {
            let reader = Actor {
                principal: &origin.principal.name,
                tool: &origin.tool,
            };
            for variable in rows.find_variables(&session_id, "*", "")? {
                let rules = variable?.access_json;
                let denies = |action| access::check(&rules, "", action, reader).is_err();
                if denies(Action::Read) || denies(Action::Watch) {
                    return Ok(false);
                }
            }
            Ok(true)
        });
        read.await
    }
}

fn reason_to_hide(
    state: &StateStore,
    rows: &StateView<'_>,
    job: &JobRow,
    reader: Actor<'_>,
) -> Result<Option<&'static str>, Failure> {
    let id = &job.session_id;
    let denies = |rules: &str| access::check(rules, "", Action::Read, reader).is_err();
    for variable in rows.find_variables(id, "*", "")? {
        if denies(&variable?.access_json) {
            return Ok(Some(DENIED));
        }
    }

    let is_same_session = rows
        .session(id)?
        .is_some_and(|session| session.created_ms <= job.submitted_ms);
    let last_deletion = rows.last_deletion(id)?.filter(|_| is_same_session);
    let start = first_submit(state, job)?;
    let mut budget = SEARCH_BYTES_MAX;
    let mut reason = None;
    let mut session_end = None;
    find_last_event(state, id, last_deletion.unwrap_or(u64::MAX), |event| {
        budget = budget.saturating_sub(event.payload.encoded_len().max(EVENT_BYTES_MIN));
        match &event.payload {
            _ if event.position <= start => return true,
            _ if budget == 0 => reason = Some(UNKNOWN),
            Payload::VariableDeleted(variable) if denies(&variable.access_json) => {
                reason = Some(DENIED)
            }
            Payload::SessionDeleted(_) | Payload::SessionExpired(_) => {
                session_end = Some(event.position)
            }
            _ => {}
        }
        reason.is_some()
    })?;
    if let (None, Some(end)) = (reason, session_end) {
        let is_hidden =
            |row: &Row| matches!(row, Row::Variable(variable) if denies(&variable.access_json));
        let final_rows = state.session_at(id, end - 1)?.rows;
        reason = final_rows
            .iter()
            .any(|(_, row)| is_hidden(row))
            .then_some(DENIED);
    }
    Ok(reason)
}

/// The position of the submit before all retries, which keep the job's steps.
fn first_submit(state: &StateStore, job: &JobRow) -> Result<u64, Failure> {
    let mut position = job.submitted;
    while let end @ 1.. = submit_event_at(state, position)?.retried {
        let Payload::JobEnded(ended) = event_at(state, end)?.payload else {
            return Err(invalid_data(format!("event {end} ends no job")).into());
        };
        position = ended.submitted;
    }
    Ok(position)
}
