//! Sessions whose import has several steps, of which the last one is missing. They accept only the steps of their import,
//! so that nobody takes a part of a session for the whole.
//!
//! Rows cannot get new fields. So the mark is the time to
//! live: nodes give whole seconds to all sessions except these. The last step sets the real time. The marked time is also
//! the id of the import, which its steps send like the id of a lock.

use crate::{Limits, Rejection, SessionRow};

/// Approximate time to live of an incomplete session, in milliseconds.
const TTL_MS: u64 = 600_000;
/// Number of milliseconds above it from which ids are chosen.
const IDS: u64 = 60_000;
pub(crate) const LOCK_PREFIX: &str = "import:";

/// The id of the import that has not completed this session; `None` for all other sessions.
pub fn import_id(session: &SessionRow) -> Option<u64> {
    let is_marked = !session.ttl_ms.is_multiple_of(1_000) && !session.imported_from.is_empty();
    is_marked.then_some(session.ttl_ms)
}

/// An id for a new import, which is also the first time to live of its session. `None` if the limits leave no choice.
pub fn new_id(ttl_ms: u64, random: u64, is_anonymous: bool, limits: &Limits) -> Option<u64> {
    // Up to 3 is added below.
    let highest = limits.ttl_max_ms.saturating_sub(3);
    let lowest = ttl_ms.min(TTL_MS).min(highest.saturating_sub(IDS));
    let lowest = lowest.max(limits.ttl_min_ms);
    let id = lowest + random.checked_rem(IDS.min(highest.saturating_sub(lowest)))?;
    let id = id + u64::from(self::is_anonymous(id) != is_anonymous);
    Some(if id.is_multiple_of(1_000) { id + 2 } else { id })
}

/// Whether the later parts of an import come without its id, which the gRPC API allows. Such an import
/// replaces no other one, or their parts could not be told apart.
pub fn is_anonymous(id: u64) -> bool {
    id.is_multiple_of(2)
}

/// Whether an import whose session gets this time to live replaces a session.
pub(crate) fn is_replaced(session: &SessionRow, ttl_ms: u64) -> bool {
    let may_replace = ttl_ms.is_multiple_of(1_000) || !is_anonymous(ttl_ms);
    may_replace && import_id(session).is_some_and(|id| id != ttl_ms)
}

/// What the steps of an import send as [`Origin::optimization_id`](crate::Origin).
pub fn lock(id: u64) -> String {
    format!("{LOCK_PREFIX}{id}")
}

/// The refusal of a request to an incomplete session.
pub fn refusal(session_id: &str) -> Rejection {
    Rejection::refused(format!(
        "the import of session {session_id} is not complete; hint: wait for it, import the session again, or delete it"
    ))
}

/// The refusal of a step whose session is no longer the one that its import has created.
pub fn replaced(session_id: &str) -> Rejection {
    Rejection::already_exists(format!(
        "session {session_id} was replaced during the import; hint: import under a different id"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn ids_are_allowed_times_but_no_whole_seconds(
            ttl_min_ms in 1..900_000_u64,
            range in 0..200_000_u64,
            ttl_ms in 0..2_000_000_u64,
            random: u64,
            anonymous: bool,
        ) {
            let limits = Limits { ttl_min_ms, ttl_max_ms: ttl_min_ms + range, ..Limits::default() };
            match new_id(ttl_ms, random, anonymous, &limits) {
                Some(id) => assert!(id % 1_000 != 0 && is_anonymous(id) == anonymous && (ttl_min_ms..=limits.ttl_max_ms).contains(&id)),
                None => assert!(range <= 3),
            }
        }
    }
}
