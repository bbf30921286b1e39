//! Priorities for systemd's journal, which reads them from a prefix of each line of stderr
//! (`sd-daemon(3)`). Any other stderr gets no prefix.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::sync::LazyLock;

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// Below the journal's default `LineMax` of 48 KiB, after which it would read a new priority from
/// the middle of a line.
const LINE_BYTES_MAX: usize = 48_000;

/// Returns whether stderr is the journal. The variable alone proves nothing, because a process with
/// a redirected stderr inherits it too.
fn is_stderr() -> bool {
    static IS_STDERR: LazyLock<bool> = LazyLock::new(|| {
        let Ok(stream) = std::env::var("JOURNAL_STREAM") else { return false };
        rustix::fs::fstat(io::stderr())
            .is_ok_and(|stat| stream == format!("{}:{}", stat.st_dev, stat.st_ino))
    });
    *IS_STDERR
}

/// Writes whole messages of one level to `output`, which must lead to stderr.
pub(crate) struct Prioritised<W> {
    pub(crate) level: Level,
    pub(crate) output: W,
}

impl<W: Write> Write for Prioritised<W> {
    fn write(&mut self, message: &[u8]) -> io::Result<usize> {
        if !is_stderr() {
            return self.output.write(message);
        }
        let lines = prefix_lines(self.level, &String::from_utf8_lossy(message));
        // One write, so that the log queue keeps or drops the whole message.
        self.output.write_all(lines.as_bytes()).map(|()| message.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// Gives each event its own level. The writer's level applies to output that belongs to no event.
impl<W: Write + Clone> MakeWriter<'_> for Prioritised<W> {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        Self { level: self.level, output: self.output.clone() }
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        Self { level: *event.level(), output: self.output.clone() }
    }
}

/// Writes a message and a newline to stderr, without the log queue.
pub(crate) fn print(level: Level, message: &str) {
    let mut stderr = Prioritised { level, output: io::stderr() };
    // A failure to write to stderr cannot be reported.
    drop(stderr.write_all(format!("{message}\n").as_bytes()));
}

/// Makes panics errors in the journal. The default hook writes them without a priority.
pub(super) fn report_panics() {
    if !is_stderr() {
        return;
    }
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        print(Level::ERROR, &format!("thread '{}' {panic}", thread.name().unwrap_or("<unnamed>")));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            print(Level::ERROR, &backtrace.to_string());
        }
    }));
}

/// Prefixes every line, so that text from a user or peer cannot choose its own priority.
fn prefix_lines(level: Level, message: &str) -> String {
    let prefix = match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        _ => "<7>",
    };
    let mut lines = String::new();
    // The journal also ends a line at a zero byte.
    for mut rest in message.replace('\0', "\\0").lines() {
        while !rest.is_empty() {
            let limit = rest.len().min(LINE_BYTES_MAX);
            let end = (0..=limit).rfind(|&end| rest.is_char_boundary(end));
            let (line, tail) = rest.split_at(end.unwrap_or(limit));
            lines.extend([prefix, line, "\n"]);
            rest = tail;
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_follows_each_break_that_the_journal_would_make() {
        assert_eq!(prefix_lines(Level::DEBUG, "a\n<0>b\0<0>c\n"), "<7>a\n<7><0>b\\0<0>c\n");
        let start = "x".repeat(LINE_BYTES_MAX - 1);
        let lines = prefix_lines(Level::WARN, &format!("{start}é<0>"));
        assert_eq!(lines, format!("<4>{start}\n<4>é<0>\n"));
    }
}
