//! Values as JSON, with the errors of this crate.

use prost_types::Any;
use serde_json::Value as Json;
use snakepit_proto::values;
pub(crate) use snakepit_proto::values::{any_from_json, anys_from_json, type_name_of};

use crate::ClientError;
use crate::error::Result;

/// Convert a message value and its payload to JSON. A missing value is `null`, and bytes are
/// `{"__snakepit_bytes__": "<base64>"}`.
///
/// # Errors
///
/// `Other` if the value is neither JSON nor a standard protobuf wrapper.
pub fn any_to_json(any: Option<&Any>, payload: &[u8]) -> Result<Json> {
    let json = values::any_to_json(any, payload);
    json.map_err(|error| ClientError::Other(format!("cannot read the value: {error}").into()))
}

/// The argument for what a person has typed for a parameter of this type: JSON, or else text. A parameter for text gets
/// all other JSON as it was written. An unknown type is `""`.
pub fn argument_from_text(text: &str, type_name: &str) -> Json {
    let value = snakepit_machine::json::read(text).unwrap_or_else(|_| text.into());
    match (type_name, value) {
        // Quotes always make a text, and null may be a default.
        ("string" | "str", value @ (Json::String(_) | Json::Null)) => value,
        ("string" | "str", _) => text.into(),
        // In Python, every text except the empty one is true.
        ("boolean" | "bool", Json::String(word)) if word == "True" => true.into(),
        ("boolean" | "bool", Json::String(word)) if word == "False" => false.into(),
        (_, value) => value,
    }
}
