//! Prints the result of a command in the format that the user has chosen.

use serde::Serialize;
use snakepit_report::terminal::{Keep, Stream};

use super::table::Style;
use super::{
    Cell, Column, Format, Tone, VERIFIED, line, lines, object, objects, table, titled, write,
};
use crate::{Context, Error, Result, note};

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

    /// Use colours if standard output is a terminal and NO_COLOR is not set.
    fn style(&self) -> Style {
        let is_plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Style {
            has_colours: Stream::Output.is_terminal() && !is_plain,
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
        lines(&serde_json::to_string_pretty(value).map_err(Error::failed)?)
    }

    /// Print JSON on one line.
    pub fn json_line(&self, value: &impl Serialize) -> Result {
        line(&serde_json::to_string(value).map_err(Error::failed)?)
    }

    /// Print a sentence that says what was done, or `json` if the format is JSON.
    pub fn done(&self, sentence: &str, json: &impl Serialize) -> Result {
        self.done_in_lines([sentence], json)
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

/// Its cells are escaped already, so all colours are those of the table.
fn print_table(table: &str) -> Result {
    write(&format!("{table}\n"), Keep::Colours)
}
