//! Converts JSON to values in messages, and back, for programs that have no types of their own.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use prost_types::Any;
use serde_json::{Value as Json, json};
use snakepit_machine::json;

use super::{BadValue, TYPE_URL_PREFIX, decode_exported, is_packed, to_json_text};

/// In JSON, bytes are an object with this key and a base64 text.
const BYTES_KEY: &str = "__snakepit_bytes__";

/// The type name of a JSON value.
pub fn type_name_of(value: &Json) -> &'static str {
    match value {
        Json::Null => "null",
        Json::Bool(_) => "boolean",
        Json::Number(number) => {
            if number.to_string().contains(['.', 'e', 'E']) {
                "float"
            } else {
                "integer"
            }
        }
        Json::String(_) => "string",
        Json::Array(_) => "list",
        Json::Object(_) if bytes_of(value).is_some() => "bytes",
        Json::Object(_) => "map",
    }
}

/// Convert a JSON value to a message value and its binary payload, which may be empty. If `type_name` is `None`, the
/// type depends on the value. `{"__snakepit_bytes__": "<base64>"}` is converted to bytes, unless a different type is
/// given.
pub fn any_from_json(value: &Json, type_name: Option<&str>) -> (Any, Bytes) {
    let name = type_name.unwrap_or_else(|| type_name_of(value));
    let type_url = format!("{TYPE_URL_PREFIX}{name}");
    if let Some(payload) = bytes_of(value).filter(|_| name == "bytes") {
        let value = Vec::new();
        return (Any { type_url, value }, payload);
    }
    let value = value.to_string().into_bytes();
    (Any { type_url, value }, Bytes::new())
}

/// Convert named JSON values to message values and to binary payloads, which only some of them have.
pub fn anys_from_json(
    values: BTreeMap<String, Json>,
) -> (BTreeMap<String, Any>, BTreeMap<String, Bytes>) {
    let (mut anys, mut payloads) = (BTreeMap::new(), BTreeMap::new());
    for (name, value) in values {
        let (any, payload) = any_from_json(&value, None);
        if !payload.is_empty() {
            payloads.insert(name.clone(), payload);
        }
        anys.insert(name, any);
    }
    (anys, payloads)
}

/// Convert a message value and its payload to JSON. A missing value is `null`, and bytes are
/// `{"__snakepit_bytes__": "<base64>"}`.
///
/// # Errors
///
/// The value is neither JSON nor a standard protobuf wrapper.
pub fn any_to_json(any: Option<&Any>, payload: &[u8]) -> Result<Json, BadValue> {
    let Some(any) = any else {
        return Ok(Json::Null);
    };
    if payload.is_empty() && !any.type_url.ends_with(".bytes") && !is_packed(any) {
        if any.value.is_empty() {
            return Ok(Json::Null);
        }
        if let Some(json) = parse_json(&any.value) {
            return Ok(json);
        }
    }
    let value = decode_exported(any, payload)?;
    json::read(&to_json_text(&value)).map_err(|error| BadValue(error.to_string()))
}

/// Parse JSON text; `None` if it is not valid.
pub fn parse_json(bytes: &[u8]) -> Option<Json> {
    json::read(std::str::from_utf8(bytes).ok()?).ok()
}

/// Convert bytes to JSON: `{"__snakepit_bytes__": "<base64>"}`.
pub fn bytes_to_json(bytes: &[u8]) -> Json {
    json!({ BYTES_KEY: BASE64.encode(bytes) })
}

/// The bytes of a JSON value, if it represents bytes.
fn bytes_of(value: &Json) -> Option<Bytes> {
    let object = value.as_object().filter(|object| object.len() == 1)?;
    let text = object.get(BYTES_KEY)?.as_str()?;
    BASE64.decode(text).ok().map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_survive_a_round_trip_with_their_types() {
        let huge: Json = serde_json::from_str("123456789012345678901234567890").unwrap();
        for (value, name) in [
            (json!(null), "null"),
            (json!(1), "integer"),
            (huge, "integer"),
            (json!(1.0), "float"),
            (json!("x"), "string"),
            (json!(true), "boolean"),
            (json!([1, "a"]), "list"),
            (json!({"a": 1}), "map"),
            (json!({"__snakepit_bytes__": "AAH/"}), "bytes"),
            (json!({"__snakepit_bytes__": ""}), "bytes"),
            (json!({"__snakepit_bytes__": "?"}), "map"),
        ] {
            let (any, payload) = any_from_json(&value, None);
            assert_eq!(any.type_url, format!("{TYPE_URL_PREFIX}{name}"));
            assert_eq!(any_to_json(Some(&any), &payload).unwrap(), value);
        }
    }

    #[test]
    fn bytes_are_sent_as_payload() {
        let value = json!({"__snakepit_bytes__": "AAH/"});
        let (any, payload) = any_from_json(&value, Some("bytes"));
        assert_eq!(
            (any.value.len(), payload),
            (0, Bytes::from_static(&[0, 1, 255]))
        );
        let (any, payload) = any_from_json(&value, Some("map"));
        assert!(!any.value.is_empty() && payload.is_empty());
    }

    #[test]
    fn wrappers_raw_arrays_and_missing_values_are_converted() {
        let type_url = "type.googleapis.com/google.protobuf.BoolValue".into();
        let any = Any {
            type_url,
            value: vec![8, 1],
        };
        assert_eq!(any_to_json(Some(&any), &[]).unwrap(), json!(true));
        let header = json!({"dtype": "int8", "shape": [2], "binary_format": "raw"});
        let any = Any {
            type_url: format!("{TYPE_URL_PREFIX}tensor.binary"),
            value: header.to_string().into_bytes(),
        };
        assert_eq!(
            any_to_json(Some(&any), &[1, 2]).unwrap(),
            json!({"shape": [2], "data": [1, 2], "dtype": "int8"})
        );
        assert_eq!(any_to_json(None, &[]).unwrap(), Json::Null);
    }
}
