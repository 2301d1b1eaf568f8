//! Writes values for clients and tools.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use prost_types::Any;
use serde_json::{Value as Json, json};
use snakepit_machine::{Array, Dtype, Value};

use super::TYPE_URL_PREFIX;

/// The form in which a caller accepts embeddings and tensors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Arrays {
    /// As JSON, as in Snakepit.
    #[default]
    Json,
    /// As raw arrays.
    Raw,
}

/// Write a value of this type and its binary payload, which is empty if there is none.
pub fn encode(value: &Value, type_name: &str, arrays: Arrays) -> (Any, Vec<u8>) {
    match value {
        Value::Bytes(bytes) => (any(type_name, Vec::new()), bytes.clone()),
        Value::Array(array) if arrays == Arrays::Raw => {
            let description = describe_array(array, type_name);
            let any = Any {
                type_url: format!("{TYPE_URL_PREFIX}{type_name}.binary"),
                value: description.into_bytes(),
            };
            (any, array.data.clone())
        }
        Value::Array(array) if type_name == "embedding" => (
            any(type_name, elements(array, usize::MAX).into_bytes()),
            Vec::new(),
        ),
        value => (any(type_name, to_json_text(value).into_bytes()), Vec::new()),
    }
}

fn any(type_name: &str, value: Vec<u8>) -> Any {
    Any {
        type_url: format!("{TYPE_URL_PREFIX}{type_name}"),
        value,
    }
}

/// A value as JSON text. NaN and the infinities are strings, bytes are in base64, and arrays are tensors. Integers have
/// all their digits.
pub fn to_json_text(value: &Value) -> String {
    match value {
        Value::Float(number) if number.is_nan() => "\"NaN\"".into(),
        Value::Float(number) if number.is_infinite() => {
            if *number > 0.0 {
                "\"Infinity\"".into()
            } else {
                "\"-Infinity\"".into()
            }
        }
        Value::Float(number) => format!("{number:?}"),
        Value::Integer(integer) => integer.to_string(),
        Value::String(text) => Json::String(text.clone()).to_string(),
        Value::Boolean(truth) => truth.to_string(),
        Value::Null => "null".into(),
        Value::Map(text) | Value::List(text) => text.clone(),
        Value::Bytes(bytes) => {
            format!("{{\"__snakepit_bytes__\":\"{}\"}}", BASE64.encode(bytes))
        }
        Value::Array(array) => tensor(array, usize::MAX),
        // The items have rows of their own.
        Value::Items(end) => format!("\"a list with {} items\"", end.length),
        Value::TrimmedItems(span) => format!("\"a list with {} items\"", span.length()),
        Value::Sealed(sealed) => format!(
            "{{\"__snakepit_sealed__\":\"{}\",\"key_id\":\"{}\"}}",
            BASE64.encode(&sealed.data),
            sealed.key_id
        ),
    }
}

/// The text is incomplete if it is longer than `bytes_max`.
pub(super) fn tensor(array: &Array, bytes_max: usize) -> String {
    let dtype = match array.dtype {
        // The default types when JSON numbers are read.
        Dtype::Float64 | Dtype::Int64 => String::new(),
        dtype => format!(",\"dtype\":\"{}\"", dtype.name()),
    };
    format!(
        "{{\"shape\":{:?},\"data\":{}{dtype}}}",
        array.shape,
        elements(array, bytes_max)
    )
}

/// The text is incomplete if it is longer than `bytes_max`.
pub(super) fn elements(array: &Array, bytes_max: usize) -> String {
    let mut text = String::with_capacity(2 + array.data.len());
    text.push('[');
    for (index, element) in array.elements().enumerate() {
        let comma = if index == 0 { "" } else { "," };
        let _ = write!(text, "{comma}{element}");
        if text.len() > bytes_max {
            break;
        }
    }
    text.push(']');
    text
}

/// The JSON that describes an array.
fn describe_array(array: &Array, type_name: &str) -> String {
    json!({
        "type": type_name,
        "dtype": array.dtype.name(),
        "shape": array.shape,
        "binary_format": "raw",
    })
    .to_string()
}
