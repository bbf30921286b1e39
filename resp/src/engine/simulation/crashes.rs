//! All agents crash, and restore snapshots that they took at different times during writes.
//!
//! A client runs numbered transactions that transfer amounts and move jobs. The restored data must
//! be what a model gives for some number of them, and no older than the newest complete save.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::path::PathBuf;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use tempfile::TempDir;
use weft::sim::{Draw, PeerAt};
use weft_test_support::seeds::long_sweep;

use super::cluster::{Cluster, ConnectionId, Settings, WAIT_MAX};
use super::millis;
use super::value::Value;

const ACCOUNTS: usize = 8;
/// Enough for the first queue not to be packed.
const JOBS: i64 = 150;

/// Everything that the transactions change. The first half of the accounts is in database 0.
#[derive(Clone, Debug, PartialEq)]
struct State {
    balances: Vec<i64>,
    queues: [VecDeque<i64>; 2],
}

struct Fleet {
    cluster: Cluster,
    rng: Draw,
    dir: TempDir,
    client: ConnectionId,
    /// The state after each transaction that was sent.
    states: Vec<State>,
    /// The number of replies that are still to come.
    awaited: usize,
    /// The number of transactions that some complete snapshot must have.
    saved: usize,
    /// Whether a save pairs the causal context of its start with later entries, which is a bug.
    has_stale_context: bool,
}

impl Fleet {
    fn start(seed: u64, has_stale_context: bool) -> Self {
        let mut rng = Draw::new(seed);
        let agents = 1 + (seed as usize + 1) % 3;
        let settings = Settings { min_members: agents, ..Settings::default() };
        let mut cluster = Cluster::new(rng.bits(), agents, settings);
        let agent = *rng.pick(&cluster.agents());
        let jobs = Vec::from_iter((0..JOBS).map(|job| job.to_string())).join(" ");
        // Files of this size grow by appended sections.
        let filler = format!("SET filler {}", ".".repeat(70_000));
        let wait = format!("WAIT {} 0", agents - 1);
        cluster.pipeline(
            agent,
            &[&*format!("RPUSH queue:0 {jobs}"), &filler, "SELECT 1", &filler, &wait],
        );
        let links = cluster.sim.links_mut();
        (links.loss, links.held, links.held_by) = (*rng.pick(&[0.0, 0.05]), 0.2, millis(5));
        let states =
            vec![State { balances: vec![0; ACCOUNTS], queues: [(0..JOBS).collect(), [].into()] }];
        let (client, dir) = (cluster.connect(agent), TempDir::new().expect("a directory"));
        Self { cluster, rng, dir, client, states, awaited: 0, saved: 0, has_stale_context }
    }

    fn files(&self, host: usize) -> [PathBuf; 2] {
        [0, 1].map(|db| self.dir.path().join(format!("{host}-{db}")))
    }

    /// Advances to the next event, with a transaction in flight.
    fn step(&mut self) {
        while let Some(reply) = self.cluster.receive(self.client) {
            assert!(!reply.is_error(""), "{reply:?}");
            self.awaited -= 1;
        }
        if self.awaited == 0 && self.rng.chance(0.3) {
            self.send_transaction();
        }
        self.cluster.step(self.cluster.now() + millis(10));
    }

    fn send_transaction(&mut self) {
        let mut state = self.states[self.states.len() - 1].clone();
        let mut commands = vec!["MULTI".to_owned(), "INCR number".to_owned()];
        let source = usize::from(!state.queues[1].is_empty() && self.rng.chance(0.5));
        let job = state.queues[source].pop_front();
        state.queues[1 - source].extend(job);
        commands.push(format!("LMOVE queue:{source} queue:{} LEFT RIGHT", 1 - source));
        let amount = self.rng.within(1..100).cast_signed();
        for change in [-amount, amount] {
            let account = self.rng.below(ACCOUNTS);
            state.balances[account] += change;
            commands.extend([select(account), format!("INCRBY account:{account} {change}")]);
        }
        commands.extend(["SELECT 0", "EXEC"].map(str::to_owned));
        commands.iter().for_each(|command| self.cluster.send(self.client, command));
        self.awaited = commands.len();
        self.states.push(state);
    }

    fn work(&mut self) {
        (0..self.rng.within(20..200)).for_each(|_| self.step());
    }

    /// Saves an agent's databases while the client works. Returns how many transactions the files
    /// must have.
    fn save(&mut self, agent: PeerAt) -> usize {
        let least = self.read(agent, "GET number").try_into().expect("a count");
        self.work();
        let (mesh, deadline) = (self.cluster.sim.mesh(agent), self.cluster.now() + WAIT_MAX);
        let mut request = pin!(mesh.checkpoint(&["redis0", "redis1"]));
        let mut poll = || request.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        let checkpoints = loop {
            if let Poll::Ready(checkpoints) = poll() {
                break checkpoints;
            }
            assert!(self.cluster.now() < deadline, "timed out until the checkpoint");
            self.step();
        };
        let files = self.files(self.cluster.sim.host(agent));
        for (checkpoint, file) in checkpoints.into_iter().zip(files) {
            let checkpoint = checkpoint.expect("an open database");
            self.work();
            match self.has_stale_context {
                true => checkpoint.to_live().write_to(file),
                false => checkpoint.write_to(file),
            }
            .expect("a writable file");
        }
        least
    }

    /// Leaves an agent's files as a crash during a save does.
    fn interrupt_save(&mut self, agent: PeerAt) -> std::io::Result<()> {
        let files = self.files(self.cluster.sim.host(agent));
        let before = files.each_ref().map(fs::read);
        self.save(agent);
        for (file, before) in files.iter().zip(before) {
            let (before, after) = (before?, fs::read(file)?);
            if after.len() > before.len() && after.starts_with(&before) {
                let len = self.rng.within(before.len() as u64..after.len() as u64);
                File::options().write(true).open(file)?.set_len(len)?;
            } else {
                fs::write(file, before)?;
            }
        }
        Ok(())
    }

    fn crash_and_restart(&mut self) {
        let mut agents = self.cluster.agents();
        agents.iter().for_each(|&agent| self.cluster.crash(agent));
        self.rng.shuffle(&mut agents);
        for agent in agents {
            self.cluster.run_for(millis(self.rng.within(0..3_000)));
            let host = self.cluster.sim.host(agent);
            let files = self.files(host).map(Some);
            [self.cluster.settings.snapshot, self.cluster.settings.second_snapshot] = files;
            self.cluster.start(host);
        }
        self.cluster.run_until("the agents agree on a leader", |cluster| cluster.is_settled());
    }

    fn read(&mut self, agent: PeerAt, commands: &str) -> i64 {
        let mut replies = self.cluster.pipeline(agent, &Vec::from_iter(commands.split(", ")));
        replies.pop().filter(|reply| *reply != Value::Null).map_or(0, |reply| reply.number())
    }

    fn check(&mut self, agent: PeerAt) -> Result<(), String> {
        let number = usize::try_from(self.read(agent, "GET number")).expect("a count");
        let balance = |it| self.read(agent, &format!("{}, GET account:{it}", select(it)));
        let balances = (0..ACCOUNTS).map(balance).collect();
        let queues = [0, 1].map(|queue| {
            let jobs = self.cluster.call(agent, &format!("LRANGE queue:{queue} 0 -1"));
            jobs.items().iter().map(Value::number).collect()
        });
        let (found, expected) = (State { balances, queues }, self.states.get(number));
        if number < self.saved || Some(&found) != expected {
            return Err(format!("after {number} of {}: {found:?} is not {expected:?}", self.saved));
        }
        Ok(())
    }
}

fn select(account: usize) -> String {
    format!("SELECT {}", 2 * account / ACCOUNTS)
}

fn run(seed: u64, has_stale_context: bool) -> Result<(), String> {
    let mut fleet = Fleet::start(seed, has_stale_context);
    let agents = fleet.cluster.agents();
    // The periodic rounds of anti-entropy begin one second after the start, and then every ten.
    fleet.cluster.run_for(millis(fleet.rng.within(0..1_000)));
    let later = Vec::from_iter((0..fleet.rng.within(1..4)).map(|_| *fleet.rng.pick(&agents)));
    for &agent in agents.iter().chain(&later) {
        fleet.saved = fleet.save(agent).max(fleet.saved);
    }
    for &agent in &agents {
        if fleet.rng.chance(0.5) {
            fleet.interrupt_save(agent).expect("writable files");
        }
    }
    fleet.crash_and_restart();
    fleet.cluster.sim.check_invariants();
    fleet.cluster.agents().into_iter().try_for_each(|agent| fleet.check(agent))
}

#[test]
fn crash_of_all_agents_restores_the_data_of_one_moment() {
    for seed in long_sweep(0..3, 0..9) {
        assert_eq!(run(seed, false), Ok(()), "seed {seed}");
    }
}

#[test]
fn checker_detects_snapshots_of_live_storage() {
    assert!((0..3).any(|seed| run(seed, true).is_err()));
}
