//! Tests of `dynamic_ttl` and `hot_ttl` in caches and policies.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use weft_cache::TimeSource;

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);
const DYNAMIC: DynamicTtl = DynamicTtl::between(Duration::from_secs(10), Duration::from_secs(60));
const HOT: HotTtl = HotTtl::new(Duration::from_secs(300)).threshold(2);

/// Returns a fixture, and the seconds that its clock shows.
fn with_clock() -> (Fixture, Arc<AtomicU64>) {
    let seconds = Arc::new(AtomicU64::new(1));
    let now = Arc::clone(&seconds);
    let time = TimeSource::new(move || now.load(Relaxed) * 1_000_000_000);
    let registry = Arc::new(Registry::new(Horizon::alone()).with_time(time));
    (Fixture { registry, ..Fixture::with_queue(8) }, seconds)
}

/// Reads a key `count` times, loading it on a miss, and returns its remaining seconds.
fn read(cache: &Cache<u32>, key: &str, count: usize) -> u64 {
    for _ in 0..count {
        assert!(cache.get(key).is_some() || cache.reserve(key).fill(7));
    }
    let (hash, store) = (cache.shared.hash(key.as_bytes()), &cache.shared.store);
    let remaining = store.peek(hash, key.as_bytes(), |entry| entry.expires_in());
    remaining.flatten().expect("the entry expires").as_secs_f64().round() as u64
}

#[test]
fn adaptive_ttl_policies_adapt_and_obey_remote_invalidations() {
    let (fixture, seconds) = with_clock();
    let users = fixture.builder("users").time_to_live(30 * SECOND);
    let users = users.policy("dynamic:*", Policy::new().dynamic_ttl(DYNAMIC));
    let users = users.policy("hot:*", Policy::new().hot_ttl(HOT)).build().unwrap();
    for expected in [30, 20, 10, 10] {
        seconds.fetch_add(100, Relaxed);
        assert_eq!(read(&users, "dynamic:cold", 1), expected);
    }
    let busy = ["dynamic:busy", "hot:busy", "other"].map(|key| read(&users, key, 9));
    assert_eq!((busy, read(&users, "hot:cold", 3)), ([60, 300, 30], 30));
    assert_eq!(users.stats().hot_keys, 1);
    for key in ["dynamic:busy", "dynamic:cold", "hot:busy", "hot:cold"] {
        let load = users.reserve(key);
        assert_eq!(users.get(key), Some(7));
        fixture.apply_remote("users", key);
        assert!(!load.fill(8), "{key}");
        assert_eq!(users.get(key), None, "{key}");
    }
    assert_eq!(["dynamic:busy", "hot:busy"].map(|key| read(&users, key, 1)), [60, 300]);
    seconds.fetch_add(301, Relaxed);
    assert_eq!((users.get("hot:busy"), users.stats().hot_keys), (None, 0));
}

#[test]
fn adaptive_ttl_of_the_cache_yields_to_a_policy_with_its_own_expiry() {
    let (fixture, _) = with_clock();
    let users = fixture.builder("users").dynamic_ttl(DYNAMIC);
    let users = users.policy("fixed", Policy::new().time_to_live(5 * SECOND));
    let users = users.policy("local", Policy::new().local()).build().unwrap();
    assert_eq!(read(&users, "new", 1), 10);
    assert_eq!(["any", "local", "fixed"].map(|key| read(&users, key, 9)), [60, 60, 5]);
    users.set_policies([("local", Policy::new().time_to_live(SECOND).hot_ttl(HOT))]).unwrap();
    assert!(read(&users, "local", 9) <= 60, "an entry must keep the maximum it was stored with");
    users.invalidate("local").local().unwrap();
    assert_eq!(read(&users, "local", 1), 300);
}

#[test]
fn adaptive_ttl_rejects_invalid_parameters_with_the_cause() {
    let fixture = Fixture::standalone();
    let cache = || fixture.builder::<u32>("users");
    let reject = |cause: &str, builder: CacheBuilder<u32>, policy: Policy| {
        for builder in [builder, cache().policy("a*", policy)] {
            let error = builder.build().unwrap_err().to_string();
            assert!(error.contains(cause), "{error:?} should mention {cause:?}");
        }
    };
    for (cause, ttl) in [
        ("must not exceed its maximum", DynamicTtl::between(HOUR, SECOND)),
        ("minimum must be greater than zero", DynamicTtl::between(Duration::ZERO, SECOND)),
        ("at most 365 days", DynamicTtl::between(SECOND, Duration::MAX)),
        ("gap must be", DYNAMIC.gap(Duration::ZERO)),
        ("increment must be", DYNAMIC.increment(Duration::ZERO)),
    ] {
        reject(cause, cache().dynamic_ttl(ttl), Policy::new().dynamic_ttl(ttl));
    }
    for (cause, ttl) in [
        ("window must be", HOT.window(Duration::ZERO)),
        ("longer than time_to_live", HotTtl::new(SECOND)),
        ("at most 365 days", HotTtl::new(Duration::MAX)),
    ] {
        let policy = Policy::new().time_to_live(SECOND).hot_ttl(ttl);
        reject(cause, cache().time_to_live(SECOND).hot_ttl(ttl), policy);
    }
    reject("needs a time_to_live", cache().hot_ttl(HOT), Policy::new().hot_ttl(HOT));
    let (idle, grows) = (cache().time_to_idle(HOUR), Policy::new().time_to_live_grows(2.0, HOUR));
    reject("cannot be combined", idle.dynamic_ttl(DYNAMIC), grows.dynamic_ttl(DYNAMIC));
}
