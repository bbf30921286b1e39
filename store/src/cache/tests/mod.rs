//! Tests of `StoredCache` with a store that fails, is slow or is changed externally.

mod atomic;
mod errors;
mod faulty;
mod order;
mod refusals;
mod repeats;
mod replica;
mod schedule;

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use weft::{Mesh, Raw};

use super::{Difference, SaveError, Saved, StoredBuilder, StoredCache};
use crate::store::{Change, Page, Store, StoreError, Stored};
use crate::{MemoryStore, WarmedUp};

type Cache = StoredCache<String>;

/// The timeout for expected events, long enough for a slow machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// An in-memory store with fault injection, for tests that run in real time.
#[derive(Default)]
struct FlakyStore {
    values: MemoryStore,
    is_down: AtomicBool,
    calls: AtomicUsize,
    /// Whether writes block until `unblock` is notified.
    is_blocked: AtomicBool,
    unblock: Notify,
    /// A hook that runs once, after a scan has read its page.
    after_scan: Mutex<Option<Box<dyn FnOnce() + Send>>>,
}

impl FlakyStore {
    fn call(&self) -> Result<(), StoreError> {
        self.calls.fetch_add(1, SeqCst);
        if self.is_down.load(SeqCst) { Err(StoreError::Transient("down".into())) } else { Ok(()) }
    }

    async fn set(&self, key: &str, value: Option<&str>) {
        let value =
            value.map(|value| Stored { bytes: value.into(), codec: "raw".into(), ttl: None });
        self.values
            .write(&[Change { key: key.into(), value }])
            .await
            .expect("the store has capacity");
    }

    async fn value(&self, key: &str) -> Option<String> {
        let rows = self.values.get_many(&[key.as_bytes()]).await.expect("the store responds");
        rows[0].as_ref().map(|row| String::from_utf8(row.bytes.clone()).expect("valid UTF-8"))
    }
}

#[derive(Clone, Default)]
struct Handle(Arc<FlakyStore>);

impl Store for Handle {
    async fn get_many(&self, keys: &[&[u8]]) -> Result<Vec<Option<Stored>>, StoreError> {
        self.0.call()?;
        self.0.values.get_many(keys).await
    }

    async fn write(&self, changes: &[Change]) -> Result<(), StoreError> {
        self.0.call()?;
        let is_bad =
            |change: &Change| change.value.as_ref().is_some_and(|value| value.bytes == b"bad");
        if changes.iter().any(is_bad) {
            return Err(StoreError::Permanent("never".into()));
        }
        if changes.iter().flat_map(|change| &change.value).any(|value| value.bytes == b"busy") {
            return Err(StoreError::Transient("busy".into()));
        }
        if self.0.is_blocked.load(SeqCst) {
            self.0.unblock.notified().await;
        }
        self.0.values.write(changes).await
    }

    async fn scan(
        &self,
        prefix: &[u8],
        from: Option<&[u8]>,
        limit: usize,
    ) -> Result<Page, StoreError> {
        self.0.call()?;
        let page = self.0.values.scan(prefix, from, limit).await;
        let hook = self.0.after_scan.lock().expect("the lock is not poisoned").take();
        if let Some(hook) = hook {
            hook();
        }
        page
    }

    fn reads_in_task(&self) -> bool {
        true
    }
}

async fn open(
    configure: impl FnOnce(StoredBuilder<String, Handle, Raw>) -> StoredBuilder<String, Handle, Raw>,
) -> (Mesh, Arc<FlakyStore>, Cache) {
    let mesh = Mesh::standalone("shop").start().await.expect("a standalone mesh");
    let store = Handle::default();
    let builder = StoredCache::builder(mesh.cache_builder("users"), store.clone(), Raw);
    let cache = configure(builder).build().expect("a valid cache");
    (mesh, store.0, cache)
}

async fn wait_until(description: &str, condition: impl AsyncFn() -> bool) {
    let waiting = async {
        while !condition().await {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, waiting)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting until {description}"));
}

/// Starts a second peer, without which `mesh` publishes no intents.
async fn join(mesh: &Mesh) -> Mesh {
    let other = Mesh::builder("shop").bind(([127, 0, 0, 1], 0).into()).name("other");
    let other = other.seed(mesh.status().addr.to_string()).start().await.expect("a free port");
    assert!(other.ready().await);
    mesh.wait_for(|_| mesh.members().len() == 2).await.expect("the mesh is running");
    other
}

fn metric(mesh: &Mesh, name: &str) -> f64 {
    let families = mesh.metrics().families();
    let family =
        families.iter().find(|family| family.name == name).expect("the metric is exported");
    family.samples[0].1
}

/// Returns the counters `weft_store_NAME_total` of the namespace `users`.
fn counts<const N: usize>(mesh: &Mesh, names: [&str; N]) -> [u64; N] {
    let figures = mesh.metrics().figures;
    let (_, figures) = figures.iter().find(|(name, _)| name == "users").expect("an open cache");
    names.map(|name| {
        let name = format!("weft_store_{name}_total");
        figures.iter().find(|figure| figure.0 == name).expect("the metric is exported").1
    })
}

#[tokio::test]
async fn metrics_are_all_documented() {
    let document = include_str!("../../../../docs/guide/stores.md");
    let (mesh, _store, _users) = open(|cache| cache).await;
    let families = mesh.metrics().families();
    let store_families = families.iter().filter(|family| family.name.starts_with("weft_store"));
    let rows: Vec<String> =
        store_families.map(|family| format!("| `{}` | {} |", family.name, family.help)).collect();
    let missing: Vec<&String> = rows.iter().filter(|row| !document.contains(*row)).collect();
    assert_eq!((missing, document.matches("| `weft_store_").count()), (Vec::new(), rows.len()));
}

#[tokio::test]
async fn put_and_delete_update_store_and_cache() {
    let (_mesh, store, users) = open(|cache| cache).await;
    assert_eq!(
        users.put("ann", "Ann".into()).await.expect("the operation succeeds"),
        Saved::Stored
    );
    assert_eq!(store.value("ann").await.as_deref(), Some("Ann"));
    let calls = store.calls.load(SeqCst);
    assert_eq!(
        users.fetch("ann").await.expect("the value is available locally").as_deref(),
        Some("Ann")
    );
    assert_eq!(store.calls.load(SeqCst), calls);
    users.delete("ann").await.expect("the operation succeeds");
    assert_eq!(
        (store.value("ann").await, users.fetch("ann").await.expect("the operation succeeds")),
        (None, None)
    );
}

#[tokio::test]
async fn put_many_makes_one_store_call() {
    let (_mesh, store, users) = open(|cache| cache).await;
    users.put("k0", "old".into()).await.expect("the operation succeeds");
    let calls = store.calls.load(SeqCst);
    let many = (0..100).map(|i| (format!("k{i}"), (i > 0).then(|| format!("{i}"))));
    users.put_many(many).await.expect("the operation succeeds");
    assert_eq!(store.calls.load(SeqCst), calls + 1);
    assert_eq!((users.get("k0"), users.get("k99")), (Some(None), Some(Some("99".into()))));
    assert_eq!(users.fetch_many(["k0", "k1"]).await.len(), 2);
    assert_eq!(store.calls.load(SeqCst), calls + 1, "all values are cached");
}

#[tokio::test]
async fn fetch_many_reads_all_misses_in_one_store_call() {
    let (_mesh, store, users) = open(|cache| cache).await;
    for i in 0..50 {
        store.set(&format!("{i}"), Some("x")).await;
    }
    let found = users.fetch_many((0..60).map(|i| format!("{i}"))).await;
    let found = found.into_iter().filter(|found| matches!(found, Ok(Some(_)))).count();
    assert_eq!((found, store.calls.load(SeqCst)), (50, 1));
}

#[tokio::test]
async fn failed_write_is_not_visible() {
    let (_mesh, store, users) = open(|cache| cache).await;
    users.put("ann", "old".into()).await.expect("the operation succeeds");
    let rejected = users.put("ann", "bad".into()).await;
    assert!(matches!(rejected, Err(SaveError::Store(StoreError::Permanent(_)))), "{rejected:?}");
    assert_eq!(users.get("ann"), None, "the key is invalidated");
    assert_eq!(users.fetch("ann").await.expect("the store responds").as_deref(), Some("old"));
    store.is_down.store(true, SeqCst);
    let failed = users.put("ann", "new".into()).await;
    assert!(matches!(failed, Err(SaveError::Store(StoreError::Transient(_)))), "{failed:?}");
    store.is_down.store(false, SeqCst);
    wait_until("the breaker closes", async || users.fetch("ann").await.is_ok()).await;
    assert_eq!(users.fetch("ann").await.expect("the store responds").as_deref(), Some("old"));
}

#[tokio::test]
async fn timed_out_write_becomes_visible_once_applied() {
    let (_mesh, store, users) = open(|cache| cache.timeout(Duration::from_millis(500))).await;
    users.put("ann", "old".into()).await.expect("the operation succeeds");
    store.is_blocked.store(true, SeqCst);
    users.put("ann", "new".into()).await.expect_err("the write times out");
    // Cache the old value while the write is still in flight.
    wait_until("the store responds", async || users.fetch("ann").await.is_ok()).await;
    assert_eq!(users.get("ann"), Some(Some("old".into())));
    tokio::select! {
        biased;
        () = users.wait_for_owed() => panic!("a write is still in flight"),
        () = tokio::task::yield_now() => {}
    }
    store.unblock.notify_waiters();
    wait_until("the late write is visible", async || {
        users.fetch("ann").await.is_ok_and(|ann| ann.as_deref() == Some("new"))
    })
    .await;
}

#[tokio::test]
async fn write_behind_replays_the_newest_write_of_each_key() {
    let (mesh, store, users) = open(|cache| cache.owed_writes(100)).await;
    users.put("ann", "0".into()).await.expect("the operation succeeds");
    store.is_down.store(true, SeqCst);
    for i in 1..=5 {
        assert_eq!(
            users.put("ann", format!("{i}")).await.expect("the write is queued"),
            Saved::Owed
        );
    }
    users.delete("bob").await.expect("the write is queued");
    users.put_for("eve", "Eve".into(), Duration::from_secs(60)).await.expect("the write is queued");
    // Queued values stay readable after they leave the cache.
    users.invalidate_all().await.expect("the operation succeeds");
    assert_eq!(
        users.fetch("ann").await.expect("the value is available locally").as_deref(),
        Some("5")
    );
    assert_eq!(users.fetch("bob").await.expect("the value is available locally"), None);
    assert!((metric(&mesh, "weft_store_owed") - 3.0).abs() < 0.1);
    store.is_down.store(false, SeqCst);
    timeout(TIMEOUT, users.wait_for_owed()).await.expect("the queue drains");
    assert_eq!(store.value("ann").await.as_deref(), Some("5"));
    assert_eq!(store.value("eve").await.as_deref(), Some("Eve"));
    assert!(metric(&mesh, "weft_store_owed") < 0.1);
    wait_until("writes bypass the queue", async || {
        users.put("ann", "6".into()).await.is_ok_and(|saved| saved == Saved::Stored)
    })
    .await;
}

#[tokio::test]
async fn write_behind_queues_later_writes_of_a_queued_key() {
    let (_mesh, store, users) = open(|cache| cache.owed_writes(100)).await;
    store.is_down.store(true, SeqCst);
    assert_eq!(users.put("ann", "1".into()).await.expect("the write is queued"), Saved::Owed);
    store.is_down.store(false, SeqCst);
    assert_eq!(users.put("ann", "2".into()).await.expect("the write is queued"), Saved::Owed);
    timeout(TIMEOUT, users.wait_for_owed()).await.expect("the queue drains");
    assert_eq!(store.value("ann").await.as_deref(), Some("2"));
}

#[tokio::test]
async fn write_behind_overflow_refuses_the_new_write() {
    let (mesh, store, users) = open(|cache| cache.owed_writes(2)).await;
    store.set("c", Some("old")).await;
    store.is_down.store(true, SeqCst);
    for key in ["a", "b"] {
        users.put(key, "new".into()).await.expect("the write is queued");
    }
    let error = users.put("c", "new".into()).await.expect_err("the queue is full");
    assert!(format!("{error:?}").contains("raise `owed_writes`"), "{error:?}");
    users.put("b", "newer".into()).await.expect("the write replaces a queued one");
    store.is_down.store(false, SeqCst);
    timeout(TIMEOUT, users.wait_for_owed()).await.expect("the queue drains");
    assert!(metric(&mesh, "weft_store_owed_lost_total") < 0.1);
    for (key, value) in [("a", "new"), ("b", "newer"), ("c", "old")] {
        assert_eq!(store.value(key).await.as_deref(), Some(value));
    }
}

#[tokio::test]
async fn write_behind_failing_write_does_not_block_others() {
    let (mesh, store, users) = open(|cache| cache.owed_writes(1_000)).await;
    store.is_down.store(true, SeqCst);
    users.put("a", "busy".into()).await.expect("the write is queued");
    for i in 0..300 {
        users.put(format!("{i}"), "good".into()).await.expect("the write is queued");
    }
    store.is_down.store(false, SeqCst);
    wait_until("the other writes are replayed", async || metric(&mesh, "weft_store_owed") < 1.1)
        .await;
    assert_eq!(store.value("299").await.as_deref(), Some("good"));
    // The failing write stays queued, and reads see it.
    assert_eq!(users.fetch("a").await.expect("the write is queued").as_deref(), Some("busy"));
    let found = users.fetch_many(["a", "299"]).await;
    assert!(found.iter().all(Result::is_ok), "{found:?}");
}

#[tokio::test(start_paused = true)]
async fn write_behind_retries_transient_errors_indefinitely() {
    let (mesh, store, users) = open(|cache| cache.owed_writes(10)).await;
    store.is_down.store(true, SeqCst);
    for key in ["a", "b"] {
        users.put(key, "busy".into()).await.expect("the write is queued");
    }
    store.is_down.store(false, SeqCst);
    // The clock is paused, so this takes no real time.
    sleep(Duration::from_secs(300)).await;
    assert!((metric(&mesh, "weft_store_owed") - 2.0).abs() < 0.1, "both writes stay queued");
}

#[tokio::test]
async fn write_behind_rejects_a_write_larger_than_the_queue() {
    let (_mesh, store, users) = open(|cache| cache.owed_writes(2)).await;
    store.is_down.store(true, SeqCst);
    users.put("a", "1".into()).await.expect("the write is queued");
    let many = ["x", "y", "z"].map(|key| (key, Some("1".to_owned())));
    users.put_many(many).await.expect_err("the write exceeds the queue limit");
    assert_eq!(users.fetch("a").await.expect("the write is still queued").as_deref(), Some("1"));
}

#[tokio::test]
async fn write_behind_drains_after_cache_and_mesh_are_dropped() {
    let (mesh, store, users) = open(|cache| cache.owed_writes(1_000)).await;
    store.is_down.store(true, SeqCst);
    for i in 0..300 {
        users.put(format!("{i}"), "x".into()).await.expect("the write is queued");
    }
    mesh.leave().await;
    drop((mesh, users));
    store.is_down.store(false, SeqCst);
    wait_until("the last write is stored", async || store.value("299").await.is_some()).await;
}

#[tokio::test]
async fn breaker_limits_calls_while_the_store_is_down() {
    let (mesh, store, users) = open(|cache| cache).await;
    store.is_down.store(true, SeqCst);
    wait_until("the breaker opens", async || {
        let _ = users.fetch("ann").await;
        metric(&mesh, "weft_store_down") > 0.5
    })
    .await;
    let calls = store.calls.load(SeqCst);
    for i in 0..1_000 {
        users.fetch(format!("{i}")).await.expect_err("the store is down");
    }
    // The breaker admits one probe per second; the bound allows for a slow machine.
    let extra_calls = store.calls.load(SeqCst) - calls;
    assert!(extra_calls < 100, "{extra_calls} calls passed the open breaker");
    store.is_down.store(false, SeqCst);
    wait_until("the breaker closes", async || users.fetch("ann").await.is_ok()).await;
    assert!(metric(&mesh, "weft_store_down") < 0.5);
}

#[tokio::test]
async fn transient_read_error_is_retried() {
    let (_mesh, store, users) = open(|cache| cache).await;
    store.is_down.store(true, SeqCst);
    let recovery = {
        let store = Arc::clone(&store);
        tokio::spawn(async move {
            while store.calls.load(SeqCst) == 0 {
                tokio::task::yield_now().await;
            }
            store.is_down.store(false, SeqCst);
        })
    };
    assert_eq!(users.fetch("ann").await.expect("the retry succeeds"), None);
    recovery.await.expect("the task does not panic");
}

#[tokio::test]
async fn undecodable_value_is_treated_as_missing_and_counted() {
    let (mesh, store, users) = open(|cache| cache).await;
    let value = Stored { bytes: b"\"Ann\"".to_vec(), codec: "json".into(), ttl: None };
    let broken = Stored { bytes: vec![0xFF], codec: "raw".into(), ttl: None };
    let changes = [("ann", value), ("bob", broken)];
    let changes = changes.map(|(key, value)| Change { key: key.into(), value: Some(value) });
    store.values.write(&changes).await.expect("the store has capacity");
    assert_eq!(users.fetch("ann").await.expect("the store responds"), None);
    assert_eq!(users.fetch("bob").await.expect("the store responds"), None);
    assert!((metric(&mesh, "weft_store_unreadable_total") - 2.0).abs() < 0.1);
}

#[tokio::test]
async fn tags_and_ttl_apply_to_written_and_loaded_values() {
    let (_mesh, store, users) = open(|cache| cache.tags(|name| vec![name[..1].to_owned()])).await;
    store.set("ann", Some("A1")).await;
    users.put("abe", "A2".into()).await.expect("the operation succeeds");
    users
        .put_for("eve", "E".into(), Duration::from_millis(50))
        .await
        .expect("the operation succeeds");
    let ttl = Some(Duration::from_millis(200));
    let value = Stored { bytes: b"D".to_vec(), codec: "raw".into(), ttl };
    let dan = Change { key: b"dan".to_vec(), value: Some(value) };
    store.values.write(&[dan]).await.expect("the store has capacity");
    assert_eq!(users.fetch("dan").await.expect("the store responds").as_deref(), Some("D"));
    users.fetch("ann").await.expect("the store responds");
    users.invalidate_tag("A").await.expect("the operation succeeds");
    assert_eq!((users.get("ann"), users.get("abe")), (None, None));
    wait_until("the written value expires", async || users.get("eve").is_none()).await;
    wait_until("the loaded value expires", async || users.get("dan").is_none()).await;
    wait_until("the value expires in the store", async || store.value("eve").await.is_none()).await;
    assert_eq!(users.fetch("eve").await.expect("the store responds"), None);
}

#[tokio::test]
async fn warm_up_caches_all_keys_with_the_prefix() {
    let (_mesh, store, users) = open(|cache| cache).await;
    for i in 0..2_500 {
        store.set(&format!("user:{i}"), Some("x")).await;
    }
    store.set("other", Some("x")).await;
    let mut steps = Vec::new();
    let warm_up = users.warm_up().prefix("user:").progress(|so_far| steps.push(so_far.read));
    let WarmedUp { read, cached, .. } = warm_up.run().await.expect("the store responds");
    assert_eq!((read, cached, users.len()), (2_500, 2_500, 2_500));
    assert_eq!(steps, [1_000, 2_000, 2_500]);
    let calls = store.calls.load(SeqCst);
    users.fetch("user:7").await.expect("the value is available locally");
    assert_eq!(store.calls.load(SeqCst), calls);
    assert_eq!(users.warm_up().limit(10).run().await.expect("the store responds").read, 10);
}

#[tokio::test]
async fn warm_up_skips_a_key_invalidated_during_the_scan() {
    let (_mesh, store, users) = open(|cache| cache).await;
    store.set("ann", Some("old")).await;
    store.set("bob", Some("Bob")).await;
    let others = users.clone();
    *store.after_scan.lock().expect("the lock is not poisoned") = Some(Box::new(move || {
        others.invalidate("ann").blocking().expect("the operation succeeds")
    }));
    let warmed_up = users.warm_up().run().await.expect("the store responds");
    assert_eq!((warmed_up.read, warmed_up.cached), (2, 1));
    assert_eq!((users.get("ann"), users.get("bob")), (None, Some(Some("Bob".into()))));
}

#[tokio::test]
async fn compare_finds_and_repairs_external_changes() {
    let (mesh, store, users) = open(|cache| cache).await;
    for i in 0..300 {
        users.put(format!("{i}"), "old".into()).await.expect("the operation succeeds");
    }
    for i in 300..310 {
        assert_eq!(users.fetch(format!("{i}")).await.expect("the store responds"), None);
    }
    for i in 0..50 {
        store.set(&format!("{i}"), Some("new")).await;
        store.set(&format!("{}", i + 100), None).await;
    }
    store.set("305", Some("new")).await;
    let count = AtomicU64::new(0);
    let compare = users.compare().per_second(1_000_000).on_difference(|key, difference| {
        let created = key == b"305" && difference == Difference::Created;
        count.fetch_add(if created { 1_000 } else { 1 }, SeqCst);
    });
    let compared = compare.heal().run().await.expect("the store responds");
    assert_eq!((compared.entries, compared.differences), (310, 101));
    assert_eq!(count.into_inner(), 1_100);
    assert!((metric(&mesh, "weft_store_deleted_total") - 50.0).abs() < 0.1);
    assert_eq!(users.fetch("7").await.expect("the store responds").as_deref(), Some("new"));
    assert_eq!(users.fetch("107").await.expect("the store responds"), None);
    let again = users.compare().per_second(1_000_000).run().await.expect("the store responds");
    assert_eq!(again.differences, 0);
}

#[tokio::test]
async fn compare_ignores_a_write_in_flight() {
    let (_mesh, store, users) = open(|cache| cache).await;
    users.put("ann", "old".into()).await.expect("the operation succeeds");
    let write = users.begin_write("ann").await.expect("the operation succeeds");
    store.set("ann", Some("new")).await;
    let calls = store.calls.load(SeqCst);
    let compare = users.compare().run();
    let end = async {
        // Wait until the check has read the differing value.
        while store.calls.load(SeqCst) == calls {
            tokio::task::yield_now().await;
        }
        // Finish the write within the grace period.
        sleep(Duration::from_millis(200)).await;
        write.insert(Some("new".into()));
    };
    let (compared, ()) = tokio::join!(compare, end);
    assert_eq!(compared.expect("the store responds").differences, 0);
}

#[tokio::test]
async fn compare_can_run_in_a_spawned_task() {
    let (_mesh, _store, users) = open(|cache| cache).await;
    let task = tokio::spawn(async move { users.compare().on_difference(|_, _| {}).run().await });
    assert_eq!(
        task.await.expect("the task does not panic").expect("the store responds").entries,
        0
    );
}

#[tokio::test]
async fn compare_by_uses_the_custom_equality() {
    let (_mesh, store, users) = open(|cache| cache).await;
    users.put("ann", "Ann".into()).await.expect("the operation succeeds");
    store.set("ann", Some("ANN")).await;
    let same = users.compare_by(|one, other| one.eq_ignore_ascii_case(other));
    assert_eq!(same.run().await.expect("the store responds").differences, 0);
    assert_eq!(users.compare().run().await.expect("the store responds").differences, 1);
}
