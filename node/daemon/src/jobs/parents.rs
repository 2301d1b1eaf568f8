//! Finds the workflows above a job, to tell whether they still need it. A job's first submit names the attempt that caused it.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use snakepit_machine::stored::JobStarted;
use snakepit_machine::wording::without_hint;
use snakepit_machine::{JobRow, JobRows as _, JobState, Payload, attempt_of};
use snakepit_proto::session::RetryRisk;
use snakepit_schedule::is_scheduled;
use snakepit_storage::{StateStore, StateView};

use super::Jobs;
use super::outline::{Outline, SEARCHED_EVENTS_MAX, journal_positions};
use super::risks::{Child, moved_on, risk};
use super::superseded::{FirstRun, later_job};
use crate::failure::{Failure, invalid_data};
use crate::replica::events::{decode_event, event_at, find_last_event};
use crate::request::RequestContext;

/// Maximum number of workflows above a job that are checked.
const ANCESTORS_MAX: usize = 32;

/// What was read about the latest parents. Without it, each child of a fan-out would read the same journal.
#[derive(Default)]
pub(super) struct ParentCache {
    /// By the positions of the job's last event and last entry.
    outlines: Recent<(u64, u64), Arc<Outline>>,
    /// Whether an attempt was a workflow's, by the position of its start.
    is_workflow: Recent<u64, bool>,
    /// The position up to which nothing has superseded a job, or 0, by the position of its last event.
    checked: Recent<u64, Arc<AtomicU64>>,
}

impl std::fmt::Debug for ParentCache {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("ParentCache")
            .finish_non_exhaustive()
    }
}

#[derive(Default)]
struct Recent<K, V>(Mutex<VecDeque<(K, V)>>);

impl<K: PartialEq, V: Clone> Recent<K, V> {
    fn get_or_read(&self, key: K, read: impl FnOnce() -> Result<V, Failure>) -> Result<V, Failure> {
        let items = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, value)) = items().iter().find(|(other, _)| *other == key) {
            return Ok(value.clone());
        }
        let value = read()?;
        let mut items = items();
        items.push_front((key, value.clone()));
        items.truncate(ANCESTORS_MAX);
        Ok(value)
    }
}

/// The attempt that has submitted a job.
struct Submitter {
    session_id: String,
    start: JobStarted,
    /// The positions of that start, and of the submit.
    started: u64,
    submitted_child: u64,
}

enum Parent {
    /// Only a journal tells what a job has done about its children. Its row may be gone.
    NoWorkflow(Option<Arc<JobRow>>),
    MovedOn(&'static str),
    Superseded,
    NeedsChild(Arc<JobRow>),
}

impl Jobs {
    /// The risk that a workflow above a job no longer expects it to run.
    pub(super) async fn parent_risk(
        &self,
        context: &RequestContext,
        job: &Arc<JobRow>,
    ) -> Option<RetryRisk> {
        let found = self.check_ancestors(context, job.clone()).await;
        found.unwrap_or_else(|failure| {
            let cause = failure.to_string();
            let message = match context.may_read_log() {
                true => format!("its parent can't be checked: {}", without_hint(&cause)),
                false => "its parent can't be checked".to_owned(),
            };
            Some(risk("parent", "", message))
        })
    }

    async fn check_ancestors(
        &self,
        context: &RequestContext,
        mut job: Arc<JobRow>,
    ) -> Result<Option<RetryRisk>, Failure> {
        // Above a job without a journal, nothing tells whether the job is still awaited.
        let mut reads_journals = true;
        for depth in 0..ANCESTORS_MAX {
            let submitted = job.submitted;
            let read = self
                .replica
                .read_blocking(move |state| Submitter::find(state, submitted));
            let Some(submitter) = read.await? else {
                return Ok(None);
            };
            let id = match context.check_session(&submitter.session_id) {
                Ok(()) => format!("{}@{}", submitter.start.name, submitter.session_id),
                Err(_) => String::new(),
            };
            let has_failed = matches!(job.state(), JobState::Failed | JobState::Cancelled);
            let child = Child {
                id: job.id(),
                submitted: submitter.submitted_child,
                is_outcome_replaced: has_failed || (depth == 0 && !job.state().is_open()),
            };
            let child = reads_journals.then_some(child);
            let (kind, how) = match self.check_parent(context, submitter, child).await? {
                Parent::NoWorkflow(None) => return Ok(None),
                Parent::NoWorkflow(Some(parent)) => {
                    (job, reads_journals) = (parent, false);
                    continue;
                }
                Parent::NeedsChild(parent) => {
                    job = parent;
                    continue;
                }
                Parent::MovedOn(how) => ("parent", how),
                Parent::Superseded => ("superseded", "may have been superseded by later work"),
            };
            let relation = if depth == 0 { "parent" } else { "ancestor" };
            let message = match id.is_empty() {
                true => format!("its {relation} in another session may have moved on"),
                false => format!("its {relation} {id} {how}"),
            };
            return Ok(Some(risk(kind, &id, message)));
        }
        let message = format!("only {ANCESTORS_MAX} of its ancestors were checked");
        // Plain jobs that submit their successors form long chains.
        Ok(reads_journals.then(|| risk("parent", "", message)))
    }

    /// Without a `child`, this only checks whether the parent is superseded.
    async fn check_parent(
        &self,
        context: &RequestContext,
        submitter: Submitter,
        child: Option<Child>,
    ) -> Result<Parent, Failure> {
        let session_id = &submitter.session_id;
        let key = match child {
            Some(_) => self.replica.session_key(context, session_id).await?,
            None => None,
        };
        let cache = self.parents.clone();
        let read = self.replica.read_view(move |state, rows| {
            let parent = submitter.job(state, rows)?;
            if submitter.is_superseded(state, rows, parent.as_deref(), &cache)? {
                return Ok(Parent::Superseded);
            }
            let Some(child) = child else {
                return Ok(Parent::NoWorkflow(parent));
            };
            let is_workflow = || submitter.is_workflow(state);
            if !cache
                .is_workflow
                .get_or_read(submitter.started, is_workflow)?
            {
                return Ok(Parent::NoWorkflow(parent));
            }
            let Some(parent) = parent else {
                return Ok(Parent::MovedOn("no longer exists"));
            };
            let last_entry = rows.workflow_of(&parent)?.map_or(0, |row| row.last_entry);
            let outline = cache
                .outlines
                .get_or_read((parent.last_event, last_entry), || {
                    let positions = journal_positions(state, rows, &parent)?;
                    Outline::read(state, &positions, key.as_deref()).map(Arc::new)
                })?;
            Ok(match moved_on(&outline, parent.state(), &child) {
                Some(how) => Parent::MovedOn(how),
                None => Parent::NeedsChild(parent),
            })
        });
        read.await
    }
}

impl Submitter {
    /// `None` unless a job has caused the first submit of the job that was submitted or retried at this position.
    fn find(state: &StateStore, submitted: u64) -> Result<Option<Self>, Failure> {
        let submit = event_at(state, FirstRun::before(state, submitted, None)?.submitted)?;
        let Some(attempt) = attempt_of(&submit.cause.call_id) else {
            return Ok(None);
        };
        if let Some(stored) = state.call_events(attempt, 1, 1, usize::MAX)?.first() {
            let event = decode_event(stored)?;
            if let Payload::JobStarted(start) = event.payload {
                return Ok(Some(Self {
                    session_id: event.session_id,
                    start,
                    started: event.position,
                    submitted_child: submit.position,
                }));
            }
        }
        Err(invalid_data(format!("the log lacks the start of attempt {attempt}")).into())
    }

    /// Its job, unless that is gone or another one has taken the name.
    fn job(
        &self,
        state: &StateStore,
        rows: &StateView<'_>,
    ) -> Result<Option<Arc<JobRow>>, Failure> {
        let Some(job) = rows.job(&self.session_id, &self.start.name)? else {
            return Ok(None);
        };
        Ok((FirstRun::of(state, &job)?.submitted <= self.start.submitted).then_some(job))
    }

    /// Whether later work may have submitted the child again. A serial job that has succeeded promises no order for its children.
    fn is_superseded(
        &self,
        state: &StateStore,
        rows: &StateView<'_>,
        job: Option<&JobRow>,
        cache: &ParentCache,
    ) -> Result<bool, Failure> {
        let job = match (job, self.start.next_ms) {
            (None, next_ms) => return Ok(next_ms > 0),
            (Some(cron), next_ms @ 1..) => return Ok(cron.started_ms >= next_ms),
            (Some(job), 0) => job,
        };
        if job.state() == JobState::Succeeded && !is_scheduled(rows, job)? {
            return Ok(false);
        }
        let checked = cache
            .checked
            .get_or_read(job.last_event, || Ok(Arc::default()))?;
        let position = Some(checked.load(Ordering::Relaxed)).filter(|it| *it > 0);
        let is_superseded = later_job(state, rows, job, position)?.is_some();
        if !is_superseded {
            checked.store(rows.chain_head()?.0, Ordering::Relaxed);
        }
        Ok(is_superseded)
    }

    /// Whether the attempt has recorded an entry. The log knows this even if the job or its journal is gone.
    fn is_workflow(&self, state: &StateStore) -> Result<bool, Failure> {
        let is_running = state.rows().attempt(&self.start.call_id)?.is_some();
        let later = state.call_events(&self.start.call_id, self.submitted_child, 1, usize::MAX)?;
        let end = later
            .first()
            .map_or(self.submitted_child, |end| end.position);
        let end = if is_running {
            state.head().position
        } else {
            end
        };
        let mut searched = 0;
        let found = find_last_event(state, &self.session_id, end, |event| {
            searched += 1;
            let is_entry = matches!(&event.payload, Payload::JobEntryRecorded(entry) if entry.name == self.start.name);
            is_entry || event.position <= self.started || searched == SEARCHED_EVENTS_MAX
        })?;
        Ok(found.is_some_and(|event| event.position > self.started))
    }
}
