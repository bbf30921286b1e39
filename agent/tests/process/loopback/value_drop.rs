//! Cached values with an arbitrary `Drop` that panics, blocks, takes locks or writes to caches.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::panic::resume_unwind;
use std::sync::{Arc, Mutex, mpsc};
use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;

use pollster::block_on;
use weft::cache::Written;
use weft::invalidation::AckError;
use weft::{Cache, EntryOptions, Mesh, PublishError, Write};

use super::{catch_up, eventually, peer, start, start_cluster};
use crate::support::TIMEOUT;

/// A value that runs a callback on drop, unless it was returned to the test.
#[derive(Clone)]
struct Value {
    version: u32,
    on_drop: Option<Arc<dyn Fn() + Send + Sync>>,
}

impl Value {
    fn new(version: u32, on_drop: impl Fn() + Send + Sync + 'static) -> Self {
        Self { version, on_drop: Some(Arc::new(on_drop)) }
    }

    /// Disarms a value that a call returned, since the test owns it, and returns its version.
    fn returned(mut self) -> u32 {
        self.on_drop = None;
        self.version
    }
}

impl Drop for Value {
    fn drop(&mut self) {
        if let Some(on_drop) = &self.on_drop {
            on_drop();
        }
    }
}

/// Panics without printing a message.
fn panics() {
    resume_unwind(Box::new("injected panic in drop"));
}

/// Runs a closure on another thread, and panics if it does not finish in time.
fn run_with_timeout(description: &str, run: impl FnOnce() + Send + 'static) {
    let (sender, receiver) = mpsc::sync_channel(1);
    let thread = thread::spawn(move || {
        run();
        sender.send(()).expect("the receiver is alive");
    });
    if let Err(mpsc::RecvTimeoutError::Timeout) = receiver.recv_timeout(TIMEOUT) {
        panic!("{description}: timed out after {TIMEOUT:?}");
    }
    thread.join().unwrap_or_else(|panic| resume_unwind(panic));
}

type ValueFactory = Arc<dyn Fn() -> Value + Send + Sync>;

const MUST_SUCCEED: &str = "the call succeeds";

fn begin(cache: &Cache<Value>, key: &[u8]) -> Write<Value> {
    cache.begin_write(key).blocking().expect(MUST_SUCCEED)
}

/// Exercises every way to end a write.
fn exercise_writes(cache: &Cache<Value>, key: &[u8], value: &ValueFactory) {
    assert_eq!(begin(cache, key).insert(value()), Written::Stored);
    let tagged = EntryOptions::new().tag("t");
    assert_eq!(begin(cache, key).insert_with_options(value(), &tagged), Written::Stored);
    assert_eq!(begin(cache, key).cascade().insert(value()), Written::Stored);
    assert!(matches!(begin(cache, b"heavy").insert(value()), Written::TooHeavy { .. }));
    let too_many_tags = (0..100).fold(tagged, |options, tag: u32| options.tag(tag.to_le_bytes()));
    let result = begin(cache, key).insert_with_options(value(), &too_many_tags);
    assert!(matches!(result, Written::TooManyTags { .. }));
    let (first, second) = (begin(cache, key), begin(cache, key));
    assert_eq!(first.insert(value()), Written::Stored);
    assert_eq!(second.insert(value()), Written::Overtaken);
    begin(cache, key).cancel();
    let written = block_on(cache.write_through(key, async || Ok::<_, Infallible>(value())));
    assert_eq!(written.expect(MUST_SUCCEED).returned(), 1);
    begin(cache, key).invalidate();
    assert!(cache.get(key).is_none());

    let group = || cache.begin_write_all([key, b"other"]).blocking().expect(MUST_SUCCEED);
    assert_eq!(group().insert([Some(value()), Some(value())]), Written::Stored);
    let found = cache.get_many([key, b"other"]).into_iter().flatten();
    assert_eq!(found.map(Value::returned).collect::<Vec<_>>(), [1, 1]);
    let overtaken = group();
    cache.invalidate(b"other").blocking().expect(MUST_SUCCEED);
    assert_eq!(overtaken.insert([Some(value()), None]), Written::Overtaken);
    assert!(cache.get(key).is_none());

    // A dropped write invalidates again at any time, so no other step may use its key.
    cache.reserve(b"dropped").fill(value());
    drop(begin(cache, b"dropped"));
    assert!(cache.get(b"dropped").is_none());
    cache.reserve(b"dropped").fill(value());
    drop(cache.begin_write_all([b"dropped"]).blocking().expect(MUST_SUCCEED));
    assert!(cache.get(b"dropped").is_none());
}

/// Exercises every way to store a loaded value.
fn exercise_fills(cache: &Cache<Value>, key: &[u8], value: &ValueFactory) {
    let overtaken = cache.reserve(key);
    cache.invalidate(key).blocking().expect(MUST_SUCCEED);
    assert!(!overtaken.fill(value()) && !cache.reserve([0; 70_000]).fill(value()));
    assert!(!cache.reserve(b"heavy").fill(value()));
    let tagged = EntryOptions::new().tag("t");
    assert!(cache.reserve(key).fill(value()));
    assert!(cache.reserve(key).fill_with_options(value(), &tagged));
    cache.invalidate(key).blocking().expect(MUST_SUCCEED);

    // Two callers share one load, and the first is cancelled after the load completes.
    let load = || {
        let value = Arc::clone(value);
        cache.get_or_load(key, async move || {
            tokio::task::yield_now().await;
            Ok::<_, Infallible>(value())
        })
    };
    let mut cancelled = Box::pin(load());
    assert!(cancelled.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    assert_eq!(block_on(load()).expect("the load succeeds").returned(), 1);
    drop(cancelled);
    assert_eq!(block_on(load()).expect("a cache hit").returned(), 1);
    cache.invalidate(key).soft().blocking().expect(MUST_SUCCEED);
    let value = Arc::clone(value);
    let loaded = cache.get_or_load_stale(key, async move || Ok::<_, Infallible>(value()));
    assert_eq!(block_on(loaded).expect("the load succeeds").value.returned(), 1);
}

/// Exercises every way to remove a value.
fn exercise_removals(cache: &Cache<Value>, mesh: &Mesh, key: &[u8], value: &ValueFactory) {
    // Escape every byte, so that the pattern matches the key literally.
    let pattern: Vec<u8> = key.iter().flat_map(|&byte| [b'\\', byte]).collect();
    let lease = cache.lease(key);
    lease.grant(TIMEOUT).blocking().expect(MUST_SUCCEED);
    let removers: [&dyn Fn() -> Result<(), PublishError>; 21] = [
        &|| cache.invalidate(key).blocking(),
        &|| cache.invalidate(key).try_now(),
        &|| block_on(cache.invalidate(key).into_future()),
        &|| block_on(cache.invalidate(key).token()).map(drop),
        &|| match block_on(cache.invalidate(key).acked(0).into_future()) {
            Err(AckError::Publish(error)) => Err(error),
            acks => acks.map(drop).map_err(|error| panic!("unexpected ack error: {error}")),
        },
        &|| cache.invalidate(key).local(),
        &|| cache.invalidate_keys([key, b"none"]).blocking(),
        &|| cache.invalidate_tag("t").blocking(),
        &|| cache.invalidate_prefix(key).blocking(),
        &|| cache.invalidate_pattern(&pattern).blocking(),
        &|| cache.invalidate(key).cascade().blocking(),
        &|| cache.invalidate_keys([key]).cascade().try_now(),
        &|| mesh.invalidate_tag("values", "t").blocking(),
        &|| mesh.invalidate_prefix("values", key).blocking(),
        &|| mesh.invalidate_pattern("values", &pattern).blocking(),
        &|| cache.invalidate_all().blocking(),
        &|| mesh.invalidate("values", key).blocking(),
        &|| mesh.invalidate_all("values").blocking(),
        &|| cache.invalidate(key).soft().blocking(),
        &|| cache.invalidate_tag("t").soft().try_now(),
        &|| lease.revoke().blocking(), // Must be last: a revoked lease rejects further fills.
    ];
    for remove in removers {
        let tagged = EntryOptions::new().tag("t").lease(key);
        assert!(cache.reserve(key).fill_with_options(value(), &tagged));
        let found = cache.with(key, |entry| entry.value().version);
        assert_eq!((found, cache.get(key).map(Value::returned)), (Some(1), Some(1)));
        remove().expect(MUST_SUCCEED);
        assert!(cache.get(key).is_none());
    }
    let token = block_on(mesh.token()).expect(MUST_SUCCEED);
    assert!(cache.reserve(key).fill(value()));
    let found = block_on(cache.get_at_least(key, &token, TIMEOUT)).expect("a local token");
    assert_eq!(found.map(Value::returned), Some(1));
}

/// Begins and immediately completes a write.
fn write(cache: &Cache<Value>, key: u32, version: u32) {
    begin(cache, &key.to_le_bytes()).insert(Value { version, on_drop: None });
}

fn cache(mesh: &Mesh, name: &str) -> Cache<Value> {
    let weigh = |key: &[u8], _: &Value| if key == b"heavy" { 1_001 } else { 1 };
    let builder = mesh.cache_builder(name).capacity(100).max_weight(1_000, weigh);
    builder.build().expect("a valid cache")
}

/// State shared by the application and its values' `Drop`.
struct App {
    mesh: Mesh,
    pool: Mutex<()>,
    other: Cache<Value>,
}

/// Makes every call that can store or drop a value while holding an application lock, with values
/// that run `misbehave` on drop. Asserts that all values are dropped, and only on the drop thread.
async fn every_call(rounds: u32, misbehave: fn(&App)) {
    let mesh = start(peer("values", "only")).await;
    let other = cache(&mesh, "other");
    let app = Arc::new(App { mesh, pool: Mutex::new(()), other });
    let threads: Arc<Mutex<BTreeSet<String>>> = Arc::default();
    let alive = Arc::new(());
    let value: ValueFactory = {
        let (threads, alive, app) = (Arc::clone(&threads), Arc::clone(&alive), Arc::clone(&app));
        Arc::new(move || {
            let (threads, alive) = (Arc::clone(&threads), Arc::clone(&alive));
            let app = Arc::clone(&app);
            Value::new(1, move || {
                let _alive = &alive;
                let name = thread::current().name().unwrap_or("?").to_owned();
                threads.lock().expect("lock is not poisoned").insert(name);
                misbehave(&app);
            })
        })
    };
    run_with_timeout("every call", move || {
        let guard = app.pool.lock().expect("lock is not poisoned");
        let values = cache(&app.mesh, "values");
        for round in 0..rounds {
            let key = round.to_le_bytes();
            exercise_writes(&values, &key, &value);
            exercise_fills(&values, &key, &value);
            exercise_removals(&values, &app.mesh, &key, &value);
            let brief = cache(&app.mesh, "brief");
            (0..10_u32).for_each(|key| assert!(brief.reserve(key.to_le_bytes()).fill(value())));
        }
        assert!(values.reserve("last").fill(value()));
        let in_flight = begin(&values, b"last");
        block_on(app.mesh.leave());
        assert_eq!(in_flight.insert(value()), Written::Unpublished);
        assert!(!values.reserve("last").fill(value()));
        drop(values);
        drop(guard);
    });
    eventually("all values are dropped", || Arc::strong_count(&alive) == 1).await;
    let threads = threads.lock().expect("lock is not poisoned");
    assert_eq!(threads.iter().collect::<Vec<_>>(), ["weft-drops"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn values_are_never_dropped_on_the_calling_thread() {
    every_call(200, |_| {}).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drop_may_panic() {
    every_call(50, |_| panics()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drop_may_be_slow() {
    every_call(10, |_| thread::sleep(Duration::from_millis(1))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drop_may_take_a_lock_held_by_the_caller() {
    every_call(50, |app| drop(app.pool.lock().expect("lock is not poisoned"))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drop_may_use_its_own_cache_and_others() {
    every_call(50, |app| {
        // Open it by name: a value that owned a handle to its own cache would form a cycle.
        let own = cache(&app.mesh, "values");
        for cache in [&own, &app.other] {
            let value = Value { version: 2, on_drop: None };
            // Writes fail once the test has left the mesh.
            match cache.begin_write("some").blocking() {
                Ok(write) => _ = write.insert(value),
                Err(error) => assert_eq!(error, PublishError::Closed),
            }
            let _ = cache.invalidate("more").blocking();
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_propagate_while_other_values_panic_on_drop() {
    const KEYS: u32 = 5_000;
    let meshes = start_cluster([peer("drops", "first"), peer("drops", "second")]).await;
    // The count belongs to the process, in which `cargo test` has run other tests.
    let earlier_panics = meshes[0].metrics().drop_panics;
    let caches = [&meshes[0], &meshes[1]].map(|mesh| mesh.cache::<Value>("users").unwrap());
    for cache in &caches {
        for key in 0..KEYS {
            let bad = key % 50 == 0;
            let value = Value::new(1, move || {
                if bad {
                    panics()
                }
            });
            assert!(cache.reserve(key.to_le_bytes()).fill(value));
        }
    }
    for key in 0..KEYS {
        write(&caches[0], key, 2);
    }
    let count_old = |cache: &Cache<Value>| {
        let version = |key: u32| cache.with(key.to_le_bytes(), |entry| entry.value().version);
        (0..KEYS).filter(|&key| version(key) == Some(1)).count()
    };
    eventually("no old version remains", || caches.iter().all(|cache| count_old(cache) == 0)).await;
    eventually("the panics are counted", || {
        meshes[0].metrics().drop_panics == earlier_panics + u64::from(2 * KEYS / 50)
    })
    .await;

    // Drop the last handle of a cache that the event loop is using. The loop must not end up
    // dropping its values.
    for _ in 0..50 {
        let cache = meshes[1].cache::<Value>("short").unwrap();
        for key in 0..100_u32 {
            // Invalidations from the previous round may still reject the fill.
            cache.reserve(key.to_le_bytes()).fill(Value::new(1, panics));
        }
        for key in 0..100_u32 {
            meshes[0].invalidate("short", key.to_le_bytes()).blocking().unwrap();
        }
        drop(cache);
    }
    meshes[0].invalidate("users", KEYS.to_le_bytes()).blocking().unwrap();
    // Both event loops keep running.
    catch_up(&meshes[1], &meshes[0]).await;
}
