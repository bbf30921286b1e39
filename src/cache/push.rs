//! Pushed values (write-update): invalidations that carry the new value and its source version.
//!
//! A receiving cache replaces an older version of the key. The application's codec encodes on the
//! writing thread and decodes on a dedicated thread, never on the event loop.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use weft_proto::id::KeyHash;
use weft_proto::wire::push::PushRecord;

use super::Shared;
use super::writers::Writers;
use crate::types::Codec;

/// The maximum size of the values waiting to be decoded, including overhead. Further values are not
/// stored.
const BACKLOG_BYTES_MAX: usize = 16 << 20;
/// The overhead charged for each value that is waiting to be decoded.
const BACKLOG_OVERHEAD_BYTES: usize = 256;

/// A value with its version at the source, for caches that [push](crate::CacheBuilder::push)
/// values.
///
/// Dereferences to the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versioned<V> {
    /// A number that increases with every change of the key, such as a row version, a log position
    /// or a modification time.
    pub version: u64,
    /// The cached value.
    pub value: V,
}

impl<V> Versioned<V> {
    /// Creates a value with the given source version.
    pub const fn new(version: u64, value: V) -> Self {
        Self { version, value }
    }
}

impl<V> Deref for Versioned<V> {
    type Target = V;

    fn deref(&self) -> &V {
        &self.value
    }
}

/// A type-erased codec for versioned values.
pub(super) trait PushCodec<V>: Send + Sync {
    fn name(&self) -> &str;
    fn version(&self, value: &V) -> u64;
    /// Returns the version and the encoded value.
    fn encode(&self, value: &V) -> Option<(u64, Vec<u8>)>;
    fn decode(&self, version: u64, bytes: &[u8]) -> Option<V>;
}

impl<V, C: Codec<V>> PushCodec<Versioned<V>> for C {
    fn name(&self) -> &str {
        Codec::name(self)
    }

    fn version(&self, value: &Versioned<V>) -> u64 {
        value.version
    }

    fn encode(&self, value: &Versioned<V>) -> Option<(u64, Vec<u8>)> {
        Some((value.version, Codec::encode(self, &value.value).ok()?))
    }

    fn decode(&self, version: u64, bytes: &[u8]) -> Option<Versioned<V>> {
        Some(Versioned::new(version, Codec::decode(self, bytes).ok()?))
    }
}

/// A cache's state for sending and receiving pushed values.
pub(super) struct PushState<V> {
    codec: Box<dyn PushCodec<V>>,
    /// The codec's name, cached so that the event loop can compare it without calling the codec.
    name: Box<str>,
    backlog_bytes: AtomicUsize,
    pub(super) writers: Writers,
}

impl<V> PushState<V> {
    pub(super) fn new(codec: impl PushCodec<V> + 'static) -> Self {
        let name = codec.name().into();
        Self {
            codec: Box::new(codec),
            name,
            backlog_bytes: AtomicUsize::new(0),
            writers: Writers::default(),
        }
    }

    pub(super) fn version(&self, value: &V) -> u64 {
        self.codec.version(value)
    }

    /// Encodes the payload of a push record. Runs application code.
    ///
    /// Returns `None` if the codec fails, `accepts` rejects the size of the encoded value, or the
    /// payload is too long.
    pub(super) fn encode_record(
        &self,
        key: &[u8],
        value: &V,
        accepts: impl FnOnce(usize) -> bool,
    ) -> Option<Vec<u8>> {
        let (version, value) =
            self.codec.encode(value).filter(|(_, value)| accepts(value.len()))?;
        PushRecord { key, version, codec: &self.name, value: &value }.text()
    }

    /// Reserves `bytes` in the decode backlog. Returns `false` if the backlog is full.
    fn try_reserve(&self, bytes: usize) -> bool {
        let add = |backlog| (backlog <= BACKLOG_BYTES_MAX).then_some(backlog + bytes);
        self.backlog_bytes.try_update(Relaxed, Relaxed, add).is_ok()
    }
}

impl<V: Clone + Send + Sync + 'static> Shared<V> {
    /// Records the writer of a version, which is this region unless another is given.
    pub(super) fn record_writer(&self, hash: KeyHash, version: u64, other_region: Option<&str>) {
        if let Some(pushes) = &self.pushes
            && let Some(region) = other_region.or_else(|| self.registry.mailbox().region())
            && self.store.is_here()
        {
            pushes.writers.record(hash, version, region);
        }
    }

    /// Applies a value pushed by another peer.
    ///
    /// An older cached value is removed before this returns. The new one is decoded and stored
    /// asynchronously.
    pub(super) fn apply_push(
        self: Arc<Self>,
        hash: KeyHash,
        push: &PushRecord<'_>,
        other_region: Option<&str>,
    ) {
        let &PushRecord { key, version, codec, value } = push;
        self.record_writer(hash, version, other_region);
        let Some(replacement) = self.store.outdate(hash, key, version) else { return };
        let replacement =
            if other_region.is_some() { replacement.for_other_region() } else { replacement };
        let bytes = key.len() + value.len() + BACKLOG_OVERHEAD_BYTES;
        let accepts = |pushes: &PushState<V>| *pushes.name == *codec && pushes.try_reserve(bytes);
        if !self.pushes.as_ref().is_some_and(accepts) {
            return;
        }
        let (key, value): (Box<[u8]>, Box<[u8]>) = (key.into(), value.into());
        let shared = Arc::clone(&self);
        self.registry().schedule_decode(move || {
            let Some(pushes) = &shared.pushes else { return };
            pushes.backlog_bytes.fetch_sub(bytes, Relaxed);
            if !shared.store.is_clogged()
                && let Some(value) = pushes.codec.decode(version, &value)
            {
                // This fails if a newer change has arrived in the meantime, which takes precedence.
                let _ = shared.store.push(replacement, hash, &key, value);
            }
        });
    }
}
