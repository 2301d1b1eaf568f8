//! Keeps the journals of workflows and the indexes of their open waits, and wakes them.

use std::mem::take;
use std::sync::Arc;

use super::{Fold, Jobs, invalid_event};
use crate::job::JOURNAL_PAGE_ENTRIES;
use crate::job_lookup::journal_page_key;
use crate::job_signals::{may_be_run, record_consumption};
use crate::stored::{JobAnswered, JobEntryRecorded, WaitCondition};
use crate::{
    EntryPhase, JobPlace, JobRows as _, OPEN_EPOCH, OpenWait, Row, RowKey, RowsError, WorkflowRow,
};

/// A variable was deleted. Nodes can find its signals only by searching the session's events up to here.
pub(in crate::evolve) fn note_deletion(fold: &mut Fold<'_>) -> Result<(), RowsError> {
    let event = fold.event;
    if fold.rows.keeps_jobs() && fold.rows.last_deletion(&event.session_id)?.is_some() {
        let key = RowKey::LastDeletion(event.session_id.clone());
        fold.rows.put(key, Row::LastDeletion(event.position));
    }
    Ok(())
}

impl Jobs<'_> {
    pub(in crate::evolve) fn entry_recorded(
        &mut self,
        entry: &JobEntryRecorded,
    ) -> Result<(), RowsError> {
        let (event, name) = (self.event, &*entry.name);
        let session_id = &event.session_id;
        let phase = EntryPhase::from_name(&entry.phase);
        let phase = phase.ok_or_else(|| invalid_event(event, "its phase is not known"))?;
        let job = self.rows.open_job(session_id, name)?;
        let job = job.ok_or_else(|| invalid_event(event, "its job is not open"))?;
        // Only consecutive crashes without progress can fail a workflow.
        if job.losses > 0 && phase != EntryPhase::Start {
            let mut job = Arc::unwrap_or_clone(job);
            job.losses = 0;
            self.put(job);
        }
        if entry.previous == 0 && self.rows.last_deletion(session_id)?.is_none() {
            let key = RowKey::LastDeletion(session_id.clone());
            self.rows.put(key, Row::LastDeletion(event.position));
        }

        let is_run = entry.consumes_signal
            && (self.rows.open_job(session_id, name)?).is_some_and(|job| may_be_run(&job));
        self.change_workflow(name, |jobs, workflow| {
            workflow.last_entry = event.position;
            workflow.retries.remove(&entry.start);
            if let Some(wait) = workflow.waits.remove(&entry.start) {
                jobs.unwatch(name, workflow, &wait)?;
                if let (true, [by]) = (entry.consumes_signal, &*wait.by) {
                    record_consumption(
                        jobs.rows,
                        event,
                        (&wait.variable, by),
                        entry.event,
                        is_run,
                    )?;
                }
            }
            match phase {
                EntryPhase::Stop => workflow.is_stop_delivered = workflow.stop > 0,
                EntryPhase::Restart => jobs.drop_journal(name, workflow)?,
                EntryPhase::Cut => jobs.cut(entry, workflow)?,
                _ => {}
            }
            let start = if phase == EntryPhase::Retry {
                workflow.retries.insert(entry.start, event.position);
                entry.start
            } else {
                jobs.append(name, workflow, event.position);
                workflow.length
            };
            if let Some(condition) = &entry.wait {
                let mut wait = jobs.watch(name, condition, entry.deadline_ms)?;
                wait.by.extend(entry.exclude_submitter.then(String::new));
                workflow.waits.insert(start, wait);
            }
            Ok(())
        })
    }

    pub(in crate::evolve) fn answered(&mut self, answer: &JobAnswered) -> Result<(), RowsError> {
        self.fire(&answer.name, |wait| wait.position == answer.question)
    }

    /// The event writes a variable that the workflow waits for.
    pub(super) fn signal_workflow(&mut self, name: &str, variable: &str) -> Result<(), RowsError> {
        let principal = &self.event.principal.name;
        let is_signal = |wait: &OpenWait| wait.variable == variable && wait.accepts(principal);
        let workflow = self.rows.workflow(&self.event.session_id, name)?;
        if workflow.is_some_and(|workflow| workflow.waits.values().any(is_signal)) {
            self.fire(name, |wait| is_signal(wait))?;
        }
        Ok(())
    }

    /// The event ends the job that was submitted at this position.
    pub(super) fn notify_joiners(&mut self, submitted: u64) -> Result<(), RowsError> {
        let key = RowKey::JobJoiners(submitted);
        let Some(Row::JobWaiters(joiners)) = self.rows.get(&key)? else {
            return Ok(());
        };
        self.rows.delete(key);
        for name in joiners.keys() {
            self.fire(name, |wait| {
                wait.jobs.remove(&submitted) && wait.jobs.is_empty()
            })?;
        }
        Ok(())
    }

    pub(super) fn stop_workflow(&mut self, name: &str) -> Result<(), RowsError> {
        self.change_workflow(name, |jobs, workflow| {
            workflow.stop = jobs.event.position;
            jobs.wake(name, workflow)
        })
    }

    /// If the job is a workflow, close its waits. Returns whether it was asked to stop.
    pub(super) fn end_workflow(&mut self, name: &str) -> Result<bool, RowsError> {
        if self.rows.workflow(&self.event.session_id, name)?.is_none() {
            return Ok(false);
        }
        self.change_workflow(name, |jobs, workflow| {
            // An acknowledged answer still counts if the job is retried.
            let mut answered = workflow.waits.clone();
            answered.retain(|_, wait| wait.is_answered());
            jobs.close_waits(name, workflow)?;
            workflow.waits = answered;
            workflow.is_stop_delivered = false;
            Ok(take(&mut workflow.stop) > 0)
        })
    }

    /// Give a workflow that had succeeded its entries back.
    pub(super) fn restore_journal(
        &mut self,
        name: &str,
        positions: &[u64],
    ) -> Result<(), RowsError> {
        self.change_workflow(name, |jobs, workflow| {
            for position in positions {
                jobs.append(name, workflow, *position);
            }
            Ok(())
        })
    }

    /// Forget what depends on the entries that a cut drops, and end the job's pause.
    fn cut(&mut self, cut: &JobEntryRecorded, workflow: &mut WorkflowRow) -> Result<(), RowsError> {
        if cut.start > 0 {
            for wait in workflow.waits.split_off(&cut.start).values() {
                self.unwatch(&cut.name, workflow, wait)?;
            }
        }
        // The retry of an open wait holds its condition.
        workflow
            .retries
            .retain(|start, _| workflow.waits.contains_key(start));
        if cut.event == workflow.stop {
            workflow.stop = 0;
            workflow.is_stop_delivered = false;
        }
        let job = self.rows.open_job(&self.event.session_id, &cut.name)?;
        let Some(job) = job.filter(|job| job.place.wake_ms().is_some()) else {
            return Ok(());
        };
        self.leave(&job)?;
        self.wait_for_turn(Arc::unwrap_or_clone(job))
    }

    fn append(&mut self, name: &str, workflow: &mut WorkflowRow, position: u64) {
        let page = workflow.full_pages();
        workflow.tail.push(position);
        workflow.length += 1;
        if workflow.length.is_multiple_of(JOURNAL_PAGE_ENTRIES) {
            let key = journal_page_key(&self.event.session_id, OPEN_EPOCH, name, page);
            self.rows
                .put(key, Row::JournalPage(take(&mut workflow.tail)));
        }
    }

    fn drop_journal(&mut self, name: &str, workflow: &mut WorkflowRow) -> Result<(), RowsError> {
        for page in 0..workflow.full_pages() {
            self.rows.delete(journal_page_key(
                &self.event.session_id,
                OPEN_EPOCH,
                name,
                page,
            ));
        }
        workflow.length = 0;
        workflow.tail.clear();
        workflow.retries.clear();
        // A pending stop carries over. One that the workflow has ignored must not prevent the next.
        if take(&mut workflow.is_stop_delivered) {
            workflow.stop = 0;
        }
        self.close_waits(name, workflow)
    }

    /// Add a new wait to the indexes.
    fn watch(
        &mut self,
        name: &str,
        condition: &WaitCondition,
        deadline_ms: u64,
    ) -> Result<OpenWait, RowsError> {
        let mut wait = OpenWait {
            position: self.event.position,
            variable: condition.variable.clone(),
            by: condition.by.clone(),
            deadline_ms,
            ..OpenWait::default()
        };
        if !wait.variable.is_empty() {
            // Several waits can share a variable, so each of them checks the principal itself.
            self.change_waiters(&wait.variable, |jobs| {
                _ = jobs.insert(name.into(), "*".into())
            })?;
        }
        for (awaited, &submitted) in &condition.jobs {
            let job = self.rows.open_job(&self.event.session_id, awaited)?;
            if job.is_some_and(|job| job.submitted == submitted) {
                wait.jobs.insert(submitted);
                let key = RowKey::JobJoiners(submitted);
                self.change_waiters_at(key, |jobs| _ = jobs.insert(name.into(), String::new()))?;
            }
        }
        Ok(wait)
    }

    /// Remove a closed wait from the indexes, except where the workflow's other waits still need them.
    fn unwatch(
        &mut self,
        name: &str,
        workflow: &WorkflowRow,
        wait: &OpenWait,
    ) -> Result<(), RowsError> {
        let others = || workflow.waits.values();
        if !wait.variable.is_empty() && others().all(|other| other.variable != wait.variable) {
            self.change_waiters(&wait.variable, |jobs| _ = jobs.remove(name))?;
        }
        for submitted in &wait.jobs {
            if others().all(|other| !other.jobs.contains(submitted)) {
                self.change_waiters_at(RowKey::JobJoiners(*submitted), |jobs| {
                    _ = jobs.remove(name)
                })?;
            }
        }
        Ok(())
    }

    fn close_waits(&mut self, name: &str, workflow: &mut WorkflowRow) -> Result<(), RowsError> {
        let waits = take(&mut workflow.waits);
        waits
            .values()
            .try_for_each(|wait| self.unwatch(name, workflow, wait))
    }

    /// Record the event in the waits that it can end, and wake the workflow if there are any.
    fn fire(
        &mut self,
        name: &str,
        mut can_end: impl FnMut(&mut OpenWait) -> bool,
    ) -> Result<(), RowsError> {
        self.change_workflow(name, |jobs, workflow| {
            let mut has_fired = false;
            for wait in workflow.waits.values_mut() {
                if can_end(wait) {
                    has_fired = true;
                    if wait.fired == 0 {
                        wait.fired = jobs.event.position;
                    }
                }
            }
            if has_fired {
                jobs.wake(name, workflow)?;
            }
            Ok(())
        })
    }

    fn wake(&mut self, name: &str, workflow: &mut WorkflowRow) -> Result<(), RowsError> {
        workflow.last_wake = self.event.position;
        let job = self.rows.open_job(&self.event.session_id, name)?;
        let Some(job) = job.filter(|job| matches!(job.place, JobPlace::Suspended { .. })) else {
            return Ok(());
        };
        self.leave(&job)?;
        self.wait_for_turn(Arc::unwrap_or_clone(job))
    }

    /// Change or create a workflow's row, and keep the index of asking jobs in line with it.
    fn change_workflow<T>(
        &mut self,
        name: &str,
        apply: impl FnOnce(&mut Self, &mut WorkflowRow) -> Result<T, RowsError>,
    ) -> Result<T, RowsError> {
        let session_id = &self.event.session_id;
        let key = RowKey::JobSteps(session_id.clone(), OPEN_EPOCH, name.to_owned());
        let mut workflow = match self.rows.take(&key)? {
            None => Arc::default(),
            Some(Row::Workflow(workflow)) => workflow,
            Some(_) => return Err(invalid_event(self.event, "its job is no workflow")),
        };
        let was_asking = workflow.questions().next().is_some();
        let result = apply(self, Arc::make_mut(&mut workflow))?;
        let is_asking = workflow.questions().next().is_some();
        let index_key = || RowKey::AskingJob(session_id.clone(), name.to_owned());
        match (was_asking, is_asking) {
            (false, true) => self.rows.put(index_key(), Row::Deadline),
            (true, false) => self.rows.delete(index_key()),
            _ => {}
        }
        self.rows.put(key, Row::Workflow(workflow));
        Ok(result)
    }
}
