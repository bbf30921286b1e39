//! Shutdown, and use without a runtime: the library's futures need no timer or reactor from the
//! executor that polls them.

use std::net::SocketAddr;

use pollster::block_on;
use weft::{Mesh, MeshBuilder, WatchFilter, new_key};
use weft_test_support::{ports, wait_until};

use crate::support::TIMEOUT;

fn peer(name: &str, addr: SocketAddr) -> MeshBuilder {
    Mesh::builder("stopping").name(name).bind(addr)
}

#[test]
fn port_is_released_when_leave_returns() {
    let addr = ports::reserve();
    for round in 0..50 {
        let mesh = block_on(peer("again", addr).start());
        let mesh = mesh.unwrap_or_else(|error| panic!("round {round}: {error}"));
        block_on(mesh.leave());
    }
}

#[test]
fn port_is_released_after_the_last_handle_is_dropped() {
    let addr = ports::reserve();
    let mesh = block_on(peer("dropped", addr).start()).expect("the port is free");
    // Abandoned requests must not keep the event loop from noticing the shutdown.
    for _ in 0..1_000 {
        let waker = std::task::Waker::noop();
        let mut abandoned = std::pin::pin!(mesh.refresh());
        let _ = abandoned.as_mut().poll(&mut std::task::Context::from_waker(waker));
    }
    drop(mesh);
    wait_until("the port is free", TIMEOUT, || std::net::UdpSocket::bind(addr).is_ok());
}

#[test]
fn pending_futures_that_are_never_polled_block_no_other_call() {
    let mesh = block_on(peer("held", ports::reserve()).start()).expect("start the mesh");
    let waker = std::task::Waker::noop();
    // Far more than the event loop handles in one iteration.
    let mut pending: Vec<_> = (0..10_000).map(|_| Box::pin(mesh.refresh())).collect();
    for call in &mut pending {
        let _ = call.as_mut().poll(&mut std::task::Context::from_waker(waker));
    }
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    let other = mesh.clone();
    std::thread::spawn(move || {
        let forgotten = block_on(other.forget("nobody"));
        block_on(other.refresh());
        sender.send(forgotten).expect("the receiver is alive");
    });
    assert_eq!(receiver.recv_timeout(TIMEOUT), Ok(Ok(0)));
}

#[test]
fn every_call_works_without_a_runtime() {
    let (old, new) = (new_key().expect("randomness"), new_key().expect("randomness"));
    let first =
        block_on(peer("first", ports::reserve()).key(old.clone()).start()).expect("start the mesh");
    let seed = first.status().addr.to_string();
    let second = peer("second", ports::reserve()).key(old.clone()).seed(seed);
    let second = block_on(second.start()).expect("start the mesh");
    let meshes = [first, second];
    wait_until("membership converges", TIMEOUT, || {
        meshes.iter().all(|mesh| mesh.status().members_alive == 2 && mesh.status().joined)
    });

    let users = meshes.each_ref().map(|mesh| mesh.cache::<u32>("users").expect("open the cache"));
    let mut watch = block_on(meshes[1].watch(WatchFilter::default()));
    let loaded = users[1].get_or_load("ann", async || Ok::<_, std::io::Error>(1));
    assert_eq!(block_on(loaded).expect("load the value"), 1);
    block_on(users[0].invalidate("ann").into_future()).expect("mesh is running");
    let token = block_on(meshes[0].token()).expect("mesh is running");
    assert_eq!(block_on(users[1].get_at_least("ann", &token, TIMEOUT)), Ok(None));
    assert!(block_on(watch.next()).is_some());
    assert_eq!(block_on(meshes[0].forget("nobody")), Ok(0));
    block_on(meshes[0].refresh());

    for mesh in &meshes {
        block_on(mesh.add_key(new.clone())).expect("add the key");
    }
    for mesh in &meshes {
        block_on(mesh.use_key(new.id())).expect("use the key");
    }
    for mesh in &meshes {
        block_on(mesh.drop_key(old.id())).expect("drop the key");
    }
    let [first, second] = meshes;
    let report = block_on(first.leave());
    assert!(report.confirmed, "{report:?}");
    block_on(second.leave());
}
