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
const ARGUMENTS_MAX: usize = 10_000;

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
