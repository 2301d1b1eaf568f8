//! Decides which events are pinned. This reads only what the node has, never the archive, so a job that comes to need
//! a dropped event waits for the archive instead.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use rocksdb::{Direction, IteratorMode, PrefixRange, ReadOptions};
use snakepit_machine::{
    Event, JobPlace, JobRow, JobRows as _, Payload, RowsExt as _, check_job_name,
};

use crate::codec::keys;
use crate::error::{rocksdb_error, rows_error};
use crate::state_store::db::StateDb;
use crate::state_store::past::{decode, last_between, narrow_by_pins};
use crate::state_store::{StateView, columns, events};

/// Limits on the pinned versions of an awaited variable. The newest one is always pinned.
const VERSIONS_MAX: usize = 64;
const VERSION_BYTES_MAX: usize = 1 << 20;

impl StateView<'_> {
    /// The positions of the events that live work still needs.
    pub fn live_positions(&self) -> io::Result<BTreeSet<u64>> {
        self.live_positions_before_moving(events::first_held(self.reader().0)?.unwrap_or(u64::MAX))
    }

    /// Like [`Self::live_positions`], but searches the log for subjects only from `first` on. Earlier ones are pinned.
    pub(super) fn live_positions_before_moving(&self, first: u64) -> io::Result<BTreeSet<u64>> {
        let mut live = LiveEvents {
            view: self,
            db: self.reader().0,
            positions: BTreeSet::new(),
            awaited: BTreeSet::new(),
            submit_ranges: BTreeMap::new(),
        };
        for job in self.open_jobs(None, None)? {
            live.add_job(&*job?)?;
        }
        // The steps of a failed job count too, because it can be retried.
        for steps in self.step_positions()? {
            live.positions.extend(steps?);
        }
        live.add_awaited_versions()?;
        live.add_possible_children()?;
        live.add_subjects(first)?;
        live.positions.remove(&0);
        Ok(live.positions)
    }
}

struct LiveEvents<'a> {
    view: &'a StateView<'a>,
    db: &'a StateDb,
    positions: BTreeSet<u64>,
    /// The sessions and names of the variables that jobs wait for.
    awaited: BTreeSet<(String, String)>,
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
        let workflow = self.view.workflow(id, &job.name).map_err(rows_error)?;
        if let Some(workflow) = &workflow {
            for wait in workflow
                .waits
                .values()
                .filter(|wait| !wait.variable.is_empty())
            {
                self.awaited.insert((id.clone(), wait.variable.clone()));
            }
            if !job.cron.is_empty() {
                self.add_start_of_run(job.due_ms)?;
            }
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
        if workflow.is_none() && job.attempts > 0 && job.cron.is_empty() && !job.without_session {
            let end = job.attempt_id().map_or(job.last_event, |_| u64::MAX);
            let range = self
                .submit_ranges
                .entry(id.clone())
                .or_insert((u64::MAX, 0));
            *range = (range.0.min(job.submitted), range.1.max(end));
        }
        Ok(())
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

    /// The events that link a retried child to the submit that its parent knows.
    fn add_retries(&mut self, mut submitted: u64) -> io::Result<()> {
        while let Some(Payload::JobSubmitted(submit)) = self.payload(submitted)?
            && submit.retried > 0
            && let Some(Payload::JobEnded(end)) = self.payload(submit.retried)?
        {
            self.positions.extend([submitted, submit.retried]);
            submitted = end.submitted;
        }
        Ok(())
    }

    /// A cron run ignores signals from before its time. The two events around that time give its position.
    fn add_start_of_run(&mut self, due_ms: u64) -> io::Result<()> {
        let end = self.view.head().map_err(rows_error)?.position + 1;
        let (low, high) = narrow_by_pins(self.db, 0, end, |event| event.time_ms < due_ms)?;
        let last_early = last_between(low, high, |position| {
            Ok(self
                .event(position)?
                .is_none_or(|event| event.time_ms < due_ms))
        })?;
        self.positions.extend(last_early..end.min(last_early + 2));
        Ok(())
    }

    /// A wait reads the versions that it has passed over again when it wakes, such as an initial null.
    fn add_awaited_versions(&mut self) -> io::Result<()> {
        for (id, name) in std::mem::take(&mut self.awaited) {
            let row = self.view.variable_named(&id, &name).map_err(rows_error)?;
            let mut position = row.map_or(0, |row| row.position());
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
        }
        Ok(())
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
