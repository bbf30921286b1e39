//! Emulated wide-area network with latency, packet loss and partitions.
//!
//! The last host of each [`Net`] is its router and has a public address. All networks use the same
//! private addresses, so a router applies NAT and balances inbound connections round-robin over its
//! servers. Each router's uplink is a TUN device, and one thread forwards packets between them.

use std::collections::{BTreeSet, VecDeque};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::{Arc, Mutex, Weak};
use std::thread;
use std::time::{Duration, Instant};

use weft_proto::rng::mix;

use super::{Host, Net, in_namespace, ip};

/// The port on which servers listen, and which routers forward to them.
pub(crate) const SERVICE_PORT: u16 = 7990;
const INTERFACE: &str = "wan0";
/// One-way latency.
const DELAY: Duration = Duration::from_millis(40);
/// One packet in this many is dropped.
const DROP_ONE_IN: u64 = 100;
/// Polling interval of the forwarding thread.
const TICK: Duration = Duration::from_millis(2);
const PACKET_BYTES_MAX: usize = 1_500;

/// The (source, destination) pairs of networks between which packets are dropped.
type BlockedRoutes = Mutex<BTreeSet<(usize, usize)>>;

/// Networks connected through their routers.
pub(crate) struct Wan {
    pub(crate) nets: Vec<Net>,
    blocked: Arc<BlockedRoutes>,
}

impl Wan {
    /// Creates `count` networks of `hosts` hosts each, of which the first `servers` are servers.
    pub(crate) fn new(count: usize, hosts: usize, servers: usize) -> Self {
        let nets: Vec<Net> = (0..count).map(|_| Net::new(hosts + 1)).collect();
        let uplinks = nets.iter().enumerate().map(|(number, net)| connect(net, number, servers));
        let (uplinks, blocked): (Vec<File>, _) = (uplinks.collect(), Arc::default());
        let weak = Arc::downgrade(&blocked);
        thread::spawn(move || forward(&uplinks, &weak));
        Self { nets, blocked }
    }

    /// Returns the public address of a network's servers.
    pub(crate) fn addr(net: usize) -> SocketAddr {
        let last_octet = u8::try_from(net + 1).expect("network number fits in a byte");
        (Ipv4Addr::new(10, 78, 0, last_octet), SERVICE_PORT).into()
    }

    /// Silently drops all packets in one direction.
    pub(crate) fn block(&self, from: usize, to: usize) {
        self.blocked.lock().expect("lock is not poisoned").insert((from, to));
    }

    /// Makes a network's router reset all connections and refuse new ones.
    pub(crate) fn reset(&self, net: usize) {
        rule(router(&self.nets[net]), "-A FORWARD -p tcp -j REJECT --reject-with tcp-reset");
    }

    /// Undoes every [`Wan::block`] and [`Wan::reset`].
    pub(crate) fn heal(&self) {
        self.blocked.lock().expect("lock is not poisoned").clear();
        self.nets.iter().for_each(|net| rule(router(net), "-F FORWARD"));
    }
}

fn router(net: &Net) -> &Host {
    net.hosts.last().expect("at least one host")
}

fn rule(host: &Host, rule: &str) {
    host.iptables(&rule.split(' ').collect::<Vec<_>>());
}

/// Configures a network's router and returns the TUN device of its uplink.
fn connect(net: &Net, number: usize, servers: usize) -> File {
    let router = router(net);
    let tun = in_namespace(&router.namespace, || {
        fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
        open_tun()
    });
    let tun = tun.expect("routers need /dev/net/tun");
    let public = format!("{}/24", Wan::addr(number).ip());
    ip(&["-n", &router.namespace, "address", "add", &public, "dev", INTERFACE]);
    ip(&["-n", &router.namespace, "link", "set", INTERFACE, "up"]);
    rule(router, &format!("-t nat -A POSTROUTING -o {INTERFACE} -j MASQUERADE --random"));
    // Only servers get a default route.
    for (index, server) in net.hosts[..servers].iter().enumerate() {
        ip(&["-n", &server.namespace, "route", "add", "default", "via", &router.ip.to_string()]);
        let matcher = format!("-i {INTERFACE} -p tcp --dport {SERVICE_PORT}");
        let round_robin = format!("-m statistic --mode nth --every {} --packet 0", servers - index);
        rule(
            router,
            &format!("-t nat -A PREROUTING {matcher} {round_robin} -j DNAT --to {}", server.ip),
        );
    }
    tun
}

fn open_tun() -> io::Result<File> {
    let mut options = OpenOptions::new();
    let tun = options.read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun")?;
    // An `ifreq`: the name, then flags.
    let mut request = [0; size_of::<libc::ifreq>()];
    let flags = i16::try_from(libc::IFF_TUN | libc::IFF_NO_PI).expect("flags fit in i16");
    request[..INTERFACE.len()].copy_from_slice(INTERFACE.as_bytes());
    request[libc::IFNAMSIZ..][..size_of::<i16>()].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: `request` has the size of the `ifreq` that the kernel reads and writes.
    if unsafe { libc::ioctl(tun.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(tun)
}

/// Forwards packets until the [`Wan`] is dropped.
fn forward(uplinks: &[File], blocked: &Weak<BlockedRoutes>) {
    let (mut in_flight, mut packets) = (VecDeque::new(), 0);
    let mut packet = [0; PACKET_BYTES_MAX];
    while let Some(blocked) = blocked.upgrade() {
        let now = Instant::now();
        for (from, mut tun) in uplinks.iter().enumerate() {
            while let Ok(length) = tun.read(&mut packet) {
                packets += 1;
                let receiver = Ipv4Addr::new(packet[16], packet[17], packet[18], packet[19]);
                if let Some(to) = (0..uplinks.len()).find(|&to| Wan::addr(to).ip() == receiver)
                    && !blocked.lock().expect("lock is not poisoned").contains(&(from, to))
                    && !mix(packets).is_multiple_of(DROP_ONE_IN)
                {
                    in_flight.push_back((now + DELAY, to, packet[..length].to_vec()));
                }
            }
        }
        let due = in_flight.partition_point(|(due, ..)| *due <= now);
        for (_, to, packet) in in_flight.drain(..due) {
            // The write fails if the router is gone, which drops the packet.
            let _ = (&uplinks[to]).write_all(&packet);
        }
        thread::sleep(TICK);
    }
}
