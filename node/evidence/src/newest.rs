//! Searches the log backwards, for people who want to see the newest events first.

use std::io;

use snakepit_proto::cluster::ReadEventsRequest;
use snakepit_storage::{StateStore, StoredEvent};

use crate::job_tools::JobTools;
use crate::log::decode;
use crate::selection::includes_calls;
use crate::{filter, session_calls};

/// Maximum number and total size of the events that one search reads.
const SEARCH_EVENTS_MAX: usize = 10_000;
const SEARCH_BYTES_MAX: usize = 16 << 20;
/// Maximum number of events that a search in one session reads. They are read one by one, which is slower.
const SESSION_EVENTS_MAX: usize = 4_000;
/// Maximum number and total size of the events of one read.
const READ_EVENTS: usize = 256;
const READ_BYTES: usize = 1 << 20;

/// The result of a search.
#[derive(Debug, Default)]
pub struct Found {
    /// The newest one first.
    pub events: Vec<StoredEvent>,
    /// The position at which the next search continues; `None` if no earlier event can match.
    pub next: Option<u64>,
}

/// Reject a request that cannot be read backwards.
///
/// # Errors
///
/// A message with the mistake and a hint.
pub fn check(request: &ReadEventsRequest) -> Result<(), String> {
    if request.follow || !request.journal_of.is_empty() || !request.previous_hash.is_empty() {
        return Err(
            "newest_first cannot be combined with follow, journal_of or previous_hash; hint: omit it".into(),
        );
    }
    request.filter.as_ref().map_or(Ok(()), filter::check)
}

/// Find the newest events that a request selects.
///
/// # Errors
///
/// If the log cannot be read.
pub fn search(state: &StateStore, request: ReadEventsRequest) -> io::Result<Found> {
    let with_calls = includes_calls(&request);
    let session = request.session_id.as_str();
    let filter = request.filter.unwrap_or_default();
    let or_unlimited = |number: u64| if number == 0 { u64::MAX } else { number };
    let (mut first, limit) = (request.from_position.max(1), or_unlimited(request.limit));
    let mut to = or_unlimited(request.to_position).min(state.head().position);
    if filter.until_ms > 0 {
        to = to.min(state.position_at(filter.until_ms - 1)?);
    }
    if with_calls && filter.since_ms > 0 {
        // This only keeps the search out of the archive, so it doesn't matter if it fails.
        first = first.max(state.position_at(filter.since_ms - 1).unwrap_or(0) + 1);
    }
    // A search for calls by their kind must also find those that ran while their session didn't exist. With a limit, the
    // node fills the page whatever that costs, so it must stay within the lifetime.
    let beyond_lifetime = !filter.events.is_empty() && request.limit == 0;
    let count_max = match session {
        "" => SEARCH_EVENTS_MAX,
        _ => SESSION_EVENTS_MAX,
    };
    let (mut found, mut count, mut bytes) = (Found::default(), 0, 0);
    let mut jobs = JobTools::default();
    while to >= first {
        // One more event shows whether the search is complete.
        let wanted = match filter::is_open(&filter) {
            true => limit.min(READ_EVENTS as u64) as usize + 1,
            false => READ_EVENTS,
        };
        let events = match session {
            "" => state.events_back(to, wanted, READ_BYTES)?,
            id if with_calls => {
                session_calls::newest(state, id, first..=to, wanted, beyond_lifetime)?
            }
            id => state.session_events_back(id, to, wanted, READ_BYTES)?,
        };
        to = events.last().map_or(0, |event| event.position - 1);
        for stored in events {
            let event = decode(&stored)?;
            if event.position < first || event.time_ms < filter.since_ms {
                return Ok(found);
            }
            if found.events.len() as u64 == limit || count == count_max || bytes >= SEARCH_BYTES_MAX
            {
                found.next = Some(event.position);
                return Ok(found);
            }
            count += 1;
            bytes += stored.bytes.len();
            if filter::selects_in(state, &mut jobs, session, &filter, &event) {
                found.events.push(stored);
            }
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use snakepit_machine::{Body, Command, CreateSession, DeleteSession, Limits, Origin, Proposal};
    use snakepit_proto::cluster::EventFilter;
    use snakepit_storage::{ApplyEntry, EntryId, EntryPayload, StateStorage as _};

    use super::*;

    /// A log of 12,000 events, which create and delete the session `s` in turn.
    fn log(dir: &std::path::Path) -> StateStore {
        let state = StateStore::open(dir).unwrap();
        let create = Body::CreateSession(CreateSession {
            session_id: "s".into(),
            metadata: Default::default(),
            ttl_ms: 1_000_000,
            config: Default::default(),
            subject: String::new(),
        });
        let delete = Body::DeleteSession(DeleteSession {
            session_id: "s".into(),
            force: false,
        });
        let commands = [create, delete].map(|body| Command {
            origin: Origin::default(),
            body,
        });
        let entries = (1..=60).map(|index| ApplyEntry {
            id: EntryId { term: 1, index },
            payload: EntryPayload::Proposal(Proposal {
                time_ms: index,
                version: 1,
                limits: Limits::default(),
                commands: commands.iter().cycle().take(200).cloned().collect(),
            }),
        });
        state.apply(entries.collect()).unwrap();
        assert_eq!(state.head().position, 12_000);
        state
    }

    #[test]
    fn a_search_without_matches_stops_at_its_limit_and_can_continue() {
        let dir = tempfile::tempdir().unwrap();
        let state = log(dir.path());
        for (session_id, expected) in [("", vec![2_000]), ("s", vec![8_000, 4_000])] {
            let mut request = ReadEventsRequest {
                session_id: session_id.into(),
                filter: Some(EventFilter {
                    principal: "nobody".into(),
                    ..EventFilter::default()
                }),
                ..ReadEventsRequest::default()
            };
            let mut stops = Vec::new();
            while let Some(next) = search(&state, request.clone()).unwrap().next {
                stops.push(next);
                request.to_position = next;
            }
            assert_eq!(stops, expected, "session {session_id:?}");
        }
    }
}
