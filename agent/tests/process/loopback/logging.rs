//! Logging: hot paths log nothing, and a mesh keeps running when the application's `tracing`
//! subscriber panics or blocks.

use std::convert::Infallible;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread;

use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber, subscriber};
use weft::{Mesh, Raw};

use super::{
    eventually, peer, start, start_cluster, wait_for_applied, wait_for_membership, wait_for_status,
};

/// Whether the subscriber blocks forever instead of panicking.
static BLOCKS: AtomicBool = AtomicBool::new(false);
/// Number of events on which the subscriber has blocked.
static BLOCKED: AtomicUsize = AtomicUsize::new(0);

/// Set in the process that [`reads_and_writes_under_load_log_nothing`] starts.
const CHILD_VAR: &str = "WEFT_TEST_LOGGED_LOAD";
const ROUNDS: u64 = 500;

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
#[ignore = "needs a process of its own"]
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

/// Entry point of a child process, which has a subscriber of its own. Does nothing when run
/// directly.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "run as a child process by another test"]
async fn logged_load_process() {
    if std::env::var(CHILD_VAR).is_err() {
        return;
    }
    let logs = tracing_subscriber::fmt().with_max_level(tracing::Level::TRACE);
    subscriber::set_global_default(logs.with_writer(std::io::stderr).finish()).unwrap();
    let meshes = start_cluster([peer("quiet", "writer"), peer("quiet", "reader")]).await;
    let [users, copy] = meshes.each_ref().map(|mesh| mesh.cache::<u64>("users").unwrap());
    let carts = meshes[0].replicated::<u64>("carts", Raw).open().await.unwrap();
    let replica = meshes[1].replicated::<u64>("carts", Raw).open().await.unwrap();
    for round in 0..ROUNDS {
        let key = round.to_le_bytes();
        copy.get_or_load(key, async move || Ok::<_, Infallible>(round)).await.unwrap();
        users.begin_write(key).await.unwrap().insert(round);
        assert_eq!(users.get(key), Some(round));
        users.invalidate(key).acked(1).await.unwrap();
        assert_eq!(copy.get(key), None);
        carts.set(key, &round).acked(1).await.unwrap();
        assert_eq!(replica.get(key).unwrap(), Some(round));
        carts.delete(key).await.unwrap();
    }
    // A reason is logged at debug level. Events keep their order, so this one is the last.
    users.invalidate("ann").reason("end of the load").acked(1).await.unwrap();
    assert!(meshes[0].metrics().log_events_lost.iter().all(|(_, count)| *count == 0));
    // The parent closes stdin once it has read that event.
    std::io::stdin().read_line(&mut String::new()).unwrap();
}

#[test]
fn reads_and_writes_under_load_log_nothing() {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "loopback::logging::logged_load_process", "--ignored", "--nocapture"]);
    command.env(CHILD_VAR, "1").stdin(Stdio::piped()).stdout(Stdio::null());
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    let lines: Vec<_> = log.by_ref().take_while(|line| !line.contains("end of the load")).collect();
    drop(child.stdin.take());
    let rest: Vec<_> = log.collect();
    assert!(child.wait().unwrap().success(), "{lines:#?} {rest:#?}");
    // Starting and joining log a few lines. One for any operation of a round would add hundreds.
    assert!((1..50).contains(&lines.len()), "{} lines, the last {:?}", lines.len(), lines.last());
}
