//! The agent's settings: their names, flags, defaults, printed form and effect on the mesh.
//!
//! To add a setting:
//!
//! 1. Add a row to the [`settings!`] table.
//! 2. Pass it to the library in [`AgentConfig::mesh_builder`] or [`AgentConfig::gateway_builder`].
//! 3. Add its line to the expected output in the tests at the end.
//! 4. Run `scripts/docs.sh reference`.
//!
//! The settings of the Redis-protocol server are in [`resp`].

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgMatches, Args, Command, FromArgMatches};
use weft::broker::DynBroker;
use weft::invalidation::Scope;
use weft::mesh::{DEFAULT_PORT, FailureDetector, HorizonPolicy, Multicast};
use weft::region::GatewayBuilder;
use weft::setting::address::default_ip;
use weft::{Gateway, HealthRules, Key, Mesh, MeshBuilder};
use weft_proto::id::{ClusterName, Label, PeerName};

use super::broker;
use super::duration;
use super::error::ConfigError;
use super::layer::Layer;
use super::path::PathKind;
use super::print::{self, Entry};
use super::removed;
use super::replicated;
use super::resolver::Resolver;
use super::resp::{self, RespConfig};
use super::schema::Shape::{Fraction, List, Number, Switch, Text};
use super::schema::{Setting, SettingSource, Sourced};
use super::secret::{LinkKeys, SecretConfig};
use super::sink::{self, SinkConfig};
use super::source::{self, Sources};
use super::table::{Declaration, flag, secret, settings};
use super::url::SecretUrl;
use super::value::{self, HttpListen, MulticastConfig};
use crate::http::{NamespaceSpec, Origin};
use crate::telemetry::logs::LogFormat;

settings! {
    /// The configuration of `weft agent`, with the source of each value.
    #[derive(Clone, Debug, PartialEq)]
    struct AgentConfig(resolver) {
        pub(crate) resp: RespConfig = RespConfig::resolve(resolver)?,
        pub(crate) sinks: Vec<Sourced<SinkConfig>> = resolver.sinks(),
        pub(crate) sources: Sources = resolver.sources(),
        /// Likely mistakes that do not prevent the agent from starting.
        pub(crate) warnings: Vec<String> = resolver.take_warnings(),
    }

    ["Identity"]
    /// Cluster name; peers of other clusters are ignored [default: weft]
    CLUSTER = flag("cluster", Text, "NAME").essential(),
    cluster: ClusterName = text("weft", value::cluster) => print::text(cluster);
    /// Unique peer name, stable across restarts [default: the hostname]
    ///
    /// The default is HOSTNAME-PORT if the bind port is not 7946 or, with --broker, if the port of
    /// the admin API is not 7980.
    ///
    /// If that port is 0 or off, the name is generated. Other peers track this peer's history by
    /// its name.
    NAME = flag("name", Text, "NAME").essential(),
    name: Option<PeerName> = optional(value::peer_name)
        => print::optional(name, "from the hostname");
    /// Region of this peer [default: none]
    REGION = flag("region", Text, "LABEL"),
    region: Label = text_or(Label::default(), value::label) => print::text(region);
    /// Availability zone of this peer [default: none]
    ZONE = flag("zone", Text, "LABEL"),
    zone: Label = text_or(Label::default(), value::label) => print::text(zone);

    ["Regions"]
    /// Run one mesh per region, connected by gateways
    ///
    /// Set it on every peer. It requires --region.
    SEPARATE_REGIONS = flag("separate-regions", Switch, "BOOL"),
    separate_regions: bool = switch() => print::literal(separate_regions);

    ["Broker"]
    /// Redis, NATS or Kafka server to use instead of UDP [default: off]
    ///
    /// The URL starts with `redis://`, `nats://` or `kafka://`. Peers find each other through the
    /// broker, so --bind, --advertise, --seed and --multicast are errors. A broker on another host
    /// requires a key or --insecure. Other users can read flags, so pass a password in WEFT_BROKER,
    /// or append ?password_file=FILE.
    ///
    /// Paths in the URL are relative to the working directory. A rejected password or certificate
    /// at startup exits 78. If the broker is unreachable for about five seconds, the agent starts
    /// but is not ready until it connects. After a later failure it is unhealthy, and reconnects
    /// indefinitely.
    BROKER = flag("broker", Text, "URL"),
    /// If set, the mesh uses no UDP and `bind` has no effect.
    broker: Option<SecretUrl> = url(broker::parse) => print::url(broker);

    ["Network"]
    /// UDP address to listen on [default: the first free port from 7946]
    ///
    /// By default, an agent with a key listens on all addresses if it has a seed on another host,
    /// --multicast or --advertise. Any other listens on 127.0.0.1.
    ///
    /// :PORT listens on all IPv4 addresses, a port alone on 127.0.0.1, and an IP alone on port 7946.
    ///
    /// `[::]:PORT` listens on both IP versions. A non-loopback address requires a key or
    /// --insecure.
    BIND = flag("bind", Text, "IP:PORT").essential(),
    bind: SocketAddr = text_or(BIND_DEFAULT, value::bind) => {
        let bind = bind.map(|addr| broker.value.is_none().then_some(addr));
        print::optional(&bind, "none, because of the broker")
    };
    /// Address that other peers send to [default: detected]
    ///
    /// Set it behind NAT or port mapping. It turns off automatic address correction.
    ///
    /// The port defaults to that of --bind. A wildcard, a multicast address and port 0 are errors.
    ADVERTISE = flag("advertise", Text, "IP:PORT").essential(),
    advertise: Option<SocketAddr> = optional(|text| {
        let bind = resolver.text_or(BIND, BIND_DEFAULT, value::bind);
        value::reachable(text, bind.map_or(DEFAULT_PORT, |bind| bind.value.port()))
    }) => print::optional(advertise, "from the bind address");
    /// Peer to join: HOST[:PORT], IP[:PORT] or file:PATH; repeatable
    ///
    /// Hostnames are resolved every 30 s, and every second while the agent is alone, so a seed may
    /// start later. A seed file has one seed per line and is also reread periodically.
    ///
    /// A seed without a port stands for ports 7946 to 8010, and a port alone means loopback. A seed
    /// needs its port if it follows a file in the same flag, or is a long name without a dot that
    /// looks like a secret. A hostname that does not resolve causes a warning in the log and in
    /// `weft status`.
    SEED = flag("seed", List, "SEED").essential(),
    seeds: Vec<String> = list(|text| resolver.seed(SEED, text)) => print::list(seeds);
    /// Live members, including this peer, needed to become ready [default: 1]
    ///
    /// Without it, a peer that reaches none of its seeds becomes ready alone after 10 s. Losing
    /// members later does not make the peer unready.
    ///
    /// Replicated values and Redis databases are served only once the number has been reached.
    MIN_MEMBERS = flag("min-members", Number, "COUNT"),
    min_members: usize = text_or(1, value::member_count) => print::literal(min_members);
    /// Multicast group for discovery and delivery [default: off]
    ///
    /// For example 239.255.7.9:7946. It must have the IP version of --bind. Peers that have not
    /// confirmed multicast reception are reached by unicast.
    MULTICAST = flag("multicast", Text, "GROUP:PORT"),
    multicast: MulticastConfig = text("off", value::multicast) => print::text(multicast);
    /// Multicast interface, by name or address; repeatable [default: all]
    ///
    /// The agent checks the interfaces every second, joins the group on new or recreated ones, and
    /// warns while no other host can receive its multicast.
    MULTICAST_INTERFACE = flag("multicast-interface", List, "NAME"),
    multicast_interfaces: Vec<String> = list(value::interface) => print::list(multicast_interfaces);
    KEY = secret("key") => print::secret(keys);
    /// File with the encryption keys, one per line [default: none]
    ///
    /// The first key encrypts outgoing packets, and all keys decrypt. The file must not be
    /// group-writable or accessible to other users, unless it is a container's secret. Generate a
    /// key with `weft keys new`. WEFT_KEY can supply a key instead; there is no flag for it,
    /// because other users can read flags.
    KEY_FILE = flag("key-file", Text, "FILE").essential(),
    keys: SecretConfig = secret(KEY) => print::secret_file(keys);
    /// Allow a non-loopback address or broker without encryption
    ///
    /// Anyone on the network, or any client of the broker, can then read and forge packets.
    INSECURE = flag("insecure", Switch, "BOOL"),
    insecure: bool = switch() => print::literal(insecure);
    /// Horizon policy: available or strict [default: available]
    ///
    /// The horizon is the time up to which this peer has applied all invalidations. When a peer is
    /// down, 'available' excludes it after a few seconds. 'strict' stops the horizon until the peer
    /// returns or `weft forget` removes it.
    HORIZON = flag("horizon", Text, "POLICY"),
    horizon: HorizonPolicy = text_or(HorizonPolicy::default(), value::horizon)
        => print::text(&horizon.map(|policy| policy.word()));
    /// Failure-detector profile: local, lan or wan [default: lan]
    ///
    /// 'local' suits round trips of up to 10 ms, 'lan' up to 100 ms and 'wan' up to 500 ms. A slower
    /// profile tolerates longer pauses and detects a crash later. Use the same one on all peers,
    /// because the fastest profile in a mesh decides when a peer is down.
    FAILURE_DETECTOR = flag("failure-detector", Text, "PROFILE"),
    failure_detector: FailureDetector = text_or(FailureDetector::default(), value::failure_detector)
        => print::text(failure_detector);
    /// Interval between probes of other peers, 100ms to 10s [default: from the profile]
    ///
    /// Use at least four times the longest round trip.
    PROBE_INTERVAL = flag("probe-interval", Text, "DURATION"),
    probe_interval: Option<Duration> = optional(value::probe_interval) => {
        let interval = probe_interval.map(|time| time.map(weft::text::duration::format));
        print::optional(&interval, "from the profile")
    };
    /// Least time between packets with this peer's records, up to 100ms [default: 0s]
    ///
    /// A few milliseconds, such as 4ms, save CPU time on every peer and delay invalidations by up
    /// to that long. A record is not delayed if none was sent in the last interval, if it has high
    /// priority, or if a caller waits for acknowledgements or a consistency token.
    SEND_INTERVAL = flag("send-interval", Text, "DURATION"),
    send_interval: Duration = text_or(Duration::ZERO, value::send_interval)
        => print::duration(send_interval);

    ["Replication"]
    /// Namespace to replicate on this peer; repeatable
    ///
    /// Every replica keeps all values of the namespace in memory, with no backing store. Access
    /// them with `weft get`, `set`, `delete` and `dump`.
    ///
    /// Options follow the name after spaces, as in 'carts causal', and must be the same on all
    /// replicas. 'causal' keeps concurrent writes as siblings. 'resolver=NAME' does so for
    /// applications that merge siblings with that resolver, which the agent cannot run. 'codec=NAME'
    /// gives the applications' codec, such as json. 'region=NAME', once for each region, keeps the
    /// values within those regions.
    ///
    /// The agent is not ready until it has copied the values.
    REPLICATED = flag("replicated", List, "NAMESPACE"),
    replicated: Vec<String> = list(replicated::normalize) => print::list(replicated);
    /// Directory for snapshots of replicated values [default: none]
    ///
    /// Snapshots let values survive a restart of all replicas. They are written once a minute and
    /// at shutdown, and restored at startup. The state of sinks and gateways, and the list of the
    /// mesh's sources, are there too. Use one directory per agent.
    ///
    /// A crash of all replicas loses the changes since the last snapshot. The agent locks the
    /// directory, which must not be writable by other users.
    REPLICATED_DIR = flag("replicated-dir", Text, "DIR"),
    replicated_dir: Option<PathBuf> = optional(|path| {
        resolver.path(REPLICATED_DIR, path.as_ref(), PathKind::SnapshotDirectory)
    }) => print::path(replicated_dir);
    /// Size limit of each replicated namespace [default: 256MiB]
    ///
    /// For example 512MiB, 512MB or 1.5GiB. Use the same limit on all replicas. At the limit,
    /// writes fail and nothing is evicted. The default rises to a higher --resp-maxmemory.
    ///
    /// Keys, values and 120 bytes per entry count. A replica with a lower limit than all others is
    /// rejected.
    REPLICATED_LIMIT = flag("replicated-limit", Text, "SIZE"),
    /// In bytes.
    replicated_limit: u64 = text("256MiB", value::size)
        => print::text(&replicated_limit.map(|&bytes| value::format_size(bytes)));

    ["Strong mode"]
    /// Peer names of the voters, including this peer; repeatable
    ///
    /// Set it with --strong-dir on one, three or five agents, such as a,b,c on each of a, b and c.
    /// Other peers need neither. The list only creates the group; change the voters afterwards with
    /// `weft strong`.
    ///
    /// The group forms once all voters run with the same list. There can be at most seven, and an
    /// even number causes a warning.
    VOTERS = flag("voters", List, "NAMES"),
    /// Peer names of the first voters of strong mode. Empty unless this peer is a voter.
    voters: Vec<String> = list(value::voter) => print::list(voters);
    /// Directory for this voter's log and state [default: none]
    ///
    /// Use one directory per agent, on a local disk. Never copy it or restore it from a copy.
    ///
    /// It is created if it is missing. The agent exits 78 if it is not writable, and 4 if it is
    /// corrupt, in use or another voter's. A later disk error stops only the voter, and `weft
    /// status` gives the cause: repair the disk and restart the agent.
    STRONG_DIR = flag("strong-dir", Text, "DIR"),
    strong_dir: Option<PathBuf> = optional(|path| match path {
        "" => Err("the path is empty: name a directory".to_owned()),
        path => resolver.path(STRONG_DIR, path.as_ref(), PathKind::VoterDirectory),
    }) => print::path(strong_dir);

    ["Regions"]
    /// TCP address to accept other regions' gateways on [default: none]
    GATEWAY = flag("gateway", Text, "IP:PORT"),
    gateway: Option<SocketAddr> = optional(|text| {
        value::address(value::without_scheme(text, "tcp"), None)
    }) => print::optional(gateway, "none");
    /// Broker through which to reach other regions' gateways [default: off]
    ///
    /// The gateways of all linked regions use the same broker, and need neither --gateway nor an
    /// address in --link. It can differ from --broker.
    ///
    /// It serves every link that has no address.
    GATEWAY_BROKER = flag("gateway-broker", Text, "URL"),
    gateway_broker: Option<SecretUrl> = url(broker::parse) => print::url(gateway_broker);
    /// Region to link to, with an optional HOST:PORT to dial; repeatable
    ///
    /// To dial several gateways, repeat the region: us=a:7990,us=b:7990. Links require --region,
    /// --separate-regions, --carry and a key, and also --gateway, --gateway-broker or an address.
    LINK = flag("link", List, "REGION[=ADDR]"),
    /// Linked regions, each with an optional gateway address, as in `us=gw.us.example:7990`.
    links: Vec<String> = list(value::link) => print::list(links);
    /// Namespace to forward between regions; repeatable
    ///
    /// Use the same list on all gateways.
    CARRY = flag("carry", List, "NAMESPACE"),
    carries: Vec<String> = list(value::namespace) => print::list(carries);
    /// Rule that limits the regions a write goes to; repeatable
    ///
    /// The format is 'NAMESPACE PATTERN = REGION...', where the pattern is optional. For example,
    /// 'users vip/* = us ap'.
    ///
    /// No region means only the local one, and * means all. A replicated namespace cannot have a
    /// scope; use its option 'region=NAME'.
    SCOPE = flag("scope", List, "RULE"),
    scopes: Vec<String> = list(value::scope) => print::list(scopes);
    /// Maximum replication lag of this region's databases [default: 0s]
    ///
    /// The gateway repeats invalidations from other regions after this delay, to remove values that
    /// were loaded from a lagging database replica.
    ///
    /// Set it on all gateways of the region.
    SOURCE_LAG = flag("source-lag", Text, "DURATION"),
    source_lag: Duration = text_or(Duration::ZERO, duration::parse)
        => print::text(&source_lag.map(print::millis));
    /// Age beyond which a pushed value is sent to other regions as an invalidation [default: 5m]
    PUSH_TTL = flag("push-ttl", Text, "DURATION"),
    push_ttl: Duration = text_or(GATEWAY_PERIOD_DEFAULT, duration::parse)
        => print::duration(push_ttl);
    /// Interval of anti-entropy with other regions, at least 100ms [default: 5m]
    COMPARE_EVERY = flag("compare-every", Text, "DURATION"),
    compare_every: Duration = text_or(GATEWAY_PERIOD_DEFAULT, value::compare_interval)
        => print::duration(compare_every);
    /// Live members that the gateway needs to vouch for its region [default: 1]
    ///
    /// With fewer, counting this peer, it reports neither the region's lag nor the `applied` stage.
    GATEWAY_MIN_MEMBERS = flag("gateway-min-members", Number, "COUNT"),
    gateway_min_members: usize = text_or(1, value::member_count)
        => print::literal(gateway_min_members);
    LINK_KEY = secret("link-key") => print::secret(link_key);
    /// File with encryption keys for links [default: the mesh key]
    ///
    /// A line 'REGION KEY' applies to one link, and a line 'KEY' to all others.
    ///
    /// Every link needs a key, which must be the same at both ends. WEFT_LINK_KEY can supply the
    /// contents instead.
    LINK_KEY_FILE = flag("link-key-file", Text, "FILE"),
    link_key: SecretConfig = secret(LINK_KEY) => print::secret_file(link_key);

    ["Admin"]
    /// TCP address of the admin API, or off [default: 127.0.0.1:7980]
    ///
    /// The port defaults to 7980. A non-loopback address requires a token or --http-insecure.
    HTTP = flag("http", Text, "IP:PORT").essential(),
    http: HttpListen = text_or(HttpListen::At(HTTP_DEFAULT), value::http) => print::text(http);
    HTTP_TOKEN = secret("http-token") => print::secret(http_token);
    /// File with the bearer token for the admin API [default: none]
    ///
    /// Without a token, only root and the agent's user on this host can make changes, read values
    /// or watch. The file must not be group-writable or accessible to other users. WEFT_HTTP_TOKEN
    /// can supply the token instead.
    ///
    /// With a token, every TCP request must send it, except health checks and those of the
    /// dashboard.
    HTTP_TOKEN_FILE = flag("http-token-file", Text, "FILE").essential(),
    http_token: SecretConfig = secret(HTTP_TOKEN) => print::secret_file(http_token);
    /// Allow a non-loopback admin address without a token
    ///
    /// Anyone who can reach the address can then read this peer's status, members and metrics.
    HTTP_INSECURE = flag("http-insecure", Switch, "BOOL"),
    http_insecure: bool = switch() => print::literal(http_insecure);
    /// Origin under which clients reach the admin API, such as a TLS proxy's; repeatable
    ///
    /// The format is `https://HOST[:PORT]`. Requests with any other host name are rejected to
    /// prevent DNS rebinding. IP addresses and localhost are always accepted.
    HTTP_ORIGIN = flag("http-origin", List, "URL"),
    /// Origins of the admin API, in normalised form.
    http_origins: Vec<String> = list(value::origin) => print::list(http_origins);

    ["Health"]
    /// Success rate of waits for other regions below which /health fails [default: 0.95]
    ///
    /// It covers the last five minutes. Give a number from 0 to 1, or a percentage such as 95%. 0
    /// turns the rule off.
    HEALTH_MIN_SUCCESS_RATE = flag("health-min-success-rate", Fraction, "FRACTION"),
    health_min_success_rate: f64 = text_or(HealthRules::default().success_rate, value::fraction)
        => print::literal(health_min_success_rate);
    /// Number of pending waits for other regions above which /health fails [default: 1000]
    HEALTH_MAX_PENDING = flag("health-max-pending", Number, "COUNT"),
    health_max_pending: u64 = text_or(HealthRules::default().pending, |text| {
        value::count(text, 0).map(|count| count as u64)
    }) => print::literal(health_max_pending);
    /// Mean duration of waits for other regions above which /health fails [default: 5s]
    ///
    /// It covers the successful waits of the last five minutes.
    HEALTH_MAX_LATENCY = flag("health-max-latency", Text, "DURATION"),
    health_max_latency: Duration = text_or(HealthRules::default().latency, duration::parse_timeout)
        => print::duration(health_max_latency);

    ["Logging"]
    /// Log level (error, warn, info, debug, trace) or TARGET=LEVEL,... [default: info]
    ///
    /// 'off' disables logging. Logs go to stderr, and are coloured on a terminal unless NO_COLOR is
    /// set. If the reader stalls, lines are dropped instead of blocking the agent.
    LOG = flag("log", Text, "FILTER").essential(),
    log: String = text("info", value::log_filter) => print::text(log);
    /// Log format: text or json [default: text]
    LOG_FORMAT = flag("log-format", Text, "FORMAT"),
    log_format: LogFormat = text_or(LogFormat::Text, |text| text.to_ascii_lowercase().parse())
        => print::text(&log_format.map(|format| match format {
            LogFormat::Text => "text",
            LogFormat::Json => "json",
        }));
}

/// The default of `push-ttl` and `compare-every`, as in the library.
const GATEWAY_PERIOD_DEFAULT: Duration = Duration::from_secs(300);

/// Default mesh address. It is loopback, so that exposing a peer requires a key or a flag.
const BIND_DEFAULT: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), DEFAULT_PORT);
/// Default address of the admin API.
const HTTP_DEFAULT: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), value::HTTP_PORT);

/// The setting flags as unparsed text, so that all sources are validated in the same way.
#[derive(Debug, Args)]
pub(crate) struct SettingArgs {
    /// TOML configuration file [env: WEFT_CONFIG] [default: none]
    #[arg(short, long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
    #[command(flatten)]
    flags: Flags,
}

impl SettingArgs {
    /// Returns the flags that were given as a layer.
    pub(super) fn layer(&self) -> Result<Layer, ConfigError> {
        let mut layer = Layer::default();
        Flags::declarations().iter().try_for_each(|flag| flag.read(&self.flags.0, &mut layer))?;
        let mut seeds = self.flags.0.get_many::<String>(SEED.key).unwrap_or_default();
        seeds.try_for_each(|value| removed::check_seed_flag(SEED, value))?;
        Ok(layer)
    }
}

/// The flags of the tables.
#[derive(Debug)]
struct Flags(ArgMatches);

impl Flags {
    /// Returns the settings that have a flag, grouped by heading.
    fn declarations() -> Vec<Declaration> {
        let mut flags: Vec<_> = declarations().filter(|flag| !flag.setting.is_secret).collect();
        flags.sort_by_key(|flag| declarations().position(|first| first.heading == flag.heading));
        flags
    }
}

impl Args for Flags {
    fn augment_args(command: Command) -> Command {
        command
            .args(Self::declarations().iter().map(Declaration::arg))
            .after_help("These are the flags for a first deployment; --help lists all flags.")
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Flags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(matches.clone()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|flags| *self = flags)
    }
}

impl AgentConfig {
    /// Replaces the default address as a service does. Without a key, the agent stays on loopback.
    pub(super) fn choose_default_ip(&mut self) {
        let is_default = self.bind.origin == SettingSource::Default && self.broker.value.is_none();
        if is_default && self.keys.value != SecretConfig::None {
            let group = match self.multicast.value {
                MulticastConfig::Group(group) => Some(group),
                MulticastConfig::Off => None,
            };
            let ip = default_ip(&self.seeds.value, [self.advertise.value, group], false);
            self.bind.value.set_ip(ip);
        }
    }

    /// Returns a mesh builder with these settings and the given encryption keys and broker.
    pub(crate) fn mesh_builder(&self, keys: Vec<Key>, broker: Option<DynBroker>) -> MeshBuilder {
        let builder = Mesh::builder(self.cluster.value.as_str());
        let builder = match broker {
            Some(broker) => builder.broker(broker).start_during_outage(true),
            None if self.bind.origin == SettingSource::Default => {
                // The list of voters has a voter's name, whichever port it gets.
                let is_named = self.name.value.is_some() || self.strong_dir.value.is_some();
                let name = (!is_named).then_some(host_name as fn(_) -> _);
                builder.place_agent(self.bind.value.ip(), name)
            }
            None => builder.bind(self.bind.value),
        };
        let mut builder = builder
            .region(self.region.value.as_str())
            .zone(self.zone.value.as_str())
            .min_members(self.min_members.value)
            .insecure(self.insecure.value)
            .fetch_log(!self.sinks.is_empty())
            .horizon_policy(self.horizon.value)
            .failure_detector(self.failure_detector.value)
            .send_interval(self.send_interval.value)
            .health_rules(self.health_rules());
        if let Some(bytes) = self.resp.log_bytes(self.replicated_limit.value) {
            builder = builder.log_bytes(bytes);
        }
        if let Some(interval) = self.probe_interval.value {
            builder = builder.probe_interval(interval);
        }
        if let Some(directory) = &self.replicated_dir.value {
            builder = builder.remember_sources(directory);
        }
        if self.separate_regions.value {
            builder = builder.separate_regions();
        }
        for scope in self.scopes() {
            builder = builder.scope(scope);
        }
        for key in keys {
            builder = builder.key(key);
        }
        if let Some(name) = self.peer_name() {
            builder = builder.name(name);
        }
        if let Some(addr) = self.advertise.value {
            builder = builder.advertise(addr);
        }
        for seed in &self.seeds.value {
            builder = builder.seed(seed.as_str());
        }
        if let MulticastConfig::Group(group) = self.multicast.value {
            let interfaces = self.multicast_interfaces.value.clone();
            builder = builder.multicast(Multicast { group, interfaces });
        }
        #[cfg(feature = "strong")]
        if let Some(dir) = &self.strong_dir.value {
            builder = builder.voters(self.voters.value.clone()).strong_dir(dir);
        }
        builder
    }

    /// Returns the thresholds for waits for other regions.
    pub(crate) fn health_rules(&self) -> HealthRules {
        let mut rules = HealthRules::default();
        rules.success_rate = self.health_min_success_rate.value;
        rules.pending = self.health_max_pending.value;
        rules.latency = self.health_max_latency.value;
        rules
    }

    /// Returns a gateway builder with these settings and the given link keys and broker.
    pub(crate) fn gateway_builder(
        &self,
        mesh: &Mesh,
        keys: &LinkKeys,
        broker: Option<DynBroker>,
    ) -> GatewayBuilder {
        let mut gateway = Gateway::builder(mesh).carry(self.carries.value.iter().cloned());
        gateway = gateway
            .source_lag(self.source_lag.value)
            .push_ttl(self.push_ttl.value)
            .compare_every(self.compare_every.value)
            .min_members(self.gateway_min_members.value);
        for link in &self.links.value {
            let (region, addr) = link.split_once('=').unwrap_or((link, ""));
            gateway = keys
                .get(region)
                .into_iter()
                .fold(gateway, |builder, key| builder.link(region, key.clone()));
            if !addr.is_empty() {
                gateway = gateway.dial(region, addr);
            }
        }
        if let Some(directory) = &self.replicated_dir.value {
            gateway = gateway.directory(directory);
        }
        if let Some(addr) = self.gateway.value {
            gateway = gateway.listen(addr);
        }
        if let Some(broker) = broker {
            gateway = gateway.broker(broker).start_during_outage(true);
        }
        gateway
    }

    /// Returns the namespaces to replicate, including the databases of the Redis-protocol server.
    pub(crate) fn namespaces(&self) -> Vec<NamespaceSpec> {
        replicated::namespaces(&self.replicated.value, &self.resp.databases())
    }

    /// Returns the parsed rules that limit which regions receive a write.
    pub(crate) fn scopes(&self) -> impl Iterator<Item = Scope> {
        self.scopes
            .value
            .iter()
            .map(|text| text.parse().expect("invariant: scopes are validated on load"))
    }

    /// Returns the parsed origins of the admin API.
    pub(crate) fn origins(&self) -> Vec<Origin> {
        let parse = |text: &String| text.parse().expect("invariant: origins are validated on load");
        self.http_origins.value.iter().map(parse).collect()
    }

    /// Returns the configured peer name, or one derived from the hostname and port.
    ///
    /// The name should be stable across restarts, because other peers track this peer's history by
    /// it. An ephemeral port allows no stable name, so this returns `None` and the mesh generates
    /// one.
    pub(super) fn peer_name(&self) -> Option<String> {
        if let Some(name) = &self.name.value {
            return Some(name.to_string());
        }
        // The admin API has the only port that distinguishes the agents of a host over a broker.
        match (&self.broker.value, self.http.value) {
            (None, _) => host_name(self.bind.value.port()),
            (Some(_), HttpListen::At(addr)) => name_with_port(addr.port(), HTTP_DEFAULT.port()),
            (Some(_), HttpListen::Off) => None,
        }
    }
}

/// Returns the default name of an agent on a UDP port.
fn host_name(port: u16) -> Option<String> {
    name_with_port(port, DEFAULT_PORT)
}

fn name_with_port(port: u16, default_port: u16) -> Option<String> {
    let system = rustix::system::uname();
    let host = system.nodename().to_str().ok()?.trim();
    let name = match port {
        0 => return None,
        port if port == default_port => host.to_owned(),
        port => format!("{host}-{port}"),
    };
    // A hostname that is not a valid peer name must not prevent startup.
    PeerName::new(&name).ok().map(|name| name.to_string())
}

fn declarations() -> impl Iterator<Item = Declaration> {
    DECLARATIONS.iter().chain(resp::DECLARATIONS).copied()
}

/// Returns every setting, in the order of `weft config print`.
pub(super) fn all() -> impl Iterator<Item = Setting> {
    declarations().map(|declaration| declaration.setting)
}

/// Returns whether a value can be a bare number: a port, bytes, seconds or a database.
pub(super) fn takes_number(setting: Setting) -> bool {
    let names = ["IP:PORT", "ADDR", "SIZE", "DURATION", "N,..."];
    declarations().any(|it| it.setting == setting && names.contains(&it.value_name))
}

pub(super) fn durations() -> impl Iterator<Item = Setting> {
    declarations().filter(|it| it.value_name == "DURATION").map(|it| it.setting)
}

/// Looks a setting up by its key.
pub(super) fn from_key(key: &str) -> Option<Setting> {
    all().find(|setting| setting.key == key)
}

/// Looks a setting up by its environment variable.
pub(super) fn from_variable(name: &str) -> Option<Setting> {
    all().find(|setting| setting.variable() == name)
}

/// Renders the configuration as TOML. With `origins`, each line also gives the value's source.
pub(crate) fn print(config: &AgentConfig, origins: bool) -> String {
    print::render(entries(config), origins)
        + &sink::print(&config.sinks, origins)
        + &source::print(&config.sources, origins)
}

/// Returns every setting with its printed value.
pub(super) fn entries(config: &AgentConfig) -> impl Iterator<Item = (Setting, Entry)> {
    config.entries().into_iter().chain(config.resp.entries())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::{CommandFactory as _, Parser};

    use super::*;
    use crate::config::load;
    use crate::reference;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        settings: SettingArgs,
    }

    fn flags(args: &[&str]) -> Layer {
        let line = CommandLine::try_parse_from(["weft"].iter().chain(args)).expect("valid flags");
        line.settings.layer().expect("valid lists")
    }

    fn reference_row(flag: Declaration) -> [String; 3] {
        let Declaration { setting, value_name, .. } = flag;
        let help = flag.arg().get_long_help().expect("a help text").to_string();
        let (text, default) = reference::describe(&help);
        let default = match setting.shape {
            Switch => "`false`".to_owned(),
            List if default.is_empty() => "none".to_owned(),
            _ => default,
        };
        [format!("`{setting} <{value_name}>`"), default, text]
    }

    #[test]
    fn settings_reference_is_current() {
        const PAGE: &str = "docs/reference/configuration.md";
        for heading in BTreeSet::from_iter(declarations().map(|flag| flag.heading)) {
            let flags = declarations().filter(|it| it.heading == heading && !it.setting.is_secret);
            let rows = flags.map(reference_row);
            let table = reference::table(["Setting", "Default", "Description"], rows);
            reference::assert_block_current(PAGE, heading, &table);
        }
        let page = reference::read(PAGE);
        for variable in all().filter(|setting| setting.is_secret).map(Setting::variable) {
            assert!(page.contains(&format!("`{variable}`")), "name {variable} in its file's help");
        }
    }

    #[test]
    fn flags_match_the_non_secret_settings() {
        let mut keys = BTreeSet::from(["config"]);
        for setting in all().filter(|setting| !setting.is_secret) {
            assert!(flags(&[&format!("--{setting}=1")]).get(setting).is_some(), "{setting}");
            assert!(keys.insert(setting.key), "{setting} is listed twice");
        }
        let command = CommandLine::command();
        assert_eq!(
            keys,
            command.get_arguments().filter_map(clap::Arg::get_long).collect::<BTreeSet<_>>()
        );
    }

    #[test]
    fn failure_detector_and_health_settings_reach_the_builder() {
        let flags = flags(&[
            "--failure-detector=WAN",
            "--probe-interval=3s",
            "--send-interval=4ms",
            "--health-min-success-rate=50%",
            "--health-max-pending=7",
            "--health-max-latency=1s",
        ]);
        let builder =
            format!("{:?}", load(&flags, [], None).expect("valid").mesh_builder(Vec::new(), None));
        for field in [
            "failure_detector: Wan",
            "probe_interval: Some(3s)",
            "send_interval: 4ms",
            "success_rate: 0.5, pending: 7, latency: 1s",
        ] {
            assert!(builder.contains(field), "{field}: {builder}");
        }
    }

    #[test]
    fn print_shows_the_origin_of_each_value() {
        let flags = flags(&["--region", "eu", "--insecure"]);
        let variables = [("WEFT_SEED".to_owned(), "a:1".to_owned())];
        let config = load(&flags, variables, None).expect("valid");
        assert_eq!(
            print(&config, true),
            "\
cluster = \"weft\"                         # default
# name: from the hostname                # default
region = \"eu\"                            # --region
zone = \"\"                                # default
separate-regions = false                 # default
# broker: off                            # default
bind = \"127.0.0.1:7946\"                  # default
# advertise: from the bind address       # default
seed = [\"a:1\"]                           # WEFT_SEED
min-members = 1                          # default
multicast = \"off\"                        # default
multicast-interface = []                 # default
# key: none                              # default
# key-file: none                         # default
insecure = true                          # --insecure
horizon = \"available\"                    # default
failure-detector = \"lan\"                 # default
# probe-interval: from the profile       # default
send-interval = \"0s\"                     # default
replicated = []                          # default
# replicated-dir: none                   # default
replicated-limit = \"256MiB\"              # default
voters = []                              # default
# strong-dir: none                       # default
# gateway: none                          # default
# gateway-broker: off                    # default
link = []                                # default
carry = []                               # default
scope = []                               # default
source-lag = \"0ms\"                       # default
push-ttl = \"5m\"                          # default
compare-every = \"5m\"                     # default
gateway-min-members = 1                  # default
# link-key: none                         # default
# link-key-file: none                    # default
http = \"127.0.0.1:7980\"                  # default
# http-token: none                       # default
# http-token-file: none                  # default
http-insecure = false                    # default
http-origin = []                         # default
health-min-success-rate = 0.95           # default
health-max-pending = 1000                # default
health-max-latency = \"5s\"                # default
log = \"info\"                             # default
log-format = \"text\"                      # default
resp = []                                # default
# resp-users: none                       # default
resp-insecure = false                    # default
resp-database = []                       # default
resp-strong-databases = []               # default
# resp-maxmemory: replicated-limit       # default
resp-maxmemory-policy = \"noeviction\"     # default
# resp-max-staleness: none               # default
resp-min-replicas = 0                    # default
resp-keyspace-events = \"\"                # default
resp-max-clients = 10000                 # default
resp-max-request = \"32MiB\"               # default
resp-max-output = \"64MiB\"                # default
resp-max-buffers = \"512MiB\"              # default
resp-max-tracked-keys = 1000000          # default
resp-script-timeout = \"1000ms\"           # default
resp-script-memory = \"64MiB\"             # default
"
        );
    }
}
