//! Builds a tool call request from JSON arguments.
//!
//! The arguments stay in a single buffer that is replaced on each change, so at most three copies are in memory at
//! once.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use jsonschema::JsonType;
use prost_types::Any;
use snakepit_proto::bridge::ExecuteToolRequest;
use snakepit_proto::values::TYPE_URL_PREFIX;

use crate::markers;
use crate::schema::{Checker, Tidy, tidy};
use crate::text::{Edits, Text};

/// Maximum number of arguments per call. Each has about 200 bytes of overhead, however short it is.
pub const ARGUMENTS_MAX: usize = 10_000;

/// A call's arguments, as the text of a JSON object.
pub struct Arguments(pub Bytes);

impl Arguments {
    /// The arguments as a JSON object.
    pub fn text(&self) -> Text<'_> {
        Text::trusted(std::str::from_utf8(&self.0).unwrap_or("{}"))
    }

    /// Replaces the arguments with `changed`, if it is `Some`.
    pub fn update(&mut self, changed: Option<String>) {
        if let Some(text) = changed {
            self.0 = text.into();
        }
    }

    /// Normalizes the arguments with [`tidy`]. Returns whether any key looks like a marker.
    pub fn tidy(&mut self) -> Result<bool, String> {
        if self.text().members().nth(ARGUMENTS_MAX).is_some() {
            let problem = format!(
                "the call has more than {ARGUMENTS_MAX} arguments; hint: group them in a map"
            );
            return Err(problem);
        }
        let Tidy {
            changed,
            has_markers,
        } = tidy(self.text())?;
        self.update(changed);
        Ok(has_markers)
    }

    /// Removes the argument with this name, if there is one.
    pub fn remove(&mut self, name: &str) {
        let mut edits = Edits::new(self.text());
        let mut members = self.text().members().enumerate();
        if let Some((index, (key, value))) = members.find(|(_, (key, _))| key.name() == name) {
            edits.remove(key, value, index == 0);
        }
        self.update(edits.finish());
    }

    /// Validates the arguments, and builds a request that contains only them. The error lists the problems.
    pub fn check(mut self, checker: &Checker) -> Result<ExecuteToolRequest, String> {
        let has_markers = self.tidy()?;
        if let Some(request) = self.decode_first(checker, has_markers) {
            return Ok(request);
        }
        match checker.accepts(self.text()) {
            true => self.into_request(checker, has_markers),
            false => Err(checker.problems(self.text()).join("; ")),
        }
    }

    /// The fast path for arguments in standard Base64: decoding validates them, so the checker only gets empty strings
    /// in their place. Returns `None` if there are no such arguments, or if anything is wrong.
    fn decode_first(&self, checker: &Checker, has_markers: bool) -> Option<ExecuteToolRequest> {
        checker.has_independent_parameters().then_some(())?;
        let text = self.text();
        let (mut edits, mut payloads) = (Edits::new(text), Vec::new());
        for (key, value) in text.members() {
            if checker.parameter(&key.name()).takes_any_bytes()
                && let Some(digits) = value.string().filter(|digits| !digits.is_empty())
                && let Ok(payload) = BASE64.decode(&*digits)
            {
                edits.replace(value).push_str("\"\"");
                payloads.push((key.name().into_owned(), Bytes::from(payload)));
            }
        }
        let rest = Self(edits.finish()?.into());
        checker.accepts(rest.text()).then_some(())?;
        let mut request = rest.into_request(checker, has_markers).ok()?;
        request.binary_parameters.extend(payloads);
        Some(request)
    }

    /// Builds a request that contains only these arguments. `checker` must already have accepted them.
    pub fn into_request(
        mut self,
        checker: &Checker,
        has_markers: bool,
    ) -> Result<ExecuteToolRequest, String> {
        self.update(checker.mark(self.text(), has_markers)?);
        let mut request = ExecuteToolRequest::default();
        for (key, value) in self.text().members() {
            let (name, (any, payload)) = (key.name().into_owned(), parameter(value));
            if !payload.is_empty() {
                request.binary_parameters.insert(name.clone(), payload);
            }
            request.parameters.insert(name, any);
        }
        Ok(request)
    }
}

/// Converts a JSON value to a parameter and its binary payload. The text is kept verbatim, which preserves key order. A
/// bytes marker is decoded into the payload.
pub fn parameter(value: Text<'_>) -> (Any, Bytes) {
    let any = |name: &str, text: &str| Any {
        type_url: format!("{TYPE_URL_PREFIX}{name}"),
        value: text.into(),
    };
    let digits = value
        .get(markers::BYTES)
        .filter(|_| value.members().nth(1).is_none());
    let digits = digits.and_then(Text::string);
    if let Some(bytes) = digits.and_then(|digits| BASE64.decode(&*digits).ok()) {
        return (any("bytes", ""), bytes.into());
    }
    let name = match value.kind() {
        JsonType::Number if value.as_str().contains(['.', 'e', 'E']) => "float",
        JsonType::Number => "integer",
        JsonType::Array => "list",
        JsonType::Object => "map",
        other => other.as_str(),
    };
    (any(name, value.as_str()), Bytes::new())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::schema::budget::Budget;

    proptest! {
        #![proptest_config(crate::random_tests::seeded(128))]

        #[test]
        fn decoding_first_changes_no_outcome(digits in "([AQg+/]{4}){0,2}(QQ==|QQ|QR==|-_-_|\n|!)?") {
            let bytes = json!({"type": "string", "contentEncoding": "base64"});
            for (schema, is_fast) in [
                (bytes.clone(), true),
                (json!({"anyOf": [bytes, {"type": "null"}], "default": null}), true),
                (json!({"anyOf": [{"type": "string", "maxLength": 4}, bytes]}), false),
                (json!({"anyOf": [bytes], "maxLength": 4}), false),
                (json!({"type": "string"}), false),
            ] {
                let checker = Checker::new(&json!({"properties": {"x": schema}})).unwrap();
                let arguments = || Arguments(json!({"n": 1, "x": digits}).to_string().into());
                let outcomes = Budget::Quick.run(0, || {
                    let slow = match checker.accepts(arguments().text()) {
                        true => arguments().into_request(&checker, false).ok(),
                        false => None,
                    };
                    (slow, arguments().check(&checker).ok(), arguments().decode_first(&checker, false))
                });
                let (slow, checked, fast) = outcomes.unwrap();
                prop_assert_eq!(slow, checked);
                let is_standard = !digits.is_empty() && BASE64.decode(&digits).is_ok();
                prop_assert_eq!(fast.is_some(), is_fast && is_standard);
            }
        }
    }
}
