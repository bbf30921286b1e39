//! The server without its sockets: connections, command dispatch and the cooperation of agents.
//!
//! The socket thread and the simulator drive it in passes: [`begin_pass`](Engine::begin_pass)
//! takes in what the mesh has delivered, clients' input runs, and [`end_pass`](Engine::end_pass)
//! submits the pass's writes as one batch.
//!
//! | Module | Contents |
//! | --- | --- |
//! | `pass` | The steps of a pass, timers and the handover at shutdown |
//! | `events` | Handles what other agents send |
//! | `connection`, `client`, `output` | Connections and their buffers |
//! | `dispatch` | Decides where and when each command runs |
//! | `forward` | A client's requests, until their outcomes arrive |
//! | `execute` | Runs requests, and answers those of other agents |
//! | `large_replies` | Replies beyond the output limit, and their transfer between agents |
//! | `transaction`, `watch` | `MULTI`, `EXEC` and `WATCH` |
//! | `scripting`, `blocking`, `pubsub`, `tracking`, `replicas` | The commands of those names |
//! | `modes`, `strong` | Finds the requests to strong databases, and runs them |
//! | `agreement`, `overrides` | The settings that must be equal on all agents, and their changes |
//! | `regions` | Keeps other regions from destroying keys |
//! | `survey` | Runs `CLIENT` subcommands on all agents |
//! | `monitor` | The time and number of calls of each command |
//! | `refusals` | Reports lasting refusals as findings |
//! | `backup` | Writes an RDB file to a client |
//! | `admin` | Connection and introspection commands |

mod admin;
mod agreement;
mod backup;
mod blocking;
mod client;
mod connection;
mod dispatch;
mod events;
mod execute;
mod forward;
mod large_replies;
mod modes;
mod monitor;
mod output;
mod overrides;
mod pass;
#[cfg(test)]
mod pipeline_tests;
mod pubsub;
mod refusals;
mod regions;
mod replicas;
mod scripting;
#[cfg(test)]
mod simulation;
#[cfg(feature = "strong")]
mod strong;
mod survey;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod tracking;
mod transaction;
mod watch;

use std::sync::LazyLock;
use std::time::Duration;

use weft::extension::{Extension, MESSAGE_BYTES_MAX};

pub(crate) use self::client::ClientId;
use self::client::Clients;
use self::output::BufferPool;
use crate::command::{self, CommandTable, Error, Spec};
use crate::config::{Config, DATABASES};
use crate::keyspace::{DatabaseStats, Fragments, Keyspace};
use crate::leader::Election;
use crate::script::Scripts;

/// The mesh operations that the engine needs besides its extension.
pub(crate) trait Host {
    /// Invalidates keys in the caches of a namespace, on all peers.
    fn invalidate(&self, namespace: &str, keys: &[&[u8]]) -> Result<(), String>;

    /// Returns the name of this peer's region.
    fn region(&self) -> String {
        String::new()
    }

    /// Returns whether this peer uses strong mode, but knows no leader of the group.
    fn lacks_strong_leader(&self) -> bool {
        false
    }
}

/// The state of a server, and counts of events since it started.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Stats {
    /// Whether the databases are still being copied, or the peer has not joined its mesh. Commands
    /// on data then get `-LOADING`.
    pub is_loading: bool,
    /// Whether this server executes the writes of all.
    pub is_leader: bool,
    /// The peer name of the leader, or `None` during an election.
    pub leader: Option<String>,
    /// How often a leader other than the previous one took over.
    pub leader_changes: u64,
    /// The number of servers that have loaded the databases, including this one.
    pub agents: usize,
    /// The number of open connections.
    pub connections: usize,
    /// The number of accepted connections.
    pub connections_total: u64,
    /// The number of connections that were refused at the client limit.
    pub connections_rejected: u64,
    /// The number of commands that clients have sent to this server.
    pub commands: u64,
    /// The number of error replies.
    pub errors: u64,
    /// The number of commands that were sent to the leader.
    pub forwarded: u64,
    /// The number of keys that reads found.
    pub hits: u64,
    /// The number of keys that reads did not find.
    pub misses: u64,
    /// The number of keys in all databases, except strong ones.
    pub keys: usize,
    /// The size of all databases, as [`Config::max_memory`] counts it.
    pub used_bytes: usize,
    /// The limit on that size which the servers have agreed on, if there is one.
    pub max_bytes: Option<usize>,
    /// The number of keys that expired while this server led.
    pub expired: u64,
    /// The number of keys that this server evicted.
    pub evicted: u64,
    /// The number of keys that clients may have cached.
    pub tracked_keys: usize,
    /// Whether reads are refused because of [`Config::max_staleness`].
    pub is_stale: bool,
    /// The lasting reasons for refusing requests, and the settings that differ from other servers'.
    pub findings: Vec<weft::status::Finding>,
    pub(crate) databases: [DatabaseStats; DATABASES],
}

/// Runs a command that concerns the connection or this agent, and writes its reply.
type SessionHandler = fn(&mut Engine, ClientId, &[&[u8]]) -> Result<(), Error>;
type SessionSpec = Spec<SessionHandler>;

const SESSION_FAMILIES: &[&[SessionSpec]] = &[
    admin::COMMANDS,
    backup::COMMANDS,
    pubsub::COMMANDS,
    replicas::COMMANDS,
    scripting::COMMANDS,
    transaction::COMMANDS,
];

/// A command of either sort.
#[derive(Clone, Copy)]
enum Command {
    Data(&'static Spec),
    Session(&'static SessionSpec),
}

impl Command {
    fn find(name: &[u8]) -> Option<Self> {
        static SESSION: LazyLock<CommandTable<SessionHandler>> =
            LazyLock::new(|| CommandTable::new(SESSION_FAMILIES.iter().copied().flatten()));
        command::find(name).map(Self::Data).or_else(|| SESSION.find(name).map(Self::Session))
    }

    fn all() -> impl Iterator<Item = Self> {
        let session = SESSION_FAMILIES.iter().copied().flatten();
        command::all().map(Self::Data).chain(session.map(Self::Session))
    }

    const fn describe(self) -> Spec<()> {
        match self {
            Self::Data(spec) => spec.describe(),
            Self::Session(spec) => spec.describe(),
        }
    }
}

pub(crate) struct Engine {
    config: Config,
    /// This peer's name.
    name: String,
    extension: Extension,
    host: Box<dyn Host>,
    keyspace: Keyspace,
    scripts: Scripts,
    election: Election,
    rng: fastrand::Rng,
    /// The time of the current pass, on the mesh's clock.
    now: Duration,
    started_at: Duration,
    /// The counters among the statistics. [`stats`](Self::stats) adds the rest.
    counters: Stats,
    /// The statistics at the last `CONFIG RESETSTAT`.
    stats_at_reset: Stats,

    clients: Clients,
    /// Clients whose output or state has changed.
    ready: Vec<ClientId>,
    /// Clients whose wait has ended, and whose input has not run since.
    runnable: Vec<ClientId>,
    /// Clients with output that waits for a batch.
    held: Vec<ClientId>,
    buffers: BufferPool,
    buffered_bytes: usize,
    /// By how much a reply may exceed the output limit in this pass: at most the size of the data.
    extra_output_bytes: usize,

    progress: pass::Progress,
    requests: forward::Requests,
    served: execute::Served,
    watches: watch::Watches,
    blocked: blocking::BlockedClients,
    subscribers: pubsub::Subscribers,
    tracked: tracking::TrackedKeys,
    syncs: replicas::Syncs,
    modes: modes::Modes,
    agreement: agreement::Agreement,
    overrides: overrides::Overrides,
    regions: regions::Regions,
    surveys: survey::Surveys,
    monitor: monitor::Monitor,
    refusals: refusals::Refusals,
    fragments: Fragments,
    /// At most one for each client.
    backups: Vec<backup::Backup>,
    #[cfg(feature = "strong")]
    strong: strong::Strong,
}

impl Engine {
    /// Creates an engine that is loading. `seed` must differ between agents and restarts, because
    /// it determines the IDs of collections and clients.
    pub(crate) fn new(
        config: Config,
        name: String,
        extension: Extension,
        host: Box<dyn Host>,
        seed: u64,
    ) -> Self {
        admin::warn_of_unknown_commands(&config.users);
        let (mut rng, now) = (fastrand::Rng::with_seed(seed), extension.now());
        let mut keyspace = Keyspace::new(rng.u64(..));
        keyspace.push_offset = seed as u16 | 1;
        keyspace.value_bytes_max = config.max_request_bytes.min(MESSAGE_BYTES_MAX);
        Self {
            keyspace,
            scripts: Scripts::new(config.script_timeout, config.script_memory_bytes),
            election: Election::new(),
            modes: modes::Modes::new(config.strong_databases),
            #[cfg(feature = "strong")]
            strong: strong::Strong::default(),
            overrides: overrides::Overrides::new(&config),
            config,
            name,
            extension,
            host,
            rng,
            now,
            started_at: now,
            counters: Stats::default(),
            stats_at_reset: Stats::default(),
            clients: Clients::new(seed),
            ready: Vec::new(),
            runnable: Vec::new(),
            held: Vec::new(),
            buffers: BufferPool::default(),
            buffered_bytes: 0,
            extra_output_bytes: 0,
            progress: pass::Progress::default(),
            requests: forward::Requests::default(),
            served: execute::Served::default(),
            watches: watch::Watches::default(),
            blocked: blocking::BlockedClients::default(),
            subscribers: pubsub::Subscribers::default(),
            tracked: tracking::TrackedKeys::default(),
            syncs: replicas::Syncs::default(),
            agreement: agreement::Agreement::default(),
            regions: regions::Regions::default(),
            surveys: survey::Surveys::default(),
            monitor: monitor::Monitor::default(),
            refusals: refusals::Refusals::default(),
            fragments: Fragments::default(),
            backups: Vec::new(),
        }
    }

    pub(crate) fn stats(&self) -> Stats {
        let databases: [_; DATABASES] = std::array::from_fn(|db| DatabaseStats {
            keys: self.key_counts(db).0,
            ..self.keyspace.stats(db)
        });
        Stats {
            is_loading: !self.progress.is_serving(),
            is_leader: self.election.is_leader(),
            leader: self.leader_name().map(str::to_owned),
            agents: self.election.ranked().count() + usize::from(self.progress.is_loaded),
            connections: self.clients.len(),
            hits: databases.iter().map(|it| it.hits).sum(),
            misses: databases.iter().map(|it| it.misses).sum(),
            keys: databases.iter().map(|it| it.keys).sum(),
            used_bytes: self.keyspace.used_bytes(),
            max_bytes: command::memory_limit(&self.keyspace, &self.config).map(|(max, _)| max),
            expired: self.keyspace.counters.expired,
            evicted: databases.iter().map(|it| it.evicted).sum(),
            databases,
            tracked_keys: self.tracked.len(),
            is_stale: self.progress.is_stale,
            findings: self
                .agreement
                .findings
                .iter()
                .chain(&self.regions.findings)
                .chain(&self.overrides.findings)
                .chain(self.lasting_refusals())
                .cloned()
                .chain(self.keyspace.fallback_finding())
                .chain(self.keyspace.conflicts())
                .collect(),
            ..self.counters.clone()
        }
    }

    /// Returns the number of keys in a database, and how many of them expire. Only the group knows
    /// those of a strong database.
    fn key_counts(&self, db: usize) -> (usize, usize) {
        if self.config.strong_databases[db] { (0, 0) } else { self.keyspace.counts(db) }
    }

    fn leader_name(&self) -> Option<&str> {
        if self.election.is_leader() { Some(&self.name) } else { self.election.followed_name() }
    }
}
