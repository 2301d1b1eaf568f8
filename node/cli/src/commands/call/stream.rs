//! `snakepit call --stream`: print the chunks of a stream as they arrive.

use std::pin::pin;

use futures_util::StreamExt as _;
use serde_json::{Value as Json, json};
use snakepit_client::{CallAnswer, CallRequest, Chunk, bytes_to_json, parse_json};
use snakepit_report::terminal::Stream;

use crate::input::signals::{interrupted, unread};
use crate::output::FAILED;
use crate::shared::tool_results;
use crate::{Context, Error, Result, note};

pub(super) async fn run(context: &Context, request: CallRequest, is_verbose: bool) -> Result {
    let mut chunks = context.client()?.call_stream(request);
    let mut stop = pin!(interrupted());
    let mut unread = pin!(unread());
    let (mut count, mut next) = (0_u64, None);
    let result = loop {
        let chunk = tokio::select! {
            () = &mut stop => break Err(Error::silent(FAILED)),
            () = &mut unread => break Ok(()),
            chunk = chunks.next() => chunk,
        };
        match chunk {
            None => break Ok(()),
            Some(Err(error)) => break Err(super::failure(error)),
            // Scripts take each line of standard output for a chunk.
            Some(Ok(Chunk {
                result: Some(result),
                ..
            })) => {
                let value = tool_results::value(CallAnswer::try_from(*result)?)?;
                note!("the tool returned {value}");
            }
            Some(Ok(chunk)) => {
                count += 1;
                print(context, &chunk)?;
                if !chunk.call_id.is_empty() {
                    next = Some((chunk.call_id, chunk.number + 1));
                }
            }
        }
    };
    if let (Err(_), Some((call_id, number))) = (&result, next) {
        note!(
            "resume with --resume {call_id} --from {number}, if the call is idempotent and its journal is \"full\""
        );
    } else if is_verbose && result.is_ok() {
        note!("the call returned {count} chunks");
    }
    result
}

/// With `-o json`, print a chunk with its metadata as one line of JSON. Otherwise print only its value: on several lines
/// if standard output is a terminal, else on one line.
pub(super) fn print(context: &Context, chunk: &Chunk) -> Result {
    if context.is_json() {
        return context.json_line(&json!({
            "number": chunk.number,
            "call": chunk.call_id,
            "id": chunk.chunk_id,
            "value": value(chunk),
            "final": chunk.is_final,
            "metadata": chunk.metadata,
        }));
    }
    match Stream::Output.is_terminal() {
        true => context.json(&value(chunk)),
        false => context.json_line(&value(chunk)),
    }
}

/// The value of a chunk: JSON if it is valid, otherwise text, otherwise bytes.
fn value(chunk: &Chunk) -> Json {
    let text = || std::str::from_utf8(&chunk.data).ok().map(Json::from);
    parse_json(&chunk.data)
        .or_else(text)
        .unwrap_or_else(|| bytes_to_json(&chunk.data))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_are_json_or_text_or_bytes() {
        let decoded = |data: &'static [u8]| {
            value(&Chunk {
                data: data.into(),
                ..Default::default()
            })
        };
        assert_eq!(decoded(b"{\"n\": 1}"), json!({"n": 1}));
        assert_eq!(decoded(b"n = 1"), json!("n = 1"));
        assert_eq!(decoded(&[255]), json!({"__snakepit_bytes__": "/w=="}));
    }
}
