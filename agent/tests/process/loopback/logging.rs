//! A mesh keeps running when the application's `tracing` subscriber panics or blocks.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread;

use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber, subscriber};
use weft::Mesh;

use super::{eventually, peer, start, wait_for_applied, wait_for_membership, wait_for_status};

/// Whether the subscriber blocks forever instead of panicking.
static BLOCKS: AtomicBool = AtomicBool::new(false);
/// Number of events on which the subscriber has blocked.
static BLOCKED: AtomicUsize = AtomicUsize::new(0);

struct FaultySubscriber;

impl Subscriber for FaultySubscriber {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}

    fn event(&self, _: &Event<'_>) {
        if BLOCKS.load(Relaxed) {
            BLOCKED.fetch_add(1, Relaxed);
            loop {
                thread::park();
            }
        }
        std::panic::resume_unwind(Box::new("injected subscriber panic"));
    }
}

fn events_lost_to_panics(mesh: &Mesh) -> u64 {
    let lost = mesh.metrics().log_events_lost;
    lost.iter().filter(|(reason, _)| *reason == "panicked").map(|(_, count)| count).sum()
}

/// Adds a peer, which makes every member log an event, and checks that an invalidation reaches all
/// of them.
async fn add_peer(meshes: &mut Vec<Mesh>) {
    let seed = meshes[0].status().addr.to_string();
    let name = format!("peer-{}", meshes.len());
    meshes.push(start(peer("rude", &name).seed(seed)).await);
    wait_for_membership(meshes).await;
    let (first, others) = meshes.split_first().expect("at least one mesh");
    first.invalidate("users", "ann").await.expect("mesh is running");
    for other in others {
        // One record per added peer.
        wait_for_applied(other, "peer-0", others.len() as u64).await;
    }
    let uptime = first.status().uptime_ms;
    wait_for_status(first, "the status is refreshed", |status| status.uptime_ms > uptime).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mesh_survives_a_panicking_or_blocking_subscriber() {
    subscriber::set_global_default(FaultySubscriber).expect("no subscriber is set yet");
    let mut meshes = vec![start(peer("rude", "peer-0")).await];
    add_peer(&mut meshes).await;
    eventually("the subscriber panics", || events_lost_to_panics(&meshes[0]) > 0).await;

    BLOCKS.store(true, Relaxed);
    add_peer(&mut meshes).await;
    eventually("the subscriber blocks", || BLOCKED.load(Relaxed) == 1).await;
    add_peer(&mut meshes).await;
    assert!(meshes[0].leave().await.confirmed);
    assert_eq!(BLOCKED.load(Relaxed), 1, "only one thread is blocked");
}
