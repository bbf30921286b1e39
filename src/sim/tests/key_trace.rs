//! The filters of `weft trace` in virtual time: covering records, refusals, flushes and limits.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::FutureExt as _;

use crate::cache::Written;
use crate::key_trace::{TraceEvent, TraceLane, TraceRequest, TracedRecord};
use crate::sim::{PeerAt, Sim, StartOptions};
use crate::{Cache, EntryOptions, Raw, Versioned};

const SETTLE: Duration = Duration::from_millis(50);
const KEY: &str = "eu/ann";

/// Answers a request as the peer's `weft.trace` handler does.
pub(super) fn trace(sim: &Sim, peer: PeerAt, request: &TraceRequest) -> TraceLane {
    let process = &sim.processes[peer.0];
    process.registry.trace_key(request, &process.station.peer.node.config().cluster.key_hasher())
}

fn mesh(log_age: Option<Duration>) -> (Sim, [PeerAt; 3], [Cache<u8>; 3]) {
    let mut sim = Sim::new(1);
    // Keeps batches in order.
    sim.links_mut().jitter = Duration::ZERO;
    let peers = ["a", "b", "c"]
        .map(|name| sim.start_with(StartOptions { log_age, ..StartOptions::new(name) }));
    sim.run_until("membership converges", Duration::from_secs(10), Sim::agree);
    sim.run_for(Duration::from_secs(2));
    let caches = peers.map(|peer| sim.cache(peer, "users"));
    (sim, peers, caches)
}

fn request() -> TraceRequest {
    TraceRequest::new("users", KEY)
}

fn describe(record: &TracedRecord) -> String {
    let subject = String::from_utf8_lossy(record.subject.as_deref().unwrap_or_default());
    format!("{}({subject}){}", record.kind, if record.possible { "?" } else { "" })
}

fn events(lane: &TraceLane) -> Vec<String> {
    let text = |event: &TraceEvent| match &event.record {
        Some(record) => format!("{} {}", event.event, describe(record)),
        None => event.event.clone(),
    };
    lane.events.iter().map(text).collect()
}

#[test]
fn trace_lists_the_records_that_cover_the_key() {
    let (mut sim, [_, b, c], [writer, holder, _]) = mesh(None);
    let options = EntryOptions::new().tag("staff").depends_on("team");
    assert!(holder.reserve(KEY).fill_with_options(1, &options));
    let tags = trace(&sim, b, &request()).tags;
    assert_eq!(trace(&sim, c, &request()).tags, None);
    for (tag, prefix, pattern, key) in
        [("guests", "us/", "eu/*b", "bob"), ("staff", "eu/", "eu/*n", "team")]
    {
        writer.invalidate_tag(tag).try_now().unwrap();
        writer.invalidate_prefix(prefix).try_now().unwrap();
        writer.invalidate_pattern(pattern).try_now().unwrap();
        writer.invalidate(key).cascade().try_now().unwrap();
    }
    sim.cache::<u8>(PeerAt(0), "orders").invalidate_all().try_now().unwrap();
    writer.invalidate_all().try_now().unwrap();
    writer.invalidate(KEY).only_peers(["c"]).try_now().unwrap();
    sim.run_for(SETTLE);
    let covering = ["tag(staff)", "prefix(eu/)", "pattern(eu/*n)", "cascade()", "namespace()"];
    let mut expected = covering.map(|record| format!("apply {record}")).to_vec();
    expected.push("skip key()".to_owned());
    assert_eq!(events(&trace(&sim, b, &request())), expected);

    // Until a request supplies the key's tags, a peer without the entry cannot rule out any tag.
    let lane = trace(&sim, c, &TraceRequest { tags, ..request() });
    assert_eq!(events(&lane)[..3], ["apply tag(guests)?", "apply cascade()?", "apply tag(staff)?"]);
    writer.invalidate_tag("guests").try_now().unwrap();
    writer.invalidate_tag("staff").try_now().unwrap();
    sim.run_for(SETTLE);
    let lane = trace(&sim, c, &TraceRequest { after: lane.position, ..request() });
    assert_eq!(events(&lane), ["apply tag(staff)"]);
}

#[test]
fn trace_omits_pushed_values() {
    let (mut sim, [a, b, _], _) = mesh(None);
    let prices = sim.cache_builder::<Versioned<String>>(a, "prices").push(Raw).build().unwrap();
    let request = TraceRequest::new("prices", KEY);
    trace(&sim, b, &request);
    for key in ["other", KEY] {
        let value = Versioned::new(1, "secret".to_owned());
        assert_eq!(prices.begin_write(key).try_now().unwrap().insert(value), Written::Stored);
    }
    sim.run_for(SETTLE);
    assert_eq!(events(&trace(&sim, b, &request)), ["apply push()"]);
}

#[test]
fn trace_lists_refused_fills_and_overtaken_writes_after_their_cause() {
    let (mut sim, [_, b, _], [writer, cache, _]) = mesh(None);
    trace(&sim, b, &request());
    let (finish, finished) = tokio::sync::oneshot::channel::<()>();
    let loader = async move || Ok::<_, Infallible>(finished.await.map_or(0, |()| 1));
    let mut load = Box::pin(cache.get_or_load(KEY, loader));
    assert!(load.as_mut().now_or_never().is_none());
    let (fill, other) = (cache.reserve(KEY), cache.reserve("eu/bob"));
    let write = cache.begin_write(KEY).try_now().unwrap();
    let group = cache.begin_write_all(["eu/bob", KEY]).try_now().unwrap();
    writer.invalidate_prefix("eu/").try_now().unwrap();
    sim.run_for(SETTLE);
    finish.send(()).unwrap();
    assert_eq!(load.now_or_never().unwrap().unwrap(), 1);
    assert!(!fill.fill(1) && !other.fill(1));
    assert_eq!([write.insert(1), group.insert([Some(1), Some(1)])], [Written::Overtaken; 2]);
    assert!(cache.reserve(KEY).fill(2));
    let expected =
        ["apply prefix(eu/)", "fill_refused", "fill_refused", "write_overtaken", "write_overtaken"];
    assert_eq!(events(&trace(&sim, b, &request())), expected);
}

#[test]
fn trace_lists_only_flushes_that_cover_the_key() {
    let (mut sim, [_, _, c], [writer, _, cache]) = mesh(Some(Duration::from_secs(1)));
    let requests = [request(), TraceRequest::new("users", "bob"), TraceRequest::new("carts", KEY)];
    requests.iter().for_each(|request| drop(trace(&sim, c, request)));
    assert!(cache.reserve(KEY).fill(1) && cache.reserve("bob").fill(1));
    sim.split(&[0, 1], &[2], true);
    writer.invalidate(KEY).try_now().unwrap();
    sim.run_for(Duration::from_secs(10));
    sim.mend();
    sim.run_until("the key is flushed", Duration::from_secs(40), |_| cache.get(KEY).is_none());
    assert_eq!(cache.get("bob"), Some(1));
    let [flushed, other_key, other_namespace] = requests.map(|request| trace(&sim, c, &request));
    assert_eq!(events(&flushed), ["flush"]);
    assert_eq!(flushed.events[0].cause.as_deref(), Some("gone_shards"));
    assert_eq!((other_key.events, other_namespace.events), (Vec::new(), Vec::new()));
}

#[test]
fn trace_returns_the_newest_logged_records_once() {
    let (mut sim, [_, b, _], [writer, ..]) = mesh(None);
    for round in 0..20 {
        writer.invalidate(KEY).reason(round.to_string()).try_now().unwrap();
        // Spreads the key's records over several windows of the search.
        (0..200).for_each(|other| writer.invalidate([other]).try_now().unwrap());
        sim.run_for(SETTLE);
    }
    let first = trace(&sim, b, &request());
    assert!(first.searching);
    sim.wake(b);
    sim.run_for(Duration::from_nanos(1));
    let second = trace(&sim, b, &TraceRequest { after: first.position, ..request() });
    let found = second.earlier.iter().map(|record| (record.seq, record.reason.clone()));
    let expected = (4..20).map(|round| (1 + 201 * round, Some(round.to_string())));
    assert_eq!(found.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
    assert!(!second.searching && second.events.is_empty());
    assert_eq!(trace(&sim, b, &TraceRequest { after: second.position, ..request() }).earlier, []);
}

#[test]
fn trace_dates_the_copy_and_the_last_invalidation_that_applies() {
    const MINUTE: Duration = Duration::from_secs(60);
    let (mut sim, [a, b, c], [writer, holder, _target]) = mesh(None);
    writer.invalidate(KEY).try_now().unwrap();
    sim.run_for(MINUTE);
    assert!(holder.reserve(KEY).fill_with_options(1, &EntryOptions::new().ttl(10 * MINUTE)));
    writer.invalidate(KEY).only_peers(["c"]).try_now().unwrap();
    writer.invalidate_tag("guests").try_now().unwrap();
    sim.run_for(MINUTE / 2);
    // This peer receives the records long after they were published.
    let late = sim.start("late");
    sim.run_for(MINUTE / 2);
    let seconds = |millis: Option<u64>| millis.map(|millis| (millis + 500) / 1_000);
    let states = |sim: &mut Sim| {
        [a, b, c, late].map(|peer| {
            trace(sim, peer, &request());
            sim.wake(peer);
            sim.run_for(Duration::from_nanos(1));
            let lane = trace(sim, peer, &request());
            let (copy, last) = lane.copy.zip(lane.last_invalidation).unwrap();
            let age_ms = last.published_at_ms.map(|at| sim.time_at(peer).wall.as_millis() - at);
            let times = [copy.age_ms, copy.expires_in_ms, age_ms].map(seconds);
            (copy.state, last.seq, times)
        })
    };
    let absent = |seq, age| ("absent".to_owned(), seq, [None, None, Some(age)]);
    let cached = ("cached".to_owned(), 1, [Some(60), Some(540), Some(120)]);
    let no_cache = |seq, age| ("no_cache".to_owned(), seq, [None, None, Some(age)]);
    assert_eq!(states(&mut sim), [absent(2, 60), cached, absent(2, 60), no_cache(1, 120)]);

    // The filters now exist, so this one comes from their buffers.
    writer.invalidate_prefix("eu/").try_now().unwrap();
    sim.run_for(MINUTE / 2);
    assert_eq!(states(&mut sim), [absent(4, 30), absent(4, 30), absent(4, 30), no_cache(4, 30)]);
    assert_eq!(holder.stats().hits + holder.stats().misses, 0);
}

#[test]
fn filter_keeps_256_events_and_counts_the_rest() {
    let (mut sim, [_, b, _], [writer, ..]) = mesh(None);
    let after = trace(&sim, b, &request()).position;
    (0..300).for_each(|_| writer.invalidate(KEY).try_now().unwrap());
    sim.run_for(SETTLE);
    let lane = trace(&sim, b, &TraceRequest { after, ..request() });
    let oldest = lane.events[0].record.as_ref().unwrap().seq;
    assert_eq!((lane.lost, lane.events.len(), oldest), (44, 256, 45));
    let next = trace(&sim, b, &TraceRequest { after: lane.position, ..request() });
    assert_eq!((next.lost, next.events.len()), (0, 0));
}

#[test]
fn filter_expires_60_seconds_after_its_last_renewal_and_frees_its_slot() {
    let (mut sim, [a, ..], _) = mesh(None);
    let other =
        |index: u8| TraceRequest { ttl_ms: Some(u64::MAX), ..TraceRequest::new("users", [index]) };
    let after = trace(&sim, a, &request()).position;
    let installed = (0..20).filter(|&index| trace(&sim, a, &other(index)).position.is_some());
    assert_eq!(installed.count(), 15);
    let renewal = TraceRequest { after, ..request() };
    for _ in 0..2 {
        sim.run_for(Duration::from_secs(59));
        assert!(!trace(&sim, a, &renewal).interrupted);
    }
    assert!(trace(&sim, a, &other(19)).position.is_some());
    sim.run_for(Duration::from_secs(61));
    assert!(!sim.processes[a.0].registry.key_traces.is_active());
    assert!(trace(&sim, a, &renewal).interrupted);
}
