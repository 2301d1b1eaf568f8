//! Reads a session's events together with those that may record its calls. These belong to no session, so the index
//! lists them under the empty id, and the events of other sessions are never read.

use std::io;
use std::ops::RangeInclusive;

use snakepit_machine::Payload;
use snakepit_storage::{StateStore, StoredEvent};

/// Maximum number and total size of the events of one read.
const READ_EVENTS: usize = 256;
const READ_BYTES: usize = 1 << 20;
/// For how long after a session's end its calls are searched. A call is recorded when it ends, and may outlive its session.
const LATE_CALLS_MS: u64 = 60 * 60 * 1_000;

/// The first events in a range, within the lifetime of the session.
pub(crate) fn oldest(
    state: &StateStore,
    id: &str,
    range: RangeInclusive<u64>,
) -> io::Result<Vec<StoredEvent>> {
    let mut positions = state.session_positions(id, range.clone(), false, READ_EVENTS)?;
    let (mut first, last) = range.into_inner();
    // The lifetime only saves work, and the events that tell it may be unavailable.
    if last_in_lifetime(state, id, first).is_ok_and(|end| end < first) {
        first = positions.first().copied().unwrap_or(u64::MAX);
    }
    let last = last_in_lifetime(state, id, last).unwrap_or(last);
    positions.extend(state.session_positions("", first..=last, false, READ_EVENTS)?);
    positions.sort_unstable();
    read(state, positions.into_iter().take(READ_EVENTS))
}

/// The last events in a range, the newest first. A call can name a session that does not exist at that time, and is only
/// found with `beyond_lifetime`.
pub(crate) fn newest(
    state: &StateStore,
    id: &str,
    range: RangeInclusive<u64>,
    limit: usize,
    beyond_lifetime: bool,
) -> io::Result<Vec<StoredEvent>> {
    // Local events may be all that the reader needs, so they must not wait for the archive's index.
    let dropped = state.dropped();
    if range.contains(&dropped) && dropped < *range.end() {
        let local = newest(
            state,
            id,
            dropped + 1..=*range.end(),
            limit,
            beyond_lifetime,
        )?;
        if !local.is_empty() {
            return Ok(local);
        }
    }
    let mut positions = state.session_positions(id, range.clone(), true, limit)?;
    let (first, mut last) = range.into_inner();
    // The next read decides whether anything before the session's own events is needed.
    let first = positions.last().copied().unwrap_or(first);
    if !beyond_lifetime {
        last = last_in_lifetime(state, id, last).unwrap_or(last);
    }
    positions.extend(state.session_positions("", first..=last, true, limit)?);
    positions.sort_unstable();
    read(state, positions.into_iter().rev().take(limit))
}

fn read(state: &StateStore, positions: impl Iterator<Item = u64>) -> io::Result<Vec<StoredEvent>> {
    let (mut events, mut bytes) = (Vec::new(), 0);
    for position in positions {
        let event = match state.event(position) {
            // The reader may not need this event. If it does, the next read fails.
            Err(_) if !events.is_empty() => break,
            event => event?,
        };
        bytes += event.bytes.len();
        events.push(event);
        if bytes >= READ_BYTES {
            break;
        }
    }
    Ok(events)
}

/// The last position up to `to` that is within the lifetime of a session; 0 if there is none.
fn last_in_lifetime(state: &StateStore, id: &str, to: u64) -> io::Result<u64> {
    let Some(last) = state.session_events_back(id, to, 1, 0)?.pop() else {
        return Ok(0);
    };
    let last = snakepit_proto::events::decode(&last.bytes).map_err(io::Error::other)?;
    Ok(match last.payload {
        Payload::SessionDeleted(_) | Payload::SessionExpired(_) => {
            to.min(state.position_at(last.time_ms.saturating_add(LATE_CALLS_MS))?)
        }
        _ => to,
    })
}
