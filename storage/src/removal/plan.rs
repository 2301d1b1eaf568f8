//! Chooses the events to remove, in two passes over a log and in bounded memory.

use std::collections::BTreeMap;
use std::io;

use snakepit_machine::evolve::ENDED_JOBS_KEPT_MS;
use snakepit_machine::{CallRecord, Event, JobRows as _, Payload, Rows, RowsExt as _, stored};

use super::graph::Hold;
use super::jobs::Jobs;
use super::table::{Entry, Table, hashed_key};
use super::{Rules, Scope, removed_event, removed_job_event};
use crate::error::rows_error;

/// What an event is part of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A session, with its jobs and calls.
    Session,
    /// A finished job of a shared session that stays, with the calls of its attempts.
    Job,
    /// A batch of call records.
    Batch,
    /// A call without a session.
    Call,
    /// A global program.
    Program,
    /// The archive's list of segments.
    Archive,
    /// The rest of the cluster: pools, releases, users, subjects, nodes.
    Cluster,
}

/// What a rewrite does with an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It is replaced by `EventRemoved`.
    Removed(Kind),
    /// It is a batch that loses this number of call records, and keeps the others.
    Trimmed(u64),
    /// It stays, although it is from before the cut.
    Kept(Kind),
    /// It stays, although it is about a call of a removed session.
    Late,
    /// It is from after the cut, or was removed earlier.
    Unaffected,
}

/// The lifetimes of the sessions or global programs with one id.
#[derive(Clone, Copy, Debug)]
struct Lifetimes {
    /// Position of the last end before the cut; 0 if there is none.
    end: u64,
    /// Its time.
    end_ms: u64,
    /// Position of the first start after it; 0 if there is none.
    next_start: u64,
    /// Time of the last end after the cut; 0 if there is none.
    recent_end_ms: u64,
}

impl Lifetimes {
    /// Whether a session that is kept had begun at a position.
    fn is_kept_at(self, position: u64) -> bool {
        (1..=position).contains(&self.next_start)
    }
}

/// The events of a call that belong to no session. They are removed together or not at all.
#[derive(Clone, Copy, Debug)]
struct Call {
    /// Position of the last one.
    last: u64,
    /// Its time.
    last_ms: u64,
    /// Whether one holds an idempotency key that outlasts its session.
    holds_key: bool,
    /// Whether its start is among them. Otherwise, it may have begun in its session.
    has_start: bool,
}

impl Entry<4> for Lifetimes {
    fn from_numbers([end, end_ms, next_start, recent_end_ms]: [u64; 4]) -> Self {
        Self {
            end,
            end_ms,
            next_start,
            recent_end_ms,
        }
    }

    fn numbers(self) -> [u64; 4] {
        [self.end, self.end_ms, self.next_start, self.recent_end_ms]
    }
}

impl Entry<4> for Call {
    fn from_numbers([last, last_ms, holds_key, has_start]: [u64; 4]) -> Self {
        Self {
            last,
            last_ms,
            holds_key: holds_key > 0,
            has_start: has_start > 0,
        }
    }

    fn numbers(self) -> [u64; 4] {
        let (holds_key, has_start) = (self.holds_key.into(), self.has_start.into());
        [self.last, self.last_ms, holds_key, has_start]
    }
}

/// The fates of a log's events. [`Self::observe`] must see all events in order, and [`Self::finish`] must follow, before
/// anything else is asked.
#[derive(Debug)]
pub struct Plan {
    scope: Scope,
    rules: Rules,
    cut: u64,
    /// Jobs and stored responses from this time on stay, milliseconds since 1970.
    recent_ms: u64,
    /// [`Lifetimes`] and [`Call`]s.
    entries: Table,
    /// `None` under the rules of 0.10.0.
    jobs: Option<Jobs>,
    /// The sessions that a rate limit depends on, at most one for each tool, and whether they ended before the cut.
    rate_limited: BTreeMap<String, bool>,
}

impl Plan {
    /// A plan that has seen no events.
    pub fn new(scope: Scope, rules: Rules) -> Self {
        let recent_ms = match rules {
            Rules::WholeBatches => 0,
            Rules::Current { time_ms } => time_ms.saturating_sub(ENDED_JOBS_KEPT_MS),
        };
        let recent_ms = recent_ms.min(scope.before_ms);
        Self {
            jobs: (rules != Rules::WholeBatches).then(|| Jobs::new(scope.before_ms, recent_ms)),
            scope,
            rules,
            cut: 0,
            recent_ms,
            entries: Table::default(),
            rate_limited: BTreeMap::new(),
        }
    }

    /// Position of the last event before the cut; 0 if there is none.
    pub fn cut(&self) -> u64 {
        self.cut
    }

    /// Note the next event. `rows` are those at the end of the log.
    pub fn observe(&mut self, event: &Event, rows: &dyn Rows) -> io::Result<()> {
        let is_old = event.time_ms < self.scope.before_ms;
        if is_old {
            self.cut = event.position;
        }
        if let Some(jobs) = &mut self.jobs {
            jobs.observe(event, rows)?;
        }
        let (kind, id) = owner(event);
        match &event.payload {
            _ if kind == Kind::Session && !self.scope.includes(id) => Ok(()),
            Payload::SessionCreated(_) => self.change(kind, id, |it: &mut Lifetimes| {
                if it.next_start == 0 {
                    it.next_start = event.position;
                }
            }),
            Payload::JobStarted(body) if body.paced_until_us / 1_000 >= self.scope.before_ms => {
                let pace = rows.tool_pace(&body.tool).map_err(rows_error)?;
                if (pace.started_ms, pace.until_us) == (event.time_ms, body.paced_until_us) {
                    self.rate_limited.entry(id.to_owned()).or_default();
                    if let Some(jobs) = &mut self.jobs {
                        jobs.hold(body.submitted, Hold::RateLimit)?;
                    }
                }
                Ok(())
            }
            Payload::SessionDeleted(_) | Payload::SessionExpired(_) => {
                if let Some(has_ended) = self.rate_limited.get_mut(id).filter(|_| is_old) {
                    *has_ended = true;
                    if self.scope.sessions.is_empty() {
                        return Ok(());
                    }
                }
                self.note_end(kind, id, event)
            }
            Payload::ProgramDeleted(_) | Payload::ProgramExpired(_)
                if kind == Kind::Program && self.scope.sessions.is_empty() =>
            {
                self.note_end(kind, id, event)
            }
            _ if kind == Kind::Call => {
                let holds_key = holds_key(event, rows)?;
                self.change(kind, id, |call: &mut Call| {
                    (call.last, call.last_ms) = (event.position, event.time_ms);
                    call.has_start |= matches!(event.payload, Payload::CallStarted(_));
                    let is_outside = call.has_start || session_of_call(&event.payload).is_empty();
                    call.holds_key |= holds_key && is_outside;
                })
            }
            _ => Ok(()),
        }
    }

    /// Call this after the last event.
    pub fn finish(&mut self) -> io::Result<()> {
        self.jobs.as_mut().map_or(Ok(()), Jobs::finish)
    }

    fn note_end(&mut self, kind: Kind, id: &str, event: &Event) -> io::Result<()> {
        let is_old = event.position <= self.cut;
        self.change(kind, id, |it: &mut Lifetimes| match is_old {
            true => (it.end, it.end_ms, it.next_start) = (event.position, event.time_ms, 0),
            false => it.recent_end_ms = event.time_ms,
        })
    }

    /// What happens to an event.
    pub fn fate(&self, event: &Event) -> io::Result<Fate> {
        let (kind, id) = owner(event);
        let (is_old, takes_all) = (event.position <= self.cut, self.scope.sessions.is_empty());
        let (is_removed, is_of_removed) = match (kind, &event.payload) {
            (Kind::Archive, _) => (true, false),
            (Kind::Session | Kind::Program, _)
                if is_old && event.position <= self.get::<Lifetimes>(kind, id)?.end =>
            {
                (true, false)
            }
            (_, Payload::EventRemoved(_)) => return Ok(Fate::Unaffected),
            (Kind::Session, _) if is_old && self.is_of_removed_job(event)? => {
                return Ok(Fate::Removed(Kind::Job));
            }
            (Kind::Batch, Payload::CallsRecorded(_)) if is_old && takes_all => (true, false),
            (Kind::Batch, Payload::CallsRecorded(batch)) => {
                let others = self.other_calls(batch, event.position)?.len();
                let count = batch.calls.len() - others;
                if is_old && count > 0 && others > 0 && self.rules != Rules::WholeBatches {
                    return Ok(Fate::Trimmed(count as u64));
                }
                (is_old && count > 0, count > 0)
            }
            (Kind::Call, payload) => self.call_fate(id, session_of_call(payload))?,
            _ => (false, false),
        };
        Ok(match (is_removed, is_of_removed, is_old) {
            (true, ..) => Fate::Removed(kind),
            (_, true, _) => Fate::Late,
            (.., true) => Fate::Kept(kind),
            _ => Fate::Unaffected,
        })
    }

    /// The bytes that take the place of an event with this fate; `None` if it stays as it is.
    pub fn replacement(&self, event: &Event, fate: Fate) -> io::Result<Option<Vec<u8>>> {
        Ok(match (fate, &event.payload) {
            (Fate::Removed(Kind::Job), _) => Some(removed_job_event(event)),
            (Fate::Removed(_), _) => Some(removed_event(event)),
            (Fate::Trimmed(_), Payload::CallsRecorded(batch)) => {
                let calls = self.other_calls(batch, event.position)?;
                let calls = calls.into_iter().cloned().collect();
                Some(snakepit_proto::events::encode(Event {
                    payload: Payload::CallsRecorded(stored::CallsRecorded { calls }),
                    ..event.clone()
                }))
            }
            _ => None,
        })
    }

    /// Whether a call without a session is removed, and whether it is about a removed session.
    fn call_fate(&self, call_id: &str, session_id: &str) -> io::Result<(bool, bool)> {
        let (call, session): (Call, _) =
            (self.get(Kind::Call, call_id)?, self.session(session_id)?);
        let (mut is_of_kept_job, mut is_of_removed_job) = (false, false);
        if let Some(jobs) = &self.jobs {
            let job = jobs.job_of_call(call_id)?;
            is_of_kept_job = jobs.hold_of(job)?.is_some();
            is_of_removed_job = !is_of_kept_job && jobs.is_in(job, session_id)?;
        }
        let is_free = !session.is_kept_at(call.last);
        let is_of_removed = is_free && session.end > 0;
        let takes_all = self.scope.sessions.is_empty();
        let is_selected = is_of_removed || (takes_all && (is_free || is_of_removed_job));
        let needs_key = call.holds_key && (call.last_ms >= self.recent_ms || is_of_kept_job);
        let is_needed = call.last > self.cut || needs_key;
        Ok((is_selected && !is_needed, is_of_removed))
    }

    /// The calls of a batch that are of no removed session. It may have been written after an id was reused.
    fn other_calls<'a>(
        &self,
        batch: &'a stored::CallsRecorded,
        position: u64,
    ) -> io::Result<Vec<&'a CallRecord>> {
        let mut others = Vec::new();
        for call in &batch.calls {
            let session = self.session(&call.session_id)?;
            let is_later = session.is_kept_at(position) && call.started_ms > session.end_ms;
            if session.end == 0 || is_later {
                others.push(call);
            }
        }
        Ok(others)
    }

    /// The jobs, if the scope covers them.
    fn removable_jobs(&self) -> Option<&Jobs> {
        self.jobs
            .as_ref()
            .filter(|_| self.scope.sessions.is_empty())
    }

    fn is_of_removed_job(&self, event: &Event) -> io::Result<bool> {
        let Some(jobs) = self.removable_jobs() else {
            return Ok(false);
        };
        let job = jobs.owner(event)?;
        job.map_or(Ok(false), |job| Ok(jobs.hold_of(job)?.is_none()))
    }

    /// Why the job that an event is part of stays, if it is one of a shared session.
    pub(crate) fn hold_of(&self, event: &Event) -> io::Result<Option<Hold>> {
        let Some(jobs) = self.removable_jobs() else {
            return Ok(None);
        };
        jobs.owner(event)?.map_or(Ok(None), |job| jobs.hold_of(job))
    }

    /// Whether the job that was submitted at a position is removed from a session that stays.
    pub(crate) fn removes_job(&self, session_id: &str, submitted: u64) -> io::Result<bool> {
        let Some(jobs) = self.removable_jobs() else {
            return Ok(false);
        };
        Ok(jobs.is_in(submitted, session_id)? && jobs.hold_of(submitted)?.is_none())
    }

    /// The sessions that ended before the cut, while their jobs still counted towards a rate limit.
    pub(crate) fn rate_limited(&self) -> impl Iterator<Item = &String> {
        let ended = self
            .rate_limited
            .iter()
            .filter(|(_, has_ended)| **has_ended);
        ended.map(|(id, _)| id)
    }

    /// Whether a session with this id is removed.
    pub(crate) fn removes_session(&self, id: &str) -> io::Result<bool> {
        Ok(self.session(id)?.end > 0)
    }

    /// When a session with this id last ended after the cut, milliseconds since 1970.
    pub(crate) fn recent_end_ms(&self, id: &str) -> io::Result<Option<u64>> {
        Ok(Some(self.session(id)?.recent_end_ms).filter(|ms| *ms > 0))
    }

    fn session(&self, id: &str) -> io::Result<Lifetimes> {
        self.get(Kind::Session, id)
    }

    fn get<T: Entry<4>>(&self, kind: Kind, id: &str) -> io::Result<T> {
        self.entries.get(&hashed_key(kind as u8, &[id]))
    }

    fn change<T: Entry<4>>(
        &mut self,
        kind: Kind,
        id: &str,
        change: impl FnOnce(&mut T),
    ) -> io::Result<()> {
        self.entries.change(&hashed_key(kind as u8, &[id]), change)
    }
}

/// What an event is part of, and its id. Whatever is not listed here stays.
fn owner(event: &Event) -> (Kind, &str) {
    match &event.payload {
        _ if !event.session_id.is_empty() => (Kind::Session, &event.session_id),
        Payload::CallsRecorded(_) => (Kind::Batch, ""),
        Payload::CallStarted(body) => (Kind::Call, &body.call_id),
        Payload::CallEnded(body) => (Kind::Call, &body.call_id),
        Payload::CallChunksPut(body) => (Kind::Call, &body.call_id),
        Payload::CallKeyHeld(body) => (Kind::Call, &body.call_id),
        Payload::ProgramPut(body) => (Kind::Program, &body.program_id),
        Payload::ProgramDeleted(body) => (Kind::Program, &body.program_id),
        Payload::ProgramExpired(body) => (Kind::Program, &body.program_id),
        Payload::ProgramExtended(body) => (Kind::Program, &body.program_id),
        Payload::ProgramRenewed(body) => (Kind::Program, &body.program_id),
        Payload::EventsArchived(_) => (Kind::Archive, ""),
        _ => (Kind::Cluster, ""),
    }
}

/// The session of a call whose event belongs to none, for example because the call outlived it; empty if it had none.
fn session_of_call(payload: &Payload) -> &str {
    match payload {
        Payload::CallStarted(body) => &body.of_session,
        Payload::CallEnded(body) => &body.of_session,
        Payload::CallChunksPut(body) => &body.of_session,
        Payload::CallKeyHeld(body) => &body.of_session,
        _ => "",
    }
}

/// Whether a repeated call with the event's idempotency key would still get a stored answer.
fn holds_key(event: &Event, rows: &dyn Rows) -> io::Result<bool> {
    let has_key = match &event.payload {
        Payload::CallStarted(body) => !body.idempotency_key.is_empty(),
        Payload::CallEnded(body) => !body.idempotency_key.is_empty(),
        payload => matches!(payload, Payload::CallKeyHeld(_)),
    };
    let answer = || rows.answer_to("", &event.cause.request_id);
    Ok(has_key && answer().map_err(rows_error)?.is_some())
}
