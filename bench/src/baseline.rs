//! Raw UDP baseline (`floor` in reports): the best this machine can do without a protocol, cache or
//! journal.
//!
//! It measures the latency of one `sendmmsg` to blocking receiver processes, paced like the slowest
//! run and on separate simulated hosts with `--network`. It also measures how many small packets
//! per second one thread can send on loopback while others drain them.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::process::ChildStdin;
use std::time::Duration;
use std::{io, process, thread};

use anyhow::{Context, bail};
use hdrhistogram::Histogram;
use serde::Serialize;

use crate::fleet::{self, Process};
use crate::network::{self, Host, Network};
use crate::pacer::Pacer;
use crate::stats;
use crate::sys::{self, BATCH_MAX, DATAGRAM_BYTES_MAX, DatagramBatch};
use crate::task::Quantiles;

/// Hidden subcommand that runs a baseline receiver.
pub(crate) const CHILD_COMMAND: &str = "floor-child";
/// Size of a datagram with one small record and its headers.
const PAYLOAD_BYTES: usize = 64;
const PAYLOAD_BYTES_U16: u16 = 64;
const _: () = assert!(PAYLOAD_BYTES == PAYLOAD_BYTES_U16 as usize);
/// Datagrams per second when measuring fan-out latency.
const FANOUT_RATE: u64 = 1_000;
/// A receiver that gets no datagram for this long assumes that the sender has stopped.
const RECV_TIMEOUT: Duration = Duration::from_secs(1);
/// First byte of the datagram that ends a measurement.
const END_MARKER: u8 = 0xff;

/// Results of the raw UDP baseline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Baseline {
    /// Latency from before `sendmmsg` to after `recv`, over all receivers.
    pub(crate) fanout_us: Quantiles,
    /// Send rate of one thread, with 64 datagrams of 64 bytes per call.
    pub(crate) sendmmsg_packets_per_second: f64,
    /// Send rate with segmentation offload, or `None` if the kernel does not support it.
    pub(crate) gso_packets_per_second: Option<f64>,
    /// Largest payload that any benchmark sends: an Ethernet frame minus the headers.
    pub(crate) max_payload: usize,
}

impl Baseline {
    /// Returns the median of each measurement.
    #[must_use]
    pub(crate) fn median(rounds: &[Self]) -> Self {
        let median_of =
            |value: fn(&Self) -> f64| stats::median(rounds.iter().map(value)).unwrap_or_default();
        let offload = rounds.iter().filter_map(|round| round.gso_packets_per_second);
        Self {
            fanout_us: Quantiles {
                p50: median_of(|round| round.fanout_us.p50),
                p99: median_of(|round| round.fanout_us.p99),
            },
            sendmmsg_packets_per_second: median_of(|round| round.sendmmsg_packets_per_second),
            gso_packets_per_second: stats::median(offload),
            max_payload: DATAGRAM_BYTES_MAX,
        }
    }
}

/// Measures fan-out latency and then send rates, each for about `duration`.
pub(crate) fn measure(
    receivers: usize,
    duration: Duration,
    network: Option<&Network>,
) -> anyhow::Result<Baseline> {
    let fanout_us = fanout(receivers, duration, network)?;
    let drains = drains(receivers)?;
    let destinations: Vec<SocketAddrV4> = drains.iter().map(|drain| drain.address).collect();
    let sendmmsg_packets_per_second = flood_batched(&destinations, duration / 2)?;
    let gso_packets_per_second = flood_segmented(&destinations, duration / 2)?;
    Ok(Baseline {
        fanout_us,
        sendmmsg_packets_per_second,
        gso_packets_per_second,
        max_payload: DATAGRAM_BYTES_MAX,
    })
}

/// A receiver process.
struct ReceiverProcess {
    address: SocketAddrV4,
    output: BufReader<process::ChildStdout>,
    /// The process exits when this pipe closes.
    _stdin: ChildStdin,
    _process: Process,
}

fn start(mode: &str, host: Option<&Host>) -> anyhow::Result<ReceiverProcess> {
    let ip = address_of(host);
    let mut command = fleet::self_command(&[CHILD_COMMAND, mode, &ip.to_string()])?;
    let mut process = Process::start(&mut command, host)?;
    let (stdin, stdout) = process.take_pipes()?;
    let mut output = BufReader::new(stdout);
    let mut line = String::new();
    output.read_line(&mut line)?;
    let port = line.trim().parse().context("a raw UDP baseline receiver did not start")?;
    let address = SocketAddrV4::new(ip, port);
    Ok(ReceiverProcess { address, output, _stdin: stdin, _process: process })
}

fn address_of(host: Option<&Host>) -> Ipv4Addr {
    host.map_or(Ipv4Addr::LOCALHOST, |host| host.ip)
}

fn drains(count: usize) -> anyhow::Result<Vec<ReceiverProcess>> {
    (0..count).map(|_| start(DRAIN, None)).collect()
}

const DRAIN: &str = "drain";
const LISTEN: &str = "listen";

/// Measures fan-out latency. The sender runs on host 0 and the receivers on the following hosts.
fn fanout(
    receivers: usize,
    duration: Duration,
    network: Option<&Network>,
) -> anyhow::Result<Quantiles> {
    let host = |number| network.map(|network| network.host(number));
    let mut drains: Vec<ReceiverProcess> =
        (1..=receivers).map(|number| start(LISTEN, host(number))).collect::<Result<_, _>>()?;
    let destinations: Vec<SocketAddrV4> = drains.iter().map(|drain| drain.address).collect();
    let socket = network::run_on(host(0), || UdpSocket::bind((address_of(host(0)), 0)))?;
    let count = FANOUT_RATE * duration.as_millis().try_into().unwrap_or(u64::MAX) / 1_000;
    // A separate thread enables precise timers without affecting the coordinator's.
    thread::scope(|scope| scope.spawn(|| send_paced(&socket, &destinations, count)).join())
        .map_err(|_| anyhow::anyhow!("the pacing thread panicked"))??;
    let mut latency = stats::histogram();
    for drain in &mut drains {
        let mut line = String::new();
        drain.output.read_line(&mut line)?;
        for nanos in serde_json::from_str::<Vec<u64>>(&line)? {
            latency.saturating_record(nanos);
        }
    }
    check_complete(&latency, count * receivers as u64)?;
    Ok(stats::quantiles_us(&latency))
}

/// Rejects a measurement that lost more than half of its datagrams.
fn check_complete(latency: &Histogram<u64>, sent: u64) -> anyhow::Result<()> {
    if latency.len() < sent / 2 {
        bail!("only {} of {sent} raw UDP baseline datagrams arrived", latency.len());
    }
    Ok(())
}

fn send_paced(socket: &UdpSocket, destinations: &[SocketAddrV4], count: u64) -> io::Result<()> {
    sys::precise_timers();
    let pacer = Pacer::new(sys::monotonic_nanos(), FANOUT_RATE);
    let mut payload = [0; PAYLOAD_BYTES];
    for index in 0..count {
        pacer.wait(index);
        payload[1..9].copy_from_slice(&sys::monotonic_nanos().to_le_bytes());
        sys::send_to_all(socket, destinations, &payload)?;
    }
    pacer.wait(count);
    payload[0] = END_MARKER;
    sys::send_to_all(socket, destinations, &payload).map(drop)
}

/// Calls `send` repeatedly and returns the datagrams sent per second.
fn rate(duration: Duration, mut send: impl FnMut() -> io::Result<usize>) -> io::Result<f64> {
    let start = sys::monotonic_nanos();
    let mut sent = 0;
    loop {
        sent += send()?;
        let elapsed = Duration::from_nanos(sys::monotonic_nanos() - start);
        if elapsed >= duration {
            return Ok((sent as f64 / elapsed.as_secs_f64()).round());
        }
    }
}

fn flood_batched(destinations: &[SocketAddrV4], duration: Duration) -> io::Result<f64> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    let batch: Vec<SocketAddrV4> = destinations.iter().copied().cycle().take(BATCH_MAX).collect();
    let payload = [0; PAYLOAD_BYTES];
    rate(duration, || sys::send_to_all(&socket, &batch, &payload))
}

fn flood_segmented(destinations: &[SocketAddrV4], duration: Duration) -> io::Result<Option<f64>> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    if sys::enable_segmentation(&socket, PAYLOAD_BYTES_U16).is_err() {
        return Ok(None);
    }
    let payload = [0; PAYLOAD_BYTES * BATCH_MAX];
    let mut next = destinations.iter().cycle();
    rate(duration, || {
        let Some(address) = next.next() else { return Ok(0) };
        socket.send_to(&payload, address).map(|bytes| bytes / PAYLOAD_BYTES)
    })
    .map(Some)
}

/// Runs a receiver: prints its port, then receives until stdin closes or the end marker arrives.
pub(crate) fn child(mode: &str, ip: Ipv4Addr) -> anyhow::Result<()> {
    thread::spawn(|| {
        io::stdin().lock().read_to_end(&mut Vec::new()).ok();
        process::exit(0);
    });
    let socket = UdpSocket::bind((ip, 0))?;
    let SocketAddr::V4(address) = socket.local_addr()? else { bail!("not an IPv4 address") };
    let mut output = io::stdout().lock();
    writeln!(output, "{}", address.port())?;
    if mode == DRAIN {
        let mut batch = DatagramBatch::default();
        loop {
            batch.drain(&socket)?;
        }
    }
    let latencies = listen(&socket)?;
    writeln!(output, "{}", serde_json::to_string(&latencies)?)?;
    Ok(())
}

fn listen(socket: &UdpSocket) -> io::Result<Vec<u64>> {
    let mut latencies = Vec::new();
    let mut payload = [0; PAYLOAD_BYTES];
    loop {
        match socket.recv(&mut payload) {
            Ok(_) if payload[0] == END_MARKER => return Ok(latencies),
            Ok(_) => {
                let now = sys::monotonic_nanos();
                let mut sent = [0; 8];
                sent.copy_from_slice(&payload[1..9]);
                latencies.push(now.saturating_sub(u64::from_le_bytes(sent)));
                socket.set_read_timeout(Some(RECV_TIMEOUT)).ok();
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(latencies),
            Err(error) => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_ignores_outlier_and_missing_offload() {
        let round = |p50, gso| Baseline {
            fanout_us: Quantiles { p50, p99: 9.0 },
            sendmmsg_packets_per_second: 5.0,
            gso_packets_per_second: gso,
            max_payload: DATAGRAM_BYTES_MAX,
        };
        let baseline = Baseline::median(&[round(7.0, None), round(900.0, None), round(6.0, None)]);
        assert!((baseline.fanout_us.p50 - 7.0).abs() < f64::EPSILON);
        assert_eq!(baseline.gso_packets_per_second, None);
        assert_eq!(baseline.max_payload, 1_472);
    }
}
