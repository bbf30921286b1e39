//! [`MeshBuilder`]: configuration, validation and startup of a peer.

mod environment;
mod placement;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use weft_cache::{Horizon, TimeSource};
use weft_proto::event::NodeConfig;
use weft_proto::horizon::{HorizonConfig, Policy};
use weft_proto::id::{Boot, ClusterName, InvalidName, Label, PeerName};
use weft_proto::key::{Key, Keyring};
use weft_proto::limits::{LOG_BYTES_DEFAULT, LOG_BYTES_MIN, PACKET_BYTES_MAX, PACKET_BYTES_SAFE};

use self::placement::Program;
use super::Mesh;
use super::plan::Plan;
use super::profile::Profile;
use super::readiness::Readiness;
use crate::broker::{Broker, DynBroker};
use crate::cache::resume_from;
use crate::inspect::Service;
use crate::net::AdvertiseError;
use crate::registry::Registry;
use crate::run::{self, Multicast, Settings, StartError, random_bytes};
use crate::runtime::Runtime;
use crate::seeds::Seed;
#[cfg(feature = "strong")]
use crate::services::VoterSettings;
use crate::setting::value;
use crate::setting::variables::InvalidSetting;
use crate::station::Capacities;
use crate::types::{FailureDetector, MeshTiers, Scope, Scopes, Tier};
use crate::view::{HealthRules, HorizonPolicy};

/// The default UDP port for mesh traffic.
pub const DEFAULT_PORT: u16 = crate::seeds::DEFAULT_PORT;
/// The default for [`MeshBuilder::queue_capacity`], in records.
///
/// At 32 bytes per record, a full queue takes 2 MiB.
pub const QUEUE_RECORDS_DEFAULT: usize = 65_536;
/// The default for [`MeshBuilder::watch_capacity`], in batches.
pub const WATCH_BATCHES_DEFAULT: usize = 4_096;
/// The default for [`MeshBuilder::socket_buffer`], in bytes.
pub const SOCKET_BUFFER_DEFAULT: usize = 4 * 1024 * 1024;

/// Configures and starts a [`Mesh`].
///
/// Created by [`Mesh::builder`] or [`Mesh::standalone`]. Every setting has a default, and settings
/// are validated by [`start`](MeshBuilder::start). A standalone mesh uses only the name, region,
/// zone, scopes, tiers, voter settings and [`clock`](MeshBuilder::clock). It names any other
/// setting in a warning, which is logged and shown in [`Mesh::status`].
///
/// # Examples
///
/// ```no_run
/// # async fn example() -> Result<(), weft::StartError> {
/// // On several hosts: WEFT_SEED=web-1,web-2 WEFT_KEY_FILE=weft.key
/// let mesh = weft::Mesh::builder("shop").env().start().await?;
/// mesh.ready().await;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct MeshBuilder {
    cluster: String,
    standalone: bool,
    name: Option<String>,
    bind: SocketAddr,
    /// Whether `bind` was set, even if to its default.
    has_bind: bool,
    /// Set if Weft chooses the address.
    program: Option<Program>,
    /// The problems of the variables that a Python worker does not obey.
    ignored_variables: Vec<String>,
    /// Whether `WEFT_BROKER` is set.
    expects_broker: bool,
    invalid_variable: Option<InvalidSetting>,
    invalid_key_file: Option<InvalidSetting>,
    advertise: Option<SocketAddr>,
    seeds: Vec<String>,
    min_members: usize,
    multicast: Option<Multicast>,
    broker: Option<DynBroker>,
    starts_during_outage: bool,
    region: String,
    separate_regions: bool,
    scopes: Vec<Scope>,
    tiers: MeshTiers,
    zone: String,
    insecure: bool,
    keys: Vec<Key>,
    horizon: HorizonConfig,
    failure_detector: FailureDetector,
    probe_interval: Option<Duration>,
    send_interval: Duration,
    health_rules: HealthRules,
    log_bytes: usize,
    queue_capacity: usize,
    watch_batches: usize,
    socket_buffer: usize,
    packet_bytes_max: usize,
    portable: bool,
    metadata: Vec<(String, String)>,
    resume: Vec<PathBuf>,
    source_dirs: Vec<PathBuf>,
    fetch_log: bool,
    time: Option<TimeSource>,
    #[cfg(feature = "strong")]
    voter: VoterSettings,
}

/// Returns the host name followed by a random number.
///
/// A process ID would not be unique: IDs start at 1 in every container, and containers on the
/// host's network also share its name.
fn default_name() -> Result<String, StartError> {
    let system = rustix::system::uname();
    let host = system.nodename().to_string_lossy();
    let host: String = host.chars().filter(char::is_ascii_graphic).take(50).collect();
    let host = if host.is_empty() { "peer".to_owned() } else { host };
    Ok(format!("{host}-{:08x}", u32::from_le_bytes(random_bytes()?)))
}

const fn node_policy(policy: HorizonPolicy) -> Policy {
    match policy {
        HorizonPolicy::Available => Policy::Available,
        HorizonPolicy::Strict => Policy::Strict,
    }
}

impl MeshBuilder {
    pub(super) fn new(cluster: String, standalone: bool) -> Self {
        Self {
            cluster,
            standalone,
            name: None,
            bind: SocketAddr::from((Ipv4Addr::LOCALHOST, DEFAULT_PORT)),
            has_bind: false,
            program: None,
            ignored_variables: Vec::new(),
            expects_broker: false,
            invalid_variable: None,
            invalid_key_file: None,
            advertise: None,
            seeds: Vec::new(),
            min_members: 1,
            multicast: None,
            broker: None,
            starts_during_outage: false,
            region: String::new(),
            separate_regions: false,
            scopes: Vec::new(),
            tiers: MeshTiers::default(),
            zone: String::new(),
            insecure: false,
            keys: Vec::new(),
            horizon: HorizonConfig::default(),
            failure_detector: FailureDetector::default(),
            probe_interval: None,
            send_interval: Duration::ZERO,
            health_rules: HealthRules::default(),
            log_bytes: LOG_BYTES_DEFAULT,
            queue_capacity: QUEUE_RECORDS_DEFAULT,
            watch_batches: WATCH_BATCHES_DEFAULT,
            socket_buffer: SOCKET_BUFFER_DEFAULT,
            packet_bytes_max: PACKET_BYTES_MAX,
            portable: false,
            metadata: Vec::new(),
            resume: Vec::new(),
            source_dirs: Vec::new(),
            fetch_log: false,
            time: None,
            #[cfg(feature = "strong")]
            voter: VoterSettings::default(),
        }
    }

    /// Sets this peer's name, which should be unique in the cluster and stable across restarts.
    ///
    /// The name must be 1 to 64 printable ASCII characters without spaces. It defaults to the host
    /// name plus a random number, which changes on every start.
    ///
    /// If two live processes have the same name, the older one appends `~` and a number to its
    /// name, and both report a warning in [`Mesh::status`].
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Sets the UDP address to bind. Defaults to `127.0.0.1:7946`, except with [`env`](Self::env).
    ///
    /// Port 0 selects a free port. A non-loopback address requires a [`key`](Self::key) or
    /// [`insecure`](Self::insecure).
    #[must_use]
    pub const fn bind(mut self, addr: SocketAddr) -> Self {
        (self.bind, self.has_bind) = (addr, true);
        self
    }

    /// Sets the address that other peers use to reach this one, for example behind NAT.
    ///
    /// Port 0 stands for the bound port. Defaults to the bound address or, if that is a wildcard,
    /// to an address of one of the host's interfaces.
    #[must_use]
    pub const fn advertise(mut self, addr: SocketAddr) -> Self {
        self.advertise = Some(addr);
        self
    }

    /// Adds a seed: the address of a peer to contact in order to join the mesh.
    ///
    /// A seed has one of these forms:
    ///
    /// - `host`, `ip` or `[ipv6]`: every peer on that host's ports 7946 to 8010. All addresses of a
    ///   name are used, and it is resolved again every 30 seconds.
    /// - The same with `:port`: only the peer on that port.
    /// - `file:PATH`. The file lists one seed per line and is read again every 30 seconds.
    ///
    /// While the peer has no other live member, it repeats both every second. It also retries
    /// sooner while a seed has never resolved.
    ///
    /// Until it has met another peer, a peer that is not itself a seed empties its caches twice a
    /// second, because it may be missing invalidations.
    ///
    /// Call this once per seed; up to 256 are used. Seeds do not have to be running yet.
    #[doc(alias("join", "bootstrap"))]
    #[must_use]
    pub fn seed(mut self, seed: impl Into<String>) -> Self {
        self.seeds.push(seed.into());
        self
    }

    /// Adds several [seeds](Self::seed).
    #[must_use]
    pub fn seeds<S: Into<String>>(mut self, seeds: impl IntoIterator<Item = S>) -> Self {
        self.seeds.extend(seeds.into_iter().map(Into::into));
        self
    }

    /// Sets how many live members, including this peer, it needs to become [ready](Mesh::ready)
    /// and to [serve replicated namespaces](Mesh::replica_refusal).
    ///
    /// Defaults to 1, so a peer with the wrong seeds, key or cluster name becomes ready alone after
    /// ten seconds. Losing members after the minimum was reached does not make the peer unready.
    /// A deployment that starts each peer only when the previous one is ready cannot start with a
    /// minimum above 1.
    #[doc(alias("quorum", "bootstrap_expect"))]
    #[must_use]
    pub const fn min_members(mut self, members: usize) -> Self {
        self.min_members = members;
        self
    }

    /// Enables peer discovery and record delivery by IP multicast. Disabled by default.
    ///
    /// Multicast is used for the peers that confirm receiving it, and unicast for the rest. If the
    /// network does not carry multicast, discovery relies on seeds. [`Mesh::status`] shows how many
    /// members multicast reaches.
    #[must_use]
    pub fn multicast(mut self, multicast: Multicast) -> Self {
        self.multicast = Some(multicast);
        self
    }

    /// Runs the mesh over a message [broker](crate::broker) instead of UDP.
    ///
    /// Peers with the same cluster name find each other through the broker, and open no port. All
    /// peers of a mesh must use the same broker, so [`bind`](Self::bind),
    /// [`advertise`](Self::advertise), [`seed`](Self::seed) and [`multicast`](Self::multicast) are
    /// errors. A broker on another host requires a [`key`](Self::key) or
    /// [`insecure`](Self::insecure).
    ///
    /// [`start`](Self::start) fails if the broker rejects the peer, or cannot be reached in about
    /// five seconds. A running peer reconnects indefinitely. While it is disconnected, it declares
    /// no member down and its [horizon](Mesh::horizon) stops, so reads with a staleness bound miss.
    ///
    /// Members have synthetic IPv6 addresses, which name their channels and change on restart.
    /// After a burst of invalidations, further ones wait for up to 4 ms unless they have high
    /// priority. A peer queues at most 4 MiB in each direction, and drops outgoing packets after
    /// 250 ms or while disconnected. It probes the broker four times a second, and its timeouts
    /// grow with the broker's latency. It has no horizon until it has met another peer.
    #[doc(alias("redis", "nats", "kafka", "transport"))]
    #[must_use]
    pub fn broker(mut self, broker: impl Broker) -> Self {
        self.broker = Some(DynBroker::new(broker));
        self
    }

    /// Lets [`start`](Self::start) succeed while the [broker](Self::broker) is unreachable. Disabled
    /// by default. A rejected password or certificate is still an error.
    ///
    /// Until it has reached the broker, the peer is not [ready](Mesh::ready), serves no replicated
    /// values, and reports the cause in its status.
    #[must_use]
    pub const fn start_during_outage(mut self, start: bool) -> Self {
        self.starts_during_outage = start;
        self
    }

    /// Makes this peer's [region](Self::region) a separate mesh.
    ///
    /// The peer never joins peers of other regions, even if they are among its seeds. Gateways
    /// forward records between regions; see `Gateway`, which requires the `regions` feature. Set
    /// this on all peers of a region or on none. By default, all regions form one mesh.
    #[must_use]
    pub const fn separate_regions(mut self) -> Self {
        self.separate_regions = true;
        self
    }

    /// Adds a rule that limits the regions to which this peer's changes of some keys are forwarded.
    ///
    /// By default, invalidations and writes go to all regions, provided that gateways forward the
    /// namespace. Call this once per rule. The most specific rule that matches a key applies; among
    /// equally specific rules, the first one does.
    ///
    /// Tag, prefix, pattern and cascading invalidations go to every region that any key of the
    /// namespace can go to. Leases, messages and [replicated](crate::Replicated) values go to all
    /// regions.
    #[must_use]
    pub fn scope(mut self, scope: Scope) -> Self {
        self.scopes.push(scope);
        self
    }

    /// Sets the [`Tier`] of keys whose policy and cache set none.
    ///
    /// By default it is [`Tier::Async`] in caches with a [push](crate::CacheBuilder::push) codec
    /// and [`Tier::Lazy`] in the others, which also treat `Async` and `Auto` as `Lazy`.
    #[must_use]
    pub const fn default_tier(mut self, tier: Tier) -> Self {
        self.tiers.default = Some(tier);
        self
    }

    /// Sets whether this peer's cache writes may use [`Tier::Immediate`]. Defaults to `true`.
    ///
    /// If not, such a write fails with [`TierDisabled`](crate::PublishError::TierDisabled) before
    /// it begins. Explicit waits, such as [`acked`](crate::Invalidate::acked), are not affected.
    #[must_use]
    pub const fn allow_sync(mut self, is_allowed: bool) -> Self {
        self.tiers.allows_sync = is_allowed;
        self
    }

    /// Sets whether this peer's cache writes may use [`Tier::Async`]. Defaults to `true`.
    ///
    /// If not, such a write fails with [`TierDisabled`](crate::PublishError::TierDisabled) before
    /// it begins, and [`Tier::Auto`] always chooses [`Tier::Lazy`]. Invalidations and
    /// [replicated](crate::Replicated) values are not affected.
    #[must_use]
    pub const fn allow_async(mut self, is_allowed: bool) -> Self {
        self.tiers.allows_async = is_allowed;
        self
    }

    /// Sets the region that this peer is in, a name of up to 27 bytes. Unset by default.
    ///
    /// The region is only a label unless [`separate_regions`](Self::separate_regions) is set.
    #[must_use]
    pub fn region(mut self, region: impl Into<String>) -> Self {
        self.region = region.into();
        self
    }

    /// Sets the availability zone that this peer is in, a name of up to 27 bytes. Unset by default.
    #[must_use]
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.zone = zone.into();
        self
    }

    /// Adds a shared key that encrypts and authenticates mesh traffic.
    ///
    /// Only peers that have the key can join. By default there is no key, and packets are neither
    /// encrypted nor authenticated.
    ///
    /// Call this up to four times to build a keyring. The first key encrypts outgoing packets and
    /// all keys are accepted on incoming ones, so keys can be rotated one peer at a time. Generate
    /// a key with [`new_key`](crate::new_key), or parse a [`Key`] from text. To rotate keys
    /// without a restart, see [`Mesh::add_key`].
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let key: weft::Key = weft::new_key()?.to_text().parse()?;
    /// let mesh = weft::Mesh::builder("shop").bind("127.0.0.1:0".parse()?).key(key.clone()).start().await?;
    /// assert_eq!(mesh.status().keys, [key.id()]);
    /// # Ok(()) }
    /// ```
    #[doc(alias = "encryption")]
    #[must_use]
    pub fn key(mut self, key: Key) -> Self {
        self.keys.push(key);
        self
    }

    /// Allows a non-loopback address or a remote broker without a [`key`](Self::key). Defaults to
    /// `false`.
    ///
    /// Anyone on the network can then read and forge invalidations.
    #[must_use]
    pub const fn insecure(mut self, insecure: bool) -> Self {
        self.insecure = insecure;
        self
    }

    /// Sets whether the [horizon](Mesh::horizon) waits for peers that have been declared down.
    ///
    /// This decides whether [`max_staleness`](crate::CacheBuilder::max_staleness) holds during a
    /// partition. Defaults to [`HorizonPolicy::Available`], under which the bound covers only
    /// reachable peers.
    #[must_use]
    pub const fn horizon_policy(mut self, policy: HorizonPolicy) -> Self {
        self.horizon.policy = node_policy(policy);
        self
    }

    /// Sets how long the horizon keeps waiting for a peer after it has been declared down.
    ///
    /// Applies only under [`HorizonPolicy::Available`]. Defaults to 5 seconds.
    #[must_use]
    pub const fn horizon_grace(mut self, grace: Duration) -> Self {
        self.horizon.grace = grace;
        self
    }

    /// Sets the timings of the failure detector. Defaults to [`FailureDetector::Lan`].
    ///
    /// No other timeout depends on the profile. The [`horizon_grace`](Self::horizon_grace) starts
    /// when a peer is declared down, so a slower profile lets a crash hold back the horizon longer.
    #[must_use]
    pub const fn failure_detector(mut self, profile: FailureDetector) -> Self {
        self.failure_detector = profile;
        self
    }

    /// Sets how often this peer probes one member, overriding the
    /// [profile](Self::failure_detector). Must be between 100 ms and 10 s.
    ///
    /// A probe must complete within the interval, so use at least four times the longest round
    /// trip. A longer interval sends fewer packets and detects a crash later. The time that a
    /// suspected peer has to respond does not change.
    #[doc(alias = "heartbeat")]
    #[must_use]
    pub const fn probe_interval(mut self, interval: Duration) -> Self {
        self.probe_interval = Some(interval);
        self
    }

    /// Sets the least time between the packets that carry this peer's records. Defaults to zero,
    /// which sends them without waiting. Must be at most 100 ms.
    ///
    /// Records that follow a packet within the interval share the next one. This saves CPU time and
    /// bytes on every peer, but other peers serve an old value for up to the interval longer, and a
    /// crash loses the records that are held back. Their horizons wait for those records, so
    /// keep the interval well below any staleness bound.
    ///
    /// A record is not delayed if none was sent in the last interval, if it has high priority, or
    /// if a caller waits for it: for acknowledgements, a consistency token, a replicated write or
    /// the peer's departure. A publish queue that is half full also ends the wait.
    #[doc(alias("linger", "batching"))]
    #[must_use]
    pub const fn send_interval(mut self, interval: Duration) -> Self {
        self.send_interval = interval;
        self
    }

    /// Sets the thresholds for waits for other regions, beyond which the peer is
    /// [unhealthy](Mesh::health). They apply to the waits of the last five minutes.
    ///
    /// # Examples
    ///
    /// ```
    /// let mut rules = weft::HealthRules::default();
    /// rules.success_rate = 0.99;
    /// let builder = weft::Mesh::builder("shop").health_rules(rules);
    /// ```
    #[must_use]
    pub const fn health_rules(mut self, rules: HealthRules) -> Self {
        self.health_rules = rules;
        self
    }

    /// Sets the maximum size of the repair log in bytes.
    ///
    /// The log keeps recent records from all peers in memory, for retransmission to peers that
    /// missed them. A peer that is disconnected for longer than the logs cover flushes the affected
    /// parts of its caches instead. Records older than one hour are evicted regardless of size.
    ///
    /// Defaults to 64 MiB. Must be between 1 MiB and 64 GiB.
    #[must_use]
    pub const fn log_bytes(mut self, bytes: usize) -> Self {
        self.log_bytes = bytes;
        self
    }

    /// Sets the capacity of the publish queue in records. Publishers wait while it is full.
    ///
    /// Defaults to 65,536. Must be between 16 and 16,777,216.
    #[must_use]
    pub const fn queue_capacity(mut self, records: usize) -> Self {
        self.queue_capacity = records;
        self
    }

    /// Sets the number of recent batches that are buffered for watchers.
    ///
    /// A [`Watch`](crate::Watch) that falls further behind catches up from the repair log. A
    /// [`BatchWatch`](crate::watch::BatchWatch) misses the batches instead. Defaults to 4,096. Must be
    /// between 16 and 1,048,576.
    #[must_use]
    pub const fn watch_capacity(mut self, batches: usize) -> Self {
        self.watch_batches = batches;
        self
    }

    /// Sets the size in bytes to request for each of the socket's receive and send buffers.
    ///
    /// Defaults to 4 MiB. Must be between 4 KiB and 1 GiB. The operating system may grant less;
    /// [`Mesh::status`] reports the actual sizes.
    #[must_use]
    pub const fn socket_buffer(mut self, bytes: usize) -> Self {
        self.socket_buffer = bytes;
        self
    }

    /// Sets the maximum UDP payload size in bytes.
    ///
    /// Payloads above 1,200 bytes are used only once the network path is known to carry them.
    /// Defaults to 1,472. Must be between 1,200 and 1,472.
    #[doc(alias = "mtu")]
    #[must_use]
    pub const fn packet_bytes_max(mut self, bytes: usize) -> Self {
        self.packet_bytes_max = bytes;
        self
    }

    /// Forces one plain system call per datagram, as on platforms without batched socket I/O.
    ///
    /// Defaults to `false`, which uses batched calls where they are available.
    #[must_use]
    pub const fn portable_io(mut self, portable: bool) -> Self {
        self.portable = portable;
        self
    }

    /// Adds a metadata entry that other peers can read in [`Member::facts`](crate::status::Member::facts).
    ///
    /// Use it for information such as a service address. Metadata spreads by gossip and can take
    /// tens of seconds to arrive. A key is 1 to 64 printable ASCII characters without spaces, and a
    /// value is at most 1,024 bytes. A peer can have 256 entries, including the built-in `version`
    /// and `weft.replicated`, which lists the namespaces that it replicates.
    #[doc(alias = "metadata")]
    #[must_use]
    pub fn fact(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.metadata.push((key.into(), value.into()));
        self
    }

    /// Prepares a warm restart from a [`Cache::save_to`](crate::Cache::save_to) snapshot.
    ///
    /// The peer fetches the records published since the snapshot was saved, so that
    /// [`Cache::restore_from`](crate::Cache::restore_from) can skip the entries that have been
    /// invalidated. It waits up to five seconds for the restore before it joins the mesh.
    ///
    /// Call this once per snapshot file. A missing file is ignored, as on a first start. An
    /// unreadable file, or one older than twelve hours, is ignored with a logged warning.
    #[must_use]
    pub fn resume(mut self, file: impl Into<PathBuf>) -> Self {
        self.resume.push(file.into());
        self
    }

    /// Sets a directory in which this peer remembers, across restarts, which database tables the
    /// mesh's agents follow. There is none by default.
    ///
    /// Every peer reports a `[[source]]` that has lost its follower as `source_unfollowed`. For
    /// that finding to outlast a restart of all peers, one of them needs such a directory. See
    /// `docs/guide/postgres.md`.
    ///
    /// The directory is created once the mesh has a source, and processes of one user can share it.
    /// Each call adds a copy. A failure to read or write one is logged, and a stalled disk delays
    /// [`Mesh::leave`] by up to a second.
    #[must_use]
    pub fn remember_sources(mut self, directory: impl Into<PathBuf>) -> Self {
        self.source_dirs.push(directory.into());
        self
    }

    /// Fetches every record in the other peers' repair logs when joining. Disabled by default.
    ///
    /// A joining peer normally skips the past records of streams that have more than 4,096. Enable
    /// this if a watcher on this peer must [resume](crate::WatchFilter::after) from a time before
    /// the peer started. Joining then transfers up to [`log_bytes`](Self::log_bytes), and records
    /// that the logs have already evicted cause flushes. A [warm restart](Self::resume) takes
    /// precedence, and fetches only the records since its snapshot.
    #[must_use]
    pub const fn fetch_log(mut self, fetch: bool) -> Self {
        self.fetch_log = fetch;
        self
    }

    /// Makes this peer a voter of [strong mode](crate::strong), and names the group's first voters.
    ///
    /// Give the same list to each of them, together with a [`strong_dir`](Self::strong_dir). It
    /// must include this peer's [`name`](Self::name). The group forms once all of them run, and
    /// the list is ignored afterwards. Three voters tolerate the loss of one, and five the loss of
    /// two. Other peers need no settings. With [separate regions](Self::separate_regions), each
    /// region has its own group.
    ///
    /// A voter with an empty directory that meets an existing group replaces the member of its own
    /// name, or else waits to be added.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(key: weft::Key) -> Result<(), Box<dyn std::error::Error>> {
    /// let mesh = weft::Mesh::builder("shop")
    ///     .name("a")
    ///     .bind("0.0.0.0:7946".parse()?)
    ///     .seeds(["b.internal:7946", "c.internal:7946"])
    ///     .key(key)
    ///     .voters(["a", "b", "c"])
    ///     .strong_dir("/var/lib/weft")
    ///     .start()
    ///     .await?;
    /// # Ok(()) }
    /// ```
    #[cfg(feature = "strong")]
    #[doc(alias = "raft")]
    #[must_use]
    pub fn voters<S: Into<String>>(mut self, names: impl IntoIterator<Item = S>) -> Self {
        self.voter.voters = names.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the directory in which this [voter](Self::voters) stores its log and state.
    ///
    /// The directory is created if necessary, and locked while the peer runs. Never restore it from
    /// a copy: start the voter with an empty directory instead, or see
    /// [`recover`](crate::strong::recover).
    #[cfg(feature = "strong")]
    #[must_use]
    pub fn strong_dir(mut self, path: impl Into<PathBuf>) -> Self {
        self.voter.dir = Some(path.into());
        self
    }

    /// Replaces the clock of a [standalone](Mesh::standalone) mesh, for testing expiry.
    ///
    /// `now` returns the time elapsed since an arbitrary starting point, and must never decrease. A
    /// networked mesh uses the system clock, and warns if this is set.
    ///
    /// # Examples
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
        let nanos = move || u64::try_from(now().as_nanos()).unwrap_or(u64::MAX);
        self.time = Some(TimeSource::new(nanos));
        self
    }

    /// Binds the socket and starts the peer, which then looks for other peers in the background.
    ///
    /// This does not wait for the peer to join. Await [`Mesh::ready`] before serving traffic.
    ///
    /// # Errors
    ///
    /// Returns a [`StartError`] if a setting is invalid, an operating system call fails or the
    /// [`broker`](Self::broker) cannot be used. Seeds
    /// that are unreachable or do not resolve are not an error: they are retried indefinitely and
    /// reported as warnings in [`Mesh::status`].
    pub async fn start(self) -> Result<Mesh, StartError> {
        self.check_environment()?;
        let Some(program) = self.program else { return self.start_as_set().await };
        // Boxed, because it holds several copies of the builder.
        let started = Box::pin(self.start_placed(program)).await;
        match program {
            Program::Service => started.map_err(environment::name_variable),
            Program::Agent(_) | Program::Worker(_) => started,
        }
    }

    async fn start_as_set(self) -> Result<Mesh, StartError> {
        let cluster = ClusterName::new(&self.cluster)?;
        run::register_fork_handlers();
        self.health_rules.validate()?;
        let profile = self.profile()?;
        #[cfg(feature = "strong")]
        if let Some((voter, disk)) = self.voter.clone().open(&profile.name, self.standalone).await?
        {
            let mesh = self.start_peer(cluster, profile).await?;
            if let Err(error) = mesh.inner.strong.start_voter(voter, disk) {
                mesh.leave().await;
                return Err(StartError::Thread(error));
            }
            mesh.annotate_voter();
            return Ok(mesh);
        }
        self.start_peer(cluster, profile).await
    }

    async fn start_peer(self, cluster: ClusterName, profile: Profile) -> Result<Mesh, StartError> {
        if self.standalone {
            let registry = Registry::new(Horizon::alone());
            let registry =
                self.configure(registry.with_time(self.time.clone().unwrap_or_default()));
            return Ok(Mesh::from_parts(None, registry, cluster, profile, Readiness::default()));
        }
        let plan = self.plan(cluster, profile, Registry::networked())?;
        let diagnostics = Service::register(&plan.registry);
        let (running, tasks) =
            run::start(plan.settings.clone(), Arc::clone(&plan.registry)).await?;
        let mesh = plan.into_mesh(running);
        mesh.serve_diagnostics(diagnostics, &Runtime::tokio(Some(tasks)));
        Ok(mesh)
    }

    fn configure(&self, mut registry: Registry) -> Arc<Registry> {
        (registry.scopes, registry.tiers) = (Scopes::new(self.scopes.clone()), self.tiers);
        Arc::new(registry)
    }

    fn plan(
        self,
        cluster: ClusterName,
        profile: Profile,
        registry: Registry,
    ) -> Result<Plan, StartError> {
        let (registry, health_rules) = (self.configure(registry), self.health_rules);
        let resume = resume_from(registry.resumption(), &self.resume, &cluster.key_hasher());
        // Resuming from no positions fetches every stream from its start.
        let resume = resume.or_else(|| self.fetch_log.then(Default::default));
        let mut settings = self.settings(cluster.clone(), &profile, &registry)?;
        settings.node.resume = resume;
        Ok(Plan { settings, registry, cluster, profile, health_rules })
    }

    /// Validates the settings of a simulated peer.
    ///
    /// # Panics
    /// Panics if they are invalid, or need something that the simulator lacks.
    #[cfg(feature = "sim")]
    pub(crate) fn plan_simulated(self, registry: Registry) -> Plan {
        assert!(!self.standalone, "a standalone mesh cannot be simulated; use `Mesh::builder`");
        assert!(self.broker.is_none(), "a broker cannot be simulated; use seeds");
        assert!(self.resume.is_empty(), "`resume` cannot be simulated; remove it");
        assert!(self.source_dirs.is_empty(), "`remember_sources` cannot be simulated; remove it");
        let plan = || {
            self.check_environment()?;
            self.health_rules.validate()?;
            let (cluster, profile) = (ClusterName::new(&self.cluster)?, self.profile()?);
            self.plan(cluster, profile, registry)
        };
        plan().unwrap_or_else(|error| panic!("cannot start the simulated peer: {error}"))
    }

    /// Returns the peer's name, which a simulated peer needs in order to run the same each time.
    #[cfg(feature = "sim")]
    pub(crate) fn configured_name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    #[cfg(all(feature = "sim", feature = "strong"))]
    pub(crate) fn configured_voters(&self) -> Vec<String> {
        self.voter.voters.clone()
    }

    fn profile(&self) -> Result<Profile, StartError> {
        let name = PeerName::new(self.name.clone().map_or_else(default_name, Ok)?)?.to_string();
        let region = Label::new(&self.region).map_err(|e| InvalidName { what: "region", ..e })?;
        let zone = Label::new(&self.zone).map_err(|e| InvalidName { what: "zone", ..e })?;
        let warning = if self.standalone {
            Profile::warn("standalone", &self.network_settings())
        } else if !self.ignored_variables.is_empty() {
            let problems = self.ignored_variables.join("; ");
            Some(Profile::log(format!("some variables have no effect: {problems}")))
        } else {
            Profile::warn("networked", self.time.as_ref().map(|_| "clock").as_slice())
        };
        Ok(Profile { name, region, zone, warning })
    }

    /// Returns the names of the settings that were changed and that only a networked mesh uses.
    fn network_settings(&self) -> Vec<&'static str> {
        let default = Self::new(String::new(), true);
        let settings = [
            ("bind", self.bind != default.bind),
            ("advertise", self.advertise.is_some()),
            ("seed", !self.seeds.is_empty()),
            ("multicast", self.multicast.is_some()),
            ("broker", self.broker.is_some()),
            ("min_members", self.min_members != default.min_members),
            ("separate_regions", self.separate_regions),
            ("key", !self.keys.is_empty()),
            ("insecure", self.insecure),
            ("horizon_policy", self.horizon.policy != default.horizon.policy),
            ("horizon_grace", self.horizon.grace != default.horizon.grace),
            ("failure_detector", self.failure_detector != default.failure_detector),
            ("probe_interval", self.probe_interval.is_some()),
            ("send_interval", !self.send_interval.is_zero()),
            ("health_rules", self.health_rules != default.health_rules),
            ("log_bytes", self.log_bytes != default.log_bytes),
            ("queue_capacity", self.queue_capacity != default.queue_capacity),
            ("watch_capacity", self.watch_batches != default.watch_batches),
            ("socket_buffer", self.socket_buffer != default.socket_buffer),
            ("packet_bytes_max", self.packet_bytes_max != default.packet_bytes_max),
            ("portable_io", self.portable),
            ("fact", !self.metadata.is_empty()),
            ("resume", !self.resume.is_empty()),
            ("remember_sources", !self.source_dirs.is_empty()),
            ("fetch_log", self.fetch_log),
        ];
        settings.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect()
    }

    /// Checks that the other settings suit the broker, if there is one.
    fn check_broker(&self) -> Result<(), StartError> {
        let Some(broker) = &self.broker else { return Ok(()) };
        let is_udp = |name: &&str| ["bind", "advertise", "seed", "multicast"].contains(name);
        if let Some(name) = self.network_settings().into_iter().find(is_udp) {
            return Err(StartError::BrokerConflict(name));
        }
        if !broker.is_local && !self.insecure && self.keys.is_empty() {
            return Err(StartError::InsecureBroker(broker.address.clone()));
        }
        Ok(())
    }

    fn settings(
        self,
        mut cluster: ClusterName,
        profile: &Profile,
        registry: &Registry,
    ) -> Result<Settings, StartError> {
        self.check_broker()?;
        let region = profile.region.clone();
        if self.separate_regions {
            if region.as_str().is_empty() {
                return Err(StartError::NoRegion);
            }
            cluster = cluster.of_region(&region);
            registry.mailbox().set_region(region.clone());
        }
        let check_range = |what, value, min, max| {
            if (min..=max).contains(&value) {
                Ok(value)
            } else {
                Err(StartError::Range { what, value, min, max })
            }
        };
        let mut seeds: Vec<Seed> =
            self.seeds.iter().map(|seed| seed.parse()).collect::<Result<_, _>>()?;
        if let Some(Program::Worker(_)) = self.program {
            seeds.iter_mut().for_each(|seed| seed.is_range = true);
        }
        let prefers_first_port = !self.has_bind
            && self.bind.ip().is_unspecified()
            && self.advertise.is_none()
            && !matches!(self.program, Some(Program::Worker(_)));
        let follows_seeds = !self.has_bind
            && self.bind.ip() == Ipv4Addr::UNSPECIFIED
            && (self.advertise, &self.multicast) == (None, &None);
        let is_external = |ip: IpAddr| !ip.is_loopback();
        let keys = Keyring::new(self.keys)?;
        if is_external(self.bind.ip()) && !self.insecure && keys.is_empty() {
            return Err(StartError::Insecure(self.bind));
        }
        if self.advertise.is_some_and(|addr| addr.ip().is_unspecified()) {
            return Err(AdvertiseError::Unspecified.into());
        }
        if let Some(interval) = self.probe_interval {
            let millis = |time: Duration| usize::try_from(time.as_millis()).unwrap_or(usize::MAX);
            let (min, max) = FailureDetector::PROBE_INTERVALS.into_inner();
            check_range("probe_interval in ms", millis(interval), millis(min), millis(max))?;
        }
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let mut metadata = vec![
            ("version".to_owned(), version),
            (crate::reserved::DETECTOR_KEY.to_owned(), self.failure_detector.to_string()),
        ];
        metadata.extend(self.metadata);
        let name = PeerName::new(&profile.name)?;
        // The address and generation are placeholders, which are replaced at startup.
        let node = NodeConfig {
            keys,
            region,
            zone: profile.zone.clone(),
            horizon: self.horizon,
            member: self.failure_detector.member_config(self.probe_interval),
            log_bytes: check_range("log_bytes", self.log_bytes, LOG_BYTES_MIN, 1 << 36)?,
            packet_bytes_max: check_range(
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
            follows_seeds,
            prefers_first_port,
            seeds,
            multicast: self.multicast,
            broker: self.broker,
            starts_during_outage: self.starts_during_outage,
            min_members: self.min_members,
            send_interval: value::check_send_interval(self.send_interval)
                .map_err(|problem| InvalidSetting::new("send_interval", problem))?,
            capacities: Capacities {
                queue_records: check_range("queue_capacity", self.queue_capacity, 16, 1 << 24)?,
                watch_batches: check_range("watch_capacity", self.watch_batches, 16, 1 << 20)?,
            },
            socket_buffer: check_range("socket_buffer", self.socket_buffer, 4_096, 1 << 30)?,
            portable: self.portable,
            metadata,
            source_dirs: self.source_dirs,
        })
    }
}
