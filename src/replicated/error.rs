//! Errors of replicated namespaces.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use thiserror::Error;

use crate::types::{CacheError, CodecError, PublishError};

/// An error from a replicated namespace.
///
/// Each variant states whether the operation had an effect.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ReplicatedError {
    /// The namespace was not opened because its name is invalid, a cache in this mesh uses it, or
    /// it is already open with different settings.
    #[error(transparent)]
    Namespace(#[from] CacheError),
    /// The namespace was not opened because the codec or merge name is empty or too long.
    #[error("codec or merge function name is {len} bytes long; it must be 1 to {max} bytes")]
    NameLength {
        /// The length of the name in bytes.
        len: usize,
        /// The maximum length in bytes.
        max: usize,
    },
    /// The namespace was not opened because another peer, or another handle in this process, uses a
    /// different codec, merge function or list of regions.
    #[error(
        "codec or merge function mismatch: {peer} uses {theirs:?}, but this replica uses {ours:?}; \
         use the same codec, merge function and regions on all replicas"
    )]
    Terms {
        /// The name of the other peer.
        peer: String,
        /// The codec and merge function names of the other peer.
        theirs: String,
        /// The codec and merge function names of this replica.
        ours: String,
    },
    /// The namespace was not opened because its list of
    /// [regions](crate::replicated::ReplicatedBuilder::regions) is empty.
    #[error("the list of regions is empty; name at least this peer's region")]
    NoRegions,
    /// The namespace was not opened because it names too many regions.
    #[error("the namespace names {len} regions; the limit is {max}")]
    TooManyRegions {
        /// The number of different names.
        len: usize,
        /// The maximum number.
        max: usize,
    },
    /// The namespace was not opened because one of its regions has an invalid name.
    #[error(
        "invalid region name {name:?}: use 1 to {max} printable ASCII characters and no spaces"
    )]
    InvalidRegion {
        /// The invalid name.
        name: String,
        /// The maximum length in bytes.
        max: usize,
    },
    /// The namespace was not opened because this peer's region is not one of its regions.
    #[error(
        "the namespace is limited to regions {regions:?}, but this peer is in {region:?}; open it \
         only in those regions"
    )]
    OutsideRegions {
        /// This peer's region.
        region: String,
        /// The regions of the namespace.
        regions: Vec<String>,
    },
    /// The namespace was not opened because it names regions, but peers of any region can join this
    /// mesh. See [`MeshBuilder::separate_regions`](crate::MeshBuilder::separate_regions).
    #[error(
        "cannot limit the namespace to regions, because peers of any region can join this mesh; \
         set a region and enable separate regions on every peer"
    )]
    RegionsNotSeparate,
    /// The application's merge function or resolver panicked. Nothing was changed.
    #[error("the merge function panicked")]
    Merge,
    /// The call needs a [causal](crate::replicated::ReplicatedBuilder::causal) namespace, or a write of one key
    /// in it. Nothing was changed.
    #[error(
        "only the keys of a causal namespace have vector clocks and siblings; open the namespace \
         as causal on all replicas"
    )]
    NotCausal,
    /// This process has already written as many concurrent values of the key as it can. Nothing was
    /// changed.
    #[error(
        "the key already has {max} siblings that were written through this peer; read it again, and \
         write after the clock of that read"
    )]
    TooManySiblings {
        /// The maximum number of siblings of one key per writing process.
        max: usize,
    },
    /// The clock passed to [`after`](crate::replicated::ReplicatedWrite::after) belongs to another key, was
    /// altered, or has lost its receipts and names writes that this replica lacks. Nothing was changed.
    #[error(
        "the clock was not read from this key; read the key again, and pass its clock unchanged"
    )]
    UnknownClock,
    /// The codec failed to encode the value. Nothing was changed.
    #[error("failed to encode the value")]
    Encode(#[source] CodecError),
    /// The codec failed to decode a value, usually because another program wrote it.
    #[error("failed to decode the value")]
    Decode(#[source] CodecError),
    /// A key or field name is too long. Nothing was changed.
    #[error("key or field name of {len} bytes is too long; the limit is {max} bytes")]
    KeyLength {
        /// The length in bytes.
        len: usize,
        /// The maximum length in bytes.
        max: usize,
    },
    /// The key and value together exceed the size limit of one write. Nothing was changed.
    #[error("key and value of {len} bytes are too long; the limit is {max} bytes together")]
    TooLong {
        /// The combined length in bytes.
        len: usize,
        /// The maximum combined length in bytes.
        max: usize,
    },
    /// The write would exceed the namespace's size limit. Nothing was changed or evicted.
    #[error(
        "the namespace is full: {bytes} of {limit} bytes used; delete values or raise the limit"
    )]
    Full {
        /// The current size in bytes, including the overhead per entry.
        bytes: usize,
        /// The size limit in bytes.
        limit: usize,
    },
    /// The history does not reach back to the requested time, or is disabled.
    #[error("the history is disabled or does not reach back to the requested time")]
    Forgotten,
    /// There are fewer other replicas than requested acknowledgements. Nothing was changed.
    #[error(
        "cannot get {wanted} replica acknowledgements from {holders} other replicas; \
         nothing was written"
    )]
    TooFewHolders {
        /// The number of acknowledgements requested.
        wanted: usize,
        /// The number of other replicas.
        holders: usize,
    },
    /// Too few replicas acknowledged the write before the timeout.
    ///
    /// The write is not rolled back: it is visible on this peer and continues to replicate.
    #[error(
        "timed out with {holders} of {wanted} replica acknowledgements; \
         the write was not rolled back"
    )]
    Uncopied {
        /// The number of acknowledgements requested.
        wanted: usize,
        /// The number of acknowledgements received.
        holders: usize,
    },
    /// The namespace was not opened because another replica has a higher size limit.
    #[error(
        "size limit of {ours} bytes is lower than the {theirs} bytes of replica {peer}; \
         raise the limit on this peer"
    )]
    Limit {
        /// The name of the other peer.
        peer: String,
        /// The size limit of the other peer in bytes.
        theirs: u64,
        /// The size limit of this peer in bytes.
        ours: usize,
    },
    /// The namespace was not opened because its snapshot could not be restored.
    #[error("cannot restore snapshot {}: {error}", path.display())]
    Snapshot {
        /// The path of the snapshot file.
        path: PathBuf,
        /// The reason the file could not be read.
        error: io::Error,
    },
    /// The time to live is too long. Nothing was changed.
    #[error("time to live of {} is too long; the limit is {}", crate::text::duration::format(*.ttl), crate::text::duration::format(*.max))]
    Ttl {
        /// The requested time to live.
        ttl: Duration,
        /// The maximum time to live.
        max: Duration,
    },
    /// A batch has too many entries or bytes. Nothing was changed.
    #[error(
        "batch is too large: the limit is {entries_max} entries and {bytes_max} bytes of keys, \
         values and tags; split it"
    )]
    BatchTooLarge {
        /// The maximum number of entries.
        entries_max: usize,
        /// The maximum total size in bytes.
        bytes_max: usize,
    },
    /// An entry is too large to be part of a batch. Nothing was changed.
    #[error(
        "entry {index} of the batch has {len} bytes of key, value and tags, but the limit in a \
         batch is {max}; write it with `set`"
    )]
    BatchEntryTooLong {
        /// The position of the entry in the batch, from zero.
        index: usize,
        /// Its size in bytes.
        len: usize,
        /// The maximum size in bytes.
        max: usize,
    },
    /// The namespace is causal or merges values, and only last-writer-wins namespaces accept
    /// batches. Nothing was changed.
    #[error(
        "a causal namespace or one with a merge function accepts no batches; use `set` or `delete`"
    )]
    BatchMerged,
    /// The replica may lack the values of the others, for the given reason. Nothing was changed.
    ///
    /// See [`Mesh::replica_refusal`](crate::Mesh::replica_refusal).
    #[error("the replica is unavailable: {0}")]
    Unavailable(String),
    /// The write could not be published. Nothing was changed.
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// This peer has left the mesh, or its event loop has stopped.
    ///
    /// A write that was in flight may or may not reach other replicas.
    #[error("this peer has left the mesh, so its replica no longer receives updates")]
    Over,
}
