//! Agents on simulated peers, and the connections to them. It stands in for the socket thread.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use tempfile::TempPath;
use weft::Replicated;
use weft::sim::{Draw, PeerAt, Sim, StartOptions};

use super::value::Value;
use super::{millis, seconds};
use crate::bugs::Bug;
use crate::config::{Config, DATABASES};
use crate::engine::{ClientId, Engine, Host};

/// The simulator's wall clock at virtual time zero.
pub(super) const START_UNIX_MS: i64 = 1_750_000_000_000;
pub(super) const DATABASE_BYTES_MAX: usize = 256 << 20;
/// How long a helper waits for something that must happen.
pub(super) const WAIT_MAX: Duration = seconds(60);

/// The settings of the agents that start from now on.
#[derive(Clone, Default)]
pub(super) struct Settings {
    pub(super) config: Config,
    pub(super) bug: Option<Bug>,
    /// Whether a run also has a client whose transfers reach the server's limits.
    pub(super) has_transfers: bool,
    /// Whether values and members must fit in one entry, so that small ones reach the limit.
    pub(super) has_low_value_limit: bool,
    pub(super) has_strict_horizon: bool,
    pub(super) log_age: Option<Duration>,
    /// The wall clock of every other host is ahead by this much.
    pub(super) clock_skew: Duration,
    /// The least time until an agent opens its databases, which stands for copying large ones.
    pub(super) load_time: Duration,
    /// Whether the agent on the first host has no seeds, and is the only seed of the others.
    pub(super) has_seedless_founder: bool,
    pub(super) min_members: usize,
    /// Whether the network is a broker, whose loss an agent notices.
    pub(super) has_broker: bool,
    /// The namespace of database 1, unless it is the default.
    pub(super) second_database: Option<&'static str>,
    /// The file from which to restore database 0.
    pub(super) snapshot: Option<PathBuf>,
    /// The same for database 1.
    pub(super) second_snapshot: Option<PathBuf>,
    /// The agents on this many of the first hosts are voters.
    #[cfg(feature = "strong")]
    pub(super) voters: usize,
}

/// The contents of database 0 as a client sees them: the type and the elements of each key.
pub(super) type Dump = BTreeMap<String, (String, Vec<Value>)>;

pub(super) struct Cluster {
    pub(super) sim: Sim,
    pub(super) settings: Settings,
    agents: BTreeMap<PeerAt, Agent>,
    connections: Vec<Connection>,
    /// Part of every name, so that the order of the member IDs varies.
    seed: u64,
    rng: Draw,
    /// The agents that have lost the broker, and when it next confirms the others.
    disconnected: Vec<PeerAt>,
    next_echo: Duration,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ConnectionId(usize);

struct Agent {
    engine: Engine,
    replicas: Vec<Replicated<Vec<u8>>>,
    /// When the engine opens the replicas if they are synchronised, until it has done so.
    opens_at: Option<Duration>,
    woken: Arc<Woken>,
    /// When the next pass runs, unless the command thread is stalled.
    due: Duration,
    stalled_until: Duration,
    clock_skew: Duration,
    is_leaving: bool,
    /// The open connections, each with its client once the engine has accepted it.
    clients: Vec<(ConnectionId, Option<ClientId>)>,
}

struct Connection {
    agent: PeerAt,
    requests: Vec<u8>,
    replies: Vec<u8>,
    is_closed: bool,
}

/// Only one thread uses it, so its ordering is irrelevant.
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

struct NoCaches;

impl Host for NoCaches {
    fn invalidate(&self, _: &str, _: &[&[u8]]) -> Result<(), String> {
        Err("the simulation has no caches".to_owned())
    }
}

impl Cluster {
    /// Starts agents at the same time, and waits until they agree on a leader.
    pub(super) fn new(seed: u64, agents: usize, mut settings: Settings) -> Self {
        // Scripts are timed by the real clock, which must not influence a run.
        settings.config.script_timeout = seconds(3_600);
        let (sim, rng) = (Sim::new(seed), Draw::new(!seed));
        let mut cluster = Self {
            sim,
            settings,
            agents: BTreeMap::new(),
            connections: Vec::new(),
            seed,
            rng,
            disconnected: Vec::new(),
            next_echo: Duration::ZERO,
        };
        for host in 0..agents {
            cluster.start(host);
        }
        cluster.run_until("the agents agree on a leader", |cluster| cluster.is_settled());
        cluster
    }

    pub(super) fn start(&mut self, host: usize) -> PeerAt {
        let (name, settings) = (self.name(host), &self.settings);
        let clock_skew = settings.clock_skew * u32::from(host % 2 == 1);
        let mut options = StartOptions::new(&name);
        options.host = Some(host);
        let seeds =
            if settings.has_seedless_founder { host.min(1) } else { self.sim.hosts().max(3) };
        options.seeds = Some((0..seeds).collect());
        options.calendar_wrong = (clock_skew, false);
        (options.strict, options.log_age) = (settings.has_strict_horizon, settings.log_age);
        let peer = self.sim.start_with(options);
        if Bug::DropsRelayed.is(settings.bug) {
            self.sim.stop_relaying(peer);
        }
        self.sim.set_min_members(peer, settings.min_members);
        let woken = Arc::new(Woken(AtomicBool::new(true)));
        let extension = self.sim.extension(peer, "redis", Arc::clone(&woken).into());
        let open = |db| {
            let mapped = settings.second_database.filter(|_| db == 1).map(str::to_owned);
            let name = mapped.unwrap_or_else(|| format!("redis{db}"));
            match [&settings.snapshot, &settings.second_snapshot]
                .into_iter()
                .nth(db)
                .and_then(Option::as_ref)
            {
                Some(path) => self.sim.replicated_from(peer, &name, DATABASE_BYTES_MAX, path),
                None => Ok(self.sim.replicated(peer, &name, DATABASE_BYTES_MAX)),
            }
        };
        let replicas = (0..DATABASES).map(open).collect::<Result<_, _>>().expect("a valid file");
        let (config, seed) = (settings.config.clone(), self.rng.bits());
        let mut engine = Engine::new(config, name, extension, Box::new(NoCaches), seed);
        (engine.election.bug, engine.keyspace.bug) = (settings.bug, settings.bug);
        if settings.has_low_value_limit {
            engine.keyspace.value_bytes_max = 0;
        }
        #[cfg(feature = "strong")]
        let engine = engine.with_group(self.join_group(peer, Arc::clone(&woken).into()));
        let (due, stalled_until, clients) = (self.now(), Duration::ZERO, Vec::new());
        let load_time = self.settings.load_time + self.rng.time(Duration::ZERO..millis(300));
        let agent = Agent {
            engine,
            replicas,
            opens_at: Some(due + load_time),
            woken,
            due,
            stalled_until,
            clock_skew,
            is_leaving: false,
            clients,
        };
        self.agents.insert(peer, agent);
        peer
    }

    fn name(&self, host: usize) -> String {
        format!("agent-{:x}-{host}", self.seed)
    }

    #[cfg(feature = "strong")]
    fn join_group(&mut self, peer: PeerAt, waker: Waker) -> Option<(weft::strong::Client, Waker)> {
        let names: Vec<_> = (0..self.settings.voters).map(|host| self.name(host)).collect();
        if self.sim.host(peer) < names.len() {
            self.sim.start_voter(peer, &names.iter().map(String::as_str).collect::<Vec<_>>());
        }
        let has_strong = self.settings.config.strong_databases.contains(&true);
        has_strong.then(|| (self.sim.strong_client(peer), waker))
    }

    /// Saves an agent's database 0 in a temporary file.
    pub(super) fn save(&mut self, peer: PeerAt) -> TempPath {
        let replica = self.agents[&peer].replicas[0].clone();
        let (mut snapshot, mut context) =
            (pin!(replica.snapshot()), Context::from_waker(Waker::noop()));
        let path = tempfile::NamedTempFile::new().expect("a temporary file").into_temp_path();
        self.run_until("the snapshot is saved", |cluster| {
            let Poll::Ready(snapshot) = snapshot.as_mut().poll(&mut context) else {
                cluster.sim.wake(peer);
                return false;
            };
            snapshot.expect("a synchronised replica").write_to(&path).expect("a writable file");
            true
        });
        path
    }

    pub(super) fn crash(&mut self, peer: PeerAt) {
        self.sim.crash(peer);
        self.remove(peer);
    }

    /// Replaces the bug of all running agents.
    pub(super) fn inject(&mut self, bug: Option<Bug>) {
        for agent in self.agents.values_mut() {
            agent.engine.election.bug = bug;
            agent.engine.keyspace.bug = bug;
        }
    }

    /// Begins a graceful shutdown. The peer leaves the mesh once its engine has left.
    pub(super) fn leave(&mut self, peer: PeerAt) {
        let agent = self.agents.get_mut(&peer).expect("a running agent");
        agent.is_leaving = true;
        agent.woken.0.store(true, Relaxed);
    }

    /// Stops an agent's command thread, as a slow script does, while its peer keeps running.
    pub(super) fn stall(&mut self, peer: PeerAt, time: Duration) {
        self.agents.get_mut(&peer).expect("a running agent").stalled_until = self.sim.now() + time;
    }

    /// Partitions the hosts of some agents from all other hosts.
    pub(super) fn isolate(&mut self, peers: &[PeerAt]) {
        let inside: Vec<_> = peers.iter().map(|&peer| self.sim.host(peer)).collect();
        let outside: Vec<_> = (0..self.sim.hosts()).filter(|h| !inside.contains(h)).collect();
        self.sim.split(&inside, &outside, true);
        self.disconnected = peers.to_vec();
    }

    /// Ends all faults of the network.
    pub(super) fn heal(&mut self) {
        self.sim.mend();
        self.disconnected.clear();
    }

    /// Drops or restores the packets from one agent to another.
    pub(super) fn cut(&mut self, from: PeerAt, to: PeerAt, is_cut: bool) {
        self.sim.cut(self.sim.host(from), self.sim.host(to), is_cut);
    }

    /// Drops or restores all packets to an agent.
    pub(super) fn cut_all_to(&mut self, to: PeerAt, is_cut: bool) {
        self.agents().into_iter().for_each(|from| self.cut(from, to, is_cut));
    }

    /// Returns whether an agent has executed writes that its peer has not numbered yet.
    pub(super) fn is_writing(&self, peer: PeerAt) -> bool {
        self.agents[&peer].engine.extension.is_writing()
    }

    /// Returns the number of entries in an agent's replica of database 0.
    pub(super) fn entries(&self, peer: PeerAt) -> usize {
        self.agents[&peer].replicas[0].len()
    }

    /// Returns the codes of the refusals that an agent reports.
    pub(super) fn refusals(&self, peer: PeerAt) -> Vec<String> {
        self.agents[&peer].engine.lasting_refusals().map(|finding| finding.code.clone()).collect()
    }

    pub(super) fn critical_finding(&self) -> Option<String> {
        let mut findings = self.agents.values().flat_map(|agent| agent.engine.lasting_refusals());
        findings.find(|it| it.severity == weft::status::Severity::Critical).map(ToString::to_string)
    }

    /// Returns whether an agent has a finding with this code.
    pub(super) fn reports(&self, peer: PeerAt, code: &str) -> bool {
        self.agents[&peer].engine.stats().findings.iter().any(|finding| finding.code == code)
    }

    pub(super) fn now(&self) -> Duration {
        self.sim.now()
    }

    pub(super) fn agents(&self) -> Vec<PeerAt> {
        self.agents.keys().copied().collect()
    }

    pub(super) fn leaders(&self) -> Vec<PeerAt> {
        let leaders = self.agents.iter().filter(|(_, agent)| agent.engine.election.is_leader());
        leaders.map(|(&peer, _)| peer).collect()
    }

    pub(super) fn is_following(&self, peer: PeerAt) -> bool {
        self.agents[&peer].engine.election.followed().is_some()
    }

    /// Returns the leader, followed by the other agents.
    pub(super) fn by_role(&self) -> Vec<PeerAt> {
        let (mut agents, leaders) = (self.agents(), self.leaders());
        agents.sort_by_key(|peer| !leaders.contains(peer));
        agents
    }

    /// Returns whether all agents have loaded, know each other and name the same leader.
    pub(super) fn is_settled(&self) -> bool {
        let [leader] = self.leaders()[..] else { return false };
        let name = self.agents[&leader].engine.leader_name();
        let mut engines = self.agents.values().map(|agent| &agent.engine);
        engines.all(|e| {
            e.progress.is_loaded
                && e.leader_name() == name
                && e.election.ranked().count() + 1 == self.agents.len()
        })
    }

    /// Advances to the next event, but not beyond `limit`, and runs the passes that are due.
    ///
    /// The peers see the work of those passes in the next step, so a fault can come in between.
    pub(super) fn step(&mut self, limit: Duration) {
        if self.settings.has_broker && self.now() >= self.next_echo {
            self.next_echo = self.now() + millis(250);
            for peer in self.agents().into_iter().filter(|peer| !self.disconnected.contains(peer)) {
                self.sim.confirm_broker(peer, millis(600));
            }
        }
        self.sim.run_to(self.now());
        let now = self.now();
        let mut next = self.sim.next_at().map_or(limit, |at| at.min(limit));
        for (_, agent) in self.agents.iter_mut().filter(|(peer, _)| !self.sim.is_paused(**peer)) {
            if agent.woken.0.swap(false, Relaxed) {
                // The command thread takes a while to be scheduled.
                let delay_max = if self.rng.chance(0.02) { millis(5) } else { millis(1) / 10 };
                agent.due = agent.due.min(now + self.rng.time(Duration::ZERO..delay_max));
            }
            next = next.min(agent.due.max(agent.stalled_until));
        }
        self.sim.run_to(next.max(now));
        let (now, mut departed) = (self.now(), Vec::new());
        for (&peer, agent) in &mut self.agents {
            if now >= agent.due.max(agent.stalled_until) && !self.sim.is_paused(peer) {
                agent.run_pass(now, &mut self.connections);
                departed.extend(agent.engine.has_left().then_some(peer));
            }
        }
        for peer in departed {
            self.remove(peer);
            self.sim.leave(peer);
        }
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let end = self.now() + time;
        while self.now() < end {
            self.step(end);
        }
    }

    #[track_caller]
    pub(super) fn run_until(&mut self, what: &str, mut is_done: impl FnMut(&mut Self) -> bool) {
        let deadline = self.now() + WAIT_MAX;
        while !is_done(self) {
            assert!(self.now() < deadline, "timed out until {what}");
            self.step(deadline);
        }
    }

    pub(super) fn connect(&mut self, agent: PeerAt) -> ConnectionId {
        let id = ConnectionId(self.connections.len());
        let (requests, replies) = (Vec::new(), Vec::new());
        self.connections.push(Connection { agent, requests, replies, is_closed: false });
        self.agents.get_mut(&agent).expect("a running agent").clients.push((id, None));
        id
    }

    pub(super) fn close(&mut self, id: ConnectionId) {
        self.connections[id.0].is_closed = true;
    }

    pub(super) fn is_closed(&self, id: ConnectionId) -> bool {
        self.connections[id.0].is_closed
    }

    /// Sends a command whose arguments are separated by spaces.
    pub(super) fn send(&mut self, id: ConnectionId, command: &str) {
        self.send_args(id, &command.split(' ').collect::<Vec<_>>());
    }

    pub(super) fn send_args(&mut self, id: ConnectionId, args: &[&str]) {
        let connection = &mut self.connections[id.0];
        connection.requests.extend(format!("*{}\r\n", args.len()).bytes());
        for arg in args {
            connection.requests.extend(format!("${}\r\n{arg}\r\n", arg.len()).bytes());
        }
        if let Some(agent) = self.agents.get(&connection.agent) {
            agent.woken.0.store(true, Relaxed);
        }
    }

    /// Returns the next reply or push, if it has arrived.
    pub(super) fn receive(&mut self, id: ConnectionId) -> Option<Value> {
        let replies = &mut self.connections[id.0].replies;
        let mut rest = &replies[..];
        let value = Value::decode(&mut rest)?;
        replies.drain(..replies.len() - rest.len());
        Some(value)
    }

    /// Waits for the next reply or push.
    #[track_caller]
    pub(super) fn reply(&mut self, id: ConnectionId) -> Value {
        let mut reply = None;
        self.run_until("a reply arrives", |cluster| {
            reply = cluster.receive(id);
            reply.is_some()
        });
        reply.expect("the wait has ended")
    }

    /// Sends commands over a new connection, and waits for their replies.
    #[track_caller]
    pub(super) fn pipeline(&mut self, agent: PeerAt, commands: &[impl AsRef<str>]) -> Vec<Value> {
        let id = self.connect(agent);
        commands.iter().for_each(|command| self.send(id, command.as_ref()));
        let replies = commands.iter().map(|_| self.reply(id)).collect();
        self.close(id);
        replies
    }

    #[track_caller]
    pub(super) fn call(&mut self, agent: PeerAt, command: &str) -> Value {
        self.pipeline(agent, &[command]).remove(0)
    }

    /// Reads database 0 through an agent. Returns `None` if the agent refuses.
    pub(super) fn dump(&mut self, agent: PeerAt) -> Option<Dump> {
        let Value::Array(keys) = self.call(agent, "KEYS *") else { return None };
        let queries: Vec<_> = keys.iter().map(|key| format!("TYPE {}", key.text())).collect();
        let kinds = self.pipeline(agent, &queries);
        let read = |(key, kind): (&Value, &Value)| match (key.text(), kind) {
            (key, Value::Text(kind)) if kind == "hash" => format!("HGETALL {key}"),
            (key, Value::Text(kind)) if kind == "set" => format!("SMEMBERS {key}"),
            (key, Value::Text(kind)) if kind == "list" => format!("LRANGE {key} 0 -1"),
            (key, Value::Text(kind)) if kind == "zset" => format!("ZRANGE {key} 0 -1 WITHSCORES"),
            (key, Value::Text(kind)) if kind == "stream" => {
                format!("XINFO STREAM {key} FULL COUNT 0")
            }
            (key, _) => format!("MGET {key}"),
        };
        let queries: Vec<_> = keys.iter().zip(&kinds).map(read).collect();
        let contents = self.pipeline(agent, &queries);
        let entries = keys.iter().zip(kinds).zip(contents).map(|((key, kind), content)| {
            let (Value::Text(kind), Value::Array(mut items)) = (kind, content) else { return None };
            // The order of a hash or a set depends on the order in which its elements arrived.
            match kind.as_str() {
                "hash" => items.as_chunks_mut::<2>().0.sort(),
                "set" => items.sort(),
                _ => {}
            }
            Some((key.text().to_owned(), (kind, items)))
        });
        entries.collect()
    }

    /// Heals the network, and waits until all agents have the same data. Returns that data.
    pub(super) fn converge(&mut self) -> Result<Dump, String> {
        self.heal();
        self.run_until("the agents agree on a leader", |cluster| cluster.is_settled());
        // Anti-entropy may have to run.
        let deadline = self.now() + 2 * WAIT_MAX;
        for round in 0.. {
            self.run_for(millis(500 << round));
            let mut dumps: Vec<_> = self.agents().into_iter().map(|peer| self.dump(peer)).collect();
            dumps.dedup();
            match &dumps[..] {
                [Some(dump)] => return Ok(dump.clone()),
                _ if self.now() < deadline => {}
                [Some(a), Some(b), ..] => {
                    let key = a.keys().chain(b.keys()).find(|&key| a.get(key) != b.get(key));
                    return Err(format!("{:?}", key.map(|key| (key, a.get(key), b.get(key)))));
                }
                _ => break,
            }
        }
        Err("an agent refuses reads".to_owned())
    }

    fn remove(&mut self, peer: PeerAt) {
        for (id, _) in self.agents.remove(&peer).expect("a running agent").clients {
            self.close(id);
        }
    }
}

impl Agent {
    fn run_pass(&mut self, now: Duration, connections: &mut [Connection]) {
        let engine = &mut self.engine;
        engine.begin_pass(START_UNIX_MS + (now + self.clock_skew).as_millis() as i64);
        let is_synced = || self.replicas.iter().all(|replica| replica.state().is_whole);
        if self.opens_at.take_if(|at| now >= *at && is_synced()).is_some() {
            engine.open(&self.replicas);
        }
        if self.is_leaving {
            engine.leave();
        }
        self.clients.retain_mut(|(id, client)| {
            let connection = &mut connections[id.0];
            *client = client.or_else(|| engine.connect(format!("{id:?}"), String::new()).ok());
            connection.is_closed |= client.is_none();
            let Some(client) = *client else { return false };
            if connection.is_closed {
                engine.disconnect(client);
            } else if !connection.requests.is_empty() && engine.wants_input(client) {
                engine.receive(client, &std::mem::take(&mut connection.requests));
            }
            !connection.is_closed
        });
        engine.end_pass();
        // Like the socket thread, this serves only the clients that the engine reports as ready.
        let ready = engine.take_ready();
        self.clients.retain(|&(id, client)| {
            let Some(client) = client.filter(|client| ready.contains(client)) else { return true };
            let (connection, output) = (&mut connections[id.0], engine.output(client));
            connection.replies.extend_from_slice(output);
            engine.advance_output(client, output.len());
            connection.is_closed = engine.should_close(client);
            if connection.is_closed {
                engine.disconnect(client);
            }
            !connection.is_closed
        });
        // Time must advance even if the engine always has work.
        self.due = now + engine.timeout().max(Duration::from_micros(10));
    }
}
