//! What a retry could get wrong, according to the history of a job and the journals of its ancestors.
//!
//! A retry is risky unless it is known to be safe. A journal doesn't tell a compensation from other work, so every doubt
//! counts. The in-memory client has the same rules in `python/src/snakepit/_testing/_risks.py`.

use std::sync::Arc;

use snakepit_machine::{EntryPhase, JobRow, JobRows as _, JobState};
use snakepit_proto::session::{RetryPlan, RetryRisk};
use snakepit_storage::{StateStore, StateView};

use super::Jobs;
use super::entry::{Effect, Entry, Kind, Outcome};
use super::outline::{Outline, journal_positions};
use super::superseded::{last_start, later_job};
use crate::failure::Failure;
use crate::request::RequestContext;

/// Maximum number of risks that a cut reports.
pub(super) const RISKS_MAX: usize = 100;

/// What a retry must know about the code that would run a job now.
pub(crate) trait CurrentTools: Sync {
    /// Whether the job's pool has dropped the job's tool, and has `new_tool`.
    fn has_renamed(&self, job: &JobRow, new_tool: &str) -> bool;

    /// Whether the job could go to a version in which it isn't safe to repeat.
    fn has_unrepeatable_code(&self, job: &JobRow) -> bool;
}

pub(super) fn risk(kind: &str, job: &str, message: String) -> RetryRisk {
    RetryRisk {
        kind: kind.into(),
        job: job.into(),
        message,
    }
}

impl Jobs {
    /// The plan of a retry, apart from the job's ancestors and the children that it includes. `from_entry` is 0 for a plain retry.
    pub(super) async fn own_plan(
        &self,
        context: &RequestContext,
        job: &Arc<JobRow>,
        from_entry: u32,
        tools: &dyn CurrentTools,
    ) -> Result<RetryPlan, Failure> {
        let key = self.key_unless_erased(context, job).await?;
        let (row, has_unrepeatable_code) = (job.clone(), tools.has_unrepeatable_code(job));
        let read = self.replica.read_view(move |state, rows| {
            let positions = journal_positions(state, rows, &row)?;
            let outline = Outline::read(state, &positions, key.as_deref())?;
            let cut = match from_entry {
                0 if row.state().is_open() => None,
                0 => outline.final_failure(),
                number => Some(number),
            };
            let mut risks = of_job(state, rows, &row, &outline, has_unrepeatable_code)?;
            if let Some(cut) = cut {
                risks.extend(of_cut(state, rows, &outline, cut)?);
            }
            Ok(RetryPlan {
                from_entry,
                repeats: outline.repeats(cut),
                risks,
                risks_checked: true,
                children: Vec::new(),
            })
        });
        let mut plan = read.await?;
        for found in &mut plan.risks {
            if let Some((_, session_id)) = found.job.split_once('@')
                && session_id != job.session_id
                && context.check_session(session_id).is_err()
            {
                let message = "the rerun can submit a second child to another session";
                *found = risk("child", "", message.into());
            }
        }
        Ok(plan)
    }
}

/// The risks of running a job again, wherever its journal is cut.
fn of_job(
    state: &StateStore,
    rows: &StateView<'_>,
    job: &JobRow,
    outline: &Outline,
    has_unrepeatable_code: bool,
) -> Result<Vec<RetryRisk>, Failure> {
    let mut risks = Vec::new();
    if let Some(later) = later_job(state, rows, job, None)? {
        let message = format!("the job {} may have superseded it", later.id());
        risks.push(risk("superseded", &later.id(), message));
    }
    if would_repeat_unsafely(state, job, has_unrepeatable_code)? {
        let message = "it has started, and isn't declared safe to repeat".to_owned();
        risks.push(risk("effect", "", message));
    }
    let mut entries = outline.entries_from(0);
    if let Some(Entry { name, number, .. }) = entries.find(|it| it.effect == Effect::Unknown) {
        let message = format!("this node doesn't know what {name} (entry {number}) does");
        risks.push(risk("repeat", "", message));
    }
    Ok(risks)
}

/// Workflows are repeatable, and a cron job resumes with its next run.
fn would_repeat_unsafely(
    state: &StateStore,
    job: &JobRow,
    has_unrepeatable_code: bool,
) -> Result<bool, Failure> {
    if job.state().is_open() || !job.cron.is_empty() {
        return Ok(false);
    }
    let start = last_start(state, job)?;
    Ok(start.is_some_and(|start| {
        has_unrepeatable_code || !start.rules.is_some_and(|rules| rules.repeatable)
    }))
}

/// The risks of dropping a job's operations from entry `cut` on.
fn of_cut(
    state: &StateStore,
    rows: &StateView<'_>,
    outline: &Outline,
    cut: u32,
) -> Result<Vec<RetryRisk>, Failure> {
    let mut risks = Vec::new();
    // Even a read that has failed tells that a variable is missing.
    let mut operations = outline.operations_from(0);
    let first_read = operations.find(|it| it.effect == Effect::Read);
    for entry in outline.entries_from(cut) {
        let (name, number) = (&entry.name, entry.first_number());
        if entry.outcome == Outcome::Unstorable {
            let message = format!("{name} (entry {number}) has run, and runs again");
            risks.push(risk("repeat", "", message));
        }
        if entry.start > 0 {
            continue;
        }
        let children = outline.children(entry);
        let can_repeat = match outline.effect(entry) {
            // `of_job` names an unknown operation.
            Effect::None | Effect::Read | Effect::Unknown => false,
            // Its value may build on the one that it replaces, as a balance does.
            Effect::Overwrite => first_read.is_some_and(|read| read.number < number),
            Effect::Submit => children.is_empty() || entry.may_observe_any,
            Effect::Change => true,
        };
        if can_repeat {
            let message = format!("{name} (entry {number}) has succeeded, and can happen again");
            risks.push(risk("repeat", "", message));
        } else if let Some(wait) = restarted_wait(outline, entry) {
            let message = format!("the {wait} (entry {number}) starts again in full");
            risks.push(risk("wait", "", message));
        } else if entry.kind == Kind::Signal && !risks.is_empty() {
            // It may have approved what the repeated work now replaces.
            let message = format!("the earlier signal (entry {number}) is delivered again");
            risks.push(risk("repeat", "", message));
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
fn has_had_effect(outline: &Outline, entry: &Entry) -> bool {
    matches!(
        outline.effect(entry),
        Effect::Submit | Effect::Change | Effect::Unknown
    )
}

/// A signal that has arrived is delivered again at once, and a cancelled timer has delayed nothing.
fn restarted_wait(outline: &Outline, entry: &Entry) -> Option<&'static str> {
    match (entry.kind, outline.outcome(entry)) {
        (Kind::Timer, Outcome::Pending | Outcome::Ok) => Some("timer"),
        (Kind::Signal, Outcome::Pending | Outcome::Timeout) => Some("wait for a signal"),
        (Kind::Jobs, Outcome::Timeout) => Some("wait for a job"),
        (Kind::Ask, _) => Some("wait for an answer"),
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
    let mut operations = parent.operations_from(0);
    let latest = operations.rfind(|entry| {
        entry.observed.contains(&child.id) || parent.children(entry).contains(&child.id)
    });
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
    let has_failed_at_result = parent.entries_from(cut).any(|end| end.kind == Kind::Jobs);
    let gets_outcome = |entry: &Entry| match entry.is_join() {
        true => entry.start > 0 && !has_failed_at_result,
        // An open workflow is about to get the outcome that it waits for.
        false => entry.outcome != Outcome::Pending || state.is_open(),
    };
    let mut kept = parent
        .entries_from(since)
        .take_while(|entry| entry.number < cut);
    let how = kept.find_map(|entry| {
        if child.is_outcome_replaced && gets_outcome(entry) && parent.may_observe(entry, &child.id)
        {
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
    let mut operations = parent.operations_from(0);
    let submit = operations.find(|entry| parent.children(entry).contains(child));
    let submitted = submit.map_or(0, |entry| entry.number);
    let news = parent.entries_from(0).find(|end| {
        let is_wait = matches!(end.kind, Kind::Timer | Kind::Signal | Kind::Ask);
        (is_wait && end.outcome == Outcome::Ok && end.number > since)
            || (end.outcome != Outcome::Pending
                && end.number > submitted
                && parent.may_observe(end, child))
    });
    news.is_some_and(|news| {
        parent
            .operations_from(news.number + 1)
            .any(|entry| has_had_effect(parent, entry))
    })
}

fn is_setback(entry: &Entry) -> bool {
    let has_given_up =
        entry.kind != Kind::Timer && matches!(entry.outcome, Outcome::Timeout | Outcome::Cancelled);
    entry.is_failure() || has_given_up || entry.phase == Some(EntryPhase::Stop)
}
