//! Output of commands: tables and JSON go to standard output, all other text to standard error.

use std::collections::BTreeMap;
use std::os::fd::{AsRawFd, RawFd};

use clap::ValueEnum;
use serde::Serialize;
use serde_json::{Value as Json, json};
use snakepit_evidence::event;
use snakepit_evidence::terminal::{Keep, Stream, escape};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::signal::unix::{SignalKind, signal};

pub(crate) use snakepit_evidence::format::{cut, hex, human_ms, time};

use crate::table::{self, Style};
use crate::{CliError, Context, Result};

/// Print a message to standard error. The arguments are those of `format!`. Only the format can begin a new line.
macro_rules! note {
    ($format:literal $($arguments:tt)*) => {
        $crate::output::print_formatted($format, &format!($format $($arguments)*))
    };
}
pub(crate) use note;

/// Explains the mark in the columns with the names of callers.
pub(crate) const VERIFIED: &str = "✓ after a name: the node has verified who it is";

/// The file descriptor of standard output.
const OUTPUT_DESCRIPTOR: RawFd = 1;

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
        let keep = match tone {
            Tone::Long => Keep::Lines,
            _ => Keep::Nothing,
        };
        Self {
            // A tab would move the next columns.
            text: escape(&text, keep).replace('\t', "\\t"),
            short: None,
            tone,
            json,
        }
    }

    /// The name of a caller, with a mark if a node has verified it.
    pub fn who(name: &str, is_verified: bool) -> Self {
        match name {
            "" => Self::text(name),
            name => Self::text(event::who(name, is_verified)).with_json(name),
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
        let short = Some(escape(&text, Keep::Nothing).into_owned()).filter(|text| !text.is_empty());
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
        print_table(&text)?;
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
        print_table(&table::render(&[], rows.collect(), self.style()).0)
    }

    /// Print indented JSON.
    pub fn json(&self, value: &impl Serialize) -> Result {
        lines(&serde_json::to_string_pretty(value).map_err(CliError::failed)?)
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
        line(sentence)
    }

    /// Like [`Self::done`], with several lines.
    pub fn done_in_lines(
        &self,
        lines: impl IntoIterator<Item = impl AsRef<str>>,
        json: &impl Serialize,
    ) -> Result {
        if self.is_json() {
            return self.json(json);
        }
        lines.into_iter().try_for_each(|text| line(text.as_ref()))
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

/// Print text as one line to standard output.
pub(crate) fn line(text: &str) -> Result {
    lines(&escape(text, Keep::Nothing))
}

/// Print text with its line breaks, and a newline, to standard output.
pub(crate) fn lines(text: &str) -> Result {
    print(&format!("{text}\n"))
}

/// Print text with its line breaks to standard output.
pub(crate) fn print(text: &str) -> Result {
    Ok(Stream::Output.write(text, Keep::Lines)?)
}

/// Its cells are escaped already, so all colours are those of the table.
fn print_table(table: &str) -> Result {
    Ok(Stream::Output.write(&format!("{table}\n"), Keep::Colours)?)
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
    closed(OUTPUT_DESCRIPTOR).await;
}

/// Wait until the reader of a pipe has closed it. For a file, this waits forever.
async fn closed(out: impl AsRawFd) {
    #[expect(
        deprecated,
        reason = "its successor is unsafe; the descriptor stays open"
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

/// Print a message with its line breaks to standard error.
pub(crate) fn print_note(text: &str) {
    let _ = Stream::Error.write(&format!("{text}\n"), Keep::Lines);
}

/// Print the text of [`note`]. If it has more lines than its format, the arguments have line breaks.
pub(crate) fn print_formatted(format: &str, text: &str) {
    match text.matches('\n').count() > format.matches('\n').count() {
        true => print_note(&escape(text, Keep::Nothing)),
        false => print_note(text),
    }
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
        let (reader, writer) = std::io::pipe().unwrap();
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
