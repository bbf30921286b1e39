//! Regions behind routers of their own, 40 ms apart on a way that loses packets. Gateways are agents; applications run in this process.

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
/// That each application changes in one round.
const KEYS: usize = 50;
/// For so long a new gateway may be younger than the cursors of other regions.
const YOUNG: Duration = Duration::from_secs(12);

/// A peer that is no gateway.
struct Application {
    mesh: Mesh,
    users: Cache<()>,
    carts: Replicated<String>,
}

struct World {
    /// By region. They are on its first hosts, and its applications on the next ones.
    gateways: Vec<Vec<Agent>>,
    applications: Vec<Application>,
    /// How many keys were changed.
    changed: usize,
    link_key: NamedTempFile,
    wan: Wan,
}

/// What a gateway says of its links.
fn links(gateway: &Agent) -> Vec<Value> {
    let mut links = Vec::new();
    wait_until("it has started", SOON, || {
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
    /// Regions with so many applications each, and room for as many gateways.
    fn new(regions: usize, each: usize) -> Self {
        let link_key = NamedTempFile::new().expect("a file");
        let key = std::process::Command::new(WEFT).args(["keys", "new"]).output().expect("it runs");
        std::fs::write(&link_key, key.stdout).expect("there is room");
        let wan = Wan::new(regions, 2 * each, each);
        let gateways = (0..regions).map(|_| Vec::new()).collect();
        let mut world = Self { gateways, applications: Vec::new(), changed: 0, link_key, wan };
        for region in 0..regions {
            for host in each..2 * each {
                let mesh = world.join(region, host, PORT);
                let users = mesh.cache("users").expect("a free name");
                let carts = block_on(mesh.replicated("carts", Raw).open()).expect("a free name");
                world.applications.push(Application { mesh, users, carts });
            }
        }
        world
    }

    /// Two regions of two gateways and two applications. Both sides dial.
    fn of_two() -> Self {
        let mut world = Self::new(2, 2);
        for (region, other) in [(EU, US), (US, EU)] {
            let start = |host| Agent::start(world.gateway(region, host, &[other]));
            world.gateways[region] = (0..2).map(start).collect();
        }
        world.settle();
        world
    }

    /// The first application of a region.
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

    /// Waits until what is dropped at the first contact is dropped, and stores a value that nobody changes.
    fn settle(&mut self) {
        let is_connected = |gateway| links(gateway).iter().all(|link| link["connections"] != 0);
        wait_until("all are connected", SOON, || self.gateways.iter().flatten().all(is_connected));
        let_pass(Instant::now(), YOUNG);
        self.change();
        self.agree("all is well");
        self.fill("kept");
    }

    fn fill(&self, key: &str) {
        for one in &self.applications {
            // A record on its way may stop a fill.
            wait_until("it is stored", SOON, || one.users.reserve(key).fill(()));
        }
    }

    /// Each application changes keys of which all have copies, and writes values. Returns the keys.
    fn change(&mut self) -> Range<usize> {
        let keys = self.changed..self.changed + KEYS * self.applications.len();
        keys.clone().for_each(|key| self.fill(&key.to_string()));
        for (key, writer) in keys.clone().zip(self.applications.iter().cycle()) {
            let key = key.to_string();
            block_on(writer.users.invalidate(&key)).expect("published");
            block_on(writer.carts.set(&key, &key).into_future()).expect("there is room");
        }
        for (number, writer) in self.applications.iter().enumerate() {
            let own = format!("{number} {}", keys.start);
            block_on(writer.carts.set("shared", &own).into_future()).expect("there is room");
        }
        self.changed = keys.end;
        keys
    }

    /// Waits until no old copy is left, and all hold the same values.
    fn agree(&self, after: &str) {
        let value = |one: &Application, key: &str| one.carts.get(key).ok().flatten();
        let keys = || (0..self.changed).map(|key| key.to_string());
        for one in &self.applications {
            wait_until(&format!("{after}: old copies are dropped"), SOON, || {
                keys().all(|key| one.users.get(key).is_none())
            });
            wait_until(&format!("{after}: values have come"), SOON, || {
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
        wait_until("no link is left", SOON, || self.gateways.iter().flatten().all(is_cut));
    }

    fn cut(&self) {
        self.wan.cut(EU, US);
        self.wan.cut(US, EU);
        self.wait_for_cut();
    }

    fn importer(&self, region: usize) -> usize {
        let mut found = None;
        wait_until("one imports", SOON, || {
            found = self.gateways[region].iter().position(imports);
            found.is_some()
        });
        found.expect("it was found")
    }

    fn count(&self, metric: &str) -> f64 {
        self.gateways.iter().flatten().map(|one| one.metric(metric).expect("it answers")).sum()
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
    wait_until("each half imports for itself", SOON, || {
        world.gateways[EU].iter().all(|gateway| gateway.alive() == 2 && imports(gateway))
    });
    let of_us = world.change().last().expect("some keys").to_string();
    wait_until("both hear of the other region", SOON, || {
        world.applications.iter().all(|one| one.users.get(&of_us).is_none())
    });
    world.wan.nets[EU].heal();
    world.agree("the halves have met");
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
    world.agree("all gateways are new");
}

#[test]
fn a_cut_that_outlasts_the_logs_is_made_up_for_and_whoever_waits_is_told_the_truth() {
    const TEXT_BYTES: usize = 32_000;
    let mut world = World::of_two();
    world.cut();
    let cleared = world.count("weft_gateway_cleared_total");
    let keys = world.change();
    let writer = &world.applications[0];
    // Nothing makes it shorter.
    let mut noise = (0..).flat_map(|number| mix(number).to_le_bytes());
    for _ in 0..LOG_BYTES_DEFAULT * 5 / 4 / TEXT_BYTES {
        let text: Vec<u8> = noise.by_ref().take(TEXT_BYTES).collect();
        block_on(writer.mesh.invalidate_prefix("local", text)).expect("published");
    }
    block_on(writer.mesh.acked_by_all().into_future()).expect("the gateways have all");
    world.wan.heal();
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .expect("a runtime")
        .block_on(async {
            writer.mesh.regions().await.expect("held").wait(Stage::Applied).await.expect("in time");
        });
    assert!(world.applications.iter().all(|one| one.users.get(keys.start.to_string()).is_none()));
    assert!(world.count("weft_gateway_cleared_total") > cleared);
    world.agree("the logs have lost something");
}

/// Starts an agent whose calendar is wrong by so many hours.
fn start_with_calendar(spec: AgentSpec, hours: i8) -> Agent {
    let variables = [
        ("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1"),
        ("FAKETIME", &format!("{hours:+}h")),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ];
    let agent = Agent::start(spec.env(variables.map(|(name, to)| (name.into(), to.into()))));
    let boot = agent.status().expect("it answers")["boot"].as_f64().expect("microseconds") / 1e6;
    let now = std::time::UNIX_EPOCH.elapsed().expect("it is later").as_secs_f64();
    let is_wrong = ((boot - now) / 3_600.0 - f64::from(hours)).abs() < 0.5;
    assert!(is_wrong, "missing: apt-get install -y faketime");
    agent
}

#[test]
fn a_gateway_whose_calendar_is_behind_passes_over_no_process_that_came_and_went() {
    /// Until a process that has left is forgotten, and that is longer ago than calendars may differ anyway.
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
    wait_until("it has joined", SOON, || job.status().members_alive == 5);
    block_on(job.cache::<()>("users").expect("a free name").invalidate("ann")).expect("published");
    block_on(job.leave());
    let_pass(Instant::now(), FORGOTTEN);
    world.gateways[EU].remove(0).kill();
    world.change();
    world.wan.heal();
    world.agree_without_flush("another calendar");
    wait_until("what the job has changed is dropped", SOON, || {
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
    // An invalidation and a value for each key, and the value that all write.
    let records = u32::try_from(2 * world.change().len() + 4).expect("some hundred");
    world.agree_without_flush("the ring is whole");
    let crossings = (world.count("weft_gateway_exported_total") - before) / f64::from(records);
    assert!(crossings < 4.0, "each is needed in three regions, and crossed {crossings} times");

    // Of its two ways to `sa`, `us` takes the first by name.
    let ap = 2;
    world.applications.remove(ap);
    world.change();
    world.gateways[ap].remove(0).kill();
    world.change();
    world.agree_without_flush("the way has changed");
}
