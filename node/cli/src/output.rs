//! Output of commands: tables and JSON go to standard output, all other text to standard error.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd;

use clap::ValueEnum;
use serde::Serialize;
use serde_json::{Value as Json, json};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::signal::unix::{SignalKind, signal};

pub(crate) use snakepit_evidence::format::{cut, hex, human_ms, time};

use crate::table::{self, Style};
use crate::{CliError, Context, Result};

/// Print a message to standard error. The arguments are those of `format!`.
macro_rules! note {
    ($($message:tt)*) => {
        $crate::output::print_note(&format!($($message)*))
    };
}
pub(crate) use note;

/// Explains the mark in the columns with the names of callers.
pub(crate) const VERIFIED: &str = "✓ after a name: the node has verified who it is";

/// Output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Readable table
    Table,
    /// JSON for programs
    Json,
}

/// Meaning of a cell, which decides its colour, alignment and length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tone {
    Plain,
    /// Right-aligned.
    Number,
    Good,
    Bad,
    Dim,
    /// May have several lines. Tables with several objects show only the beginning.
    Long,
    /// A JSON value. Tables with several objects show its beginning and its end, because most lists grow at the end.
    Value,
}

/// A value, as text for tables and as JSON.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Cell {
    pub text: String,
    /// A shorter text for tables that are not wide.
    pub short: Option<String>,
    pub tone: Tone,
    json: Json,
}

/// A column of a table, and a field of JSON objects: its title, its name in JSON, and its value. A column without a title
/// is only in JSON. One without a name is only in tables.
pub(crate) type Column<T> = (&'static str, &'static str, fn(&T) -> Cell);

impl Cell {
    /// Text; a dash if it is empty.
    pub fn text(text: impl Into<String>) -> Self {
        Self::toned(text, Tone::Plain)
    }

    /// Text with a tone. Control characters are escaped.
    pub fn toned(text: impl Into<String>, tone: Tone) -> Self {
        let text = text.into();
        let json = Json::String(text.clone());
        if text.is_empty() {
            return Self::none().with_json(json);
        }
        let may_have_lines = tone == Tone::Long;
        let is_unwanted = |letter: char| letter.is_control() && !(may_have_lines && letter == '\n');
        Self {
            text: printable(text, is_unwanted),
            short: None,
            tone,
            json,
        }
    }

    pub fn number(number: impl ToString + Serialize) -> Self {
        Self::toned(number.to_string(), Tone::Number).with_json(json!(number))
    }

    /// A dash, for an unknown or missing value.
    pub fn none() -> Self {
        Self {
            text: "-".into(),
            short: None,
            tone: Tone::Dim,
            json: Json::Null,
        }
    }

    /// A moment in milliseconds since 1970.
    pub fn time(ms: u64) -> Self {
        let text = time(ms);
        let short = without_fraction(&text);
        Self::text(text).with_short(short)
    }

    /// A duration in milliseconds.
    pub fn duration(ms: u64) -> Self {
        Self::text(human_ms(ms)).with_json(ms)
    }

    /// A hash. People compare hashes by their first bytes.
    pub fn hash(hash: &[u8]) -> Self {
        Self::text(short_hash(hash)).with_json(hex(hash))
    }

    /// A JSON value of any size.
    pub fn value(value: &Json) -> Self {
        Self::toned(value.to_string(), Tone::Value).with_json(value.clone())
    }

    /// A map as `key=value` pairs, separated by spaces.
    pub fn pairs(map: &BTreeMap<String, String>) -> Self {
        let pairs = map.iter().map(|(key, value)| format!("{key}={value}"));
        Self::toned(pairs.collect::<Vec<_>>().join(" "), Tone::Long).with_json(json!(map))
    }

    /// A value that has no text.
    pub fn json(json: impl Into<Json>) -> Self {
        Self::none().with_json(json)
    }

    /// Use a shorter text in tables that are not wide.
    pub fn with_short(self, text: String) -> Self {
        let short = Some(text).filter(|text| !text.is_empty());
        Self { short, ..self }
    }

    /// Change the JSON value.
    pub fn with_json(self, json: impl Into<Json>) -> Self {
        Self {
            json: json.into(),
            ..self
        }
    }
}

impl Context {
    pub fn is_json(&self) -> bool {
        self.globals.output == Format::Json
    }

    /// Print a table, or an array of JSON objects.
    pub fn table<'a, T: 'a>(
        &self,
        columns: &[Column<T>],
        items: impl IntoIterator<Item = &'a T>,
    ) -> Result {
        let titles: Vec<_> = columns.iter().map(|(title, ..)| *title).collect();
        self.table_of(&titles, columns, items)
    }

    /// Like [`Self::table`], but without --wide, a table has only the columns with these titles.
    pub fn table_of<'a, T: 'a>(
        &self,
        titles: &[&str],
        columns: &[Column<T>],
        items: impl IntoIterator<Item = &'a T>,
    ) -> Result {
        if self.is_json() {
            return self.json(&objects(columns, items));
        }
        let is_wide = self.globals.wide;
        let is_shown =
            |(title, ..): &&Column<T>| !title.is_empty() && (is_wide || titles.contains(title));
        let columns: Vec<_> = columns.iter().filter(is_shown).collect();
        let titles: Vec<_> = columns.iter().map(|(title, ..)| *title).collect();
        let rows = items.into_iter().map(|item| {
            let cells = columns.iter().map(|(.., value)| value(item));
            cells.collect()
        });
        let (text, has_mark) = table::render(&titles, rows.collect(), self.style());
        line(&text)?;
        if has_mark {
            note!("{VERIFIED}");
        }
        Ok(())
    }

    fn style(&self) -> Style {
        Style {
            has_colours: self.is_styled,
            is_wide: self.globals.wide,
        }
    }

    /// Print the titles and values of one object, one pair per line, or a JSON object.
    pub fn record<T>(&self, columns: &[Column<T>], item: &T) -> Result {
        if self.is_json() {
            return self.json(&object(columns, item));
        }
        self.fields(titled(columns, item))
    }

    /// Print names and values, one pair per line.
    pub fn fields<'a>(&self, fields: impl IntoIterator<Item = (&'a str, Cell)>) -> Result {
        let rows = fields.into_iter().map(|(name, mut cell)| {
            if matches!(cell.tone, Tone::Number | Tone::Long | Tone::Value) {
                cell.tone = Tone::Plain;
            }
            cell.short = None;
            vec![Cell::toned(name, Tone::Dim), cell]
        });
        line(&table::render(&[], rows.collect(), self.style()).0)
    }

    /// Print indented JSON.
    pub fn json(&self, value: &impl Serialize) -> Result {
        line(&serde_json::to_string_pretty(value).map_err(CliError::failed)?)
    }

    /// Print JSON on one line.
    pub fn json_line(&self, value: &impl Serialize) -> Result {
        line(&serde_json::to_string(value).map_err(CliError::failed)?)
    }

    /// Print a sentence that says what was done, or `json` if the format is JSON.
    pub fn done(&self, sentence: &str, json: &impl Serialize) -> Result {
        if self.is_json() {
            return self.json(json);
        }
        let is_unwanted = |letter: char| letter.is_control() && letter != '\n';
        line(&printable(sentence.to_owned(), is_unwanted))
    }
}

/// The titles and values of an item.
pub(crate) fn titled<T>(
    columns: &[Column<T>],
    item: &T,
) -> impl Iterator<Item = (&'static str, Cell)> {
    let columns = columns.iter().filter(|(title, ..)| !title.is_empty());
    columns.map(|(title, _, value)| (*title, value(item)))
}

/// An item as a JSON object.
pub(crate) fn object<T>(columns: &[Column<T>], item: &T) -> Json {
    let named = columns.iter().filter(|(_, name, _)| !name.is_empty());
    let fields = named.map(|(_, name, value)| ((*name).to_owned(), value(item).json));
    Json::Object(fields.collect())
}

/// Items as JSON objects.
pub(crate) fn objects<'a, T: 'a>(
    columns: &[Column<T>],
    items: impl IntoIterator<Item = &'a T>,
) -> Vec<Json> {
    let items = items.into_iter();
    items.map(|item| object(columns, item)).collect()
}

/// Escape unwanted characters. Names and values come from other users. With control characters, they could clear the
/// terminal or forge its content.
fn printable(text: String, is_unwanted: impl Fn(char) -> bool) -> String {
    if !text.contains(&is_unwanted) {
        return text;
    }
    let escape = |letter: char| match is_unwanted(letter) {
        true => letter.escape_default().to_string(),
        false => letter.to_string(),
    };
    text.chars().map(escape).collect()
}

/// Print text and a newline to standard output.
pub(crate) fn line(text: &str) -> Result {
    print(format!("{text}\n").as_bytes())
}

/// Print bytes to standard output.
pub(crate) fn print(bytes: &[u8]) -> Result {
    let mut out = io::stdout().lock();
    out.write_all(bytes)?;
    Ok(out.flush()?)
}

/// Wait until the user or a program such as `timeout` stops the command, or until nobody reads standard output any more,
/// as after `| head`.
pub(crate) async fn stopped() {
    tokio::select! {
        () = interrupted() => {}
        () = unread() => {}
    }
}

/// Wait for Ctrl-C or SIGTERM.
pub(crate) async fn interrupted() {
    let terminated = async {
        match signal(SignalKind::terminate()) {
            Ok(mut signals) => signals.recv().await,
            Err(_) => std::future::pending().await,
        }
    };
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminated => {}
    }
}

/// Wait until nobody reads standard output any more.
pub(crate) async fn unread() {
    closed(io::stdout()).await;
}

/// Wait until the reader of a pipe has closed it. For a file, this waits forever.
async fn closed(out: impl AsRawFd) {
    #[expect(
        deprecated,
        reason = "its successor is unsafe; `out` owns its descriptor"
    )]
    let out = AsyncFd::with_interest(out, Interest::WRITABLE);
    if let Ok(out) = out {
        while let Ok(mut guard) = out.writable().await {
            if guard.ready().is_write_closed() {
                return;
            }
            guard.clear_ready();
        }
    }
    std::future::pending().await
}

/// Print a message to standard error.
pub(crate) fn print_note(text: &str) {
    let _ = writeln!(io::stderr().lock(), "{text}");
}

/// A time in seconds.
pub(crate) fn without_fraction(time: &str) -> String {
    time.split_once('.')
        .map_or(String::new(), |(seconds, _)| format!("{seconds}Z"))
}

/// The first 6 bytes of a hash in hexadecimal.
pub(crate) fn short_hash(hash: &[u8]) -> String {
    hex(&hash[..hash.len().min(6)])
}

/// An error message without its hint.
pub(crate) fn without_hint(text: &str) -> &str {
    text.split_once("; hint: ")
        .map_or(text, |(message, _)| message)
}

/// A number with its noun: `1 event`, or `2 events`.
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_closed_pipe_is_noticed_without_writing() {
        let (reader, writer) = io::pipe().unwrap();
        let mut closed = std::pin::pin!(closed(writer));
        let is_waiting = tokio::time::timeout(Duration::from_millis(50), &mut closed).await;
        assert!(is_waiting.is_err());
        drop(reader);
        closed.await;
    }

    #[test]
    fn objects_have_the_columns_with_a_name() {
        let columns: &[Column<u64>] = &[
            ("age", "age_ms", |ms| Cell::duration(*ms)),
            ("square", "", |ms| Cell::number(ms * ms)),
            ("", "is_zero", |ms| Cell::json(*ms == 0)),
        ];
        let expected = json!({ "age_ms": 2_500, "is_zero": false });
        assert_eq!(object(columns, &2_500), expected);
    }
}
