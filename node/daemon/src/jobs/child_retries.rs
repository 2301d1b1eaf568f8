//! Finds the children that the retry of a workflow includes. Without them, it would only replay their old failures.
//!
//! The in-memory client has the same rules in `python/src/snakepit/_testing/_child_retries.py`.

use std::collections::BTreeSet;
use std::sync::Arc;

use snakepit_client::{RISKY_CHILD, describe_risks};
use snakepit_machine::{JobRow, JobRows as _, JobState};
use snakepit_proto::session::RetryRisk;
use snakepit_storage::{StateStore, StateView};

use super::Jobs;
use super::entry::{Entry, Kind, Outcome};
use super::outline::{Outline, journal_positions};
use super::risks::{CurrentTools, RISKS_MAX, risk};
use super::superseded::FirstRun;
use crate::failure::Failure;
use crate::request::RequestContext;

/// Maximum number of descendants in one retry.
const CHILDREN_MAX: usize = 1_000;

/// The descendants that a retry includes.
#[derive(Default)]
pub(super) struct ChildRetries {
    /// Each comes after its parent.
    pub jobs: Vec<Arc<JobRow>>,
    /// Any of these refuses the whole retry.
    pub risks: Vec<RetryRisk>,
}

impl Jobs {
    /// `from_entry` is 0 for a plain retry.
    pub(super) async fn child_retries(
        &self,
        context: &RequestContext,
        job: &Arc<JobRow>,
        from_entry: u32,
        tools: &dyn CurrentTools,
    ) -> Result<ChildRetries, Failure> {
        let mut found = ChildRetries::default();
        let mut seen = BTreeSet::from([job.id()]);
        let mut parents = vec![(job.clone(), from_entry)];
        while let Some((parent, from_entry)) = parents.pop() {
            for child in self.failed_children(context, &parent, from_entry).await? {
                if !seen.insert(child.id()) {
                    continue;
                }
                if seen.len() > CHILDREN_MAX {
                    let message = format!("{CHILDREN_MAX} or more of its children have failed");
                    found.risks.push(risk(RISKY_CHILD, "", message));
                    return Ok(found);
                }
                match self.child_risk(context, &parent, &child, tools).await? {
                    Some(risk) if found.risks.len() < RISKS_MAX => found.risks.push(risk),
                    Some(_) => return Ok(found),
                    None => {
                        found.jobs.push(child.clone());
                        parents.push((child, 0));
                    }
                }
            }
        }
        Ok(found)
    }

    async fn failed_children(
        &self,
        context: &RequestContext,
        parent: &Arc<JobRow>,
        from_entry: u32,
    ) -> Result<Vec<Arc<JobRow>>, Failure> {
        if from_entry == 0 && parent.state().is_open() {
            return Ok(Vec::new());
        }
        let (key, parent) = (
            self.key_unless_erased(context, parent).await?,
            parent.clone(),
        );
        let read = self.replica.read_view(move |state, rows| {
            let positions = journal_positions(state, rows, &parent)?;
            let outline = Outline::read(state, &positions, key.as_deref())?;
            let cut = match from_entry {
                0 => outline.final_failure().unwrap_or(u32::MAX),
                number => number,
            };
            awaited_again(state, rows, &parent, (&outline, &positions), cut)
        });
        read.await
    }

    /// Why a child can't be retried along with its parent, if so.
    async fn child_risk(
        &self,
        context: &RequestContext,
        parent: &JobRow,
        child: &Arc<JobRow>,
        tools: &dyn CurrentTools,
    ) -> Result<Option<RetryRisk>, Failure> {
        let session = self.resolve_session(context, &child.session_id).await;
        match session.and_then(|_| self.check_may_read_values(context, child)) {
            Err(Failure::Rejected(_)) => {
                let message = "you may not retry one of its failed children".to_owned();
                return Ok(Some(risk(RISKY_CHILD, "", message)));
            }
            result => result?,
        }
        let mut risks = self.own_plan(context, child, 0, tools).await?.risks;
        // The parent's cancellation is what this retry undoes.
        if !was_cancelled_with(child, parent) {
            if child.state() == JobState::Cancelled {
                risks.push(risk(RISKY_CHILD, "", "it was cancelled on purpose".into()));
            }
            risks.extend(self.parent_risk(context, child).await);
        }
        let (id, causes) = (child.id(), describe_risks(&risks));
        let message = format!("its child {id} would have to run again, which is risky ({causes})");
        Ok((!risks.is_empty()).then(|| risk(RISKY_CHILD, &id, message)))
    }
}

/// The children whose failure a cut drops, and those that a cancellation has ended while the parent was waiting for them. A
/// child whose submit is dropped doesn't count, because the rerun may submit another one.
fn awaited_again(
    state: &StateStore,
    rows: &StateView<'_>,
    parent: &JobRow,
    (outline, positions): (&Outline, &[u64]),
    cut: u32,
) -> Result<Vec<Arc<JobRow>>, Failure> {
    let kept = outline.operations_from(0).filter(|it| it.number < cut);
    let submitted: BTreeSet<_> = kept.flat_map(|it| outline.children(it)).collect();
    let failures = outline.entries_from(cut).filter(|it| it.is_failure());
    let failures: BTreeSet<_> = failures.map(Entry::first_number).collect();
    let mut children = Vec::new();
    for wait in outline.operations_from(0).filter(|it| awaits_jobs(it)) {
        let is_dropped = failures.contains(&wait.number) && !wait.is_join();
        if !is_dropped && outline.outcome(wait) != Outcome::Pending {
            continue;
        }
        for id in wait.observed.iter().filter(|id| submitted.contains(id)) {
            let (name, session_id) = id.split_once('@').unwrap_or_default();
            let Some(child) = rows.job(session_id, name)? else {
                continue;
            };
            let has_failed = matches!(child.state(), JobState::Failed | JobState::Cancelled);
            if (is_dropped && has_failed) || was_cancelled_with(&child, parent) {
                // A later job may have taken the child's name.
                let first_submit = FirstRun::of(state, &child)?.submitted;
                let began = positions.get(wait.number as usize - 1);
                if began.is_some_and(|began| first_submit < *began) {
                    children.push(child);
                }
            }
        }
    }
    Ok(children)
}

/// The result of a job in another session is polled in a step.
fn awaits_jobs(entry: &Entry) -> bool {
    entry.kind == Kind::Jobs || (entry.kind == Kind::Step && entry.name == "result")
}

fn was_cancelled_with(child: &JobRow, parent: &JobRow) -> bool {
    [child, parent]
        .iter()
        .all(|it| it.state() == JobState::Cancelled)
        && child.changed_ms >= parent.changed_ms
}
