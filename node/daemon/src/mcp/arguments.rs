//! Checks the arguments of a call against the schema of its tool, and makes the request for the node.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost_types::Any;
use serde_json::Value as Json;
use serde_json::value::RawValue;
use snakepit_machine::json;
use snakepit_proto::bridge::{ExecuteToolRequest, SessionUse, ToolSpec};
use snakepit_proto::tools::{CREATE_SESSION, SESSION_ID};
use snakepit_proto::values::any_from_json;
use tonic::Status;

use super::markers;
use super::schema::{Checker, Mismatch};

/// The text of each argument.
pub(super) type Arguments = BTreeMap<String, Box<RawValue>>;

/// Larger arguments are checked on a separate thread.
const LARGE_BYTES: usize = 16 << 10;
/// Maximum number of wrong arguments that an error names.
const PROBLEMS_MAX: usize = 5;

/// The request that calls a tool. The error names the wrong arguments, so that a model can correct them.
pub(super) async fn request(
    spec: &ToolSpec,
    arguments: Arguments,
) -> Result<ExecuteToolRequest, Status> {
    let bytes = arguments.values().map(|text| text.get().len()).sum();
    let request = if bytes > LARGE_BYTES {
        let spec = spec.clone();
        let request = tokio::task::spawn_blocking(move || convert(&spec, arguments, bytes));
        request
            .await
            .map_err(|error| Status::cancelled(error.to_string()))?
    } else {
        convert(spec, arguments, bytes)
    };
    request.map_err(|mut problems| {
        problems.truncate(PROBLEMS_MAX);
        Status::invalid_argument(format!("the tool did not run: {}", problems.join("; ")))
    })
}

fn convert(
    spec: &ToolSpec,
    mut arguments: Arguments,
    bytes: usize,
) -> Result<ExecuteToolRequest, Vec<String>> {
    let (_, schema) = spec.input_schema();
    let mut request = ExecuteToolRequest {
        tool_name: spec.name.clone(),
        ..ExecuteToolRequest::default()
    };
    let mut problems = Vec::new();
    if spec.uses_session() {
        let id = arguments.get(SESSION_ID).map(|text| json::read(text.get()));
        match id {
            Some(Ok(Json::String(id))) => request.session_id = id,
            None | Some(Ok(Json::Null)) => {}
            Some(_) => problems.push(format!("{SESSION_ID} must be a string")),
        }
    }
    // Models also pass the session to tools that do not need it.
    if schema["properties"].get(SESSION_ID).is_none() {
        arguments.remove(SESSION_ID);
    }
    let required = schema["required"].as_array().map_or(&[][..], Vec::as_slice);
    let required: Vec<_> = required.iter().filter_map(Json::as_str).collect();
    let missing = required
        .iter()
        .filter(|name| !arguments.contains_key(**name));
    problems.extend(missing.map(|name| format!("{name} is missing")));
    let mut checker = Checker::new(&schema, bytes);
    for (name, text) in arguments {
        let is_required = required.contains(&name.as_str());
        match argument(&mut checker, &name, &text, is_required) {
            Ok(Some((value, payload))) => {
                if !payload.is_empty() {
                    request.binary_parameters.insert(name.clone(), payload);
                }
                request.parameters.insert(name, value);
            }
            Ok(None) => {}
            Err(problem) if problems.len() < PROBLEMS_MAX => problems.push(problem),
            Err(_) => break,
        }
    }
    if request.session_id.is_empty()
        && spec.session_use() == SessionUse::Required
        && problems.is_empty()
    {
        problems.push(format!(
            "{SESSION_ID} is missing; hint: {CREATE_SESSION} returns one"
        ));
    }
    if problems.is_empty() {
        Ok(request)
    } else {
        Err(problems)
    }
}

/// Check one argument, and convert it. Returns `None` if the tool shall use its default.
fn argument(
    checker: &mut Checker<'_>,
    name: &str,
    text: &RawValue,
    is_required: bool,
) -> Result<Option<(Any, Bytes)>, String> {
    let value = json::read(text.get()).map_err(|error| format!("{name:.100}: {error}"))?;
    let is_null = value.is_null();
    let quoted = value.as_str().map(str::to_owned);
    let mut result = convert_value(checker, name, text.get(), value);
    match (&result, quoted) {
        // Some models must name all parameters, and send null for those that they do not want to set.
        (Err(_), _) if is_null && !is_required => return Ok(None),
        // Others send numbers, lists and maps as text.
        (Err(mismatch), Some(text)) if mismatch.is_other_type => {
            if let Some(value) = json::read(&text).ok().filter(|value| !value.is_string()) {
                result = convert_value(checker, name, &text, value);
            }
        }
        _ => {}
    }
    result.map(Some).map_err(|mismatch| mismatch.to_string())
}

/// A value keeps its text if possible, so that maps keep their order.
fn convert_value(
    checker: &mut Checker<'_>,
    name: &str,
    text: &str,
    mut value: Json,
) -> Result<(Any, Bytes), Mismatch> {
    let is_escaped = markers::escape(&mut value);
    if let Some(changed) = checker.argument(name, &value)? {
        return Ok(any_from_json(&changed, None));
    }
    let (mut any, payload) = any_from_json(&value, None);
    if !is_escaped {
        any.value = text.trim().into();
    }
    Ok((any, payload))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCHEMA: &str = r#"{"type":"object","required":["n"],"additionalProperties":false,"properties":{
        "n":{"type":"integer","minimum":1},"s":{"type":"string","maxLength":3},"map":{"type":"object"},
        "data":{"type":"string","contentEncoding":"base64"}}}"#;

    fn call(arguments: &str) -> Result<String, String> {
        let spec = ToolSpec {
            input_schema_json: SCHEMA.into(),
            session: SessionUse::Required.into(),
            ..ToolSpec::default()
        };
        let arguments = serde_json::from_str(&format!("{{{arguments}}}")).unwrap();
        let request = convert(&spec, arguments, 0).map_err(|problems| problems.join("; "))?;
        let values = request.parameters.iter();
        let values =
            values.map(|(name, any)| format!(" {name}={}", String::from_utf8_lossy(&any.value)));
        let payloads = request
            .binary_parameters
            .values()
            .map(|payload| format!("{payload:?}"));
        Ok(request.session_id.clone() + &values.chain(payloads).collect::<String>())
    }

    #[test]
    fn arguments_arrive_as_models_mean_them() {
        for (arguments, expected) in [
            (r#""map":{"b":1.10,"a":2}"#, r#"x map={"b":1.10,"a":2} n=1"#),
            (r#""map":"{\"b\":1}""#, r#"x map={"b":1} n=1"#),
            (r#""s":"1.1""#, r#"x n=1 s="1.1""#),
            (r#""s":null"#, "x n=1"),
            (r#""data":"aGk=""#, r#"x data= n=1b"hi""#),
        ] {
            let arguments = format!(r#""session_id":"x","n":"1",{arguments}"#);
            assert_eq!(call(&arguments).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn an_error_names_all_wrong_arguments() {
        for (arguments, expected) in [
            (
                r#""n":1"#,
                "session_id is missing; hint: create_session returns one",
            ),
            (
                r#""session_id":1,"n":"0""#,
                "session_id must be a string; n must be at least 1",
            ),
            (
                r#""s":"1234""#,
                "n is missing; s must have at most 3 characters",
            ),
            (
                r#""n":null,"x":1"#,
                "n must have the type integer; x is unknown; known names are data, map, n, s",
            ),
        ] {
            assert_eq!(call(arguments), Err(expected.to_owned()));
        }
    }
}
