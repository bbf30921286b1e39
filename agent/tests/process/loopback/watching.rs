//! Watchers: long keys and messages, slow consumers and resuming on another peer.

use std::io::{BufRead as _, BufReader};
use std::os::unix::net::UnixStream;

use serde_json::Value;
use tokio::task::JoinSet;
use weft::watch::{RecordKind, WatchBatch};
use weft::{PublishError, Watch, WatchEvent, WatchFilter};
use weft_proto::limits::KEY_BYTES_MAX;

use super::{peer, start, start_cluster};
use crate::agents::Agent;
use crate::support::{TIMEOUT, loopback_mesh, publish};

async fn next(watch: &mut Watch) -> WatchEvent {
    let event = tokio::time::timeout(TIMEOUT, watch.next()).await;
    event.expect("an event within the deadline").expect("mesh is running")
}

/// Returns incompressible bytes.
fn noise(len: usize) -> Vec<u8> {
    let mut state = u32::try_from(len).expect("fits in u32");
    let step = |_| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        state.to_be_bytes()[0]
    };
    (0..len).map(step).collect()
}

#[tokio::test]
async fn keys_up_to_64_kib_reach_watchers_and_longer_ones_are_rejected() {
    let meshes = start_cluster([peer("keys", "publisher"), peer("keys", "receiver")]).await;
    let pages = meshes[0].cache_builder::<u32>("pages").full_keys(true).build().unwrap();
    let mut watch = meshes[1].watch(WatchFilter::namespace("pages")).await;

    let keys = [1, 1_200, KEY_BYTES_MAX, KEY_BYTES_MAX - 1, KEY_BYTES_MAX].map(noise);
    for key in &keys {
        pages.invalidate(key).await.unwrap();
    }
    let too_long = vec![0; KEY_BYTES_MAX + 1];
    let error = PublishError::KeyTooLong { len: KEY_BYTES_MAX + 1, max: KEY_BYTES_MAX };
    assert_eq!(pages.invalidate(&too_long).await, Err(error.clone()));
    assert_eq!(meshes[0].invalidate("pages", &too_long).try_now(), Err(error));

    for (seq, key) in (1..).zip(&keys) {
        let WatchEvent::Applied(applied) = next(&mut watch).await else { panic!("not applied") };
        assert_eq!((applied.origin.as_str(), applied.seq), ("publisher", seq));
        assert_eq!((applied.kind, applied.local), (RecordKind::Key, false));
        assert!(applied.key.as_ref() == Some(key), "key {seq} differs");
    }
}

#[tokio::test]
async fn named_only_delivers_no_key_outside_the_prefix_and_counts_hashes() {
    let meshes = start_cluster([peer("named", "hashing"), peer("named", "naming")]).await;
    let named = meshes[1].cache_builder::<u32>("users").full_keys(true).build().unwrap();
    // A prefix watch of one namespace would request its keys.
    let filter = WatchFilter::all().topic("*.*.users").unwrap().named_only();
    let mut by_prefix = meshes[1].watch(filter.clone().prefix("eu/")).await;
    let mut by_key = meshes[1].watch(filter.key("eu/1")).await;

    for (namespace, key) in [("users", "us/1"), ("pages", "eu/1"), ("users", "eu/1")] {
        meshes[0].invalidate(namespace, key).acked(1).await.unwrap();
    }
    let WatchEvent::Applied(hashed) = next(&mut by_key).await else { panic!("not applied") };
    assert_eq!((hashed.seq, hashed.key, by_key.unnamed()), (3, None, 0));

    // Origins are not ordered, so a record of each marks its end.
    meshes[0].publish("users", "eu/end", "").await.unwrap();
    let WatchEvent::Applied(end) = next(&mut by_prefix).await else { panic!("not applied") };
    assert_eq!((end.kind, by_prefix.unnamed()), (RecordKind::Message, 2));
    named.invalidate_keys(["eu/2", "us/2", "eu/3"]).await.unwrap();
    named.invalidate_tag("staff").await.unwrap();
    for expected in ["eu/2", "eu/3", "staff"] {
        let WatchEvent::Applied(event) = next(&mut by_prefix).await else { panic!("not applied") };
        assert_eq!(event.key.as_deref(), Some(expected.as_bytes()));
    }
    assert_eq!(by_prefix.unnamed(), 2);
}

#[tokio::test]
async fn message_reaches_watchers_of_its_key_and_leaves_caches_alone() {
    let meshes = start_cluster([peer("news", "one"), peer("news", "two")]).await;
    let orders = meshes.each_ref().map(|mesh| mesh.cache::<u32>("orders").unwrap());
    orders.iter().for_each(|orders| assert!(orders.reserve("42").fill(1)));
    let filter = WatchFilter::namespace("orders").key("42");
    let mut watches =
        [meshes[0].watch(filter.clone()).await, meshes[1].watch(filter.clone()).await];

    let longest = noise(KEY_BYTES_MAX - 4);
    let too_long = noise(KEY_BYTES_MAX - 3);
    let error = PublishError::MessageTooLong { len: KEY_BYTES_MAX - 1, max: KEY_BYTES_MAX - 2 };
    assert_eq!(meshes[0].publish("orders", "42", too_long).await, Err(error));
    for (key, message) in [("41", &b"another"[..]), ("42", b"shipped"), ("42", &longest)] {
        meshes[0].publish("orders", key, message).await.unwrap();
    }
    for watch in &mut watches {
        for message in [b"shipped", &*longest] {
            let WatchEvent::Applied(event) = next(watch).await else { panic!("not applied") };
            assert_eq!((event.kind, event.key.as_deref()), (RecordKind::Message, Some(&b"42"[..])));
            assert!(event.message.as_deref() == Some(message), "the message differs");
        }
    }
    assert_eq!(orders.each_ref().map(|orders| orders.get("42")), [Some(1); 2]);
}

#[tokio::test]
async fn slow_watcher_catches_up_from_the_log() {
    const BATCHES: u64 = 100;
    let mesh = start(peer("slow", "only").watch_capacity(16)).await;
    let mut watch = mesh.watch(WatchFilter::all()).await;
    let mut batches = mesh.watch_batches();
    for n in 1..=BATCHES {
        mesh.invalidate("users", n.to_le_bytes()).await.unwrap();
        // Make each record a batch of its own.
        mesh.refresh().await;
    }
    for seq in 1..=BATCHES {
        let WatchEvent::Applied(event) = next(&mut watch).await else { panic!("not applied") };
        assert_eq!(event.seq, seq);
    }
    // A batch watcher gets only the number of missed batches, followed by the latest ones.
    let Some(WatchBatch::Lagged(missed)) = batches.next().await else {
        panic!("nothing was missed");
    };
    for seq in missed + 1..=BATCHES {
        let batch = tokio::time::timeout(TIMEOUT, batches.next()).await.unwrap();
        let Some(WatchBatch::Applied(batch)) = batch else { panic!("{batch:?}") };
        assert_eq!(batch.first_seq, seq, "batches are contiguous");
    }
    mesh.invalidate("users", "one more").await.unwrap();
    let WatchEvent::Applied(last) = next(&mut watch).await else { panic!("not applied") };
    assert_eq!(last.seq, BATCHES + 1);
    // Replay from an earlier sequence number.
    let cursor = watch.cursor().expect("a cursor").clone().with(last.peer, last.boot, 50);
    let mut replay = mesh.watch(WatchFilter::all().after(cursor)).await;
    let WatchEvent::Applied(event) = next(&mut replay).await else { panic!("not applied") };
    assert_eq!(event.seq, 51);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_thousand_single_key_watchers_miss_nothing() {
    const WATCHERS: u32 = 2_000;
    const ROUNDS: u64 = 3;
    let meshes = start_cluster([peer("crowd", "one"), peer("crowd", "two")]).await;
    let mut watchers = JoinSet::new();
    for key in 0..WATCHERS {
        let filter = WatchFilter::namespace("users").key(key.to_le_bytes());
        let mut watch = meshes[1].watch(filter).await;
        watchers.spawn(async move {
            for round in 0..ROUNDS {
                let event = next(&mut watch).await;
                let WatchEvent::Applied(event) = event else { panic!("{event:?}") };
                assert_eq!(event.seq, round * u64::from(WATCHERS) + u64::from(key) + 1);
            }
        });
    }
    let users = meshes[0].cache::<u8>("users").unwrap();
    for _ in 0..ROUNDS {
        users.invalidate_keys((0..WATCHERS).map(u32::to_le_bytes)).await.unwrap();
    }
    watchers.join_all().await;
}

/// A reader of server-sent events that behaves like a browser.
struct Events {
    lines: BufReader<UnixStream>,
    /// Sequence numbers received since the last event ID.
    uncommitted: Vec<u64>,
}

impl Events {
    /// Opens the stream. Everything published after the agent's hello event is delivered.
    fn open(agent: &Agent, last_id: &str) -> Self {
        let headers = format!("Accept: text/event-stream\r\nLast-Event-ID: {last_id}\r\n");
        let lines =
            agent.stream("/v1/watch?namespace=users", &headers).expect("the agent responds");
        Self { lines, uncommitted: Vec::new() }
    }

    /// Reads up to the next event ID, and returns `false` at the end of the stream. Records after
    /// the last ID are not committed to `received`, because a reconnect delivers them again.
    fn read(&mut self, received: &mut Vec<u64>, last_id: &mut String) -> bool {
        let mut line = String::new();
        while self.lines.read_line(&mut line).is_ok_and(|read| read > 0) {
            if let Some(data) = line.strip_prefix("data: ") {
                let event: Value = serde_json::from_str(data).expect("JSON");
                assert!(event["type"] != "lagged", "{event}");
                self.uncommitted.extend(event["seq"].as_u64());
            } else if let Some(id) = line.strip_prefix("id: ").and_then(|id| id.strip_suffix('\n'))
            {
                received.append(&mut self.uncommitted);
                id.clone_into(last_id);
                return true;
            }
            line.clear();
        }
        false
    }
}

#[test]
fn watcher_resumes_on_another_agent_without_gaps_after_a_kill() {
    const CHUNKS: usize = 40;
    const CHUNK_KEYS: usize = 50;
    let mut agents = loopback_mesh(&["a", "b", "c"]);
    let (mut received, mut last_id) = (Vec::new(), String::new());
    let mut events = Events::open(&agents[1], "");
    assert!(events.read(&mut received, &mut last_id), "the hello event arrives");
    let watched = agents.remove(1);
    std::thread::scope(|scope| {
        let publisher = &agents[0];
        scope.spawn(move || (0..CHUNKS).for_each(|_| publish(publisher, "key", CHUNK_KEYS)));
        while received.len() < CHUNKS * CHUNK_KEYS / 4 {
            assert!(events.read(&mut received, &mut last_id), "the stream stays open");
        }
        watched.kill();
        while events.read(&mut received, &mut last_id) {}
        let mut events = Events::open(&agents[1], &last_id);
        while received.len() < CHUNKS * CHUNK_KEYS {
            assert!(events.read(&mut received, &mut last_id), "the stream stays open");
        }
    });
    assert!(received.iter().copied().eq(1..=(CHUNKS * CHUNK_KEYS) as u64), "{received:?}");
}
