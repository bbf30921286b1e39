//! Flags shared by `weft agent` and `weft config print`.

use std::path::{Path, PathBuf};

use clap::Args;

use super::exit::EXIT_CODES_HELP;
use crate::config::{AgentConfig, ConfigError, Layer, Setting, load, switch};

/// Names the configuration file when no flag does.
const CONFIG_VARIABLE: &str = "WEFT_CONFIG";

/// Run a peer until SIGTERM or SIGINT.
///
/// The peer joins the mesh through its seeds or by multicast, and retries the seeds indefinitely.
/// On SIGTERM or SIGINT it leaves gracefully, waiting up to two seconds for another peer to confirm
/// its last records. A second signal skips that wait. The exit code is not 0 if replicated values
/// could not be saved to --replicated-dir.
///
/// Each option is also an environment variable (--log-format is WEFT_LOG_FORMAT) and a key in the
/// configuration file. Flags override the environment, which overrides the file. Repeatable options
/// also take comma-separated lists; write \, for a comma within an item.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft agent --name a
  weft agent --name b --bind 127.0.0.1:7947 --seed 127.0.0.1:7946 --http 127.0.0.1:7981
  weft agent --bind 10.0.0.5:7946 --key-file /etc/weft/key --seed weft.internal:7946
  weft agent --replicated carts --replicated-dir /var/lib/weft
  weft agent --config /etc/weft/weft.toml

{EXIT_CODES_HELP}"
))]
pub(super) struct AgentArgs {
    #[command(flatten)]
    pub(super) settings: SettingArgs,
}

/// Everything that can be set, as text: what it means is checked together with the other sources.
#[derive(Debug, Default, Args)]
pub(super) struct SettingArgs {
    /// TOML configuration file [env: WEFT_CONFIG] [default: none]
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,

    /// Cluster name; peers of other clusters are ignored [default: weft]
    #[arg(long, value_name = "NAME", help_heading = "Identity")]
    cluster: Option<String>,
    /// Unique peer name, stable across restarts [default: the hostname]
    ///
    /// The default is HOSTNAME-PORT if the bind port is not 7946.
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
    /// File with encryption keys for links [default: the mesh key]
    ///
    /// A line 'REGION KEY' applies to one link, and a line 'KEY' to all others.
    #[arg(long, value_name = "FILE", help_heading = "Regions")]
    link_key_file: Option<String>,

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
    /// Allow a non-loopback bind address without encryption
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

    /// Namespace to replicate on this peer; repeatable
    ///
    /// Every replica keeps all values of the namespace in memory, with no backing store. Access
    /// them with `weft get`, `set`, `delete` and `dump`.
    #[arg(long, alias = "held", value_name = "NAMESPACE", help_heading = "Replication")]
    replicated: Vec<String>,
    /// Directory for snapshots of replicated values [default: none]
    ///
    /// Snapshots let values survive a restart of all replicas. They are written once a minute and
    /// at shutdown, and restored at startup. Use one directory per agent.
    #[arg(long, alias = "held-dir", value_name = "DIR", help_heading = "Replication")]
    replicated_dir: Option<String>,
    /// Size limit of each replicated namespace [default: 256MiB]
    ///
    /// For example 512MiB, 512MB or 1.5GiB. Use the same limit on all replicas. At the limit,
    /// writes fail and nothing is evicted.
    #[arg(long, alias = "held-limit", value_name = "SIZE", help_heading = "Replication")]
    replicated_limit: Option<String>,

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
    /// Log level (error, warn, info, debug, trace) or TARGET=LEVEL,... [default: info]
    #[arg(long, value_name = "FILTER", help_heading = "Admin")]
    log: Option<String>,
    /// Log format: text or json [default: text]
    #[arg(long, value_name = "FORMAT", help_heading = "Admin")]
    log_format: Option<String>,
}

impl SettingArgs {
    /// Lays the flags over environment and file.
    pub(super) fn load(&self) -> Result<AgentConfig, ConfigError> {
        let named = std::env::var_os(CONFIG_VARIABLE).filter(|path| !path.is_empty());
        let file = self.config.clone().or_else(|| named.map(PathBuf::from));
        load(&self.layer()?, environment(), file.as_deref())
    }

    /// What a file means by itself.
    pub(super) fn load_file(file: &Path) -> Result<AgentConfig, ConfigError> {
        load(&Layer::default(), [], Some(file))
    }

    fn layer(&self) -> Result<Layer, ConfigError> {
        let mut layer = Layer::default();
        layer.flag_text(Setting::Cluster, self.cluster.as_ref());
        layer.flag_text(Setting::Name, self.name.as_ref());
        layer.flag_text(Setting::Region, self.region.as_ref());
        layer.flag_text(Setting::Zone, self.zone.as_ref());
        layer.flag_switch(Setting::SeparateRegions, self.separate_regions);
        layer.flag_text(Setting::Gateway, self.gateway.as_ref());
        layer.flag_list(Setting::Link, &self.link)?;
        layer.flag_list(Setting::Carry, &self.carry)?;
        layer.flag_list(Setting::Scope, &self.scope)?;
        layer.flag_text(Setting::SourceLag, self.source_lag.as_ref());
        layer.flag_text(Setting::LinkKeyFile, self.link_key_file.as_ref());
        layer.flag_text(Setting::Bind, self.bind.as_ref());
        layer.flag_text(Setting::Advertise, self.advertise.as_ref());
        layer.flag_list(Setting::Seed, &self.seed)?;
        layer.flag_text(Setting::MinMembers, self.min_members.as_ref());
        layer.flag_text(Setting::Multicast, self.multicast.as_ref());
        layer.flag_list(Setting::MulticastInterface, &self.multicast_interface)?;
        layer.flag_text(Setting::KeyFile, self.key_file.as_ref());
        layer.flag_switch(Setting::Insecure, self.insecure);
        layer.flag_text(Setting::Horizon, self.horizon.as_ref());
        layer.flag_list(Setting::Replicated, &self.replicated)?;
        layer.flag_text(Setting::ReplicatedDir, self.replicated_dir.as_ref());
        layer.flag_text(Setting::ReplicatedLimit, self.replicated_limit.as_ref());
        layer.flag_text(Setting::Http, self.http.as_ref());
        layer.flag_text(Setting::HttpTokenFile, self.http_token_file.as_ref());
        layer.flag_switch(Setting::HttpInsecure, self.http_insecure);
        layer.flag_text(Setting::Log, self.log.as_ref());
        layer.flag_text(Setting::LogFormat, self.log_format.as_ref());
        Ok(layer)
    }
}

/// The environment as text. A variable that isn't UTF-8 keeps its place, so that one of ours is
/// refused for its value and not overlooked.
pub(super) fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().map(|(name, value)| {
        (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned())
    })
}
