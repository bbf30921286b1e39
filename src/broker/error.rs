//! The error type of broker adapters.

use std::fmt::Display;

/// The reason why a server could not be used. Its message never contains a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct BrokerError {
    message: String,
    is_transient: bool,
}

impl BrokerError {
    /// Creates an error that may end by itself, such as a refused connection or a timeout.
    pub fn unavailable(message: impl Display) -> Self {
        Self { message: message.to_string(), is_transient: true }
    }

    /// Creates an error that needs a change of configuration, such as a wrong password or an
    /// untrusted certificate. The message should name the remedy after a semicolon.
    pub fn misconfigured(message: impl Display) -> Self {
        Self { message: message.to_string(), is_transient: false }
    }

    /// Returns `true` if retrying with the same configuration may succeed.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        self.is_transient
    }
}
