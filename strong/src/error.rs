//! The error of a call to the group.

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// An error from a strong operation.
///
/// After [`Indeterminate`](Self::Indeterminate) the operation may have happened, or may happen
/// later. After any other error it did not happen and never will.
#[derive(Clone, Debug, Error, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Error {
    /// This peer has never heard from a voter.
    #[error(
        "strong mode is not configured: no voter is reachable; start one, three or five agents \
         with --voters and --strong-dir, or peers with MeshBuilder::voters; if the mesh already \
         has voters, restart or reconnect them"
    )]
    NotConfigured,
    /// The group did not accept the operation within the timeout.
    #[error("the operation did not happen: {0}")]
    Unavailable(Outage),
    /// The operation was sent to a leader, but its result did not arrive within the timeout.
    #[error("the outcome of the operation is unknown: {0}")]
    Indeterminate(Outage),
    /// The request is malformed or exceeds a size limit.
    #[error("invalid request: {0}")]
    Invalid(String),
    /// The group or this process has reached a capacity limit.
    #[error("the operation did not happen: {0}")]
    Full(String),
    /// A change of the voters is not possible in the group's current state.
    #[error("cannot change the voters: {0}")]
    Refused(String),
    /// The session that the caller named is closed. This attempt was not executed.
    #[error(
        "the session has expired, or has finished this sequence number; open a new session, and \
         treat the outcome of earlier attempts as unknown"
    )]
    SessionExpired,
    /// This peer has left the mesh.
    #[error("the operation did not happen: this peer has left the mesh")]
    Stopped,
    /// A compare-and-swap found the key at this other revision, or without a value if it is zero.
    #[error("the comparison failed: the key's revision is {0}; read the key again and retry")]
    Conflict(u64),
    /// A value could not be encoded, or a value that was read could not be decoded.
    #[error("codec error: {0}")]
    Codec(String),
}

/// Why a call got no result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Outage {
    /// The cause and its remedy.
    pub reason: String,
    /// The names of the voters that did not answer this peer.
    pub unreachable: Vec<String>,
}

impl Outage {
    /// Returns an outage that no particular voter is responsible for.
    #[must_use]
    pub fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), unreachable: Vec::new() }
    }
}

impl std::fmt::Display for Outage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.reason)?;
        if !self.unreachable.is_empty() {
            write!(f, " (unreachable voters: {})", self.unreachable.join(", "))?;
        }
        Ok(())
    }
}
