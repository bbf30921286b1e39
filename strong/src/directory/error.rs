//! The errors of voter directories and backup files.

use std::io::{self, ErrorKind};
use std::path::Path;

use thiserror::Error;

/// An error from a voter directory, a backup file or a recovery. Its text names the path, the cause
/// and the remedy.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("cannot {action}: {cause}")]
pub struct DirectoryError {
    action: String,
    pub(super) cause: Cause,
}

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(super) enum Cause {
    #[error("it belongs to the voter {0:?}; use that name, or give this voter its own directory")]
    OtherVoter(String),
    #[error("a running voter is using it; stop that voter, or use another directory")]
    InUse,
    #[error(
        "it has format version {0}, which this release cannot read; use the release that wrote it, \
         or a later one"
    )]
    UnknownVersion(u32),
    #[error(
        "it is corrupt ({0}); move it away and restart the voter with an empty directory, and the \
         group replaces the voter; if the group has no majority, recover from another voter's \
         directory, or from a backup into an empty one"
    )]
    Corrupt(String),
    #[error("{1}; {remedy}", remedy = io_remedy(*.0))]
    Io(ErrorKind, String),
    #[error("an earlier write has failed; restart the voter")]
    Closed,
    #[error("{0}; use another copy, or make a new backup")]
    BadBackup(&'static str),
    /// The reason and its remedy.
    #[error("{0}")]
    Unrecoverable(String),
}

impl Cause {
    pub(super) fn corrupt(detail: impl ToString) -> Self {
        Self::Corrupt(detail.to_string())
    }

    /// Completes the error. `action` follows "cannot", and precedes the path.
    pub(super) fn during(self, action: &str, path: Option<&Path>) -> DirectoryError {
        let action = path.map_or_else(|| action.to_owned(), |path| format!("{action} {path:?}"));
        DirectoryError { action, cause: self }
    }
}

impl From<io::Error> for Cause {
    fn from(error: io::Error) -> Self {
        Self::Io(error.kind(), error.to_string())
    }
}

impl From<redb::Error> for Cause {
    fn from(error: redb::Error) -> Self {
        use redb::Error::{DatabaseAlreadyOpen, Io, LockProtocolMismatch};
        match error {
            DatabaseAlreadyOpen | LockProtocolMismatch => Self::InUse,
            // These two report a wrong magic number and a read beyond the end of the file.
            Io(error)
                if !matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof) =>
            {
                error.into()
            }
            error => Self::corrupt(error),
        }
    }
}

const fn io_remedy(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => {
            "free some space on that disk, and restart"
        }
        ErrorKind::PermissionDenied => "run as its owner, or change its owner or permissions",
        ErrorKind::ReadOnlyFilesystem => "use a writable file system",
        ErrorKind::NotADirectory => "move the file that is in the way, or use another path",
        ErrorKind::NotFound | ErrorKind::IsADirectory => "check the path",
        _ => "check the disk and its file system, and restart",
    }
}
