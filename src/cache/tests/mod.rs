//! Tests of caches on a publish queue with no event loop, and the fixture that they share.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use weft_cache::{Horizon, InvalidPattern};
use weft_proto::id::{ClusterName, KeyHash, KeyHasher, Namespace};
use weft_proto::limits::KEY_BYTES_MAX;
use weft_proto::shards::{ShardSet, Touched, shard_of};
use weft_proto::wire::record::RecordKind;

use crate::cache::{TransactionError, Written};
use crate::ops::{AckError, NamespaceOrCache, Target};
use crate::publish::{Outgoing, PublishQueue, Publisher};
use crate::registry::{AnyCache, Invalidation, Record, Registry};
use crate::types::{CodecError, KeyTooLong, NAMESPACES_MAX, NamespaceError, PolicyError};
use crate::*;

mod adaptive_ttl;
mod attachments;
#[cfg(feature = "planted")]
mod compat;
mod drop_backlog;
mod dropped;
mod groups;
mod invalidations;
mod loads;
mod policies;
mod pushes;
mod reasons;
mod states;
mod tiers;
mod writes;

/// Far longer than any test takes, so reaching it indicates a hang.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The parts of a mesh that its caches need.
struct Fixture {
    registry: Arc<Registry>,
    queue: Option<Arc<PublishQueue>>,
    hasher: KeyHasher,
}

impl Fixture {
    fn with_queue(capacity: usize) -> Self {
        let queue = Arc::new(PublishQueue::new(capacity, Box::new(|| {})));
        Self { queue: Some(queue), ..Self::standalone() }
    }

    fn standalone() -> Self {
        let hasher = ClusterName::new("test").unwrap().key_hasher();
        Self { registry: Arc::new(Registry::new(Horizon::alone())), queue: None, hasher }
    }

    fn publisher(&self) -> Publisher {
        Publisher::new(self.queue.clone(), self.hasher.clone())
    }

    fn builder<V: Clone + Send + Sync + 'static>(&self, name: &str) -> CacheBuilder<V> {
        CacheBuilder::new(name, Arc::clone(&self.registry), self.publisher())
    }

    fn cache<V: Clone + Send + Sync + 'static>(&self, name: &str) -> Cache<V> {
        self.builder(name).build().unwrap()
    }

    fn queue(&self) -> &PublishQueue {
        self.queue.as_ref().unwrap()
    }

    fn published(&self) -> Vec<Outgoing> {
        std::iter::from_fn(|| self.queue().pop(|_| true)).flatten().collect()
    }

    fn record(&self, key: &str) -> Outgoing {
        let (kind, namespace) = (RecordKind::Key, Namespace::new("users").unwrap());
        let hash = self.hasher.hash(key.as_bytes());
        Outgoing {
            kind,
            namespace,
            hash,
            text: None,
            note: None,
            others: Box::default(),
            change: None,
        }
    }

    /// Applies an invalidation of `key` from another peer, as the event loop would.
    fn apply_remote(&self, name: &str, key: &str) {
        let KeyHash(hash) = self.hasher.hash(key.as_bytes());
        self.registry.cache_named(name).unwrap().apply(Invalidation::Keys(&[hash]));
    }
}

#[tokio::test]
async fn fills_and_local_invalidations_publish_nothing() {
    let fixture = Fixture::with_queue(8);
    let users = fixture.cache("users");
    assert!(users.reserve("ann").fill(1));
    let loaded = users.get_or_load("bob", async || Ok::<_, Infallible>(2)).await;
    assert_eq!((users.get("ann"), loaded, users.get("bob")), (Some(1), Ok(2), Some(2)));
    users.invalidate("ann").local().unwrap();
    assert_eq!((users.get("ann"), users.len()), (None, 1));
    assert_eq!(fixture.published(), []);
}

/// Invalidates `key` by namespace name, as `Mesh` does.
fn invalidate_by_name(fixture: &Fixture, name: &str, key: &str) -> Result<(), PublishError> {
    let (registry, publisher) = (&fixture.registry, &fixture.publisher());
    Invalidate::key(Target { publisher, registry, namespace: NamespaceOrCache::Name(name) }, key)
        .try_now()
}

#[test]
fn full_keys_are_included_in_records() {
    let fixture = Fixture::with_queue(8);
    let users = fixture.builder::<u8>("users").full_keys(true).build().unwrap();
    users.invalidate("ann").try_now().unwrap();
    invalidate_by_name(&fixture, "users", "bob").unwrap();
    let keys: Vec<_> = fixture.published().into_iter().map(|record| record.text).collect();
    assert_eq!(keys, [Some(Box::from(*b"ann")), Some(Box::from(*b"bob"))]);
}

#[test]
fn namespace_has_one_cache_of_one_type() {
    let fixture = Fixture::standalone();
    let users = fixture.cache::<u8>("users");
    let same = fixture.cache::<u8>("users");
    assert!(users.reserve("ann").fill(1));
    assert_eq!(same.get("ann"), Some(1));
    let error = fixture.builder::<String>("users").build().unwrap_err();
    let (held, wanted) = ("u8", "alloc::string::String");
    assert_eq!(error, CacheError::TypeMismatch { namespace: "users".into(), held, wanted });
    assert!(matches!(fixture.builder::<u8>("").build(), Err(CacheError::Namespace(_))));
    let zero = fixture.builder::<u8>("none").capacity(0).build();
    assert!(matches!(zero, Err(CacheError::Capacity { capacity: 0, .. })));
}

#[test]
fn dropping_last_handle_frees_cache_and_keeps_queued_records() {
    let fixture = Fixture::with_queue(8);
    let value = Arc::new(());
    let users = fixture.cache("users");
    let other = users.clone();
    users.begin_write("ann").try_now().unwrap().insert(Arc::clone(&value));
    drop(users);
    assert_eq!((Arc::strong_count(&value), fixture.registry.stats().len()), (2, 1));
    drop(other);
    assert_eq!(fixture.published(), [fixture.record("ann")]);
    // The housekeeper may briefly hold a reference to the cache.
    while (Arc::strong_count(&value), fixture.registry.stats().len()) != (1, 0) {
        std::thread::yield_now();
    }
    assert!(fixture.registry.cache_named("users").is_none());
    // The namespace can now have another value type.
    let reopened = fixture.cache::<String>("users");
    reopened.begin_write("ann").try_now().unwrap().insert("Ann".to_owned());
    assert_eq!(fixture.published(), [fixture.record("ann")]);
}

#[test]
fn reservation_keeps_cache_open_after_its_thread_and_handle_are_gone() {
    let fixture = Fixture::standalone();
    let users = fixture.cache::<u8>("users");
    let reservation = std::thread::spawn(move || users.reserve("ann")).join().unwrap();
    let reopened = fixture.cache::<u8>("users");
    assert!(reservation.fill(1));
    assert_eq!(reopened.get("ann"), Some(1));
    drop(reopened);
    // That was the last handle, so the namespace can have another value type.
    assert!(fixture.builder::<String>("users").build().is_ok());
}

#[test]
fn namespace_limit_is_not_consumed_by_past_names() {
    let fixture = Fixture::with_queue(1);
    for number in 0..=NAMESPACES_MAX {
        let name = format!("n{number}");
        invalidate_by_name(&fixture, &name, "key").unwrap();
        assert_eq!(fixture.published()[0].namespace.as_str(), name);
        if number % 16 == 0 {
            let small = fixture.builder::<u8>(&name).capacity(1).build().unwrap();
            assert!(small.reserve("ann").fill(1));
        }
    }
    let error = invalidate_by_name(&fixture, "one more", "key").unwrap_err();
    assert!(matches!(error, PublishError::Namespace(NamespaceError::Invalid(_))));
    assert!(fixture.registry.cache_named("never named").is_none());
}

/// Returns the resident memory of this process in kilobytes, without its code. Unlike the counters
/// in `status`, this file is exact.
#[cfg(target_os = "linux")]
fn resident_kb() -> usize {
    let totals = std::fs::read_to_string("/proc/self/smaps_rollup").unwrap();
    let line = totals.lines().find(|line| line.starts_with("Anonymous:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

#[cfg(target_os = "linux")]
#[test]
fn memory_use_is_proportional_to_contents() {
    const CACHES: usize = 300;
    let fixture = Fixture::standalone();
    drop(fixture.cache::<u64>("first"));
    // In the second round, the allocator reuses freed memory.
    for _ in 0..2 {
        let before = resident_kb();
        let caches: Vec<_> = (0..CACHES).map(|n| fixture.cache(&n.to_string())).collect();
        let empty = resident_kb().saturating_sub(before) / CACHES;
        assert!(empty <= 64, "{empty} kB for an empty cache");
        for cache in &caches {
            (0..10_u64).for_each(|key| assert!(cache.reserve(key.to_be_bytes()).fill(key)));
        }
        let few = resident_kb().saturating_sub(before) / CACHES;
        assert!(few <= 200, "{few} kB for ten entries");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn memory_per_entry_is_small_at_the_default_capacity() {
    const ENTRIES: usize = 10_000;
    let fixture = Fixture::standalone();
    let before = resident_kb();
    let cache = fixture.builder("users").time_to_live(Duration::from_secs(3_600)).build().unwrap();
    for number in 0..ENTRIES {
        assert!(cache.reserve(format!("user/{number:019}")).fill(number));
    }
    let each = resident_kb().saturating_sub(before) * 1_024 / ENTRIES;
    assert!(each <= 200, "{each} bytes for each of {} entries", cache.len());
}

#[test]
fn maximum_capacity_is_not_allocated_in_advance() {
    let users = Fixture::standalone().builder("users").capacity(1 << 31).build().unwrap();
    assert!(users.reserve("ann").fill(1));
    assert_eq!(users.get("ann"), Some(1));
}

#[test]
fn weigher_panic_leaves_cache_consistent() {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    let fixture = Fixture::with_queue(2);
    let weigh = |_: &[u8], value: &u32| {
        assert!(*value < 9, "intentional weigher panic");
        1
    };
    let cache = fixture.builder("users").max_weight(10, weigh).build().unwrap();
    assert!(cache.reserve("ann").fill(1));
    assert!(catch_unwind(AssertUnwindSafe(|| cache.reserve("ann").fill(9))).is_err());
    assert_eq!((cache.get("ann"), fixture.published().len()), (Some(1), 0));
    let write = cache.begin_write("ann").try_now().unwrap();
    assert!(catch_unwind(AssertUnwindSafe(|| write.insert(9))).is_err());
    assert_eq!(
        (cache.get("ann"), fixture.published().len()),
        (None, 1),
        "the write must invalidate on all peers"
    );
    assert_eq!(fixture.queue().in_use(), 0);
}

#[test]
fn remote_invalidation_affects_only_its_namespace() {
    let fixture = Fixture::with_queue(8);
    let (users, pages) = (fixture.cache("users"), fixture.cache("pages"));
    for cache in [&users, &pages] {
        assert!(cache.reserve("ann").fill(1) && cache.reserve("bob").fill(2));
    }
    fixture.apply_remote("users", "ann");
    assert_eq!((users.get("ann"), users.get("bob"), pages.get("ann")), (None, Some(2), Some(1)));
    fixture.registry.flush(&Touched::everything(), true);
    assert_eq!((users.get("bob"), pages.get("ann")), (None, None));
    // The housekeeper may be sweeping part of the table concurrently.
    while !(users.is_empty() && pages.is_empty()) {
        fixture.registry.housekeep();
    }
    assert_eq!(fixture.published(), []);
}

#[test]
fn shard_flush_removes_and_fences_only_its_shards() {
    let fixture = Fixture::standalone();
    let (users, pages) = (fixture.cache("users"), fixture.cache("pages"));
    let keys: Vec<String> = (0..2_000).map(|n| n.to_string()).collect();
    for key in &keys {
        assert!(users.reserve(key).fill(1) && pages.reserve(key).fill(1));
    }
    let mut shards = ShardSet::NONE;
    [3, 64, 255].into_iter().for_each(|shard| shards.insert(shard));
    let is_flushed = |key: &&String| shards.contains(shard_of(fixture.hasher.hash(key.as_bytes())));
    let in_flight: Vec<_> = keys.iter().map(|key| (key, users.reserve(key))).collect();
    let mut touched = Touched::default();
    touched.add(&Namespace::new("users").unwrap(), &shards);
    fixture.registry.flush(&touched, true);
    let flushed = keys.iter().filter(is_flushed).count();
    assert!((10..60).contains(&flushed), "{flushed} of 2,000 keys in 3 of 256 shards");
    for key in &keys {
        assert_eq!((users.get(key).is_none(), pages.get(key)), (is_flushed(&key), Some(1)));
    }
    for (key, reservation) in in_flight {
        assert_eq!(
            reservation.fill(2),
            !is_flushed(&key),
            "only loads in flushed shards are fenced"
        );
    }
    fixture.registry.flush(&Touched::everything(), true);
    assert!(keys.iter().all(|key| users.get(key).is_none() && pages.get(key).is_none()));
}

#[test]
fn reopening_after_last_handle_creates_a_new_cache() {
    let fixture = Fixture::standalone();
    let (users, other) = (fixture.cache::<u64>("users"), fixture.cache::<u64>("users"));
    assert!(users.reserve("ann").fill(1));
    assert_eq!(other.get("ann"), Some(1), "handles must share entries");
    assert!(fixture.builder::<String>("users").build().is_err());
    // Hold a reference that is not a handle, as the event loop and the housekeeper do briefly.
    let shared = fixture.registry.cache_named("users").unwrap();
    drop((users, other));
    let reopened = fixture.cache::<u64>("users");
    assert_eq!(reopened.get("ann"), None);
    assert!(reopened.reserve("ann").fill(2));
    drop(shared);
    fixture.apply_remote("users", "ann");
    assert_eq!(reopened.get("ann"), None, "invalidations must reach the new cache");
}

#[test]
fn handles_and_loads_are_send() {
    fn assert_send<T: Send>(_: &T) {}
    let cache = Fixture::standalone().cache::<u64>("users");
    assert_send(&cache.get_or_load("ann", async || Ok::<_, Infallible>(1)));
    assert_send(&cache.reserve("ann"));
    assert_send(&cache);
}
