//! A region that restarts as a whole, or with other settings, does not harm the values of another.

use super::tests::{FROM, SECOND, TO};
use super::*;
use crate::replicated::ReplicatedWrite;
use crate::sim::tests::replicated::finish;

impl World {
    /// Runs a replicated write of the importing region to completion.
    fn write_remote_cart(
        &mut self,
        index: usize,
        write: impl FnOnce(&Replicated<Vec<u8>>) -> ReplicatedWrite<'_>,
    ) {
        let Region { sim, replicas, .. } = &mut self.regions[TO];
        finish(sim, PeerAt(index), write(&replicas[index]).into_future()).unwrap();
        self.run_for(SECOND);
    }

    /// Returns the distinct values that the replicas of all regions have for a key.
    fn carts(&self, key: &str) -> Vec<Option<Vec<u8>>> {
        let replicas = self.regions.iter().flat_map(|region| &region.replicas);
        let mut values: Vec<_> = replicas.map(|replica| replica.get(key).unwrap()).collect();
        values.dedup();
        values
    }
}

/// Empties all replicas of one region, which then write before the link is back.
fn restart_region(trusts_own_region: bool) -> World {
    let mut world = World::unlinked((1, 3), RegionConfig::default());
    world.run_with_queries(4 * SECOND);
    for key in ["counter", "deleted"] {
        world.write_cart(2, |replica| replica.set(key, &vec![100]));
    }
    for process in &mut world.regions[TO].sim.processes {
        process.station.peer.services.replicas.bugs.add(Bug::TrustsOwnRegion, trusts_own_region);
    }
    world.reopen_carts(TO, |builder| builder);
    world.write_remote_cart(1, |replica| replica.set("counter", &vec![1]));
    world.write_remote_cart(2, |replica| replica.delete("deleted"));
    // The writes of the region are still ordered among themselves.
    for (index, value) in [(0, 1), (2, 2), (1, 3), (0, 4)] {
        world.write_remote_cart(index, |replica| replica.set("own", &vec![value]));
    }
    world.run_with_queries(20 * SECOND);
    world
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn region_that_restarts_empty_replaces_no_unseen_value() {
    let mut world = restart_region(false);
    let values = ["counter", "deleted", "own"].map(|key| world.carts(key));
    assert_eq!(values, [100, 100, 4].map(|value| [Some(vec![value])]));
    for index in 0..3 {
        world.write_cart(2, |replica| replica.set("counter", &vec![101]));
        world.run_with_queries(2 * SECOND);
        world.write_remote_cart(index, |replica| replica.set("counter", &vec![102]));
        world.run_with_queries(2 * SECOND);
        assert_eq!(world.carts("counter"), [Some(vec![102])], "written on replica {index}");
    }
}

#[test]
fn region_that_trusts_itself_after_a_restart_replaces_unseen_values() {
    let world = restart_region(true);
    assert_eq!(["counter", "deleted"].map(|key| world.carts(key)), [[Some(vec![1])], [None]]);
}

#[test]
fn clear_in_a_region_with_another_schema_removes_no_causal_write() {
    let mut world = World::unlinked((1, 3), RegionConfig::default());
    world.reopen_carts(FROM, |builder| builder.causal());
    world.run_with_queries(5 * SECOND);
    world.write_cart(2, |replica| replica.set("ann", &vec![1]));
    world.write_remote_cart(2, Replicated::clear);
    world.run_with_queries(5 * SECOND);
    assert_eq!(world.regions[FROM].replicas[2].get("ann").unwrap(), Some(vec![1]));
}
