//! Makes the fields of a form from the JSON Schema of a tool, and arguments from what the user has typed.

use serde_json::{Value as Json, json};
use snakepit_client::argument_from_text;
use snakepit_machine::json;
use snakepit_proto::bridge::ToolSpec;

use crate::html::{Field, Input};

/// The keywords of a schema that a hint repeats.
const LIMITS: [&str; 10] = [
    "format",
    "minimum",
    "exclusiveMinimum",
    "maximum",
    "exclusiveMaximum",
    "minLength",
    "maxLength",
    "minItems",
    "maxItems",
    "pattern",
];

/// One parameter of a tool.
pub(super) struct Parameter {
    pub name: String,
    is_required: bool,
    /// Its schema. If that allows null besides one other schema, it also has the keywords of this one.
    schema: Json,
}

/// The parameters of a tool, in its own order.
pub(super) fn parameters(spec: &ToolSpec) -> Vec<Parameter> {
    let (_, schema) = spec.input_schema();
    let properties = schema["properties"].as_object().into_iter().flatten();
    let required = schema["required"].as_array();
    let parameter = |(name, schema): (&String, &Json)| Parameter {
        name: name.clone(),
        is_required: required.is_some_and(|required| required.contains(&json!(name))),
        schema: without_null(schema.clone()),
    };
    let mut parameters: Vec<_> = properties.map(parameter).collect();
    parameters.sort_by_key(|parameter| {
        spec.parameters
            .iter()
            .position(|own| own.name == parameter.name)
    });
    parameters
}

fn without_null(mut schema: Json) -> Json {
    let choices = schema["anyOf"].as_array().cloned().unwrap_or_default();
    let choices: Vec<_> = choices
        .into_iter()
        .filter(|choice| choice["type"] != "null")
        .collect();
    if let ([Json::Object(only)], Json::Object(schema)) = (choices.as_slice(), &mut schema) {
        schema.remove("anyOf");
        schema.extend(only.clone());
    }
    schema
}

impl Parameter {
    /// The name of its field. Other fields of the form have no dot.
    pub fn field_name(&self) -> String {
        format!("argument.{}", self.name)
    }

    fn type_name(&self) -> &str {
        self.schema["type"].as_str().unwrap_or_default()
    }

    fn choices(&self) -> Option<Vec<Json>> {
        let booleans = (self.type_name() == "boolean").then(|| vec![json!(true), json!(false)]);
        self.schema["enum"].as_array().cloned().or(booleans)
    }

    pub fn field(&self, text: &str) -> Field {
        let input = match (self.choices(), self.type_name()) {
            (Some(choices), _) => {
                let label = |choice: &Json| {
                    choice
                        .as_str()
                        .map_or_else(|| choice.to_string(), str::to_owned)
                };
                let choices = choices
                    .iter()
                    .map(|choice| (choice.to_string(), label(choice)));
                Input::Choice([Default::default()].into_iter().chain(choices).collect())
            }
            (None, "integer" | "number") => Input::Line,
            (None, _) => Input::Lines,
        };
        Field::new(self.field_name(), &self.name, text, input).hint(self.hint())
    }

    fn hint(&self) -> String {
        let kind = match self.type_name() {
            "string" if self.schema["contentEncoding"] == "base64" => "Base64-encoded bytes",
            "string" => "text",
            "integer" => "integer",
            "number" => "number",
            "boolean" => "true or false",
            "array" => "JSON array",
            "object" => "JSON object",
            _ => "JSON or text",
        };
        let need = match (self.is_required, self.schema.get("default")) {
            (true, _) => "required".to_owned(),
            (false, Some(default)) => format!("default {default}"),
            (false, None) => "optional".to_owned(),
        };
        let limits = LIMITS
            .iter()
            .filter_map(|keyword| Some(format!("{keyword} {}", self.schema.get(keyword)?)));
        let facts: Vec<_> = [kind.to_owned(), need].into_iter().chain(limits).collect();
        let description = self.schema["description"].as_str().unwrap_or_default();
        format!("{description} ({})", facts.join(", "))
            .trim_start()
            .to_owned()
    }

    /// The argument for the text of the field. `None` if the tool shall use its default.
    pub fn value(&self, text: &str) -> Result<Option<Json>, String> {
        // Browsers send line breaks as Windows writes them.
        let (text, name) = (text.replace("\r\n", "\n"), &self.name);
        let is_text = self.type_name() == "string" && self.choices().is_none();
        let is_empty = if is_text {
            text.is_empty()
        } else {
            text.trim().is_empty()
        };
        if is_empty && !self.is_required {
            return Ok(None);
        }
        if is_text && self.schema["contentEncoding"] == "base64" {
            let digits: String = text.split_whitespace().collect();
            return Ok(Some(json!({"__snakepit_bytes__": digits})));
        }
        match (
            argument_from_text(&text, self.type_name()),
            self.type_name(),
        ) {
            // A field for text needs no quotes, so those in it belong to the text.
            _ if is_text => Ok(Some(text.into())),
            _ if is_empty => Err(format!("{name} is required.")),
            (value, "integer" | "number") if !value.is_number() => {
                Err(format!("{name} must be a number, such as 2 or 0.5."))
            }
            (_, "array" | "object") if let Err(error) = json::read(&text) => {
                Err(format!("{name} is not valid JSON: {error}."))
            }
            (value, _) => Ok(Some(value)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typed_text_becomes_what_the_schema_asks_for() {
        let optional_text = json!({"anyOf": [{"type": "string"}, {"type": "null"}]});
        for (schema, text, expected) in [
            (optional_text.clone(), "1.10", Ok(Some(json!("1.10")))),
            (optional_text.clone(), " a\r\nb", Ok(Some(json!(" a\nb")))),
            (optional_text, "", Ok(None)),
            (
                json!({"type": "string", "enum": ["a"]}),
                "\"a\"",
                Ok(Some(json!("a"))),
            ),
            (json!({"type": "number"}), " 0.5 ", Ok(Some(json!(0.5)))),
            (json!({"type": "number"}), "0,5", Err("x must be a number")),
            (json!({"type": "array"}), "[1,", Err("x is not valid JSON")),
            (json!({}), "[1]", Ok(Some(json!([1])))),
            (json!({}), "a word", Ok(Some(json!("a word")))),
        ] {
            let spec = ToolSpec {
                input_schema_json: json!({"type": "object", "properties": {"x": schema}})
                    .to_string(),
                ..ToolSpec::default()
            };
            match (parameters(&spec)[0].value(text), expected) {
                (Err(error), Err(start)) => assert!(error.starts_with(start), "{error}"),
                (value, expected) => assert_eq!(value, expected.map_err(str::to_owned)),
            }
        }
    }
}
