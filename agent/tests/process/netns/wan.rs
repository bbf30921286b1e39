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

use super::{Host, Net, inside, ip};

/// The port on which servers listen, and which routers forward to them.
pub(crate) const SERVICE_PORT: u16 = 7990;
const INTERFACE: &str = "wan0";
/// One-way latency.
const DELAY: Duration = Duration::from_millis(40);
/// One packet in this many is dropped.
const LOSES_ONE_IN: u64 = 100;
/// Polling interval of the forwarding thread.
const TICK: Duration = Duration::from_millis(2);
const PACKET_BYTES_MAX: usize = 1_500;

/// The (source, destination) pairs of networks between which packets are dropped.
type Cuts = Mutex<BTreeSet<(usize, usize)>>;

/// Networks connected through their routers.
pub(crate) struct Wan {
    pub(crate) nets: Vec<Net>,
    cuts: Arc<Cuts>,
}

impl Wan {
    /// Creates `count` networks of `hosts` hosts each, of which the first `servers` are servers.
    pub(crate) fn new(count: usize, hosts: usize, servers: usize) -> Self {
        let nets: Vec<Net> = (0..count).map(|_| Net::new(hosts + 1)).collect();
        let ends = nets.iter().enumerate().map(|(number, net)| connect(net, number, servers));
        let (ends, cuts): (Vec<File>, _) = (ends.collect(), Arc::default());
        let while_there = Arc::downgrade(&cuts);
        thread::spawn(move || carry(&ends, &while_there));
        Self { nets, cuts }
    }

    /// Returns the public address of a network's servers.
    pub(crate) fn addr(net: usize) -> SocketAddr {
        let last = u8::try_from(net + 1).expect("network number fits in a byte");
        (Ipv4Addr::new(10, 78, 0, last), SERVICE_PORT).into()
    }

    /// Silently drops all packets in one direction.
    pub(crate) fn cut(&self, from: usize, to: usize) {
        self.cuts.lock().expect("lock is not poisoned").insert((from, to));
    }

    /// Makes a network's router reset all connections and refuse new ones.
    pub(crate) fn reset(&self, net: usize) {
        rule(router(&self.nets[net]), "-A FORWARD -p tcp -j REJECT --reject-with tcp-reset");
    }

    /// Undoes every [`Wan::block`] and [`Wan::reset`].
    pub(crate) fn heal(&self) {
        self.cuts.lock().expect("lock is not poisoned").clear();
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
    let end = inside(&router.namespace, || {
        fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
        open_interface()
    });
    let end = end.expect("routers need /dev/net/tun");
    let public = format!("{}/24", Wan::addr(number).ip());
    ip(&["-n", &router.namespace, "address", "add", &public, "dev", INTERFACE]);
    ip(&["-n", &router.namespace, "link", "set", INTERFACE, "up"]);
    rule(router, &format!("-t nat -A POSTROUTING -o {INTERFACE} -j MASQUERADE --random"));
    // Only servers get a default route.
    for (place, server) in net.hosts[..servers].iter().enumerate() {
        ip(&["-n", &server.namespace, "route", "add", "default", "via", &router.ip.to_string()]);
        let which = format!("-i {INTERFACE} -p tcp --dport {SERVICE_PORT}");
        let turn = format!("-m statistic --mode nth --every {} --packet 0", servers - place);
        rule(router, &format!("-t nat -A PREROUTING {which} {turn} -j DNAT --to {}", server.ip));
    }
    end
}

fn open_interface() -> io::Result<File> {
    let mut options = OpenOptions::new();
    let end = options.read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun")?;
    // An `ifreq`: the name, then flags.
    let mut request = [0; size_of::<libc::ifreq>()];
    let flags = i16::try_from(libc::IFF_TUN | libc::IFF_NO_PI).expect("flags fit in i16");
    request[..INTERFACE.len()].copy_from_slice(INTERFACE.as_bytes());
    request[libc::IFNAMSIZ..][..size_of::<i16>()].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: `request` has the size of the `ifreq` that the kernel reads and writes.
    if unsafe { libc::ioctl(end.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(end)
}

/// Forwards packets until the [`Wan`] is dropped.
fn carry(ends: &[File], cuts: &Weak<Cuts>) {
    let (mut under_way, mut packets) = (VecDeque::new(), 0);
    let mut packet = [0; PACKET_BYTES_MAX];
    while let Some(cuts) = cuts.upgrade() {
        let now = Instant::now();
        for (from, mut end) in ends.iter().enumerate() {
            while let Ok(length) = end.read(&mut packet) {
                packets += 1;
                let receiver = Ipv4Addr::new(packet[16], packet[17], packet[18], packet[19]);
                if let Some(to) = (0..ends.len()).find(|&to| Wan::addr(to).ip() == receiver)
                    && !cuts.lock().expect("lock is not poisoned").contains(&(from, to))
                    && !mix(packets).is_multiple_of(LOSES_ONE_IN)
                {
                    under_way.push_back((now + DELAY, to, packet[..length].to_vec()));
                }
            }
        }
        let due = under_way.partition_point(|(due, ..)| *due <= now);
        for (_, to, packet) in under_way.drain(..due) {
            // The write fails if the router is gone, which drops the packet.
            let _ = (&ends[to]).write_all(&packet);
        }
        thread::sleep(TICK);
    }
}
