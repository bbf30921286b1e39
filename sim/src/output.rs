//! Output formats and exit codes.

use std::io::{self, Write as _};

use anyhow::Context as _;

/// An invariant check failed.
pub(crate) const EXIT_CHECK_FAILED: u8 = 1;
/// The simulation could not start, or its output could not be written.
pub(crate) const EXIT_ERROR: u8 = 4;

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// Human-readable table
    Table,
    /// One JSON document on a single line
    Json,
}

/// Writes `text` to stdout. A broken pipe is not an error, because the reader may exit early.
pub(crate) fn write(text: &str) -> anyhow::Result<()> {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(error).context("cannot write to stdout")
        }
        _ => Ok(()),
    }
}
