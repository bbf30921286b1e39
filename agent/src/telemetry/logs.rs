//! Logging setup. Logs go to stderr through a lossy queue; stdout is reserved for data.

use std::io::IsTerminal as _;
use std::str::FromStr;
use std::sync::{Arc, Mutex, PoisonError};

use tracing::Level;
use tracing_appender::non_blocking::{NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::{fmt, reload};

use super::journald::{self, Prioritised};

/// The output format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogFormat {
    Text,
    Json,
}

impl FromStr for LogFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            _ => Err(format!("\"{text}\" is not a log format: expected text or json")),
        }
    }
}

/// A handle to the filter of the global subscriber.
#[derive(Clone)]
pub(crate) struct LogFilter {
    directives: Arc<Mutex<String>>,
    install: Arc<dyn Fn(EnvFilter) + Send + Sync>,
}

impl LogFilter {
    fn new<S: 'static>(directives: &str, handle: reload::Handle<EnvFilter, S>) -> Self {
        // Reloading fails only if the subscriber was never installed.
        let install = Arc::new(move |filter: EnvFilter| drop(handle.reload(filter)));
        Self { directives: Arc::new(Mutex::new(directives.to_owned())), install }
    }

    /// Returns the directives in effect.
    pub(crate) fn get(&self) -> String {
        self.directives.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the filter. Fails if [`check_filter`] rejects `directives`.
    pub(crate) fn set(&self, directives: &str) -> Result<(), String> {
        (self.install)(filter(directives)?);
        directives.clone_into(&mut self.directives.lock().unwrap_or_else(PoisonError::into_inner));
        Ok(())
    }
}

/// The valid level names. The subscriber would treat any other word as a target name and silently
/// log nothing.
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

fn filter(directives: &str) -> Result<EnvFilter, String> {
    let levels_valid = directives.split(',').all(|part| {
        let level = part.rsplit_once('=').map_or(part, |(_, level)| level);
        LEVELS.contains(&level.trim().to_ascii_lowercase().as_str())
    });
    let parsed = levels_valid.then(|| EnvFilter::builder().parse(directives).ok()).flatten();
    parsed.ok_or_else(|| {
        format!(
            "\"{directives}\" is not a log filter: expected a level (off, error, warn, info, \
             debug, trace) or TARGET=LEVEL,..."
        )
    })
}

/// Checks that [`start`] would accept `directives`. The error describes the expected syntax.
pub(crate) fn check_filter(directives: &str) -> Result<(), String> {
    filter(directives).map(|_| ())
}

/// The capacity of the log queue: a few seconds of heavy logging, or one to two megabytes. If
/// stderr is slower than that, lines are dropped so that logging never blocks the mesh.
const LINES_MAX: usize = 8_192;

/// Installs the global subscriber, which writes to stderr from a dedicated thread.
///
/// Lines that cannot be written are dropped. Only the first call has an effect. Dropping the guard
/// flushes the queue for at most one second. Fails if [`check_filter`] rejects `directives`.
pub(crate) fn start(
    directives: &str,
    format: LogFormat,
) -> Result<(WorkerGuard, LogFilter), String> {
    let filter = filter(directives)?;
    let (writer, guard) = NonBlockingBuilder::default()
        .buffered_lines_limit(LINES_MAX)
        .lossy(true)
        .thread_name("weft-log")
        .finish(std::io::stderr());
    journald::report_panics();
    let builder = fmt()
        .with_env_filter(filter)
        .with_writer(Prioritised { level: Level::INFO, output: writer })
        // Otherwise a failed write to stderr is reported on stderr, which panics if it fails too.
        .log_internal_errors(false);
    let (filter, started) = match format {
        LogFormat::Text => {
            let builder = builder.with_ansi(use_colour()).with_filter_reloading();
            (LogFilter::new(directives, builder.reload_handle()), builder.try_init())
        }
        LogFormat::Json => {
            let builder = builder.json().flatten_event(true).with_filter_reloading();
            (LogFilter::new(directives, builder.reload_handle()), builder.try_init())
        }
    };
    // Only tests start a second agent in one process. It shares the first agent's subscriber.
    drop(started);
    Ok((guard, filter))
}

/// Returns whether stderr is a terminal and `NO_COLOR` is unset or empty (see no-color.org).
fn use_colour() -> bool {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    std::io::stderr().is_terminal() && !is_set("NO_COLOR")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_with_misspelt_level_is_rejected() {
        for good in ["info", "WARN", "off", "info,weft::run=debug", "weft_proto=trace,warn"] {
            assert_eq!(check_filter(good), Ok(()));
        }
        for bad in ["", "inof", "info,", "weft=", "weft=loud", "=="] {
            assert!(check_filter(bad).is_err(), "{bad}");
        }
    }
}
