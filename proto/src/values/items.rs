//! Items of lists: JSON text, in which values that JSON lacks are marked.

use prost_types::Any;
use snakepit_machine::Value;

use super::plain::nested;
use super::{BadValue, TYPE_URL_PREFIX, to_json_text};

/// A value as an item of a list.
///
/// # Errors
///
/// If the value is an array with too many parts.
pub fn to_item_text(value: &Value) -> Result<String, BadValue> {
    Ok(match value {
        Value::Float(number) if !number.is_finite() => {
            format!("{{\"__snakepit_float__\":{}}}", to_json_text(value))
        }
        Value::Array(array) => nested(array)?,
        value => to_json_text(value),
    })
}

/// An item of a list as a value. Marked values stay marked, as they are in the whole list.
pub fn from_item_text(text: String) -> Any {
    let name = match text.bytes().next() {
        Some(b'{') => "map",
        Some(b'[') => "list",
        Some(b'"') => "string",
        Some(b't' | b'f') => "boolean",
        Some(b'n') => "null",
        _ if text.contains(['.', 'e', 'E']) => "float",
        _ => "integer",
    };
    Any {
        type_url: format!("{TYPE_URL_PREFIX}{name}"),
        value: text.into_bytes(),
    }
}
