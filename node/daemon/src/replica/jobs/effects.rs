//! Compares a request about jobs with the first request that had its id. If a caller uses an id twice, the stored answer
//! would otherwise report a submit, a retry or a cancellation that has not happened.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use snakepit_machine::{
    Answer, Body, Event, JobRow, JobRows as _, Origin, Payload, Replace, RowsExt as _, SubmitJob,
};
use snakepit_storage::StateStore;

use crate::failure::{Failure, invalid_data};
use crate::replica::{Replica, repeats};

/// What the success of a request promises about one job.
#[derive(Debug)]
pub(in crate::replica) struct JobEffect {
    change: Change,
    unless: Unless,
    /// The position of the only job that the request means, or 0.
    position: u64,
}

/// The name of a job, and what happens to it.
type Change = (String, Action);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Action {
    /// The tool and the digest.
    Submit(String, Vec<u8>),
    Retry,
    Cancel,
}

/// With which existing job a request succeeds without changing it.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Unless {
    Never,
    Equal,
    EqualAndOpen,
    EndedOrOther,
}

impl JobEffect {
    /// The effects of a command. In a sealed session it must be encrypted already, because this changes its digests.
    pub(in crate::replica) fn all_of(body: &Body) -> Vec<Self> {
        match body {
            Body::CommitJobs(body) => body.submit.iter().map(Self::of_submit).collect(),
            Body::StopJobs(body) => Vec::from_iter(body.jobs.iter().map(|job| Self {
                change: (job.name.clone(), Action::Cancel),
                unless: Unless::EndedOrOther,
                position: job.submitted,
            })),
            _ => Vec::new(),
        }
    }

    fn of_submit(job: &SubmitJob) -> Self {
        let unless = match job.replace {
            Replace::EndedAt(_) => return Self::retry(&job.name, 0),
            Replace::Never => Unless::Equal,
            Replace::Always if job.cron.is_empty() => Unless::Never,
            Replace::Always => Unless::EqualAndOpen,
        };
        let action = Action::Submit(job.tool.clone(), job.digest.clone());
        Self {
            change: (job.name.clone(), action),
            unless,
            position: 0,
        }
    }

    pub(super) fn retry(name: &str, position: u64) -> Self {
        Self {
            change: (name.to_owned(), Action::Retry),
            unless: Unless::Never,
            position,
        }
    }

    /// Whether the first request may have had no need for this change. `answered` is the position of its last event. If the
    /// job has changed too much since then, the id is trusted: a correct repeat must get its first answer.
    fn was_needless(&self, job: &JobRow, answered: u64) -> bool {
        let is_equal = self.change.1 == Action::Submit(job.tool.clone(), job.digest.clone());
        let is_open = job.state().is_open();
        match self.unless {
            Unless::Never => false,
            _ if job.submitted > answered => true,
            Unless::Equal => is_equal,
            Unless::EqualAndOpen => is_equal && (is_open || job.position > answered),
            Unless::EndedOrOther => !is_open || ![0, job.submitted].contains(&self.position),
        }
    }
}

/// The error for a request whose stored answer is wrong about this job.
pub(super) fn id_reused(name: &str) -> Failure {
    Failure::Invalid(format!(
        "the request id was already used for a request that differs in job {name}, so nothing was changed; hint: use a new id for each request, and the same job_name when you repeat one"
    ))
}

impl Replica {
    /// Fails unless the request of a stored answer has had these effects. This node must have applied it.
    pub(in crate::replica) async fn check_job_effects(
        &self,
        session_id: &str,
        (origin, answer): (&Origin, &Answer),
        effects: Vec<JobEffect>,
    ) -> Result<(), Failure> {
        let (id, origin, answer) = (session_id.to_owned(), origin.clone(), answer.clone());
        let read = self.read_blocking(move |state| {
            let last = repeats::answering_event(state, &id, &origin, &answer)?;
            let made = changes_up_to(state, &last)?;
            // Of several submits with one name, the last one counts.
            let effects = BTreeMap::from_iter(effects.iter().map(|it| (&it.change.0, it)));
            state.with_view(|rows| {
                for (name, effect) in effects {
                    let is_done = made.contains(&effect.change)
                        || match rows.job(&id, name).map_err(invalid_data)? {
                            Some(job) => effect.was_needless(&job, last.position),
                            None => rows.session(&id).map_err(invalid_data)?.is_none(),
                        };
                    if !is_done || effect.position >= last.position {
                        return Ok(Err(id_reused(name)));
                    }
                }
                Ok(Ok(()))
            })
        });
        read.await.map_err(|failure| repeats::not_found(&failure))?
    }
}

/// What the request with this last event has done to jobs.
fn changes_up_to(state: &StateStore, last: &Event) -> io::Result<BTreeSet<Change>> {
    if let Some(Answer::JobsStopped { names }) = &last.answer {
        let cancel = |name: &String| (name.clone(), Action::Cancel);
        return Ok(names.iter().map(cancel).collect());
    }
    let mut changes = BTreeSet::new();
    repeats::find_back(state, &last.session_id, last.position, |event| {
        let is_own = event.raft_index == last.raft_index && event.cause == last.cause;
        if is_own && let Payload::JobSubmitted(job) = &event.payload {
            let action = match job.retried {
                0 => Action::Submit(job.tool.clone(), job.digest.clone()),
                _ => Action::Retry,
            };
            changes.insert((job.name.clone(), action));
        }
        !is_own
    })?;
    Ok(changes)
}
