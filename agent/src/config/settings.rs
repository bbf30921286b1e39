//! The agent's settings: their names, flags, defaults, printed form and effect on the mesh.
//!
//! To add a setting, follow a similar one through this file:
//!
//! 1. Declare its constant, and list it in `SETTINGS`. This also defines its file key and
//!    environment variable.
//! 2. Add its flag to [`SettingArgs`] and `SettingArgs::layer`.
//! 3. Add its field to [`AgentConfig`], with a default and a parser in `AgentConfig::from_layers`.
//! 4. Pass it to the library in [`AgentConfig::mesh_builder`] or [`AgentConfig::gateway_builder`].
//! 5. Add its line to the expected output in the tests at the end.
//!
//! The settings of the Redis-protocol server are in [`resp`].

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use weft::broker::DynBroker;
use weft::{
    DEFAULT_PORT, FailureDetector, Gateway, GatewayBuilder, HealthRules, HorizonPolicy, Key, Mesh,
    MeshBuilder, Multicast, Scope,
};
use weft_proto::id::{ClusterName, Label, PeerName};

use super::broker::{self, BrokerSetting};
use super::duration;
use super::error::ConfigError;
use super::layer::Layer;
use super::path::PathKind;
use super::print::{self, Entry};
use super::replicated;
use super::resolver::Resolver;
use super::resp::{self, RespArgs, RespConfig};
use super::schema::Shape::{Fraction, List, Number, Switch, Text};
use super::schema::{Setting, Sourced};
use super::secret::{LinkKeys, SecretConfig};
use super::sink::{self, SinkConfig};
use super::value::{self, HttpListen, MulticastConfig, switch};
use crate::http::{NamespaceSpec, Origin};
use crate::telemetry::logs::LogFormat;

pub(super) const CLUSTER: Setting = Setting::new("cluster", Text);
pub(super) const NAME: Setting = Setting::new("name", Text);
pub(super) const REGION: Setting = Setting::new("region", Text);
pub(super) const ZONE: Setting = Setting::new("zone", Text);
pub(super) const SEPARATE_REGIONS: Setting = Setting::new("separate-regions", Switch);
pub(super) const BROKER: Setting = Setting::new("broker", Text);
pub(super) const BIND: Setting = Setting::new("bind", Text);
pub(super) const ADVERTISE: Setting = Setting::new("advertise", Text);
pub(super) const SEED: Setting = Setting::new("seed", List);
pub(super) const MIN_MEMBERS: Setting = Setting::new("min-members", Number);
pub(super) const MULTICAST: Setting = Setting::new("multicast", Text);
pub(super) const MULTICAST_INTERFACE: Setting = Setting::new("multicast-interface", List);
pub(super) const KEY: Setting = Setting::secret("key");
pub(super) const KEY_FILE: Setting = Setting::new("key-file", Text);
pub(super) const INSECURE: Setting = Setting::new("insecure", Switch);
pub(super) const HORIZON: Setting = Setting::new("horizon", Text);
pub(super) const FAILURE_DETECTOR: Setting = Setting::new("failure-detector", Text);
pub(super) const PROBE_INTERVAL: Setting = Setting::new("probe-interval", Text);
pub(super) const REPLICATED: Setting = Setting::new("replicated", List);
pub(super) const REPLICATED_DIR: Setting = Setting::new("replicated-dir", Text);
pub(super) const REPLICATED_LIMIT: Setting = Setting::new("replicated-limit", Text);
pub(super) const VOTERS: Setting = Setting::new("voters", List);
pub(super) const STRONG_DIR: Setting = Setting::new("strong-dir", Text);
pub(super) const GATEWAY: Setting = Setting::new("gateway", Text);
pub(super) const GATEWAY_BROKER: Setting = Setting::new("gateway-broker", Text);
pub(super) const LINK: Setting = Setting::new("link", List);
pub(super) const CARRY: Setting = Setting::new("carry", List);
pub(super) const SCOPE: Setting = Setting::new("scope", List);
pub(super) const SOURCE_LAG: Setting = Setting::new("source-lag", Text);
pub(super) const PUSH_TTL: Setting = Setting::new("push-ttl", Text);
pub(super) const COMPARE_EVERY: Setting = Setting::new("compare-every", Text);
pub(super) const GATEWAY_MIN_MEMBERS: Setting = Setting::new("gateway-min-members", Number);
pub(super) const LINK_KEY: Setting = Setting::secret("link-key");
pub(super) const LINK_KEY_FILE: Setting = Setting::new("link-key-file", Text);
pub(super) const HTTP: Setting = Setting::new("http", Text);
pub(super) const HTTP_TOKEN: Setting = Setting::secret("http-token");
pub(super) const HTTP_TOKEN_FILE: Setting = Setting::new("http-token-file", Text);
pub(super) const HTTP_INSECURE: Setting = Setting::new("http-insecure", Switch);
pub(super) const HTTP_ORIGIN: Setting = Setting::new("http-origin", List);
pub(super) const HEALTH_MIN_SUCCESS_RATE: Setting =
    Setting::new("health-min-success-rate", Fraction);
pub(super) const HEALTH_MAX_PENDING: Setting = Setting::new("health-max-pending", Number);
pub(super) const HEALTH_MAX_LATENCY: Setting = Setting::new("health-max-latency", Text);
pub(super) const LOG: Setting = Setting::new("log", Text);
pub(super) const LOG_FORMAT: Setting = Setting::new("log-format", Text);

const HELD: Setting = REPLICATED.alias("held");
const HELD_DIR: Setting = REPLICATED_DIR.alias("held-dir");
const HELD_LIMIT: Setting = REPLICATED_LIMIT.alias("held-limit");
/// The earlier names of renamed settings.
pub(super) const ALIASES: [Setting; 3] = [HELD, HELD_DIR, HELD_LIMIT];

/// The default of `push-ttl` and `compare-every`, as in the library.
const GATEWAY_PERIOD_DEFAULT: Duration = Duration::from_secs(300);

/// Formats one setting of a configuration.
type Printer = fn(&AgentConfig) -> Entry;

/// Every setting with its printed form, in the order of `weft config print`.
const SETTINGS: &[(Setting, Printer)] = &[
    (CLUSTER, |config| print::text(&config.cluster)),
    (NAME, |config| print::optional(&config.name, "from the hostname")),
    (REGION, |config| print::text(&config.region)),
    (ZONE, |config| print::text(&config.zone)),
    (SEPARATE_REGIONS, |config| print::literal(&config.separate_regions)),
    (BROKER, |config| print::url(&config.broker)),
    (BIND, |config| {
        let bind = config.bind.map(|addr| config.broker.value.is_none().then_some(addr));
        print::optional(&bind, "none, because of the broker")
    }),
    (ADVERTISE, |config| print::optional(&config.advertise, "from the bind address")),
    (SEED, |config| print::list(&config.seeds)),
    (MIN_MEMBERS, |config| print::literal(&config.min_members)),
    (MULTICAST, |config| print::text(&config.multicast)),
    (MULTICAST_INTERFACE, |config| print::list(&config.multicast_interfaces)),
    (KEY, |config| print::secret(&config.keys)),
    (KEY_FILE, |config| print::secret_file(&config.keys)),
    (INSECURE, |config| print::literal(&config.insecure)),
    (HORIZON, |config| print::text(&config.horizon.map(|policy| policy.word()))),
    (FAILURE_DETECTOR, |config| print::text(&config.failure_detector)),
    (PROBE_INTERVAL, |config| {
        let interval = config.probe_interval.map(|time| time.map(weft::text::duration::format));
        print::optional(&interval, "from the profile")
    }),
    (REPLICATED, |config| print::list(&config.replicated)),
    (REPLICATED_DIR, |config| {
        print::optional(&config.replicated_dir.map(|dir| dir.as_deref().map(Path::display)), "none")
    }),
    (REPLICATED_LIMIT, |config| {
        print::text(&config.replicated_limit.map(|&bytes| value::format_size(bytes)))
    }),
    (VOTERS, |config| print::list(&config.voters)),
    (STRONG_DIR, |config| {
        print::optional(&config.strong_dir.map(|dir| dir.as_deref().map(Path::display)), "none")
    }),
    (GATEWAY, |config| print::optional(&config.gateway, "none")),
    (GATEWAY_BROKER, |config| print::url(&config.gateway_broker)),
    (LINK, |config| print::list(&config.links)),
    (CARRY, |config| print::list(&config.carries)),
    (SCOPE, |config| print::list(&config.scopes)),
    (SOURCE_LAG, |config| {
        print::text(&config.source_lag.map(|lag| format!("{}ms", lag.as_millis())))
    }),
    (PUSH_TTL, |config| {
        print::text(&config.push_ttl.map(|&ttl| weft::text::duration::format(ttl)))
    }),
    (COMPARE_EVERY, |config| {
        print::text(&config.compare_every.map(|&time| weft::text::duration::format(time)))
    }),
    (GATEWAY_MIN_MEMBERS, |config| print::literal(&config.gateway_min_members)),
    (LINK_KEY, |config| print::secret(&config.link_key)),
    (LINK_KEY_FILE, |config| print::secret_file(&config.link_key)),
    (HTTP, |config| print::text(&config.http)),
    (HTTP_TOKEN, |config| print::secret(&config.http_token)),
    (HTTP_TOKEN_FILE, |config| print::secret_file(&config.http_token)),
    (HTTP_INSECURE, |config| print::literal(&config.http_insecure)),
    (HTTP_ORIGIN, |config| print::list(&config.http_origins)),
    (HEALTH_MIN_SUCCESS_RATE, |config| print::literal(&config.health_min_success_rate)),
    (HEALTH_MAX_PENDING, |config| print::literal(&config.health_max_pending)),
    (HEALTH_MAX_LATENCY, |config| {
        print::text(&config.health_max_latency.map(|&time| weft::text::duration::format(time)))
    }),
    (LOG, |config| print::text(&config.log)),
    (LOG_FORMAT, |config| {
        print::text(&config.log_format.map(|format| match format {
            LogFormat::Text => "text",
            LogFormat::Json => "json",
        }))
    }),
];

/// Default mesh address. It is loopback, so that exposing a peer requires explicit configuration.
const BIND_DEFAULT: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), DEFAULT_PORT);
/// Default address of the admin API.
const HTTP_DEFAULT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 7980);
const CLUSTER_DEFAULT: &str = "weft";
const LOG_DEFAULT: &str = "info";
const REPLICATED_LIMIT_DEFAULT: u64 = 256 << 20;

/// The setting flags as unparsed text, so that all sources are validated in the same way.
#[derive(Debug, Default, Args)]
pub(crate) struct SettingArgs {
    /// TOML configuration file [env: WEFT_CONFIG] [default: none]
    #[arg(short, long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,

    /// Cluster name; peers of other clusters are ignored [default: weft]
    #[arg(long, value_name = "NAME", help_heading = "Identity")]
    cluster: Option<String>,
    /// Unique peer name, stable across restarts [default: the hostname]
    ///
    /// The default is HOSTNAME-PORT if the bind port is not 7946 or, with --broker, if the port of
    /// the admin API is not 7980.
    #[arg(long, value_name = "NAME", help_heading = "Identity")]
    name: Option<String>,
    /// Region of this peer [default: none]
    #[arg(long, value_name = "LABEL", help_heading = "Identity")]
    region: Option<String>,
    /// Availability zone of this peer [default: none]
    #[arg(long, value_name = "LABEL", help_heading = "Identity")]
    zone: Option<String>,

    /// Run one mesh per region, connected by gateways
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        value_parser = switch,
        help_heading = "Regions"
    )]
    separate_regions: Option<bool>,
    /// TCP address to accept other regions' gateways on [default: none]
    #[arg(long, value_name = "IP:PORT", help_heading = "Regions")]
    gateway: Option<String>,
    /// Broker through which to reach other regions' gateways [default: off]
    ///
    /// The gateways of all linked regions use the same broker, and need neither --gateway nor an
    /// address in --link. It can differ from --broker.
    #[arg(long, value_name = "URL", help_heading = "Regions")]
    gateway_broker: Option<String>,
    /// Region to link to, with an optional HOST:PORT to dial; repeatable
    #[arg(long, value_name = "REGION[=ADDR]", help_heading = "Regions")]
    link: Vec<String>,
    /// Namespace to forward between regions; repeatable
    ///
    /// Use the same list on all gateways.
    #[arg(long, value_name = "NAMESPACE", help_heading = "Regions")]
    carry: Vec<String>,
    /// Rule that limits the regions a write goes to; repeatable
    ///
    /// The format is 'NAMESPACE PATTERN = REGION...', where the pattern is optional. For example,
    /// 'users vip/* = us ap'.
    #[arg(long, value_name = "RULE", help_heading = "Regions")]
    scope: Vec<String>,
    /// Maximum replication lag of this region's databases [default: 0s]
    ///
    /// The gateway repeats invalidations from other regions after this delay, to remove values that
    /// were loaded from a lagging database replica.
    #[arg(long, value_name = "DURATION", help_heading = "Regions")]
    source_lag: Option<String>,
    /// Age beyond which a pushed value is sent to other regions as an invalidation [default: 5m]
    #[arg(long, value_name = "DURATION", help_heading = "Regions", hide_short_help = true)]
    push_ttl: Option<String>,
    /// Interval of anti-entropy with other regions, at least 100ms [default: 5m]
    #[arg(long, value_name = "DURATION", help_heading = "Regions", hide_short_help = true)]
    compare_every: Option<String>,
    /// Live members that the gateway needs to vouch for its region [default: 1]
    ///
    /// With fewer, counting this peer, it reports neither the region's lag nor the `applied` stage.
    #[arg(long, value_name = "COUNT", help_heading = "Regions", hide_short_help = true)]
    gateway_min_members: Option<String>,
    /// File with encryption keys for links [default: the mesh key]
    ///
    /// A line 'REGION KEY' applies to one link, and a line 'KEY' to all others.
    #[arg(long, value_name = "FILE", help_heading = "Regions")]
    link_key_file: Option<String>,

    /// Redis, NATS or Kafka server to use instead of UDP [default: off]
    ///
    /// The URL starts with `redis://`, `nats://` or `kafka://`. Peers find each other through the
    /// broker, so --bind, --advertise, --seed and --multicast are errors. A broker on another host
    /// requires a key or --insecure. Other users can read flags, so pass a password in WEFT_BROKER,
    /// or append ?password_file=FILE.
    #[arg(long, value_name = "URL", help_heading = "Network")]
    broker: Option<String>,
    /// UDP address to listen on [default: 127.0.0.1:7946]
    ///
    /// :PORT listens on all IPv4 addresses, and localhost:PORT on 127.0.0.1.
    #[arg(long, value_name = "IP:PORT", help_heading = "Network")]
    bind: Option<String>,
    /// Address that other peers send to [default: detected]
    ///
    /// Set it behind NAT or port mapping. It turns off automatic address correction.
    #[arg(long, value_name = "IP:PORT", help_heading = "Network")]
    advertise: Option<String>,
    /// Peer to join: HOST:PORT, IP:PORT or file:PATH; repeatable
    ///
    /// Hostnames are resolved periodically, so a seed may start later. A seed file has one seed per
    /// line and is also reread periodically.
    #[arg(long, value_name = "SEED", help_heading = "Network")]
    seed: Vec<String>,
    /// Live members, including this peer, needed to become ready [default: 1]
    ///
    /// Without it, a peer that reaches none of its seeds becomes ready alone after 10 s. Losing
    /// members later does not make the peer unready.
    #[arg(long, value_name = "COUNT", help_heading = "Network")]
    min_members: Option<String>,
    /// Multicast group for discovery and delivery [default: off]
    #[arg(long, value_name = "GROUP:PORT", help_heading = "Network")]
    multicast: Option<String>,
    /// Multicast interface, by name or address; repeatable [default: all]
    #[arg(long, value_name = "NAME", help_heading = "Network")]
    multicast_interface: Vec<String>,
    /// File with the encryption keys, one per line [default: none]
    ///
    /// The first key encrypts outgoing packets, and all keys decrypt. The file must not be
    /// group-writable or accessible to other users. Generate a key with `weft keys new`. WEFT_KEY
    /// can supply a key instead; there is no flag for it, because other users can read flags.
    #[arg(long, value_name = "FILE", help_heading = "Network")]
    key_file: Option<String>,
    /// Allow a non-loopback address or broker without encryption
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        value_parser = switch,
        help_heading = "Network"
    )]
    insecure: Option<bool>,

    /// Horizon policy: available or strict [default: available]
    ///
    /// The horizon is the time up to which this peer has applied all invalidations. When a peer is
    /// down, 'available' excludes it after a few seconds. 'strict' stops the horizon until the peer
    /// returns or `weft forget` removes it.
    #[arg(long, value_name = "POLICY", help_heading = "Network")]
    horizon: Option<String>,
    /// Failure-detector profile: local, lan or wan [default: lan]
    ///
    /// 'local' suits round trips of up to 10 ms, 'lan' up to 100 ms and 'wan' up to 500 ms. A slower
    /// profile tolerates longer pauses and detects a crash later. Use the same one on all peers,
    /// because the fastest profile in a mesh decides when a peer is down.
    #[arg(long, value_name = "PROFILE", help_heading = "Network", hide_short_help = true)]
    failure_detector: Option<String>,
    /// Interval between probes of other peers, 100ms to 10s [default: from the profile]
    ///
    /// Use at least four times the longest round trip.
    #[arg(long, value_name = "DURATION", help_heading = "Network", hide_short_help = true)]
    probe_interval: Option<String>,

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
    #[arg(long, value_name = "NAMESPACE", help_heading = "Replication")]
    replicated: Vec<String>,
    /// Directory for snapshots of replicated values [default: none]
    ///
    /// Snapshots let values survive a restart of all replicas. They are written once a minute and
    /// at shutdown, and restored at startup. Use one directory per agent.
    #[arg(long, value_name = "DIR", help_heading = "Replication")]
    replicated_dir: Option<String>,
    /// Size limit of each replicated namespace [default: 256MiB]
    ///
    /// For example 512MiB, 512MB or 1.5GiB. Use the same limit on all replicas. At the limit,
    /// writes fail and nothing is evicted.
    #[arg(long, value_name = "SIZE", help_heading = "Replication")]
    replicated_limit: Option<String>,
    /// Old name of --replicated
    #[arg(long, value_name = "NAMESPACE", hide = true)]
    held: Vec<String>,
    /// Old name of --replicated-dir
    #[arg(long, value_name = "DIR", hide = true)]
    held_dir: Option<String>,
    /// Old name of --replicated-limit
    #[arg(long, value_name = "SIZE", hide = true)]
    held_limit: Option<String>,

    /// Peer names of the voters, including this peer; repeatable
    ///
    /// Set it with --strong-dir on one, three or five agents, such as a,b,c on each of a, b and c.
    /// Other peers need neither. The list only creates the group; change the voters afterwards with
    /// `weft strong`.
    #[arg(long, value_name = "NAMES", help_heading = "Strong mode")]
    voters: Vec<String>,
    /// Directory for this voter's log and state [default: none]
    ///
    /// Use one directory per agent, on a local disk. Never copy it or restore it from a copy.
    #[arg(long, value_name = "DIR", help_heading = "Strong mode")]
    strong_dir: Option<String>,

    /// TCP address of the admin API, or off [default: 127.0.0.1:7980]
    #[arg(long, value_name = "IP:PORT", help_heading = "Admin")]
    http: Option<String>,
    /// File with the bearer token for the admin API [default: none]
    ///
    /// Without a token, only root and the agent's user on this host can make changes, read values
    /// or watch. The file must not be group-writable or accessible to other users. WEFT_HTTP_TOKEN
    /// can supply the token instead.
    #[arg(long, value_name = "FILE", help_heading = "Admin")]
    http_token_file: Option<String>,
    /// Allow a non-loopback admin address without a token
    ///
    /// Anyone who can reach the address can then read this peer's status, members and metrics.
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        value_parser = switch,
        help_heading = "Admin"
    )]
    http_insecure: Option<bool>,
    /// Origin under which clients reach the admin API, such as a TLS proxy's; repeatable
    ///
    /// The format is `https://HOST[:PORT]`. Requests with any other host name are rejected to
    /// prevent DNS rebinding. IP addresses and localhost are always accepted.
    #[arg(long, value_name = "URL", help_heading = "Admin", hide_short_help = true)]
    http_origin: Vec<String>,
    /// Success rate of waits for other regions below which /health fails [default: 0.95]
    #[arg(long, value_name = "FRACTION", help_heading = "Admin", hide_short_help = true)]
    health_min_success_rate: Option<String>,
    /// Number of pending waits for other regions above which /health fails [default: 1000]
    #[arg(long, value_name = "COUNT", help_heading = "Admin", hide_short_help = true)]
    health_max_pending: Option<String>,
    /// Mean duration of waits for other regions above which /health fails [default: 5s]
    #[arg(long, value_name = "DURATION", help_heading = "Admin", hide_short_help = true)]
    health_max_latency: Option<String>,
    /// Log level (error, warn, info, debug, trace) or TARGET=LEVEL,... [default: info]
    #[arg(long, value_name = "FILTER", help_heading = "Admin")]
    log: Option<String>,
    /// Log format: text or json [default: text]
    #[arg(long, value_name = "FORMAT", help_heading = "Admin")]
    log_format: Option<String>,

    #[command(flatten)]
    resp: RespArgs,
}

impl SettingArgs {
    /// Returns the flags that were given as a layer.
    pub(super) fn layer(&self) -> Result<Layer, ConfigError> {
        let mut layer = Layer::default();
        layer.flag_text(CLUSTER, self.cluster.as_ref());
        layer.flag_text(NAME, self.name.as_ref());
        layer.flag_text(REGION, self.region.as_ref());
        layer.flag_text(ZONE, self.zone.as_ref());
        layer.flag_switch(SEPARATE_REGIONS, self.separate_regions);
        layer.flag_text(GATEWAY, self.gateway.as_ref());
        layer.flag_text(GATEWAY_BROKER, self.gateway_broker.as_ref());
        layer.flag_list(LINK, &self.link)?;
        layer.flag_list(CARRY, &self.carry)?;
        layer.flag_list_with(SCOPE, &self.scope, value::is_one_scope)?;
        layer.flag_text(SOURCE_LAG, self.source_lag.as_ref());
        layer.flag_text(PUSH_TTL, self.push_ttl.as_ref());
        layer.flag_text(COMPARE_EVERY, self.compare_every.as_ref());
        layer.flag_text(GATEWAY_MIN_MEMBERS, self.gateway_min_members.as_ref());
        layer.flag_text(LINK_KEY_FILE, self.link_key_file.as_ref());
        layer.flag_text(BROKER, self.broker.as_ref());
        layer.flag_text(BIND, self.bind.as_ref());
        layer.flag_text(ADVERTISE, self.advertise.as_ref());
        layer.flag_list_with(SEED, &self.seed, value::is_one_seed)?;
        layer.flag_text(MIN_MEMBERS, self.min_members.as_ref());
        layer.flag_text(MULTICAST, self.multicast.as_ref());
        layer.flag_list(MULTICAST_INTERFACE, &self.multicast_interface)?;
        layer.flag_text(KEY_FILE, self.key_file.as_ref());
        layer.flag_switch(INSECURE, self.insecure);
        layer.flag_text(HORIZON, self.horizon.as_ref());
        layer.flag_text(FAILURE_DETECTOR, self.failure_detector.as_ref());
        layer.flag_text(PROBE_INTERVAL, self.probe_interval.as_ref());
        layer.flag_list(REPLICATED, &self.replicated)?;
        layer.flag_text(REPLICATED_DIR, self.replicated_dir.as_ref());
        layer.flag_text(REPLICATED_LIMIT, self.replicated_limit.as_ref());
        layer.flag_list(HELD, &self.held)?;
        // Each occurrence of a repeatable flag adds to the list, under either name.
        layer.unite_lists(REPLICATED, HELD);
        layer.flag_text(HELD_DIR, self.held_dir.as_ref());
        layer.flag_text(HELD_LIMIT, self.held_limit.as_ref());
        layer.flag_list(VOTERS, &self.voters)?;
        layer.flag_text(STRONG_DIR, self.strong_dir.as_ref());
        layer.flag_text(HTTP, self.http.as_ref());
        layer.flag_text(HTTP_TOKEN_FILE, self.http_token_file.as_ref());
        layer.flag_switch(HTTP_INSECURE, self.http_insecure);
        layer.flag_list(HTTP_ORIGIN, &self.http_origin)?;
        layer.flag_text(HEALTH_MIN_SUCCESS_RATE, self.health_min_success_rate.as_ref());
        layer.flag_text(HEALTH_MAX_PENDING, self.health_max_pending.as_ref());
        layer.flag_text(HEALTH_MAX_LATENCY, self.health_max_latency.as_ref());
        layer.flag_text(LOG, self.log.as_ref());
        layer.flag_text(LOG_FORMAT, self.log_format.as_ref());
        self.resp.add_to(&mut layer)?;
        Ok(layer)
    }
}

/// The configuration of `weft agent`, with the source of each value.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct AgentConfig {
    pub(crate) cluster: Sourced<ClusterName>,
    /// `None` derives the name from the hostname.
    pub(crate) name: Sourced<Option<PeerName>>,
    pub(crate) region: Sourced<Label>,
    pub(crate) zone: Sourced<Label>,
    /// Whether each region runs a separate mesh.
    pub(crate) separate_regions: Sourced<bool>,
    /// If set, the mesh uses no UDP and `bind` has no effect.
    pub(crate) broker: BrokerSetting,
    pub(crate) bind: Sourced<SocketAddr>,
    /// `None` detects the address at startup.
    pub(crate) advertise: Sourced<Option<SocketAddr>>,
    pub(crate) seeds: Sourced<Vec<String>>,
    pub(crate) min_members: Sourced<usize>,
    pub(crate) multicast: Sourced<MulticastConfig>,
    /// An empty list selects every multicast-capable interface.
    pub(crate) multicast_interfaces: Sourced<Vec<String>>,
    pub(crate) keys: Sourced<SecretConfig>,
    pub(crate) insecure: Sourced<bool>,
    pub(crate) horizon: Sourced<HorizonPolicy>,
    pub(crate) failure_detector: Sourced<FailureDetector>,
    /// `None` uses the interval of the profile.
    pub(crate) probe_interval: Sourced<Option<Duration>>,
    /// Namespaces, each with its options, as in `carts causal`.
    pub(crate) replicated: Sourced<Vec<String>>,
    pub(crate) replicated_dir: Sourced<Option<PathBuf>>,
    /// Size limit of each replicated namespace, in bytes.
    pub(crate) replicated_limit: Sourced<u64>,
    /// Peer names of the first voters of strong mode. Empty unless this peer is a voter.
    pub(crate) voters: Sourced<Vec<String>>,
    pub(crate) strong_dir: Sourced<Option<PathBuf>>,
    /// Address on which to accept connections from other regions' gateways.
    pub(crate) gateway: Sourced<Option<SocketAddr>>,
    pub(crate) gateway_broker: BrokerSetting,
    /// Linked regions, each with an optional gateway address, as in `us=gw.us.example:7990`.
    pub(crate) links: Sourced<Vec<String>>,
    /// Namespaces to forward between regions.
    pub(crate) carries: Sourced<Vec<String>>,
    pub(crate) scopes: Sourced<Vec<String>>,
    pub(crate) source_lag: Sourced<Duration>,
    pub(crate) push_ttl: Sourced<Duration>,
    pub(crate) compare_every: Sourced<Duration>,
    pub(crate) gateway_min_members: Sourced<usize>,
    pub(crate) link_key: Sourced<SecretConfig>,
    pub(crate) http: Sourced<HttpListen>,
    pub(crate) http_token: Sourced<SecretConfig>,
    pub(crate) http_insecure: Sourced<bool>,
    /// Origins of the admin API, in normalised form.
    pub(crate) http_origins: Sourced<Vec<String>>,
    pub(crate) health_min_success_rate: Sourced<f64>,
    pub(crate) health_max_pending: Sourced<u64>,
    pub(crate) health_max_latency: Sourced<Duration>,
    pub(crate) log: Sourced<String>,
    pub(crate) log_format: Sourced<LogFormat>,
    pub(crate) resp: RespConfig,
    pub(super) sinks: Vec<Sourced<SinkConfig>>,
    /// The earlier names that any source used.
    aliases: Vec<Setting>,
    /// Likely mistakes that do not prevent the agent from starting.
    pub(crate) warnings: Vec<String>,
}

impl AgentConfig {
    /// Parses each setting from the first layer that sets it. Does not check combinations.
    pub(super) fn from_layers(layers: &[&Layer]) -> Result<Self, ConfigError> {
        let resolver = Resolver::new(layers);
        let rules = HealthRules::default();
        Ok(Self {
            cluster: resolver.text(CLUSTER, CLUSTER_DEFAULT, |text| {
                ClusterName::new(text).map_err(|error| error.to_string())
            })?,
            name: resolver.text_or(NAME, None, |text| {
                PeerName::new(text).map(Some).map_err(|error| error.to_string())
            })?,
            region: resolver.text_or(REGION, Label::default(), value::label)?,
            zone: resolver.text_or(ZONE, Label::default(), value::label)?,
            separate_regions: resolver.switch(SEPARATE_REGIONS),
            broker: resolver.url(BROKER, broker::parse)?,
            bind: resolver.text_or(BIND, BIND_DEFAULT, value::address)?,
            advertise: resolver
                .text_or(ADVERTISE, None, |text| value::reachable(text).map(Some))?,
            seeds: resolver.list(SEED, |text| resolver.seed(SEED, text))?,
            min_members: resolver.text_or(MIN_MEMBERS, 1, value::member_count)?,
            multicast: resolver.text_or(MULTICAST, MulticastConfig::Off, value::multicast)?,
            multicast_interfaces: resolver.list(MULTICAST_INTERFACE, value::interface)?,
            keys: resolver.secret(KEY, KEY_FILE)?,
            insecure: resolver.switch(INSECURE),
            horizon: resolver.text_or(HORIZON, HorizonPolicy::default(), value::horizon)?,
            failure_detector: resolver.text_or(
                FAILURE_DETECTOR,
                FailureDetector::default(),
                value::failure_detector,
            )?,
            probe_interval: resolver
                .text_or(PROBE_INTERVAL, None, |text| value::probe_interval(text).map(Some))?,
            replicated: resolver
                .renamed(REPLICATED, HELD, |name| resolver.list(name, replicated::normalize))?,
            replicated_dir: resolver.renamed(REPLICATED_DIR, HELD_DIR, |name| {
                resolver.text_or(name, None, |path| {
                    resolver.path(name, path.as_ref(), PathKind::SnapshotDirectory).map(Some)
                })
            })?,
            replicated_limit: resolver.renamed(REPLICATED_LIMIT, HELD_LIMIT, |name| {
                resolver.text_or(name, REPLICATED_LIMIT_DEFAULT, value::size)
            })?,
            voters: resolver.list(VOTERS, value::voter)?,
            strong_dir: resolver.text_or(STRONG_DIR, None, |path| match path {
                "" => Err("the path is empty: name a directory".to_owned()),
                path => resolver.path(STRONG_DIR, path.as_ref(), PathKind::Plain).map(Some),
            })?,
            gateway: resolver.text_or(GATEWAY, None, |text| {
                value::address(value::without_scheme(text, "tcp")).map(Some)
            })?,
            gateway_broker: resolver.url(GATEWAY_BROKER, broker::parse)?,
            links: resolver.list(LINK, value::link)?,
            carries: resolver.list(CARRY, value::namespace)?,
            scopes: resolver.list(SCOPE, value::scope)?,
            source_lag: resolver.text_or(SOURCE_LAG, Duration::ZERO, duration::parse)?,
            push_ttl: resolver.text_or(PUSH_TTL, GATEWAY_PERIOD_DEFAULT, duration::parse)?,
            compare_every: resolver.text_or(
                COMPARE_EVERY,
                GATEWAY_PERIOD_DEFAULT,
                value::compare_interval,
            )?,
            gateway_min_members: resolver.text_or(GATEWAY_MIN_MEMBERS, 1, value::member_count)?,
            link_key: resolver.secret(LINK_KEY, LINK_KEY_FILE)?,
            http: resolver.text_or(HTTP, HttpListen::At(HTTP_DEFAULT), value::http)?,
            http_token: resolver.secret(HTTP_TOKEN, HTTP_TOKEN_FILE)?,
            http_insecure: resolver.switch(HTTP_INSECURE),
            http_origins: resolver.list(HTTP_ORIGIN, value::origin)?,
            health_min_success_rate: resolver.text_or(
                HEALTH_MIN_SUCCESS_RATE,
                rules.success_rate,
                value::fraction,
            )?,
            health_max_pending: resolver.text_or(HEALTH_MAX_PENDING, rules.pending, |text| {
                value::count(text, 0).map(|count| count as u64)
            })?,
            health_max_latency: resolver.text_or(
                HEALTH_MAX_LATENCY,
                rules.latency,
                duration::parse_timeout,
            )?,
            log: resolver.text(LOG, LOG_DEFAULT, value::log_filter)?,
            log_format: resolver
                .text_or(LOG_FORMAT, LogFormat::Text, |text| text.to_ascii_lowercase().parse())?,
            resp: RespConfig::resolve(&resolver)?,
            sinks: layers.iter().flat_map(|layer| layer.sinks.clone()).collect(),
            aliases: ALIASES.into_iter().filter(|&alias| resolver.is_set(alias)).collect(),
            warnings: resolver.into_warnings(),
        })
    }

    /// Returns a mesh builder with these settings and the given encryption keys and broker.
    pub(crate) fn mesh_builder(&self, keys: Vec<Key>, broker: Option<DynBroker>) -> MeshBuilder {
        let builder = Mesh::builder(self.cluster.value.as_str());
        let builder = match broker {
            Some(broker) => builder.broker(broker),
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
            .health_rules(self.health_rules());
        if let Some(interval) = self.probe_interval.value {
            builder = builder.probe_interval(interval);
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
        if let Some(addr) = self.gateway.value {
            gateway = gateway.listen(addr);
        }
        if let Some(broker) = broker {
            gateway = gateway.broker(broker);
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
        let system = rustix::system::uname();
        let host = system.nodename().to_str().ok()?.trim();
        // The admin API has the only port that distinguishes the agents of a host over a broker.
        let (port, default_port) = match (&self.broker.value, self.http.value) {
            (None, _) => (self.bind.value.port(), DEFAULT_PORT),
            (Some(_), HttpListen::At(addr)) => (addr.port(), HTTP_DEFAULT.port()),
            (Some(_), HttpListen::Off) => return None,
        };
        let name = match port {
            0 => return None,
            port if port == default_port => host.to_owned(),
            port => format!("{host}-{port}"),
        };
        // A hostname that is not a valid peer name must not prevent startup.
        PeerName::new(&name).ok().map(|name| name.to_string())
    }
}

/// Returns every setting, in the order of `weft config print`.
pub(super) fn all() -> impl Iterator<Item = Setting> {
    let resp = resp::SETTINGS.iter().map(|(setting, _)| *setting);
    SETTINGS.iter().map(|(setting, _)| *setting).chain(resp)
}

/// Returns every setting, followed by the earlier names.
pub(super) fn with_aliases() -> impl Iterator<Item = Setting> {
    all().chain(ALIASES)
}

/// Looks a setting or an alias up by its key.
pub(super) fn from_key(key: &str) -> Option<Setting> {
    with_aliases().find(|setting| setting.key == key)
}

/// Looks a setting or an alias up by its environment variable.
pub(super) fn from_variable(name: &str) -> Option<Setting> {
    with_aliases().find(|setting| setting.variable() == name)
}

/// Renders the configuration as TOML. With `origins`, each line also gives the value's source.
///
/// A setting that was given by an earlier name is printed under both, because a script that passes
/// that name also looks for it in the output.
pub(crate) fn print(config: &AgentConfig, origins: bool) -> String {
    let lines = entries(config).flat_map(|(setting, entry)| {
        let alias = config.aliases.iter().find(|alias| alias.renamed_to == Some(setting.key));
        let repeated = alias.map(|&alias| (alias, entry.clone()));
        std::iter::once((setting, entry)).chain(repeated)
    });
    print::render(lines, origins) + &sink::print(&config.sinks, origins)
}

/// Returns every setting with its printed value.
pub(super) fn entries(config: &AgentConfig) -> impl Iterator<Item = (Setting, Entry)> {
    let entries = SETTINGS.iter().map(|(setting, printer)| (*setting, printer(config)));
    let resp = resp::SETTINGS.iter().map(|(setting, printer)| (*setting, printer(&config.resp)));
    entries.chain(resp)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::{CommandFactory as _, Parser};

    use super::*;
    use crate::config::load;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        settings: SettingArgs,
    }

    fn flags(args: &[&str]) -> Layer {
        let line = CommandLine::try_parse_from(["weft"].iter().chain(args)).expect("valid flags");
        line.settings.layer().expect("valid lists")
    }

    #[test]
    fn flags_match_the_non_secret_settings() {
        let mut keys = BTreeSet::from(["config"]);
        for setting in with_aliases().filter(|setting| !setting.is_secret) {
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
    fn alias_flags_add_to_a_list_and_must_agree_on_a_single_value() {
        let config = |line: &str| load(&flags(&Vec::from_iter(line.split(' '))), [], None);
        let both =
            config("--replicated=a,b --held=b,c --held-dir=/d/ --replicated-dir=/d").unwrap();
        assert_eq!(both.replicated.value, ["a", "b", "c"]);
        assert_eq!(
            config("--held=a --held-dir=/a --replicated-dir=/b").unwrap_err().to_string(),
            "--held-dir: held-dir is the old name of replicated-dir, which has a different value \
             in --replicated-dir: remove one of them"
        );
    }

    #[test]
    fn failure_detector_and_health_settings_reach_the_builder() {
        let flags = flags(&[
            "--failure-detector=WAN",
            "--probe-interval=3s",
            "--health-min-success-rate=50%",
            "--health-max-pending=7",
            "--health-max-latency=1s",
        ]);
        let builder =
            format!("{:?}", load(&flags, [], None).expect("valid").mesh_builder(Vec::new(), None));
        for field in [
            "failure_detector: Wan",
            "probe_interval: Some(3s)",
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
