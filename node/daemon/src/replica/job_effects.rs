//! Detects the reuse of a request id for a different job request. Otherwise, the stored answer would report a submit,
//! retry or cancellation that never happened.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use snakepit_machine::{
    Answer, Body, EntryPhase, Event, JobRows as _, Origin, Payload, Replace, RowsExt as _,
    SubmitJob, submit_digest,
};
use snakepit_storage::StateStore;

use crate::failure::Failure;
use crate::replica::events::find_last_event;
use crate::replica::{Replica, request_ids};

/// Maximum number of a session's events to search for jobs whose rows are gone.
const SEARCHED_EVENTS_MAX: usize = 100_000;

/// What a successful request guarantees about one job.
#[derive(Debug)]
pub(crate) struct JobEffect {
    change: Change,
    no_op_if: NoOpIf,
    /// If nonzero, the request only applies to the job submitted at this position.
    position: u64,
}

/// A job's name, and what happens to it.
type Change = (String, Action);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    /// A submit, with its tool name and digest.
    Submit(String, Vec<u8>),
    Retry,
    Cancel,
    Stop,
    /// An answer to the question with this id.
    Answer(u64),
}

impl Action {
    fn submit(tool: &str, digest: &[u8]) -> Self {
        Self::Submit(tool.to_owned(), submit_digest(digest).to_vec())
    }
}

/// The condition on an existing job under which a request succeeds as a no-op.
#[derive(Clone, Copy, Debug, PartialEq)]
enum NoOpIf {
    Never,
    SameSubmit,
    SameSubmitAndOpen,
    FinishedOrReplaced,
}

/// A job as the original request found it.
struct ExistingJob {
    submit: Action,
    /// The position of its submit event.
    position: u64,
    is_open: bool,
}

impl JobEffect {
    /// Returns a command's effects. In a sealed session, the command must already be encrypted, because encryption
    /// changes its digests.
    pub(crate) fn all_from_command(body: &Body) -> Vec<Self> {
        match body {
            Body::CommitJobs(body) => body.submit.iter().map(Self::from_submit).collect(),
            Body::CutJournal(body) => vec![Self::retry(&body.name, 0)],
            Body::StopJobs(body)
            | Body::CancelWithChildren(snakepit_machine::CancelWithChildren {
                cancel: body, ..
            }) => Vec::from_iter(body.jobs.iter().map(|job| Self {
                change: match body.outcome {
                    snakepit_machine::StopOutcome::Requested => (job.name.clone(), Action::Stop),
                    _ => (job.name.clone(), Action::Cancel),
                },
                no_op_if: NoOpIf::FinishedOrReplaced,
                position: job.submitted,
            })),
            Body::AnswerJob(body) => vec![Self {
                change: (body.name.clone(), Action::Answer(body.question)),
                no_op_if: NoOpIf::Never,
                position: 0,
            }],
            _ => Vec::new(),
        }
    }

    fn from_submit(job: &SubmitJob) -> Self {
        let no_op_if = match job.replace {
            Replace::EndedAt(_) => return Self::retry(&job.name, 0),
            Replace::Never => NoOpIf::SameSubmit,
            Replace::Always if job.cron.is_empty() => NoOpIf::Never,
            Replace::Always => NoOpIf::SameSubmitAndOpen,
        };
        let action = Action::submit(&job.tool, &job.digest);
        Self {
            change: (job.name.clone(), action),
            no_op_if,
            position: 0,
        }
    }

    pub(crate) fn retry(name: &str, position: u64) -> Self {
        Self {
            change: (name.to_owned(), Action::Retry),
            no_op_if: NoOpIf::Never,
            position,
        }
    }

    /// Whether the request would have succeeded without changing this job.
    fn is_no_op_for(&self, job: &ExistingJob) -> bool {
        let is_equal = self.change.1 == job.submit;
        match self.no_op_if {
            NoOpIf::Never => false,
            NoOpIf::SameSubmit => is_equal,
            NoOpIf::SameSubmitAndOpen => is_equal && job.is_open,
            NoOpIf::FinishedOrReplaced => {
                !job.is_open || ![0, job.position].contains(&self.position)
            }
        }
    }
}

/// The error for a reused request id whose stored answer doesn't apply to this job.
pub(crate) fn job_request_mismatch_error(name: &str) -> Failure {
    Failure::key_reused(format!(
        "the request id was already used for a request that differs in job {name}, so nothing was changed; hint: use a new id for each request, and the same job_name when you retry one"
    ))
}

impl Replica {
    /// Fails unless the request that produced a stored answer had these effects. This node must already have applied
    /// that request.
    pub(crate) async fn check_job_effects(
        &self,
        session_id: &str,
        (origin, answer): (&Origin, &Answer),
        effects: Vec<JobEffect>,
    ) -> Result<(), Failure> {
        let (id, origin, answer) = (session_id.to_owned(), origin.clone(), answer.clone());
        let read = self.read_blocking(move |state| {
            let last_event = request_ids::find_answer_event(state, &id, &origin, &answer)?;
            let applied_changes = changes_made_by_request(state, &last_event)?;
            // If several submits share a name, the last one wins.
            let effects = BTreeMap::from_iter(effects.iter().map(|it| (&it.change.0, it)));
            let possible_no_ops = effects
                .values()
                .filter(|it| it.no_op_if != NoOpIf::Never && !applied_changes.contains(&it.change));
            let existing_jobs =
                jobs_at(state, &last_event, possible_no_ops.map(|it| &*it.change.0))?;
            for (name, effect) in effects {
                let is_done = applied_changes.contains(&effect.change)
                    || existing_jobs
                        .get(name)
                        .is_some_and(|job| effect.is_no_op_for(job));
                if !is_done || effect.position >= last_event.position {
                    return Ok(Err(job_request_mismatch_error(name)));
                }
            }
            Ok(Ok(()))
        });
        read.await
            .map_err(|failure| request_ids::first_attempt_not_found_error(&failure))?
    }
}

/// Returns the job changes made by the request whose final event is `last_event`.
fn changes_made_by_request(state: &StateStore, last_event: &Event) -> io::Result<BTreeSet<Change>> {
    if let Some(Answer::JobsStopped { names }) = &last_event.answer {
        // A stop request may have cancelled its job outright. That is listed as `Cancel` here, and a retry of the stop
        // still matches, because stopping a finished job is a no-op.
        let to_change = |name: &String| match last_event.payload {
            Payload::JobStopRequested(_) => (name.clone(), Action::Stop),
            _ => (name.clone(), Action::Cancel),
        };
        return Ok(names.iter().map(to_change).collect());
    }
    if let Payload::JobAnswered(answer) = &last_event.payload {
        return Ok([(answer.name.clone(), Action::Answer(answer.question))].into());
    }
    if let Payload::JobEntryRecorded(entry) = &last_event.payload
        && entry.phase == EntryPhase::Cut.name()
    {
        return Ok([(entry.name.clone(), Action::Retry)].into());
    }
    let mut changes = BTreeSet::new();
    find_last_event(
        state,
        &last_event.session_id,
        last_event.position,
        |event| {
            let is_from_request =
                event.raft_index == last_event.raft_index && event.cause == last_event.cause;
            if is_from_request && let Payload::JobSubmitted(job) = &event.payload {
                let action = match job.retried {
                    0 => Action::submit(&job.tool, &job.digest),
                    _ => Action::Retry,
                };
                changes.insert((job.name.clone(), action));
            }
            !is_from_request
        },
    )?;
    Ok(changes)
}

/// Looks up the jobs that had these names as of `last_event`.
fn jobs_at<'a>(
    state: &StateStore,
    last_event: &Event,
    names: impl Iterator<Item = &'a str>,
) -> Result<BTreeMap<String, ExistingJob>, Failure> {
    let (id, mut existing_jobs) = (&last_event.session_id, BTreeMap::new());
    // The names to search the log for, and whether each job appears to be open so far.
    let mut unresolved = BTreeMap::new();
    for name in names {
        match state.with_view(|rows| rows.job(id, name))? {
            Some(row) if row.submitted <= last_event.position => {
                let job = ExistingJob {
                    submit: Action::submit(&row.tool, &row.digest),
                    position: row.submitted,
                    is_open: row.state().is_open() || row.position > last_event.position,
                };
                existing_jobs.insert(name.to_owned(), job);
            }
            // The session exists but has no such job, so a new request would not find it either. Don't search the log.
            None if state.rows().session(id)?.is_some() => {}
            _ => {
                unresolved.insert(name, true);
            }
        }
    }
    if unresolved.is_empty() {
        return Ok(existing_jobs);
    }
    let mut searched = 0;
    find_last_event(state, id, last_event.position, |event| {
        match &event.payload {
            Payload::SessionCreated(_) => unresolved.clear(),
            Payload::JobEnded(ended) => {
                if let Some(is_open) = unresolved.get_mut(&*ended.name) {
                    *is_open = false;
                }
            }
            Payload::JobSubmitted(submitted) => {
                if let Some(is_open) = unresolved.remove(&*submitted.name) {
                    let job = ExistingJob {
                        submit: Action::submit(&submitted.tool, &submitted.digest),
                        position: event.position,
                        is_open,
                    };
                    existing_jobs.insert(submitted.name.clone(), job);
                }
            }
            _ => {}
        }
        searched += 1;
        unresolved.is_empty() || searched == SEARCHED_EVENTS_MAX
    })?;
    match unresolved.keys().next() {
        None => Ok(existing_jobs),
        Some(name) => Err(io::Error::other(format!(
            "job {name} is not in the {searched} events before it"
        ))
        .into()),
    }
}
