//! The search for peers at the addresses that the seeds stand for.
//!
//! A seed without a port stands for a range of ports. The node retries only the likeliest of them,
//! and only while the host has no live member. A sweep greets the others in turn.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use weft_proto::event::NodeConfig;
use weft_proto::node::Node;
use weft_proto::time::{Instant, Now};

use crate::seeds::{DEFAULT_PORT, HOST_PORTS, SeedAddr, Seeds};
use crate::tree::CollectTree as _;

/// The first pass over new ranges covers two hosts in half a second. It starts after one interval,
/// by which a seed on its first port has usually responded.
const PASS_INTERVAL: Duration = Duration::from_millis(50);
const PASS_HELLOS: usize = 16;
/// The pace after that, while the peer has met no other host.
const APART_INTERVAL: Duration = Duration::from_millis(500);
const APART_HELLOS: usize = 8;
/// The interval between single hellos in a joined mesh, which is under a tenth of its idle traffic.
const JOINED_INTERVAL: Duration = Duration::from_secs(5);
/// Every member sweeps the same hosts, so that interval grows with the mesh.
const JOINED_INTERVAL_PER_MEMBER: Duration = Duration::from_millis(100);
/// The ports of an agent or service, and of the first worker. The sweep greets them most often.
const LIKELY_PORTS: u16 = 2;
/// How long a range's first port is retried after its member has gone, even if the host has others.
/// A restarted peer without seeds waits only a second to be found.
const RESTART_WAIT: Duration = Duration::from_secs(120);

/// The seeds of a peer, and its progress in contacting them.
#[derive(Debug, Default)]
pub(super) struct Search {
    pub(super) resolved: Seeds,
    /// One for each address of `resolved`.
    sought: Vec<Sought>,
    /// Other processes of the application on this host. They are contacted like seeds, but do not
    /// connect this peer to other hosts.
    pub(super) siblings: Vec<SocketAddr>,
    /// The addresses that the node retries.
    contacts: Vec<SocketAddr>,
    /// Those, and the addresses of this peer and the live members. The sweep skips them.
    known: BTreeSet<SocketAddr>,
    /// Whether no live member is on another host or at another seed.
    pub(super) is_apart: bool,
    sweep_at: Option<Instant>,
    steps: usize,
    /// The sweep's positions among all ports and among the likely ones.
    cursors: [usize; 2],
}

#[derive(Clone, Copy, Debug)]
struct Sought {
    seed: SeedAddr,
    /// Whether the seed stands for this peer, among others.
    is_own: bool,
    /// The first address of the range at which a member was found.
    met: Option<SocketAddr>,
    /// Whether the range has no live member, and peers there may not find this one.
    is_vacant: bool,
    is_first_live: bool,
    retry_first_until: Instant,
}

impl Search {
    /// Replaces the seeds. `is_own` recognises those that stand for this peer's socket.
    pub(super) fn set_seeds(&mut self, seeds: Seeds, is_own: impl Fn(SeedAddr) -> bool, now: Now) {
        let earlier = std::mem::take(&mut self.sought);
        for &seed in &seeds.addrs {
            let found = earlier.iter().find(|it| it.seed == seed).copied();
            if found.is_none() && seed.is_range {
                self.sweep_at = Some(now.at + PASS_INTERVAL);
                self.cursors = [0, now.wall.as_micros() as usize];
            }
            let new = Sought {
                seed,
                is_own: false,
                met: None,
                is_vacant: true,
                is_first_live: false,
                retry_first_until: Instant::ZERO,
            };
            self.sought.push(Sought { is_own: is_own(seed), ..found.unwrap_or(new) });
        }
        self.resolved = seeds;
    }

    /// Chooses the addresses that the node retries. Call it when the seeds or members change.
    pub(super) fn update(&mut self, node: &mut Node, now: Now) {
        let own = node.config().addr;
        let mut live = BTreeSet::new();
        let is_exact = self.sweep_at.is_none() && self.resolved.unresolved.is_empty();
        if !is_exact {
            let members = node.members().filter(|(_, state)| state.is_live());
            live.extend(members.map(|(it, _)| it.addr).filter(|&addr| addr != own));
        }
        let member_in = |seed: SeedAddr| {
            live.range(seed.first..).next().copied().filter(|&it| seed.contains(it))
        };
        let is_elsewhere = live.iter().any(|member| member.ip() != own.ip())
            || self.sought.iter().any(|it| !it.is_own && member_in(it.seed).is_some());
        self.is_apart = node.live_members() == 0 || !(is_exact || is_elsewhere);
        let ports: BTreeSet<u16> = live.iter().chain([&own]).map(SocketAddr::port).collect_tree();
        let mut contacts = self.siblings.clone();
        for sought in &mut self.sought {
            let (seed, member) = (sought.seed, member_in(sought.seed));
            sought.is_own |= seed.contains(own);
            // Behind NAT, a member responds at an address other than the one that it advertises.
            let reply = node.answered(now).map(|it| it.from).filter(|&from| seed.contains(from));
            sought.met = sought.met.or(member).or(reply);
            if std::mem::replace(&mut sought.is_first_live, member == Some(seed.first)) {
                sought.retry_first_until = now.at + RESTART_WAIT;
            }
            let is_vacant = member.is_none() && (!sought.is_own || self.is_apart);
            sought.is_vacant = is_vacant;
            if is_vacant || !seed.is_range || now.at < sought.retry_first_until {
                contacts.push(seed.first);
            }
            if is_vacant && ports.iter().any(|&it| it != seed.first.port() && seed.has_port(it)) {
                contacts.extend(seed.nth(1));
            }
            contacts.extend(member);
        }
        if contacts != self.contacts {
            node.set_seeds(now, contacts.clone());
            self.contacts = contacts;
        }
        live.extend(self.contacts.iter().chain([&own]));
        self.known = live;
        if self.is_apart {
            self.sweep_at = self.sweep_at.map(|at| at.min(now.at + APART_INTERVAL));
        }
    }

    pub(super) const fn deadline(&self) -> Option<Instant> {
        self.sweep_at
    }

    /// Returns the next addresses to greet. Call it at the [deadline](Self::deadline).
    pub(super) fn sweep(&mut self, node: &Node, now: Now) -> Vec<SocketAddr> {
        let NodeConfig { reach, addr: own, .. } = *node.config();
        let mut ranges = Vec::from_iter(self.sought.iter().filter(|it| it.seed.is_range));
        self.steps += 1;
        let is_first_pass = self.cursors[0] < ranges.len() * usize::from(HOST_PORTS);
        let has_ranges = !ranges.is_empty();
        let (hellos, interval) = if self.is_apart && is_first_pass {
            ([PASS_HELLOS, 0], PASS_INTERVAL)
        } else if self.is_apart && ranges.iter().any(|it| !it.is_own) {
            ([APART_HELLOS, 1], APART_INTERVAL)
        } else {
            // Peers with the same seeds find a mesh that has a first port. Its hosts' other ports
            // can belong to other applications, which would report the hellos.
            let is_first = |it: &&Sought| it.is_own && it.seed.first.port() == own.port();
            if ranges.iter().any(|it| it.is_first_live || is_first(it)) {
                ranges.retain(|it| it.is_vacant && !it.is_own);
            }
            let members = u32::try_from(node.live_members()).unwrap_or(u32::MAX);
            let hellos = if self.steps.is_multiple_of(4) { [1, 0] } else { [0, 1] };
            (hellos, JOINED_INTERVAL.max(JOINED_INTERVAL_PER_MEMBER.saturating_mul(members)))
        };
        self.sweep_at = has_ranges.then_some(now.at + interval);
        let mut chosen = Vec::new();
        for (index, ports) in [HOST_PORTS, LIKELY_PORTS].into_iter().enumerate() {
            let (cursor, length) = (&mut self.cursors[index], ranges.len() * usize::from(ports));
            // Each port is tried on every host before the next one.
            let addrs = (0..length).filter_map(|_| {
                let position = std::mem::replace(cursor, cursor.wrapping_add(1)) % length;
                ranges[position % ranges.len()]
                    .seed
                    .nth(u16::try_from(position / ranges.len()).ok()?)
            });
            let unknown = addrs.filter(|addr| reach.includes(*addr) && !self.known.contains(addr));
            chosen.extend(unknown.take(hellos[index]));
        }
        chosen
    }

    /// Returns whether peers with the same seeds contact this one.
    pub(super) fn is_seed(&self, node: &Node, now: Now) -> bool {
        // A seed that NAT forwards to this peer shows only in the packets that come back.
        self.sought.iter().any(|it| it.is_own) || node.echoed(now).is_some()
    }

    /// Returns whether the seeds name nothing but this host, as those of a single replica do, even
    /// if its port is not among theirs.
    pub(super) fn is_only_host(&self, node: &Node) -> bool {
        let own = node.config().addr.ip();
        let is_here = |Sought { seed, .. }: &Sought| {
            let is_host = seed.is_range && seed.first.port() == DEFAULT_PORT;
            is_host && (seed.first.ip() == own || seed.first.ip().is_loopback())
        };
        let has_all = !self.sought.is_empty() && self.resolved.unresolved.is_empty();
        has_all && !own.is_loopback() && self.sought.iter().all(is_here)
    }

    /// Returns whether a seed stands for `addr`.
    pub(super) fn covers(&self, addr: SocketAddr) -> bool {
        self.sought.iter().any(|it| it.seed.contains(addr))
    }

    /// Returns one address for each seed that is not this peer, and for each sibling.
    ///
    /// Other ports of a range can belong to other applications. Until a member is found there, the
    /// address is therefore the one with this peer's own port.
    pub(super) fn others(&self, node: &Node) -> BTreeSet<SocketAddr> {
        let NodeConfig { reach, addr: own, .. } = *node.config();
        // A name can have addresses of both IP versions, of which one suffices.
        let is_reachable = |it: &&Sought| reach.includes(it.seed.first);
        let has_reachable = self.sought.iter().any(|it| is_reachable(&it));
        let others =
            self.sought.iter().filter(|it| !it.is_own && (is_reachable(it) || !has_reachable));
        let others = others.map(|Sought { seed, met, .. }| {
            let same_port = || seed.nth(own.port().checked_sub(seed.first.port())?);
            met.or_else(same_port).unwrap_or(seed.first)
        });
        others.chain(self.siblings.iter().copied()).collect_tree()
    }
}
