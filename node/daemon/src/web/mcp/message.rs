//! Parses JSON-RPC messages, and detects which protocol revision they use.
//!
//! In the modern revision, every request states its version. In legacy revisions, `initialize` negotiates it once.

use axum::http::{HeaderMap, HeaderName, StatusCode};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use jsonschema::JsonType;
use serde_json::{Value as Json, json};
use snakepit_json::text::Text;
use snakepit_proto::text::to_utf8;

use super::response::RpcError;
use crate::telemetry::trace::{TRACEPARENT, TRACESTATE};

const MODERN_VERSION: &str = "2026-07-28";
/// Newest first.
pub(super) const LEGACY_VERSIONS: [&str; 4] =
    ["2025-11-25", "2025-06-18", "2025-03-26", "2024-11-05"];
/// The revisions that allow batches.
const BATCH_VERSIONS: [&str; 2] = ["2025-03-26", "2024-11-05"];
/// The most messages in a batch.
const BATCH_MAX: usize = 100;
const VERSION_KEY: &str = "io.modelcontextprotocol/protocolVersion";
const CAPABILITIES_KEY: &str = "io.modelcontextprotocol/clientCapabilities";
pub(super) const TASKS_EXTENSION: &str = "io.modelcontextprotocol/tasks";
/// In legacy revisions, the client echoes this header from the `initialize` response.
pub(super) const SESSION_HEADER: HeaderName = HeaderName::from_static("mcp-session-id");
const VERSION_HEADER: &str = "MCP-Protocol-Version";
/// The size limit for request ids and progress tokens, which responses echo.
const ID_BYTES_MAX: usize = 1_024;
/// The size limit for all other fields except the arguments.
const FIELD_BYTES_MAX: usize = 16 << 10;

pub(super) fn supported_versions() -> Json {
    [MODERN_VERSION]
        .into_iter()
        .chain(LEGACY_VERSIONS)
        .collect()
}

/// The messages in one HTTP request.
#[derive(Debug)]
pub(super) enum Messages {
    One(Box<Message>),
    Batch(Vec<Message>),
}

/// A request, or a notification if it has no id. Ids are kept as JSON text.
#[derive(Debug)]
pub(super) struct Message {
    pub(super) id: Option<String>,
    pub(super) method: String,
    pub(super) params: Params,
}

/// The union of all methods' parameters.
#[derive(Debug, Default)]
pub(super) struct Params {
    pub(super) protocol_version: Option<String>,
    pub(super) name: Option<String>,
    /// The text of a JSON object, sharing the body's memory.
    pub(super) arguments: Bytes,
    /// The request to cancel.
    pub(super) request_id: Option<String>,
    pub(super) task_id: Option<String>,
    pub(super) meta: Meta,
}

#[derive(Debug, Default)]
pub(super) struct Meta {
    version: Option<String>,
    has_capabilities: bool,
    pub(super) supports_tasks: bool,
    pub(super) progress_token: Option<String>,
    pub(super) traceparent: Option<String>,
    pub(super) tracestate: Option<String>,
}

impl Messages {
    /// Parses a body. If any message in a batch is malformed, none of them runs.
    pub(super) fn parse(body: &Bytes, headers: &HeaderMap) -> Result<Self, RpcError> {
        let body = &to_utf8(body).map_err(RpcError::not_json)?;
        let text = Text::parse(body).map_err(RpcError::not_json)?;
        if text.items().next().is_none() {
            return Ok(Self::One(Box::new(Message::read(text, body)?)));
        }
        let version = header_text(headers, VERSION_HEADER);
        if version.is_some_and(|version| !BATCH_VERSIONS.contains(&version.as_str())) {
            return Err(invalid_request(
                "this protocol revision does not support batches; hint: send each message separately",
            ));
        }
        if text.items().nth(BATCH_MAX).is_some() {
            return Err(invalid_request(&format!(
                "the batch has more than {BATCH_MAX} messages; hint: split it"
            )));
        }
        let messages = text.items().map(|item| Message::read(item, body));
        messages.collect::<Result<_, _>>().map(Self::Batch)
    }
}

fn invalid_request(reason: &str) -> RpcError {
    let reason = format!("the body is not a JSON-RPC request: {reason}");
    RpcError::invalid_request(StatusCode::BAD_REQUEST, reason)
}

/// Returns the values of the keys `names` in a JSON object, treating null as absent. Other keys are ignored. `location`
/// names the object in error messages.
fn extract_fields<'a, const N: usize>(
    (location, map): (&str, Option<Text<'a>>),
    names: [&str; N],
) -> Result<[Option<Text<'a>>; N], String> {
    let mut values = [None; N];
    let Some(map) = map else {
        return Ok(values);
    };
    // Some languages serialize an empty map as an empty list.
    let is_empty_list = map.kind() == JsonType::Array && map.items().next().is_none();
    if map.kind() != JsonType::Object && !is_empty_list {
        return Err(format!("{location} is not an object"));
    }
    for (key, value) in map.members() {
        let key = key.name();
        if let Some(index) = names.iter().position(|name| *name == key)
            && values[index].replace(value).is_some()
        {
            // Reject duplicate keys, because a proxy might act on one value while this node uses the other.
            return Err(format!("{location} has the duplicate key {key}"));
        }
    }
    Ok(values.map(|value| value.filter(|value| !value.is_null())))
}

fn parse_short_string(name: &str, value: Option<Text<'_>>) -> Result<Option<String>, String> {
    let read = |value: Text<'_>| {
        let text = (value.as_str().len() <= FIELD_BYTES_MAX).then(|| value.string());
        let text = text.flatten().map(String::from);
        text.ok_or_else(|| format!("{name} must be a short string"))
    };
    value.map(read).transpose()
}

fn parse_id(name: &str, value: Option<Text<'_>>) -> Result<Option<String>, String> {
    let read = |value: Text<'_>| match value.kind() {
        JsonType::Number | JsonType::String if value.as_str().len() <= ID_BYTES_MAX => {
            Ok(value.as_str().to_owned())
        }
        _ => Err(format!("{name} must be a number or a short string")),
    };
    value.map(read).transpose()
}

impl Params {
    fn read(params: Option<Text<'_>>, body: &Bytes) -> Result<Self, String> {
        let names = [
            "protocolVersion",
            "name",
            "arguments",
            "requestId",
            "taskId",
            "_meta",
        ];
        let [version, name, arguments, request_id, task_id, meta] =
            extract_fields(("params", params), names)?;
        let names = [
            VERSION_KEY,
            CAPABILITIES_KEY,
            "progressToken",
            TRACEPARENT,
            TRACESTATE,
        ];
        let [meta_version, capabilities, token, parent, state] =
            extract_fields(("params._meta", meta), names)?;
        Ok(Self {
            protocol_version: parse_short_string("params.protocolVersion", version)?,
            name: parse_short_string("params.name", name)?,
            arguments: match arguments {
                None => Bytes::from_static(b"{}"),
                Some(map) if map.kind() == JsonType::Object => {
                    body.slice_ref(map.as_str().as_bytes())
                }
                Some(_) => return Err("params.arguments is not an object".into()),
            },
            // An invalid id cancels nothing, and an invalid trace context is ignored.
            request_id: parse_id("", request_id).unwrap_or_default(),
            task_id: parse_short_string("", task_id).unwrap_or_default(),
            meta: Meta {
                version: parse_short_string(VERSION_KEY, meta_version)?,
                has_capabilities: capabilities.is_some(),
                supports_tasks: capabilities
                    .and_then(|all| all.get("extensions")?.get(TASKS_EXTENSION))
                    .is_some_and(|settings| !settings.is_null()),
                progress_token: parse_id("progressToken", token)?,
                traceparent: parse_short_string("", parent).unwrap_or_default(),
                tracestate: parse_short_string("", state).unwrap_or_default(),
            },
        })
    }
}

impl Message {
    fn read(text: Text<'_>, body: &Bytes) -> Result<Self, RpcError> {
        let invalid = |reason: String| invalid_request(&reason);
        let names = ["jsonrpc", "id", "method", "params"];
        let [version, id, method, params] =
            extract_fields(("it", Some(text)), names).map_err(invalid)?;
        let id = parse_id("an id", id).map_err(invalid)?;
        let read = || {
            if version.is_none_or(|version| version.name() != "2.0") {
                return Err(invalid_request("jsonrpc is not \"2.0\""));
            }
            let method = parse_short_string("method", method).map_err(invalid)?;
            let method = method.ok_or_else(|| invalid_request("it has no method"))?;
            let params = Params::read(params, body);
            let invalid_params = |reason| RpcError::invalid_params(StatusCode::BAD_REQUEST, reason);
            Ok((method, params.map_err(invalid_params)?))
        };
        match read() {
            Ok((method, params)) => Ok(Self { id, method, params }),
            Err(error) => Err(error.with_id(id)),
        }
    }

    /// Returns whether the request uses the modern revision, and if so, checks that its headers match its body.
    pub(super) fn check_revision(&self, headers: &HeaderMap) -> Result<bool, RpcError> {
        let header_version = header_text(headers, VERSION_HEADER);
        let meta = &self.params.meta;
        let is_legacy = |version: &str| LEGACY_VERSIONS.contains(&version);
        let unknown_version_error = |version: &str| {
            RpcError::unknown_version(
                json!({"supported": supported_versions(), "requested": version}),
            )
        };
        let missing_meta_error = || {
            let reason = format!("params._meta lacks {VERSION_KEY} or {CAPABILITIES_KEY}");
            RpcError::invalid_params(StatusCode::BAD_REQUEST, reason)
        };
        let version = match (meta.version.as_deref(), header_version.as_deref()) {
            (None, None) => return Ok(false),
            // `initialize` negotiates a revision that both sides support.
            (None, Some(sent)) if is_legacy(sent) || self.method == "initialize" => {
                return Ok(false);
            }
            (None, Some(MODERN_VERSION)) => return Err(missing_meta_error()),
            (None, Some(sent)) => return Err(unknown_version_error(sent)),
            (Some(version), sent)
                if is_legacy(version) && sent.is_none_or(|sent| sent == version) =>
            {
                return Ok(false);
            }
            (Some(_), _) if !meta.has_capabilities => return Err(missing_meta_error()),
            (Some(version), sent) if sent != Some(version) => {
                return Err(RpcError::header_mismatch(VERSION_HEADER));
            }
            (Some(version), _) => version,
        };
        if version != MODERN_VERSION {
            return Err(unknown_version_error(version));
        }
        if header_text(headers, "Mcp-Method").as_ref() != Some(&self.method) {
            return Err(RpcError::header_mismatch("Mcp-Method"));
        }
        let name = match self.method.as_str() {
            "tools/call" => &self.params.name,
            "tasks/get" | "tasks/update" | "tasks/cancel" => &self.params.task_id,
            _ => return Ok(true),
        };
        if header_text(headers, "Mcp-Name") != *name {
            return Err(RpcError::header_mismatch("Mcp-Name"));
        }
        Ok(true)
    }
}

/// Decodes a header. Clients send non-ASCII text as `=?base64?…?=`.
pub(super) fn header_text(headers: &HeaderMap, name: &str) -> Option<String> {
    let text = String::from_utf8_lossy(headers.get(name)?.as_bytes());
    let text = text.trim();
    let encoded = text.strip_prefix("=?base64?");
    match encoded.and_then(|rest| rest.strip_suffix("?=")) {
        Some(encoded) => String::from_utf8(BASE64.decode(encoded).ok()?).ok(),
        None => Some(text.to_owned()),
    }
}

#[cfg(test)]
mod tests;
