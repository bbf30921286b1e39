//! Scripted scenarios with a namespace that is limited to `eu` and `us`.

use weft_proto::id::Namespace;
use weft_proto::wire::note::Note;
use weft_proto::wire::record::RecordKind;
use weft_proto::wire::value::{Tags, ValueChange, ValueRecord};

use super::tests::SECOND;
use super::*;
use crate::ops::forward;
use crate::publish::Outgoing;
use crate::sim::tests::replicated::finish;

const EU: usize = 1;
const US: usize = 2;
const WRITER: PeerAt = PeerAt(1);

/// Returns `hub`, `eu` and `us` without links.
fn three_regions(is_star: bool, config: RegionConfig) -> World {
    let mut rng = Draw::new(1);
    let regions = NAMES[..3].iter().map(|name| Region::new(name, (1, 2), config, &mut rng));
    let mut world = World::from_regions(regions.collect(), config, rng);
    (world.size, world.is_star) = (Size::Small, is_star);
    world.heal();
    world.run_for(5 * SECOND);
    world
}

fn write(world: &mut World, writer: (usize, PeerAt)) {
    world.change_vault(writer, None);
    for _ in 0..2 {
        world.poll_writes();
        world.run_for(SECOND);
    }
}

/// Links the regions. `eu` writes before the links are up, and both listed regions afterwards.
fn run_scenario(is_star: bool, config: RegionConfig) -> World {
    let config = RegionConfig { listed: Listed(1 << EU | 1 << US), ..config };
    let mut world = three_regions(is_star, config);
    write(&mut world, (EU, WRITER));
    // Gateways reconnect once they have learned the routes.
    world.run_with_queries(10 * SECOND);
    write(&mut world, (EU, WRITER));
    write(&mut world, (US, WRITER));
    world.run_for(3 * SECOND);
    world
}

fn value_counts(world: &World) -> Vec<usize> {
    world.regions.iter().map(|region| region.vaults[WRITER.0].len()).collect()
}

#[test]
fn limited_values_reach_only_listed_regions() {
    let world = run_scenario(false, RegionConfig::default());
    assert_eq!((world.check_residency(), value_counts(&world)), (vec![], vec![0, 3, 3]));
}

#[test]
fn limited_values_do_not_pass_through_an_unlisted_hub() {
    let world = run_scenario(true, RegionConfig::default());
    assert_eq!((world.check_residency(), value_counts(&world)), (vec![], vec![0, 2, 1]));
}

/// Publishes a value in `eu` with `note` in place of the namespace's own.
fn publish_with_note(world: &mut World, value: &[u8], note: Option<Note>) {
    let sim = &mut world.regions[EU].sim;
    let mesh = sim.mesh(WRITER);
    let (registry, publisher) = mesh.parts();
    let change = ValueChange::Set { lives_ms: 0, tags: Tags::default(), value };
    let record = Outgoing {
        kind: RecordKind::Value,
        namespace: Namespace::new(residency::NAMESPACE).expect("valid name"),
        hash: publisher.hash(b"old"),
        text: ValueRecord { version: 1, key: b"old", of: None, change }.text().map(Into::into),
        note: note.map(Arc::new),
        others: Box::default(),
        change: None,
    };
    finish(sim, WRITER, forward(registry, publisher, vec![record])).expect("the peer runs");
}

#[test]
fn limited_value_written_without_the_list_reaches_no_unlisted_region() {
    let mut world = run_scenario(false, RegionConfig::default());
    publish_with_note(&mut world, residency::MARKER, None);
    world.run_for(3 * SECOND);
    assert_eq!((world.check_residency(), value_counts(&world)[EU]), (vec![], 4));
}

#[test]
fn checker_detects_limited_values_in_transit() {
    let config = RegionConfig::with_bug(Bug::ValuesTransit);
    let findings = run_scenario(true, config).check_residency();
    assert_eq!(findings, ["a frame carried a restricted value to hub"]);
}

#[test]
fn checker_detects_anti_entropy_with_an_unlisted_region() {
    let config = RegionConfig::with_bug(Bug::TrustsRequester);
    let findings = run_scenario(false, config).check_residency();
    assert!(findings.contains(&"anti-entropy carried a restricted value to hub".to_owned()));
}

/// The gateway of `eu` opens the namespace without its list, while it cannot reach the writer. `us`
/// has no list either, so it would accept the values.
fn run_gateway_without_list(config: RegionConfig) -> World {
    const GATEWAY: PeerAt = PeerAt(0);
    let mut world = three_regions(false, RegionConfig { listed: Listed(1 << EU), ..config });
    write(&mut world, (EU, WRITER));
    world.regions[EU].sim.split(&[0], &[1], true);
    world.regions[US].vaults.truncate(1);
    for region in [EU, US] {
        world.regions[region].vaults.remove(GATEWAY.0);
        world.run_for(SECOND);
        let Region { sim, vaults, .. } = &mut world.regions[region];
        vaults.insert(GATEWAY.0, sim.replicated(GATEWAY, residency::NAMESPACE, usize::MAX));
    }
    world.run_for(15 * SECOND);
    assert!(world.regions[EU].vaults[GATEWAY.0].state().is_whole);
    world.regions[EU].sim.mend();
    world.run_with_queries(15 * SECOND);
    [WRITER, GATEWAY].into_iter().for_each(|peer| write(&mut world, (EU, peer)));
    world.run_for(30 * SECOND);
    world
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn gateway_without_the_list_neither_keeps_nor_exports_values() {
    let world = run_gateway_without_list(RegionConfig::default());
    let counts =
        |region: usize| Vec::from_iter(world.regions[region].vaults.iter().map(|it| it.len()));
    assert_eq!((world.wiretap.findings(), counts(EU), counts(US)), (vec![], vec![1, 2], vec![0]));
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn checker_detects_a_gateway_that_ignores_other_lists() {
    let config = RegionConfig { other_lists_ignored: true, ..RegionConfig::default() };
    assert_ne!(run_gateway_without_list(config).wiretap.findings(), [""; 0]);
}
