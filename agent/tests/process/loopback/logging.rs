//! A program whose `tracing` subscriber misbehaves: the mesh goes on.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread;

use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber, subscriber};
use weft::Mesh;

use super::{all_see_each_other, applies, eventually, peer, shows, start};

/// Whether it blocks for ever; else it panics.
static BLOCKS: AtomicBool = AtomicBool::new(false);
/// Events that it does so at.
static BLOCKED: AtomicUsize = AtomicUsize::new(0);

struct Rude;

impl Subscriber for Rude {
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
        std::panic::resume_unwind(Box::new("as a subscriber may"));
    }
}

fn panicked(mesh: &Mesh) -> u64 {
    let lost = mesh.metrics().log_events_lost;
    lost.iter().filter(|(reason, _)| *reason == "panicked").map(|(_, count)| count).sum()
}

/// Adds a peer, which is an event at each, and has an invalidation arrive everywhere.
async fn grows(meshes: &mut Vec<Mesh>) {
    let seed = meshes[0].status().addr.to_string();
    let name = format!("peer-{}", meshes.len());
    meshes.push(start(peer("rude", &name).seed(seed)).await);
    all_see_each_other(meshes).await;
    let (first, others) = meshes.split_first().expect("there is one");
    first.invalidate("users", "ann").await.expect("it runs");
    for other in others {
        // One for each peer that was added.
        applies(other, "peer-0", others.len() as u64).await;
    }
    let up = first.status().uptime_ms;
    shows(first, "its status is fresh", |status| status.uptime_ms > up).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mesh_goes_on_whatever_the_programs_subscriber_does() {
    subscriber::set_global_default(Rude).expect("this process has no other");
    let mut meshes = vec![start(peer("rude", "peer-0")).await];
    grows(&mut meshes).await;
    eventually("it has panicked", || panicked(&meshes[0]) > 0).await;

    BLOCKS.store(true, Relaxed);
    grows(&mut meshes).await;
    eventually("it has blocked", || BLOCKED.load(Relaxed) == 1).await;
    grows(&mut meshes).await;
    assert!(meshes[0].leave().await.confirmed);
    assert_eq!(BLOCKED.load(Relaxed), 1, "no other thread is held up");
}
