//! `tools/list`: the cluster's tools, as MCP clients see them.

use std::collections::BTreeMap;

use jsonschema::JsonType;
use serde_json::value::RawValue;
use serde_json::{Value as Json, json};
use snakepit_json::text::Text;
use snakepit_proto::bridge::{SessionUse, ToolSpec};
use snakepit_proto::tools::{ANY_TOOL, CREATE_SESSION, END_SESSION, SESSION_ID};
use tonic::Status;

use super::{ANNOTATIONS, Endpoint, sessions, tasks};
use crate::locks::Locked as _;
use crate::services::{Method, Node};
use crate::web::client::{WebClient, cluster_method};

/// How long clients may cache the list. Pools can change at any time.
const LIST_TTL_MS: u64 = 5_000;
/// The most unusable tools that a node logs.
const REPORTED_MAX: usize = 1_000;
/// Model APIs reject the whole tool list if any schema has one of these keywords at its top level.
const FORBIDDEN_AT_TOP_LEVEL: [&str; 3] = ["anyOf", "oneOf", "allOf"];
/// Clients reject the whole list if an annotation has the wrong type.
const ANNOTATION_TYPES: [(&str, JsonType); 5] = [
    ("title", JsonType::String),
    ("readOnlyHint", JsonType::Boolean),
    ("destructiveHint", JsonType::Boolean),
    ("idempotentHint", JsonType::Boolean),
    ("openWorldHint", JsonType::Boolean),
];
const LIST_TOOLS: Method = cluster_method("ListTools", true);

/// The result of `tools/list`.
pub(super) async fn list(
    endpoint: &Endpoint,
    mut client: WebClient,
    is_modern: bool,
) -> Result<String, Status> {
    drop(client.admit(LIST_TOOLS).await?);
    client.wait_for_tools().await?;
    let catalog_tools = client.request(LIST_TOOLS, (), |scope, ()| async move {
        Ok((0, scope.node.catalog.tools(ToolSpec::clone)))
    });
    let mut specs = sessions::specs(&client.node).to_vec();
    for spec in catalog_tools.await?.into_iter().map(|tool| tool.spec) {
        match spec.mcp_problem() {
            Some(problem) => report_hidden_tool(endpoint, spec.name, problem),
            None if spec.name == ANY_TOOL => {}
            None => specs.push(spec),
        }
    }
    if specs.iter().any(|spec| spec.durable.is_some()) {
        specs.extend(tasks::wait_spec(&client.node));
    }
    specs.sort_by(|one, other| one.name.cmp(&other.name));
    let tools: Vec<_> = specs.iter().map(describe).collect();
    let cache = match is_modern {
        true => format!(r#","ttlMs":{LIST_TTL_MS},"cacheScope":"private""#),
        false => String::new(),
    };
    Ok(format!(r#"{{"tools":[{}]{cache}}}"#, tools.join(",")))
}

fn report_hidden_tool(endpoint: &Endpoint, tool: String, problem: &str) {
    let mut reported = endpoint.reported.locked();
    if reported.len() < REPORTED_MAX && reported.insert(tool.clone()) {
        tracing::warn!(tool, "this tool is hidden from MCP clients: {problem}");
    }
}

/// The spec of a tool that MCP clients can call. Waits for pools that are still starting.
pub(super) async fn find(node: &Node, name: &str) -> Result<Option<ToolSpec>, Status> {
    if [CREATE_SESSION, END_SESSION].contains(&name) {
        let mut specs = sessions::specs(node).into_iter();
        return Ok(specs.find(|spec| spec.name == name));
    }
    let mut spec = node.catalog.tool_spec(name, "");
    if spec.is_none() {
        let wait_result = node.catalog.wait_for_tool(name, "", None).await;
        wait_result.map_err(|failure| node.replica.status(failure))?;
        spec = node.catalog.tool_spec(name, "");
    }
    Ok(spec.filter(|spec| spec.mcp_problem().is_none() && name != ANY_TOOL))
}

fn describe(spec: &ToolSpec) -> String {
    let (name, description) = (json!(spec.name), json!(spec.description));
    let schema = schema_with_session(spec);
    let annotations =
        annotations(spec).map_or(String::new(), |all| format!(r#","annotations":{all}"#));
    format!(r#"{{"name":{name},"description":{description},"inputSchema":{schema}{annotations}}}"#)
}

fn annotations(spec: &ToolSpec) -> Option<String> {
    let declared_annotations = Text::parse(spec.metadata.get(ANNOTATIONS)?.as_bytes()).ok()?;
    let annotation = |(name, kind): (&str, JsonType)| {
        let value = declared_annotations
            .get(name)
            .filter(|value| value.kind() == kind)?;
        Some(format!(r#""{name}":{}"#, value.as_str()))
    };
    let valid_annotations = Vec::from_iter(ANNOTATION_TYPES.into_iter().filter_map(annotation));
    Some(format!("{{{}}}", valid_annotations.join(",")))
}

/// A tool's input schema, with the session argument added. Models write arguments in schema order, so the properties
/// keep their original text.
fn schema_with_session(spec: &ToolSpec) -> String {
    let (text, schema) = spec.input_schema();
    let parts: BTreeMap<String, &RawValue> = serde_json::from_str(&text).unwrap_or_default();
    let mut parts: BTreeMap<_, _> = parts
        .into_iter()
        .map(|(key, part)| (key, part.to_string()))
        .collect();
    parts.retain(|key, _| !FORBIDDEN_AT_TOP_LEVEL.contains(&key.as_str()));
    let declared = schema["properties"]
        .as_object()
        .filter(|declared| !declared.is_empty());
    let mut properties = declared
        .and(parts.remove("properties"))
        .unwrap_or_else(|| "{}".into());
    if spec.uses_session() && declared.is_none_or(|declared| !declared.contains_key(SESSION_ID)) {
        let property =
            json!({"type": "string", "description": "The id returned by create_session."});
        let comma = if declared.is_some() { "," } else { "" };
        properties.pop();
        properties += &format!(r#"{comma}"{SESSION_ID}":{property}}}"#);
    }
    parts.insert("properties".into(), properties);
    let mut required = schema["required"].as_array().cloned().unwrap_or_default();
    if spec.session_use() == SessionUse::Required && !required.contains(&SESSION_ID.into()) {
        required.push(SESSION_ID.into());
    }
    parts.insert("required".into(), Json::from(required).to_string());
    let parts = parts
        .iter()
        .map(|(key, part)| format!("{}:{part}", json!(key)));
    format!("{{{}}}", parts.collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_session_follows_the_parameters_of_a_tool() {
        let session =
            r#""session_id":{"description":"The id returned by create_session.","type":"string"}"#;
        let two = r#","properties":{"b":{},"a":{} },"required":["b"],"anyOf":[]"#;
        for (schema, session_use, properties, required) in [
            (
                two,
                SessionUse::None,
                r#""b":{},"a":{} "#.to_owned(),
                r#""b""#,
            ),
            (
                two,
                SessionUse::Required,
                format!(r#""b":{{}},"a":{{}} ,{session}"#),
                r#""b","session_id""#,
            ),
            ("", SessionUse::Optional, session.to_owned(), ""),
            (
                r#","properties":{"session_id":{}}"#,
                SessionUse::Required,
                r#""session_id":{}"#.to_owned(),
                r#""session_id""#,
            ),
        ] {
            let spec = ToolSpec {
                input_schema_json: format!(r#"{{"type":"object"{schema}}}"#),
                session: session_use.into(),
                ..ToolSpec::default()
            };
            let expected = format!(
                r#"{{"properties":{{{properties}}},"required":[{required}],"type":"object"}}"#
            );
            assert_eq!(schema_with_session(&spec), expected);
        }
    }
}
