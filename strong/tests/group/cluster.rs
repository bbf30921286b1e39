//! Nodes that exchange messages directly, in virtual time and without loss.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_strong::limits::CALL_TIMEOUT;
use weft_strong::{
    Backup, Command, Config, Directory, DiskWrite, Error, Expiry, Key, Node, Now, Op, OpResult,
    Output, Reply, Request, Status, Stored, Tuning, Txn, VoterConfig, VoterMetrics, recover,
};

const STEP: Duration = Duration::from_millis(5);
const WAIT_MAX: Duration = Duration::from_secs(60);
/// How long a new peer discovers the others, which is enough for a round trip.
const DISCOVERY: Duration = Duration::from_millis(50);
const WALL_START_US: u64 = 1_750_000_000_000_000;
/// A peer without a voter.
pub(crate) const CLIENT: char = 'z';

struct Peer {
    node: Node<char>,
    started_at: Duration,
    inbox: Vec<(char, Vec<u8>)>,
    write: Option<(Duration, Box<DiskWrite>)>,
}

#[derive(Default)]
pub(crate) struct Cluster {
    pub(crate) now: Duration,
    last_id: u64,
    peers: BTreeMap<char, Peer>,
    pub(crate) disks: BTreeMap<char, Stored>,
    /// The voters whose writes do not complete.
    pub(crate) slow_disks: Vec<char>,
    /// How long every write takes.
    pub(crate) write_time: Duration,
    /// The peers that are started in a partition of their own, until [`Cluster::heal`].
    pub(crate) apart: Vec<char>,
    /// The peers whose seeds have not answered.
    pub(crate) unseeded: Vec<char>,
    /// The peers that do not run, while their messages queue.
    pub(crate) frozen: Vec<char>,
    /// The peers whose incoming messages are dropped.
    pub(crate) deaf: Vec<char>,
    /// The seconds by which the wall clocks of peers are ahead.
    pub(crate) clock_errors_s: BTreeMap<char, i64>,
    /// How often the hosts have booted.
    pub(crate) boots: u128,
    /// Whether peers may log problems.
    pub(crate) has_mistakes: bool,
    pub(crate) problems: String,
    /// The outputs that end or advance a call.
    pub(crate) outputs: Vec<Output<char>>,
}

impl Cluster {
    /// Starts a client and one voter for each letter, and waits until all of them work.
    pub(crate) fn new(voters: &str) -> Self {
        let mut cluster = Self::default();
        cluster.start(CLIENT, "");
        voters.chars().for_each(|name| cluster.start(name, voters));
        cluster.wait_for(|status| status.is_settled);
        cluster
    }

    pub(crate) fn start(&mut self, name: char, voters: &str) {
        let voter = (!voters.is_empty()).then(|| VoterConfig {
            name: name.into(),
            voters: voters.chars().map(String::from).collect(),
            stored: self.disks.get(&name).cloned().unwrap_or_default(),
            tuning: Tuning { checkpoint_rows: 4, retained_bytes: 1_000, chunk_bytes: 500 },
        });
        let mut node =
            Node::new(Config { seed: self.next_id(), voter, bug: None }, self.clock(name));
        node.set_boot_id(Some(self.boots));
        for (&other, peer) in &mut self.peers {
            if self.apart.contains(&name) == self.apart.contains(&other) {
                peer.node.handle_connected(name);
                node.handle_connected(other);
            }
        }
        self.peers
            .insert(name, Peer { node, started_at: self.now, inbox: Vec::new(), write: None });
    }

    pub(crate) fn heal(&mut self) {
        let apart = std::mem::take(&mut self.apart);
        for other in Vec::from_iter(self.peers.keys().copied().filter(|it| !apart.contains(it))) {
            for &name in &apart {
                self.node(name).handle_connected(other);
                self.node(other).handle_connected(name);
            }
        }
    }

    /// Recovers a voter's disk through a real directory.
    pub(crate) fn recover(&mut self, name: char, backup: Option<Backup>) {
        let Stored { identity, hard_state, rows, entries } =
            self.disks.remove(&name).unwrap_or_default();
        let (hard_state, snapshot) = (Some(hard_state), Some(rows.into_values().collect()));
        let content = DiskWrite { identity, hard_state, snapshot, entries, checkpoint: None };
        let (directory, text) = (tempfile::tempdir().expect("a directory"), name.to_string());
        let open = || Directory::open(directory.path(), &text).expect("a valid directory");
        open().0.write(&content).expect("a working disk");
        recover(directory.path(), Some(&text), backup, self.next_id(), self.clock(name).wall_us)
            .expect("a recovery");
        self.disks.insert(name, open().1);
    }

    pub(crate) fn backup(&mut self) -> Backup {
        self.node(CLIENT).request_backup(0, CALL_TIMEOUT);
        self.expect(|output| match output {
            Output::Backup(0, result) => Some(result.clone().expect("a backup")),
            _ => None,
        })
    }

    pub(crate) fn voter(&mut self, name: char) -> VoterMetrics {
        self.node(name).metrics().voter.expect("a voter")
    }

    pub(crate) fn kill(&mut self, name: char) {
        self.peers.remove(&name);
        for peer in self.peers.values_mut() {
            peer.inbox.retain(|(from, _)| *from != name);
            peer.node.handle_disconnected(name);
        }
    }

    pub(crate) fn node(&mut self, name: char) -> &mut Node<char> {
        &mut self.peers.get_mut(&name).expect("the peer runs").node
    }

    pub(crate) const fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Runs until `select` accepts an output, and returns its result.
    pub(crate) fn expect<T>(&mut self, select: impl Fn(&Output<char>) -> Option<T>) -> T {
        let deadline = self.now + WAIT_MAX;
        loop {
            let found =
                self.outputs.iter().enumerate().find_map(|(at, it)| Some((at, select(it)?)));
            if let Some((at, result)) = found {
                self.outputs.remove(at);
                return result;
            }
            assert!(self.now < deadline, "no such output among {:?}", self.outputs);
            self.step();
        }
    }

    pub(crate) fn call(&mut self, request: Request) -> Result<Reply, Error> {
        self.call_on(CLIENT, request)
    }

    pub(crate) fn call_on(&mut self, peer: char, request: Request) -> Result<Reply, Error> {
        let id = self.next_id();
        self.node(peer).call(id, request, CALL_TIMEOUT);
        self.expect(|output| match output {
            Output::Reply(other, result) if *other == id => Some(result.clone()),
            _ => None,
        })
    }

    pub(crate) fn put(&mut self, name: &str) -> Result<Reply, Error> {
        self.run(Op::Put(key(name), name.to_owned().into(), Expiry::Never))
    }

    pub(crate) fn has(&mut self, name: &str) -> bool {
        let Ok(Reply::Txn(txn)) = self.run(Op::Get(key(name))) else {
            panic!("cannot read {name}")
        };
        matches!(&txn.results[..], [OpResult::Value(Some(value))] if value.bytes == name)
    }

    pub(crate) fn status(&mut self) -> Status {
        let id = self.next_id();
        self.node(CLIENT).request_status(id);
        self.expect(|output| match output {
            Output::Status(_, status) => Some(status.clone()),
            _ => None,
        })
    }

    pub(crate) fn wait_for(&mut self, is_done: impl Fn(&Status) -> bool) -> Status {
        let deadline = self.now + WAIT_MAX;
        loop {
            let status = self.status();
            if is_done(&status) {
                return status;
            }
            assert!(self.now < deadline, "timed out in {status:#?}");
        }
    }

    pub(crate) fn leader(&mut self) -> char {
        let leader = self.wait_for(|status| status.leader.is_some()).leader;
        leader.and_then(|name| name.chars().next()).expect("a leader has a name")
    }

    pub(crate) fn run_for(&mut self, time: Duration) {
        (0..time.as_millis() / STEP.as_millis()).for_each(|_| self.step());
    }

    pub(crate) fn run(&mut self, op: Op) -> Result<Reply, Error> {
        self.call(Request::Command(Command::Txn(Txn { then: vec![op], ..Txn::default() })))
    }

    pub(crate) fn clock(&self, name: char) -> Now {
        let error_us = self.clock_errors_s.get(&name).map_or(0, |seconds| seconds * 1_000_000);
        let wall_us = WALL_START_US + self.now.as_micros() as u64;
        Now { at: self.now, wall_us: wall_us.saturating_add_signed(error_us) }
    }

    fn step(&mut self) {
        self.now += STEP;
        let clocks = Vec::from_iter(self.peers.keys().map(|&name| self.clock(name)));
        let mut sent = Vec::new();
        for ((&name, peer), now) in self.peers.iter_mut().zip(clocks) {
            if self.frozen.contains(&name) {
                continue;
            }
            let Peer { node, started_at, inbox, write } = peer;
            node.begin(now, now.at < *started_at + DISCOVERY);
            node.set_awaits_seeds(self.unseeded.contains(&name));
            if let Some((_, write)) =
                write.take_if(|it| it.0 <= now.at && !self.slow_disks.contains(&name))
            {
                self.disks.entry(name).or_default().apply(*write);
                node.handle_written(Ok(()));
            }
            inbox.drain(..).for_each(|(from, bytes)| node.handle_message(from, &bytes));
            node.finish();
            assert!(node.deadline().is_none_or(|at| at > now.at), "a timer of {name} stays due");
            while let Some(output) = node.poll_output() {
                match output {
                    Output::Send(to, bytes) => sent.push((name, to, bytes)),
                    Output::Write(next) => {
                        assert!(write.replace((now.at + self.write_time, next)).is_none())
                    }
                    Output::Info(_) => {}
                    Output::Problem(problem) => {
                        assert!(self.has_mistakes, "{name}: {problem}");
                        self.problems += &problem;
                    }
                    output => self.outputs.push(output),
                }
            }
        }
        for (from, to, bytes) in sent.into_iter().filter(|(_, to, _)| !self.deaf.contains(to)) {
            self.peers.entry(to).and_modify(|peer| peer.inbox.push((from, bytes)));
        }
    }
}

pub(crate) fn key(name: &str) -> Key {
    Key::new("test", name.as_bytes()).expect("a valid key")
}
