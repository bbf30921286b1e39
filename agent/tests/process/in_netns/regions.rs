//! Regions connected by a lossy WAN with 40 ms latency. Gateways are agents, and applications run
//! in this process.

use std::ops::Range;
use std::time::{Duration, Instant};

use pollster::block_on;
use serde_json::Value;
use tempfile::NamedTempFile;
use weft::{Cache, Mesh, Raw, Replicated, Stage};
use weft_proto::limits::LOG_BYTES_DEFAULT;
use weft_proto::rng::mix;
use weft_test_support::wait_until;

use super::{PORT, sleep_until_elapsed, start_on};
use crate::agents::{Agent, AgentSpec};
use crate::netns::Direction;
use crate::netns::wan::{SERVICE_PORT, Wan};
use crate::support::{TIMEOUT, WEFT};

const NAMES: [&str; 4] = ["eu", "us", "ap", "sa"];
const EU: usize = 0;
const US: usize = 1;
/// Number of keys that each application changes per round.
const KEYS: usize = 50;
/// How long a new gateway may still count as younger than the cursors of other regions.
const GATEWAY_WARMUP: Duration = Duration::from_secs(12);

/// A peer that is not a gateway.
struct Application {
    mesh: Mesh,
    users: Cache<()>,
    carts: Replicated<String>,
}

struct Deployment {
    /// Indexed by region. Gateways run on a region's first hosts, and applications on the rest.
    gateways: Vec<Vec<Agent>>,
    applications: Vec<Application>,
    /// Number of keys changed so far.
    changed: usize,
    link_key: NamedTempFile,
    wan: Wan,
}

/// Returns the links in a gateway's status, waiting until it reports any.
fn links(gateway: &Agent) -> Vec<Value> {
    let mut links = Vec::new();
    wait_until("the gateway reports its links", TIMEOUT, || {
        links = gateway
            .status()
            .ok()
            .and_then(|status| status["links"].as_array().cloned())
            .unwrap_or_default();
        !links.is_empty()
    });
    links
}

fn imports(gateway: &Agent) -> bool {
    links(gateway).iter().any(|link| link["imports"] == true)
}

impl Deployment {
    /// Creates regions with `each` applications and as many hosts for gateways.
    fn new(regions: usize, each: usize) -> Self {
        let link_key = NamedTempFile::new().expect("a file");
        let key = std::process::Command::new(WEFT)
            .args(["keys", "new"])
            .output()
            .expect("generate a key");
        std::fs::write(&link_key, key.stdout).expect("write the key file");
        let wan = Wan::new(regions, 2 * each, each);
        let gateways = (0..regions).map(|_| Vec::new()).collect();
        let mut deployment = Self { gateways, applications: Vec::new(), changed: 0, link_key, wan };
        for region in 0..regions {
            for host in each..2 * each {
                let mesh = deployment.join(region, host, PORT);
                let users = mesh.cache("users").expect("open the cache");
                let carts =
                    block_on(mesh.replicated("carts", Raw).open()).expect("open the replica");
                deployment.applications.push(Application { mesh, users, carts });
            }
        }
        deployment
    }

    /// Creates two regions with two gateways and two applications each. Both sides dial.
    fn two_regions() -> Self {
        let mut deployment = Self::new(2, 2);
        for (region, other) in [(EU, US), (US, EU)] {
            let start = |host| Agent::start(deployment.gateway(region, host, &[other]));
            deployment.gateways[region] = (0..2).map(start).collect();
        }
        deployment.warm_up();
        deployment
    }

    /// Returns the address of a region's first application.
    fn seed(&self, region: usize) -> String {
        let hosts = self.wan.nets[region].hosts();
        hosts[hosts.len() / 2].addr(PORT).to_string()
    }

    fn join(&self, region: usize, host: usize, port: u16) -> Mesh {
        let host = &self.wan.nets[region].hosts()[host];
        let addr = host.addr(port);
        let builder = Mesh::builder("weft").name(format!("{}-{port}", host.ip)).bind(addr);
        let builder = builder.region(NAMES[region]).separate_regions().insecure(true);
        let seed = Some(self.seed(region)).filter(|seed| *seed != addr.to_string());
        start_on(host, builder.seeds(seed))
    }

    fn gateway(&self, region: usize, host: usize, others: &[usize]) -> AgentSpec {
        let host = &self.wan.nets[region].hosts()[host];
        let flags = "--insecure --separate-regions --carry users --carry carts --replicated carts";
        let links = others.iter().map(|&to| format!("--link={}={}", NAMES[to], Wan::addr(to)));
        AgentSpec::new(WEFT, flags.split(' ').map(ToOwned::to_owned).chain(links))
            .with("--name", format!("{}-{}", NAMES[region], host.ip))
            .with("--region", NAMES[region])
            .with("--bind", host.addr(PORT))
            .with("--seed", self.seed(region))
            .with("--gateway", host.addr(SERVICE_PORT))
            .with("--link-key-file", self.link_key.path().display())
            .on(host)
    }

    /// Waits out the flush that follows first contact, then caches a key that never changes, to
    /// detect later flushes.
    fn warm_up(&mut self) {
        let is_connected = |gateway| links(gateway).iter().all(|link| link["connections"] != 0);
        wait_until("all links are connected", TIMEOUT, || {
            self.gateways.iter().flatten().all(is_connected)
        });
        sleep_until_elapsed(Instant::now(), GATEWAY_WARMUP);
        self.write_round();
        self.wait_for_consistency("startup");
        self.fill("kept");
    }

    fn fill(&self, key: &str) {
        for app in &self.applications {
            // An in-flight invalidation can reject a fill.
            wait_until("the fill succeeds", TIMEOUT, || app.users.reserve(key).fill(()));
        }
    }

    /// Has each application invalidate keys that all have cached, and write replicated values.
    /// Returns the keys.
    fn write_round(&mut self) -> Range<usize> {
        let keys = self.changed..self.changed + KEYS * self.applications.len();
        keys.clone().for_each(|key| self.fill(&key.to_string()));
        for (key, writer) in keys.clone().zip(self.applications.iter().cycle()) {
            let key = key.to_string();
            block_on(writer.users.invalidate(&key)).expect("published");
            block_on(writer.carts.set(&key, &key).into_future()).expect("set the value");
        }
        for (number, writer) in self.applications.iter().enumerate() {
            let own = format!("{number} {}", keys.start);
            block_on(writer.carts.set("shared", &own).into_future()).expect("set the value");
        }
        self.changed = keys.end;
        keys
    }

    /// Waits until all changed keys are invalidated and all replicas agree.
    fn wait_for_consistency(&self, after: &str) {
        let value = |app: &Application, key: &str| app.carts.get(key).ok().flatten();
        let keys = || (0..self.changed).map(|key| key.to_string());
        for app in &self.applications {
            wait_until(&format!("{after}: changed keys are invalidated"), TIMEOUT, || {
                keys().all(|key| app.users.get(key).is_none())
            });
            wait_until(&format!("{after}: replicas agree"), TIMEOUT, || {
                keys().all(|key| value(app, &key) == Some(key))
                    && value(app, "shared") == value(&self.applications[0], "shared")
            });
        }
    }

    fn wait_without_flush(&self, after: &str) {
        self.wait_for_consistency(after);
        for app in &self.applications {
            let name = app.mesh.status().name;
            assert!(app.users.get("kept").is_some(), "{after}: {name} was flushed");
        }
    }

    fn wait_for_links_down(&self) {
        let is_down = |gateway| links(gateway).iter().all(|link| link["connections"] == 0);
        wait_until("all links are down", TIMEOUT, || self.gateways.iter().flatten().all(is_down));
    }

    fn disconnect(&self) {
        self.wan.block(EU, US);
        self.wan.block(US, EU);
        self.wait_for_links_down();
    }

    fn importer(&self, region: usize) -> usize {
        let mut found = None;
        wait_until("a gateway imports", TIMEOUT, || {
            found = self.gateways[region].iter().position(imports);
            found.is_some()
        });
        found.expect("an importer")
    }

    fn gateway_metric(&self, metric: &str) -> f64 {
        self.gateways
            .iter()
            .flatten()
            .map(|gateway| gateway.metric(metric).expect("fetch metrics"))
            .sum()
    }
}

#[test]
#[ignore = "needs root"]
fn link_reset_half_open_link_and_gateway_failure_cause_no_flush() {
    let mut deployment = Deployment::two_regions();
    type Fault = fn(&Wan);
    let faults: [(&str, Fault); 2] =
        [("a reset", |wan| wan.reset(US)), ("a half-open link", |wan| wan.block(EU, US))];
    for (name, fault) in faults {
        deployment.write_round();
        fault(&deployment.wan);
        deployment.write_round();
        deployment.wait_for_links_down();
        deployment.wan.heal();
        deployment.wait_without_flush(name);
    }

    let paused = deployment.importer(US);
    deployment.gateways[US][paused].pause();
    deployment.write_round();
    deployment.wait_without_flush("a gateway hangs");
    deployment.gateways[US][paused].resume();

    for region in [EU, US] {
        let importer = deployment.importer(region);
        deployment.write_round();
        deployment.gateways[region].remove(importer).kill();
        deployment.write_round();
        deployment.wait_without_flush("a gateway was killed");
    }
}

#[test]
#[ignore = "needs root"]
fn partitioned_region_with_a_gateway_on_each_side_loses_nothing() {
    let mut deployment = Deployment::two_regions();
    deployment.wan.nets.iter().for_each(|net| net.drop_random(10));
    deployment.wan.nets[EU].partition(&[0, 2], &[1, 3], Direction::Both);
    deployment.write_round();
    wait_until("each side elects an importer", TIMEOUT, || {
        deployment.gateways[EU].iter().all(|gateway| gateway.alive() == 2 && imports(gateway))
    });
    let us_key = deployment.write_round().last().expect("some keys").to_string();
    wait_until("both sides receive remote invalidations", TIMEOUT, || {
        deployment.applications.iter().all(|app| app.users.get(&us_key).is_none())
    });
    deployment.wan.nets[EU].heal();
    deployment.wait_for_consistency("the partition healed");
}

#[test]
#[ignore = "needs root"]
fn writes_are_recovered_after_link_outage_with_all_gateways_down() {
    let mut deployment = Deployment::two_regions();
    deployment.disconnect();
    let kill = |region: &mut Vec<Agent>| region.drain(..).map(Agent::kill).collect();
    let killed: Vec<Vec<AgentSpec>> = deployment.gateways.iter_mut().map(kill).collect();
    deployment.write_round();
    let start = |region: Vec<AgentSpec>| region.into_iter().map(Agent::start).collect();
    deployment.gateways = killed.into_iter().map(start).collect();
    deployment.wan.heal();
    deployment.wait_for_consistency("all gateways restarted");
}

#[test]
#[ignore = "needs root"]
fn outage_longer_than_the_log_is_recovered_before_applied_is_reported() {
    const TEXT_BYTES: usize = 32_000;
    let mut deployment = Deployment::two_regions();
    deployment.disconnect();
    let cleared = deployment.gateway_metric("weft_gateway_cleared_total");
    let keys = deployment.write_round();
    let writer = &deployment.applications[0];
    // Incompressible data.
    let mut noise = (0..).flat_map(|number| mix(number).to_le_bytes());
    for _ in 0..LOG_BYTES_DEFAULT * 5 / 4 / TEXT_BYTES {
        let text: Vec<u8> = noise.by_ref().take(TEXT_BYTES).collect();
        block_on(writer.mesh.invalidate_prefix("local", text)).expect("published");
    }
    block_on(writer.mesh.acked_by_all().into_future()).expect("the gateways acknowledge");
    deployment.wan.heal();
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .expect("a runtime")
        .block_on(async {
            writer
                .mesh
                .regions()
                .await
                .expect("region list")
                .wait(Stage::Applied)
                .await
                .expect("applied");
        });
    assert!(
        deployment.applications.iter().all(|app| app.users.get(keys.start.to_string()).is_none())
    );
    assert!(deployment.gateway_metric("weft_gateway_cleared_total") > cleared);
    deployment.wait_for_consistency("the logs overflowed");
}

/// Starts an agent whose wall clock is off by `hours`.
fn start_with_clock_skew(spec: AgentSpec, hours: i8) -> Agent {
    let agent = Agent::start(spec.env(weft_test_support::faketime::skew(&format!("{hours:+}h"))));
    let start_time =
        agent.status().expect("fetch the status")["boot"].as_f64().expect("microseconds") / 1e6;
    let now = std::time::UNIX_EPOCH.elapsed().expect("after the epoch").as_secs_f64();
    let is_skewed = ((start_time - now) / 3_600.0 - f64::from(hours)).abs() < 0.5;
    assert!(is_skewed, "missing: apt-get install -y faketime");
    agent
}

#[test]
#[ignore = "needs root"]
fn gateway_with_slow_wall_clock_does_not_skip_a_short_lived_process() {
    /// Long enough for a departed process to be forgotten, plus the clock skew that is tolerated
    /// anyway.
    const FORGET_DELAY: Duration = Duration::from_secs(25);
    let mut deployment = Deployment::new(2, 2);
    let ahead = start_with_clock_skew(deployment.gateway(EU, 0, &[US]), 1);
    deployment.gateways = vec![vec![ahead], vec![Agent::start(deployment.gateway(US, 0, &[EU]))]];
    deployment.importer(US);
    let behind = start_with_clock_skew(deployment.gateway(EU, 1, &[US]), -1);
    deployment.gateways[EU].push(behind);
    deployment.warm_up();

    deployment.disconnect();
    deployment.fill("ann");
    let job = deployment.join(EU, 3, PORT + 10);
    wait_until("the job joins", TIMEOUT, || job.status().members_alive == 5);
    block_on(job.cache::<()>("users").expect("open the cache").invalidate("ann"))
        .expect("published");
    block_on(job.leave());
    sleep_until_elapsed(Instant::now(), FORGET_DELAY);
    deployment.gateways[EU].remove(0).kill();
    deployment.write_round();
    deployment.wan.heal();
    deployment.wait_without_flush("failover to a skewed clock");
    wait_until("the job's invalidation is applied", TIMEOUT, || {
        deployment.applications.iter().all(|app| app.users.get("ann").is_none())
    });
}

#[test]
#[ignore = "needs root"]
fn ring_of_four_regions_does_not_loop_and_routes_around_a_lost_region() {
    let mut deployment = Deployment::new(4, 1);
    for region in 0..4 {
        let spec = deployment.gateway(region, 0, &[(region + 1) % 4, (region + 3) % 4]);
        deployment.gateways[region].push(Agent::start(spec));
    }
    deployment.warm_up();
    let before = deployment.gateway_metric("weft_gateway_exported_total");
    // One invalidation and one value per key, plus each application's write to the shared key.
    let records = u32::try_from(2 * deployment.write_round().len() + 4).expect("fits in u32");
    deployment.wait_without_flush("the ring is intact");
    let crossings =
        (deployment.gateway_metric("weft_gateway_exported_total") - before) / f64::from(records);
    assert!(crossings < 4.0, "three regions need each record, but it crossed {crossings} links");

    // `us` has two routes to `sa`, and picks the first by name.
    let ap = 2;
    deployment.applications.remove(ap);
    deployment.write_round();
    deployment.gateways[ap].remove(0).kill();
    deployment.write_round();
    deployment.wait_without_flush("the route changed");
}
