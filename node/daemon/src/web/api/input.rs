//! Parses queries and bodies. A body's limits are checked on its raw text, before anything is allocated for it.

use std::collections::BTreeMap;

use bytes::Bytes;
use jsonschema::JsonType;
use percent_encoding::percent_decode_str;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use snakepit_json::text::Text;
use snakepit_machine::json::DEPTH_MAX;
use snakepit_machine::{Reason, Rejection};
use snakepit_proto::text::to_utf8;

use super::Result;
use super::problem::Problem;

/// The most fields and items in a body, not counting those inside values. Each takes up to 300 bytes of memory.
const ELEMENTS_MAX: usize = 100_000;
/// The size limit for strings outside values and metadata. No valid name comes close, even with escapes.
const NAME_BYTES_MAX: usize = 4 << 10;
/// Fields that hold user data, which is kept as raw JSON text: either one value, or a collection of values.
const RAW_VALUE_FIELDS: [&str; 5] = ["value", "set", "add", "constraints", "access"];
const RAW_COLLECTION_FIELDS: [&str; 3] = ["items", "append", "arguments"];

/// A query without parameters.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Nothing {}

/// A query's optional parameters, and whether each is a boolean.
pub(super) struct OptionalParams(BTreeMap<String, bool>);

impl OptionalParams {
    pub(super) fn from_schema<T: JsonSchema>() -> Self {
        let schema = T::json_schema(&mut SchemaGenerator::default()).to_value();
        let required = schema["required"].as_array().map_or(&[][..], Vec::as_slice);
        let properties = schema["properties"].as_object().into_iter().flatten();
        // An empty `session` is an error rather than an omission; see `query`.
        let options = properties
            .filter(|(name, _)| *name != "session" && !required.iter().any(|other| other == *name))
            .map(|(name, schema)| {
                let kind = schema["type"].get(0).unwrap_or(&schema["type"]);
                (name.clone(), kind == "boolean")
            });
        Self(options.collect())
    }

    /// Rewrites a query for the parser: httpx sends `None` as an empty value, and `requests` sends `True`.
    pub(super) fn normalize(&self, query: &str) -> Result<String> {
        // The routes with a dry run change all that matches, so an unset variable must not drop a filter.
        let is_empty = |pair: &&str| {
            pair.split_once('=')
                .is_some_and(|(_, value)| value.is_empty())
        };
        if self.0.contains_key("dry_run")
            && let Some(pair) = query.split('&').find(is_empty)
        {
            return Err(Problem::invalid(format!(
                "the parameter {pair:.50} is empty; hint: pass a value, or omit the parameter"
            )));
        }
        let pairs = query.split('&').filter_map(|pair| {
            let Some((name, value)) = pair.split_once('=') else {
                return Some(pair.to_owned());
            };
            match (self.0.get(name), parse_bool(value)) {
                (Some(_), _) if value.is_empty() => None,
                (Some(true), Some(flag)) => Some(format!("{name}={flag}")),
                _ => Some(pair.to_owned()),
            }
        });
        Ok(pairs.collect::<Vec<_>>().join("&"))
    }
}

/// Parses a boolean query value.
pub(super) fn parse_bool(text: &str) -> Option<bool> {
    let is_among = |words: &[&str]| words.iter().any(|word| word.eq_ignore_ascii_case(text));
    let is_true = is_among(&["true", "1", "on"]);
    (is_true || is_among(&["false", "0"])).then_some(is_true)
}

pub(super) fn query<T: DeserializeOwned>(text: &str) -> Result<T> {
    // The parser would replace invalid bytes, making distinct names collide.
    if percent_decode_str(text).decode_utf8().is_err() {
        return Err(Problem::invalid(
            "the query is not UTF-8; hint: encode names as encodeURIComponent does",
        ));
    }
    // The services take an empty session id to mean no session or all sessions. In a URL, it most likely comes from an
    // unset shell variable, so reject it.
    let is_empty_session = |pair| matches!(pair, "session" | "session=");
    if text.split('&').any(is_empty_session) {
        return Err(Problem::invalid(
            "the session parameter is empty; hint: pass a session id, or omit the parameter",
        ));
    }
    let parser = serde_html_form::Deserializer::from_bytes(text.as_bytes());
    serde_path_to_error::deserialize(parser).map_err(|error| invalid("query", error))
}

fn invalid(part: &str, error: impl std::fmt::Display) -> Problem {
    Problem::invalid(format!(
        "the {part} is not valid: {error}; hint: /v1/openapi.json describes each request"
    ))
}

/// A route's request body.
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
        let body = utf8_body(&body)?;
        let text = parse_object(&body)?;
        check_limits(text)?;
        let mut parser = serde_json::Deserializer::from_str(text.as_str());
        serde_path_to_error::deserialize(&mut parser)
            .map(Self)
            .map_err(|error| invalid("body", error))
    }

    fn schema(generator: &mut SchemaGenerator) -> Option<Schema> {
        Some(generator.subschema_for::<T>())
    }
}

fn check_limits(text: Text<'_>) -> Result<()> {
    let message = if count_elements(text, 4) > ELEMENTS_MAX {
        format!(
            "the body has more than {ELEMENTS_MAX} fields and items; hint: send several requests"
        )
    } else if let Some(name) = find_overlong_name(text, 4) {
        let (name, bytes) = (name.as_str(), name.as_str().len() - 2);
        format!("the name {name:.20}…\" has {bytes} bytes, which is too long; hint: shorten it")
    } else {
        return Ok(());
    };
    Err(Rejection::invalid(message).because(Reason::TooLarge).into())
}

/// A tool's arguments.
pub(super) enum Object {
    /// The raw text of any JSON object.
    Json(Bytes),
    /// A multipart form that is yet to be parsed.
    Form(Bytes),
}

impl Input for Object {
    fn read(body: Bytes) -> Result<Self> {
        // JSON is accepted with any `Content-Type`, but it never starts like a form.
        if body.trim_ascii_start().starts_with(b"--") {
            return Ok(Self::Form(body));
        }
        let body = utf8_body(&body)?;
        // Generated Java clients send `null` for an omitted body.
        let json_bytes = if *body == *b"null" { &[][..] } else { &body };
        Ok(Self::Json(match parse_object(json_bytes)?.as_str() {
            "{}" => Bytes::from_static(b"{}"),
            text => body.slice_ref(text.as_bytes()),
        }))
    }

    fn schema(_: &mut SchemaGenerator) -> Option<Schema> {
        Some(json_schema!({
            "type": "object",
            "additionalProperties": true,
            "description": "The tool's arguments. To upload files, send them as multipart/form-data instead.",
        }))
    }
}

/// Decodes a body that should be JSON.
fn utf8_body(body: &Bytes) -> Result<Bytes> {
    let problem = match to_utf8(body) {
        _ if body.starts_with(b"--") => {
            "is a multipart form; hint: send JSON; only calls, streams and submits take forms"
        }
        // UTF-16 without a byte order mark has a zero in its first character.
        Ok(text) if !text.iter().take(2).any(|byte| *byte == 0) => return Ok(text),
        _ => {
            "is not UTF-8; hint: send JSON in UTF-8, without compression, or a tool's files in a multipart form"
        }
    };
    Err(Problem::invalid(format!("the body {problem}")))
}

/// Validates a body as a JSON object; an empty body counts as `{}`. `Content-Type` is ignored, because `curl -d` sets
/// the wrong one.
fn parse_object(body: &[u8]) -> Result<Text<'_>> {
    if body.trim_ascii().is_empty() {
        return Ok(Text::trusted("{}"));
    }
    let problem = if max_depth(body) > DEPTH_MAX {
        format!("is nested more than {DEPTH_MAX} levels deep; hint: flatten it")
    } else {
        match Text::parse(body) {
            Ok(text) if text.kind() == JsonType::Object => return Ok(text),
            Ok(_) => {
                "is not a JSON object; hint: send an object, such as {\"value\": 1}".to_owned()
            }
            Err(error) => format!("is not JSON: {error}; hint: {}", syntax_hint(body, &error)),
        }
    };
    Err(Problem::invalid(format!("the body {problem}")))
}

/// A hint for the mistake at an error's position.
fn syntax_hint(body: &[u8], error: &serde_json::Error) -> &'static str {
    let lines = body.split_inclusive(|byte| *byte == b'\n');
    let earlier_lines = lines.take(error.line().saturating_sub(1));
    let offset = earlier_lines.map(<[u8]>::len).sum::<usize>() + error.column().saturating_sub(1);
    let (before, rest) = body.split_at(offset.min(body.len()));
    let continues_with =
        |words: &[&str]| words.iter().any(|word| rest.starts_with(word.as_bytes()));
    if body.first().is_some_and(u8::is_ascii_alphabetic) && body.contains(&b'=') {
        "URL-encoded forms aren't accepted; send JSON, or a tool's arguments in a multipart form"
    } else if error.is_eof() {
        "the body ends too early, so check its brackets and quotes"
    } else if continues_with(&["NaN", "Infinity"]) {
        "JSON has no NaN or Infinity; send null, or for a variable a string with \"type\": \"float\""
    } else if continues_with(&["//", "/*", "#"]) {
        "JSON has no comments, so remove them"
    } else if continues_with(&["]", "}"]) && before.trim_ascii_end().ends_with(b",") {
        "remove the comma before the closing bracket"
    } else if continues_with(&["True", "False", "None"]) {
        "JSON spells these true, false and null"
    } else {
        "send an object, with keys and strings in double quotes"
    }
}

/// The deepest nesting of brackets outside strings.
fn max_depth(text: &[u8]) -> usize {
    let (mut bytes, mut is_in_string, mut level, mut deepest) = (text.iter(), false, 0_usize, 0);
    while let Some(byte) = bytes.next() {
        match (byte, is_in_string) {
            (b'"', _) => is_in_string = !is_in_string,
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

/// Counts the fields and items in the top `levels` levels of nesting. No request has fields deeper than level four.
fn count_elements(text: Text<'_>, levels: usize) -> usize {
    let Some(levels_below) = levels.checked_sub(1) else {
        return 0;
    };
    let fields = text.members().map(|(key, value)| match &*key.name() {
        name if RAW_VALUE_FIELDS.contains(&name) => (value, 0),
        name if RAW_COLLECTION_FIELDS.contains(&name) => (value, 1),
        _ => (value, levels_below),
    });
    let parts = fields
        .chain(text.items().map(|item| (item, levels_below)))
        .take(ELEMENTS_MAX + 1);
    parts
        .map(|(part, levels)| 1 + count_elements(part, levels.min(levels_below)))
        .sum()
}

/// Finds a key or string that is too long to be valid in any field, ignoring values and metadata. Rejecting it early
/// matters because later checks would copy it many times.
fn find_overlong_name(text: Text<'_>, levels: usize) -> Option<Text<'_>> {
    if text.kind() == JsonType::String {
        return (text.as_str().len() > NAME_BYTES_MAX).then_some(text);
    }
    let levels_below = levels.checked_sub(1)?;
    let is_data = |name: &str| {
        name == "metadata"
            || RAW_VALUE_FIELDS.contains(&name)
            || RAW_COLLECTION_FIELDS.contains(&name)
    };
    let fields = text.members().filter(|(key, _)| !is_data(&key.name()));
    let mut parts = fields.flat_map(<[_; 2]>::from).chain(text.items());
    parts.find_map(|part| find_overlong_name(part, levels_below))
}

#[cfg(test)]
mod tests {
    use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_syntax_error_names_its_cause() {
        for (body, hint) in [
            (r#"{"é": NaN}"#, "no NaN"),
            ("{\r\n\"a\": [\n-Infinity]}", "no NaN"),
            ("{\n  // why\n}", "no comments"),
            (r#"{"a": 1 /* why */}"#, "no comments"),
            (r#"{"a": 1} # why"#, "no comments"),
            ("{\"a\": 1,\n}", "comma"),
            (r#"{"a": [1,]}"#, "comma"),
            (r#"{"a": None}"#, "null"),
            (r#"{"a": "b}"#, "too early"),
            ("{'a': 1}", "double quotes"),
            ("note=x", "URL-encoded"),
        ] {
            let problem = serde_json::to_value(parse_object(body.as_bytes()).unwrap_err()).unwrap();
            assert!(problem["hint"].to_string().contains(hint), "{problem}");
        }
    }

    proptest! {
        #![proptest_config(crate::random_tests::seeded(256))]

        #[test]
        fn brackets_in_strings_do_not_nest(text in r#"[\[\]{}"\\aé]{0,12}"#, levels in 0_usize..200) {
            let string = serde_json::json!(text);
            let body = format!("{}{string}{}", format!("{{{string}:").repeat(levels), "}".repeat(levels));
            prop_assert_eq!(max_depth(body.as_bytes()), levels);
            prop_assert_eq!(parse_object(body.as_bytes()).is_ok(), (1..=DEPTH_MAX).contains(&levels));
        }

        #[test]
        fn only_objects_are_accepted(text in r#"\{("a":|[\[\]{}",1 \\]){0,8}\}"#) {
            let is_json = serde_json::from_str::<serde_json::Value>(&text).is_ok();
            prop_assert_eq!(Body::<serde_json::Value>::read(text.into()).is_ok(), is_json);
        }

        #[test]
        fn any_name_survives_a_query(name in ".*") {
            let text = format!("name={}", utf8_percent_encode(&name, NON_ALPHANUMERIC));
            prop_assert_eq!(&query::<BTreeMap<String, String>>(&text).unwrap()["name"], &name);
        }
    }
}
