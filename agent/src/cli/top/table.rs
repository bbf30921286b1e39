//! Fits a grid to the window's width, by omitting columns, cutting cells and wrapping notes.

use ratatui::text::{Line, Span};
use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

use super::state::View;
use super::theme::{BOLD, Theme};
use crate::cli::fleet::grid::{GAP, Grid};
use crate::cli::table::{Align, truncate};

/// The width of most figures, such as `12.3ms`. Reserving it keeps columns still as figures change.
const FIGURE_WIDTH: usize = 6;
/// While other columns are omitted, a column of text may take this fraction of the window.
const TEXT_SHARE: usize = 3;

/// Returns the header and the lines of the rows.
pub(super) fn lines(
    grid: &Grid,
    view: &View,
    theme: Theme,
    width: usize,
) -> (Line<'static>, Vec<Line<'static>>) {
    let columns = fit(grid, view.sort, width);
    let cell = |(index, width): (usize, usize), text: &str, style| {
        [
            Span::styled(grid.columns[index].align.pad(&truncate(text, width), width), style),
            GAP.into(),
        ]
    };
    let title = |&(index, width): &(usize, usize)| {
        let title = grid.columns[index].title;
        if view.sort != Some(index) {
            return cell((index, width), title, BOLD);
        }
        let is_descending = (grid.columns[index].align == Align::Right) != view.is_reversed;
        let arrow = if is_descending { '▼' } else { '▲' };
        cell((index, width), &format!("{title}{arrow}"), theme.accent().bold())
    };
    let mut lines = Vec::new();
    for row in &grid.rows {
        lines.push(Line::from_iter(columns.iter().flat_map(|&(index, width)| {
            cell((index, width), &row.cells[index].text, theme.tone(row.cells[index].tone))
        })));
        let notes = row.notes.iter().flat_map(|note| wrap(note, width.saturating_sub(GAP.len())));
        lines.extend(notes.map(|line| Line::from(format!("{GAP}{line}"))));
    }
    (columns.iter().flat_map(title).collect(), lines)
}

/// Chooses the columns to show, and returns their indices and widths. The column that the rows are
/// sorted by ranks first, so pressing `s` reaches every column in a narrow window.
fn fit(grid: &Grid, sort: Option<usize>, width: usize) -> Vec<(usize, usize)> {
    let mut needed = grid.widths();
    for (index, (needed, column)) in needed.iter_mut().zip(&grid.columns).enumerate() {
        let reserved = if column.align == Align::Right { FIGURE_WIDTH } else { 0 };
        let title = column.title.width() + usize::from(sort == Some(index));
        *needed = reserved.max(title).max(*needed);
    }
    let mut by_rank: Vec<usize> = (0..needed.len()).collect();
    by_rank.sort_by_key(|&index| (index != 0, sort != Some(index), grid.columns[index].rank));
    let mut room = width + GAP.len();
    let mut columns = Vec::new();
    for index in by_rank {
        let granted = match grid.columns[index].align {
            Align::Left => needed[index].min(width.div_ceil(TEXT_SHARE)),
            Align::Right => needed[index],
        };
        let Some(rest) = room.checked_sub(granted + GAP.len()) else { break };
        room = rest;
        columns.push((index, granted));
    }
    for (index, granted) in &mut columns {
        let extra = room.min(needed[*index] - *granted);
        *granted += extra;
        room -= extra;
    }
    columns.sort_unstable();
    columns
}

/// Breaks escaped text into lines of at most `width` columns, at spaces where possible.
pub(super) fn wrap(text: &str, width: usize) -> Vec<&str> {
    let mut lines = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        let mut used = 0;
        let overflow = rest.char_indices().find(|&(index, c)| {
            used += c.width().unwrap_or(0);
            used > width && index > 0
        });
        let end = match overflow {
            None => rest.len(),
            Some((index, ' ')) => index,
            Some((index, _)) => {
                rest[..index].rfind(' ').filter(|&space| space > 0).unwrap_or(index)
            }
        };
        lines.push(&rest[..end]);
        rest = rest[end..].trim_start_matches(' ');
    }
    lines
}
