//! Decodes the arguments and results that events hold as bytes. Verifiers repeat this for whatever a client has sent, so
//! the rules in proto/evidence-format.md cover all bytes, and never change.

use miniz_oxide::inflate::{TINFLStatus, decompress_to_vec_zlib_with_limit};
use prost::Message as _;
use prost_types::Any;
use serde_json::{Map, Value as Json, json};
use snakepit_machine::{Array, Dtype, Payload, Value};
use snakepit_proto::bridge::{ExecuteToolRequest, ExecuteToolResponse, ToolChunk};
use snakepit_proto::events::schema::{Content, Wire, shape};
use snakepit_proto::session::StepResult;
use snakepit_proto::values::{bytes_to_json, is_packed, parse_json, to_json_text};

/// Decoded values by the names of their fields.
pub(crate) type Values = Map<String, Json>;

/// Converts a value and its binary payload: [`exported_value`] or [`displayed_value`].
pub(super) type Decoder = fn(&Any, &[u8]) -> Json;

/// The message that a field of bytes holds.
#[derive(Clone, Copy)]
enum Encoding {
    Request,
    Response,
    Chunk,
    StepResult,
}

/// The fields that hold values. python/src/snakepit/verify/_values.py has the same table, and a test compares them.
const VALUE_FIELDS: &[(&str, &str, Encoding)] = &[
    ("CallStarted", "arguments", Encoding::Request),
    ("CallEnded", "result", Encoding::Response),
    ("CallChunksPut", "chunks", Encoding::Chunk),
    ("JobSubmitted", "arguments", Encoding::Request),
    ("JobStepStored", "result", Encoding::StepResult),
    ("JobEntryRecorded", "arguments", Encoding::StepResult),
    ("JobEntryRecorded", "result", Encoding::StepResult),
    ("JobAnswered", "value", Encoding::StepResult),
];

/// Encrypted bytes begin with this.
const SEALED: &[u8] = b"snakepit-sealed/";

/// The payload of a step that has changed a transaction begins with this line, which is not part of its result.
const STEP_WRITES: &[u8] = br#"{"versions":{"__snakepit_bytes__":"#;
/// A compressed value of this size or more stays compressed.
const INFLATED_BYTES_MAX: usize = 16 << 20;

/// Whether events of a kind can hold values.
pub(crate) fn has_values(kind: &str) -> bool {
    VALUE_FIELDS.iter().any(|(event, ..)| *event == kind)
}

/// The values of an event for display, except for encrypted ones.
pub(crate) fn values_of(payload: &Payload) -> Values {
    if !has_values(payload.name()) {
        return Values::new();
    }
    let mut bytes = Vec::new();
    payload.encode(&mut bytes);
    let (Some((_, Content::Bytes(bytes))), Some(shape)) =
        (Wire(&bytes).field(), shape(payload.name()))
    else {
        return Values::new();
    };
    let mut values = Values::new();
    let mut rest = Wire(bytes);
    while let Some((number, content)) = rest.field() {
        if let (Content::Bytes(bytes), Some(field)) = (content, shape.fields.get(&number)) {
            add_field(
                &mut values,
                payload.name(),
                &field.name,
                bytes,
                displayed_value,
            );
        }
    }
    values
}

/// Add the content of an event's field, if it holds a value.
pub(super) fn add_field(
    values: &mut Values,
    kind: &str,
    field: &str,
    bytes: &[u8],
    value: Decoder,
) {
    let mut rows = VALUE_FIELDS.iter();
    if let Some((.., encoding)) = rows.find(|row| row.0 == kind && row.1 == field)
        && !bytes.is_empty()
        && !bytes.starts_with(SEALED)
    {
        // Bytes that aren't this message have no value, but still appear as bytes.
        let _ = decode(values, field.to_owned(), *encoding, bytes, value);
    }
}

fn decode(
    values: &mut Values,
    name: String,
    encoding: Encoding,
    bytes: &[u8],
    value: Decoder,
) -> Result<(), prost::DecodeError> {
    match encoding {
        Encoding::Request => {
            let request = ExecuteToolRequest::decode(bytes)?;
            if !request.parameters_if_declared.is_empty() {
                let optional = request.parameters_if_declared.iter();
                let optional = optional.map(|(name, any)| (name.clone(), value(any, &[])));
                values.insert(format!("{name}_if_declared"), optional.collect());
            }
            values.insert(name, decode_arguments(request, value).into());
        }
        Encoding::Response => {
            let response = ExecuteToolResponse::decode(bytes)?;
            if response.success {
                let any = response.result.unwrap_or_default();
                values.insert(name, value(&any, &response.binary_result));
            } else {
                let error = match response.error {
                    Some(error) => json!({"type": error.r#type, "message": error.message}),
                    None => json!({"type": "", "message": response.error_message}),
                };
                values.insert("error".into(), error);
            }
        }
        Encoding::Chunk => {
            if let Some(item) = chunk_value(&ToolChunk::decode(bytes)?)
                && let Json::Array(items) = values.entry(name).or_insert(json!([]))
            {
                items.push(item);
            }
        }
        Encoding::StepResult => {
            let result = StepResult::decode(bytes)?;
            let text = inflated_start(&result, INFLATED_BYTES_MAX);
            let text = text.filter(|text| text.len() < INFLATED_BYTES_MAX);
            let payload = without_writes(&result.binary_value);
            let decoded = text.and_then(|text| parse_json(&text));
            let any = result.value.unwrap_or_default();
            values.insert(name, decoded.unwrap_or_else(|| value(&any, payload)));
        }
    }
    Ok(())
}

/// The arguments of a call by name, for display.
pub(crate) fn arguments(request: ExecuteToolRequest) -> Values {
    decode_arguments(request, displayed_value)
}

fn decode_arguments(mut request: ExecuteToolRequest, value: Decoder) -> Values {
    let mut arguments = Values::new();
    for (name, any) in request.parameters {
        let payload = request.binary_parameters.remove(&name).unwrap_or_default();
        arguments.insert(name, value(&any, &payload));
    }
    for (name, payload) in request.binary_parameters {
        arguments.insert(name, bytes_to_json(&payload));
    }
    arguments
}

/// `None` if the chunk only marks the end of its stream.
fn chunk_value(chunk: &ToolChunk) -> Option<Json> {
    if chunk.data.is_empty() && chunk.is_final {
        return None;
    }
    Some(match chunk.metadata.get("content_type") {
        Some(kind) if kind == "application/octet-stream" => bytes_to_json(&chunk.data),
        _ => parse_json(&chunk.data).unwrap_or_else(|| text_or_bytes(&chunk.data)),
    })
}

/// A value as its tool saw it. The export format differs in one case: it reads a packed wrapper as JSON if it can.
pub(super) fn displayed_value(any: &Any, payload: &[u8]) -> Json {
    if payload.is_empty()
        && is_packed(any)
        && let Some(content) = wrapped(&any.type_url, &any.value)
    {
        return content;
    }
    exported_value(any, payload)
}

/// A value by the rules of the export format.
pub(super) fn exported_value(any: &Any, payload: &[u8]) -> Json {
    let url = &any.type_url;
    if url.ends_with(".binary") {
        return array(&any.value, payload).unwrap_or_else(|| bytes_to_json(payload));
    }
    if url.ends_with(".bytes") {
        return bytes_to_json(if payload.is_empty() {
            &any.value
        } else {
            payload
        });
    }
    if any.value.is_empty() && !payload.is_empty() {
        return bytes_to_json(payload);
    }
    let decoded = parse_json(&any.value).or_else(|| wrapped(url, &any.value));
    match decoded {
        Some(decoded) => decoded,
        None if any.value.is_empty() => Json::Null,
        None => text_or_bytes(&any.value),
    }
}

/// The payload of a step's result, without the line of [`STEP_WRITES`].
fn without_writes(payload: &[u8]) -> &[u8] {
    let line_end = || payload.iter().position(|byte| *byte == b'\n');
    let end = payload.starts_with(STEP_WRITES).then(line_end).flatten();
    end.map_or(payload, |end| &payload[end + 1..])
}

/// The first `bytes_max` bytes of the JSON of a step's result, if that is compressed. Workers compress large results that
/// contain objects or streams. The description of the types may follow in the payload, as a second zlib stream.
pub fn inflated_start(result: &StepResult, bytes_max: usize) -> Option<Vec<u8>> {
    let any = result.value.as_ref()?;
    let kinds = [".snapshot", ".stream", ".async_stream"];
    if !any.value.is_empty() || !kinds.iter().any(|kind| any.type_url.ends_with(kind)) {
        return None;
    }
    match decompress_to_vec_zlib_with_limit(without_writes(&result.binary_value), bytes_max) {
        Ok(text) => Some(text),
        Err(error) => (error.status == TINFLStatus::HasMoreOutput).then_some(error.output),
    }
}

fn text_or_bytes(bytes: &[u8]) -> Json {
    str::from_utf8(bytes).map_or_else(|_| bytes_to_json(bytes), Json::from)
}

fn array(description: &[u8], data: &[u8]) -> Option<Json> {
    let description = parse_json(description).filter(|it| it["binary_format"] == "raw")?;
    let dtype = Dtype::from_name(description["dtype"].as_str()?)?;
    let shape = description["shape"].as_array()?.iter().map(Json::as_u64);
    let array = Array::new(dtype, shape.collect::<Option<_>>()?, data.to_vec());
    to_json(&Value::Array(array.ok()?))
}

/// The content of a wrapper such as `google.protobuf.Int64Value`, if it has at most its one field.
fn wrapped(url: &str, bytes: &[u8]) -> Option<Json> {
    let (_, name) = url.rsplit_once("google.protobuf.")?;
    let mut rest = Wire(bytes);
    let content = match (name, bytes) {
        ("DoubleValue" | "FloatValue", []) => return to_json(&Value::Float(0.0)),
        ("DoubleValue", [0x09, number @ ..]) => {
            return to_json(&Value::Float(f64::from_le_bytes(number.try_into().ok()?)));
        }
        ("FloatValue", [0x0d, number @ ..]) => {
            let number = f32::from_le_bytes(number.try_into().ok()?);
            return to_json(&Value::Float(number.into()));
        }
        ("StringValue", []) => Content::Bytes(&[]),
        (_, []) => Content::Number(0),
        (_, [0x08 | 0x0a, ..]) => rest.field()?.1,
        _ => return None,
    };
    match (name, content) {
        _ if !rest.0.is_empty() => None,
        ("StringValue", Content::Bytes(text)) => Some(text_or_bytes(text)),
        ("BoolValue", Content::Number(number)) => Some((number != 0).into()),
        ("Int32Value" | "Int64Value", Content::Number(number)) => Some(number.cast_signed().into()),
        ("UInt32Value" | "UInt64Value", Content::Number(number)) => Some(number.into()),
        _ => None,
    }
}

fn to_json(value: &Value) -> Option<Json> {
    parse_json(to_json_text(value).as_bytes())
}
