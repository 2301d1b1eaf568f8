//! Checks JSON text without rebuilding it, so that it can be stored as it was sent.

use std::borrow::Cow;

use serde::de::IgnoredAny;

use super::BadValue;

/// Whether bytes are JSON.
pub(super) fn is_json(bytes: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(bytes).is_ok()
}

/// Check a map or list and return text that any JSON parser reads. The unquoted NaN and infinities of Python's `json`
/// are replaced as described in `docs/reference/encoding.md`.
pub(super) fn check_json<'a>(
    name: &str,
    text: &'a str,
    depth_max: usize,
) -> Result<Cow<'a, str>, BadValue> {
    let depth = depth(text);
    if depth > depth_max {
        return Err(BadValue(format!(
            "the value of type {name} is nested {depth} levels deep, the limit is {depth_max}; hint: flatten it"
        )));
    }
    let first = match serde_json::from_str::<IgnoredAny>(text) {
        Ok(_) => return check_surrogates(name, text).map(|()| Cow::Borrowed(text)),
        Err(error) => error,
    };
    let marked = mark_special_numbers(text);
    match serde_json::from_str::<IgnoredAny>(&marked) {
        Ok(_) => check_surrogates(name, &marked).map(|()| Cow::Owned(marked)),
        Err(_) => Err(BadValue(format!(
            "the value of type {name} is not JSON: {first}; hint: send JSON text"
        ))),
    }
}

/// Reject half of a surrogate pair in a string: some JSON parsers accept it as a character, others reject the whole
/// text.
fn check_surrogates(name: &str, text: &str) -> Result<(), BadValue> {
    // Without such an escape there is nothing to check. Most texts have none.
    if !text.contains("\\u") {
        return Ok(());
    }
    let half = Parts::new(text).find_map(|part| match part {
        // The text is valid JSON, so this is the only possible error.
        Part::String(string) if serde_json::from_str::<String>(string).is_err() => Some(string),
        _ => None,
    });
    match half {
        None => Ok(()),
        Some(string) => Err(BadValue(format!(
            "the value of type {name} has half of a surrogate pair in the string {}, which is not a character; \
             hint: send both halves, or bytes",
            shorten(string)
        ))),
    }
}

/// The beginning of a string, long enough to identify it.
fn shorten(string: &str) -> String {
    const CHARS_MAX: usize = 40;
    match string.char_indices().nth(CHARS_MAX) {
        Some((offset, _)) => format!("{}…", &string[..offset]),
        None => string.to_owned(),
    }
}

/// The maximum number of brackets that are open at once, outside of strings.
fn depth(text: &str) -> usize {
    let (mut open, mut max_depth) = (0usize, 0);
    for part in Parts::new(text) {
        if let Part::Syntax(part) = part {
            for byte in part.bytes() {
                match byte {
                    b'{' | b'[' => {
                        open += 1;
                        max_depth = max_depth.max(open);
                    }
                    b'}' | b']' => open = open.saturating_sub(1),
                    _ => {}
                }
            }
        }
    }
    max_depth
}

fn mark_special_numbers(text: &str) -> String {
    let mut marked = String::with_capacity(text.len() + 64);
    for part in Parts::new(text) {
        match part {
            Part::String(part) => marked.push_str(part),
            Part::Syntax(part) => {
                let mut rest = part;
                while let Some((prefix, word)) = find_special_number(rest) {
                    marked.push_str(prefix);
                    marked.push_str("{\"__snakepit_float__\":\"");
                    marked.push_str(word);
                    marked.push_str("\"}");
                    rest = &rest[prefix.len() + word.len()..];
                }
                marked.push_str(rest);
            }
        }
    }
    marked
}

/// The text before the first special number, and the number.
fn find_special_number(text: &str) -> Option<(&str, &str)> {
    ["-Infinity", "Infinity", "NaN"]
        .into_iter()
        .filter_map(|word| {
            text.find(word)
                .map(|offset| (&text[..offset], &text[offset..offset + word.len()]))
        })
        .min_by_key(|(prefix, word)| (prefix.len(), std::cmp::Reverse(word.len())))
}

enum Part<'a> {
    Syntax(&'a str),
    String(&'a str),
}

/// Splits JSON text into strings, including their quotes, and the text between them.
struct Parts<'a> {
    rest: &'a str,
    in_string: bool,
}

impl<'a> Parts<'a> {
    fn new(text: &'a str) -> Self {
        Self {
            rest: text,
            in_string: false,
        }
    }
}

impl<'a> Iterator for Parts<'a> {
    type Item = Part<'a>;

    fn next(&mut self) -> Option<Part<'a>> {
        if self.rest.is_empty() {
            return None;
        }
        let end = if self.in_string {
            end_of_string(self.rest)
        } else {
            self.rest.find('"').unwrap_or(self.rest.len())
        };
        let (part, rest) = self.rest.split_at(end);
        self.rest = rest;
        self.in_string = !self.in_string;
        Some(if self.in_string {
            Part::Syntax(part)
        } else {
            Part::String(part)
        })
    }
}

/// The end of the string at the start of the text, after its closing quote.
fn end_of_string(text: &str) -> usize {
    let mut escaped = false;
    for (offset, byte) in text.bytes().enumerate().skip(1) {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => return offset + 1,
            _ => {}
        }
    }
    text.len()
}
