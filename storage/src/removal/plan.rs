//! Chooses the events to remove, in two passes over a log and in bounded memory.

use std::collections::BTreeMap;
use std::io;

use snakepit_machine::{CallRecord, Event, JobRows as _, Payload, Rows, RowsExt as _};

use super::Scope;
use crate::error::rows_error;
use crate::replay::SpillMap;

/// Beyond this size, a plan moves to temporary files.
const MEMORY_BYTES_MAX: usize = 16 << 20;

/// What an event is part of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A session, with its jobs and calls.
    Session,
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
    /// Whether one is from after the cut, or holds an idempotency key that outlasts its session.
    is_needed: bool,
    /// Whether its start is among them. Otherwise, it may have begun in its session.
    has_start: bool,
}

/// A value of a plan, which stores it as numbers. A missing one has only zeros.
trait Entry {
    fn from_numbers(numbers: [u64; 4]) -> Self;
    fn numbers(self) -> [u64; 4];
}

impl Entry for Lifetimes {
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

impl Entry for Call {
    fn from_numbers([last, is_needed, has_start, _]: [u64; 4]) -> Self {
        Self {
            last,
            is_needed: is_needed > 0,
            has_start: has_start > 0,
        }
    }

    fn numbers(self) -> [u64; 4] {
        [self.last, self.is_needed.into(), self.has_start.into(), 0]
    }
}

/// The fates of a log's events. [`Self::observe`] must see all events, in order, before anything else is asked.
#[derive(Debug)]
pub struct Plan {
    scope: Scope,
    cut: u64,
    /// [`Lifetimes`] and [`Call`]s. The keys are hashes, so temporary files reveal no ids.
    entries: SpillMap,
    /// The sessions that a rate limit depends on, at most one for each tool, and whether they ended before the cut.
    rate_limited: BTreeMap<String, bool>,
}

impl Plan {
    /// A plan that has seen no events.
    pub fn new(scope: Scope) -> Self {
        Self {
            scope,
            cut: 0,
            entries: SpillMap::with_memory(MEMORY_BYTES_MAX),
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
                    call.last = event.position;
                    call.has_start |= matches!(event.payload, Payload::CallStarted(_));
                    let is_outside = call.has_start || session_of_call(&event.payload).is_empty();
                    call.is_needed |= !is_old || (holds_key && is_outside);
                })
            }
            _ => Ok(()),
        }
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
            (_, Payload::EventRemoved(_)) => return Ok(Fate::Unaffected),
            (Kind::Archive, _) => (true, false),
            (Kind::Session | Kind::Program, _) => {
                let end = || self.get(kind, id).map(|it: Lifetimes| it.end);
                (is_old && event.position <= end()?, false)
            }
            (Kind::Batch, Payload::CallsRecorded(batch)) => {
                let has_removed = self.has_removed_session(&batch.calls, event.position)?;
                (is_old && (takes_all || has_removed), has_removed)
            }
            (Kind::Call, payload) => {
                let (call, session): (Call, _) =
                    (self.get(kind, id)?, self.session(session_of_call(payload))?);
                let is_free = !session.is_kept_at(call.last);
                let is_of_removed = is_free && session.end > 0;
                let is_selected = is_of_removed || (takes_all && is_free);
                (is_selected && !call.is_needed, is_of_removed)
            }
            _ => (false, false),
        };
        Ok(match (is_removed, is_of_removed, is_old) {
            (true, ..) => Fate::Removed(kind),
            (_, true, _) => Fate::Late,
            (.., true) => Fate::Kept(kind),
            _ => Fate::Unaffected,
        })
    }

    /// Whether a batch has a call of a removed session. It may have been written after the id was reused.
    fn has_removed_session(&self, calls: &[CallRecord], position: u64) -> io::Result<bool> {
        for call in calls {
            let session = self.session(&call.session_id)?;
            if session.end > 0
                && (!session.is_kept_at(position) || call.started_ms <= session.end_ms)
            {
                return Ok(true);
            }
        }
        Ok(false)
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

    fn get<T: Entry>(&self, kind: Kind, id: &str) -> io::Result<T> {
        let bytes = self.entries.get(&key(kind, id))?.unwrap_or_default();
        let mut numbers = [0; 4];
        for (number, bytes) in numbers.iter_mut().zip(bytes.as_chunks().0) {
            *number = u64::from_le_bytes(*bytes);
        }
        Ok(T::from_numbers(numbers))
    }

    fn change<T: Entry>(
        &mut self,
        kind: Kind,
        id: &str,
        change: impl FnOnce(&mut T),
    ) -> io::Result<()> {
        let mut entry: T = self.get(kind, id)?;
        change(&mut entry);
        let value = entry.numbers().map(u64::to_le_bytes);
        self.entries.set(&key(kind, id), Some(value.as_flattened()));
        Ok(())
    }
}

fn key(kind: Kind, id: &str) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&[kind as u8]).update(id.as_bytes());
    hasher.finalize().into()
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
