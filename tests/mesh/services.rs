//! The life of a simulated process, as code that holds its `Mesh` sees it.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use weft::sim::{PeerAt, Sim};
use weft::{Mesh, MeshBuilder};

const SECOND: Duration = Duration::from_secs(1);

fn peer(name: &str) -> MeshBuilder {
    Mesh::builder("shop").name(name).seed("a:7946")
}

fn start(sim: &mut Sim, builder: MeshBuilder) -> (PeerAt, Mesh) {
    let peer = sim.start_mesh(builder);
    (peer, sim.mesh(peer))
}

#[test]
fn tasks_stop_while_paused_and_end_with_their_process() {
    let mut sim = Sim::new(1);
    let ((a, mesh), ticks) = (start(&mut sim, peer("a")), Arc::new(AtomicU32::new(0)));
    let (runtime, counter) = (mesh.runtime().clone(), Arc::clone(&ticks));
    let task = mesh.runtime().spawn(async move {
        loop {
            runtime.sleep(SECOND).await;
            counter.fetch_add(1, Relaxed);
        }
    });
    sim.run_for(3 * SECOND);
    sim.pause(a, true);
    sim.run_for(5 * SECOND);
    assert_eq!(ticks.load(Relaxed), 3);
    sim.pause(a, false);
    sim.run_for(SECOND);
    assert_eq!(ticks.load(Relaxed), 5);
    sim.crash(a);
    assert_eq!((sim.block_on(task), mesh.is_running()), (None::<()>, false));
    assert_eq!(Arc::strong_count(&ticks), 1);
}

#[test]
fn peer_is_unready_until_its_seed_and_members_exist() {
    let mut sim = Sim::new(1);
    let (_, b) = start(&mut sim, peer("b").min_members(2));
    sim.run_for(30 * SECOND);
    let closed = b.gates().into_iter().filter(|gate| !gate.open);
    assert_eq!(Vec::from_iter(closed.map(|gate| gate.name)), ["members"]);
    start(&mut sim, peer("a"));
    assert!(sim.block_on(b.ready()));
}

#[test]
fn leaving_delivers_queued_records_and_ends_the_process() {
    let mut sim = Sim::new(1);
    let [(_, a), (peer_b, b)] = ["a", "b"].map(|name| start(&mut sim, peer(name)));
    sim.run_for(3 * SECOND);
    let users = a.cache::<u32>("users").unwrap();
    assert!(users.reserve("ann").fill(1));
    b.invalidate("users", "ann").try_now().unwrap();
    assert!(sim.block_on(b.leave()).confirmed);
    assert_eq!((users.get("ann"), sim.is_alive(peer_b)), (None, false));
    assert_eq!(a.status().members_alive, 1);

    let (restarted, _) = start(&mut sim, peer("b"));
    assert_eq!(sim.host(restarted), sim.host(peer_b));
    assert!(sim.block_on(a.wait_for(|status| status.members_alive == 2)).is_some());
}

#[test]
fn peer_that_is_left_alone_shows_a_stream_end_and_disappear() {
    let mut sim = Sim::new(1);
    let [(_, a), (_, b)] = ["a", "b"].map(|name| start(&mut sim, peer(name)));
    sim.run_for(30 * SECOND);
    b.invalidate("users", "ann").try_now().unwrap();
    sim.block_on(b.leave());
    sim.block_on(a.wait_for(|status| status.streams.iter().any(|it| it.ended))).unwrap();
    sim.block_on(a.wait_for(|status| status.streams.len() == 1)).unwrap();
}

#[test]
fn bounded_staleness_serves_old_entries_while_the_horizon_is_fresh() {
    let mut sim = Sim::new(1);
    let [(_, a), (_, b)] = ["a", "b"].map(|name| start(&mut sim, peer(name)));
    sim.run_for(3 * SECOND);
    let bounded = b.cache_builder::<u32>("users").max_staleness(5 * SECOND).build().unwrap();
    assert!(bounded.reserve("key").fill(1));
    sim.run_for(8 * SECOND);
    assert_eq!(bounded.get("key"), Some(1));
    sim.block_on(a.invalidate("users", "key").acked(1)).unwrap();
    assert_eq!(bounded.get("key"), None);
}

#[test]
fn lock_of_a_peer_that_leaves_passes_to_the_next() {
    let mut sim = Sim::new(1);
    let (_, voter) = start(&mut sim, peer("a").voters(["a"]).strong_dir("unused"));
    let (_, client) = start(&mut sim, peer("b"));
    let guard = sim.block_on(client.lock("job").acquire()).unwrap();
    assert!(sim.block_on(voter.lock("job").try_acquire()).unwrap().is_none());
    drop(guard);
    sim.block_on(client.leave());
    assert!(sim.block_on(voter.lock("job").try_acquire()).unwrap().is_some());
}

#[tokio::test]
async fn simulation_without_services_runs_inside_a_tokio_runtime() {
    let mut sim = Sim::new(1);
    let peer = sim.start("a");
    // More waits than a tokio task has budget for.
    for _ in 0..1_000 {
        assert!(sim.block_on(sim.token(peer)).is_ok());
    }
}
