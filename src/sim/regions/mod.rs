//! Simulation of two to four regions whose gateways and links can fail at any time.
//!
//! Regions form either a full mesh or a hub and spokes. Applications in every region read and write
//! one shared source and invalidate locally. Gateways start importing at random, sometimes two at
//! once, while faults are injected. After all faults are healed, no cache may contain a value that
//! differs from the source.

mod faults;
mod freshness;
#[cfg(test)]
mod freshness_tests;
mod links;
mod operations;
mod replicated;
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

use self::faults::{Rates, Trouble, draw_clock_skew};
use self::links::Link;
use self::replicated::{Change, Compares};
use self::scopes::{Astray, Scope};
use super::campaign::caught;
use super::options::{Note, PeerAt, StartOptions};
use super::random_run::QUEUE_AMPLE;
use super::rng::Draw;
use super::world::Sim;
use crate::cache::{Cache, Reservation};
use crate::region::{
    Carried, Claims, Exporter, Frames, Gaps, Importer, Known, Neighbour, Source, age_here, fresh,
    in_frames,
};
use crate::replicated::Replicated;
use crate::watch::{FlushCause, Flushes, Order, Part, Unpacker, WatchBatch, WatchFilter, read};

pub use crate::region::Planted;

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
const LOAD: Duration = Duration::from_secs(12);
/// The time allowed for convergence. An unrecoverable range is abandoned after two minutes.
const HEAL: Duration = Duration::from_secs(160);
const JUDGE_EVERY: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(2);
const CALM_TICK: Duration = Duration::from_millis(100);
/// The per-tick probabilities of a write and of a read in each region.
const WRITES: f64 = 0.02;
const READS: f64 = 0.2;
/// The fraction of writes that change two keys atomically.
const GROUPS: f64 = 0.2;
/// The fraction of the other writes that have high priority.
const AHEAD: f64 = 0.2;
/// The per-tick probability that an exporter's log reads are delayed, and the length of the delay.
const LATE: f64 = 0.002;
const SPELLS: std::ops::Range<Duration> = Duration::from_millis(1)..Duration::from_secs(3);
/// The per-tick probability that an importer sends a freshness request.
const SAYS: f64 = 0.02;
/// The maximum age of a cross-region watermark at the end of a run.
const BEHIND_MAX: Duration = Duration::from_secs(20);
/// The duration of a load.
const LOADS: std::ops::Range<Duration> = Duration::from_millis(1)..Duration::from_millis(40);
/// The latency of a link.
const DELAYS: std::ops::Range<Duration> = Duration::from_millis(1)..Duration::from_millis(120);
/// The log retention in runs with short retention.
const LOG_AGES: std::ops::Range<Duration> = Duration::from_millis(300)..Duration::from_secs(4);
/// The maximum extra delay of a reordered packet within a region.
const LATE_BY: Duration = Duration::from_millis(300);
const FINDINGS_MAX: usize = 20;
const HELD_BYTES: usize = 1 << 20;

/// The cache keys of the workload.
static ITEMS: LazyLock<[String; KEYS]> =
    LazyLock::new(|| std::array::from_fn(|key| format!("item-{key}")));

type Task = Pin<Box<dyn Future<Output = Result<Option<String>, String>>>>;
type Vouch = Pin<Box<dyn Future<Output = Option<Duration>>>>;

struct Region {
    sim: Sim,
    name: Label,
    life: Life,
    /// The number of gateways, which are the first entries of `named_peers`.
    gateways: usize,
    trouble: Trouble,
    /// The cache of each process.
    caches: Vec<Cache<u32>>,
    /// The replica of each process.
    carts: Vec<Replicated<Vec<u8>>>,
    importers: Vec<Importer>,
    /// The freshness reports received, by process and remote region.
    claims: Vec<[Claims; REGIONS_MAX]>,
    /// The watermark by process and remote region, on the process's clock and in virtual time.
    known: Vec<[(BootTime, Duration); REGIONS_MAX]>,
    flushes: Vec<Flushes>,
    /// The current process for each peer name.
    names: Vec<PeerAt>,
    notes: Vec<Note>,
    astray: Astray,
    loads: Vec<(Duration, PeerAt, u32, Reservation<u32>)>,
}

/// The settings with which a region's processes start.
#[derive(Clone, Copy, Default)]
struct Life {
    log_age: Option<Duration>,
    /// Whether horizons wait for unreachable peers, so that even a partitioned region reports only
    /// true watermarks.
    is_strict: bool,
    planted: Planted,
    /// Injected bug: only gateways are seeds, so a restarted one cannot miss an application peer.
    few_seeds: bool,
    /// Injected bug: gateways refuse versions that are more than a day ahead of their wall clocks.
    versions_refused: bool,
}

/// A completed write of a cached key.
struct Write {
    at: Duration,
    region: usize,
    by: PeerAt,
    key: usize,
    version: u32,
}

/// A peer's query to a gateway of its region for the freshness of another region.
struct Question {
    region: usize,
    other: usize,
    peer: PeerAt,
    gateway: PeerAt,
    /// When the query was sent, on the peer's clock.
    asked: BootTime,
    /// When the gateway responds.
    until: Duration,
    /// Set once the gateway has responded. The peer then waits for the records that the response
    /// depends on.
    answer: Option<Vouch>,
}

struct World {
    regions: Vec<Region>,
    writes: Vec<Write>,
    questions: Vec<Question>,
    findings: Vec<String>,
    size: Size,
    is_calm: bool,
    rates: Rates,
    /// Whether only the hub has links to other regions.
    is_star: bool,
    links: Vec<Link>,
    truth: Vec<u32>,
    scopes: Vec<Scope>,
    changes: Vec<Change>,
    /// Whether inquiries concern replicated values or cached items. Random unless set.
    inquires_about_values: Option<bool>,
    /// The number of inquiries that ended as applied.
    applied: usize,
    /// A copy of `now` for futures that wait for virtual time.
    clock: Arc<AtomicU64>,
    draw: Draw,
    planted: Planted,
    now: Duration,
}

impl Region {
    fn new(name: &str, (gateways, peers): (usize, usize), life: Life, draw: &mut Draw) -> Self {
        let mut sim = Sim::new(draw.bits());
        sim.watch();
        let mut region = Self {
            sim,
            name: Label::new(name).expect("valid region name"),
            life,
            gateways,
            trouble: Trouble::default(),
            caches: Vec::new(),
            carts: Vec::new(),
            importers: Vec::new(),
            claims: Vec::new(),
            known: Vec::new(),
            flushes: Vec::new(),
            names: Vec::new(),
            notes: Vec::new(),
            astray: Astray::new(),
            loads: Vec::new(),
        };
        (0..peers).for_each(|place| region.start(place, draw));
        region.sim.run_until("membership converges", Duration::from_secs(20), Sim::agree);
        let links = region.sim.links_mut();
        links.loss = *draw.pick(&[0.0, 0.05, 0.3]);
        links.doubled = *draw.pick(&[0.0, 0.0, 0.3]);
        links.damaged = *draw.pick(&[0.0, 0.0, 0.02]);
        (links.held, links.held_by) = (*draw.pick(&[0.0, 0.0, 0.2]), LATE_BY);
        region
    }

    fn start(&mut self, place: usize, draw: &mut Draw) {
        let Life { log_age, is_strict, planted, few_seeds, versions_refused } = self.life;
        let mut options = StartOptions::new(format!("{}-{place}", self.name));
        (options.host, options.log_age, options.strict) = (Some(place), log_age, is_strict);
        options.queue_records = QUEUE_AMPLE;
        // Only hosts that exist have an address.
        let hosts = self.names.len().max(place + 1);
        options.seeds = Some((0..hosts).filter(|&at| !few_seeds || at < self.gateways).collect());
        options.calendar_wrong = draw_clock_skew(draw);
        let at = self.sim.start_with(options);
        let process = &self.sim.processes[at.0];
        let (registry, publisher) = (Arc::clone(&process.registry), process.publisher.clone());
        let spaces = Arc::clone(&process.spaces);
        let names = [NAMESPACE, replicated::NAMESPACE].map(ToOwned::to_owned);
        let mut carried = Carried::new(self.name.clone(), names.into(), publisher.hasher().clone());
        if versions_refused {
            carried.version_max = (self.sim.time_at(at).wall.as_millis() + 86_400_000) << 16;
        }
        let known = Known::of(self.sim.replicated(at, "weft.regions", HELD_BYTES));
        self.importers.push(Importer {
            registry,
            spaces,
            publisher,
            known,
            carried: Arc::new(carried),
            carriers: Arc::default(),
            moments: Arc::default(),
            planted,
        });
        self.carts.push(self.sim.replicated(at, replicated::NAMESPACE, replicated::HELD_BYTES));
        self.claims.push(Default::default());
        self.known.push([(BootTime::ZERO, Duration::ZERO); REGIONS_MAX]);
        // Half of the peers publish full keys, and the others only hashes.
        let cache = self.sim.cache_builder(at, NAMESPACE).full_keys(place.is_multiple_of(2));
        self.caches.push(cache.build().expect("valid namespace"));
        self.flushes.push(Flushes::new(self.sim.node(at).config().boot));
        if place == self.names.len() {
            self.names.push(at);
        }
        self.names[place] = at;
    }

    /// Returns whether a process is alive and not paused.
    fn runs(&self, at: PeerAt) -> bool {
        self.sim.is_alive(at) && !self.sim.is_paused(at)
    }

    /// Returns whether every gateway can resume from every cursor.
    ///
    /// That requires that logs retain everything, that no process has crashed, and that the
    /// gateways' wall clocks agree, because a gateway uses its wall clock to tell whether a cursor
    /// predates it.
    fn has_all(&self) -> bool {
        let calendar = |at: &PeerAt| self.sim.time_at(*at).wall;
        self.life.log_age.is_none()
            && self.sim.processes.iter().all(|process| process.alive)
            && self.names[..self.gateways].iter().all(|at| calendar(at) == calendar(&self.names[0]))
    }

    /// Picks a running peer that is not a gateway. Gateways can crash, which would lose the writes
    /// that only they had.
    fn any_writer(&self, draw: &mut Draw) -> Option<PeerAt> {
        let at = *draw.pick(&self.names[self.gateways..]);
        self.runs(at).then_some(at)
    }

    /// With probability `chance`, reads a key at a random peer and starts loading `version` on a
    /// miss.
    fn may_read(
        &mut self,
        chance: f64,
        (key, version): (&str, u32),
        now: Duration,
        draw: &mut Draw,
    ) {
        let at = *draw.pick(&self.names);
        if draw.chance(chance) && self.runs(at) && self.caches[at.0].get(key).is_none() {
            let reservation = self.caches[at.0].reserve(key);
            self.loads.push((now + draw.time(LOADS), at, version, reservation));
        }
    }

    /// Passes events to the scope checker, and records flushes for readers of the log.
    fn look(&mut self) {
        self.sim.take_notes(&mut self.notes);
        for note in &self.notes {
            self.astray.look(&self.sim, &self.name, note);
            if let Note::Flushed(at, flush) = note
                && flush.ends
            {
                let now = self.sim.time_at(*at);
                let reason = "as any flush".to_owned();
                drop(self.flushes[at.0].add(now, FlushCause::Joined, None, reason));
            }
        }
    }

    /// Completes the loads that are due.
    fn fill(&mut self, now: Duration) {
        let sim = &self.sim;
        let is_due =
            |(until, at, ..): &(Duration, PeerAt, _, _)| *until <= now && !sim.is_paused(*at);
        let (due, later) = take(&mut self.loads).into_iter().partition(is_due);
        self.loads = later;
        for (_, at, version, reservation) in due {
            if self.sim.is_alive(at) {
                reservation.fill(version);
            }
        }
    }
}

impl World {
    fn new(seed: u64, planted: Planted, size: Size) -> Self {
        let mut draw = Draw::new(seed);
        let log_age = draw.chance(0.4).then(|| draw.time(LOG_AGES));
        let life = Life { log_age, is_strict: draw.chance(0.5), planted, ..Life::default() };
        let is_small = size == Size::Small;
        let count = 2 + draw.below(if is_small { 2 } else { REGIONS_MAX - 1 });
        let region = |name: &&str| {
            if is_small {
                let mut region = Region::new(name, (1 + draw.below(2), 3), life, &mut draw);
                region.sim.mend();
                return region;
            }
            let gateways = draw.within(GATEWAYS);
            let peers = draw.within(PEERS).max(gateways + 1);
            // The casts cannot truncate: both counts are small.
            Region::new(name, (gateways as usize, peers as usize), life, &mut draw)
        };
        Self { size, ..Self::of(NAMES[..count].iter().map(region).collect(), life, draw) }
    }

    fn of(mut regions: Vec<Region>, life: Life, mut draw: Draw) -> Self {
        let scopes = scopes::draw(&mut regions, &mut draw);
        Self {
            now: regions.iter().map(|region| region.sim.now()).max().unwrap_or_default(),
            regions,
            writes: Vec::new(),
            questions: Vec::new(),
            findings: Vec::new(),
            size: Size::Whole,
            is_calm: false,
            rates: Rates::new(life.is_strict, &mut draw),
            is_star: draw.chance(0.5),
            links: Vec::new(),
            truth: vec![0; KEYS],
            scopes,
            changes: Vec::new(),
            inquires_about_values: None,
            applied: 0,
            clock: Arc::default(),
            draw,
            planted: life.planted,
        }
    }

    fn tick(&mut self, tick: Duration) {
        self.now += tick;
        // Nanoseconds fit in a `u64` for centuries.
        self.clock.store(self.now.as_nanos() as u64, Relaxed);
        for region in &mut self.regions {
            region.sim.run_to(self.now);
            region.look();
            region.fill(self.now);
        }
    }

    /// Runs one tick of the cache workload in every region.
    fn apply_load(&mut self) {
        for (number, region) in self.regions.iter_mut().enumerate() {
            let key = self.draw.below(KEYS);
            let text = &ITEMS[key];
            if self.draw.chance(WRITES)
                && let Some(writer) = region.any_writer(&mut self.draw)
            {
                let other = (key + 1) % KEYS;
                let priority =
                    if self.draw.chance(AHEAD) { Priority::High } else { Priority::Normal };
                let cache = &region.caches[writer.0];
                if self.draw.chance(GROUPS) {
                    if let Ok(group) = cache.begin_write_all([text, &ITEMS[other]]).try_now() {
                        self.truth[key] += 1;
                        self.truth[other] += 1;
                        drop(group); // dropping the write invalidates both keys
                        for key in [key, other] {
                            let (at, version) = (self.now, self.truth[key]);
                            self.writes.push(Write {
                                at,
                                region: number,
                                by: writer,
                                key,
                                version,
                            });
                        }
                    }
                } else if cache.invalidate(text).priority(priority).try_now().is_ok() {
                    self.truth[key] += 1;
                    let (at, version) = (self.now, self.truth[key]);
                    self.writes.push(Write { at, region: number, by: writer, key, version });
                }
                region.sim.wake(writer);
            }
            region.may_read(READS, (text, self.truth[key]), self.now, &mut self.draw);
        }
    }

    /// Returns the links that the topology needs, as `(from, to, forwarded third regions)`.
    fn ways(&self) -> Vec<(usize, usize, Vec<usize>)> {
        let mut ways = Vec::new();
        for from in 0..self.regions.len() {
            for to in (0..self.regions.len()).filter(|&to| to != from) {
                if !self.is_star || to == HUB {
                    ways.push((from, to, Vec::new()));
                } else if from == HUB {
                    ways.push((from, to, self.others(from, to).collect()));
                }
            }
        }
        ways
    }

    /// Opens the required links that are missing.
    fn link_all(&mut self) {
        for (from, to, others) in self.ways() {
            if !self.links.iter().any(|link| (link.from.0, link.to.0) == (from, to)) {
                self.begin(from, to, others);
            }
        }
    }

    /// Returns all regions except these two.
    fn others(&self, one: usize, other: usize) -> impl Iterator<Item = usize> + use<> {
        (0..self.regions.len()).filter(move |region| ![one, other].contains(region))
    }

    /// Returns the per-tick probability of an event: `rate` during faults, and 1 in the long ticks
    /// after healing.
    const fn pace(&self, busy: f64) -> f64 {
        if self.is_calm { 1.0 } else { busy }
    }

    /// Returns all violations, including cached values that differ from the source and watermarks
    /// older than `watermark_min`.
    fn judge(&self, known_since: Duration) -> Vec<String> {
        let mut findings = self.findings.clone();
        findings.extend(self.judge_values());
        findings.extend(self.judge_scopes());
        for region in &self.regions {
            for at in &region.names {
                for (other, (_, known)) in self.regions.iter().zip(region.known[at.0]) {
                    if other.name != region.name && known < known_since {
                        let (name, other) = (&region.name, &other.name);
                        findings.push(format!(
                            "{name} {at:?}: watermark for {other} is stuck at {known:?}"
                        ));
                    }
                }
            }
        }
        for region in &self.regions {
            for &at in &region.names {
                for (key, &truth) in self.truth.iter().enumerate() {
                    let found = region.caches[at.0].get(&ITEMS[key]);
                    if let Some(old) = found.filter(|&found| found != truth) {
                        let name = &region.name;
                        findings.push(format!(
                            "{name} {at:?} caches version {old} of item-{key}; latest is {truth}"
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
    caught(|| run(seed, planted, size)).unwrap_or_else(|finding| vec![finding])
}

fn run(seed: u64, planted: Planted, size: Size) -> Vec<String> {
    let mut world = World::new(seed, planted, size);
    let mut end = world.now + LOAD;
    if size == Size::Small {
        world.link_all();
        end = world.now + LOAD / 2;
    }
    while world.now < end {
        world.tick(TICK);
        world.apply_load();
        world.change_some();
        world.change_values();
        world.go_wrong();
        world.carry();
        world.ask();
    }
    world.mend();
    let (mended, mut judged) = (world.now, world.now);
    while world.now < mended + HEAL {
        if size == Size::Small && world.now >= judged + JUDGE_EVERY {
            judged = world.now;
            if world.judge(mended).is_empty() {
                return Vec::new();
            }
        }
        world.tick(CALM_TICK);
        world.end_writes();
        world.carry();
        world.ask();
        world.link_all();
    }
    world.judge(world.now.saturating_sub(BEHIND_MAX))
}
