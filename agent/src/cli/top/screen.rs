//! Lays out and draws the screen: header, verdict, findings, tiles, table and key hints.
//!
//! A short window loses the charts first, then the findings, the totals and the header.

use std::time::{Duration, Instant};

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Style;
use ratatui::text::{Line, Span, Text};
use ratatui::widgets::{Block, BorderType, Padding, Sparkline};
use unicode_width::UnicodeWidthStr as _;
use weft::Health;

use super::state::{State, TABS};
use super::table;
use super::theme::{BOLD, DIM, Theme};
use crate::cli::fleet::grid::{GAP, Tone};
use crate::cli::fleet::{self, tables, tiles, units};
use crate::cli::output::printable;
use crate::cli::table::{Align, truncate};
use crate::http::types::FleetDocument;

/// The width that four tiles need for their titles.
const TILES_WIDTH_MIN: u16 = 76;
/// The lines of a tile other than its chart: two borders and the value.
const TILE_FRAME_LINES: u16 = 3;
/// Block characters divide a line into eighths.
const LEVELS_PER_LINE: u64 = 8;
const SEVERITY_WIDTH: usize = "critical".len();

pub(super) fn draw(frame: &mut Frame<'_>, state: &mut State, theme: Theme, now: Instant) {
    let Rect { width, height, .. } = frame.area();
    let stale_for = state.stale_for(now);
    let mut header_lines = header(&state.document, width.into());
    header_lines.truncate(usize::from(height >= 8) + usize::from(height >= 20));
    let findings = findings(&state.document, theme, width.into(), usize::from(height / 11));
    let tile_lines = match height {
        0..10 => 0,
        18.. if width >= TILES_WIDTH_MIN => TILE_FRAME_LINES + (height / 15).min(4),
        _ => 1,
    };
    let line_from = |height_min| Constraint::Length(u16::from(height >= height_min));
    let lines_of = |lines: &[Line<'_>]| Constraint::Length(u16::try_from(lines.len()).unwrap_or(0));
    let [header, verdict, problem, findings_area, tiles, tabs, table, footer] = Layout::vertical([
        lines_of(&header_lines),
        line_from(1),
        Constraint::Length(u16::from(stale_for.is_some() && height >= 8)),
        lines_of(&findings),
        Constraint::Length(tile_lines),
        line_from(6),
        Constraint::Fill(1),
        line_from(4),
    ])
    .areas(frame.area());

    // Status colours would vouch for data that may no longer hold.
    let data_theme = Theme { has_colour: theme.has_colour && stale_for.is_none() };
    frame.render_widget(Text::from(header_lines), header);
    frame.render_widget(verdict_line(&state.document, stale_for, theme, width.into()), verdict);
    let cause = state.problem.as_deref().unwrap_or("waiting for the agent to respond");
    frame.render_widget(Line::from(truncate(cause, width.into())), problem);
    frame.render_widget(Text::from(findings), findings_area);
    draw_tiles(frame, tiles, &state.document, data_theme);
    frame.render_widget(tab_line(state, theme, width.into()), tabs);
    let position = draw_table(frame, table, state, data_theme);
    draw_footer(frame, footer, state, theme, &position);
    if stale_for.is_some() {
        for area in [findings_area, tiles, table] {
            frame.buffer_mut().set_style(area, DIM);
        }
    }
}

/// Names the source of the data and the leaders, which get their own line if both do not fit.
fn header(document: &FleetDocument, width: usize) -> Vec<Line<'static>> {
    const TITLE: &str = "weft top  ";
    let source = truncate(&fleet::source(document), width.saturating_sub(TITLE.len()));
    let mut first = Line::from_iter([Span::styled(TITLE, BOLD), Span::styled(source, DIM)]);
    let leaders = truncate(&tables::leaders(document), width);
    let room = width.saturating_sub(first.width());
    if !leaders.is_empty() && leaders.width() + GAP.len() > room {
        return vec![first, leaders.into()];
    }
    first.push_span(Align::Right.pad(&leaders, room));
    vec![first]
}

fn verdict_line(
    document: &FleetDocument,
    stale_for: Option<Duration>,
    theme: Theme,
    width: usize,
) -> Line<'static> {
    let (text, tone) = match (stale_for, document.health) {
        (Some(age), _) => {
            let age = units::age(age.as_secs_f64() * 1000.0);
            (format!("Reconnecting: data is {age} old (was {})", document.health), Tone::Bad)
        }
        (None, Health::Healthy) => (document.verdict.clone(), Tone::Good),
        (None, Health::Degraded) => (document.verdict.clone(), Tone::Warning),
        (None, _) => (document.verdict.clone(), Tone::Bad),
    };
    Line::styled(truncate(&text, width), theme.tone(tone).bold())
}

/// Summarises the most severe findings in at most `lines_max` lines.
fn findings(
    document: &FleetDocument,
    theme: Theme,
    width: usize,
    lines_max: usize,
) -> Vec<Line<'static>> {
    let total = document.findings.len();
    let shown = if total <= lines_max { total } else { lines_max.saturating_sub(1) };
    let room = width.saturating_sub(SEVERITY_WIDTH + GAP.len());
    let mut lines = Vec::new();
    for finding in document.findings[..shown].iter().map(|reported| &reported.finding) {
        let peer = finding.peer.as_ref().filter(|peer| !finding.message.starts_with(*peer));
        let peer = peer.map(|peer| format!("{peer}: ")).unwrap_or_default();
        let text = printable(&format!("{peer}{finding}"));
        let mut parts: Vec<String> = table::wrap(&text, room).into_iter().map(Into::into).collect();
        let lines_each = (lines_max / total).max(1);
        if parts.len() > lines_each {
            let rest = parts.split_off(lines_each - 1).join(" ");
            parts.push(truncate(&rest, room));
        }
        let severity = tables::severity(finding.severity);
        for (index, part) in parts.into_iter().enumerate() {
            let label =
                Align::Left.pad(if index == 0 { &severity.text } else { "" }, SEVERITY_WIDTH);
            let label = Span::styled(label, theme.tone(severity.tone));
            lines.push(Line::from_iter([label, GAP.into(), part.into()]));
        }
    }
    if shown < total && lines_max > 0 {
        lines.push(Line::styled(format!("{} more in the Findings tab", total - shown), DIM));
    }
    lines
}

fn draw_tiles(frame: &mut Frame<'_>, area: Rect, document: &FleetDocument, theme: Theme) {
    let tiles = tiles::of(document);
    if area.height <= TILE_FRAME_LINES {
        let mut line = Line::default();
        for tile in tiles {
            let title = Span::styled(format!("{} ", tile.title), DIM);
            // A figure that is cut off would read as a smaller one.
            if line.width() + title.width() + tile.value.width() <= usize::from(area.width) {
                line.extend([title, Span::styled(tile.value, BOLD), GAP.into()]);
            }
        }
        return frame.render_widget(line, area);
    }
    let areas: [Rect; 4] = Layout::horizontal([Constraint::Fill(1); 4]).areas(area);
    for (tile, area) in tiles.iter().zip(areas) {
        let block = Block::bordered().border_type(BorderType::Rounded).border_style(DIM);
        let title = Span::styled(format!(" {} ", tile.title), Style::new().not_dim());
        let block = block.title(title).padding(Padding::horizontal(1));
        let [value, chart] =
            Layout::vertical([Constraint::Length(1), Constraint::Fill(1)]).areas(block.inner(area));
        let levels = u64::from(chart.height) * LEVELS_PER_LINE;
        let bars = tile.bars(&document.history, chart.width.into(), levels);
        frame.render_widget(block, area);
        frame.render_widget(Span::styled(tile.value.as_str(), BOLD), value);
        frame.render_widget(
            Sparkline::default().data(bars).max(levels).style(theme.accent()),
            chart,
        );
    }
}

/// Lists the tabs, or only the current one if they do not fit.
fn tab_line(state: &State, theme: Theme, width: usize) -> Line<'static> {
    let span = |index: usize| {
        let tab = &TABS[index];
        let rows = (tab.grid)(&state.document).rows.len();
        let text = match rows {
            0 => format!(" {} ", tab.title),
            _ => format!(" {} {rows} ", tab.title),
        };
        Span::styled(text, if index == state.tab { theme.accent().reversed().bold() } else { DIM })
    };
    let line: Line<'_> = state.tabs().into_iter().map(span).collect();
    if line.width() <= width { line } else { span(state.tab).into() }
}

/// Draws the current table. Returns the range of visible lines as text, if some are hidden.
fn draw_table(frame: &mut Frame<'_>, area: Rect, state: &mut State, theme: Theme) -> String {
    let (header, lines) = table::lines(&state.grid(), state.view(), theme, area.width.into());
    let placeholder = TABS[state.tab].placeholder.unwrap_or("No Raft voters or Redis servers.");
    let view = state.view_mut();
    let total = lines.len();
    view.page = usize::from(area.height.saturating_sub(1));
    view.offset_max = total.saturating_sub(view.page);
    view.offset = view.offset.min(view.offset_max);
    let mut text = Text::from(header);
    text.extend(lines.into_iter().skip(view.offset).take(view.page));
    if total == 0 {
        let hint = if view.filter.is_empty() { placeholder } else { "No rows match the filter." };
        text.extend(table::wrap(hint, area.width.into()).into_iter().map(|l| Line::styled(l, DIM)));
    }
    frame.render_widget(text, area);
    match view.offset_max {
        0 => String::new(),
        _ => format!(" {}-{} of {total}", view.offset + 1, view.offset + view.page),
    }
}

fn draw_footer(frame: &mut Frame<'_>, area: Rect, state: &State, theme: Theme, position: &str) {
    let filter = &state.view().filter;
    let hints: &[(&str, &str)] = match (state.is_typing, filter.is_empty()) {
        (true, _) => &[("Enter", "keep"), ("Esc", "clear")],
        (false, false) => &[("Esc", "clear"), ("q", "quit"), ("Tab", "next table"), ("s", "sort")],
        (false, true) => &[
            ("q", "quit"),
            ("Tab", "next table"),
            ("s", "sort"),
            ("r", "reverse"),
            ("/", "filter"),
            ("↑↓", "scroll"),
        ],
    };
    let mut line = Line::default();
    if state.is_typing || !filter.is_empty() {
        let cursor = if state.is_typing { "▏" } else { "" };
        line.push_span(Span::styled(format!("/{}{cursor}  ", printable(filter)), BOLD));
    }
    let room = usize::from(area.width).saturating_sub(position.len());
    for (key, action) in hints {
        if line.width() + key.width() + 1 + action.len() <= room {
            line.push_span(Span::styled(*key, theme.accent().bold()));
            line.push_span(Span::styled(format!(" {action}  "), DIM));
        }
    }
    frame.render_widget(line, area);
    frame.render_widget(Line::from(position).right_aligned(), area);
}
