//! Checks what MCP clients get to know about the tools of a cluster, and whether workflows run concurrently.

use std::collections::BTreeSet;

use serde_json::Value as Json;
use snakepit_client::Client;
use snakepit_json::schema::unchecked_parts;
use snakepit_local::check::Checks;
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::tools::ANY_TOOL;
use snakepit_report::format::first_names;

/// Maximum number of parameters to name.
const NAMES_MAX: usize = 5;
/// A schema with none of these keywords allows all values.
const TYPE_KEYWORDS: [&str; 6] = ["type", "enum", "const", "anyOf", "oneOf", "$ref"];
/// If a worker's workflows share one thread, one of its tools has the adapter's name under this key.
const TAKE_TURNS: &str = "snakepit.workflows_take_turns";

pub(super) async fn check(checks: &mut Checks, client: &Client) {
    // Other checks report a cluster that does not answer.
    if let Ok(tools) = client.list_tools().await {
        let marks = (tools.value.iter()).filter_map(|it| it.spec.metadata.get(TAKE_TURNS));
        for adapter in marks.collect::<BTreeSet<_>>() {
            let found = format!(
                "each worker of {adapter} runs one workflow at a time, because its concurrency is asyncio"
            );
            let remedy = "set concurrency = \"thread\" if its code is thread-safe";
            checks.warn("workers", found, remedy);
        }
        let specs = tools.value.into_iter().map(|tool| tool.spec);
        check_specs(checks, specs.filter(|spec| spec.name != ANY_TOOL));
    }
}

fn check_specs(checks: &mut Checks, specs: impl Iterator<Item = ToolSpec>) {
    let (mut count, mut untyped) = (0, Vec::new());
    for spec in specs {
        if let Some(problem) = spec.mcp_problem() {
            let found = format!(
                "tool {} is not exposed to MCP clients: {problem}",
                spec.name
            );
            checks.warn("schemas", found, "change the tool if MCP clients need it");
            continue;
        }
        count += 1;
        let (_, schema) = spec.input_schema();
        warn_about(checks, &spec.name, &schema);
        for (name, property) in schema["properties"].as_object().into_iter().flatten() {
            if TYPE_KEYWORDS.iter().all(|key| property.get(key).is_none()) {
                untyped.push(format!("{}({name})", spec.name));
            }
        }
    }
    let mut found = format!("MCP clients can use {count} of the tools");
    if !untyped.is_empty() {
        found += "; these parameters have no type: ";
        found += &first_names(&untyped, NAMES_MAX);
    }
    if count > 0 {
        checks.ok("schemas", found);
    }
}

/// Names what some clients refuse, usually together with all other tools, and what nodes do not check.
fn warn_about(checks: &mut Checks, tool: &str, schema: &Json) {
    if tool.contains(['.', '/']) {
        let found = format!("some MCP clients reject the name of tool {tool}");
        checks.warn("schemas", found, "use only letters, digits, _ and -");
    }
    if lacks_items(schema) {
        let found =
            format!("some MCP clients reject tool {tool}: an array in its schema has no `items`");
        checks.warn("schemas", found, "add `\"items\": {}` to the array");
    }
    let unchecked = unchecked_parts(schema).join(", ");
    if !unchecked.is_empty() {
        let found =
            format!("nodes do not validate these parts of the schema of tool {tool}: {unchecked}");
        checks.warn(
            "schemas",
            found,
            "fix or simplify them, or validate them in the tool",
        );
    }
}

fn lacks_items(schema: &Json) -> bool {
    match schema {
        Json::Array(schemas) => schemas.iter().any(lacks_items),
        Json::Object(map) => {
            let is_schema = |key: &str| !["default", "const", "enum", "examples"].contains(&key);
            (schema["type"] == "array" && !map.contains_key("items"))
                || map
                    .iter()
                    .any(|(key, inner)| is_schema(key) && lacks_items(inner))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusable_names_and_missing_types_are_reported() {
        let spec = |name: &str| ToolSpec {
            name: name.into(),
            input_schema_json: r#"{"type":"object","properties":{"a":{},"b":{"type":"null"}}}"#
                .into(),
            ..ToolSpec::default()
        };
        let mut checks = Checks::new("cluster");
        check_specs(&mut checks, [spec("größe"), spec("step")].into_iter());
        let found: Vec<_> = checks.checks.iter().map(|check| &check.found).collect();
        assert!(found[0].starts_with("tool größe is not exposed to MCP clients"));
        let expected = "MCP clients can use 1 of the tools; these parameters have no type: step(a)";
        assert_eq!(found[1..], [expected]);
    }

    #[test]
    fn what_clients_refuse_or_nodes_ignore_is_reported() {
        let schema = r#"{"type":"object","properties":{"a":{"type":"array"},"b":{"type":"string","pattern":"("}}}"#;
        let spec = ToolSpec {
            name: "notes.read".into(),
            input_schema_json: schema.into(),
            ..ToolSpec::default()
        };
        let mut checks = Checks::new("cluster");
        check_specs(&mut checks, [spec].into_iter());
        let found: Vec<_> = checks.checks.iter().map(|check| &check.found).collect();
        let expected = [
            "some MCP clients reject the name of tool notes.read",
            "some MCP clients reject tool notes.read: an array in its schema has no `items`",
            "nodes do not validate these parts of the schema of tool notes.read: pattern (",
            "MCP clients can use 1 of the tools",
        ];
        assert_eq!(found, expected);
    }
}
