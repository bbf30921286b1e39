//! Sinks, also behind the gateways of two regions, in virtual time and through the public API.

#![expect(clippy::unwrap_used, reason = "helpers of a test")]

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use weft::sim::{PeerAt, Sim, Totals};
use weft::{Gateway, Key, Mesh, Stage};
use weft_broker::BrokerError;
use weft_broker::sink::{Accepts, Batch, DynSink, Receipt, Sink, SinkInfo, SinkRunner};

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
