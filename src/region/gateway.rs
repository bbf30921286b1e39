//! The gateway of a region: its links, and what goes over them.
//!
//! In: connections that are dialled and accepted. Out: one task for each, which sends what the other side wants, and publishes what it
//! brings. Of the gateways of a region that are connected with another one, one imports from it ([`turns`]): the first in an order that
//! all of them know. If two take themselves for that, records come twice, and nothing else happens.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use thiserror::Error;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};
use weft_proto::id::Label;
use weft_proto::limits::LABEL_BYTES_MAX;

use self::connection::Connection;
use super::Carried;
use super::asking::Regions;
use super::import::{Importer, Positions};
use super::known::{Known, LiveGateway};
use super::status::{Figures, GatewayStatus, RegionStatus};
use crate::coherence::ReplicatedError;
use crate::mesh::{InvalidName, Key, Mesh};

mod answers;
mod comparing;
mod connection;
mod inquiries;
mod links;
mod turns;

/// Why a gateway did not start.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum GatewayError {
    /// A region's name can't be one.
    #[error(transparent)]
    Name(#[from] InvalidName),
    /// The port can't be listened at.
    #[error("can't listen at {addr}")]
    Listen {
        /// Where.
        addr: SocketAddr,
        /// Why.
        source: io::Error,
    },
    /// What gateways tell one another can't be held.
    #[error("can't share what is known of other regions")]
    Known(#[from] ReplicatedError),
    /// A link with the own region.
    #[error("region {0:?} has a link with itself")]
    Itself(String),
    /// An address to dial, and no link with that region.
    #[error("there is no link with region {0:?}: it has no key")]
    NoLink(String),
}

/// Sets up a gateway; from [`Gateway::builder`].
#[must_use = "nothing happens before start()"]
#[derive(Debug)]
pub struct GatewayBuilder {
    mesh: Mesh,
    carries: BTreeSet<String>,
    listen: Option<SocketAddr>,
    keys: BTreeMap<String, Key>,
    dials: BTreeMap<String, Vec<String>>,
    source_lag: Duration,
}

/// A peer that connects its region with others. It ends when this is dropped.
///
/// ```no_run
/// # async fn example(key: weft::Key) -> Result<(), Box<dyn std::error::Error>> {
/// let mesh = weft::Mesh::builder("shop").region("eu").separate_regions().seed("10.1.0.1").start().await?;
/// let gateway = weft::Gateway::builder(&mesh).carry(["users", "prices"]);
/// let gateway = gateway.link("us", key).dial("us", "gateway.us.example:7990").start().await?;
/// # drop(gateway); Ok(()) }
/// ```
///
/// A region is a mesh of its own; all of them have one cluster name. What is published in one of the namespaces that gateways carry
/// reaches all other regions, and what is published elsewhere leaves no region. Where two have no link with each other, or theirs is
/// cut, it goes by way of others.
///
/// Start several gateways in each region. One of them imports, and the others take over when it, its link or the gateway at the other
/// end is gone. What was published meanwhile is read from the logs of the mesh that published it, at any of its gateways. Records that
/// left these are made up for: all of the carried namespaces is dropped.
#[derive(Debug)]
pub struct Gateway {
    inner: Arc<Inner>,
    /// Where others connect.
    addr: Option<SocketAddr>,
    runtime: Handle,
    _tasks: JoinSet<()>,
}

/// A connection with a gateway of another region, and the task that serves it.
struct Session {
    region: Label,
    connection: Arc<Connection>,
    /// It has asked for what that region publishes.
    imports: bool,
    task: AbortHandle,
}

/// What the tasks of a gateway share.
struct Inner {
    mesh: Mesh,
    region: Label,
    carried: Arc<Carried>,
    importer: Importer,
    began: Instant,
    figures: Figures,
    keys: BTreeMap<String, Key>,
    source_lag: Duration,
    /// By region: where its neighbours were lately.
    positions: Mutex<BTreeMap<Label, Positions>>,
    last_awaited: AtomicU64,
    sessions: Mutex<BTreeMap<u64, Session>>,
    last_session: AtomicU64,
    changed: Notify,
    /// By region that this gateway dials: why there is no connection.
    troubles: Mutex<BTreeMap<String, String>>,
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gateway").field("region", &self.region).finish_non_exhaustive()
    }
}

impl GatewayBuilder {
    /// Namespaces whose records go to other regions and come from there. All gateways name the same.
    pub fn carry(mut self, namespaces: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.carries.extend(namespaces.into_iter().map(Into::into));
        self
    }

    /// Connects with this region, whose gateways have the same key.
    pub fn link(mut self, region: impl Into<String>, key: Key) -> Self {
        self.keys.insert(region.into(), key);
        self
    }

    /// Where a gateway of a region is, as `host:port`; call it for each of them. One side of a link is enough.
    pub fn dial(mut self, region: impl Into<String>, addr: impl Into<String>) -> Self {
        self.dials.entry(region.into()).or_default().push(addr.into());
        self
    }

    /// Lets gateways of other regions connect here, over TCP.
    pub const fn listen(mut self, addr: SocketAddr) -> Self {
        self.listen = Some(addr);
        self
    }

    /// How much later a change reaches the sources that this region reads than those of others, at most: where they are replicas, say.
    /// What came from other regions is then dropped once more after that time, since a peer may have loaded the old row meanwhile.
    /// Nothing unless set.
    pub const fn source_lag(mut self, lag: Duration) -> Self {
        self.source_lag = lag;
        self
    }

    /// Starts it. It runs as tasks of the tokio runtime that this is called in.
    ///
    /// # Errors
    /// [`GatewayError`].
    pub async fn start(self) -> Result<Gateway, GatewayError> {
        let Self { mesh, carries, listen, keys, dials, source_lag } = self;
        let region = mesh.status().region;
        let name = |region: &String| {
            let refused =
                || InvalidName { what: "region", value: region.clone(), max: LABEL_BYTES_MAX };
            let label = Label::new(region.clone()).map_err(|_| refused())?;
            if label.as_str().is_empty() { Err(refused()) } else { Ok(label) }
        };
        let own = name(&region)?;
        keys.keys().try_for_each(|region| name(region).map(drop))?;
        if keys.contains_key(&region) {
            return Err(GatewayError::Itself(region));
        }
        if let Some(unknown) = dials.keys().find(|region| !keys.contains_key(*region)) {
            return Err(GatewayError::NoLink(unknown.clone()));
        }
        let listener = match listen {
            None => None,
            Some(addr) => {
                let bound = TcpListener::bind(addr).await;
                Some(bound.map_err(|source| GatewayError::Listen { addr, source })?)
            }
        };
        let addr = listener.as_ref().and_then(|listener| listener.local_addr().ok());
        let known = Known::open(&mesh).await?;
        let (registry, publisher) = mesh.parts();
        let carried = Arc::new(Carried::new(own.clone(), carries, publisher.hasher().clone()));
        let importer = Importer {
            carriers: Arc::default(),
            moments: Arc::default(),
            registry: Arc::clone(registry),
            publisher: publisher.clone(),
            known,
            carried: Arc::clone(&carried),
            #[cfg(feature = "planted")]
            planted: super::Planted::NONE,
        };
        let asked = importer.known.questions();
        let inner = Arc::new(Inner {
            mesh,
            region: own,
            carried,
            importer,
            began: Instant::now(),
            figures: Figures::default(),
            keys,
            source_lag,
            positions: Mutex::default(),
            last_awaited: AtomicU64::new(0),
            sessions: Mutex::default(),
            last_session: AtomicU64::new(0),
            changed: Notify::new(),
            troubles: Mutex::default(),
        });
        let shown = Arc::downgrade(&inner);
        inner.importer.known.show_figures(move || {
            shown.upgrade().map_or_else(Vec::new, |inner| inner.status().figures())
        });
        let mut tasks = JoinSet::new();
        if let Some(listener) = listener {
            tasks.spawn(Arc::clone(&inner).listen(listener));
        }
        for (region, addrs) in dials {
            for addr in addrs {
                tasks.spawn(Arc::clone(&inner).keep_dialling(region.clone(), addr));
            }
        }
        tasks.spawn(Arc::clone(&inner).see_to_imports());
        tasks.spawn(Arc::clone(&inner).answer(asked));
        Ok(Gateway { inner, addr, runtime: Handle::current(), _tasks: tasks })
    }
}

impl Gateway {
    /// Sets up a gateway of the region that this peer is in.
    pub fn builder(mesh: &Mesh) -> GatewayBuilder {
        GatewayBuilder {
            mesh: mesh.clone(),
            carries: BTreeSet::new(),
            listen: None,
            keys: BTreeMap::new(),
            dials: BTreeMap::new(),
            source_lag: Duration::ZERO,
        }
    }

    /// Where other gateways connect, if it listens.
    #[must_use]
    pub const fn addr(&self) -> Option<SocketAddr> {
        self.addr
    }

    /// What it has done, and how its links are.
    #[must_use]
    pub fn status(&self) -> GatewayStatus {
        self.inner.status()
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        // Each has a task of its own.
        self.inner.sessions().values().for_each(|session| session.task.abort());
        // The others see a peer that is gone, and not one that goes on without its gateway.
        let inner = Arc::clone(&self.inner);
        self.runtime
            .spawn(async move { inner.importer.known.forget(&inner.mesh.status().name).await });
    }
}

impl Inner {
    /// As any peer of the region has them.
    fn regions(&self) -> Regions {
        Regions::new(&self.mesh, self.importer.known.clone())
    }

    fn status(&self) -> GatewayStatus {
        let Self { figures, keys, .. } = self;
        let [exported, imported, cleared] =
            [&figures.exported, &figures.imported, &figures.cleared]
                .map(|count| count.load(Relaxed));
        let gateways = self.importer.known.gateways(&self.mesh, "");
        let (sessions, troubles) = (self.sessions(), self.troubles());
        let regions = keys.keys().map(|region| {
            let with = sessions.values().filter(|session| session.region.as_str() == region);
            let carries_others = |one: &Session| one.connection.carries_others.load(Relaxed);
            let imports = with.clone().any(|one| one.imports);
            let is_paused = self.importer.known.is_paused(region);
            let is_connected = |one: &LiveGateway| one.links.connected.contains(region);
            let is_followed = !is_paused && gateways.iter().any(is_connected);
            RegionStatus {
                region: region.clone(),
                connections: with.clone().count(),
                imports,
                is_paused,
                age: self
                    .importer
                    .freshness(region)
                    .map(|known| known.age())
                    .filter(|_| imports || !is_followed),
                carries_others: with.clone().any(carries_others),
                trouble: troubles.get(region).filter(|_| with.clone().next().is_none()).cloned(),
            }
        });
        let regions = regions.collect();
        GatewayStatus { exported, imported, cleared, regions, unlike: self.unlike(&gateways) }
    }

    /// Those of the gateways that carry other namespaces than this one.
    fn unlike(&self, gateways: &[LiveGateway]) -> Vec<String> {
        let own = &self.carried.names;
        let unlike = gateways.iter().filter(|one| !one.is_self && one.links.carried != *own);
        unlike.map(|one| one.name.clone()).collect()
    }

    fn positions(&self) -> MutexGuard<'_, BTreeMap<Label, Positions>> {
        self.positions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn troubles(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.troubles.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn sessions(&self) -> MutexGuard<'_, BTreeMap<u64, Session>> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
