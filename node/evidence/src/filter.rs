//! Filters for events.

use snakepit_machine::{Event, EventCall, Payload};
use snakepit_proto::cluster::EventFilter;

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

/// Whether an event matches all fields of the filter.
pub fn passes(filter: &EventFilter, event: &Event) -> bool {
    let EventFilter {
        events,
        variable,
        principal,
        tool,
        worker,
        node,
        since_ms,
        until_ms,
        call_id,
        request_id,
        code,
    } = filter;
    let cause = &event.cause;
    let (job_tool, attempt) = tool_and_attempt(&event.payload);
    let unset = |field: &str| field.is_empty();
    (events.is_empty() || events.iter().any(|kind| kind == event.payload.name()))
        && event.time_ms >= *since_ms
        && (*until_ms == 0 || event.time_ms < *until_ms)
        && (unset(variable) || event.payload.variables().contains(&variable.as_str()))
        && (unset(principal)
            || event.principal.name == *principal
            || concerns_call(&event.payload, |call| call.principal == principal))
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
        && (*node == 0 || cause.node == *node)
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
    use snakepit_machine::{Cause, Principal, stored};

    use super::*;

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
                tool_version: String::new(),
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
        };
        assert!(passes(&matching, &set));
        let others = [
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
