//! A table whose cells keep their value and status, for sorting, filtering and colouring.

use std::cmp::Ordering;

use unicode_width::UnicodeWidthStr as _;

use crate::cli::output::printable;
use crate::cli::table::Align;

/// The space between columns.
pub(in crate::cli) const GAP: &str = "  ";

/// The status that a cell's colour conveys. The cell's text must convey it too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::cli) enum Tone {
    Plain,
    Good,
    Muted,
    Warning,
    Bad,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::cli) struct Column {
    pub(in crate::cli) title: &'static str,
    pub(in crate::cli) align: Align,
    /// A narrow window omits the columns with the highest rank first.
    pub(in crate::cli) rank: u8,
}

impl Column {
    pub(super) const fn text(title: &'static str, rank: u8) -> Self {
        Self { title, align: Align::Left, rank }
    }

    pub(super) const fn figure(title: &'static str, rank: u8) -> Self {
        Self { title, align: Align::Right, rank }
    }
}

#[derive(Clone, Debug)]
pub(in crate::cli) struct Cell {
    /// Escaped, and never empty.
    pub(in crate::cli) text: String,
    pub(in crate::cli) tone: Tone,
    key: Key,
}

/// The value by which a cell is sorted.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Key {
    Text,
    Figure(f64),
    Unknown,
}

impl Cell {
    /// Creates a cell of text. Empty text is unknown.
    pub(super) fn text(text: &str) -> Self {
        Self::status(text, Tone::Plain)
    }

    pub(super) fn status(text: &str, tone: Tone) -> Self {
        if text.is_empty() {
            return Self { text: "-".to_owned(), tone: Tone::Muted, key: Key::Unknown };
        }
        Self { text: printable(text), tone, key: Key::Text }
    }

    pub(super) fn figure(value: Option<f64>, format: impl FnOnce(f64) -> String) -> Self {
        let Some(value) = value else { return Self::text("") };
        Self { text: format(value), tone: Tone::Plain, key: Key::Figure(value) }
    }

    /// Orders the worst status and the largest figure first, and other text alphabetically.
    fn compare(&self, other: &Self) -> Ordering {
        match (self.key, other.key) {
            (Key::Figure(own), Key::Figure(other)) => other.total_cmp(&own),
            _ => other.tone.cmp(&self.tone).then_with(|| self.text.cmp(&other.text)),
        }
    }
}

#[derive(Clone, Debug)]
pub(in crate::cli) struct Row {
    pub(in crate::cli) cells: Vec<Cell>,
    /// Escaped sentences to show below the cells.
    pub(in crate::cli) notes: Vec<String>,
}

#[derive(Debug)]
pub(in crate::cli) struct Grid {
    pub(in crate::cli) columns: Vec<Column>,
    pub(in crate::cli) rows: Vec<Row>,
}

impl Grid {
    /// Creates a grid from rows of cells and notes.
    pub(super) fn new<const N: usize>(
        columns: [Column; N],
        rows: impl Iterator<Item = ([Cell; N], Vec<String>)>,
    ) -> Self {
        let row = |(cells, notes): ([Cell; N], Vec<String>)| Row {
            cells: cells.into(),
            notes: notes.iter().map(|note| printable(note)).collect(),
        };
        Self { columns: columns.into(), rows: rows.map(row).collect() }
    }

    /// Sorts by a column. Unknown values come last in either direction, and ties keep their order.
    pub(in crate::cli) fn sort(&mut self, column: usize, is_reversed: bool) {
        self.rows.sort_by(|a, b| {
            let (a, b) = (&a.cells[column], &b.cells[column]);
            let order = if is_reversed { b.compare(a) } else { a.compare(b) };
            (a.key == Key::Unknown).cmp(&(b.key == Key::Unknown)).then(order)
        });
    }

    /// Keeps the rows whose text contains `filter`, ignoring case. Figures never match, or rows
    /// would come and go as they change.
    pub(in crate::cli) fn filter(&mut self, filter: &str) {
        let filter = printable(filter).to_lowercase();
        self.rows.retain(|row| {
            let texts =
                row.cells.iter().filter(|cell| cell.key == Key::Text).map(|cell| &cell.text);
            filter.is_empty()
                || texts.chain(&row.notes).any(|text| text.to_lowercase().contains(&filter))
        });
    }

    /// Returns the width that each column needs.
    pub(in crate::cli) fn widths(&self) -> Vec<usize> {
        let width = |(index, column): (usize, &Column)| {
            let cells = self.rows.iter().map(|row| row.cells[index].text.width());
            cells.fold(column.title.width(), usize::max)
        };
        self.columns.iter().enumerate().map(width).collect()
    }

    /// Renders all columns as plain text.
    pub(in crate::cli) fn render(&self) -> String {
        let widths = self.widths();
        let line = |texts: Vec<&str>| {
            let cells = texts.iter().zip(&self.columns).zip(&widths);
            let cells = cells.map(|((text, column), width)| column.align.pad(text, *width));
            format!("{}\n", cells.collect::<Vec<_>>().join(GAP).trim_end())
        };
        let mut out = line(self.columns.iter().map(|column| column.title).collect());
        for row in &self.rows {
            out.push_str(&line(row.cells.iter().map(|cell| cell.text.as_str()).collect()));
            out.extend(row.notes.iter().map(|note| format!("{GAP}{note}\n")));
        }
        out
    }
}
