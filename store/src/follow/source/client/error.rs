//! The errors of the client. None repeats a part of the URL that could be a password.

use std::borrow::Cow;
use std::{fmt, io};

use crate::follow::feed::{Fault, FaultKind};

/// The SQLSTATE of a server that is starting up or shutting down.
const CANNOT_CONNECT_NOW: &str = "57P03";
pub(in crate::follow::source) const INSUFFICIENT_PRIVILEGE: &str = "42501";

#[derive(Debug)]
pub(in crate::follow::source) struct Error {
    /// The SQLSTATE, or empty unless the server sent the error.
    pub(in crate::follow::source) code: String,
    pub(super) cause: String,
    /// Empty if there is no specific one.
    pub(super) remedy: &'static str,
    pub(super) is_down: bool,
}

impl Error {
    pub(super) fn new(cause: impl fmt::Display, remedy: &'static str) -> Self {
        Self { code: String::new(), cause: cause.to_string(), remedy, is_down: false }
    }

    pub(super) fn protocol() -> Self {
        Self::new("the response is not PostgreSQL's protocol", "check the host and port in the URL")
    }

    /// Parses the body of an `ErrorResponse`.
    pub(super) fn from_server(body: &[u8]) -> Self {
        let field = |tag| strings(body).find_map(|it| it.strip_prefix(tag).map(str::to_owned));
        let [code, cause] = ['C', 'M'].map(|tag| field(tag).unwrap_or_default());
        let remedy =
            if code == INSUFFICIENT_PRIVILEGE { "grant the role that privilege" } else { "" };
        Self { is_down: code == CANNOT_CONNECT_NOW, code, cause, remedy }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.remedy.is_empty() { "" } else { "; " };
        write!(f, "{}{separator}{}", self.cause, self.remedy)
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        // The text of rustls for a closed socket is a link to its manual.
        let is_closed = error.kind() == io::ErrorKind::UnexpectedEof;
        if is_closed { Self::new("connection lost", "") } else { Self::new(error, "") }
    }
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        Self::new(if error.is_down { FaultKind::ServerDown } else { FaultKind::Connection }, error)
    }
}

/// Splits a sequence of C strings.
pub(super) fn strings(body: &[u8]) -> impl Iterator<Item = Cow<'_, str>> {
    body.split(|&byte| byte == 0).map(String::from_utf8_lossy)
}
