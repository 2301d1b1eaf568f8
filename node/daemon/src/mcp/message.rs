//! Reads JSON-RPC messages, and finds out which revision of the protocol they use.
//!
//! In the modern revision, each request names its version. In the legacy ones, `initialize` does this once.

use std::collections::BTreeMap;

use axum::http::{HeaderMap, HeaderName, StatusCode};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value as Json, json};

use super::response::Fault;

const MODERN_VERSION: &str = "2026-07-28";
/// The newest one comes first.
pub(super) const LEGACY_VERSIONS: [&str; 3] = ["2025-11-25", "2025-06-18", "2025-03-26"];
/// In the legacy revisions, a client repeats this header of the response to `initialize`.
pub(super) const SESSION_HEADER: HeaderName = HeaderName::from_static("mcp-session-id");
const VERSION_HEADER: &str = "MCP-Protocol-Version";
/// Maximum length of the id of a request and of a progress token, in bytes. Responses repeat them.
const ID_BYTES_MAX: usize = 1_024;

pub(super) fn supported_versions() -> Json {
    [MODERN_VERSION]
        .into_iter()
        .chain(LEGACY_VERSIONS)
        .collect()
}

/// A request, or a notification if it has no id. Values keep their text, so that tools get maps in the caller's order.
#[derive(Debug, Deserialize)]
pub(super) struct Message {
    jsonrpc: String,
    pub(super) id: Option<Box<RawValue>>,
    pub(super) method: String,
    #[serde(default, deserialize_with = "null_as_default")]
    pub(super) params: Params,
}

/// The parameters of all methods.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Params {
    pub(super) protocol_version: Option<String>,
    pub(super) name: Option<String>,
    #[serde(deserialize_with = "null_as_default")]
    pub(super) arguments: BTreeMap<String, Box<RawValue>>,
    /// The request to cancel.
    pub(super) request_id: Option<Box<RawValue>>,
    #[serde(rename = "_meta", deserialize_with = "null_as_default")]
    pub(super) meta: Meta,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Meta {
    #[serde(rename = "io.modelcontextprotocol/protocolVersion")]
    version: Option<String>,
    #[serde(rename = "io.modelcontextprotocol/clientCapabilities")]
    capabilities: Option<Box<RawValue>>,
    #[serde(rename = "progressToken")]
    pub(super) progress_token: Option<Box<RawValue>>,
}

fn null_as_default<'a, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: serde::Deserializer<'a>,
    T: Default + Deserialize<'a>,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

impl Message {
    pub(super) fn parse(body: &[u8]) -> Result<Self, Fault> {
        // Programs on Windows may begin UTF-8 with a byte order mark.
        let body = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body);
        let invalid = |reason: &str| {
            let reason = format!("the body is no JSON-RPC request: {reason}");
            Fault::request(StatusCode::BAD_REQUEST, reason)
        };
        let body: &RawValue = serde_json::from_slice(body).map_err(Fault::not_json)?;
        if !body.get().starts_with('{') {
            return Err(invalid(
                "it is no object; hint: send each message by itself",
            ));
        }
        let message = serde_json::from_str::<Self>(body.get());
        let message = message.map_err(|error| invalid(&error.to_string()))?;
        if message.jsonrpc != "2.0" {
            return Err(invalid("jsonrpc is not \"2.0\""));
        }
        let is_id = |id: &RawValue| {
            let is_start = |first: char| first.is_ascii_digit() || matches!(first, '"' | '-');
            id.get().len() <= ID_BYTES_MAX && id.get().starts_with(is_start)
        };
        let ids = [&message.id, &message.params.meta.progress_token];
        if !ids.into_iter().flatten().all(|id| is_id(id)) {
            return Err(invalid("an id must be a number or a short text"));
        }
        Ok(message)
    }

    /// Whether the request uses the modern revision. If so, check what it says about itself.
    pub(super) fn check_revision(&self, headers: &HeaderMap) -> Result<bool, Fault> {
        let in_header = header_text(headers, VERSION_HEADER);
        let meta = &self.params.meta;
        let is_legacy = |version: &String| LEGACY_VERSIONS.contains(&version.as_str());
        if meta.version.is_none() && in_header.as_ref().is_none_or(is_legacy) {
            return Ok(false);
        }
        let (Some(version), Some(_)) = (&meta.version, &meta.capabilities) else {
            let reason = "params._meta lacks io.modelcontextprotocol/protocolVersion or io.modelcontextprotocol/clientCapabilities";
            return Err(Fault::params(StatusCode::BAD_REQUEST, reason));
        };
        if in_header.as_ref() != Some(version) {
            return Err(Fault::header(VERSION_HEADER));
        }
        if version != MODERN_VERSION {
            let versions = json!({"supported": supported_versions(), "requested": version});
            return Err(Fault::unknown_version(versions));
        }
        if header_text(headers, "Mcp-Method").as_ref() != Some(&self.method) {
            return Err(Fault::header("Mcp-Method"));
        }
        if self.method == "tools/call" && header_text(headers, "Mcp-Name") != self.params.name {
            return Err(Fault::header("Mcp-Name"));
        }
        Ok(true)
    }
}

/// The text of a header. Clients send text beyond ASCII as `=?base64?…?=`.
fn header_text(headers: &HeaderMap, name: &str) -> Option<String> {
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
mod tests {
    use proptest::prelude::*;

    use super::*;

    const META: &str = r#""_meta":{"io.modelcontextprotocol/protocolVersion":"2026-07-28","io.modelcontextprotocol/clientCapabilities":{}}"#;

    fn revision(params: &str, headers: &str) -> Result<bool, i32> {
        let body =
            format!(r#"{{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{{{params}}}}}"#);
        let headers = headers.split(' ').filter_map(|pair| pair.split_once(':'));
        let headers = headers.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
        let message = Message::parse(body.as_bytes()).unwrap();
        message
            .check_revision(&headers.collect())
            .map_err(|fault| fault.code)
    }

    #[test]
    fn modern_requests_repeat_their_body_in_headers() {
        let modern = format!(r#""name":"ä",{META}"#);
        let future = modern.replace("2026", "2099");
        let version = "mcp-protocol-version:2026-07-28";
        let all = format!("{version} mcp-method:tools/call mcp-name:=?base64?w6Q=?=");
        for (params, headers, expected) in [
            ("", "", Ok(false)),
            ("", "mcp-protocol-version:2025-06-18", Ok(false)),
            ("", version, Err(-32602)),
            (&modern, "", Err(-32020)),
            (&future, "mcp-protocol-version:2099-07-28", Err(-32022)),
            (&modern, version, Err(-32020)),
            (&modern, &all.replace("w6Q", "w6U"), Err(-32020)),
            (&modern, &all, Ok(true)),
        ] {
            assert_eq!(revision(params, headers), expected, "{params} {headers}");
        }
    }

    #[test]
    fn only_single_requests_are_accepted() {
        for (body, expected) in [
            (
                "\u{feff} {\"jsonrpc\":\"2.0\",\"method\":\"ping\",\"params\":null}",
                Ok(()),
            ),
            ("{", Err(-32700)),
            (r#"["2.0",1,"ping"]"#, Err(-32600)),
            (r#"{"jsonrpc":"1.0","method":"ping"}"#, Err(-32600)),
            (r#"{"jsonrpc":"2.0","id":{},"method":"ping"}"#, Err(-32600)),
            (r#"{"jsonrpc":"2.0","id":1}"#, Err(-32600)),
        ] {
            let result = Message::parse(body.as_bytes()).map(drop);
            assert_eq!(result.map_err(|fault| fault.code), expected, "{body}");
        }
    }

    proptest! {
        #[test]
        fn arguments_keep_their_text(text in ".*", number: i64, cut in 0..200_usize) {
            let value = format!(r#"{{"b": {}, "a": {number}.10}}"#, json!(text));
            let body = format!(r#"{{"jsonrpc":"2.0","method":"m","params":{{"arguments":{{"x":{value}}}}}}}"#);
            let message = Message::parse(body.as_bytes()).unwrap();
            prop_assert_eq!(message.params.arguments["x"].get(), value);
            prop_assert!(Message::parse(&body.as_bytes()[..cut.min(body.len() - 1)]).is_err());
        }
    }
}
