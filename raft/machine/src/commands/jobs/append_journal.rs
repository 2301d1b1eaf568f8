use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use prost::Message as _;
use serde::{Deserialize, Serialize};

use super::{CommitJobs, check_name_length};
use crate::commands::call::{check_size, check_texts};
use crate::commands::checks::check_id;
use crate::commands::{CommandBody, Context, DecideError, Decision};
use crate::limits::{JOB_JOINERS_MAX, JOURNAL_BATCH_MAX, QUESTION_GLOBS_MAX, WORKFLOW_WAITS_MAX};
use crate::stored::{JobEntryRecorded, WaitCondition};
use crate::{
    EntryPhase, JOB_WAITERS_MAX, JOURNAL_ENTRIES_MAX, JobRow, JobRows as _, OPEN_EPOCH, OpenWait,
    Payload, Reason, Rejection, Row, RowKey, Rows, Version, WorkflowRow,
};

/// Append entries to the journal of the workflow whose attempt sends this, and commit the writes and submits of the last one.
/// If any part is rejected, nothing changes.
///
/// The answer is that of [`CommitJobs`]. With a request id, it is part of the last entry's event, where replays find it. The
/// rejections are those of [`CommitJobs`], and:
///
/// - `Fenced`: the sender is no running attempt of a job in this session.
/// - `Conflict`: the journal has another length, a question that would time out has been answered, or the job was stopped
///   before its first entry.
/// - `Invalid`: a field breaks its rule, a limit is reached, or the job has stored steps.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AppendJournal {
    /// The number of entries that the journal has so far.
    pub length: u32,
    /// The state machine fills in `name`, `submitted`, `previous`, `number` and `children`.
    ///
    /// Commands must keep their bytes, so they carry `exclude_submitter` as an empty last glob, which older versions reject.
    pub entries: Vec<JobEntryRecorded>,
    /// The job's session, with the changes of the last entry. It must not end the attempt.
    pub changes: CommitJobs,
}

impl CommandBody for AppendJournal {
    const HAS_VALUES: bool = true;

    fn size_bytes(&self) -> usize {
        self.entries_bytes() + self.changes.size_bytes()
    }

    fn decide(&self, rows: &dyn Rows, context: Context<'_>) -> Result<Decision, DecideError> {
        let call_id = &context.origin.call_id;
        let job = rows.job_of_call(call_id)?;
        let job = job.filter(|job| job.session_id == self.changes.commit.session_id);
        let job = job.ok_or_else(|| Rejection::fenced(call_id))?;
        let key = RowKey::JobSteps(job.session_id.clone(), OPEN_EPOCH, job.name.clone());
        let (workflow, has_steps) = match rows.get(&key)? {
            Some(Row::Workflow(workflow)) => (workflow, false),
            other => (Arc::default(), matches!(other, Some(Row::JobSteps(_)))),
        };
        check_size(
            "the journal entry",
            self.entries_bytes() as u64,
            context.limits,
        )?;
        self.check_fields(&job, &workflow)?;
        self.check_state(&job, &workflow, has_steps)?;

        let mut entries = self.entries.clone();
        let mut length = self.length;
        let mut previous = workflow.last_entry;
        for (entry, position) in entries.iter_mut().zip(context.position..) {
            let phase = check_entry(entry, length, &workflow, context.version)?;
            length = match phase {
                EntryPhase::Retry => length,
                EntryPhase::Restart => 1,
                _ => length + 1,
            };
            entry.name.clone_from(&job.name);
            entry.submitted = job.submitted;
            entry.previous = std::mem::replace(&mut previous, position);
            entry.number = if phase == EntryPhase::Retry {
                0
            } else {
                length
            };
            entry.children.clear();
            entry.consumes_signal = context.version.records_consumed_signals()
                && (&*entry.kind, &*entry.outcome) == ("signal", "ok");
            unpack_exclusion(entry, context.version);
            if let Some(wait) = &mut entry.wait {
                resolve_wait(rows, &job, wait)?;
            }
        }
        check_limit(
            "entries in a journal",
            length as usize,
            JOURNAL_ENTRIES_MAX as usize,
        )?;

        let Some(mut last) = entries.pop() else {
            return Err(
                Rejection::invalid("the request has no entry; hint: send at least one").into(),
            );
        };
        let context = Context {
            position: context.position + entries.len() as u64,
            ..context
        };
        let Decision { answer, events } = self.changes.decide(rows, context)?;
        last.children = self.children(rows, &events, context.position)?;
        let earlier = entries.into_iter().map(Payload::JobEntryRecorded);
        let events = earlier
            .chain(events)
            .chain([Payload::JobEntryRecorded(last)]);
        Ok(Decision {
            answer,
            events: events.collect(),
        })
    }
}

impl AppendJournal {
    pub(in crate::commands) fn entries_bytes(&self) -> usize {
        self.entries.iter().map(JobEntryRecorded::encoded_len).sum()
    }

    fn check_fields(&self, job: &JobRow, workflow: &WorkflowRow) -> Result<(), Rejection> {
        check_limit(
            "entries in one request",
            self.entries.len(),
            JOURNAL_BATCH_MAX,
        )?;
        let is_own_name = self
            .changes
            .submit
            .iter()
            .any(|child| child.name == job.name);
        if is_own_name || self.changes.end.is_some() {
            return Err(Rejection::invalid(format!(
                "workflow {} cannot replace itself; hint: use current_job().restart",
                job.id()
            )));
        }
        let closed: BTreeSet<_> = self.entries.iter().map(|entry| entry.start).collect();
        let open = workflow
            .waits
            .iter()
            .filter(|(start, _)| !closed.contains(start));
        let open = open.map(|(_, wait)| wait.jobs.len() + wait.by.len());
        let new = self.entries.iter().filter_map(|entry| entry.wait.as_ref());
        let sizes = open.chain(new.map(|wait| wait.jobs.len() + wait.by.len()));
        let awaited = sizes.map(|size| size.max(1)).sum();
        check_limit(
            "open waits and awaited jobs of a workflow",
            awaited,
            WORKFLOW_WAITS_MAX,
        )
    }

    fn check_state(
        &self,
        job: &JobRow,
        workflow: &WorkflowRow,
        has_steps: bool,
    ) -> Result<(), Rejection> {
        if has_steps {
            Err(Rejection::invalid(format!(
                "job {} has stored steps, so it cannot become a workflow; hint: let it finish with @durable",
                job.id()
            )))
        } else if job.is_stopped() {
            Err(Rejection::conflict(format!(
                "job {} was stopped before it began; hint: end the attempt",
                job.id()
            )))
        } else if workflow.length != self.length {
            Err(Rejection::conflict(format!(
                "the journal of job {} has {} entries, not {}; hint: load it again",
                job.id(),
                workflow.length,
                self.length
            )))
        } else {
            Ok(())
        }
    }

    /// The position of each submitted job. A submit without an event stands for the job that already has its name.
    fn children(
        &self,
        rows: &dyn Rows,
        events: &[Payload],
        first: u64,
    ) -> Result<BTreeMap<String, u64>, DecideError> {
        let mut children = BTreeMap::new();
        for (event, position) in events.iter().zip(first..) {
            if let Payload::JobSubmitted(child) = event {
                children.insert(child.name.clone(), position);
            }
        }
        for submit in &self.changes.submit {
            if !children.contains_key(&submit.name)
                && let Some(child) = rows.job(&self.changes.commit.session_id, &submit.name)?
            {
                children.insert(submit.name.clone(), child.submitted);
            }
        }
        Ok(children)
    }
}

/// See [`AppendJournal::entries`].
fn unpack_exclusion(entry: &mut JobEntryRecorded, version: Version) {
    // Only the node that has proposed the command could see a value in this field.
    entry.exclude_submitter = false;
    if !version.remembers_first_principals() {
        return;
    }
    if let Some(wait) = &mut entry.wait
        && wait.variable.is_empty()
        && wait.by.len() > 1
    {
        entry.exclude_submitter = wait.by.pop_if(|by| by.is_empty()).is_some();
    }
}

/// Validates an entry that follows `length` others.
fn check_entry(
    entry: &JobEntryRecorded,
    length: u32,
    workflow: &WorkflowRow,
    version: Version,
) -> Result<EntryPhase, Rejection> {
    check_texts(&[
        ("kind", &entry.kind),
        ("operation", &entry.operation),
        ("outcome", &entry.outcome),
    ])?;
    let phase = EntryPhase::from_name(&entry.phase).filter(|_| entry.start <= length);
    let phase = phase.filter(|phase| *phase != EntryPhase::Cut || version.has_cuts());
    let phase = phase.ok_or_else(|| {
        Rejection::invalid("a journal entry has an unknown phase or start; hint: upgrade all nodes")
    })?;
    // Somebody was told that their answer counts.
    let is_answered = workflow
        .waits
        .get(&entry.start)
        .is_some_and(OpenWait::is_answered);
    if is_answered && entry.outcome == "timeout" {
        return Err(Rejection::conflict(
            "a question was answered just before its deadline; hint: poll the waits again",
        ));
    }
    Ok(phase)
}

/// Validates a wait, and ties each job that it only names to the job that has this name now.
fn resolve_wait(
    rows: &dyn Rows,
    job: &JobRow,
    wait: &mut WaitCondition,
) -> Result<(), DecideError> {
    let waiters_after = |key| {
        Ok::<_, DecideError>(match rows.get(&key)? {
            Some(Row::JobWaiters(waiters)) if !waiters.contains_key(&job.name) => waiters.len() + 1,
            _ => 0,
        })
    };
    check_limit("globs in `by`", wait.by.len(), QUESTION_GLOBS_MAX)?;
    wait.by.iter().try_for_each(|by| check_id("by", by))?;
    if !wait.variable.is_empty() {
        check_id("the name of the variable", &wait.variable)?;
        let waiters = waiters_after(RowKey::JobWaiters(
            job.session_id.clone(),
            wait.variable.clone(),
        ))?;
        check_limit("jobs that wait for one variable", waiters, JOB_WAITERS_MAX)?;
    }
    for (name, submitted) in &mut wait.jobs {
        check_name_length(name)?;
        if *submitted == 0 {
            *submitted = rows
                .job(&job.session_id, name)?
                .map_or(0, |job| job.submitted);
        }
        let joiners = waiters_after(RowKey::JobJoiners(*submitted))?;
        check_limit("workflows that wait for one job", joiners, JOB_JOINERS_MAX)?;
    }
    Ok(())
}

pub(super) fn check_limit(what: &str, count: usize, max: usize) -> Result<(), Rejection> {
    if count <= max {
        return Ok(());
    }
    let message = format!("there would be {count} {what}, the limit is {max}; hint: use fewer");
    Err(Rejection::invalid(message).because(Reason::TooLarge))
}
