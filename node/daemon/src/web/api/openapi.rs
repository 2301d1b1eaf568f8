//! Generates the OpenAPI 3.1 document. `schemars` derives the schemas from the routes' types.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};
use snakepit_proto::bridge::{SessionUse, ToolSpec};
use snakepit_proto::tools::ANY_TOOL;

use super::caller::{IDEMPOTENCY_KEY_HEADER, IF_MATCH, IF_NONE_MATCH};
use super::problem::{self, Problem};
use super::route::{CALL, Route, STREAM, SUBMIT};
use super::tool_schema::{Models, SchemaSource, identifier};
use super::{form_schema, multipart};

/// The characters to percent-encode in a URL component.
pub(super) const URL_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-').remove(b'.');

pub(super) fn describe(routes: &[Route], tools: impl Iterator<Item = ToolSpec>) -> Value {
    let settings = SchemaSettings::draft2020_12()
        .with(|settings| settings.definitions_path = "/components/schemas".into());
    let mut inputs = settings.clone().into_generator();
    let mut outputs = settings.for_serialize().into_generator();
    let mut paths = json!({});
    for route in routes {
        paths[route.path][route.verb.to_lowercase()] = operation(route, &mut inputs, &mut outputs);
    }
    let problem = json!({problem::MEDIA_TYPE: {"schema": outputs.subschema_for::<Problem>()}});
    let mut schemas = inputs.take_definitions(true);
    schemas.extend(outputs.take_definitions(true));
    schemas.values_mut().for_each(use_standard_formats);
    use_standard_formats(&mut paths);
    let mut components = json!({
        "responses": {"Problem": {"description": "The request failed.", "content": problem}},
        "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
    });
    // Clients normalize `.` and `..` out of a path.
    let tools = tools.filter(|tool| ![ANY_TOOL, ".", ".."].contains(&tool.name.as_str()));
    let schemas = add_tools(&Vec::from_iter(tools), schemas, &mut paths, &mut components);
    components["schemas"] = schemas.into();
    json!({
        "openapi": "3.1.0",
        "info": {"title": "Snakepit", "version": env!("CARGO_PKG_VERSION")},
        "security": [{"token": []}, {}],
        "paths": paths,
        "components": components,
    })
}

/// OpenAPI only has signed integer formats, and code generators treat any other format as 32 bits.
fn use_standard_formats(part: &mut Value) {
    match part {
        Value::Array(items) => items.iter_mut().for_each(use_standard_formats),
        Value::Object(fields) => {
            for (name, value) in fields {
                match (name.as_str(), value.as_str()) {
                    ("format", Some("uint" | "uint64")) => *value = "int64".into(),
                    ("format", Some("uint8" | "uint16" | "uint32")) => *value = "int32".into(),
                    _ => use_standard_formats(value),
                }
            }
        }
        _ => {}
    }
}

fn operation(route: &Route, inputs: &mut SchemaGenerator, outputs: &mut SchemaGenerator) -> Value {
    let query = (route.query)(inputs).to_value();
    let properties = query["properties"].as_object().into_iter().flatten();
    let required = query["required"].as_array();
    let query_parameters = properties.map(|(name, schema)| {
        let is_required = required.is_some_and(|all| all.contains(&json!(name)));
        parameter(name, schema.clone(), is_required)
    });
    let parameters: Value = query_parameters
        .chain(route.headers.iter().copied().map(header))
        .collect();
    let mut responses = (route.responses)(outputs);
    responses["default"] = json!({"$ref": "#/components/responses/Problem"});
    if route.verb == "GET" && route.headers.contains(&IF_NONE_MATCH) {
        responses["304"] =
            json!({"description": "Not modified: the variable still has this ETag."});
    }
    let mut operation = json!({"operationId": route.name, "summary": route.summary, "parameters": parameters, "responses": responses});
    if let Some(schema) = (route.body)(inputs) {
        let content = json!({"application/json": {"schema": schema}});
        operation["requestBody"] = json!({"required": route.needs_body, "content": content});
    }
    operation
}

fn parameter(name: &str, mut schema: Value, is_required: bool) -> Value {
    // An optional field is nullable, but a query can't express null.
    if let Some(first) = schema["type"].get(0).cloned() {
        schema["type"] = first;
    }
    let mut parameter = json!({"name": name, "in": "query", "required": is_required});
    if let Some(keywords) = schema.as_object_mut() {
        keywords.retain(|_, value| !value.is_null() && value != "");
        if let Some(description) = keywords.remove("description") {
            parameter["description"] = description;
        }
    }
    parameter["schema"] = schema;
    parameter
}

fn header(name: &str) -> Value {
    let description = match name {
        IDEMPOTENCY_KEY_HEADER => {
            "A unique random string. Retries with the same key take effect only once."
        }
        IF_MATCH => "Write only if the variable has this ETag.",
        IF_NONE_MATCH => {
            "For a read, the ETag of your cached copy. For a write, `*` to require that the variable does not exist."
        }
        _ => "Resume the stream after the event with this id.",
    };
    json!({"name": name, "in": "header", "description": description, "schema": {"type": "string"}})
}

/// Adds an operation for each way of running each tool. Returns `schemas` with the tools' schemas added.
fn add_tools(
    tools: &[ToolSpec],
    schemas: Map<String, Value>,
    paths: &mut Value,
    components: &mut Value,
) -> Map<String, Value> {
    let generic_schema = schemas.get("CallResult").cloned().unwrap_or_default();
    let sources = |root: fn(&ToolSpec) -> Value, is_result| {
        Vec::from_iter(tools.iter().map(|tool| SchemaSource {
            tool: &tool.name,
            root: root(tool),
            is_result,
        }))
    };
    let inputs = sources(|tool| tool.input_schema().1, false);
    let outputs = sources(ToolSpec::output_schema, true);
    // If names collide, the first schema keeps its name: the API's own come first, then arguments, then results.
    let mut models = Models::new(schemas);
    let arguments = Vec::from_iter(inputs.iter().map(|source| models.add(source)));
    let results = Vec::from_iter(outputs.iter().map(|source| models.add(source)));
    for ((tool, arguments), result) in tools.iter().zip(arguments).zip(results) {
        let is_required = arguments["required"].get(0).is_some();
        let form = form_schema::describe(&arguments);
        let schema = models.insert(&format!("{} arguments", tool.name), arguments);
        let mut content = json!({"application/json": {"schema": schema}});
        // Generated clients choose the media type by the body's class, so the form needs its own.
        if let Some((form, encoding)) = form {
            let schema = models.insert(&format!("{} form", tool.name), form);
            content[multipart::MEDIA_TYPE] = json!({"schema": schema});
            if !encoding.is_empty() {
                content[multipart::MEDIA_TYPE]["encoding"] = encoding.into();
            }
        }
        components["requestBodies"][identifier(&tool.name)] =
            json!({"required": is_required, "content": content});
        // Code generators have no type for a bare null.
        let result = Some(result).filter(|schema| schema.is_object() && schema["type"] != "null");
        // A generator's output schema describes its items. Its result may have another type, so that stays untyped.
        let response = result.clone().filter(|_| !tool.yields()).map(|schema| {
            let mut typed_schema = generic_schema.clone();
            typed_schema["properties"]["result"] = schema;
            models.insert(&format!("{} call result", tool.name), typed_schema)
        });
        add_operations(tool, response.as_ref(), result.as_ref(), paths);
    }
    models.into_schemas()
}

/// Specializes the generic call, stream and submit operations for a tool. `response` is the schema of its call results,
/// and `item` that of its stream items.
fn add_operations(
    tool: &ToolSpec,
    response: Option<&Value>,
    item: Option<&Value>,
    paths: &mut Value,
) {
    let name = identifier(&tool.name);
    let is_durable = tool.durable.is_some();
    let modes = [
        (CALL, "call", is_durable || !tool.only_streams()),
        (STREAM, "stream", tool.supports_streaming),
        (SUBMIT, "submit", true),
    ];
    for (path, verb, _) in modes.into_iter().filter(|(.., is_supported)| *is_supported) {
        let mut operation = paths[path]["post"].clone();
        operation["operationId"] = format!("{verb}_{name}").into();
        operation["description"] = tool.description.as_str().into();
        operation["tags"] = json!(["tools"]);
        operation["requestBody"] = json!({"$ref": format!("#/components/requestBodies/{name}")});
        for (pointer, schema) in [
            ("/responses/200/content/application~1json/schema", response),
            ("/responses/200/content/text~1event-stream/x-message", item),
        ] {
            if let Some((generic_schema, schema)) = operation.pointer_mut(pointer).zip(schema) {
                generic_schema.clone_from(schema);
            }
        }
        if let Some(parameters) = operation["parameters"].as_array_mut() {
            parameters.retain(|parameter| parameter["name"] != "tool");
            for session in parameters.iter_mut().filter(|it| it["name"] == "session") {
                session["required"] = (tool.session_use() == SessionUse::Required).into();
            }
        }
        paths[format!("{path}/{}", utf8_percent_encode(&tool.name, URL_ESCAPES))]["post"] =
            operation;
    }
}
