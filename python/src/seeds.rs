//! Turns the seed of a host into the addresses that its workers may have.

use std::net::{SocketAddr, ToSocketAddrs as _};

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use weft::mesh::SeedSpec;

/// The ports that the workers of one host choose from.
pub(crate) const PORTS: u16 = 64;
/// A peer uses 256 seeds. The rest is for the configured ones and for this host's processes.
const ADDRESSES_MAX: usize = 160;
/// Ports that are tried on each host, however many hosts there are.
const PORTS_PER_HOST_MIN: usize = 5;

/// Returns each seed's own port and those that follow it.
///
/// The first few would not do, because a reload starts the new workers before it stops the old
/// ones. This can block on a name lookup. The library reports the names that do not resolve.
pub(crate) fn expand(seeds: &[String]) -> Vec<SocketAddr> {
    let resolve = |seed: &String| match seed.parse() {
        Ok(SeedSpec::Addr(address)) => vec![address],
        Ok(SeedSpec::Host { host, port }) => {
            (host, port).to_socket_addrs().map(Vec::from_iter).unwrap_or_default()
        }
        Ok(SeedSpec::File(_)) | Err(_) => Vec::new(),
    };
    let mut hosts: Vec<SocketAddr> = seeds.iter().flat_map(resolve).collect();
    hosts.sort_unstable();
    hosts.dedup();
    let per_host = (ADDRESSES_MAX / hosts.len().max(1)).max(PORTS_PER_HOST_MIN);
    let ports = |host: SocketAddr| {
        let range = host.port()..=host.port().saturating_add(PORTS);
        range.take(per_host).map(move |port| SocketAddr::new(host.ip(), port))
    };
    hosts.into_iter().flat_map(ports).take(ADDRESSES_MAX).collect()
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
