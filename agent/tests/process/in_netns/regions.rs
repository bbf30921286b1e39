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

use super::{PORT, let_pass, start_on};
use crate::agents::{Agent, AgentSpec};
use crate::netns::Cut;
use crate::netns::wan::{SERVICE_PORT, Wan};
use crate::support::{SOON, WEFT};

const NAMES: [&str; 4] = ["eu", "us", "ap", "sa"];
const EU: usize = 0;
const US: usize = 1;
/// Number of keys that each application changes per round.
const KEYS: usize = 50;
/// How long a new gateway may still count as younger than the cursors of other regions.
const YOUNG: Duration = Duration::from_secs(12);

/// A peer that is not a gateway.
struct Application {
    mesh: Mesh,
    users: Cache<()>,
    carts: Replicated<String>,
}

struct World {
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
    wait_until("the gateway reports its links", SOON, || {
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

impl World {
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
        let mut world = Self { gateways, applications: Vec::new(), changed: 0, link_key, wan };
        for region in 0..regions {
            for host in each..2 * each {
                let mesh = world.join(region, host, PORT);
                let users = mesh.cache("users").expect("open the cache");
                let carts =
                    block_on(mesh.replicated("carts", Raw).open()).expect("open the replica");
                world.applications.push(Application { mesh, users, carts });
            }
        }
        world
    }

    /// Creates two regions with two gateways and two applications each. Both sides dial.
    fn of_two() -> Self {
        let mut world = Self::new(2, 2);
        for (region, other) in [(EU, US), (US, EU)] {
            let start = |host| Agent::start(world.gateway(region, host, &[other]));
            world.gateways[region] = (0..2).map(start).collect();
        }
        world.settle();
        world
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
        let flags = "--insecure --separate-regions --carry users --carry carts --held carts";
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
    fn settle(&mut self) {
        let is_connected = |gateway| links(gateway).iter().all(|link| link["connections"] != 0);
        wait_until("all links are connected", SOON, || {
            self.gateways.iter().flatten().all(is_connected)
        });
        let_pass(Instant::now(), YOUNG);
        self.change();
        self.agree("startup");
        self.fill("kept");
    }

    fn fill(&self, key: &str) {
        for one in &self.applications {
            // An in-flight invalidation can reject a fill.
            wait_until("the fill succeeds", SOON, || one.users.reserve(key).fill(()));
        }
    }

    /// Has each application invalidate keys that all have cached, and write replicated values.
    /// Returns the keys.
    fn change(&mut self) -> Range<usize> {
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
    fn agree(&self, after: &str) {
        let value = |one: &Application, key: &str| one.carts.get(key).ok().flatten();
        let keys = || (0..self.changed).map(|key| key.to_string());
        for one in &self.applications {
            wait_until(&format!("{after}: changed keys are invalidated"), SOON, || {
                keys().all(|key| one.users.get(key).is_none())
            });
            wait_until(&format!("{after}: replicas agree"), SOON, || {
                keys().all(|key| value(one, &key) == Some(key))
                    && value(one, "shared") == value(&self.applications[0], "shared")
            });
        }
    }

    fn agree_without_flush(&self, after: &str) {
        self.agree(after);
        for one in &self.applications {
            let name = one.mesh.status().name;
            assert!(one.users.get("kept").is_some(), "{after}: {name} was flushed");
        }
    }

    fn wait_for_cut(&self) {
        let is_cut = |gateway| links(gateway).iter().all(|link| link["connections"] == 0);
        wait_until("all links are down", SOON, || self.gateways.iter().flatten().all(is_cut));
    }

    fn cut(&self) {
        self.wan.cut(EU, US);
        self.wan.cut(US, EU);
        self.wait_for_cut();
    }

    fn importer(&self, region: usize) -> usize {
        let mut found = None;
        wait_until("a gateway imports", SOON, || {
            found = self.gateways[region].iter().position(imports);
            found.is_some()
        });
        found.expect("an importer")
    }

    fn count(&self, metric: &str) -> f64 {
        self.gateways.iter().flatten().map(|one| one.metric(metric).expect("fetch metrics")).sum()
    }
}

#[test]
fn links_that_are_reset_or_half_open_and_gateways_that_hang_or_are_killed_cost_no_flush() {
    let mut world = World::of_two();
    type Fault = fn(&Wan);
    let faults: [(&str, Fault); 2] =
        [("a reset", |wan| wan.reset(US)), ("a half-open link", |wan| wan.cut(EU, US))];
    for (name, fault) in faults {
        world.change();
        fault(&world.wan);
        world.change();
        world.wait_for_cut();
        world.wan.heal();
        world.agree_without_flush(name);
    }

    let hangs = world.importer(US);
    world.gateways[US][hangs].pause();
    world.change();
    world.agree_without_flush("a gateway hangs");
    world.gateways[US][hangs].resume();

    for region in [EU, US] {
        let importer = world.importer(region);
        world.change();
        world.gateways[region].remove(importer).kill();
        world.change();
        world.agree_without_flush("a gateway was killed");
    }
}

#[test]
fn a_region_that_was_split_with_a_gateway_in_each_half_loses_nothing() {
    let mut world = World::of_two();
    world.wan.nets.iter().for_each(|net| net.drop_random(10));
    world.wan.nets[EU].partition(&[0, 2], &[1, 3], Cut::Both);
    world.change();
    wait_until("each side elects an importer", SOON, || {
        world.gateways[EU].iter().all(|gateway| gateway.alive() == 2 && imports(gateway))
    });
    let of_us = world.change().last().expect("some keys").to_string();
    wait_until("both sides receive remote invalidations", SOON, || {
        world.applications.iter().all(|one| one.users.get(&of_us).is_none())
    });
    world.wan.nets[EU].heal();
    world.agree("the partition healed");
}

#[test]
fn what_was_written_while_the_link_was_cut_and_all_gateways_were_dead_is_made_up_for() {
    let mut world = World::of_two();
    world.cut();
    let kill = |region: &mut Vec<Agent>| region.drain(..).map(Agent::kill).collect();
    let killed: Vec<Vec<AgentSpec>> = world.gateways.iter_mut().map(kill).collect();
    world.change();
    let start = |region: Vec<AgentSpec>| region.into_iter().map(Agent::start).collect();
    world.gateways = killed.into_iter().map(start).collect();
    world.wan.heal();
    world.agree("all gateways restarted");
}

#[test]
fn a_cut_that_outlasts_the_logs_is_made_up_for_and_whoever_waits_is_told_the_truth() {
    const TEXT_BYTES: usize = 32_000;
    let mut world = World::of_two();
    world.cut();
    let cleared = world.count("weft_gateway_cleared_total");
    let keys = world.change();
    let writer = &world.applications[0];
    // Incompressible data.
    let mut noise = (0..).flat_map(|number| mix(number).to_le_bytes());
    for _ in 0..LOG_BYTES_DEFAULT * 5 / 4 / TEXT_BYTES {
        let text: Vec<u8> = noise.by_ref().take(TEXT_BYTES).collect();
        block_on(writer.mesh.invalidate_prefix("local", text)).expect("published");
    }
    block_on(writer.mesh.acked_by_all().into_future()).expect("the gateways acknowledge");
    world.wan.heal();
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
    assert!(world.applications.iter().all(|one| one.users.get(keys.start.to_string()).is_none()));
    assert!(world.count("weft_gateway_cleared_total") > cleared);
    world.agree("the logs overflowed");
}

/// Starts an agent whose wall clock is off by `hours`.
fn start_with_calendar(spec: AgentSpec, hours: i8) -> Agent {
    let variables = [
        ("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1"),
        ("FAKETIME", &format!("{hours:+}h")),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ];
    let agent = Agent::start(spec.env(variables.map(|(name, to)| (name.into(), to.into()))));
    let boot =
        agent.status().expect("fetch the status")["boot"].as_f64().expect("microseconds") / 1e6;
    let now = std::time::UNIX_EPOCH.elapsed().expect("after the epoch").as_secs_f64();
    let is_wrong = ((boot - now) / 3_600.0 - f64::from(hours)).abs() < 0.5;
    assert!(is_wrong, "missing: apt-get install -y faketime");
    agent
}

#[test]
fn a_gateway_whose_calendar_is_behind_passes_over_no_process_that_came_and_went() {
    /// Long enough for a departed process to be forgotten, plus the clock skew that is tolerated
    /// anyway.
    const FORGOTTEN: Duration = Duration::from_secs(25);
    let mut world = World::new(2, 2);
    let ahead = start_with_calendar(world.gateway(EU, 0, &[US]), 1);
    world.gateways = vec![vec![ahead], vec![Agent::start(world.gateway(US, 0, &[EU]))]];
    world.importer(US);
    let behind = start_with_calendar(world.gateway(EU, 1, &[US]), -1);
    world.gateways[EU].push(behind);
    world.settle();

    world.cut();
    world.fill("ann");
    let job = world.join(EU, 3, PORT + 10);
    wait_until("the job joins", SOON, || job.status().members_alive == 5);
    block_on(job.cache::<()>("users").expect("open the cache").invalidate("ann"))
        .expect("published");
    block_on(job.leave());
    let_pass(Instant::now(), FORGOTTEN);
    world.gateways[EU].remove(0).kill();
    world.change();
    world.wan.heal();
    world.agree_without_flush("failover to a skewed clock");
    wait_until("the job's invalidation is applied", SOON, || {
        world.applications.iter().all(|one| one.users.get("ann").is_none())
    });
}

#[test]
fn in_a_ring_of_four_nothing_circles_and_records_go_round_a_region_that_is_gone() {
    let mut world = World::new(4, 1);
    for region in 0..4 {
        let spec = world.gateway(region, 0, &[(region + 1) % 4, (region + 3) % 4]);
        world.gateways[region].push(Agent::start(spec));
    }
    world.settle();
    let before = world.count("weft_gateway_exported_total");
    // One invalidation and one value per key, plus each application's write to the shared key.
    let records = u32::try_from(2 * world.change().len() + 4).expect("fits in u32");
    world.agree_without_flush("the ring is intact");
    let crossings = (world.count("weft_gateway_exported_total") - before) / f64::from(records);
    assert!(crossings < 4.0, "three regions need each record, but it crossed {crossings} links");

    // `us` has two routes to `sa`, and picks the first by name.
    let ap = 2;
    world.applications.remove(ap);
    world.change();
    world.gateways[ap].remove(0).kill();
    world.change();
    world.agree_without_flush("the route changed");
}
