//! `weft-bench idle`: per-peer network traffic and CPU usage of an idle mesh.

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::bail;
use serde::Serialize;

use crate::fleet::Fleet;
use crate::machine::Machine;
use crate::task::{Event, Instruction, Role, System, Task, Traffic};
use crate::{machine, server, sys};

/// Time allowed for the members to discover each other.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay before measuring, to exclude the cost of joining.
const WARM_UP: Duration = Duration::from_secs(2);
/// Interval between checks for an interrupt while sleeping.
const INTERRUPT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Traffic and CPU usage of an idle mesh.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct IdleCosts {
    /// Number of members.
    pub(crate) peers: usize,
    /// Duration of the measurement.
    pub(crate) seconds: f64,
    /// Bytes sent per second by the busiest member, including IP and UDP headers.
    pub(crate) bytes_per_second_max: f64,
    /// Bytes sent per second, averaged over all members.
    pub(crate) bytes_per_second: f64,
    /// Packets sent per second, averaged over all members.
    pub(crate) packets_per_second: f64,
    /// CPU usage of the busiest member, as a percentage of one core.
    pub(crate) cpu_percent_max: f64,
    /// CPU usage, averaged over all members.
    pub(crate) cpu_percent: f64,
    pub(crate) machine: Machine,
    /// The commit this was built from, if known.
    pub(crate) commit: Option<String>,
}

/// Starts a mesh of `peers` members and measures it for `duration`.
pub(crate) fn measure(peers: usize, duration: Duration) -> anyhow::Result<IdleCosts> {
    let addresses = server::free_udp_addresses(peers)?;
    let tasks: Vec<Task> = (0..peers)
        .map(|index| Task {
            system: System::Weft,
            role: Role::Idle,
            index,
            peers,
            records: 0,
            first: 0,
            count: 0,
            rate: 0,
            keys_per_call: 1,
            send_interval: None,
            seed: 0,
            addresses: addresses.clone(),
            regions: Vec::new(),
            link: None,
            journal: PathBuf::new(),
        })
        .collect();
    let mut fleet = Fleet::start(&tasks, None)?;
    let deadline = Instant::now() + READY_TIMEOUT;
    if !fleet.wait(peers, deadline, |_, event| *event == Event::Ready)? {
        bail!("not every member was ready within {} s", READY_TIMEOUT.as_secs());
    }
    sleep(WARM_UP)?;
    fleet.send(Role::Idle, Instruction::Go)?;
    fleet.wait(peers, Instant::now() + READY_TIMEOUT, |_, event| *event == Event::Armed)?;
    let pids = fleet.pids();
    let cpu = || -> Vec<u64> {
        pids.iter().map(|&pid| sys::cpu_nanos(pid).unwrap_or_default()).collect()
    };
    let (start, before) = (Instant::now(), cpu());
    sleep(duration)?;
    let (seconds, after) = (start.elapsed().as_secs_f64(), cpu());
    let traffic: Vec<Traffic> =
        fleet.finish()?.iter().map(|report| report.wire.unwrap_or_default()).collect();
    let percent: Vec<f64> = before
        .iter()
        .zip(&after)
        .map(|(before, after)| Duration::from_nanos(after - before).as_secs_f64() / seconds * 100.0)
        .collect();
    let bytes: Vec<f64> = traffic.iter().map(|peer| peer.bytes_out as f64 / seconds).collect();
    let packets: Vec<f64> = traffic.iter().map(|peer| peer.packets_out as f64 / seconds).collect();
    Ok(IdleCosts {
        peers,
        seconds,
        bytes_per_second_max: max(&bytes),
        bytes_per_second: mean(&bytes),
        packets_per_second: mean(&packets),
        cpu_percent_max: max(&percent),
        cpu_percent: mean(&percent),
        machine: machine::describe(),
        commit: machine::commit(),
    })
}

impl IdleCosts {
    /// Renders the results as a human-readable table.
    #[must_use]
    pub(crate) fn table(&self) -> String {
        format!(
            "idle mesh of {} peers, measured for {:.0} s, per peer:\n\
             sent     {:>9.0} bytes/s  (highest peer: {:.0})\n\
             packets  {:>9.1} /s\n\
             cpu      {:>9.3} %        (highest peer: {:.3})\n",
            self.peers,
            self.seconds,
            self.bytes_per_second,
            self.bytes_per_second_max,
            self.packets_per_second,
            self.cpu_percent,
            self.cpu_percent_max,
        )
    }
}

fn sleep(duration: Duration) -> anyhow::Result<()> {
    let deadline = Instant::now() + duration;
    while Instant::now() < deadline {
        if sys::interrupted() {
            bail!("interrupted");
        }
        thread::sleep(
            deadline.saturating_duration_since(Instant::now()).min(INTERRUPT_POLL_INTERVAL),
        );
    }
    Ok(())
}

fn max(values: &[f64]) -> f64 {
    values.iter().copied().fold(0.0, f64::max)
}

fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len().max(1) as f64
}
