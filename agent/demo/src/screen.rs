//! Live progress display. It writes to stderr, so stdout has only the result.
//!
//! A terminal gets a table redrawn in place below the events; anything else gets only the events.

use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use crate::format::count;

/// Interval between table redraws, short enough to look live and long enough to read.
const REDRAW_INTERVAL: Duration = Duration::from_millis(250);
/// Explains the columns; shown above the table.
const LEGEND: &str = "  Invalidations per peer. Those that it has yet to apply are \"behind\".";

/// The displayed state of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Joining,
    Ready,
    Publishing,
    Stopped,
    Killed,
}

impl State {
    fn as_str(self) -> &'static str {
        match self {
            Self::Joining => "joining",
            Self::Ready => "ready",
            Self::Publishing => "publishing",
            Self::Stopped => "stopped",
            Self::Killed => "killed",
        }
    }

    /// Returns the ANSI colour code of the state.
    fn colour(self) -> &'static str {
        match self {
            Self::Publishing | Self::Ready => "32",
            Self::Joining => "33",
            Self::Killed => "31",
            Self::Stopped => "0",
        }
    }
}

/// The current statistics of one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) name: String,
    pub(crate) state: State,
    pub(crate) published: u64,
    pub(crate) applied: u64,
    /// Number of records that the peer is required to apply but has not yet.
    pub(crate) behind: u64,
}

/// The progress display.
#[derive(Debug)]
pub(crate) struct Screen {
    terminal: bool,
    colour: bool,
    start: Instant,
    drawn_at: Instant,
    /// Number of table lines currently on the terminal.
    lines: usize,
}

impl Screen {
    /// Creates the display. It draws a table only on a terminal that supports cursor movement.
    pub(crate) fn on_stderr() -> Self {
        let dumb = std::env::var_os("TERM").is_none_or(|term| term == "dumb");
        let terminal = io::stderr().is_terminal() && !dumb;
        let colour = terminal && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        let start = Instant::now();
        Self { terminal, colour, start, drawn_at: start, lines: 0 }
    }

    /// Prints an event on a line that is not redrawn.
    pub(crate) fn print_event(&mut self, event: &str) {
        let erase = self.erase();
        write_stderr(&format!("{erase}{} {event}\n", timestamp(self.start.elapsed())));
    }

    /// Returns whether the next redraw is due.
    pub(crate) fn is_due(&self) -> bool {
        self.terminal && self.drawn_at.elapsed() >= REDRAW_INTERVAL
    }

    /// Redraws the table.
    pub(crate) fn draw(&mut self, rows: &[Row]) {
        self.drawn_at = Instant::now();
        let erase = self.erase();
        let mut table = vec![String::new(), LEGEND.to_owned()];
        table.extend(render(rows, self.colour));
        self.lines = table.len();
        // With line wrapping disabled (`?7l`), a narrow terminal truncates lines and the line count
        // stays correct.
        write_stderr(&format!("{erase}\x1b[?7l{}\n\x1b[?7h", table.join("\n")));
    }

    /// Erases the table before the final report is printed.
    pub(crate) fn finish(&mut self) {
        write_stderr(&self.erase());
    }

    /// Returns the escape sequence that erases the table.
    fn erase(&mut self) -> String {
        match std::mem::take(&mut self.lines) {
            0 => String::new(),
            lines => format!("\x1b[{lines}A\x1b[J"),
        }
    }
}

/// Writes to stderr. Errors are ignored, because a closed stderr must not stop the demo.
fn write_stderr(text: &str) {
    io::stderr().lock().write_all(text.as_bytes()).ok();
}

fn timestamp(elapsed: Duration) -> String {
    format!("{:5.1} s ", elapsed.as_secs_f64())
}

/// Renders the table, one string per line.
pub(crate) fn render(rows: &[Row], colour: bool) -> Vec<String> {
    let width = rows.iter().map(|row| row.name.len()).max().unwrap_or(0).max("peer".len());
    let mut lines = vec![format!(
        "  {:width$}  {:10}  {:>11}  {:>11}  {:>8}",
        "peer", "state", "published", "applied", "behind"
    )];
    lines.extend(rows.iter().map(|row| {
        let mut state = format!("{:10}", row.state.as_str());
        if colour {
            state = format!("\x1b[{}m{state}\x1b[0m", row.state.colour());
        }
        let name = &row.name;
        let (published, applied) = (count(row.published), count(row.applied));
        let behind = count(row.behind);
        format!("  {name:width$}  {state}  {published:>11}  {applied:>11}  {behind:>8}")
    }));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows() -> Vec<Row> {
        let row = |name: &str, state, published, behind| Row {
            name: name.into(),
            state,
            published,
            applied: 4 * published,
            behind,
        };
        vec![
            row("peer-1", State::Publishing, 16_004, 3),
            row("peer-2", State::Killed, 9_120, 0),
            row("peer-3", State::Joining, 0, 0),
        ]
    }

    #[test]
    fn table_columns_are_aligned() {
        let expected = "
  peer    state         published      applied    behind
  peer-1  publishing       16,004       64,016         3
  peer-2  killed            9,120       36,480         0
  peer-3  joining               0            0         0";
        assert_eq!(render(&rows(), false).join("\n"), expected.trim_start_matches('\n'));
    }

    #[test]
    fn colours_do_not_affect_alignment() {
        let coloured = render(&rows(), true);
        assert!(coloured[1].contains("\x1b[32mpublishing\x1b[0m"));
        let stripped: Vec<String> = coloured
            .iter()
            .map(|line| {
                ["32", "31", "33", "0"]
                    .iter()
                    .fold(line.clone(), |line, code| line.replace(&format!("\x1b[{code}m"), ""))
            })
            .collect();
        assert_eq!(stripped, render(&rows(), false));
    }
}
