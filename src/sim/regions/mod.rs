//! Simulation of two to four regions whose gateways and links can fail at any time.
//!
//! Regions form either a full mesh or a hub and spokes. Applications in every region read and write
//! one shared source and invalidate locally. Gateways start importing at random, sometimes two at
//! once, while faults are injected. After all faults are healed, no cache may contain a value that
//! differs from the source.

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

use std::collections::VecDeque;
use std::mem::take;
use std::pin::Pin;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Waker};
use std::time::Duration;

use weft_cache::BootTime;
use weft_proto::id::Label;
use weft_proto::wire::note::Priority;

use self::broker::{BrokerFaults, BrokerPath};
use self::faults::{ActiveFaults, FaultRates, draw_clock_skew};
use self::operations::Inquiry;
use self::replicated::{AntiEntropy, Change};
use self::residency::{Listed, Wiretap};
use self::scopes::{Scope, ScopeChecker};
use super::findings::catch_panic;
use super::options::{Note, PeerAt, StartOptions};
use super::random_run::QUEUE_RECORDS_AMPLE;
use super::rng::Draw;
use super::world::Sim;
use crate::cache::{Cache, Reservation};
use crate::region::{
    CarriedNamespaces, Exporter, Frames, Gaps, Importer, Neighbour, PendingWatermarks, SharedState,
    Source, freshness_frame, local_age, split_frames,
};
use crate::replicated::Replicated;
use crate::watch::{
    Chunk, FlushCause, FlushHistory, Sequencer, Unpacker, WatchBatch, WatchFilter, read_page,
};

pub use self::causal::play_causal;
pub use self::injected_bugs::Planted;
pub use crate::bugs::PipeBug;
pub use crate::region::simulated::ElectionBug;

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
/// The per-tick probability that an exporter's log reads are delayed, and the length of the delay.
const LOG_DELAY_RATE: f64 = 0.002;
const LOG_DELAY: std::ops::Range<Duration> = Duration::from_millis(1)..Duration::from_secs(3);
/// The per-tick probability that an importer sends a freshness request.
const FRESHNESS_REQUEST_RATE: f64 = 0.02;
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
const FINDINGS_MAX: usize = 20;
const SHARED_STATE_BYTES: usize = 1 << 20;

/// The cache keys of the workload.
static ITEMS: LazyLock<[String; KEYS]> =
    LazyLock::new(|| std::array::from_fn(|key| format!("item-{key}")));

type ImportTask = Pin<Box<dyn Future<Output = Result<Option<String>, String>>>>;
type AgeFuture = Pin<Box<dyn Future<Output = Option<Duration>>>>;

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
    importers: Vec<Importer>,
    /// The freshness reports received, by process and remote region.
    claims: Vec<[PendingWatermarks; REGIONS_MAX]>,
    /// The watermark by process and remote region, on the process's clock and in virtual time.
    watermarks: Vec<[(BootTime, Duration); REGIONS_MAX]>,
    flushes: Vec<FlushHistory>,
    /// The current process for each peer name.
    named_peers: Vec<PeerAt>,
    notes: Vec<Note>,
    scope_checker: ScopeChecker,
    loads: Vec<(Duration, PeerAt, u32, Reservation<u32>)>,
}

/// A one-way link from an exporting gateway to an importing one.
struct Link {
    from: (usize, PeerAt),
    to: (usize, PeerAt),
    /// The third regions whose records are also forwarded.
    others: Vec<usize>,
    /// The export state, created once the importer has reported its resume position.
    exports: Option<(Sequencer, Unpacker, Exporter)>,
    /// Frames in flight, with their arrival times.
    pipe: VecDeque<(Duration, Vec<u8>)>,
    /// The way that frames take before they enter `pipe`, in a run over a broker.
    broker: Option<BrokerPath>,
    task: Option<ImportTask>,
    log_delayed_until: Duration,
    /// No frame arrives before this time.
    stalled_until: Duration,
    /// A freshness request in flight: its arrival time, and the importer's clock when it was sent.
    freshness_request: Option<(Duration, u64)>,
    /// A freshness request that the exporter is answering.
    freshness_response: Option<(u64, AgeFuture)>,
    gaps: Arc<Gaps>,
    anti_entropy: AntiEntropy,
    inquiry: Option<Inquiry>,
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
    /// Injected bug: gateways refuse versions that are more than a day ahead of their wall clocks.
    versions_refused: bool,
    /// See [`GatewayBuilder::min_members`](crate::GatewayBuilder::min_members).
    min_members: usize,
    listed: Listed,
    /// Injected bug: gateways send limited values to any neighbour that could relay them.
    values_transit: bool,
    /// Injected bug: gateways serve anti-entropy without checking which region asks.
    requester_trusted: bool,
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

/// A peer's query to a gateway of its region for the freshness of another region.
struct FreshnessQuery {
    region: usize,
    other: usize,
    peer: PeerAt,
    gateway: PeerAt,
    /// When the query was sent, on the peer's clock.
    sent_at: BootTime,
    /// When the gateway responds.
    until: Duration,
    /// Set once the gateway has responded. The peer then waits for the records that the response
    /// depends on.
    response: Option<AgeFuture>,
}

struct World {
    regions: Vec<Region>,
    writes: Vec<Write>,
    queries: Vec<FreshnessQuery>,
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
    /// A copy of `now` for futures that wait for virtual time.
    clock: Arc<AtomicU64>,
    rng: Draw,
    planted: Planted,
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
            importers: Vec::new(),
            claims: Vec::new(),
            watermarks: Vec::new(),
            flushes: Vec::new(),
            named_peers: Vec::new(),
            notes: Vec::new(),
            scope_checker: ScopeChecker::new(),
            loads: Vec::new(),
        };
        (0..peers).for_each(|slot| region.start(slot, rng));
        region.sim.run_until("membership converges", Duration::from_secs(20), Sim::agree);
        let links = region.sim.links_mut();
        links.loss = *rng.pick(&[0.0, 0.05, 0.3]);
        links.doubled = *rng.pick(&[0.0, 0.0, 0.3]);
        links.damaged = *rng.pick(&[0.0, 0.0, 0.02]);
        (links.held, links.held_by) = (*rng.pick(&[0.0, 0.0, 0.2]), REORDER_DELAY);
        region
    }

    fn start(&mut self, slot: usize, rng: &mut Draw) {
        let RegionConfig { log_age, is_strict, planted, few_seeds, versions_refused, .. } =
            self.config;
        let mut options = StartOptions::new(format!("{}-{slot}", self.name));
        (options.host, options.log_age, options.strict) = (Some(slot), log_age, is_strict);
        options.queue_records = QUEUE_RECORDS_AMPLE;
        // Only hosts that exist have an address.
        let hosts = self.named_peers.len().max(slot + 1);
        options.seeds =
            Some((0..hosts).filter(|&host| !few_seeds || host < self.gateways).collect());
        options.calendar_wrong = draw_clock_skew(rng);
        let peer = self.sim.start_with(options);
        let process = &self.sim.processes[peer.0];
        let (registry, publisher) = (Arc::clone(&process.registry), process.mesh.parts().1.clone());
        let spaces = Arc::clone(process.mesh.replicas());
        let vault = self.config.listed.is_used().then_some(residency::NAMESPACE);
        let names = [NAMESPACE, replicated::NAMESPACE].into_iter().chain(vault);
        let names = names.map(ToOwned::to_owned).collect();
        if slot < self.gateways {
            let others = NAMES.iter().filter(|&&name| name != self.name.as_str());
            spaces.link(&names, &Vec::from_iter(others.map(ToString::to_string)));
        }
        let mut carried =
            CarriedNamespaces::new(self.name.clone(), names, publisher.hasher().clone());
        if versions_refused {
            carried.version_max = (self.sim.time_at(peer).wall.as_millis() + 86_400_000) << 16;
        }
        let known = SharedState::from_replica(self.sim.replicated(
            peer,
            "weft.regions",
            SHARED_STATE_BYTES,
        ));
        self.importers.push(Importer {
            registry,
            replicas: spaces,
            publisher,
            shared: known,
            carried: Arc::new(carried),
            streams: Arc::default(),
            watermarks: Arc::default(),
            bugs: planted.bugs(),
        });
        if !self.config.is_causal {
            let (name, limit) = (replicated::NAMESPACE, replicated::LIMIT_BYTES);
            self.replicas.push(self.sim.replicated(peer, name, limit));
        }
        self.open_vault(peer);
        self.claims.push(Default::default());
        self.watermarks.push([(BootTime::ZERO, Duration::ZERO); REGIONS_MAX]);
        // Half of the peers publish full keys, and the others only hashes.
        let cache = self.sim.cache_builder(peer, NAMESPACE).full_keys(slot.is_multiple_of(2));
        self.caches.push(cache.build().expect("valid namespace"));
        self.flushes.push(FlushHistory::new(self.sim.node(peer).config().boot));
        if slot == self.named_peers.len() {
            self.named_peers.push(peer);
        }
        self.named_peers[slot] = peer;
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

    /// Passes events to the scope checker, and records flushes for readers of the log.
    fn process_events(&mut self) {
        self.sim.take_notes(&mut self.notes);
        for note in &self.notes {
            self.scope_checker.observe(&self.sim, &self.name, note);
            if let Note::Flushed(peer, flush) = note
                && flush.ends
            {
                let now = self.sim.time_at(*peer);
                let reason = "as any flush".to_owned();
                drop(self.flushes[peer.0].record(now, FlushCause::Joined, None, reason));
            }
        }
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
        let config = RegionConfig { log_age, is_strict: rng.chance(0.5), ..base };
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
            queries: Vec::new(),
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
            clock: Arc::default(),
            rng,
            planted: config.planted,
        }
    }

    fn tick(&mut self, tick: Duration) {
        self.now += tick;
        // Nanoseconds fit in a `u64` for centuries.
        self.clock.store(self.now.as_nanos() as u64, Relaxed);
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
                        drop(group); // dropping the write invalidates both keys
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

    /// Returns the links that the topology needs, as `(from, to, forwarded third regions)`.
    fn routes(&self) -> Vec<(usize, usize, Vec<usize>)> {
        let mut routes = Vec::new();
        for from in 0..self.regions.len() {
            for to in (0..self.regions.len()).filter(|&to| to != from) {
                if !self.is_star || to == HUB {
                    routes.push((from, to, Vec::new()));
                } else if from == HUB {
                    routes.push((from, to, self.others(from, to).collect()));
                }
            }
        }
        routes
    }

    /// Opens the required links that are missing.
    fn link_all(&mut self) {
        for (from, to, others) in self.routes() {
            if !self.links.iter().any(|link| (link.from.0, link.to.0) == (from, to)) {
                self.open_link(from, to, others);
            }
        }
    }

    /// Returns all regions except these two.
    fn others(&self, one: usize, other: usize) -> impl Iterator<Item = usize> + use<> {
        (0..self.regions.len()).filter(move |region| ![one, other].contains(region))
    }

    /// Returns the per-tick probability of an event: `rate` during faults, and 1 in the long ticks
    /// after healing.
    const fn rate_per_tick(&self, rate: f64) -> f64 {
        if self.is_healed { 1.0 } else { rate }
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
                for (other, (_, watermark)) in self.regions.iter().zip(region.watermarks[peer.0]) {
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
        world.query_freshness();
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
        world.query_freshness();
        world.link_all();
    }
    world.check(world.now.saturating_sub(WATERMARK_LAG_MAX))
}
