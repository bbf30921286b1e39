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
use crate::sim::checker::Judge;
use crate::sim::injected_bugs::Plant;
use crate::sim::options::{Note, PeerAt};
use crate::sim::rng::Draw;
use crate::sim::world::Sim;
use crate::watch::{
    Cursor, FlushCause, Flushes, Order, Unpacker, WatchBatch, WatchEvent, WatchFilter, read,
};

/// The capacity of the channel, in batches.
const CHANNEL: usize = 8;
/// The probability of reading at each opportunity when the channel is not empty.
const READS: f64 = 0.1;
/// How long the watcher stays at one peer.
const STAYS: std::ops::Range<Duration> = Duration::from_millis(100)..Duration::from_secs(8);

/// An application that watches all records at one peer at a time.
pub(super) struct Watcher {
    at: PeerAt,
    moves_at: Duration,
    order: Order,
    unpacker: Unpacker,
    /// The flushes of the current peer since the watcher moved there.
    flushes: Flushes,
    hasher: KeyHasher,
    channel: VecDeque<WatchBatch>,
    draw: Draw,
    tells_on_arrival: bool,
    /// For each origin, the first record issued after the watcher started.
    issued: BTreeMap<Origin, u64>,
    /// For each origin, the last sequence number delivered.
    told: BTreeMap<Origin, u64>,
}

impl Run {
    /// Starts the watcher at the first running peer.
    pub(super) fn begin_to_watch(&mut self) {
        let Some(at) = self.sim.live().next() else { return };
        let hasher = self.sim.node(at).config().cluster.key_hasher();
        let tells_on_arrival = self.plan.plant == Some(Plant::ToldOnArrival);
        let mut watcher = Watcher {
            at,
            moves_at: self.sim.now(),
            order: Order::new(WatchFilter::all(), &hasher),
            unpacker: Unpacker::new(hasher.clone()),
            flushes: Flushes::new(self.sim.node(at).config().boot),
            hasher,
            channel: VecDeque::new(),
            draw: Self::draw_of(self.plan.seed),
            tells_on_arrival,
            issued: BTreeMap::new(),
            told: BTreeMap::new(),
        };
        watcher.order.tells_on_arrival = tells_on_arrival;
        watcher.read(&self.sim, &mut self.judge);
        self.watcher = Some(watcher);
    }

    /// Checks that the watcher has received every record that its peer has.
    pub(super) fn end_watching(&mut self) {
        let Some(mut watcher) = self.watcher.take() else { return };
        watcher.stay_with_the_living(&self.sim);
        watcher.read(&self.sim, &mut self.judge);
        for (origin, _, held) in self.sim.node(watcher.at).held_streams() {
            let Some(first) = watcher.issued.get(&origin) else { continue };
            let told = watcher.told.get(&origin).copied().unwrap_or(first - 1);
            if told < held.0 {
                let at = watcher.at;
                let text =
                    format!("watcher at {at:?} saw {origin} up to {told}; expected {held:?}");
                self.judge.find(&self.sim, &text);
            }
        }
    }
}

impl Watcher {
    /// Queues the events of the watcher's peer, then possibly reads or moves to another peer.
    pub(super) fn go_on(&mut self, sim: &Sim, judge: &mut Judge, notes: &[Note]) {
        for note in notes {
            let told = match note {
                Note::Issued(at, arrival) | Note::Applied(at, arrival) => {
                    if matches!(note, Note::Issued(..)) {
                        self.issued.entry(arrival.origin).or_insert(arrival.first.0);
                    }
                    (*at == self.at).then(|| {
                        let batch = self.unpacker.unpack(sim.node(*at), arrival, 0, true);
                        WatchBatch::Applied(Arc::new(batch))
                    })
                }
                Note::Flushed(at, flush) => (*at == self.at && flush.ends).then(|| {
                    let (cause, reason) = (FlushCause::Joined, "as any flush".to_owned());
                    let now = sim.time_at(*at);
                    WatchBatch::Flushed(self.flushes.add(now, cause, None, reason))
                }),
                Note::Member(..) | Note::Left(..) => None,
            };
            self.channel.extend(told);
            if self.channel.len() > CHANNEL {
                self.channel.drain(..2);
                self.channel.push_front(WatchBatch::Lagged(2));
            }
        }
        if sim.is_paused(self.at) {
            return;
        }
        if sim.now() >= self.moves_at || !sim.is_alive(self.at) {
            self.move_on(sim);
            self.read(sim, judge);
        } else if !self.channel.is_empty() && self.draw.chance(READS) {
            self.read(sim, judge);
        }
    }

    /// Resumes from the cursor at a random running peer.
    fn move_on(&mut self, sim: &Sim) {
        let able: Vec<PeerAt> = sim.live().filter(|&at| !sim.is_paused(at)).collect();
        if able.is_empty() {
            return;
        }
        self.at = *self.draw.pick(&able);
        self.moves_at = sim.now() + self.draw.time(STAYS);
        let cursor = self.order.cursor().expect("watcher has started").to_string();
        let cursor: Cursor = cursor.parse().expect("cursor round-trips through text");
        self.order = Order::new(WatchFilter::all().after(cursor), &self.hasher);
        self.order.tells_on_arrival = self.tells_on_arrival;
        self.flushes = Flushes::new(sim.node(self.at).config().boot);
        self.channel.clear();
    }

    fn stay_with_the_living(&mut self, sim: &Sim) {
        if !sim.is_alive(self.at) {
            self.move_on(sim);
        }
    }

    /// Reads and checks events until none is left.
    fn read(&mut self, sim: &Sim, judge: &mut Judge) {
        if !sim.is_alive(self.at) {
            return;
        }
        let (node, now) = (sim.node(self.at), sim.time_at(self.at));
        loop {
            if let Some(event) = self.order.next() {
                self.check(sim, judge, &event);
            } else if let Some(told) = self.channel.pop_front() {
                self.order.take(told);
            } else if let Some(question) = self.order.question() {
                self.order.answer(read(node, now, &mut self.unpacker, &self.flushes, question));
            } else {
                return;
            }
        }
    }

    fn check(&mut self, sim: &Sim, judge: &mut Judge, event: &WatchEvent) {
        let (peer, boot, from, to) = match event {
            WatchEvent::Applied(one) => (one.peer, one.boot, one.seq, one.seq),
            WatchEvent::Lagged { peer, boot, from, to, .. } => (*peer, *boot, *from, *to),
            WatchEvent::Flushed { .. } => return,
        };
        let origin = Origin { peer: PeerId(peer), boot: Boot(boot) };
        let at = self.at;
        let last = self.told.insert(origin, to);
        let is_next = match (last, self.issued.get(&origin)) {
            (Some(last), _) => from == last + 1,
            (None, Some(&first)) => from <= first,
            (None, None) => true,
        };
        if !is_next {
            let text = format!("watcher at {at:?} got record {from} of {origin} after {last:?}");
            judge.find(sim, &text);
        }
        let is_missing = matches!(event, WatchEvent::Lagged { .. });
        if is_missing && sim.node(at).logged(origin, Seq(from), Seq(to)).next().is_some() {
            let text = format!("watcher at {at:?} got a false gap {from}..={to} of {origin}");
            judge.find(sim, &text);
        }
    }
}
