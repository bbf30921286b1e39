//! With default settings, late commits, reordered records and flushes leave no value stale.

use std::convert::Infallible;
use std::time::Duration;

use weft_cache::Usage;

use super::waits::{SECOND, fleet};
use crate::mesh::HorizonPolicy;
use crate::sim::{PeerAt, Sim, StartOptions};
use crate::{Cache, EntryOptions, Invalidate, Load, Mesh, Priority, Raw};

#[test]
fn dropped_write_covers_a_commit_thirty_seconds_later() {
    let (mut sim, meshes) = fleet::<2>();
    sim.drift(PeerAt(0), 100_000);
    let [here, there] = meshes.each_ref().map(|mesh| mesh.cache::<u8>("users").unwrap());
    let local = meshes[0].cache_builder::<u8>("drafts").local().build().unwrap();
    let [closed, orders] = meshes.each_ref().map(|mesh| mesh.cache::<u8>("orders").unwrap());
    for cache in [&here, &local, &closed] {
        drop(cache.begin_write("ann").try_now());
        drop(cache.begin_write_all(["bob", "cy"]).try_now());
    }
    drop(closed);
    sim.run_for(30 * SECOND);
    let (caches, keys) = ([here, there, local, orders], ["ann", "bob", "cy", "other"]);
    assert!(caches.iter().all(|cache| keys.iter().all(|key| cache.reserve(key).fill(1))));
    sim.run_for(7 * SECOND);
    for cache in caches {
        assert_eq!(cache.get_many(keys), [None, None, None, Some(1)], "{}", cache.namespace());
    }
}

const GUARDED: [&str; 5] = ["key", "tagged", "prefix/1", "pattern/1", "other"];

/// Returns guards for all but the last of [`GUARDED`].
fn guards<'a>(mesh: &'a Mesh, users: &'a Cache<u8>) -> [Invalidate<'a>; 4] {
    let invalidations = [
        mesh.invalidate("users", "key"),
        users.invalidate_tag("tagged").priority(Priority::High),
        users.invalidate_prefix("prefix/").soft(),
        users.invalidate_pattern("pat*/1"),
    ];
    invalidations.map(Invalidate::repeat_on_drop)
}

fn fill_guarded(cache: &Cache<u8>) {
    for key in GUARDED {
        assert!(cache.reserve(key).fill_with_options(1, &EntryOptions::new().tag(key)));
    }
}

#[test]
fn held_invalidation_covers_a_late_commit_only_if_it_is_dropped() {
    let ends = [("drop", None), ("unacked", Some(1)), ("finish", Some(1)), ("cancel", Some(1))];
    for (end, left) in ends {
        let (mut sim, meshes) = fleet::<2>();
        let caches = meshes.each_ref().map(|mesh| mesh.cache::<u8>("users").unwrap());
        for guard in guards(&meshes[0], &caches[0]) {
            match end {
                "finish" => guard.try_now().unwrap(),
                "unacked" => assert!(sim.block_on(guard.acked(9)).is_err()),
                "cancel" => drop(guard.cancel_on_drop()),
                _ => drop(guard),
            }
        }
        sim.run_for(30 * SECOND);
        caches.iter().for_each(fill_guarded);
        sim.run_for(7 * SECOND);
        for cache in caches {
            assert_eq!(cache.get_many(GUARDED), [left, left, left, left, Some(1)], "{end}");
            assert_eq!(cache.registry().writes_in_doubt(), 0, "{end}");
        }
    }
}

#[test]
fn leaving_peer_publishes_and_reports_its_held_invalidations() {
    let (mut sim, meshes) = fleet::<2>();
    let [writer, reader] = meshes.each_ref().map(|mesh| mesh.cache::<u8>("users").unwrap());
    let _held = guards(&meshes[0], &writer);
    let _cascading = writer.invalidate("base").repeat_on_drop().cascade();
    fill_guarded(&reader);
    assert!(
        reader.reserve("derived").fill_with_options(1, &EntryOptions::new().depends_on("base"))
    );
    assert_eq!(sim.block_on(meshes[0].leave()).writes_in_doubt, 5);
    assert_eq!(reader.get("derived"), None);
    assert_eq!(reader.get_many(GUARDED), [None, None, None, None, Some(1)]);
}

/// Rebuilds the missing pages from the cached users, or from a source that has `version`.
fn render([users, pages]: &[Cache<u8>; 2], version: u8) {
    for key in (0..32).filter(|&key| pages.get([key, 0]).is_none()) {
        let (page, user) = (pages.reserve([key, 0]), users.reserve([key]));
        let value = users.get([key]).unwrap_or(version);
        user.fill(value);
        page.fill(value);
    }
}

#[test]
fn nested_load_survives_reordering_and_flushes() {
    for is_evicted in [false, true] {
        let mut sim = Sim::new(1);
        let log_age = is_evicted.then_some(SECOND);
        let [a, b] = ["a", "b"].map(|name| StartOptions { log_age, ..StartOptions::new(name) });
        let peers = [sim.start_with(a), sim.start_with(b)];
        sim.run_for(5 * SECOND);
        let [writer, reader] = peers.map(|peer| ["users", "pages"].map(|it| sim.cache(peer, it)));
        render(&reader, 1);
        sim.cut(0, 1, true);
        writer[0].invalidate_keys((0..32).map(|key| [key])).try_now().unwrap();
        sim.run_for(SECOND / 1_000);
        sim.cut(0, 1, is_evicted);
        writer[1].invalidate_keys((0..32).map(|key| [key, 0])).try_now().unwrap();
        sim.run_for(if is_evicted { 70 * SECOND } else { Duration::ZERO });
        sim.mend();
        let end = sim.now() + 40 * SECOND;
        while sim.now() < end {
            sim.step();
            render(&reader, 2);
        }
        assert_eq!(sim.node(peers[1]).stats().flushes[1..] != [0; 4], is_evicted);
        assert_eq!(reader[1].get_many((0..32).map(|key| [key, 0])), [Some(2); 32], "{is_evicted}");
    }
}

#[test]
fn value_from_another_peer_keeps_its_age_in_a_new_cache() {
    let mut sim = Sim::new(1);
    let meshes = [0, 1, 2].map(|index| {
        let builder = Mesh::builder("shop").name(format!("p{index}")).seed("p0:7946");
        let peer = sim.start_mesh(builder.horizon_policy(HorizonPolicy::Strict));
        sim.mesh(peer)
    });
    sim.run_for(5 * SECOND);
    sim.crash(PeerAt(2));
    sim.run_for(10 * SECOND);
    let open = |index: usize| {
        let loader = move |_: Load<u64>| async move { Ok::<_, Infallible>(index as u64) };
        let builder = meshes[index].cache_builder::<u64>("users").max_staleness(4 * SECOND);
        builder.loader(loader).once_per_cluster(Raw).build().unwrap()
    };
    let (old, keys) = (open(0), || (0..16).map(|key| [key]));
    sim.block_on(old.fetch_many(keys()));
    sim.run_for(SECOND * 5 / 2);
    let new = open(1);
    assert!(sim.block_on(new.fetch_many(keys())).iter().any(|it| matches!(it, Ok(0))));
    sim.run_for(2 * SECOND);
    assert!(!new.get_many(keys()).contains(&Some(0)));
}

#[test]
fn lease_expiry_removes_a_value_written_before_any_load() {
    let (mut sim, [mesh]) = fleet();
    let sessions = mesh.cache::<u8>("sessions").unwrap();
    sessions.lease("login").grant(2 * SECOND).try_now().unwrap();
    sessions.begin_write("ann").try_now().unwrap().insert(1);
    sim.run_for(SECOND);
    assert_eq!(sessions.get("ann"), Some(1));
    sim.run_for(4 * SECOND);
    assert_eq!(sessions.get("ann"), None);
}

#[test]
fn leaving_peer_invalidates_its_open_writes() {
    for (count, other) in [(1_u16, Some(1)), (5_000, None)] {
        let (mut sim, meshes) = fleet::<2>();
        let [writer, reader] = meshes.map(|mesh| mesh.cache::<u8>("users").unwrap());
        let begin = |key: u16| writer.begin_write(key.to_le_bytes()).try_now().unwrap();
        let _open =
            (Vec::from_iter((0..count).map(begin)), writer.begin_write_all(["ann"]).try_now());
        writer.begin_write("other").try_now().unwrap().cancel();
        let keys = [&(count - 1).to_le_bytes()[..], b"ann", b"other"];
        assert!(keys.iter().all(|key| reader.reserve(key).fill(1)));
        sim.leave(PeerAt(0));
        sim.run_for(3 * SECOND);
        assert_eq!(reader.get_many(keys), [None, None, other]);
        assert!(!reader.shared.store.has_usage(Usage::Reported));
    }
}

#[test]
fn peer_that_never_attaches_reports_another_peers_cascade() {
    let (mut sim, meshes) = fleet::<2>();
    let reader = meshes[1].cache::<u8>("pages").unwrap();
    assert!(reader.reserve("/home").fill(1));
    meshes[0].invalidate("pages", "header").cascade().try_now().unwrap();
    sim.run_for(3 * SECOND);
    assert!(reader.shared.store.has_usage(Usage::Reported));
}
