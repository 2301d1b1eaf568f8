//! Validates a model's arguments against the tool's schema, repairs mistakes that models commonly make, and extracts
//! the session id.

use bytes::Bytes;
use snakepit_json::arguments::Arguments;
use snakepit_json::checkers::Checkers;
use snakepit_json::schema::Checker;
use snakepit_proto::bridge::{ExecuteToolRequest, SessionUse, ToolSpec};
use snakepit_proto::tools::{CREATE_SESSION, SESSION_ID};
use tonic::Status;

use super::mirrors::MirroredHeaders;
use super::response::RpcError;
use crate::replica::is_sealed;

/// The limit on repair passes. One mistake can hide another, such as a null inside a map that was sent as a string.
const REPAIR_ROUNDS_MAX: usize = 4;

/// Builds the request for a tool call from `arguments`, the text of a JSON object. The inner error names the invalid
/// arguments, so that the model can correct them.
pub(super) async fn request(
    checkers: &Checkers,
    spec: &ToolSpec,
    arguments: Bytes,
    mirrors: MirroredHeaders,
) -> Result<Result<ExecuteToolRequest, Status>, RpcError> {
    let (session, bytes) = (spec.session_use(), arguments.len());
    let check = move |checker: &Checker| convert(checker, session, Arguments(arguments), &mirrors);
    Ok(match checkers.run(spec, bytes, check).await {
        Ok(Ok(request)) => Ok(ExecuteToolRequest {
            tool_name: spec.name.clone(),
            ..request
        }),
        Ok(Err(ValidationError::Header(name))) => return Err(RpcError::header_mismatch(&name)),
        Ok(Err(ValidationError::Arguments(problems))) => Err(Status::invalid_argument(format!(
            "the tool did not run: {problems}"
        ))),
        Err(status) => Err(status),
    })
}

#[derive(Debug, PartialEq, Eq)]
enum ValidationError {
    Arguments(String),
    /// This header doesn't match the argument that it mirrors.
    Header(String),
}

impl From<String> for ValidationError {
    fn from(problems: String) -> Self {
        Self::Arguments(problems)
    }
}

fn convert(
    checker: &Checker,
    session: SessionUse,
    mut arguments: Arguments,
    mirrors: &MirroredHeaders,
) -> Result<ExecuteToolRequest, ValidationError> {
    // `tidy` normalizes the JSON, and reports whether it contains type markers.
    let mut has_markers = arguments.tidy()?;
    let mut problems = Vec::new();
    let session_id = take_session(checker, session, &mut arguments).unwrap_or_else(|| {
        problems.push(format!("{SESSION_ID} must be a string"));
        String::new()
    });
    let mut rounds = 0..REPAIR_ROUNDS_MAX;
    while !checker.accepts(arguments.text()) {
        let round = rounds.next();
        let Some(repaired) = round.and_then(|_| checker.repair_arguments(arguments.text())) else {
            problems.extend(checker.problems(arguments.text()));
            break;
        };
        arguments.update(Some(repaired));
        has_markers = arguments.tidy()?;
    }
    if session_id.is_empty() && session == SessionUse::Required && problems.is_empty() {
        problems.push(format!(
            "{SESSION_ID} is missing; hint: {CREATE_SESSION} returns one"
        ));
    }
    if !problems.is_empty() {
        return Err(problems.join("; ").into());
    }
    let header_check = mirrors.check(&checker.mirrored, arguments.text());
    header_check.map_err(ValidationError::Header)?;
    Ok(ExecuteToolRequest {
        session_id,
        ..arguments.into_request(checker, has_markers)?
    })
}

/// Extracts the call's session id, which is empty if it has none. Returns `None` if the id isn't a string.
fn take_session(
    checker: &Checker,
    session: SessionUse,
    arguments: &mut Arguments,
) -> Option<String> {
    let Some(session_argument) = arguments.text().get(SESSION_ID) else {
        return Some(String::new());
    };
    let is_parameter = checker.has_parameter(SESSION_ID);
    let id = match session_argument.string() {
        Some(id) if session != SessionUse::None => Some(id.into_owned()),
        // Models also pass a session id to tools that don't need one. If that session is sealed, keep the id anyway,
        // because a call without it would be logged unencrypted.
        Some(id) if is_sealed(&id) && !is_parameter => Some(id.into_owned()),
        _ => (session == SessionUse::None || session_argument.is_null()).then(String::new),
    };
    if !is_parameter {
        arguments.remove(SESSION_ID);
    }
    id
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use snakepit_json::schema::budget::Budget;

    const SCHEMA: &str = r#"{"type":"object","required":["n"],"additionalProperties":false,"properties":{
        "n":{"type":"integer","minimum":1},"s":{"type":"string","maxLength":3},"map":{"type":"object"},
        "data":{"type":"string","contentEncoding":"base64"},
        "counts":{"type":"object","additionalProperties":{"type":"integer"}},
        "list":{"anyOf":[{"type":"null"},{"type":"array","items":{"anyOf":[
            {"type":"object","properties":{"a":{"type":"integer"},"b":{"type":"boolean"}},"required":["a"]},
            {"type":"object","properties":{"a":{"type":"string"},"c":{"type":"number"}},"required":["c"]}]}}]}}}"#;

    fn call_with(session: SessionUse, arguments: &str) -> Result<String, ValidationError> {
        let checker = Checker::new(&serde_json::from_str(SCHEMA).unwrap()).unwrap();
        let arguments = Arguments(format!("{{{arguments}}}").into());
        let (waiting, bytes) = (Arc::new(()), arguments.0.len());
        let caller = Arc::downgrade(&waiting);
        let check = || convert(&checker, session, arguments, &MirroredHeaders::default());
        let request = Budget::Full { bytes, caller }.run(0, check).unwrap()?;
        let values = request.parameters.iter();
        let values =
            values.map(|(name, any)| format!(" {name}={}", String::from_utf8_lossy(&any.value)));
        let payloads = request
            .binary_parameters
            .values()
            .map(|payload| format!("{payload:?}"));
        Ok(request.session_id.clone() + &values.chain(payloads).collect::<String>())
    }

    fn call(arguments: &str) -> Result<String, ValidationError> {
        call_with(SessionUse::Required, arguments)
    }

    #[test]
    fn common_model_mistakes_are_repaired() {
        #[rustfmt::skip]
        let cases = [
            (r#""map":{"b":1.10,"a":2}"#, r#"x map={"b":1.10,"a":2} n=1"#),
            (r#""map":"{\"b\":1}""#, r#"x map={"b":1} n=1"#),
            (r#""s":"1.1""#, r#"x n=1 s="1.1""#),
            (r#""s":null"#, "x n=1"),
            (r#""data":"aGk=""#, r#"x data= n=1b"hi""#),
            (r#""list":[{"b":null,"a":"2"},{"a":1,"b":"true"}]"#, r#"x list=[{"a":2},{"a":1,"b":true}] n=1"#),
            (r#""list":[{"a":"x","c":"0.5"}]"#, r#"x list=[{"a":"x","c":0.5}] n=1"#),
            (r#""list":"[{\"a\":\"2\" , \"b\":null}]""#, r#"x list=[{"a":2 }] n=1"#),
            (r#""map":{"a":1,"b":2,"\u0061":3},"s":"long","s":"a""#, r#"x map={"b":2,"\u0061":3} n=1 s="a""#),
            (r#""map":"{\"__snakepit_bytes__\":\"\"}""#, r#"x map={"__snakepit_=bytes__":""} n=1"#),
        ];
        for (arguments, expected) in cases {
            let arguments = format!(r#""session_id":"x","n":"1",{arguments}"#);
            assert_eq!(call(&arguments).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn an_error_names_all_wrong_arguments() {
        let deep = format!(r#""map":{}{}"#, "[".repeat(128), "]".repeat(128));
        #[rustfmt::skip]
        let cases = [
            (r#""n":1"#, "session_id is missing; hint: create_session returns one"),
            (r#""session_id":1,"n":"0""#, "session_id must be a string; n must be at least 1"),
            (r#""s":"1234""#, "n is missing; s must have at most 3 characters"),
            (r#""n":null,"x":1"#, "n must have the type integer; x is unknown; known names are counts, data, list, map, n, s"),
            (r#""n":1,"counts":{"a":null}"#, "counts.a must have the type integer"),
            (r#""n":1,"list":[{"a":"1.5"}]"#, "list[0].a must have the type integer"),
            (r#""s":"\ud83d""#, "s has half of a surrogate pair"),
            (&deep, "map has more than 127 levels"),
        ];
        for (arguments, expected) in cases {
            assert_eq!(call(arguments), Err(expected.to_owned().into()));
        }
    }

    #[test]
    fn a_tool_without_a_session_keeps_only_a_sealed_one() {
        for (id, expected) in [
            ("\"sealed:a\"", "sealed:a n=1"),
            ("\"a\"", " n=1"),
            ("1", " n=1"),
        ] {
            let arguments = format!(r#""n":1,"session_id":{id}"#);
            assert_eq!(
                call_with(SessionUse::None, &arguments).as_deref(),
                Ok(expected)
            );
        }
    }
}
