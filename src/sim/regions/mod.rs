//! Simulation of two to four regions whose gateways and links can fail at any time.
//!
//! Regions form either a full mesh or a hub and spokes. Applications in every region read and write
//! one shared source and invalidate locally. Real gateways are connected at random, and sometimes
//! import concurrently, while faults are injected. After all faults are healed, no cache may contain
//! a value that differs from the source.

mod broker;
#[cfg(test)]
mod broker_tests;
mod causal;
mod faults;
mod freshness;
#[cfg(test)]
mod freshness_tests;
mod injected_bugs;
mod links;
mod operations;
mod replicated;
mod residency;
#[cfg(test)]
mod residency_tests;
#[cfg(test)]
mod restart_tests;
mod retry;
mod scopes;
#[cfg(test)]
mod tests;

use std::mem::take;
use std::sync::{Arc, LazyLock, OnceLock};
use std::task::Waker;
use std::time::Duration;

use weft_proto::id::Label;
use weft_proto::wire::note::Priority;

use self::broker::BrokerFaults;
use self::faults::{ActiveFaults, FaultRates, draw_clock_skew};
use self::freshness::Watermark;
use self::links::Link;
use self::operations::Inquiry;
use self::replicated::Change;
use self::residency::{Listed, Wiretap};
use self::scopes::{Scope, ScopeChecker};
use super::clock::{Clock, SharedClock};
use super::executor::Executor;
use super::findings::catch_panic;
use super::options::{Note, PeerAt, StartOptions};
use super::random_run::QUEUE_RECORDS_AMPLE;
use super::rng::Draw;
use super::world::{CLUSTER, Sim};
use crate::bugs::{Bug, Bugs};
use crate::cache::{Cache, Reservation};
use crate::mesh::{Key, Mesh};
use crate::region::{Gateway, Regions};
use crate::replicated::Replicated;
use crate::runtime::Runtime;

pub use self::causal::play_causal;
pub use self::injected_bugs::Planted;
pub use crate::bugs::PipeBug;
pub use crate::region::gateway::simulated::ElectionBug;

/// The bugs that can be injected into gateways, by their `weft-sim regions --plant` names.
pub const PLANTS: [(&str, Planted); 10] = [
    ("position-early", Planted { position_early: true, ..Planted::NONE }),
    ("missing-ignored", Planted { missing_ignored: true, ..Planted::NONE }),
    ("fresh-early", Planted { fresh_early: true, ..Planted::NONE }),
    ("hasty", Planted { hasty: true, ..Planted::NONE }),
    ("others-ignored", Planted { others_ignored: true, ..Planted::NONE }),
    ("scopes-ignored", Planted { scopes_ignored: true, ..Planted::NONE }),
    ("transit-refused", Planted { transit_refused: true, ..Planted::NONE }),
    ("unasked", Planted { unasked: true, ..Planted::NONE }),
    ("lacks-ignored", Planted { lacks_ignored: true, ..Planted::NONE }),
    ("seen-early", Planted { seen_early: true, ..Planted::NONE }),
];

const NAMES: [&str; 4] = ["hub", "eu", "us", "ap"];
const REGIONS_MAX: usize = NAMES.len();
/// The region that is linked to all others in a hub-and-spoke topology.
const HUB: usize = 0;
/// The number of gateways per region. Only gateways crash.
const GATEWAYS: std::ops::Range<u64> = 1..4;
/// The number of peers per region, of which at least one is not a gateway.
const PEERS: std::ops::Range<u64> = 3..6;
const KEYS: usize = 60;
const NAMESPACE: &str = "items";
/// The duration of the workload and its faults.
const WORKLOAD_DURATION: Duration = Duration::from_secs(12);
/// The time allowed for convergence. An unrecoverable range is abandoned after two minutes.
const HEAL_TIMEOUT: Duration = Duration::from_secs(160);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(2);
const HEALED_TICK: Duration = Duration::from_millis(100);
/// The per-tick probabilities of a write and of a read in each region.
const WRITE_RATE: f64 = 0.02;
const READ_RATE: f64 = 0.2;
/// The fraction of writes that change two keys atomically.
const GROUP_RATE: f64 = 0.2;
/// The fraction of the other writes that have high priority.
const HIGH_PRIORITY_RATE: f64 = 0.2;
/// The fraction of runs in which every gateway imports, which must do no harm.
const CONCURRENT_IMPORTERS_RATE: f64 = 0.2;
/// The maximum age of a cross-region watermark at the end of a run.
const WATERMARK_LAG_MAX: Duration = Duration::from_secs(20);
/// The duration of a load.
const LOAD_DELAY: std::ops::Range<Duration> = Duration::from_millis(1)..Duration::from_millis(40);
/// The latency of a link.
const LINK_DELAY: std::ops::Range<Duration> = Duration::from_millis(1)..Duration::from_millis(120);
/// The log retention in runs with short retention.
const LOG_AGES: std::ops::Range<Duration> = Duration::from_millis(300)..Duration::from_secs(4);
/// The maximum extra delay of a reordered packet within a region.
const REORDER_DELAY: Duration = Duration::from_millis(300);
/// The interval of anti-entropy over a link, even if no record is known to be missing.
const COMPARE_INTERVAL: Duration = Duration::from_secs(20);
const FINDINGS_MAX: usize = 20;

/// The cache keys of the workload.
static ITEMS: LazyLock<[String; KEYS]> =
    LazyLock::new(|| std::array::from_fn(|key| format!("item-{key}")));

/// The handles that a process opens in the background.
#[derive(Default)]
struct Services {
    regions: OnceLock<Regions>,
    gateway: OnceLock<Gateway>,
}

struct Region {
    sim: Sim,
    name: Label,
    config: RegionConfig,
    /// The number of gateways, which are the first entries of `named_peers`.
    gateways: usize,
    faults: ActiveFaults,
    /// The cache of each process.
    caches: Vec<Cache<u32>>,
    /// The replica of each process.
    replicas: Vec<Replicated<Vec<u8>>>,
    /// The replica of the limited namespace of each process, if the run uses it.
    vaults: Vec<Replicated<Vec<u8>>>,
    services: Vec<Arc<Services>>,
    /// By process and remote region.
    watermarks: Vec<[Watermark; REGIONS_MAX]>,
    /// The current process for each peer name.
    named_peers: Vec<PeerAt>,
    notes: Vec<Note>,
    scope_checker: ScopeChecker,
    loads: Vec<(Duration, PeerAt, u32, Reservation<u32>)>,
}

/// The settings with which a region's processes start.
#[derive(Clone, Copy, Default)]
struct RegionConfig {
    log_age: Option<Duration>,
    /// Whether horizons wait for unreachable peers, so that even a partitioned region reports only
    /// true watermarks.
    is_strict: bool,
    planted: Planted,
    /// Whether the causal workload opens the replicated namespace, which leaves `replicas` empty.
    is_causal: bool,
    /// Injected bug: only gateways are seeds, so a restarted one cannot miss an application peer.
    few_seeds: bool,
    /// See [`GatewayBuilder::min_members`](crate::region::GatewayBuilder::min_members).
    min_members: usize,
    /// Whether the links to other regions are narrow even without faults.
    has_narrow_links: bool,
    listed: Listed,
    /// Injected into gateways, in addition to `planted`.
    bugs: Bugs,
    /// Injected bug: a replica takes no notice of a list of regions that differs from its own.
    other_lists_ignored: bool,
}

/// A completed write of a cached key.
struct Write {
    time: Duration,
    region: usize,
    writer: PeerAt,
    key: usize,
    version: u32,
}

struct World {
    regions: Vec<Region>,
    writes: Vec<Write>,
    inquiries: Vec<Inquiry>,
    findings: Vec<String>,
    size: Size,
    is_healed: bool,
    rates: FaultRates,
    /// Whether only the hub has links to other regions.
    is_star: bool,
    links: Vec<Link>,
    /// Set if links run over a broker.
    broker: Option<BrokerFaults>,
    source: Vec<u32>,
    scopes: Vec<Scope>,
    changes: Vec<Change>,
    vault_changes: Vec<residency::Change>,
    wiretap: Wiretap,
    /// Whether inquiries concern replicated values or cached items. Random unless set.
    inquire_replicated: Option<bool>,
    /// The number of inquiries that ended as applied.
    applied: usize,
    /// A runtime whose time stands still, for the links' ends of their connections.
    still: Runtime,
    rng: Draw,
    now: Duration,
}

impl Region {
    fn new(
        name: &str,
        (gateways, peers): (usize, usize),
        config: RegionConfig,
        rng: &mut Draw,
    ) -> Self {
        let mut sim = Sim::new(rng.bits());
        sim.watch();
        let mut region = Self {
            sim,
            name: Label::new(name).expect("valid region name"),
            config,
            gateways,
            faults: ActiveFaults::default(),
            caches: Vec::new(),
            replicas: Vec::new(),
            vaults: Vec::new(),
            services: Vec::new(),
            watermarks: Vec::new(),
            named_peers: Vec::new(),
            notes: Vec::new(),
            scope_checker: ScopeChecker::new(),
            loads: Vec::new(),
        };
        (0..peers).for_each(|slot| region.start(slot, rng));
        let has_started = |it: &Arc<Services>| it.regions.get().is_some() || config.is_causal;
        let Self { sim, services, .. } = &mut region;
        sim.run_until("the region starts", Duration::from_secs(20), |sim| {
            services.iter().all(has_started)
                && services[..gateways].iter().all(|it| it.gateway.get().is_some())
                && sim.agree()
        });
        let links = region.sim.links_mut();
        links.loss = *rng.pick(&[0.0, 0.05, 0.3]);
        links.doubled = *rng.pick(&[0.0, 0.0, 0.3]);
        links.damaged = *rng.pick(&[0.0, 0.0, 0.02]);
        (links.held, links.held_by) = (*rng.pick(&[0.0, 0.0, 0.2]), REORDER_DELAY);
        region
    }

    fn start(&mut self, slot: usize, rng: &mut Draw) {
        let RegionConfig { log_age, is_strict, few_seeds, .. } = self.config;
        let mut options = StartOptions::new(format!("{}-{slot}", self.name));
        (options.host, options.log_age, options.strict) = (Some(slot), log_age, is_strict);
        options.queue_records = QUEUE_RECORDS_AMPLE;
        // Only hosts that exist have an address.
        let hosts = self.named_peers.len().max(slot + 1);
        options.seeds =
            Some((0..hosts).filter(|&host| !few_seeds || host < self.gateways).collect());
        options.calendar_wrong = draw_clock_skew(rng);
        let builder = Mesh::builder(CLUSTER).region(self.name.as_str()).separate_regions();
        let peer = self.sim.start_from(builder, options);
        self.start_services(peer, slot < self.gateways);
        if !self.config.is_causal {
            let (name, limit) = (replicated::NAMESPACE, replicated::LIMIT_BYTES);
            self.replicas.push(self.sim.replicated(peer, name, limit));
        }
        self.open_vault(peer);
        self.watermarks.push(Default::default());
        // Half of the peers publish full keys, and the others only hashes.
        let cache = self.sim.unprotected_cache(peer, NAMESPACE).full_keys(slot.is_multiple_of(2));
        self.caches.push(cache.build().expect("valid namespace"));
        if slot == self.named_peers.len() {
            self.named_peers.push(peer);
        }
        self.named_peers[slot] = peer;
    }

    fn start_services(&mut self, peer: PeerAt, is_gateway: bool) {
        let (mesh, config, services) =
            (self.sim.mesh(peer), self.config, Arc::<Services>::default());
        let vault = config.listed.is_used().then_some(residency::NAMESPACE);
        let builder =
            Gateway::builder(&mesh).carry([NAMESPACE, replicated::NAMESPACE]).carry(vault);
        let others = NAMES.into_iter().filter(|&name| name != self.name.as_str());
        let builder = others.fold(builder, |it, name| it.link(name, Key::from_bytes([0; 32])));
        let mut builder = builder.min_members(config.min_members).compare_every(COMPARE_INTERVAL);
        let bugs = config.planted.bugs().union(config.bugs);
        builder.bugs = bugs;
        self.services.push(Arc::clone(&services));
        mesh.runtime().clone().spawn(async move {
            if is_gateway && let Ok(gateway) = builder.start().await {
                services.gateway.get_or_init(|| gateway);
            }
            if !config.is_causal
                && let Ok(mut regions) = mesh.regions().await
            {
                regions.bugs = bugs;
                services.regions.get_or_init(|| regions);
            }
        });
    }

    /// Returns the gateway of a process, if it has started one and is running.
    fn gateway(&self, peer: PeerAt) -> Option<&Gateway> {
        self.services[peer.0].gateway.get().filter(|_| self.is_running(peer))
    }

    /// Returns whether a process is alive and not paused.
    fn is_running(&self, peer: PeerAt) -> bool {
        self.sim.is_alive(peer) && !self.sim.is_paused(peer)
    }

    /// Returns whether every gateway can resume from every cursor.
    ///
    /// That requires that logs retain everything, that no process has crashed, and that the
    /// gateways' wall clocks agree, because a gateway uses its wall clock to tell whether a cursor
    /// predates it.
    fn can_resume_any_cursor(&self) -> bool {
        let wall_clock = |peer: &PeerAt| self.sim.time_at(*peer).wall;
        self.config.log_age.is_none()
            && self.sim.processes.iter().all(|process| process.alive)
            && self.named_peers[..self.gateways]
                .iter()
                .all(|peer| wall_clock(peer) == wall_clock(&self.named_peers[0]))
    }

    /// Picks a running peer that is not a gateway. Gateways can crash, which would lose the writes
    /// that only they had.
    fn pick_writer(&self, rng: &mut Draw) -> Option<PeerAt> {
        let peer = *rng.pick(&self.named_peers[self.gateways..]);
        self.is_running(peer).then_some(peer)
    }

    /// With probability `chance`, reads a key at a random peer and starts loading `version` on a
    /// miss.
    fn maybe_read(
        &mut self,
        chance: f64,
        (key, version): (&str, u32),
        now: Duration,
        rng: &mut Draw,
    ) {
        let peer = *rng.pick(&self.named_peers);
        if rng.chance(chance) && self.is_running(peer) && self.caches[peer.0].get(key).is_none() {
            let reservation = self.caches[peer.0].reserve(key);
            self.loads.push((now + rng.time(LOAD_DELAY), peer, version, reservation));
        }
    }

    /// Passes events to the scope checker.
    fn process_events(&mut self) {
        self.sim.take_notes(&mut self.notes);
        self.notes.iter().for_each(|note| self.scope_checker.observe(&self.sim, &self.name, note));
    }

    /// Completes the loads that are due.
    fn complete_loads(&mut self, now: Duration) {
        let sim = &self.sim;
        let is_due =
            |(until, peer, ..): &(Duration, PeerAt, _, _)| *until <= now && !sim.is_paused(*peer);
        let (due, later) = take(&mut self.loads).into_iter().partition(is_due);
        self.loads = later;
        for (_, peer, version, reservation) in due {
            if self.sim.is_alive(peer) {
                reservation.fill(version);
            }
        }
    }
}

impl World {
    /// Draws a world. The settings in `base` that are not drawn apply to all regions.
    fn new(seed: u64, base: RegionConfig, size: Size) -> Self {
        let mut rng = Draw::new(seed);
        let log_age = rng.chance(0.4).then(|| rng.time(LOG_AGES));
        let mut config = RegionConfig { log_age, is_strict: rng.chance(0.5), ..base };
        config.bugs.add(Bug::ElectsAll, rng.chance(CONCURRENT_IMPORTERS_RATE));
        let is_small = size == Size::Small;
        let count = 2 + rng.below(if is_small { 2 } else { REGIONS_MAX - 1 });
        let region = |name: &&str| {
            if is_small {
                let mut region = Region::new(name, (1 + rng.below(2), 3), config, &mut rng);
                region.sim.mend();
                return region;
            }
            let gateways = rng.within(GATEWAYS);
            let peers = rng.within(PEERS).max(gateways + 1);
            // The casts cannot truncate: both counts are small.
            Region::new(name, (gateways as usize, peers as usize), config, &mut rng)
        };
        Self {
            size,
            ..Self::from_regions(NAMES[..count].iter().map(region).collect(), config, rng)
        }
    }

    fn from_regions(mut regions: Vec<Region>, config: RegionConfig, mut rng: Draw) -> Self {
        let scopes = scopes::draw_scopes(&mut regions, &mut rng);
        Self {
            now: regions.iter().map(|region| region.sim.now()).max().unwrap_or_default(),
            regions,
            writes: Vec::new(),
            inquiries: Vec::new(),
            findings: Vec::new(),
            size: Size::Whole,
            is_healed: false,
            rates: FaultRates::new(config.is_strict, &mut rng),
            is_star: rng.chance(0.5),
            links: Vec::new(),
            broker: None,
            source: vec![0; KEYS],
            scopes,
            changes: Vec::new(),
            vault_changes: Vec::new(),
            wiretap: Wiretap::default(),
            inquire_replicated: None,
            applied: 0,
            still: Runtime::simulated(Arc::new(Executor::new(
                SharedClock::new(Arc::default(), Clock::new(0, 0)),
                Waker::noop().clone(),
                0,
            ))),
            rng,
        }
    }

    fn tick(&mut self, tick: Duration) {
        self.now += tick;
        for region in &mut self.regions {
            region.sim.run_to(self.now);
            region.process_events();
            region.complete_loads(self.now);
        }
    }

    /// Runs one tick of the cache workload in every region.
    fn run_workload(&mut self) {
        for (index, region) in self.regions.iter_mut().enumerate() {
            let key = self.rng.below(KEYS);
            let text = &ITEMS[key];
            if self.rng.chance(WRITE_RATE)
                && let Some(writer) = region.pick_writer(&mut self.rng)
            {
                let other = (key + 1) % KEYS;
                let priority = if self.rng.chance(HIGH_PRIORITY_RATE) {
                    Priority::High
                } else {
                    Priority::Normal
                };
                let cache = &region.caches[writer.0];
                if self.rng.chance(GROUP_RATE) {
                    if let Ok(group) = cache.begin_write_all([text, &ITEMS[other]]).try_now() {
                        self.source[key] += 1;
                        self.source[other] += 1;
                        group.insert([]); // invalidates both keys, with no repeat to hide a loss
                        for key in [key, other] {
                            let (time, version) = (self.now, self.source[key]);
                            self.writes.push(Write { time, region: index, writer, key, version });
                        }
                    }
                } else if cache.invalidate(text).priority(priority).try_now().is_ok() {
                    self.source[key] += 1;
                    let (time, version) = (self.now, self.source[key]);
                    self.writes.push(Write { time, region: index, writer, key, version });
                }
                region.sim.wake(writer);
            }
            region.maybe_read(READ_RATE, (text, self.source[key]), self.now, &mut self.rng);
        }
    }

    /// Returns the pairs of regions that the topology links.
    fn routes(&self) -> Vec<(usize, usize)> {
        let pairs = (0..self.regions.len()).flat_map(|to| (0..to).map(move |from| (from, to)));
        pairs.filter(|&(from, _)| !self.is_star || from == HUB).collect()
    }

    /// Opens the required links that are missing.
    fn link_all(&mut self) {
        for (from, to) in self.routes() {
            if !self.links.iter().any(|link| link.joins(from, to)) {
                self.open_link(from, to);
            }
        }
    }

    /// Returns all violations, including cached values that differ from the source and watermarks
    /// older than `watermark_min`.
    fn check(&self, watermark_min: Duration) -> Vec<String> {
        let mut findings = self.findings.clone();
        findings.extend(self.check_replicated());
        findings.extend(self.check_scopes());
        findings.extend(self.check_residency());
        for region in &self.regions {
            for peer in &region.named_peers {
                for (other, &Watermark { time: watermark, .. }) in
                    self.regions.iter().zip(&region.watermarks[peer.0])
                {
                    if other.name != region.name && watermark < watermark_min {
                        let (name, other) = (&region.name, &other.name);
                        findings.push(format!(
                            "{name} {peer:?}: watermark for {other} is stuck at {watermark:?}"
                        ));
                    }
                }
            }
        }
        for region in &self.regions {
            for &peer in &region.named_peers {
                for (key, &latest) in self.source.iter().enumerate() {
                    let found = region.caches[peer.0].get(&ITEMS[key]);
                    if let Some(old) = found.filter(|&found| found != latest) {
                        let name = &region.name;
                        findings.push(format!(
                            "{name} {peer:?} caches version {old} of item-{key}; latest is {latest}"
                        ));
                    }
                }
            }
        }
        // A single bug tends to be reported many times.
        findings.truncate(FINDINGS_MAX);
        findings
    }
}

/// The scale of a multi-region run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// A full run. It continues until unrecoverable records have been given up and crashed peers
    /// have been forgotten.
    Whole,
    /// A much faster run that exercises only gateways and links.
    ///
    /// It has two or three regions of three peers, with no packet loss and no large values. The
    /// regions are linked from the start, and the run ends as soon as they have converged.
    Small,
}

/// Runs one multi-region simulation and returns its invariant violations, if any.
#[must_use]
pub fn play(seed: u64, planted: Planted, size: Size) -> Vec<String> {
    catch_panic(|| run(seed, planted, size, None)).unwrap_or_else(|finding| vec![finding])
}

/// Like [`play`], but the links run over a broker that loses, repeats, reorders and stalls messages.
#[must_use]
pub fn play_over_broker(
    seed: u64,
    planted: Planted,
    bug: Option<PipeBug>,
    size: Size,
) -> Vec<String> {
    let broker = Some(BrokerFaults::new(seed, bug));
    catch_panic(|| run(seed, planted, size, broker)).unwrap_or_else(|finding| vec![finding])
}

fn run(seed: u64, planted: Planted, size: Size, broker: Option<BrokerFaults>) -> Vec<String> {
    let listed = Listed::draw(&mut Draw::new(!seed));
    let mut world =
        World::new(seed, RegionConfig { planted, listed, ..RegionConfig::default() }, size);
    world.broker = broker;
    let mut end = world.now + WORKLOAD_DURATION;
    if size == Size::Small {
        world.link_all();
        end = world.now + WORKLOAD_DURATION / 2;
    }
    while world.now < end {
        world.tick(TICK);
        world.run_workload();
        world.run_scoped_workload();
        world.run_vault_workload();
        world.run_replicated_workload();
        world.inject_faults();
        world.drive_links();
        world.check_watermarks();
        world.drive_inquiries();
    }
    world.heal();
    let (healed_at, mut checked_at) = (world.now, world.now);
    while world.now < healed_at + HEAL_TIMEOUT {
        if size == Size::Small && world.now >= checked_at + CHECK_INTERVAL {
            checked_at = world.now;
            if world.check(healed_at).is_empty() {
                return Vec::new();
            }
        }
        world.tick(HEALED_TICK);
        world.poll_writes();
        world.drive_links();
        world.check_watermarks();
        world.link_all();
    }
    world.check(world.now.saturating_sub(WATERMARK_LAG_MAX))
}
