//! Reads JSON-RPC messages, and finds out which revision of the protocol they use.
//!
//! In the modern revision, each request names its version. In the legacy ones, `initialize` does this once.

use axum::http::{HeaderMap, HeaderName, StatusCode};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use jsonschema::JsonType;
use serde_json::{Value as Json, json};
use snakepit_json::text::Text;

use super::response::Fault;
use crate::telemetry::trace::{TRACEPARENT, TRACESTATE};

const MODERN_VERSION: &str = "2026-07-28";
/// The newest one comes first.
pub(super) const LEGACY_VERSIONS: [&str; 4] =
    ["2025-11-25", "2025-06-18", "2025-03-26", "2024-11-05"];
/// The revisions in which a body can be a list of messages.
const BATCH_VERSIONS: [&str; 2] = ["2025-03-26", "2024-11-05"];
/// Maximum number of messages in such a list.
const BATCH_MAX: usize = 100;
const VERSION_KEY: &str = "io.modelcontextprotocol/protocolVersion";
const CAPABILITIES_KEY: &str = "io.modelcontextprotocol/clientCapabilities";
pub(super) const TASKS_EXTENSION: &str = "io.modelcontextprotocol/tasks";
/// In the legacy revisions, a client repeats this header of the response to `initialize`.
pub(super) const SESSION_HEADER: HeaderName = HeaderName::from_static("mcp-session-id");
const VERSION_HEADER: &str = "MCP-Protocol-Version";
/// Maximum length of the id of a request and of a progress token, in bytes. Responses repeat them.
const ID_BYTES_MAX: usize = 1_024;
/// Maximum length of the other fields, except the arguments.
const FIELD_BYTES_MAX: usize = 16 << 10;

pub(super) fn supported_versions() -> Json {
    [MODERN_VERSION]
        .into_iter()
        .chain(LEGACY_VERSIONS)
        .collect()
}

/// The messages of an HTTP request.
#[derive(Debug)]
pub(super) enum Messages {
    One(Box<Message>),
    Batch(Vec<Message>),
}

/// A request, or a notification if it has no id. Ids are JSON.
#[derive(Debug)]
pub(super) struct Message {
    pub(super) id: Option<String>,
    pub(super) method: String,
    pub(super) params: Params,
}

/// The parameters of all methods.
#[derive(Debug, Default)]
pub(super) struct Params {
    pub(super) protocol_version: Option<String>,
    pub(super) name: Option<String>,
    /// The text of a JSON object, in the memory of the body.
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
    pub(super) knows_tasks: bool,
    pub(super) progress_token: Option<String>,
    pub(super) traceparent: Option<String>,
    pub(super) tracestate: Option<String>,
}

impl Messages {
    /// If one message of a batch is malformed, none runs.
    pub(super) fn parse(body: &Bytes, headers: &HeaderMap) -> Result<Self, Fault> {
        // Programs on Windows may begin UTF-8 with a byte order mark.
        let text = Text::parse(body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body));
        let text = text.map_err(Fault::not_json)?;
        if text.items().next().is_none() {
            return Ok(Self::One(Box::new(Message::read(text, body)?)));
        }
        let version = header_text(headers, VERSION_HEADER);
        if version.is_some_and(|version| !BATCH_VERSIONS.contains(&version.as_str())) {
            return Err(no_request(
                "this protocol revision does not support batches; hint: send each message separately",
            ));
        }
        if text.items().nth(BATCH_MAX).is_some() {
            return Err(no_request(&format!(
                "the batch has more than {BATCH_MAX} messages; hint: split it"
            )));
        }
        let messages = text.items().map(|item| Message::read(item, body));
        messages.collect::<Result<_, _>>().map(Self::Batch)
    }
}

fn no_request(reason: &str) -> Fault {
    let reason = format!("the body is not a JSON-RPC request: {reason}");
    Fault::request(StatusCode::BAD_REQUEST, reason)
}

/// The values of these keys, except those that are null. Other keys are ignored.
fn fields<'a, const N: usize>(
    (place, map): (&str, Option<Text<'a>>),
    names: [&str; N],
) -> Result<[Option<Text<'a>>; N], String> {
    let mut values = [None; N];
    let Some(map) = map else {
        return Ok(values);
    };
    // Some languages write an empty map as an empty list.
    let is_empty_list = map.kind() == JsonType::Array && map.items().next().is_none();
    if map.kind() != JsonType::Object && !is_empty_list {
        return Err(format!("{place} is not an object"));
    }
    for (key, value) in map.members() {
        let key = key.name();
        if let Some(index) = names.iter().position(|name| *name == key)
            && values[index].replace(value).is_some()
        {
            // A proxy could read the other one.
            return Err(format!("{place} has the duplicate key {key}"));
        }
    }
    Ok(values.map(|value| value.filter(|value| !value.is_null())))
}

fn short_text(name: &str, value: Option<Text<'_>>) -> Result<Option<String>, String> {
    let read = |value: Text<'_>| {
        let text = (value.as_str().len() <= FIELD_BYTES_MAX).then(|| value.string());
        let text = text.flatten().map(String::from);
        text.ok_or_else(|| format!("{name} must be a short string"))
    };
    value.map(read).transpose()
}

fn id_of(name: &str, value: Option<Text<'_>>) -> Result<Option<String>, String> {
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
            fields(("params", params), names)?;
        let names = [
            VERSION_KEY,
            CAPABILITIES_KEY,
            "progressToken",
            TRACEPARENT,
            TRACESTATE,
        ];
        let [own_version, capabilities, token, parent, state] =
            fields(("params._meta", meta), names)?;
        Ok(Self {
            protocol_version: short_text("params.protocolVersion", version)?,
            name: short_text("params.name", name)?,
            arguments: match arguments {
                None => Bytes::from_static(b"{}"),
                Some(map) if map.kind() == JsonType::Object => {
                    body.slice_ref(map.as_str().as_bytes())
                }
                Some(_) => return Err("params.arguments is not an object".into()),
            },
            // What cannot be an id cancels nothing, and a wrong trace is left out.
            request_id: id_of("", request_id).unwrap_or_default(),
            task_id: short_text("", task_id).unwrap_or_default(),
            meta: Meta {
                version: short_text(VERSION_KEY, own_version)?,
                has_capabilities: capabilities.is_some(),
                knows_tasks: capabilities
                    .and_then(|all| all.get("extensions")?.get(TASKS_EXTENSION))
                    .is_some_and(|settings| !settings.is_null()),
                progress_token: id_of("progressToken", token)?,
                traceparent: short_text("", parent).unwrap_or_default(),
                tracestate: short_text("", state).unwrap_or_default(),
            },
        })
    }
}

impl Message {
    fn read(text: Text<'_>, body: &Bytes) -> Result<Self, Fault> {
        let invalid = |reason: String| no_request(&reason);
        let names = ["jsonrpc", "id", "method", "params"];
        let [version, id, method, params] = fields(("it", Some(text)), names).map_err(invalid)?;
        let id = id_of("an id", id).map_err(invalid)?;
        let read = || {
            if version.is_none_or(|version| version.name() != "2.0") {
                return Err(no_request("jsonrpc is not \"2.0\""));
            }
            let method = short_text("method", method).map_err(invalid)?;
            let method = method.ok_or_else(|| no_request("it has no method"))?;
            let params = Params::read(params, body);
            Ok((
                method,
                params.map_err(|reason| Fault::params(StatusCode::BAD_REQUEST, reason))?,
            ))
        };
        match read() {
            Ok((method, params)) => Ok(Self { id, method, params }),
            Err(fault) => Err(fault.with_id(id)),
        }
    }

    /// Whether the request uses the modern revision. If so, check what it says about itself.
    pub(super) fn check_revision(&self, headers: &HeaderMap) -> Result<bool, Fault> {
        let in_header = header_text(headers, VERSION_HEADER);
        let meta = &self.params.meta;
        let is_legacy = |version: &str| LEGACY_VERSIONS.contains(&version);
        let unknown = |version: &str| {
            Fault::unknown_version(json!({"supported": supported_versions(), "requested": version}))
        };
        let incomplete = || {
            let reason = format!("params._meta lacks {VERSION_KEY} or {CAPABILITIES_KEY}");
            Fault::params(StatusCode::BAD_REQUEST, reason)
        };
        let version = match (meta.version.as_deref(), in_header.as_deref()) {
            (None, None) => return Ok(false),
            // `initialize` finds a revision that both sides know.
            (None, Some(sent)) if is_legacy(sent) || self.method == "initialize" => {
                return Ok(false);
            }
            (None, Some(MODERN_VERSION)) => return Err(incomplete()),
            (None, Some(sent)) => return Err(unknown(sent)),
            (Some(version), sent)
                if is_legacy(version) && sent.is_none_or(|sent| sent == version) =>
            {
                return Ok(false);
            }
            (Some(_), _) if !meta.has_capabilities => return Err(incomplete()),
            (Some(version), sent) if sent != Some(version) => {
                return Err(Fault::header(VERSION_HEADER));
            }
            (Some(version), _) => version,
        };
        if version != MODERN_VERSION {
            return Err(unknown(version));
        }
        if header_text(headers, "Mcp-Method").as_ref() != Some(&self.method) {
            return Err(Fault::header("Mcp-Method"));
        }
        let name = match self.method.as_str() {
            "tools/call" => &self.params.name,
            "tasks/get" | "tasks/update" | "tasks/cancel" => &self.params.task_id,
            _ => return Ok(true),
        };
        if header_text(headers, "Mcp-Name") != *name {
            return Err(Fault::header("Mcp-Name"));
        }
        Ok(true)
    }
}

/// The text of a header. Clients send text beyond ASCII as `=?base64?…?=`.
pub(super) fn header_text(headers: &HeaderMap, name: &str) -> Option<String> {
    let text = String::from_utf8_lossy(headers.get(name)?.as_bytes());
    let text = text.trim();
    match text
        .strip_prefix("=?base64?")
        .and_then(|rest| rest.strip_suffix("?="))
    {
        Some(encoded) => String::from_utf8(BASE64.decode(encoded).ok()?).ok(),
        None => Some(text.to_owned()),
    }
}

#[cfg(test)]
mod tests;
