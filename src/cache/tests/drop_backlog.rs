//! Tests of the thread that drops values. With a full backlog, a call ends by waiting until its
//! rejected value is dropped.

use std::sync::Mutex;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Waker};
use std::thread;
use std::time::Instant;

use pollster::block_on;

use super::*;

/// A value that runs a callback when it is dropped.
#[derive(Clone)]
struct Value(Option<Arc<dyn Fn() + Send + Sync>>);

impl Drop for Value {
    fn drop(&mut self) {
        if let Some(on_drop) = &self.0 {
            on_drop();
        }
    }
}

fn begin(cache: &Cache<Value>) -> Write<Value> {
    cache.begin_write("ann").try_now().unwrap()
}

/// Returns a cache whose drop backlog is full, because its first value's destructor blocks on
/// `gate`.
fn cache_with_full_backlog(fixture: &Fixture, gate: &Arc<Mutex<()>>) -> Cache<Value> {
    let cache = fixture.builder("users").max_weight(1, |_, _| 1).build().unwrap();
    let gate = Arc::clone(gate);
    begin(&cache).insert(Value(Some(Arc::new(move || drop(gate.lock())))));
    while begin(&cache).insert(Value(None)) != Written::Clogged {
        fixture.published();
    }
    fixture.published();
    cache
}

#[test]
fn full_backlog_drops_rejected_value_at_end_of_call() {
    /// The number of records published, the number of handles left afterwards, and the call.
    type Case = (usize, usize, fn(Cache<Value>, Value));
    let cases: [Case; 7] = [
        (1, 0, |cache, value| {
            let write = begin(&cache);
            drop(cache);
            assert_eq!(write.insert(value), Written::Clogged);
        }),
        (1, 0, |cache, value| {
            let write = begin(&cache);
            drop(cache);
            let options = EntryOptions::new().tag("t");
            assert_eq!(write.insert_with_options(value, &options), Written::Clogged);
        }),
        (0, 0, |cache, value| {
            let reservation = cache.reserve("ann");
            drop(cache);
            assert!(!reservation.fill(value));
        }),
        (0, 0, |cache, value| {
            let reservation = cache.reserve("ann");
            drop(cache);
            assert!(!reservation.fill_with_options(value, &EntryOptions::new().tag("t")));
        }),
        (0, 0, |cache, value| {
            let reservation = cache.reserve([0; KEY_BYTES_MAX + 1]);
            drop(cache);
            assert!(!reservation.fill(value));
        }),
        (1, 1, |cache, value| {
            let written = cache.write_through("ann", async || Ok::<_, Infallible>(value));
            block_on(written).unwrap().0 = None;
        }),
        (0, 1, |cache, value| {
            // One of two callers is cancelled after their shared load has completed.
            let load = async move || {
                tokio::task::yield_now().await;
                Ok::<_, Infallible>(value)
            };
            let mut cancelled = Box::pin(cache.get_or_load("ann", load));
            assert!(cancelled.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            let other = cache.get_or_load("ann", async || Ok::<_, Infallible>(Value(None)));
            block_on(other).unwrap().0 = None;
            assert!(cache.get("ann").is_none(), "the value must not be stored");
            drop(cancelled);
        }),
    ];
    let (fixture, gate) = (Arc::new(Fixture::with_queue(64)), Arc::new(Mutex::new(())));
    let gate_guard = gate.lock().unwrap();
    for (number, (records, handles, call)) in cases.into_iter().enumerate() {
        let cache = cache_with_full_backlog(&fixture, &gate);
        let (dropped, caller) = (Arc::new(AtomicUsize::new(0)), thread::current().id());
        let (count, drop_fixture) = (Arc::clone(&dropped), Arc::clone(&fixture));
        let value = Value(Some(Arc::new(move || {
            // The call catches a panic here, so the counter shows whether the assertions passed.
            assert_ne!(thread::current().id(), caller);
            assert_eq!(
                (drop_fixture.queue().len(), drop_fixture.queue().in_use()),
                (records, records)
            );
            // The housekeeper may briefly hold a reference to the cache.
            let start = Instant::now();
            while drop_fixture.registry.stats().len() != handles {
                assert!(start.elapsed() < TIMEOUT, "a handle was not released");
                thread::yield_now();
            }
            count.fetch_add(1, SeqCst);
        })));
        call(cache, value);
        assert_eq!(dropped.load(SeqCst), 1, "call {number}");
        fixture.published();
    }
    // The caller holds the lock that these values need.
    let (cache, dropped) =
        (cache_with_full_backlog(&fixture, &gate), Arc::new(AtomicUsize::new(0)));
    for _ in 0..3 {
        let (gate, dropped) = (Arc::clone(&gate), Arc::clone(&dropped));
        let value =
            Value(Some(Arc::new(move || drop((gate.lock(), dropped.fetch_add(1, SeqCst))))));
        assert_eq!(begin(&cache).insert(value), Written::Clogged);
    }
    assert!(fixture.registry.warnings().concat().contains("rejected values wait for a Drop"));
    drop(gate_guard);
    weft_test_support::wait_until("all are dropped", TIMEOUT, || dropped.load(SeqCst) == 3);
}

#[test]
fn writers_drop_values_only_with_drop_inline() {
    for is_inline in [false, true] {
        let (fixture, writer) = (Fixture::standalone(), thread::current().id());
        let cache = fixture.builder("users").capacity(8).drop_inline(is_inline).build().unwrap();
        let by_writer = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&by_writer);
        let value = Value(Some(Arc::new(move || {
            count.fetch_add(usize::from(thread::current().id() == writer), SeqCst);
        })));
        (0..1_000).for_each(|_| assert!(cache.reserve("ann").fill(value.clone())));
        assert_eq!(by_writer.load(SeqCst) > 0, is_inline);
    }
}
