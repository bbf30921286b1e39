//! The events and batches that watchers receive.

use std::ops::Range;
use std::sync::Arc;

use weft_proto::id::Label;
use weft_proto::wire::note::Priority;
pub use weft_proto::wire::record::RecordKind;

use super::cursor::StreamId;
use crate::reserved::FIRST_LINK_REASON;

/// A run of consecutive records in an [`AppliedBatch`] that share a namespace, kind and options.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AppliedRun {
    /// The namespace of the records.
    pub namespace: Arc<str>,
    /// The kind of the records, which determines what they invalidate.
    pub kind: RecordKind,
    /// Whether these are soft invalidations, which let caches serve the old values as stale.
    pub soft: bool,
    /// The reason that the publisher gave, if any.
    pub reason: Option<Arc<str>>,
    /// The region where the records were published, or `None` if it is this region.
    pub region: Option<Arc<str>>,
    /// Whether the records must be applied atomically.
    #[cfg_attr(not(feature = "regions"), expect(dead_code, reason = "only read by gateways"))]
    pub(crate) is_group: bool,
    /// The priority with which the records were published.
    pub priority: Priority,
    /// Whether the records are addressed to specific peers rather than to all.
    pub(crate) is_targeted: bool,
    /// The regions that the records passed through on their way here.
    #[cfg_attr(not(feature = "regions"), expect(dead_code, reason = "only read by gateways"))]
    pub(crate) via: Option<Arc<[Label]>>,
    /// The other regions that the records are addressed to, or `None` for all.
    #[cfg_attr(not(feature = "regions"), expect(dead_code, reason = "only read by gateways"))]
    pub(crate) regions: Option<Arc<[Label]>>,
    /// The indices of these records in [`AppliedBatch::hashes`] and [`AppliedBatch::keys`].
    pub records: Range<usize>,
}

impl AppliedRun {
    /// Returns `true` if the records are only being forwarded through this region to others. Such
    /// records invalidate nothing here.
    #[must_use]
    pub const fn is_in_transit(&self) -> bool {
        self.is_targeted && self.region.is_some()
    }
}

/// Consecutive records from one origin that were applied together.
///
/// The origin is the process that published the records: one generation of one peer.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AppliedBatch {
    /// The origin's name, or its peer ID in hexadecimal if the name is not known yet.
    pub origin_name: Arc<str>,
    /// The origin's peer ID.
    pub peer: u64,
    /// The origin's generation, which increases when the peer restarts.
    #[doc(alias = "generation")]
    pub boot: u64,
    /// The sequence number of the first record. The others follow consecutively.
    pub first_seq: u64,
    /// The batch's hybrid logical clock timestamp: milliseconds since the Unix epoch in the upper
    /// 48 bits and a counter in the lower 16.
    pub version: u64,
    /// When the batch was applied, on the clock of [`monotonic_nanos`](crate::mesh::monotonic_nanos).
    pub applied_at: u64,
    /// Whether this peer published the batch.
    pub local: bool,
    /// The runs that make up the batch, in order. Together they cover all of its records.
    pub runs: Vec<AppliedRun>,
    /// The hash of each record's key or other payload.
    pub hashes: Vec<u64>,
    /// The payload of each record, or `None` if no record in the batch has one.
    ///
    /// A payload is the encoded tag, prefix, pattern, lease, message or value. A key invalidation
    /// has one only if the keys were [requested](crate::Mesh::request_keys) or sent unasked.
    pub keys: Option<Vec<Option<Vec<u8>>>>,
    /// The region of this peer.
    pub(super) local_region: Label,
    pub(super) stream: StreamId,
    /// The stream's contiguous applied position when this batch was broadcast, or 0 if not
    /// reported. A watcher that is behind this position requests the rest from the log.
    pub(super) applied_through: u64,
}

impl AppliedBatch {
    pub(super) const fn last_seq(&self) -> u64 {
        self.first_seq + self.hashes.len() as u64 - 1
    }

    /// Returns `true` if some records have no run, because they open or resolve intents.
    pub(super) fn has_intents(&self) -> bool {
        self.runs.iter().map(|run| run.records.len()).sum::<usize>() < self.hashes.len()
    }

    /// Returns a batch for each stretch of other records.
    pub(super) fn without_intents(&self) -> impl Iterator<Item = Self> {
        self.runs.chunk_by(|run, next| run.records.end == next.records.start).map(|runs| {
            let start = runs[0].records.start;
            let records = start..runs[runs.len() - 1].records.end;
            let shifted = |run: &AppliedRun| AppliedRun {
                records: run.records.start - start..run.records.end - start,
                ..run.clone()
            };
            Self {
                origin_name: Arc::clone(&self.origin_name),
                // The cast widens.
                first_seq: self.first_seq + start as u64,
                runs: runs.iter().map(shifted).collect(),
                hashes: self.hashes[records.clone()].to_vec(),
                keys: self.keys.as_ref().map(|keys| keys[records].to_vec()),
                local_region: self.local_region.clone(),
                ..*self
            }
        })
    }
}

/// A flush of this peer's caches, caused by records that the peer could not obtain.
///
/// A watcher that fell behind or resumed from a cursor receives one event for all the flushes that
/// it missed. It may receive that event twice.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Flushed {
    /// The cause of the flush.
    pub cause: FlushCause,
    /// The namespaces that were flushed, or `None` for all namespaces.
    pub namespaces: Option<Vec<FlushedNamespace>>,
    /// A human-readable description of the cause.
    pub reason: String,
    /// The number of earlier flushes in this process.
    pub(super) number: u64,
}

/// The cause of a cache flush.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FlushCause {
    /// This peer joined a mesh in which records had already been published.
    ///
    /// A watcher also receives this when it resumes from a cursor that is older than this process,
    /// because it may have missed records from peers that were gone before this one started.
    Joined,
    /// This peer, or a peer that it reconnected to, was out of contact for 12 hours, after which
    /// records may have been discarded unnoticed.
    Away,
    /// No peer has this range of records any more.
    Gone {
        /// The origin's name, as in [`Applied::origin`].
        origin: String,
        /// The origin's peer ID.
        peer: u64,
        /// The origin's generation.
        boot: u64,
        /// The sequence number of the first lost record.
        from: u64,
        /// The sequence number of the last lost record, inclusive.
        to: u64,
    },
    /// Anti-entropy changed values of a replicated namespace, and no record reports which. For
    /// example, another replica restored a newer snapshot. The values remain readable.
    Repaired,
}

/// A namespace affected by a flush.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FlushedNamespace {
    /// The name of the namespace.
    pub name: String,
    /// Whether the entire namespace was flushed, rather than only the shards that the lost records
    /// could have affected.
    pub is_whole: bool,
}

/// An event from a [`BatchWatch`](super::BatchWatch).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum WatchBatch {
    /// A batch of records was applied.
    Applied(Arc<AppliedBatch>),
    /// Caches were flushed, in full or in part.
    Flushed(Arc<Flushed>),
    /// The watcher fell behind and missed this number of batches.
    Lagged(u64),
}

/// A record that this peer applied: an invalidation, a write or a message.
///
/// A replicated `clear` is a `Value` record with an empty key. In a Redis database, a change to
/// a collection is a `Key` record, or a `Value` record whose message is internal. A new TTL, or
/// an edit of a string above 64 KiB, may also be a `Key` record.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Applied {
    /// The namespace of the record.
    pub namespace: String,
    /// The kind of record, which determines what it invalidates. A
    /// [`Message`](RecordKind::Message) invalidates nothing.
    pub kind: RecordKind,
    /// Whether this is a soft invalidation, which lets caches serve the old value as stale.
    pub soft: bool,
    /// The reason that the publisher gave, if any.
    pub reason: Option<String>,
    /// The region where the record was published, or `None` if it is this region.
    pub region: Option<String>,
    /// The 64-bit hash of the key or, for other kinds of record, of the payload.
    pub hash: u64,
    /// The subject of the record, which depends on its kind:
    ///
    /// - For a key invalidation, the key if it was [requested](crate::Mesh::request_keys) or
    ///   published with [`full_keys`](crate::CacheBuilder::full_keys), and otherwise `None`.
    /// - For a tag, prefix or pattern invalidation, the tag, prefix or pattern.
    /// - For a message, a replicated value or a pushed value, the key.
    /// - For a lease, its time to live in milliseconds (0 if it has ended), a space and its name.
    pub key: Option<Vec<u8>>,
    /// The body of a message, or the encoded value of a replicated or pushed write.
    pub message: Option<Vec<u8>>,
    /// The name of the origin (the peer that published the record), or its peer ID in hexadecimal
    /// if the name is unknown.
    pub origin: String,
    /// The origin's peer ID.
    pub peer: u64,
    /// The origin's generation, which increases when the peer restarts.
    #[doc(alias = "generation")]
    pub boot: u64,
    /// The record's sequence number in the origin's stream.
    pub seq: u64,
    /// The record's hybrid logical clock timestamp: milliseconds since the Unix epoch in the upper
    /// 48 bits and a counter in the lower 16.
    pub version: u64,
    /// When the record was applied, on the clock of [`monotonic_nanos`](crate::mesh::monotonic_nanos).
    /// Zero if it was read from the repair log later, for a watcher that resumed or fell behind.
    pub applied_at: u64,
    /// Whether this peer published the record.
    pub local: bool,
}

impl Applied {
    /// Returns `true` for the flush that starts an import from a region whose log shows that it has
    /// published nothing in this namespace. For the sinks of `weft-broker`.
    #[doc(hidden)]
    #[must_use]
    pub fn is_first_link(&self) -> bool {
        self.kind == RecordKind::Namespace
            && self.region.is_some()
            && self.reason.as_deref() == Some(FIRST_LINK_REASON)
    }
}

/// An event from a [`Watch`](super::Watch).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchEvent {
    /// A record was applied.
    Applied(Applied),
    /// Caches were flushed, in full or in part.
    Flushed(Arc<Flushed>),
    /// The watcher missed a range of records that this peer's repair log does not have.
    ///
    /// Any of them may have matched the filter, so treat everything being watched as changed.
    Lagged {
        /// The origin's name, as in [`Applied::origin`].
        origin: String,
        /// The origin's peer ID.
        peer: u64,
        /// The origin's generation.
        boot: u64,
        /// The sequence number of the first missed record.
        from: u64,
        /// The sequence number of the last missed record, inclusive.
        to: u64,
    },
}
