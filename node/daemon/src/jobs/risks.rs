//! What a retry could get wrong, according to the journals of a job and its ancestors.
//!
//! A journal doesn't tell a compensation from other work, so every doubt counts as a risk. The in-memory client has the same
//! rules in `python/src/snakepit/_testing/_risks.py`.

use snakepit_machine::stored::JobEntryRecorded;
use snakepit_machine::{EntryPhase, JobRow, JobRows as _, JobState};
use snakepit_proto::session::RetryRisk;
use snakepit_storage::{StateStore, StateView};

use super::outline::{Outline, first_number, is_failure, journal_positions};
use crate::failure::Failure;

/// Maximum number of risks that a cut reports.
const RISKS_MAX: usize = 100;

pub(super) fn risk(kind: &str, job: &str, message: String) -> RetryRisk {
    RetryRisk {
        kind: kind.into(),
        job: job.into(),
        message,
    }
}

/// The risks of dropping a job's operations from entry `cut` on.
pub(super) fn of_cut(
    state: &StateStore,
    rows: &StateView<'_>,
    outline: &Outline,
    cut: u32,
) -> Result<Vec<RetryRisk>, Failure> {
    let (mut risks, mut has_read) = (Vec::new(), false);
    for entry in outline.operations_from(cut) {
        let (name, number) = (&entry.operation, entry.number);
        let children = outline.children(entry);
        let is_submit = entry.kind != "step" && name == "submit" && !children.is_empty();
        let is_done = entry.kind == "session" && outline.outcome(number) == "ok";
        has_read |= entry.kind == "session" && ["get", "get_many"].contains(&&**name);
        // Its value may build on the one that it replaces, as a balance does.
        let is_update = is_done && has_read && name == "set";
        if is_update || (has_had_effect(outline, entry) && !is_submit) {
            let message = format!("{name} (entry {number}) has succeeded, and can happen again");
            risks.push(risk("repeat", "", message));
        } else if let Some(wait) = restarted_wait(outline, entry) {
            let message = format!("the {wait} (entry {number}) starts again in full");
            risks.push(risk("wait", "", message));
        }
        for id in children {
            risks.extend(of_dropped_child(state, rows, id)?);
        }
        if risks.len() >= RISKS_MAX {
            risks.truncate(RISKS_MAX);
            break;
        }
    }
    Ok(risks)
}

/// Setting or deleting a variable doesn't count, because doing it twice changes nothing.
fn has_had_effect(outline: &Outline, entry: &JobEntryRecorded) -> bool {
    let writes = ["add", "extend", "pop_last", "submit", "commit", "transact"];
    let is_effect = match entry.kind.as_str() {
        "step" => entry.operation != "result" || outline.observed(entry.number).is_empty(),
        "relay" | "ask" => true,
        "session" => writes.contains(&&*entry.operation),
        _ => false,
    };
    is_effect && outline.outcome(entry.number) == "ok"
}

/// A signal that has arrived is delivered again at once, and a cancelled timer has delayed nothing.
fn restarted_wait(outline: &Outline, entry: &JobEntryRecorded) -> Option<&'static str> {
    match (entry.kind.as_str(), outline.outcome(entry.number)) {
        ("timer", "" | "ok") => Some("timer"),
        ("signal", "" | "timeout") => Some("wait for a signal"),
        ("jobs", "timeout") => Some("wait for a job"),
        ("ask", _) => Some("wait for an answer"),
        _ => None,
    }
}

/// An equal submit finds its job, but nobody knows yet whether the rerun's submit will be equal.
fn of_dropped_child(
    state: &StateStore,
    rows: &StateView<'_>,
    id: &str,
) -> Result<Option<RetryRisk>, Failure> {
    let (name, session_id) = id.split_once('@').unwrap_or_default();
    let (kind, what) = match rows.job(session_id, name)? {
        None => ("repeat", "may have succeeded"),
        Some(child) if child.state().is_open() => ("child", "stays open"),
        Some(child) if child.state() == JobState::Succeeded => ("repeat", "has succeeded"),
        Some(child) if has_partly_succeeded(state, rows, &child) => {
            ("repeat", "has done part of its work")
        }
        // Its request may have taken effect, and only lost its response.
        Some(child) if child.state() == JobState::Failed => ("repeat", "may have had an effect"),
        Some(_) => return Ok(None),
    };
    let message = format!("its child {id} {what}, and the rerun can submit another");
    Ok(Some(risk(kind, id, message)))
}

/// True if its journal can't be read.
fn has_partly_succeeded(state: &StateStore, rows: &StateView<'_>, job: &JobRow) -> bool {
    let positions = journal_positions(state, rows, job);
    let Ok(outline) = positions.and_then(|positions| Outline::read(state, &positions, None)) else {
        return true;
    };
    let mut operations = outline.operations_from(0);
    operations.any(|entry| has_had_effect(&outline, entry))
}

/// A job from the viewpoint of the workflow that has submitted it.
pub(super) struct Child {
    pub id: String,
    /// The position of its first submit.
    pub submitted: u64,
    /// Whether it has an outcome that the repair would replace.
    pub is_outcome_replaced: bool,
}

/// How a workflow in this state has moved on, if it has. It still needs its child unless something has gone wrong since it
/// last turned to that child, and its own retry would not take that back.
pub(super) fn moved_on(parent: &Outline, state: JobState, child: &Child) -> Option<&'static str> {
    let observes =
        |entry: &JobEntryRecorded| parent.observed(first_number(entry)).contains(&child.id);
    let mut operations = parent.operations_from(0);
    let latest =
        operations.rfind(|entry| observes(entry) || parent.children(entry).contains(&child.id));
    let since = match latest {
        Some(entry) => entry.number,
        None if parent.has_ever_submitted(&child.id) => return Some("was rerun without it"),
        None if parent.begins_after(child.submitted) => return Some("has begun another round"),
        // It was submitted indirectly, for example by a tool that the workflow has called.
        None => 0,
    };
    let cut = match (state, parent.final_failure()) {
        (JobState::Cancelled, _) => return Some("was cancelled"),
        (JobState::Failed, None) => return Some("has moved on, and then failed"),
        (JobState::Failed, Some(cut)) => cut,
        _ => u32::MAX,
    };
    // A fan-out waits for all of its children before it reads their results.
    let has_failed_at_result = parent.entries_from(cut).any(|end| end.kind == "jobs");
    let gets_outcome = |entry: &JobEntryRecorded| match entry.operation.as_str() {
        "wait_for" => entry.start > 0 && !has_failed_at_result,
        // An open workflow is about to get the outcome that it waits for.
        _ => !entry.outcome.is_empty() || state.is_open(),
    };
    let mut kept = parent
        .entries_from(since)
        .take_while(|entry| entry.number < cut);
    let how = kept.find_map(|entry| {
        if child.is_outcome_replaced && gets_outcome(entry) && observes(entry) {
            return Some("has seen its outcome, and moved on");
        }
        is_setback(entry).then_some("has moved on after a failure, a timeout or a stop")
    });
    how.or_else(|| {
        (child.is_outcome_replaced && has_acted_after_news(parent, &child.id, since))
            .then_some("may have moved on, because it has waited and then run a step")
    })
}

/// Whether a workflow has had an effect after it could learn that a child is no longer wanted: from the child itself, or from
/// any wait `since` it last turned to that child.
fn has_acted_after_news(parent: &Outline, child: &String, since: u32) -> bool {
    let mut ends = parent.entries_from(0).filter(|end| !end.outcome.is_empty());
    let news = ends.find(|end| {
        let is_wait = ["timer", "signal", "ask"].contains(&&*end.kind) || end.operation == "jobs";
        (is_wait && end.outcome == "ok" && end.number > since)
            || parent.observed(first_number(end)).contains(child)
    });
    news.is_some_and(|news| {
        parent
            .operations_from(news.number + 1)
            .any(|entry| has_had_effect(parent, entry))
    })
}

fn is_setback(entry: &JobEntryRecorded) -> bool {
    let has_given_up = entry.kind != "timer" && ["timeout", "cancelled"].contains(&&*entry.outcome);
    is_failure(entry) || has_given_up || entry.phase == EntryPhase::Stop.name()
}
