//! The rules for removing old history. A restore applies them, and an auditor checks its result against them.
//!
//! Each event is either kept byte for byte, or replaced by `EventRemoved`. These are removed:
//!
//! 1. All events of a session that ended before the cut, even if its id was reused. It stays if it has the last start of
//!    a tool whose rate limit was still used at the cut, unless the scope names it.
//! 2. Batches of call records, and calls without a session, from before the cut. A call whose response is still stored
//!    stays, or its idempotency key would run again, unless it began in a removed session.
//! 3. Global programs that ended before the cut.
//! 4. Every `EventsArchived`, because it has hashes of the old log.
//!
//! A [`Scope`] with session ids applies rule 1 only to them, rule 2 only to their calls, and rule 3 not at all.
//!
//! Later releases must verify today's rewrites, so other rules need a new field in the [`Removal`] record.
//!
//! [`Removal`]: snakepit_machine::Removal

mod plan;

use std::collections::BTreeSet;

use snakepit_machine::{Event, Payload, stored};
use snakepit_proto::events::schema::Wire;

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

/// Whether stored bytes are those of a removed event. This is much faster than decoding them.
pub(crate) fn is_removed(bytes: &[u8]) -> bool {
    let mut fields = Wire(bytes);
    std::iter::from_fn(|| fields.field()).any(|(number, _)| number == EVENT_REMOVED)
}

/// The bytes that replace a removed event.
pub fn removed_event(event: &Event) -> Vec<u8> {
    snakepit_proto::events::encode(Event {
        position: event.position,
        session_id: String::new(),
        revision: 0,
        raft_index: event.raft_index,
        raft_term: event.raft_term,
        time_ms: event.time_ms,
        principal: Default::default(),
        cause: Default::default(),
        answer: None,
        payload: Payload::EventRemoved(stored::EventRemoved {}),
    })
}
