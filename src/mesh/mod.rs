//! The public handle: one mesh in this process.

mod builder;
mod keys;
mod readiness;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

pub use weft_proto::id::InvalidName;
use weft_proto::id::{ClusterName, KeyHasher, PeerName};
pub use weft_proto::key::{Key, KeyError, KeyId};
pub use weft_proto::node::KeyRefusal;
pub use weft_proto::wire::seal::Suite;

pub use self::builder::{
    DEFAULT_PORT, MeshBuilder, QUEUE_RECORDS_DEFAULT, SOCKET_BUFFER_DEFAULT, WATCH_BATCHES_DEFAULT,
};
pub use self::keys::{KeysError, new_key};
pub use self::readiness::Gate;
use self::readiness::Readiness;
use crate::coherence::{
    AckError, AckEvents, Acked, Acks, Cache, CacheBuilder, CacheError, Codec, ConsistencyToken,
    Invalidate, Lease, Message, Missing, Named, PublishError, Publisher, Registry,
    ReplicatedBuilder, ReplicatedState, Scope, Target, acks_of,
};
pub use crate::directory::InvalidFact;
use crate::log;
pub use crate::net::{AdvertiseError, BindError, MulticastError};
pub use crate::run::seeds::{InvalidSeed, SeedSpec};
use crate::run::{LOOP_FAILED, Running};
pub use crate::run::{Multicast, StartError};
use crate::view::View;
pub use crate::view::{
    Family, Flushes, HealthRules, HorizonPolicy, HorizonStatus, Member, MemberState, MetricKind,
    Metrics, MulticastStatus, OperationStats, ReplicatedMetrics, Sample, SocketStatus, Status,
    StreamState, StreamStatus, Traffic,
};
use crate::watch::{BatchWatch, Channel, Watch, WatchFilter};
use weft_cache::BootTime;
use weft_cache::sync::woken;

/// A mesh this process takes part in. Cloning gives another handle to the same one; several meshes
/// can live in one process.
///
/// The mesh is left when [`leave`](Mesh::leave) is called, or in the background when the last
/// handle is dropped. Caches outlive it: they go on serving, but writes to them are refused.
///
/// What there is to log goes to `tracing`, on a thread for nothing else, `weft-tracing`. So a subscriber
/// may take its time, or panic; what it misses for that is counted in [`metrics`](Mesh::metrics).
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mesh = weft::Mesh::standalone("shop").start().await?;
/// let users = mesh.cache::<String>("users")?;
/// users.reserve("user:1").fill("Ada".to_owned());
/// assert_eq!(users.get("user:1").as_deref(), Some("Ada"));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Mesh {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    cluster: ClusterName,
    hasher: KeyHasher,
    registry: Arc<Registry>,
    publisher: Publisher,
    /// None in a standalone mesh.
    running: Option<Running>,
    started_at: Instant,
    name: String,
    readiness: Readiness,
    operations: Mutex<OperationStats>,
}

/// Nanoseconds on the system's monotonic clock, the one that
/// [`applied_at`](crate::AppliedBatch::applied_at) is read from. On Linux all processes of a host share it.
#[must_use]
pub fn monotonic_nanos() -> u64 {
    crate::net::monotonic_nanos()
}

/// How leaving went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaveReport {
    /// Whether a peer confirmed everything this one issued. False also when there was no peer to.
    pub confirmed: bool,
    /// Writes that had not ended, so that no other peer hears of them. Leaving waits half a second for
    /// these; end them before.
    pub writes_under_way: usize,
    /// How long it took.
    pub waited: Duration,
}

impl Mesh {
    /// Sets up a mesh whose caches agree eventually: an invalidation is sent at once, and repaired
    /// until it has reached everyone; where nobody has it any more, caches are flushed. Names of 1
    /// to 64 printable characters keep meshes apart.
    pub fn builder(cluster: impl Into<String>) -> MeshBuilder {
        MeshBuilder::new(cluster.into(), false)
    }

    /// Sets up caches without any network: for one process, and for tests. The same code runs
    /// unchanged against a mesh later.
    pub fn standalone(cluster: impl Into<String>) -> MeshBuilder {
        MeshBuilder::new(cluster.into(), true)
    }

    pub(crate) fn assemble(
        running: Option<Running>,
        registry: Arc<Registry>,
        hasher: KeyHasher,
        cluster: ClusterName,
        name: String,
        expects_peers: bool,
    ) -> Self {
        let started_at = Instant::now();
        let queue = running.as_ref().map(|running| Arc::clone(&running.shared.queue));
        let publisher = Publisher::new(queue, hasher.clone());
        let readiness = Readiness::new(expects_peers);
        let inner = Inner {
            cluster,
            hasher,
            registry,
            publisher,
            running,
            started_at,
            name,
            readiness,
            operations: Mutex::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// The cache of a namespace, with default settings. Calling it again gives the same cache.
    ///
    /// # Errors
    /// [`CacheError`]: the name is not valid, or the namespace holds values of another type.
    pub fn cache<V>(&self, namespace: &str) -> Result<Cache<V>, CacheError>
    where
        V: Clone + Send + Sync + 'static,
    {
        self.cache_builder(namespace).build()
    }

    /// Sets up the cache of a namespace.
    pub fn cache_builder<V>(&self, namespace: &str) -> CacheBuilder<V>
    where
        V: Clone + Send + Sync + 'static,
    {
        let Inner { registry, publisher, .. } = &*self.inner;
        CacheBuilder::new(namespace, Arc::clone(registry), publisher.clone())
    }

    /// Sets up a namespace whose values the mesh itself holds, with no store behind it: see
    /// [`Replicated`](crate::Replicated). All peers write them with the same codec.
    pub fn replicated<V>(&self, namespace: &str, codec: impl Codec<V>) -> ReplicatedBuilder<V>
    where
        V: Clone + Send + Sync + 'static,
    {
        let Inner { registry, publisher, .. } = &*self.inner;
        let (registry, publisher) = (Arc::clone(registry), publisher.clone());
        ReplicatedBuilder::new(namespace, Arc::new(codec), registry, publisher)
    }

    /// Invalidates a key everywhere, also where this process has no cache of the namespace. Nothing
    /// happens until it is awaited, or ended otherwise: see [`Invalidate`].
    pub fn invalidate<'a, K: AsRef<[u8]>>(
        &'a self,
        namespace: &'a str,
        key: K,
    ) -> Invalidate<'a, K> {
        Invalidate::key(self.target(namespace), key)
    }

    /// As [`invalidate`](Mesh::invalidate), for several keys.
    pub fn invalidate_keys<'a, K: AsRef<[u8]>>(
        &'a self,
        namespace: &'a str,
        keys: impl IntoIterator<Item = K>,
    ) -> Invalidate<'a, K> {
        Invalidate::keys(self.target(namespace), keys.into_iter().collect())
    }

    /// As [`invalidate`](Mesh::invalidate), for every value of the namespace.
    pub fn invalidate_all<'a>(&'a self, namespace: &'a str) -> Invalidate<'a> {
        Invalidate::all(self.target(namespace))
    }

    /// As [`Cache::invalidate_tag`], of a namespace that this process need not have a cache of.
    pub fn invalidate_tag<'a, K: AsRef<[u8]>>(
        &'a self,
        namespace: &'a str,
        tag: K,
    ) -> Invalidate<'a, K> {
        Invalidate::tag(self.target(namespace), tag)
    }

    /// As [`Cache::invalidate_prefix`], of a namespace that this process need not have a cache of.
    pub fn invalidate_prefix<'a, K: AsRef<[u8]>>(
        &'a self,
        namespace: &'a str,
        prefix: K,
    ) -> Invalidate<'a, K> {
        Invalidate::prefix(self.target(namespace), prefix)
    }

    /// As [`Cache::invalidate_pattern`], of a namespace that this process need not have a cache of.
    pub fn invalidate_pattern<'a, K: AsRef<[u8]>>(
        &'a self,
        namespace: &'a str,
        pattern: K,
    ) -> Invalidate<'a, K> {
        Invalidate::pattern(self.target(namespace), pattern)
    }

    /// As [`Cache::lease`], of a namespace that this process need not have a cache of.
    pub fn lease<'a>(&'a self, namespace: &'a str, name: impl AsRef<[u8]>) -> Lease<'a> {
        Lease::new(self.target(namespace), name.as_ref())
    }

    /// The [scope](MeshBuilder::scope) that decides to which regions changes of a key go, if there is one.
    #[must_use]
    pub fn scope_of(&self, namespace: &str, key: impl AsRef<[u8]>) -> Option<&Scope> {
        self.inner.registry.scopes.of(namespace, key.as_ref())
    }

    fn target<'a>(&'a self, namespace: &'a str) -> Target<'a> {
        let Inner { publisher, registry, .. } = &*self.inner;
        Target { publisher, registry, space: Named::Name(namespace) }
    }

    /// The mesh's name: the cluster's, and after a space the region's where [regions are separate](MeshBuilder::separate_regions).
    #[must_use]
    pub fn cluster(&self) -> &str {
        self.inner.cluster.as_str()
    }

    /// The name this peer was started with. [`Status::name`] is the one it has: another, when a younger
    /// process has this one.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.inner.name
    }

    /// Every member known, this peer included, by name. Members that come and go show at once, the
    /// rest within a second.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.view().map_or_else(Vec::new, |view| view.members.clone())
    }

    /// One screen about this peer. Fresh to within a second, and to within 50 ms for callers that
    /// look that often; see [`refresh`](Mesh::refresh).
    #[must_use]
    pub fn status(&self) -> Status {
        self.inner.registry.look_after_threads();
        let status =
            self.view().map_or_else(|| self.standalone_status(), |view| view.status.clone());
        let running = self.is_running();
        let mut warnings = status.warnings;
        warnings.extend(self.inner.registry.warnings());
        warnings.extend(log::warning());
        if self.inner.running.as_ref().is_some_and(Running::has_failed) {
            warnings.insert(0, LOOP_FAILED.to_owned());
        }
        let joined = status.joined && running;
        Status { running, joined, horizon: self.horizon(), warnings, ..status }
    }

    /// Whether the mesh's loop runs; in a standalone mesh there is none that could end. Costs nothing,
    /// unlike a [`status`](Mesh::status).
    #[must_use]
    pub fn is_running(&self) -> bool {
        !self.inner.running.as_ref().is_some_and(Running::is_stopped)
    }

    /// Counters and gauges. Fresh to within a second, and to within 50 ms for callers that look
    /// that often; see [`refresh`](Mesh::refresh). Those of caches are read at the call.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.inner.registry.look_after_threads();
        let view = self.view().map(|view| view.metrics.clone());
        let metrics = view.unwrap_or_else(|| Metrics { members_live: 1, ..Metrics::default() });
        let HorizonStatus { age, among_reachable, .. } = self.horizon();
        let (acks_waiting, acks) = self.inner.registry.token_requests().ack_log().counts();
        let operations = *self.operations();
        Metrics {
            running: self.is_running(),
            caches: self.inner.registry.stats(),
            figures: self.inner.registry.figures(),
            held: self.held_figures(),
            housekeeping_late: self.inner.registry.housekeeping_late(),
            drop_panics: Registry::drop_panics(),
            log_events_lost: log::lost(),
            acks,
            acks_waiting,
            operations: operations.by_result(),
            operations_pending: operations.pending,
            operations_waited: operations.waited,
            horizon_lag: age,
            horizon_among_reachable: among_reachable,
            ..metrics
        }
    }

    /// What became of callers who waited for other regions.
    pub(crate) fn operations(&self) -> MutexGuard<'_, OperationStats> {
        self.inner.operations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn held_figures(&self) -> Vec<ReplicatedMetrics> {
        let count = |bytes: usize| u64::try_from(bytes).unwrap_or(u64::MAX);
        let figures = |(namespace, state): (String, ReplicatedState)| ReplicatedMetrics {
            namespace,
            is_whole: state.is_whole,
            entries: count(state.entries),
            bytes: count(state.bytes),
            limit: count(state.limit),
            conflicts: state.conflicts,
            ignored: state.ignored,
        };
        self.inner.registry.held().into_iter().map(figures).collect()
    }

    /// How fresh the caches of this process provably are, measured at the call. Needs no clocks that
    /// agree: each peer reckons with its own alone.
    #[must_use]
    pub fn horizon(&self) -> HorizonStatus {
        let proven = self.inner.registry.horizon().proven();
        let age = (proven > BootTime::NEVER).then(|| BootTime::now().saturating_since(proven));
        HorizonStatus { age, ..self.view().map(|view| view.horizon.clone()).unwrap_or_default() }
    }

    /// A token for everything that was published through this mesh in this process before: a reader
    /// that shows it to [`Cache::get_at_least`] on any peer does not see the time before it.
    ///
    /// # Errors
    /// [`PublishError::Closed`] when the mesh was left, [`PublishError::Backpressure`] when too many
    /// ask at once.
    pub async fn token(&self) -> Result<ConsistencyToken, PublishError> {
        self.inner.registry.token_requests().issue().await
    }

    /// Waits until so many other peers have applied everything that was published through this mesh in this
    /// process before: after a write, say. See [`Acked`]; an invalidation alone is quicker with
    /// [`Invalidate::acked`].
    pub fn acked(&self, peers: usize) -> Acked<'static> {
        Acked::new(&self.inner.registry, Some(peers))
    }

    /// As [`acked`](Self::acked), by every live member.
    pub fn acked_by_all(&self) -> Acked<'static> {
        Acked::new(&self.inner.registry, None)
    }

    /// Who has applied a record of this peer by now, and which live members have not: `boot` and `seq` as
    /// [`Acks`] has them, also that of an [`AckError::Unconfirmed`].
    ///
    /// # Errors
    /// [`AckError::Interrupted`] when this peer left the mesh, or the record is of an earlier life of it;
    /// [`AckError::TooMany`].
    pub async fn acks(&self, boot: u64, seq: u64) -> Result<(Acks, Vec<Missing>), AckError> {
        acks_of(self.inner.registry.token_requests(), boot, seq).await
    }

    /// Follows acknowledgements that don't come in time, and those that come later.
    #[must_use]
    pub fn ack_events(&self) -> AckEvents {
        self.inner.registry.token_requests().ack_log().events()
    }

    /// Says that a peer is gone for good: what is known of its records is all there will be, and
    /// [`horizon`](Mesh::horizon) no longer waits for it. The other peers hear of it from this one.
    /// Should it come back after all, its records are applied as ever. Returns how many streams that
    /// were: none if the peer is live or not known, has left, or was forgotten before.
    ///
    /// # Errors
    /// [`InvalidName`] when no peer can have that name.
    pub async fn forget(&self, peer: &str) -> Result<usize, InvalidName> {
        let peer = PeerName::new(peer)?;
        match &self.inner.running {
            Some(running) => Ok(running.forget(peer).await),
            None => Ok(0),
        }
    }

    /// Waits until members, status and metrics show everything that happened before this call.
    pub async fn refresh(&self) {
        if let Some(running) = &self.inner.running {
            running.refresh().await;
        }
    }

    /// As [`refresh`](Self::refresh), unless what they show is younger than `age` already.
    pub async fn refresh_older(&self, age: Duration) {
        let shown = self.inner.running.as_ref().map(|running| running.shared.view.load().made_at);
        let younger = |at| Duration::from_nanos(monotonic_nanos().saturating_sub(at)) < age;
        if !shown.is_some_and(younger) {
            self.refresh().await;
        }
    }

    /// Waits until `done` says yes to a status of this peer, and returns that status. It is asked at
    /// once and then at each change, 20 times a second at most. `None` if the mesh is left before; in a
    /// standalone mesh nothing changes, so that is said at once.
    ///
    /// ```no_run
    /// # async fn example(mesh: weft::Mesh) {
    /// mesh.wait_for(|status| status.joined && status.members_alive >= 3).await;
    /// # }
    /// ```
    pub async fn wait_for(&self, mut done: impl FnMut(&Status) -> bool) -> Option<Status> {
        self.refresh().await;
        loop {
            let running = self.inner.running.as_ref();
            let changed = running.and_then(Running::view_changed);
            let status = self.status();
            if done(&status) {
                return Some(status);
            }
            // The loop may sleep for a second, not knowing that somebody looks.
            running?.shared.wake.wake();
            woken(changed?).await;
        }
    }

    /// Waits until the mesh's loop has ended, however it ends; in a standalone mesh for ever.
    pub async fn closed(&self) {
        match &self.inner.running {
            Some(running) => running.ended().await,
            None => std::future::pending().await,
        }
    }

    /// Has the loop panic, and waits for its end: for tests of what stands on a mesh.
    #[cfg(feature = "sim")]
    #[doc(hidden)]
    pub async fn fail(&self) {
        if let Some(running) = &self.inner.running {
            running.fail().await;
        }
    }

    /// The name that the meshes of all regions have.
    #[cfg(feature = "regions")]
    pub(crate) fn common_name(&self) -> &str {
        self.inner.cluster.common()
    }

    /// For who publishes what nobody here has said.
    #[cfg(feature = "regions")]
    pub(crate) fn parts(&self) -> (&Arc<Registry>, &Publisher) {
        (&self.inner.registry, &self.inner.publisher)
    }

    fn view(&self) -> Option<Arc<View>> {
        let shared = &self.inner.running.as_ref()?.shared;
        shared.view_read.store(true, Ordering::Relaxed);
        Some(shared.view.load_full())
    }

    fn standalone_status(&self) -> Status {
        let uptime = self.inner.started_at.elapsed().as_millis();
        Status {
            name: self.inner.name.clone(),
            cluster: self.inner.cluster.to_string(),
            joined: true,
            uptime_ms: u64::try_from(uptime).unwrap_or(u64::MAX),
            ..Status::default()
        }
    }

    /// Publishes some bytes under a key, for those who [`watch`](Self::watch) it on any peer, this one
    /// included. No cache holds them, and none drops anything for them. Nothing happens until it is awaited, or
    /// ended otherwise: see [`Message`].
    pub fn publish(
        &self,
        namespace: &str,
        key: impl AsRef<[u8]>,
        message: impl AsRef<[u8]>,
    ) -> Message<'_> {
        let Inner { publisher, registry, .. } = &*self.inner;
        Message::new(publisher, registry, namespace, key.as_ref(), message.as_ref())
    }

    /// Follows what is applied and issued here: everything from the moment on at which this returns, or what
    /// [another watcher](WatchFilter::after) was not told. In a standalone mesh nothing ever is.
    pub async fn watch(&self, filter: WatchFilter) -> Watch {
        Watch::begin(self.watchers().cloned(), filter, &self.inner.hasher).await
    }

    /// As [`watch`](Self::watch), from this call on: everything, batch by batch, in the order in which it is
    /// applied.
    #[must_use]
    pub fn watch_batches(&self) -> BatchWatch {
        BatchWatch::new(self.watchers().cloned())
    }

    /// What watchers share with the loop, if there is one.
    fn watchers(&self) -> Option<&Arc<Channel>> {
        let running = self.inner.running.as_ref().filter(|running| !running.is_stopped());
        running.map(|running| &running.shared.watchers)
    }

    /// Leaves the mesh: sends what was published, waits up to two seconds until a peer has
    /// confirmed it, says goodbye and stops; then its port is free. It takes three seconds at most, also
    /// where the first records still wait until the members know their stream. Further writes are refused, reads go on,
    /// and so do fills: but nothing tells these caches any more what others write. A program that
    /// goes on reading needs `max_staleness`.
    pub async fn leave(&self) -> LeaveReport {
        let begun = Instant::now();
        self.inner.readiness.begin_leaving();
        let (confirmed, writes_under_way) = match &self.inner.running {
            Some(running) => (running.leave().await, running.shared.queue.writes()),
            None => (false, 0),
        };
        LeaveReport { confirmed, writes_under_way, waited: begun.elapsed() }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn the_loop_is_not_asked_for_what_is_young_enough() {
        let mesh =
            Mesh::builder("young").bind(([127, 0, 0, 1], 0).into()).start().await.expect("up");
        let before = mesh.view().expect("it has a loop");
        assert!(mesh.refresh_older(Duration::MAX).now_or_never().is_some(), "nothing to wait for");
        mesh.refresh_older(Duration::ZERO).await;
        assert!(!Arc::ptr_eq(&before, &mesh.view().expect("it has a loop")), "this is another");
    }
}
