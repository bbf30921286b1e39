//! Sinks, also behind the gateways of two regions, in virtual time and through the public API.

#![expect(clippy::unwrap_used, reason = "helpers of a test")]

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use weft::sim::{PeerAt, Sim, Totals};
use weft::{Gateway, Key, Mesh, Stage};
use weft_broker::BrokerError;
use weft_broker::sink::{Accepts, Batch, DynSink, Receipt, Sink, SinkInfo, SinkRoster, SinkRunner};

const SECOND: Duration = Duration::from_secs(1);
const KEYS: usize = 100;

/// A target that lists the keys that it was told to delete.
#[derive(Clone, Default)]
struct Cdn(Arc<Mutex<Vec<Vec<u8>>>>);

impl Sink for Cdn {
    fn info(&self) -> SinkInfo {
        SinkInfo::new("cdn", Accepts::Keys)
    }

    async fn deliver(&mut self, batch: &Batch, _: &mut Receipt) -> Result<(), BrokerError> {
        let Batch::Keys(keys) = batch else { panic!("{batch:?}") };
        self.0.lock().unwrap().extend_from_slice(keys);
        Ok(())
    }
}

fn start_peer(sim: &mut Sim, region: &str, name: &str) -> PeerAt {
    let builder = Mesh::builder("shop").region(region).separate_regions();
    sim.start_mesh(builder.name(format!("{region}-{name}")).seed(format!("{region}-app:7946")))
}

/// Starts a gateway. Those of `us` dial both of `eu`.
fn start_gateway(sim: &mut Sim, region: &str, name: &str) -> (PeerAt, Gateway) {
    let (peer, key) = (start_peer(sim, region, name), Key::from_bytes([7; 32]));
    let builder = Gateway::builder(&sim.mesh(peer)).carry(["pages"]);
    let builder = match region {
        "eu" => builder.link("us", key).listen(([0, 0, 0, 0], 7_947).into()),
        _ => builder.link("eu", key).dial("eu", "eu-1:7947").dial("eu", "eu-2:7947"),
    };
    (peer, sim.block_on(builder.start()).unwrap())
}

/// Returns the totals of the network, and the keys in the order of their delivery.
fn kill_the_importer(seed: u64) -> (Totals, Vec<Vec<u8>>) {
    let mut sim = Sim::new(seed);
    let [eu, us] = ["eu", "us"].map(|region| start_peer(&mut sim, region, "app"));
    let [eu, us] = [sim.mesh(eu), sim.mesh(us)];
    let _exporters = ["1", "2"].map(|name| start_gateway(&mut sim, "eu", name));
    let importers = ["1", "2"].map(|name| start_gateway(&mut sim, "us", name));
    let (cdn, regions) = (Cdn::default(), sim.block_on(eu.regions()).unwrap());
    let sink = sim.block_on(SinkRunner::builder("cdn", "pages", cdn.clone()).start(&us)).unwrap();
    sim.run_for(10 * SECOND);
    let imports = |(_, gateway): &&(PeerAt, Gateway)| gateway.status().regions[0].imports;
    let (importing, standby): (Vec<_>, Vec<_>) = importers.iter().partition(imports);
    assert_eq!((importing.len(), standby.len()), (1, 1));

    let (pages, gaps) = (us.cache::<u32>("pages").unwrap(), sink.status().gaps);
    let keys: BTreeSet<_> = (0..KEYS).map(|key| key.to_string().into_bytes()).collect();
    assert!(keys.iter().chain([&b"other".to_vec()]).all(|key| pages.reserve(key).fill(1)));
    sim.links_mut().loss = 0.02;
    for (index, key) in keys.iter().enumerate() {
        eu.invalidate("pages", key).try_now().unwrap();
        if index == KEYS / 2 {
            sim.crash(importing[0].0);
        }
        sim.run_for(SECOND / 50);
    }
    sim.block_on(regions.wait(Stage::Applied).timeout(30 * SECOND)).unwrap();
    assert!(imports(&standby[0]));
    assert_eq!((pages.len(), pages.get("other")), (1, Some(1)), "only the keys are invalidated");
    let delivered = || cdn.0.lock().unwrap().clone();
    sim.run_until("the sink has every key", SECOND, |_| BTreeSet::from_iter(delivered()) == keys);
    assert_eq!(sink.status().gaps, gaps);
    (sim.totals(), delivered())
}

#[test]
fn sink_gets_every_key_across_a_gateway_failover_and_the_seed_replays() {
    let first = kill_the_importer(1);
    assert_eq!(kill_the_importer(1), first);
    assert_ne!(kill_the_importer(2).0, first.0);
}

/// Links `eu` to `us`, whose sink is already running. Returns the sink and the gateways.
fn link_regions(
    sim: &mut Sim,
    before: impl Fn(&mut Sim, PeerAt),
) -> (SinkRunner, [(PeerAt, Gateway); 2]) {
    let [eu, us] = ["eu", "us"].map(|region| start_peer(sim, region, "app"));
    let (us, builder) = (sim.mesh(us), SinkRunner::builder("cdn", "pages", Cdn::default()));
    let sink = sim.block_on(builder.start(&us)).unwrap();
    sim.run_for(15 * SECOND);
    before(sim, eu);
    let gateways = ["eu", "us"].map(|region| start_gateway(sim, region, "1"));
    sim.run_for(15 * SECOND);
    assert!(gateways[1].1.status().regions[0].imports);
    (sink, gateways)
}

#[test]
fn sink_has_a_gap_at_a_first_link_only_after_remote_writes() {
    for (namespace, is_gap) in [("pages", true), ("other", false)] {
        let mut sim = Sim::new(1);
        let (sink, _gateways) = link_regions(&mut sim, |sim, eu| {
            sim.mesh(eu).invalidate(namespace, "home").try_now().unwrap();
        });
        assert_eq!((has_finding(&sink, "sink_gap"), sink.status().gaps > 0), (is_gap, is_gap));
    }
}

#[test]
fn sink_has_a_gap_at_a_first_link_after_a_remote_writer_was_forgotten() {
    let mut sim = Sim::new(1);
    let (sink, _gateways) = link_regions(&mut sim, |sim, _| {
        let job = start_peer(sim, "eu", "job");
        let job = sim.mesh(job);
        assert!(sim.block_on(job.ready()));
        job.invalidate("pages", "home").try_now().unwrap();
        let _report = sim.block_on(job.leave());
        sim.run_for(600 * SECOND);
    });
    assert!(has_finding(&sink, "sink_gap"));
}

#[test]
fn sink_has_a_gap_if_both_regions_forget_their_link() {
    let (mut sim, writer) = (Sim::new(1), std::cell::Cell::new(None));
    let (sink, gateways) = link_regions(&mut sim, |_, eu| writer.set(Some(eu)));
    assert!(!has_finding(&sink, "sink_gap"));
    for peer in [gateways[0].0, gateways[1].0, writer.get().unwrap()] {
        sim.crash(peer);
    }
    start_peer(&mut sim, "eu", "app");
    let _gateways = ["eu", "us"].map(|region| start_gateway(&mut sim, region, "1"));
    sim.run_until("a gap is reported", 60 * SECOND, |_| has_finding(&sink, "sink_gap"));
}

/// A target that is down until told otherwise, and never finishes a prefix.
#[derive(Clone, Default)]
struct Troubled {
    cdn: Cdn,
    is_up: Arc<Mutex<bool>>,
}

impl Sink for Troubled {
    fn info(&self) -> SinkInfo {
        SinkInfo::new("cdn", Accepts::KeysAndPrefixes)
    }

    fn duplicate(&self) -> Option<DynSink> {
        Some(DynSink::new(self.clone()))
    }

    async fn deliver(&mut self, batch: &Batch, receipt: &mut Receipt) -> Result<(), BrokerError> {
        let is_up = *self.is_up.lock().unwrap();
        match batch {
            Batch::Prefix(_) => std::future::pending().await,
            _ if is_up => self.cdn.deliver(batch, receipt).await,
            _ => Err(BrokerError::unavailable("connection refused")),
        }
    }
}

fn has_finding(sink: &SinkRunner, code: &str) -> bool {
    sink.findings().iter().any(|finding| finding.code == code)
}

fn start_candidate(sim: &mut Sim, name: &str, target: &Troubled) -> (PeerAt, SinkRunner) {
    let peer = sim.start_mesh(Mesh::builder("shop").name(name).seed("a:7946").log_bytes(1 << 20));
    let (mesh, builder) = (sim.mesh(peer), SinkRunner::builder("cdn", "pages", target.clone()));
    let sink = sim.block_on(builder.start(&mesh)).unwrap();
    sim.run_until("the candidate starts", 60 * SECOND, |_| sink.status().elected.is_some());
    (peer, sink)
}

#[test]
fn backlog_is_visible_and_outlasts_the_log_and_a_slow_prefix() {
    let (mut sim, target) = (Sim::new(1), Troubled::default());
    let (peer, sink) = start_candidate(&mut sim, "a", &target);
    let (mesh, mut rng) = (sim.mesh(peer), fastrand::Rng::with_seed(1));
    mesh.invalidate_prefix("pages", "slow").try_now().unwrap();
    for _ in 0..3_000 {
        let mut key = [0; 1_000];
        rng.fill(&mut key);
        mesh.invalidate("pages", key).try_now().unwrap();
        sim.run_for(SECOND / 50);
    }
    let status = sink.status();
    assert_eq!((status.pending, (status.lag_ms + 500) / 1_000), (3_001, 60));
    assert!(has_finding(&sink, "sink_lagging"));
    *target.is_up.lock().unwrap() = true;
    sim.run_until("the keys arrive", 6 * SECOND, |_| sink.status().delivered == 3_000);
    sim.block_on(sink.stop());
    assert_eq!((sink.status().gaps, sink.status().abandoned), (0, 1));
}

#[test]
fn gap_and_lag_survive_the_candidate_that_saw_them() {
    let (mut sim, target) = (Sim::new(1), Troubled::default());
    let [(first, _sink), (_, successor)] =
        ["a", "b"].map(|name| start_candidate(&mut sim, name, &target));
    sim.mesh(first).invalidate_tag("pages", "news").try_now().unwrap();
    sim.run_for(5 * SECOND);
    sim.mesh(first).invalidate("pages", "home").try_now().unwrap();
    sim.run_for(100 * SECOND);
    sim.crash(first);
    sim.run_until("the successor reads", 60 * SECOND, |_| successor.status().pending == 1);
    let status = successor.status();
    assert!(status.incomplete && status.gaps == 0 && status.lag_ms > 100_000, "{status:?}");
    assert!(has_finding(&successor, "sink_gap"));
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn gap_is_reported_until_any_candidate_dismisses_it() {
    let (mut sim, target) = (Sim::new(1), Troubled::default());
    let [(first, a), (_, b)] = ["a", "b"].map(|name| start_candidate(&mut sim, name, &target));
    for (duration, operator) in [(3_700 * SECOND, &b), (5 * SECOND, &a)] {
        sim.mesh(first).invalidate_tag("pages", "news").try_now().unwrap();
        sim.run_for(duration);
        assert!(has_finding(&a, "sink_gap") && has_finding(&b, "sink_gap"));
        assert_eq!(operator.dismiss(), 1);
        sim.run_for(2 * SECOND);
        assert!(!a.status().incomplete && !b.status().incomplete);
    }
}

/// A target that denies every key.
struct Denying;

impl Sink for Denying {
    fn info(&self) -> SinkInfo {
        SinkInfo::new("cdn", Accepts::Keys).batch_items_max(1)
    }

    async fn deliver(&mut self, _: &Batch, receipt: &mut Receipt) -> Result<(), BrokerError> {
        receipt.fail(0, BrokerError::misconfigured("forbidden"));
        Ok(())
    }
}

#[test]
fn sink_keeps_a_skip_that_overlaps_the_restart_of_a_candidate() {
    for is_down in [true, false] {
        let (mut sim, directory) = (Sim::new(1), tempfile::tempdir().unwrap());
        let start = |sim: &mut Sim, name: &str| {
            let peer = sim.start_mesh(Mesh::builder("shop").name(name).seed("a:7946"));
            let builder = SinkRunner::builder("cdn", "pages", Denying);
            let (mesh, builder) = (sim.mesh(peer), builder.directory(directory.path().join(name)));
            let sink = sim.block_on(builder.start(&mesh)).unwrap();
            sim.run_until("it starts", 60 * SECOND, |_| sink.status().elected.is_some());
            (peer, sink)
        };
        let [(first, a), (second, _b)] = ["a", "b"].map(|name| start(&mut sim, name));
        sim.mesh(first).invalidate_keys("pages", ["skipped", "kept"]).try_now().unwrap();
        sim.run_for(10 * SECOND);
        sim.crash(second);
        assert!(!is_down || a.skip("skipped"));
        sim.run_for(SECOND);
        let (_, b) = start(&mut sim, "b");
        assert!(is_down || a.skip("skipped"));
        sim.run_for(10 * SECOND);
        for sink in [a, b] {
            let keys = Vec::from_iter(sink.set_aside().into_iter().map(|it| it.key));
            assert_eq!(keys, [b"kept"], "is_down: {is_down}");
        }
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn sink_is_remembered_after_its_log_and_key_request_have_expired() {
    let (mut sim, target) = (Sim::new(1), Troubled::default());
    let start_roster = |sim: &mut Sim, name| start_roster(sim, name, None);
    let (first, roster) = start_roster(&mut sim, "a");
    let (candidate, _sink) = start_candidate(&mut sim, "b", &target);
    sim.run_for(15 * SECOND);
    assert_eq!(roster.findings(), []);
    sim.crash(candidate);
    sim.run_for(7_500 * SECOND);
    let _later = start_roster(&mut sim, "c");
    sim.run_for(15 * SECOND);
    sim.crash(first);
    let (_, roster) = start_roster(&mut sim, "a");
    sim.run_until("the sink is missed", 60 * SECOND, |_| roster.stopped().len() == 1);
    let (_, sink) = start_candidate(&mut sim, "b", &target);
    sim.run_for(15 * SECOND);
    assert!(has_finding(&sink, "sink_gap") && !has_finding(&sink, "sink_no_cursor"));
    assert_eq!(roster.findings(), []);
}

fn start_roster(sim: &mut Sim, name: &str, directory: Option<&Path>) -> (PeerAt, Arc<SinkRoster>) {
    let peer = sim.start_mesh(Mesh::builder("shop").name(name).seeds(["a:7946", "c:7946"]));
    let directory = directory.map(|it| it.join(name));
    let roster = Arc::new(SinkRoster::new(&sim.mesh(peer), &[], directory.as_deref()));
    let running = Arc::clone(&roster);
    sim.mesh(peer).runtime().spawn(async move { running.run().await });
    (peer, roster)
}

#[test]
fn roster_tells_a_restart_of_the_mesh_from_a_first_start() {
    for is_roster_first in [true, false] {
        let (mut sim, target) = (Sim::new(1), Troubled::default());
        let directory = tempfile::tempdir().unwrap();
        let start = |sim: &mut Sim| {
            let (peer, _) = start_roster(sim, "a", Some(directory.path()));
            sim.run_for(15 * SECOND);
            peer
        };
        let (candidate, sink) = start_candidate(&mut sim, "b", &target);
        for _ in 0..2 {
            let peer = start(&mut sim);
            sim.crash(peer);
        }
        assert_eq!(sink.status().gaps, 0);
        sim.crash(candidate);
        // No packet of the earlier mesh may reach the next.
        sim.run_for(SECOND);

        let early = is_roster_first.then(|| start(&mut sim));
        let (_, sink) = start_candidate(&mut sim, "b", &target);
        let peer = early.unwrap_or_else(|| start(&mut sim));
        sim.run_until("the downtime is a gap", 60 * SECOND, |_| has_finding(&sink, "sink_gap"));
        sim.crash(peer);
        start(&mut sim);
        assert_eq!(sink.status().gaps, 1);
    }
}

#[test]
fn roster_that_was_down_forgets_a_retired_sink() {
    let (mut sim, directory) = (Sim::new(1), tempfile::tempdir().unwrap());
    let start = |sim: &mut Sim, name| start_roster(sim, name, Some(directory.path()));
    let [(first, roster), (second, _)] = ["a", "c"].map(|name| start(&mut sim, name));
    let (candidate, _sink) = start_candidate(&mut sim, "b", &Troubled::default());
    sim.run_for(15 * SECOND);
    sim.crash(second);
    sim.crash(candidate);
    sim.run_until("the sink is missed", 60 * SECOND, |_| roster.stopped().len() == 1);
    assert_eq!(sim.block_on(roster.retire("cdn")).unwrap(), 1);
    let (second, returned) = start(&mut sim, "c");
    sim.run_for(15 * SECOND);
    assert_eq!([roster.findings(), returned.findings()], [[], []]);

    sim.crash(first);
    sim.crash(second);
    let rosters = ["a", "c"].map(|name| start(&mut sim, name).1);
    sim.run_for(15 * SECOND);
    assert_eq!(rosters.map(|it| it.findings()), [[], []]);
}
