//! Values as plain JSON: raw arrays for callers that don't accept them, and list items, in which values that JSON lacks
//! are marked.

use std::fmt::Write as _;

use prost_types::Any;
use snakepit_machine::{Array, Dtype, Value};

use super::write::{elements, tensor};
use super::{Arrays, BadValue, TYPE_URL_PREFIX, decode, encode, to_json_text};

/// Suffix of a raw array's `type_url`.
const RAW: &str = ".binary";
/// The type of arrays in arguments and results of tools. In JSON, they are lists.
const LIST: &str = "list";
/// Maximum number of lists in the JSON of an array with fewer bytes than this. Its shape alone determines the number.
const EMPTY_LISTS_MAX: u64 = 65_536;

/// Whether a value is a raw array.
pub fn is_raw(any: &Any) -> bool {
    any.type_url.ends_with(RAW)
}

/// Convert a raw array to JSON: nested lists for the type `list`, otherwise the JSON form of a variable. Other values
/// stay unchanged.
///
/// # Errors
///
/// If the data does not match its description, or makes too many lists.
pub fn without_raw(any: &Any, payload: &[u8]) -> Result<(Any, Vec<u8>), BadValue> {
    without_raw_within(any, payload, usize::MAX)
}

/// Like [`without_raw`], but stops converting once the JSON is longer than `bytes_max`.
///
/// # Errors
///
/// Also if the JSON is too long.
pub fn without_raw_within(
    any: &Any,
    payload: &[u8],
    bytes_max: usize,
) -> Result<(Any, Vec<u8>), BadValue> {
    let Some(url) = any.type_url.strip_suffix(RAW) else {
        return Ok((any.clone(), payload.to_vec()));
    };
    let name = url.rsplit(['/', '.']).next().unwrap_or(url);
    let text = match decode(any, payload)? {
        Value::Array(array) if name == LIST => nested(&array, bytes_max)?,
        Value::Array(array) if name == "embedding" => elements(&array, bytes_max),
        Value::Array(array) => tensor(&array, bytes_max),
        value => return Ok(encode(&value, name, Arrays::Json)),
    };
    if text.len() > bytes_max {
        return Err(BadValue(format!(
            "the array has more than the limit of {bytes_max} bytes as JSON; hint: request raw arrays, or return less"
        )));
    }
    let any = Any {
        type_url: format!("{TYPE_URL_PREFIX}{name}"),
        value: text.into_bytes(),
    };
    Ok((any, Vec::new()))
}

/// The text is incomplete if it is longer than `bytes_max`.
fn nested(array: &Array, bytes_max: usize) -> Result<String, BadValue> {
    let mut length_product = 1u64;
    let mut list_count = 0u64;
    for length in &array.shape {
        list_count = list_count.saturating_add(length_product);
        length_product = length_product.saturating_mul(*length);
    }
    if list_count > EMPTY_LISTS_MAX.max(array.data.len() as u64) {
        return Err(BadValue(format!(
            "an array of shape {:?} has {list_count} lists in JSON; hint: request raw arrays",
            array.shape
        )));
    }
    let mut text = String::with_capacity(2 + array.data.len());
    write(
        &mut text,
        array.dtype,
        &array.shape,
        &mut array.elements(),
        bytes_max,
    );
    Ok(text)
}

fn write(
    text: &mut String,
    dtype: Dtype,
    shape: &[u64],
    elements: &mut impl Iterator<Item = String>,
    bytes_max: usize,
) {
    let Some((length, inner)) = shape.split_first() else {
        number(text, dtype, &elements.next().unwrap_or_default());
        return;
    };
    text.push('[');
    for index in 0..*length {
        if index > 0 {
            text.push(',');
        }
        write(text, dtype, inner, elements, bytes_max);
        if text.len() > bytes_max {
            return;
        }
    }
    text.push(']');
}

/// Write an element as Python prints it: a float32 has the digits of the equal double.
fn number(text: &mut String, dtype: Dtype, element: &str) {
    // Writing to a string does not fail.
    let _ = match element.parse::<f32>() {
        _ if element.starts_with('"') => write!(text, "{{\"__snakepit_float__\":{element}}}"),
        Ok(single) if dtype == Dtype::Float32 => write!(text, "{:?}", f64::from(single)),
        _ => write!(text, "{element}"),
    };
}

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
        Value::Array(array) => nested(array, usize::MAX)?,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conversion_stops_at_the_limit() {
        let array = Array::new(Dtype::Float64, vec![1_000], vec![0; 8_000]).unwrap();
        for text in [
            nested(&array, 100).unwrap(),
            elements(&array, 100),
            tensor(&array, 100),
        ] {
            assert!((101..150).contains(&text.len()), "{text}");
        }
        for name in [LIST, "embedding", "tensor"] {
            let (any, payload) = encode(&Value::Array(array.clone()), name, Arrays::Raw);
            let whole = without_raw(&any, &payload).unwrap();
            let bytes = whole.0.value.len();
            assert_eq!(without_raw_within(&any, &payload, bytes), Ok(whole));
            assert!(without_raw_within(&any, &payload, bytes - 1).is_err());
        }
    }
}
