//! A full publish queue, in virtual time: no accepted or dropped invalidation is lost.

use std::pin::pin;
use std::time::Duration;

use futures_util::{FutureExt as _, TryFutureExt as _};

use crate::cache::Cache;
use crate::sim::{Sim, StartOptions};
use crate::types::PublishError;

const QUEUE_RECORDS: u8 = 16;
const KEYS: u8 = 100;

/// Returns a lossy two-peer mesh, with the caches of a writer and of a reader that has every key.
fn mesh() -> (Sim, Cache<u8>, Cache<u8>) {
    let mut sim = Sim::new(1);
    let mut options = StartOptions::new("writer");
    options.queue_records = QUEUE_RECORDS.into();
    let peers = [sim.start_with(options), sim.start("reader")];
    sim.run_until("membership converges", Duration::from_secs(10), Sim::agree);
    sim.run_for(Duration::from_secs(2));
    sim.links_mut().loss = 0.2;
    let [writer, reader] = peers.map(|peer| sim.cache::<u8>(peer, "users"));
    assert!((0..KEYS).all(|key| reader.reserve([key]).fill(key)));
    (sim, writer, reader)
}

fn cached(cache: &Cache<u8>) -> Vec<u8> {
    (0..KEYS).filter_map(|key| cache.get([key])).collect()
}

#[test]
fn full_queue_rejects_try_now_and_delivers_what_it_accepted() {
    let (mut sim, writer, reader) = mesh();
    for key in 0..KEYS {
        let expected = if key < QUEUE_RECORDS { Ok(()) } else { Err(PublishError::Backpressure) };
        assert_eq!(writer.invalidate([key]).try_now(), expected);
    }
    sim.run_for(Duration::from_secs(10));
    assert_eq!(cached(&reader), Vec::from_iter(QUEUE_RECORDS..KEYS));
}

#[test]
fn full_queue_delivers_dropped_invalidations_exactly_within_the_reserve() {
    let (mut sim, writer, reader) = mesh();
    (0..2 * QUEUE_RECORDS).for_each(|key| drop(writer.invalidate([key])));
    sim.check_invariants();
    sim.run_for(Duration::from_secs(10));
    assert_eq!(cached(&reader), Vec::from_iter(2 * QUEUE_RECORDS..KEYS));
}

#[test]
fn full_queue_flushes_the_namespace_for_dropped_invalidations_beyond_the_reserve() {
    let (mut sim, writer, reader) = mesh();
    (0..KEYS / 2).for_each(|key| drop(writer.invalidate([key])));
    sim.check_invariants();
    sim.run_for(Duration::from_secs(10));
    assert_eq!(cached(&reader), [0; 0]);
}

/// Polls `call` once per virtual millisecond while other publishers keep the queue full. Returns
/// its output and the time that it took.
fn under_overload<T>(
    sim: &mut Sim,
    writer: &Cache<u8>,
    call: impl Future<Output = T>,
) -> (T, u128) {
    let (mut call, start) = (pin!(call), sim.now());
    loop {
        while writer.invalidate("other").try_now().is_ok() {}
        let elapsed = (sim.now() - start).as_millis();
        if let Some(output) = call.as_mut().now_or_never() {
            return (output, elapsed);
        }
        assert!(elapsed < 1_000, "the call should have timed out");
        sim.run_for(Duration::from_millis(1));
    }
}

#[test]
fn full_queue_fails_calls_at_their_timeout_and_changes_nothing() {
    let (mut sim, writer, reader) = mesh();
    assert!(writer.reserve([0]).fill(0));
    for millis in [0, 50] {
        let timeout = Duration::from_millis(millis);
        let calls = [
            writer.invalidate([0]).timeout(timeout).into_future().boxed(),
            writer.begin_write([0]).timeout(timeout).into_future().map_ok(drop).boxed(),
            writer.begin_write_all([[0]]).timeout(timeout).into_future().map_ok(drop).boxed(),
        ];
        for call in calls {
            let (result, elapsed) = under_overload(&mut sim, &writer, call);
            assert_eq!(result, Err(PublishError::Backpressure));
            assert!((0..=1).contains(&(elapsed - u128::from(millis))), "{elapsed} ms");
        }
    }
    let blocked = writer.invalidate([0]).timeout(Duration::ZERO).blocking();
    assert_eq!(blocked, Err(PublishError::Backpressure));
    sim.run_for(Duration::from_secs(10));
    assert_eq!((writer.get([0]), cached(&reader).len()), (Some(0), KEYS.into()));
}

#[test]
fn full_queue_timeout_reports_the_keys_that_were_published() {
    let (mut sim, writer, reader) = mesh();
    let call = writer.invalidate_keys((0..KEYS).map(|key| [key]));
    let mut call = call.timeout(Duration::from_millis(50)).into_future();
    assert!((&mut call).now_or_never().is_none());
    let (published, total) = (QUEUE_RECORDS.into(), KEYS.into());
    let (result, _) = under_overload(&mut sim, &writer, call);
    assert_eq!(result, Err(PublishError::Incomplete { published, total }));
    sim.run_for(Duration::from_secs(10));
    assert_eq!(cached(&reader), Vec::from_iter(QUEUE_RECORDS..KEYS));
}

#[test]
fn full_queue_timeout_is_not_reached_if_capacity_frees_up() {
    let (mut sim, writer, _) = mesh();
    let call = || writer.invalidate([0]).timeout(Duration::MAX).into_future();
    (0..QUEUE_RECORDS).for_each(|_| assert_eq!(call().now_or_never(), Some(Ok(()))));
    let mut waiting = call();
    assert!((&mut waiting).now_or_never().is_none());
    sim.run_for(Duration::from_millis(100));
    assert_eq!(waiting.now_or_never(), Some(Ok(())));
}
