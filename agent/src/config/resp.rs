//! Settings of the Redis-protocol server: their names, flags, defaults, printed form and checks.
//!
//! The steps for adding one are those in [`settings`](super::settings).

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use weft::text::{excerpt, trim};
use weft_resp::{Config, DATABASES, Events, Eviction, Listen, Users};

use super::duration::parse_millis;
use super::error::ConfigError;
use super::layer::Layer;
use super::path::PathKind;
use super::print::{self, Entry};
use super::resolver::Resolver;
use super::schema::Shape::{List, Number, Switch, Text};
use super::schema::{Setting, SettingSource, Sourced};
use super::secret::SecretConfig;
use super::value::{self, format_size, switch};
use crate::http::NamespaceSpec;

const RESP: Setting = Setting::new("resp", List);
pub(super) const USERS: Setting = Setting::new("resp-users", Text);
const INSECURE: Setting = Setting::new("resp-insecure", Switch);
const DATABASE: Setting = Setting::new("resp-database", List);
pub(super) const STRONG_DATABASES: Setting = Setting::new("resp-strong-databases", List);
const MAXMEMORY: Setting = Setting::new("resp-maxmemory", Text);
const MAXMEMORY_POLICY: Setting = Setting::new("resp-maxmemory-policy", Text);
const MAX_STALENESS: Setting = Setting::new("resp-max-staleness", Text);
const MIN_REPLICAS: Setting = Setting::new("resp-min-replicas", Number);
const KEYSPACE_EVENTS: Setting = Setting::new("resp-keyspace-events", Text);
const MAX_CLIENTS: Setting = Setting::new("resp-max-clients", Number);
const MAX_REQUEST: Setting = Setting::new("resp-max-request", Text);
const MAX_OUTPUT: Setting = Setting::new("resp-max-output", Text);
const MAX_BUFFERS: Setting = Setting::new("resp-max-buffers", Text);
const MAX_TRACKED_KEYS: Setting = Setting::new("resp-max-tracked-keys", Number);
const SCRIPT_TIMEOUT: Setting = Setting::new("resp-script-timeout", Text);
const SCRIPT_MEMORY: Setting = Setting::new("resp-script-memory", Text);

/// Formats one setting of a configuration.
type Printer = fn(&RespConfig) -> Entry;

/// Every setting with its printed form, in the order of `weft config print`.
pub(super) const SETTINGS: &[(Setting, Printer)] = &[
    (RESP, |config| print::list(&config.listen)),
    (USERS, |config| print::secret_file(&config.users)),
    (INSECURE, |config| print::literal(&config.insecure)),
    (DATABASE, |config| print::list(&config.databases)),
    (STRONG_DATABASES, |config| print::list(&config.strong_databases)),
    (MAXMEMORY, |config| {
        print::optional(&config.max_memory.map(|max| max.map(format_size)), "replicated-limit")
    }),
    (MAXMEMORY_POLICY, |config| print::text(&config.eviction)),
    (MAX_STALENESS, |config| {
        print::optional(&config.max_staleness.map(|max| max.as_ref().map(millis)), "none")
    }),
    (MIN_REPLICAS, |config| print::literal(&config.min_replicas)),
    (KEYSPACE_EVENTS, |config| print::text(&config.keyspace_events)),
    (MAX_CLIENTS, |config| print::literal(&config.max_clients)),
    (MAX_REQUEST, |config| print_size(&config.max_request)),
    (MAX_OUTPUT, |config| print_size(&config.max_output)),
    (MAX_BUFFERS, |config| print_size(&config.max_buffers)),
    (MAX_TRACKED_KEYS, |config| print::literal(&config.max_tracked_keys)),
    (SCRIPT_TIMEOUT, |config| print::text(&config.script_timeout.map(millis))),
    (SCRIPT_MEMORY, |config| print_size(&config.script_memory)),
];

/// The length limit of [`weft::Codec::name`].
const CODEC_BYTES_MAX: usize = 32;

// The flags as unparsed text. Clap would show a doc comment as the description of the command.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Redis protocol")]
pub(super) struct RespArgs {
    /// Serve Redis clients on IP:PORT or unix:PATH; repeatable
    ///
    /// Databases 0 to 15 are the replicated namespaces redis0 to redis15. Reads are local, and one
    /// agent, the leader, executes all writes.
    #[arg(long, value_name = "ADDR")]
    resp: Vec<String>,
    /// File with users and passwords for AUTH [default: none]
    ///
    /// Each line has the form of a Redis ACL file, such as 'user default on >PASSWORD ~* &* +@all'.
    /// The file must not be group-writable or accessible to other users.
    #[arg(long, value_name = "FILE")]
    resp_users: Option<String>,
    /// Allow a non-loopback --resp address without a password
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true",
        value_parser = switch,
        hide_short_help = true
    )]
    resp_insecure: Option<bool>,
    /// Store database N in another replicated namespace; repeatable
    ///
    /// CODEC is the name of the codec that the namespace's other replicas use [default: raw].
    /// Values pass through unchanged. Use the same mapping on all agents.
    #[arg(long, value_name = "N=NAMESPACE[:CODEC]", hide_short_help = true)]
    resp_database: Vec<String>,
    /// Databases to keep in strong mode, such as 1,2 [default: none]
    ///
    /// The voters store them, so their commands are linearizable and their locks stay exclusive in
    /// a partition. Use the same list on all agents, and see --voters.
    #[arg(long, value_name = "N,...")]
    resp_strong_databases: Vec<String>,
    /// Size limit of all databases together [default: --replicated-limit]
    #[arg(long, value_name = "SIZE", hide_short_help = true)]
    resp_maxmemory: Option<String>,
    /// Behaviour at the limit: noeviction, allkeys-lru or volatile-lru [default: noeviction]
    #[arg(long, value_name = "POLICY", hide_short_help = true)]
    resp_maxmemory_policy: Option<String>,
    /// Refuse reads while this agent may lag by more than this [default: none]
    ///
    /// The agent also flushes the caches of tracking clients. The bound holds during a partition
    /// only with --horizon strict.
    #[arg(long, value_name = "DURATION", hide_short_help = true)]
    resp_max_staleness: Option<String>,
    /// Other agents that must be reachable to accept a write [default: 0]
    #[arg(long, value_name = "COUNT", hide_short_help = true)]
    resp_min_replicas: Option<String>,
    /// Keyspace events to publish, as in notify-keyspace-events [default: none]
    #[arg(long, value_name = "CLASSES", hide_short_help = true)]
    resp_keyspace_events: Option<String>,
    /// Maximum number of client connections [default: 10000]
    #[arg(long, value_name = "COUNT", hide_short_help = true)]
    resp_max_clients: Option<String>,
    /// Size limit of one request [default: 32MiB]
    #[arg(long, value_name = "SIZE", hide_short_help = true)]
    resp_max_request: Option<String>,
    /// Size limit of one client's unsent replies and messages [default: 64MiB]
    #[arg(long, value_name = "SIZE", hide_short_help = true)]
    resp_max_output: Option<String>,
    /// Size limit of all clients' buffers together [default: 512MiB]
    #[arg(long, value_name = "SIZE", hide_short_help = true)]
    resp_max_buffers: Option<String>,
    /// Maximum number of keys that client tracking remembers [default: 1000000]
    #[arg(long, value_name = "COUNT", hide_short_help = true)]
    resp_max_tracked_keys: Option<String>,
    /// Time after which a Lua script is stopped [default: 1s]
    #[arg(long, value_name = "DURATION", hide_short_help = true)]
    resp_script_timeout: Option<String>,
    /// Memory limit of the Lua interpreter [default: 64MiB]
    #[arg(long, value_name = "SIZE", hide_short_help = true)]
    resp_script_memory: Option<String>,
}

impl RespArgs {
    /// Adds the flags that were given to `layer`.
    pub(super) fn add_to(&self, layer: &mut Layer) -> Result<(), ConfigError> {
        layer.flag_list(RESP, &self.resp)?;
        layer.flag_text(USERS, self.resp_users.as_ref());
        layer.flag_switch(INSECURE, self.resp_insecure);
        layer.flag_list(DATABASE, &self.resp_database)?;
        layer.flag_list(STRONG_DATABASES, &self.resp_strong_databases)?;
        layer.flag_text(MAXMEMORY, self.resp_maxmemory.as_ref());
        layer.flag_text(MAXMEMORY_POLICY, self.resp_maxmemory_policy.as_ref());
        layer.flag_text(MAX_STALENESS, self.resp_max_staleness.as_ref());
        layer.flag_text(MIN_REPLICAS, self.resp_min_replicas.as_ref());
        layer.flag_text(KEYSPACE_EVENTS, self.resp_keyspace_events.as_ref());
        layer.flag_text(MAX_CLIENTS, self.resp_max_clients.as_ref());
        layer.flag_text(MAX_REQUEST, self.resp_max_request.as_ref());
        layer.flag_text(MAX_OUTPUT, self.resp_max_output.as_ref());
        layer.flag_text(MAX_BUFFERS, self.resp_max_buffers.as_ref());
        layer.flag_text(MAX_TRACKED_KEYS, self.resp_max_tracked_keys.as_ref());
        layer.flag_text(SCRIPT_TIMEOUT, self.resp_script_timeout.as_ref());
        layer.flag_text(SCRIPT_MEMORY, self.resp_script_memory.as_ref());
        Ok(())
    }
}

/// The configuration of the Redis-protocol server, with the source of each value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RespConfig {
    /// An empty list disables the server.
    listen: Sourced<Vec<String>>,
    pub(super) users: Sourced<SecretConfig>,
    insecure: Sourced<bool>,
    /// Mappings in the form `N=NAMESPACE:CODEC`.
    databases: Sourced<Vec<String>>,
    /// Database numbers, in decimal without leading zeros.
    strong_databases: Sourced<Vec<String>>,
    /// `None` uses the size limit of a replicated namespace.
    max_memory: Sourced<Option<u64>>,
    eviction: Sourced<Eviction>,
    max_staleness: Sourced<Option<Duration>>,
    min_replicas: Sourced<usize>,
    keyspace_events: Sourced<Events>,
    max_clients: Sourced<usize>,
    max_request: Sourced<usize>,
    max_output: Sourced<usize>,
    max_buffers: Sourced<usize>,
    max_tracked_keys: Sourced<usize>,
    script_timeout: Sourced<Duration>,
    script_memory: Sourced<usize>,
}

impl RespConfig {
    /// Parses each setting. Does not check combinations.
    pub(super) fn resolve(resolver: &Resolver<'_>) -> Result<Self, ConfigError> {
        let default = Config::default();
        let size = |setting, default| {
            resolver.text_or(setting, default, |text| value::size(text).map(saturate))
        };
        let count = |setting, default, min| {
            resolver.text_or(setting, default, |text| value::count(text, min))
        };
        Ok(Self {
            listen: resolver.list(RESP, |text| match parse(text)? {
                Listen::Unix(path) => {
                    Ok(Listen::Unix(resolver.path(RESP, &path, PathKind::Plain)?).to_string())
                }
                listen => Ok(listen.to_string()),
            })?,
            users: resolver.text_or(USERS, SecretConfig::None, |path| {
                resolver.path(USERS, path.as_ref(), PathKind::Plain).map(SecretConfig::File)
            })?,
            insecure: resolver.switch(INSECURE),
            databases: resolver.list(DATABASE, |text| {
                database(text).map(|(index, spec)| format!("{index}={}:{}", spec.name, spec.codec))
            })?,
            strong_databases: resolver.list(STRONG_DATABASES, strong_database)?,
            max_memory: resolver.text_or(MAXMEMORY, None, |text| value::size(text).map(Some))?,
            eviction: resolver.text_or(MAXMEMORY_POLICY, default.eviction, parse)?,
            max_staleness: resolver
                .text_or(MAX_STALENESS, None, |text| parse_millis(text).map(Some))?,
            min_replicas: count(MIN_REPLICAS, default.min_replicas_to_write, 0)?,
            keyspace_events: resolver.text_or(KEYSPACE_EVENTS, default.keyspace_events, parse)?,
            max_clients: count(MAX_CLIENTS, default.max_clients, 1)?,
            max_request: size(MAX_REQUEST, default.max_request_bytes)?,
            max_output: size(MAX_OUTPUT, default.max_output_bytes)?,
            max_buffers: size(MAX_BUFFERS, default.max_buffer_bytes)?,
            max_tracked_keys: count(MAX_TRACKED_KEYS, default.max_tracked_keys, 1)?,
            script_timeout: resolver.text_or(
                SCRIPT_TIMEOUT,
                default.script_timeout,
                parse_millis,
            )?,
            script_memory: size(SCRIPT_MEMORY, default.script_memory_bytes)?,
        })
    }

    /// Rejects invalid combinations. Returns a warning if a setting has no effect.
    pub(super) fn validate(&self, replicated_limit: u64) -> Result<Option<String>, ConfigError> {
        if self.listen.value.is_empty() {
            let default = Self::resolve(&Resolver::new(&[]))?;
            let changed =
                SETTINGS.iter().find(|(_, print)| print(self).value != print(&default).value);
            return Ok(changed.map(|(setting, print)| {
                format!("{}: {setting} has no effect without --resp", print(self).origin)
            }));
        }
        if self.users.value == SecretConfig::None {
            self.check_exposure("clients need no password: add users (--resp-users)")?;
        }
        if let Some(max) = self.max_memory.value.filter(|&max| max > replicated_limit) {
            let (max, limit) = (format_size(max), format_size(replicated_limit));
            let problem = format!(
                "{max} exceeds the size limit of a replicated namespace, {limit}: set \
                 --replicated-limit {max} on every replica"
            );
            return Err(bad_value(&self.max_memory.origin, problem));
        }
        self.check_databases().map_err(|problem| bad_value(&self.databases.origin, problem))?;
        Ok(None)
    }

    /// Rejects a non-loopback address, for the reason given, unless `resp-insecure` allows it.
    fn check_exposure(&self, reason: &str) -> Result<(), ConfigError> {
        match self.addrs().find(|addr| !addr.is_local()) {
            Some(addr) if !self.insecure.value => Err(bad_value(
                &self.listen.origin,
                format!(
                    "{addr} is not a loopback address and {reason}, or add --resp-insecure \
                     (resp-insecure = true) if the network is trusted"
                ),
            )),
            _ => Ok(()),
        }
    }

    fn check_databases(&self) -> Result<(), String> {
        let mut indexes = BTreeSet::new();
        if let Some((index, _)) = self.mappings().find(|(index, _)| !indexes.insert(*index)) {
            return Err(format!("database {index} is mapped twice: remove one mapping"));
        }
        if let Some((index, _)) = self.mappings().find(|&(index, _)| self.is_strong(index)) {
            return Err(format!(
                "database {index} is strong, so it has no replicated namespace: remove this mapping, \
                 or remove {index} from {STRONG_DATABASES}"
            ));
        }
        let specs = self.databases();
        for (second, NamespaceSpec { name, .. }) in specs.iter().enumerate() {
            if let Some(first) = specs[..second].iter().position(|other| other.name == *name) {
                return Err(format!(
                    "databases {first} and {second} both use the namespace {name}: map one of them \
                     to another namespace"
                ));
            }
        }
        Ok(())
    }

    /// Returns the addresses to listen on.
    pub(crate) fn addrs(&self) -> impl Iterator<Item = Listen> {
        self.listen.value.iter().map(|text| text.parse().expect("invariant: validated on load"))
    }

    fn is_strong(&self, index: usize) -> bool {
        self.strong_databases.value.contains(&index.to_string())
    }

    fn mappings(&self) -> impl Iterator<Item = (usize, NamespaceSpec)> {
        let texts = self.databases.value.iter();
        texts.map(|text| database(text).expect("invariant: validated on load"))
    }

    /// Returns the namespace of each database, or nothing if the server is disabled.
    pub(crate) fn databases(&self) -> Vec<NamespaceSpec> {
        let namespace = |index| match self.mappings().find(|(mapped, _)| *mapped == index) {
            Some((_, spec)) => spec,
            None => NamespaceSpec::raw(&format!("redis{index}")),
        };
        let count = if self.listen.value.is_empty() { 0 } else { DATABASES };
        (0..count).map(namespace).collect()
    }

    /// Reads the users file, and returns the settings for the server.
    pub(crate) fn read(&self, replicated_limit: u64) -> Result<Config, ConfigError> {
        let mut config = Config::default();
        let parse_users = |text: &str| Users::parse(text).map_err(|error| error.to_string());
        config.users = self.users.read(parse_users)?.unwrap_or_default();
        if !config.users.requires_password() {
            self.check_exposure("a user has `nopass`: give every user a password")?;
        }
        // The server's writes bypass the namespaces' own limits, so it always needs this one.
        config.max_memory = Some(saturate(self.max_memory.value.unwrap_or(replicated_limit)));
        config.strong_databases = std::array::from_fn(|index| self.is_strong(index));
        config.eviction = self.eviction.value;
        config.max_staleness = self.max_staleness.value;
        config.min_replicas_to_write = self.min_replicas.value;
        config.keyspace_events = self.keyspace_events.value;
        config.max_clients = self.max_clients.value;
        config.max_request_bytes = self.max_request.value;
        config.max_output_bytes = self.max_output.value;
        config.max_buffer_bytes = self.max_buffers.value;
        config.max_tracked_keys = self.max_tracked_keys.value;
        config.script_timeout = self.script_timeout.value;
        config.script_memory_bytes = self.script_memory.value;
        Ok(config)
    }
}

/// Parses `N=NAMESPACE` or `N=NAMESPACE:CODEC`.
fn database(text: &str) -> Result<(usize, NamespaceSpec), String> {
    let invalid = |problem: &str| {
        format!("{} {problem}: use N=NAMESPACE[:CODEC], such as 1=users:json", excerpt(text))
    };
    let (index, target) = text.split_once('=').ok_or_else(|| invalid("is not a mapping"))?;
    let index =
        database_number(index).ok_or_else(|| invalid("has no database number from 0 to 15"))?;
    let (name, codec) = target.rsplit_once(':').map_or((target, None), |(n, c)| (n, Some(trim(c))));
    let mut spec = NamespaceSpec::raw(&value::namespace(trim(name))?);
    if let Some(codec) = codec {
        if !(1..=CODEC_BYTES_MAX).contains(&codec.len()) {
            return Err(invalid("has no codec name of 1 to 32 bytes"));
        }
        codec.clone_into(&mut spec.codec);
    }
    Ok((index, spec))
}

fn strong_database(text: &str) -> Result<String, String> {
    match database_number(text) {
        None => Err(format!("{} is not a database number: use 0 to 15", excerpt(text))),
        Some(index) if cfg!(feature = "strong") => Ok(index.to_string()),
        Some(_) => {
            Err("this build has no strong mode: rebuild with the feature `strong`".to_owned())
        }
    }
}

fn database_number(text: &str) -> Option<usize> {
    trim(text).parse().ok().filter(|&index| index < DATABASES)
}

fn parse<T: std::str::FromStr<Err: ToString>>(text: &str) -> Result<T, String> {
    trim(text).parse().map_err(|error: T::Err| error.to_string())
}

fn millis(duration: &Duration) -> String {
    format!("{}ms", duration.as_millis())
}

fn print_size(field: &Sourced<usize>) -> Entry {
    print::text(&field.map(|&bytes| format_size(bytes as u64)))
}

fn saturate(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

fn bad_value(origin: &SettingSource, problem: String) -> ConfigError {
    ConfigError::BadValue { origin: origin.clone(), problem }
}
