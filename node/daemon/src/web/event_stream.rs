//! The form of server-sent events, for the HTTP API and MCP. It suits general line readers, not only those that follow
//! the standard.

use std::convert::Infallible;
use std::time::Duration;

use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Response};
use futures_util::{Stream, StreamExt as _};

const HEADERS: [(&str, &str); 2] = [
    // Without a charset, Python's `requests` decodes Latin-1.
    ("content-type", "text/event-stream; charset=utf-8"),
    // Otherwise, nginx holds events back.
    ("x-accel-buffering", "no"),
];

/// A response with these events, and with a comment after each silence of this length.
pub(crate) fn response(
    events: impl Stream<Item = Event> + Send + 'static,
    silence_max: Duration,
) -> Response {
    let events = Sse::new(events.map(Ok::<_, Infallible>));
    let events = events.keep_alive(KeepAlive::new().interval(silence_max));
    (HEADERS, events).into_response()
}

/// The same JSON without any character at which `str.splitlines` in Python or `Scanner` in Java ends a line. Form feeds
/// and the other control characters are always escaped in JSON.
pub(crate) fn one_line(json: &str) -> String {
    let (mut line, mut start) = (String::with_capacity(json.len()), 0);
    for (index, found) in json.match_indices(['\r', '\n', '\u{85}', '\u{2028}', '\u{2029}']) {
        line += &json[start..index];
        line += match found {
            "\u{85}" => r"\u0085",
            "\u{2028}" => r"\u2028",
            "\u{2029}" => r"\u2029",
            // Strings cannot contain these, so they are white space.
            _ => " ",
        };
        start = index + found.len();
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
