//! Fits the client limit to the process's limit on open files.

use rustix::process::{Resource, getrlimit};
use tracing::warn;

/// Descriptors that clients must leave free: for the mesh's sockets, snapshot files, links to other
/// regions, and the 128 connections of an agent's admin interface.
const RESERVED: usize = 256;

/// Returns `wanted`, or the smaller number of clients that the soft limit allows.
pub(super) fn fit_clients(wanted: usize) -> usize {
    let limit = getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok());
    let allowed = limit.map_or(usize::MAX, clients_within);
    if allowed < wanted {
        let needed = wanted.saturating_add(RESERVED);
        warn!(
            "the limit on open files allows only {allowed} of {wanted} Redis clients; raise it to \
             {needed} (ulimit -n, or LimitNOFILE in systemd)"
        );
    }
    wanted.min(allowed)
}

/// A limit that is too low for the full reserve is shared equally.
fn clients_within(limit: usize) -> usize {
    limit - RESERVED.min(limit / 2)
}
