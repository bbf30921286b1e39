//! Raises the agent's limit on open files.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::debug;

use crate::http::CACHE_STREAM_DESCRIPTORS;

/// File descriptors beyond those of clients. This is the usual soft limit.
const OTHER_DESCRIPTORS: usize = 1_024;

/// Raises the soft limit as far as client caches and that many Redis clients need, and the hard
/// limit allows. Both servers fit their own limits to the result.
pub(super) fn raise_limit(redis_clients: usize) {
    let wanted = redis_clients.saturating_add(OTHER_DESCRIPTORS + CACHE_STREAM_DESCRIPTORS) as u64;
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.map_or(wanted, |maximum| wanted.min(maximum));
    if current.is_some_and(|current| current < wanted)
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum })
    {
        debug!(%error, wanted, "cannot raise the limit on open files");
    }
}
