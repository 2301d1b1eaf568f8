//! Decides which events are pinned. This reads only what the node has, never the archive, so a job that comes to need
//! a dropped event waits for the archive instead.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use rocksdb::{Direction, IteratorMode, PrefixRange, ReadOptions};
use snakepit_machine::{
    Event, JobPlace, JobRow, JobRows as _, JobState, Payload, RowsExt as _, SCHEDULES_PREFIX,
    check_job_name,
};

use super::writes::{self, SessionWrites};
use super::{VERSION_BYTES_MAX, VERSIONS_MAX};
use crate::codec::keys;
use crate::error::{rocksdb_error, rows_error};
use crate::state_store::db::StateDb;
use crate::state_store::past::{decode, last_between, narrow_by_pins};
use crate::state_store::{JobGroup, StateView, columns, events};

/// Limit on the versions that are pinned in a session although no job waits for them yet. It applies once to existing
/// variables, and once to those that may be deleted.
const SESSION_BYTES_MAX: usize = 4 << 20;
/// The estimated size of a version's event without its value.
const EVENT_BYTES: u64 = 256;
/// How far a job's events are followed back to its last start.
const JOB_EVENTS_MAX: usize = 16;

/// What live work needs.
#[derive(Default)]
pub(super) struct Live {
    pub positions: BTreeSet<u64>,
    /// The lists of writes to store, by session.
    pub changed_writes: Vec<(String, SessionWrites)>,
    /// The sessions whose stored list no job needs.
    pub unneeded_writes: Vec<String>,
}

impl StateView<'_> {
    /// The positions of the events that live work still needs.
    pub fn live_positions(&self) -> io::Result<BTreeSet<u64>> {
        let first = events::first_held(self.reader().0)?.unwrap_or(u64::MAX);
        Ok(self.live_before_moving(first, 0)?.positions)
    }

    /// Like [`Self::live_positions`], but searches the log for subjects only from `first` on. Earlier ones are pinned.
    /// The lists of writes are continued up to `last`.
    pub(super) fn live_before_moving(&self, first: u64, last: u64) -> io::Result<Live> {
        let mut live = LiveEvents {
            view: self,
            db: self.reader().0,
            positions: BTreeSet::new(),
            awaited: BTreeSet::new(),
            signal_sessions: BTreeMap::new(),
            submit_ranges: BTreeMap::new(),
        };
        for job in self.open_jobs(None, None)? {
            live.add_job(&*job?)?;
        }
        live.add_retryable_jobs()?;
        // The steps of a failed job count too, because it can be retried.
        for steps in self.step_positions()? {
            live.positions.extend(steps?);
        }
        live.add_awaited_versions()?;
        let mut result = live.add_possible_signals(last)?;
        live.add_possible_children()?;
        live.add_subjects(first)?;
        live.positions.remove(&0);
        result.positions = live.positions;
        Ok(result)
    }
}

struct LiveEvents<'a> {
    view: &'a StateView<'a>,
    db: &'a StateDb,
    positions: BTreeSet<u64>,
    /// The sessions and names of the variables that jobs wait for.
    awaited: BTreeSet<(String, String)>,
    /// The sessions in which a workflow may wait later, each with the position after which deleted variables count.
    signal_sessions: BTreeMap<String, u64>,
    /// By session, the positions between which open jobs without a journal may have submitted children.
    submit_ranges: BTreeMap<String, (u64, u64)>,
}

impl LiveEvents<'_> {
    fn add_job(&mut self, job: &JobRow) -> io::Result<()> {
        let id = &job.session_id;
        self.positions
            .extend([job.submitted, job.last_event, result_position(job)]);
        if let JobPlace::Variable { name, .. } = &job.place {
            self.awaited.insert((id.clone(), name.to_string()));
        }
        self.add_retries(job.submitted)?;
        let is_open = job.state().is_open();
        let workflow = self.view.workflow_of(job).map_err(rows_error)?;
        if let Some(workflow) = &workflow {
            for wait in workflow
                .waits
                .values()
                .filter(|wait| !wait.variable.is_empty())
            {
                self.awaited.insert((id.clone(), wait.variable.clone()));
            }
        }
        // Only its first attempt shows whether a job is a workflow.
        let may_be_workflow = is_open && job.started_ms == 0 && job.cron.is_empty();
        if workflow.is_some() || (may_be_workflow && !job.without_session) {
            // A retry is a new submit.
            let mut after = if is_open { job.submitted } else { u64::MAX };
            if !job.cron.is_empty() || id.starts_with(SCHEDULES_PREFIX) {
                after = after.max(self.add_start_of_run(job.due_ms)?);
            }
            let earliest = self.signal_sessions.entry(id.clone()).or_insert(after);
            *earliest = after.min(*earliest);
        }
        if self.view.session_jobs(id).map_err(rows_error)?.ended.count == 0 {
            return Ok(());
        }
        for name in self.dependencies(job)? {
            if let Some(dependency) = self.view.job(id, &name).map_err(rows_error)? {
                self.positions.insert(result_position(&dependency));
                self.add_retries(dependency.submitted)?;
            }
        }
        // A jobs session or a cron job's lifetime would cover too many unrelated results.
        let has_own_session = job.cron.is_empty() && !job.without_session;
        if is_open && workflow.is_none() && job.attempts > 0 && has_own_session {
            let end = job.attempt_id().map_or(job.last_event, |_| u64::MAX);
            let range = self
                .submit_ranges
                .entry(id.clone())
                .or_insert((u64::MAX, 0));
            *range = (range.0.min(job.submitted), range.1.max(end));
        }
        Ok(())
    }

    /// A failed or cancelled job can be retried for as long as it is retained.
    fn add_retryable_jobs(&mut self) -> io::Result<()> {
        let view = self.view;
        if let Some(index) = view.job_index()? {
            let groups = [JobGroup::Failed, JobGroup::Cancelled];
            for job in index.by_id(&groups, None, ("", 0, ""))? {
                self.add_retryable_job(&job?.1)?;
            }
            return Ok(());
        }
        for job in view.ended_jobs(None, None)? {
            let (_, job) = job?;
            if job.state() != JobState::Succeeded {
                self.add_retryable_job(&job)?;
            }
        }
        Ok(())
    }

    /// Its last start says whether it is safe to repeat.
    fn add_retryable_job(&mut self, job: &JobRow) -> io::Result<()> {
        let mut position = job.last_event;
        for _ in 0..JOB_EVENTS_MAX {
            self.positions.insert(position);
            position = match self.payload(position)? {
                None | Some(Payload::JobStarted(_)) => break,
                Some(Payload::JobSubmitted(submit)) => submit.retried,
                Some(payload) => payload.previous_of_job().unwrap_or(0),
            };
        }
        self.add_job(job)
    }

    /// The names of the jobs in a job's `when_ended`, and of those that its journal has submitted or awaited.
    fn dependencies(&self, job: &JobRow) -> io::Result<BTreeSet<String>> {
        let journal = self
            .view
            .journal(&job.session_id, &job.name)
            .map_err(rows_error)?;
        let mut names = BTreeSet::new();
        for position in journal.into_iter().chain([job.submitted]) {
            match self.payload(position)? {
                Some(Payload::JobSubmitted(submit)) => names.extend(submit.when_ended),
                Some(Payload::JobEntryRecorded(entry)) => {
                    names.extend(entry.children.keys().cloned());
                    names.extend(entry.wait.iter().flat_map(|wait| wait.jobs.keys().cloned()));
                }
                _ => {}
            }
        }
        names.retain(|name| check_job_name(name).is_ok());
        Ok(names)
    }

    /// The events that link a retried job to its first submit, which is the one that its parent knows.
    fn add_retries(&mut self, mut submitted: u64) -> io::Result<()> {
        while let Some(Payload::JobSubmitted(submit)) = self.payload(submitted)?
            && submit.retried > 0
            && let Some(Payload::JobEnded(end)) = self.payload(submit.retried)?
        {
            self.positions
                .extend([submitted, submit.retried, end.submitted]);
            submitted = end.submitted;
        }
        Ok(())
    }

    /// A scheduled run ignores signals from before its time. The two events around that time give its position.
    fn add_start_of_run(&mut self, due_ms: u64) -> io::Result<u64> {
        let end = self.view.head().map_err(rows_error)?.position + 1;
        let (low, high) = narrow_by_pins(self.db, 0, end, |event| event.time_ms < due_ms)?;
        let last_early = last_between(low, high, |position| {
            Ok(self
                .event(position)?
                .is_none_or(|event| event.time_ms < due_ms))
        })?;
        self.positions.extend(last_early..end.min(last_early + 2));
        Ok(last_early)
    }

    /// A wait reads the versions that it has passed over again when it wakes, such as an initial null.
    fn add_awaited_versions(&mut self) -> io::Result<()> {
        for (id, name) in std::mem::take(&mut self.awaited) {
            let row = self.view.variable_named(&id, &name).map_err(rows_error)?;
            self.add_versions(row.map_or(0, |row| row.position()))?;
        }
        Ok(())
    }

    /// Adds the newest versions of a variable, from a position back. Returns their size in bytes.
    fn add_versions(&mut self, mut position: u64) -> io::Result<usize> {
        let (mut count, mut bytes) = (0, 0);
        while position > 0
            && count < VERSIONS_MAX
            && bytes < VERSION_BYTES_MAX
            && let Some(payload) = self.payload(position)?
        {
            self.positions.insert(position);
            count += 1;
            bytes += payload.encoded_len();
            position = previous_version(&payload);
        }
        Ok(bytes)
    }

    /// A workflow may wait for any variable later, even for a deleted one. Returns the changes to the lists of writes.
    fn add_possible_signals(&mut self, last: u64) -> io::Result<Live> {
        let (mut live, mut needed) = (Live::default(), BTreeSet::new());
        for (id, after) in std::mem::take(&mut self.signal_sessions) {
            self.add_variables(&id)?;
            let stored = writes::read(self.db, &id)?;
            let mut list = stored.clone();
            list.advance(self.db, &id, after, last);
            if !list.covers_events() {
                continue;
            }
            self.add_writes(&list);
            if list != stored {
                live.changed_writes.push((id.clone(), list));
            }
            needed.insert(id);
        }
        live.unneeded_writes = self.view.sessions_with_writes()?;
        live.unneeded_writes.retain(|id| !needed.contains(id));
        Ok(live)
    }

    /// Signals are usually small, so the smallest variables come first.
    fn add_variables(&mut self, session_id: &str) -> io::Result<()> {
        let mut variables = Vec::new();
        for row in self.view.find_variables(session_id, "*", "")? {
            let row = row?;
            let versions = row.version.min(VERSIONS_MAX as u64);
            let estimate = versions * (EVENT_BYTES + row.value.size_bytes());
            variables.push((estimate, row.position()));
        }
        variables.sort_unstable();
        let mut bytes = 0;
        for (_, position) in variables {
            bytes += self.add_versions(position)?;
            if bytes >= SESSION_BYTES_MAX {
                break;
            }
        }
        Ok(())
    }

    fn add_writes(&mut self, list: &SessionWrites) {
        let mut variables = Vec::from_iter(list.by_variable());
        variables.sort_unstable();
        let mut total = 0;
        for (bytes, positions) in variables {
            self.positions.extend(positions);
            total += bytes;
            if total >= SESSION_BYTES_MAX {
                break;
            }
        }
    }

    fn add_possible_children(&mut self) -> io::Result<()> {
        for (id, (first, last)) in &self.submit_ranges {
            for job in self.view.ended_jobs(Some(id), None)? {
                let (_, job) = job?;
                if (*first..*last).contains(&job.submitted) {
                    self.positions.insert(result_position(&job));
                }
            }
        }
        Ok(())
    }

    /// Only its first event says who has created a subject, and so may erase it or repeat the erasure.
    fn add_subjects(&mut self, first: u64) -> io::Result<()> {
        let last = self.view.head().map_err(rows_error)?.subjects_position;
        if last == 0 {
            return Ok(());
        }
        for position in self.view.pinned_positions()?.range(..=last) {
            self.add_if_subject(*position)?;
        }
        let mut options = ReadOptions::default();
        options.set_iterate_range(PrefixRange(keys::id_prefix("")?));
        let (db, start) = (self.db, keys::indexed_event("", first)?);
        let mode = IteratorMode::From(&start, Direction::Forward);
        for item in db
            .raw()
            .iterator_cf_opt(db.column(columns::EVENT_BY_SESSION)?, options, mode)
        {
            let (key, _) = item.map_err(rocksdb_error("read an index of events"))?;
            let position = keys::decode_indexed_event(&key)?;
            if position > last {
                break;
            }
            self.add_if_subject(position)?;
        }
        Ok(())
    }

    fn add_if_subject(&mut self, position: u64) -> io::Result<()> {
        if !self.positions.contains(&position)
            && let Some(Payload::SubjectPut(_)) = self.payload(position)?
        {
            self.positions.insert(position);
        }
        Ok(())
    }

    fn event(&self, position: u64) -> io::Result<Option<Event>> {
        let stored = events::read_local(self.db, position)?;
        stored.as_ref().map(decode).transpose()
    }

    fn payload(&self, position: u64) -> io::Result<Option<Payload>> {
        Ok(self.event(position)?.map(|event| event.payload))
    }
}

fn result_position(job: &JobRow) -> u64 {
    job.ending.as_ref().map_or(0, |end| end.call_position)
}

fn previous_version(payload: &Payload) -> u64 {
    let past = match payload {
        Payload::VariableRegistered(body) => body.past,
        Payload::VariableSet(body) => body.past,
        Payload::VariableRolledBack(body) => body.past,
        Payload::ListChanged(body) => body.past,
        _ => None,
    };
    past.map_or(0, |past| past.previous)
}
