//! From what a user says to a running mesh: every setting checked, with a message that names it.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use weft_proto::event::NodeConfig;
use weft_proto::horizon::{HorizonConfig, Policy};
use weft_proto::id::{Boot, ClusterName, InvalidName, Label, PeerName};
use weft_proto::key::{Key, Keyring};
use weft_proto::limits::{LOG_BYTES_DEFAULT, LOG_BYTES_MIN, PACKET_BYTES_MAX, PACKET_BYTES_SAFE};

use super::Mesh;
use crate::coherence::{self, Registry, Scope, Scopes};
use crate::log;
use crate::net::{self, AdvertiseError};
use crate::run::seeds::InvalidSeed;
use crate::run::{Multicast, Running, Settings, StartError, random_bytes};
use crate::view::HorizonPolicy;
use weft_cache::{Horizon, TimeSource};

/// The port peers use unless told otherwise.
pub const DEFAULT_PORT: u16 = 7946;
/// Records that may wait for the loop before publishers do. A full queue is some tens of
/// milliseconds of work, at 32 bytes a record 2 MiB.
pub const QUEUE_RECORDS_DEFAULT: usize = 65_536;
/// Batches a watcher may be behind before it misses some.
pub const WATCH_BATCHES_DEFAULT: usize = 4_096;
/// Bytes of socket buffer asked of the system, each way.
pub const SOCKET_BUFFER_DEFAULT: usize = 4 * 1024 * 1024;

/// Sets up a [`Mesh`]. Every setting has a default; nothing is checked before
/// [`start`](MeshBuilder::start).
#[derive(Clone, Debug)]
pub struct MeshBuilder {
    cluster: String,
    standalone: bool,
    name: Option<String>,
    bind: SocketAddr,
    advertise: Option<SocketAddr>,
    seeds: Vec<String>,
    multicast: Option<Multicast>,
    region: String,
    separate_regions: bool,
    scopes: Vec<Scope>,
    zone: String,
    insecure: bool,
    keys: Vec<Key>,
    horizon: HorizonConfig,
    log_bytes: usize,
    queue_capacity: usize,
    watch_batches: usize,
    socket_buffer: usize,
    packet_bytes_max: usize,
    portable: bool,
    facts: Vec<(String, String)>,
    resume: Vec<PathBuf>,
    time: TimeSource,
}

/// The host's name and a random number. Process ids don't do: in containers they begin at 1, and those on
/// the host's network share its name too.
fn default_name() -> Result<String, StartError> {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname")
        .ok()
        .or_else(|| std::env::var("HOSTNAME").ok())
        .unwrap_or_default();
    let host: String = host.trim().chars().filter(char::is_ascii_graphic).take(50).collect();
    let host = if host.is_empty() { "peer".to_owned() } else { host };
    Ok(format!("{host}-{:08x}", u32::from_le_bytes(random_bytes()?)))
}

impl MeshBuilder {
    pub(super) fn new(cluster: String, standalone: bool) -> Self {
        Self {
            cluster,
            standalone,
            name: None,
            bind: SocketAddr::from((Ipv4Addr::LOCALHOST, DEFAULT_PORT)),
            advertise: None,
            seeds: Vec::new(),
            multicast: None,
            region: String::new(),
            separate_regions: false,
            scopes: Vec::new(),
            zone: String::new(),
            insecure: false,
            keys: Vec::new(),
            horizon: HorizonConfig::default(),
            log_bytes: LOG_BYTES_DEFAULT,
            queue_capacity: QUEUE_RECORDS_DEFAULT,
            watch_batches: WATCH_BATCHES_DEFAULT,
            socket_buffer: SOCKET_BUFFER_DEFAULT,
            packet_bytes_max: PACKET_BYTES_MAX,
            portable: false,
            facts: Vec::new(),
            resume: Vec::new(),
            time: TimeSource::default(),
        }
    }

    /// This peer's stable name, unique in the cluster, the same across restarts. When another live
    /// process has it, the older of the two goes on under this name with `~` and a number, and
    /// [`Mesh::status`] of both warns. Default: the host's name and a random number, which is not stable.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// The address to bind. Port 0 takes any free one. Default: `127.0.0.1:7946`.
    #[must_use]
    pub const fn bind(mut self, addr: SocketAddr) -> Self {
        self.bind = addr;
        self
    }

    /// The address others reach this peer at, where that differs from the one bound. Port 0 stands
    /// for the bound port. Default: worked out from the interfaces.
    #[must_use]
    pub const fn advertise(mut self, addr: SocketAddr) -> Self {
        self.advertise = Some(addr);
        self
    }

    /// A way into the mesh: `ip:port`, `host:port` (resolved again every 30 s) or `file:PATH` (one
    /// seed a line, read again as often). May be called many times; seeds need not be up yet.
    #[must_use]
    pub fn seed(mut self, seed: impl Into<String>) -> Self {
        self.seeds.push(seed.into());
        self
    }

    /// Several seeds at once.
    #[must_use]
    pub fn seeds<S: Into<String>>(mut self, seeds: impl IntoIterator<Item = S>) -> Self {
        self.seeds.extend(seeds.into_iter().map(Into::into));
        self
    }

    /// Finds peers by multicast, and sends to those that confirm hearing it. Where the network does
    /// not carry it, seeds do, and [`Mesh::status`] says so. Default: off.
    #[must_use]
    pub fn multicast(mut self, multicast: Multicast) -> Self {
        self.multicast = Some(multicast);
        self
    }

    /// Makes the region a mesh of its own: peers of others are not met, whatever the seeds are. All peers of a region say so, or
    /// none. What crosses between regions their gateways carry: see `Gateway`, with the feature `regions`. Default: one mesh.
    pub const fn separate_regions(mut self) -> Self {
        self.separate_regions = true;
        self
    }

    /// Sends this peer's invalidations and writes of some keys to some regions only, where gateways carry the namespace. Call it for
    /// each rule: the most special one that matches a key decides, and of equal ones the first. Tags, prefixes, patterns and cascades go
    /// wherever any key of the namespace may. Leases, messages and [held](crate::Replicated) values go to all. Default: all regions.
    #[must_use]
    pub fn scope(mut self, scope: Scope) -> Self {
        self.scopes.push(scope);
        self
    }

    /// The region this peer is in. Default: none.
    #[must_use]
    pub fn region(mut self, region: impl Into<String>) -> Self {
        self.region = region.into();
        self
    }

    /// The zone this peer is in. Default: none.
    #[must_use]
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.zone = zone.into();
        self
    }

    /// A key of the mesh: packets are encrypted and authenticated, and only peers that have it get
    /// in. May be called up to four times: packets are closed with the first key, and all are
    /// accepted, so that keys can change one peer at a time. [`new_key`](crate::new_key) makes one, and
    /// a [`Key`] is read from its text by `parse`; [`Mesh::add_key`] changes them in a running mesh.
    /// Default: packets in the clear.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let key: weft::Key = weft::new_key()?.to_text().parse()?;
    /// let mesh = weft::Mesh::builder("shop").bind("127.0.0.1:0".parse()?).key(key.clone()).start().await?;
    /// assert_eq!(mesh.status().keys, [key.id()]);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn key(mut self, key: Key) -> Self {
        self.keys.push(key);
        self
    }

    /// Allows an address that is not loopback although there is no key. Default: refused.
    #[must_use]
    pub const fn insecure(mut self, insecure: bool) -> Self {
        self.insecure = insecure;
        self
    }

    /// What a peer that was declared dead, and is not back, does to [`Mesh::horizon`], and so to
    /// reads that bound how stale they may be. Default: [`HorizonPolicy::Available`].
    #[must_use]
    pub const fn horizon_policy(mut self, policy: HorizonPolicy) -> Self {
        self.horizon.policy = match policy {
            HorizonPolicy::Available => Policy::Available,
            HorizonPolicy::Strict => Policy::Strict,
        };
        self
    }

    /// How long a dead peer still counts under [`HorizonPolicy::Available`], from when it was
    /// declared dead. Default: 5 s.
    #[must_use]
    pub const fn horizon_grace(mut self, grace: Duration) -> Self {
        self.horizon.grace = grace;
        self
    }

    /// Bytes of records kept to repair others with, own and foreign. A peer that was away longer
    /// than the log reaches back flushes the parts of its caches that were touched. Default: 64 MiB;
    /// at least 1 MiB. Batches older than an hour go in any case.
    #[must_use]
    pub const fn log_bytes(mut self, bytes: usize) -> Self {
        self.log_bytes = bytes;
        self
    }

    /// Records that may wait to be sent before publishers wait. Default: 65,536.
    #[must_use]
    pub const fn queue_capacity(mut self, records: usize) -> Self {
        self.queue_capacity = records;
        self
    }

    /// Batches a watcher may be behind before it has to ask the log for them. Default: 4,096.
    #[must_use]
    pub const fn watch_capacity(mut self, batches: usize) -> Self {
        self.watch_batches = batches;
        self
    }

    /// Bytes of socket buffer to ask the system for, each way. Default: 4 MiB.
    #[must_use]
    pub const fn socket_buffer(mut self, bytes: usize) -> Self {
        self.socket_buffer = bytes;
        self
    }

    /// The largest UDP payload to send, once a path is known to carry it. Default: 1,472.
    #[must_use]
    pub const fn packet_bytes_max(mut self, bytes: usize) -> Self {
        self.packet_bytes_max = bytes;
        self
    }

    /// Uses one plain system call for each datagram, as on systems without batched ones. Default:
    /// whatever the system can.
    #[must_use]
    pub const fn portable_io(mut self, portable: bool) -> Self {
        self.portable = portable;
        self
    }

    /// A slow fact others can read about this peer, such as the address of a service.
    #[must_use]
    pub fn fact(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.facts.push((key.into(), value.into()));
        self
    }

    /// Goes on where an earlier process was that had [saved](crate::Cache::save_to) a cache to this file: what was published
    /// since is fetched, so that the cache can be [restored](crate::Cache::restore_from), which the peer waits for, five seconds at most,
    /// before it joins. Once for each file. One that is not there
    /// is left out, as at the first start, and so is one that can't be read, with a warning.
    #[must_use]
    pub fn resume(mut self, file: impl Into<PathBuf>) -> Self {
        self.resume.push(file.into());
        self
    }

    /// Has the caches of a [mesh of one](Mesh::standalone) take `now` for the time since some moment, which must never fall: for
    /// tests of what expires. Others take the system's, whatever this says.
    ///
    /// ```
    /// # use std::sync::Arc; use std::sync::atomic::{AtomicU64, Ordering::SeqCst}; use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let seconds = Arc::new(AtomicU64::new(0));
    /// let now = Arc::clone(&seconds);
    /// let mesh = weft::Mesh::standalone("shop").clock(move || Duration::from_secs(now.load(SeqCst)));
    /// let mesh = mesh.start().await?;
    /// let users = mesh.cache_builder("users").time_to_live(Duration::from_secs(60)).build()?;
    /// users.reserve("ann").fill(7);
    /// seconds.store(59, SeqCst);
    /// assert_eq!(users.get("ann"), Some(7));
    /// seconds.store(61, SeqCst);
    /// assert_eq!(users.get("ann"), None);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn clock(mut self, now: impl Fn() -> Duration + Send + Sync + 'static) -> Self {
        self.time = TimeSource::new(move || u64::try_from(now().as_nanos()).unwrap_or(u64::MAX));
        self
    }

    /// Starts the mesh: binds, and looks for others in the background.
    ///
    /// # Errors
    /// [`StartError`]: a setting is wrong, or the system refuses. Unreachable or unresolvable seeds
    /// are no error: they are tried for ever, and [`Mesh::status`] warns.
    pub async fn start(self) -> Result<Mesh, StartError> {
        let cluster = ClusterName::new(&self.cluster)?;
        let hasher = cluster.key_hasher();
        net::at_forks(coherence::before_fork, coherence::after_fork, coherence::forked);
        if self.standalone {
            let registry = Arc::new(Registry::new(Horizon::alone()).with_time(self.time));
            return Ok(Mesh::assemble(None, registry, hasher, cluster, default_name()?, false));
        }
        let mut registry = Registry::new(Horizon::unproven());
        registry.scopes = Scopes::new(self.scopes.clone());
        let registry = Arc::new(registry);
        let (resume, errors) = coherence::marks_of(&self.resume, &hasher);
        for error in errors {
            log::warn!("what an earlier process had is lost: {error}");
        }
        if let Some(marks) = &resume {
            registry.resumption().resume(marks.clone());
        }
        let mut settings = self.settings(cluster.clone(), &registry)?;
        settings.node.resume = resume;
        let name = settings.node.name.to_string();
        let expects_peers = !settings.seeds.is_empty() || settings.multicast.is_some();
        let running = Running::start(settings, Arc::clone(&registry)).await?;
        Ok(Mesh::assemble(Some(running), registry, hasher, cluster, name, expects_peers))
    }

    fn settings(
        self,
        mut cluster: ClusterName,
        registry: &Registry,
    ) -> Result<Settings, StartError> {
        let region = Label::new(self.region).map_err(|e| InvalidName { what: "region", ..e })?;
        if self.separate_regions {
            if region.as_str().is_empty() {
                return Err(StartError::NoRegion);
            }
            cluster = cluster.of_region(&region);
            registry.token_requests().set_region(region.clone());
        }
        let within = |what, value, min, max| {
            if (min..=max).contains(&value) {
                Ok(value)
            } else {
                Err(StartError::Range { what, value, min, max })
            }
        };
        let seeds: Result<Vec<_>, InvalidSeed> =
            self.seeds.iter().map(|seed| seed.parse()).collect();
        let outside = |ip: IpAddr| !ip.is_loopback();
        let keys = Keyring::new(self.keys)?;
        if outside(self.bind.ip()) && !self.insecure && keys.is_empty() {
            return Err(StartError::Insecure(self.bind));
        }
        if self.advertise.is_some_and(|addr| addr.ip().is_unspecified()) {
            return Err(AdvertiseError::Unspecified.into());
        }
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let mut facts = vec![("version".to_owned(), version)];
        facts.extend(self.facts);
        let name = PeerName::new(self.name.map_or_else(default_name, Ok)?)?;
        // Address and lifetime are not known before the start, which puts them in.
        let node = NodeConfig {
            keys,
            region,
            zone: Label::new(self.zone).map_err(|e| InvalidName { what: "zone", ..e })?,
            horizon: self.horizon,
            log_bytes: within("log_bytes", self.log_bytes, LOG_BYTES_MIN, 1 << 36)?,
            packet_bytes_max: within(
                "packet_bytes_max",
                self.packet_bytes_max,
                PACKET_BYTES_SAFE,
                PACKET_BYTES_MAX,
            )?,
            ..NodeConfig::new(cluster, name, self.bind, Boot(0))
        };
        Ok(Settings {
            node,
            bind: self.bind,
            advertise: self.advertise,
            seeds: seeds?,
            multicast: self.multicast,
            queue_capacity: within("queue_capacity", self.queue_capacity, 16, 1 << 24)?,
            watch_batches: within("watch_capacity", self.watch_batches, 16, 1 << 20)?,
            socket_buffer: within("socket_buffer", self.socket_buffer, 4_096, 1 << 30)?,
            portable: self.portable,
            facts,
        })
    }
}
