use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::ending::{Ending, cancelled};
use super::{check_name_length, check_version};
use crate::commands::checks::check_id;
use crate::commands::{CommandBody, Context, DecideError, Decision};
use crate::{
    Answer, JOBS_STOPPED_MAX, JobOutcome, JobRow, JobRows as _, Payload, Postponement, Reason,
    Rejection, Rows, RowsError, stored,
};

/// End jobs of one session, or their attempts, without a result. It works on full disks and after an erasure.
///
/// Entries that are out of date are skipped, also if the session is gone. The answer [`Answer::JobsStopped`] names the
/// others. The rejections are:
///
/// - `Conflict`: the log entry has another term than `term`.
/// - `Invalid`: a field breaks its rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopJobs {
    /// The jobs' session.
    pub session_id: String,
    /// At most [`JOBS_STOPPED_MAX`] jobs. Each is stopped at most once.
    pub jobs: Vec<StoppedJob>,
    /// What happens to them.
    pub outcome: StopOutcome,
    /// Why, for people. It is never encrypted, so it must quote no value.
    pub reason: String,
    /// The term of the leader that has found a node silent; 0 if the command holds in any term.
    pub term: u64,
}

/// An entry of [`StopJobs`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoppedJob {
    /// Name of an open job.
    pub name: String,
    /// Only if this is its [`JobRow::submitted`]; 0: whichever job has the name now.
    pub submitted: u64,
    /// Only while this attempt runs it; empty: in any open state. Only `Cancelled`, `Failed` and `Requested` allow an empty one.
    pub call_id: String,
}

/// What [`StopJobs`] does. Where an attempt fails its job, a cron job waits for its next run instead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopOutcome {
    /// The job ends as cancelled, also a cron job.
    #[default]
    Cancelled,
    /// The job can never run, and ends as failed, also a cron job. The outcome of its call is `refused`.
    Failed,
    /// The tool may have begun. After its first loss, a repeatable job is ready again at its old rank. After later ones it
    /// backs off, until [`JobRules::losses_max`](crate::JobRules::losses_max) fail it. Any other job fails. The outcome of
    /// the call is `lost`.
    Lost,
    /// The job is not to blame, for example because its node stops in order. This is like `Lost`, but does not count, and
    /// has no pause.
    Interrupted,
    /// The tool has certainly not begun. Any job gets another attempt, and nothing counts.
    Returned {
        /// The pause before it, in milliseconds. With 0, the job is ready again at its old rank.
        pause_ms: u64,
    },
    /// A running attempt is asked to finish early, and becomes the last one of its job, also of a cron job. A job that does
    /// not run is cancelled. But a workflow with a journal is woken instead, and goes on until it ends by itself.
    Requested,
}

impl CommandBody for StopJobs {
    const HAS_VALUES: bool = false;
    const ALLOWED_WHEN_FULL: bool = true;

    fn size_bytes(&self) -> usize {
        let jobs = self.jobs.iter();
        let jobs = jobs.map(|job| job.name.len() + job.call_id.len() + self.reason.len());
        jobs.sum()
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        check_version(context)?;
        self.check_fields()?;
        if self.term != 0 && self.term != context.term {
            return Err(Rejection::conflict(format!(
                "the leader of term {} has given up these attempts, but the term is {}; hint: let the new leader decide",
                self.term, context.term
            ))
            .into());
        }
        let mut stopped = BTreeSet::new();
        let (mut names, mut events) = (Vec::new(), Vec::new());
        // The end of one job can move others, but changes nothing that their events depend on.
        for entry in &self.jobs {
            let job = rows.open_job(&self.session_id, &entry.name)?;
            if let Some(job) = job.filter(|job| entry.is_about(job))
                && stopped.insert(&entry.name)
            {
                let event = self.event(rows, context, &job)?;
                if event.is_some() || job.is_stopped() || self.outcome == StopOutcome::Requested {
                    names.push(entry.name.clone());
                }
                events.extend(event);
            }
        }
        Ok(Decision {
            answer: Answer::JobsStopped { names },
            events,
        })
    }
}

impl StoppedJob {
    fn is_about(&self, job: &JobRow) -> bool {
        (self.submitted == 0 || self.submitted == job.submitted)
            && (self.call_id.is_empty() || job.attempt_id() == Some(&self.call_id))
    }
}

impl StopJobs {
    fn check_fields(&self) -> Result<(), Rejection> {
        check_id("session_id", &self.session_id)?;
        if self.jobs.len() > JOBS_STOPPED_MAX {
            return Err(Rejection::invalid(format!(
                "the request stops {} jobs, the limit is {JOBS_STOPPED_MAX}; hint: stop fewer at once",
                self.jobs.len()
            ))
            .because(Reason::TooLarge));
        }
        let ends_jobs = matches!(
            self.outcome,
            StopOutcome::Cancelled | StopOutcome::Failed | StopOutcome::Requested
        );
        for job in &self.jobs {
            check_name_length(&job.name)?;
            if !ends_jobs {
                check_id("call_id", &job.call_id)?;
            }
        }
        Ok(())
    }

    fn event(
        &self,
        rows: &dyn Rows,
        context: Context<'_>,
        job: &JobRow,
    ) -> Result<Option<Payload>, RowsError> {
        let ending = |call_outcome| Ending::new(context, job, call_outcome, &self.reason);
        let attempt = || job.attempt_id().map_or(Ok(None), |id| rows.attempt(id));
        Ok(match self.outcome {
            StopOutcome::Cancelled => Some(cancelled(context, job, &self.reason)),
            StopOutcome::Failed => Some(ending("refused").ended(JobOutcome::Failed)),
            StopOutcome::Lost => {
                attempt()?.map(|attempt| ending("lost").of_attempt(&attempt, None))
            }
            StopOutcome::Interrupted => attempt()?.map(|attempt| match attempt.rules.repeatable {
                true => ending("lost").paused(Postponement::Interrupted, 0),
                false => ending("lost").of_run(&attempt, JobOutcome::Failed),
            }),
            StopOutcome::Returned { pause_ms } => {
                Some(ending("refused").paused(Postponement::Returned, pause_ms))
            }
            StopOutcome::Requested => {
                let is_new = match rows.workflow(&job.session_id, &job.name)? {
                    Some(workflow) => workflow.stop == 0,
                    None if job.attempt_id().is_some() => !job.is_stopped(),
                    None => return Ok(Some(cancelled(context, job, &self.reason))),
                };
                is_new.then(|| {
                    Payload::JobStopRequested(stored::JobStopRequested {
                        name: job.name.clone(),
                        submitted: job.submitted,
                        previous: job.last_event,
                    })
                })
            }
        })
    }
}
