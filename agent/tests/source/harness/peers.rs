//! Observes caches in this process, and the state of followers.

use std::net::SocketAddr;
use std::time::Duration;

use weft::watch::Applied;
use weft::{Cache, EntryOptions, Mesh, WatchEvent, WatchFilter};
use weft_test_support::wait_until;

use super::block_on;
use crate::agents::Agent;
use crate::support::TIMEOUT;

/// A cache of named entries. A name is a key, or `#TAG` for an entry with that tag.
pub(crate) struct Entries(Cache<u8>);

impl Entries {
    pub(crate) fn new(mesh: &Mesh, namespace: &str) -> Self {
        Self(cache_without_repeat(mesh, namespace))
    }

    pub(crate) fn fill(&self, names: &[&str]) {
        for name in names {
            let tag = name.strip_prefix('#');
            let options = tag.map_or_else(EntryOptions::new, |tag| EntryOptions::new().tag(tag));
            wait_until("the entry is stored", TIMEOUT, || {
                self.0.reserve(name).fill_with_options(0, &options)
            });
        }
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.get(name).is_some()
    }

    /// Fills the entries, runs `action`, and waits until they are gone.
    #[track_caller]
    pub(crate) fn loses<T>(&self, names: &[&str], action: impl FnOnce() -> T) {
        self.fill(names);
        action();
        for name in names {
            let description = format!("{} loses {name}", self.0.namespace());
            wait_until(&description, TIMEOUT, || !self.has(name));
        }
    }

    /// Waits for a flush that follows this call.
    #[track_caller]
    pub(crate) fn wait_for_flush(&self) {
        self.loses(&["no row's key"], || ());
    }
}

/// Opens a cache that loses an entry only when a record arrives. Its own repeat or expiry would pass
/// for one of the follower's invalidations.
pub(crate) fn cache_without_repeat<V>(mesh: &Mesh, namespace: &str) -> Cache<V>
where
    V: Clone + Send + Sync + 'static,
{
    let builder = mesh.cache_builder(namespace).repeat_after(Duration::ZERO);
    builder.time_to_live(Duration::MAX).build().expect("a new namespace")
}

/// Returns the records of `namespace` that arrive during `action`.
pub(crate) fn records(mesh: &Mesh, namespace: &str, action: impl FnOnce()) -> Vec<Applied> {
    let mut watch = block_on(mesh.watch(WatchFilter::namespace(namespace)));
    action();
    mesh.publish(namespace, "end", b"").try_now().expect("capacity in the queue");
    Vec::from_iter(std::iter::from_fn(|| match block_on(watch.next()) {
        Some(WatchEvent::Applied(record)) => (!record.local).then_some(record),
        other => panic!("expected a record: {other:?}"),
    }))
}

/// Starts a peer that knows nothing about sources.
pub(crate) fn join(name: &str, seed: Option<SocketAddr>) -> Mesh {
    let builder = Mesh::builder("weft").name(name).bind(([127, 0, 0, 1], 0).into());
    block_on(builder.seeds(seed.map(|addr| addr.to_string())).start()).expect("start the mesh")
}

pub(crate) fn is_publisher(agent: &Agent) -> bool {
    agent.metric("weft_source_active").is_ok_and(|active| active == 1.0)
}

/// Returns the message and remedy of a finding in `GET /health`.
pub(crate) fn finding(agent: &Agent, code: &str) -> Option<String> {
    let health = agent.health();
    let finding = health["findings"].as_array()?.iter().find(|finding| finding["code"] == code)?;
    assert_ne!(health["status"], "healthy", "{health}");
    Some(format!("{} {}", finding["message"], finding["remedy"]))
}

/// Waits until the follower reports a fault with all of `words`.
#[track_caller]
pub(crate) fn wait_for_failure(agent: &Agent, words: &[&str]) {
    wait_until(&format!("the follower reports {words:?}"), TIMEOUT, || {
        finding(agent, "source_failing")
            .is_some_and(|text| words.iter().all(|it| text.contains(it)))
    });
}

#[track_caller]
pub(crate) fn wait_for_recovery(agent: &Agent) {
    wait_until("the follower recovers", TIMEOUT, || finding(agent, "source_failing").is_none());
}
