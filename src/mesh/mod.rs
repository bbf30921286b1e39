//! Starting, configuring and stopping a peer.
//!
//! ```no_run
//! # async fn example() -> Result<(), weft::StartError> {
//! let mesh = weft::Mesh::builder("shop").env().start().await?;
//! mesh.ready().await;
//! // ... open caches, and serve requests ...
//! mesh.leave().await;
//! # Ok(()) }
//! ```
//!
//! Start one [`Mesh`] per process. Peers on different hosts need the same cluster name and [`Key`],
//! and the address of any other peer, which [`MeshBuilder::env`] takes from `WEFT_KEY_FILE` and
//! `WEFT_SEED`. Tests can use [`Mesh::standalone`], which has no network.

mod builder;
mod health;
mod isolation;
mod keys;
mod plan;
mod profile;
mod readiness;
#[cfg(test)]
mod tests;
#[cfg(feature = "strong")]
mod voter;

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, OnceLock};
use std::time::Duration;

use weft_cache::sync::woken;
use weft_proto::clock::vector::VectorClock;
use weft_proto::event::NodeConfig;
pub use weft_proto::id::InvalidName;
use weft_proto::id::{Boot, ClusterName, KeyHasher, Namespace, PeerName};
pub use weft_proto::key::{Key, KeyError, KeyId};
pub use weft_proto::node::KeyRefusal;
pub use weft_proto::wire::seal::Suite;

pub use self::builder::{
    DEFAULT_PORT, MeshBuilder, QUEUE_RECORDS_DEFAULT, SOCKET_BUFFER_DEFAULT, WATCH_BATCHES_DEFAULT,
};
pub use self::health::HealthReport;
pub use self::keys::{KeysError, new_key};
use self::profile::Profile;
pub use self::readiness::Gate;
use self::readiness::Readiness;
use crate::cache::{Cache, CacheBuilder};
pub use crate::directory::InvalidFact;
use crate::inspect::{Inspector, Service, Source};
use crate::log;
use crate::mailbox::AckEvents;
pub use crate::net::{AdvertiseError, BindError, MulticastError};
use crate::ops::{
    AckError, Acked, Acks, Invalidate, Lease, Message, Missing, NamespaceOrCache, Target,
    query_acks,
};
use crate::publish::{FeedQueue, Membership, Publisher};
use crate::registry::{KeyRequest, Registry};
pub use crate::run::{Multicast, StartError};
use crate::runtime::Runtime;
pub use crate::seeds::{InvalidSeed, SeedSpec};
use crate::services::ServiceTables;
#[cfg(feature = "strong")]
use crate::services::StrongHost;
use crate::station::{Capacities, Feed, Running};
pub use crate::types::FailureDetector;
use crate::types::{Behind, CacheError, ConsistencyToken, PublishError, Scope};
pub use crate::view::HorizonPolicy;
use crate::view::{Finding, HorizonStatus, Member, Metrics, OperationStats, Status, View};
use crate::watch::{BatchWatch, Channel, Watch, WatchFilter};

/// A handle to this process's membership in a mesh.
///
/// A mesh is a group of processes, called peers, that keep their caches coherent by exchanging
/// invalidations. Start a peer with [`Mesh::builder`], or use [`Mesh::standalone`] for caches
/// without a network. Cloning is cheap and returns another handle to the same peer. One process can
/// take part in several meshes.
///
/// A forked child must start its own mesh. Inherited replicated namespaces fail with
/// `ReplicatedError::Over`, and their scans are empty. The child releases the peer's UDP
/// sockets and a gateway's TCP sockets. Broker and store connections and embedded servers stay
/// open but unused.
///
/// # Shutdown
///
/// The peer stays in the mesh until [`leave`](Mesh::leave) is called or its last handle is dropped.
/// Caches, replicated and strong namespaces, locks, watches and gateways all count as handles, so
/// you can drop the `Mesh` and keep using them. After the last drop the peer leaves in the
/// background.
///
/// When `main` returns or a thread calls [`std::process::exit`], every peer leaves, even one in a
/// `static`. The exit waits for that, for up to about three seconds, during which other threads'
/// writes are rejected. An unhandled signal or an abort ends the peer as a crash does. Call `leave`
/// to learn the outcome, and to hand over the leadership of strong mode.
///
/// # Logging
///
/// Log events go to `tracing` from a dedicated thread, `weft-tracing`, so a slow or panicking
/// subscriber cannot stall the mesh. Events lost that way are counted in
/// [`metrics`](Mesh::metrics).
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mesh = weft::Mesh::standalone("shop").start().await?;
/// let users = mesh.cache::<String>("users")?;
/// users.reserve("user:1").fill("Ada".to_owned());
/// assert_eq!(users.get("user:1").as_deref(), Some("Ada"));
/// # Ok(()) }
/// ```
#[doc(alias("cluster", "node"))]
#[derive(Clone, Debug)]
pub struct Mesh {
    inner: Arc<Inner>,
}

struct Inner {
    cluster: ClusterName,
    hasher: KeyHasher,
    registry: Arc<Registry>,
    publisher: Publisher,
    /// `None` in a standalone mesh.
    running: Option<Arc<Running>>,
    /// Serves the watchers of a standalone mesh.
    feed: OnceLock<Arc<Feed>>,
    feed_queue: FeedQueue,
    source: Arc<Source>,
    profile: Profile,
    readiness: Arc<Readiness>,
    _readiness_annotation: crate::inspect::Annotation,
    #[cfg(feature = "strong")]
    strong: StrongHost,
    /// Adds the state of this peer's voter to its summary.
    #[cfg(feature = "strong")]
    voter_annotation: OnceLock<crate::inspect::Annotation>,
}

impl std::fmt::Debug for Inner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { cluster, profile, running, .. } = self;
        let mut mesh = f.debug_struct("Mesh");
        mesh.field("cluster", cluster)
            .field("profile", profile)
            .field("running", running)
            .finish_non_exhaustive()
    }
}

/// Returns the current time on the system's monotonic clock, in nanoseconds.
///
/// This is the clock of [`AppliedBatch::applied_at`](crate::watch::AppliedBatch::applied_at). Readings
/// from different processes on one host are comparable.
#[must_use]
pub fn monotonic_nanos() -> u64 {
    crate::net::monotonic_nanos()
}

/// The outcome of [`Mesh::leave`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaveReport {
    /// Whether a peer that was not itself leaving acknowledged every record that this peer
    /// published. Also `false` if there was no other peer.
    pub confirmed: bool,
    /// Whether other peers may have missed records: some are unconfirmed, although this peer has a
    /// seed, lacks its broker or knows a member that has not left. That includes the records of
    /// departed peers that this one acknowledged and could not hand over. The peer then also logs a
    /// warning.
    pub undelivered: bool,
    /// Whether this peer had joined a mesh, and all other members have left or are leaving.
    pub was_last: bool,
    /// The number of writes still in flight. `leave` waits only half a second for such writes and
    /// then invalidates their keys, which misses a later commit. Finish them before leaving.
    pub writes_under_way: usize,
    /// The number of writes that were dropped unfinished in the last 36 seconds, including
    /// dropped and held [guards](crate::Invalidate::repeat_on_drop). They were invalidated once
    /// more, but other peers may keep the old value if the source commits later.
    pub writes_in_doubt: usize,
    /// How long leaving took.
    pub waited: Duration,
}

impl Mesh {
    /// Returns a builder for a peer of the mesh named `cluster`.
    ///
    /// Caches in the mesh are eventually consistent. An invalidation is sent immediately and, if
    /// lost, is recovered from any peer that has it. If no peer has it any more, the entries that
    /// it could have affected are flushed. See `docs/consistency.md` for the guarantees.
    ///
    /// Only peers with the same cluster name form a mesh. The name must be 1 to 64 printable ASCII
    /// characters without spaces; [`MeshBuilder::start`] checks it.
    pub fn builder(cluster: impl Into<String>) -> MeshBuilder {
        MeshBuilder::new(cluster.into(), false)
    }

    /// Returns a builder for a standalone mesh, which has one peer and uses no network.
    ///
    /// Use it in tests and single-process programs. Code written against a standalone mesh runs
    /// unchanged on a networked one. Network settings are ignored with a warning, and `members` is
    /// empty. `leave` ends the watches, but the caches keep working.
    pub fn standalone(cluster: impl Into<String>) -> MeshBuilder {
        MeshBuilder::new(cluster.into(), true)
    }

    fn from_parts(
        running: Option<Running>,
        registry: Arc<Registry>,
        cluster: ClusterName,
        profile: Profile,
        readiness: Readiness,
    ) -> Self {
        let hasher = cluster.key_hasher();
        let queue = running.as_ref().map(|running| Arc::clone(&running.shared.queue));
        let running = running.map(Arc::new);
        let membership = running.clone().map(|running| running as Membership);
        let feed_queue = FeedQueue::default();
        let publisher = match queue {
            Some(queue) => Publisher::new(Some(queue), hasher.clone()),
            None => Publisher::standalone(Arc::clone(&feed_queue), hasher.clone()),
        };
        let shared = running.as_ref().map(|running| Arc::clone(&running.shared));
        let (name, warning) = (profile.name.clone(), profile.warning.clone());
        let source = Source::new(name, warning, Arc::clone(&registry), publisher, shared);
        let readiness = Arc::new(readiness);
        let inner = Inner {
            _readiness_annotation: Arc::clone(&readiness).annotate(&source),
            #[cfg(feature = "strong")]
            strong: source.services.strong_host(
                profile.name.clone(),
                &source.publisher,
                membership.clone(),
            ),
            #[cfg(feature = "strong")]
            voter_annotation: OnceLock::new(),
            cluster,
            hasher,
            registry,
            publisher: source.publisher.clone().with_membership(membership),
            running,
            feed: OnceLock::new(),
            feed_queue,
            source,
            profile,
            readiness,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Returns the cache for `namespace`, creating it with default settings if necessary.
    ///
    /// A namespace is a named cache. Invalidations apply to the namespace of the same name on every
    /// peer. Repeated calls return handles to the same cache, whatever its settings. Use
    /// [`cache_builder`](Self::cache_builder) to set a capacity or a time to live.
    ///
    /// # Errors
    ///
    /// Returns a [`CacheError`] if the name is invalid or the namespace is already in use with a
    /// different value type, as a local cache or as a replicated namespace.
    pub fn cache<V>(&self, namespace: &str) -> Result<Cache<V>, CacheError>
    where
        V: Clone + Send + Sync + 'static,
    {
        self.cache_builder(namespace).build()
    }

    /// Returns a builder that configures the cache for `namespace`.
    pub fn cache_builder<V>(&self, namespace: &str) -> CacheBuilder<V>
    where
        V: Clone + Send + Sync + 'static,
    {
        let Inner { registry, publisher, .. } = &*self.inner;
        CacheBuilder::new(namespace, Arc::clone(registry), publisher.clone())
    }

    /// Invalidates `key` in `namespace` on every peer.
    ///
    /// This process does not need a cache for the namespace. Await the returned [`Invalidate`] to
    /// wait for queue capacity and see errors, or use its methods to set options first.
    pub fn invalidate<'a, K: AsRef<[u8]>>(
        &'a self,
        namespace: &'a str,
        key: K,
    ) -> Invalidate<'a, K> {
        Invalidate::key(self.target(namespace), key)
    }

    /// Invalidates several keys in `namespace` on every peer. See [`invalidate`](Mesh::invalidate).
    pub fn invalidate_keys<'a, K: AsRef<[u8]>>(
        &'a self,
        namespace: &'a str,
        keys: impl IntoIterator<Item = K>,
    ) -> Invalidate<'a, K> {
        Invalidate::keys(self.target(namespace), keys.into_iter().collect())
    }

    /// Invalidates all of `namespace` on every peer. See [`invalidate`](Mesh::invalidate).
    pub fn invalidate_all<'a>(&'a self, namespace: &'a str) -> Invalidate<'a> {
        Invalidate::all(self.target(namespace))
    }

    /// Invalidates the entries in `namespace` that have `tag`, on every peer.
    ///
    /// Like [`Cache::invalidate_tag`], but does not need a local cache for the namespace.
    pub fn invalidate_tag<'a, K: AsRef<[u8]>>(
        &'a self,
        namespace: &'a str,
        tag: K,
    ) -> Invalidate<'a, K> {
        Invalidate::tag(self.target(namespace), tag)
    }

    /// Invalidates the keys in `namespace` that start with `prefix`, on every peer.
    ///
    /// Like [`Cache::invalidate_prefix`], but does not need a local cache for the namespace.
    pub fn invalidate_prefix<'a, K: AsRef<[u8]>>(
        &'a self,
        namespace: &'a str,
        prefix: K,
    ) -> Invalidate<'a, K> {
        Invalidate::prefix(self.target(namespace), prefix)
    }

    /// Invalidates the keys in `namespace` that match `pattern`, on every peer.
    ///
    /// Like [`Cache::invalidate_pattern`], but does not need a local cache for the namespace.
    pub fn invalidate_pattern<'a, K: AsRef<[u8]>>(
        &'a self,
        namespace: &'a str,
        pattern: K,
    ) -> Invalidate<'a, K> {
        Invalidate::pattern(self.target(namespace), pattern)
    }

    /// Returns a handle to the lease called `name` in `namespace`.
    ///
    /// Like [`Cache::lease`], but does not need a local cache for the namespace.
    pub fn lease<'a>(&'a self, namespace: &'a str, name: impl AsRef<[u8]>) -> Lease<'a> {
        Lease::new(self.target(namespace), name.as_ref())
    }

    /// Returns the [scope](MeshBuilder::scope) that selects the regions to which changes of `key`
    /// are forwarded, or `None` if no scope matches.
    #[must_use]
    pub fn scope_of(&self, namespace: &str, key: impl AsRef<[u8]>) -> Option<&Scope> {
        self.inner.registry.scopes.find(namespace, key.as_ref())
    }

    fn target<'a>(&'a self, namespace: &'a str) -> Target<'a> {
        let Inner { publisher, registry, .. } = &*self.inner;
        Target { publisher, registry, namespace: NamespaceOrCache::Name(namespace) }
    }

    /// Returns the name of the mesh.
    ///
    /// This is the cluster name. With [`separate_regions`](MeshBuilder::separate_regions), it is
    /// followed by a space and the region name.
    #[must_use]
    pub fn cluster(&self) -> &str {
        self.inner.cluster.as_str()
    }

    /// Returns the name that this peer was started with.
    ///
    /// After a name conflict, the peer's current name in [`Status::name`] differs from this one.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.inner.profile.name
    }

    /// Returns all known members, including this peer, sorted by name.
    ///
    /// Joins and departures appear immediately; other details can be up to a second old. The list
    /// is empty in a standalone mesh.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.view().map_or_else(Vec::new, |view| view.members.clone())
    }

    /// Returns a snapshot of this peer's state, including any warnings.
    ///
    /// The snapshot can be up to a second old, or up to 50 ms old if it is polled at least that
    /// often. Call [`refresh`](Mesh::refresh) first for a current one.
    #[must_use]
    pub fn status(&self) -> Status {
        self.inner.registry.restart_threads();
        let status =
            self.view().map_or_else(|| self.standalone_status(), |view| view.status.clone());
        let running = self.is_running();
        let isolated = self.inner.readiness.isolation(&status);
        let findings = self.inner.source.with_process_findings(status.findings);
        let warnings = findings.iter().map(Finding::warning).collect();
        let (joined, horizon) = (status.joined && running, self.horizon());
        Status { running, joined, isolated, horizon, warnings, findings, ..status }
    }

    /// Returns the clock, timers and tasks for services on this peer. See [`runtime`](crate::runtime).
    #[must_use]
    pub fn runtime(&self) -> &Runtime {
        &self.inner.registry.runtime
    }

    /// Returns a handle that asks other peers about their state. See [`inspect`](crate::inspect).
    #[must_use]
    pub fn inspector(&self) -> Inspector {
        Inspector::new(Arc::clone(&self.inner.source))
    }

    /// Returns `false` once the peer has left the mesh or its event loop has failed.
    ///
    /// Always `true` in a standalone mesh. This is much cheaper than [`status`](Mesh::status).
    #[must_use]
    pub fn is_running(&self) -> bool {
        !self.inner.running.as_deref().is_some_and(Running::is_stopped)
    }

    /// Returns a snapshot of this peer's metrics.
    ///
    /// Cache statistics are read during the call. Network metrics can be up to a second old, or up
    /// to 50 ms old if they are polled at least that often. Call [`refresh`](Mesh::refresh) first
    /// for current ones.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.inner.registry.restart_threads();
        let view = self.view().map(|view| view.metrics.clone());
        let metrics = view.unwrap_or_else(|| Metrics { members_live: 1, ..Metrics::default() });
        let HorizonStatus { age, among_reachable, .. } = self.horizon();
        let (acks_waiting, acks) = self.inner.registry.mailbox().ack_log().counts();
        let operations = *self.operations();
        Metrics {
            running: self.is_running(),
            caches: self.inner.registry.stats(),
            figures: self.inner.registry.custom_metrics(),
            held: self.services().replicated_metrics(),
            regions: self.inner.registry.reports.region_traffic().clone().into_iter().collect(),
            housekeeping_late: self.inner.registry.housekeeping_delay(),
            writes_in_doubt: self.inner.registry.writes_in_doubt() as u64,
            announcements_failed: self
                .inner
                .registry
                .mailbox()
                .intents
                .failures
                .load(Ordering::Relaxed),
            drop_panics: Registry::drop_panics(),
            log_events_lost: log::lost_events(),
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

    /// Locks the statistics of waits for other regions.
    pub(crate) fn operations(&self) -> MutexGuard<'_, OperationStats> {
        self.inner.source.operations()
    }

    /// Returns the horizon, a freshness watermark that bounds how stale this peer's caches are.
    ///
    /// This peer has applied every record that members issued before the horizon. Its age is
    /// measured during the call, on the local clock; the peers' clocks need not be synchronised.
    /// See `docs/consistency.md` for the limits of the guarantee.
    #[doc(alias("watermark", "staleness"))]
    #[must_use]
    pub fn horizon(&self) -> HorizonStatus {
        self.inner.source.horizon(self.view().as_deref())
    }

    /// Returns a consistency token that covers everything this peer has published so far.
    ///
    /// Pass the token to [`Cache::get_at_least`] on any peer for read-your-writes consistency: that
    /// read never returns a value that one of the covered writes invalidated.
    ///
    /// # Errors
    ///
    /// Returns [`PublishError::Closed`] if the peer has left the mesh, or
    /// [`PublishError::Backpressure`] if too many token requests are pending.
    pub async fn token(&self) -> Result<ConsistencyToken, PublishError> {
        self.inner.registry.mailbox().issue().await
    }

    /// Waits until this peer has applied the writes in `token`, to its caches and its replicas.
    ///
    /// [`Cache::get_at_least`] combines this with a lookup. `timeout` is capped at one minute. Keep
    /// it short for tokens from untrusted clients, which may refer to writes that never arrive.
    ///
    /// # Errors
    ///
    /// Returns [`Behind`] if this peer does not catch up in time, or too many calls are waiting.
    pub async fn reached(&self, token: &ConsistencyToken, timeout: Duration) -> Result<(), Behind> {
        let registry = &self.inner.registry;
        registry.mailbox().reach_within(token, &registry.time(), timeout).await
    }

    /// Waits until `peers` other peers have applied everything this peer has published so far.
    ///
    /// Use it after a write, for example. For a single invalidation, [`Invalidate::acked`] is
    /// faster. See [`Acked`] for the timeout and errors.
    pub fn acked(&self, peers: usize) -> Acked<'static> {
        Acked::new(&self.inner.registry, Some(peers))
    }

    /// Waits until every live member has applied everything this peer has published so far.
    ///
    /// See [`acked`](Self::acked).
    pub fn acked_by_all(&self) -> Acked<'static> {
        Acked::new(&self.inner.registry, None)
    }

    /// Returns the peers that have applied one of this peer's records, and the live members that
    /// have not.
    ///
    /// `boot` and `seq` identify the record by generation and sequence number. Take them from an
    /// [`Acks`], which [`AckError::Unconfirmed`] also contains.
    ///
    /// # Errors
    ///
    /// Returns [`AckError::Interrupted`] if this peer has left the mesh or the record belongs to an
    /// earlier generation of it, or [`AckError::TooMany`] if too many requests are pending.
    pub async fn acks(&self, boot: u64, seq: u64) -> Result<(Acks, Vec<Missing>), AckError> {
        query_acks(self.inner.registry.mailbox(), boot, seq).await
    }

    /// Subscribes to events for acknowledgements that time out and for those that arrive late.
    #[must_use]
    pub fn ack_events(&self) -> AckEvents {
        self.inner.registry.mailbox().ack_log().events()
    }

    /// Declares that `peer` is permanently gone, so that the [horizon](Mesh::horizon) stops waiting
    /// for it.
    ///
    /// The peer's streams end at their last known records, and the other members are informed. If
    /// the peer does return, its records are applied as usual, but the staleness bound does not
    /// cover it until it has caught up.
    ///
    /// Returns the number of streams that were ended. This is zero if the peer is live or unknown,
    /// left gracefully or was already forgotten.
    ///
    /// `peer` can also be the name in a `source_unfollowed` finding. That ends the finding, and
    /// counts as one. The other peers learn it by gossip, so keep this one running for a minute.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidName`] if `peer` is not a valid peer name.
    pub async fn forget(&self, peer: &str) -> Result<usize, InvalidName> {
        let peer = PeerName::new(peer)?;
        match &self.inner.running {
            Some(running) => Ok(running.forget(peer).await),
            None => Ok(0),
        }
    }

    /// Replaces the [seeds](MeshBuilder::seed) of a running peer, and resolves them again.
    ///
    /// The peer contacts new seeds in the background. Removing a seed does not remove the member at
    /// that address. Does nothing in a standalone mesh, over a broker or after the peer has left.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidSeed`] and keeps the current seeds if one is malformed.
    pub async fn set_seeds(&self, seeds: &[impl AsRef<str> + Sync]) -> Result<(), InvalidSeed> {
        let specs = seeds.iter().map(|seed| seed.as_ref().parse()).collect::<Result<_, _>>()?;
        if let Some(running) = &self.inner.running {
            if !seeds.is_empty() {
                self.inner.readiness.expect_peers();
            }
            running.set_seeds(specs).await;
        }
        Ok(())
    }

    /// Replaces the addresses of this application's other processes on this host. They are
    /// contacted like seeds, but do not count as having joined the other hosts. Not part of the
    /// public API.
    #[doc(hidden)]
    pub async fn set_siblings(&self, addrs: Vec<SocketAddr>) {
        if let Some(running) = &self.inner.running {
            if !addrs.is_empty() {
                self.inner.readiness.expect_peers();
            }
            running.set_siblings(addrs).await;
        }
    }

    /// Returns whether one of the seeds stands for this peer. Not part of the public API.
    #[doc(hidden)]
    #[must_use]
    pub fn is_seed(&self) -> bool {
        self.view().is_some_and(|view| view.is_seed)
    }

    /// Returns why this peer has no member on another host, with the remedy, if it expects one. Not
    /// part of the public API.
    #[doc(hidden)]
    #[must_use]
    pub fn silence(&self) -> Option<String> {
        self.view()?.silence.clone()
    }

    /// Waits until [`members`](Self::members), [`status`](Self::status) and
    /// [`metrics`](Self::metrics) reflect everything that happened before this call.
    pub async fn refresh(&self) {
        if let Some(running) = &self.inner.running {
            running.refresh().await;
        }
    }

    /// Returns this peer's version vector: how many records it has applied from each stream.
    ///
    /// Each generation of each peer is one actor. If the clock of one peer is at most that of
    /// another, the other has applied everything that the first had. A stream drops out some time
    /// after its peer has left, so compare only clocks that were taken at about the same time. The
    /// clock of a standalone mesh is empty.
    pub async fn vector_clock(&self) -> VectorClock {
        self.refresh().await;
        self.view().map(|view| view.vector_clock.clone()).unwrap_or_default()
    }

    /// Calls [`refresh`](Self::refresh), unless the current snapshot is more recent than `age`.
    pub async fn refresh_older(&self, age: Duration) {
        let built_at =
            self.inner.running.as_ref().map(|running| running.shared.view.load().built_at);
        let is_recent =
            |at| Duration::from_nanos(self.runtime().monotonic_nanos().saturating_sub(at)) < age;
        if !built_at.is_some_and(is_recent) {
            self.refresh().await;
        }
    }

    /// Waits until this peer's status satisfies the predicate `done`, and returns that status.
    ///
    /// The predicate is called immediately and then on each change, at most 20 times a second.
    /// Returns `None` if the peer leaves the mesh first. The status of a standalone mesh never
    /// changes, so there it returns `None` immediately if the predicate is not satisfied.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(mesh: weft::Mesh) {
    /// mesh.wait_for(|status| status.joined && status.members_alive >= 3).await;
    /// # }
    /// ```
    pub async fn wait_for(&self, mut done: impl FnMut(&Status) -> bool) -> Option<Status> {
        self.refresh().await;
        loop {
            let running = self.inner.running.as_deref();
            let changed = running.and_then(Running::view_changed);
            let status = self.status();
            if done(&status) {
                return Some(status);
            }
            // The loop may be sleeping for a second, unaware that the view is now being read.
            running?.shared.waker.wake_by_ref();
            woken(changed?).await;
        }
    }

    /// Waits until the event loop stops, because the peer has left or the loop has failed.
    ///
    /// Never completes in a standalone mesh.
    pub async fn closed(&self) {
        match &self.inner.running {
            Some(running) => running.stopped().await,
            None => std::future::pending().await,
        }
    }

    /// Makes the event loop panic and waits for it to stop. For testing failure handling.
    #[cfg(feature = "sim")]
    #[doc(hidden)]
    pub async fn fail(&self) {
        if let Some(running) = &self.inner.running {
            running.fail().await;
        }
    }

    /// Returns the cluster name without its region suffix.
    #[cfg(feature = "regions")]
    pub(crate) fn common_name(&self) -> &str {
        self.inner.cluster.common()
    }

    /// Returns the registry and publisher, which the services use directly.
    pub(crate) fn parts(&self) -> (&Arc<Registry>, &Publisher) {
        (&self.inner.registry, &self.inner.publisher)
    }

    pub(crate) fn services(&self) -> &ServiceTables {
        &self.inner.source.services
    }

    pub(crate) fn region(&self) -> &str {
        self.inner.profile.region.as_str()
    }

    pub(crate) fn is_standalone(&self) -> bool {
        self.inner.running.is_none()
    }

    /// Answers diagnostic requests and records this peer's history, on `runtime`.
    pub(crate) fn serve_diagnostics(&self, service: Service, runtime: &Runtime) {
        service.spawn(&self.inner.source, runtime);
        runtime.spawn(crate::inspect::compare_clocks(Arc::clone(&self.inner.source)));
    }

    /// Closes the readiness gate `staying`.
    pub(crate) fn begin_leaving(&self) {
        self.inner.readiness.begin_leaving();
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.inner.readiness.is_leaving()
    }

    pub(crate) fn view(&self) -> Option<Arc<View>> {
        self.inner.source.view()
    }

    fn standalone_status(&self) -> Status {
        let uptime = self.inner.source.uptime().as_millis();
        Status {
            name: self.inner.profile.name.clone(),
            region: self.inner.profile.region.to_string(),
            zone: self.inner.profile.zone.to_string(),
            cluster: self.inner.cluster.to_string(),
            joined: true,
            uptime_ms: u64::try_from(uptime).unwrap_or(u64::MAX),
            ..Status::default()
        }
    }

    /// Publishes `message` under `key` to [watchers](Self::watch) on all peers, including this one.
    ///
    /// A message is not cached and does not invalidate anything. It is sent when the returned
    /// [`Message`] is awaited, or completed with [`try_now`](Message::try_now) or
    /// [`blocking`](Message::blocking). Key and message together are limited to 65,534 bytes.
    pub fn publish(
        &self,
        namespace: &str,
        key: impl AsRef<[u8]>,
        message: impl AsRef<[u8]>,
    ) -> Message<'_> {
        let Inner { publisher, registry, .. } = &*self.inner;
        Message::new(publisher, registry, namespace, key.as_ref(), message.as_ref())
    }

    /// Subscribes to the invalidations, writes and messages that this peer applies or publishes.
    ///
    /// The [`Watch`] delivers records that match `filter`, starting when this call returns, or from
    /// a cursor if the filter has [one](WatchFilter::after). A standalone mesh logs records only
    /// from its first watch on, and keeps the last MiB of them. See `docs/guide/watching.md`.
    #[doc(alias = "subscribe")]
    pub async fn watch(&self, filter: WatchFilter) -> Watch {
        let (channel, membership) = self.watchers();
        let requests = filter.needs_keys_of().iter().filter_map(|it| self.request_keys(it).ok());
        let requests = Vec::from_iter(requests);
        let watch = Watch::start(channel, filter, &self.inner.hasher).await;
        watch.with_membership(Some(Arc::new((membership, requests))))
    }

    /// Makes every writer of `namespace` publish its keys, which records otherwise carry only as
    /// hashes. Sinks and watches with a [prefix](WatchFilter::prefix) or pattern do this themselves.
    ///
    /// The request applies to this peer at once, and to the other peers and linked regions when it
    /// reaches them. It lasts for one to two hours after the result is dropped, so that a consumer
    /// can restart. [`Status::requested_keys`] lists the requests that a peer knows.
    ///
    /// # Errors
    ///
    /// Returns an error if `namespace` is not a valid name.
    #[doc(alias = "full_keys")]
    pub fn request_keys(&self, namespace: &str) -> Result<KeyRequest, InvalidName> {
        let request = self.inner.registry.key_requests.hold(Namespace::new(namespace)?);
        self.inner.publisher.wake();
        Ok(request)
    }

    /// Subscribes to all records from now on, as unfiltered batches in the order they are applied.
    ///
    /// This is cheaper than [`watch`](Self::watch) at high rates, but does not restore sequence
    /// order or recover batches that a slow reader missed. See [`BatchWatch`].
    #[must_use]
    pub fn watch_batches(&self) -> BatchWatch {
        let (channel, membership) = self.watchers();
        BatchWatch::new(channel).with_membership(membership)
    }

    /// Returns the watch channel unless the peer has stopped, and a guard that keeps it running.
    fn watchers(&self) -> (Option<Arc<Channel>>, Option<Membership>) {
        let (shared, membership): (_, Membership) = match &self.inner.running {
            Some(running) => (&running.shared, Arc::<Running>::clone(running)),
            None if self.is_leaving() => return (None, None),
            None => (&self.feed().running.shared, Arc::<Feed>::clone(self.feed())),
        };
        ((!shared.is_stopped()).then(|| Arc::clone(&shared.watchers)), Some(membership))
    }

    /// Returns the feed of a standalone mesh, and starts it if necessary.
    fn feed(&self) -> &Arc<Feed> {
        let Inner { feed, feed_queue, cluster, profile, .. } = &*self.inner;
        feed.get_or_init(|| {
            let name = PeerName::new(&profile.name).expect("invariant: the builder checked it");
            let mut config =
                NodeConfig::new(cluster.clone(), name, Status::default().addr, Boot(0));
            config.region = profile.region.clone();
            let capacities = Capacities {
                queue_records: QUEUE_RECORDS_DEFAULT,
                watch_batches: WATCH_BATCHES_DEFAULT,
            };
            let feed = Feed::start(config, capacities);
            feed_queue.get_or_init(|| {
                (Arc::clone(&feed.running.shared.queue), Arc::<Feed>::clone(&feed))
            });
            feed
        })
    }

    /// Makes the exit of this process neither leave nor wait for any peer. For a forced exit.
    #[doc(hidden)]
    pub fn skip_leave_at_exit() {
        crate::run::skip_leave_at_exit();
    }

    /// Leaves the mesh gracefully and releases the UDP port.
    ///
    /// The peer sends its queued records, and waits up to two seconds until a staying peer has them
    /// and those that this peer has acknowledged. If it has not joined yet, it keeps trying its
    /// seeds for that long. It then announces its departure and stops. The call takes at most three seconds, even if the
    /// peer's first records are still waiting for the members to learn of its stream.
    ///
    /// Afterwards, writes are rejected, caches are empty and store nothing, and reads of replicated
    /// namespaces fail. Save any snapshots first. [Local](CacheBuilder::local) caches are not
    /// affected, and in a standalone mesh caches and replicated namespaces keep working.
    ///
    /// A peer that uses strong mode first spends up to one more second handing over the Raft
    /// leadership, returning its read lease and finishing the releases of dropped locks. Afterwards
    /// strong calls fail, also in a standalone mesh, and a voter's directory is unlocked. If its
    /// disk has stalled, the call waits ten more seconds and the directory may stay locked.
    #[doc(alias("shutdown", "close"))]
    pub async fn leave(&self) -> LeaveReport {
        let start = self.runtime().now();
        self.begin_leaving();
        #[cfg(feature = "strong")]
        self.inner.strong.leave().await;
        let (confirmed, writes_under_way) = match &self.inner.running {
            Some(running) => (running.leave().await, running.shared.queue.writes()),
            None => {
                self.inner.feed.get().inspect(|feed| feed.running.shared.watchers.close());
                (false, 0)
            }
        };
        #[cfg(feature = "strong")]
        self.inner.strong.closed().await;
        // Pairs with the Release store in `Station::stop`.
        let shared = self.inner.running.as_ref().map(|running| &running.shared);
        LeaveReport {
            confirmed,
            undelivered: shared.is_some_and(|it| it.undelivered.load(Ordering::Acquire)),
            was_last: shared.is_some_and(|it| it.was_last.load(Ordering::Acquire)),
            writes_under_way,
            writes_in_doubt: self.inner.registry.writes_in_doubt(),
            waited: self.runtime().since(start),
        }
    }
}
