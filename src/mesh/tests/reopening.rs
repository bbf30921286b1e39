//! Opening a namespace again: explicit settings must match, and the others are inherited.

use std::convert::Infallible;
use std::fmt::{Debug, Display};

use super::*;
use crate::loading::LoadingBuilder;
use crate::{FetchError, Load, Policy, Raw, Versioned};

const SECOND: Duration = Duration::from_secs(1);

/// A setting's name, and a function that sets it to a value derived from a number.
type Case<B> = (&'static str, fn(B, u8) -> B);

#[track_caller]
fn assert_names(setting: &str, result: Result<impl Debug, impl Display>) {
    match result {
        Ok(opened) => panic!("a different `{setting}` was accepted: {opened:?}"),
        Err(error) => assert!(error.to_string().contains(&format!("`{setting}`")), "{error}"),
    }
}

fn seconds(count: u8) -> Duration {
    SECOND * count.into()
}

#[tokio::test]
async fn reopening_a_cache_rejects_each_different_setting() {
    let cases: [Case<CacheBuilder<Versioned<u64>>>; 15] = [
        ("capacity", |cache, n| cache.capacity(n.into())),
        ("max_weight", |cache, n| cache.max_weight(n.into(), |_, _| 1)),
        ("time_to_live", |cache, n| cache.time_to_live(seconds(n))),
        ("time_to_idle", |cache, n| cache.time_to_idle(seconds(n))),
        ("time_to_live_grows", |cache, n| cache.time_to_live_grows(2.0, seconds(n))),
        ("dynamic_ttl", |cache, n| {
            cache.dynamic_ttl(crate::DynamicTtl::between(SECOND, seconds(n)))
        }),
        ("hot_ttl", |cache, n| {
            cache.time_to_live(SECOND).hot_ttl(crate::HotTtl::new(seconds(n + 1)))
        }),
        ("jitter", |cache, n| cache.jitter(f32::from(n) / 4.0)),
        ("max_staleness", |cache, n| cache.max_staleness(seconds(n))),
        ("stale_while_revalidate", |cache, n| cache.stale_while_revalidate(n == 1)),
        ("grace", |cache, n| cache.grace(seconds(n))),
        ("full_keys", |cache, n| cache.full_keys(n == 1)),
        ("policy", |cache, n| cache.policy("a*", Policy::new().time_to_live(seconds(n)))),
        ("on_removal", |cache, n| match n {
            1 => cache.on_removal(|_| {}),
            _ => cache.on_removal(|_| {}),
        }),
        ("push", |cache, _| cache.push(Raw)),
    ];
    let mesh = standalone().await;
    let _plain = mesh.cache::<Versioned<u64>>("plain").unwrap();
    for (setting, set) in cases {
        assert_names(setting, set(mesh.cache_builder("plain"), 1).build());
        let open = |n| set(mesh.cache_builder(setting), n).build();
        let first = open(1).unwrap();
        open(1).unwrap();
        mesh.cache::<Versioned<u64>>(setting).unwrap();
        if setting != "push" {
            assert_names(setting, open(2));
        }
        drop(first);
        open(2).unwrap();
    }
    let defaults = mesh.cache_builder::<Versioned<u64>>("plain").capacity(1_000_000).jitter(0.0);
    defaults.full_keys(false).build().unwrap();
}

#[tokio::test]
async fn reopening_a_cache_accepts_its_initial_and_current_policies() {
    let mesh = standalone().await;
    let policy = |n| Policy::new().time_to_live(seconds(n));
    let open = |n| mesh.cache_builder::<u8>("users").policy("a*", policy(n)).build();
    let users = open(1).unwrap();
    users.set_policies([("a*", policy(2))]).unwrap();
    assert!(open(1).is_ok() && open(2).is_ok());
    assert_names("policy", open(3));
}

#[cfg(feature = "regions")]
#[tokio::test]
async fn reopening_a_cache_rejects_a_staleness_bound_across_other_regions() {
    let mesh = standalone().await;
    let regions = mesh.regions().await.unwrap();
    let open = |names: &[&str]| {
        let horizon = regions.horizon(names.iter().copied()).unwrap();
        mesh.cache_builder::<u8>("users").max_staleness_across(&horizon, SECOND).build()
    };
    let _users = open(&["us", "ap"]).unwrap();
    open(&["ap", "us"]).unwrap();
    assert_names("max_staleness_across", open(&["sa"]));
}

#[tokio::test]
async fn reopening_a_loading_cache_rejects_each_different_setting() {
    let cases: [Case<LoadingBuilder<Option<u64>>>; 6] = [
        ("max_loads", |cache, n| cache.max_loads(n.into())),
        ("soft_timeout", |cache, n| cache.soft_timeout(seconds(n))),
        ("hard_timeout", |cache, n| cache.hard_timeout(seconds(n))),
        ("retry_after", |cache, n| cache.retry_after(seconds(n))),
        ("refresh_ahead", |cache, n| cache.refresh_ahead(f32::from(n) / 4.0)),
        ("negative_ttl", |cache, n| cache.negative_ttl(seconds(n))),
    ];
    let mesh = standalone().await;
    for (setting, set) in cases {
        let _plain = mesh.cache::<Option<u64>>(setting).unwrap();
        let load = async |_: Load<Option<u64>>| Ok::<Option<u64>, Infallible>(None);
        let builder = || mesh.cache_builder(setting).loader(load);
        let first = set(builder(), 1).build().unwrap();
        assert!(set(builder(), 1).build().is_ok() && builder().build().is_ok());
        assert_names(setting, set(builder(), 2).build());
        drop(first);
        set(builder(), 2).build().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn reopening_a_loading_cache_inherits_its_settings() {
    let mesh = standalone().await;
    let hangs = |_: Load<u64>| std::future::pending::<Result<u64, Infallible>>();
    let builder = || mesh.cache_builder("users").loader(hangs);
    let _first = builder().hard_timeout(SECOND).build().unwrap();
    let fetched = builder().build().unwrap().fetch("ann").await;
    assert!(matches!(fetched, Err(FetchError::TimedOut(SECOND))), "{fetched:?}");
    assert_names("once_per_cluster", builder().once_per_cluster(Raw).build());
}

#[tokio::test]
async fn reopening_a_replicated_namespace_rejects_each_different_setting() {
    let cases: [Case<ReplicatedBuilder<u64>>; 4] = [
        ("limit_bytes", |values, n| values.limit_bytes(1_000 * usize::from(n))),
        ("ready_values", |values, n| values.ready_values(n.into())),
        ("history", |values, n| values.history(n.into(), 1_000)),
        ("restore", |values, n| values.restore(format!("no-such-snapshot-{n}"))),
    ];
    let mesh = standalone().await;
    for (setting, set) in cases {
        let builder = || mesh.replicated(setting, Raw);
        let first = set(builder(), 1).open().await.unwrap();
        assert!(set(builder(), 1).open().await.is_ok() && builder().open().await.is_ok());
        assert_names(setting, set(builder(), 2).open().await);
        drop(first);
        set(builder(), 2).open().await.unwrap();
    }
}

#[tokio::test]
async fn namespace_cannot_be_both_cached_and_replicated() {
    let mesh = standalone().await;
    let _users = mesh.cache::<u64>("users").unwrap();
    let _carts = mesh.replicated::<u64>("carts", Raw).open().await.unwrap();
    assert_names("replicated", mesh.replicated::<u64>("users", Raw).open().await);
    assert_names("replicated", mesh.cache::<u64>("carts"));
}
