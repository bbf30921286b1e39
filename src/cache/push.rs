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
use crate::types::Codec;

/// Bytes of values, with what each costs beside, that may wait to be read. What comes beyond it is not stored.
const WAITING_BYTES_MAX: usize = 16 << 20;
const WAITING_COST: usize = 256;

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

/// How the values of one cache are written and read.
pub(super) trait PushCodec<V>: Send + Sync {
    fn name(&self) -> &str;
    /// The version and the value.
    fn encode(&self, value: &V) -> Option<(u64, Vec<u8>)>;
    fn decode(&self, version: u64, bytes: &[u8]) -> Option<V>;
}

impl<V, C: Codec<V>> PushCodec<Versioned<V>> for C {
    fn name(&self) -> &str {
        Codec::name(self)
    }

    fn encode(&self, value: &Versioned<V>) -> Option<(u64, Vec<u8>)> {
        Some((value.version, Codec::encode(self, &value.value).ok()?))
    }

    fn decode(&self, version: u64, bytes: &[u8]) -> Option<Versioned<V>> {
        Some(Versioned::new(version, Codec::decode(self, bytes).ok()?))
    }
}

/// What a cache needs to send values and to take them.
pub(super) struct Pushes<V> {
    codec: Box<dyn PushCodec<V>>,
    /// The codec's, asked once: the loop compares it.
    name: Box<str>,
    waiting_bytes: AtomicUsize,
}

impl<V> Pushes<V> {
    pub(super) fn new(codec: impl PushCodec<V> + 'static) -> Self {
        let name = codec.name().into();
        Self { codec: Box::new(codec), name, waiting_bytes: AtomicUsize::new(0) }
    }

    /// The text of the record that has a key's new value. `None` where there is none: the codec refuses it, or it is
    /// too long. Runs code of the application.
    pub(super) fn text(&self, key: &[u8], value: &V) -> Option<Vec<u8>> {
        let (version, value) = self.codec.encode(value)?;
        PushRecord { key, version, codec: &self.name, value: &value }.text()
    }

    /// Whether there is room for one more to wait. It is counted then.
    fn has_room(&self, bytes: usize) -> bool {
        let more = |waiting| (waiting <= WAITING_BYTES_MAX).then_some(waiting + bytes);
        self.waiting_bytes.fetch_update(Relaxed, Relaxed, more).is_ok()
    }
}

impl<V: Clone + Send + Sync + 'static> Shared<V> {
    /// Another peer has changed a key, and says what it has now. An older value is gone when this returns; the new
    /// one comes soon.
    pub(super) fn take_push(self: Arc<Self>, hash: KeyHash, push: &PushRecord<'_>) {
        let &PushRecord { key, version, codec, value } = push;
        let Some(replacement) = self.store.outdate(hash, key, version) else { return };
        let bytes = key.len() + value.len() + WAITING_COST;
        let is_taken = |pushes: &Pushes<V>| *pushes.name == *codec && pushes.has_room(bytes);
        if !self.pushes.as_ref().is_some_and(is_taken) {
            return;
        }
        let (key, value): (Box<[u8]>, Box<[u8]>) = (key.into(), value.into());
        let shared = Arc::clone(&self);
        self.registry().decode_soon(move || {
            let Some(pushes) = &shared.pushes else { return };
            pushes.waiting_bytes.fetch_sub(bytes, Relaxed);
            if !shared.store.is_clogged()
                && let Some(value) = pushes.codec.decode(version, &value)
            {
                // Where something newer came, that stays.
                let _ = shared.store.push(replacement, hash, &key, value);
            }
        });
    }
}
