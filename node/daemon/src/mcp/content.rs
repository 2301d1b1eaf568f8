//! The result of a call in the form of MCP: blocks of content for the model, and the value for programs.

use std::collections::VecDeque;
use std::fmt;

use serde_json::{Value as Json, json};
use snakepit_machine::json;
use snakepit_proto::bridge::{ExecuteToolResponse, ToolChunk};
use snakepit_proto::values::{any_to_json, bytes_to_json, parse_json};
use tonic::Status;

use super::markers;

/// Maximum size of the chunks in a result. Models cannot read more.
const CHUNKS_BYTES_MAX: usize = 4 << 20;
/// Maximum length of a message about progress, in characters.
const PROGRESS_CHARS_MAX: usize = 1_000;

/// The result of a call. It is displayed as JSON.
#[derive(Debug, Default)]
pub(super) struct Content {
    blocks: Vec<Json>,
    /// The text of a JSON object.
    structured: Option<String>,
    is_error: bool,
}

/// A value of a tool.
enum Value {
    /// JSON without markers. Maps keep their order, unless they had markers.
    Plain(String),
    Blocks(Vec<Json>),
}

impl Value {
    /// `text` must be JSON.
    fn of(text: String) -> Self {
        if !text.contains(markers::PREFIX) {
            return Self::Plain(text);
        }
        let mut value = json::read(&text).unwrap_or_default();
        if let Some(Json::Array(blocks)) = value.get_mut(markers::BLOCKS) {
            return Self::Blocks(std::mem::take(blocks));
        }
        markers::remove(&mut value);
        Self::Plain(value.to_string())
    }
}

/// The text of a string without its quotes, and the JSON of any other value.
fn readable(json: &str) -> String {
    serde_json::from_str(json).unwrap_or_else(|_| json.to_owned())
}

fn text_block(text: &str) -> Json {
    json!({"type": "text", "text": text})
}

/// The bytes as text if they are JSON.
fn json_text(bytes: &[u8]) -> Option<String> {
    parse_json(bytes)?;
    Some(std::str::from_utf8(bytes).ok()?.trim().to_owned())
}

impl Content {
    /// The result with a value. `text` must be JSON.
    pub(super) fn of_json(text: String) -> Self {
        match Value::of(text) {
            Value::Blocks(blocks) => Self {
                blocks,
                ..Self::default()
            },
            Value::Plain(text) => Self {
                blocks: vec![text_block(&readable(&text))],
                structured: Some(match text.starts_with('{') {
                    true => text,
                    false => format!(r#"{{"result":{text}}}"#),
                }),
                is_error: false,
            },
        }
    }

    fn error(text: &str) -> Self {
        Self {
            blocks: vec![text_block(text)],
            structured: None,
            is_error: true,
        }
    }

    pub(super) fn of_status(status: &Status) -> Self {
        Self::error(status.message())
    }

    pub(super) fn of_response(response: ExecuteToolResponse) -> Self {
        if !response.success {
            return Self::error(&match &response.error {
                None => response.error_message,
                Some(error) => match error.advice() {
                    "" => format!("{}: {}", error.r#type, error.message),
                    hint => format!("{}: {}; hint: {hint}", error.r#type, error.message),
                },
            });
        }
        let (result, payload) = (response.result.as_ref(), &response.binary_result);
        let is_ours = |type_url: &str| !type_url.contains("google.protobuf") && payload.is_empty();
        let own_text = result.filter(|any| is_ours(&any.type_url));
        if let Some(text) = own_text.and_then(|any| json_text(&any.value)) {
            return Self::of_json(text);
        }
        match any_to_json(result, payload) {
            Ok(value) => Self::of_json(value.to_string()),
            Err(error) => Self::error(&format!(
                "the tool has run, but its result cannot be read: {error}"
            )),
        }
    }
}

impl fmt::Display for Content {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(r#"{"content":["#)?;
        for (index, block) in self.blocks.iter().enumerate() {
            write!(formatter, "{}{block}", if index == 0 { "" } else { "," })?;
        }
        formatter.write_str("]")?;
        if let Some(structured) = &self.structured {
            write!(formatter, r#","structuredContent":{structured}"#)?;
        }
        write!(formatter, r#","isError":{}}}"#, self.is_error)
    }
}

/// Collects the chunks of a stream for its result. If they are too large, the first ones are left out, because the last
/// one is usually the outcome.
#[derive(Default)]
pub(super) struct Chunks {
    /// The values and their sizes.
    kept: VecDeque<(Value, usize)>,
    bytes: usize,
    count: usize,
}

impl Chunks {
    /// Add a chunk, and return a short text about it. Returns `None` if it only marks the end.
    pub(super) fn push(&mut self, chunk: &ToolChunk) -> Option<String> {
        let data = &chunk.data;
        if data.is_empty() && chunk.is_final {
            return None;
        }
        let is_bytes = chunk
            .metadata
            .get("content_type")
            .is_some_and(|name| name == "application/octet-stream");
        let as_text = || Some(json!(std::str::from_utf8(data).ok()?).to_string());
        let text = json_text(data).or_else(as_text).filter(|_| !is_bytes);
        let text = text.unwrap_or_else(|| bytes_to_json(data).to_string());
        let bytes = text.len();
        let value = Value::of(text);
        let message = match &value {
            Value::Plain(text) => readable(text),
            Value::Blocks(blocks) => blocks
                .iter()
                .filter_map(|block| block["text"].as_str())
                .collect(),
        };
        self.count += 1;
        self.bytes += bytes;
        while self.bytes > CHUNKS_BYTES_MAX
            && let Some((_, bytes)) = self.kept.pop_front()
        {
            self.bytes -= bytes;
        }
        self.kept.push_back((value, bytes));
        Some(format!("{message:.PROGRESS_CHARS_MAX$}"))
    }

    /// Number of chunks so far.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn into_content(self) -> Content {
        let left_out = self.count - self.kept.len();
        let (mut values, mut blocks) = (Vec::new(), Vec::new());
        for (value, _) in self.kept {
            match value {
                Value::Plain(text) => values.push(text),
                Value::Blocks(more) => blocks.extend(more),
            }
        }
        let mut content = match values.is_empty() && !blocks.is_empty() {
            true => Content::default(),
            false => Content::of_json(format!("[{}]", values.join(","))),
        };
        content.blocks.extend(blocks);
        if left_out > 0 {
            let note = format!(
                "The first {left_out} chunks are left out, because the result is too large."
            );
            content.blocks.insert(0, text_block(&note));
        }
        content
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_become_text_and_structured_content() {
        #[rustfmt::skip]
        let cases = [
            (r#"{"b":1,"a":2}"#, r#"{"b":1,"a":2}"#, r#"{"b":1,"a":2}"#),
            (r#""a\nb""#, "a\nb", r#"{"result":"a\nb"}"#),
            (r#"[{"__snakepit_float__":"nan"},{"__snakepit_bytes__":"aGk="}]"#, r#"[null,"aGk="]"#, r#"{"result":[null,"aGk="]}"#),
        ];
        for (value, text, structured) in cases {
            let block = text_block(text);
            let expected = format!(
                r#"{{"content":[{block}],"structuredContent":{structured},"isError":false}}"#
            );
            assert_eq!(Content::of_json(value.into()).to_string(), expected);
        }
        let blocks = Content::of_json(r#"{"__snakepit_content__":[{"type":"image"}]}"#.into());
        assert_eq!(
            blocks.to_string(),
            r#"{"content":[{"type":"image"}],"isError":false}"#
        );
    }

    #[test]
    fn the_result_of_a_long_stream_says_what_it_lacks() {
        let mut chunks = Chunks::default();
        let large = json!("x".repeat(CHUNKS_BYTES_MAX)).to_string();
        let messages = ["1", &large, "2", "not JSON"].map(|data| {
            let chunk = ToolChunk {
                data: data.to_owned().into(),
                ..ToolChunk::default()
            };
            chunks.push(&chunk).unwrap()
        });
        assert_eq!(
            messages.map(|message| message.len()),
            [1, PROGRESS_CHARS_MAX, 1, 8]
        );
        let content = chunks.into_content();
        assert_eq!(content.structured.unwrap(), r#"{"result":[2,"not JSON"]}"#);
        assert!(
            content.blocks[0]
                .to_string()
                .contains("The first 2 chunks are left out")
        );
    }
}
