//! Parsers for arguments: durations, `key=value` pairs and values.

use std::borrow::Cow;
use std::time::Duration;

use clap::Command;
use clap::builder::{PathBufValueParser, TypedValueParser as _, ValueParser};
use serde_json::Value as Json;
use snakepit_client::{bytes_to_json, type_name_of};
use snakepit_config::expand_home;
use snakepit_machine::json;
use snakepit_proto::text;
pub(crate) use snakepit_report::times::duration;

/// Replace `~` and `$HOME` at the beginning of all paths. A shell does this for `--out ~/x`, but not for `--out=~/x`, and
/// not in most environment variables.
pub(crate) fn with_home(command: Command) -> Command {
    let path = ValueParser::path_buf().type_id();
    command
        .mut_args(|argument| match argument.get_value_parser().type_id() {
            kind if kind == path => {
                argument.value_parser(PathBufValueParser::new().map(expand_home))
            }
            _ => argument,
        })
        .mut_subcommands(with_home)
}

/// A duration in milliseconds.
pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The value of a `--limit` for which 0 means all.
pub(crate) fn or_unlimited(limit: usize) -> usize {
    if limit == 0 { usize::MAX } else { limit }
}

/// Parse `key=value`.
pub(crate) fn pair(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err(format!("{text:?} is not of the form key=value")),
    }
}

/// Parse the value of a variable or program. For the types `string`, `choice` and `module`, it is the text itself. For
/// `bytes`, it is the given bytes, or a JSON object that encodes bytes. For other types, it is JSON, or else a string, or
/// else bytes.
pub(crate) fn value(bytes: &[u8], type_name: Option<&str>) -> Json {
    let value = match type_name {
        Some("string" | "choice" | "module") => text::decode(bytes).ok().map(Json::from),
        Some("bytes") => as_text(bytes)
            .and_then(|text| json::read(&text).ok())
            .filter(|encoded| type_name_of(encoded) == "bytes"),
        _ => as_text(bytes).map(|text| json::read(&text).unwrap_or_else(|_| text.into())),
    };
    value.unwrap_or_else(|| bytes_to_json(bytes))
}

/// The content of a file, unless it is binary. Binary data can start like UTF-16, and most byte pairs are valid in it, so
/// UTF-16 only counts as text if it has no control characters other than whitespace.
pub(super) fn as_text(bytes: &[u8]) -> Option<Cow<'_, str>> {
    let is_binary = |it: char| it.is_ascii_control() && !it.is_ascii_whitespace();
    match text::decode(bytes).ok()? {
        Cow::Owned(converted) if converted.contains(is_binary) => None,
        text => Some(text),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn durations_are_parsed() {
        let ms = |text: &str| duration(text).map(|time| time.as_millis()).ok();
        assert_eq!(ms("500ms"), Some(500));
        assert_eq!(ms("30"), Some(30_000));
        assert_eq!(ms("1h30m"), Some(5_400_000));
        assert_eq!(ms("1.5s"), Some(1_500));
        assert_eq!(ms("2d 1h"), Some(176_400_000));
        for bad in ["", "x", "5x", "s", "-1s", "1h-5m", "1..5s"] {
            assert_eq!(ms(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn values_are_json_or_strings() {
        assert_eq!(pair("a=b=c").unwrap(), ("a".into(), "b=c".into()));
        assert!(pair("=1").is_err() && pair("a").is_err());
        assert_eq!(value(b"1.5", None), json!(1.5));
        assert_eq!(value(b"[1]", None), json!([1]));
        assert_eq!(value(b"[1]", Some("string")), json!("[1]"));
        assert_eq!(value(b"1", Some("choice")), json!("1"));
        assert_eq!(value(b"\"x\"", None), json!("x"));
        assert_eq!(value(b"null", Some("null")), json!(null));
        assert_eq!(value(&[255], None), json!({"__snakepit_bytes__": "/w=="}));
        let bytes = json!({"__snakepit_bytes__": "aGk="});
        assert_eq!(value(b"hi", Some("bytes")), bytes);
        assert_eq!(value(bytes.to_string().as_bytes(), Some("bytes")), bytes);
    }

    #[test]
    fn files_are_decoded_and_bytes_stay_bytes() {
        let texts: [(&[u8], _); 4] = [
            (b"\xef\xbb\xbfapproved", json!("approved")),
            (b"\xef\xbb\xbf{\"a\": 1}", json!({"a": 1})),
            (b"\xff\xfe[\x001\0]\0\r\0\n\0", json!([1])),
            (b"\xfe\xff\0\xe9\0\r\0\n", json!("é\r\n")),
        ];
        for (file, expected) in texts {
            assert_eq!(value(file, None), expected);
            assert_eq!(value(file, Some("bytes")), bytes_to_json(file));
        }
        assert_eq!(value(b"\xff\xfe\x1b\0", Some("string")), json!("\x1b"));
        // Quiet 16-bit audio, UTF-32, and an unpaired surrogate.
        for file in [
            &b"\xff\xfe\x02\0\x90\xff"[..],
            b"\xff\xfe\0\0a\0\0\0",
            b"\xff\xfe\0\xd8",
        ] {
            assert_eq!(value(file, None), bytes_to_json(file));
        }
    }
}
