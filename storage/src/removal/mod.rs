//! The rules for removing old history. A restore applies them, and an auditor checks its result against them.
//!
//! An event is kept byte for byte, or replaced by `EventRemoved`, unless it is a batch that loses some calls. These are removed:
//!
//! 1. All events of a session that ended before the cut, even if its id was reused. It stays if it has the last start of
//!    a tool whose rate limit was still used at the cut, unless the scope names it.
//! 2. Call records, and calls without a session, from before the cut. A call whose response is still stored stays, or its
//!    idempotency key would run again, unless it began in a removed session, or is over seven days old and no kept job's.
//! 3. Global programs that ended before the cut.
//! 4. Every `EventsArchived`, because it has hashes of the old log.
//! 5. Jobs of shared sessions that ended before the cut and over seven days ago, unless something needs them; see `jobs`.
//!
//! A [`Scope`] with session ids applies rule 1 only to them, rule 2 only to their calls, and rules 3 and 5 not at all.
//!
//! Later releases must verify today's rewrites, so any change needs another variant of [`Rules`].

mod graph;
mod jobs;
mod plan;
mod table;

use std::collections::{BTreeMap, BTreeSet};

use snakepit_machine::{Cause, Event, Payload, Removal, stored};
use snakepit_proto::events::schema::Wire;

pub use self::graph::Hold;
pub(crate) use self::jobs::may_be_shared;
pub use self::plan::{Fate, Kind, Plan};
use crate::identity::now_ms;

/// Minimum age of a cut, in milliseconds. No client still retries a request from before it.
pub const CUT_AGE_MIN_MS: u64 = 600_000;
/// The number of the field `Event.event_removed`.
const EVENT_REMOVED: u32 = 93;

/// What to remove.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scope {
    /// The cut, milliseconds since 1970. Only what ended before it is removed.
    pub before_ms: u64,
    /// The ids of the sessions to remove; none for everything that has ended.
    pub sessions: BTreeSet<String>,
}

impl Scope {
    /// Only these sessions, with the latest possible cut.
    pub fn of_sessions(sessions: BTreeSet<String>) -> Self {
        Self {
            before_ms: now_ms().saturating_sub(CUT_AGE_MIN_MS),
            sessions,
        }
    }

    fn includes(&self, session_id: &str) -> bool {
        self.sessions.is_empty() || self.sessions.contains(session_id)
    }
}

/// The ids of the chats that a session with this metadata holds for an agent framework. Every release has stored them as JSON.
pub fn chat_ids(metadata: &BTreeMap<String, String>) -> impl Iterator<Item = String> {
    let values = ["thread_id", "session_id"].map(|key| metadata.get(key));
    let values = values.into_iter().flatten();
    values.filter_map(|json| serde_json::from_str(json).ok())
}

/// The rules of one removal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rules {
    /// Those of 0.10.0, whose rewrites must still verify. All jobs of a kept session stay, and so does every call with a
    /// stored response. A batch of call records is removed as a whole.
    WholeBatches,
    /// Those of this release.
    Current {
        /// When the removal is done, milliseconds since 1970.
        time_ms: u64,
    },
}

impl Rules {
    /// The number of the current rules in a record.
    pub const CURRENT: u32 = 1;

    /// The rules of a record; `None` if a later release has written it.
    pub fn of(record: &Removal) -> Option<Self> {
        let time_ms = record.time_ms;
        match record.rules {
            0 => Some(Self::WholeBatches),
            Self::CURRENT => Some(Self::Current { time_ms }),
            _ => None,
        }
    }
}

/// Whether stored bytes are those of a removed event. This is much faster than decoding them.
pub fn is_removed(bytes: &[u8]) -> bool {
    let mut fields = Wire(bytes);
    std::iter::from_fn(|| fields.field()).any(|(number, _)| number == EVENT_REMOVED)
}

/// The bytes that replace an event of a removed session, or of none.
pub fn removed_event(event: &Event) -> Vec<u8> {
    snakepit_proto::events::encode(blank(event))
}

/// The bytes that replace an event of a removed job. They keep what the rest of its session depends on.
fn removed_job_event(event: &Event) -> Vec<u8> {
    let releases_key = matches!(&event.payload, Payload::CallKeyHeld(body) if body.released);
    let has_answer = event.answer.is_some() && !event.cause.request_id.is_empty();
    snakepit_proto::events::encode(Event {
        session_id: event.session_id.clone(),
        revision: event.revision,
        cause: Cause {
            keeps_answers: event.cause.keeps_answers,
            ..Cause::default()
        },
        payload: Payload::EventRemoved(stored::EventRemoved {
            stored_answer: has_answer && !releases_key,
            ended_job: matches!(event.payload, Payload::JobEnded(_)),
        }),
        ..blank(event)
    })
}

fn blank(event: &Event) -> Event {
    Event {
        position: event.position,
        session_id: String::new(),
        revision: 0,
        raft_index: event.raft_index,
        raft_term: event.raft_term,
        time_ms: event.time_ms,
        principal: Default::default(),
        cause: Default::default(),
        answer: None,
        payload: Payload::EventRemoved(Default::default()),
    }
}
