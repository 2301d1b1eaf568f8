//! Shortens the values in a job's timeline. Where possible, they stay valid JSON, so that the console can format them.

use prost_types::Any;
use serde_json::{Map, Value};
use snakepit_evidence::inflated_start;
use snakepit_proto::session::StepResult;
use snakepit_proto::values::{any_to_json, is_packed};
use snakepit_report::format::{cut, fits};

/// JSON of up to this many characters is returned unchanged.
const EXACT_CHARS_MAX: usize = 300;
const PREVIEW_BYTES_MAX: usize = 4 * EXACT_CHARS_MAX;
/// Larger values are truncated without being parsed.
const PARSED_BYTES_MAX: usize = 32 << 10;
/// The maximum lengths of strings and lists, tried in this order until the preview fits.
const LIMITS: [(usize, usize); 3] = [(600, 20), (150, 8), (40, 3)];

/// Of a compressed result, only as much is inflated as a preview can use.
pub(super) fn preview_result(result: &StepResult) -> String {
    match inflated_start(result, PARSED_BYTES_MAX + 1) {
        Some(json) => preview_json(&json),
        None => result.value.as_ref().map(preview_value).unwrap_or_default(),
    }
}

/// A packed wrapper is converted first, because its bytes may look like the JSON of another value.
pub(super) fn preview_value(any: &Any) -> String {
    if is_packed(any)
        && let Ok(value) = any_to_json(Some(any), &[])
    {
        return preview_json(value.to_string().as_bytes());
    }
    preview_json(&any.value)
}

fn preview_json(json: &[u8]) -> String {
    let text = String::from_utf8_lossy(json);
    if !fits(&text, EXACT_CHARS_MAX)
        && json.len() <= PARSED_BYTES_MAX
        && let Ok(value) = serde_json::from_slice::<Value>(json)
    {
        for (chars_max, items_max) in LIMITS {
            let preview = shorten(&value, chars_max, items_max).to_string();
            if preview.len() <= PREVIEW_BYTES_MAX {
                return preview;
            }
        }
    }
    cut(&text, EXACT_CHARS_MAX)
}

fn shorten(value: &Value, chars_max: usize, items_max: usize) -> Value {
    let shorten_item = |item: &Value| shorten(item, chars_max, items_max);
    match value {
        Value::String(text) => Value::String(cut(text, chars_max)),
        Value::Array(items) => {
            let more = (items.len() > items_max).then(|| Value::from("…"));
            Value::Array(
                items
                    .iter()
                    .take(items_max)
                    .map(shorten_item)
                    .chain(more)
                    .collect(),
            )
        }
        Value::Object(fields) => {
            let mut kept = Map::new();
            for (name, field) in fields {
                if !is_model_metadata(value, name) {
                    kept.insert(name.clone(), shorten_item(field));
                }
            }
            Value::Object(kept)
        }
        _ => value.clone(),
    }
}

/// In a response that pydantic-ai has stored, ids and provider details would crowd out the text and the tool calls.
fn is_model_metadata(object: &Value, field: &str) -> bool {
    if object["kind"] == "response" && object["parts"].is_array() {
        return field != "parts";
    }
    object["part_kind"].is_string()
        && !matches!(field, "part_kind" | "content" | "tool_name" | "args")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_packed_string_of_digits_stays_a_string() {
        let any = |value: &[u8]| Any {
            type_url: "type.googleapis.com/google.protobuf.StringValue".into(),
            value: value.to_vec(),
        };
        assert_eq!(preview_value(&any(b"\n\t125000.50")), r#""125000.50""#);
        assert_eq!(preview_value(&any(br#""json""#)), r#""json""#);
    }

    #[test]
    fn a_long_response_keeps_its_tool_calls() {
        let text = json!({"part_kind": "text", "content": "茶".repeat(900), "id": "1"});
        let call = json!({"part_kind": "tool-call", "tool_name": "pay", "args": {"amount": 40}});
        let response = json!([{"kind": "response", "parts": [text, call], "run_id": "2"}]);
        let text = json!({"part_kind": "text", "content": format!("{}…", "茶".repeat(149))});
        let expected = json!([{"parts": [text, call]}]).to_string();
        assert_eq!(preview_json(response.to_string().as_bytes()), expected);
    }

    #[test]
    fn a_long_question_keeps_its_null_fields() {
        let question = json!({"limit": null, "note": "x".repeat(400)}).to_string();
        assert_eq!(preview_json(question.as_bytes()), question);
    }

    #[test]
    fn short_values_are_exact_and_huge_ones_are_truncated() {
        assert_eq!(preview_json(br#"{"a":null}"#), r#"{"a":null}"#);
        let huge = format!("\"{}\"", "x".repeat(PARSED_BYTES_MAX));
        assert_eq!(
            preview_json(huge.as_bytes()).chars().count(),
            EXACT_CHARS_MAX
        );
    }
}
