//! The JSON format of session exports. It is the protobuf JSON mapping of `SessionExport` with the original field
//! names, with numbers as JSON numbers, and with each value as `{"type", "json", "binary"}`. The Python SDK uses the
//! same format.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use prost_types::{Any, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use snakepit_proto::bridge::{self, Dependency, SessionConfig, variable::Source};
use snakepit_proto::session;
use snakepit_proto::values::TYPE_URL_PREFIX;

use crate::error::Result;
use crate::{ClientError, SessionExport};

/// Convert an export to JSON text.
///
/// # Errors
///
/// `Other` if a value of the export is not valid JSON.
pub fn export_to_json(export: &SessionExport) -> Result<String> {
    let export = export.clone();
    let variables = export.variables.into_iter().map(Variable::new);
    let programs = export.programs.into_iter().map(Program::new);
    let document = Document {
        format: export.format,
        session_id: export.session_id,
        metadata: export.metadata,
        config: export.config,
        created_at: time_text(export.created_at),
        variables: variables.collect::<Result<_>>()?,
        programs: programs.collect::<Result<_>>()?,
        revision: export.revision,
        position: export.position,
        subject: export.subject,
    };
    serde_json::to_string_pretty(&document)
        .map_err(|error| ClientError::Other(error.to_string().into()))
}

/// Parse the JSON text of an export.
///
/// # Errors
///
/// `Invalid` if the text is not a valid export.
pub fn export_from_json(text: &str) -> Result<SessionExport> {
    let document: Document = serde_json::from_str(text).map_err(|error| {
        ClientError::Invalid(format!(
            "this is not a session export: {error}; hint: use the output of `snakepit session export`"
        ).into())
    })?;
    let variables = document.variables.into_iter().map(Variable::into_message);
    let programs = document.programs.into_iter().map(Program::into_message);
    Ok(SessionExport {
        format: document.format,
        session_id: document.session_id,
        metadata: document.metadata,
        config: document.config,
        created_at: timestamp(document.created_at)?,
        variables: variables.collect::<Result<_>>()?,
        programs: programs.collect::<Result<_>>()?,
        revision: document.revision,
        position: document.position,
        subject: document.subject,
        ..SessionExport::default()
    })
}

#[derive(Serialize, Deserialize)]
struct Document {
    format: u32,
    #[serde(default)]
    session_id: String,
    #[serde(default)]
    metadata: BTreeMap<String, String>,
    config: Option<SessionConfig>,
    created_at: Option<String>,
    #[serde(default)]
    variables: Vec<Variable>,
    #[serde(default)]
    programs: Vec<Program>,
    #[serde(default)]
    revision: u64,
    /// The position in the log of an export of a past state.
    #[serde(default, skip_serializing_if = "is_zero")]
    position: u64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    subject: String,
}

#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Variable {
    id: String,
    name: String,
    r#type: String,
    value: Value,
    constraints_json: String,
    metadata: BTreeMap<String, String>,
    source: String,
    last_updated_at: Option<String>,
    version: i32,
    access_control_json: String,
    created_at: Option<String>,
    dependencies: Vec<Dependency>,
    dependents: Vec<Dependency>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    free_type: bool,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Program {
    program_id: String,
    value: Value,
    metadata: BTreeMap<String, String>,
    version: i32,
    created_at: Option<String>,
    updated_at: Option<String>,
}

/// The JSON text of maps and lists is not changed, so the order of keys stays the same.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Value {
    r#type: String,
    json: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "String::is_empty")]
    binary: String,
}

impl Variable {
    fn new(variable: bridge::Variable) -> Result<Self> {
        Ok(Self {
            source: variable.source().as_str_name().to_owned(),
            id: variable.id,
            name: variable.name,
            r#type: variable.r#type,
            value: Value::new(variable.value, &variable.binary_value)?,
            constraints_json: variable.constraints_json,
            metadata: variable.metadata,
            last_updated_at: time_text(variable.last_updated_at),
            version: variable.version,
            access_control_json: variable.access_control_json,
            created_at: time_text(variable.created_at),
            dependencies: variable.dependencies,
            dependents: variable.dependents,
            free_type: variable.free_type,
        })
    }

    fn into_message(self) -> Result<bridge::Variable> {
        let (value, binary_value) = self.value.read(&format!("variable {}", self.name))?;
        let source = Source::from_str_name(&self.source).unwrap_or_default();
        Ok(bridge::Variable {
            id: self.id,
            name: self.name,
            r#type: self.r#type,
            value: Some(value),
            constraints_json: self.constraints_json,
            metadata: self.metadata,
            source: source.into(),
            last_updated_at: timestamp(self.last_updated_at)?,
            version: self.version,
            access_control_json: self.access_control_json,
            binary_value,
            created_at: timestamp(self.created_at)?,
            dependencies: self.dependencies,
            dependents: self.dependents,
            free_type: self.free_type,
            ..Default::default()
        })
    }
}

impl Program {
    fn new(program: session::Program) -> Result<Self> {
        Ok(Self {
            program_id: program.program_id,
            value: Value::new(program.value, &program.binary_value)?,
            metadata: program.metadata,
            version: program.version,
            created_at: time_text(program.created_at),
            updated_at: time_text(program.updated_at),
        })
    }

    fn into_message(self) -> Result<session::Program> {
        let (value, binary_value) = self.value.read(&format!("program {}", self.program_id))?;
        Ok(session::Program {
            program_id: self.program_id,
            value: Some(value),
            binary_value,
            metadata: self.metadata,
            version: self.version,
            created_at: timestamp(self.created_at)?,
            updated_at: timestamp(self.updated_at)?,
            expires_at: None,
        })
    }
}

impl Value {
    fn new(any: Option<Any>, payload: &[u8]) -> Result<Self> {
        let any = any.unwrap_or_default();
        let type_name = any.type_url.rsplit('/').next().unwrap_or_default();
        let type_name = type_name.strip_prefix("snakepit.").unwrap_or(type_name);
        let json = match any.value.as_slice() {
            [] => Ok(RawValue::NULL.to_owned()),
            text => serde_json::from_slice(text),
        };
        let json = json.map_err(|error| {
            ClientError::Other(
                format!("a value of type {type_name} is not valid JSON: {error}").into(),
            )
        })?;
        Ok(Self {
            r#type: type_name.to_owned(),
            json: Some(json),
            binary: BASE64.encode(payload),
        })
    }

    /// Returns the value and its payload. `owner` names the variable or program in errors.
    fn read(self, owner: &str) -> Result<(Any, Bytes)> {
        let text = self.json.as_deref().map_or("null", RawValue::get);
        let is_empty = self.r#type == "bytes" && text == "null";
        let value = if is_empty { "" } else { text };
        let payload = BASE64.decode(self.binary).map_err(|error| {
            ClientError::Invalid(format!(
                "the binary of {owner} is not valid base64: {error}; hint: export the session again"
            ).into())
        })?;
        let any = Any {
            type_url: format!("{TYPE_URL_PREFIX}{}", self.r#type),
            value: value.into(),
        };
        Ok((any, payload.into()))
    }
}

fn time_text(timestamp: Option<Timestamp>) -> Option<String> {
    timestamp.map(|time| time.to_string())
}

fn timestamp(text: Option<String>) -> Result<Option<Timestamp>> {
    let Some(text) = text else {
        return Ok(None);
    };
    text.parse().map(Some).map_err(|_| {
        ClientError::Invalid(
            format!("{text:?} is not a valid time; hint: write it as 2026-01-31T12:00:00Z").into(),
        )
    })
}

#[cfg(test)]
mod tests {
    use snakepit_proto::times;

    use super::*;

    fn variable(name: &str, url: &str, json: &str, payload: &[u8]) -> bridge::Variable {
        bridge::Variable {
            id: format!("var_{name}_1"),
            name: name.into(),
            r#type: url.split('.').next().unwrap_or_default().into(),
            value: Some(Any {
                type_url: format!("{TYPE_URL_PREFIX}{url}"),
                value: json.into(),
            }),
            binary_value: Bytes::copy_from_slice(payload),
            version: 3,
            created_at: Some(times::timestamp(1_700_000_000_123)),
            ..Default::default()
        }
    }

    fn export() -> SessionExport {
        let about = r#"{"type":"tensor","dtype":"float32","shape":[1],"binary_format":"raw"}"#;
        SessionExport {
            format: 1,
            session_id: "s".into(),
            metadata: BTreeMap::from([("team".into(), "a".into())]),
            config: Some(bridge::SessionConfig {
                enable_caching: true,
                ttl_seconds: 60,
                ..Default::default()
            }),
            created_at: Some(times::timestamp(1_700_000_000_000)),
            variables: vec![
                variable("a", "tensor.binary", about, &[0, 0, 192, 127]),
                variable("b", "bytes", "", &[1, 2]),
                variable("c", "bytes", "", &[]),
                variable(
                    "d",
                    "map",
                    r#"{"z": 1.00, "a": {"__snakepit_float__": "NaN"}}"#,
                    &[],
                ),
                variable("e", "null", "null", &[]),
                variable("f", "integer", "123456789012345678901234567890", &[]),
            ],
            programs: vec![session::Program {
                program_id: "p".into(),
                value: Some(Any {
                    type_url: format!("{TYPE_URL_PREFIX}string"),
                    value: b"\"x\"".into(),
                }),
                version: 2,
                ..Default::default()
            }],
            revision: 9,
            position: 40,
            subject: "ada".into(),
            ..Default::default()
        }
    }

    #[test]
    fn exports_survive_a_round_trip_unchanged() {
        let text = export_to_json(&export()).unwrap();
        assert_eq!(export_from_json(&text).unwrap(), export());
    }

    #[test]
    fn the_document_has_the_documented_format() {
        let document: serde_json::Value =
            serde_json::from_str(&export_to_json(&export()).unwrap()).unwrap();
        assert_eq!(document["created_at"], "2023-11-14T22:13:20Z");
        let tensor = &document["variables"][0];
        assert_eq!(tensor["value"]["type"], "tensor.binary");
        assert_eq!(tensor["value"]["json"]["dtype"], "float32");
        assert_eq!(tensor["value"]["binary"], "AADAfw==");
        assert_eq!(tensor["source"], "ELIXIR");
        let map = &document["variables"][3]["value"];
        assert!(map["binary"].is_null());
    }

    #[test]
    fn missing_fields_have_defaults() {
        let text = r#"{"format": 1, "session_id": "s", "variables": [
            {"name": "x", "type": "float", "value": {"type": "float", "json": 1.5}}]}"#;
        let read = export_from_json(text).unwrap();
        assert_eq!(read.variables[0].value.as_ref().unwrap().value, b"1.5");
        for (text, reason) in [
            ("[]", "not a session export"),
            (r#"{"format": 1, "created_at": "x"}"#, "is not a valid time"),
            (
                r#"{"format":1,"programs":[{"program_id":"p","value":{"type":"bytes","binary":"?"}}]}"#,
                "of program p is not valid base64",
            ),
        ] {
            assert!(
                export_from_json(text)
                    .unwrap_err()
                    .message()
                    .contains(reason)
            );
        }
    }
}
