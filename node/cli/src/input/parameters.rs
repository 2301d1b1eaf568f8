//! The parameters of a tool: pairs on the command line, and a JSON object.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::Value as Json;
use snakepit_client::argument_from_text;
use snakepit_machine::json;
use snakepit_proto::bridge::ToolSpec;

use super::arguments::pair;
use super::files;
use crate::{Error, Result};

#[derive(Debug, clap::Args)]
pub(crate) struct Parameters {
    /// Tool parameters; each value is parsed as JSON, or else passed as a string. A `str` parameter always gets a
    /// string, even for 1.10 or true
    #[arg(value_parser = pair, value_name = "KEY=VALUE")]
    parameters: Vec<(String, String)>,
    /// Parameters as a JSON object; KEY=VALUE overrides them; - for standard input
    #[arg(long, value_name = "OBJECT")]
    json: Option<String>,
    /// Read the parameters as a JSON object from this file; - for standard input
    #[arg(long, value_name = "FILE", conflicts_with = "json")]
    file: Option<PathBuf>,
}

impl Parameters {
    /// All parameters. Pairs get the types that the tool declares.
    pub fn read(self, tool: Option<&ToolSpec>) -> Result<BTreeMap<String, Json>> {
        let mut parameters = object(self.json.as_deref(), self.file.as_deref())?;
        parameters.extend(self.parameters.into_iter().map(|(name, text)| {
            let value = value(&text, tool, &name);
            (name, value)
        }));
        Ok(parameters)
    }
}

/// The parameters of --json or --file.
fn object(json: Option<&str>, file: Option<&Path>) -> Result<BTreeMap<String, Json>> {
    let file = file.or(json.filter(|text| *text == "-").map(Path::new));
    let text = match (file, json) {
        (Some(path), _) => files::read_text(path)?,
        (None, Some(text)) => text.into(),
        (None, None) => return Ok(BTreeMap::new()),
    };
    let invalid =
        |problem: &str| Error::usage(format!("the parameters are not a JSON object: {problem}"));
    match json::read(&text) {
        Ok(Json::Object(object)) => Ok(object.into_iter().collect()),
        Ok(_) => Err(invalid("use the form {\"name\": value}")),
        Err(error) => Err(invalid(&error.to_string())),
    }
}

/// The value of an argument: JSON, or else text. A parameter for text gets all other JSON as it was written.
fn value(text: &str, tool: Option<&ToolSpec>, name: &str) -> Json {
    let mut parameters = tool.iter().flat_map(|tool| &tool.parameters);
    let parameter = parameters.find(|parameter| parameter.name == name);
    let type_name = parameter.map_or("", |parameter| parameter.r#type.as_str());
    argument_from_text(text, type_name)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use snakepit_proto::bridge::ParameterSpec;

    use super::*;

    #[test]
    fn values_follow_the_types_of_the_parameters() {
        let parameter = |name: &str, kind: &str| ParameterSpec {
            name: name.into(),
            r#type: kind.into(),
            ..Default::default()
        };
        let tool = ToolSpec {
            parameters: vec![
                parameter("s", "string"),
                parameter("b", "boolean"),
                parameter("i", "integer"),
                parameter("x", "any"),
            ],
            ..Default::default()
        };
        let value = |name: &str, text: &str| value(text, Some(&tool), name);
        for text in ["1.10", "true", "[1]", "{\"a\":1}", "a", ""] {
            assert_eq!(value("s", text), json!(text));
        }
        assert_eq!(value("s", "\"1.10\""), json!("1.10"));
        assert_eq!(value("s", "null"), json!(null));
        assert_eq!(
            (value("b", "False"), value("b", "true")),
            (json!(false), json!(true))
        );
        assert_eq!((value("i", "1"), value("x", "1.5")), (json!(1), json!(1.5)));
        assert_eq!(value("other", "1"), json!(1));
        assert_eq!(super::value("1", None, "s"), json!(1));
    }
}
