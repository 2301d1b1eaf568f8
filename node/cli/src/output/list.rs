//! Prints a list of any length in bounded memory, as a table or as a JSON array.

use std::mem;

use serde_json::Value as Json;

use super::table::{self, Layout, Style};
use super::{Cell, Column, object, print};
use crate::{Error, Result};

/// About this much is held back. A shorter list is aligned as a whole, and prints nothing if reading it fails.
const BUFFER_BYTES: usize = 2 << 20;

/// A list that is being printed.
pub(crate) struct List<T> {
    columns: Vec<Column<T>>,
    output: Output,
}

enum Output {
    Json { text: String, is_empty: bool },
    Table(TableParts),
}

struct TableParts {
    /// Empty once they are printed.
    titles: Vec<&'static str>,
    rows: Vec<Vec<Cell>>,
    bytes: usize,
    style: Style,
    layout: Layout,
}

impl<T> List<T> {
    pub fn json(columns: Vec<Column<T>>) -> Self {
        let output = Output::Json {
            text: String::new(),
            is_empty: true,
        };
        Self { columns, output }
    }

    pub fn table(columns: Vec<Column<T>>, style: Style) -> Self {
        let output = Output::Table(TableParts {
            titles: columns.iter().map(|(title, ..)| *title).collect(),
            rows: Vec::new(),
            bytes: 0,
            style,
            layout: Layout::default(),
        });
        Self { columns, output }
    }

    pub fn push(&mut self, item: &T) -> Result {
        match &mut self.output {
            Output::Json { text, is_empty } => {
                let json = serde_json::to_string_pretty(&object(&self.columns, item));
                *text += if mem::take(is_empty) {
                    "[\n  "
                } else {
                    ",\n  "
                };
                *text += &json.map_err(Error::failed)?.replace('\n', "\n  ");
                if text.len() >= BUFFER_BYTES {
                    print(&mem::take(text))?;
                }
            }
            Output::Table(parts) => {
                if parts.bytes >= BUFFER_BYTES {
                    parts.print()?;
                }
                let cells = self.columns.iter().map(|(.., value)| value(item));
                let row: Vec<_> = cells.map(|cell| cell.with_json(Json::Null)).collect();
                let sizes = row.iter().map(|cell| size_of::<Cell>() + cell.text.len());
                parts.bytes += sizes.sum::<usize>();
                parts.rows.push(row);
            }
        }
        Ok(())
    }

    /// Print the rest. Without this, the JSON is incomplete, so that nobody mistakes a part for the whole list.
    pub fn finish(self) -> Result {
        match self.output {
            Output::Json { is_empty: true, .. } => print("[]\n"),
            Output::Json { text, .. } => print(&format!("{text}\n]\n")),
            Output::Table(mut parts) => {
                parts.print()?;
                parts.layout.footnotes.print(parts.style.is_wide);
                Ok(())
            }
        }
    }
}

impl TableParts {
    fn print(&mut self) -> Result {
        let (titles, rows) = (mem::take(&mut self.titles), mem::take(&mut self.rows));
        self.bytes = 0;
        table::print(&table::render(&titles, rows, self.style, &mut self.layout))
    }
}
