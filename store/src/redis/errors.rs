//! Classification of Redis errors by whether a retry can succeed.

use redis::{ErrorKind, RedisError};

use crate::store::StoreError;

/// The server is loading, busy, full, failing over, moving a slot, or unable to persist.
const TRANSIENT_CODES: [&str; 11] = [
    "ASK",
    "BUSY",
    "CLUSTERDOWN",
    "LOADING",
    "MASTERDOWN",
    "MISCONF",
    "MOVED",
    "NOREPLICAS",
    "OOM",
    "READONLY",
    "TRYAGAIN",
];

/// Returns the code and message of each error reply, including those in a pipeline.
fn replies(error: &RedisError) -> Vec<(String, String)> {
    let reply = |code: &str, text: Option<&str>| (code.to_owned(), text.unwrap_or("").to_owned());
    match error.clone().into_server_errors() {
        Some(errors) => errors.iter().map(|(_, e)| reply(e.code(), e.details())).collect(),
        None => error.code().map(|code| reply(code, error.detail())).into_iter().collect(),
    }
}

/// `EXEC` wraps the cause in its message, and so do scripts before Redis 7.
fn is_caused_by((code, text): &(String, String), cause: &str) -> bool {
    let wrapped = [format!("because of: {cause} "), format!(" -{cause} ")];
    code == cause || wrapped.iter().any(|wrapped| text.contains(wrapped))
}

pub(super) fn has_code(error: &RedisError, code: &str) -> bool {
    replies(error).iter().any(|reply| is_caused_by(reply, code))
}

pub(super) fn mentions(error: &RedisError, words: &str) -> bool {
    replies(error).iter().any(|(_, text)| text.contains(words))
}

/// Returns `true` if the server has answered, so the request is no longer in the network.
pub(super) fn is_reply(error: &RedisError) -> bool {
    !replies(error).is_empty()
}

/// Returns `true` if the user may not run a command, or the server has disabled it.
pub(super) fn is_denial(error: &RedisError) -> bool {
    has_code(error, "NOPERM") || mentions(error, "unknown command")
}

/// Returns `true` if the server takes no writes, which it checks before a script or transaction has
/// changed anything. The `READONLY` that a `RedisConnection` makes up after a request proves
/// nothing, and is not a server error.
pub(super) fn is_write_refusal(error: &RedisError) -> bool {
    ["MISCONF", "NOREPLICAS", "OOM", "READONLY"].iter().any(|code| has_code(error, code))
        && error.clone().into_server_errors().is_some()
}

/// Returns `true` if the server is a replica.
pub(super) fn is_demotion(error: &RedisError) -> bool {
    has_code(error, "READONLY") || has_code(error, "MASTERDOWN")
}

pub(super) fn to_store_error(error: RedisError) -> StoreError {
    let is_transient_reply = |reply: &(String, String)| {
        TRANSIENT_CODES.iter().any(|code| is_caused_by(reply, code))
            || reply.1.contains("max number of clients")
    };
    let mut causes = replies(&error);
    // This reply only refers to the others.
    causes.retain(|(_, text)| !text.contains("because of previous errors"));
    let is_transient = match error.kind() {
        ErrorKind::Io
        | ErrorKind::Parse
        | ErrorKind::ClusterConnectionNotFound
        | ErrorKind::MasterNameNotFoundBySentinel => true,
        _ => !causes.is_empty() && causes.iter().all(is_transient_reply),
    };
    if is_transient {
        StoreError::Transient(error.into())
    } else {
        StoreError::Permanent(error.into())
    }
}

pub(super) fn foreign_key(key: &[u8]) -> StoreError {
    let key = key.escape_ascii();
    let message = format!(
        "Redis key \"{key}\" holds data that is not a Weft value; give the store its own prefix"
    );
    StoreError::Permanent(message.into())
}
