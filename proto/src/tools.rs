//! What the description of a tool says. Workers of earlier releases and offers in other languages may leave fields out.

use std::borrow::Cow;

use serde_json::{Value as Json, json};
use snakepit_machine::json;

use crate::bridge::{Durable, ExecuteToolResponse, ParameterSpec, SessionUse, ToolChunk, ToolSpec};
use crate::values::any_to_json;

/// The name of the tool that stands for all tools of an adapter that dispatches its calls.
pub const ANY_TOOL: &str = "execute_tool";
/// The metadata of a tool that can only be called as a stream.
const RETURNS_STREAM: &str = "returns_stream";
/// The metadata of a tool that gets the session of its caller.
const USES_SESSION: &str = "uses_session";
/// The metadata that the methods of [`ToolSpec`] read.
pub const MARKS: [&str; 2] = [RETURNS_STREAM, USES_SESSION];
/// The tools that nodes add for MCP clients.
pub const CREATE_SESSION: &str = "create_session";
/// See [`CREATE_SESSION`].
pub const END_SESSION: &str = "end_session";
/// The argument with which MCP clients name the session of a call.
pub const SESSION_ID: &str = "session_id";
/// Maximum length of the name of a tool for MCP clients.
const MCP_NAME_BYTES_MAX: usize = 64;

impl Durable {
    /// See [`ToolSpec::is_limited`].
    pub fn is_limited(&self) -> bool {
        self.serial || self.rate_runs > 0 || self.running_max > 0
    }
}

impl ToolSpec {
    /// Whether the tool returns a stream, and never a single value.
    pub fn only_streams(&self) -> bool {
        self.supports_streaming && self.yields()
    }

    /// Whether the tool is serial, or has a rate or concurrency limit. Only jobs can enforce these, so its streams are jobs.
    pub fn is_limited(&self) -> bool {
        self.durable.is_some_and(|it| it.is_limited())
    }

    /// Whether the tool's function is a generator, or returns an iterator.
    pub fn yields(&self) -> bool {
        self.metadata.contains_key(RETURNS_STREAM)
    }

    /// The JSON Schema of the result, or of each item if the tool yields; null if it is not known.
    pub fn output_schema(&self) -> Json {
        let schema = json::read(&self.output_schema_json).ok();
        schema.filter(Json::is_object).unwrap_or_default()
    }

    /// Whether the tool gets the session of its caller; never `Unspecified`.
    pub fn session_use(&self) -> SessionUse {
        match self.session() {
            SessionUse::Unspecified if self.metadata.contains_key(USES_SESSION) => {
                SessionUse::Optional
            }
            SessionUse::Unspecified => SessionUse::None,
            known => known,
        }
    }

    /// Whether the tool can get the session of its caller.
    pub fn uses_session(&self) -> bool {
        self.session_use() != SessionUse::None
    }

    /// The JSON Schema of the arguments, as text and parsed. Only the text has the order of the parameters. If the tool
    /// has no schema of an object, it is made from its parameters.
    pub fn input_schema(&self) -> (Cow<'_, str>, Json) {
        match json::read(&self.input_schema_json) {
            Ok(schema) if schema["type"] == "object" => {
                (self.input_schema_json.as_str().into(), schema)
            }
            _ => {
                let text = schema_of(&self.parameters);
                let schema = json::read(&text).unwrap_or_default();
                (text.into(), schema)
            }
        }
    }

    /// Why MCP clients do not get this tool, if they do not.
    pub fn mcp_problem(&self) -> Option<&'static str> {
        let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "_./-".contains(letter);
        if [CREATE_SESSION, END_SESSION].contains(&self.name.as_str()) {
            Some("the name is reserved for a built-in tool")
        } else if self.name.len() > MCP_NAME_BYTES_MAX || !self.name.chars().all(is_allowed) {
            Some("a name may have at most 64 characters from A-Z a-z 0-9 _ . / -")
        } else if self.uses_session() && self.parameters.iter().any(is_other_session_id) {
            Some("its parameter session_id must be a string, because it also names the session")
        } else {
            None
        }
    }
}

impl ToolChunk {
    /// The end of a stream, with what its generator has returned.
    pub fn of_result(result: ExecuteToolResponse) -> Self {
        Self {
            is_final: true,
            result: Some(Box::new(result)),
            ..Self::default()
        }
    }
}

fn is_other_session_id(parameter: &ParameterSpec) -> bool {
    parameter.name == SESSION_ID && !matches!(parameter.r#type.as_str(), "str" | "string" | "any")
}

/// The schema of an object with these parameters. Their list may be incomplete, so it allows others.
fn schema_of(parameters: &[ParameterSpec]) -> String {
    let property = |parameter: &ParameterSpec| {
        let mut schema = match parameter.r#type.as_str() {
            "int" | "integer" => json!({"type": "integer"}),
            "float" | "number" => json!({"type": "number"}),
            "str" | "string" => json!({"type": "string"}),
            "bool" | "boolean" => json!({"type": "boolean"}),
            "list" | "array" => json!({"type": "array", "items": {}}),
            "map" | "dict" | "object" => json!({"type": "object"}),
            "bytes" => json!({"type": "string", "contentEncoding": "base64"}),
            _ => json!({}),
        };
        if !parameter.description.is_empty() {
            schema["description"] = parameter.description.as_str().into();
        }
        match any_to_json(parameter.default_value.as_ref(), &[]) {
            Ok(Json::Null) | Err(_) => {}
            Ok(default) => schema["default"] = default,
        }
        format!("{}:{schema}", json!(parameter.name))
    };
    let properties: Vec<_> = parameters.iter().map(property).collect();
    let required = parameters.iter().filter(|parameter| parameter.required);
    let required: Json = required.map(|parameter| parameter.name.as_str()).collect();
    let properties = properties.join(",");
    format!(r#"{{"type":"object","properties":{{{properties}}},"required":{required}}}"#)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::any_from_json;

    #[test]
    fn a_tool_without_a_usable_schema_gets_one_from_its_parameters() {
        let parameters = vec![
            ParameterSpec {
                name: "to".into(),
                r#type: "integer".into(),
                description: "The end".into(),
                required: true,
                ..ParameterSpec::default()
            },
            ParameterSpec {
                name: "by\"".into(),
                r#type: "any".into(),
                default_value: Some(any_from_json(&json!(2), None).0),
                ..ParameterSpec::default()
            },
        ];
        let expected = r#"{"type":"object","properties":{"to":{"description":"The end","type":"integer"},"by\"":{"default":2}},"required":["to"]}"#;
        let own = r#"{"type": "object"}"#;
        for (given, expected) in [
            ("", expected),
            ("{", expected),
            ("[]", expected),
            (own, own),
        ] {
            let spec = ToolSpec {
                parameters: parameters.clone(),
                input_schema_json: given.into(),
                ..ToolSpec::default()
            };
            let (text, schema) = spec.input_schema();
            assert_eq!(text, expected);
            assert_eq!(schema["type"], "object");
        }
    }

    #[test]
    fn only_some_names_work_with_mcp() {
        let long = "a".repeat(65);
        for (name, works) in [
            ("files/read.v2-x_y", true),
            (&long[1..], true),
            (&long, false),
            ("größe", false),
            ("a b", false),
            (CREATE_SESSION, false),
        ] {
            let spec = ToolSpec {
                name: name.into(),
                ..ToolSpec::default()
            };
            assert_eq!(spec.mcp_problem().is_none(), works, "{name}");
        }
    }
}
