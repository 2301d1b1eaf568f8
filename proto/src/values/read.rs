//! Reads values that clients and tools send.

use num_bigint::BigInt;
use prost::Message;
use prost_types::Any;
use serde::Deserialize;
use serde_json::Value as Json;
use snakepit_machine::{Array, Dtype, NUMBER_DIGITS_MAX, Value, json, special_number};

use super::text::{check_json, is_json};
use super::{BadValue, DEPTH_MAX, TYPE_URL_PREFIX};

/// Read a value and its binary payload, which is empty if there is none. The type in the `type_url` decides how the
/// JSON is interpreted. The type of a variable converts the value later.
pub fn decode(any: &Any, payload: &[u8]) -> Result<Value, BadValue> {
    decode_within(any, payload, DEPTH_MAX)
}

/// Like [`decode`], for a value that a node has sent. A list has one more level than the items that were added to it.
pub fn decode_exported(any: &Any, payload: &[u8]) -> Result<Value, BadValue> {
    decode_within(any, payload, DEPTH_MAX + 1)
}

fn decode_within(any: &Any, payload: &[u8], list_depth_max: usize) -> Result<Value, BadValue> {
    let name = type_name(&any.type_url)?;
    if name == "bytes" {
        let bytes = if payload.is_empty() {
            &any.value
        } else {
            payload
        };
        return Ok(Value::Bytes(bytes.to_vec()));
    }
    if name == "binary" || !payload.is_empty() {
        return decode_array(name, &any.value, payload);
    }
    if let Some(value) = decode_wrapper(name, &any.value) {
        return value;
    }
    let text = std::str::from_utf8(&any.value).map_err(|_| {
        BadValue(format!(
            "the value of type {name} is not UTF-8; hint: send JSON text"
        ))
    })?;
    from_text(name, text.trim(), list_depth_max)
}

/// The last part of a `type_url`, after the last slash and the last dot.
fn type_name(url: &str) -> Result<&str, BadValue> {
    if url.is_empty() {
        return Err(BadValue(format!(
            "the value has no type_url; hint: set it to {TYPE_URL_PREFIX}<type>"
        )));
    }
    let path = url.rsplit('/').next().unwrap_or(url);
    Ok(path.rsplit('.').next().unwrap_or(path))
}

fn from_text(name: &str, text: &str, list_depth_max: usize) -> Result<Value, BadValue> {
    match text.bytes().next() {
        Some(b'{') => {
            let text = check_json(name, text, DEPTH_MAX)?;
            if name == "tensor" {
                let document = parse(name, &text)?;
                let fields = document.as_object().cloned().unwrap_or_default();
                return Ok(Value::Array(Array::tensor(&fields)?));
            }
            Ok(Value::Map(text.into_owned()))
        }
        Some(b'[') => {
            let text = check_json(name, text, list_depth_max)?;
            if name == "embedding" {
                let document = parse(name, &text)?;
                let items = document.as_array().map(Vec::as_slice).unwrap_or_default();
                return Ok(Value::Array(Array::embedding(items)?));
            }
            Ok(Value::List(text.into_owned()))
        }
        _ => scalar(name, text),
    }
}

fn parse(name: &str, text: &str) -> Result<Json, BadValue> {
    json::read(text).map_err(|error| {
        BadValue(format!(
            "the value of type {name} is not JSON: {error}; hint: send JSON text"
        ))
    })
}

fn scalar(name: &str, text: &str) -> Result<Value, BadValue> {
    // Python's `json` writes these without quotes.
    if let Some(number) = special_number(text) {
        return Ok(Value::Float(number));
    }
    match (name, parse(name, text)?) {
        ("float", Json::String(text)) => {
            Ok(special_number(&text).map_or(Value::String(text), Value::Float))
        }
        ("float", Json::Number(number)) => finite(&number.to_string()).map(Value::Float),
        (_, Json::Number(number)) => number_value(&number.to_string()),
        (_, Json::String(text)) => Ok(Value::String(text)),
        (_, Json::Bool(truth)) => Ok(Value::Boolean(truth)),
        // The text starts with no bracket, so it is not a map or list.
        _ => Ok(Value::Null),
    }
}

fn number_value(text: &str) -> Result<Value, BadValue> {
    if text.len() > NUMBER_DIGITS_MAX {
        return Err(BadValue(format!(
            "a number has {} digits, the limit is {NUMBER_DIGITS_MAX}; hint: send a string or bytes",
            text.len()
        )));
    }
    match text.parse::<BigInt>() {
        Ok(integer) => Ok(Value::Integer(integer)),
        Err(_) => finite(text).map(Value::Float),
    }
}

fn finite(text: &str) -> Result<f64, BadValue> {
    match text.parse::<f64>() {
        Ok(number) if number.is_finite() => Ok(number),
        _ => Err(BadValue(format!(
            "{text} does not fit a float; hint: use an integer or a string"
        ))),
    }
}

/// Whether a value is a protobuf wrapper, exactly as protobuf encodes it. Some of these are also valid JSON, because
/// their tag and length are whitespace: a string of ten digits begins with two newlines.
pub fn is_packed(any: &Any) -> bool {
    type_name(&any.type_url).is_ok_and(|name| is_packed_as(name, &any.value))
}

fn is_packed_as(name: &str, bytes: &[u8]) -> bool {
    match name {
        "StringValue" => survives_round_trip::<String>(bytes),
        "BoolValue" => survives_round_trip::<bool>(bytes),
        "DoubleValue" => survives_round_trip::<f64>(bytes),
        "FloatValue" => survives_round_trip::<f32>(bytes),
        "Int64Value" => survives_round_trip::<i64>(bytes),
        "UInt64Value" => survives_round_trip::<u64>(bytes),
        "Int32Value" => survives_round_trip::<i32>(bytes),
        "UInt32Value" => survives_round_trip::<u32>(bytes),
        _ => false,
    }
}

fn survives_round_trip<M: Message + Default>(bytes: &[u8]) -> bool {
    M::decode(bytes).is_ok_and(|wrapper| wrapper.encode_to_vec() == bytes)
}

/// Decode a protobuf wrapper. Returns `None` for JSON, which Snakepit for Elixir also sends under these names.
fn decode_wrapper(name: &str, bytes: &[u8]) -> Option<Result<Value, BadValue>> {
    if !name.ends_with("Value") || (is_json(bytes) && !is_packed_as(name, bytes)) {
        return None;
    }
    let broken = |error: prost::DecodeError| {
        BadValue(format!(
            "a packed {name} is damaged: {error}; hint: send JSON text"
        ))
    };
    Some(match name {
        "StringValue" => String::decode(bytes).map(Value::String).map_err(broken),
        "BoolValue" => bool::decode(bytes).map(Value::Boolean).map_err(broken),
        "DoubleValue" => f64::decode(bytes).map(Value::Float).map_err(broken),
        "FloatValue" => f32::decode(bytes)
            .map(|number| Value::Float(number.into()))
            .map_err(broken),
        "Int64Value" => i64::decode(bytes)
            .map(|number| Value::Integer(number.into()))
            .map_err(broken),
        "UInt64Value" => u64::decode(bytes)
            .map(|number| Value::Integer(number.into()))
            .map_err(broken),
        "Int32Value" => i32::decode(bytes)
            .map(|number| Value::Integer(number.into()))
            .map_err(broken),
        "UInt32Value" => u32::decode(bytes)
            .map(|number| Value::Integer(number.into()))
            .map_err(broken),
        _ => return None,
    })
}

#[derive(Deserialize)]
struct ArrayDescription {
    binary_format: Option<String>,
    dtype: Option<String>,
    shape: Option<Vec<u64>>,
}

/// Read a raw array: type and shape in JSON, the elements in a binary payload.
/// Returns an error if a value has a payload that it does not describe.
fn decode_array(name: &str, description: &[u8], payload: &[u8]) -> Result<Value, BadValue> {
    let description: ArrayDescription = serde_json::from_slice(description)
        .ok()
        .filter(|description: &ArrayDescription| description.binary_format.is_some())
        .ok_or_else(|| {
            BadValue(format!(
                "the value of type {name} does not describe its binary payload; hint: send {{\"binary_format\": \"raw\", \"dtype\": …, \"shape\": […]}} with it, or bytes under the type bytes"
            ))
        })?;
    match description.binary_format.as_deref() {
        Some("raw") => {}
        other => {
            return Err(BadValue(format!(
                "nodes do not read binary_format {:?}, because reading it can run code; hint: send raw little-endian elements with binary_format \"raw\"",
                other.unwrap_or_default()
            )));
        }
    }
    let dtype = description.dtype.unwrap_or_default();
    let dtype = Dtype::from_name(&dtype).ok_or_else(|| {
        let known: Vec<_> = Dtype::ALL.iter().map(|dtype| dtype.name()).collect();
        BadValue(format!(
            "dtype {dtype:?} is not known; hint: use one of {}",
            known.join(", ")
        ))
    })?;
    let shape = description.shape.ok_or_else(|| {
        BadValue("a raw array has no shape; hint: send the length of each dimension".into())
    })?;
    Ok(Value::Array(Array::new(dtype, shape, payload.to_vec())?))
}
