//! Describes a tool's form for OpenAPI. A form can't express all of JSON, and clients silently mangle what it can't: they send
//! null as `None`, join a list with commas, and flatten nested lists.

use serde_json::{Map, Value, json};

/// The schema and the `encoding` of a form with these arguments. `None` if none of them is a file or a list of files.
pub(super) fn describe(arguments: &Value) -> Option<(Value, Map<String, Value>)> {
    let properties = arguments["properties"].as_object()?;
    properties.values().find_map(file_schema)?;
    let (mut form, mut encodings) = (arguments.clone(), Map::new());
    for (name, argument) in properties {
        let (mut field, encoding) = match file_schema(argument) {
            Some(file) => (file, None),
            None => field_schema(argument),
        };
        if let Some(description) = argument.get("description") {
            field["description"] = description.clone();
        }
        // A caller sends null by omitting the field.
        if branches(argument).iter().any(is_nullable)
            && let Some(required) = form.get_mut("required").and_then(Value::as_array_mut)
        {
            required.retain(|required| required != name);
        }
        let required = form["required"].as_array();
        let is_required = required.is_some_and(|names| names.iter().any(|it| it == name));
        if let Some(example) = empty_example(&field, is_required) {
            field["example"] = example;
        }
        form["properties"][name] = field;
        encodings.extend(encoding.map(|encoding| (name.clone(), encoding)));
    }
    Some((form, encodings))
}

/// Without an example or a default, Swagger UI fills in a value such as `string` or 0, and sends it if the user leaves it there.
fn empty_example(field: &Value, is_required: bool) -> Option<Value> {
    if field["items"]["format"] == "binary" {
        Some(json!([]))
    } else if is_required || field["format"] == "binary" || field.get("default").is_some() {
        None
    } else if branches(field).iter().any(is_list) {
        Some(json!([]))
    } else {
        Some(json!(""))
    }
}

fn file_schema(schema: &Value) -> Option<Value> {
    let file = json!({"type": "string", "format": "binary"});
    if schema["contentEncoding"] == "base64" {
        Some(file)
    } else if schema["items"]["contentEncoding"] == "base64" {
        Some(json!({"type": "array", "items": file}))
    } else {
        schema["anyOf"].as_array()?.iter().find_map(file_schema)
    }
}

/// The schema of any other field, and its encoding if it needs one.
fn field_schema(argument: &Value) -> (Value, Option<Value>) {
    let (mut choices, mut encoding) = (without_null(argument), None);
    for choice in &mut choices {
        if is_untyped(choice) {
            *choice = json!({"type": "string"});
        } else if is_list(choice) && has_flat_items(choice) {
            if let Some(items) = choice.get_mut("items") {
                *items = union(without_null(items));
            }
            encoding.get_or_insert(json!({"style": "form", "explode": true}));
        } else if is_list(choice) {
            *choice = json!({"type": "string", "contentMediaType": "application/json", "contentSchema": choice});
            encoding = Some(json!({"contentType": "application/json"}));
        }
    }
    let mut field = union(choices);
    if let Some(keywords) = field.as_object_mut() {
        keywords.remove("default");
        // The default of a list isn't valid for its text.
        let default = argument.get("default").filter(|it| !it.is_null());
        let is_typed =
            !is_untyped(argument) && encoding.as_ref().is_none_or(|it| it["explode"] == true);
        if let Some(default) = default.filter(|_| is_typed) {
            keywords.insert("default".into(), default.clone());
        }
    }
    (field, encoding)
}

/// The members of a union, or else the schema itself.
fn branches(schema: &Value) -> Vec<Value> {
    match schema["anyOf"].as_array() {
        Some(members) => members.iter().flat_map(branches).collect(),
        None => vec![schema.clone()],
    }
}

fn union(mut branches: Vec<Value>) -> Value {
    branches.dedup();
    match branches.len() {
        0 => json!({}),
        1 => branches.remove(0),
        _ => json!({"anyOf": branches}),
    }
}

fn without_null(schema: &Value) -> Vec<Value> {
    let mut branches = branches(schema);
    branches.retain(|branch| branch["type"] != "null");
    for branch in &mut branches {
        for (keyword, null) in [("type", json!("null")), ("enum", Value::Null)] {
            if let Some(values) = branch.get_mut(keyword).and_then(Value::as_array_mut) {
                values.retain(|value| *value != null);
            }
        }
    }
    branches
}

fn is_nullable(schema: &Value) -> bool {
    let values = schema["enum"].as_array();
    has_type(schema, "null") || values.is_some_and(|values| values.contains(&Value::Null))
}

fn is_list(schema: &Value) -> bool {
    has_type(schema, "array")
}

fn has_type(schema: &Value, name: &str) -> bool {
    let names = schema["type"].as_array();
    schema["type"] == name || names.is_some_and(|names| names.contains(&name.into()))
}

fn is_untyped(schema: &Value) -> bool {
    let keywords = ["type", "$ref", "enum", "const", "anyOf", "oneOf", "allOf"];
    keywords.iter().all(|keyword| schema.get(keyword).is_none())
}

/// Whether one field for each item keeps a list intact. That loses the nesting of lists, and the types of untyped items.
fn has_flat_items(list: &Value) -> bool {
    let items = match list["prefixItems"].as_array() {
        Some(items) => items.iter().flat_map(branches).collect(),
        None => branches(&list["items"]),
    };
    !items.iter().any(|item| is_list(item) || is_untyped(item))
}
