//! The fault scenarios: a mesh that loses its broker, and two regions that also lose gateways.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{ChildStdin, ChildStdout};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};

use super::check::{self, Delivery, Journals};
use super::peer::{self, Journal, Region, RepairWork, Request, Status, Task, Workload};
use super::service::{Broker, Service};
use crate::fleet::{self, Process};
use crate::pacer::Pacer;
use crate::{journal, server, sys};

/// The number of peers of the mesh. Each publishes an equal share.
pub(super) const MESH_PEERS: usize = 5;
const REGIONS: [&str; 2] = ["eu", "us"];
/// The number of application peers in each region, and also of gateways.
const REGION_PEERS: usize = 2;
/// How long the peers publish before each fault.
const LEAD: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The parameters of a scenario.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan<'a> {
    pub(super) broker: Broker,
    /// Records per second over all publishers.
    pub(super) rate: u64,
    pub(super) outage: Duration,
    /// How long the peers publish after the last fault.
    pub(super) tail: Duration,
    /// Time allowed for all takeovers, and again for the last records to arrive.
    pub(super) timeout: Duration,
    pub(super) directory: &'a Path,
}

impl Plan<'_> {
    /// Returns a workload that lasts through the outage and the tail, and for `extra` longer.
    fn workload(&self, index: usize, publishers: usize, extra: Duration) -> Workload {
        let rate = (self.rate / publishers as u64).max(1);
        let keys = rate.saturating_mul((self.outage + self.tail + extra).as_secs());
        let keys = usize::try_from(keys).unwrap_or(usize::MAX);
        Workload { index, publishers, keys, rate, directory: self.directory.to_owned() }
    }
}

/// A process that is killed when dropped.
struct Peer {
    _process: Process,
    task: Task,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Peer {
    fn start(task: Task) -> anyhow::Result<Self> {
        let mut command =
            fleet::self_command(&[peer::CHILD_COMMAND, &serde_json::to_string(&task)?])?;
        let mut process = Process::start(&mut command, None)?;
        let (input, output) = process.take_pipes()?;
        Ok(Self { _process: process, task, input, output: BufReader::new(output) })
    }

    fn request(&mut self, request: Request) -> anyhow::Result<Status> {
        let mut line = String::new();
        // A failed write shows as a missing response.
        writeln!(self.input, "{}", serde_json::to_string(&request)?).ok();
        self.output.read_line(&mut line)?;
        serde_json::from_str(&line).with_context(|| format!("{} exited early", self.task.name))
    }

    fn workload(&self) -> anyhow::Result<&Workload> {
        self.task.workload.as_ref().context("a gateway has no workload")
    }

    fn journals(&mut self) -> anyhow::Result<Journals> {
        self.request(Request::SaveJournals)?;
        let workload = self.workload()?;
        let load = |journal| journal::load(&workload.path(journal));
        Ok(Journals {
            published: load(Journal::Published)?,
            applied: load(Journal::Applied)?,
            flushes: load(Journal::Flushes)?,
            cached: load(Journal::Cached)?,
        })
    }
}

fn request_all(peers: &mut [Peer], request: Request) -> anyhow::Result<Vec<Status>> {
    peers.iter_mut().map(|peer| peer.request(request)).collect()
}

/// Sleeps, unless the benchmark is interrupted.
fn pause(duration: Duration) -> anyhow::Result<()> {
    let end = Instant::now() + duration;
    while let Some(rest) = end.checked_duration_since(Instant::now()) {
        ensure!(!sys::interrupted(), "interrupted");
        thread::sleep(rest.min(POLL_INTERVAL));
    }
    Ok(())
}

/// Lets the peers publish while the broker is restarted and `later_faults` runs, then waits for
/// the last records and checks the journals.
fn run(
    plan: &Plan<'_>,
    service: &mut Service,
    peers: &mut [Peer],
    later_faults: impl FnOnce(&mut [Peer]) -> anyhow::Result<()>,
) -> anyhow::Result<(Delivery, RepairWork)> {
    request_all(peers, Request::Status)?;
    let start = sys::monotonic_nanos();
    request_all(peers, Request::Start(start))?;
    pause(LEAD)?;
    service.restart_after(|| pause(plan.outage))?;
    let returned_at = sys::monotonic_nanos();
    later_faults(peers)?;
    pause(plan.tail)?;
    request_all(peers, Request::Stop(sys::monotonic_nanos()))?;
    let deadline = Instant::now() + plan.timeout;
    while Instant::now() < deadline {
        let statuses = request_all(peers, Request::Status)?;
        let published = statuses.iter().map(|status| status.published).sum();
        if statuses.iter().all(|status| !status.is_publishing && status.applied >= published) {
            break;
        }
        pause(POLL_INTERVAL)?;
    }
    let mut journals = peers.iter_mut().map(Peer::journals).collect::<Result<Vec<_>, _>>()?;
    let schedule = Pacer::new(start, peers[0].workload()?.rate);
    let statuses = request_all(peers, Request::Status)?;
    let repair = statuses.iter().fold(RepairWork::default(), |sum, status| sum.plus(status.repair));
    Ok((check::check(&mut journals, schedule, returned_at), repair))
}

/// Kills the broker of a mesh.
pub(super) fn mesh_outage(plan: &Plan<'_>) -> anyhow::Result<(Delivery, RepairWork)> {
    let mut service = Service::start(plan.broker, plan.directory)?;
    let task = |index| Task {
        name: format!("peer-{index}"),
        broker_url: service.url.clone(),
        members: MESH_PEERS,
        region: None,
        // One `LEAD` is for the restart.
        workload: Some(plan.workload(index, MESH_PEERS, 2 * LEAD)),
    };
    let mut peers = (0..MESH_PEERS).map(task).map(Peer::start).collect::<Result<Vec<_>, _>>()?;
    run(plan, &mut service, &mut peers, |_| Ok(()))
}

/// Kills the broker between two regions, and then kills each region's importing gateway.
pub(super) fn region_faults(plan: &Plan<'_>) -> anyhow::Result<(Delivery, RepairWork)> {
    let mut service = Service::start(plan.broker, plan.directory)?;
    let (members, publishers) = (2 * REGION_PEERS, REGIONS.len() * REGION_PEERS);
    let addresses = server::free_udp_addresses(REGIONS.len() * members)?;
    let (mut peers, mut gateways) = (Vec::new(), [Vec::new(), Vec::new()]);
    for (region, addresses) in addresses.chunks(members).enumerate() {
        let (name, other) = (REGIONS[region], REGIONS[1 - region]);
        for (number, &bind) in addresses.iter().enumerate() {
            let seeds = addresses.iter().copied().filter(|seed| *seed != bind).collect();
            let workload = (number < REGION_PEERS)
                .then(|| plan.workload(peers.len(), publishers, 4 * LEAD + plan.timeout));
            let group = if workload.is_some() { &mut peers } else { &mut gateways[region] };
            group.push(Peer::start(Task {
                name: format!("{name}-{number}"),
                broker_url: service.url.clone(),
                members,
                region: Some(Region { name: name.into(), other: other.into(), bind, seeds }),
                workload,
            })?);
        }
    }
    for gateways in &mut gateways {
        request_all(gateways, Request::Status)?;
    }
    run(plan, &mut service, &mut peers, |peers| {
        let deadline = Instant::now() + plan.timeout;
        gateways.iter_mut().try_for_each(|gateways| {
            wait_for_recovery(plan, peers)?;
            kill_importer(gateways, deadline)
        })
    })
}

/// Waits until no peer lacks more than a quarter of a second's records, so that the delays of two
/// faults do not add up. Gives up early, because a flush may have replaced the missing records.
fn wait_for_recovery(plan: &Plan<'_>, peers: &mut [Peer]) -> anyhow::Result<()> {
    let deadline = Instant::now() + plan.timeout / 4;
    pause(LEAD)?;
    while Instant::now() < deadline {
        let statuses = request_all(peers, Request::Status)?;
        let published: usize = statuses.iter().map(|status| status.published).sum();
        let lag = |status: &Status| published.saturating_sub(status.applied) as u64;
        if statuses.iter().all(|status| lag(status) <= plan.rate / 4) {
            break;
        }
        pause(POLL_INTERVAL)?;
    }
    Ok(())
}

/// Waits until one of a region's gateways is importing new records, and kills it.
fn kill_importer(gateways: &mut Vec<Peer>, deadline: Instant) -> anyhow::Result<()> {
    let before = request_all(gateways, Request::Status)?;
    while Instant::now() < deadline {
        pause(POLL_INTERVAL)?;
        let statuses = request_all(gateways, Request::Status)?;
        let is_active =
            |(now, before): (&Status, &Status)| now.is_importing && now.imported > before.imported;
        if let Some(index) = statuses.iter().zip(&before).position(is_active) {
            gateways.remove(index);
            return Ok(());
        }
    }
    bail!("no gateway resumed importing before the timeout")
}
