//! Output formats, and all writes to stdout and stderr. A closed pipe is not an error.
//!
//! Output can contain text from other users and peers. On a terminal, its control, bidirectional
//! and zero-width characters are escaped here, so that no command can forget to. Output to a pipe
//! or file is unchanged.

use std::fmt::Write as _;
use std::io::{self, IsTerminal as _, Write as _};
use std::process::ExitCode;

use tracing::Level;
use weft::text::is_invisible;

use super::exit::{AGENT, Failure};
use crate::http::abridge;
use crate::telemetry::journald;

/// How a client shows its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Format {
    /// Human-readable text
    Table,
    /// Machine-readable JSON
    Json,
}

/// Prints `text` and returns a successful exit code.
pub(super) fn write(text: &str) -> Result<ExitCode, Failure> {
    print(text)?;
    Ok(ExitCode::SUCCESS)
}

/// Whether stdout still has a reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PipeState {
    Open,
    Closed,
}

/// Writes and flushes human-readable text.
pub(super) fn print(text: &str) -> Result<PipeState, Failure> {
    print_as(Format::Table, text)
}

/// Writes and flushes text that is in `format`, escaping it if stdout is a terminal.
pub(super) fn print_as(format: Format, text: &str) -> Result<PipeState, Failure> {
    if io::stdout().is_terminal() { print_raw(for_terminal(format, text)) } else { print_raw(text) }
}

/// Writes and flushes exactly these bytes, even to a terminal.
pub(super) fn print_raw(text: impl AsRef<[u8]>) -> Result<PipeState, Failure> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(text.as_ref()).and_then(|()| stdout.flush()) {
        Ok(()) => Ok(PipeState::Open),
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(PipeState::Closed),
        Err(error) => Err(Failure::new(AGENT, format!("cannot write to stdout: {error}"))),
    }
}

/// Writes an escaped diagnostic of bounded length to stderr.
pub(super) fn diagnostic(text: &str) {
    diagnostic_at(Level::INFO, text);
}

/// Reports on stderr that a command, or a part of it, has failed.
pub(super) fn error(text: &str) {
    diagnostic_at(Level::ERROR, &format!("weft: {text}"));
}

/// Warns on stderr that a command may not have done what the user intended.
pub(super) fn warn(text: &str) {
    diagnostic_at(Level::WARN, &format!("weft: warning: {}", printable(text)));
}

fn diagnostic_at(level: Level, text: &str) {
    journald::print(level, &abridge(&for_terminal(Format::Table, text)));
}

/// Escapes all invisible characters except LF and tab.
///
/// In JSON these can occur only within strings, so the escaped document has the same meaning.
fn for_terminal(format: Format, text: &str) -> String {
    escape(format, text, |c| is_invisible(c) && !matches!(c, '\n' | '\t'))
}

/// Escapes all invisible characters, so that `text` stays within one line or table cell, cannot
/// reorder its neighbours, and does not look like other text.
pub(super) fn printable(text: &str) -> String {
    escape(Format::Table, text, is_invisible)
}

/// Escapes only control characters, for a field of tab-separated data. Scripts get joiners and
/// variation selectors unchanged, and [`print_as`] escapes them on a terminal.
pub(super) fn field(text: &str) -> String {
    escape(Format::Table, text, char::is_control)
}

fn escape(format: Format, text: &str, is_unsafe: impl Fn(char) -> bool) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match format {
            _ if !is_unsafe(c) => out.push(c),
            Format::Table => out.extend(c.escape_default()),
            Format::Json => {
                for unit in c.encode_utf16(&mut [0; 2]) {
                    write!(out, "\\u{unit:04x}")
                        .expect("invariant: writing to a String cannot fail");
                }
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printable_escapes_control_characters() {
        assert_eq!(printable("a\u{1b}[2Jb\n\u{9b}ü"), "a\\u{1b}[2Jb\\n\\u{9b}ü");
    }

    #[test]
    fn printable_escapes_format_characters_and_keeps_scripts() {
        let invisible = "\u{202e}\u{2066}\u{200b}\u{200f}\u{feff}\u{ad}\u{2028}\u{3164}\u{e0041}";
        assert_eq!(printable(invisible), invisible.escape_unicode().to_string());
        let visible = "e\u{301} 日本 שלום हिन्दी 🦀 <b>\\";
        assert_eq!(printable(visible), visible);
    }
}
