//! Waits for other peers that are refused, queued, or cover more writers than a token can name.

use std::time::Duration;

use crate::invalidation::AckError;
use crate::sim::{PeerAt, Sim};
use crate::{ConsistencyToken, EntryOptions, Mesh, Tier};

pub(super) const SECOND: Duration = Duration::from_secs(1);

pub(super) fn fleet<const N: usize>() -> (Sim, [Mesh; N]) {
    let mut sim = Sim::new(1);
    let meshes = std::array::from_fn(|index| {
        let builder = Mesh::builder("shop").name(format!("p{index}")).seed("p0:7946");
        let peer = sim.start_mesh(builder);
        sim.mesh(peer)
    });
    sim.run_for(5 * SECOND);
    (sim, meshes)
}

#[test]
fn failed_check_discards_the_invalidation_unless_it_is_published_regardless() {
    let (mut sim, meshes) = fleet::<2>();
    let caches = meshes.map(|mesh| mesh.cache::<u8>("users").unwrap());
    assert!(caches.iter().all(|cache| cache.reserve("ann").fill(1)));
    let acked = || caches[0].invalidate("ann").acked(2);
    for (wait, expected) in [(acked(), Some(1)), (acked().publish_regardless(), None)] {
        assert_eq!(wait.check(), Err(AckError::TooFewPeers { wanted: 2, live: 1 }));
        drop(wait);
        sim.run_for(SECOND);
        assert_eq!(caches.each_ref().map(|cache| cache.get("ann")), [expected; 2]);
    }
}

#[test]
fn immediate_write_times_out_behind_a_queue() {
    let (mut sim, [mesh, _]) = fleet();
    let users = mesh.cache_builder::<u8>("users").tier(Tier::Immediate);
    let users = users.immediate_timeout(SECOND / 10).build().unwrap();
    sim.pause(PeerAt(1), true);
    let mut keys = 0_u32..;
    while sim.queue(PeerAt(0)).len() == 0 {
        keys.by_ref()
            .take(10_000)
            .for_each(|key| users.invalidate(key.to_le_bytes()).try_now().unwrap());
        sim.run_for(SECOND / 100);
    }
    let (write, start) = (users.begin_write("ann").try_now().unwrap(), sim.now());
    let error = sim.block_on(write.commit(1, &EntryOptions::new())).unwrap_err();
    assert_eq!((error.peers, (sim.now() - start).as_millis() / 10), (vec!["p1".to_owned()], 10));
    assert!(sim.queue(PeerAt(0)).len() > 0, "the write should still be queued");
}

#[test]
fn exhaustive_token_covers_more_writers_than_it_names() {
    let (mut sim, meshes) = fleet::<19>();
    let [issuer, reader, first, others @ ..] = &meshes;
    let users = reader.cache::<u8>("users").unwrap();
    assert!(users.reserve("ann").fill(1));
    sim.cut(2, 1, true);
    first.invalidate("users", "ann").try_now().unwrap();
    sim.run_for(SECOND / 1_000);
    others.iter().for_each(|mesh| mesh.invalidate("users", "bob").try_now().unwrap());
    sim.run_for(SECOND / 1_000);
    let token = sim.block_on(issuer.token()).unwrap();
    let exhaustive: ConsistencyToken = token.clone().exhaustive().to_string().parse().unwrap();
    for (token, expected) in [(token, Some(1)), (exhaustive, None)] {
        assert_eq!(sim.block_on(users.get_at_least("ann", &token, 5 * SECOND)), Ok(expected));
    }
}
