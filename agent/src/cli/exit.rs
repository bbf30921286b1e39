//! Exit codes and the error type that carries them.

use std::process::ExitCode;

/// The command ran, but its result is negative, such as "not ready" or "not found".
pub(super) const NEGATIVE: u8 = 1;
/// The command line is invalid.
pub(super) const USAGE: u8 = 2;
/// The agent is unreachable.
pub(super) const UNREACHABLE: u8 = 3;
/// The agent returned an error, failed to start, or failed while running.
pub(super) const AGENT: u8 = 4;
/// A strong write may have taken effect, or may still.
#[cfg(feature = "strong")]
pub(super) const OUTCOME_UNKNOWN: u8 = 5;
/// A lock or a leadership was lost while it was held.
#[cfg(feature = "strong")]
pub(super) const LOCK_LOST: u8 = 6;
/// The configuration is invalid (`EX_CONFIG` in `sysexits.h`).
pub(super) const CONFIG: u8 = 78;
/// A signal interrupted `weft top`, or a second signal interrupted the agent's shutdown
/// (128 + SIGINT).
pub(super) const INTERRUPTED: u8 = 130;

/// The final section of every long help text.
pub(super) const EXIT_CODES_HELP: &str = "\
Exit codes:
  0    success
  1    negative result (not ready, not found, comparison failed, timed out waiting, demo failed)
  2    invalid command line
  3    agent unreachable
  4    the agent returned an error, failed to start, or failed while running
  5    the outcome of a strong write is unknown
  6    a lock or leadership was lost
  78   invalid configuration
  130  interrupted";

/// Converts one of this module's constants to an [`ExitCode`].
pub(super) fn code(code: u8) -> ExitCode {
    ExitCode::from(code)
}

/// A failed command: a one-line message and an exit code.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) code: u8,
    pub(super) message: String,
}

impl Failure {
    pub(super) fn new(code: u8, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
}

impl From<crate::config::ConfigError> for Failure {
    fn from(error: crate::config::ConfigError) -> Self {
        Self::new(CONFIG, error.to_string())
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::new(AGENT, format!("{error:#}"))
    }
}
