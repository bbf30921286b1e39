//! Plain-text tables with aligned columns.

use unicode_width::UnicodeWidthStr as _;

use super::output::printable;

/// Horizontal alignment of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Align {
    Left,
    Right,
}

impl Align {
    /// Pads `text` with spaces to `width` terminal columns.
    pub(super) fn pad(self, text: &str, width: usize) -> String {
        let padding = " ".repeat(width.saturating_sub(text.width()));
        match self {
            Self::Left => format!("{text}{padding}"),
            Self::Right => format!("{padding}{text}"),
        }
    }
}

/// Escapes `text`, and cuts it to at most `width` terminal columns. An ellipsis marks the cut.
pub(super) fn truncate(text: &str, width: usize) -> String {
    let text = printable(text);
    if text.width() <= width {
        return text;
    }
    // The width of a string is not the sum of its characters' widths, so measure whole prefixes.
    let ends: Vec<usize> = text.char_indices().map(|(end, _)| end).collect();
    let fitting = &ends[..ends.partition_point(|&end| text[..end].width() < width)];
    fitting.last().map_or_else(String::new, |&end| format!("{}…", &text[..end]))
}

/// A table with a header row. Invisible characters in cells are escaped. Cells are never cut, so
/// [`truncate`] text of unbounded length first.
pub(super) struct Table<const N: usize> {
    columns: [(&'static str, Align); N],
    rows: Vec<[String; N]>,
}

impl<const N: usize> Table<N> {
    pub(super) const fn new(columns: [(&'static str, Align); N]) -> Self {
        Self { columns, rows: Vec::new() }
    }

    pub(super) fn row(&mut self, cells: [String; N]) {
        self.rows.push(cells.map(|cell| match printable(&cell) {
            empty if empty.is_empty() => "-".to_owned(),
            cell => cell,
        }));
    }

    pub(super) fn render(&self) -> String {
        let titles = self.columns.map(|(title, _)| title.to_owned());
        let lines: Vec<&[String; N]> = std::iter::once(&titles).chain(&self.rows).collect();
        let mut widths = [0; N];
        for line in &lines {
            for (width, cell) in widths.iter_mut().zip(line.iter()) {
                *width = (*width).max(cell.width());
            }
        }
        let mut out = String::new();
        for line in lines {
            let mut text = String::new();
            for ((cell, width), (_, align)) in line.iter().zip(widths).zip(self.columns) {
                text.push_str(&align.pad(cell, width));
                text.push_str("  ");
            }
            out.push_str(text.trim_end());
            out.push('\n');
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned() {
        let mut table = Table::new([("NAME", Align::Left), ("HEAD", Align::Right)]);
        table.row(["a".into(), "12345".into()]);
        table.row(["longer\n".into(), String::new()]);
        assert_eq!(table.render(), "NAME       HEAD\na         12345\nlonger\\n      -\n");
    }

    #[test]
    fn columns_are_aligned_by_display_width() {
        let mut table = Table::new([("KEY", Align::Left), ("N", Align::Right)]);
        table.row(["日本語".into(), "1".into()]);
        table.row(["e\u{301}".into(), "2".into()]);
        assert_eq!(table.render(), "KEY     N\n日本語  1\ne\u{301}       2\n");
    }

    #[test]
    fn truncate_counts_columns_after_escaping() {
        let cut = [0, 1, 2, 3, 4, 5, 6].map(|width| truncate("日本語", width));
        assert_eq!(cut, ["", "…", "…", "日…", "日…", "日本…", "日本語"]);
        assert_eq!(truncate("\u{202e}abc", 10), "\\u{202e}a…");
    }
}
