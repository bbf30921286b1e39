//! The gateway: configuration, startup and the state shared by its tasks.
//!
//! Each connection, dialled or accepted, runs as one task that exports the records the remote side
//! requests and imports the records it receives. The gateways connected to a remote region elect
//! one importer by rendezvous hashing ([`election`]). The election only saves work: if two gateways
//! import at once, records are applied twice, which is harmless.

mod anti_entropy;
mod broker_links;
mod connection;
mod election;
mod links;
mod memory;
mod responder;
#[cfg(feature = "planted")]
pub(crate) mod simulated;
mod status_requests;
mod summary;
mod traffic;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use thiserror::Error;
use tokio::sync::Notify;
use weft_proto::id::Label;
use weft_proto::limits::LABEL_BYTES_MAX;

use self::broker_links::BrokerLinks;
use self::connection::Connection;
use super::CarriedNamespaces;
use super::client::Regions;
use super::import::{CheckpointHistory, Importer};
use super::shared_state::{LiveGateway, SharedState};
use super::status::{Counters, GatewayStatus, RegionStatus};
use crate::broker::{Broker, BrokerError, DynBroker};
use crate::bugs::{Bug, Bugs};
use crate::inspect::Annotation;
use crate::mesh::{InvalidName, Key, Mesh};
use crate::replicated::ReplicatedError;
use crate::runtime::{AbortHandle, Runtime, TaskSet};

/// The default for [`GatewayBuilder::push_ttl`].
const PUSH_TTL_DEFAULT: Duration = Duration::from_secs(300);
/// The default for [`GatewayBuilder::compare_every`].
const COMPARE_INTERVAL_DEFAULT: Duration = Duration::from_secs(300);
/// A round takes several round trips between regions, so a shorter interval would never pause.
const COMPARE_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The error returned when [`GatewayBuilder::start`] fails. No gateway is running afterwards.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum GatewayError {
    /// A region name is invalid, or this peer has no region.
    #[error(transparent)]
    Name(#[from] InvalidName),
    /// The listening address could not be bound.
    #[error("cannot listen for gateway connections on {addr}")]
    Listen {
        /// The address passed to [`GatewayBuilder::listen`].
        addr: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The replicated namespace in which gateways share their state could not be opened.
    #[error("cannot open the replicated namespace in which gateways share their state")]
    Known(#[from] ReplicatedError),
    /// A link names this peer's own region.
    #[error("cannot link region {0:?} to itself; a link must name another region")]
    Itself(String),
    /// [`dial`](GatewayBuilder::dial) names a region that has no [`link`](GatewayBuilder::link).
    #[error("cannot dial region {0:?}: it has no link key; configure a link to that region")]
    NoLink(String),
    /// The interval passed to [`compare_every`](GatewayBuilder::compare_every) is too short.
    #[error("cannot compare regions every {0:?}; use at least {COMPARE_INTERVAL_MIN:?}")]
    CompareInterval(Duration),
    /// The first connection to the [broker](GatewayBuilder::broker) failed.
    #[error("cannot connect the gateway to the broker {address}: {error}")]
    Broker {
        /// The broker's address, without credentials.
        address: String,
        /// The cause.
        error: BrokerError,
    },
}

/// Configures a [`Gateway`]. Created by [`Gateway::builder`].
#[must_use = "the gateway does not run until `start` is called"]
#[derive(Debug)]
pub struct GatewayBuilder {
    mesh: Mesh,
    carries: BTreeSet<String>,
    listen: Option<SocketAddr>,
    broker: Option<DynBroker>,
    starts_during_outage: bool,
    directory: Option<std::path::PathBuf>,
    keys: BTreeMap<String, Key>,
    dials: BTreeMap<String, Vec<String>>,
    source_lag: Duration,
    push_ttl: Duration,
    compare_every: Duration,
    min_members: usize,
    pub(crate) bugs: Bugs,
}

/// Forwards records between this peer's region and other regions.
///
/// Each region is a separate mesh, and all regions use the same cluster name. Records published in
/// a [carried](GatewayBuilder::carry) namespace reach every other region; records in other
/// namespaces never leave their region. If two regions have no direct link, or it is down, records
/// are relayed through other regions.
///
/// The gateway stops when it is dropped. See `docs/guide/regions.md` for deployment advice.
///
/// # Failover
///
/// Run at least two gateways in each region. One of them imports from a given remote region, and
/// another takes over if that gateway, its link or the remote gateway fails. Records published in
/// the meantime are read from the remote mesh's log, through any of its gateways. If they have
/// already left the log, the importing region flushes all carried namespaces.
///
/// # Examples
///
/// ```no_run
/// # async fn example(key: weft::Key) -> Result<(), Box<dyn std::error::Error>> {
/// let mesh = weft::Mesh::builder("shop")
///     .region("eu")
///     .separate_regions()
///     .seed("10.1.0.1:7946")
///     .start()
///     .await?;
/// let gateway = weft::Gateway::builder(&mesh)
///     .carry(["users", "prices"])
///     .link("us", key)
///     .dial("us", "gateway.us.example:7990")
///     .start()
///     .await?;
/// # drop(gateway); Ok(()) }
/// ```
#[derive(Debug)]
pub struct Gateway {
    inner: Arc<Inner>,
    /// The bound listening address.
    addr: Option<SocketAddr>,
    _tasks: TaskSet<()>,
    _annotation: Annotation,
}

/// A connection to a remote gateway, and the task that serves it.
struct Session {
    region: Label,
    connection: Arc<Connection>,
    /// Whether this gateway imports over the connection.
    imports: bool,
    task: AbortHandle,
}

/// State shared by the tasks of a gateway.
struct Inner {
    mesh: Mesh,
    runtime: Runtime,
    region: Label,
    carried: Arc<CarriedNamespaces>,
    importer: Importer,
    started_at: Instant,
    /// Whether a response was withheld because no peer had found this gateway yet.
    withheld_while_alone: AtomicBool,
    /// By linked region: whether its first request had a cursor, which an earlier gateway issued.
    resumed: Mutex<BTreeMap<Label, bool>>,
    counters: Counters,
    keys: BTreeMap<String, Key>,
    source_lag: Duration,
    push_ttl: Duration,
    compare_every: Duration,
    min_members: usize,
    /// The recent checkpoints of each neighbouring region.
    histories: Mutex<BTreeMap<Label, CheckpointHistory>>,
    next_request_id: AtomicU64,
    sessions: Mutex<BTreeMap<u64, Session>>,
    next_session_id: AtomicU64,
    /// Wakes the election task when a session starts or ends.
    sessions_changed: Notify,
    /// The last connection error for each region that this gateway dials.
    dial_errors: Mutex<BTreeMap<String, String>>,
    broker: Option<Arc<BrokerLinks>>,
    memory: Option<Arc<memory::Memory>>,
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gateway").field("region", &self.region).finish_non_exhaustive()
    }
}

impl GatewayBuilder {
    /// Adds namespaces whose records are forwarded to and from other regions. None by default.
    ///
    /// All gateways, in all regions, must carry the same namespaces. They must also open every
    /// carried [replicated namespace](Mesh::replicated), or its writes are not reported as applied.
    /// A namespace that names [regions](crate::replicated::ReplicatedBuilder::regions) is opened only there.
    #[doc(alias = "forward")]
    pub fn carry(mut self, namespaces: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.carries.extend(namespaces.into_iter().map(Into::into));
        self
    }

    /// Adds a link to `region`, authenticated and encrypted with the pre-shared `key`.
    ///
    /// The gateways of that region must use the same key for their link to this region. Unless both
    /// sides use a [`broker`](Self::broker), one must also [`dial`](Self::dial), and the other must
    /// [`listen`](Self::listen).
    pub fn link(mut self, region: impl Into<String>, key: Key) -> Self {
        self.keys.insert(region.into(), key);
        self
    }

    /// Adds the `host:port` address of a gateway in `region` to connect to.
    ///
    /// Call this once for each remote gateway. Only one side of a link needs to dial, because
    /// records flow in both directions. The host name is resolved again on every attempt.
    #[doc(alias = "connect")]
    pub fn dial(mut self, region: impl Into<String>, addr: impl Into<String>) -> Self {
        self.dials.entry(region.into()).or_default().push(addr.into());
        self
    }

    /// Accepts TCP connections from other regions' gateways on `addr`.
    ///
    /// By default the gateway does not listen.
    pub const fn listen(mut self, addr: SocketAddr) -> Self {
        self.listen = Some(addr);
        self
    }

    /// Connects to linked regions through a message broker. None by default.
    ///
    /// This applies to every [`link`](Self::link) that has no [`dial`](Self::dial) address. The
    /// gateways of that region must use the same broker. Neither side needs an address or an open
    /// port, and the link key still encrypts everything but the region names. The setting is
    /// independent of [`MeshBuilder::broker`](crate::MeshBuilder::broker).
    ///
    /// A connection through a broker fails after five seconds of silence, instead of two.
    ///
    /// Duplicate messages are dropped. A lost or reordered one ends the connection, and the
    /// gateways resume from their cursors, usually within a second. A gateway has at most 256
    /// connections through the broker.
    pub fn broker(mut self, broker: impl Broker) -> Self {
        self.broker = Some(DynBroker::new(broker));
        self
    }

    /// Lets [`start`](Self::start) succeed while the [broker](Self::broker) is unreachable. Disabled
    /// by default. The links then report the cause until it returns.
    pub const fn start_during_outage(mut self, start: bool) -> Self {
        self.starts_during_outage = start;
        self
    }

    /// Sets the maximum replication lag of this region's databases. Zero by default.
    ///
    /// An invalidation can arrive from another region before a local database replica has the
    /// change, so a peer may load and cache the old row. With a non-zero lag, the gateway applies
    /// each imported invalidation a second time after `lag`. Set it on every gateway of the region.
    #[doc(alias = "replication_lag")]
    pub const fn source_lag(mut self, lag: Duration) -> Self {
        self.source_lag = lag;
        self
    }

    /// Sets the age beyond which a pushed value is exported as an invalidation of its key. Five
    /// minutes by default.
    ///
    /// After an outage, other regions then load the current value instead of receiving old ones.
    /// Invalidations and replicated values never expire. The age is measured on the wall clock,
    /// from the time at which the value was published in this region or imported into it.
    pub const fn push_ttl(mut self, ttl: Duration) -> Self {
        self.push_ttl = ttl;
        self
    }

    /// Sets the interval of anti-entropy with each linked region. Five minutes by default, and at
    /// least 100 ms.
    ///
    /// Losses that the gateway detects are repaired at once. This interval bounds how long other
    /// differences last, for example after all replicas of this region have been reopened empty.
    #[doc(alias = "anti_entropy_interval")]
    pub const fn compare_every(mut self, interval: Duration) -> Self {
        self.compare_every = interval;
        self
    }

    /// Sets how many members of this region, including this peer, must be live for the gateway to
    /// report the region's lag or the [`Applied`](crate::Stage::Applied) stage. One by default.
    ///
    /// Gateways that restart behind a partition cannot know of the peers on its other side, and
    /// would leave them out of both reports. Choose a number that the gateways cannot reach on their
    /// own, or the size of the region to exclude any partition. Records are forwarded regardless.
    ///
    /// Unlike [`MeshBuilder::min_members`](crate::MeshBuilder::min_members), which delays readiness
    /// once, this applies whenever fewer members are live.
    pub const fn min_members(mut self, members: usize) -> Self {
        self.min_members = members;
        self
    }

    /// Keeps the gateway's state in the file `gateway.state` in this directory. Give each gateway its own.
    ///
    /// A region whose gateways all restart then resumes its imports instead of flushing. Under the
    /// [strict](crate::mesh::HorizonPolicy::Strict) policy, a restarted gateway also withholds the lag and
    /// `applied` until the members that it knew have been met or [forgotten](Mesh::forget).
    ///
    /// The file is written at most once a second. Its first line is `weft-gateway 1 CLUSTER
    /// REGION`, and the others are `cursor REGION CHECKPOINT` or `member NAME GENERATION`. A file
    /// that is damaged, or belongs to another cluster, region or version, is logged and replaced.
    pub fn directory(mut self, directory: impl Into<std::path::PathBuf>) -> Self {
        self.directory = Some(directory.into());
        self
    }

    /// Starts the gateway as background tasks on the current tokio runtime.
    ///
    /// This waits for the [`broker`](Self::broker), if there is one, but not for links to connect.
    /// Use [`Gateway::status`] to check them.
    ///
    /// # Errors
    /// Returns [`GatewayError`] if a region name, link or interval is invalid, the listening
    /// address cannot be bound, or the gateways' shared state cannot be opened. Also fails if the
    /// broker rejects the gateway or is unreachable for five seconds.
    pub async fn start(self) -> Result<Gateway, GatewayError> {
        let local_region = self.validate()?;
        let Self { mesh, carries, listen, broker, keys, dials, source_lag, .. } = self;
        let Self { push_ttl, compare_every, min_members, bugs, .. } = self;
        let runtime = mesh.runtime().current().expect("a gateway requires a tokio runtime");
        mesh.replicas().link(&carries, &Vec::from_iter(keys.keys().map(ToString::to_string)));
        let listener = match listen {
            None => None,
            Some(addr) => {
                let bound = runtime.streams().listen(addr).await;
                Some(bound.map_err(|source| GatewayError::Listen { addr, source })?)
            }
        };
        let addr = listener.as_ref().map(|(_, addr)| *addr);
        let broker = match broker {
            None => None,
            Some(broker) => {
                let regions = keys.keys().filter(|region| !dials.contains_key(*region));
                let (regions, cluster) = (regions.cloned().collect(), mesh.common_name());
                let broker = (broker, self.starts_during_outage);
                Some(BrokerLinks::connect(broker, cluster, regions, listen.is_some()).await?)
            }
        };
        let shared = SharedState::open(&mesh).await?;
        let (registry, publisher) = mesh.parts();
        for region in keys.keys() {
            registry.reports.region_traffic().entry(region.clone()).or_default();
        }
        let mut carried =
            CarriedNamespaces::new(local_region.clone(), carries, publisher.hasher().clone());
        if Bug::RefusesVersions.is(bugs) {
            carried.version_max = (runtime.wall().as_millis() as u64 + 86_400_000) << 16;
        }
        let carried = Arc::new(carried);
        let importer = Importer {
            streams: Arc::default(),
            watermarks: Arc::default(),
            registry: Arc::clone(registry),
            replicas: Arc::clone(mesh.replicas()),
            publisher: publisher.clone(),
            shared,
            carried: Arc::clone(&carried),
            bugs,
        };
        let requests = importer.registry.rpc().listen(super::shared_state::NAMESPACE);
        let inner = Arc::new(Inner {
            mesh,
            region: local_region,
            carried,
            importer,
            started_at: runtime.now(),
            runtime,
            withheld_while_alone: AtomicBool::new(false),
            resumed: Mutex::default(),
            counters: Counters::default(),
            keys,
            source_lag,
            push_ttl,
            compare_every,
            min_members,
            histories: Mutex::default(),
            next_request_id: AtomicU64::new(0),
            sessions: Mutex::default(),
            next_session_id: AtomicU64::new(0),
            sessions_changed: Notify::new(),
            dial_errors: Mutex::default(),
            memory: self.directory.as_deref().map(memory::Memory::new),
            broker,
        });
        let weak = Arc::downgrade(&inner);
        inner.importer.shared.register_metrics(move || {
            weak.upgrade().map_or_else(Vec::new, |inner| inner.status().metrics())
        });
        let mut tasks = TaskSet::new(&inner.runtime);
        if let Some(memory) = inner.memory.clone() {
            inner.recall(&memory).await;
            tasks.spawn(Arc::clone(&inner).remember(memory));
        }
        if let Some((listener, _)) = listener {
            tasks.spawn(Arc::clone(&inner).listen(listener));
        }
        if let Some(links) = inner.broker.clone() {
            tasks.spawn(Arc::clone(&inner).run_broker_links(links));
        }
        for (region, addrs) in dials {
            for addr in addrs {
                tasks.spawn(Arc::clone(&inner).keep_dialling(region.clone(), addr));
            }
        }
        tasks.spawn(Arc::clone(&inner).run_election());
        tasks.spawn(Arc::clone(&inner).serve_local_requests(requests));
        tasks.spawn(Arc::clone(&inner).publish_warnings());
        let _annotation = inner.annotate();
        Ok(Gateway { inner, addr, _tasks: tasks, _annotation })
    }

    /// Checks the settings, and returns this peer's region.
    fn validate(&self) -> Result<Label, GatewayError> {
        let Self { keys, dials, .. } = self;
        if self.compare_every < COMPARE_INTERVAL_MIN {
            return Err(GatewayError::CompareInterval(self.compare_every));
        }
        let region = self.mesh.status().region;
        let name = |region: &String| {
            let invalid =
                || InvalidName { what: "region", value: region.clone(), max: LABEL_BYTES_MAX };
            let label = Label::new(region.clone()).map_err(|_| invalid())?;
            if label.as_str().is_empty() { Err(invalid()) } else { Ok(label) }
        };
        let local_region = name(&region)?;
        keys.keys().try_for_each(|region| name(region).map(drop))?;
        if keys.contains_key(&region) {
            return Err(GatewayError::Itself(region));
        }
        if let Some(unknown) = dials.keys().find(|region| !keys.contains_key(*region)) {
            return Err(GatewayError::NoLink(unknown.clone()));
        }
        Ok(local_region)
    }
}

impl Gateway {
    /// Returns a builder for a gateway of the region that `mesh` belongs to.
    pub fn builder(mesh: &Mesh) -> GatewayBuilder {
        GatewayBuilder {
            mesh: mesh.clone(),
            carries: BTreeSet::new(),
            listen: None,
            broker: None,
            starts_during_outage: false,
            directory: None,
            keys: BTreeMap::new(),
            dials: BTreeMap::new(),
            source_lag: Duration::ZERO,
            push_ttl: PUSH_TTL_DEFAULT,
            compare_every: COMPARE_INTERVAL_DEFAULT,
            min_members: 1,
            bugs: Bugs::default(),
        }
    }

    /// Returns the bound listening address, or `None` if the gateway does not listen.
    #[must_use]
    pub const fn addr(&self) -> Option<SocketAddr> {
        self.addr
    }

    /// Returns the gateway's counters and the state of its links.
    #[must_use]
    pub fn status(&self) -> GatewayStatus {
        self.inner.status()
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        // Sessions run as separate tasks, outside `_tasks`.
        self.inner.sessions().values().for_each(|session| session.task.abort());
        // Other gateways notice when a peer leaves, but not when it keeps running without its
        // gateway.
        let inner = Arc::clone(&self.inner);
        self.inner.runtime.spawn(async move {
            inner.importer.shared.remove_links(&inner.mesh.status().name).await
        });
    }
}

impl Inner {
    /// Returns the same handle that [`Mesh::regions`] gives any peer of the region.
    fn regions(&self) -> Regions {
        Regions {
            bugs: self.importer.bugs,
            ..Regions::new(&self.mesh, self.importer.shared.clone())
        }
    }

    fn status(&self) -> GatewayStatus {
        let Self { counters, keys, .. } = self;
        let [exported, imported, cleared] =
            [&counters.exported, &counters.imported, &counters.cleared]
                .map(|count| count.load(Relaxed));
        let gateways = self.importer.shared.gateways(&self.mesh, "");
        let (sessions, dial_errors) = (self.sessions(), self.dial_errors());
        let regions = keys.keys().map(|region| {
            let of_region = sessions.values().filter(|session| session.region.as_str() == region);
            let namespaces_differ =
                |session: &Session| session.connection.namespaces_differ.load(Relaxed);
            let imports = of_region.clone().any(|session| session.imports);
            let is_paused = self.importer.shared.is_paused(region);
            let is_connected = |gateway: &LiveGateway| gateway.links.connected.contains(region);
            let has_importer = !is_paused && gateways.iter().any(is_connected);
            let dial_error = dial_errors.get(region);
            let trouble = self.broker.as_ref().and_then(|links| links.trouble(region, dial_error));
            let trouble = trouble.or_else(|| dial_error.cloned());
            RegionStatus {
                region: region.clone(),
                connections: of_region.clone().count(),
                imports,
                is_paused,
                traffic: self.traffic(region).unwrap_or_default(),
                age: self
                    .importer
                    .freshness(region)
                    .map(|freshness| freshness.age())
                    .filter(|_| imports || !has_importer),
                carries_others: of_region.clone().any(namespaces_differ),
                trouble: trouble.filter(|_| of_region.clone().next().is_none()),
            }
        });
        let regions = regions.collect();
        GatewayStatus {
            exported,
            imported,
            cleared,
            regions,
            unlike: self.mismatched_gateways(&gateways),
            broker: self.broker.as_ref().map(|links| links.status()),
        }
    }

    /// Returns the names of the `gateways` that carry different namespaces than this one.
    fn mismatched_gateways(&self, gateways: &[LiveGateway]) -> Vec<String> {
        let carried = &self.carried.names;
        let mismatched =
            gateways.iter().filter(|gateway| !gateway.is_self && gateway.links.carried != *carried);
        mismatched.map(|gateway| gateway.name.clone()).collect()
    }

    fn histories(&self) -> MutexGuard<'_, BTreeMap<Label, CheckpointHistory>> {
        self.histories.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn dial_errors(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.dial_errors.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn sessions(&self) -> MutexGuard<'_, BTreeMap<u64, Session>> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
