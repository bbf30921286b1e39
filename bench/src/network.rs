//! Simulated network with a configurable one-way delay, used by `--network`.
//!
//! Each process runs on its own host: a network namespace connected only through a TUN device. A
//! switch thread reads packets from all devices and delivers each one after the delay. The
//! namespaces and devices are anonymous, so the kernel removes them when their last user exits.
//!
//! The switch costs a few microseconds of CPU per packet, so it suits rate-limited runs only.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};
use hdrhistogram::Histogram;
use serde::Serialize;
use weft_proto::rng::mix;

use crate::task::Quantiles;
use crate::{stats, sys};

/// The first three bytes of every host's address.
const SUBNET: [u8; 3] = [10, 77, 1];
/// The last byte of an address is the host's index plus one.
const HOSTS_MAX: usize = 250;
/// Name of each host's network interface.
const INTERFACE: &str = "eth0";
/// The default MTU of an interface.
const PACKET_BYTES_MAX: usize = 1_500;
/// Maximum packets in flight per queue: several seconds' worth at any rate that the switch can
/// sustain. Further packets are dropped, as in a real switch.
const PACKETS_MAX: usize = 65_536;
/// Maximum queueing delay on a bandwidth-limited link. Further packets are dropped, as at a router.
const QUEUE_DELAY_MAX: Duration = Duration::from_millis(100);
/// Interval at which an idle switch checks the stop flag.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Simulated hosts and the switch that connects them.
pub(crate) struct Network {
    hosts: Vec<Host>,
    delay: Duration,
    late_ns: Arc<Mutex<Histogram<u64>>>,
    regions: Arc<Mutex<Regions>>,
    stop: Arc<AtomicBool>,
}

/// Loss and bandwidth of the link between regions.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LinkConfig {
    /// Fraction of packets to drop.
    pub(crate) loss: f64,
    /// Bandwidth in each direction in Mbit/s, or `None` for unlimited.
    pub(crate) megabits: Option<u32>,
}

/// State of the link between two regions. With regions, only packets that cross it are delayed or
/// dropped.
#[derive(Default)]
struct Regions {
    /// The region of each host. Empty if there are no regions.
    host_regions: Vec<usize>,
    link: LinkConfig,
    /// Monotonic time at which each region's uplink finishes sending its queued packets.
    busy_until_ns: [u64; 2],
    packets: u64,
    bytes: u64,
}

/// The configured delay and how accurately the switch met it.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct DelayStats {
    /// Configured one-way delay.
    pub(crate) delay_us: f64,
    /// Extra delay added by the switch.
    pub(crate) late_us: Quantiles,
}

/// A simulated host: a network namespace with one address.
pub(crate) struct Host {
    pub(crate) ip: Ipv4Addr,
    namespace: File,
}

impl Network {
    /// Creates `count` hosts. `link` applies between [regions](Self::set_regions).
    ///
    /// Requires root and iproute2.
    pub(crate) fn new(count: usize, delay: Duration, link: LinkConfig) -> anyhow::Result<Self> {
        if count > HOSTS_MAX {
            bail!("--network supports at most {HOSTS_MAX} hosts, but this run needs {count}");
        }
        let built: Vec<(Host, File)> = (0..count).map(build_host).collect::<Result<_, _>>()?;
        let (hosts, devices) = built.into_iter().unzip();
        let late_ns = Arc::new(Mutex::new(stats::histogram()));
        let stop = Arc::new(AtomicBool::new(false));
        let regions = Arc::new(Mutex::new(Regions { link, ..Regions::default() }));
        let (switch_regions, late) = (Arc::clone(&regions), Arc::clone(&late_ns));
        let switch = Switch {
            devices,
            delay,
            regions: switch_regions,
            in_flight: Default::default(),
            late_ns: late,
        };
        let stopped = Arc::clone(&stop);
        thread::Builder::new().name("switch".into()).spawn(move || switch.run(&stopped))?;
        Ok(Self { hosts, delay, late_ns, regions, stop })
    }

    /// Returns the host with this index.
    #[must_use]
    pub(crate) fn host(&self, number: usize) -> &Host {
        &self.hosts[number]
    }

    /// Assigns each host to a region. An empty slice removes the regions.
    pub(crate) fn set_regions(&self, host_regions: &[usize]) {
        let mut regions = self.regions.lock().unwrap_or_else(PoisonError::into_inner);
        *regions = Regions {
            host_regions: host_regions.to_vec(),
            link: regions.link,
            ..Regions::default()
        };
    }

    /// Returns and resets the number of bytes sent between regions.
    #[must_use]
    pub(crate) fn take_link_bytes(&self) -> u64 {
        let mut regions = self.regions.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut regions.bytes)
    }

    /// Returns and resets the delay statistics.
    #[must_use]
    pub(crate) fn take_delay_stats(&self) -> DelayStats {
        let mut late = self.late_ns.lock().unwrap_or_else(PoisonError::into_inner);
        let delay_stats = DelayStats {
            delay_us: self.delay.as_secs_f64() * 1e6,
            late_us: stats::quantiles_us(&late),
        };
        late.reset();
        delay_stats
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // Relaxed: the flag does not publish any other data.
        self.stop.store(true, Ordering::Relaxed);
    }
}

impl Host {
    /// Configures `command` to run on this host.
    pub(crate) fn attach(&self, command: &mut Command) {
        sys::run_in_netns(command, self.namespace.as_fd());
    }

    /// Runs `work` on a new thread in this host's namespace. Sockets that it creates stay there.
    pub(crate) fn run<T: Send>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send,
    ) -> io::Result<T> {
        in_thread(|| {
            sys::enter_netns(self.namespace.as_fd())?;
            work()
        })
    }
}

/// Runs `work` on `host`, or in the current namespace if there is none.
pub(crate) fn run_on<T: Send>(
    host: Option<&Host>,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    match host {
        Some(host) => host.run(work),
        None => work(),
    }
}

/// Runs `work` on a temporary thread, because a thread that changes its namespace cannot be reused.
fn in_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let result = thread::scope(|scope| scope.spawn(work).join());
    result.map_err(|_| io::Error::other("the network namespace thread panicked"))?
}

/// Creates a host, and returns it with the switch's end of its TUN device.
fn build_host(number: usize) -> anyhow::Result<(Host, File)> {
    let [a, b, c] = SUBNET;
    let ip = Ipv4Addr::new(a, b, c, u8::try_from(number + 1)?);
    let build = || {
        sys::enter_new_netns()?;
        let mut options = OpenOptions::new();
        let options = options.read(true).write(true).custom_flags(libc::O_NONBLOCK);
        let device = options.open("/dev/net/tun")?;
        sys::attach_tun(&device, INTERFACE)?;
        // Child processes inherit this thread's namespace.
        run_ip(&["link", "set", "lo", "up"])?;
        run_ip(&["address", "add", &format!("{ip}/24"), "dev", INTERFACE])?;
        run_ip(&["link", "set", INTERFACE, "up"])?;
        Ok((Host { ip, namespace: File::open("/proc/thread-self/ns/net")? }, device))
    };
    in_thread(build).context(
        "cannot create a simulated host: --network requires root, /dev/net/tun and iproute2",
    )
}

fn run_ip(arguments: &[&str]) -> io::Result<()> {
    let status = Command::new("ip").args(arguments).status()?;
    if status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("`ip {}` failed", arguments.join(" "))))
}

/// Forwards packets between hosts after a delay.
struct Switch {
    /// The TUN device of each host.
    devices: Vec<File>,
    delay: Duration,
    regions: Arc<Mutex<Regions>>,
    /// One queue per source region and one for packets within a region, each ordered by delivery
    /// time.
    in_flight: [VecDeque<Packet>; 3],
    late_ns: Arc<Mutex<Histogram<u64>>>,
}

/// Index of the queue for packets within a region. The other queues are indexed by source region.
const LOCAL_QUEUE: usize = 2;

struct Packet {
    due: u64,
    to: usize,
    bytes: Vec<u8>,
}

impl Switch {
    fn run(mut self, stopped: &AtomicBool) {
        // A real network does not wait for a CPU. If real-time priority is denied, the extra delay
        // shows in `late_ns`.
        sys::set_realtime_priority().ok();
        while !stopped.load(Ordering::Relaxed) {
            let fronts = self.in_flight.iter().filter_map(VecDeque::front);
            let due = fronts.map(|packet| packet.due).min();
            let wait = due.map(|due| due.saturating_sub(sys::monotonic_nanos()));
            let wait = wait.map_or(STOP_POLL_INTERVAL, Duration::from_nanos);
            // If a signal interrupts the wait, the loop retries.
            let ready = sys::wait_readable(&self.devices, wait).unwrap_or_default();
            ready.iter().enumerate().filter(|(_, ready)| **ready).for_each(|(from, _)| {
                self.read_packets(from);
            });
            self.deliver_due();
        }
    }

    fn read_packets(&mut self, from: usize) {
        let mut bytes = [0; PACKET_BYTES_MAX];
        // The device is non-blocking, so this reads until it is empty.
        while let Ok(length) = (&self.devices[from]).read(&mut bytes) {
            let bytes = &bytes[..length];
            let Some(to) = destination(bytes).filter(|&to| to < self.devices.len()) else {
                continue;
            };
            let now = sys::monotonic_nanos();
            let Some((queue_index, sent_at)) = self.regions().route(from, to, length, now) else {
                continue;
            };
            let queue = &mut self.in_flight[queue_index];
            if queue.len() < PACKETS_MAX {
                let delay = if queue_index == LOCAL_QUEUE { Duration::ZERO } else { self.delay };
                let delay = u64::try_from(delay.as_nanos()).unwrap_or(u64::MAX);
                let due = sent_at.saturating_add(delay);
                queue.push_back(Packet { due, to, bytes: bytes.to_vec() });
            }
        }
    }

    fn deliver_due(&mut self) {
        let mut late = self.late_ns.lock().unwrap_or_else(PoisonError::into_inner);
        for queue in &mut self.in_flight {
            while let Some(packet) = queue.pop_front() {
                let now = sys::monotonic_nanos();
                if now < packet.due {
                    queue.push_front(packet);
                    break;
                }
                late.saturating_record(now - packet.due);
                // The packet is dropped if the host does not accept it.
                (&self.devices[packet.to]).write_all(&packet.bytes).ok();
            }
        }
    }

    fn regions(&self) -> MutexGuard<'_, Regions> {
        self.regions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Regions {
    /// Returns the queue for a packet that arrives at `now` and the time at which its transmission
    /// ends, or `None` if it is dropped.
    fn route(&mut self, from: usize, to: usize, bytes: usize, now: u64) -> Option<(usize, u64)> {
        let Some(&region) = self.host_regions.get(from) else { return Some((0, now)) };
        if self.host_regions.get(to) == Some(&region) {
            return Some((LOCAL_QUEUE, now));
        }
        let start = now.max(self.busy_until_ns[region]);
        if Duration::from_nanos(start - now) > QUEUE_DELAY_MAX {
            return None;
        }
        let transmit_ns = |megabits| bytes as u64 * 8_000 / u64::from(megabits);
        self.busy_until_ns[region] = start + self.link.megabits.map_or(0, transmit_ns);
        self.packets += 1;
        self.bytes += bytes as u64;
        let random = mix(self.packets) as f64 / u64::MAX as f64;
        (random >= self.link.loss).then_some((region, self.busy_until_ns[region]))
    }
}

/// Returns the index of an IPv4 packet's destination host, or `None` for other packets, such as
/// multicast.
fn destination(packet: &[u8]) -> Option<usize> {
    let is_ipv4 = packet.first()? >> 4 == 4;
    let address = packet.get(16..20)?;
    let number = usize::from(address[3]).checked_sub(1)?;
    (is_ipv4 && address[..3] == SUBNET).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destination_is_parsed_from_ipv4_header() {
        let mut packet = [0; 28];
        packet[0] = 0x45;
        packet[16..20].copy_from_slice(&[10, 77, 1, 3]);
        assert_eq!(destination(&packet), Some(2));
        packet[18] = 2;
        assert_eq!(destination(&packet), None, "other subnets should be ignored");
        packet[16..20].copy_from_slice(&[224, 0, 0, 1]);
        assert_eq!(destination(&packet), None);
        assert_eq!(destination(&packet[..19]), None);
    }

    #[test]
    fn limited_link_serialises_packets() {
        let link = LinkConfig { loss: 0.0, megabits: Some(8) };
        let mut regions = Regions { host_regions: vec![0, 0, 1], link, ..Regions::default() };
        assert_eq!(regions.route(0, 1, 1_000, 5), Some((LOCAL_QUEUE, 5)));
        assert_eq!(regions.route(0, 2, 1_000, 5), Some((0, 1_000_005)));
        assert_eq!(regions.route(0, 2, 1_000, 5), Some((0, 2_000_005)));
        assert_eq!(
            regions.route(2, 0, 1_000, 5),
            Some((1, 1_000_005)),
            "directions should be independent"
        );
        assert!(
            (0..200).any(|_| regions.route(0, 2, 1_000, 5).is_none()),
            "a full queue should drop packets"
        );
    }
}
