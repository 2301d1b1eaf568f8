//! Finds the MCP content blocks in a tool's result, whether they come from a `Content` or from the MCP Python SDK.
//!
//! SDK objects arrive as maps with all of their fields. Null fields and Python-only field names distinguish them from
//! ordinary maps.

use jsonschema::JsonType;
use serde_json::json;
use snakepit_machine::json::DEPTH_MAX;

use crate::text::{Edits, Text};
use crate::{digits, markers};

/// The fields of the SDK's block and result types, in its versions 1 and 2.
const BLOCK_FIELDS: [&str; 14] = [
    "type",
    "text",
    "data",
    "mime_type",
    "mimeType",
    "resource",
    "uri",
    "name",
    "title",
    "description",
    "size",
    "icons",
    "annotations",
    "meta",
];
const RESULT_FIELDS: [&str; 7] = [
    "content",
    "structured_content",
    "structuredContent",
    "is_error",
    "isError",
    "result_type",
    "meta",
];

/// A fast check for whether a value may contain markers or blocks. Most contain neither.
pub fn may_be_special(value: &str) -> bool {
    value.contains(markers::PREFIX) || value.contains("\"meta\":")
}

/// Builds the JSON for a text block.
pub fn text_block(text: &str) -> String {
    quoted_block(&json!(text).to_string())
}

/// Builds a text block from a string's content, or from the JSON of any other value.
pub fn block_of(value: Text<'_>) -> String {
    match value.kind() {
        JsonType::String => quoted_block(value.as_str()),
        _ => text_block(value.as_str()),
    }
}

fn quoted_block(string: &str) -> String {
    format!(r#"{{"text":{string},"type":"text"}}"#)
}

/// A complete tool result from the SDK or FastMCP.
pub struct SdkResult<'a> {
    /// The list of content blocks.
    pub blocks: Text<'a>,
    /// The structured content, if any.
    pub structured: Option<Text<'a>>,
    /// Whether the tool reports a failure.
    pub is_error: bool,
}

impl<'a> SdkResult<'a> {
    /// Returns `None` if the value doesn't look like an SDK result.
    pub fn of(value: Text<'a>) -> Option<Self> {
        has_fields(value, &RESULT_FIELDS, &["meta"]).then_some(())?;
        let either = |one, other| value.get(one).or_else(|| value.get(other));
        let structured = either("structured_content", "structuredContent")?;
        Some(Self {
            blocks: value.get("content").filter(|list| {
                list.kind() == JsonType::Array
                    && list.items().all(|item| item.get("type").is_some())
            })?,
            structured: (structured.kind() == JsonType::Object).then_some(structured),
            is_error: either("is_error", "isError").is_some_and(|flag| flag.as_str() == "true"),
        })
    }
}

fn has_fields(map: Text<'_>, allowed: &[&str], required: &[&str]) -> bool {
    map.members()
        .all(|(key, _)| allowed.contains(&&*key.name()))
        && required.iter().all(|name| map.get(name).is_some())
}

/// Returns the blocks that this value represents, or `None` if it is an ordinary value. The error says why a block is
/// invalid.
pub fn blocks_of(value: Text<'_>) -> Option<Result<Vec<String>, String>> {
    if let Some(list) = value
        .get(markers::BLOCKS)
        .filter(|list| list.kind() == JsonType::Array)
    {
        return Some(list.items().map(block).collect());
    }
    has_fields(value, &BLOCK_FIELDS, &["type", "annotations", "meta"]).then_some(())?;
    let is_map_or_null = |name| {
        value
            .get(name)
            .is_some_and(|field| field.is_null() || field.kind() == JsonType::Object)
    };
    (is_map_or_null("annotations") && is_map_or_null("meta")).then_some(())?;
    // Report a broken image or audio block, which would otherwise reach the model as a long string. Any other invalid
    // block may be an ordinary map that only looks like one.
    let is_media = value.get("data").is_some()
        && value
            .get("type")
            .is_some_and(|kind| ["image", "audio"].contains(&&*kind.name()));
    match block(value) {
        Err(_) if !is_media => None,
        block => Some(block.map(|block| vec![block])),
    }
}

/// Validates a block, renames its fields to their MCP names, and removes nulls.
pub fn block(value: Text<'_>) -> Result<String, String> {
    let block = with_mcp_field_names(value, true);
    let text = Text::trusted(&block);
    let kind = text.get("type").map(Text::name).unwrap_or_default();
    let resource = text.get("resource").unwrap_or(text);
    let (holder, fields): (_, &[&str]) = match &*kind {
        "text" => (text, &["text"]),
        "image" | "audio" => (text, &["data", "mimeType"]),
        "resource_link" => (text, &["uri", "name"]),
        "resource" if text.get("resource").is_none() => {
            return Err("a block lacks its resource".into());
        }
        "resource" if resource.get("text").is_some() => (resource, &["uri", "text"]),
        "resource" => (resource, &["uri", "blob"]),
        other => return Err(format!("a block has the unknown type {other:.100}")),
    };
    for name in fields {
        let field = holder
            .get(name)
            .filter(|field| field.kind() == JsonType::String);
        let field =
            field.ok_or_else(|| format!("a block of the type {kind} lacks the text {name}"))?;
        if ["data", "blob"].contains(name) && digits::decode(&field.name()).is_none() {
            return Err(format!(
                "a block of the type {kind} has {name} that is not Base64"
            ));
        }
    }
    Ok(block)
}

fn with_mcp_field_names(map: Text<'_>, is_block: bool) -> String {
    let field = |(key, value): (Text<'_>, Text<'_>)| {
        let name = key.name();
        let value = match (&*name, value.kind()) {
            ("resource" | "annotations", JsonType::Object) if is_block => {
                with_mcp_field_names(value, false)
            }
            ("icons", JsonType::Array) if is_block => {
                let icons = value.items().map(|icon| with_mcp_field_names(icon, false));
                format!("[{}]", icons.collect::<Vec<_>>().join(","))
            }
            _ => without_markers(value),
        };
        let key = match &*name {
            "mime_type" => "\"mimeType\"",
            "last_modified" => "\"lastModified\"",
            "meta" => "\"_meta\"",
            _ => key.as_str(),
        };
        format!("{key}:{value}")
    };
    let fields = map.members().filter(|(_, value)| !value.is_null());
    format!("{{{}}}", fields.map(field).collect::<Vec<_>>().join(","))
}

/// Converts a value to plain JSON, leaving any blocks in place.
pub fn without_markers(value: Text<'_>) -> String {
    let plain = Plain::of(value, None).ok().flatten();
    plain.unwrap_or_else(|| value.as_str().to_owned())
}

/// Rewrites a value as plain JSON: bytes become Base64 strings, non-finite floats become null, and escaped keys are
/// restored.
pub struct Plain<'a> {
    edits: Edits<'a>,
    blocks: Option<&'a mut Vec<String>>,
}

impl<'a> Plain<'a> {
    /// Returns the rewritten text, or `None` if nothing changed. If `blocks` is given, content blocks are moved into it
    /// and replaced with numbered placeholders.
    pub fn of(
        value: Text<'a>,
        blocks: Option<&'a mut Vec<String>>,
    ) -> Result<Option<String>, String> {
        let edits = Edits::new(value);
        let mut plain = Self { edits, blocks };
        plain.visit(value, 0)?;
        Ok(plain.edits.finish())
    }

    fn visit(&mut self, value: Text<'a>, depth: usize) -> Result<(), String> {
        let is_container = matches!(value.kind(), JsonType::Array | JsonType::Object);
        if !is_container || depth > DEPTH_MAX || !may_be_special(value.as_str()) {
            return Ok(());
        }
        if let Some(blocks) = &mut self.blocks
            && let Some(found) = blocks_of(value)
        {
            let first = blocks.len() + 1;
            blocks.extend(found?);
            let numbers: Vec<_> = (first..=blocks.len())
                .map(|number| number.to_string())
                .collect();
            *self.edits.replace(value) += &format!("\"<attachment {}>\"", numbers.join(", "));
            return Ok(());
        }
        let mut members = value.members();
        if let (Some((key, content)), None) = (members.next(), members.next()) {
            let plain = match &*key.name() {
                markers::FLOAT => Some("null"),
                markers::BYTES => Some(content.as_str()),
                _ => None,
            };
            if let Some(plain) = plain {
                self.edits.replace(value).push_str(plain);
                return Ok(());
            }
        }
        for (key, member) in value.members() {
            if let Some(original) = markers::unescaped(&key.name()) {
                *self.edits.replace(key) += &json!(original).to_string();
            }
            self.visit(member, depth + 1)?;
        }
        value
            .items()
            .try_for_each(|item| self.visit(item, depth + 1))
    }
}
