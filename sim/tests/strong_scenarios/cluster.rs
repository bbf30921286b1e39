//! A simulated mesh of voters and clients, which are addressed by host number.

use std::cell::Cell;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use weft::sim::{Bug, PeerAt, Sim, StartOptions, StrongOptions, Tuning};
use weft::strong::limits::CALL_TIMEOUT;
use weft::strong::raw::{Query, Reply, Request};
use weft::strong::{Call, Client, Error, LockGuard, Role, Status, Strong, VoterMetrics};

/// The name of the peer on each host.
pub(crate) const NAMES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];
/// The only key, and the only lock, that most scenarios use.
pub(crate) const KEY: &str = "key";
/// Makes a voter that falls behind need a snapshot of several chunks.
const TUNING: Tuning = Tuning { checkpoint_rows: 4, retained_bytes: 512, chunk_bytes: 200 };

thread_local! {
    /// The bug that this thread's clusters inject into their peers.
    pub(crate) static BUG: Cell<Option<Bug>> = const { Cell::new(None) };
}

pub(crate) const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(crate) const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// A future that has been started, and is polled by hand.
pub(crate) struct Task<T>(pub(crate) Pin<Box<dyn Future<Output = T>>>);

impl<T> Task<T> {
    pub(crate) fn start(future: impl Future<Output = T> + 'static) -> Self {
        let mut task = Self(Box::pin(future));
        assert!(task.poll().is_pending(), "the task needs no other peer");
        task
    }

    pub(crate) fn poll(&mut self) -> Poll<T> {
        self.0.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }
}

pub(crate) struct Cluster {
    pub(crate) sim: Sim,
    /// The list of voters with which each host starts, which is empty for a mere client.
    pub(crate) lists: Vec<Vec<&'static str>>,
}

impl Cluster {
    /// Starts voters on the first hosts and clients on the others, and waits for a healthy group.
    pub(crate) fn new(voters: usize, clients: usize) -> Self {
        Self::unformed(1, voters, clients).formed()
    }

    /// Starts the peers without advancing the time.
    pub(crate) fn unformed(seed: u64, voters: usize, clients: usize) -> Self {
        let mut lists = vec![NAMES[..voters].to_vec(); voters];
        lists.resize(voters + clients, Vec::new());
        let mut cluster = Self { sim: Sim::new(seed), lists };
        (0..voters + clients).for_each(|host| cluster.start(host));
        cluster
    }

    pub(crate) fn formed(mut self) -> Self {
        self.sim.run_until("the mesh forms", secs(10), Sim::agree);
        self.wait_until_healthy();
        self.run(ms(500));
        self
    }

    pub(crate) fn start(&mut self, host: usize) {
        let mut options = StartOptions::new(NAMES[host]);
        options.host = Some(host);
        let peer = self.sim.start_with(options);
        // The scenarios script which messages arrive.
        self.sim.stop_relaying(peer);
        let mut options = StrongOptions::default();
        options.voters = self.lists[host].iter().map(|&name| name.to_owned()).collect();
        (options.tuning, options.bug) = (TUNING, BUG.get());
        self.sim.start_strong(peer, options);
    }

    pub(crate) fn peer(&self, host: usize) -> PeerAt {
        self.sim.live().find(|&peer| self.sim.host(peer) == host).expect("a running process")
    }

    pub(crate) fn crash(&mut self, host: usize) {
        self.sim.crash(self.peer(host));
    }

    pub(crate) fn restart_empty(&mut self, host: usize) {
        self.crash(host);
        self.sim.disk_mut(host).wipe();
        self.start(host);
    }

    pub(crate) fn pause(&mut self, host: usize, is_paused: bool) {
        self.sim.pause(self.peer(host), is_paused);
    }

    pub(crate) fn isolate(&mut self, host: usize, is_cut: bool) {
        let others: Vec<_> = (0..self.lists.len()).filter(|&other| other != host).collect();
        self.sim.split(&[host], &others, is_cut);
    }

    pub(crate) fn run(&mut self, time: Duration) {
        self.sim.run_for(time);
    }

    pub(crate) fn voter(&self, host: usize) -> VoterMetrics {
        self.sim.strong_metrics(self.peer(host)).and_then(|it| it.voter).expect("a voter")
    }

    /// Returns the hosts whose voters claim to lead, by rising term.
    pub(crate) fn leaders(&self) -> Vec<usize> {
        let voter = |peer| Some((self.sim.host(peer), self.sim.strong_metrics(peer)?.voter?));
        let mut voters: Vec<_> = self.sim.live().filter_map(voter).collect();
        voters.sort_by_key(|(_, voter)| voter.term);
        voters.iter().filter(|(_, voter)| voter.role == Role::Leader).map(|it| it.0).collect()
    }

    pub(crate) fn leader(&self) -> usize {
        self.leaders().pop().expect("a leader")
    }

    /// Returns the hosts of the leader and the two followers of a group of three.
    pub(crate) fn roles(&self) -> [usize; 3] {
        [0, 1, 2].map(|offset| (self.leader() + offset) % 3)
    }

    /// Waits until a voter other than `old` leads.
    pub(crate) fn wait_for_successor(&mut self, old: usize) {
        self.wait("another voter leads", |it| it.leaders().pop().is_some_and(|new| new != old));
    }

    pub(crate) fn wait(&mut self, what: &str, mut is_done: impl FnMut(&mut Self) -> bool) {
        let deadline = self.sim.now() + secs(30);
        while !is_done(self) {
            assert!(self.sim.now() < deadline, "timed out: {what}");
            self.run(ms(10));
        }
    }

    /// Waits until the last host sees a healthy group.
    pub(crate) fn wait_until_healthy(&mut self) -> Status {
        let host = self.lists.len() - 1;
        self.wait("the group is healthy", |it| it.status(host).is_healthy);
        self.status(host)
    }

    pub(crate) fn status(&mut self, host: usize) -> Status {
        let status = self.client(host).status();
        self.sim.block_on(status).expect("a running peer")
    }

    pub(crate) fn client(&mut self, host: usize) -> Client {
        self.sim.strong_client(self.peer(host))
    }

    pub(crate) fn submit(&mut self, host: usize, request: Request) -> Call {
        self.client(host).call(request, CALL_TIMEOUT)
    }

    pub(crate) fn call(&mut self, host: usize, request: Request) -> Result<Reply, Error> {
        let call = self.submit(host, request);
        self.sim.block_on(call)
    }

    pub(crate) fn values(&mut self, host: usize) -> Strong<u64> {
        self.client(host).strong("values", weft::Raw).build().expect("a valid name")
    }

    pub(crate) fn put(&mut self, host: usize, value: u64) -> Result<u64, Error> {
        let values = self.values(host);
        self.sim.block_on(values.put(KEY, &value))
    }

    pub(crate) fn get(&mut self, host: usize) -> Result<Option<u64>, Error> {
        let values = self.values(host);
        self.read(&values)
    }

    pub(crate) fn read(&mut self, values: &Strong<u64>) -> Result<Option<u64>, Error> {
        Ok(self.sim.block_on(values.get(KEY))?.map(|read| read.value))
    }

    /// Requests the lock, and gives the request time to reach the queue.
    pub(crate) fn queue(&mut self, host: usize, ttl: Duration) -> Task<Result<LockGuard, Error>> {
        let task = Task::start(self.client(host).lock(KEY).ttl(ttl).acquire());
        self.run(ms(50));
        task
    }

    pub(crate) fn acquire(&mut self, host: usize, ttl: Duration) -> LockGuard {
        let lock = self.client(host).lock(KEY).ttl(ttl);
        self.sim.block_on(lock.acquire()).expect("the lock")
    }

    /// Returns the token of the lock's holder.
    pub(crate) fn holder(&mut self, host: usize) -> Option<u64> {
        match self.call(host, Request::Query(Query::Lock { name: KEY.into(), after: None })) {
            Ok(Reply::Lock(holder, _)) => holder.map(|holder| holder.token),
            other => panic!("cannot read the lock: {other:?}"),
        }
    }
}

/// Returns the names of the voters.
pub(crate) fn voters_of(status: &Status) -> Vec<&str> {
    status.voters.iter().filter(|voter| voter.is_voter).map(|voter| &*voter.name).collect()
}
