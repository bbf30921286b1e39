//! Finds out whether any peer has a use for the invalidations of a namespace.
//!
//! Peers are asked for their summaries, because gossip would miss a cache that was just opened.
//! Whatever cannot be ruled out quickly counts as a use.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, timeout};
use weft::Mesh;
use weft::inspect::Summary;

/// The longest delay of a command. A healthy peer responds within 60 ms and a round trip.
const TIMEOUT: Duration = Duration::from_millis(250);
/// The requests in flight. The first peer with a use ends the search.
const REQUESTS_MAX: usize = 32;
/// How long a use is remembered, so that a script's loop does not exhaust the peers' rate limits.
const MEMORY: Duration = Duration::from_secs(10);
/// Further namespaces are looked up each time.
const REMEMBERED_MAX: usize = 1_024;
/// A summary with this many namespaces may omit some.
const SUMMARY_CACHES_MAX: usize = 100;

/// The namespaces that may be in use, each with the time at which that was found.
#[derive(Clone, Default)]
pub(super) struct Consumers(Arc<Mutex<BTreeMap<String, Instant>>>);

impl Consumers {
    /// Returns `true` only if every live member has confirmed that it has no use for `namespace`.
    /// `clients` is the number of this peer's watchers that are the streams of client caches.
    pub(super) async fn is_unused(&self, mesh: &Mesh, clients: usize, namespace: &str) -> bool {
        if self.recent().contains_key(namespace) {
            return false;
        }
        let is_unused = timeout(TIMEOUT, may_be_used(mesh, clients, namespace)).await == Ok(false);
        let mut recent = self.recent();
        if !is_unused && recent.len() < REMEMBERED_MAX {
            recent.insert(namespace.to_owned(), Instant::now());
        }
        is_unused
    }

    fn recent(&self) -> MutexGuard<'_, BTreeMap<String, Instant>> {
        let mut recent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        recent.retain(|_, found_at| found_at.elapsed() < MEMORY);
        recent
    }
}

async fn may_be_used(mesh: &Mesh, clients: usize, namespace: &str) -> bool {
    mesh.refresh().await;
    let (status, inspector) = (mesh.status(), mesh.inspector());
    // Summaries omit Weft's own namespaces. Sinks, browsers and client caches request keys, and a
    // request outlasts their restarts.
    if namespace.starts_with("weft.")
        || status.requested_keys.iter().any(|name| name == namespace)
        || status.isolated.is_some()
        || mesh.gates().iter().any(|gate| !gate.open)
        || mesh.metrics().watchers > clients as u64
        || may_use(&inspector.local(), namespace)
    {
        return true;
    }
    let mut others = mesh.members();
    others.retain(|member| member.state.is_live() && member.name != status.name);
    let inspector = &inspector;
    let answers = stream::iter(others).map(|member| async move {
        let summary = inspector.summary(&member.name, false).await;
        summary.ok().is_none_or(|summary| may_use(&summary, namespace))
    });
    answers.buffer_unordered(REQUESTS_MAX).any(std::future::ready).await
}

/// A summary does not name the namespaces of gateways and sinks.
pub(crate) fn may_use(summary: &Summary, namespace: &str) -> bool {
    summary.caches.len() >= SUMMARY_CACHES_MAX
        || summary.caches.iter().any(|cache| cache.namespace == namespace)
        || !summary.links.is_empty()
        || summary.roles.iter().any(|role| role.service.starts_with("sink "))
}
