//! A progress bar on stderr, if that is a terminal.

use std::io::{self, IsTerminal as _, Write as _};

const WIDTH: usize = 30;

/// Dropping it erases the bar.
pub(super) struct Progress {
    pub(super) label: String,
    pub(super) done: usize,
    pub(super) total: usize,
}

impl Progress {
    pub(super) fn advance(&mut self, count: usize) {
        self.done += count;
        let (done, total) = (self.done, self.total.max(self.done));
        let bar = "#".repeat(WIDTH * done / total.max(1));
        draw(&format!("{} [{bar:-<WIDTH$}] {done}/{total}", self.label));
    }

    /// Makes room for a diagnostic.
    pub(super) fn erase() {
        draw("");
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        Self::erase();
    }
}

fn draw(line: &str) {
    if io::stderr().is_terminal() {
        // A failure to write to stderr cannot be reported.
        drop(write!(io::stderr(), "\r{line}\x1b[K"));
    }
}
