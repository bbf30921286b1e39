//! Gateways that fail over just after they have started.

use std::time::Duration;

use weft_test_support::seeds::long_sweep;

use crate::region::Gateway;
use crate::sim::{Draw, Sim};
use crate::{Cache, Key, Mesh};

const TIMEOUT: Duration = Duration::from_secs(30);
const REGIONS: [&str; 2] = ["us", "eu"];

fn start_region(sim: &mut Sim, region: &str) -> [Mesh; 3] {
    [0, 1, 2].map(|index| {
        let builder = Mesh::builder("shop").region(region).separate_regions();
        let seed = (index > 0).then(|| format!("{region}-0:7946"));
        let peer = sim.start_mesh(builder.name(format!("{region}-{index}")).seeds(seed));
        let mesh = sim.mesh(peer);
        assert!(sim.block_on(mesh.ready()));
        mesh
    })
}

fn start_gateway(sim: &mut Sim, mesh: &Mesh, other: &str) -> Gateway {
    let builder = Gateway::builder(mesh).carry(["users"]).link(other, Key::from_bytes([7; 32]));
    let builder = match other {
        "us" => builder.dial("us", "us-0:7947").dial("us", "us-1:7947"),
        _ => builder.listen(([0, 0, 0, 0], 7_947).into()),
    };
    sim.block_on(builder.start()).expect("valid settings")
}

/// Invalidates a key in each direction.
fn exchange(sim: &mut Sim, [us, eu]: &[Cache<u8>; 2], key: u8) {
    for (from, to, key) in [(eu, us, [key, 0]), (us, eu, [key, 1])] {
        assert!(to.reserve(key).fill(1));
        sim.block_on(from.invalidate(key)).expect("a running peer");
        sim.run_until("the invalidation arrives", TIMEOUT, |_| to.get(key).is_none());
    }
}

/// Returns the values of an unchanged key after each region has lost a gateway.
fn kept_values(seed: u64) -> [Option<u8>; 2] {
    let (mut sim, mut rng) = (Sim::new(seed), Draw::new(seed));
    let meshes = REGIONS.map(|region| start_region(&mut sim, region));
    let caches = meshes.each_ref().map(|it| it[2].cache("users").expect("a valid cache"));
    let mut gateways = [0, 1].map(|side| {
        Vec::from_iter(meshes[side][..2].iter().map(|mesh| {
            let delay_max = Duration::from_millis(*rng.pick(&[1, 20, 400]));
            sim.run_for(rng.time(Duration::ZERO..delay_max));
            start_gateway(&mut sim, mesh, REGIONS[1 - side])
        }))
    });
    sim.run_until("the links begin with a flush", TIMEOUT, |_| {
        gateways.iter().all(|side| side.iter().any(|it| it.status().cleared > 0))
    });
    (0..2).for_each(|key| exchange(&mut sim, &caches, key));
    assert!(caches.iter().all(|cache| cache.reserve("kept").fill(1)));
    for (key, side) in (2..).zip(gateways.iter_mut().rev()) {
        drop(side.remove(rng.below(2)));
        exchange(&mut sim, &caches, key);
    }
    caches.map(|cache| cache.get("kept"))
}

#[test]
fn early_failover_keeps_unchanged_keys() {
    let outcomes = long_sweep(0..4, 0..40).map(|seed| (seed, kept_values(seed)));
    assert_eq!(Vec::from_iter(outcomes.filter(|(_, kept)| *kept != [Some(1); 2])), []);
}
