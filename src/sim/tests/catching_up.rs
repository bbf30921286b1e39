//! What a large replica fetches after a restart from its snapshot.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_proto::rng::mix;

use super::replicated::{finish, replicated_mesh, write};
use crate::bugs::Bug;
use crate::sim::StartOptions;

const KEYS: u64 = 24_000;
const CHANGES: u64 = 150;
const VALUE_BYTES: u64 = 1_024;

fn value(seed: u64) -> Vec<u8> {
    mix(seed).to_le_bytes().repeat(VALUE_BYTES as usize / 8)
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn restart_fetches_about_what_it_missed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("carts");
    let (mut sim, [a], [carts]) = replicated_mesh(["a"]);
    let mut model = BTreeMap::from_iter((0..KEYS).map(|key| (key.to_string(), value(key))));
    for chunk in Vec::from_iter(model.clone()).chunks(500) {
        finish(&mut sim, a, carts.set_many(chunk.to_vec()).into_future()).unwrap();
    }
    finish(&mut sim, a, carts.snapshot()).unwrap().write_to(&path).unwrap();
    for index in 0..CHANGES {
        // A third each are deletions, updates and new keys.
        let key = (if index % 3 == 2 { KEYS + index } else { index }).to_string();
        if index % 3 == 0 {
            write(&mut sim, a, carts.delete(&key)).unwrap();
            model.remove(&key);
        } else {
            write(&mut sim, a, carts.set(&key, &value(!index))).unwrap();
            model.insert(key, value(!index));
        }
    }
    // Returns whether the restarted replica equals the model, and the bytes in both directions.
    let mut restart = |loss, bug: Option<Bug>| {
        sim.links_mut().loss = loss;
        let (before, peer) = (sim.bytes_of(sim.host(a)), sim.start("b"));
        let bugs = &mut sim.processes[peer.0].station.peer.services.replicas.bugs;
        bug.into_iter().for_each(|bug| bugs.add(bug, true));
        let copy = sim.replicated_from(peer, "carts", 64 << 20, &path).unwrap();
        sim.run_until("the replica opens", Duration::from_secs(60), |_| copy.state().is_whole);
        let is_equal = copy.len() == model.len()
            && model.iter().all(|(key, value)| copy.get(key).unwrap().as_ref() == Some(value));
        let bytes = sim.bytes_of(sim.host(a)) - before;
        sim.crash(peer);
        sim.run_for(Duration::from_secs(30));
        (is_equal, bytes)
    };
    let bytes_max = 3 * CHANGES * VALUE_BYTES;
    for loss in [0.0, 0.1] {
        let (is_equal, bytes) = restart(loss, None);
        assert!(is_equal && bytes < bytes_max, "{bytes} bytes with a loss of {loss}");
    }
    assert!(!restart(0.0, Some(Bug::TrustsTwigs)).0);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn restart_fetches_expiring_values_only_if_its_clock_is_wrong() {
    const TTL: Duration = Duration::from_secs(9_000);
    let dir = tempfile::tempdir().unwrap();
    let (path, keys) = (dir.path().join("carts"), 5_000);
    let (mut sim, [a], [carts]) = replicated_mesh(["a"]);
    for chunk in Vec::from_iter((0..keys).map(|key| (key.to_string(), value(key)))).chunks(500) {
        finish(&mut sim, a, carts.set_many(chunk.to_vec()).ttl(TTL).into_future()).unwrap();
    }
    finish(&mut sim, a, carts.snapshot()).unwrap().write_to(&path).unwrap();
    for error in [Duration::ZERO, TTL / 2, TTL * 2] {
        let mut options = StartOptions::new(format!("b{}", error.as_secs()));
        options.calendar_wrong = (error, false);
        let (before, peer) = (sim.bytes_of(sim.host(a)), sim.start_with(options));
        let copy = sim.replicated_from(peer, "carts", 64 << 20, &path).unwrap();
        sim.run_until("the replica opens", Duration::from_secs(60), |_| copy.state().is_whole);
        let bytes = sim.bytes_of(sim.host(a)) - before;
        assert_eq!(bytes < keys * VALUE_BYTES / 10, error.is_zero(), "{bytes} bytes");
        let left = |key: u64| copy.meta(key.to_string()).unwrap().unwrap().ends_in.unwrap();
        assert!((0..keys).all(|key| left(key) > TTL * 9 / 10));
        sim.crash(peer);
        sim.run_for(Duration::from_secs(30));
    }
}
