//! Runs the causal workload in several regions, under the faults of gateways and links.
//!
//! Every process writes, including gateways, which may crash with the only copy of a write.

use std::time::Duration;

use super::replicated::NAMESPACE;
use super::{
    CHECK_INTERVAL, HEAL_TIMEOUT, HEALED_TICK, RegionConfig, Size, TICK, WORKLOAD_DURATION, World,
};
use crate::sim::causal::{CausalBug, Outcome, Workload};
use crate::sim::findings::catch_panic;

/// The time that the first replicas need to establish that there are no others.
const WARM_UP: Duration = Duration::from_secs(4);

/// Runs one seed of the causal workload across regions, optionally with an injected bug.
#[must_use]
pub fn play_causal(seed: u64, bug: Option<CausalBug>, size: Size) -> Outcome {
    catch_panic(|| run(seed, bug, size)).unwrap_or_else(Outcome::failed)
}

fn run(seed: u64, bug: Option<CausalBug>, size: Size) -> Outcome {
    let config = RegionConfig { is_causal: true, ..RegionConfig::default() };
    let mut world = World::new(seed, config, size);
    let mut workload = Workload::new(NAMESPACE, seed, bug);
    world.maintain(&mut workload);
    world.tick(WARM_UP);
    let mut end = world.now + WORKLOAD_DURATION;
    if size == Size::Small {
        world.link_all();
        end = world.now + WORKLOAD_DURATION / 2;
    }
    while world.now < end && !workload.has_failed() {
        world.tick(TICK);
        world.inject_faults();
        world.maintain(&mut workload);
        world.drive_links();
        for (index, region) in world.regions.iter_mut().enumerate() {
            // A gateway keeps its namespaces open for as long as it runs.
            workload.act((index, &mut region.sim), TICK, region.gateways);
        }
    }
    world.heal();
    let (deadline, mut checked_at) = (world.now + HEAL_TIMEOUT, world.now);
    let mut converged = Err("the regions were never compared".to_owned());
    while converged.is_err() && world.now < deadline && !workload.has_failed() {
        world.tick(HEALED_TICK);
        world.maintain(&mut workload);
        world.drive_links();
        world.link_all();
        if world.now >= checked_at + CHECK_INTERVAL {
            checked_at = world.now;
            converged = workload.check_converged(|index| &world.regions[index].sim);
        }
    }
    workload.finish(converged)
}

impl World {
    fn maintain(&mut self, workload: &mut Workload) {
        for (index, region) in self.regions.iter_mut().enumerate() {
            workload.maintain(index, &mut region.sim);
        }
    }
}
