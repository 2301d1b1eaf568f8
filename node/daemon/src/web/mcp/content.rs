//! Converts call results into MCP's format: content blocks for the model, and structured content for programs.

use std::collections::VecDeque;
use std::fmt;

use jsonschema::JsonType;
use snakepit_json::blocks;
use snakepit_json::blocks::{Plain, SdkResult, block_of, blocks_of, text_block};
use snakepit_json::results::{chunk_text, value_text};
use snakepit_json::text::Text;
use snakepit_proto::bridge::{ExecuteToolResponse, ToolChunk};
use tonic::Status;

/// The longest list whose items become separate blocks.
const PARTS_MAX: usize = 1_000;
/// The client in the Python MCP SDK rejects larger events.
const EVENT_BYTES_MAX: usize = 1 << 20;
/// An upper bound on a message's size without its content.
const OVERHEAD_BYTES: usize = 2 << 10;
/// The limit on the total size of the chunks in a result. Language models can't read more.
const CHUNKS_BYTES_MAX: usize = 4 << 20;
/// The maximum length of a progress message.
const PROGRESS_CHARS_MAX: usize = 1_000;

/// A call's result. `Display` writes it as JSON.
#[derive(Debug, Default)]
pub(super) struct Content {
    /// The JSON of each block.
    blocks: Vec<String>,
    /// The text of a JSON object.
    structured: Option<String>,
    /// Whether `structured` merely repeats the text of the first block.
    is_text: bool,
    is_error: bool,
}

/// A value that a tool returned or yielded.
enum ToolOutput {
    /// JSON without type markers, and the blocks that were extracted from it.
    Plain(String, Vec<String>),
    /// A value that consists of content blocks.
    Blocks(Content),
}

impl ToolOutput {
    fn from_json(value: Text<'_>) -> Self {
        if !blocks::may_be_special(value.as_str()) {
            return Self::Plain(value.as_str().to_owned(), Vec::new());
        }
        Self::from_json_with_markers(value).unwrap_or_else(|problem| {
            Self::Blocks(Content::error(&format!(
                "the tool has run, but its result is not valid: {problem}; hint: make blocks with Content.image, Content.audio, Content.file or Content.resource"
            )))
        })
    }

    fn from_response(response: ExecuteToolResponse) -> Self {
        let error = match response.error {
            _ if response.success => {
                match value_text(response.result.as_ref(), &response.binary_result) {
                    Ok(text) => return Self::from_json(Text::trusted(&text)),
                    Err(error) => {
                        format!("the tool has run, but its result cannot be read: {error}")
                    }
                }
            }
            None => response.error_message,
            Some(error) => match error.advice() {
                "" => format!("{}: {}", error.r#type, error.message),
                hint => format!("{}: {}; hint: {hint}", error.r#type, error.message),
            },
        };
        Self::Blocks(Content::error(&error))
    }

    fn into_content(self) -> Content {
        match self {
            Self::Blocks(content) => content,
            Self::Plain(text, attachments) => Content::from_plain(text, attachments),
        }
    }

    fn from_json_with_markers(value: Text<'_>) -> Result<Self, String> {
        let mut content = Content::default();
        if let Some(result) = SdkResult::of(value) {
            let converted = result.blocks.items().map(blocks::block);
            content.blocks = converted.collect::<Result<_, _>>()?;
            content.structured = result.structured.map(blocks::without_markers);
            content.is_error = result.is_error;
        } else if let Some(blocks) = blocks_of(value) {
            content.blocks = blocks?;
        } else if value.items().nth(PARTS_MAX).is_none()
            && value.items().any(|item| blocks_of(item).is_some())
        {
            // As in `return "A plot", Content.image(png)`.
            for item in value.items() {
                match blocks_of(item) {
                    Some(blocks) => content.blocks.extend(blocks?),
                    None => {
                        let (text, attachments) = extract_blocks(item)?;
                        content.blocks.push(block_of(Text::trusted(&text)));
                        content.blocks.extend(attachments);
                    }
                }
            }
        } else {
            return extract_blocks(value).map(|(text, attachments)| Self::Plain(text, attachments));
        }
        Ok(Self::Blocks(content))
    }

    /// The start of the value, for a progress message.
    fn summary(&self) -> String {
        let text = match self {
            Self::Plain(text, _) => Text::trusted(text).string().unwrap_or(text.into()),
            Self::Blocks(content) => {
                let blocks = content.blocks.iter();
                let texts = blocks.filter_map(|block| Text::trusted(block).get("text"));
                texts.map(Text::name).collect::<String>().into()
            }
        };
        format!("{text:.PROGRESS_CHARS_MAX$}")
    }
}

fn extract_blocks(value: Text<'_>) -> Result<(String, Vec<String>), String> {
    let mut attachments = Vec::new();
    let text = Plain::of(value, Some(&mut attachments))?;
    Ok((
        text.unwrap_or_else(|| value.as_str().to_owned()),
        attachments,
    ))
}

impl Content {
    /// The result for a value. `text` must be valid JSON.
    pub(super) fn from_json(text: &str) -> Self {
        ToolOutput::from_json(Text::trusted(text)).into_content()
    }

    fn from_plain(text: String, mut blocks: Vec<String>) -> Self {
        let kind = Text::trusted(&text).kind();
        blocks.insert(0, block_of(Text::trusted(&text)));
        Self {
            blocks,
            structured: Some(match kind {
                JsonType::Object => text,
                _ => format!(r#"{{"result":{text}}}"#),
            }),
            is_text: kind == JsonType::String,
            is_error: false,
        }
    }

    fn error(text: &str) -> Self {
        Self {
            blocks: vec![text_block(text)],
            is_error: true,
            ..Self::default()
        }
    }

    /// If the result is too large for one server-sent event, and its structured content only repeats its text, drops
    /// the structured content. Does nothing if the result would still be too large.
    pub(super) fn fit_into_event(&mut self) {
        let bytes = OVERHEAD_BYTES + self.blocks.iter().map(String::len).sum::<usize>();
        let copy_bytes = self.structured.as_ref().map_or(0, String::len);
        if self.is_text && bytes <= EVENT_BYTES_MAX && bytes + copy_bytes > EVENT_BYTES_MAX {
            self.structured = None;
        }
    }

    pub(super) fn from_status(status: &Status) -> Self {
        Self::error(status.message())
    }

    pub(super) fn from_response(response: ExecuteToolResponse) -> Self {
        ToolOutput::from_response(response).into_content()
    }

    /// Appends a generator's return value after its chunks.
    fn add_returned(&mut self, returned: ToolOutput) {
        if let ToolOutput::Plain(text, _) = &returned {
            let mut structured = self.structured.take().unwrap_or(r#"{"result":[]}"#.into());
            // Remove the closing brace, to append a field.
            structured.pop();
            self.structured = Some(format!(r#"{structured},"returned":{text}}}"#));
        }
        let content = returned.into_content();
        self.blocks.extend(content.blocks);
        self.is_error |= content.is_error;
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

/// Collects a stream's chunks for its result. If they are too large, the oldest are dropped, because the last one
/// usually holds the outcome.
#[derive(Default)]
pub(super) struct ChunkCollector {
    /// The most recent chunks, each with its size in bytes.
    retained_chunks: VecDeque<(ToolOutput, usize)>,
    bytes: usize,
    count: usize,
    returned: Option<ToolOutput>,
}

impl ChunkCollector {
    /// Adds a chunk and returns a short summary of it, or `None` if it only marks the end.
    pub(super) fn push(&mut self, mut chunk: ToolChunk) -> Option<String> {
        if let Some(result) = chunk.result.take() {
            self.returned = Some(ToolOutput::from_response(*result));
        }
        let text = chunk_text(&chunk)?;
        let (bytes, value) = (text.len(), ToolOutput::from_json(Text::trusted(&text)));
        let message = value.summary();
        self.count += 1;
        self.bytes += bytes;
        while self.bytes > CHUNKS_BYTES_MAX
            && let Some((_, bytes)) = self.retained_chunks.pop_front()
        {
            self.bytes -= bytes;
        }
        self.retained_chunks.push_back((value, bytes));
        Some(message)
    }

    /// The number of chunks so far.
    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// The result of a failed stream. Its chunks show what the tool did before the error.
    pub(super) fn into_failure(self, status: &Status) -> Content {
        let mut content = Content::from_status(status);
        if self.count > 0 {
            let heading = text_block("Output from the tool before this error:");
            content.blocks.push(heading);
            content.blocks.extend(self.into_content().blocks);
        }
        content
    }

    pub(super) fn into_content(self) -> Content {
        let omitted = self.count - self.retained_chunks.len();
        let (mut values, mut blocks, mut is_error) = (Vec::new(), Vec::new(), false);
        for (value, _) in self.retained_chunks {
            match value {
                ToolOutput::Plain(text, attachments) => {
                    values.push(text);
                    blocks.extend(attachments);
                }
                ToolOutput::Blocks(content) => {
                    blocks.extend(content.blocks);
                    is_error |= content.is_error;
                }
            }
        }
        let mut content = match values.is_empty() && !blocks.is_empty() {
            true => Content::default(),
            false => Content::from_plain(format!("[{}]", values.join(",")), Vec::new()),
        };
        content.blocks.extend(blocks);
        content.is_error = is_error;
        if let Some(returned) = self.returned {
            content.add_returned(returned);
        }
        if omitted > 0 {
            let note =
                format!("The first {omitted} chunks were omitted because the result is too large.");
            content.blocks.insert(0, text_block(&note));
        }
        content
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
            assert_eq!(Content::from_json(value).to_string(), expected);
        }
        let image = r#"{"type":"image","data":"aGk=","mimeType":"image/png"}"#;
        let blocks = Content::from_json(&format!(r#"{{"__snakepit_content__":[{image}]}}"#));
        assert_eq!(
            blocks.to_string(),
            format!(r#"{{"content":[{image}],"isError":false}}"#)
        );
    }

    #[test]
    fn only_duplicate_text_is_dropped_to_fit_an_event() {
        let text = |length| json!("x".repeat(length)).to_string();
        let list = format!("[{}]", text(600_000));
        for (value, keeps) in [
            (text(500_000), true),
            (text(600_000), false),
            (text(2 << 20), true),
            (list, true),
        ] {
            let mut content = Content::from_json(&value);
            content.fit_into_event();
            assert_eq!(content.structured.is_some(), keeps, "{}", value.len());
        }
    }

    #[test]
    fn a_truncated_stream_reports_its_omitted_chunks() {
        let mut chunks = ChunkCollector::default();
        let large = json!("x".repeat(CHUNKS_BYTES_MAX)).to_string();
        let messages = ["1", &large, "2", "not JSON"].map(|data| {
            let chunk = ToolChunk {
                data: data.to_owned().into(),
                ..ToolChunk::default()
            };
            chunks.push(chunk).unwrap()
        });
        assert_eq!(
            messages.map(|message| message.len()),
            [1, PROGRESS_CHARS_MAX, 1, 8]
        );
        let content = chunks.into_content();
        assert_eq!(content.structured.unwrap(), r#"{"result":[2,"not JSON"]}"#);
        assert!(content.blocks[0].contains("The first 2 chunks were omitted"));
    }
}
