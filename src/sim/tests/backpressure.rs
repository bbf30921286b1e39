//! A full publish queue, in virtual time: no accepted or dropped invalidation is lost.

use std::time::Duration;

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
