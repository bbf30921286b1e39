//! Translates the errors of the Redis client into errors with a cause and a remedy.

use redis::{ErrorKind, RedisError};

use crate::{BrokerError, tls};

/// The server is loading, busy, full, failing over, moving a slot, or unable to persist.
const TRANSIENT_CODES: [&str; 12] = [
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
    "UNBLOCKED",
];

/// Converts an error of the client. The result contains no password.
pub(crate) fn classify(error: RedisError) -> BrokerError {
    let (kind, text) = (error.kind(), error.to_string());
    match (kind, first_reply(error)) {
        (_, Some((_, reply))) if reply.contains("max number of clients") => {
            BrokerError::unavailable("Redis has too many clients; raise its `maxclients`")
        }
        (_, Some((code, _))) if code == "DENIED" => BrokerError::misconfigured(
            "Redis is in protected mode and refuses other hosts; give it a password",
        ),
        (_, Some((_, reply))) if reply.contains("without any password configured") => {
            BrokerError::misconfigured("Redis has no password; remove the password from the URL")
        }
        // The reply is not quoted, because a server without `AUTH` repeats its arguments.
        (ErrorKind::AuthenticationFailed, _) => BrokerError::misconfigured(
            "Redis rejected the user name or password; correct them, as in \
             redis://USER:PASSWORD@HOST or redis://:PASSWORD@HOST",
        ),
        // A failed `SELECT` keeps only the text of the reply.
        _ if text.contains("NOAUTH") || text.contains("Authentication required") => {
            BrokerError::misconfigured(
                "Redis requires a password; write redis://:PASSWORD@HOST, or set `password_file`",
            )
        }
        _ if text.contains("refused to switch database") => BrokerError::misconfigured(
            format_args!("{text}; check the database number in the URL and the permission +select"),
        ),
        (_, Some((code, reply))) => classify_reply(&code, &reply),
        (ErrorKind::Parse, None) => BrokerError::unavailable(
            "the server's reply is not in the Redis protocol; check the port and the URL's scheme",
        ),
        (ErrorKind::InvalidClientConfig, None) => BrokerError::misconfigured(text),
        (_, None) => tls::certificate_error(&text).unwrap_or_else(|| {
            BrokerError::unavailable(format_args!("the connection to Redis failed: {text}"))
        }),
    }
}

/// Returns the code and message of the first error reply, which in a pipeline causes the others.
fn first_reply(error: RedisError) -> Option<(String, String)> {
    let reply = |code: &str, text: Option<&str>| (code.to_owned(), text.unwrap_or("").to_owned());
    let single = error.code().map(|code| reply(code, error.detail()));
    let replies = error.into_server_errors();
    replies.and_then(|all| all.first().map(|(_, e)| reply(e.code(), e.details()))).or(single)
}

fn classify_reply(code: &str, reply: &str) -> BrokerError {
    // `EXEC`, and scripts before Redis 7, wrap the cause in their own message.
    let has_cause = |cause: &str| {
        code == cause || [": ", " -"].iter().any(|lead| reply.contains(&format!("{lead}{cause} ")))
    };
    // The cluster client returns the redirection if it cannot connect to the key's owner.
    if let ("MOVED", Some((_, node))) = (code, reply.split_once(' ')) {
        return BrokerError::unavailable(format_args!(
            "the Redis Cluster redirects to {node}; check that this node runs, and that this host \
             can reach it at that address"
        ));
    }
    let problem = format!("Redis replied {code} {reply}");
    if TRANSIENT_CODES.into_iter().any(has_cause) {
        return BrokerError::unavailable(problem);
    }
    let remedy = if has_cause("NOPERM") && reply.contains("channel") {
        "add `&weft.*` to the user's ACL rule"
    } else if has_cause("NOPERM") {
        "allow the command and its keys in the user's ACL rule"
    } else if has_cause("WRONGTYPE") {
        "delete the key that has another type, or use another database"
    } else {
        "check the server's version and configuration"
    };
    BrokerError::misconfigured(format_args!("{problem}; {remedy}"))
}
