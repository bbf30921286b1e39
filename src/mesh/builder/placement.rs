//! Chooses the address and port of a service, an agent or a Python worker.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;

use super::{DEFAULT_PORT, MeshBuilder};
use crate::mesh::Mesh;
use crate::net::{self, BindError, MulticastPort};
use crate::run::StartError;
use crate::seeds::{HOST_PORTS, Seed};
use crate::setting::address::default_ip;
use crate::setting::variables::InvalidSetting;
use crate::tree::CollectTree as _;

/// The ports on which the copies of one host meet. They end below 8000, which other servers use.
const LOCAL_PORTS: Range<u16> = DEFAULT_PORT..DEFAULT_PORT + 32;

/// The kinds of program whose address Weft chooses. Each keeps the ports of its earlier releases,
/// which firewalls allow.
#[derive(Clone, Copy, Debug)]
pub(super) enum Program {
    /// It is configured from the environment.
    Service,
    /// It has a function for its default name, unless it was given a name.
    Agent(Option<fn(u16) -> Option<String>>),
    /// One of many on its host, with the port of its predecessor. It leaves the default port to an
    /// agent, and any port in its settings is the first of a range.
    Worker(Option<u16>),
}

impl MeshBuilder {
    /// Takes the first free port of `ip`, which `name` may turn into the peer's name. Not part of
    /// the public API.
    #[doc(hidden)]
    #[must_use]
    pub const fn place_agent(
        mut self,
        ip: IpAddr,
        name: Option<fn(u16) -> Option<String>>,
    ) -> Self {
        self.bind.set_ip(ip);
        self.program = Some(Program::Agent(name));
        self
    }

    /// Takes `last_port` or the first free port of a range, which starts at that of `bind` if it
    /// has one. Not part of the public API.
    #[doc(hidden)]
    #[must_use]
    pub fn place_worker(
        mut self,
        bind: Option<(IpAddr, Option<u16>)>,
        last_port: Option<u16>,
    ) -> Self {
        self.bind.set_port(bind.and_then(|(_, port)| port).unwrap_or(DEFAULT_PORT + 1));
        if let Some((ip, _)) = bind {
            self.bind.set_ip(ip);
        }
        (self.has_bind, self.program) = (bind.is_some(), Some(Program::Worker(last_port)));
        self
    }

    /// Starts the peer on an address from which it can reach its seeds.
    pub(super) async fn start_placed(mut self, program: Program) -> Result<Mesh, StartError> {
        if self.standalone || self.broker.is_some() {
            return self.start_as_set().await;
        }
        if !self.has_bind && !matches!(program, Program::Agent(_)) {
            self.bind.set_ip(self.default_ip());
        }
        let first = self.bind.port();
        let mut ports: Vec<u16> = match program {
            Program::Worker(last) if first == 0 => last.into_iter().chain([0]).collect(),
            Program::Worker(last) => {
                let ports = first..=first.saturating_add(HOST_PORTS - 2);
                last.filter(|port| ports.contains(port)).into_iter().chain(ports).collect()
            }
            _ if self.has_bind => {
                self.check_reach()?;
                return self.start_as_set().await;
            }
            // An advertised port is forwarded to the default one.
            _ if self.advertise.is_some_and(|addr| addr.port() != 0) => {
                return self.start_as_set().await;
            }
            _ if self.bind.ip().is_loopback() => LOCAL_PORTS.collect(),
            _ => (DEFAULT_PORT..DEFAULT_PORT + HOST_PORTS).collect(),
        };
        let group = self.multicast.as_ref().map(|multicast| multicast.group);
        let reserved = group.filter(|&group| !MulticastPort::shares_port(group));
        ports.retain(|&port| reserved.is_none_or(|group| group.port() != port));
        self.start_among(program, ports).await
    }

    /// Starts on the first free one of `ports`.
    pub(super) async fn start_among(
        self,
        program: Program,
        ports: Vec<u16>,
    ) -> Result<Mesh, StartError> {
        let at = |port| SocketAddr::new(self.bind.ip(), port);
        // The copies of a service on loopback find each other on any port, not only on lower ones.
        let is_local_copy = matches!(program, Program::Service) && self.bind.ip().is_loopback();
        let mut occupied: BTreeSet<_> = ports.iter().copied().collect_tree();
        occupied.retain(|&port| is_local_copy && is_occupied(at(port)));
        // A further process would otherwise be a second mesh, which nothing can find.
        let is_unfindable = self.seeds.is_empty()
            && self.multicast.is_none()
            && !matches!(program, Program::Worker(_));
        for &port in &ports {
            if occupied.contains(&port) || is_occupied(at(port)) {
                occupied.insert(port);
                continue;
            }
            let mut builder = self.clone();
            builder.bind = at(port);
            if let Program::Agent(Some(name)) = program {
                builder.name = name(port);
            }
            if !occupied.is_empty() && (is_local_copy || is_unfindable) {
                // The neighbours may belong to other clusters, so this peer is a seed too.
                let own = self.seeds.is_empty().then_some(port);
                for port in occupied.iter().copied().chain(own) {
                    builder.seeds.push(net::advertise_for(at(port))?.to_string());
                }
            }
            match builder.start_as_set().await {
                // Another copy is starting at the same time.
                Err(StartError::Bind(BindError::InUse { .. })) => _ = occupied.insert(port),
                result => return result,
            }
        }
        let last = ports.last().copied().unwrap_or_default();
        Err(BindError::AllInUse { first: self.bind, last }.into())
    }

    pub(super) fn default_ip(&self) -> IpAddr {
        // The first host of a mesh needs no seeds.
        let awaits_hosts = self.seeds.is_empty() && (self.insecure || !self.keys.is_empty());
        let group = self.multicast.as_ref().map(|multicast| multicast.group);
        default_ip(&self.seeds, [self.advertise, group], awaits_hosts)
    }

    /// Rejects a loopback address with a seed on another host, which would leave the peer alone.
    fn check_reach(&self) -> Result<(), InvalidSetting> {
        let mut seeds = self.seeds.iter().filter_map(|seed| seed.parse::<Seed>().ok());
        match seeds.find(|seed| !seed.is_loopback() && seed.file().is_none()) {
            Some(seed) if self.bind.ip().is_loopback() => {
                let (bind, port) = (self.bind, self.bind.port());
                let problem = format!(
                    "{bind} is a loopback address, but the seed {seed} is not: use :{port} to \
                     listen on all interfaces, or name the seed by a loopback address"
                );
                Err(InvalidSetting::new("WEFT_BIND", problem))
            }
            _ => Ok(()),
        }
    }
}

/// Tries loopback in place of a wildcard, because the socket of a multicast group shares its port.
fn is_occupied(mut addr: SocketAddr) -> bool {
    if addr.ip().is_unspecified() {
        addr.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    UdpSocket::bind(addr).is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}
