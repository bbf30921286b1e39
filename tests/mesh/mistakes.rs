//! Mistakes in a simulated test end in a panic or an error, not in a hang or a false pass.

use std::time::Duration;

use futures_util::FutureExt as _;
use weft::Mesh;
use weft::sim::{PeerAt, Sim};

const SECOND: Duration = Duration::from_secs(1);

fn start(sim: &mut Sim, name: &str) -> (PeerAt, Mesh) {
    let peer = sim.start_mesh(Mesh::builder("shop").name(name).seed("a:7946"));
    sim.run_for(3 * SECOND);
    (peer, sim.mesh(peer))
}

#[tokio::test]
#[should_panic(expected = "use `#[test]`")]
async fn simulated_mesh_refuses_a_tokio_runtime() {
    start(&mut Sim::new(1), "a");
}

#[test]
fn time_advances_while_a_future_yields() {
    let mut sim = Sim::new(1);
    let (_, mesh) = start(&mut sim, "a");
    let (runtime, began) = (mesh.runtime(), mesh.runtime().now());
    sim.block_on(async {
        for _ in 0..100_000 {
            runtime.yield_now().await;
        }
    });
    assert!(runtime.since(began) > SECOND);
}

#[test]
#[should_panic(expected = "never lets virtual time advance")]
fn loop_of_empty_sleeps_is_reported() {
    let mut sim = Sim::new(1);
    let (_, mesh) = start(&mut sim, "a");
    sim.block_on(async {
        for _ in 0..2_000_000 {
            mesh.runtime().sleep(Duration::ZERO).await;
        }
    });
}

#[test]
fn mesh_stops_with_its_simulation() {
    let (_, mesh) = start(&mut Sim::new(1), "a");
    assert!(mesh.invalidate("users", "ann").into_future().now_or_never().unwrap().is_err());
}

#[test]
#[should_panic(expected = "is still leaving")]
fn restart_waits_for_the_previous_process() {
    let mut sim = Sim::new(1);
    let (peer, _) = start(&mut sim, "a");
    sim.leave(peer);
    start(&mut sim, "a");
}
