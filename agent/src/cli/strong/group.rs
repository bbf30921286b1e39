//! Requests to the strong group through the agent, and the meaning of their failures.

use std::thread;
use std::time::Duration;

use clap::Args;
use serde::Serialize;

use super::clock;
use crate::cli::client::{ApiResponse, Client, ClientArgs, PostError, check_response};
use crate::cli::exit::{AGENT, Failure, OUTCOME_UNKNOWN, USAGE};
use crate::cli::output::printable;
use crate::cli::query::Target;
use crate::http::types::ErrorBody;
use crate::http::types::strong::ErrorCode;

/// The longest timeout that the agent accepts for reads, writes and locks.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// The longest timeout that the agent accepts for backups and changes of the voters.
const SLOW_TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// The agent gives up at most this long before the command does, so that its error arrives in time.
const RESPONSE_MARGIN_MAX: Duration = Duration::from_millis(500);
/// A retry needs this much time to bring a result, or an error that names the voters.
pub(super) const ATTEMPT_MIN: Duration = Duration::from_millis(100);
/// The pause before a failed request is repeated.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The beginnings of messages that state an outcome, as in [`weft::strong::Error`].
const DID_NOT_HAPPEN: &str = "the operation did not happen: ";
const OUTCOME_IS_UNKNOWN: &str = "the outcome of the operation is unknown: ";

const NOT_FOUND: u16 = 404;

/// The flags of commands that copy the group's state, and so need a longer timeout.
#[derive(Debug, Args)]
pub(super) struct SlowConnectionArgs {
    #[command(flatten)]
    pub(super) client: ClientArgs,
    /// Request timeout, at most 10m
    #[arg(
        long,
        value_name = "DURATION",
        default_value = "1m",
        value_parser = crate::config::duration::parse_timeout,
        help_heading = "Agent"
    )]
    timeout: Duration,
}

impl SlowConnectionArgs {
    pub(super) fn group(&self) -> Result<Group, Failure> {
        let timeout = self.timeout.min(SLOW_TIMEOUT_MAX);
        Ok(Group { client: Client::new(&self.client, timeout)?, timeout })
    }
}

/// A client of the `/v1/strong` routes.
pub(super) struct Group {
    pub(super) client: Client,
    timeout: Duration,
}

impl Group {
    /// Returns a client whose requests take at most `timeout`, besides a long poll of `wait`.
    pub(super) fn new(client: &Client, timeout: Duration, wait: Duration) -> Self {
        let timeout = timeout.min(TIMEOUT_MAX);
        Self { client: client.with_timeout(timeout + wait), timeout }
    }

    /// Returns how long the agent may wait for the group.
    pub(super) fn timeout_ms(&self) -> u64 {
        millis(self.timeout - RESPONSE_MARGIN_MAX.min(self.timeout / 5)).max(1)
    }

    /// Adds the agent's timeout to the target of a `GET`.
    pub(super) fn timed(&self, target: Target) -> Target {
        target.param("timeout_ms", &*self.timeout_ms().to_string())
    }

    pub(super) fn read(&self, target: Target) -> Result<ApiResponse, Failure> {
        check(self.client.get_any(self.timed(target).as_str())?)
    }

    /// Sends a request that changes the group's state. A failed comparison is a response.
    ///
    /// The request may have had an effect only if the failure's code is [`OUTCOME_UNKNOWN`].
    pub(super) fn write(&self, path: &str, body: &impl Serialize) -> Result<ApiResponse, Failure> {
        let unknown = |failure: Failure| {
            let message = format!("{OUTCOME_IS_UNKNOWN}{}", failure.message);
            Failure::new(OUTCOME_UNKNOWN, message)
        };
        let response = self.client.post_any(path, body).map_err(|error| match error {
            PostError::MaybeSent(failure) => unknown(failure),
            PostError::NotSent(Failure { code, message }) => {
                Failure::new(code, format!("{DID_NOT_HAPPEN}{message}"))
            }
        })?;
        let code = response.document["code"].as_str().map(str::to_owned);
        match (code.as_deref(), response.status) {
            (Some(code), _) if code == ErrorCode::Conflict.label() => Ok(response),
            (Some(code), _) if code == ErrorCode::Indeterminate.label() => {
                check(response).map_err(|failure| Failure { code: OUTCOME_UNKNOWN, ..failure })
            }
            // The route reported no effect, or the request was rejected before reaching it.
            (Some(_), _) | (None, 400..=407 | 409..=499 | 503) => check(response),
            (None, _) => check(response).map_err(unknown),
        }
    }
}

/// Repeats `attempt`, which is given the time that is left, until it succeeds or `timeout` ends.
pub(super) fn retry<T>(
    timeout: Duration,
    mut attempt: impl FnMut(Duration) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let deadline = clock::now() + timeout;
    loop {
        match attempt(clock::until(deadline).max(ATTEMPT_MIN)) {
            // A request that took all its time leaves at most a fifth of the timeout.
            Err(_) if clock::until(deadline) > timeout / 5 => thread::sleep(RETRY_INTERVAL),
            result => return result,
        }
    }
}

/// Rejects an error response. The errors of strong routes are complete messages.
pub(super) fn check(response: ApiResponse) -> Result<ApiResponse, Failure> {
    if response.status == NOT_FOUND {
        let message = "the agent does not support strong mode; upgrade it, or check --agent";
        return Err(Failure::new(AGENT, message));
    }
    match response.read() {
        Ok(ErrorBody { error, code: Some(_), .. }) => Err(Failure::new(AGENT, printable(&error))),
        _ => check_response(response),
    }
}

/// Returns the message of a failure without its statement about the outcome.
pub(super) fn cause(failure: &Failure) -> &str {
    let prefixes = [DID_NOT_HAPPEN, OUTCOME_IS_UNKNOWN];
    let message = failure.message.as_str();
    prefixes.iter().find_map(|prefix| message.strip_prefix(prefix)).unwrap_or(message)
}

/// Reports an argument that exceeds a limit of strong mode.
pub(super) fn usage(error: weft::strong::Error) -> Failure {
    match error {
        weft::strong::Error::Invalid(problem) => Failure::new(USAGE, problem),
        error => Failure::new(USAGE, error.to_string()),
    }
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
