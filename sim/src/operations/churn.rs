//! `weft-sim churn`: replaces the processes of a fleet many times, and checks that it does not age.
//!
//! The fleet is that of `weft-sim operations`, with pods that bring each region to ten peers. Each
//! pod has a new name, invalidates pages, and writes and deletes carts.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use weft::sim::{PeerAt, Sim};
use weft::status::{Finding, Severity};
use weft_broker::sink::SinkRunner;
use weft_proto::event::FlushReason;
use weft_proto::node::{RetirementBug, RetirementConfig};

use super::fleet::Fleet;
use super::process::{Place, REGIONS, SLOTS, lock};
use crate::chart::{self, Line, Panel};
use crate::named_bug;
use crate::output::{self, EXIT_CHECK_FAILED};

const SECOND: Duration = Duration::from_secs(1);
/// The time between starts, at which 100,000 lifetimes take three days.
const INTERVAL: Duration = Duration::from_millis(2_600);
const CRASHES_ONE_IN: usize = 10;
/// The number of lifetimes between checks of the data. One permanent peer then restarts, but never
/// the last of a region, whose tables and timers see the whole run.
const CHECK_EVERY: usize = 50;
/// The number of carts that exist at a time, so that the data does not grow.
const CARTS: u64 = 16;
const SAMPLES: usize = 10;
/// The fewest joins per region in a sample's median. Long runs use one per 1,000 lifetimes.
const JOINS_MIN: usize = 9;
const GROWTH_MAX: f64 = 1.5;
const MEASURES: [&str; 3] =
    ["table entries of a peer", "idle bytes per second of a peer", "bytes to join"];

const BUGS: &[(&str, RetirementBug)] = &[("never-retires", RetirementBug::NeverPublishes)];

#[derive(Debug, Args)]
pub(crate) struct ChurnArgs {
    /// Number of process lifetimes; costs must be steady after a tenth of them
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(100..))]
    lifetimes: u32,
    /// Run 12 peers with limits that 40 lifetimes reach
    #[arg(long)]
    small: bool,
    /// Divide the limits of the tables of departed processes by this, which makes the run faster
    #[arg(long, default_value_t = 1, conflicts_with = "small")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=64))]
    shrink: u8,
    /// Seed of the run
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Inject the named bug into all peers
    #[arg(long, value_name = "NAME", value_parser = |text: &str| named_bug(BUGS, text))]
    plant: Option<(&'static str, RetirementBug)>,
    /// Write the measurements to this SVG file
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
}

struct Churn {
    fleet: Fleet,
    /// The running pods, oldest first.
    pods: VecDeque<Place>,
    pods_max: usize,
    started: usize,
    /// The bytes that the latest pods exchanged until they had their data and their horizon.
    join_bytes: [VecDeque<u64>; REGIONS.len()],
    joins_max: usize,
    /// The first needless flush. The run continues, so that it also reports any growth.
    flush: Option<String>,
    /// The gaps that the running sinks reported when the regions first linked.
    gaps: u64,
}

/// The values of [`MEASURES`] after some number of lifetimes.
type Sample = (usize, [f64; MEASURES.len()]);

pub(crate) fn run(args: &ChurnArgs) -> anyhow::Result<ExitCode> {
    let mut samples = Vec::new();
    let result = play(args, &mut samples);
    if let Some(path) = &args.plot {
        std::fs::write(path, plot(&samples))
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    output::write(&format!("{}\n", result.as_ref().err().map_or("passed", String::as_str)))?;
    Ok(if result.is_ok() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_CHECK_FAILED) })
}

fn play(args: &ChurnArgs, samples: &mut Vec<Sample>) -> Result<(), String> {
    let mut churn = Churn::start(args)?;
    for sample in 1..=SAMPLES {
        while churn.started < args.lifetimes as usize * sample / SAMPLES {
            churn.replace_pod().map_err(|it| format!("in lifetime {}: {it}", churn.started))?;
        }
        let (values, hours) = (churn.measure()?, churn.fleet.sim.now().as_secs_f64() / 3_600.0);
        let text = MEASURES.iter().zip(values).map(|(name, value)| format!("{value:.0} {name}"));
        let text = Vec::from_iter(text).join(", ");
        output::write(&format!("{} lifetimes, {hours:.1} h: {text}\n", churn.started))
            .map_err(|error| error.to_string())?;
        samples.push((churn.started, values));
        let mut failures = Vec::new();
        for ((name, first), last) in MEASURES.iter().zip(samples[0].1).zip(values) {
            if last > first * GROWTH_MAX {
                failures.push(format!("the {name} grew from {first:.0} to {last:.0}"));
            }
        }
        if !failures.is_empty() {
            failures.extend(churn.flush);
            return Err(failures.join("; "));
        }
    }
    churn.flush.map_or(Ok(()), Err)
}

fn plot(samples: &[Sample]) -> String {
    let panels = MEASURES.iter().enumerate().map(|(index, &title)| {
        // The axis is logarithmic, so these are evenly spaced.
        let samples = [0, 1, 2, 4, 6, 9].iter().filter_map(|&at| samples.get(at));
        let points = samples.map(|(lifetimes, values)| (*lifetimes as f64, values[index]));
        Panel { title, lines: vec![Line { name: "by lifetimes", points: points.collect() }] }
    });
    chart::svg(&Vec::from_iter(panels))
}

impl Churn {
    fn start(args: &ChurnArgs) -> Result<Self, String> {
        let (mut sim, mut limits) = (Sim::new(args.seed), RetirementConfig::default());
        limits.bug = args.plant.map(|(_, bug)| bug);
        if args.small {
            (limits.presumed_after, limits.unretired_max) = (90 * SECOND, 3);
            (limits.retirements_max, limits.markers_max) = (16, 48);
            sim.set_writer_retention(60 * SECOND, 8);
        } else {
            let (divisor, (age, writers)) = (usize::from(args.shrink), sim.writer_retention());
            limits.unretired_max /= divisor;
            limits.retirements_max /= divisor;
            limits.markers_max /= divisor;
            // Writers are pruned only once they exceed both the count and the age.
            sim.set_writer_retention(age / u32::from(args.shrink), writers / divisor);
        }
        sim.set_retirement(limits);
        let mut fleet = Fleet::start(sim, args.seed, None)?;
        // Under loss, a crash may take records with it, and a flush is then correct.
        fleet.sim.mend();
        let pods_max = if args.small { 12 } else { 20 } - REGIONS.len() * SLOTS;
        let (pods, join_bytes) = Default::default();
        let joins_max = JOINS_MIN.max(args.lifetimes as usize / 1_000);
        Ok(Self {
            gaps: fleet.gaps(),
            fleet,
            pods,
            pods_max,
            started: 0,
            join_bytes,
            joins_max,
            flush: None,
        })
    }

    fn replace_pod(&mut self) -> Result<(), String> {
        let next_at = self.fleet.sim.now() + INTERVAL;
        self.started += 1;
        let place = self.start_pod()?;
        self.fleet.write_page(place);
        self.replace_cart(place)?;
        if self.pods.len() > self.pods_max {
            self.end_pod()?;
        }
        if self.started.is_multiple_of(CHECK_EVERY) {
            self.check()?;
            let turn = self.started / CHECK_EVERY;
            let place =
                Place { region: turn % REGIONS.len(), slot: turn / REGIONS.len() % (SLOTS - 1) };
            self.fleet.restart(place, "kept")?;
            let gaps = self.fleet.gaps();
            self.fleet.ended.drain(..).for_each(|process| self.fleet.sim.recycle(process.peer));
            self.gaps = self.gaps.saturating_sub(gaps - self.fleet.gaps());
        }
        self.fleet.sim.run_to(next_at);
        Ok(())
    }

    fn start_pod(&mut self) -> Result<Place, String> {
        let place = Place { region: self.started % REGIONS.len(), slot: SLOTS + self.started };
        self.fleet.launch(place);
        self.pods.push_back(place);
        let (process, sim) = (&self.fleet.processes[&place], &mut self.fleet.sim);
        let (host, deadline) = (sim.host(process.peer), sim.now() + 30 * SECOND);
        let before = sim.bytes_of(host);
        while process.services().is_none() || sim.horizon_lag(process.peer).is_none() {
            if sim.now() >= deadline {
                return Err(format!("{} never gets its data and its horizon", place.name()));
            }
            sim.run_for(SECOND / 50);
        }
        self.join_bytes[place.region].truncate(self.joins_max - 1);
        self.join_bytes[place.region].push_front(sim.bytes_of(host) - before);
        Ok(place)
    }

    /// Writes a new cart and deletes the oldest.
    fn replace_cart(&mut self, place: Place) -> Result<(), String> {
        let fleet = &mut self.fleet;
        let replica = &fleet.processes[&place].services().ok_or("the pod has no replica")?.carts;
        fleet.last_number += 1;
        let key = fleet.last_number;
        fleet.sim.block_on(replica.set(key.to_string(), &key)).map_err(|it| it.to_string())?;
        lock(&fleet.carts).insert(key, Some(key));
        let old = Vec::from_iter(lock(&fleet.carts).keys().copied().filter(|it| it + CARTS < key));
        for key in old {
            fleet.sim.block_on(replica.delete(key.to_string())).map_err(|it| it.to_string())?;
            lock(&fleet.carts).remove(&key);
        }
        Ok(())
    }

    fn end_pod(&mut self) -> Result<(), String> {
        let place = self.pods.pop_front().ok_or("no pod is running")?;
        let peer = self.fleet.processes[&place].peer;
        self.check_flushes(peer);
        if self.started / REGIONS.len() % CRASHES_ONE_IN == CRASHES_ONE_IN / 2 {
            self.fleet.sim.crash(peer);
        } else {
            self.fleet.write_page(place);
            self.fleet.sim.leave(peer);
            self.fleet.sim.run_until("a pod exits", 5 * SECOND, |sim| !sim.is_alive(peer));
        }
        self.fleet.processes.remove(&place);
        self.fleet.sim.recycle(peer);
        Ok(())
    }

    fn check_flushes(&mut self, peer: PeerAt) {
        let node = self.fleet.sim.node(peer);
        let flushes = node.stats().flushes;
        if flushes.iter().sum::<u64>() > flushes[FlushReason::Joined.slot()].min(1) {
            let (name, lifetime) = (&node.config().name, self.started);
            self.flush.get_or_insert_with(|| {
                format!("{name} flushed more than on joining by lifetime {lifetime}: {flushes:?}")
            });
        }
    }

    fn check(&mut self) -> Result<(), String> {
        self.fleet.settle()?;
        let expected = lock(&self.fleet.carts).values().flatten().count();
        Vec::from_iter(self.fleet.sim.live()).into_iter().for_each(|it| self.check_flushes(it));
        for (place, process) in &self.fleet.processes {
            if process.services().is_some_and(|it| it.carts.len() != expected) {
                return Err(format!("a deleted cart has returned on {}", place.name()));
            }
            let sink = process.services().and_then(|it| it.sink.as_ref());
            let mut findings = sink.into_iter().flat_map(SinkRunner::findings);
            let is_new = |it: &Finding| it.code != "sink_gap" || self.fleet.gaps() > self.gaps;
            if let Some(finding) = findings.find(|it| it.severity != Severity::Info && is_new(it)) {
                return Err(format!("{} reports: {}", place.name(), finding.message));
            }
        }
        Ok(())
    }

    fn measure(&mut self) -> Result<[f64; MEASURES.len()], String> {
        const IDLE: Duration = Duration::from_secs(20);
        self.check()?;
        let sim = &mut self.fleet.sim;
        sim.run_for(IDLE);
        let before = sim.totals().bytes;
        sim.run_for(IDLE);
        let idle = (sim.totals().bytes - before) / sim.live().count() as u64 / IDLE.as_secs();
        let entries = sim.live().map(|peer| {
            let node = sim.node(peer);
            node.streams().count()
                + node.markers().count()
                + node.retirement_view().listed
                + sim.context_writers(peer)
        });
        let joins = self.join_bytes.iter().map(|joins| {
            let mut joins = Vec::from(joins.clone());
            joins.sort_unstable();
            joins[joins.len() / 2]
        });
        Ok([entries.max().unwrap_or(0) as f64, idle as f64, joins.max().unwrap_or(0) as f64])
    }
}
