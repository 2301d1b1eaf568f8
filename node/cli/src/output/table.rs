//! Tables for people: their alignment, colours and width.

use comfy_table::{Attribute, Cell as TableCell, CellAlignment, Color, Table, presets};
use snakepit_report::format::{cut, cut_middle};
use snakepit_report::terminal::Keep;

use super::{Cell, Tone, write};
use crate::Result;

/// Long texts are shortened so that a table fits into this many characters. `--wide` shows them at full length.
pub(crate) const WIDTH: usize = 100;
/// Maximum length of a long text in a table.
const LONG_MAX: usize = 60;
/// A long text always has at least this length.
pub(crate) const LONG_MIN: usize = 20;
/// Space between two columns.
pub(crate) const GAP: usize = 2;
/// Marks the names of verified callers.
pub(crate) const VERIFIED_MARK: &str = " ✓";

#[derive(Clone, Copy, Debug)]
pub(crate) struct Style {
    pub has_colours: bool,
    /// Whether the user has set --wide.
    pub is_wide: bool,
}

impl Cell {
    /// The text for a table with several objects. A long text has at most `long_max` characters.
    pub fn into_text(self, is_wide: bool, long_max: usize) -> String {
        match (self.tone, self.short) {
            (_, Some(short)) if !is_wide => short,
            (Tone::Long, _) => cut(self.text.lines().next().unwrap_or_default(), long_max),
            (Tone::Value, _) => cut_middle(&self.text, long_max),
            _ => self.text,
        }
    }

    /// The text for a table whose rows arrive one by one.
    pub fn into_short_text(self, is_wide: bool) -> String {
        self.into_text(is_wide, LONG_MAX)
    }

    fn is_long(&self) -> bool {
        matches!(self.tone, Tone::Long | Tone::Value)
    }
}

/// Print a rendered table. Its cells are already escaped, so any colours are the table's own.
pub(crate) fn print(table: &str) -> Result {
    write(&format!("{table}\n"), Keep::Colours)
}

/// Render a table. Also returns whether it marks verified callers.
pub(crate) fn render(titles: &[&str], rows: Vec<Vec<Cell>>, style: Style) -> (String, bool) {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    if style.has_colours {
        table.enforce_styling()
    } else {
        table.force_no_tty()
    };
    if !titles.is_empty() {
        let titles = titles.iter().map(|title| title.to_uppercase());
        table.set_header(titles.map(|title| TableCell::new(title).add_attribute(Attribute::Dim)));
    }
    // A column that contains a number is right-aligned, including its title and dashes.
    let is_number = |column: usize| rows.iter().any(|row| row[column].tone == Tone::Number);
    let columns = rows.first().map_or(titles.len(), Vec::len);
    let numbers: Vec<bool> = (0..columns).map(is_number).collect();
    let long_max = long_max(titles, &rows, style.is_wide);
    let mut has_mark = false;
    for row in rows {
        has_mark |= row.iter().any(|cell| cell.text.ends_with(VERIFIED_MARK));
        table.add_row(
            row.into_iter()
                .map(|cell| styled_cell(cell, style.is_wide, long_max)),
        );
    }
    for (column, is_number) in table.column_iter_mut().zip(numbers) {
        column.set_padding((0, GAP as u16));
        if is_number {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    (table.trim_fmt(), has_mark)
}

/// The maximum length of long texts with which the table fits into [`WIDTH`], if there is one.
fn long_max(titles: &[&str], rows: &[Vec<Cell>], is_wide: bool) -> usize {
    if is_wide || titles.is_empty() {
        return LONG_MAX;
    }
    // The longest text of each column, and whether it can be shortened.
    let widest = titles.iter().enumerate().map(|(column, title)| {
        let cells = || rows.iter().map(|row| &row[column]);
        let text = |cell: &Cell| cell.clone().into_text(false, LONG_MAX).chars().count();
        let width = cells().map(text).max().unwrap_or(0);
        (width.max(title.chars().count()), cells().any(Cell::is_long))
    });
    let widest: Vec<_> = widest.collect();
    let gaps = GAP * titles.len().saturating_sub(1);
    let width = |long_max: usize| {
        let widths = widest.iter().map(|(width, is_long)| match is_long {
            true => *width.min(&long_max),
            false => *width,
        });
        widths.sum::<usize>() + gaps
    };
    let mut lengths = (LONG_MIN..=LONG_MAX).rev();
    let fitting = lengths.find(|long_max| width(*long_max) <= WIDTH);
    fitting.unwrap_or(LONG_MIN)
}

fn styled_cell(cell: Cell, is_wide: bool, long_max: usize) -> TableCell {
    let tone = cell.tone;
    let styled = TableCell::new(cell.into_text(is_wide, long_max));
    match tone {
        Tone::Plain | Tone::Number | Tone::Long | Tone::Value => styled,
        Tone::Good => styled.fg(Color::Green),
        Tone::Bad => styled.fg(Color::Red).add_attribute(Attribute::Bold),
        Tone::Dim => styled.add_attribute(Attribute::Dim),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn render(titles: &[&str], rows: Vec<Vec<Cell>>, has_colours: bool) -> String {
        let style = Style {
            has_colours,
            is_wide: false,
        };
        super::render(titles, rows, style).0
    }

    #[test]
    fn piped_tables_have_no_colours() {
        let rows = vec![
            vec![
                Cell::number(1),
                Cell::toned("leader", Tone::Good),
                Cell::text("127.0.0.1:7001"),
            ],
            vec![
                Cell::number(12),
                Cell::toned("down", Tone::Bad),
                Cell::none(),
            ],
        ];
        let table = render(&["node", "role", "address"], rows, false);
        assert_eq!(
            table,
            "NODE  ROLE    ADDRESS\n   1  leader  127.0.0.1:7001\n  12  down    -"
        );
    }

    #[test]
    fn empty_tables_have_titles() {
        assert_eq!(render(&["node", "role"], Vec::new(), false), "NODE  ROLE");
    }

    #[test]
    fn tables_have_colours_on_a_terminal() {
        let rows = vec![vec![Cell::toned("leader", Tone::Good)]];
        assert!(render(&["role"], rows, true).contains("\u{1b}["));
    }

    #[test]
    fn long_values_make_room_and_show_their_end() {
        let chat: Vec<_> = (0..90).map(|number| format!("message {number}")).collect();
        let row = || {
            vec![
                Cell::text("x".repeat(30)),
                Cell::value(&json!(chat)),
                Cell::time(1_700_000_000_123),
            ]
        };
        let titles = ["name", "value", "time"];
        let table = render(&titles, vec![row()], false);
        let line = table.lines().last().unwrap();
        assert_eq!(line.chars().count(), WIDTH, "{line}");
        assert!(
            line.contains("message 89\"]  2023-11-14T22:13:20Z"),
            "{line}"
        );
        let style = Style {
            has_colours: false,
            is_wide: true,
        };
        let (wide, _) = super::render(&titles, vec![row()], style);
        assert!(wide.contains("22:13:20.123Z"), "{wide}");
    }
}
