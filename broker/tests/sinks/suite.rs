//! The tests that every sink must pass. `suite!(Type)` runs them against a [`Fixture`], and
//! `event_suite!(Type)` against an [`EventFixture`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use serde_json::Value;
use weft::{Cache, Mesh};
use weft_broker::BrokerError;
use weft_broker::sink::{Accepts, Batch, DynSink, OnGap, Receipt, Sink, SinkInfo, SinkRunner};
use weft_test_support::wait_until_async;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
pub(crate) const NAMESPACE: &str = "pages";

/// A cache that a test owns. Its keys include the sink's prefix.
pub(crate) trait Fixture {
    async fn start() -> Self;
    /// Returns a sink that puts `prefix` before every key.
    fn sink(&self, prefix: &str) -> DynSink;
    /// Returns `false` for a key that the target cannot hold or the sink cannot address. The suite
    /// then expects the sink to refuse it or to do nothing.
    fn supports(key: &[u8]) -> bool;
    /// Stores supported keys, with a client other than the sink.
    async fn put(&self, keys: &[Vec<u8>]);
    /// Returns those of `keys` that exist.
    async fn existing(&self, keys: &[Vec<u8>]) -> Vec<Vec<u8>>;
}

/// A stream that a test owns. It must retain at least 2,000 events.
pub(crate) trait EventFixture {
    async fn start() -> Self;
    fn sink(&self) -> DynSink;
    /// Returns the JSON of all events, oldest first.
    async fn events(&self) -> Vec<String>;
}

macro_rules! suite {
    ($fixture:ty) => {
        $crate::suite::suite!($fixture as Fixture: deletions_survive_a_crash, keys_stay_text);
    };
    ($fixture:ty as $kind:ident: $($test:ident),+) => {$(
        #[tokio::test]
        async fn $test() {
            $crate::suite::$test(<$fixture as $crate::suite::$kind>::start().await).await;
        }
    )+};
}
pub(crate) use suite;

macro_rules! event_suite {
    ($fixture:ty) => {
        $crate::suite::suite!($fixture as EventFixture: events_survive_a_crash);
    };
}
pub(crate) use event_suite;

/// Starts a peer on loopback, and waits until it has joined.
pub(crate) async fn start_peer(name: &str, seed: Option<&Mesh>) -> Mesh {
    let builder = Mesh::builder("sinks").name(name).bind(([127, 0, 0, 1], 0).into());
    let builder = builder.seeds(seed.map(|seed| seed.status().addr.to_string()));
    let mesh = builder.start().await.expect("a peer starts");
    assert!(mesh.ready().await);
    mesh
}

/// Returns a cache whose invalidations carry their keys even before a sink requests them.
pub(crate) fn writer(mesh: &Mesh) -> Cache<u8> {
    mesh.cache_builder(NAMESPACE).full_keys(true).build().expect("a new cache")
}

pub(crate) async fn invalidate(cache: &Cache<u8>, keys: &[Vec<u8>]) {
    for key in keys {
        cache.invalidate(key).await.expect("the writer is running");
    }
}

pub(crate) fn numbered(prefix: &str, count: usize) -> Vec<Vec<u8>> {
    (0..count).map(|index| format!("{prefix}{index}").into_bytes()).collect()
}

fn prefixed(prefix: &str, keys: &[Vec<u8>]) -> Vec<Vec<u8>> {
    keys.iter().map(|key| [prefix.as_bytes(), key].concat()).collect()
}

/// Keys with the syntax of Redis, memcached, NATS, XML, JSON, URLs and paths. Several would delete
/// `victim` if a sink interpreted them.
pub(crate) fn hostile_keys() -> Vec<Vec<u8>> {
    let texts = "|.|..|/|../victim|./victim|x/../victim|..\\victim|..;/victim|%76ictim|%2e%2e\
        |victim?x=1|victim#x|victim&key=victim|victim |victim\0|victim\r\n| victim|*|vic*|v?ctim\
        |[v]ictim|a b|a+b|a/b|a//b|100%|{key}|{tag}x|@127.0.0.1/|//127.0.0.1/|a.>|\"quoted\"\
        |x\r\nflush_all\r\n|x\r\ndelete victim|x\r\nFLUSHALL\r\n|x HTTP/1.1\r\nHost: x\r\n\r\n\
        |x</Key></Object><Object><Key>victim|&#118;ictim|<![CDATA[victim]]>|ключ|\u{feff}victim";
    let mut keys: Vec<Vec<u8>> = texts.split('|').map(Vec::from).collect();
    keys.extend([b"\xff\xfe".to_vec(), vec![b'k'; 251], vec![b'k'; 1_025], vec![b'k'; 30_000]]);
    keys
}

/// Passes batches to a sink until it is frozen, and then hangs with the next one.
struct Freezable(DynSink, Arc<Freeze>);

#[derive(Default)]
struct Freeze {
    is_requested: AtomicBool,
    holds_batch: AtomicBool,
}

impl Sink for Freezable {
    fn info(&self) -> SinkInfo {
        self.0.info()
    }

    async fn deliver(&mut self, batch: &Batch, receipt: &mut Receipt) -> Result<(), BrokerError> {
        if self.1.is_requested.load(SeqCst) {
            self.1.holds_batch.store(true, SeqCst);
            std::future::pending::<()>().await;
        }
        self.0.deliver(batch, receipt).await
    }
}

/// Invalidates `keys` in three parts. The elected peer delivers the first, crashes while it holds
/// the second, and is dead for the third. Returns the successor and the writer.
async fn crash_midway(sink: impl Fn() -> DynSink, keys: &[Vec<u8>]) -> (SinkRunner, Cache<u8>) {
    let first = start_peer("first", None).await;
    let second = start_peer("second", Some(&first)).await;
    let cache = writer(&start_peer("writer", Some(&first)).await);
    let freeze = Arc::new(Freeze::default());
    let start = async |mesh, sink| {
        SinkRunner::builder("suite", NAMESPACE, sink).start(mesh).await.expect("valid settings")
    };
    let leader = start(&first, DynSink::new(Freezable(sink(), Arc::clone(&freeze)))).await;
    let parts: Vec<_> = keys.chunks(keys.len().div_ceil(3)).collect();
    // These are written before any runner is elected.
    invalidate(&cache, parts[0]).await;
    wait_until_async("the first part is delivered", TIMEOUT, async || {
        let status = leader.status();
        status.delivered >= parts[0].len() as u64 && status.checkpoints > 0
    })
    .await;
    let standby = start(&second, sink()).await;
    let is_standing_by = async || standby.status().elected.as_deref() == Some("first");
    wait_until_async("the second peer stands by", TIMEOUT, is_standing_by).await;

    freeze.is_requested.store(true, SeqCst);
    invalidate(&cache, parts[1]).await;
    wait_until_async("a batch is in flight", TIMEOUT, async || freeze.holds_batch.load(SeqCst))
        .await;
    first.fail().await;
    invalidate(&cache, parts[2]).await;
    (standby, cache)
}

/// After the crash of the elected peer, each invalidated key is gone and no other.
pub(crate) async fn deletions_survive_a_crash(target: impl Fixture) {
    let keys = numbered("page-", 300);
    let stale = prefixed("site:", &keys);
    let kept = [numbered("site:page-x", 20), numbered("page-", 20), numbered("blog:page-", 20)];
    let kept = kept.concat();
    target.put(&[&stale[..], &kept].concat()).await;
    assert_eq!(target.existing(&stale).await.len(), stale.len());

    let (successor, _writer) = crash_midway(|| target.sink("site:"), &keys).await;
    wait_until_async("the successor delivers", TIMEOUT, async || {
        successor.status().delivered >= 200 && target.existing(&stale).await.is_empty()
    })
    .await;
    assert_eq!(target.existing(&kept).await.len(), kept.len());
    let status = successor.status();
    assert!(status.active && status.refused == 0, "{status:?}");
    assert!(successor.findings().iter().all(|finding| finding.code != "sink_no_cursor"));
}

/// Hostile keys and prefixes delete only themselves, and refused ones block nothing.
pub(crate) async fn keys_stay_text<F: Fixture>(target: F) {
    let mesh = start_peer("only", None).await;
    let cache = writer(&mesh);
    let hostile = hostile_keys();
    let mut stale = [hostile.clone(), prefixed("site:", &hostile)].concat();
    stale.retain(|key| F::supports(key));
    let kept = ["victim", "site:victim", "site:v", "si*e", "other"].map(Vec::from);
    target.put(&[&stale[..], &kept].concat()).await;

    let mut runners = Vec::new();
    for (name, prefix) in [("bare", ""), ("prefixed", "site:")] {
        let builder = SinkRunner::builder(name, NAMESPACE, target.sink(prefix));
        runners.push((prefix, builder.start(&mesh).await.expect("valid settings")));
    }
    invalidate(&cache, &hostile).await;
    for (prefix, runner) in &runners {
        wait_until_async("every key is delivered or refused", TIMEOUT, async || {
            let status = runner.status();
            status.delivered + status.refused >= hostile.len() as u64
        })
        .await;
        runner.stop().await;
        let unsupported = prefixed(prefix, &hostile).into_iter().filter(|key| !F::supports(key));
        let (status, findings) = (runner.status(), runner.findings());
        assert!(status.refused <= unsupported.count() as u64, "{status:?}");
        let is_reported = findings.iter().any(|finding| finding.code == "sink_refused");
        assert_eq!(is_reported, status.refused > 0, "{findings:?}");
    }
    let left = target.existing(&stale).await;
    assert!(
        left.is_empty(),
        "{:?}",
        Vec::from_iter(left.iter().map(|k| String::from_utf8_lossy(k)))
    );
    assert_eq!(target.existing(&kept).await.len(), kept.len());
    prefixes_stay_text(&target, &mesh).await;
    assert_eq!(target.existing(&kept).await.len(), kept.len());
}

/// A prefix invalidation and a cleared gap stay within their prefix, although it is a pattern.
async fn prefixes_stay_text(target: &impl Fixture, mesh: &Mesh) {
    let sink = target.sink("si*e:");
    let accepts = sink.info().accepts;
    let builder = SinkRunner::builder("clearing", "docs", sink).on_gap(OnGap::Clear);
    if accepts == Accepts::Keys {
        let error = builder.check().expect_err("the sink cannot clear");
        return assert!(error.to_string().contains("cannot delete by prefix"), "{error}");
    }
    let (inside, outside) = (numbered("si*e:[a]-", 30), numbered("si*e:a-", 30));
    target.put(&outside).await;
    let runner = builder.start(mesh).await.expect("valid settings");
    let wait_for_prefixes = async |count| {
        let is_delivered = async || runner.status().delivered == count;
        wait_until_async("a prefix is deleted", TIMEOUT, is_delivered).await;
    };
    wait_for_prefixes(1).await;
    assert!(target.existing(&outside).await.is_empty(), "a start without a cursor clears");

    target.put(&[&inside[..], &outside].concat()).await;
    mesh.invalidate_prefix("docs", "[a]").await.expect("the peer is running");
    wait_for_prefixes(2).await;
    assert!(target.existing(&inside).await.is_empty());
    assert_eq!(target.existing(&outside).await.len(), outside.len());

    mesh.invalidate_tag("docs", "drafts").await.expect("the peer is running");
    wait_for_prefixes(3).await;
    assert!(target.existing(&outside).await.is_empty());
    assert_eq!((runner.status().gaps, runner.findings()), (1, Vec::new()));
}

/// After the crash of the elected peer, the stream has every record, in order apart from duplicates.
pub(crate) async fn events_survive_a_crash(target: impl EventFixture) {
    let keys = [numbered("page-", 300), hostile_keys()].concat();
    let (successor, _writer) = crash_midway(|| target.sink(), &keys).await;
    let appended = async || {
        let (mut ids, mut keys) = (BTreeSet::new(), Vec::new());
        for json in target.events().await {
            let event: Value = serde_json::from_str(&json).expect("an event is JSON");
            assert_eq!((&event["v"], &event["namespace"]), (&1.into(), &NAMESPACE.into()));
            if ids.insert(event["id"].to_string()) && event["kind"] == "key" {
                let hex = || hex::decode(event["key_hex"].as_str()?).ok();
                keys.push(event["key"].as_str().map(Vec::from).or_else(hex).expect("a key"));
            }
        }
        keys
    };
    let is_complete = async || appended().await.len() >= keys.len();
    wait_until_async("the successor delivers", TIMEOUT, is_complete).await;
    assert!(appended().await == keys, "the events differ from the invalidations");
    assert_eq!(successor.status().refused, 0);
}
