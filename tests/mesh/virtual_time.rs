//! Runs an async test against simulated peers, which it can start as it goes.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use weft::sim::{PeerAt, Sim};
use weft::{Mesh, MeshBuilder};

/// The longest virtual time that a test waits for one condition.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The longest virtual time that a whole test takes.
const TEST_TIMEOUT: Duration = Duration::from_secs(600);

thread_local! {
    static SIM: RefCell<Sim> = RefCell::new(Sim::new(1));
}

/// Declares a test for each of these async functions.
macro_rules! simulated {
    ($($test:ident),* $(,)?) => {
        mod simulated {
            $(#[test]
            fn $test() {
                crate::virtual_time::run(super::$test());
            })*
        }
    };
}
pub(crate) use simulated;

pub(crate) fn run(test: impl Future<Output = ()>) {
    let mut test = pin!(test);
    while test.as_mut().now_or_never().is_none() {
        assert!(now() < TEST_TIMEOUT, "the test did not complete");
        SIM.with_borrow_mut(|sim| sim.run_for(Duration::from_millis(1)));
    }
}

pub(crate) fn now() -> Duration {
    SIM.with_borrow(Sim::now)
}

pub(crate) async fn sleep(time: Duration) {
    let end = now() + time;
    poll_fn(|context| {
        context.waker().wake_by_ref();
        if now() >= end { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

pub(crate) async fn eventually(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = now() + TIMEOUT;
    while !condition() {
        assert!(now() < deadline, "timed out: {description}");
        sleep(POLL_INTERVAL).await;
    }
}

pub(crate) fn peer(cluster: &str, name: &str) -> MeshBuilder {
    Mesh::builder(cluster).name(name)
}

pub(crate) async fn start(builder: MeshBuilder) -> Mesh {
    // Peers that start at the same instant would have the same generation.
    sleep(Duration::from_millis(1)).await;
    SIM.with_borrow_mut(|sim| {
        let peer = sim.start_mesh(builder);
        sim.mesh(peer)
    })
}

/// Starts meshes with the first as their seed, and waits until they all see each other.
pub(crate) async fn start_cluster<const N: usize>(builders: [MeshBuilder; N]) -> [Mesh; N] {
    let mut meshes: Vec<Mesh> = Vec::new();
    for builder in builders {
        let seed = meshes.first().map(|first| first.status().addr.to_string());
        meshes.push(start(builder.seeds(seed)).await);
    }
    wait_for_membership(&meshes).await;
    meshes.try_into().expect("one mesh per builder")
}

/// Waits until each mesh sees exactly as many live members as there are meshes.
pub(crate) async fn wait_for_membership(meshes: &[Mesh]) {
    let is_complete = |mesh: &Mesh| {
        let status = mesh.status();
        status.members_alive == meshes.len() && (status.joined || meshes.len() == 1)
    };
    eventually("membership converges", || meshes.iter().all(is_complete)).await;
}

fn process_of(mesh: &Mesh) -> PeerAt {
    let addr = mesh.status().addr;
    SIM.with_borrow(|sim| sim.live().find(|&peer| sim.node(peer).config().addr == addr).unwrap())
}

pub(crate) fn crash(mesh: &Mesh) {
    let peer = process_of(mesh);
    SIM.with_borrow_mut(|sim| sim.crash(peer));
}

/// Drops all traffic between the hosts of two peers.
pub(crate) fn cut(meshes: [&Mesh; 2]) {
    let [a, b] = meshes.map(process_of);
    SIM.with_borrow_mut(|sim| sim.split(&[sim.host(a)], &[sim.host(b)], true));
}
