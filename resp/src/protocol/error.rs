//! Errors in the framing of a request.

/// A malformed or oversized request. The stream cannot be resynchronised afterwards, so the server
/// sends the error's text and closes the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProtocolError {
    #[error("ERR Protocol error: invalid multibulk length")]
    ArrayLength,
    #[error("ERR Protocol error: invalid bulk length")]
    BulkLength,
    #[error("ERR Protocol error: invalid bulk length; a request has at most {0} bytes")]
    TooLarge(usize),
    #[error("ERR Protocol error: expected '$', got '{}'", printable(*.0))]
    ExpectedBulk(u8),
    #[error("ERR Protocol error: invalid CRLF in request")]
    Terminator,
    #[error("ERR Protocol error: too big inline request")]
    InlineLength,
    #[error("ERR Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
}

fn printable(byte: u8) -> char {
    if byte.is_ascii_graphic() { char::from(byte) } else { ' ' }
}
