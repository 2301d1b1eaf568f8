//! Reads and edits JSON directly as text, because a parsed tree can take thirty times as much memory.

use std::borrow::Cow;

use jsonschema::JsonType;
use serde_json::value::RawValue;

/// The text of one valid JSON value, without surrounding whitespace.
#[derive(Clone, Copy, Debug)]
pub struct Text<'a>(&'a str);

impl<'a> Text<'a> {
    /// Validates JSON without building a tree.
    pub fn parse(bytes: &'a [u8]) -> serde_json::Result<Self> {
        serde_json::from_slice::<&RawValue>(bytes).map(|raw| Self(raw.get()))
    }

    /// Wraps `text` without validating it. It must come from [`Self::as_str`] or [`Edits`], or be JSON that this node
    /// wrote.
    pub fn trusted(text: &'a str) -> Self {
        Self(text)
    }

    /// The JSON text.
    pub fn as_str(self) -> &'a str {
        self.0
    }

    /// Returns the value's type. All numbers are `Number`, never `Integer`.
    pub fn kind(self) -> JsonType {
        match self.0.as_bytes() {
            [b'{', ..] => JsonType::Object,
            [b'[', ..] => JsonType::Array,
            [b'"', ..] => JsonType::String,
            [b't' | b'f', ..] => JsonType::Boolean,
            [b'n', ..] => JsonType::Null,
            _ => JsonType::Number,
        }
    }

    /// Whether the value is `null`.
    pub fn is_null(self) -> bool {
        self.kind() == JsonType::Null
    }

    /// Iterates over a list's items. Empty for other values.
    pub fn items(self) -> Items<'a> {
        Items(self.0.strip_prefix('[').unwrap_or_default())
    }

    /// Iterates over a map's keys and values. Empty for other values.
    pub fn members(self) -> Members<'a> {
        Members(Items(self.0.strip_prefix('{').unwrap_or_default()))
    }

    /// Looks up a key in a map.
    pub fn get(self, name: &str) -> Option<Self> {
        let member = self.members().find(|(key, _)| key.name() == name);
        member.map(|(_, value)| value)
    }

    /// Returns a string's unescaped content. Returns `None` for other values, and for strings with a lone surrogate.
    pub fn string(self) -> Option<Cow<'a, str>> {
        let mut rest = self.0.strip_prefix('"')?.strip_suffix('"')?;
        if !rest.contains('\\') {
            return Some(rest.into());
        }
        let mut content = String::with_capacity(rest.len());
        while let Some((plain, escaped)) = rest.split_once('\\') {
            content.push_str(plain);
            let (letter, length) = unescape(escaped)?;
            content.push(letter);
            rest = &escaped[length..];
        }
        content.push_str(rest);
        Some(content.into())
    }

    /// Like [`Self::string`], but falls back to an empty string. Mainly used for keys.
    pub fn name(self) -> Cow<'a, str> {
        self.string().unwrap_or_default()
    }
}

/// Decodes the escape sequence after a backslash. Returns the character and the number of bytes consumed.
fn unescape(escaped: &str) -> Option<(char, usize)> {
    let unit = |start: usize| u16::from_str_radix(escaped.get(start..start + 4)?, 16).ok();
    let letter = match escaped.bytes().next()? {
        b'u' => {
            let first = unit(1)?;
            if let Some(letter) = char::from_u32(first.into()) {
                return Some((letter, 5));
            }
            let second = unit(7).filter(|_| escaped[5..].starts_with("\\u"))?;
            return Some((char::decode_utf16([first, second]).next()?.ok()?, 11));
        }
        b'b' => '\u{8}',
        b'f' => '\u{c}',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        other => other.into(),
    };
    Some((letter, 1))
}

/// An iterator over the remaining values in a list or map.
#[derive(Clone, Debug)]
pub struct Items<'a>(&'a str);

impl Items<'_> {
    pub(crate) fn bytes_left(&self) -> usize {
        self.0.len()
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = Text<'a>;

    fn next(&mut self) -> Option<Text<'a>> {
        let (bytes, mut start) = (self.0.as_bytes(), 0);
        while start < bytes.len() && matches!(bytes[start], b',' | b':' | ..=b' ') {
            start += 1;
        }
        let (mut end, mut depth) = (start, 0_usize);
        while end < bytes.len() {
            match bytes[end] {
                b'"' => end = closing_quote(self.0, end),
                b'[' | b'{' => depth += 1,
                b']' | b'}' | b',' | b':' | ..=b' ' if depth == 0 => break,
                b']' | b'}' => depth -= 1,
                _ => {}
            }
            end += 1;
        }
        let (value, rest) = self.0.split_at(end);
        self.0 = rest;
        (end > start).then(|| Text(&value[start..]))
    }
}

fn closing_quote(text: &str, mut quote: usize) -> usize {
    while let Some(distance) = text[quote + 1..].find('"') {
        quote += distance + 1;
        let before = text.as_bytes()[..quote].iter().rev();
        if before
            .take_while(|byte| **byte == b'\\')
            .count()
            .is_multiple_of(2)
        {
            break;
        }
    }
    quote
}

/// An iterator over a map's keys and values.
#[derive(Clone, Debug)]
pub struct Members<'a>(Items<'a>);

impl Members<'_> {
    pub(crate) fn bytes_left(&self) -> usize {
        self.0.bytes_left()
    }
}

impl<'a> Iterator for Members<'a> {
    type Item = (Text<'a>, Text<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        Some((self.0.next()?, self.0.next()?))
    }
}

/// Applies edits to JSON text in a single forward pass. Everything else is preserved byte for byte.
#[derive(Debug, Default)]
pub struct Edits<'a> {
    source: &'a str,
    /// How many bytes of `source` have been processed into `output`.
    done: usize,
    output: String,
    count: usize,
}

impl<'a> Edits<'a> {
    /// Starts with no edits.
    pub fn new(source: Text<'a>) -> Self {
        Self {
            source: source.0,
            ..Self::default()
        }
    }

    /// Returns the number of edits so far.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns how many bytes the edits have added so far.
    pub fn growth(&self) -> usize {
        self.output.len().saturating_sub(self.done)
    }

    /// Removes a value or a key. Append its replacement to the returned buffer.
    pub fn replace(&mut self, part: Text<'a>) -> &mut String {
        let (start, end) = self.range(part);
        self.cut(start, end);
        &mut self.output
    }

    /// Removes a map member and its comma. Set `is_first` if no earlier member is kept.
    pub fn remove(&mut self, key: Text<'a>, value: Text<'a>, is_first: bool) {
        let (mut start, mut end) = (self.range(key).0, self.range(value).1);
        if !is_first {
            start = self.source[..start].trim_end().len() - 1;
        } else if let Some(rest) = self.source[end..].trim_start().strip_prefix(',') {
            end = self.source.len() - rest.len();
        }
        self.cut(start, end);
    }

    /// Applies `change` to a value, and rolls it back unless `accept` approves the result. Returns whether any edit was
    /// kept.
    pub fn attempt(
        &mut self,
        value: Text<'a>,
        change: impl FnOnce(&mut Self),
        accept: impl FnOnce(Text<'_>) -> bool,
    ) -> bool {
        let (start, end) = self.range(value);
        self.copy_until(start);
        let (length, count) = (self.output.len(), self.count);
        change(self);
        if self.count > count {
            self.copy_until(end);
            if accept(Text(&self.output[length..])) {
                return true;
            }
        }
        self.output.truncate(length);
        (self.done, self.count) = (start, count);
        false
    }

    /// Returns the edited text, or `None` if nothing changed.
    pub fn finish(mut self) -> Option<String> {
        (self.count > 0).then(|| {
            self.copy_until(self.source.len());
            self.output
        })
    }

    fn range(&self, part: Text<'a>) -> (usize, usize) {
        let start = part.0.as_ptr().addr() - self.source.as_ptr().addr();
        (start, start + part.0.len())
    }

    fn cut(&mut self, start: usize, end: usize) {
        self.copy_until(start);
        self.done = end;
        self.count += 1;
    }

    fn copy_until(&mut self, end: usize) {
        if self.output.capacity() == 0 {
            // Reserve extra space up front, because growing would copy the buffer.
            self.output.reserve(self.source.len() / 2 * 3);
        }
        self.output.push_str(&self.source[self.done..end]);
        self.done = end;
    }
}
