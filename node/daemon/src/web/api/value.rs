//! JSON values in requests and responses. They stay as raw text, so numbers keep their digits and maps keep their
//! order.

use std::borrow::Cow;

use bytes::Bytes;
use jsonschema::JsonType;
use prost_types::{Any, Timestamp};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use snakepit_json::arguments::parameter;
use snakepit_json::array;
use snakepit_json::blocks::without_markers;
use snakepit_json::results::value_text;
use snakepit_json::text::Text;
use snakepit_machine::special_number;
use snakepit_proto::times;
use snakepit_proto::values::{TYPE_URL_PREFIX, is_raw, without_raw};

use super::Result;
use super::problem::Problem;
use crate::failure::{ErrorKind, Failure};

#[derive(Debug, Deserialize, Serialize)]
#[serde(transparent)]
pub(super) struct Value(Box<RawValue>);

impl Value {
    pub(super) fn from_json_text(text: String) -> Result<Self> {
        RawValue::from_string(text)
            .map(Self)
            .map_err(unrepresentable_value)
    }

    /// A variable's value. It keeps its type markers, so it can be written back unchanged.
    pub(super) fn from_stored(value: Option<&Any>, payload: &[u8]) -> Result<Self> {
        Self::from_json_text(
            value_text(value, payload)
                .map_err(unrepresentable_value)?
                .into_owned(),
        )
    }

    /// Like [`Self::from_stored`], plus the element type if the value is a raw array.
    pub(super) fn with_dtype(value: &Any, payload: &[u8]) -> Result<(Self, Option<String>)> {
        if !is_raw(value) {
            return Ok((Self::from_stored(Some(value), payload)?, None));
        }
        let dtype = Text::parse(&value.value)
            .map_err(unrepresentable_value)?
            .get("dtype");
        let (json, _) = without_raw(value, payload).map_err(unrepresentable_value)?;
        let json = String::from_utf8(json.value).map_err(unrepresentable_value)?;
        Ok((
            Self::from_json_text(json)?,
            dtype.map(|name| name.name().into()),
        ))
    }

    pub(super) fn items(items: &[Any]) -> Result<Vec<Self>> {
        let from_item = |item| Self::from_stored(Some(item), &[]);
        items.iter().map(from_item).collect()
    }

    /// A value from a tool, without type markers.
    pub(super) fn from_tool_value(value: Option<&Any>, payload: &[u8]) -> Result<Self> {
        Self::from_json_without_markers(&value_text(value, payload).map_err(unrepresentable_value)?)
    }

    pub(super) fn from_json_without_markers(json: &str) -> Result<Self> {
        Self::from_json_text(without_markers(Text::trusted(json)))
    }

    /// Wraps JSON text. Returns `None` for an empty string.
    pub(super) fn from_optional_json(json: String) -> Result<Option<Self>> {
        non_default(json).map(Self::from_json_text).transpose()
    }

    pub(super) fn text(&self) -> &str {
        self.0.get()
    }

    /// The value in protobuf form, and its binary payload.
    pub(super) fn to_proto(&self) -> (Any, Bytes) {
        parameter(Text::trusted(self.text()))
    }

    /// Like [`Self::to_proto`], but uses the type `name` and element type `dtype` that the client got from an earlier
    /// read. JSON alone can't tell the float `"NaN"` from a string, or a tensor or embedding from a map or list. For
    /// `bytes_left`, see [`array::raw`].
    pub(super) fn to_typed_proto(
        &self,
        name: Option<&str>,
        dtype: Option<&str>,
        bytes_left: &mut u64,
    ) -> Result<(Any, Bytes)> {
        let (text, name) = (Text::trusted(self.text()), name.unwrap_or("any"));
        let with_declared_type = || {
            let (type_url, value) = (format!("{TYPE_URL_PREFIX}{name}"), self.text().into());
            Ok((Any { type_url, value }, Bytes::new()))
        };
        match (name, text.kind(), dtype) {
            ("any", _, None) | ("choice" | "module", JsonType::String, None) => Ok(self.to_proto()),
            ("float", JsonType::String, None) if special_number(&text.name()).is_some() => {
                with_declared_type()
            }
            ("float", JsonType::Number, None) | ("map", JsonType::Object, None) => {
                with_declared_type()
            }
            ("embedding", JsonType::Array, _) | ("tensor", JsonType::Object, _) => {
                Ok(array::raw(text, dtype, bytes_left).map_err(Failure::from)?)
            }
            _ => {
                let (any, payload) = self.to_proto();
                if dtype.is_none() && any.type_url.strip_prefix(TYPE_URL_PREFIX) == Some(name) {
                    return Ok((any, payload));
                }
                let dtype = dtype.map(|dtype| format!(" with dtype {dtype:.40}"));
                Err(Problem::invalid(format!(
                    "the value is not of type {name:.40}{}; hint: send type and dtype as a read returned them, or omit them",
                    dtype.unwrap_or_default()
                )))
            }
        }
    }

    /// The value in protobuf form, for a field without a separate payload.
    pub(super) fn to_inline_proto(&self) -> Any {
        let (mut any, payload) = self.to_proto();
        any.value.extend(payload);
        any
    }

    /// Deserializes an optional field so that an explicit null becomes `Some(null)`. Only a missing field is `None`.
    pub(super) fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Self>, D::Error> {
        Self::deserialize(field).map(Some)
    }
}

fn unrepresentable_value(error: impl std::fmt::Display) -> Problem {
    let message = format!(
        "a value in the response cannot be represented as JSON: {error}; hint: read it with the Python client"
    );
    Failure::uncertain(ErrorKind::Unknown, message).into()
}

impl JsonSchema for Value {
    fn schema_name() -> Cow<'static, str> {
        "Value".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"description": "Any JSON value."})
    }
}

/// An RFC 3339 timestamp, such as `2030-01-31T12:00:00Z`.
#[derive(Debug, Deserialize, Serialize, JsonSchema)]
#[schemars(inline, extend("format" = "date-time"))]
pub(super) struct Time(String);

impl Time {
    /// Returns `None` for 0.
    pub(super) fn from_ms(ms: u64) -> Option<Self> {
        let time =
            jiff::Timestamp::from_millisecond(non_default(ms)?.try_into().unwrap_or(i64::MAX));
        Some(Self(format!("{:.3}", time.unwrap_or(jiff::Timestamp::MAX))))
    }

    pub(super) fn from_timestamp(time: Option<Timestamp>) -> Option<Self> {
        Self::from_ms(times::millis(time))
    }

    /// Parses a time into milliseconds since the Unix epoch. Returns 0 for `None`, and at least 1 for any actual time.
    pub(super) fn parse_ms(time: Option<Self>) -> Result<u64> {
        let Some(Self(text)) = time else {
            return Ok(0);
        };
        let time: jiff::Timestamp = text.parse().map_err(|_| {
            Problem::invalid(format!(
                "{text:?} is not a timestamp with a time zone; hint: write it like \
                2030-01-31T12:00:00Z; in a query, + is %2B"
            ))
        })?;
        Ok(time.as_millisecond().max(1).unsigned_abs())
    }
}

/// Maps protobuf's default values, such as 0 and the empty string, to JSON's null.
pub(super) fn non_default<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use snakepit_machine::{Array, Dtype, Value as Stored, types};
    use snakepit_proto::values::{Arrays, decode, encode};

    use super::*;

    /// Arrays of every element type, with the given numbers of dimensions. Nodes canonicalize NaN and `true`.
    fn array(dimensions: std::ops::Range<usize>) -> impl Strategy<Value = Stored> {
        let dtype = prop::sample::select(Dtype::ALL.to_vec());
        let shape = prop::collection::vec(0..3_u64, dimensions);
        let byte = prop_oneof![Just(0), Just(0xff), Just(0x7f), any::<u8>()];
        (dtype, shape, prop::collection::vec(byte, 64)).prop_map(|(dtype, shape, mut data)| {
            data.truncate(shape.iter().product::<u64>() as usize * dtype.size_bytes());
            let array = Array::new(dtype, shape, data).unwrap();
            let size = dtype.size_bytes();
            let elements = array.elements().zip(array.data.chunks(size));
            let data = elements.flat_map(|(text, bytes)| match (&*text, size) {
                ("true", _) => vec![1],
                ("\"NaN\"", 2) => 0x7e00_u16.to_le_bytes().to_vec(),
                ("\"NaN\"", 4) => f32::NAN.to_le_bytes().to_vec(),
                ("\"NaN\"", _) => f64::NAN.to_le_bytes().to_vec(),
                _ => bytes.to_vec(),
            });
            Stored::Array(Array::new(dtype, array.shape.clone(), data.collect()).unwrap())
        })
    }

    /// A value, and a variable type that can hold it.
    fn variable() -> impl Strategy<Value = (Stored, &'static str)> {
        let special = prop::sample::select(vec![f64::NAN, f64::INFINITY, f64::NEG_INFINITY, -0.0]);
        let marker = r#"\{"__snakepit_=?(bytes__":"(AA==|\?|)|float__":"NaN)"\}"#;
        let text = || prop_oneof![".*", "NaN|-?Infinity|true|1", marker].prop_map(Stored::String);
        let map = prop_oneof![marker, r#"\{"shape":\[1\], "data":\[1(\.00)?\]\}"#];
        let list = r#"\[(1|1\.0|"NaN"|\{"__snakepit_float__":"NaN"\})?\]"#;
        let values = prop_oneof![
            prop_oneof![any::<f64>(), special].prop_map(Stored::Float),
            "-?[1-9][0-9]{0,400}".prop_map(|digits| Stored::Integer(digits.parse().unwrap())),
            text(),
            any::<bool>().prop_map(Stored::Boolean),
            Just(Stored::Null),
            prop::collection::vec(any::<u8>(), 0..4).prop_map(Stored::Bytes),
            map.prop_map(Stored::Map),
            list.prop_map(Stored::List),
            array(0..4),
        ];
        let plain = (values, any::<bool>()).prop_map(|(value, is_free)| {
            let name = if is_free { "any" } else { value.type_name() };
            (value, name)
        });
        let embedding = array(1..2).prop_filter(
            "embeddings have numbers",
            |value| !matches!(value, Stored::Array(array) if array.dtype == Dtype::Bool),
        );
        prop_oneof![
            8 => plain,
            1 => (text(), prop::sample::select(vec!["choice", "module"])),
            1 => (embedding, Just("embedding")),
        ]
    }

    proptest! {
        #![proptest_config(crate::random_tests::seeded(1024))]

        #[test]
        fn a_variable_can_be_written_back((stored, declared) in variable()) {
            let name = if declared == "any" { stored.type_name() } else { declared };
            let (any, payload) = encode(&stored, name, Arrays::Raw);
            let (value, dtype) = Value::with_dtype(&any, &payload).unwrap();
            let (json, _) = encode(&stored, name, Arrays::Json);
            prop_assert!(name == "bytes" || value.text().as_bytes() == json.value);
            let (any, payload) = value.to_typed_proto(Some(name), dtype.as_deref(), &mut 64).unwrap();
            let written = types::by_name(declared).unwrap().coerce(decode(&any, &payload).unwrap());
            prop_assert_eq!(written, Ok(stored));
        }
    }

    #[test]
    fn a_value_must_have_the_type_that_is_named() {
        let tensor = r#"{"shape":[1],"data":[1],"dtype":"int8"}"#;
        for (json, name, dtype) in [
            ("\"one\"", Some("float"), None),
            ("1.5", Some("integer"), None),
            ("1", Some("number"), None),
            ("[1]", None, Some("int8")),
            ("[1]", Some("list"), Some("int8")),
            ("{}", Some("tensor"), Some("int8")),
            (tensor, Some("tensor"), Some("float32")),
        ] {
            let value = Value::from_json_text(json.into()).unwrap();
            assert!(
                value.to_typed_proto(name, dtype, &mut 64).is_err(),
                "{json}"
            );
        }
    }
}
