//! `repeat_after`, announcements, and the limits of everything that is invalidated again.

use std::convert::Infallible;
use std::time::Duration;

use super::waits::{SECOND, fleet};
use crate::cache::{AnnounceError, Written};
use crate::invalidation::AckError;
use crate::registry::AnyCache as _;
use crate::sim::{PeerAt, Sim};
use crate::{Cache, CacheError, EntryOptions, Mesh};

/// The latest time of a repeat after one second.
const DUE: Duration = Duration::from_millis(1_450);

/// Returns a mesh whose caches have had their first clear.
fn repeating<const N: usize>() -> (Sim, [Cache<u8>; N]) {
    let (mut sim, meshes) = fleet::<N>();
    let caches = meshes.map(|mesh| {
        let builder = mesh.cache_builder("users").stale_while_revalidate(true);
        builder.repeat_after(SECOND).announce_writes().build().expect("a valid cache")
    });
    assert!(caches.iter().all(|cache| cache.reserve("early").fill(1)));
    sim.block_on(caches[0].wait_for_pending_clears());
    assert_eq!(caches[0].get("early"), None);
    sim.run_for(SECOND);
    (sim, caches)
}

fn metric(cache: &Cache<u8>, name: &str) -> u64 {
    cache.shared.custom_metrics().into_iter().find(|it| it.0 == name).expect("a metric").1
}

#[test]
fn every_kind_is_repeated_once_on_every_peer_without_a_record() {
    let (mut sim, caches) = repeating::<2>();
    let calls: [fn(&Cache<u8>); 8] = [
        |it| it.invalidate("ann").try_now().unwrap(),
        |it| it.invalidate_tag("staff").try_now().unwrap(),
        |it| it.invalidate_prefix("an").try_now().unwrap(),
        |it| it.invalidate_pattern("a?n").try_now().unwrap(),
        |it| it.begin_write("team").try_now().unwrap().cascade().invalidate(),
        |it| _ = it.begin_write("ann").try_now().unwrap().insert(2),
        |it| _ = it.begin_write_all(["ann"]).try_now().unwrap().insert([]),
        |it| it.invalidate("ann").soft().try_now().unwrap(),
    ];
    let options = EntryOptions::new().tag("staff").depends_on("team");
    assert!(caches.iter().all(|cache| cache.reserve("bob").fill(1)));
    for (index, call) in calls.iter().enumerate() {
        call(&caches[0]);
        sim.run_for(SECOND);
        assert!(caches.iter().all(|cache| cache.reserve("ann").fill_with_options(1, &options)));
        sim.run_for(DUE.saturating_sub(SECOND));
        for cache in &caches {
            assert_eq!(cache.get_many(["ann", "bob"]), [None, Some(1)], "call {index}");
            assert_eq!(metric(cache, "weft_repeat_bytes"), 0);
            let stale = cache.shared.store.peek_stale(cache.shared.hash(b"ann"), b"ann", |_, _| ());
            assert_eq!(stale.is_some(), index == 7);
        }
    }
    sim.run_for(40 * SECOND);
    let announcements = 4;
    assert_eq!(sim.node(PeerAt(0)).records_issued(), 8 + announcements);
}

#[test]
fn repeats_beyond_their_memory_become_a_clear_at_the_same_time() {
    let (mut sim, [users]) = repeating();
    for index in 0..100 {
        users.invalidate_prefix([index; 60_000]).local().unwrap();
        assert!(metric(&users, "weft_repeat_bytes") <= 4 << 20);
    }
    assert_eq!(metric(&users, "weft_repeat_overflows_total"), 1);
    sim.run_for(SECOND);
    assert!(users.reserve("other").fill(1));
    sim.run_for(DUE.saturating_sub(SECOND));
    assert_eq!(users.get("other"), None);
}

#[test]
fn announcement_fails_without_an_acknowledger_unless_the_peer_is_alone() {
    let (mut sim, [alone]) = repeating();
    let write = alone.begin_write("ann").try_now().unwrap();
    assert_eq!((sim.block_on(write.announce()), write.insert(1)), (Ok(()), Written::Stored));
    let unsure = sim.start_mesh(Mesh::builder("shop").name("q").seed("absent:7946"));
    let unsure = sim.cache_builder(unsure, "users").repeat_after(SECOND).build().unwrap();
    sim.run_for(SECOND);
    assert_eq!(sim.block_on(unsure.begin_write("ann").try_now().unwrap().announce()), Ok(()));
    assert_eq!([alone, unsure].map(|it| metric(&it, "weft_announcements_failed_total")), [0, 1]);

    let (mut sim, [users, _]) = repeating();
    let write = users.begin_write_all(["ann", "bob"]).try_now().unwrap();
    assert_eq!(sim.block_on(write.announce()), Ok(()));
    sim.crash(PeerAt(1));
    sim.run_for(SECOND / 100);
    let silent = sim.block_on(write.announce());
    assert!(matches!(silent, Err(AnnounceError::Unacknowledged(AckError::Unconfirmed { .. }))));
    sim.run_for(20 * SECOND);
    assert_eq!(write.insert([Some(1)]), Written::Overtaken, "the writer repeats too");
    assert_eq!(sim.block_on(users.write_through("cy", async || Ok::<_, Infallible>(2))), Ok(2));
    assert_eq!(metric(&users, "weft_announcements_failed_total"), 2);
    assert_eq!(metric(&users, "weft_announcements_outlasted_total"), 1);
}

#[test]
fn invalid_and_unsupported_settings_are_refused() {
    let (mut sim, [mesh]) = fleet();
    let users = || mesh.cache_builder::<u8>("users");
    for delay in [Duration::ZERO, Duration::from_millis(99), 61 * SECOND, Duration::MAX] {
        assert_eq!(
            users().repeat_after(delay).build().err(),
            Some(CacheError::RepeatAfter { delay })
        );
    }
    assert_eq!(users().announce_writes().build().err(), Some(CacheError::NeedsRepeat));
    let plain = users().build().unwrap();
    for (builder, cause) in
        [(users().local(), "a local cache"), (users(), "a different `repeat_after`")]
    {
        let error = builder.repeat_after(SECOND).build().unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
    let write = plain.begin_write("ann").try_now().unwrap();
    assert_eq!(sim.block_on(write.announce()), Err(AnnounceError::NeedsRepeat));
}

#[test]
fn dropped_writes_beyond_their_memory_become_a_flush() {
    let (mut sim, meshes) = fleet::<2>();
    let open = |mesh: Mesh| mesh.cache_builder::<u8>("users").full_keys(true).build().unwrap();
    let [writer, reader] = meshes.map(open);
    (0..100).for_each(|index| drop(writer.begin_write([index; 60_000]).try_now()));
    let (keys_max, flush) = ((4 << 20) / 60_000, 1);
    assert!(writer.registry().writes_in_doubt() <= keys_max + flush);
    sim.run_for(30 * SECOND);
    assert!(reader.reserve([99; 60_000]).fill(1));
    sim.run_for(17 * SECOND);
    assert_eq!((reader.get([99; 60_000]), writer.registry().writes_in_doubt()), (None, 0));
}

#[test]
fn leaving_writer_invalidates_its_dropped_writes_a_last_time() {
    let (mut sim, meshes) = fleet::<2>();
    let [writer, reader] = meshes.map(|mesh| mesh.cache::<u8>("users").unwrap());
    drop(writer.begin_write("ann").try_now());
    sim.run_for(20 * SECOND);
    assert!(reader.reserve("ann").fill(1));
    sim.leave(PeerAt(0));
    sim.run_for(SECOND);
    assert_eq!(reader.get("ann"), None);
}

#[tokio::test]
async fn warm_restart_is_refused_before_its_first_snapshot_exists() {
    let directory = tempfile::tempdir().unwrap();
    let builder = Mesh::builder("shop").bind(([127, 0, 0, 1], 0).into());
    let mesh = builder.resume(directory.path().join("users.cache")).start().await.unwrap();
    let error = mesh.cache_builder::<u8>("users").repeat_after(SECOND).build().unwrap_err();
    assert!(error.to_string().contains("remove `resume`"), "{error}");
}
