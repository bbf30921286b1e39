//! The demo scenario: start the peers, publish, kill one, restart it, stop, and compare.
//!
//! Every wait has a deadline, and an interrupt ends it within one step. Delivery in the [`Outcome`]
//! is checked against the ledger. Peer reports supply only local state, such as a peer's address
//! and whether it has joined or stopped.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use thiserror::Error;

use crate::IS_OPTIMISED;
use crate::args::DemoArgs;
use crate::fleet::{ChildProcess, Fleet, TempDir, latency_histogram};
use crate::format::count;
use crate::journal::{Owed, Verdict};
use crate::keys::Trace;
use crate::outcome::{Latency, Outcome, ProcessOutcome, RunInfo};
use crate::protocol::{PeerArgs, PeerCommand};
use crate::screen::{Row, Screen, State};
use crate::store::Store;

/// Interval at which reports, journals and the interrupt flag are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time for the first peer to start listening.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the peers to discover each other, sized for five processes on a busy machine. On an
/// idle one it takes under a second.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for the restarted peer to be recognised as a new generation rather than as the killed one.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for the last records to reach every peer after publishing stops.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the peers to compare their caches with the store.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// Time to wait for in-flight records after an interrupt. It is short, because the user wants to
/// exit.
const INTERRUPT_GRACE: Duration = Duration::from_millis(250);
/// When to kill the peer, as a percentage of the publishing time. It is before the midpoint, so
/// that the restarted peer runs about as long as the killed one did.
const KILL_AT_PERCENT: u32 = 40;
/// Upper bound on the killed peer's downtime, long enough to show the survivors continuing without
/// it.
const DOWNTIME_MAX: Duration = Duration::from_secs(3);
const DOWNTIME_PERCENT: u32 = 15;
/// Minimum time for which the restarted peer publishes. By its rejoin, the survivors know that the
/// killed process has stopped, and they invalidate that one's open write about a second later.
const AFTER_REJOIN_MIN: Duration = Duration::from_millis(2_500);

#[derive(Debug, Error)]
#[error("interrupted")]
struct Interrupted;

/// A running demo.
pub(crate) struct Scenario {
    args: DemoArgs,
    interrupted: Arc<AtomicBool>,
    fleet: Fleet,
    screen: Screen,
    /// Arguments common to all peers.
    template: PeerArgs,
    /// Number of accesses in the trace, or 0 without a trace.
    trace_len: usize,
    run_info: RunInfo,
}

impl Scenario {
    /// Prepares the directory, the store and the trace.
    pub(crate) fn new(args: DemoArgs, interrupted: Arc<AtomicBool>) -> anyhow::Result<Self> {
        let mut screen = Screen::on_stderr();
        let fleet = Fleet::new(TempDir::create()?);
        let files = fleet.files();
        let mut template = PeerArgs {
            name: String::new(),
            // A unique cluster name isolates concurrent demos on one machine.
            cluster: format!("weft-demo-{}", std::process::id()),
            bind: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            seed: None,
            peers: args.peers,
            dir: PathBuf::new(),
            life: 0,
            keys: args.keys,
            zipf: args.zipf,
            trace: None,
            trace_offset: 0,
            rate: args.rate,
            delivery_only: false,
            random: 0,
            insecure: false,
            socket_buffer: None,
        };
        let mut trace_len = 0;
        if let Some(path) = &args.trace {
            let limit = usize::try_from(args.writes())?;
            let trace = Trace::load(path, limit)?;
            trace.save(&files.trace()).context("cannot store the trace")?;
            trace_len = trace.accesses.len();
            let (accesses, keys) = (count(trace_len as u64), count(trace.keys.into()));
            screen.print_event(&format!("trace: {accesses} accesses to {keys} keys"));
            template.trace = Some(files.trace());
            template.keys = trace.keys;
        }
        Store::create(&files.store(), template.keys).context("cannot create the database file")?;
        let DemoArgs { peers, rate, seed, .. } = args;
        let run_info = RunInfo { peers, rate, seed, optimised: IS_OPTIMISED, ..RunInfo::default() };
        Ok(Self { args, interrupted, fleet, screen, template, trace_len, run_info })
    }

    /// Runs the scenario until it completes or is interrupted.
    pub(crate) fn run(mut self) -> anyhow::Result<Outcome> {
        match self.run_phases() {
            Ok(()) => {}
            Err(error) if error.is::<Interrupted>() => {
                self.run_info.interrupted = true;
                self.screen.print_event("interrupted, stopping the peers");
                self.fleet.broadcast(PeerCommand::Stop);
                self.fleet.receive_reports(INTERRUPT_GRACE).ok();
                self.fleet.read_journals()?;
            }
            Err(error) => {
                self.screen.finish();
                return Err(error);
            }
        }
        let outcome = self.outcome();
        self.screen.finish();
        if !self.run_info.interrupted {
            self.fleet.quit();
        }
        Ok(outcome)
    }

    fn run_phases(&mut self) -> anyhow::Result<()> {
        self.start_peers()?;
        let start = Instant::now();
        let planned = Duration::from_secs(self.args.seconds);
        let published = self.publish(start, planned);
        self.run_info.seconds = start.elapsed().as_secs_f64();
        published?;
        self.settle()?;
        self.check()
    }

    /// Starts all peers and waits until they have discovered each other.
    fn start_peers(&mut self) -> anyhow::Result<()> {
        let peers = self.args.peers;
        self.screen.print_event(&format!(
            "starting {peers} processes (peers), each caching one shared database"
        ));
        self.spawn(0, Owed::Everything)?;
        let is_listening =
            |scenario: &mut Self| !scenario.fleet.processes[0].report.addr.is_empty();
        if !self.wait(LISTEN_TIMEOUT, is_listening)? {
            bail!("peer-1 did not start listening within {} s", LISTEN_TIMEOUT.as_secs());
        }
        self.template.seed = Some(self.fleet.processes[0].report.addr.clone());
        for index in 1..peers {
            self.spawn(index, Owed::Everything)?;
        }
        let all_joined = |scenario: &mut Self| scenario.fleet.live().all(has_joined);
        if !self.wait(DISCOVERY_TIMEOUT, all_joined)? {
            let views: Vec<String> = self
                .fleet
                .live()
                .map(|process| format!("{} sees {}", process.name, process.report.alive))
                .collect();
            bail!(
                "the {peers} peers did not discover each other within {} s: {}",
                DISCOVERY_TIMEOUT.as_secs(),
                views.join(", ")
            );
        }
        Ok(())
    }

    /// Runs the workload for the planned time, killing and restarting one peer partway through.
    fn publish(&mut self, start: Instant, planned: Duration) -> anyhow::Result<()> {
        let rate = count(self.args.rate.into());
        let key_source = if self.trace_len > 0 { "traced keys" } else { "random keys" };
        self.screen.print_event(&format!(
            "each peer reads through its cache, and writes {rate} {key_source}/s"
        ));
        self.fleet.broadcast(PeerCommand::Start);
        self.wait_until(start + planned * KILL_AT_PERCENT / 100)?;

        // The first peer stays up, because the restarted peer needs it as a seed.
        let victim = self.args.peers / 2;
        let process = &self.fleet.processes[victim];
        let (name, pid, addr) = (process.name.clone(), process.pid(), process.report.addr.clone());
        self.screen
            .print_event(&format!("killing {name} (pid {pid}) with SIGKILL while it publishes"));
        self.fleet.kill(victim).context("cannot kill a peer")?;
        self.wait(DOWNTIME_MAX.min(planned * DOWNTIME_PERCENT / 100), |_| false)?;

        // Reuse the old address, as a restarted service would.
        self.template.bind = addr.parse().context("a peer reported no address")?;
        let restarted = self.spawn(victim, Owed::FromJoin)?;
        let pid = self.fleet.processes[restarted].pid();
        self.screen.print_event(&format!("restarted {name} (pid {pid}) with an empty cache"));
        if !self
            .wait(REJOIN_TIMEOUT, |scenario| has_joined(&scenario.fleet.processes[restarted]))?
        {
            let alive = self.fleet.processes[restarted].report.alive;
            let peers = self.args.peers;
            bail!(
                "{name} did not rejoin within {} s: it sees {alive} of {peers} members",
                REJOIN_TIMEOUT.as_secs()
            );
        }
        self.fleet.send(restarted, PeerCommand::Start);
        self.wait_until((start + planned).max(Instant::now() + AFTER_REJOIN_MIN))
    }

    /// Stops the workload and waits until every live peer has applied all records it is required
    /// to.
    fn settle(&mut self) -> anyhow::Result<()> {
        self.screen.print_event("writes stop; comparing every cached value with the database");
        self.fleet.broadcast(PeerCommand::Stop);
        let start = Instant::now();
        let complete = |scenario: &mut Self| {
            let ledger = &scenario.fleet.ledger;
            let all_journaled = scenario.fleet.live().all(|process| {
                !process.report.publishing
                    && process.report.published == ledger.published_by(process.id)
            });
            all_journaled && scenario.fleet.ledger.verdict().lost == 0
        };
        if self.wait(SETTLE_TIMEOUT, complete)? {
            self.run_info.settled_after_seconds = Some(start.elapsed().as_secs_f64());
        }
        Ok(())
    }

    /// Makes every peer compare its cache with the store.
    fn check(&mut self) -> anyhow::Result<()> {
        self.fleet.broadcast(PeerCommand::Check);
        let checked = |scenario: &mut Self| {
            scenario.fleet.live().all(|process| process.report.checked.is_some())
        };
        if !self.wait(CHECK_TIMEOUT, checked)? {
            bail!(
                "the peers did not finish checking their caches within {} s",
                CHECK_TIMEOUT.as_secs()
            );
        }
        Ok(())
    }

    fn spawn(&mut self, peer: usize, required: Owed) -> anyhow::Result<usize> {
        let mut args = self.template.clone();
        args.name = format!("peer-{}", peer + 1);
        // Stagger the offsets, so that peers do not write the same keys at the same time.
        args.trace_offset = self.trace_len / self.args.peers * peer;
        // Each process gets its own key sequence. The seed in the upper 32 bits distinguishes runs.
        args.random = (self.args.seed << 32) ^ self.fleet.processes.len() as u64;
        self.fleet.spawn(args, required)
    }

    fn wait_until(&mut self, deadline: Instant) -> anyhow::Result<()> {
        self.wait(deadline.saturating_duration_since(Instant::now()), |_| false)?;
        Ok(())
    }

    /// Polls until `done` returns `true` or `timeout` elapses. Returns `false` on timeout.
    fn wait(
        &mut self,
        timeout: Duration,
        mut done: impl FnMut(&mut Self) -> bool,
    ) -> anyhow::Result<bool> {
        let deadline = Instant::now() + timeout;
        loop {
            // Relaxed: the flag carries no other data.
            if self.interrupted.load(Ordering::Relaxed) {
                return Err(Interrupted.into());
            }
            self.fleet.read_journals()?;
            if self.screen.is_due() {
                let rows = self.rows();
                self.screen.draw(&rows);
            }
            if done(self) {
                return Ok(true);
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return Ok(false);
            }
            self.fleet.receive_reports(remaining.min(POLL_INTERVAL))?;
        }
    }

    /// Returns one row per peer. The published and applied counts are summed over its generations,
    /// and the other columns describe the latest one.
    fn rows(&mut self) -> Vec<Row> {
        let verdict = self.fleet.ledger.verdict();
        let mut rows: Vec<Row> = Vec::new();
        for (process, result) in self.fleet.processes.iter().zip(&verdict.lives) {
            let mut row = Row {
                name: process.name.clone(),
                state: state(process),
                published: result.published,
                applied: result.applied,
                behind: result.behind,
            };
            match rows.iter_mut().find(|earlier| earlier.name == row.name) {
                Some(earlier) => {
                    row.published += earlier.published;
                    row.applied += earlier.applied;
                    *earlier = row;
                }
                None => rows.push(row),
            }
        }
        rows
    }

    fn outcome(&mut self) -> Outcome {
        let verdict: Verdict = self.fleet.ledger.verdict();
        let mut all = latency_histogram();
        let mut results = Vec::new();
        for (index, process) in self.fleet.processes.iter().enumerate() {
            all += &process.latencies;
            results.push(ProcessOutcome {
                name: process.name.clone(),
                pid: process.pid(),
                killed: process.killed,
                restarted: index >= self.args.peers,
                published: 0,
                applied: 0,
                lost: 0,
                before_join: 0,
                duplicates: 0,
                flushes: 0,
                checked: process.report.checked,
                stale: process.report.stale.len() as u64,
                latency_us: Latency::from_histogram(&process.latencies),
            });
        }
        let mut outcome = Outcome::new(self.run_info, &verdict, results);
        outcome.latency_us = Latency::from_histogram(&all);
        outcome
    }
}

fn has_joined(process: &ChildProcess) -> bool {
    process.report.owed_from.is_some()
}

fn state(process: &ChildProcess) -> State {
    match process {
        _ if process.killed => State::Killed,
        _ if !has_joined(process) => State::Joining,
        _ if process.report.publishing => State::Publishing,
        _ if process.started => State::Stopped,
        _ => State::Ready,
    }
}
