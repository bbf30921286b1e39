//! Watchers: long keys and messages, slow consumers and resuming on another peer.

use std::io::{BufRead as _, BufReader};
use std::os::unix::net::UnixStream;

use serde_json::Value;
use tokio::task::JoinSet;
use weft::{PublishError, RecordKind, Watch, WatchBatch, WatchEvent, WatchFilter};
use weft_proto::limits::KEY_BYTES_MAX;

use super::{all_see_each_other, peer, start};
use crate::agents::Agent;
use crate::support::{SOON, loopback_mesh, publish};

async fn next(watch: &mut Watch) -> WatchEvent {
    let event = tokio::time::timeout(SOON, watch.next()).await;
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
async fn keys_of_64_kib_arrive_whole_at_a_watcher_and_longer_ones_are_refused() {
    let publisher = start(peer("keys", "publisher")).await;
    let seed = publisher.status().addr.to_string();
    let meshes = [publisher, start(peer("keys", "receiver").seed(seed)).await];
    all_see_each_other(&meshes).await;
    let pages = meshes[0].cache_builder::<u32>("pages").full_keys(true).build().unwrap();
    let mut watch = meshes[1].watch(WatchFilter::namespace("pages")).await;

    let keys = [1, 1_200, KEY_BYTES_MAX, KEY_BYTES_MAX - 1, KEY_BYTES_MAX].map(noise);
    for key in &keys {
        pages.invalidate(key).await.unwrap();
    }
    let too_long = vec![0; KEY_BYTES_MAX + 1];
    let refused = PublishError::KeyTooLong { len: KEY_BYTES_MAX + 1, max: KEY_BYTES_MAX };
    assert_eq!(pages.invalidate(&too_long).await, Err(refused.clone()));
    assert_eq!(meshes[0].invalidate("pages", &too_long).try_now(), Err(refused));

    for (seq, key) in (1..).zip(&keys) {
        let WatchEvent::Applied(applied) = next(&mut watch).await else { panic!("not applied") };
        assert_eq!((applied.origin.as_str(), applied.seq), ("publisher", seq));
        assert_eq!((applied.kind, applied.local), (RecordKind::Key, false));
        assert!(applied.key.as_ref() == Some(key), "key {seq} differs");
    }
}

#[tokio::test]
async fn a_message_reaches_those_who_watch_its_key_and_no_cache() {
    let one = start(peer("news", "one")).await;
    let seed = one.status().addr.to_string();
    let meshes = [one, start(peer("news", "two").seed(seed)).await];
    all_see_each_other(&meshes).await;
    let orders = meshes.each_ref().map(|mesh| mesh.cache::<u32>("orders").unwrap());
    orders.iter().for_each(|orders| assert!(orders.reserve("42").fill(1)));
    let filter = WatchFilter::namespace("orders").key("42");
    let mut watches =
        [meshes[0].watch(filter.clone()).await, meshes[1].watch(filter.clone()).await];

    let longest = noise(KEY_BYTES_MAX - 4);
    let too_long = noise(KEY_BYTES_MAX - 3);
    let refused = PublishError::MessageTooLong { len: KEY_BYTES_MAX - 1, max: KEY_BYTES_MAX - 2 };
    assert_eq!(meshes[0].publish("orders", "42", too_long).await, Err(refused));
    for (key, says) in [("41", &b"another"[..]), ("42", b"shipped"), ("42", &longest)] {
        meshes[0].publish("orders", key, says).await.unwrap();
    }
    for watch in &mut watches {
        for says in [b"shipped", &*longest] {
            let WatchEvent::Applied(told) = next(watch).await else { panic!("not applied") };
            assert_eq!((told.kind, told.key.as_deref()), (RecordKind::Message, Some(&b"42"[..])));
            assert!(told.message.as_deref() == Some(says), "the message differs");
        }
    }
    assert_eq!(orders.each_ref().map(|orders| orders.get("42")), [Some(1); 2]);
}

#[tokio::test]
async fn a_watcher_that_does_not_read_misses_nothing_that_is_in_the_log() {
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
        let WatchEvent::Applied(told) = next(&mut watch).await else { panic!("not applied") };
        assert_eq!(told.seq, seq);
    }
    // A batch watcher gets only the number of missed batches, followed by the latest ones.
    let Some(WatchBatch::Lagged(missed)) = batches.next().await else {
        panic!("nothing was missed");
    };
    for seq in missed + 1..=BATCHES {
        let batch = tokio::time::timeout(SOON, batches.next()).await.unwrap();
        let Some(WatchBatch::Applied(batch)) = batch else { panic!("{batch:?}") };
        assert_eq!(batch.first_seq, seq, "batches are contiguous");
    }
    mesh.invalidate("users", "one more").await.unwrap();
    let WatchEvent::Applied(last) = next(&mut watch).await else { panic!("not applied") };
    assert_eq!(last.seq, BATCHES + 1);
    // Replay from an earlier sequence number.
    let cursor = watch.cursor().expect("a cursor").clone().with(last.peer, last.boot, 50);
    let mut again = mesh.watch(WatchFilter::all().after(cursor)).await;
    let WatchEvent::Applied(told) = next(&mut again).await else { panic!("not applied") };
    assert_eq!(told.seq, 51);
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_thousand_watchers_of_a_key_each_none_misses_anything() {
    const WATCHERS: u32 = 2_000;
    const ROUNDS: u64 = 3;
    let one = start(peer("crowd", "one")).await;
    let seed = one.status().addr.to_string();
    let meshes = [one, start(peer("crowd", "two").seed(seed)).await];
    all_see_each_other(&meshes).await;
    let mut watchers = JoinSet::new();
    for key in 0..WATCHERS {
        let filter = WatchFilter::namespace("users").key(key.to_le_bytes());
        let mut watch = meshes[1].watch(filter).await;
        watchers.spawn(async move {
            for round in 0..ROUNDS {
                let told = next(&mut watch).await;
                let WatchEvent::Applied(told) = told else { panic!("{told:?}") };
                assert_eq!(told.seq, round * u64::from(WATCHERS) + u64::from(key) + 1);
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
    unsure: Vec<u64>,
}

impl Events {
    /// Opens the stream. Everything published after the agent's hello event is delivered.
    fn open(agent: &Agent, last_id: &str) -> Self {
        let headers = format!("Accept: text/event-stream\r\nLast-Event-ID: {last_id}\r\n");
        let lines =
            agent.stream("/v1/watch?namespace=users", &headers).expect("the agent responds");
        Self { lines, unsure: Vec::new() }
    }

    /// Reads up to the next event ID, and returns `false` at the end of the stream. Records after
    /// the last ID are not committed to `received`, because a reconnect delivers them again.
    fn read(&mut self, told: &mut Vec<u64>, last_id: &mut String) -> bool {
        let mut line = String::new();
        while self.lines.read_line(&mut line).is_ok_and(|read| read > 0) {
            if let Some(data) = line.strip_prefix("data: ") {
                let event: Value = serde_json::from_str(data).expect("JSON");
                assert!(event["type"] != "lagged", "{event}");
                self.unsure.extend(event["seq"].as_u64());
            } else if let Some(id) = line.strip_prefix("id: ").and_then(|id| id.strip_suffix('\n'))
            {
                told.append(&mut self.unsure);
                id.clone_into(last_id);
                return true;
            }
            line.clear();
        }
        false
    }
}

#[test]
fn a_watcher_whose_agent_was_killed_goes_on_at_another_one_and_misses_nothing() {
    const PARTS: usize = 40;
    const PART: usize = 50;
    let mut agents = loopback_mesh(&["a", "b", "c"]);
    let (mut told, mut last_id) = (Vec::new(), String::new());
    let mut events = Events::open(&agents[1], "");
    assert!(events.read(&mut told, &mut last_id), "the hello event arrives");
    let watched = agents.remove(1);
    std::thread::scope(|scope| {
        let publisher = &agents[0];
        scope.spawn(move || (0..PARTS).for_each(|_| publish(publisher, "key", PART)));
        while told.len() < PARTS * PART / 4 {
            assert!(events.read(&mut told, &mut last_id), "the stream stays open");
        }
        watched.kill();
        while events.read(&mut told, &mut last_id) {}
        let mut events = Events::open(&agents[1], &last_id);
        while told.len() < PARTS * PART {
            assert!(events.read(&mut told, &mut last_id), "the stream stays open");
        }
    });
    assert!(told.iter().copied().eq(1..=(PARTS * PART) as u64), "{told:?}");
}
