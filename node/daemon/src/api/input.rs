//! Reads queries and bodies. The limits of a body are checked in its text, before anything is built from it.

use bytes::Bytes;
use jsonschema::JsonType;
use percent_encoding::percent_decode_str;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use snakepit_machine::json::DEPTH_MAX;
use snakepit_machine::{Reason, Rejection};

use super::Result;
use super::problem::Problem;
use crate::failure::Failure;
use crate::json::text::Text;

/// Maximum number of fields and items in a body, apart from those within values. Each needs up to 300 bytes of memory.
const PARTS_MAX: usize = 100_000;
/// The fields whose values stay text, and those whose items do.
const VALUE_FIELDS: [&str; 5] = ["value", "set", "add", "constraints", "access"];
const VALUES_FIELDS: [&str; 3] = ["items", "append", "arguments"];

/// A query without parameters.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Nothing {}

pub(super) fn query<T: DeserializeOwned>(text: &str) -> Result<T> {
    // The parser would replace such bytes, and two names would become one.
    if percent_decode_str(text).decode_utf8().is_err() {
        return Err(Problem::invalid(
            "the query is not UTF-8; hint: encode names as encodeURIComponent does",
        ));
    }
    // For the services, an empty id means no session or all of them. Here it comes from a variable that was not set.
    if text
        .split('&')
        .any(|pair| matches!(pair, "session" | "session="))
    {
        return Err(Problem::invalid(
            "the session parameter is empty; hint: pass a session id, or omit the parameter",
        ));
    }
    let parser = serde_html_form::Deserializer::from_bytes(text.as_bytes());
    serde_path_to_error::deserialize(parser).map_err(|error| misfit("query", error))
}

fn misfit(part: &str, error: impl std::fmt::Display) -> Problem {
    Problem::invalid(format!(
        "the {part} is not valid: {error}; hint: /v1/openapi.json describes each request"
    ))
}

/// The body that a route takes.
pub(super) trait Input: Sized {
    fn read(body: Bytes) -> Result<Self>;
    fn schema(generator: &mut SchemaGenerator) -> Option<Schema>;
}

impl Input for () {
    fn read(body: Bytes) -> Result<Self> {
        match body.trim_ascii() {
            b"" | b"{}" => Ok(()),
            _ => Err(Problem::invalid(
                "this route takes no body; hint: pass its parameters in the query string",
            )),
        }
    }

    fn schema(_: &mut SchemaGenerator) -> Option<Schema> {
        None
    }
}

/// A JSON object with known fields.
pub(super) struct Body<T>(pub(super) T);

impl<T: DeserializeOwned + JsonSchema> Input for Body<T> {
    fn read(body: Bytes) -> Result<Self> {
        let text = object(&body)?;
        if count_parts(text, 4) > PARTS_MAX {
            let rejection = Rejection::invalid(format!(
                "the body has more than {PARTS_MAX} fields and items; hint: send several requests"
            ));
            return Err(Failure::from(rejection.because(Reason::TooLarge)).into());
        }
        let mut parser = serde_json::Deserializer::from_str(text.as_str());
        serde_path_to_error::deserialize(&mut parser)
            .map(Self)
            .map_err(|error| misfit("body", error))
    }

    fn schema(generator: &mut SchemaGenerator) -> Option<Schema> {
        Some(generator.subschema_for::<T>())
    }
}

/// The text of any JSON object: the arguments of a tool.
pub(super) struct Object(pub(super) Bytes);

impl Input for Object {
    fn read(body: Bytes) -> Result<Self> {
        Ok(Self(match object(&body)?.as_str() {
            "{}" => Bytes::from_static(b"{}"),
            text => body.slice_ref(text.as_bytes()),
        }))
    }

    fn schema(_: &mut SchemaGenerator) -> Option<Schema> {
        Some(json_schema!({"type": "object", "additionalProperties": true}))
    }
}

/// An empty body counts as an empty object. Any `Content-Type` is accepted, because `curl -d` names a wrong one.
fn object(body: &[u8]) -> Result<Text<'_>> {
    let body = body.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(body);
    if body.trim_ascii().is_empty() {
        return Ok(Text::trusted("{}"));
    }
    let problem = if body.starts_with(b"--") {
        "is a multipart form; hint: send JSON, with file contents as Base64 strings".to_owned()
    } else if std::str::from_utf8(body).is_err() || body.iter().take(2).any(|byte| *byte == 0) {
        "is not UTF-8; hint: send JSON in UTF-8, without compression".to_owned()
    } else if depth(body) > DEPTH_MAX {
        format!("is nested more than {DEPTH_MAX} levels deep; hint: flatten it")
    } else {
        match Text::parse(body) {
            Ok(text) if text.kind() == JsonType::Object => return Ok(text),
            Ok(_) => {
                "is not a JSON object; hint: send an object, such as {\"value\": 1}".to_owned()
            }
            Err(error) => format!(
                "is not JSON: {error}; hint: send an object, with keys and strings in double quotes"
            ),
        }
    };
    Err(Problem::invalid(format!("the body {problem}")))
}

/// The deepest nesting of brackets outside of strings.
fn depth(text: &[u8]) -> usize {
    let (mut bytes, mut is_string, mut level, mut deepest) = (text.iter(), false, 0_usize, 0);
    while let Some(byte) = bytes.next() {
        match (byte, is_string) {
            (b'"', _) => is_string = !is_string,
            (b'\\', true) => _ = bytes.next(),
            (b'[' | b'{', false) => {
                level += 1;
                deepest = deepest.max(level);
            }
            (b']' | b'}', false) => level = level.saturating_sub(1),
            _ => {}
        }
    }
    deepest
}

/// The number of fields and items in the first levels. No request has fields below the fourth one.
fn count_parts(text: Text<'_>, levels: usize) -> usize {
    let Some(below) = levels.checked_sub(1) else {
        return 0;
    };
    let fields = text.members().map(|(key, value)| match &*key.name() {
        name if VALUE_FIELDS.contains(&name) => (value, 0),
        name if VALUES_FIELDS.contains(&name) => (value, 1),
        _ => (value, below),
    });
    let parts = fields
        .chain(text.items().map(|item| (item, below)))
        .take(PARTS_MAX + 1);
    parts
        .map(|(part, levels)| 1 + count_parts(part, levels.min(below)))
        .sum()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(crate::json::random_tests::seeded(256))]

        #[test]
        fn brackets_in_strings_are_no_levels(text in r#"[\[\]{}"\\aé]{0,12}"#, levels in 0_usize..200) {
            let string = serde_json::json!(text);
            let body = format!("{}{string}{}", format!("{{{string}:").repeat(levels), "}".repeat(levels));
            prop_assert_eq!(depth(body.as_bytes()), levels);
            prop_assert_eq!(object(body.as_bytes()).is_ok(), (1..=DEPTH_MAX).contains(&levels));
        }

        #[test]
        fn exactly_objects_are_accepted(text in r#"\{("a":|[\[\]{}",1 \\]){0,8}\}"#) {
            let is_json = serde_json::from_str::<serde_json::Value>(&text).is_ok();
            prop_assert_eq!(Body::<serde_json::Value>::read(text.into()).is_ok(), is_json);
        }

        #[test]
        fn any_name_passes_a_query(name in ".*") {
            let text = format!("name={}", utf8_percent_encode(&name, NON_ALPHANUMERIC));
            prop_assert_eq!(&query::<BTreeMap<String, String>>(&text).unwrap()["name"], &name);
        }
    }
}
