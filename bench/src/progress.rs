//! Progress bar on stderr, shown only when stderr is a terminal.

use std::io::{self, IsTerminal, Write};

/// Width of the bar in characters.
const WIDTH: usize = 30;

/// A progress bar that erases itself when dropped.
pub(crate) struct Progress {
    total: usize,
    done: usize,
    visible: bool,
}

impl Progress {
    /// Creates a bar with `total` steps.
    #[must_use]
    pub(crate) fn new(total: usize) -> Self {
        Self { total, done: 0, visible: io::stderr().is_terminal() }
    }

    /// Shows the label of the step that is starting. The step is shown as done by the next call.
    pub(crate) fn step(&mut self, label: &str) {
        if self.visible {
            let text = bar(self.done, self.total, label);
            write!(io::stderr(), "\r\x1b[K{text}").ok();
        }
        self.done += 1;
    }
}

impl Progress {
    /// Erases the bar, so that results can be printed.
    pub(crate) fn clear(&self) {
        if self.visible {
            write!(io::stderr(), "\r\x1b[K").ok();
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

fn bar(done: usize, total: usize, label: &str) -> String {
    let filled = (done * WIDTH / total.max(1)).min(WIDTH);
    let (full, empty) = ("#".repeat(filled), ".".repeat(WIDTH - filled));
    format!("[{full}{empty}] {done}/{total} {label}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bar_fills_proportionally_and_never_overflows() {
        assert_eq!(bar(1, 3, "x"), format!("[{}{}] 1/3 x", "#".repeat(10), ".".repeat(20)));
        assert!(bar(9, 3, "").starts_with(&format!("[{}]", "#".repeat(WIDTH))));
        assert!(bar(0, 0, "").starts_with(&format!("[{}]", ".".repeat(WIDTH))));
    }
}
