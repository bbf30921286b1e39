//! The caches behind leased reads, and the service's table of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Duration;

use weft_cache::sync::drop_later;
use weft_cache::{EntryMeta, NoMemory, Settings, Store, Ticket, TimeSource};
use weft_proto::id::{ClusterName, KeyHasher};
use weft_strong::{CallId, LeaseEvent};

use crate::registry::inherited::{Inherited, InheritedCaches};

/// Results of reads in one namespace, which are valid while this peer has a read lease.
pub(super) struct LeasedCache<T> {
    store: Store<T>,
    hasher: KeyHasher,
    time: TimeSource,
    /// The end of the lease in nanoseconds, or zero. Only the service writes it.
    valid_until: AtomicU64,
}

/// A [`LeasedCache`] with its value type erased.
trait AnyLeased: Send + Sync {
    fn extend(&self, until: Duration);
    fn remove(&self, key: &[u8]);
    fn revoke(&self);
    fn housekeep(&self) -> Duration;
}

/// The service's reference to a cache. It may be the last, so it is dropped on the drop thread.
pub(super) struct Subscriber {
    cache: Option<Arc<dyn AnyLeased>>,
    housekeeping_at: Duration,
}

/// The leased caches of a peer, by namespace.
#[derive(Default)]
pub(super) struct Leases {
    namespaces: BTreeMap<String, BTreeMap<CallId, Subscriber>>,
    /// Whether the set of namespaces has changed since it was last passed to the node.
    is_changed: bool,
}

impl<T: Clone + Send + Sync + 'static> LeasedCache<T> {
    pub(super) fn new(settings: Settings<T>) -> Result<Arc<Self>, NoMemory> {
        // The hashes stay in this process, so any seed will do.
        let hasher = ClusterName::new("strong").expect("invariant: the name is valid").key_hasher();
        let time = settings.time.clone();
        let store = Store::new(settings)?;
        let cache = Arc::new(Self { store, hasher, time, valid_until: AtomicU64::new(0) });
        InheritedCaches::add(&cache);
        Ok(cache)
    }

    pub(super) fn subscriber(self: &Arc<Self>) -> Subscriber {
        Subscriber { cache: Some(Arc::<Self>::clone(self)), housekeeping_at: Duration::ZERO }
    }

    #[inline]
    pub(super) fn get(&self, key: &[u8]) -> Option<T> {
        let now = self.time.now().as_nanos();
        // Pairs with the Release in `extend`. The deadline is loaded first, so the lookup sees
        // every invalidation that preceded it.
        let valid_until = self.valid_until.load(Acquire);
        if now >= valid_until {
            return None;
        }
        self.store.with(self.hasher.hash(key), key, |entry| entry.value().clone())
    }

    /// Returns the ticket for a read that has not been submitted yet.
    pub(super) fn reserve(&self) -> Ticket {
        self.store.begin_fill()
    }

    /// Stores the result of a read, unless an invalidation has overtaken it.
    pub(super) fn fill(&self, ticket: Ticket, key: &[u8], result: &T) {
        if !self.store.is_clogged() {
            let hash = self.hasher.hash(key);
            // A rejected result is still correct for the call that read it.
            let _ = self.store.fill(ticket, hash, key, result.clone(), EntryMeta::default());
        }
    }
}

impl<T: Send + Sync + 'static> AnyLeased for LeasedCache<T> {
    fn extend(&self, until: Duration) {
        self.valid_until.store(u64::try_from(until.as_nanos()).unwrap_or(0), Release);
    }

    fn remove(&self, key: &[u8]) {
        self.store.remove(self.hasher.hash(key));
    }

    fn revoke(&self) {
        self.valid_until.store(0, Release);
        self.store.clear();
    }

    fn housekeep(&self) -> Duration {
        self.store.housekeep()
    }
}

impl<T: Send + Sync + 'static> Inherited for LeasedCache<T> {
    fn flush_in_child(&self) {
        self.revoke();
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        drop_later(self.cache.take());
    }
}

impl Leases {
    pub(super) fn insert(&mut self, namespace: String, id: CallId, subscriber: Subscriber) {
        self.is_changed |= !self.namespaces.contains_key(&namespace);
        self.namespaces.entry(namespace).or_default().insert(id, subscriber);
    }

    pub(super) fn remove(&mut self, namespace: &str, id: CallId) {
        let Some(subscribers) = self.namespaces.get_mut(namespace) else { return };
        subscribers.remove(&id);
        if subscribers.is_empty() {
            self.namespaces.remove(namespace);
            self.is_changed = true;
        }
    }

    /// Returns the namespaces if they have changed since the previous call.
    pub(super) fn take_change(&mut self) -> Option<Vec<String>> {
        std::mem::take(&mut self.is_changed).then(|| self.namespaces.keys().cloned().collect())
    }

    pub(super) fn apply(&self, event: LeaseEvent) {
        let all = self.namespaces.values().flat_map(caches);
        match event {
            LeaseEvent::ValidUntil(until) => all.for_each(|cache| cache.extend(until)),
            LeaseEvent::Clear => all.for_each(AnyLeased::revoke),
            LeaseEvent::Invalidate(keys) => {
                for key in keys {
                    let subscribers = self.namespaces.get(key.namespace());
                    subscribers.into_iter().flat_map(caches).for_each(|c| c.remove(key.key()));
                }
            }
        }
    }

    /// Frees the memory of invalidated entries in the cache that has waited longest. This needs no
    /// timer, because the lease is renewed several times a second.
    pub(super) fn housekeep(&mut self, now: Duration) {
        let subscribers = self.namespaces.values_mut().flat_map(BTreeMap::values_mut);
        if let Some(next) = subscribers.min_by_key(|subscriber| subscriber.housekeeping_at)
            && let Some(cache) = next.cache.as_ref().filter(|_| next.housekeeping_at <= now)
        {
            next.housekeeping_at = now + cache.housekeep();
        }
    }
}

fn caches(
    subscribers: &BTreeMap<CallId, Subscriber>,
) -> impl Iterator<Item = &(dyn AnyLeased + 'static)> {
    subscribers.values().filter_map(|subscriber| subscriber.cache.as_deref())
}
