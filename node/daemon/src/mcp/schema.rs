//! Checks values against the JSON Schema of a tool, and marks text in Base64 as bytes where the schema says so.
//!
//! It knows the keywords for types and limits, `anyOf`, `oneOf`, `allOf`, and `$ref` within the schema. It ignores all
//! others, and patterns that the crate `regex` does not support. So it never refuses a valid value.

use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use regex::{Regex, RegexBuilder};
use serde_json::{Map, Number, Value as Json};
use snakepit_proto::values::bytes_to_json;

/// Maximum number of checks for all arguments of a call, and of further ones for each byte of them. Unions of recursive
/// types can otherwise take exponential time.
const STEPS: usize = 100_000;
const STEPS_PER_BYTE: usize = 8;
/// Maximum depth of schemas in schemas. References can make a circle.
const DEPTH_MAX: usize = 200;
/// Maximum size of a compiled pattern.
const PATTERN_BYTES_MAX: usize = 1 << 20;

/// Why a value does not match a schema.
#[derive(Debug)]
pub(super) struct Mismatch {
    /// The way from the argument to the wrong part, such as `points[2].x`.
    place: String,
    problem: String,
    /// Whether the value itself has another type than the schema.
    pub(super) is_other_type: bool,
}

impl Mismatch {
    fn new(problem: impl Into<String>) -> Self {
        Self {
            place: String::new(),
            problem: problem.into(),
            is_other_type: false,
        }
    }

    /// The same mismatch, for the list or map that contains the value.
    fn inside(self, step: impl fmt::Display) -> Self {
        Self {
            place: format!("{step}{}", self.place),
            ..Self::new(self.problem)
        }
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:.200} {:.1000}", self.place, self.problem)
    }
}

/// The value with its bytes marked; `None` if it has none.
type Checked = Result<Option<Json>, Mismatch>;

/// Checks the arguments of one call.
pub(super) struct Checker<'a> {
    root: &'a Json,
    steps_left: usize,
    patterns: HashMap<&'a str, Option<Regex>>,
}

impl<'a> Checker<'a> {
    /// `bytes` is the size of all arguments.
    pub(super) fn new(root: &'a Json, bytes: usize) -> Self {
        Self {
            root,
            steps_left: STEPS + STEPS_PER_BYTE * bytes,
            patterns: HashMap::new(),
        }
    }

    /// Check one argument.
    pub(super) fn argument(&mut self, name: &str, value: &Json) -> Checked {
        let checked = self.property(self.root, name, value, 0);
        checked.map_err(|mismatch| Mismatch {
            place: format!("{name}{}", mismatch.place),
            ..mismatch
        })
    }

    fn check(&mut self, schema: &'a Json, value: &Json, depth: usize) -> Checked {
        if self.steps_left == 0 || depth > DEPTH_MAX {
            return Err(Mismatch::new("is too complex to check"));
        }
        self.steps_left -= 1;
        if schema == false {
            return Err(Mismatch::new("is not allowed"));
        }
        check_type(schema, value)?;
        let mut changed = match value {
            Json::Number(number) => check_number(schema, number).map(|()| None),
            Json::String(text) => self.text(schema, text),
            Json::Array(items) => self.list(schema, items, depth + 1),
            Json::Object(map) => self.map(schema, map, depth + 1),
            Json::Null | Json::Bool(_) => Ok(None),
        }?;
        let reference = schema["$ref"]
            .as_str()
            .and_then(|path| path.strip_prefix('#'));
        let reference = reference.and_then(|path| self.root.pointer(path));
        for part in reference.into_iter().chain(items_of(&schema["allOf"])) {
            changed = self.check(part, value, depth + 1)?.or(changed);
        }
        for choices in [&schema["anyOf"], &schema["oneOf"]] {
            changed = self
                .any_of(items_of(choices), value, depth + 1)?
                .or(changed);
        }
        Ok(changed)
    }

    /// Check a value against the first schema that it matches.
    fn any_of(&mut self, choices: &'a [Json], value: &Json, depth: usize) -> Checked {
        let mut mismatches = Vec::new();
        for choice in choices {
            match self.check(choice, value, depth) {
                Ok(changed) => return Ok(changed),
                Err(mismatch) if self.steps_left == 0 => return Err(mismatch),
                Err(mismatch) => mismatches.push(mismatch),
            }
        }
        // The caller has probably meant the choice with the type of the value.
        if let Some(meant) = mismatches
            .iter()
            .position(|mismatch| !mismatch.is_other_type)
        {
            return Err(mismatches.swap_remove(meant));
        }
        let either = |one: Mismatch, other: Mismatch| Mismatch {
            problem: format!("{}, or {}", one.problem, other.problem),
            ..one
        };
        mismatches.into_iter().reduce(either).map_or(Ok(None), Err)
    }

    fn text(&mut self, schema: &'a Json, text: &str) -> Checked {
        if schema["contentEncoding"] == "base64" {
            let mut digits = text.to_owned();
            digits.retain(|digit| !digit.is_ascii_whitespace() && digit != '=');
            let bytes = STANDARD_NO_PAD
                .decode(&digits)
                .or_else(|_| URL_SAFE_NO_PAD.decode(&digits));
            let bytes = bytes.map_err(|_| Mismatch::new("must be bytes in Base64"))?;
            return Ok(Some(bytes_to_json(&bytes)));
        }
        check_length(schema, "Length", "characters", || text.chars().count())?;
        if let Some(pattern) = schema["pattern"].as_str() {
            let compile = || {
                RegexBuilder::new(pattern)
                    .size_limit(PATTERN_BYTES_MAX)
                    .build()
                    .ok()
            };
            let regex = self.patterns.entry(pattern).or_insert_with(compile);
            if regex.as_ref().is_some_and(|regex| !regex.is_match(text)) {
                return Err(Mismatch::new(format!("must match the pattern {pattern}")));
            }
        }
        Ok(None)
    }

    fn list(&mut self, schema: &'a Json, items: &[Json], depth: usize) -> Checked {
        check_length(schema, "Items", "items", || items.len())?;
        let mut seen = HashSet::new();
        if schema["uniqueItems"] == true && !items.iter().all(|item| seen.insert(item.to_string()))
        {
            return Err(Mismatch::new("must not contain an item twice"));
        }
        let mut changed = None;
        for (index, item) in items.iter().enumerate() {
            let Some(schema) = schema["prefixItems"].get(index).or(schema.get("items")) else {
                break;
            };
            let checked = self.check(schema, item, depth);
            if let Some(new) =
                checked.map_err(|mismatch| mismatch.inside(format_args!("[{index}]")))?
            {
                changed.get_or_insert_with(|| items.to_vec())[index] = new;
            }
        }
        Ok(changed.map(Json::Array))
    }

    fn map(&mut self, schema: &'a Json, map: &Map<String, Json>, depth: usize) -> Checked {
        check_length(schema, "Properties", "entries", || map.len())?;
        let mut required = items_of(&schema["required"])
            .iter()
            .filter_map(Json::as_str);
        if let Some(name) = required.find(|name| !map.contains_key(*name)) {
            return Err(Mismatch::new("is missing").inside(format_args!(".{name}")));
        }
        let mut changed = None;
        for (name, item) in map {
            let checked = self.property(schema, name, item, depth);
            if let Some(new) =
                checked.map_err(|mismatch| mismatch.inside(format_args!(".{name}")))?
            {
                changed
                    .get_or_insert_with(|| map.clone())
                    .insert(name.clone(), new);
            }
        }
        Ok(changed.map(Json::Object))
    }

    /// Check one entry of a map with this schema.
    fn property(&mut self, schema: &'a Json, name: &str, value: &Json, depth: usize) -> Checked {
        let others = schema.get("additionalProperties");
        // It applies only to names that none of these patterns matches.
        let others = others.filter(|_| schema.get("patternProperties").is_none());
        match (schema["properties"].get(name), others) {
            (None, Some(Json::Bool(false))) => {
                let known = schema["properties"]
                    .as_object()
                    .into_iter()
                    .flat_map(Map::keys);
                let known: Vec<_> = known.map(String::as_str).collect();
                Err(Mismatch::new(match known.is_empty() {
                    true => "is unknown".to_owned(),
                    false => format!("is unknown; known names are {}", known.join(", ")),
                }))
            }
            (Some(schema), _) | (None, Some(schema)) => self.check(schema, value, depth),
            (None, None) => Ok(None),
        }
    }
}

/// The items of a list; none for other values.
fn items_of(list: &Json) -> &[Json] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Check `type`, `enum` and `const`.
fn check_type(schema: &Json, value: &Json) -> Result<(), Mismatch> {
    let has_type = |name: &&str| match (*name, value) {
        ("integer", Json::Number(number)) => {
            let is_digits = !number.as_str().contains(['.', 'e', 'E']);
            is_digits || number.as_f64().is_some_and(|float| float.fract() == 0.0)
        }
        ("null", Json::Null)
        | ("boolean", Json::Bool(_))
        | ("number", Json::Number(_))
        | ("string", Json::String(_))
        | ("array", Json::Array(_))
        | ("object", Json::Object(_)) => true,
        _ => false,
    };
    let types = items_of(&schema["type"]).iter().chain([&schema["type"]]);
    let types: Vec<_> = types.filter_map(Json::as_str).collect();
    if !types.is_empty() && !types.iter().any(has_type) {
        return Err(Mismatch {
            is_other_type: true,
            ..Mismatch::new(format!("must have the type {}", types.join(" or ")))
        });
    }
    let is_value = |allowed: &Json| match (allowed, value) {
        (Json::Number(allowed), Json::Number(number)) => compare(number, allowed).is_eq(),
        _ => allowed == value,
    };
    match (schema.get("const"), schema["enum"].as_array()) {
        (Some(only), _) if !is_value(only) => Err(Mismatch::new(format!("must be {only}"))),
        (_, Some(allowed)) if !allowed.iter().any(is_value) => {
            Err(Mismatch::new(format!("must be one of {}", schema["enum"])))
        }
        _ => Ok(()),
    }
}

fn check_number(schema: &Json, number: &Number) -> Result<(), Mismatch> {
    type Holds = fn(Ordering) -> bool;
    let limits: [(&str, &str, Holds); 4] = [
        ("minimum", "at least", Ordering::is_ge),
        ("maximum", "at most", Ordering::is_le),
        ("exclusiveMinimum", "above", Ordering::is_gt),
        ("exclusiveMaximum", "below", Ordering::is_lt),
    ];
    for (keyword, words, holds) in limits {
        if let Some(limit) = schema[keyword].as_number()
            && !holds(compare(number, limit))
        {
            return Err(Mismatch::new(format!("must be {words} {limit}")));
        }
    }
    if let Some(step) = schema["multipleOf"].as_number() {
        let count = float(number) / float(step);
        // 0.3 is a multiple of 0.1, but their floats are not exact.
        if (count - count.round()).abs() > count.abs() * 4.0 * f64::EPSILON {
            return Err(Mismatch::new(format!("must be a multiple of {step}")));
        }
    }
    Ok(())
}

/// A number that is too large becomes infinite.
fn float(number: &Number) -> f64 {
    number.as_str().parse().unwrap_or(f64::NAN)
}

fn compare(one: &Number, other: &Number) -> Ordering {
    match (one.as_i128(), other.as_i128()) {
        (Some(one), Some(other)) => one.cmp(&other),
        _ => float(one)
            .partial_cmp(&float(other))
            .unwrap_or(Ordering::Equal),
    }
}

/// Check the keywords `min…` and `max…` with this ending.
fn check_length(
    schema: &Json,
    ending: &str,
    unit: &str,
    length: impl Fn() -> usize,
) -> Result<(), Mismatch> {
    let limit = |side: &str| schema[format!("{side}{ending}")].as_u64();
    match (limit("min"), limit("max")) {
        (Some(min), _) if (length() as u64) < min => {
            Err(Mismatch::new(format!("must have at least {min} {unit}")))
        }
        (_, Some(max)) if length() as u64 > max => {
            Err(Mismatch::new(format!("must have at most {max} {unit}")))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
