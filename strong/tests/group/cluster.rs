//! Nodes that exchange messages directly, in virtual time and without loss.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_strong::limits::CALL_TIMEOUT;
use weft_strong::{
    Command, Config, DiskWrite, Error, Expiry, Key, Node, Now, Op, OpResult, Output, Reply,
    Request, Status, Stored, Tuning, Txn, VoterConfig,
};

const STEP: Duration = Duration::from_millis(5);
const WAIT_MAX: Duration = Duration::from_secs(60);
/// A peer without a voter.
pub(crate) const CLIENT: char = 'z';

struct Peer {
    node: Node<char>,
    inbox: Vec<(char, Vec<u8>)>,
    write: Option<Box<DiskWrite>>,
}

#[derive(Default)]
pub(crate) struct Cluster {
    now: Duration,
    last_id: u64,
    peers: BTreeMap<char, Peer>,
    pub(crate) disks: BTreeMap<char, Stored>,
    /// The voters whose writes do not complete.
    pub(crate) slow_disks: Vec<char>,
    /// The outputs that end or advance a call.
    pub(crate) outputs: Vec<Output<char>>,
}

impl Cluster {
    /// Starts a client and one voter for each letter, and waits until they are healthy.
    pub(crate) fn new(voters: &str) -> Self {
        let mut cluster = Self::default();
        cluster.start(CLIENT, "");
        voters.chars().for_each(|name| cluster.start(name, voters));
        cluster.wait_for(|status| status.is_healthy);
        cluster
    }

    pub(crate) fn start(&mut self, name: char, voters: &str) {
        let voter = (!voters.is_empty()).then(|| VoterConfig {
            name: name.into(),
            voters: voters.chars().map(String::from).collect(),
            stored: self.disks.get(&name).cloned().unwrap_or_default(),
            tuning: Tuning { checkpoint_rows: 4, retained_bytes: 1_000, chunk_bytes: 500 },
        });
        let mut node = Node::new(Config { seed: self.next_id(), voter, bug: None }, self.clock());
        for (&other, peer) in &mut self.peers {
            peer.node.handle_connected(name);
            node.handle_connected(other);
        }
        self.peers.insert(name, Peer { node, inbox: Vec::new(), write: None });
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
        let id = self.next_id();
        self.node(CLIENT).call(id, request, CALL_TIMEOUT);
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

    fn run(&mut self, op: Op) -> Result<Reply, Error> {
        self.call(Request::Command(Command::Txn(Txn { then: vec![op], ..Txn::default() })))
    }

    const fn clock(&self) -> Now {
        Now { at: self.now, wall_us: 1_000_000 }
    }

    fn step(&mut self) {
        self.now += STEP;
        let (now, mut sent) = (self.clock(), Vec::new());
        for (&name, Peer { node, inbox, write }) in &mut self.peers {
            node.begin(now, false);
            if let Some(write) = write.take_if(|_| !self.slow_disks.contains(&name)) {
                self.disks.entry(name).or_default().apply(*write);
                node.handle_written(Ok(()));
            }
            inbox.drain(..).for_each(|(from, bytes)| node.handle_message(from, &bytes));
            node.finish();
            assert!(node.deadline().is_none_or(|at| at > now.at), "a timer of {name} stays due");
            while let Some(output) = node.poll_output() {
                match output {
                    Output::Send(to, bytes) => sent.push((name, to, bytes)),
                    Output::Write(next) => assert!(write.replace(next).is_none()),
                    Output::Info(_) => {}
                    Output::Problem(problem) => panic!("{name}: {problem}"),
                    output => self.outputs.push(output),
                }
            }
        }
        for (from, to, bytes) in sent {
            self.peers.entry(to).and_modify(|peer| peer.inbox.push((from, bytes)));
        }
    }
}

pub(crate) fn key(name: &str) -> Key {
    Key::new("test", name.as_bytes()).expect("a valid key")
}
