//! Events as table rows and as JSON.

use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::Value as Json;
use snakepit_machine::{CallRecord, Cause, Event, Payload, Principal, SEALED_PREFIX, stored};
use snakepit_proto::hex;
use snakepit_report::format::{cut_middle, time};
use snakepit_report::terminal::escape_name;

use crate::journal::arguments_text;
use crate::payload::{self, Change};

/// Number of characters at the end of a request id that a table shows.
const REQUEST_CHARS: usize = 8;
/// Maximum length of a value, arguments or a result in [`row`].
const VALUE_CHARS: usize = 60;

/// Names of the columns of [`row`].
pub const HEADERS: [&str; 7] = [
    "position", "time", "session", "event", "change", "who", "cause",
];

/// An event as cells of a table.
pub fn row(event: &Event) -> [String; 7] {
    row_with(event, change_text(event, VALUE_CHARS))
}

/// What an event has changed. Each value in the text has at most `chars_max` characters.
pub fn change_text(event: &Event, chars_max: usize) -> String {
    let mut change = payload::change(&event.payload, chars_max);
    for (name, value) in payload::values::values_of(&event.payload) {
        let text = match (name.as_str(), value) {
            ("arguments_if_declared", _) => continue,
            ("arguments", Json::Object(arguments)) => format!("({})", arguments_text(&arguments)),
            ("result", value) => format!("→ {value}"),
            ("error", error) => error["message"].to_string(),
            (name, value) => format!("{name} {value}"),
        };
        change = format!("{change} {}", cut_middle(&text, chars_max));
    }
    change
}

/// Split a batch of calls into one event for each call, under its own session and caller. These events are only for
/// display: the log doesn't have them. Any other event is returned as it is.
pub fn by_call(mut event: Event) -> Vec<Event> {
    let calls = match &mut event.payload {
        Payload::CallsRecorded(batch) if event.session_id.is_empty() => {
            std::mem::take(&mut batch.calls)
        }
        _ => return vec![event],
    };
    let of_call = |call: CallRecord| Event {
        session_id: call.session_id.clone(),
        // A record doesn't say whether its caller was authenticated.
        principal: Principal {
            name: call.principal.clone(),
            verified: false,
        },
        cause: Cause {
            tool: call.tool.clone(),
            worker: call.worker.clone(),
            code: call.code.clone(),
            ..event.cause.clone()
        },
        payload: Payload::CallsRecorded(stored::CallsRecorded { calls: vec![call] }),
        ..event.clone()
    };
    calls.into_iter().map(of_call).collect()
}

/// The same with another text for the change.
pub fn row_with(event: &Event, change: String) -> [String; 7] {
    [
        event.position.to_string(),
        time(event.time_ms),
        event.session_id.clone(),
        event.payload.name().to_owned(),
        change,
        participants(event),
        cause(&event.cause),
    ]
}

/// The delivery of an answer has the job's submitter as its principal. So this names the approver too.
fn participants(event: &Event) -> String {
    let principal = who(&event.principal.name, event.principal.verified);
    match sender(event) {
        Some(sender) => format!("{} to {principal}", escape_name(sender)),
        None => principal,
    }
}

/// Who gave the answer or the signal that an entry delivers. The worker's state has that after its first line.
fn sender(event: &Event) -> Option<&str> {
    let Payload::JobEntryRecorded(entry) = &event.payload else {
        return None;
    };
    let is_delivery = entry.outcome == "ok" && ["ask", "signal"].contains(&&*entry.kind);
    if !is_delivery || event.session_id.starts_with(SEALED_PREFIX) {
        return None;
    }
    let (_, name) = std::str::from_utf8(&entry.state).ok()?.split_once('\n')?;
    (!name.is_empty()).then_some(name)
}

/// The name of a principal, with a check mark if a node has verified it. No name can have this mark by itself.
pub fn who(name: &str, is_verified: bool) -> String {
    match (name, is_verified) {
        ("", _) => "-".into(),
        (name, false) => escape_name(name),
        (name, true) => format!("{} ✓", escape_name(name)),
    }
}

fn cause(cause: &Cause) -> String {
    let mut parts = Vec::new();
    if !cause.tool.is_empty() {
        parts.push(format!("tool {}", cause.tool));
    }
    if !cause.worker.is_empty() {
        parts.push(format!("worker {}", cause.worker));
    }
    if !cause.code.is_empty() {
        parts.push(format!("code {}", cause.code));
    }
    if parts.is_empty() && !cause.request_id.is_empty() {
        let mut letters = cause.request_id.char_indices().rev();
        let start = letters.nth(REQUEST_CHARS - 1).map_or(0, |(start, _)| start);
        let ellipsis = if start > 0 { "…" } else { "" };
        let suffix = &cause.request_id[start..];
        parts.push(format!("request {ellipsis}{suffix}"));
    }
    if cause.node != 0 {
        parts.push(format!("node {}", cause.node));
    }
    if parts.is_empty() {
        "-".into()
    } else {
        parts.join(", ")
    }
}

/// Serializes an event and its hash as one JSON object.
pub struct EventJson<'a> {
    /// The event.
    pub event: &'a Event,
    /// Its hash in the chain of events, 32 bytes.
    pub hash: &'a [u8],
}

impl Serialize for EventJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_map(None)?;
        match &self.event.payload {
            Payload::CallsRecorded(body) => {
                put_fields_with(self.event, &CallsWithTimes(body), &mut object)?;
            }
            payload => put_fields_with(self.event, &Change::displayed(payload), &mut object)?,
        }
        object.serialize_entry("hash", &hex(self.hash))?;
        object.end()
    }
}

/// Shows the start of each call as text too, as `log replay` does. Exports do not have this field, because verifiers
/// accept only the defined fields.
struct CallsWithTimes<'a>(&'a stored::CallsRecorded);

impl Serialize for CallsWithTimes<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let payload = Payload::CallsRecorded(self.0.clone());
        let change = serde_json::to_value(Change::displayed(&payload));
        let mut change = change.map_err(serde::ser::Error::custom)?;
        let calls = change.get_mut("calls").and_then(Json::as_array_mut);
        for (call, record) in calls.into_iter().flatten().zip(&self.0.calls) {
            call["started"] = time(record.started_ms).into();
        }
        change.serialize(serializer)
    }
}

/// Serialize all fields of an event that proto/evidence-format.md defines, except `hash` and `bytes`.
pub fn put_fields<M: SerializeMap>(
    event: &Event,
    with_values: bool,
    object: &mut M,
) -> Result<(), M::Error> {
    let change = Change::exported(&event.payload, with_values);
    put_fields_with(event, &change, object)
}

fn put_fields_with<M: SerializeMap>(
    event: &Event,
    change: &impl Serialize,
    object: &mut M,
) -> Result<(), M::Error> {
    object.serialize_entry("position", &event.position)?;
    object.serialize_entry("time", &time(event.time_ms))?;
    object.serialize_entry("time_ms", &event.time_ms)?;
    object.serialize_entry("session", &event.session_id)?;
    object.serialize_entry("revision", &event.revision)?;
    object.serialize_entry("event", event.payload.name())?;
    object.serialize_entry("change", change)?;
    object.serialize_entry("principal", &event.principal)?;
    object.serialize_entry("cause", &CauseJson(&event.cause))?;
    object.serialize_entry("raft_index", &event.raft_index)?;
    object.serialize_entry("raft_term", &event.raft_term)
}

/// Serializes a cause without its empty fields.
struct CauseJson<'a>(&'a Cause);

impl Serialize for CauseJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let cause = self.0;
        let mut object = serializer.serialize_map(None)?;
        let texts = [
            ("request", &cause.request_id),
            ("call", &cause.call_id),
            ("tool", &cause.tool),
            ("worker", &cause.worker),
            ("code", &cause.code),
            ("tool_version", &cause.tool_version),
        ];
        for (name, text) in texts {
            if !text.is_empty() {
                object.serialize_entry(name, text)?;
            }
        }
        if cause.node != 0 {
            object.serialize_entry("node", &cause.node)?;
        }
        object.end()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use snakepit_machine::{Payload, Principal, Value, stored};

    use super::*;

    fn change(payload: &Payload) -> String {
        payload::change(payload, 48)
    }

    fn event(payload: Payload, cause: Cause) -> Event {
        Event {
            position: 7,
            session_id: "s".into(),
            revision: 2,
            raft_index: 9,
            raft_term: 1,
            time_ms: 1_700_000_000_123,
            principal: Principal {
                name: "ada".into(),
                verified: false,
            },
            cause,
            answer: None,
            payload,
        }
    }

    #[test]
    fn rows_have_principal_change_and_cause() {
        let payload = Payload::VariableSet(stored::VariableSet {
            id: "var_x_1".into(),
            name: "x".into(),
            value: Some(Value::Float(1.5)),
            metadata: Default::default(),
            version: 3,
            past: None,
            r#type: "float".into(),
            access_json: String::new(),
        });
        let by_tool = Cause {
            call_id: "c".into(),
            tool: "train".into(),
            worker: "w-1".into(),
            request_id: "0192-abcdefgh".into(),
            node: 2,
            ..Cause::default()
        };
        assert_eq!(
            row(&event(payload.clone(), by_tool.clone())).join(" | "),
            "7 | 2023-11-14T22:13:20.123Z | s | VariableSet | x = 1.5 (v3) | ada \
             | tool train, worker w-1, node 2"
        );
        let by_client = Cause {
            request_id: "0192-abcdefgh".into(),
            node: 2,
            ..Default::default()
        };
        let cells = row(&event(payload.clone(), by_client));
        assert_eq!(cells[6], "request …abcdefgh, node 2");
        assert_eq!(row(&event(payload.clone(), Cause::default()))[6], "-");
        let json = serde_json::to_value(EventJson {
            event: &event(payload, by_tool),
            hash: &[0xab; 32],
        });
        let json = json.unwrap();
        assert_eq!(json["change"]["value"], json!(1.5));
        assert_eq!(json["cause"]["call"], "c");
    }

    #[test]
    fn recorded_calls_have_their_start_as_text() {
        let call = snakepit_machine::CallRecord {
            started_ms: 1_700_000_000_123,
            ..Default::default()
        };
        let calls = Payload::CallsRecorded(stored::CallsRecorded { calls: vec![call] });
        let json = serde_json::to_value(EventJson {
            event: &event(calls, Cause::default()),
            hash: &[],
        });
        let call = &json.unwrap()["change"]["calls"][0];
        assert_eq!(call["started"], "2023-11-14T22:13:20.123Z");
        assert_eq!(call["started_ms"], 1_700_000_000_123_u64);
    }

    #[test]
    fn options_that_a_submit_leaves_to_the_tool_are_null() {
        let submitted = Payload::JobSubmitted(stored::JobSubmitted {
            digest: vec![0xab, 1],
            options: Some(stored::JobOptions {
                idempotent: Some(false),
                retries: Some(0),
                ..Default::default()
            }),
            ..Default::default()
        });
        let json = serde_json::to_value(Change::displayed(&submitted)).unwrap();
        let options =
            json!({"idempotent": false, "retries": 0, "retry_delay_ms": null, "timeout_ms": null});
        assert_eq!(
            (&json["options"], &json["digest"]),
            (&options, &json!("ab01"))
        );
    }

    #[test]
    fn a_long_name_does_not_hide_the_end_of_its_job() {
        let ended = Payload::JobEnded(stored::JobEnded {
            name: "n".repeat(128),
            tool: "train".into(),
            outcome: "cancelled".into(),
            reason: "it was replaced".into(),
            ..Default::default()
        });
        let text = change(&ended);
        assert!(
            text.ends_with("n: train cancelled: it was replaced"),
            "{text}"
        );
        assert!(text.chars().count() < 90, "{text}");
    }

    #[test]
    fn changes_are_formatted_as_text() {
        let created = Payload::SessionCreated(stored::SessionCreated {
            metadata: [("a".into(), "b".into())].into(),
            ttl_ms: 90_000,
            ..Default::default()
        });
        assert_eq!(change(&created), "ttl 1m30s a=b");
        let long = Payload::VariableRegistered(stored::VariableRegistered {
            id: "i".into(),
            name: "t".into(),
            r#type: "string".into(),
            value: Some(Value::String("x".repeat(100))),
            constraints_json: String::new(),
            metadata: Default::default(),
            version: 1,
            access_json: String::new(),
            past: None,
        });
        let half = "x".repeat(23);
        assert_eq!(
            change(&long),
            format!("t: string = \"{half}…{}\" (v1)", &half[1..])
        );
        assert_eq!(
            change(&Payload::SessionTouched(stored::SessionTouched {})),
            ""
        );
    }
}
