//! Filters for events.

use snakepit_client::sender_filter::{call_passes, event_passes};
use snakepit_machine::{Event, EventCall, Payload, glob};
use snakepit_proto::cluster::EventFilter;

use crate::job_tools::{JobTools, submit_of};
use crate::log::EventLog;

/// Reject a filter that no event can match because of a mistake.
///
/// # Errors
///
/// A message with the mistake and a hint.
pub fn check(filter: &EventFilter) -> Result<(), String> {
    if let Some(unknown) = filter
        .events
        .iter()
        .find(|kind| !Payload::NAMES.contains(&kind.as_str()))
    {
        return Err(format!(
            "there is no event {unknown}; hint: use one of {}",
            Payload::NAMES.join(", ")
        ));
    }
    if filter.until_ms != 0 && filter.until_ms <= filter.since_ms {
        return Err(format!(
            "until_ms is {}, which is not after since_ms, {}; hint: use a later until_ms",
            filter.until_ms, filter.since_ms
        ));
    }
    Ok(())
}

/// Whether the filter matches all events.
pub fn is_open(filter: &EventFilter) -> bool {
    *filter == EventFilter::default()
}

/// Whether the filter has one exact principal, and so leaves out the names that this user adds after a slash.
pub fn has_exact_principal(filter: &EventFilter) -> bool {
    !filter.principal.is_empty() && !filter.principal.contains(['*', '?']) && filter.user.is_empty()
}

/// The kinds of events that the filter leaves out, although they record the same activity as a kind that it selects.
pub fn omitted_kinds(filter: &EventFilter) -> Vec<&'static str> {
    const RELATED: [(&str, &[&str]); 6] = [
        (
            "VariableSet",
            &["VariableRegistered", "ListChanged", "VariableRolledBack"],
        ),
        ("CallStarted", &["CallsRecorded"]),
        ("CallEnded", &["CallsRecorded"]),
        ("CallsRecorded", &["CallEnded"]),
        ("SessionDeleted", &["SessionExpired"]),
        ("ProgramDeleted", &["ProgramExpired"]),
    ];
    let has = |kind: &str| filter.events.iter().any(|selected| selected == kind);
    let related = RELATED.into_iter().filter(|(kind, _)| has(kind));
    let mut kinds = Vec::from_iter(related.flat_map(|(_, kinds)| kinds.iter().copied()));
    kinds.retain(|kind| !has(kind));
    kinds.dedup();
    kinds
}

/// Whether the filter can match an event that records a call.
pub(crate) fn can_match_calls(filter: &EventFilter) -> bool {
    let is_call = |kind: &String| kind.starts_with("Call");
    filter.variable.is_empty() && (filter.events.is_empty() || filter.events.iter().any(is_call))
}

/// Like [`selects`], but all events of a job count as events of its tool. `jobs` belongs to one search.
pub(crate) fn selects_in(
    log: &impl EventLog,
    jobs: &mut JobTools,
    session: &str,
    filter: &EventFilter,
    event: &Event,
) -> bool {
    if !filter.tool.is_empty() {
        jobs.note(&filter.tool, event);
        if let Some(submitted) = submit_of(&event.payload) {
            let any_tool = EventFilter {
                tool: String::new(),
                ..filter.clone()
            };
            return selects(session, &any_tool, event)
                && (event.cause.tool == filter.tool || jobs.is_of(log, &filter.tool, submitted));
        }
    }
    selects(session, filter, event)
}

/// Whether an event matches the filter, and is in the session or records a call of it. An empty `session` matches all.
fn selects(session: &str, filter: &EventFilter, event: &Event) -> bool {
    let of_session = match &event.payload {
        Payload::CallsRecorded(_) => {
            return envelope_passes(filter, event) && event_passes(session, filter, event);
        }
        Payload::CallStarted(call) => &call.of_session,
        Payload::CallEnded(call) => &call.of_session,
        Payload::CallChunksPut(call) => &call.of_session,
        Payload::CallKeyHeld(call) => &call.of_session,
        _ => &event.session_id,
    };
    (session.is_empty() || session == event.session_id || session == of_session)
        && envelope_passes(filter, event)
        && origin_passes(filter, event)
        && event_passes(session, filter, event)
}

/// Remove the calls that don't match from a batch, and return their number. The event then no longer fits its hash.
pub fn narrow(session: &str, filter: &EventFilter, event: &mut Event) -> usize {
    let Payload::CallsRecorded(batch) = &mut event.payload else {
        return 0;
    };
    let count = batch.calls.len();
    let matches = |call: &_| call_passes(session, filter, &event.cause.request_id, call);
    batch.calls.retain(matches);
    count - batch.calls.len()
}

fn is_principal(filter: &EventFilter, name: &str) -> bool {
    filter.principal.is_empty() || glob::matches(&filter.principal, name)
}

/// Checks the fields that are the same for all calls of a batch.
fn envelope_passes(filter: &EventFilter, event: &Event) -> bool {
    let (kinds, variable) = (&filter.events, filter.variable.as_str());
    (kinds.is_empty() || kinds.iter().any(|kind| kind == event.payload.name()))
        && event.time_ms >= filter.since_ms
        && (filter.until_ms == 0 || event.time_ms < filter.until_ms)
        && (variable.is_empty() || event.payload.variables().contains(&variable))
        && (filter.node == 0 || event.cause.node == filter.node)
}

/// Checks the other fields, for an event that is not a batch.
fn origin_passes(filter: &EventFilter, event: &Event) -> bool {
    let EventFilter {
        tool,
        worker,
        call_id,
        request_id,
        code,
        ..
    } = filter;
    let cause = &event.cause;
    let (job_tool, attempt) = tool_and_attempt(&event.payload);
    let unset = |field: &str| field.is_empty();
    is_principal(filter, &event.principal.name)
        && (unset(tool)
            || cause.tool == *tool
            || job_tool == tool
            || concerns_call(&event.payload, |call| call.tool == tool))
        && (unset(worker)
            || cause.worker == *worker
            || concerns_call(&event.payload, |call| call.worker == worker))
        && (unset(code)
            || cause.code == *code
            || concerns_call(&event.payload, |call| call.code == code))
        && (unset(call_id)
            || cause.call_id == *call_id
            || attempt == call_id
            || concerns_call(&event.payload, |call| call.id == call_id))
        && (unset(request_id) || cause.request_id == *request_id)
}

/// The tool and the call id that the event of a job names, also if it is not in the index of calls. Both may be empty.
fn tool_and_attempt(payload: &Payload) -> (&str, &str) {
    match payload {
        Payload::JobSubmitted(body) => (&body.tool, ""),
        Payload::JobPostponed(body) => (&body.tool, &body.call_id),
        Payload::JobEnded(body) => (&body.tool, &body.call_id),
        _ => ("", ""),
    }
}

fn concerns_call(payload: &Payload, matches: impl Fn(&EventCall<'_>) -> bool) -> bool {
    payload.calls().iter().any(matches)
}

#[cfg(test)]
mod tests {
    use snakepit_machine::{CallRecord, Cause, Principal, stored};

    use super::*;

    fn passes(filter: &EventFilter, event: &Event) -> bool {
        selects("", filter, event)
    }

    fn event(payload: Payload) -> Event {
        Event {
            position: 1,
            session_id: "s".into(),
            revision: 1,
            raft_index: 1,
            raft_term: 1,
            time_ms: 1_000,
            principal: Principal {
                name: "ada".into(),
                verified: false,
            },
            cause: Cause {
                request_id: "r".into(),
                call_id: "c".into(),
                tool: "train".into(),
                worker: "w".into(),
                node: 2,
                code: "0123456789ab".into(),
                ..Cause::default()
            },
            answer: None,
            payload,
        }
    }

    #[test]
    fn an_event_must_match_all_fields() {
        let set = event(Payload::DependencyAdded(stored::DependencyAdded {
            from: "x".into(),
            to: "y".into(),
            kind: "derives".into(),
        }));
        let open = EventFilter::default();
        assert!(is_open(&open) && passes(&open, &set));
        let text = String::from;
        let matching = EventFilter {
            events: vec![text("VariableSet"), text("DependencyAdded")],
            variable: text("y"),
            principal: text("ada"),
            tool: text("train"),
            worker: text("w"),
            node: 2,
            since_ms: 1_000,
            until_ms: 1_001,
            call_id: text("c"),
            request_id: text("r"),
            code: text("0123456789ab"),
            user: text("ada"),
            idempotency_key: String::new(),
        };
        assert!(passes(&matching, &set));
        let others = [
            EventFilter {
                user: text("ad"),
                ..matching.clone()
            },
            EventFilter {
                idempotency_key: text("r"),
                ..matching.clone()
            },
            EventFilter {
                events: vec![text("VariableSet")],
                ..matching.clone()
            },
            EventFilter {
                variable: text("z"),
                ..matching.clone()
            },
            EventFilter {
                principal: text("eve"),
                ..matching.clone()
            },
            EventFilter {
                tool: text("score"),
                ..matching.clone()
            },
            EventFilter {
                worker: text("v"),
                ..matching.clone()
            },
            EventFilter {
                node: 1,
                ..matching.clone()
            },
            EventFilter {
                since_ms: 1_001,
                ..matching.clone()
            },
            EventFilter {
                until_ms: 1_000,
                ..matching.clone()
            },
            EventFilter {
                call_id: text("d"),
                ..matching.clone()
            },
            EventFilter {
                request_id: text("q"),
                ..matching.clone()
            },
        ];
        for other in others {
            assert!(!passes(&other, &set), "{other:?}");
        }
    }

    #[test]
    fn call_records_match_by_their_fields() {
        let call = snakepit_machine::CallRecord {
            call_id: "k".into(),
            tool: "score".into(),
            worker: "v".into(),
            principal: "eve".into(),
            ..Default::default()
        };
        let recorded = event(Payload::CallsRecorded(stored::CallsRecorded {
            calls: vec![call],
        }));
        for filter in [
            EventFilter {
                call_id: "k".into(),
                ..Default::default()
            },
            EventFilter {
                tool: "score".into(),
                ..Default::default()
            },
            EventFilter {
                worker: "v".into(),
                ..Default::default()
            },
            EventFilter {
                principal: "eve".into(),
                ..Default::default()
            },
        ] {
            assert!(passes(&filter, &recorded), "{filter:?}");
        }
    }

    #[test]
    fn one_call_of_a_batch_must_match_all_fields() {
        let calls = [("a", "web/staff-1", "pay"), ("b", "web/guest", "ask")];
        let calls = calls.map(|(session, principal, tool)| CallRecord {
            session_id: session.into(),
            principal: principal.into(),
            tool: tool.into(),
            ..Default::default()
        });
        let batch = event(Payload::CallsRecorded(stored::CallsRecorded {
            calls: calls.into(),
        }));
        for (session, principal, tool, count) in [
            ("", "web/*", "", 2),
            ("", "web/staff-*", "", 1),
            ("b", "", "", 1),
            ("", "web/guest", "pay", 0),
            ("a", "web/guest", "", 0),
            // This is the node's user, who has only written the batch.
            ("", "ada", "", 0),
        ] {
            let filter = EventFilter {
                principal: principal.into(),
                tool: tool.into(),
                ..Default::default()
            };
            assert_eq!(selects(session, &filter, &batch), count > 0, "{filter:?}");
            assert_eq!(narrow(session, &filter, &mut batch.clone()), 2 - count);
        }
    }

    #[test]
    fn jobs_match_by_their_tool_and_their_attempt() {
        let submitted = event(Payload::JobSubmitted(stored::JobSubmitted {
            tool: "score".into(),
            ..Default::default()
        }));
        let ended = event(Payload::JobEnded(stored::JobEnded {
            tool: "score".into(),
            call_id: "job:1:a".into(),
            call_position: 7,
            ..Default::default()
        }));
        let matches = |tool: &str, call_id: &str| {
            let filter = EventFilter {
                tool: tool.into(),
                call_id: call_id.into(),
                ..Default::default()
            };
            [&submitted, &ended].map(|event| passes(&filter, event))
        };
        assert_eq!(matches("score", ""), [true, true]);
        assert_eq!(matches("", "job:1:a"), [false, true]);
        assert_eq!(matches("other", ""), [false, false]);
        assert_eq!(matches("", "job:1:b"), [false, false]);
    }

    #[test]
    fn an_event_of_every_kind_is_found_by_its_sender_and_time() {
        let folder = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../proto/golden/events/full"
        );
        let mut missing = Payload::NAMES.to_vec();
        for file in std::fs::read_dir(folder).unwrap() {
            let hex = std::fs::read_to_string(file.unwrap().path())
                .unwrap()
                .replace('\n', "");
            let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
            let bytes = Vec::from_iter((0..hex.len()).step_by(2).map(byte));
            let mut recorded = event(snakepit_proto::events::decode(&bytes).unwrap().payload);
            recorded.principal.name = "ada/support".into();
            if let Payload::CallsRecorded(batch) = &mut recorded.payload {
                for call in &mut batch.calls {
                    call.principal = "ada/support".into();
                }
            }
            let kind = recorded.payload.name();
            missing.retain(|other| *other != kind);
            for (user, principal, node, since_ms, expected) in [
                ("ada", "", 2, 1_000, true),
                ("ada/support", "ada/*", 0, 0, true),
                ("ad", "", 0, 0, false),
                ("", "ada", 0, 0, false),
                ("ada", "", 1, 0, false),
                ("ada", "", 0, 1_001, false),
            ] {
                let filter = EventFilter {
                    events: vec![kind.into()],
                    user: user.into(),
                    principal: principal.into(),
                    request_id: "r".into(),
                    node,
                    since_ms,
                    ..Default::default()
                };
                assert_eq!(passes(&filter, &recorded), expected, "{filter:?}");
            }
        }
        assert!(missing.is_empty(), "{missing:?}");
    }

    #[test]
    fn filters_that_match_nothing_are_rejected() {
        let unknown = EventFilter {
            events: vec!["variable_set".into()],
            ..Default::default()
        };
        assert!(
            check(&unknown)
                .unwrap_err()
                .contains("hint: use one of SessionCreated")
        );
        let backwards = EventFilter {
            since_ms: 2,
            until_ms: 2,
            ..Default::default()
        };
        assert!(check(&backwards).is_err());
    }
}
