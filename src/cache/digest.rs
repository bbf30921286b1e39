//! A cache's digest function, and the access that an audit has to its entries.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use weft_proto::id::KeyHash;

use super::Shared;
use crate::registry::{Auditable, AuditedValue};
use crate::types::Digest;

/// The application's digest function.
pub(super) type DigestFn<V> = Arc<dyn Fn(&V, &mut Digest) + Send + Sync>;

/// The state of a cache that can be audited. It is boxed, so that writes to it do not disturb the
/// fields that lookups read.
pub(super) struct AuditState<V> {
    digest: DigestFn<V>,
    /// See [`Auditable::partial_invalidation_at`]. 0 means never. Relaxed: it is written before the
    /// invalidation advances the fence, which a later load acquires.
    partial_invalidation_at: AtomicU64,
}

impl<V> AuditState<V> {
    pub(super) fn new(digest: DigestFn<V>) -> Box<Self> {
        Box::new(Self { digest, partial_invalidation_at: AtomicU64::new(0) })
    }

    pub(super) fn mark_partial_invalidation(&self, now: u64) {
        self.partial_invalidation_at.fetch_max(now, Relaxed);
    }
}

impl<V: Clone + Send + Sync + 'static> Auditable for Shared<V> {
    fn audit_scheme(&self) -> Option<&str> {
        self.config.audit.as_deref()
    }

    fn positions(&self) -> usize {
        self.store.scan_end()
    }

    fn visit_keys(&self, from: usize, visit: &mut dyn FnMut(&[u8])) -> Option<usize> {
        self.store.scan(from, |entry| {
            if !self.is_local_key(entry.key()) {
                visit(entry.key());
            }
        })
    }

    fn audited_value(&self, key: &[u8]) -> Option<AuditedValue> {
        let audit = self.audit.as_ref().filter(|_| !self.is_local_key(key))?;
        // An entry that a lagging horizon hides will be served again, so it must not count as gone.
        let (value, fill, age) = self.store.inspect_live(self.hash(key), key, |entry| {
            Some((entry.value().clone(), entry.fill_id(), entry.age()?))
        })??;
        // A cache that is opened again reuses the numbers of its predecessor.
        let mut entry = DefaultHasher::new();
        (fill, self.registered_at.get()).hash(&mut entry);
        let function = Arc::clone(&audit.digest);
        let feed = Box::new(move |digest: &mut Digest| function(&value, digest));
        Some(AuditedValue { entry: entry.finish(), age, feed })
    }

    fn partial_invalidation_at(&self) -> Option<u64> {
        Some(self.audit.as_ref()?.partial_invalidation_at.load(Relaxed)).filter(|&at| at > 0)
    }

    fn key_hash(&self, key: &[u8]) -> KeyHash {
        self.hash(key)
    }

    fn count_violation(&self) {
        self.store.count_violation();
    }
}
