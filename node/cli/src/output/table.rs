//! Tables for people: their alignment, colours and width.

use comfy_table::{
    Attribute, Cell as TableCell, CellAlignment, Color, ColumnConstraint, Table, Width, presets,
};
use snakepit_report::format::{cut, cut_middle};
use snakepit_report::terminal::Keep;

use super::{Cell, Tone, VERIFIED, write};
use crate::{Result, note};

/// Space between two columns.
const GAP: u16 = 2;
/// Marks the names of verified callers.
const VERIFIED_MARK: &str = " ✓";

/// Maximum length of a value. It doesn't depend on the other columns, so that short values always appear whole. Even
/// `--wide` has a limit, because all rows are padded to the longest value.
pub(crate) fn chars_max(is_wide: bool) -> usize {
    if is_wide { 500 } else { 60 }
}

/// What needs explaining below a table.
#[derive(Debug, Default)]
pub(crate) struct Footnotes {
    has_mark: bool,
    is_shortened: bool,
}

impl Footnotes {
    /// Take note of a cell's final text. Nodes shorten values too, so this looks for the ellipsis.
    pub fn observe(&mut self, text: &str) {
        self.has_mark |= text.ends_with(VERIFIED_MARK);
        self.is_shortened |= text.contains('…');
    }

    pub fn print(&self, is_wide: bool) {
        if self.has_mark {
            note!("{VERIFIED}");
        }
        if self.is_shortened && !is_wide {
            note!("long values are shortened; --wide or -o json shows more");
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Style {
    pub has_colours: bool,
    /// Whether the user has set --wide.
    pub is_wide: bool,
}

impl Cell {
    /// The text for a table with several objects.
    pub fn into_text(self, is_wide: bool) -> String {
        let chars_max = chars_max(is_wide);
        match (self.tone, self.short) {
            (_, Some(short)) if !is_wide => short,
            (Tone::Long, _) if is_wide => cut(&self.text.replace('\n', " "), chars_max),
            (Tone::Long, _) => cut(self.text.lines().next().unwrap_or_default(), chars_max),
            (Tone::Value, _) => cut_middle(&self.text, chars_max),
            _ => self.text,
        }
    }
}

/// Print a rendered table. Its cells are already escaped, so any colours are the table's own.
pub(crate) fn print(table: &str) -> Result {
    write(&format!("{table}\n"), Keep::Colours)
}

/// What the parts of a table have in common.
#[derive(Debug, Default)]
pub(crate) struct Layout {
    /// The widths of the columns so far. Later parts can only increase them.
    widths: Vec<u16>,
    pub footnotes: Footnotes,
}

/// Render a table, or its next part.
pub(crate) fn render(
    titles: &[&str],
    rows: Vec<Vec<Cell>>,
    style: Style,
    layout: &mut Layout,
) -> String {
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
    for row in rows {
        let cells = row
            .into_iter()
            .map(|cell| styled_cell(cell, style.is_wide, &mut layout.footnotes));
        table.add_row(cells);
    }
    layout.widths.resize(columns, 0);
    let widths = table.column_max_content_widths();
    for (index, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, GAP));
        if layout.widths[index] > widths[index] {
            let width = Width::Fixed(layout.widths[index].saturating_add(GAP));
            column.set_constraint(ColumnConstraint::LowerBoundary(width));
        } else {
            layout.widths[index] = widths[index];
        }
        if numbers[index] {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.trim_fmt()
}

fn styled_cell(cell: Cell, is_wide: bool, footnotes: &mut Footnotes) -> TableCell {
    let tone = cell.tone;
    footnotes.is_shortened |= tone == Tone::Long && cell.text.trim_end().contains('\n');
    let text = cell.into_text(is_wide);
    footnotes.observe(&text);
    let styled = TableCell::new(text);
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
        super::render(titles, rows, style, &mut Layout::default())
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
    fn long_values_show_their_end() {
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
        assert_eq!(line.chars().count(), 30 + 2 + 60 + 2 + 20, "{line}");
        assert!(
            line.contains("message 89\"]  2023-11-14T22:13:20Z"),
            "{line}"
        );
        let style = Style {
            has_colours: false,
            is_wide: true,
        };
        let wide = super::render(&titles, vec![row()], style, &mut Layout::default());
        assert!(wide.contains("22:13:20.123Z"), "{wide}");
    }
}
