//! `snakepit tool`: lists and describes tools.

use std::collections::BTreeSet;

use serde_json::{Value as Json, json};
use snakepit_admin::overlaps::pools_by_tool;
use snakepit_admin::pools;
use snakepit_client::{Tool, any_to_json};
use snakepit_proto::bridge::{ParameterSpec, SessionUse, ToolSpec};
use snakepit_proto::tools::MARKS;

use crate::output::{Cell, Column, Tone, line, object, objects, titled};
use crate::{Context, Result, failed};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// List tools
    Ls,
    /// Show a tool's parameters, nodes and pools, and an example call
    Show {
        /// Tool name
        name: String,
    },
}

/// A tool, and the nodes and pools that offer it.
struct Offered {
    spec: ToolSpec,
    nodes: Vec<u64>,
    pools: BTreeSet<String>,
}

const COLUMNS: &[Column<Offered>] = &[
    ("tool", "name", |t| {
        Cell::text(signature(&t.spec)).with_json(t.spec.name.as_str())
    }),
    ("description", "description", |t| {
        let text = t.spec.description.trim();
        Cell::toned(text, Tone::Long).with_json(t.spec.description.as_str())
    }),
    ("result", "streams", |t| {
        let is_stream = t.spec.supports_streaming;
        Cell::text(if is_stream { "stream" } else { "value" }).with_json(is_stream)
    }),
    ("nodes", "nodes", |t| Cell::list(&t.nodes, ",")),
    ("pools", "pools", |t| Cell::list(&t.pools, " ")),
    ("session", "session", |t| match t.spec.session_use() {
        SessionUse::Required => Cell::text("needed: pass one with --session").with_json("required"),
        SessionUse::Optional => {
            Cell::text("optional: pass one with --session").with_json("optional")
        }
        SessionUse::None | SessionUse::Unspecified => Cell::text("").with_json("none"),
    }),
    ("metadata", "metadata", |t| {
        let mut shown = t.spec.metadata.clone();
        shown.retain(|name, _| !MARKS.contains(&name.as_str()) && name != "snakepit.field_aliases");
        Cell::pairs(&shown).with_json(json!(t.spec.metadata))
    }),
    ("required variables", "required_variables", |t| {
        Cell::list(&t.spec.required_variables, " ")
    }),
    ("", "parameters", |t| {
        Cell::json(objects(PARAMETERS, &t.spec.parameters))
    }),
    ("", "input_schema", |t| Cell::json(t.spec.input_schema().1)),
    ("example", "example", |t| Cell::text(example(&t.spec))),
];

/// Titles of the columns that `ls` shows without `--wide`.
const LISTED: [&str; 4] = ["tool", "description", "result", "pools"];

const PARAMETERS: &[Column<ParameterSpec>] = &[
    ("parameter", "name", |p| Cell::text(&p.name)),
    ("type", "type", |p| Cell::text(&p.r#type)),
    ("default", "default", |p| match default(p) {
        Some(value) => Cell::value(&value),
        None if p.required => Cell::toned("required", Tone::Bad).with_json(Json::Null),
        None => Cell::none(),
    }),
    ("description", "description", |p| Cell::text(&p.description)),
    ("", "required", |p| Cell::json(p.required)),
];

pub(crate) async fn run(context: &Context, verb: Verb) -> Result {
    let client = context.client()?;
    let tools = client.list_tools().await?.value;
    let pools = pools::fetch(&client, |_| {}).await.unwrap_or_default();
    let by_tool = pools_by_tool(&pools);
    let tools = tools.into_iter().map(|Tool { spec, nodes, .. }| {
        let pools = by_tool.get(spec.name.as_str()).into_iter().flatten();
        let pools = pools.map(|pool| (*pool).to_owned()).collect();
        Offered { spec, nodes, pools }
    });
    let tools: Vec<_> = tools.collect();
    let name = match verb {
        Verb::Ls => return context.table_of(&LISTED, COLUMNS, &tools),
        Verb::Show { name } => name,
    };
    let Some(tool) = tools.iter().find(|tool| tool.spec.name == name) else {
        let error = failed!("there is no tool {name}");
        return Err(error.hint("`snakepit tool ls` lists all tools"));
    };
    if context.is_json() {
        return context.json(&object(COLUMNS, tool));
    }
    context.fields(titled(COLUMNS, tool))?;
    let mut parameters = tool.spec.parameters.clone();
    if parameters.is_empty() {
        return Ok(());
    }
    line("")?;
    let (_, schema) = tool.spec.input_schema();
    for parameter in &mut parameters {
        for limit in limits(&schema["properties"][&parameter.name]) {
            parameter.r#type += &format!(", {limit}");
        }
    }
    context.table(PARAMETERS, &parameters)
}

/// What the schema of a parameter allows, such as `at least 1`.
fn limits(schema: &Json) -> Vec<String> {
    const WORDS: [(&str, &str); 11] = [
        ("enum", "one of"),
        ("format", "format"),
        ("minimum", "at least"),
        ("exclusiveMinimum", "above"),
        ("maximum", "at most"),
        ("exclusiveMaximum", "below"),
        ("minLength", "length at least"),
        ("maxLength", "length at most"),
        ("minItems", "length at least"),
        ("maxItems", "length at most"),
        ("pattern", "matches"),
    ];
    // An optional parameter has two schemas, and the second one allows null.
    let schema = schema["anyOf"].get(0).unwrap_or(schema);
    let limit = |(keyword, words): &(&str, &str)| Some(format!("{words} {}", schema.get(keyword)?));
    WORDS.iter().filter_map(limit).collect()
}

/// The name and parameters of a tool, such as `name(a, b?)`. `?` marks optional parameters.
fn signature(spec: &ToolSpec) -> String {
    let parameters = spec.parameters.iter().map(|parameter| {
        let mark = if parameter.required { "" } else { "?" };
        format!("{}{mark}", parameter.name)
    });
    let parameters: Vec<_> = parameters.collect();
    format!("{}({})", spec.name, parameters.join(", "))
}

fn default(parameter: &ParameterSpec) -> Option<Json> {
    let value = parameter.default_value.as_ref()?;
    any_to_json(Some(value), &[]).ok()
}

/// An example command that calls the tool, with a valid value for each required parameter. If the tool uses a session, the
/// command also creates one. That changes nothing if the session exists.
fn example(spec: &ToolSpec) -> String {
    let create = match spec.uses_session() {
        true => "snakepit session create demo && ",
        false => "",
    };
    let mut command = format!("{create}snakepit call {}", spec.name);
    let (_, schema) = spec.input_schema();
    for parameter in spec.parameters.iter().filter(|p| p.required) {
        let choice = schema["properties"][&parameter.name]["enum"][0].as_str();
        let is_word = |text: &&str| text.chars().all(char::is_alphabetic);
        let value = match parameter.r#type.as_str() {
            "int" | "integer" => "1",
            "float" => "1.5",
            "bool" | "boolean" => "true",
            "null" => "null",
            "list" => "'[1, 2]'",
            "map" | "dict" => "'{\"a\": 1}'",
            _ => choice.filter(is_word).unwrap_or("text"),
        };
        command += &format!(" {}={value}", parameter.name);
    }
    if spec.supports_streaming && !spec.only_streams() {
        command += " --stream";
    }
    if spec.uses_session() {
        command += " --session demo";
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_taken_from_the_schema() {
        let optional =
            json!({"anyOf": [{"type": "integer", "minimum": 1, "maximum": 9}, {"type": "null"}]});
        assert_eq!(limits(&optional), ["at least 1", "at most 9"]);
        assert_eq!(
            limits(&json!({"enum": ["a", "b"]})),
            [r#"one of ["a","b"]"#]
        );
        assert!(limits(&Json::Null).is_empty());
    }

    #[test]
    fn an_example_has_all_required_parameters() {
        let parameter = |name: &str, kind: &str, required| ParameterSpec {
            name: name.into(),
            r#type: kind.into(),
            required,
            ..Default::default()
        };
        let mut spec = ToolSpec {
            name: "count".into(),
            parameters: vec![
                parameter("to", "integer", true),
                parameter("words", "list", true),
                parameter("step", "integer", false),
            ],
            supports_streaming: true,
            ..Default::default()
        };
        assert_eq!(
            example(&spec),
            "snakepit call count to=1 words='[1, 2]' --stream"
        );
        spec.parameters.truncate(1);
        spec.metadata = MARKS
            .map(|mark| (mark.to_owned(), "true".to_owned()))
            .into();
        assert_eq!(
            example(&spec),
            "snakepit session create demo && snakepit call count to=1 --session demo"
        );
    }
}
