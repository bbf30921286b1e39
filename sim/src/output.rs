//! Output formats and exit codes.

use std::io::{self, Write as _};

use anyhow::Context as _;

/// Exit code: a promise was broken.
pub(crate) const BROKEN: u8 = 1;
/// Exit code: it could not be played or written.
pub(crate) const FAILED: u8 = 4;

/// How a result is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// Human-readable table
    Table,
    /// One JSON document on a single line
    Json,
}

/// Writes all of `text` to stdout. A reader that has seen enough closes the pipe, which is no failure.
pub(crate) fn write(text: &str) -> anyhow::Result<()> {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(error).context("cannot write to stdout")
        }
        _ => Ok(()),
    }
}
