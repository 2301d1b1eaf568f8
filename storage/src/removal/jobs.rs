//! Chooses the finished jobs to remove from the sessions that jobs without a session, or the runs of schedules, share.
//!
//! A job is removed with all its events and those of its attempts' calls, unless it has a [`Hold`]. A job that stays, in
//! any session, keeps the jobs that it links to:
//!
//! | A job links to | Because |
//! |---|---|
//! | The job that it retries | It takes over the steps, and its first submit decides its rules |
//! | The next job with its name | That submit has deleted its row |
//! | The jobs in its `when_ended`, and those that list it there | It reads their results, or its row names them |
//! | The jobs that its journal awaits or names | Their ends wake it, and a replay reads them again |
//! | The job whose attempt has submitted it | Its retry checks whether that parent has moved on |
//! | The jobs that it has submitted, in its current run if it is a cron job | Another attempt must find them, not repeat them |
//! | If it is serial: the jobs that may have been in the same line | Their ends give it its turn |
//! | If it is serial or scheduled: such jobs that ended later and are still stored | Its retry checks whether they supersede it |
//!
//! The names in a sealed journal are encrypted, and an auditor has no keys. But a workflow finds only jobs that are still
//! stored, so those stay if their name was in use when a stored sealed workflow sent a request that can name a job.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use serde::Deserialize;
use snakepit_machine::stored::{JobEnded, JobEntryRecorded, JobPostponed, JobSubmitted};
use snakepit_machine::{
    EntryPhase, Event, JOBS_PREFIX, JobRows as _, Payload, Postponement, Rows, SCHEDULES_PREFIX,
    SEALED_PREFIX, SERIAL_GUESS, attempt_of, jobs_session,
};

use super::graph::{Graph, Hold, Node};
use super::table::{Table, hashed_key};
use crate::error::rows_error;

/// Nodes mark the sessions that they create with this cache TTL. Clients can only set whole seconds.
const SHARED_CACHE_TTL_MS: u64 = 1;

/// A shared session that exists at the current event.
#[derive(Debug)]
struct SharedSession {
    /// Number of serial jobs that may be in its line.
    in_line: u64,
    /// The last of them to join.
    last_in_line: u64,
    /// The node that will link to the serial or scheduled jobs that end from now on.
    later_ends: u64,
}

/// The line of JSON in a journal entry's `state`.
#[derive(Deserialize)]
struct EntryState {
    jobs: Vec<String>,
}

/// The jobs of a log, each known by the position of its submit.
#[derive(Debug)]
pub(super) struct Jobs {
    before_ms: u64,
    /// A job with an event from this time on is recent.
    recent_ms: u64,
    graph: Graph,
    /// The latest and the first job with each name, and the job of each attempt.
    ids: Table,
    shared: BTreeMap<String, SharedSession>,
    /// The position by which sealed workflows had sent their requests that can name a job.
    sealed_until: u64,
    /// Those that may not be sent yet: the workflow's session and name, and the number of the start entry.
    sealed_pending: BTreeSet<(String, String, u32)>,
}

impl Jobs {
    pub(super) fn new(before_ms: u64, recent_ms: u64) -> Self {
        Self {
            before_ms,
            recent_ms,
            graph: Graph::default(),
            ids: Table::default(),
            shared: BTreeMap::new(),
            sealed_until: 0,
            sealed_pending: BTreeSet::new(),
        }
    }

    /// Note the next event. `rows` are those at the end of the log.
    pub(super) fn observe(&mut self, event: &Event, rows: &dyn Rows) -> io::Result<()> {
        let id = &event.session_id;
        match &event.payload {
            Payload::SessionCreated(body)
                if may_be_shared(id) && body.cache_ttl_ms == SHARED_CACHE_TTL_MS =>
            {
                let session = SharedSession {
                    in_line: 0,
                    last_in_line: 0,
                    later_ends: event.position,
                };
                self.shared.insert(id.clone(), session);
            }
            Payload::SessionDeleted(_) | Payload::SessionExpired(_) => _ = self.shared.remove(id),
            Payload::JobSubmitted(body) => self.submitted(event, body)?,
            Payload::JobDue(body) => self.due(event, body.submitted)?,
            Payload::JobStarted(body) => {
                self.ids.set(&attempt_key(&body.call_id), [body.submitted]);
            }
            Payload::JobPostponed(body) => self.postponed(event, body)?,
            Payload::JobStepStored(body) if body.event > 0 => {
                self.hold(body.submitted, Hold::Signal)?;
            }
            Payload::JobEntryRecorded(body) => {
                self.entry_recorded(event.position, body)?;
                if id.starts_with(SEALED_PREFIX) && can_name_jobs(body) {
                    self.sealed_request(event, body, rows)?;
                }
            }
            Payload::JobEnded(body) => self.ended(event, body, rows)?,
            _ => {}
        }
        // The end of a call can follow that of its job.
        if event.time_ms >= self.recent_ms
            && let Some(job) = self.owner(event)?
        {
            self.graph
                .change(job, |node| _ = node.hold.get_or_insert(Hold::Recent))?;
        }
        Ok(())
    }

    /// Call this after the last event.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        if !self.sealed_pending.is_empty() {
            self.sealed_until = u64::MAX;
        }
        self.graph.spread_holds(self.sealed_until)
    }

    /// Keep a job of a shared session after its end.
    pub(super) fn hold(&mut self, job: u64, hold: Hold) -> io::Result<()> {
        self.graph.change(job, |node| {
            if node.session > 0 {
                node.hold = Some(hold);
            }
        })
    }

    fn submitted(&mut self, event: &Event, body: &JobSubmitted) -> io::Result<()> {
        let (id, job) = (&event.session_id, event.position);
        let shared = self.shared.get(id);
        let is_guess = body.serial && body.metadata.contains_key(SERIAL_GUESS);
        let node = Node {
            session: shared.map_or(0, |_| session_number(id)),
            user_session: session_number(&jobs_session(&body.user)),
            is_serial: body.serial,
            guess_wake_ms: if is_guess {
                wake_ms(event, body.due_ms)
            } else {
                0
            },
            ..Node::default()
        };
        self.graph.add_job(job, node);
        let earlier = self.named(id, &body.name)?;
        if body.retried > 0 {
            self.graph.link(job, earlier)?;
        }
        if let Some(shared) = shared {
            self.graph.link(earlier, job)?;
            if has_order(id, body.serial) {
                self.graph.link(job, shared.later_ends)?;
            }
        }
        for name in &body.when_ended {
            self.graph.link_both(job, self.named(id, name)?)?;
        }
        let parent = self.job_of_call(&event.cause.call_id)?;
        self.graph.link_child(parent, job)?;
        let key = name_key(session_number(id), &body.name);
        let [_, first] = self.ids.get(&key)?;
        self.ids
            .set(&key, [job, if first == 0 { job } else { first }]);
        // No event says when a job that awaits others joins the line.
        if body.due_ms <= event.time_ms || !body.when_ended.is_empty() {
            self.join_line(id, job)?;
        }
        Ok(())
    }

    /// Before its time, this event says that a job was wrongly guessed to be serial.
    fn due(&mut self, event: &Event, job: u64) -> io::Result<()> {
        let wake_ms = self.graph.node(job)?.guess_wake_ms;
        if wake_ms <= event.time_ms {
            if wake_ms > 0 {
                self.graph
                    .change(job, |node| node.guess_wake_ms = u64::MAX)?;
            }
            return self.join_line(&event.session_id, job);
        }
        self.leave_line(&event.session_id, job)?;
        self.graph.change(job, |node| {
            (node.is_serial, node.guess_wake_ms) = (false, 0)
        })
    }

    fn postponed(&mut self, event: &Event, body: &JobPostponed) -> io::Result<()> {
        let (id, job) = (&event.session_id, body.submitted);
        if self.graph.node(job)?.guess_wake_ms > 0 {
            // A blocked workflow can be woken at any time.
            let is_blocked = body.why == Postponement::Blocked.name();
            let wake_ms = if is_blocked {
                1
            } else {
                wake_ms(event, body.due_ms)
            };
            self.graph
                .change(job, |node| node.guess_wake_ms = wake_ms)?;
        }
        if body.why == Postponement::Cron.name() {
            self.graph.forget_children(job)?;
            self.leave_line(id, job)?;
            if body.due_ms <= event.time_ms {
                self.join_line(id, job)?;
            }
        }
        Ok(())
    }

    fn entry_recorded(&mut self, position: u64, entry: &JobEntryRecorded) -> io::Result<()> {
        let job = entry.submitted;
        if entry.consumes_signal {
            self.hold(job, Hold::Signal)?;
        }
        for child in entry.children.values() {
            self.graph.link_child(job, *child)?;
        }
        for awaited in entry.wait.iter().flat_map(|wait| wait.jobs.values()) {
            self.graph.link(job, *awaited)?;
        }
        // Only the state names the jobs of other sessions.
        let line = entry.state.split(|byte| *byte == b'\n').next();
        let line = line.filter(|line| line.contains(&b'@'));
        let state = line.and_then(|line| serde_json::from_slice::<EntryState>(line).ok());
        let ids = state.iter().flat_map(|state| &state.jobs);
        for (name, session_id) in ids.filter_map(|id| id.split_once('@')) {
            let session = match session_id {
                "" => self.graph.node(job)?.user_session,
                id => session_number(id),
            };
            let key = name_key(session, name);
            // The entry can precede its request. Until a job has the name, the entry stands in as its earlier holder.
            if self.lookup(&key)? == 0 {
                self.ids.set(&key, [position]);
            }
            self.graph.link(job, self.lookup(&key)?)?;
        }
        Ok(())
    }

    fn sealed_request(
        &mut self,
        event: &Event,
        entry: &JobEntryRecorded,
        rows: &dyn Rows,
    ) -> io::Result<()> {
        let id = &event.session_id;
        // Without its row, a workflow can neither run nor be retried.
        if rows.job(id, &entry.name).map_err(rows_error)?.is_none() {
            return Ok(());
        }
        let request = |number| (id.clone(), entry.name.clone(), number);
        if EntryPhase::from_name(&entry.phase) == Some(EntryPhase::Start) {
            self.sealed_pending.insert(request(entry.number));
        } else if entry.start == 0 || self.sealed_pending.remove(&request(entry.start)) {
            self.sealed_until = event.position;
        }
        Ok(())
    }

    fn ended(&mut self, event: &Event, body: &JobEnded, rows: &dyn Rows) -> io::Result<()> {
        let (id, job) = (&event.session_id, body.submitted);
        self.leave_line(id, job)?;
        let node = self.graph.node(job)?;
        let row = rows.ended_job(id, &body.name).map_err(rows_error)?;
        let is_stored = row.is_some_and(|(_, row)| row.submitted == job);
        if let Some(shared) = self.shared.get_mut(id)
            && has_order(id, node.is_serial)
            && is_stored
        {
            let group = std::mem::replace(&mut shared.later_ends, event.position);
            self.graph.link(group, job)?;
            self.graph.link(group, event.position)?;
        }
        let is_in_use = event.time_ms >= self.before_ms || (node.session == 0 && is_stored);
        if !is_in_use && node.hold == Some(Hold::InUse) {
            let [_, first] = self.ids.get(&name_key(node.session, &body.name))?;
            let named_since = if is_stored { first } else { 0 };
            self.graph.change(job, |node| {
                (node.hold, node.named_since) = (None, named_since)
            })?;
        }
        Ok(())
    }

    /// All jobs from the time that a line begins until it is empty again are linked.
    fn join_line(&mut self, session_id: &str, job: u64) -> io::Result<()> {
        let Some(shared) = self.shared.get_mut(session_id) else {
            return Ok(());
        };
        let node = self.graph.node(job)?;
        if !node.is_serial || node.is_in_line {
            return Ok(());
        }
        if shared.in_line > 0 {
            self.graph.link_both(job, shared.last_in_line)?;
        }
        (shared.in_line, shared.last_in_line) = (shared.in_line + 1, job);
        self.graph.change(job, |node| node.is_in_line = true)
    }

    fn leave_line(&mut self, session_id: &str, job: u64) -> io::Result<()> {
        if let Some(shared) = self.shared.get_mut(session_id)
            && self.graph.node(job)?.is_in_line
        {
            shared.in_line -= 1;
            self.graph.change(job, |node| node.is_in_line = false)?;
        }
        Ok(())
    }

    /// The job of a shared session that an event is part of.
    pub(super) fn owner(&self, event: &Event) -> io::Result<Option<u64>> {
        if !may_be_shared(&event.session_id) {
            return Ok(None);
        }
        let job = match &event.payload {
            Payload::JobSubmitted(_) => event.position,
            Payload::JobDue(body) => body.submitted,
            Payload::JobStarted(body) => body.submitted,
            Payload::JobPostponed(body) => body.submitted,
            Payload::JobEnded(body) => body.submitted,
            Payload::JobStopRequested(body) => body.submitted,
            Payload::JobStepStored(body) => body.submitted,
            Payload::JobEntryRecorded(body) => body.submitted,
            Payload::JobAnswered(body) => body.submitted,
            payload => match &payload.calls()[..] {
                [call] => self.job_of_call(call.id)?,
                _ => 0,
            },
        };
        Ok(self.is_in(job, &event.session_id)?.then_some(job))
    }

    /// Whether a job belongs to the shared session with this id.
    pub(super) fn is_in(&self, job: u64, session_id: &str) -> io::Result<bool> {
        Ok(self.graph.node(job)?.session == session_number(session_id))
    }

    /// Why a job stays, if it must.
    pub(super) fn hold_of(&self, job: u64) -> io::Result<Option<Hold>> {
        Ok(self.graph.node(job)?.hold)
    }

    /// The job whose attempt is this call, or has made it; 0 if there is none.
    pub(super) fn job_of_call(&self, call_id: &str) -> io::Result<u64> {
        attempt_of(call_id).map_or(Ok(0), |attempt| self.lookup(&attempt_key(attempt)))
    }

    fn named(&self, session_id: &str, name: &str) -> io::Result<u64> {
        self.lookup(&name_key(session_number(session_id), name))
    }

    fn lookup(&self, key: &[u8]) -> io::Result<u64> {
        self.ids.get(key).map(|[job]: [u64; 1]| job)
    }
}

/// Whether a session has the id of a shared one.
pub(crate) fn may_be_shared(session_id: &str) -> bool {
    session_id.starts_with(JOBS_PREFIX) || session_id.starts_with(SCHEDULES_PREFIX)
}

/// Whether an entry's operation is one of those for which workers list `jobs` in the state, or a step with the same name.
fn can_name_jobs(entry: &JobEntryRecorded) -> bool {
    matches!(
        (entry.kind.as_str(), entry.operation.as_str()),
        ("relay", _) | ("session", "status") | ("step", "result" | "stop" | "cancel" | "retry")
    )
}

/// Whether later jobs can supersede a job.
fn has_order(session_id: &str, is_serial: bool) -> bool {
    is_serial || session_id.starts_with(SCHEDULES_PREFIX)
}

/// When the timer fires that an event sets; `u64::MAX` if its job is due at once.
fn wake_ms(event: &Event, due_ms: u64) -> u64 {
    if due_ms > event.time_ms {
        due_ms
    } else {
        u64::MAX
    }
}

/// A number that is never 0.
fn session_number(session_id: &str) -> u64 {
    let key = hashed_key(0, &[session_id]);
    u64::from_le_bytes(key.as_chunks().0[0]) | 1
}

fn name_key(session: u64, name: &str) -> [u8; 32] {
    hashed_key(1, &[&session.to_string(), name])
}

fn attempt_key(call_id: &str) -> [u8; 32] {
    hashed_key(2, &[call_id])
}
