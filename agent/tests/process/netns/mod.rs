//! Virtual networks with fault injection, built from network namespaces on a bridge.
//!
//! A [`Net`] runs commands on its hosts, and can drop packets or be partitioned. It needs root,
//! iproute2 and iptables, and panics with installation instructions if they are missing. Namespaces
//! are named after the test process and removed on drop; those of a killed process are removed by
//! the next one. The machine's own interfaces are never touched.
//!
//! The bridge has its own namespace, so the machine's firewall rules for bridged packets do not
//! apply, and concurrent test processes are isolated from each other.

pub(crate) mod tap;
pub(crate) mod wan;

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::process::{self, Command, Output};
use std::sync::atomic::{AtomicU32, Ordering};

/// Prefix of all namespace names. The process ID, network number and host follow.
const PREFIX: &str = "wf";
/// All hosts share one /24, and a network of 20 is already slow to build.
pub(crate) const HOSTS_MAX: usize = 64;
/// Comments that tag iptables rules, so that each fault can be removed separately.
const PARTITION: &str = "weft-partition";
const LOSS: &str = "weft-loss";
const OVERSIZED: &str = "weft-long";

/// Hosts on one bridge. Dropping it removes them and kills their processes.
#[derive(Debug)]
pub(crate) struct Net {
    tag: String,
    hosts: Vec<Host>,
}

/// A network namespace with a loopback device and one interface.
#[derive(Debug)]
pub(crate) struct Host {
    namespace: String,
    /// Address on the bridge.
    pub(crate) ip: Ipv4Addr,
}

/// The directions in which a partition drops packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Both,
    /// Only from the first group to the second.
    FirstToSecond,
}

impl Net {
    /// Creates `count` hosts, with addresses from 10.77.0.1.
    ///
    /// Panics if privileges or tools are missing, or if the kernel rejects a step.
    pub(crate) fn new(count: usize) -> Self {
        assert!((1..=HOSTS_MAX).contains(&count), "1 to {HOSTS_MAX} hosts, not {count}");
        static NETS: AtomicU32 = AtomicU32::new(0);
        // Relaxed: the number only has to be unique.
        let number = NETS.fetch_add(1, Ordering::Relaxed);
        let tag = format!("{PREFIX}{}-{number}", process::id());
        require_tools(&tag);
        remove_leftovers();
        // From here on, `Drop` cleans up even if a later step panics.
        let mut net = Self { tag, hosts: Vec::new() };
        let switch = net.switch();
        ip(&["netns", "add", &switch]);
        ip(&["-n", &switch, "link", "add", "br0", "type", "bridge", "stp_state", "0"]);
        // Without an IGMP querier, snooping would time out group memberships.
        ip(&["-n", &switch, "link", "set", "br0", "type", "bridge", "mcast_snooping", "0"]);
        ip(&["-n", &switch, "link", "set", "br0", "up"]);
        for n in 0..count {
            let host = net.add_host(&switch, n);
            net.hosts.push(host);
        }
        net
    }

    fn switch(&self) -> String {
        format!("{}-sw", self.tag)
    }

    fn add_host(&self, switch: &str, n: usize) -> Host {
        let namespace = format!("{}-h{n}", self.tag);
        let last_octet = u8::try_from(n + 1).expect("HOSTS_MAX fits in a byte");
        let host = Host { namespace, ip: Ipv4Addr::new(10, 77, 0, last_octet) };
        ip(&["netns", "add", &host.namespace]);
        ip(&["-n", &host.namespace, "link", "set", "lo", "up"]);
        host.plug_in(switch, n);
        host
    }

    /// Replaces a host's interface with a new one of the same name and address, as happens when a
    /// container is moved to another network and back.
    pub(crate) fn replace_link(&self, host: usize) {
        ip(&["-n", &self.hosts[host].namespace, "link", "delete", "eth0"]);
        self.hosts[host].plug_in(&self.switch(), host);
    }

    pub(crate) fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Randomly drops `percent` of the inbound UDP packets at each host.
    pub(crate) fn drop_random(&self, percent: u8) {
        for host in &self.hosts {
            host.drop_random(percent);
        }
    }

    /// Drops packets between two groups of hosts, given by index. Existing partitions remain.
    pub(crate) fn partition(&self, first: &[usize], second: &[usize], direction: Direction) {
        let block = |from: usize, to: usize| {
            let from = self.hosts[from].ip.to_string();
            self.hosts[to].iptables(&[
                "-A",
                "INPUT",
                "-s",
                &from,
                "-m",
                "comment",
                "--comment",
                PARTITION,
                "-j",
                "DROP",
            ]);
        };
        for &a in first {
            for &b in second {
                block(a, b);
                if direction == Direction::Both {
                    block(b, a);
                }
            }
        }
    }

    /// Sets the MTU of a host's switch port. Larger packets are dropped silently in both
    /// directions. Hosts must call [`Host::disable_gso`] first.
    pub(crate) fn set_port_mtu(&self, host: usize, bytes: u32) {
        let port = format!("p{host}");
        ip(&["-n", &self.switch(), "link", "set", &port, "mtu", &bytes.to_string()]);
    }

    /// Heals all partitions. Random packet loss continues.
    pub(crate) fn heal(&self) {
        for host in &self.hosts {
            host.remove_rules(PARTITION);
        }
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        for host in &self.hosts {
            remove(&host.namespace);
        }
        remove(&self.switch());
    }
}

impl Host {
    /// Creates the host's interface and connects it to port `n` of the switch.
    fn plug_in(&self, switch: &str, n: usize) {
        let (name, port) = (self.namespace.as_str(), format!("p{n}"));
        ip(&[
            "-n", name, "link", "add", "eth0", "type", "veth", "peer", "name", &port, "netns",
            switch,
        ]);
        ip(&["-n", switch, "link", "set", &port, "master", "br0", "up"]);
        let address = format!("{}/24", self.ip);
        ip(&["-n", name, "address", "add", &address, "broadcast", "10.77.0.255", "dev", "eth0"]);
        ip(&["-n", name, "link", "set", "eth0", "up", "multicast", "on"]);
        ip(&["-n", name, "route", "add", "224.0.0.0/4", "dev", "eth0"]);
    }

    /// Returns a command that runs on this host.
    pub(crate) fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace]).arg(program);
        command
    }

    /// Returns the socket address of `port` on this host.
    pub(crate) fn addr(&self, port: u16) -> SocketAddr {
        SocketAddr::from((self.ip, port))
    }

    /// Returns the name of the namespace, for `ip netns exec`.
    pub(crate) fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Randomly drops `percent` of the inbound UDP packets. Zero removes the fault.
    pub(crate) fn drop_random(&self, percent: u8) {
        assert!(percent <= 100, "invalid percentage: {percent}");
        self.remove_rules(LOSS);
        if percent == 0 {
            return;
        }
        let probability = format!("{}.{:02}", percent / 100, percent % 100);
        self.iptables(&[
            "-A",
            "INPUT",
            "-p",
            "udp",
            "-m",
            "statistic",
            "--mode",
            "random",
            "--probability",
            &probability,
            "-m",
            "comment",
            "--comment",
            LOSS,
            "-j",
            "DROP",
        ]);
    }

    /// Replaces the host's address, as a new DHCP lease would, and returns the new one.
    pub(crate) fn change_address(&self, last_octet: u8) -> Ipv4Addr {
        let address = Ipv4Addr::new(10, 77, 0, last_octet);
        ip(&["-n", &self.namespace, "address", "flush", "dev", "eth0"]);
        let text = format!("{address}/24");
        ip(&["-n", &self.namespace, "address", "add", &text, "dev", "eth0"]);
        address
    }

    /// Points the default route at a new, unconnected interface. Returns that interface's address,
    /// which the host then appears to have.
    pub(crate) fn add_dead_default_route(&self) -> Ipv4Addr {
        let name = self.namespace.as_str();
        ip(&["-n", name, "link", "add", "eth1", "type", "veth", "peer", "name", "eth1-end"]);
        ip(&["-n", name, "link", "set", "eth1-end", "up"]);
        ip(&["-n", name, "link", "set", "eth1", "up"]);
        ip(&["-n", name, "address", "add", "192.0.2.33/24", "dev", "eth1"]);
        ip(&["-n", name, "route", "add", "default", "dev", "eth1"]);
        Ipv4Addr::new(192, 0, 2, 33)
    }

    /// Adds an IPv6 address on the bridge.
    pub(crate) fn add_ipv6(&self) -> Ipv6Addr {
        let address = Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, self.ip.octets()[3].into());
        let text = format!("{address}/64");
        ip(&["-n", &self.namespace, "-6", "address", "add", &text, "dev", "eth0", "nodad"]);
        address
    }

    /// Drops inbound UDP packets whose IP length exceeds `bytes`.
    pub(crate) fn drop_longer_than(&self, bytes: u32) {
        let longer = format!("{}:65535", bytes + 1);
        let matcher = ["-A", "INPUT", "-p", "udp", "-m", "length", "--length", &longer];
        let rule = ["-m", "comment", "--comment", OVERSIZED, "-j", "DROP"];
        self.iptables(&[&matcher[..], &rule].concat());
    }

    /// Drops inbound multicast packets.
    pub(crate) fn drop_multicast(&self) {
        self.iptables(&["-A", "INPUT", "-d", "224.0.0.0/4", "-j", "DROP"]);
    }

    /// Undoes [`Host::drop_longer_than`].
    pub(crate) fn clear_length_limit(&self) {
        self.remove_rules(OVERSIZED);
    }

    /// Sets the interface's MTU. Larger packets are rejected, as on a physical interface.
    pub(crate) fn set_mtu(&self, bytes: u32) {
        self.disable_gso();
        ip(&["-n", &self.namespace, "link", "set", "eth0", "mtu", &bytes.to_string()]);
    }

    /// Disables segmentation offload. Unsegmented runs of datagrams would cross namespaces
    /// regardless of the path MTU.
    pub(crate) fn disable_gso(&self) {
        ip(&["-n", &self.namespace, "link", "set", "eth0", "gso_max_segs", "1"]);
    }

    /// Brings the interface up or down, like plugging in or pulling the cable.
    pub(crate) fn set_link_up(&self, up: bool) {
        let state = if up { "up" } else { "down" };
        ip(&["-n", &self.namespace, "link", "set", "eth0", state]);
    }

    /// Limits the outbound rate. Excess packets wait in the interface's queue and count against
    /// their socket's send buffer.
    pub(crate) fn limit_rate(&self, kilobits_per_second: u32) {
        let rate = format!("{kilobits_per_second}kbit");
        let queue = ["root", "tbf", "rate", &rate, "burst", "1600", "limit", "10000000"];
        run(self.command("tc").args(["qdisc", "add", "dev", "eth0"]).args(queue));
    }

    fn iptables(&self, args: &[&str]) -> String {
        let mut command = self.command("iptables");
        // `-w` waits for the machine-wide iptables lock.
        run(command.args(["-w", "10"]).args(args))
    }

    fn remove_rules(&self, comment: &str) {
        let rules = self.iptables(&["-S", "INPUT"]);
        for rule in rules.lines().filter(|rule| rule.contains(comment)) {
            let rule = rule.replacen("-A ", "-D ", 1).replace('"', "");
            self.iptables(&rule.split_whitespace().collect::<Vec<_>>());
        }
    }
}

/// Runs a closure in a network namespace. Sockets and threads that it creates stay there.
pub(crate) fn in_namespace<T: Send>(
    namespace: &str,
    run: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    let namespace = File::open(format!("/run/netns/{namespace}"))?;
    let enter = || {
        // SAFETY: the descriptor is open, and `setns` affects only the calling thread.
        if unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) } != 0 {
            return Err(io::Error::last_os_error());
        }
        run()
    };
    // Use a temporary thread, so that the caller stays in its own namespace.
    let result = std::thread::scope(|scope| scope.spawn(enter).join());
    result.map_err(|_| io::Error::other("the thread panicked"))?
}

fn ip(args: &[&str]) -> String {
    run(Command::new("ip").args(args))
}

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|e| panic!("{command:?}: {e}"));
    assert!(output.status.success(), "{command:?} failed: {}", stderr_text(&output));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn stderr_text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).trim().to_owned()
}

/// Panics with instructions if the tests cannot run here, so that they are never silently skipped.
fn require_tools(tag: &str) {
    let missing: Vec<&str> = [("ip", "iproute2"), ("tc", "iproute2"), ("iptables", "iptables")]
        .into_iter()
        .filter(|(tool, _)| Command::new(tool).arg("-V").output().is_err())
        .map(|(_, package)| package)
        .collect();
    assert!(missing.is_empty(), "missing tools: apt-get install -y {}", missing.join(" "));
    // Probe the capability instead of checking the user ID: root in a container may lack it.
    let probe = format!("{tag}-probe");
    let output = Command::new("ip").args(["netns", "add", &probe]).output().expect("ip was found");
    assert!(
        output.status.success(),
        "network namespaces need root with CAP_SYS_ADMIN and CAP_NET_ADMIN: {}",
        stderr_text(&output)
    );
    remove(&probe);
}

/// Removes a namespace and kills its processes. Ignores errors, because it also runs after
/// failures.
fn remove(namespace: &str) {
    if let Ok(output) = Command::new("ip").args(["netns", "pids", namespace]).output() {
        let pids = String::from_utf8_lossy(&output.stdout).into_owned();
        for pid in pids.split_whitespace().filter_map(|pid| pid.parse().ok()) {
            // SAFETY: `kill` takes no pointers, and the process runs in a namespace created by a
            // test.
            unsafe { libc::kill(pid, libc::SIGKILL) };
        }
    }
    // Deleting a namespace also deletes its interfaces.
    let _ = Command::new("ip").args(["netns", "delete", namespace]).output();
}

/// Removes the namespaces of test processes that have exited.
fn remove_leftovers() {
    let list = ip(&["netns", "list"]);
    for namespace in list.lines().filter_map(|line| line.split_whitespace().next()) {
        let owner = namespace.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next());
        let owner = owner.and_then(|pid| pid.parse::<u32>().ok());
        if owner.is_some_and(|pid| !Path::new(&format!("/proc/{pid}")).exists()) {
            remove(namespace);
        }
    }
}
