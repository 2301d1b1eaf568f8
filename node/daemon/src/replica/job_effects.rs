//! Compares a request about jobs with the first request that had its id. If a caller uses an id twice, the stored answer
//! would otherwise report a submit, a retry or a cancellation that has not happened.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use snakepit_machine::{
    Answer, Body, Event, JobRows as _, Origin, Payload, Replace, RowsExt as _, SubmitJob,
    submit_digest,
};
use snakepit_storage::StateStore;

use crate::failure::{Failure, invalid_data};
use crate::replica::{Replica, repeats};

/// How many earlier events of a session are searched for jobs whose rows are gone.
const SEARCHED_EVENTS_MAX: usize = 100_000;

/// What the success of a request promises about one job.
#[derive(Debug)]
pub(crate) struct JobEffect {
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
    Stop,
}

impl Action {
    fn submit(tool: &str, digest: &[u8]) -> Self {
        Self::Submit(tool.to_owned(), submit_digest(digest).to_vec())
    }
}

/// With which existing job a request succeeds without changing it.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Unless {
    Never,
    Equal,
    EqualAndOpen,
    EndedOrOther,
}

/// A job as the first request has found it.
struct Found {
    submit: Action,
    /// The position of its submit.
    position: u64,
    is_open: bool,
}

impl JobEffect {
    /// The effects of a command. In a sealed session it must be encrypted already, because this changes its digests.
    pub(crate) fn all_of(body: &Body) -> Vec<Self> {
        match body {
            Body::CommitJobs(body) => body.submit.iter().map(Self::of_submit).collect(),
            Body::StopJobs(body) => Vec::from_iter(body.jobs.iter().map(|job| Self {
                change: match body.outcome {
                    snakepit_machine::StopOutcome::Requested => (job.name.clone(), Action::Stop),
                    _ => (job.name.clone(), Action::Cancel),
                },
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
        let action = Action::submit(&job.tool, &job.digest);
        Self {
            change: (job.name.clone(), action),
            unless,
            position: 0,
        }
    }

    pub(crate) fn retry(name: &str, position: u64) -> Self {
        Self {
            change: (name.to_owned(), Action::Retry),
            unless: Unless::Never,
            position,
        }
    }

    /// Whether a request that has found this job had no need for the change.
    fn was_needless(&self, job: &Found) -> bool {
        let is_equal = self.change.1 == job.submit;
        match self.unless {
            Unless::Never => false,
            Unless::Equal => is_equal,
            Unless::EqualAndOpen => is_equal && job.is_open,
            Unless::EndedOrOther => !job.is_open || ![0, job.position].contains(&self.position),
        }
    }
}

/// The error for a request whose stored answer is wrong about this job.
pub(crate) fn id_reused(name: &str) -> Failure {
    Failure::key_reused(format!(
        "the request id was already used for a request that differs in job {name}, so nothing was changed; hint: use a new id for each request, and the same job_name when you retry one"
    ))
}

impl Replica {
    /// Fails unless the request of a stored answer has had these effects. This node must have applied it.
    pub(crate) async fn check_job_effects(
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
            let unchanged = effects
                .values()
                .filter(|it| it.unless != Unless::Never && !made.contains(&it.change));
            let found = jobs_at(state, &last, unchanged.map(|it| &*it.change.0))?;
            for (name, effect) in effects {
                let is_done = made.contains(&effect.change)
                    || found.get(name).is_some_and(|job| effect.was_needless(job));
                if !is_done || effect.position >= last.position {
                    return Ok(Err(id_reused(name)));
                }
            }
            Ok(Ok(()))
        });
        read.await.map_err(|failure| repeats::not_found(&failure))?
    }
}

/// What the request with this last event has done to jobs.
fn changes_up_to(state: &StateStore, last: &Event) -> io::Result<BTreeSet<Change>> {
    if let Some(Answer::JobsStopped { names }) = &last.answer {
        // A stop that has cancelled its job counts as needless, because the job has ended.
        let cancel = |name: &String| match last.payload {
            Payload::JobStopRequested(_) => (name.clone(), Action::Stop),
            _ => (name.clone(), Action::Cancel),
        };
        return Ok(names.iter().map(cancel).collect());
    }
    let mut changes = BTreeSet::new();
    repeats::find_back(state, &last.session_id, last.position, |event| {
        let is_own = event.raft_index == last.raft_index && event.cause == last.cause;
        if is_own && let Payload::JobSubmitted(job) = &event.payload {
            let action = match job.retried {
                0 => Action::submit(&job.tool, &job.digest),
                _ => Action::Retry,
            };
            changes.insert((job.name.clone(), action));
        }
        !is_own
    })?;
    Ok(changes)
}

/// The jobs that had these names after the event `last`.
fn jobs_at<'a>(
    state: &StateStore,
    last: &Event,
    names: impl Iterator<Item = &'a str>,
) -> io::Result<BTreeMap<String, Found>> {
    let (id, mut found) = (&last.session_id, BTreeMap::new());
    // The names that only the log can tell about, and whether their jobs seem open.
    let mut wanted = BTreeMap::new();
    for name in names {
        match state
            .with_view(|rows| rows.job(id, name))
            .map_err(invalid_data)?
        {
            Some(row) if row.submitted <= last.position => {
                let job = Found {
                    submit: Action::submit(&row.tool, &row.digest),
                    position: row.submitted,
                    is_open: row.state().is_open() || row.position > last.position,
                };
                found.insert(name.to_owned(), job);
            }
            // A new request would not find this job either.
            None if state.rows().session(id).map_err(invalid_data)?.is_some() => {}
            _ => {
                wanted.insert(name, true);
            }
        }
    }
    if wanted.is_empty() {
        return Ok(found);
    }
    let mut searched = 0;
    repeats::find_back(state, id, last.position, |event| {
        match &event.payload {
            Payload::SessionCreated(_) => wanted.clear(),
            Payload::JobEnded(ended) => {
                if let Some(is_open) = wanted.get_mut(&*ended.name) {
                    *is_open = false;
                }
            }
            Payload::JobSubmitted(submitted) => {
                if let Some(is_open) = wanted.remove(&*submitted.name) {
                    let job = Found {
                        submit: Action::submit(&submitted.tool, &submitted.digest),
                        position: event.position,
                        is_open,
                    };
                    found.insert(submitted.name.clone(), job);
                }
            }
            _ => {}
        }
        searched += 1;
        wanted.is_empty() || searched == SEARCHED_EVENTS_MAX
    })?;
    match wanted.keys().next() {
        None => Ok(found),
        Some(name) => Err(io::Error::other(format!(
            "job {name} is not in the {searched} events before it"
        ))),
    }
}
