//! Formats times, durations, sizes and hashes for display, and truncates text.

use snakepit_proto::hex;

/// Units of durations with their length in milliseconds, longest first.
const UNITS: &[(&str, u64)] = &[
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1_000),
];

/// Milliseconds since 1970 as a date and time in UTC; empty for 0.
pub fn time(ms: u64) -> String {
    let ms = i64::try_from(ms).unwrap_or(i64::MAX);
    match jiff::Timestamp::from_millisecond(ms) {
        Ok(time) if ms > 0 => format!("{time:.3}"),
        _ => String::new(),
    }
}

/// A duration in milliseconds as short text, for example `1h30m`, `2.5s` or `40ms`.
pub fn human_ms(ms: u64) -> String {
    if ms < 1_000 {
        return format!("{ms}ms");
    }
    if ms < 60_000 {
        return format!("{}s", (ms / 100) as f64 / 10.0);
    }
    let mut rest = ms;
    let mut text = String::new();
    let mut parts = 0;
    for (name, unit_ms) in UNITS {
        if rest >= *unit_ms && parts < 2 {
            text += &format!("{}{name}", rest / unit_ms);
            parts += 1;
        }
        rest %= unit_ms;
    }
    text
}

/// Truncate text to at most `chars_max` characters. Truncated text ends with `…`.
pub fn cut(text: &str, chars_max: usize) -> String {
    match fits(text, chars_max) {
        true => text.to_owned(),
        false => [first_chars(text, chars_max.saturating_sub(1)), "…"].concat(),
    }
}

/// Truncate text to `chars_max` characters by replacing its middle with `…`.
pub fn cut_middle(text: &str, chars_max: usize) -> String {
    if fits(text, chars_max) {
        return text.to_owned();
    }
    let head = chars_max / 2;
    let tail = chars_max.saturating_sub(head + 1);
    [first_chars(text, head), "…", last_chars(text, tail)].concat()
}

/// Whether a text has at most `chars_max` characters.
pub fn fits(text: &str, chars_max: usize) -> bool {
    text.len() <= chars_max || text.chars().nth(chars_max).is_none()
}

/// The first `count` characters, or the whole text if it has fewer.
pub fn first_chars(text: &str, count: usize) -> &str {
    let mut rest = text.chars();
    if let Some(last) = count.checked_sub(1) {
        rest.nth(last);
    }
    &text[..text.len() - rest.as_str().len()]
}

/// The last `count` characters, or the whole text if it has fewer.
pub fn last_chars(text: &str, count: usize) -> &str {
    let mut rest = text.chars();
    if let Some(last) = count.checked_sub(1) {
        rest.nth_back(last);
    }
    &text[rest.as_str().len()..]
}

/// Drop the fractional seconds from the result of [`time`].
pub fn without_fraction(time: &str) -> String {
    time.split_once('.')
        .map_or(String::new(), |(seconds, _)| format!("{seconds}Z"))
}

/// The first 6 bytes of a hash in hexadecimal.
pub fn short_hash(hash: &[u8]) -> String {
    hex(&hash[..hash.len().min(6)])
}

/// A number with its noun: `1 event`, or `2 events`.
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// The first names of a list, and an ellipsis if there are more.
pub fn first_names(names: &[String], count_max: usize) -> String {
    let more = if names.len() > count_max { ", …" } else { "" };
    names[..names.len().min(count_max)].join(", ") + more
}

/// A size in B, KiB or MiB.
pub fn human_bytes(bytes: u64) -> String {
    match bytes {
        ..10_240 => format!("{bytes} B"),
        10_240..10_485_760 => format!("{} KiB", bytes >> 10),
        _ => format!("{} MiB", bytes >> 20),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_times_and_long_texts() {
        assert_eq!(hex(&[0xab, 0x01]), "ab01");
        assert_eq!(time(1_700_000_000_123), "2023-11-14T22:13:20.123Z");
        assert_eq!(time(0), "");
        assert_eq!(
            (cut("abc", 3), cut("abcd", 3)),
            ("abc".into(), "ab…".into())
        );
        assert_eq!(cut_middle("abcdef", 6), "abcdef");
        assert_eq!(cut_middle("abcdefg", 6), "abc…fg");
    }

    #[test]
    fn texts_are_cut_between_characters() {
        let text = "äb€d🐍f";
        let lengths = [0, 1, 2, 5, 6, 7];
        assert_eq!(
            lengths.map(|length| cut(text, length)),
            ["…", "…", "ä…", "äb€d…", text, text]
        );
        assert_eq!(
            lengths.map(|length| cut_middle(text, length)),
            ["…", "…", "ä…", "äb…🐍f", text, text]
        );
        assert_eq!([first_chars(text, 9), last_chars(text, 9)], [text, text]);
    }

    #[test]
    fn durations_have_two_units_at_most() {
        let texts = [0, 40, 2_500, 30_000, 90_000, 5_400_000, 90_061_000].map(human_ms);
        assert_eq!(
            texts,
            ["0ms", "40ms", "2.5s", "30s", "1m30s", "1h30m", "1d1h"]
        );
    }
}
