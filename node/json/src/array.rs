//! Converts a JSON embedding or tensor to a binary array. It works in batches, because a tree of all elements would
//! take thirty times the memory of their text.

use bytes::Bytes;
use jsonschema::JsonType;
use prost_types::Any;
use serde_json::json;
use snakepit_machine::{Array, Dtype, Reason, Rejection, json};
use snakepit_proto::values::TYPE_URL_PREFIX;

use crate::text::Text;

/// Number of elements per batch.
const BATCH: usize = 4_096;
/// Maximum length of a shape's JSON text, in bytes.
const SHAPE_BYTES_MAX: usize = 4_096;

/// Like [`parse`], but returns a raw value and its payload.
pub fn raw(
    value: Text<'_>,
    dtype: Option<&str>,
    room: &mut u64,
) -> Result<(Any, Bytes), Rejection> {
    let Array { dtype, shape, data } = parse(value, dtype, room)?;
    let description = json!({"binary_format": "raw", "dtype": dtype.name(), "shape": shape});
    let any = Any {
        type_url: format!("{TYPE_URL_PREFIX}tensor.binary"),
        value: description.to_string().into_bytes(),
    };
    Ok((any, data.into()))
}

/// Parses a list, or an object with `shape` and `data`. The array's size is deducted from `room`, the remaining budget
/// of `change_bytes_max`.
pub fn parse(value: Text<'_>, dtype: Option<&str>, room: &mut u64) -> Result<Array, Rejection> {
    let invalid = |problem: &str| {
        Rejection::invalid(format!(
            "the array is not valid: {problem:.200}; hint: send value, type and dtype as a read returned them"
        ))
    };
    let (shape, data, default) = match (value.get("shape"), value.get("data")) {
        _ if value.kind() == JsonType::Array => {
            let shape = format!("[{}]", value.items().count());
            (shape, value, Some(Dtype::Float64))
        }
        (Some(shape), Some(data))
            if shape.as_str().len() <= SHAPE_BYTES_MAX && data.kind() == JsonType::Array =>
        {
            (shape.as_str().to_owned(), data, None)
        }
        _ => return Err(invalid("a tensor needs a shape and data")),
    };
    // Splitting flattens nested lists, and is safe because no valid element contains these characters.
    let parts = data.as_str().split(['[', ',', ']']).map(str::trim);
    let mut elements = parts.filter(|part| !part.is_empty());
    let own = value.get("dtype").filter(|own| !own.is_null());
    let dtype = match (own.map(Text::name).as_deref(), dtype) {
        (Some(own), Some(dtype)) if own != dtype => return Err(invalid("it has two dtypes")),
        (Some(name), _) | (_, Some(name)) => {
            Dtype::from_name(name).ok_or_else(|| invalid("its dtype is not known"))?
        }
        (None, None) => default.unwrap_or_else(|| {
            match elements.clone().all(|text| text.parse::<i64>().is_ok()) {
                true => Dtype::Int64,
                false => Dtype::Float64,
            }
        }),
    };
    let bytes = elements.clone().count() * dtype.size_bytes();
    *room = room.checked_sub(bytes as u64).ok_or_else(|| {
        Rejection::invalid(
            "the arrays in the request are larger than limits.change_bytes_max; hint: send less",
        )
        .because(Reason::TooLarge)
        .with_limit("change_bytes_max")
    })?;
    let (mut payload, name) = (Vec::with_capacity(bytes), dtype.name());
    while payload.len() < bytes {
        let batch: Vec<_> = elements.by_ref().take(BATCH).collect();
        let (length, data) = (batch.len(), batch.join(","));
        let tensor = format!(r#"{{"shape":[{length}],"data":[{data}],"dtype":"{name}"}}"#);
        let Ok(serde_json::Value::Object(tensor)) = json::read(&tensor) else {
            return Err(invalid("an element is not a number"));
        };
        let array = Array::tensor(&tensor).map_err(|problem| invalid(&problem))?;
        payload.extend(array.data);
    }
    let shape: Vec<u64> =
        serde_json::from_str(&shape).map_err(|_| invalid("its shape is not a list of lengths"))?;
    Array::new(dtype, shape, payload).map_err(|problem| invalid(&problem))
}

#[cfg(test)]
mod tests {
    use snakepit_machine::Value;
    use snakepit_proto::values::decode;

    use super::*;

    #[test]
    fn batches_give_the_same_array_as_the_whole_within_one_budget() {
        let row = format!("{:?}", Vec::from_iter(0..BATCH - 1));
        for last in ["7", "0.5", r#"{"__snakepit_float__": "Infinity"}"#] {
            let text = format!(r#"{{"data": [{row}, [], {row}, {last}], "shape": [8191]}}"#);
            let whole = Array::tensor(json::read(&text).unwrap().as_object().unwrap());
            let mut room = 100_000;
            let (any, payload) = raw(Text::trusted(&text), None, &mut room).unwrap();
            assert_eq!(decode(&any, &payload), Ok(Value::Array(whole.unwrap())));
            assert!(raw(Text::trusted(&text), None, &mut room).is_err());
        }
    }
}
