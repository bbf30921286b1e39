//! Fixtures for database followers: peers with a cache, and followers with a captured log.

use std::fmt::{self, Write as _};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use sqlx::PgPool;
use tokio::task::JoinHandle;
use tracing::field::Field;
use tracing::instrument::WithSubscriber as _;
use tracing::{Event, Metadata, Subscriber, span};
use weft::{Cache, Mesh, MeshBuilder};

use crate::adapters::eventually;

/// Keys that [`settle`] uses. Tests use lower ones.
const CHANGED: usize = 1_000_000;
const UNCHANGED: usize = CHANGED + 1;

/// A member of the mesh, with a cache of the namespace `users`.
pub(crate) struct Peer {
    pub(crate) mesh: Mesh,
    pub(crate) cache: Cache<usize>,
}

impl Peer {
    pub(crate) fn follow_postgres(&self, pool: &PgPool) -> Follower {
        let (mesh, pool) = (self.mesh.clone(), pool.clone());
        Follower::spawn(async move {
            weft_store::follow_postgres(&mesh, "users", &pool, "users").await;
        })
    }

    pub(crate) fn follow_redis(&self, url: &str, database: u32, prefix: &'static str) -> Follower {
        let (mesh, client) = (self.mesh.clone(), redis::Client::open(url).expect("a valid URL"));
        Follower::spawn(async move {
            weft_store::follow_redis(&mesh, "users", &client, database, prefix).await;
        })
    }
}

/// A running follower. Dropping it stops the follower.
#[derive(Debug)]
pub(crate) struct Follower {
    task: JoinHandle<()>,
    log: Log,
}

impl Follower {
    pub(crate) fn spawn(follow: impl Future<Output = ()> + Send + 'static) -> Self {
        let log = Log::default();
        Self { task: tokio::spawn(follow.with_subscriber(log.clone())), log }
    }

    pub(crate) fn stop(&self) {
        self.task.abort();
    }

    pub(crate) fn has_logged(&self, text: &str) -> bool {
        self.log.count(text) > 0
    }

    pub(crate) async fn wait_until_logged(&self, text: &str) {
        eventually(&format!("the follower logs {text:?}"), async || self.has_logged(text)).await;
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.stop();
        // The test harness shows this only for a test that fails.
        println!("{}", self.log.0.lock().expect("no panic under the lock"));
    }
}

/// Collects the log events of `weft-store`, one per line.
#[derive(Clone, Debug, Default)]
pub(crate) struct Log(Arc<Mutex<String>>);

impl Log {
    pub(crate) fn count(&self, text: &str) -> usize {
        self.0.lock().expect("no panic under the lock").matches(text).count()
    }
}

impl Subscriber for Log {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("weft_store")
    }

    fn event(&self, event: &Event<'_>) {
        let mut log = self.0.lock().expect("no panic under the lock");
        log.push_str(event.metadata().level().as_str());
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            write!(log, " {field}={value:?}").expect("writing to a String cannot fail");
        });
        log.push('\n');
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

/// Starts a mesh of `count` peers.
pub(crate) async fn peers(count: usize) -> Vec<Peer> {
    peers_with(count, |mesh| mesh).await
}

pub(crate) async fn peers_with(
    count: usize,
    configure: fn(MeshBuilder) -> MeshBuilder,
) -> Vec<Peer> {
    let mut peers: Vec<Peer> = Vec::new();
    for index in 0..count {
        let mesh = configure(Mesh::builder("shop")).name(format!("peer-{index}"));
        let mesh = mesh.bind("127.0.0.1:0".parse().expect("an address"));
        let mesh = mesh.seeds(peers.first().map(|first| first.mesh.status().addr.to_string()));
        let mesh = mesh.start().await.expect("a free port");
        // The repeat of a follower's first flush would pass for another flush.
        let cache = mesh.cache_builder("users").repeat_after(Duration::ZERO);
        let cache = cache.stale_while_revalidate(true);
        peers.push(Peer { cache: cache.build().expect("a valid cache"), mesh });
    }
    for peer in &peers {
        peer.mesh.wait_for(|status| status.members_alive == count).await;
    }
    peers
}

/// Returns the number of records that the peers have published.
pub(crate) async fn issued(peers: &[Peer]) -> u64 {
    for peer in peers {
        peer.mesh.refresh().await;
    }
    peers.iter().map(|peer| peer.mesh.metrics().records_issued).sum()
}

/// Caches `keys` on all peers.
pub(crate) fn fill(peers: &[Peer], keys: RangeInclusive<usize>) {
    for peer in peers {
        for key in keys.clone() {
            // A concurrent invalidation rejects the value.
            while !peer.cache.reserve(key.to_string()).fill(key) {}
        }
    }
}

pub(crate) fn is_cached(peers: &[Peer], key: usize) -> bool {
    peers.iter().all(|peer| peer.cache.get(key.to_string()).is_some())
}

pub(crate) async fn wait_until_invalidated(peers: &[Peer], keys: RangeInclusive<usize>) {
    let is_gone = |key: usize| peers.iter().all(|peer| peer.cache.get(key.to_string()).is_none());
    eventually(&format!("{keys:?} are invalidated"), async || keys.clone().all(is_gone)).await;
}

/// Waits until `change` invalidates the changed key and no other.
pub(crate) async fn settle(peers: &[Peer], change: impl AsyncFn(usize)) {
    eventually("a change invalidates only its key", async || {
        fill(peers, CHANGED..=UNCHANGED);
        change(CHANGED).await;
        wait_until_invalidated(peers, CHANGED..=CHANGED).await;
        is_cached(peers, UNCHANGED)
    })
    .await;
}
