//! Selects events of a log. Nodes and the command line read the log with it.

use std::io;

use snakepit_proto::cluster::{EventFilter, ReadEventsRequest};
use snakepit_storage::StoredEvent;

use crate::filter;
use crate::job_tools::JobTools;
use crate::log::{EventLog, decode};

/// The part of the log to read. Events of a session or a call are found with an index.
#[derive(Clone, Debug)]
enum LogPart {
    Log,
    Session(String),
    /// Also the calls of the session that are recorded outside it.
    SessionWithCalls(String),
    Call(String),
}

/// Whether a request selects calls that are recorded outside its session.
pub fn includes_calls(request: &ReadEventsRequest) -> bool {
    request.with_calls
        && !request.session_id.is_empty()
        && request.filter.as_ref().is_none_or(filter::can_match_calls)
}

/// The events that a request selects, and how far they have been read.
#[derive(Clone, Debug)]
pub struct Selection {
    source: LogPart,
    filter: EventFilter,
    jobs: JobTools,
    /// First position that was not read yet.
    next: u64,
    /// Last position to read.
    to: u64,
    /// Maximum number of further events.
    remaining: u64,
    /// Whether events before `filter.since_ms` were skipped.
    has_begun: bool,
    /// Whether an event has reached `filter.until_ms`. Times never decrease, so no later one matches.
    is_too_late: bool,
    /// Whether a read has reached the end of the log.
    has_caught_up: bool,
}

impl Selection {
    /// The events of a request. This does not use its field `follow`: new events are found by reading again.
    ///
    /// # Errors
    ///
    /// A message if the filter is invalid.
    pub fn new(request: ReadEventsRequest) -> Result<Self, String> {
        let with_calls = includes_calls(&request);
        let event_filter = request.filter.unwrap_or_default();
        filter::check(&event_filter)?;
        let or_unlimited = |number: u64| if number == 0 { u64::MAX } else { number };
        Ok(Self {
            source: if !request.journal_of.is_empty() {
                LogPart::Call(request.journal_of)
            } else if with_calls {
                LogPart::SessionWithCalls(request.session_id)
            } else if !request.session_id.is_empty() {
                LogPart::Session(request.session_id)
            } else {
                LogPart::Log
            },
            filter: event_filter,
            jobs: JobTools::default(),
            next: request.from_position.max(1),
            to: or_unlimited(request.to_position),
            remaining: or_unlimited(request.limit),
            has_begun: false,
            is_too_late: false,
            has_caught_up: false,
        })
    }

    /// Whether all selected events were read, so that new events of the log do not matter.
    pub fn is_complete(&self) -> bool {
        self.remaining == 0 || self.next > self.to
    }

    /// Read the next events. A batch may be empty because of the filter. The result is `None` at the current end of the
    /// log, and when the selection is complete.
    ///
    /// # Errors
    ///
    /// If the log cannot be read, or an event cannot be decoded for the filter.
    pub fn read(&mut self, log: &impl EventLog) -> io::Result<Option<Vec<StoredEvent>>> {
        if !std::mem::replace(&mut self.has_begun, true) && self.filter.since_ms > 0 {
            let earlier = log.last_at(self.filter.since_ms - 1)?;
            self.next = self.next.max(earlier + 1);
        }
        let end = log.last_position().min(self.to);
        if self.is_complete() || self.is_too_late || self.next > end {
            self.has_caught_up = true;
            return Ok(None);
        }
        let from = self.next;
        let mut events = match &self.source {
            LogPart::Log => log.read(from),
            LogPart::Session(id) => log.read_session(id, from),
            // A few new events are cheaper to scan than the lifetime is to look up.
            LogPart::SessionWithCalls(_) if self.has_caught_up => log.read(from),
            LogPart::SessionWithCalls(id) => log.read_with_calls(id, from, end),
            LogPart::Call(id) => log.read_call(id, from),
        }?;
        // The positions of a session's events are not consecutive.
        self.next = events.last().map_or(end, |event| event.position) + 1;
        events.retain(|event| event.position <= self.to);
        let session = match &self.source {
            LogPart::SessionWithCalls(id) => id,
            _ => "",
        };
        if !session.is_empty() || !filter::is_open(&self.filter) {
            let mut matching = Vec::new();
            for event in events {
                let decoded = decode(&event)?;
                self.is_too_late = (1..=decoded.time_ms).contains(&self.filter.until_ms);
                if filter::selects_in(log, &mut self.jobs, session, &self.filter, &decoded) {
                    matching.push(event);
                }
            }
            events = matching;
        }
        events.truncate(usize::try_from(self.remaining).unwrap_or(usize::MAX));
        self.remaining -= events.len() as u64;
        Ok(Some(events))
    }
}

#[cfg(test)]
mod tests {
    use snakepit_machine::{Body, Command, CreateSession, Limits, Origin, Proposal};
    use snakepit_storage::backup::{self, BackupWriter};
    use snakepit_storage::{
        ApplyEntry, Backup, EntryId, EntryPayload, StateStorage as _, StateStore,
    };

    use super::*;

    /// A log of 3,000 events: session `a` at odd positions and `b` at even ones, a second apart.
    fn log(dir: &std::path::Path) -> StateStore {
        let state = StateStore::open(dir).unwrap();
        let create = |number: u64| Command {
            origin: Origin::default(),
            body: Body::CreateSession(CreateSession {
                session_id: format!("{}{number}", if number % 2 == 1 { "a" } else { "b" }),
                metadata: Default::default(),
                ttl_ms: 1_000_000,
                config: Default::default(),
                subject: String::new(),
            }),
        };
        let entries = (1..=30).map(|index| ApplyEntry {
            id: EntryId { term: 1, index },
            payload: EntryPayload::Proposal(Proposal {
                time_ms: index * 1_000,
                version: 1,
                limits: Limits::default(),
                commands: (1..=100)
                    .map(|number| create(index * 100 + number))
                    .collect(),
            }),
        });
        state.apply(entries.collect()).unwrap();
        state
    }

    /// The positions of the selected events, and the number of reads.
    fn positions(log: &impl EventLog, request: ReadEventsRequest) -> (Vec<u64>, usize) {
        let mut selection = Selection::new(request).unwrap();
        let (mut positions, mut reads) = (Vec::new(), 0);
        while let Some(events) = selection.read(log).unwrap() {
            positions.extend(events.iter().map(|event| event.position));
            reads += 1;
        }
        (positions, reads)
    }

    #[test]
    fn searches_backwards_find_the_same_events() {
        let dir = tempfile::tempdir().unwrap();
        let state = log(dir.path());
        let some_time = EventFilter {
            since_ms: 3_000,
            until_ms: 9_000,
            ..EventFilter::default()
        };
        for (from_position, to_position, session_id, filter) in [
            (0, 0, "", None),
            (1_500, 2_900, "", None),
            (0, 0, "a101", None),
            (2, 0, "a101", None),
            (0, 0, "b2902", None),
            (0, 0, "", Some(some_time)),
        ] {
            let mut request = ReadEventsRequest {
                from_position,
                to_position,
                session_id: session_id.into(),
                filter,
                with_calls: true,
                ..ReadEventsRequest::default()
            };
            let (expected, _) = positions(&state, request.clone());
            request.limit = 300;
            let mut found = Vec::new();
            loop {
                let page = crate::newest::search(&state, request.clone()).unwrap();
                assert!(page.events.len() <= 300);
                found.extend(page.events.iter().map(|event| event.position));
                let Some(next) = page.next else { break };
                request.to_position = next;
            }
            found.reverse();
            assert_eq!(found, expected, "{request:?}");
        }
    }

    #[test]
    fn ranges_limits_and_filters_are_respected() {
        let dir = tempfile::tempdir().unwrap();
        let state = log(dir.path());
        let open = ReadEventsRequest::default();
        assert_eq!(positions(&state, open.clone()), ((1..=3_000).collect(), 3));
        let range = ReadEventsRequest {
            from_position: 1_500,
            to_position: 2_900,
            ..open.clone()
        };
        assert_eq!(
            positions(&state, range.clone()).0,
            Vec::from_iter(1_500..=2_900)
        );
        let limited = ReadEventsRequest {
            limit: 1_030,
            ..range
        };
        assert_eq!(positions(&state, limited).0, Vec::from_iter(1_500..2_530));
        let session = ReadEventsRequest {
            session_id: "a101".into(),
            ..open.clone()
        };
        assert_eq!(positions(&state, session).0, [1]);
        let late = ReadEventsRequest {
            filter: Some(EventFilter {
                since_ms: 29_001,
                ..Default::default()
            }),
            ..open.clone()
        };
        // Earlier events are not even read.
        assert_eq!(positions(&state, late), ((2_901..=3_000).collect(), 1));
        let early = ReadEventsRequest {
            filter: Some(EventFilter {
                until_ms: 2_000,
                ..Default::default()
            }),
            ..open.clone()
        };
        // Neither are later ones.
        assert_eq!(positions(&state, early), ((1..=100).collect(), 1));
        let nothing = ReadEventsRequest {
            filter: Some(EventFilter {
                principal: "nobody".into(),
                ..Default::default()
            }),
            ..open
        };
        assert_eq!(positions(&state, nothing), (Vec::new(), 3));
    }

    #[test]
    fn a_backup_gives_the_same_events() {
        let dir = tempfile::tempdir().unwrap();
        let state = log(dir.path());
        let folder = dir.path().join("backup");
        let store = snakepit_storage::file_store::local(&folder);
        let mut writer = BackupWriter::create(&store, None).unwrap();
        for event in state.events(1, usize::MAX, usize::MAX).unwrap() {
            writer.push(&event).unwrap();
        }
        writer.finish(backup::BackupRun::default()).unwrap();
        let backup = Backup::open(&folder).unwrap();
        let since = EventFilter {
            since_ms: 29_001,
            ..Default::default()
        };
        for request in [
            ReadEventsRequest::default(),
            ReadEventsRequest {
                from_position: 1_500,
                limit: 30,
                ..Default::default()
            },
            ReadEventsRequest {
                session_id: "b2902".into(),
                ..Default::default()
            },
            ReadEventsRequest {
                filter: Some(since),
                ..Default::default()
            },
            ReadEventsRequest {
                journal_of: "c".into(),
                ..Default::default()
            },
        ] {
            let expected = positions(&state, request.clone()).0;
            assert_eq!(positions(&backup, request).0, expected);
        }
    }

    #[test]
    fn new_events_continue_an_open_selection() {
        let dir = tempfile::tempdir().unwrap();
        let state = log(dir.path());
        let request = |to_position| ReadEventsRequest {
            from_position: 2_999,
            to_position,
            ..Default::default()
        };
        let mut closed = Selection::new(request(3_000)).unwrap();
        let mut open = Selection::new(request(0)).unwrap();
        for selection in [&mut closed, &mut open] {
            assert_eq!(selection.read(&state).unwrap().unwrap().len(), 2);
            assert!(selection.read(&state).unwrap().is_none());
        }
        assert!(closed.is_complete() && !open.is_complete());
    }
}
