//! Engines on a simulated mesh, with clients that send inline commands.

use std::task::Waker;
use std::time::Duration;

use weft::sim::Sim;

use crate::acl::Users;
use crate::command::testing::START_MS;
use crate::config::{Config, DATABASES};
use crate::engine::{ClientId, Engine, Host};

const STEP: Duration = Duration::from_millis(10);
const STEPS_MAX: usize = 3_000;

/// An agent's index and one of its clients.
pub(super) type Connection = (usize, ClientId);

pub(super) struct Fleet {
    pub(super) engines: Vec<Engine>,
    pub(super) sim: Sim,
    next_port: u16,
}

/// Has a cache in the namespace `users` only.
struct UsersCache;

impl Host for UsersCache {
    fn invalidate(&self, namespace: &str, _: &[&[u8]]) -> Result<(), String> {
        if namespace == "users" { Ok(()) } else { Err("no such namespace".to_owned()) }
    }
}

impl Fleet {
    /// Starts agents, and waits until all know their leader.
    pub(super) fn new(agents: usize, config: &Config) -> Self {
        let mut sim = Sim::new(1);
        let start = |index| {
            let name = format!("agent{index}");
            let peer = sim.start(&name);
            let databases: Vec<_> = (0..DATABASES)
                .map(|db| sim.replicated(peer, &format!("redis{db}"), 1 << 20))
                .collect();
            let extension = sim.extension(peer, "redis", Waker::noop().clone());
            let mut engine =
                Engine::new(config.clone(), name, extension, Box::new(UsersCache), index as u64);
            engine.open(&databases);
            engine
        };
        let engines = (0..agents).map(start).collect();
        let mut fleet = Self::of(sim, engines);
        fleet.run_until(|fleet| {
            let stats: Vec<_> = fleet.engines.iter().map(Engine::stats).collect();
            stats.iter().all(|own| {
                own.agents == agents && own.leader.is_some() && own.leader == stats[0].leader
            })
        });
        fleet
    }

    pub(super) const fn of(sim: Sim, engines: Vec<Engine>) -> Self {
        Self { engines, sim, next_port: 1_000 }
    }

    pub(super) fn single() -> Self {
        Self::new(1, &Config::default())
    }

    pub(super) fn with_users(file: &str) -> Self {
        Self::new(
            1,
            &Config { users: Users::parse(file).expect("valid users"), ..Config::default() },
        )
    }

    /// Connects to the first agent. Client ports count from 1001.
    pub(super) fn connect(&mut self) -> Connection {
        self.connect_to(0).expect("the agent accepts connections")
    }

    pub(super) fn connect_to(&mut self, agent: usize) -> Result<Connection, &'static str> {
        self.next_port += 1;
        let addr = format!("127.0.0.1:{}", self.next_port);
        Ok((agent, self.engines[agent].connect(addr, "127.0.0.1:6380".to_owned())?))
    }

    /// Sends commands, separated by `;`, without waiting.
    pub(super) fn send(&mut self, (agent, id): Connection, commands: &str) {
        self.engines[agent].receive(id, format!("{commands};").replace(';', "\r\n").as_bytes());
        self.step();
    }

    /// Waits for output, and returns it with spaces in place of line ends.
    pub(super) fn read(&mut self, (agent, id): Connection) -> String {
        self.run_until(|fleet| !fleet.engines[agent].output(id).is_empty());
        let output = self.engines[agent].output(id).to_vec();
        self.engines[agent].advance_output(id, output.len());
        String::from_utf8_lossy(&output).replace("\r\n", " ").trim_end().to_owned()
    }

    pub(super) fn run(&mut self, connection: Connection, commands: &str) -> String {
        self.send(connection, commands);
        self.read(connection)
    }

    /// Runs each command, and checks that its reply starts with the expected text.
    #[track_caller]
    pub(super) fn check(&mut self, connection: Connection, cases: &[(&str, &str)]) {
        for (commands, expected) in cases {
            let reply = self.run(connection, commands);
            assert!(
                reply.starts_with(expected),
                "{commands}\n expected: {expected}\n   actual: {reply}"
            );
        }
    }

    /// Runs a command, and checks that its reply contains each of the expected words.
    #[track_caller]
    pub(super) fn check_words(&mut self, connection: Connection, command: &str, expected: &str) {
        let reply = self.run(connection, command);
        for word in expected.split_whitespace() {
            assert!(reply.split_whitespace().any(|found| found == word), "no {word} in {reply}");
        }
    }

    pub(super) fn is_closed(&self, (agent, id): Connection) -> bool {
        self.engines[agent].should_close(id)
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let end = self.sim.now() + time;
        self.run_until(|fleet| fleet.sim.now() >= end);
    }

    pub(super) fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..STEPS_MAX {
            if is_done(self) {
                return;
            }
            self.step();
        }
        panic!("timed out at {:?} of virtual time", self.sim.now());
    }

    fn step(&mut self) {
        self.engines.iter_mut().for_each(Engine::end_pass);
        self.sim.run_for(STEP);
        for engine in &mut self.engines {
            engine.begin_pass(START_MS + self.sim.now().as_millis() as i64);
        }
    }
}
