//! Chooses the address of a peer that is configured from the environment.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::ops::Range;

use super::{DEFAULT_PORT, MeshBuilder};
use crate::mesh::Mesh;
use crate::net::BindError;
use crate::run::StartError;
use crate::seeds::SeedSpec;
use crate::setting::variables::InvalidSetting;

/// The ports on which the copies of one host meet. They end below 8000, which other servers use.
const LOCAL_PORTS: Range<u16> = DEFAULT_PORT..DEFAULT_PORT + 32;

impl MeshBuilder {
    /// Starts the peer on an address from which it can reach its seeds.
    pub(super) async fn start_placed(mut self) -> Result<Mesh, StartError> {
        if !self.standalone && self.broker.is_none() {
            if self.has_bind {
                self.check_reach()?;
            } else {
                self.bind.set_ip(self.default_ip());
                // Other hosts know only the default port, in their seeds and firewalls.
                if self.bind.ip().is_loopback() {
                    return self.start_among(LOCAL_PORTS.collect()).await;
                }
            }
        }
        self.start_as_set().await
    }

    /// Starts on the first free one of `ports`, with the occupied ones as seeds.
    pub(super) async fn start_among(mut self, ports: Vec<u16>) -> Result<Mesh, StartError> {
        let addrs = ports.into_iter().map(|port| SocketAddr::new(self.bind.ip(), port));
        let (occupied, free): (Vec<_>, Vec<_>) = addrs.partition(|addr| {
            UdpSocket::bind(addr).is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
        });
        self.seeds.extend(occupied.iter().map(SocketAddr::to_string));
        for addr in free {
            match self.clone().bind(addr).start_as_set().await {
                // Another copy is starting at the same time.
                Err(StartError::Bind(BindError::InUse { .. })) => self.seeds.push(addr.to_string()),
                result => return result,
            }
        }
        Err(BindError::InUse { addr: self.bind }.into())
    }

    /// Returns loopback unless another host may be involved, as the Python package does.
    pub(super) fn default_ip(&self) -> IpAddr {
        // The first host of a mesh needs no seeds.
        let awaits_hosts = self.seeds.is_empty() && (self.insecure || !self.keys.is_empty());
        let mut addrs = self.advertise.into_iter().chain(self.multicast.iter().map(|it| it.group));
        let is_local = !awaits_hosts
            && addrs.clone().next().is_none()
            && self.seed_specs().all(|seed| is_loopback(&seed));
        let is_ipv6 = addrs.any(|addr| addr.is_ipv6())
            || self.seed_specs().any(|seed| matches!(seed, SeedSpec::Addr(SocketAddr::V6(_))));
        match (is_local, is_ipv6) {
            (true, false) => Ipv4Addr::LOCALHOST.into(),
            (true, true) => Ipv6Addr::LOCALHOST.into(),
            (false, false) => Ipv4Addr::UNSPECIFIED.into(),
            (false, true) => Ipv6Addr::UNSPECIFIED.into(),
        }
    }

    /// Rejects a loopback address with a seed on another host, which would leave the peer alone.
    fn check_reach(&self) -> Result<(), InvalidSetting> {
        let is_remote = |seed: &SeedSpec| !is_loopback(seed) && !matches!(seed, SeedSpec::File(_));
        match self.seed_specs().find(is_remote) {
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

    /// Omits malformed seeds, which the start reports.
    fn seed_specs(&self) -> impl Iterator<Item = SeedSpec> {
        self.seeds.iter().filter_map(|seed| seed.parse().ok())
    }
}

fn is_loopback(seed: &SeedSpec) -> bool {
    match seed {
        SeedSpec::Addr(addr) => addr.ip().is_loopback(),
        SeedSpec::Host { host, .. } => host.eq_ignore_ascii_case("localhost"),
        SeedSpec::File(_) => false,
    }
}
