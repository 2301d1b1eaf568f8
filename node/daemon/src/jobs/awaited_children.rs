//! Finds the jobs that a cancel reaches: the children that a workflow has submitted, still awaits, and shares with no other job.
//!
//! A child that hasn't started is cancelled. A started workflow is stopped, so that its cleanup runs, and the cancel goes on
//! to its own children. Any other started job finishes, because it couldn't clean up.
//!
//! A named child in another session carries on. Other workflows may have submitted the same name, and no row shows their polls.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use snakepit_keys::Key;
use snakepit_machine::{
    AwaitedChild, EntryPhase, JobRow, JobRows as _, PARENT, Row, RowKey, Rows as _, StoppedJob,
};
use snakepit_storage::{StateStore, StateView};

use super::entry::{Entry, Kind, take_entry};
use super::keys::looks_generated;
use super::read::submit_event_at;
use super::{Jobs, first_submit, parse_job_id};
use crate::failure::Failure;
use crate::replica::events::event_at;

/// Whether a job's tool is a workflow. Its row doesn't tell before its first journal entry.
pub(crate) type IsWorkflow<'a> = &'a (dyn Fn(&JobRow) -> bool + Sync);

/// An open job that its parent awaits.
struct Child {
    row: Arc<JobRow>,
    has_journal: bool,
    is_stopped: bool,
    /// The open jobs that wait for it, by the positions of their submits.
    waiters: Vec<u64>,
}

impl Jobs {
    /// The jobs to stop together with these ones, each after its parent and after the jobs that wait for it.
    pub(super) async fn awaited_children(
        &self,
        cancelled: &[Arc<JobRow>],
        is_workflow: IsWorkflow<'_>,
    ) -> Result<Vec<AwaitedChild>, Failure> {
        let mut ending = BTreeSet::from_iter(cancelled.iter().map(|job| job.submitted));
        let mut parents = Vec::from_iter(cancelled.iter().map(|job| (job.clone(), stopped(job))));
        let mut found = Vec::new();
        while let Some((parent, ancestor)) = parents.pop() {
            for child in self.children_awaited_by(parent).await? {
                let row = child.row;
                let can_stop = row.attempts == 0 || child.has_journal || is_workflow(&row);
                let is_needed = child.waiters.iter().any(|job| !ending.contains(job));
                // A workflow that is already stopped may await its compensations.
                if can_stop && !is_needed && !child.is_stopped && ending.insert(row.submitted) {
                    found.push(AwaitedChild {
                        session_id: row.session_id.clone(),
                        job: stopped(&row),
                        ancestor: ancestor.clone(),
                    });
                    parents.extend(child.has_journal.then(|| (row, ancestor.clone())));
                }
            }
        }
        Ok(found)
    }

    /// The latest child comes first, because it may wait for an earlier one.
    async fn children_awaited_by(&self, parent: Arc<JobRow>) -> Result<Vec<Child>, Failure> {
        // A cancel must work without the key, which is only needed for the children in other sessions.
        let context = self.replica.context_without_admission(Default::default());
        let key = self.replica.session_key(&context, &parent.session_id).await;
        let (key, id) = (key.unwrap_or_default(), parent.id());
        let read = self.replica.read_view(move |state, rows| {
            let Some(first) = first_submit(state, rows, &parent)? else {
                return Ok(Vec::new());
            };
            let mut children = Vec::new();
            for id in awaited_ids(state, rows, &parent, key.as_deref())? {
                if let Some(id) = parse_job_id(&id)
                    && (id.session == parent.session_id || looks_generated(&id.name))
                    && let Some(row) = rows.open_job(&id.session, &id.name)?
                    && row.cron.is_empty()
                    && submit_event_at(state, row.submitted)?.metadata.get(PARENT)
                        == Some(&first.to_string())
                {
                    children.push(Child::read(rows, row)?);
                }
            }
            children.sort_by_key(|child| std::cmp::Reverse(child.row.submitted));
            Ok(children)
        });
        match read.await {
            // Cancelling is the way out for a job whose events are lost.
            Err(Failure::Storage(error)) => {
                tracing::warn!("cannot find the children of job {id}, so they carry on: {error}");
                Ok(Vec::new())
            }
            result => result,
        }
    }
}

impl Child {
    fn read(rows: &StateView<'_>, row: Arc<JobRow>) -> Result<Self, Failure> {
        let mut waiters = Vec::new();
        for dependent in &row.dependents {
            let job = rows.open_job(&row.session_id, &dependent.name)?;
            waiters.extend(
                job.map(|job| job.submitted)
                    .filter(|it| *it == dependent.submitted),
            );
        }
        if let Some(Row::JobWaiters(joiners)) = rows.get(&RowKey::JobJoiners(row.submitted))? {
            for name in joiners.keys() {
                let job = rows.open_job(&row.session_id, name)?;
                waiters.extend(job.map(|job| job.submitted));
            }
        }
        let workflow = rows.workflow(&row.session_id, &row.name)?;
        Ok(Self {
            has_journal: workflow.is_some(),
            is_stopped: row.is_stopped() || workflow.is_some_and(|it| it.stop > 0),
            waiters,
            row,
        })
    }
}

/// The ids of the jobs in a journal's unfinished waits.
fn awaited_ids(
    state: &StateStore,
    rows: &StateView<'_>,
    job: &JobRow,
    key: Option<&Key>,
) -> Result<BTreeSet<String>, Failure> {
    let (mut waits, mut ends) = (BTreeMap::new(), BTreeMap::new());
    for position in rows.journal(&job.session_id, &job.name)? {
        let stored = take_entry(&mut event_at(state, position)?, key)?;
        let entry = Entry::decode(&stored, &job.session_id);
        if let Some(number) = entry.first_dropped() {
            waits.split_off(&number);
            ends.split_off(&number);
        } else if entry.phase == Some(EntryPhase::End) {
            ends.insert(entry.number, entry.start);
        } else if entry.kind == Kind::Jobs {
            waits.insert(entry.number, entry.observed);
        } else if entry.kind == Kind::Step {
            let number = entry.number;
            waits.insert(
                number,
                entry.dependencies_outside(&job.session_id).collect(),
            );
        }
    }
    for start in ends.values() {
        waits.remove(start);
    }
    Ok(waits.into_values().flatten().collect())
}

fn stopped(job: &JobRow) -> StoppedJob {
    StoppedJob {
        name: job.name.clone(),
        submitted: job.submitted,
        ..StoppedJob::default()
    }
}
