//! The coverage and cost of write intents.

use std::time::Duration;

use futures_util::FutureExt as _;

use super::waits::{SECOND, fleet};
use crate::cache::{AnnounceError, Written};
use crate::invalidation::AckError;
use crate::sim::{PeerAt, Sim};
use crate::watch::{WatchBatch, WatchEvent, WatchFilter};
use crate::{Cache, EntryOptions, Mesh};

const WRITER: PeerAt = PeerAt(0);
/// The time for a verdict, all rounds, and the repeat of the last one.
const ALL_ROUNDS: Duration = Duration::from_secs(55);

/// Returns caches that have the keys `ann` and `bob`, of which only the first has a tag.
fn warm<const N: usize>() -> (Sim, [Mesh; N], [Cache<u8>; N]) {
    let (sim, meshes) = fleet::<N>();
    let caches = meshes.each_ref().map(|mesh| mesh.cache("users").expect("a valid cache"));
    caches.iter().for_each(fill);
    (sim, meshes, caches)
}

fn fill(cache: &Cache<u8>) {
    assert!(cache.reserve("ann").fill_with_options(1, &EntryOptions::new().tag("staff")));
    assert!(cache.reserve("bob").fill_with_options(1, &EntryOptions::new().tag("guests")));
}

fn records_of_survivors(sim: &Sim) -> u64 {
    sim.live().filter(|&peer| peer != WRITER).map(|peer| sim.node(peer).records_issued()).sum()
}

#[test]
fn survivors_invalidate_only_the_open_writes_of_a_killed_writer() {
    type Open = fn(&mut Sim, &Cache<u8>);
    let ways: [Open; 5] = [
        |sim, it| std::mem::forget(sim.block_on(it.begin_write("ann"))),
        |sim, it| std::mem::forget(sim.block_on(it.begin_write_all(["ann"]))),
        |sim, it| std::mem::forget(sim.block_on(it.invalidate_tag("staff").begin())),
        |sim, it| std::mem::forget(sim.block_on(it.invalidate_pattern("a?n").begin())),
        |sim, it| std::mem::forget(sim.block_on(it.invalidate_keys(["ann"]).begin())),
    ];
    for open in ways {
        let (mut sim, _meshes, [writer, readers @ ..]) = warm::<6>();
        // One write ends before the open one begins, and another after that.
        let earlier = sim.block_on(writer.begin_write("bob")).unwrap();
        open(&mut sim, &writer);
        earlier.cancel();
        sim.block_on(writer.begin_write("bob")).unwrap().cancel();
        sim.run_for(SECOND / 10);
        assert!(readers.iter().all(|cache| cache.get("ann") == Some(1)));
        sim.crash(WRITER);
        sim.run_for(7 * SECOND);
        assert!(readers.iter().all(|cache| cache.get("ann").is_none()));
        // The database commits much later.
        sim.run_for(22 * SECOND);
        assert!(readers[0].reserve("ann").fill_with_options(1, &EntryOptions::new().tag("staff")));
        sim.run_for(ALL_ROUNDS);
        assert!(readers.iter().all(|cache| cache.get_many(["ann", "bob"]) == [None, Some(1)]));
        assert_eq!(records_of_survivors(&sim), 7);
    }
}

#[test]
fn watchers_see_a_commit_once_and_a_cancelled_write_not_at_all() {
    let (mut sim, meshes, [writer, reader]) = warm::<2>();
    let mut watch = sim.block_on(meshes[1].watch(WatchFilter::all()));
    let mut batches = meshes[1].watch_batches();
    sim.block_on(writer.begin_write("bob")).unwrap().cancel();
    drop(sim.block_on(writer.invalidate_all().begin()).cancel_on_drop());
    sim.block_on(writer.begin_write("ann")).unwrap().invalidate();
    sim.run_for(10 * SECOND);
    assert_eq!(reader.get_many(["ann", "bob"]), [None, Some(1)]);
    assert_eq!(writer.get("bob"), Some(1));
    assert!(matches!(sim.block_on(watch.next()), Some(WatchEvent::Applied(_))));
    assert!(watch.next().now_or_never().is_none());
    let Some(WatchBatch::Applied(batch)) = sim.block_on(batches.next()) else { panic!("a batch") };
    assert_eq!(batch.hashes, [reader.shared.hash(b"ann").0]);
    assert!(batches.next().now_or_never().is_none());
}

#[test]
fn intent_outlasts_a_false_verdict() {
    let (mut sim, _meshes, [writer, reader, _]) = warm::<3>();
    std::mem::forget(sim.block_on(writer.begin_write("ann")));
    sim.pause(WRITER, true);
    sim.run_for(10 * SECOND);
    sim.pause(WRITER, false);
    sim.run_for(3 * SECOND);
    let published = records_of_survivors(&sim);
    sim.run_for(10 * SECOND);
    assert_eq!(records_of_survivors(&sim), published, "the rounds end with the verdict");
    fill(&reader);
    sim.crash(WRITER);
    sim.run_for(7 * SECOND);
    assert_eq!(reader.get_many(["ann", "bob"]), [None, Some(1)]);
}

#[test]
fn survivors_continue_the_rounds_of_a_dropped_write_until_its_last() {
    for (killed_after, records) in [(20 * SECOND, 7), (37 * SECOND, 0)] {
        let (mut sim, _meshes, [writer, _]) = warm::<2>();
        drop(sim.block_on(writer.begin_write("ann")));
        sim.run_for(killed_after);
        sim.crash(WRITER);
        sim.run_for(ALL_ROUNDS);
        assert_eq!(records_of_survivors(&sim), records);
    }
}

#[test]
fn write_that_stays_open_is_invalidated_every_thirty_seconds() {
    let (mut sim, _meshes, caches) = warm::<2>();
    let _write = sim.block_on(caches[0].begin_write("ann")).unwrap();
    sim.run_for(29 * SECOND);
    assert!(caches.iter().all(|cache| cache.get("ann") == Some(1)));
    sim.run_for(10 * SECOND);
    assert!(caches.iter().all(|cache| cache.get_many(["ann", "bob"]) == [None, Some(1)]));
    fill(&caches[1]);
    sim.run_for(22 * SECOND);
    assert_eq!(caches[1].get("ann"), None);
}

#[test]
fn peer_that_joins_during_a_write_covers_it() {
    let (mut sim, _meshes, [writer]) = warm::<1>();
    std::mem::forget(sim.block_on(writer.begin_write("ann")));
    for (name, leaver) in [("early", None), ("late", Some(PeerAt(1)))] {
        sim.start_mesh(Mesh::builder("shop").name(name).seed("p0:7946"));
        sim.run_for(3 * SECOND);
        leaver.into_iter().for_each(|peer| sim.leave(peer));
    }
    let reader = sim.cache::<u8>(PeerAt(2), "users");
    fill(&reader);
    sim.crash(WRITER);
    sim.run_for(7 * SECOND);
    assert_eq!(reader.get_many(["ann", "bob"]), [None, Some(1)]);
}

#[test]
fn only_one_write_waits_for_silent_peers() {
    let (mut sim, meshes, [writer, _]) = warm::<2>();
    let timed_write = |sim: &mut Sim| {
        let start = sim.now();
        assert_eq!(sim.block_on(writer.begin_write("ann")).unwrap().insert(2), Written::Stored);
        sim.now().saturating_sub(start)
    };
    sim.pause(PeerAt(1), true);
    assert!((SECOND..SECOND * 11 / 10).contains(&timed_write(&mut sim)));
    assert_eq!(timed_write(&mut sim), Duration::ZERO);
    sim.pause(PeerAt(1), false);
    sim.run_for(SECOND);
    assert!((Duration::from_nanos(1)..SECOND / 10).contains(&timed_write(&mut sim)));
    assert_eq!(meshes[0].metrics().announcements_failed, 2);
}

#[test]
fn announce_fails_without_an_acknowledger_unless_the_peer_is_alone() {
    let (mut sim, [alone], [users]) = warm::<1>();
    let write = users.begin_write("ann").try_now().unwrap();
    assert_eq!((sim.block_on(write.announce()), write.insert(1)), (Ok(()), Written::Stored));
    let unsure = sim.start_mesh(Mesh::builder("shop").name("q").seed("absent:7946"));
    let unsure = sim.mesh(unsure);
    let users = unsure.cache::<u8>("users").unwrap();
    sim.run_for(SECOND);
    assert_eq!(sim.block_on(users.begin_write("ann").try_now().unwrap().announce()), Ok(()));
    assert_eq!([alone, unsure].map(|mesh| mesh.metrics().announcements_failed), [0, 1]);

    let (mut sim, _meshes, [users, _]) = warm::<2>();
    let write = users.begin_write_all(["ann", "bob"]).try_now().unwrap();
    assert_eq!(sim.block_on(write.announce()), Ok(()));
    sim.crash(PeerAt(1));
    let AnnounceError::Unacknowledged(silent) = sim.block_on(write.announce()).unwrap_err();
    assert!(matches!(silent, AckError::Unconfirmed { missing, .. } if missing.len() == 1));
    sim.run_for(20 * SECOND);
    let AnnounceError::Unacknowledged(down) = sim.block_on(write.announce()).unwrap_err();
    assert!(matches!(down, AckError::TooFewPeers { .. }));
}

#[test]
fn cache_without_intents_publishes_one_record_per_write() {
    let (mut sim, meshes) = fleet::<2>();
    let users = meshes[0].cache_builder::<u8>("users").write_intents(false).build().unwrap();
    let write = sim.block_on(users.begin_write("ann")).unwrap();
    sim.run_for(SECOND);
    write.invalidate();
    sim.run_for(SECOND);
    assert_eq!(sim.node(WRITER).records_issued(), 1);
}

#[test]
fn commit_and_resolution_share_a_batch() {
    let (mut sim, _meshes, [writer, _]) = warm::<2>();
    sim.block_on(writer.begin_write("ann")).unwrap().invalidate();
    sim.run_for(SECOND);
    let stats = sim.node(WRITER).stats();
    assert_eq!((stats.records_issued, stats.batches_issued), (3, 2));
}

#[test]
fn wait_for_too_few_peers_still_invalidates() {
    let (mut sim, _meshes, [users]) = warm::<1>();
    let too_few = Err(AckError::TooFewPeers { wanted: 1, live: 0 });
    assert_eq!(sim.block_on(users.invalidate("ann").acked_by_all()), too_few);
    assert_eq!(sim.block_on(users.invalidate("bob").acked(1)), too_few);
    assert_eq!(users.get_many(["ann", "bob"]), [None, None]);
}
