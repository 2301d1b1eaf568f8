//! The built-in tools with which MCP clients create and end sessions.

use serde_json::json;
use snakepit_proto::bridge::{
    CleanupSessionRequest, ExecuteToolRequest, InitializeSessionRequest, SessionConfig, SessionUse,
    ToolSpec,
};
use snakepit_proto::tools::{CREATE_SESSION, END_SESSION};
use snakepit_proto::values::any_to_json;
use tonic::Status;

use super::content::Content;
use super::{ANNOTATIONS, random_id};
use crate::replica::is_sealed;
use crate::services::bridge::sessions::{cleanup_session, initialize_session};
use crate::services::{Method, Node};
use crate::web::client::{WebClient, bridge_method};

pub(super) const CREATE: Method = bridge_method("InitializeSession");
pub(super) const END: Method = bridge_method("CleanupSession");
const DAY_S: u64 = 24 * 3_600;
/// The default session TTL, unless the node's own default is longer.
const TTL_S: u64 = 30 * DAY_S;

/// The minimum, default and maximum TTL on this node, in seconds.
fn ttl_bounds_s(node: &Node) -> [u64; 3] {
    let limits = &node.replica.settings.limits;
    let (min, max) = (limits.ttl_min_ms.div_ceil(1_000), limits.ttl_max_ms / 1_000);
    let default = TTL_S.max(node.replica.settings.session.default_ttl_s);
    [min, default.max(min).min(max), max]
}

/// The specs of both tools.
pub(super) fn specs(node: &Node) -> [ToolSpec; 2] {
    let [min, default, max] = ttl_bounds_s(node);
    let lifetime = match default {
        TTL_S => format!("{} days", TTL_S / DAY_S),
        seconds => format!("{seconds} seconds"),
    };
    let spec = |name: &str, description, properties, session: SessionUse| {
        let is_end = name == END_SESSION;
        let annotations = json!({"readOnlyHint": false, "destructiveHint": is_end, "idempotentHint": is_end, "openWorldHint": false});
        let schema =
            json!({"type": "object", "properties": properties, "additionalProperties": false});
        ToolSpec {
            name: name.to_owned(),
            description,
            input_schema_json: schema.to_string(),
            session: session.into(),
            metadata: [(ANNOTATIONS.to_owned(), annotations.to_string())].into(),
            ..ToolSpec::default()
        }
    };
    let create = format!(
        "Create a session in which other tools keep their state. Pass the returned session_id to them, and use the same one for the whole task. The session expires {lifetime} after its last use."
    );
    let ttl = json!({"ttl_s": {
        "type": "integer",
        "minimum": min,
        "maximum": max,
        "default": default,
        "description": "Seconds of inactivity after which the session expires.",
    }});
    let end = "Delete a session that is no longer needed, along with its state.".to_owned();
    [
        spec(CREATE_SESSION, create, ttl, SessionUse::None),
        spec(END_SESSION, end, json!({}), SessionUse::Required),
    ]
}

pub(super) async fn create(
    client: &WebClient,

    call: &ExecuteToolRequest,
) -> Result<Content, Status> {
    let user = client.user();
    let patterns = user.map_or(&[][..], |user| &user.sessions);
    let session_id = new_id(patterns, &format!("mcp-{}", random_id())).ok_or_else(|| {
        let sessions = patterns.join(", ");
        Status::permission_denied(format!(
            "this user cannot create more sessions; hint: pass one of these as session_id: {sessions}"
        ))
    })?;
    let ttl_s = any_to_json(call.parameters.get("ttl_s"), &[]).unwrap_or_default();
    // The schema guarantees an integer in a safe range.
    let ttl_s = ttl_s
        .as_f64()
        .map_or(ttl_bounds_s(&client.node)[1] as i64, |ttl_s| ttl_s as i64);
    // A model must not get to choose the data subject.
    let owner = user.filter(|_| is_sealed(&session_id));
    let request = InitializeSessionRequest {
        subject: owner.map(|user| user.name.clone()).unwrap_or_default(),
        session_id: session_id.clone(),
        config: Some(SessionConfig {
            ttl_seconds: ttl_s,
            ..SessionConfig::default()
        }),
        omit_tools: true,
        ..InitializeSessionRequest::default()
    };
    client.request(CREATE, request, initialize_session).await?;
    let result = json!({"session_id": session_id});
    Ok(Content::from_json(&result.to_string()))
}

/// Builds an id that contains `unique` and matches one of the user's session patterns. Without patterns, any id
/// matches.
fn new_id(patterns: &[String], unique: &str) -> Option<String> {
    if patterns.is_empty() {
        return Some(unique.to_owned());
    }
    let wildcards = patterns.iter().filter(|pattern| pattern.contains('*'));
    let pattern = wildcards.min_by_key(|pattern| is_sealed(pattern))?;
    let id = pattern.replacen('*', unique, 1);
    Some(id.replace('*', "").replace('?', "0"))
}

pub(super) async fn end(client: &WebClient, call: &ExecuteToolRequest) -> Result<Content, Status> {
    let request = CleanupSessionRequest {
        session_id: call.session_id.clone(),
        ..CleanupSessionRequest::default()
    };
    let response = client.request(END, request, cleanup_session);
    let ended = response.await?.resources_cleaned > 0;
    Ok(Content::from_json(&json!({"ended": ended}).to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_match_the_patterns_of_their_user() {
        for (patterns, expected) in [
            ("", Some("X")),
            ("shared team-a/*", Some("team-a/X")),
            ("*-v?-*", Some("X-v0-")),
            ("sealed:* a*", Some("aX")),
            ("a sealed:*", Some("sealed:X")),
            ("shared only?", None),
        ] {
            let patterns: Vec<_> = patterns.split_whitespace().map(str::to_owned).collect();
            assert_eq!(new_id(&patterns, "X").as_deref(), expected);
        }
    }
}
