//! Tests of tiers, strategies and write guards, observed through the records that writes publish.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Barrier, mpsc};

use futures_util::FutureExt as _;

use super::*;
use crate::types::MeshTiers;
use RecordKind::{Key, Push};

type Pages = Cache<Versioned<String>>;

fn pushing(fixture: &Fixture) -> CacheBuilder<Versioned<String>> {
    fixture.builder("pages").push(Raw)
}

fn with_tiers(tiers: MeshTiers) -> Fixture {
    let mut registry = Registry::new(Horizon::alone());
    registry.tiers = tiers;
    Fixture { registry: Arc::new(registry), ..Fixture::with_queue(8) }
}

/// Reads `key` `reads` times, writes a value of `bytes`, and returns the kind of its record.
fn cycle(fixture: &Fixture, pages: &Pages, key: &str, reads: usize, bytes: usize) -> RecordKind {
    (0..reads).for_each(|_| drop(pages.get(key)));
    pages.begin_write(key).try_now().unwrap().insert(Versioned::new(1, "x".repeat(bytes)));
    fixture.published().pop().unwrap().kind
}

#[test]
fn tier_comes_from_the_policy_then_the_cache_then_the_mesh() {
    let lazy = MeshTiers { default: Some(Tier::Lazy), ..MeshTiers::default() };
    for (mesh, cache, kind, reason) in [
        (MeshTiers::default(), None, Push, "async: the default with a push codec"),
        (lazy, None, Key, "lazy: the mesh's default tier"),
        (lazy, Some(Tier::Async), Push, "async: the cache sets this tier"),
    ] {
        let fixture = with_tiers(mesh);
        let pages = cache.into_iter().fold(pushing(&fixture), CacheBuilder::tier).build().unwrap();
        assert_eq!(pages.explain("a").to_string(), reason);
        assert_eq!(cycle(&fixture, &pages, "a", 0, 1), kind, "{reason}");
        for (tier, kind) in [(Tier::Lazy, Key), (Tier::Async, Push), (Tier::Immediate, Push)] {
            pages.set_policies([("a", Policy::new().tier(tier))]).unwrap();
            assert_eq!(cycle(&fixture, &pages, "a", 0, 1), kind, "{tier}");
        }
    }
}

#[test]
fn tier_auto_follows_the_workload_and_says_why() {
    let fixture = Fixture::with_queue(8);
    let pages = pushing(&fixture).policy("a*", Policy::new().tier(Tier::Auto)).build().unwrap();
    let cycle = |key, reads, bytes| cycle(&fixture, &pages, key, reads, bytes);
    let why = || pages.explain("a").to_string();
    assert!((0..40).all(|_| cycle("at", 10, 8) == Push && cycle("above", 9, 8) == Key));

    assert_eq!(cycle("a", 9, 8), Key);
    let expected =
        "lazy: auto: fewer than 10 reads per write (9 reads, 2 writes, last value 8 bytes)";
    assert_eq!(why(), expected);
    assert_eq!(cycle("a", 1_000, 1_023), Push);
    assert!(why().starts_with("async: auto: at least 10 reads per write (255 reads"), "{}", why());
    assert_eq!(cycle("a", 0, 1_024), Key, "the limit applies to the value being written");
    assert!(why().starts_with("lazy: auto: the last value was 1 KiB or larger"), "{}", why());
    assert_eq!([cycle("a", 0, 8), cycle("a", 0, 8)], [Key, Push]);

    let unread: Vec<_> = (0..16).map(|_| cycle("a", 0, 8)).collect();
    assert_eq!((unread[0], unread[15]), (Push, Key));
    assert_eq!(cycle("a", 100, 8), Push);
}

#[tokio::test]
async fn tier_auto_counts_every_kind_of_read() {
    let fixture = Fixture::with_queue(8);
    let page = || Ok::<_, Infallible>(Versioned::new(1, String::new()));
    let pages = pushing(&fixture).tier(Tier::Auto).loader(move |_: Load<_>| async move { page() });
    let pages = pages.build().unwrap();
    pages.fetch("a").await.unwrap();
    assert!(pages.fetch_many(["a"]).await[0].is_ok() && pages.get_many(["a"])[0].is_some());
    pages.get_or_load("a", async move || page()).await.unwrap();
    pages.get_or_load_stale("a", async move || page()).await.unwrap();
    pages.get_or_load_with("a", async move |_| page().map(Answer::from)).await.unwrap();
    assert!(pages.get("a").is_some() && pages.describe("a").state.can_read());
    assert_eq!(pages.explain("a").facts.reads, 7);
    let too_long = vec![0; KEY_BYTES_MAX + 1];
    assert!(matches!(pages.fetch(too_long).await, Err(FetchError::Key(_))));
}

#[test]
fn tiers_leave_other_caches_on_the_fast_path() {
    let fixture = with_tiers(MeshTiers { allows_sync: false, ..MeshTiers::default() });
    let pages = pushing(&fixture).policy("a", Policy::new().jitter(0.5)).build().unwrap();
    let shared = &pages.shared;
    let costs = || {
        [shared.tiering.is_active(), shared.observes_reads(), shared.tiering.usage.get().is_some()]
    };
    assert_eq!((cycle(&fixture, &pages, "a", 10, 1), costs()), (Push, [false; 3]));
    pages.set_policies([("a", Policy::new().tier(Tier::Lazy))]).unwrap();
    assert_eq!(costs(), [true, false, false]);
    pages.set_policies([("a", Policy::new().tier(Tier::Auto))]).unwrap();
    assert_eq!(costs(), [true; 3]);
}

#[test]
fn tier_that_the_mesh_disables_fails_before_the_source_changes() {
    let fixture = with_tiers(MeshTiers { default: None, allows_sync: false, allows_async: false });
    let pages = pushing(&fixture).policy("now", Policy::new().tier(Tier::Immediate));
    let pages = pages.policy("auto", Policy::new().tier(Tier::Auto)).build().unwrap();
    for (key, tier, switch) in [("now", Tier::Immediate, "_sync"), ("other", Tier::Async, "_async")]
    {
        assert!(pages.reserve(key).fill(Versioned::new(1, String::new())));
        let write = pages.write_through(key, async || Err("the source was changed"));
        let error = write.now_or_never().unwrap().unwrap_err();
        assert_eq!(error, WriteError::Publish(PublishError::TierDisabled { tier }));
        assert!(error.to_string().contains(switch), "{error}");
        assert!(pages.get(key).is_some() && !pages.explain(key).is_allowed);
    }
    let group = pages.begin_write_all(["auto", "now"]).try_now();
    assert_eq!(group.unwrap_err(), PublishError::TierDisabled { tier: Tier::Immediate });
    assert_eq!(fixture.queue().in_use(), 0);
    assert_eq!(cycle(&fixture, &pages, "auto", 100, 1), Key);
    assert_eq!(pages.invalidate("now").try_now(), Ok(()));
}

#[test]
fn tier_settings_are_validated() {
    let fixture = with_tiers(MeshTiers { default: Some(Tier::Auto), ..MeshTiers::default() });
    let builder = || fixture.builder::<u8>("users");
    let (policy, error) =
        (Policy::new().tier(Tier::Async), PolicyError::NeedsPush { pattern: "a".into() });
    assert_eq!(builder().tier(Tier::Auto).build().unwrap_err(), CacheError::NeedsPush);
    assert_eq!(builder().policy("a", policy).build().unwrap_err(), error.clone().into());
    let zero = builder().immediate_timeout(Duration::ZERO).build();
    assert_eq!(zero.unwrap_err(), CacheError::ZeroTimeout);
    let users = builder().build().unwrap();
    assert_eq!(users.set_policies([("a", policy)]), Err(error));
    assert_eq!(users.explain("a").plan.tier, Tier::Lazy, "the mesh's default needs no codec");
    for (name, reopened) in [
        ("tier", builder().tier(Tier::Lazy)),
        ("immediate_timeout", builder().immediate_timeout(Duration::from_secs(1))),
        ("write_guard", builder().write_guard(|_, _| Ok(()))),
        ("strategy", builder().strategy(|_: &[u8], _: &WriteFacts| Plan::new(Tier::Lazy, ""))),
    ] {
        let error = reopened.build().unwrap_err();
        assert!(matches!(error, CacheError::SettingMismatch { setting, .. } if setting == name));
    }
}

#[test]
fn strategy_sets_tier_priority_and_size_limit() {
    let fixture = Fixture::with_queue(4);
    let strategy = |key: &[u8], facts: &WriteFacts| match key {
        b"urgent" => Plan::new(Tier::Async, "urgent").priority(Priority::High).push_below(4),
        _ => Plan::new(facts.tier, "as configured"),
    };
    let pages = pushing(&fixture).tier(Tier::Lazy).strategy(strategy).build().unwrap();
    let write = |key, text: &str| {
        pages.begin_write(key).try_now().unwrap().insert(Versioned::new(1, text.into()));
    };
    let published =
        || Vec::from_iter(fixture.published().iter().map(|it| (it.kind, it.priority())));
    write("other", "abc");
    write("urgent", "abc");
    write("urgent", "abcd");
    assert_eq!(
        published(),
        [(Push, Priority::High), (Key, Priority::High), (Key, Priority::Normal)]
    );
    (0..5).for_each(|_| write("urgent", "abc"));
    assert_eq!(published()[3..], [(Push, Priority::High), (Push, Priority::Normal)]);
    assert_eq!(fixture.queue().in_use(), 0);
}

#[test]
fn guard_refuses_by_key_and_state_and_runs_once_per_write() {
    let (fixture, calls) = (Fixture::with_queue(4), Arc::new(AtomicUsize::new(0)));
    let counted = Arc::clone(&calls);
    let users = fixture.builder::<u8>("users").write_guard(move |key, state| {
        counted.fetch_add(1, Relaxed);
        if key == b"once" && state.can_read() { Err("already set".into()) } else { Ok(()) }
    });
    let users = users.build().unwrap();
    users.begin_write("once").try_now().unwrap().insert(1);
    let refused = PublishError::Refused { reason: "already set".into() };
    assert_eq!(users.begin_write("once").try_now().unwrap_err(), refused);
    assert_eq!(users.begin_write_all(["ann", "once"]).try_now().unwrap_err(), refused);
    assert_eq!((users.get("once"), fixture.queue().in_use()), (Some(1), 1));

    users.invalidate_keys(["once", "ann", "bob"]).try_now().unwrap();
    calls.store(0, Relaxed);
    let mut waiting = users.begin_write("once").into_future();
    assert!((&mut waiting).now_or_never().is_none());
    fixture.published();
    assert!(waiting.now_or_never().unwrap().is_ok());
    assert_eq!(calls.load(Relaxed), 1);
}

#[test]
fn panicking_strategy_falls_back_to_lazy_and_panicking_guard_refuses() {
    let fixture = Fixture::with_queue(8);
    let pages = pushing(&fixture).strategy(|key: &[u8], facts: &WriteFacts| {
        assert_ne!(key, b"strategy", "injected panic");
        Plan::new(facts.tier, "as configured")
    });
    let pages = pages.write_guard(|key, _| {
        assert_ne!(key, b"guard", "injected panic");
        Ok(())
    });
    let pages = pages.build().unwrap();
    assert_eq!(cycle(&fixture, &pages, "strategy", 0, 1), Key);
    assert_eq!(pages.explain("strategy").plan.reason, "the strategy panicked");
    let error = pages.begin_write("guard").try_now().unwrap_err();
    assert_eq!(error, PublishError::Refused { reason: "the guard panicked".into() });
    assert_eq!(cycle(&fixture, &pages, "other", 0, 1), Push);
}

#[test]
fn blocked_strategy_and_guard_hold_up_only_their_callers() {
    let (fixture, release) = (Fixture::with_queue(8), Arc::new(Barrier::new(3)));
    let ((entered, has_entered), released) = (mpsc::sync_channel(1), Arc::clone(&release));
    let block_if = move |is_slow: bool| {
        if is_slow {
            entered.send(()).unwrap();
            released.wait();
        }
    };
    let (in_guard, in_strategy) = (block_if.clone(), block_if);
    let pages = pushing(&fixture).strategy(move |key: &[u8], facts: &WriteFacts| {
        in_strategy(key == b"strategy");
        Plan::new(facts.tier, "as configured")
    });
    let pages = pages.write_guard(move |key, _| {
        in_guard(key == b"guard");
        Ok(())
    });
    let pages = pages.build().unwrap();
    let writers = ["strategy", "guard"].map(|key| {
        let pages = pages.clone();
        std::thread::spawn(move || drop(pages.begin_write(key).blocking().unwrap()))
    });
    (0..2).for_each(|_| has_entered.recv_timeout(TIMEOUT).unwrap());
    assert_eq!(fixture.queue().in_use(), 0, "a blocked callback must hold no queue slot");
    assert_eq!(cycle(&fixture, &pages, "other", 1, 1), Push);
    for key in ["strategy", "guard"] {
        assert!(pages.reserve(key).fill(Versioned::new(1, String::new())));
        fixture.apply_remote("pages", key);
        assert_eq!(pages.get(key), None);
    }
    pages.set_policies([("a", Policy::new())]).unwrap();
    release.wait();
    writers.into_iter().for_each(|writer| writer.join().unwrap());
    assert_eq!(fixture.published().len(), 2);
}
