//! Settings of the Redis-protocol server: their names, flags, defaults, printed form and checks.
//!
//! The steps for adding one are those in [`settings`](super::settings).

use std::collections::BTreeSet;
use std::time::Duration;

use weft::text::{excerpt, trim};
use weft_proto::limits::LOG_BYTES_DEFAULT;
use weft_resp::{Config, DATABASES, Events, Eviction, Listen, Users};

use super::duration::parse_millis;
use super::error::ConfigError;
use super::path::PathKind;
use super::print::{self, Entry};
use super::resolver::Resolver;
use super::schema::Shape::{List, Number, Switch, Text};
use super::schema::{Setting, SettingSource, Sourced};
use super::secret::SecretConfig;
use super::table::{Declaration, flag, settings};
use super::value::{self, format_size};
use crate::http::NamespaceSpec;

/// The length limit of [`weft::Codec::name`].
const CODEC_BYTES_MAX: usize = 32;

settings! {
    /// The configuration of the Redis-protocol server, with the source of each value.
    #[derive(Clone, Debug, PartialEq, Eq)]
    struct RespConfig(resolver) {}

    ["Redis protocol"]
    /// Serve Redis clients on IP:PORT or unix:PATH; repeatable
    ///
    /// Databases 0 to 15 are the replicated namespaces redis0 to redis15. Reads are local, and one
    /// agent, the leader, executes all writes.
    ///
    /// The agent is not ready until it has loaded the databases, and exits 4 if it cannot open one.
    /// Connections are not encrypted. The port defaults to 6379, and a non-loopback address
    /// requires a password for every user, or --resp-insecure.
    ///
    /// A Unix socket gets its permissions from the umask, and is removed at exit. It replaces a
    /// socket on which no process listens, but no other file.
    RESP = flag("resp", List, "ADDR"),
    /// An empty list disables the server.
    listen: Vec<String> = list(|text| match parse(text)? {
        Listen::Unix(path) => {
            Ok(Listen::Unix(resolver.path(RESP, &path, PathKind::Plain)?).to_string())
        }
        listen => Ok(listen.to_string()),
    }) => print::list(listen);
    /// File with users and passwords for AUTH [default: none]
    ///
    /// Each line has the form of a Redis ACL file, such as 'user default on >PASSWORD ~* &* +@all'.
    /// The file must not be group-writable or accessible to other users.
    ///
    /// Without it, clients need no password.
    USERS = flag("resp-users", Text, "FILE"),
    users: SecretConfig = text_or(SecretConfig::None, |path| {
        resolver.path(USERS, path.as_ref(), PathKind::Plain).map(SecretConfig::File)
    }) => print::secret_file(users);
    /// Allow a non-loopback --resp address without a password
    ///
    /// Any client can then read and change the databases and run scripts.
    INSECURE = flag("resp-insecure", Switch, "BOOL"),
    insecure: bool = switch() => print::literal(insecure);
    /// Store database N in another replicated namespace; repeatable
    ///
    /// CODEC is the name of the codec that the namespace's other replicas use [default: raw].
    /// Values pass through unchanged. Use the same mapping on all agents.
    ///
    /// CODEC is required if the namespace contains a colon. Causal namespaces and those with a
    /// merge function are refused.
    DATABASE = flag("resp-database", List, "N=NAMESPACE[:CODEC]"),
    /// Mappings in the form `N=NAMESPACE:CODEC`.
    databases: Vec<String> = list(|text| {
        database(text).map(|(index, spec)| format!("{index}={}:{}", spec.name, spec.codec))
    }) => print::list(databases);
    /// Databases to keep in strong mode, such as 1,2 [default: none]
    ///
    /// The voters store them, so their commands are linearizable and their locks stay exclusive in
    /// a partition. Use the same list on all agents, and see --voters.
    ///
    /// --resp-database cannot map them, and the settings for maxmemory, staleness, replicas and
    /// keyspace events do not apply to them.
    STRONG_DATABASES = flag("resp-strong-databases", List, "N,..."),
    /// Database numbers, in decimal without leading zeros.
    strong_databases: Vec<String> = list(strong_database) => print::list(strong_databases);
    /// Size limit of all databases together [default: --replicated-limit]
    ///
    /// It cannot exceed an explicit --replicated-limit.
    MAXMEMORY = flag("resp-maxmemory", Text, "SIZE"),
    max_memory: Option<u64> = optional(value::size)
        => print::optional(&max_memory.map(|max| max.map(format_size)), "replicated-limit");
    /// Behaviour at the limit: noeviction, allkeys-lru or volatile-lru [default: noeviction]
    ///
    /// With 'noeviction', commands that add data fail with -OOM. 'allkeys-lru' evicts the least
    /// recently used keys, and 'volatile-lru' only those with a TTL.
    MAXMEMORY_POLICY = flag("resp-maxmemory-policy", Text, "POLICY"),
    eviction: Eviction = text_or(Config::default().eviction, parse) => print::text(eviction);
    /// Refuse reads while this agent may lag by more than this [default: none]
    ///
    /// The agent also flushes the caches of tracking clients. The bound holds during a partition
    /// only with --horizon strict.
    MAX_STALENESS = flag("resp-max-staleness", Text, "DURATION"),
    max_staleness: Option<Duration> = optional(parse_millis)
        => print::optional(&max_staleness.map(|max| max.as_ref().map(print::millis)), "none");
    /// Other agents that must be reachable to accept a write [default: 0]
    ///
    /// It stops writes on the small side of a partition.
    MIN_REPLICAS = flag("resp-min-replicas", Number, "COUNT"),
    min_replicas: usize = count(Config::default().min_replicas_to_write, 0)
        => print::literal(min_replicas);
    /// Keyspace events to publish, as in notify-keyspace-events [default: none]
    KEYSPACE_EVENTS = flag("resp-keyspace-events", Text, "CLASSES"),
    keyspace_events: Events = text_or(Config::default().keyspace_events, parse)
        => print::text(keyspace_events);
    /// Maximum number of client connections [default: 10000]
    ///
    /// The agent raises its soft limit on open files to fit. If the hard limit is too low, it warns
    /// and accepts fewer clients, to keep up to 256 descriptors for the mesh and the admin API.
    MAX_CLIENTS = flag("resp-max-clients", Number, "COUNT"),
    max_clients: usize = count(Config::default().max_clients, 1) => print::literal(max_clients);
    /// Size limit of one request [default: 32MiB]
    ///
    /// A larger request gets a protocol error, and its connection is closed.
    MAX_REQUEST = flag("resp-max-request", Text, "SIZE"),
    max_request: usize = text_or(Config::default().max_request_bytes, size)
        => print_size(max_request);
    /// Size limit of one client's unsent replies and messages [default: 64MiB]
    ///
    /// Unless it is lowered, one reply may exceed it by the size of the stored data.
    MAX_OUTPUT = flag("resp-max-output", Text, "SIZE"),
    max_output: usize = text_or(Config::default().max_output_bytes, size) => print_size(max_output);
    /// Size limit of all clients' buffers together [default: 512MiB]
    MAX_BUFFERS = flag("resp-max-buffers", Text, "SIZE"),
    max_buffers: usize = text_or(Config::default().max_buffer_bytes, size)
        => print_size(max_buffers);
    /// Maximum number of keys that client tracking remembers [default: 1000000]
    ///
    /// A full table invalidates the keys that it forgets.
    MAX_TRACKED_KEYS = flag("resp-max-tracked-keys", Number, "COUNT"),
    max_tracked_keys: usize = count(Config::default().max_tracked_keys, 1)
        => print::literal(max_tracked_keys);
    /// Time after which a Lua script is stopped [default: 1s]
    ///
    /// This is processor time, and the script is rolled back. The agent's other Redis clients wait
    /// while a script runs.
    SCRIPT_TIMEOUT = flag("resp-script-timeout", Text, "DURATION"),
    script_timeout: Duration = text_or(Config::default().script_timeout, parse_millis)
        => print::text(&script_timeout.map(print::millis));
    /// Memory limit of the Lua interpreter [default: 64MiB]
    SCRIPT_MEMORY = flag("resp-script-memory", Text, "SIZE"),
    script_memory: usize = text_or(Config::default().script_memory_bytes, size)
        => print_size(script_memory);
}

impl RespConfig {
    /// Lets a replicated namespace hold `resp-maxmemory`, unless its limit was set.
    pub(super) fn raise_default_limit(&self, limit: &mut Sourced<u64>) {
        if let Sourced { value: Some(max), origin } = self.max_memory.clone()
            && max > limit.value
            && limit.origin == SettingSource::Default
            && !self.listen.value.is_empty()
        {
            *limit = Sourced { value: max, origin };
        }
    }

    /// Rejects invalid combinations. Returns a warning if a setting has no effect.
    pub(super) fn validate(&self, replicated_limit: u64) -> Result<Option<String>, ConfigError> {
        if self.listen.value.is_empty() {
            let default = Self::resolve(&Resolver::new(&[]))?;
            let mut pairs = self.entries().into_iter().zip(default.entries());
            let changed = pairs.find(|((_, entry), (_, default))| entry.value != default.value);
            return Ok(changed.map(|((setting, entry), _)| {
                format!("{}: {setting} has no effect without --resp", entry.origin)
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

    /// Returns the size of the repair log that keeps the process within 1.3 times the memory limit
    /// plus 40 MiB, if the server is enabled.
    pub(super) fn log_bytes(&self, replicated_limit: u64) -> Option<usize> {
        let share = saturate(self.max_memory.value.unwrap_or(replicated_limit) / 10);
        (!self.listen.value.is_empty()).then(|| share.clamp(4 << 20, LOG_BYTES_DEFAULT))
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

fn size(text: &str) -> Result<usize, String> {
    value::size(text).map(saturate)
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
