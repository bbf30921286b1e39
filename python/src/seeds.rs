//! Turns the seed of a host into the addresses that its workers may have.

use std::net::{SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::ops::RangeInclusive;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use weft::mesh::SeedSpec;

/// The ports that the workers of one host choose from.
pub(crate) const PORTS: u16 = 64;
/// The ports of an agent and of the first two workers on a host that has just started.
const FIRST_PORTS: u16 = 3;
/// The further addresses that one step of a sweep tries. The library retries each seed less often
/// the more there are, and must find a restarted host before that stops looking.
const SWEEP_ADDRESSES: usize = 16;
/// Keeps the addresses within the library's limit of 256.
const HOSTS_MAX: usize = 48;

/// The configured seeds, after a lookup.
#[derive(Default)]
pub(crate) struct Hosts {
    resolved: Vec<SocketAddr>,
    /// The library keeps trying these names, and reports them.
    unresolved: Vec<String>,
}

impl Hosts {
    /// This blocks on name lookups.
    pub(crate) fn resolve(seeds: &[String]) -> Self {
        let mut hosts = Self::default();
        for seed in seeds {
            match seed.parse() {
                Ok(SeedSpec::Addr(address)) => hosts.resolved.push(address),
                Ok(SeedSpec::Host { host, port }) => match (host, port).to_socket_addrs() {
                    Ok(addresses) => hosts.resolved.extend(addresses),
                    Err(_) => hosts.unresolved.push(seed.clone()),
                },
                Ok(SeedSpec::File(_)) | Err(_) => hosts.unresolved.push(seed.clone()),
            }
        }
        hosts.resolved.sort_unstable();
        hosts.resolved.dedup();
        hosts.resolved.truncate(HOSTS_MAX);
        hosts
    }

    /// Returns each host's first ports, and the further ones of a step of the sweep, if any.
    ///
    /// A reload starts the new workers before it stops the old ones, so the first can all be unused.
    pub(crate) fn seeds(&self, sweep_step: Option<usize>) -> Vec<String> {
        let further: Vec<_> = self.addresses(FIRST_PORTS..=PORTS).collect();
        let swept = sweep_step.and_then(|step| {
            let steps = further.len().div_ceil(SWEEP_ADDRESSES);
            further.chunks(SWEEP_ADDRESSES).nth(step.checked_rem(steps)?)
        });
        let addresses =
            self.addresses(0..=FIRST_PORTS - 1).chain(swept.into_iter().flatten().copied());
        addresses.map(|address| address.to_string()).chain(self.unresolved.clone()).collect()
    }

    /// Returns whether a seed stands for this host's worker on `port`.
    pub(crate) fn include_local(&self, port: u16) -> bool {
        // Only a local address can be bound.
        let mut same_port = self.addresses(0..=PORTS).filter(|address| address.port() == port);
        same_port.any(|address| UdpSocket::bind((address.ip(), 0)).is_ok())
    }

    fn addresses(&self, offsets: RangeInclusive<u16>) -> impl Iterator<Item = SocketAddr> {
        offsets.flat_map(|offset| {
            self.resolved.iter().filter_map(move |host| {
                Some(SocketAddr::new(host.ip(), host.port().checked_add(offset)?))
            })
        })
    }
}

/// Validates a seed and returns its host.
#[pyfunction]
pub(crate) fn check_seed(seed: &str) -> PyResult<String> {
    match seed.parse() {
        Ok(SeedSpec::Addr(address)) => Ok(address.ip().to_string()),
        Ok(SeedSpec::Host { host, .. }) => Ok(host),
        Ok(SeedSpec::File(_)) => Err(PyValueError::new_err(
            "seed files are not supported; list the hosts, or use a name that resolves to them",
        )),
        Err(weft::mesh::InvalidSeed { value, problem }) => {
            Err(PyValueError::new_err(format!("{value:?} is not HOST or HOST:PORT: {problem}")))
        }
    }
}
