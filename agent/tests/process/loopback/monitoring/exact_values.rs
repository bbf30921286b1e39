//! Compares the values in `/metrics` with scripted workloads.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, SystemTime};

use weft::cache::Written;
use weft::{Mesh, WatchFilter};
use weft_test_support::wait_until;

use super::{TIMEOUT, of_namespace, scrape, serve};
use crate::agents::Agent;
use crate::loopback::{eventually, peer, start, wait_for_applied, wait_for_membership};
use crate::support::{loopback_agent, loopback_mesh};

#[tokio::test(flavor = "multi_thread")]
async fn record_and_cache_counters_equal_the_operations() {
    let a = start(peer("exact", "a")).await;
    let b = start(peer("exact", "b").seed(a.status().addr.to_string())).await;
    wait_for_membership(&[a.clone(), b.clone()]).await;
    for mesh in [&a, &b] {
        eventually("the peer is ready", || mesh.gates().iter().all(|gate| gate.open)).await;
    }
    // The numbers of intent records and of repeated invalidations would depend on timing.
    let [on_a, on_b] = [&a, &b].map(|mesh| {
        let builder = mesh.cache_builder::<u32>("users").write_intents(false);
        builder.repeat_after(Duration::ZERO).build().unwrap()
    });
    let key = |number: u32| format!("user:{number}");

    // Each of the 7 writes on `a` removes one of the 10 entries of `b`.
    assert!((0..10).all(|number| on_b.reserve(key(number)).fill(number)));
    for number in 0..7 {
        assert_eq!(on_a.begin_write(key(number)).await.unwrap().insert(0), Written::Stored);
    }
    wait_for_applied(&b, "a", 7).await;
    // These 4 invalidations remove 2 entries of `a` and 2 of `b`.
    for number in 5..9 {
        on_b.invalidate(key(number)).await.unwrap();
    }
    wait_for_applied(&a, "b", 4).await;
    assert_eq!((0..11).filter_map(|number| on_a.get(key(number))).count(), 5);
    assert_eq!((0..13).filter_map(|number| on_b.get(key(number))).count(), 1);

    let scrapes = [scrape(serve(&a).await), scrape(serve(&b).await)];
    let both = |series: &str| scrapes.each_ref().map(|scrape| scrape[series]);
    assert_eq!(both("weft_records_issued_total"), [7.0, 4.0]);
    assert_eq!(both("weft_records_applied_total"), [4.0, 7.0]);
    for (name, expected) in [
        ("hits_total", [5.0, 1.0]),
        ("misses_total", [6.0, 12.0]),
        ("writes_total", [7.0, 0.0]),
        ("fills_total", [0.0, 10.0]),
        ("invalidated_total", [2.0, 9.0]),
        ("keys_received_total", [4.0, 7.0]),
        ("keys_matched_total", [2.0, 7.0]),
        ("entries", [5.0, 1.0]),
    ] {
        assert_eq!(both(&format!("weft_cache_{name}{{namespace=\"users\"}}")), expected, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn evictions_equal_the_entries_that_did_not_fit() {
    let mesh = start(Mesh::standalone("exact")).await;
    let cache = mesh.cache_builder::<u32>("small").capacity(16).build().unwrap();
    assert!((0..100_u32).all(|key| cache.reserve(key.to_le_bytes()).fill(key)));
    assert_eq!((0..100_u32).filter_map(|key| cache.peek(key.to_le_bytes())).count(), 16);
    let scrape = scrape(serve(&mesh).await);
    let names = ["weft_cache_evictions_total", "weft_cache_entries", "weft_cache_limit_entries"];
    assert_eq!(names.map(|name| of_namespace(&scrape, name, "small")), [84.0, 16.0, 16.0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn load_histogram_equals_the_load_times() {
    let millis = Arc::new(AtomicU64::new(0));
    let clock = Arc::clone(&millis);
    let builder =
        Mesh::standalone("exact").clock(move || Duration::from_millis(clock.load(SeqCst)));
    let mesh = start(builder).await;
    let cache = mesh.cache::<u64>("users").unwrap();
    // The second load is exactly on a bound, and the last exceeds all bounds and fails.
    for took in [2, 10, 11, 477, 40_000_u64] {
        let (millis, succeeds) = (Arc::clone(&millis), took < 40_000);
        let load = move || async move {
            millis.fetch_add(took, SeqCst);
            succeeds.then_some(took).ok_or("timed out")
        };
        assert_eq!(cache.get_or_load(took.to_le_bytes(), load).await.is_ok(), succeeds);
    }
    let scrape = scrape(serve(&mesh).await);
    let bucket =
        |le| scrape[&format!("weft_cache_load_seconds_bucket{{namespace=\"users\",le=\"{le}\"}}")];
    let bounds = "0.0001 0.0003 0.001 0.003 0.01 0.03 0.1 0.3 1 3 10 30 +Inf".split(' ');
    let counts = [0, 0, 0, 1, 2, 3, 3, 3, 4, 4, 4, 4, 5].map(f64::from);
    assert_eq!(Vec::from_iter(bounds.map(bucket)), counts);
    let value = |name| of_namespace(&scrape, &format!("weft_cache_{name}"), "users");
    let names = ["load_seconds_sum", "load_seconds_count", "loads_total", "loads_failed_total"];
    assert_eq!(names.map(value), [40.5, 5.0, 5.0, 1.0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn watcher_gauge_equals_the_open_watches() {
    let mesh = start(peer("exact", "a")).await;
    let admin = serve(&mesh).await;
    let mut watches = Vec::new();
    for open in 0..3 {
        assert_eq!(scrape(admin)["weft_watchers"], f64::from(open));
        watches.push(mesh.watch(WatchFilter::namespace("users")).await);
    }
    watches.truncate(1);
    eventually("two watchers are gone", || scrape(admin)["weft_watchers"] == 1.0).await;
}

#[test]
fn members_by_state_and_health_follow_a_departure_and_a_crash() {
    let mut agents = loopback_mesh(&["a", "b", "c", "d"]);
    let admin = agents[0].http();
    let expect = |counts: [u8; 4], health: u8| {
        let expected = (counts.map(f64::from), f64::from(health));
        wait_until(&format!("the gauges are {expected:?}"), TIMEOUT, || {
            let scrape = scrape(admin);
            let count = |state| scrape[&format!("weft_members_by_state{{state=\"{state}\"}}")];
            (["alive", "suspect", "down", "left"].map(count), scrape["weft_health"]) == expected
        });
    };
    expect([4, 0, 0, 0], 0);
    for _ in 0..2 {
        assert!(agents.pop().unwrap().terminate(TIMEOUT).success());
    }
    expect([2, 0, 0, 2], 0);
    agents.pop().unwrap().kill();
    expect([1, 0, 1, 2], 1);
}

#[test]
fn process_start_time_is_when_the_agent_started() {
    let now = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    let before = now();
    let agent = Agent::start(loopback_agent("a"));
    let started = agent.metric("process_start_time_seconds").unwrap();
    // The kernel rounds its boot time down to a second, and the start to a tick.
    assert!((before - 2.0..=now()).contains(&started), "{started} is not near {before}");
}
