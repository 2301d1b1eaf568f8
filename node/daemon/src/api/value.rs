//! Values in requests and responses. They stay text, so that numbers keep their digits, and maps their order.

use std::borrow::Cow;

use bytes::Bytes;
use prost_types::{Any, Timestamp};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use snakepit_proto::times;

use super::Result;
use super::problem::Problem;
use crate::failure::{ErrorKind, Failure};
use crate::json::arguments::parameter;
use crate::json::blocks::without_markers;
use crate::json::results::value_text;
use crate::json::text::Text;

#[derive(Debug, Deserialize, Serialize)]
#[serde(transparent)]
pub(super) struct Value(Box<RawValue>);

impl Value {
    pub(super) fn of_text(text: String) -> Result<Self> {
        RawValue::from_string(text).map(Self).map_err(unreadable)
    }

    /// The value of a variable. It keeps its markers, so that it can be written back.
    pub(super) fn stored(value: Option<&Any>, payload: &[u8]) -> Result<Self> {
        Self::of_text(value_text(value, payload).map_err(unreadable)?.into_owned())
    }

    pub(super) fn items(items: &[Any]) -> Result<Vec<Self>> {
        items
            .iter()
            .map(|item| Self::stored(Some(item), &[]))
            .collect()
    }

    /// A value of a tool, without markers.
    pub(super) fn of_tool(value: Option<&Any>, payload: &[u8]) -> Result<Self> {
        Self::plain(&value_text(value, payload).map_err(unreadable)?)
    }

    pub(super) fn plain(json: &str) -> Result<Self> {
        Self::of_text(without_markers(Text::trusted(json)))
    }

    /// `None` for an empty text.
    pub(super) fn document(json: String) -> Result<Option<Self>> {
        some(json).map(Self::of_text).transpose()
    }

    pub(super) fn text(&self) -> &str {
        self.0.get()
    }

    /// The value for a message, and its payload.
    pub(super) fn message(&self) -> (Any, Bytes) {
        parameter(Text::trusted(self.text()))
    }

    /// The value for a field that has no payload.
    pub(super) fn item(&self) -> Any {
        let (mut any, payload) = self.message();
        any.value.extend(payload);
        any
    }

    /// Reads an optional field for which null is a value.
    pub(super) fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Self>, D::Error> {
        Self::deserialize(field).map(Some)
    }
}

fn unreadable(error: impl std::fmt::Display) -> Problem {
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
    /// `None` for 0.
    pub(super) fn of_ms(ms: u64) -> Option<Self> {
        let time = jiff::Timestamp::from_millisecond(some(ms)?.try_into().unwrap_or(i64::MAX));
        Some(Self(format!("{:.3}", time.unwrap_or(jiff::Timestamp::MAX))))
    }

    pub(super) fn of(time: Option<Timestamp>) -> Option<Self> {
        Self::of_ms(times::millis(time))
    }

    /// Milliseconds since 1970. Only a missing time is 0.
    pub(super) fn ms(time: Option<Self>) -> Result<u64> {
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

/// Messages have 0 or an empty text where JSON has null.
pub(super) fn some<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}
