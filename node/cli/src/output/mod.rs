//! What commands print: tables and JSON go to standard output; messages, warnings and errors go to standard error.

pub(crate) mod changes;
pub(crate) mod columns;
pub(crate) mod difference;
pub(crate) mod list;
pub(crate) mod table;

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::ValueEnum;
use serde::Serialize;
use serde_json::{Value as Json, json};
use snakepit_client::{EndedAs, ListedCall, Pauses};
use snakepit_evidence::event;
use snakepit_proto::hex;
use snakepit_report::Kind;
use snakepit_report::format::{human_ms, short_hash, time, without_fraction};
use snakepit_report::terminal::{Keep, Stream, escape};

use crate::{Error, Result};

/// Print a message to standard error, formatted like `format!`. Line breaks in the arguments are escaped.
macro_rules! note {
    ($format:literal $($arguments:tt)*) => {
        snakepit_report::tell!($crate::output::print_note, $format $($arguments)*)
    };
}
pub(crate) use note;

/// Explains the mark in the columns with the names of callers.
pub(crate) const VERIFIED: &str =
    "✓ after a name: the node authenticated this user; in USER/NAME, the user vouches for NAME";

/// Output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable table
    Table,
    /// Machine-readable JSON
    Json,
}

/// The kind of a cell, which determines its colour, alignment and truncation.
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

/// A table column and JSON field: its title, its JSON name, and its value. Without a title it appears only in JSON,
/// and without a name only in tables.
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

    /// A timestamp in milliseconds since 1970.
    pub fn time(ms: u64) -> Self {
        let text = time(ms);
        let short = without_fraction(&text);
        Self::text(text).with_short(short)
    }

    /// Like [`Self::time`], but a number in JSON. 0 means that there is none.
    pub fn time_ms(ms: u64) -> Self {
        Self::time(ms).with_json((ms > 0).then_some(ms))
    }

    /// The id of a node. 0 means that it is not known.
    pub fn node(id: u64) -> Self {
        match id {
            0 => Self::none(),
            id => Self::number(id),
        }
    }

    /// A number that tables show as a dash if it is 0.
    pub fn nonzero(number: u64) -> Self {
        Self::node(number).with_json(number)
    }

    /// A state, highlighted if it is one of the `good` or `bad` ones.
    pub fn state(state: &str, good: &[&str], bad: &[&str]) -> Self {
        match state {
            _ if good.contains(&state) => Self::toned(state, Tone::Good),
            _ if bad.contains(&state) => Self::toned(state, Tone::Bad),
            _ => Self::text(state),
        }
    }

    /// The outcome of a call, or its state if it is unfinished.
    pub fn outcome(outcome: &str) -> Self {
        match outcome {
            "ok" => Self::toned(outcome, Tone::Good),
            _ if ListedCall::OPEN.contains(&outcome) || EndedAs::is_wait(outcome) => {
                Self::text(outcome)
            }
            _ => Self::toned(outcome, Tone::Bad),
        }
    }

    /// The outcome of a job's attempt. Tables show `ended_as` instead, if it is set.
    pub fn attempt_outcome(outcome: &str, ended_as: &str) -> Self {
        match ended_as {
            "" => Self::outcome(outcome),
            _ => Self::outcome(ended_as).with_json(outcome),
        }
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

    /// Items between separators, and an array in JSON.
    pub fn list<T: ToString + Serialize>(
        items: impl IntoIterator<Item = T>,
        separator: &str,
    ) -> Self {
        let items: Vec<_> = items.into_iter().collect();
        let texts: Vec<_> = items.iter().map(T::to_string).collect();
        Self::text(texts.join(separator)).with_json(json!(items))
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
    write(text, Keep::Lines)
}

/// Print a message with its line breaks to standard error.
pub(crate) fn print_note(text: &str) {
    let _ = Stream::Error.write(&format!("{text}\n"), Keep::Lines);
}

/// Write to standard output. A closed pipe is no failure: its reader, such as `head`, needs no more output.
fn write(text: &str, keep: Keep) -> Result {
    Stream::Output
        .write(text, keep)
        .map_err(|error| match error.kind() {
            std::io::ErrorKind::BrokenPipe => Error::silent(0),
            _ => Error::failed(error),
        })
}

/// Exit code: the request was refused or failed.
pub(crate) const FAILED: u8 = 1;
/// Exit code: the command line is invalid.
pub(crate) const USAGE: u8 = 2;
/// Exit code: no node could serve the request.
pub(crate) const UNAVAILABLE: u8 = 3;

/// Print an error as a warning.
pub(crate) fn warn(error: &Error) {
    error.tell("warning", print_note);
}

/// Print a warning if jobs are paused on any node.
pub(crate) fn warn_of_pauses(pauses: &Pauses) {
    if pauses.any() {
        warn(&Error::failed(pauses).hint("resume them with `snakepit job resume`"));
    }
}

/// Print an error and return its exit code.
pub(crate) fn report(error: &Error) -> ExitCode {
    if !error.message.is_empty() {
        error.tell("error", print_note);
    }
    ExitCode::from(match error.kind {
        Kind::Failed => FAILED,
        Kind::Usage => USAGE,
        Kind::Unavailable => UNAVAILABLE,
        Kind::Silent(code) => code,
    })
}

#[cfg(test)]
mod tests {

    use super::*;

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
