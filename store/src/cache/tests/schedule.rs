//! Periodic warm-ups and consistency checks, in virtual time.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use weft::{CacheBuilder, Mesh, Raw};

use super::faulty::{Faulty, change, mesh};
use super::{Cache, counts};
use crate::{Change, Difference, Store as _, StoredCache};

const SECOND: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_secs(20);
const TTL: Duration = Duration::from_secs(60);

/// Opens a cache whose entries expire in tokio's virtual time.
async fn open(
    configure: impl FnOnce(CacheBuilder<Option<String>>) -> CacheBuilder<Option<String>>,
) -> (Mesh, Faulty, Cache) {
    let (start, runtime) = (Instant::now(), tokio::runtime::Handle::current());
    let now = move || {
        // The housekeeping thread also reads this clock.
        let _context = runtime.enter();
        start.elapsed()
    };
    let mesh = Mesh::standalone("shop").clock(now).start().await.expect("a standalone mesh");
    let store = Faulty::default();
    let users = StoredCache::builder(configure(mesh.cache_builder("users")), store.clone(), Raw);
    (mesh, store, users.build().expect("a valid cache"))
}

/// Runs `script` while `task` runs, and then drops `task`.
async fn during<T>(task: impl Future, script: impl Future<Output = T>) -> T {
    tokio::select! {
        biased;
        _ = task => panic!("the schedule ended"),
        result = script => result,
    }
}

#[tokio::test(start_paused = true)]
async fn scheduled_check_counts_reports_or_heals_within_one_interval() {
    for (reports, heals) in [(false, false), (true, false), (false, true)] {
        let (mesh, store) = (mesh().await, Faulty::default());
        let (users, reported) = (store.cache(&mesh, "users", 0), Mutex::new(Vec::new()));
        users.put("ann", "old".into()).await.unwrap();
        users.put("bob", "same".into()).await.unwrap();
        let mut check = users.compare();
        if reports {
            check = check
                .on_difference(|key, kind| reported.lock().unwrap().push((key.to_vec(), kind)));
        }
        if heals {
            check = check.heal();
        }
        let script = async {
            sleep(2 * SECOND).await;
            assert_eq!(counts(&mesh, ["checks", "changed"]), [1, 0]);
            store.write(&[change("ann", "new")]).await.unwrap();
            sleep(INTERVAL).await;
        };
        during(check.every(INTERVAL), script).await;
        assert_eq!(counts(&mesh, ["checks", "changed"]), [2, 1]);
        assert_eq!(mesh.metrics().coherence_violations(), 1);
        let expected = reports.then(|| (b"ann".to_vec(), Difference::Changed));
        assert_eq!(*reported.lock().unwrap(), Vec::from_iter(expected));
        assert_eq!(users.fetch("ann").await.unwrap().unwrap(), if heals { "new" } else { "old" });
    }
}

#[tokio::test(start_paused = true)]
async fn scheduled_check_does_not_count_as_use() {
    let (_mesh, _store, users) = open(|cache| cache.time_to_idle(TTL)).await;
    users.put("ann", "Ann".into()).await.unwrap();
    during(users.compare().every(INTERVAL), sleep(2 * TTL)).await;
    assert_eq!((users.stats().hits, users.stats().misses), (0, 0));
    assert_eq!(users.get("ann"), None, "the idle entry expires");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
async fn scheduled_warm_up_keeps_hot_keys_across_three_ttls() {
    let (_mesh, store, users) = open(|cache| cache.time_to_live(TTL)).await;
    let keys = |kind: &str| (0..150).map(|n| format!("{kind}:{n}")).collect::<Vec<_>>();
    let (hot, cold) = (keys("hot"), keys("cold"));
    for key in hot.iter().chain(&cold) {
        users.put(key, "old".into()).await.unwrap();
    }
    let read_hot = || assert!(users.get_many(&hot).iter().all(Option::is_some));
    (0..3).for_each(|_| read_hot());
    let script = async {
        store.write(&[change("hot:7", "new")]).await.unwrap();
        for _ in 0..3 * TTL.as_secs() + 5 {
            sleep(SECOND).await;
            read_hot();
        }
    };
    during(users.warm_up().hot(hot.len()).every(INTERVAL), script).await;
    assert_eq!((users.stats().misses, users.stats().loads), (0, 0));
    assert_eq!(users.get("hot:7"), Some(Some("new".into())));
    assert!(users.get_many(&cold).iter().all(Option::is_none));
    sleep(TTL + SECOND).await;
    assert_eq!(users.get("hot:7"), None, "dropping the future ends the schedule");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
async fn scheduled_warm_up_follows_a_change_of_the_hot_keys() {
    let (_mesh, _store, users) = open(|cache| cache.time_to_live(TTL)).await;
    let keys = |kind: &str| (0..50).map(|n| format!("{kind}:{n}")).collect::<Vec<_>>();
    let script = async {
        for hot in [keys("first"), keys("second")] {
            for key in &hot {
                users.put(key, "value".into()).await.unwrap();
            }
            for _ in 0..2 * TTL.as_secs() {
                assert!(users.get_many(&hot).iter().all(Option::is_some));
                sleep(SECOND).await;
            }
        }
    };
    // Marks are coarse, so the selection needs some room beyond the keys that are read.
    during(users.warm_up().hot(60).every(TTL / 4), script).await;
    let kept = users.get_many(keys("first")).into_iter().flatten().count();
    assert_eq!(kept, 10, "unread keys fill only the spare room");
}

#[tokio::test(start_paused = true)]
async fn scheduled_warm_up_scans_for_new_rows() {
    let (_mesh, store, users) = open(|cache| cache).await;
    let script = async {
        sleep(SECOND).await;
        store.write(&[change("staff:ann", "Ann"), change("guest:bob", "Bob")]).await.unwrap();
        sleep(INTERVAL).await;
    };
    during(users.warm_up().prefix("staff:").every(INTERVAL), script).await;
    assert_eq!(users.get_many(["staff:ann", "guest:bob"]), [Some(Some("Ann".into())), None]);
}

#[tokio::test(start_paused = true)]
async fn hot_warm_up_respects_prefix_deletions_and_invalidations() {
    let (_mesh, store, users) = open(|cache| cache).await;
    let keys = ["a:changed", "a:deleted", "a:invalidated", "b:other"];
    for key in keys {
        users.put(key, "old".into()).await.unwrap();
        assert!(users.get(key).is_some());
        store.write(&[change(key, "new")]).await.unwrap();
    }
    store.write(&[Change { key: "a:deleted".into(), value: None }]).await.unwrap();
    store.state().read_latency = SECOND;
    let invalidate = async {
        sleep(SECOND / 2).await;
        users.invalidate("a:invalidated").await.unwrap();
    };
    let (warmed_up, ()) = tokio::join!(users.warm_up().hot(9).prefix("a:").run(), invalidate);
    assert_eq!(warmed_up.map(|summary| (summary.read, summary.cached)).unwrap(), (2, 1));
    let cached = |text: &str| Some(Some(text.to_owned()));
    assert_eq!(users.get_many(keys), [cached("new"), Some(None), None, cached("old")]);
}

#[tokio::test(start_paused = true)]
async fn schedules_count_failures_and_continue() {
    let (mesh, store, users) = open(|cache| cache).await;
    users.put("ann", "Ann".into()).await.unwrap();
    store.state().is_down = true;
    let names = ["warm_ups", "warm_ups_failed", "checks", "checks_failed"];
    let script = async {
        sleep(INTERVAL + 5 * SECOND).await;
        assert_eq!(counts(&mesh, names), [2, 2, 2, 2]);
        store.state().is_down = false;
        sleep(INTERVAL).await;
        assert_eq!(counts(&mesh, names), [3, 2, 3, 2]);
    };
    during(users.warm_up().hot(1).every(INTERVAL), during(users.compare().every(INTERVAL), script))
        .await;
}

/// Returns the times between the starts of the checks of one key, each of which takes `latency`.
async fn periods(interval: Duration, latency: Duration, total: Duration) -> Vec<Duration> {
    let (_mesh, store, users) = open(|cache| cache).await;
    users.put("ann", "Ann".into()).await.expect("the store is available");
    store.state().read_latency = latency;
    timeout(total, users.compare().every(interval)).await.expect_err("the schedule never ends");
    store.state().reads.windows(2).map(|pair| pair[1] - pair[0]).collect()
}

#[tokio::test(start_paused = true)]
async fn schedule_has_jitter_and_no_overlap() {
    fastrand::seed(1);
    let millis = Duration::from_millis;
    let jittered = periods(INTERVAL, SECOND, 50 * INTERVAL).await;
    let (shortest, longest) = (jittered.iter().min().unwrap(), jittered.iter().max().unwrap());
    assert!((millis(18_000)..millis(18_500)).contains(shortest), "{jittered:?}");
    assert!((millis(19_500)..=INTERVAL).contains(longest), "{jittered:?}");

    assert_eq!(periods(SECOND, millis(1_500), 5 * SECOND).await, [millis(1_600); 3]);
    assert_eq!(periods(Duration::ZERO, Duration::ZERO, millis(450)).await.len(), 4);
    assert!(periods(Duration::MAX, Duration::ZERO, TTL).await.is_empty());
}
