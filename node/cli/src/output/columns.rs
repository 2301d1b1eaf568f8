//! A table that is printed while its rows arrive. The first rows set the column widths, and wider cells in later rows
//! increase them.

use std::iter::repeat_n;
use std::pin::pin;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _};
use snakepit_report::terminal::{Keep, escape};
use tokio::time::timeout;

use super::print;
use super::table::Footnotes;
use crate::Result;

/// Number of rows that set the initial column widths.
const FIRST_ROWS: usize = 200;
/// [`follow`] prints buffered rows if no row arrives for this long.
const FLUSH_AFTER: Duration = Duration::from_millis(100);

/// Several rows. One string contains the text of all cells.
#[derive(Debug, Default)]
pub(crate) struct Rows {
    text: String,
    /// For each cell: its end in `text`, and its width in characters.
    cells: Vec<(usize, usize)>,
}

impl Rows {
    /// Add a row.
    pub fn push(&mut self, row: impl IntoIterator<Item = String>) {
        for cell in row {
            let cell = escape(&cell, Keep::Nothing);
            self.text += &cell;
            self.cells.push((self.text.len(), cell.chars().count()));
        }
    }
}

/// The table.
#[derive(Debug, Default)]
pub(crate) struct Columns {
    titles: Vec<&'static str>,
    widths: Vec<usize>,
    buffered: Vec<Rows>,
    /// Whether the titles are printed. After that, rows are no longer buffered.
    has_begun: bool,
    is_wide: bool,
    footnotes: Footnotes,
}

impl Columns {
    pub fn new(titles: Vec<&'static str>, is_wide: bool) -> Self {
        Self {
            is_wide,
            widths: titles.iter().map(|title| title.len()).collect(),
            titles,
            ..Self::default()
        }
    }

    /// Add rows. The first rows are buffered, later rows are printed immediately.
    pub fn add(&mut self, rows: Rows) -> Result {
        self.buffered.push(rows);
        let cells: usize = self.buffered.iter().map(|rows| rows.cells.len()).sum();
        if !self.has_begun && cells < FIRST_ROWS * self.titles.len() {
            return Ok(());
        }
        self.flush()
    }

    /// Print the buffered rows, and stop buffering.
    pub fn flush(&mut self) -> Result {
        print(&self.render())
    }

    /// Print the buffered rows, and the footnotes.
    pub fn end(&mut self) -> Result {
        self.flush()?;
        self.footnotes.print(self.is_wide);
        Ok(())
    }

    fn render(&mut self) -> String {
        let mut buffered = std::mem::take(&mut self.buffered);
        if !self.has_begun {
            self.has_begun = true;
            let mut titles = Rows::default();
            titles.push(self.titles.iter().map(|title| title.to_uppercase()));
            buffered.insert(0, titles);
        }
        let columns = self.titles.len();
        for row in buffered.iter().flat_map(|rows| rows.cells.chunks(columns)) {
            for (widest, (_, width)) in self.widths.iter_mut().zip(row) {
                *widest = (*width).max(*widest);
            }
        }
        let mut text = String::new();
        for rows in &buffered {
            let mut start = 0;
            for (index, (end, width)) in rows.cells.iter().enumerate() {
                let (cell, column) = (&rows.text[start..*end], index % columns);
                start = *end;
                self.footnotes.observe(cell);
                let blanks = repeat_n(' ', self.widths[column] - width);
                // The first column contains numbers and is right-aligned.
                if column == 0 {
                    text.extend(blanks);
                    text.push_str(cell);
                } else {
                    text.push_str("  ");
                    text.push_str(cell);
                    text.extend(blanks);
                }
                if column + 1 == columns {
                    text.truncate(text.trim_end_matches(' ').len());
                    text.push('\n');
                }
            }
        }
        text
    }
}

/// Print a table whose rows arrive one by one.
pub(crate) async fn follow<R: IntoIterator<Item = String>>(
    titles: Vec<&'static str>,
    is_wide: bool,
    rows: impl Stream<Item = Result<R>>,
) -> Result {
    let mut rows = pin!(rows);
    let mut columns = Columns::new(titles, is_wide);
    loop {
        let row = match timeout(FLUSH_AFTER, rows.next()).await {
            Ok(row) => row,
            Err(_) => {
                columns.flush()?;
                rows.next().await
            }
        };
        let mut new = Rows::default();
        match row {
            Some(Ok(row)) => new.push(row),
            Some(Err(error)) => {
                columns.flush()?;
                return Err(error);
            }
            None => return columns.end(),
        }
        columns.add(new)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_and_can_become_wider() {
        let mut columns = Columns::new(vec!["n", "name", "z"], false);
        let mut rows = Rows::default();
        rows.push(["1", "a", "x"].map(String::from));
        rows.push(["10", "äbcdef", ""].map(String::from));
        columns.buffered.push(rows);
        assert_eq!(
            columns.render(),
            " N  NAME    Z\n 1  a       x\n10  äbcdef\n"
        );
        let mut rows = Rows::default();
        rows.push(["1000", "b", "y"].map(String::from));
        columns.buffered.push(rows);
        assert_eq!(columns.render(), "1000  b       y\n");
    }
}
