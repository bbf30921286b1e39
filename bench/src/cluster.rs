//! One verified run of one system with N processes and K keys.
//!
//! A [`RunSpec`] produces [`Measurements`] and a latency histogram. The run starts the server and
//! the children, waits until they are ready, samples the receivers' counters and starts publishing.
//! After completion or a timeout it waits briefly to catch duplicates, then compares the journals.

use std::net::SocketAddr;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use hdrhistogram::Histogram;

use crate::fleet::Fleet;
use crate::journal::{self, Entry};
use crate::network::Network;
use crate::report::{self, IncompleteReceiver, Measurements};
use crate::server::{self, Server};
use crate::stats;
use crate::sys;
use crate::task::{ChildReport, Event, Instruction, Quantiles, Role, System, Task, Traffic};

/// Connecting and filling a cache with a million keys takes a few seconds on a busy machine.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time to wait for duplicates, which arrive within a few round trips of the original.
const DUPLICATE_WAIT: Duration = Duration::from_millis(200);

/// Longer than any round trip between two regions.
const SUBSCRIPTION_WAIT: Duration = Duration::from_secs(1);

/// The parameters of one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunSpec {
    /// Number of processes, excluding servers.
    pub(crate) peers: usize,
    /// Number of publishing processes. The others are receivers.
    pub(crate) publishers: usize,
    /// Number of keys. Each is published once.
    pub(crate) records: usize,
    /// Records per second over all publishers, or 0 for full speed.
    pub(crate) rate: u64,
    /// Keys in each publish call, and in each message of a broker.
    pub(crate) keys_per_call: usize,
    /// Weft's least interval between packets, unless it keeps the default.
    pub(crate) send_interval: Option<Duration>,
    /// Seed for generating the keys.
    pub(crate) seed: u64,
    /// Records still missing after this time count as lost.
    pub(crate) timeout: Duration,
}

/// The results of one run.
pub(crate) struct Outcome {
    pub(crate) measurements: Measurements,
    /// Publish-to-apply latency, with one sample per record and receiver.
    pub(crate) latency_ns: Histogram<u64>,
}

/// Performs one run, overwriting any earlier run's files in the existing `directory`. On a
/// simulated network, servers or gateways use the two hosts after the last peer's.
///
/// Records that are missing at the timeout are counted in the results and are not an error.
pub(crate) fn run(
    spec: &RunSpec,
    system: System,
    directory: &Path,
    network: Option<&Network>,
) -> anyhow::Result<Outcome> {
    let hosts = network.map(|network| [0, 1].map(|next| network.host(spec.peers + next)));
    let regions = regions(spec, system);
    if let Some(network) = network {
        network.set_regions(&regions);
    }
    let servers = Server::start(system, directory, hosts.as_ref().map_or(&[], |hosts| &hosts[..]))?;
    let is_serverless = servers.is_empty();
    let members = if is_serverless && system.has_regions() { spec.peers + 2 } else { spec.peers };
    let addresses = match network {
        _ if !is_serverless => servers.iter().map(|server| server.address).collect(),
        None => server::free_udp_addresses(members)?,
        Some(network) => (0..members)
            .map(|peer| SocketAddr::from((network.host(peer).ip, weft::mesh::DEFAULT_PORT)))
            .collect(),
    };
    let mut tasks = tasks(spec, system, &addresses, directory);
    if is_serverless && system.has_regions() {
        let link = server::free_tcp_address(hosts.map(|hosts| hosts[1]))?;
        tasks.extend(gateways(spec, &tasks[0], link));
    }
    tasks.iter_mut().for_each(|task| task.regions.clone_from(&regions));
    let mut fleet = Fleet::start(&tasks, network)?;
    let ready_deadline = Instant::now() + READY_TIMEOUT;
    if !fleet.wait(tasks.len(), ready_deadline, |_, event| *event == Event::Ready)? {
        bail!("not every process was ready within {} s", READY_TIMEOUT.as_secs());
    }
    let receivers = fleet.count(Role::Receiver);
    fleet.send(Role::Idle, Instruction::Go)?; // gateways
    fleet.send(Role::Receiver, Instruction::Go)?;
    let gateways = fleet.count(Role::Idle);
    fleet.wait(receivers + gateways, ready_deadline, |_, event| *event == Event::Armed)?;

    if system.has_regions() {
        // Wait for the subscriptions to propagate between the regions.
        thread::sleep(SUBSCRIPTION_WAIT);
    }
    let mut pids = fleet.pids();
    pids.extend(servers.iter().map(Server::pid));
    let cpu_before = cpu_nanos(&pids);
    fleet.send(Role::Publisher, Instruction::Go)?;
    let deadline = Instant::now() + spec.timeout;
    let completed = fleet.wait(spec.peers, deadline, |_, event| {
        matches!(event, Event::Published | Event::Complete)
    })?;
    let cpu_seconds = nanos_to_seconds(cpu_nanos(&pids).saturating_sub(cpu_before));
    if !completed {
        eprintln!(
            "\n{} did not deliver all records within {} s",
            system.name(),
            spec.timeout.as_secs()
        );
    }
    thread::sleep(DUPLICATE_WAIT);
    let link_bytes = network.filter(|_| system.has_regions()).map(Network::take_link_bytes);
    let reports = fleet.finish()?;
    drop(fleet);
    let mut outcome = evaluate(spec, &tasks, &reports, cpu_seconds)?;
    outcome.measurements.link_bytes_per_record =
        link_bytes.map(|bytes| report::per_record(bytes, outcome.measurements.records));
    Ok(outcome)
}

/// Returns the region of each process and of the two server or gateway hosts. Publishers are in
/// region 0 and receivers in region 1.
fn regions(spec: &RunSpec, system: System) -> Vec<usize> {
    if !system.has_regions() {
        return Vec::new();
    }
    (0..spec.peers).map(|peer| usize::from(peer >= spec.publishers)).chain([0, 1]).collect()
}

/// Returns a gateway task for each region.
fn gateways(spec: &RunSpec, template: &Task, link: SocketAddr) -> [Task; 2] {
    [0, 1].map(|region| Task {
        role: Role::Idle,
        index: spec.peers + region,
        records: 0,
        first: 0,
        count: 0,
        link: Some(link),
        ..template.clone()
    })
}

fn tasks(spec: &RunSpec, system: System, addresses: &[SocketAddr], directory: &Path) -> Vec<Task> {
    let first_key = |publisher: usize| publisher * spec.records / spec.publishers;
    (0..spec.peers)
        .map(|index| {
            let publishes = index < spec.publishers;
            let first = if publishes { first_key(index) } else { 0 };
            let count = if publishes { first_key(index + 1) - first } else { 0 };
            Task {
                system,
                role: if publishes { Role::Publisher } else { Role::Receiver },
                index,
                peers: spec.peers,
                records: spec.records,
                first,
                count,
                rate: rate_per_publisher(spec.rate, spec.publishers),
                keys_per_call: spec.keys_per_call,
                send_interval: spec.send_interval,
                seed: spec.seed,
                addresses: addresses.to_vec(),
                regions: Vec::new(),
                link: None,
                journal: directory.join(format!("{index}.journal")),
            }
        })
        .collect()
}

/// Divides the rate among the publishers. A nonzero rate never rounds down to 0 (full speed).
fn rate_per_publisher(rate: u64, publishers: usize) -> u64 {
    if rate == 0 { 0 } else { (rate / publishers as u64).max(1) }
}

fn cpu_nanos(pids: &[u32]) -> u64 {
    pids.iter().filter_map(|&pid| sys::cpu_nanos(pid)).sum()
}

/// Reports show at most seven digits, so an `f64` is precise enough.
fn nanos_to_seconds(nanos: u64) -> f64 {
    Duration::from_nanos(nanos).as_secs_f64()
}

fn evaluate(
    spec: &RunSpec,
    tasks: &[Task],
    reports: &[ChildReport],
    cpu_seconds: f64,
) -> anyhow::Result<Outcome> {
    let with_role =
        |role: Role| tasks.iter().zip(reports).filter(move |(task, _)| task.role == role);
    let mut published: Vec<Entry> = Vec::with_capacity(spec.records);
    for (task, _) in with_role(Role::Publisher) {
        published
            .extend(journal::load(&task.journal).context("cannot read a publisher's journal")?);
    }
    let first = published.iter().map(|entry| entry.at).min().unwrap_or_default();
    published.sort_unstable();

    let mut measurements = Measurements { cpu_seconds, ..Measurements::default() };
    let mut latency_ns = stats::histogram();
    let mut last = first;
    let mut traffic = Some(Traffic::default());
    let mut receivers = 0;
    for (task, report) in with_role(Role::Receiver) {
        let mut applied =
            journal::load(&task.journal).context("cannot read a receiver's journal")?;
        let difference = journal::compare(&published, &mut applied, &mut latency_ns);
        measurements.lost += difference.lost;
        measurements.duplicates += difference.duplicates;
        measurements.extra += difference.extra;
        measurements.left_in_caches += report.left as u64;
        if difference.lost > 0 {
            measurements
                .lacking
                .push(IncompleteReceiver { receiver: task.index, records: difference.lost });
        }
        last = last.max(difference.last_at);
        traffic = traffic.zip(report.wire).map(|(sum, other)| report::add_traffic(sum, other));
        receivers += 1;
    }
    measurements.peers = spec.peers;
    measurements.publishers = spec.publishers;
    measurements.records = published.len() as u64;
    measurements.unpublished = (spec.records - published.len()) as u64;
    // An applied key that is still cached was never removed, which would invalidate the run.
    if measurements.left_in_caches > measurements.lost + measurements.unpublished * receivers {
        bail!("a receiver still caches keys that it reported as invalidated");
    }
    measurements.seconds = nanos_to_seconds(last - first);
    measurements.derive_rates(traffic, receivers);
    measurements.latency_us = stats::latency(&latency_ns);
    measurements.publish_ns = with_role(Role::Publisher)
        .filter_map(|(_, report)| report.publish_ns)
        .reduce(|a, b| Quantiles { p50: a.p50.max(b.p50), p99: a.p99.max(b.p99) });
    Ok(Outcome { measurements, latency_ns })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec() -> RunSpec {
        RunSpec {
            peers: 5,
            publishers: 3,
            records: 100,
            rate: 2,
            keys_per_call: 1,
            send_interval: None,
            seed: 1,
            timeout: Duration::from_secs(1),
        }
    }

    #[test]
    fn tasks_partition_keys_among_publishers() {
        let tasks = tasks(&spec(), System::Weft, &[], Path::new("/nowhere"));
        let ranges: Vec<_> = tasks.iter().map(|task| (task.first, task.count)).collect();
        assert_eq!(ranges, [(0, 33), (33, 33), (66, 34), (0, 0), (0, 0)]);
        assert!(tasks[2].role == Role::Publisher && tasks[3].role == Role::Receiver);
    }

    #[test]
    fn rate_per_publisher_never_rounds_to_zero() {
        assert_eq!(
            [rate_per_publisher(0, 3), rate_per_publisher(2, 3), rate_per_publisher(9_000, 3)],
            [0, 1, 3_000]
        );
    }

    #[test]
    fn evaluate_computes_measurements_from_journals() {
        let directory = tempfile::tempdir().expect("create temporary directory");
        let spec = RunSpec { peers: 3, publishers: 1, records: 2, ..spec() };
        let tasks = tasks(&spec, System::Weft, &[], directory.path());
        let entries = |pairs: &[(u64, u64)]| -> Vec<Entry> {
            pairs.iter().map(|&(hash, at)| Entry { hash, at }).collect()
        };
        for (task, pairs) in tasks.iter().zip([
            [(7, 1_000), (3, 2_000)].as_slice(),
            &[(3, 500_002_000), (7, 11_000)],
            &[(7, 21_000)],
        ]) {
            journal::save(&task.journal, &entries(pairs)).expect("save journal");
        }
        let traffic = Traffic { bytes_in: 10, packets_in: 1, bytes_out: 4, packets_out: 1 };
        let report = |left| ChildReport { wire: Some(traffic), left, publish_ns: None };
        let outcome = evaluate(&spec, &tasks, &[report(0), report(0), report(1)], 0.5);
        let outcome = outcome.expect("evaluation should succeed");
        let measurements = outcome.measurements;
        assert_eq!((measurements.records, measurements.lost, measurements.untold), (2, 1, 0));
        assert_eq!(measurements.lacking, [IncompleteReceiver { receiver: 2, records: 1 }]);
        assert_eq!(measurements.wire_bytes_per_record, Some(7.0));
        assert!((measurements.seconds - 0.500_001).abs() < 1e-9);
        assert_eq!(outcome.latency_ns.len(), 3);
        let still_cached = evaluate(&spec, &tasks, &[report(0), report(1), report(1)], 0.5);
        assert!(still_cached.is_err(), "an applied key that is still cached should fail the run");
    }
}
