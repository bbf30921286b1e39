//! Five hosts, each with an agent and with `weft lock` running in a loop.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;
use weft_test_support::servers::Server;

use super::resource::Resource;
use crate::agents::{Agent, AgentSpec, signal};
use crate::in_netns::PORT;
use crate::in_netns::measurement::env_number;
use crate::netns::{Net, in_namespace};
use crate::support::{WEFT, wait_for_agreement};

pub(super) const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];
/// The first hosts are the voters.
pub(super) const VOTERS: usize = 3;
/// The host of the Redis server, if the agents use a broker.
pub(super) const BROKER: usize = NAMES.len();
/// A holder stops a fifth of this before its lock expires, which leaves a busy machine one second
/// to schedule the kill.
pub(super) const TTL: Duration = Duration::from_secs(5);
/// The admin address in each host's namespace. It is fixed so that it survives restarts.
const HTTP: &str = "127.0.0.1:7980";
/// Covers an election and the expiry of every abandoned request, on a busy machine.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The number of each host's last messages that are printed when a test fails.
const MESSAGES_MAX: usize = 10;

pub(super) struct Fleet {
    /// `None` while the agent is killed.
    agents: Vec<Option<Agent>>,
    specs: Vec<AgentSpec>,
    /// The running `weft lock` of each host.
    contenders: Vec<Child>,
    locks: [&'static str; NAMES.len()],
    binary: String,
    _broker: Option<Server>,
    /// How often `weft lock` has ended with each status.
    pub(super) exits: BTreeMap<String, usize>,
    pub(super) net: Net,
    pub(super) resource: Resource,
    dir: TempDir,
}

impl Fleet {
    /// Starts the hosts. Each one competes for its element of `locks`.
    pub(super) fn start(locks: [&'static str; NAMES.len()]) -> Self {
        let binary = std::env::var("WEFT_BINARY").unwrap_or_else(|_| WEFT.to_owned());
        let (net, dir) = (Net::new(BROKER + 1), tempfile::tempdir().expect("a directory"));
        let ip = net.hosts()[BROKER].addr(0).ip().to_string();
        let broker = (env_number("WEFT_CHAOS_BROKER", 0) > 0).then(|| {
            let arguments = ["--bind", "127.0.0.1", &ip, "--protected-mode", "no"];
            in_namespace(net.hosts()[BROKER].namespace(), || Ok(Server::redis(&arguments)))
                .expect("enter the namespace")
        });
        let seeds: Vec<String> =
            net.hosts()[..VOTERS].iter().map(|host| host.addr(PORT).to_string()).collect();
        let spec = |(index, name): (usize, &str)| {
            let host = &net.hosts()[index];
            let spec = AgentSpec::new(&binary, ["--name", name, "--http", HTTP, "--insecure"]);
            let spec = match &broker {
                Some(server) => {
                    spec.on(host).with("--broker", format!("redis://{ip}:{}", server.addr().port()))
                }
                None => {
                    spec.on(host).with("--bind", host.addr(PORT)).with("--seed", seeds.join(","))
                }
            };
            if index >= VOTERS {
                return spec;
            }
            spec.with("--voters", NAMES[..VOTERS].join(","))
                .with("--strong-dir", dir.path().join(name).display())
        };
        let specs: Vec<AgentSpec> = NAMES.into_iter().enumerate().map(spec).collect();
        let agents: Vec<Agent> = specs.iter().cloned().map(Agent::start).collect();
        wait_for_agreement(&agents);
        let mut fleet = Self {
            agents: agents.into_iter().map(Some).collect(),
            specs,
            contenders: Vec::new(),
            locks,
            binary,
            _broker: broker,
            exits: BTreeMap::new(),
            net,
            resource: Resource::new(),
            dir,
        };
        fleet.contenders = (0..NAMES.len()).map(|host| fleet.spawn_contender(host)).collect();
        fleet
    }

    /// Keeps the hosts competing until `probe` returns a value.
    pub(super) fn run_until<T>(&mut self, goal: &str, probe: impl Fn(&Self) -> Option<T>) -> T {
        let start = Instant::now();
        loop {
            if let Some(value) = probe(self) {
                return value;
            }
            assert!(start.elapsed() < PROGRESS_TIMEOUT, "timed out: {goal}; {:?}", self.status());
            std::thread::sleep(POLL_INTERVAL);
            for host in 0..NAMES.len() {
                if let Some(status) = self.contenders[host].try_wait().expect("poll the child") {
                    *self.exits.entry(status.to_string()).or_default() += 1;
                    self.contenders[host] = self.spawn_contender(host);
                }
            }
        }
    }

    /// Returns the host that leads the group, according to the first agent.
    pub(super) fn leader(&self) -> Option<usize> {
        let status = self.status()?;
        NAMES.iter().position(|name| status["leader"] == *name)
    }

    pub(super) fn kill_agent(&mut self, host: usize) {
        self.agents[host] = None;
    }

    pub(super) fn pause_agent(&self, host: usize) {
        self.agents[host].iter().for_each(Agent::pause);
    }

    pub(super) fn signal_contender(&self, host: usize, number: i32) {
        signal(&self.contenders[host], number);
    }

    /// Ends all partitions, resumes all processes and restarts the killed agents.
    pub(super) fn heal(&mut self) {
        self.net.heal();
        for (agent, spec) in self.agents.iter_mut().zip(&self.specs) {
            agent.get_or_insert_with(|| Agent::start(spec.clone())).resume();
        }
        (0..NAMES.len()).for_each(|host| self.signal_contender(host, libc::SIGCONT));
    }

    fn status(&self) -> Option<Value> {
        serde_json::from_str(&self.agents[0].as_ref()?.get("/v1/strong/status").ok()?).ok()
    }

    fn spawn_contender(&self, host: usize) -> Child {
        let path = self.dir.path().join(format!("{host}.stderr"));
        let messages = File::options().create(true).append(true).open(path).expect("open the file");
        let mut command = self.net.hosts()[host].command(&self.binary);
        command.env_clear().env("PATH", std::env::var_os("PATH").expect("a path"));
        command.args(["lock", self.locks[host], "--agent", &format!("http://{HTTP}")]);
        command.args(["--ttl", &format!("{TTL:?}"), "--"]).args(self.resource.command(host));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(messages);
        command.spawn().expect("start `weft lock`")
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        for (host, contender) in self.contenders.iter_mut().enumerate() {
            let _ = contender.kill();
            let _ = contender.wait();
            if std::thread::panicking() {
                let text = fs::read_to_string(self.dir.path().join(format!("{host}.stderr")));
                let text = text.unwrap_or_default();
                let last: Vec<&str> = text.lines().rev().take(MESSAGES_MAX).collect();
                eprintln!("--- `weft lock` on host {host}, latest first: {last:#?}");
            }
        }
    }
}
