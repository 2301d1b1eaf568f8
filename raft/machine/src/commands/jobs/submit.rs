//! Decides one new job.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::ending::cancelled;
use super::{check_name_length, check_retries};
use crate::commands::call::{CALL_BYTES, check_size, check_texts};
use crate::commands::checks::{check_id, check_metadata, metadata_bytes};
use crate::commands::commit::Draft;
use crate::commands::{Context, DecideError, Work};
use crate::job_lookup::Waiters;
use crate::{
    DIGEST_BYTES, EARLIER_WORKERS, EVENT_BYTES, FIRST_SUBMIT, JOB_DEPENDENTS_MAX, JOBS_AWAITED_MAX,
    JobOptions, JobRow, JobRows as _, JobState, Limits, Payload, Reason, Rejection, Rows,
    check_job_name, stored, submit_digest,
};

/// A new job in [`CommitJobs`](crate::CommitJobs). It acts for the principal of the command. The rejections are:
///
/// - `Invalid`: a field breaks its rule.
/// - `AlreadyExists`, `Conflict`: see [`Replace`].
/// - `NotFound`: a job in `when_ended` is not known.
/// - `Exhausted`: `jobs_per_session_max`, [`JOB_DEPENDENTS_MAX`], or `change_bytes_max` for the whole command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubmitJob {
    /// Its name, see [`check_job_name`].
    pub name: String,
    /// What happens if the session has a job with this name.
    pub replace: Replace,
    /// The tool: 1 to 256 bytes.
    pub tool: String,
    /// The pool that must run it, or empty: at most 256 bytes.
    pub pool: String,
    /// The user whose rights it has, or empty: at most 256 bytes.
    pub user: String,
    /// Its idempotency key: 1 to 256 bytes. It is random, but a retry of an ended job takes [`JobRow::key`].
    pub key: String,
    /// The encoded arguments, encrypted in a sealed session. At most [`crate::CALL_EXTRA_BYTES_MAX`] larger than a value.
    #[serde(with = "crate::byte_string")]
    pub arguments: Vec<u8>,
    /// 32 bytes, keyed in a sealed session. Submits with the same tool and digest are equal. So it covers the arguments and
    /// the options as the caller gave them, but nothing that the node adds, such as `key` or the first time of `cron`.
    #[serde(with = "crate::byte_string")]
    pub digest: Vec<u8>,
    /// Metadata for its calls, never encrypted: at most `metadata_bytes_max`. Only the event has it. From
    /// version 10, a serial job can have [`SERIAL_GUESS`](crate::SERIAL_GUESS) here.
    pub metadata: BTreeMap<String, String>,
    /// What the submit overrides: at most [`crate::JOB_RETRIES_MAX`] retries.
    pub options: JobOptions,
    /// Whether it joins the line of its session when it is due.
    pub serial: bool,
    /// Whether the tool gets no session.
    pub without_session: bool,
    /// It is due this long after the command, in milliseconds.
    pub delay_ms: u64,
    /// It is not due before this time, milliseconds since 1970; 0 if none. Unless it is a cron job, it must be due within
    /// `ttl_max_ms`.
    pub start_ms: u64,
    /// Jobs of the session that must end first: at most [`JOBS_AWAITED_MAX`], and no open cron job. A delay runs meanwhile.
    /// A retry leaves out those that are no longer stored, or are cron jobs now.
    pub when_ended: Vec<String>,
    /// The times of its runs, or empty: at most 256 bytes, which only nodes read. A cron job needs its first time in
    /// `start_ms`, and has neither `delay_ms` nor `when_ended`.
    pub cron: String,
    /// If not empty, the job is cancelled in the same step with this reason, so it can never start.
    pub cancel_reason: String,
}

/// What a submit does if its name is in use, by an open job or by an ended one that is still stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Replace {
    /// Nothing, if that job is equal. Otherwise the rejection is `AlreadyExists`, as it is for another user's job that has
    /// failed or was cancelled.
    #[default]
    Never,
    /// It takes the name, and cancels that job if it is open. But an equal, open cron job is left alone.
    Always,
    /// It repeats the ended job with this [`JobRow::position`]. If the name has any other job, the rejection is `Conflict`,
    /// and without one `NotFound`.
    EndedAt(u64),
}

impl SubmitJob {
    pub(in crate::commands) fn size_bytes(&self) -> usize {
        let awaited: usize = self.when_ended.iter().map(String::len).sum();
        self.arguments.len() + metadata_bytes(&self.metadata) + awaited + 2 * CALL_BYTES
    }

    /// Add the events of this submit to the draft. `parent` is the job that submits it, if any.
    pub(super) fn decide(
        &self,
        draft: &mut Draft<'_>,
        session_id: &str,
        parent: Option<&JobRow>,
        work: &mut Work,
    ) -> Result<(), DecideError> {
        let context = draft.context();
        self.check_fields(context.limits)?;
        let mut due_ms = self.due_ms(context)?;
        work.change(self.size_bytes() as u64)?;
        let existing = draft.job(session_id, &self.name)?;
        let is_isolated = context.version.remembers_submitters();
        let is_retry = is_isolated && matches!(self.replace, Replace::EndedAt(_));
        let origin = if is_retry {
            existing.as_deref()
        } else {
            parent
        };
        let submitter = origin
            .filter(|_| is_isolated)
            .map_or(&*self.user, JobRow::submitter);
        if !self.takes_name(session_id, existing.as_deref())? {
            return match existing.as_deref().filter(|_| is_isolated) {
                Some(job) => Ok(self.check_same_user(job, submitter)?),
                None => Ok(()),
            };
        }
        let digest = self.stored_digest(origin, context);
        if let Some(replaced) = existing.filter(|job| job.state().is_open()) {
            work.change(replaced.dependents.len() as u64 * EVENT_BYTES)?;
            draft.push_other(cancelled(context, &replaced, "it was replaced"));
            if self.takes_due_run(&replaced, parent, context) {
                due_ms = due_ms.min(replaced.due_ms);
            }
        }
        check_room(
            draft.session_jobs(session_id)?.open,
            session_id,
            context.limits,
        )?;
        let when_ended = self.check_awaited(draft, session_id, is_retry, work)?;
        let submitted = draft.context().position;
        let mut metadata = self.metadata.clone();
        if context.version.marks_jobs() && !is_retry && !metadata.contains_key(EARLIER_WORKERS) {
            let mark = match self.cron.is_empty() {
                true => FIRST_SUBMIT,
                false => crate::CHECKED_CRON,
            };
            metadata.insert(mark.into(), String::new());
        }
        draft.push_other(Payload::JobSubmitted(stored::JobSubmitted {
            name: self.name.clone(),
            tool: self.tool.clone(),
            pool: self.pool.clone(),
            user: self.user.clone(),
            key: self.key.clone(),
            arguments: self.arguments.clone(),
            digest,
            metadata,
            options: Some(self.options).filter(|options| *options != JobOptions::default()),
            serial: self.serial,
            without_session: self.without_session,
            due_ms,
            when_ended,
            cron: self.cron.clone(),
            retried: match self.replace {
                Replace::EndedAt(position) => position,
                Replace::Never | Replace::Always => 0,
            },
            journal: Vec::new(),
        }));
        if !self.cancel_reason.is_empty() {
            work.change(0)?;
            let job = JobRow {
                name: self.name.clone(),
                tool: self.tool.clone(),
                submitted,
                last_event: submitted,
                ..JobRow::default()
            };
            draft.push_other(cancelled(context, &job, &self.cancel_reason));
        }
        Ok(())
    }

    /// Whether this cron job replaces one whose run is due, but hasn't begun. A run that changes its own schedule has just
    /// done that work.
    fn takes_due_run(
        &self,
        replaced: &JobRow,
        parent: Option<&JobRow>,
        context: Context<'_>,
    ) -> bool {
        context.version.keeps_due_runs()
            && !self.cron.is_empty()
            && !replaced.cron.is_empty()
            && replaced.attempts == 0
            && replaced.due_ms <= context.time_ms
            && parent.is_none_or(|parent| parent.submitted != replaced.submitted)
    }

    /// See [`JobRow::digest`]. `origin` is the job that this one repeats, or that submits it.
    fn stored_digest(&self, origin: Option<&JobRow>, context: Context<'_>) -> Vec<u8> {
        let Some(origin) = origin else {
            return self.digest.clone();
        };
        let user = origin.submitter();
        let principal = origin.first_principal();
        let is_other_user = user != self.user;
        let is_other_caller = is_other_user || principal != context.origin.principal.name;
        let suffix = if is_other_caller && context.version.remembers_first_principals() {
            format!("/{user}/{principal}")
        } else if is_other_user && context.version.remembers_submitters() {
            format!("/{user}")
        } else {
            String::new()
        };
        [&self.digest[..], suffix.as_bytes()].concat()
    }

    fn check_fields(&self, limits: &Limits) -> Result<(), Rejection> {
        check_job_name(&self.name)?;
        check_id("tool", &self.tool)?;
        check_id("key", &self.key)?;
        check_texts(&[
            ("pool", &self.pool),
            ("user", &self.user),
            ("cron", &self.cron),
        ])?;
        check_size("arguments", self.arguments.len() as u64, limits)?;
        check_metadata(&self.metadata, limits)?;
        check_retries(self.options.retries.unwrap_or(0))?;
        if self.digest.len() != DIGEST_BYTES {
            return Err(Rejection::invalid(format!(
                "digest has {} bytes; hint: give {DIGEST_BYTES}",
                self.digest.len()
            )));
        }
        if self.when_ended.len() > JOBS_AWAITED_MAX {
            return Err(Rejection::invalid(format!(
                "when_ended names {} jobs, the limit is {JOBS_AWAITED_MAX}; hint: let several jobs each wait for a part of them",
                self.when_ended.len()
            ))
            .because(Reason::TooLarge));
        }
        let has_other_start = self.delay_ms > 0 || !self.when_ended.is_empty();
        if !self.cron.is_empty() && (self.start_ms == 0 || has_other_start) {
            return Err(Rejection::invalid(
                "a cron job starts at the first of its times; hint: give it no delay and no jobs to wait for",
            ));
        }
        Ok(())
    }

    fn due_ms(&self, context: Context<'_>) -> Result<u64, Rejection> {
        let due_ms = match (self.delay_ms, self.start_ms) {
            (0, start_ms @ 1..) => start_ms,
            (delay_ms, start_ms) => context.time_ms.saturating_add(delay_ms).max(start_ms),
        };
        let (ahead_ms, max) = (
            due_ms.saturating_sub(context.time_ms),
            context.limits.ttl_max_ms,
        );
        // The next 29 February can be years away.
        if ahead_ms <= max || !self.cron.is_empty() {
            return Ok(due_ms);
        }
        Err(Rejection::invalid(format!(
            "job {} would start in {ahead_ms} ms, the limit ttl_max_ms is {max}; hint: choose an earlier time, or raise the limit",
            self.name
        ))
        .with_limit("ttl_max_ms"))
    }

    /// Whether a new job gets the name. If not, the existing job stands for this submit.
    fn takes_name(&self, session_id: &str, existing: Option<&JobRow>) -> Result<bool, Rejection> {
        let Some(job) = existing else {
            return match self.replace {
                Replace::EndedAt(_) => Err(Rejection::no_job(session_id, &self.name)),
                Replace::Never | Replace::Always => Ok(true),
            };
        };
        let is_equal = submit_digest(&job.digest) == self.digest && job.tool == self.tool;
        let is_open = job.state().is_open();
        match self.replace {
            Replace::Never if is_equal => Ok(false),
            Replace::Never => Err(Rejection::already_exists(format!(
                "job {} exists with another tool, other arguments or other options; hint: choose another name, or replace the job",
                job.id()
            ))),
            Replace::Always => Ok(!(is_equal && is_open && !job.cron.is_empty())),
            Replace::EndedAt(position) if !is_open && job.position == position => Ok(true),
            Replace::EndedAt(_) => Err(Rejection::conflict(format!(
                "job {} was submitted again meanwhile; hint: look at its state",
                job.id()
            ))),
        }
    }

    /// The failed or cancelled job of another user must not stand for this submit, whose caller could not retry it.
    fn check_same_user(&self, job: &JobRow, submitter: &str) -> Result<(), Rejection> {
        let is_given_up = matches!(job.state(), JobState::Failed | JobState::Cancelled);
        if !is_given_up || job.belongs_to(&self.user) || job.belongs_to(submitter) {
            return Ok(());
        }
        Err(Rejection::already_exists(format!(
            "job {} belongs to another user, and has failed or was cancelled; hint: choose another name, or replace the job",
            job.id()
        )))
    }

    /// Check the jobs that this one waits for. Returns each name once.
    fn check_awaited(
        &self,
        rows: &dyn Rows,
        session_id: &str,
        is_retry: bool,
        work: &mut Work,
    ) -> Result<Vec<String>, DecideError> {
        let mut waiters = Waiters::default();
        let mut seen = BTreeSet::new();
        let mut names = Vec::new();
        for name in &self.when_ended {
            check_name_length(name)?;
            work.change(0)?;
            if !seen.insert(name) {
                continue;
            }
            let job = rows.job(session_id, name)?;
            let never_ends = |job: &JobRow| job.state().is_open() && !job.cron.is_empty();
            if is_retry && job.as_deref().is_none_or(never_ends) {
                continue;
            }
            names.push(name.clone());
            let job = job.ok_or_else(|| Rejection::no_job(session_id, name))?;
            if never_ends(&job) {
                return Err(Rejection::invalid(format!(
                    "job {} is a cron job, which does not end by itself; hint: let its tool submit the next step",
                    job.id()
                ))
                .into());
            }
            let known = waiters.known();
            let dependents = waiters.of(rows, &job)?.len();
            work.read((waiters.known() - known) as u64 * EVENT_BYTES)?;
            if dependents >= JOB_DEPENDENTS_MAX {
                return Err(Rejection::exhausted(format!(
                    "{JOB_DEPENDENTS_MAX} jobs already wait for job {}, which is the limit; hint: let one job wait for it, and submit the others",
                    job.id()
                ))
                .because(Reason::Overloaded)
                .into());
            }
        }
        Ok(names)
    }
}

fn check_room(open: u64, session_id: &str, limits: &Limits) -> Result<(), Rejection> {
    let max = limits.jobs_per_session_max;
    if open < max {
        return Ok(());
    }
    Err(Rejection::exhausted(format!(
        "session {session_id} has {open} open jobs, the limit jobs_per_session_max is {max}; hint: wait until some have ended, cancel some, or raise the limit"
    ))
    .because(Reason::Overloaded)
    .with_limit("jobs_per_session_max"))
}
