//! What can go wrong with a held namespace.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use thiserror::Error;

use super::codec::CodecError;
use crate::coherence::error::{CacheError, PublishError};

/// A call of a held namespace failed. Each says whether anything was changed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ReplicatedError {
    /// The namespace can't be opened: its name is not valid, or a cache here has it.
    #[error(transparent)]
    Namespace(#[from] CacheError),
    /// The name of the codec, or of how values are merged, is empty or too long.
    #[error("a name of {len} bytes is out of range: 1 to {max}")]
    NameLength {
        /// Its length in bytes.
        len: usize,
        /// The longest there can be, in bytes.
        max: usize,
    },
    /// Another peer writes or merges the values of this namespace in another way, or another handle here does.
    /// Nothing is held.
    #[error("{peer} writes these values as {theirs:?}, and this is {ours:?}")]
    Terms {
        /// The name of that peer.
        peer: String,
        /// The name of its codec, and how it merges values.
        theirs: String,
        /// The same of this one.
        ours: String,
    },
    /// The application's function that merges values has panicked. Nothing was changed.
    #[error("the function that merges values has panicked")]
    Merge,
    /// A value can't be written. Nothing was changed.
    #[error("the value can't be written")]
    Encode(#[source] CodecError),
    /// What is there can't be read: another program wrote it.
    #[error("the value can't be read")]
    Decode(#[source] CodecError),
    /// A key, or the name of a field, is too long. Nothing was changed.
    #[error("a key of {len} bytes is too long: at most {max}")]
    KeyLength {
        /// Its length in bytes.
        len: usize,
        /// The longest there can be, in bytes.
        max: usize,
    },
    /// Key and value are longer than a record can carry. Nothing was changed.
    #[error("key and value of {len} bytes are too long: at most {max}")]
    TooLong {
        /// Their length in bytes.
        len: usize,
        /// The longest there can be, in bytes.
        max: usize,
    },
    /// There is no room, and nothing is evicted. Nothing was changed.
    #[error("the namespace is full: it holds {bytes} of {limit} bytes")]
    Full {
        /// What it holds, with what each entry takes.
        bytes: usize,
        /// How much it may hold.
        limit: usize,
    },
    /// What a key was then is not known any more, or no history is kept.
    #[error("the history does not go back so far")]
    Forgotten,
    /// Fewer other peers hold the namespace than were to have the value. Nothing was changed.
    #[error("{wanted} other peers can't have it: {holders} hold the namespace")]
    TooFewHolders {
        /// How many were to have it.
        wanted: usize,
        /// How many there are.
        holders: usize,
    },
    /// Written, and on its way to all, but in time only some others had it. Nothing is undone.
    #[error("written, but in time {holders} others had it, and not {wanted}")]
    Uncopied {
        /// How many were to have it.
        wanted: usize,
        /// How many had it.
        holders: usize,
    },
    /// Another peer may hold more of the namespace than this one. Nothing is held.
    #[error("{peer} may hold {theirs} bytes of this namespace, and this peer only {ours}")]
    Limit {
        /// The name of that peer.
        peer: String,
        /// How much it may hold.
        theirs: u64,
        /// How much this one may.
        ours: usize,
    },
    /// A snapshot can't be taken up. Nothing is held.
    #[error("{}: {error}", path.display())]
    Snapshot {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        #[source]
        error: io::Error,
    },
    /// A value can't live for so long. Nothing was changed.
    #[error("a time to live of {ttl:?} is out of range: at most {max:?}")]
    Ttl {
        /// What was asked for.
        ttl: Duration,
        /// The longest there can be.
        max: Duration,
    },
    /// It could not be published; nothing was changed.
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// The mesh was left, or its loop has ended. A write that was under way may reach others or not.
    #[error("the mesh has left: what it held is no longer kept up to date")]
    Over,
}
