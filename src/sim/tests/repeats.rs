//! `repeat_after`, the default repeat, and the limits of everything that is invalidated again.

use std::convert::Infallible;
use std::time::Duration;

use super::waits::{SECOND, fleet};
use crate::registry::AnyCache as _;
use crate::sim::{PeerAt, Sim};
use crate::{Cache, CacheError, EntryOptions, Mesh, Policy, Raw, Versioned};

/// The latest time of a repeat after one second.
const DUE: Duration = Duration::from_millis(1_450);

/// Returns a mesh whose caches have had their first clear.
fn repeating<const N: usize>() -> (Sim, [Cache<u8>; N]) {
    let (mut sim, meshes) = fleet::<N>();
    let caches = meshes.map(|mesh| {
        let builder = mesh.cache_builder("users").stale_while_revalidate(true);
        builder.repeat_after(SECOND).build().expect("a valid cache")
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
    // The intents of writes that end at once are never sent.
    assert_eq!(sim.node(PeerAt(0)).records_issued(), 8);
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

/// The latest time of the default repeat.
const DEFAULT_DUE: Duration = Duration::from_millis(5_700);

#[test]
fn default_repeat_removes_reloaded_values_and_spares_all_others() {
    let (mut sim, meshes) = fleet::<2>();
    let [writer, reader] = meshes.map(|mesh| mesh.cache::<u8>("users").unwrap());
    assert!(reader.reserve("warm").fill(1));
    for key in ["kept", "lost"] {
        assert_eq!(sim.block_on(writer.write_through(key, async || Ok::<_, Infallible>(2))), Ok(2));
    }
    sim.run_for(SECOND / 10);
    // The written value is evicted while the replica still has the old one.
    writer.shared.store.remove(writer.shared.hash(b"lost"));
    assert!(writer.reserve("lost").fill(1) && reader.reserve("kept").fill(1));
    let refresh = writer.reserve("kept");
    sim.run_for(DEFAULT_DUE);
    assert!(!refresh.fill(1));
    assert_eq!(writer.get_many(["kept", "lost"]), [Some(2), None]);
    assert_eq!(reader.get_many(["kept", "warm"]), [None, Some(1)]);
}

#[test]
fn default_repeat_spares_pushed_values() {
    let (mut sim, meshes) = fleet::<2>();
    let open =
        |mesh: Mesh| mesh.cache_builder::<Versioned<u64>>("prices").push(Raw).build().unwrap();
    let [writer, reader] = meshes.map(open);
    assert!(reader.reserve("held").fill(Versioned::new(1, 1)));
    for key in ["held", "absent"] {
        let _ = writer.begin_write(key).try_now().unwrap().insert(Versioned::new(2, 2));
    }
    sim.run_for(SECOND / 10);
    assert!(reader.reserve("absent").fill(Versioned::new(1, 1)));
    sim.run_for(DEFAULT_DUE);
    assert_eq!(reader.get_many(["held", "absent"]), [Some(Versioned::new(2, 2)), None]);
}

#[test]
fn default_repeats_beyond_their_memory_are_dropped_and_counted() {
    let (mut sim, [mesh]) = fleet();
    let users = mesh.cache::<u8>("users").unwrap();
    (0..100).for_each(|index| users.invalidate_prefix([index; 60_000]).local().unwrap());
    assert!(metric(&users, "weft_repeat_bytes") <= 4 << 20);
    assert_eq!(metric(&users, "weft_repeat_overflows_total"), 31);
    assert!(users.reserve("other").fill(1));
    sim.run_for(DEFAULT_DUE);
    assert_eq!((users.get("other"), metric(&users, "weft_repeat_bytes")), (Some(1), 0));
}

#[test]
fn zero_delay_disables_the_repeat() {
    let (mut sim, [mesh]) = fleet();
    let users = mesh.cache_builder::<u8>("users").repeat_after(Duration::ZERO).build().unwrap();
    users.invalidate("ann").try_now().unwrap();
    assert!(users.reserve("ann").fill(1));
    sim.run_for(2 * DEFAULT_DUE);
    assert_eq!(users.get("ann"), Some(1));
}

#[test]
fn default_time_to_live_applies_only_where_nothing_else_sets_an_expiry() {
    let (mut sim, [mesh]) = fleet();
    let builder = |name| mesh.cache_builder::<u8>(name);
    let caches = [
        builder("default"),
        builder("never").time_to_live(Duration::MAX),
        builder("idle").time_to_idle(1_000 * SECOND),
        builder("local").local(),
        builder("local-key").policy("ann", Policy::new().local()),
    ];
    let caches = caches.map(|builder| builder.build().unwrap());
    assert!(caches.iter().all(|cache| cache.reserve("ann").fill(1)));
    sim.block_on(caches[0].lease("desk").grant(1_000 * SECOND)).unwrap();
    let leased = EntryOptions::new().lease("desk");
    assert!(caches[0].reserve("leased").fill_with_options(1, &leased));
    sim.run_for(269 * SECOND);
    assert_eq!(caches[0].get("ann"), Some(1));
    sim.run_for(32 * SECOND);
    assert_eq!(caches[0].get_many(["ann", "leased"]), [None, Some(1)]);
    assert!(caches[1..].iter().all(|cache| cache.get("ann") == Some(1)));
}

#[test]
fn invalid_and_unsupported_settings_are_refused() {
    let (_sim, [mesh]) = fleet();
    let users = || mesh.cache_builder::<u8>("users");
    for delay in [Duration::from_millis(99), 61 * SECOND, Duration::MAX] {
        assert_eq!(
            users().repeat_after(delay).build().err(),
            Some(CacheError::RepeatAfter { delay })
        );
    }
    let _open = users().build().unwrap();
    for (builder, cause) in
        [(users().local(), "a local cache"), (users(), "a different `repeat_after`")]
    {
        let error = builder.repeat_after(SECOND).build().unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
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
