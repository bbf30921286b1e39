//! The data on the screen, the user's view of it, and the keys that change that view.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use crate::cli::fleet::grid::Grid;
use crate::cli::fleet::tables;
use crate::http::types::FleetDocument;

/// The age from which data counts as stale although no request has failed yet. The agent may hold
/// a request for four seconds while it asks new members.
const STALE_AFTER: Duration = Duration::from_secs(5);
/// Further characters of a filter are ignored.
const FILTER_CHARS_MAX: usize = 64;

/// One of the tables that Tab cycles through.
pub(super) struct Tab {
    pub(super) title: &'static str,
    pub(super) grid: fn(&FleetDocument) -> Grid,
    /// The text to show in place of an empty table. A tab without one is hidden while it is empty.
    pub(super) placeholder: Option<&'static str>,
}

pub(super) const TABS: [Tab; 6] = [
    Tab { title: "Peers", grid: tables::peers, placeholder: Some("No peers.") },
    Tab {
        title: "Caches",
        grid: tables::caches,
        placeholder: Some(
            "No caches. Open one in a service, or run `weft agent --replicated NAME`.",
        ),
    },
    Tab {
        title: "Regions",
        grid: tables::regions,
        placeholder: Some("No links to other regions. Add one with `weft agent --link`."),
    },
    Tab { title: "Services", grid: tables::services, placeholder: None },
    Tab { title: "Findings", grid: tables::findings, placeholder: Some("No findings.") },
    Tab { title: "Events", grid: tables::events, placeholder: Some("No recent events.") },
];

/// The user's view of one table.
#[derive(Debug, Default)]
pub(super) struct View {
    /// The column to sort by, or `None` for the agent's order.
    pub(super) sort: Option<usize>,
    pub(super) is_reversed: bool,
    pub(super) filter: String,
    /// The first visible line.
    pub(super) offset: usize,
    /// The number of visible lines, and the highest useful offset, when last drawn.
    pub(super) page: usize,
    pub(super) offset_max: usize,
}

pub(super) struct State {
    pub(super) document: FleetDocument,
    received: Instant,
    /// The reason why the latest request failed.
    pub(super) problem: Option<String>,
    /// An index into [`TABS`].
    pub(super) tab: usize,
    views: [View; TABS.len()],
    /// Whether keys edit the filter.
    pub(super) is_typing: bool,
}

impl State {
    pub(super) fn new(document: FleetDocument, received: Instant) -> Self {
        Self {
            document,
            received,
            problem: None,
            tab: 0,
            views: Default::default(),
            is_typing: false,
        }
    }

    pub(super) fn update(&mut self, document: FleetDocument, received: Instant) {
        (self.document, self.received, self.problem) = (document, received, None);
    }

    /// Returns the age of the data, if the agent is unreachable or stalled.
    pub(super) fn stale_for(&self, now: Instant) -> Option<Duration> {
        let age = now.saturating_duration_since(self.received);
        (self.problem.is_some() || age >= STALE_AFTER).then_some(age)
    }

    pub(super) fn view(&self) -> &View {
        &self.views[self.tab]
    }

    pub(super) fn view_mut(&mut self) -> &mut View {
        &mut self.views[self.tab]
    }

    /// Returns the current table, filtered and sorted.
    pub(super) fn grid(&self) -> Grid {
        let (mut grid, view) = ((TABS[self.tab].grid)(&self.document), self.view());
        grid.filter(&view.filter);
        match view.sort {
            Some(column) => grid.sort(column, view.is_reversed),
            None if view.is_reversed => grid.rows.reverse(),
            None => {}
        }
        grid
    }

    /// Returns the indices of the tabs that are not hidden.
    pub(super) fn tabs(&self) -> Vec<usize> {
        let is_shown = |&index: &usize| {
            let Tab { grid, placeholder, .. } = &TABS[index];
            index == self.tab || placeholder.is_some() || !grid(&self.document).rows.is_empty()
        };
        (0..TABS.len()).filter(is_shown).collect()
    }

    /// Applies a key, and breaks if it asks to quit.
    pub(super) fn handle_key(&mut self, key: KeyEvent) -> ControlFlow<()> {
        let is_control = key.modifiers.contains(KeyModifiers::CONTROL);
        match key.code {
            KeyCode::Char('c') if is_control => return ControlFlow::Break(()),
            // Some terminals send Ctrl-H for Backspace and Ctrl-J for Enter.
            KeyCode::Char('h') if is_control => self.change_view(KeyCode::Backspace),
            KeyCode::Char('j') if is_control => self.is_typing = false,
            KeyCode::Char(_) if is_control => {}
            KeyCode::Char('q') if !self.is_typing => return ControlFlow::Break(()),
            KeyCode::Char('/') if !self.is_typing => self.is_typing = true,
            KeyCode::Tab | KeyCode::Right => self.switch_tab(1),
            KeyCode::BackTab | KeyCode::Left => self.switch_tab(self.tabs().len() - 1),
            KeyCode::Enter => self.is_typing = false,
            KeyCode::Esc => {
                self.is_typing = false;
                self.view_mut().filter.clear();
            }
            code => self.change_view(code),
        }
        ControlFlow::Continue(())
    }

    fn switch_tab(&mut self, steps: usize) {
        let tabs = self.tabs();
        let position = tabs.partition_point(|&tab| tab < self.tab);
        (self.tab, self.is_typing) = (tabs[(position + steps) % tabs.len()], false);
    }

    fn change_view(&mut self, code: KeyCode) {
        let columns = (TABS[self.tab].grid)(&FleetDocument::default()).columns.len();
        let view = &mut self.views[self.tab];
        let offset = match code {
            KeyCode::Char(c) if self.is_typing => {
                view.filter.extend((view.filter.chars().count() < FILTER_CHARS_MAX).then_some(c));
                0
            }
            KeyCode::Backspace if self.is_typing => {
                view.filter.pop();
                0
            }
            KeyCode::Char('s') => {
                let next = view.sort.map_or(0, |column| column + 1);
                (view.sort, view.is_reversed) = ((next < columns).then_some(next), false);
                0
            }
            KeyCode::Char('r') => {
                view.is_reversed = !view.is_reversed;
                0
            }
            KeyCode::Up | KeyCode::Char('k') => view.offset.saturating_sub(1),
            KeyCode::Down | KeyCode::Char('j') => view.offset + 1,
            KeyCode::PageUp => view.offset.saturating_sub(view.page),
            KeyCode::PageDown => view.offset + view.page,
            KeyCode::Home => 0,
            KeyCode::End => view.offset_max,
            _ => view.offset,
        };
        view.offset = offset.min(view.offset_max);
    }
}
