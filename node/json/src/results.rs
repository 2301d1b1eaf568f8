//! Converts tool results and stream chunks to JSON text, with markers intact. Values that are already JSON are passed
//! through verbatim.

use std::borrow::Cow;

use prost_types::Any;
use serde_json::json;
use snakepit_proto::bridge::ToolChunk;
use snakepit_proto::values::{BadValue, any_to_json, bytes_to_json};

use crate::text::Text;

/// Converts a protobuf value, or its binary payload, to JSON text.
pub fn value_text<'a>(value: Option<&'a Any>, payload: &[u8]) -> Result<Cow<'a, str>, BadValue> {
    let own = value.filter(|any| !any.type_url.contains("google.protobuf") && payload.is_empty());
    match own.and_then(|any| Text::parse(&any.value).ok()) {
        Some(text) => Ok(text.as_str().into()),
        None => Ok(any_to_json(value, payload)?.to_string().into()),
    }
}

/// Converts a chunk to JSON text. Returns `None` if it only marks the end of its stream.
pub fn chunk_text(chunk: &ToolChunk) -> Option<Cow<'_, str>> {
    let data = &chunk.data;
    if data.is_empty() && chunk.is_final {
        return None;
    }
    let content_type = chunk.metadata.get("content_type");
    let is_bytes = content_type.is_some_and(|name| name == "application/octet-stream");
    Some(match (Text::parse(data), std::str::from_utf8(data)) {
        (Ok(text), _) if !is_bytes => text.as_str().into(),
        (_, Ok(text)) if !is_bytes => json!(text).to_string().into(),
        _ => bytes_to_json(data).to_string().into(),
    })
}
