//! Exit codes and the error type that carries them.

use std::process::ExitCode;

/// The question was answered with no.
pub(super) const NO: u8 = 1;
/// The command line can't be understood.
pub(super) const USAGE: u8 = 2;
/// No agent answers.
pub(super) const UNREACHABLE: u8 = 3;
/// The agent answered with an error, could not start, or could not go on.
pub(super) const AGENT: u8 = 4;
/// A setting can't be used (`EX_CONFIG` of sysexits).
pub(super) const CONFIG: u8 = 78;
/// A signal ended the demo, or a second one an agent that was leaving (128 + SIGINT).
pub(super) const INTERRUPTED: u8 = 130;

/// The end of every long help text.
pub(super) const EXIT_CODES_HELP: &str = "\
Exit codes:
  0    success
  1    negative result (not ready, not found, timed out waiting, demo failed)
  2    invalid command line
  3    agent unreachable
  4    the agent returned an error, failed to start, or failed while running
  78   invalid configuration
  130  interrupted";

/// An exit code from one of the constants here.
pub(super) fn code(code: u8) -> ExitCode {
    ExitCode::from(code)
}

/// Why the process ends without doing what it was asked: one line, and an exit code.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) code: u8,
    pub(super) message: String,
}

impl Failure {
    pub(super) fn new(code: u8, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    /// Prints the message to stderr and returns the exit code.
    pub(super) fn report(self) -> ExitCode {
        super::output::diagnostic(&format!("weft: {}", self.message));
        code(self.code)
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
