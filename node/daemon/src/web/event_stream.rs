//! The server-sent event format that the HTTP API and MCP share. It also works with generic line readers, not just with
//! clients that follow the standard.

use std::convert::Infallible;
use std::time::Duration;

use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use futures_util::{Stream, StreamExt as _};

const HEADERS: [(&str, &str); 2] = [
    // Without a charset, Python's `requests` decodes the body as Latin-1.
    ("content-type", "text/event-stream; charset=utf-8"),
    // Otherwise, nginx buffers the events.
    ("x-accel-buffering", "no"),
];

/// Streams `events`, and sends a comment whenever the stream has been idle for `keep_alive`.
pub(crate) fn response(
    events: impl Stream<Item = Event> + Send + 'static,
    keep_alive: Duration,
) -> Response {
    let events = Sse::new(events.map(Ok::<_, Infallible>));
    let events = events.keep_alive(KeepAlive::new().interval(keep_alive));
    (HEADERS, events).into_response()
}

/// Rewrites JSON so that it has no character that Python's `str.splitlines` or Java's `Scanner` treats as a line break.
/// Form feeds and other control characters are always escaped in JSON.
pub(crate) fn one_line(json: &str) -> String {
    let (mut line, mut start) = (String::with_capacity(json.len()), 0);
    for (index, line_break) in json.match_indices(['\r', '\n', '\u{85}', '\u{2028}', '\u{2029}']) {
        line += &json[start..index];
        line += match line_break {
            "\u{85}" => r"\u0085",
            "\u{2028}" => r"\u2028",
            "\u{2029}" => r"\u2029",
            // JSON strings can't contain these unescaped, so they are whitespace.
            _ => " ",
        };
        start = index + line_break.len();
    }
    line + &json[start..]
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn any_text_stays_on_its_line() {
        let breaks = "\n\x0b\x0c\r\x1c\x1d\x1e\u{85}\u{2028}\u{2029}";
        let value = json!({breaks: [format!("Grüße ✅\\{breaks}"), "\\\u{2028}"]});
        let line = one_line(&format!("{value:#}\r\n"));
        assert!(!line.contains(|letter| breaks.contains(letter)), "{line}");
        assert_eq!(serde_json::from_str::<Value>(&line).unwrap(), value);
    }
}
