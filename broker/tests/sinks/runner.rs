//! Tests of the runner on real peers, with a sink that records its batches.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde_json::{Value, json};
use weft::{Cache, Mesh, Raw, Replicated, WatchEvent, WatchFilter};
use weft_broker::BrokerError;
use weft_broker::sink::{
    Accepts, Batch, DynSink, OnGap, Receipt, Sink, SinkBuilder, SinkInfo, SinkRunner,
};
use weft_test_support::wait_until_async;

use crate::suite::{
    EventFixture, NAMESPACE, TIMEOUT, event_suite, invalidate, numbered, start_peer, writer,
};

#[derive(Clone)]
struct Recorder(Accepts, Arc<Mutex<Log>>);

#[derive(Default)]
struct Log {
    /// Keys, prefixes followed by `*`, and events.
    items: Vec<String>,
    is_down: bool,
    panics: bool,
}

impl Recorder {
    fn new(accepts: Accepts) -> Self {
        Self(accepts, Arc::default())
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.1.lock().expect("the sink panics outside the lock")
    }

    fn builder(&self, name: &str) -> SinkBuilder {
        SinkRunner::builder(name, NAMESPACE, self.clone())
    }

    async fn run(&self, mesh: &Mesh) -> SinkRunner {
        self.builder("test").start(mesh).await.expect("valid settings")
    }

    async fn wait_for(&self, text: &str) {
        let has_item = async || self.log().items.iter().any(|item| item.contains(text));
        wait_until_async(&format!("{text} is delivered"), TIMEOUT, has_item).await;
    }
}

impl Sink for Recorder {
    fn info(&self) -> SinkInfo {
        SinkInfo::new("recorder", self.0).prefix("p:")
    }

    async fn deliver(&mut self, batch: &Batch, _: &mut Receipt) -> Result<(), BrokerError> {
        let panics = std::mem::take(&mut self.log().panics);
        assert!(!panics, "a deliberate panic");
        let mut log = self.log();
        if log.is_down {
            return Err(BrokerError::unavailable("connection refused"));
        }
        let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
        match batch {
            Batch::Keys(keys) => log.items.extend(keys.iter().map(|key| text(key))),
            Batch::Prefix(prefix) => log.items.push(text(prefix) + "*"),
            Batch::Events(events) => log.items.extend(events.iter().map(|e| e.json().to_owned())),
            _ => unreachable!("the test knows every batch"),
        }
        Ok(())
    }
}

impl EventFixture for Recorder {
    async fn start() -> Self {
        Self::new(Accepts::Events)
    }

    fn sink(&self) -> DynSink {
        DynSink::new(self.clone())
    }

    async fn events(&self) -> Vec<String> {
        self.log().items.clone()
    }
}

event_suite!(Recorder);

fn codes(runner: &SinkRunner) -> Vec<String> {
    runner.findings().into_iter().map(|finding| finding.code).collect()
}

async fn shared_state(mesh: &Mesh) -> Replicated<Vec<u8>> {
    mesh.replicated("weft.sinks", Raw).open().await.expect("the namespace opens")
}

#[tokio::test]
async fn records_map_to_deletions_or_gaps() {
    let (mesh, sink) = (start_peer("only", None).await, Recorder::new(Accepts::KeysAndPrefixes));
    mesh.invalidate(NAMESPACE, "only a hash").await.unwrap();
    let (runner, values_sink) = (sink.run(&mesh).await, Recorder::new(Accepts::Keys));
    let values_runner = SinkRunner::builder("test", "values", values_sink.clone());
    let values_runner = values_runner.start(&mesh).await.unwrap();
    let cache = writer(&mesh);
    cache.invalidate("soft").soft().await.unwrap();
    cache.invalidate("parent").cascade().await.unwrap();
    cache.invalidate_prefix("eu/").await.unwrap();
    cache.invalidate_pattern("us/*").await.unwrap();
    cache.invalidate_tag("staff").await.unwrap();
    cache.invalidate_all().await.unwrap();
    cache.lease("login").grant(Duration::from_secs(60)).await.unwrap();
    cache.lease("login").revoke().await.unwrap();
    mesh.publish(NAMESPACE, "message", "hello").await.unwrap();
    mesh.invalidate("other", "last").await.unwrap();
    cache.invalidate("last").await.unwrap();
    wait_until_async("all is delivered", TIMEOUT, async || runner.status().delivered >= 4).await;
    sink.log().items.sort();
    assert_eq!(sink.log().items, ["p:eu/*", "p:last", "p:parent", "p:soft"]);
    assert_eq!(runner.status().gaps, 6);
    assert_eq!(codes(&runner), ["sink_gap", "sink_no_cursor"]);

    let values = mesh.replicated::<String>("values", Raw).open().await.unwrap();
    values.clear().await.unwrap();
    mesh.invalidate_prefix("values", "unsupported").await.unwrap();
    values.set("ann", &"tea".to_owned()).await.unwrap();
    values_sink.wait_for("p:ann").await;
    assert_eq!((values_sink.log().items.len(), values_runner.status().gaps), (1, 2));
}

#[tokio::test]
async fn event_json_is_version_1() {
    let (mesh, sink) = (start_peer("only", None).await, Recorder::new(Accepts::Events));
    let mut watch = mesh.watch(WatchFilter::namespace(NAMESPACE)).await;
    mesh.invalidate(NAMESPACE, "hashed").await.unwrap();
    let _runner = sink.run(&mesh).await;
    writer(&mesh).invalidate(b"\xff\n").soft().reason("sale").await.unwrap();
    mesh.publish(NAMESPACE, "a\"b", "shipped").await.unwrap();
    sink.wait_for("shipped").await;
    let events = sink.log().items.clone();
    let id = serde_json::from_str::<Value>(&events[0]).unwrap()["id"].to_string();
    let gap = r#""kind":"gap","namespace":"pages","reason":"started without a saved cursor","v":1"#;
    assert_eq!((events.len(), &events[0]), (4, &format!("{{\"id\":{id},{gap}}}")));
    let fields = [
        r#""kind":"key","namespace":"pages","origin":"only","soft":false"#,
        r#""key_hex":"ff0a","kind":"key","namespace":"pages","origin":"only","reason":"sale","soft":true"#,
        r#""key":"a\"b","kind":"message","message":"shipped","namespace":"pages","origin":"only","soft":false"#,
    ];
    for (event, fields) in events[1..].iter().zip(fields) {
        let Some(WatchEvent::Applied(record)) = watch.next().await else { panic!("a record") };
        let (hash, time) = (record.hash, record.version >> 16);
        let id = format!("{:016x}-{}-{}", record.peer, record.boot, record.seq);
        let expected =
            format!(r#"{{"hash":"{hash:016x}","id":"{id}",{fields},"time_ms":{time},"v":1}}"#);
        assert_eq!(*event, expected);
    }
}

#[tokio::test]
async fn failing_target_is_reported_and_blocks_no_writer() {
    let builder = Mesh::builder("sinks").bind(([127, 0, 0, 1], 0).into()).watch_capacity(16);
    let (mesh, sink) = (builder.start().await.unwrap(), Recorder::new(Accepts::Keys));
    *sink.log() = Log { is_down: true, panics: true, ..Log::default() };
    let (runner, cache, keys) = (sink.run(&mesh).await, writer(&mesh), numbered("k", 20_000));
    invalidate(&cache, &keys[..1]).await;
    wait_until_async("attempts fail", TIMEOUT, async || runner.status().failures >= 3).await;
    invalidate(&cache, &keys[1..]).await;
    wait_until_async("all are pending", TIMEOUT, async || runner.status().pending == 20_000).await;
    let mut status = serde_json::to_value(runner.status()).unwrap();
    (status["failures"], status["checkpoints"], status["lag_ms"]) = (0.into(), 0.into(), 0.into());
    let expected = json!({
        "name": "test", "namespace": "pages", "target": "recorder", "active": true,
        "elected": mesh.name(), "failing": true, "delivered": 0, "pending": 20_000, "lag_ms": 0,
        "set_aside": 0, "incomplete": false, "abandoned": 0, "failures": 0,
        "refused": 0, "gaps": 0, "checkpoints": 0, "last_error": "connection refused",
        "last_refusal": null, "last_gap": null,
    });
    assert_eq!(status, expected);
    assert_eq!(codes(&runner)[0], "sink_failing");

    sink.log().is_down = false;
    let is_done = async || runner.status().delivered == 20_000;
    wait_until_async("the backlog is delivered", TIMEOUT, is_done).await;
    assert_eq!((sink.log().items.len(), runner.status().gaps), (20_000, 0));
    assert_eq!(codes(&runner), ["sink_no_cursor"]);
}

#[tokio::test]
async fn stop_hands_over_to_a_younger_peer_without_a_gap() {
    let (first, sink) = (start_peer("first", None).await, Recorder::new(Accepts::Keys));
    let (leader, cache) = (sink.run(&first).await, writer(&first));
    cache.invalidate("before").await.unwrap();
    sink.wait_for("before").await;
    let (second, next_sink) = (start_peer("a", Some(&first)).await, Recorder::new(Accepts::Keys));
    let standby = next_sink.run(&second).await;
    let is_standing_by = async || standby.status().elected.as_deref() == Some("first");
    wait_until_async("the second peer stands by", TIMEOUT, is_standing_by).await;
    let saved = leader.status().checkpoints;
    wait_until_async("it saves", TIMEOUT, async || leader.status().checkpoints > saved).await;
    let state = shared_state(&first).await;
    let timestamp = || {
        let cursor = state.get("cursor test pages").unwrap().unwrap();
        cursor.split(|byte| *byte == b'-').next().unwrap().to_vec()
    };
    let before = timestamp();
    let is_renewed = async || timestamp() != before;
    wait_until_async("the idle runner renews its cursor", TIMEOUT, is_renewed).await;

    leader.stop().await;
    assert_eq!((leader.status().active, leader.status().elected), (false, None));
    cache.invalidate("after").await.unwrap();
    next_sink.wait_for("after").await;
    assert_eq!(sink.log().items, ["p:before"]);
    assert_eq!(next_sink.log().items, ["p:after"]);
    assert_eq!((standby.status().gaps, standby.findings()), (0, Vec::new()));
}

/// Crashes the only candidate after it has saved its cursor, invalidates more keys than a joining
/// peer fetches by default, and starts the candidate again.
async fn restart_only_candidate(fetch_log: bool) -> (SinkRunner, Recorder, Cache<u8>) {
    let (seed, sink) = (start_peer("writer", None).await, Recorder::new(Accepts::Keys));
    let (cache, mesh) = (writer(&seed), start_peer("only", Some(&seed)).await);
    cache.invalidate("before").acked(1).timeout(TIMEOUT).await.expect("the candidate has it");
    let runner = sink.run(&mesh).await;
    wait_until_async("a cursor is saved", TIMEOUT, async || runner.status().checkpoints > 0).await;
    assert_eq!(std::mem::take(&mut sink.log().items), ["p:before"]);
    mesh.acked(1).timeout(TIMEOUT).await.expect("the writer logs the cursor");
    mesh.fail().await;
    invalidate(&cache, &numbered("k", 5_000)).await;
    seed.token().await.expect("the records are issued");

    let builder = Mesh::builder("sinks").name("only").bind(([127, 0, 0, 1], 0).into());
    let builder = builder.seed(seed.status().addr.to_string()).fetch_log(fetch_log);
    let runner = sink.run(&builder.start().await.expect("a peer starts")).await;
    wait_until_async("a gap is reported", TIMEOUT, async || runner.status().gaps > 0).await;
    cache.invalidate("later").await.expect("the writer is running");
    sink.wait_for("later").await;
    (runner, sink, cache)
}

#[tokio::test]
async fn only_candidate_resumes_from_the_log_after_a_restart() {
    let (runner, sink, _writer) = restart_only_candidate(true).await;
    let mut keys = sink.log().items.clone();
    keys.retain(|key| !key.starts_with("p:k"));
    assert_eq!((sink.log().items.len(), keys), (5_001, vec!["p:later".to_owned()]));
    assert!(runner.status().last_gap.unwrap().contains("joined"));
}

#[tokio::test]
async fn only_candidate_reports_the_records_that_it_did_not_fetch() {
    let (runner, _, _writer) = restart_only_candidate(false).await;
    let gap = runner.status().last_gap.unwrap();
    assert!(gap.contains("to 5001 of writer"), "{gap}");
    assert!(codes(&runner).contains(&"sink_gap".to_owned()));
}

#[tokio::test]
async fn saved_cursor_is_version_1_and_an_invalid_one_is_a_gap() {
    let mesh = start_peer("only", None).await;
    let state = shared_state(&mesh).await;
    writer(&mesh).invalidate("a").await.unwrap();
    for (name, cursor, gaps) in [("valid", "1 0", 0), ("newer", "2 0", 1), ("broken", "1 x", 1)] {
        let key = format!("cursor {name} pages");
        state.set(&key, &cursor.into()).await.unwrap();
        let sink = Recorder::new(Accepts::KeysAndPrefixes);
        let runner = sink.builder(name).on_gap(OnGap::Clear).start(&mesh).await.unwrap();
        wait_until_async("it saves", TIMEOUT, async || runner.status().checkpoints > 0).await;
        let mut items = sink.log().items.clone();
        // Keys and prefixes are delivered independently.
        items.sort_by(|a, b| b.cmp(a));
        assert_eq!(items, ["p:a", "p:*"][..=gaps]);
        assert_eq!(runner.status().gaps, gaps as u64);
        let saved = String::from_utf8(state.get(&key).unwrap().unwrap()).unwrap();
        assert_ne!(saved.strip_prefix("1 ").unwrap().parse(), Ok(weft::Cursor::default()));
        let candidate = state.get(format!("candidate {name} only pages")).unwrap();
        assert_eq!(candidate, Some(mesh.members()[0].boot.to_string().into_bytes()));
    }
}

#[tokio::test]
async fn target_of_an_earlier_release_matches_any_path() {
    let (mesh, server) = (start_peer("only", None).await, weft_test_support::ports::reserve());
    let state = shared_state(&mesh).await;
    let target = format!("1 {}", json!(format!("http://{server} with the prefix \"\"")));
    // An earlier release writes no digest, and leaves that of a previous target in place.
    state.set("route moved pages", &br#"1 ["previous",7]"#.to_vec()).await.unwrap();
    for name in ["upgraded", "moved"] {
        state.set(format!("cursor {name} pages"), &"1 0".into()).await.unwrap();
        let key = format!("target {name} pages");
        state.set(&key, &target.clone().into_bytes()).await.unwrap();
        let sink = weft_broker::sink::HttpSink::new(&format!("http://{server}/a/{{key}}")).unwrap();
        let runner = SinkRunner::builder(name, NAMESPACE, sink).start(&mesh).await.unwrap();
        wait_until_async("it saves", TIMEOUT, async || runner.status().checkpoints > 0).await;
        assert_eq!(runner.findings(), []);
        assert_eq!(state.get(&key).unwrap().unwrap(), target.as_bytes());
        let route = state.get(format!("route {name} pages")).unwrap().unwrap();
        assert!(route.ends_with(b",17306]"), "{}", route.escape_ascii());
    }
}

#[tokio::test]
async fn downtime_before_the_first_cursor_is_a_gap() {
    let (mesh, sink) = (start_peer("only", None).await, Recorder::new(Accepts::Events));
    sink.log().is_down = true;
    let (state, first) = (shared_state(&mesh).await, sink.run(&mesh).await);
    wait_until_async("it fails", TIMEOUT, async || first.status().failing).await;
    first.stop().await;
    assert_eq!(state.get("cursor test pages").unwrap(), None);
    let second = sink.run(&mesh).await;
    wait_until_async("it reports a gap", TIMEOUT, async || second.status().gaps == 1).await;
}

#[tokio::test]
async fn second_delete_repeats_each_deletion() {
    let (mesh, sink) = (start_peer("only", None).await, Recorder::new(Accepts::Keys));
    let builder = sink.builder("test").second_delete(Duration::from_millis(200));
    let runner = builder.start(&mesh).await.unwrap();
    writer(&mesh).invalidate("a").await.unwrap();
    wait_until_async("it repeats", TIMEOUT, async || sink.log().items == ["p:a", "p:a"]).await;
    assert_eq!(runner.status().delivered, 1);
}

#[tokio::test]
async fn invalid_settings_are_rejected() {
    let mesh = start_peer("only", None).await;
    let standalone = Mesh::standalone("sinks").start().await.unwrap();
    let (keys, events) = (Recorder::new(Accepts::Keys), Recorder::new(Accepts::Events));
    let unprefixed = weft_broker::sink::HttpSink::new("http://127.0.0.1:1/{key}").unwrap();
    let unprefixed = unprefixed.prefix_url("http://127.0.0.1:1/{prefix}").unwrap();
    let unprefixed = SinkRunner::builder("a", NAMESPACE, unprefixed);
    for (builder, mesh, cause) in [
        (keys.builder(""), &mesh, "name is invalid"),
        (keys.builder("a b"), &mesh, "name is invalid"),
        (keys.builder("a").on_gap(OnGap::Clear), &mesh, "cannot delete by prefix"),
        (unprefixed.on_gap(OnGap::Clear), &mesh, "whole target"),
        (keys.builder("a").second_delete(Duration::MAX), &mesh, "ten minutes"),
        (events.builder("a").second_delete(Duration::from_secs(1)), &mesh, "deletes nothing"),
        (SinkRunner::builder("a", "weft.sinks", keys.clone()), &mesh, "choose another"),
        (SinkRunner::builder("a", "", keys.clone()), &mesh, "namespace"),
        (keys.builder("a"), &standalone, "standalone"),
    ] {
        let error = builder.start(mesh).await.unwrap_err().to_string();
        assert!(error.contains(cause), "{cause}: {error}");
    }
    assert_eq!("clear".parse(), Ok(OnGap::Clear));
    assert!("wipe".parse::<OnGap>().is_err());
}
