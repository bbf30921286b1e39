//! What watchers are told: batches, and single events out of them.

use std::ops::Range;
use std::sync::Arc;

use weft_proto::id::Label;
use weft_proto::wire::note::Priority;
pub use weft_proto::wire::record::RecordKind;

use super::cursor::StreamId;

/// Consecutive records of one kind in one namespace, within an [`AppliedBatch`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AppliedRun {
    /// The namespace.
    pub namespace: Arc<str>,
    /// What the records drop.
    pub kind: RecordKind,
    /// Whether caches may still show what they drop, as stale.
    pub soft: bool,
    /// Why, if the publisher said so.
    pub reason: Option<Arc<str>>,
    /// The region that the records came from, if another one.
    pub region: Option<Arc<str>>,
    /// Who drops them drops them as one.
    #[cfg_attr(not(feature = "regions"), expect(dead_code, reason = "gateways ask"))]
    pub(crate) is_group: bool,
    /// Whether they went ahead of others.
    pub priority: Priority,
    /// They are for some peers, and not for all.
    pub(crate) is_for_some: bool,
    /// Those that they passed on the way from there.
    #[cfg_attr(not(feature = "regions"), expect(dead_code, reason = "gateways ask"))]
    pub(crate) via: Option<Arc<[Label]>>,
    /// The other regions that they are for; all, if this is `None`.
    #[cfg_attr(not(feature = "regions"), expect(dead_code, reason = "gateways ask"))]
    pub(crate) regions: Option<Arc<[Label]>>,
    /// Which entries of the batch they are.
    pub records: Range<usize>,
}

impl AppliedRun {
    /// Whether they only pass through this region, on their way to others: nothing is dropped here.
    #[must_use]
    pub const fn is_in_transit(&self) -> bool {
        self.is_for_some && self.region.is_some()
    }
}

/// Records that were applied together.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AppliedBatch {
    /// Whose records: a peer's name, or its number in hex where the name is not known yet.
    pub origin_name: Arc<str>,
    /// The peer's number.
    pub peer: u64,
    /// The peer's process lifetime.
    pub boot: u64,
    /// The number of the first record; the others follow.
    pub first_seq: u64,
    /// Their version: milliseconds since 1970 in the upper 48 bits, a counter in the lower 16.
    pub version: u64,
    /// When they were applied, in nanoseconds on the system's monotonic clock.
    pub applied_at: u64,
    /// Whether this peer issued them itself.
    pub local: bool,
    /// The runs, in order; together they cover all records.
    pub runs: Vec<AppliedRun>,
    /// One hash per record.
    pub hashes: Vec<u64>,
    /// One entry per record, where any record in the batch has one: the tag, the prefix, the pattern, the
    /// lease or the message, and the key where the namespace carries keys.
    pub keys: Option<Vec<Option<Vec<u8>>>>,
    /// The region of this peer.
    pub(super) here: Label,
    pub(super) stream: StreamId,
    /// Everything up to here was applied of the stream when this was told, as far as that is said. Who was
    /// told of less asks for it.
    pub(super) held: u64,
}

impl AppliedBatch {
    pub(super) const fn last_seq(&self) -> u64 {
        self.first_seq + self.hashes.len() as u64 - 1
    }
}

/// What caches of this peer dropped since it can't have some records, and why.
///
/// A watcher that was slow, or resumed, is told of one for all that it missed. It may be told of that one twice.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Flushed {
    /// Why.
    pub cause: FlushCause,
    /// Which namespaces; `None` for all of them.
    pub namespaces: Option<Vec<FlushedNamespace>>,
    /// The same in words, for people.
    pub reason: String,
    /// How many this process has had before it.
    pub(super) number: u64,
}

/// Why caches were flushed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FlushCause {
    /// This peer has joined the mesh, and others had issued records before. A watcher that comes from another
    /// peer is told so if its cursor is older than this process.
    Joined,
    /// This peer, or one that it meets again, was away for so long that records may be forgotten.
    Away,
    /// No peer has these records any more.
    Gone {
        /// Whose records, as in [`Applied::origin`].
        origin: String,
        /// The peer's number.
        peer: u64,
        /// The origin's process lifetime.
        boot: u64,
        /// The number of the first one.
        from: u64,
        /// The number of the last one.
        to: u64,
    },
}

/// A namespace that was flushed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FlushedNamespace {
    /// Its name.
    pub name: String,
    /// All of it, and not only the part that the records could have touched.
    pub is_whole: bool,
}

/// What happened, many records at a time.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum WatchBatch {
    /// Records were applied.
    Applied(Arc<AppliedBatch>),
    /// Caches were flushed, in full or in part.
    Flushed(Arc<Flushed>),
    /// This watcher was too slow and missed this many batches.
    Lagged(u64),
}

/// One record that was applied.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Applied {
    /// The namespace.
    pub namespace: String,
    /// What the record drops. A [`Message`](RecordKind::Message) drops nothing.
    pub kind: RecordKind,
    /// Whether caches may still show what it drops, as stale.
    pub soft: bool,
    /// Why, if the publisher said so.
    pub reason: Option<String>,
    /// The region that it was written in, if another one.
    pub region: Option<String>,
    /// The key's hash; for other kinds that of the text.
    pub hash: u64,
    /// The tag, the prefix or the pattern; the key of a message; a lease behind its lifetime in milliseconds,
    /// which is 0 when it is over; of a key itself, if the namespace carries keys.
    pub key: Option<Vec<u8>>,
    /// What a message says, or the value that was set where the mesh holds it, or where it travels with its change.
    pub message: Option<Vec<u8>>,
    /// Whose record: a peer's name, or its number in hex where the name is not known.
    pub origin: String,
    /// The peer's number.
    pub peer: u64,
    /// The origin's process lifetime.
    pub boot: u64,
    /// Its number in the origin's stream.
    pub seq: u64,
    /// Its version: milliseconds since 1970 in the upper 48 bits, a counter in the lower 16.
    pub version: u64,
    /// When it was applied, in nanoseconds on the system's monotonic clock; 0 where this peer read it from
    /// its log later, for a watcher that resumed or was slow.
    pub applied_at: u64,
    /// Whether this peer issued it itself.
    pub local: bool,
}

/// What happened, one record at a time.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchEvent {
    /// A record was applied.
    Applied(Applied),
    /// Caches were flushed, in full or in part.
    Flushed(Arc<Flushed>),
    /// Records that this watcher was not told of, and that this peer does not have (any more). Some of them
    /// may have been what the watcher wants.
    Lagged {
        /// Whose records, as in [`Applied::origin`].
        origin: String,
        /// The peer's number.
        peer: u64,
        /// The origin's process lifetime.
        boot: u64,
        /// The number of the first one.
        from: u64,
        /// The number of the last one.
        to: u64,
    },
}
