//! A simulated watcher, and the checks on the events that it receives.
//!
//! Like a [`Watch`](crate::Watch), it reads from a small channel and catches up from the log when
//! it lags. It reads at random times. Periodically, and when its peer dies, it resumes at another
//! peer from its serialised cursor.
//!
//! The sequence numbers of each origin must be consecutive, even across peers. A gap must be
//! reported, and only if the peer does not have those records.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use weft_proto::id::{Boot, KeyHasher, Origin, PeerId, Seq};

use super::Run;
use crate::bugs::Bug;
use crate::sim::checker::Checker;
use crate::sim::injected_bugs::Plant;
use crate::sim::options::{Note, PeerAt};
use crate::sim::rng::Draw;
use crate::sim::world::Sim;
use crate::watch::{
    Cursor, FlushCause, FlushHistory, Sequencer, Unpacker, WatchBatch, WatchEvent, WatchFilter,
    read_page,
};

/// The capacity of the channel, in batches.
const CHANNEL_CAPACITY: usize = 8;
/// The probability of reading at each opportunity when the channel is not empty.
const READ_RATE: f64 = 0.1;
/// How long the watcher stays at one peer.
const STAY_DURATION: std::ops::Range<Duration> = Duration::from_millis(100)..Duration::from_secs(8);

/// An application that watches all records at one peer at a time.
pub(super) struct Watcher {
    peer: PeerAt,
    moves_at: Duration,
    order: Sequencer,
    unpacker: Unpacker,
    /// The flushes of the current peer since the watcher moved there.
    flushes: FlushHistory,
    hasher: KeyHasher,
    channel: VecDeque<WatchBatch>,
    rng: Draw,
    delivers_on_arrival: bool,
    /// For each origin, the first record issued after the watcher started.
    first_issued: BTreeMap<Origin, u64>,
    /// For each origin, the last sequence number delivered.
    delivered: BTreeMap<Origin, u64>,
}

impl Run {
    /// Starts the watcher at the first running peer.
    pub(super) fn start_watcher(&mut self) {
        let Some(peer) = self.sim.live().next() else { return };
        let hasher = self.sim.node(peer).config().cluster.key_hasher();
        let delivers_on_arrival = self.plan.plant == Some(Plant::ToldOnArrival);
        let mut watcher = Watcher {
            peer,
            moves_at: self.sim.now(),
            order: Sequencer::new(WatchFilter::all(), &hasher),
            unpacker: Unpacker::new(hasher.clone()),
            flushes: FlushHistory::new(self.sim.node(peer).config().boot),
            hasher,
            channel: VecDeque::new(),
            rng: Self::derived_rng(self.plan.seed),
            delivers_on_arrival,
            first_issued: BTreeMap::new(),
            delivered: BTreeMap::new(),
        };
        watcher.order.bugs.add(Bug::SkipsOrdering, delivers_on_arrival);
        watcher.read(&self.sim, &mut self.checker);
        self.watcher = Some(watcher);
    }

    /// Checks that the watcher has received every record that its peer has.
    pub(super) fn finish_watcher(&mut self) {
        let Some(mut watcher) = self.watcher.take() else { return };
        watcher.switch_peer_if_dead(&self.sim);
        watcher.read(&self.sim, &mut self.checker);
        for (origin, _, applied) in self.sim.node(watcher.peer).held_streams() {
            let Some(first) = watcher.first_issued.get(&origin) else { continue };
            let delivered = watcher.delivered.get(&origin).copied().unwrap_or(first - 1);
            if delivered < applied.0 {
                let peer = watcher.peer;
                let text = format!(
                    "watcher at {peer:?} saw {origin} up to {delivered}; expected {applied:?}"
                );
                self.checker.report(&self.sim, &text);
            }
        }
    }
}

impl Watcher {
    /// Queues the events of the watcher's peer, then possibly reads or moves to another peer.
    pub(super) fn step(&mut self, sim: &Sim, checker: &mut Checker, notes: &[Note]) {
        for note in notes {
            let batch = match note {
                Note::Issued(peer, arrival) | Note::Applied(peer, arrival) => {
                    if matches!(note, Note::Issued(..)) {
                        self.first_issued.entry(arrival.origin).or_insert(arrival.first.0);
                    }
                    (*peer == self.peer).then(|| {
                        let batch = self.unpacker.unpack(sim.node(*peer), arrival, 0, true);
                        WatchBatch::Applied(Arc::new(batch))
                    })
                }
                Note::Flushed(peer, flush) => (*peer == self.peer && flush.ends).then(|| {
                    let (cause, reason) = (FlushCause::Joined, "as any flush".to_owned());
                    let now = sim.time_at(*peer);
                    WatchBatch::Flushed(self.flushes.record(now, cause, None, reason))
                }),
                Note::Member(..) | Note::Left(..) => None,
            };
            self.channel.extend(batch);
            if self.channel.len() > CHANNEL_CAPACITY {
                self.channel.drain(..2);
                self.channel.push_front(WatchBatch::Lagged(2));
            }
        }
        if sim.is_paused(self.peer) {
            return;
        }
        if sim.now() >= self.moves_at || !sim.is_alive(self.peer) {
            self.switch_peer(sim);
            self.read(sim, checker);
        } else if !self.channel.is_empty() && self.rng.chance(READ_RATE) {
            self.read(sim, checker);
        }
    }

    /// Resumes from the cursor at a random running peer.
    fn switch_peer(&mut self, sim: &Sim) {
        let running: Vec<PeerAt> = sim.live().filter(|&peer| !sim.is_paused(peer)).collect();
        if running.is_empty() {
            return;
        }
        self.peer = *self.rng.pick(&running);
        self.moves_at = sim.now() + self.rng.time(STAY_DURATION);
        let cursor = self.order.cursor().expect("watcher has started").to_string();
        let cursor: Cursor = cursor.parse().expect("cursor round-trips through text");
        self.order = Sequencer::new(WatchFilter::all().after(cursor), &self.hasher);
        self.order.bugs.add(Bug::SkipsOrdering, self.delivers_on_arrival);
        self.flushes = FlushHistory::new(sim.node(self.peer).config().boot);
        self.channel.clear();
    }

    fn switch_peer_if_dead(&mut self, sim: &Sim) {
        if !sim.is_alive(self.peer) {
            self.switch_peer(sim);
        }
    }

    /// Reads and checks events until none is left.
    fn read(&mut self, sim: &Sim, checker: &mut Checker) {
        if !sim.is_alive(self.peer) {
            return;
        }
        let (node, now) = (sim.node(self.peer), sim.time_at(self.peer));
        loop {
            if let Some(event) = self.order.next() {
                self.check(sim, checker, &event);
            } else if let Some(batch) = self.channel.pop_front() {
                self.order.handle_broadcast(batch);
            } else if let Some(request) = self.order.poll_request() {
                self.order.handle_page(read_page(
                    node,
                    now,
                    &mut self.unpacker,
                    &self.flushes,
                    request,
                ));
            } else {
                return;
            }
        }
    }

    fn check(&mut self, sim: &Sim, checker: &mut Checker, event: &WatchEvent) {
        let (peer_id, generation, from, to) = match event {
            WatchEvent::Applied(record) => (record.peer, record.boot, record.seq, record.seq),
            WatchEvent::Lagged { peer, boot: generation, from, to, .. } => {
                (*peer, *generation, *from, *to)
            }
            WatchEvent::Flushed { .. } => return,
        };
        let origin = Origin { peer: PeerId(peer_id), boot: Boot(generation) };
        let peer = self.peer;
        let last = self.delivered.insert(origin, to);
        let is_next = match (last, self.first_issued.get(&origin)) {
            (Some(last), _) => from == last + 1,
            (None, Some(&first)) => from <= first,
            (None, None) => true,
        };
        if !is_next {
            let text = format!("watcher at {peer:?} got record {from} of {origin} after {last:?}");
            checker.report(sim, &text);
        }
        let is_gap = matches!(event, WatchEvent::Lagged { .. });
        if is_gap && sim.node(peer).logged(origin, Seq(from), Seq(to)).next().is_some() {
            let text = format!("watcher at {peer:?} got a false gap {from}..={to} of {origin}");
            checker.report(sim, &text);
        }
    }
}
