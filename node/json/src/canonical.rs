//! Canonicalizes JSON, so that requests with equal values have equal digests: no whitespace, sorted keys, minimal
//! escapes, and a single notation for floats. Integers are left alone, because tools distinguish `1` from `1.0`.
//!
//! The log stores these digests, so the canonical form must never change between releases.

use std::borrow::Cow;

use jsonschema::JsonType;
use prost_types::Any;
use snakepit_machine::json::DEPTH_MAX;

use crate::text::Text;

/// Returns the canonical form of `json`, or `None` if it is invalid.
pub fn text(json: &[u8]) -> Option<Vec<u8>> {
    let mut output = Vec::with_capacity(json.len());
    write(Text::parse(json).ok()?, 0, &mut output)?;
    Some(output)
}

/// Returns a value's content in canonical form. Binary values are unchanged, even if they look like JSON.
pub fn content(any: &Any) -> Cow<'_, [u8]> {
    let is_binary = ["bytes", "binary", "BytesValue"].map(|name| any.type_url.ends_with(name));
    let canonical = (!is_binary.contains(&true)).then(|| text(&any.value));
    canonical
        .flatten()
        .map_or(Cow::Borrowed(&any.value), Cow::Owned)
}

/// Canonicalizes values in place.
pub fn rewrite<'a>(values: impl IntoIterator<Item = &'a mut Any>) {
    for any in values {
        if let Cow::Owned(canonical) = content(any) {
            any.value = canonical;
        }
    }
}

fn write(value: Text<'_>, depth: usize, output: &mut Vec<u8>) -> Option<()> {
    match value.kind() {
        JsonType::Array | JsonType::Object if depth > DEPTH_MAX => return None,
        JsonType::Array => {
            output.push(b'[');
            for (index, item) in value.items().enumerate() {
                output.extend((index > 0).then_some(b','));
                write(item, depth + 1, output)?;
            }
            output.push(b']');
        }
        JsonType::Object => {
            let members = value
                .members()
                .map(|(key, value)| Some((key.string()?, value)));
            let mut members = members.collect::<Option<Vec<_>>>()?;
            // The sort must be stable, because the last of several duplicate keys wins.
            members.sort_by(|(one, _), (other, _)| one.cmp(other));
            output.push(b'{');
            for (index, (key, value)) in members.into_iter().enumerate() {
                output.extend((index > 0).then_some(b','));
                serde_json::to_writer(&mut *output, &key).ok()?;
                output.push(b':');
                write(value, depth + 1, output)?;
            }
            output.push(b'}');
        }
        JsonType::String if value.as_str().contains('\\') => {
            serde_json::to_writer(output, &value.string()?).ok()?;
        }
        _ => match float(value.as_str()) {
            Some(number) => output.extend(format!("{number:e}").bytes()),
            None => output.extend_from_slice(value.as_str().as_bytes()),
        },
    }
    Some(())
}

/// Parses a number that has a fraction or an exponent.
fn float(text: &str) -> Option<f64> {
    let number: f64 = text.parse().ok()?;
    (text.contains(['.', 'e', 'E']) && number.is_finite()).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_json_has_one_form_in_all_releases() {
        let canonical = r#"{"":[],"a":[1,1e0,1.5e-7,{"x":null,"y":"é/😀\n\u0001\""}],"b":{}}"#;
        let other = r#" { "\u0062": { }, "a": [ 1, 1.0, 0.000000150,
            {"y": "\u00e9\/\ud83d\ude00\u000A\u0001\u0022", "x": null} ], "": [ ] } "#;
        for json in [canonical, other] {
            assert_eq!(text(json.as_bytes()).unwrap(), canonical.as_bytes());
        }
    }

    #[test]
    fn different_values_stay_different() {
        assert_ne!(text(br#"{"a":1,"a":2}"#), text(br#"{"a":2,"a":1}"#));
        assert_ne!(text(b"[1,2]"), text(b"[2,1]"));
        let deep = "[".repeat(100_000) + &"]".repeat(100_000);
        for (name, value) in [
            ("bytes", "[ 1 ]"),
            ("map", r#"{"\ud83d": 1}"#),
            ("list", "[ NaN ]"),
            ("list", &deep[..]),
        ] {
            let any = Any {
                type_url: format!("type.googleapis.com/snakepit.{name}"),
                value: value.into(),
            };
            assert!(content(&any) == value.as_bytes(), "{value:.20}");
        }
    }
}
