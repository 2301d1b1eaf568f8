//! Checks what MCP clients get to know about the tools of a cluster.

use snakepit_client::Client;
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::tools::ANY_TOOL;

use super::check::Checks;

/// Maximum number of parameters to name.
const NAMES_MAX: usize = 5;
/// A schema with none of these keywords allows all values.
const TYPE_KEYWORDS: [&str; 6] = ["type", "enum", "const", "anyOf", "oneOf", "$ref"];

pub(super) async fn check(checks: &mut Checks, client: &Client) {
    // Other checks report a cluster that does not answer.
    if let Ok(tools) = client.list_tools().await {
        let specs = tools.value.into_iter().map(|tool| tool.spec);
        check_specs(checks, specs.filter(|spec| spec.name != ANY_TOOL));
    }
}

fn check_specs(checks: &mut Checks, specs: impl Iterator<Item = ToolSpec>) {
    let (mut count, mut untyped) = (0, Vec::new());
    for spec in specs {
        if let Some(problem) = spec.mcp_problem() {
            let found = format!("MCP clients do not get tool {}: {problem}", spec.name);
            checks.warn("schemas", found, "change the tool if they need it");
            continue;
        }
        count += 1;
        let (_, schema) = spec.input_schema();
        for (name, property) in schema["properties"].as_object().into_iter().flatten() {
            if TYPE_KEYWORDS.iter().all(|key| property.get(key).is_none()) {
                untyped.push(format!("{}({name})", spec.name));
            }
        }
    }
    let more = if untyped.len() > NAMES_MAX {
        ", …"
    } else {
        ""
    };
    untyped.truncate(NAMES_MAX);
    let found = format!("MCP clients get {count} of the tools");
    match untyped.is_empty() {
        true if count == 0 => {}
        true => checks.ok("schemas", found),
        false => {
            let names = untyped.join(", ");
            checks.ok(
                "schemas",
                format!("{found}; these parameters have no type: {names}{more}"),
            );
        }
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
        assert!(found[0].starts_with("MCP clients do not get tool größe"));
        let expected = "MCP clients get 1 of the tools; these parameters have no type: step(a)";
        assert_eq!(found[1..], [expected]);
    }
}
