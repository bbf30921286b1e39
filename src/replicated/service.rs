//! Event-loop state of all replicated namespaces in a process.
//!
//! Applies local writes, remote records and messages from other replicas to each namespace's
//! storage, which any thread can read. A local write is applied once it has a sequence number, like
//! a remote one, and its writer is notified afterwards.
//!
//! An iteration of the event loop visits only the namespaces that have a record, a message or a
//! timer, so its cost does not depend on how many are open.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use weft_proto::event::{Arrival, Flush};
use weft_proto::id::{Namespace, Origin};
use weft_proto::limits::KEY_BYTES_MAX;
use weft_proto::node::Node;
use weft_proto::time::{Instant, Now};
use weft_proto::wire::batch::Records;
use weft_proto::wire::record::{Record, RecordKind};
use weft_proto::wire::value::{ValueChange, ValueRecord};

use super::causal_context::Dot;
use super::contiguous::Contiguous;
use super::message::{Says, lives_ms};
use super::namespace::Spaces;
use super::replica::{Delivery, Holding};
use crate::publish::{Change, Changed, Outgoing};
use crate::registry::{Invalidation, Registry};

/// A write that is published but has no sequence number yet.
struct Write {
    change: Arc<Change>,
    hash: u64,
    clears: bool,
    /// The bytes that the write will add to the namespace.
    bytes: usize,
    /// The complete text, if the write was fragmented.
    text: Option<Box<[u8]>>,
}

/// A write that is too large for one record and is being published in fragments.
struct Long {
    record: Outgoing,
    write: Write,
    /// The stream that the fragments are published in.
    origin: Origin,
    /// The ID of the text within that stream.
    number: u32,
    at: usize,
}

/// The most fragments that one event loop iteration publishes, in addition to other records.
const PIECES_PER_TURN: usize = 4;
/// The most fragmented writes in progress. At this limit, the event loop stops taking ordinary
/// records from the publish queue.
const LONG_MAX: usize = 16;
/// How long after a repair or a suspension arriving records may be old.
const CATCHING_UP_FOR: Duration = Duration::from_secs(1);
/// A longer interval between two iterations of the event loop means that it was suspended.
const SUSPENDED_AFTER: Duration = Duration::from_secs(1);

/// The outcome of publishing a write from the publish queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Published {
    /// The write was rejected, and gets no sequence number.
    Nothing,
    /// The write gets one sequence number.
    Record,
    /// [`ReplicaService::publish_fragments`] publishes the write later, with a sequence number for
    /// each fragment.
    Fragments,
}

/// Drives all open replicas of a peer from the event loop.
pub(crate) struct Holder {
    spaces: Arc<Spaces>,
    /// The table's change count when the event loop last read it.
    known: u64,
    holdings: BTreeMap<Namespace, Holding>,
    /// When each replica is due.
    schedule: BTreeSet<(Instant, Namespace)>,
    /// Namespaces whose caches have keys to invalidate.
    changed: BTreeSet<Namespace>,
    /// Namespaces that anti-entropy has changed without a record for watchers.
    unannounced: Vec<Namespace>,
    contiguous: Contiguous,
    last_turn: Instant,
    catching_up_until: Instant,
    /// Writes that are published but have no sequence number yet, in publishing order.
    writing: VecDeque<Write>,
    /// Large writes that still have fragments to publish.
    long: VecDeque<Long>,
    longs: u32,
    #[cfg(feature = "planted")]
    pub(crate) planted: super::Planted,
}

impl Holder {
    pub(crate) fn new(spaces: &Arc<Spaces>) -> Self {
        super::recovery_check::serve(spaces);
        Self {
            spaces: Arc::clone(spaces),
            known: 0,
            holdings: BTreeMap::new(),
            schedule: BTreeSet::new(),
            changed: BTreeSet::new(),
            unannounced: Vec::new(),
            contiguous: Contiguous::new(),
            last_turn: Instant::ZERO,
            catching_up_until: Instant::ZERO,
            writing: VecDeque::new(),
            long: VecDeque::new(),
            longs: 0,
            #[cfg(feature = "planted")]
            planted: super::Planted::default(),
        }
    }

    /// Begins an iteration of the event loop, and picks up namespaces that were opened or closed.
    pub(crate) fn look(&mut self, node: &Node, now: Instant) {
        if node.open_repairs() > 0 || now > self.last_turn + SUSPENDED_AFTER {
            self.catching_up_until = now + CATCHING_UP_FOR;
        }
        self.last_turn = now;
        let changes = self.spaces.changes();
        if changes == self.known {
            return;
        }
        self.known = changes;
        let spaces: BTreeMap<_, _> =
            self.spaces.all().into_iter().map(|space| (space.name.clone(), space)).collect();
        self.holdings.retain(|name, holding| {
            let is_open = spaces.get(name).is_some_and(|space| Arc::ptr_eq(space, &holding.space));
            if !is_open {
                self.schedule.remove(&(holding.scheduled, name.clone()));
            }
            is_open
        });
        for (name, space) in spaces {
            let holding = self.holdings.entry(name).or_insert_with_key(|name| {
                #[cfg_attr(
                    not(feature = "planted"),
                    expect(unused_mut, reason = "mutated to inject bugs")
                )]
                let mut holding = Holding::new(space, node, &self.contiguous, now);
                #[cfg(feature = "planted")]
                holding.plant(self.planted, node);
                self.schedule.insert((holding.scheduled, name.clone()));
                holding
            });
            holding.tell(&self.contiguous);
        }
    }

    /// Runs the timers that are due.
    pub(crate) fn drive(&mut self, node: &mut Node, registry: &Registry, now: Instant) {
        let due = self.schedule.iter().take_while(|(at, _)| *at <= now);
        for name in due.map(|(_, name)| name.clone()).collect::<Vec<_>>() {
            self.update(name.as_str(), |holding, contiguous| {
                holding.catch_up(contiguous);
                holding.drive(node, now);
            });
        }
        self.show(registry);
    }

    /// Returns when the next timer is due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.schedule.first().map(|&(at, _)| at)
    }

    /// Returns whether no namespace is open and no write is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.holdings.is_empty() && self.writing.is_empty()
    }

    /// Returns the namespaces that anti-entropy has changed without a record for watchers.
    pub(crate) fn take_unannounced(&mut self) -> Vec<Namespace> {
        take(&mut self.unannounced)
    }

    /// Returns whether a large write still has fragments to publish.
    pub(crate) fn is_publishing(&self) -> bool {
        !self.long.is_empty()
    }

    /// Returns whether the service can accept another write.
    pub(crate) fn has_room(&self) -> bool {
        self.long.len() < LONG_MAX
    }

    /// Publishes further fragments of large writes. Other records may come between them.
    ///
    /// Calls `on_fragment` for each fragment, with whether it is the last one of its write.
    pub(crate) fn publish_pieces(
        &mut self,
        node: &mut Node,
        now: Now,
        mut published: impl FnMut(bool),
    ) {
        for _ in 0..PIECES_PER_TURN {
            let Some(long) = self.long.front_mut() else { return };
            if !node.has_room_for(long.record.priority()) {
                return;
            }
            if long.origin != node.origin() {
                // Fragments from different streams cannot be reassembled, so start over.
                (long.origin, long.at) = (node.origin(), 0);
            }
            let text = long.record.text.as_deref().unwrap_or_default();
            let piece = ValueRecord::piece(text, long.number, long.at)
                .expect("invariant: a valid text with a fragment left");
            node.publish_more(now, &Record { text: Some(&piece), ..long.record.record() });
            long.at += 1;
            let is_last = long.at == ValueRecord::pieces(text.len());
            published(is_last);
            if is_last && let Some(Long { record, write, .. }) = self.long.pop_front() {
                self.writing.push_back(Write { text: record.text, ..write });
            }
        }
    }

    /// Publishes a write, if its preconditions hold.
    pub(crate) fn publish(&mut self, node: &mut Node, now: Now, mut record: Outgoing) -> Published {
        let write = match record.change.take() {
            Some(change) => self.accept(node, now, &mut record, change),
            None => self.accept_forwarded(&record),
        };
        let Some(write) = write else {
            node.skip(record.priority());
            return Published::Nothing;
        };
        if record.text.as_ref().is_some_and(|text| text.len() > KEY_BYTES_MAX) {
            self.longs = self.longs.wrapping_add(1);
            let (origin, number) = (node.origin(), self.longs);
            node.skip(record.priority());
            self.long.push_back(Long { record, write, origin, number, at: 0 });
            return Published::Fragments;
        }
        node.publish(now, &record.record());
        self.writing.push_back(write);
        Published::Record
    }

    /// Checks a local write and gives it a version. The writer learns of a rejection through
    /// `change`, or because `change` is dropped.
    fn accept(
        &mut self,
        node: &Node,
        now: Now,
        record: &mut Outgoing,
        change: Arc<Change>,
    ) -> Option<Write> {
        let (hash, text) = (record.hash.0, record.text.as_mut()?);
        let holding = self.holdings.get_mut(&record.namespace)?;
        let mut write = ValueRecord::read(text)?;
        let refuse = |why| {
            change.tell(why);
            None
        };
        if holding.has_new_name(node) && matches!(write.change, ValueChange::Share { .. }) {
            return refuse(Changed::Conflict); // the writer retries under its new ID
        }
        if change.copies > 0 && change.copies > holding.count_of_holders() {
            return refuse(Changed::TooFewHolders(holding.count_of_holders()));
        }
        let (pending, at) = (&holding.pending, now.at.as_nanos());
        if let Some(expected) = &change.expects {
            let is_written = pending.clears > 0 || pending.hashes.contains_key(&hash);
            if is_written || !expected.holds(&holding.space.map, write.key, at) {
                return refuse(Changed::Conflict);
            }
        }
        let Some(bytes) = holding.admit((hash, &write), now.at) else {
            return refuse(Changed::Full);
        };
        let clears = write.change == ValueChange::Clear;
        // The write may have waited in the queue since its remaining time was computed.
        if change.keeps_deadline
            && let ValueChange::Set { lives_ms: lives, .. }
            | ValueChange::Share { lives_ms: lives, .. } = &mut write.change
        {
            let current = holding.space.map.all((hash, hash), write.key, at);
            *lives = current.iter().map(|entry| lives_ms(entry, at)).max().unwrap_or(*lives);
            *text = write.text()?.into();
        }
        holding.pending.begin(hash, clears, bytes);
        ValueRecord::stamp(text, holding.next_version(now, change.keeps_deadline));
        Some(Write { change, hash, clears, bytes, text: None })
    }

    /// Accepts a write from another region, which keeps its version.
    fn accept_forwarded(&mut self, record: &Outgoing) -> Option<Write> {
        let clears = ValueRecord::read(record.text.as_deref()?)?.change == ValueChange::Clear;
        let (change, hash) = (Arc::new(Change::unawaited()), record.hash.0);
        if let Some(Holding { pending, .. }) = self.holdings.get_mut(&record.namespace) {
            pending.begin(hash, clears, 0);
        }
        Some(Write { change, hash, clears, bytes: 0, text: None })
    }

    /// Applies local records that have received their sequence numbers, and notifies the writers.
    pub(crate) fn issued(&mut self, registry: &Registry, arrival: &Arrival, now: Now) {
        let (delivery, mut done) = (self.delivery(arrival, true, now), Vec::new());
        self.for_each_run(arrival, |this, namespace, (lo, first), texts| {
            let origin = arrival.origin;
            let ends = (first..).zip(texts).filter(|(_, text)| ValueRecord::ends_write(text));
            let writes =
                ends.map_while(|(seq, _)| Some((Dot { origin, seq }, this.writing.pop_front()?)));
            let mut writes: Vec<_> = writes.collect();
            this.update(namespace, |holding, _| {
                holding.catch_up_with((origin, lo, first - 1));
                holding.apply(delivery, first, texts);
                for (record, write) in writes.drain(..) {
                    holding.pending.end(write.hash, write.clears, write.bytes);
                    write.text.iter().for_each(|text| holding.apply_text(record, text, delivery));
                    if write.change.copies > 0 {
                        holding.wait_for_copies(record, write.change, now.at);
                    } else {
                        done.push(write.change);
                    }
                }
            });
            // Any writes that remain belong to a namespace that has been closed.
            done.extend(writes.into_iter().map(|(_, write)| write.change));
        });
        self.show(registry);
        done.iter().for_each(|change| change.tell(Changed::Done));
    }

    /// Applies the records of other peers. The caller then invalidates their keys in the caches.
    pub(crate) fn applied(&mut self, node: &Node, arrivals: &[Arrival], now: Now) {
        for arrival in arrivals {
            let is_past = node.is_past(arrival.origin, arrival.first);
            let delivery = Delivery { is_past, ..self.delivery(arrival, false, now) };
            self.for_each_run(arrival, |this, namespace, (lo, first), texts| {
                this.update(namespace, |holding, _| {
                    holding.catch_up_with((arrival.origin, lo, first - 1));
                    holding.apply(delivery, first, texts);
                    holding.changed.clear();
                    holding.was_cleared = false;
                });
            });
        }
    }

    fn delivery(&self, arrival: &Arrival, is_own: bool, now: Now) -> Delivery {
        let age_ms = now.wall.as_millis().wrapping_sub(arrival.base.millis()).cast_signed();
        let is_catching_up =
            now.at < self.catching_up_until || now.at > self.last_turn + SUSPENDED_AFTER;
        Delivery {
            origin: arrival.origin,
            is_own,
            is_past: false,
            now: now.at,
            age_ms,
            is_catching_up,
        }
    }

    /// Adds a batch to its stream's contiguous range. Passes each run of replicated writes to
    /// `visit`, with the first record of that range and the first record of the run.
    fn for_each_run(
        &mut self,
        arrival: &Arrival,
        mut visit: impl FnMut(&mut Self, &str, (u64, u64), &[Vec<u8>]),
    ) {
        let (origin, mut seq) = (arrival.origin, arrival.first.0);
        let lo = match self.contiguous.get(&origin) {
            Some(&(lo, hi)) if hi + 1 == seq => lo,
            Some(&(lo, hi)) => {
                self.holdings.values_mut().for_each(|one| one.finish_range((origin, lo, hi)));
                seq
            }
            None => seq,
        };
        arrival.body.for_each_run(|run| {
            let first = seq;
            seq += run.records.len() as u64;
            if let (RecordKind::Value, Records::Texts(texts)) = (run.kind, run.records) {
                visit(self, run.namespace, (lo, first), &texts);
            }
        });
        self.contiguous.insert(origin, (lo, seq - 1));
    }

    pub(crate) fn flushed(&mut self, flush: &Flush, now: Instant) {
        self.update_all(|holding| holding.flushed(flush, now));
    }

    pub(crate) fn members_changed(&mut self, node: &Node, now: Instant) {
        // Ending the ranges here keeps those of ended streams from accumulating.
        let ranges = take(&mut self.contiguous);
        self.update_all(|holding| {
            ranges.iter().for_each(|(&origin, &(lo, hi))| holding.finish_range((origin, lo, hi)));
            holding.meet(node, now);
        });
    }

    /// Handles a message from another replica.
    pub(crate) fn heard(
        &mut self,
        node: &mut Node,
        registry: &Registry,
        (from, bytes): (Origin, &[u8]),
        now: Instant,
    ) {
        let Ok((name, says)) = Says::read(bytes, now.as_nanos()) else { return };
        if !self.holdings.contains_key(name) && says.is_question() {
            node.send_holding(from.peer, &Says::Nothing.bytes(name, now.as_nanos()));
        }
        self.update(name, |holding, contiguous| {
            holding.catch_up(contiguous);
            holding.heard(node, now, from, says);
        });
        self.show(registry);
    }

    /// Changes a replica, if the namespace is open, and reschedules it.
    fn update(&mut self, name: &str, change: impl FnOnce(&mut Holding, &Contiguous)) {
        let Some(holding) = self.holdings.get_mut(name) else { return };
        change(holding, &self.contiguous);
        let (due, is_unannounced) = (holding.due(), holding.take_unannounced());
        let name = &holding.space.name;
        if due != holding.scheduled {
            self.schedule.remove(&(holding.scheduled, name.clone()));
            self.schedule.insert((due, name.clone()));
            holding.scheduled = due;
        }
        if holding.was_cleared || !holding.changed.is_empty() {
            self.changed.insert(name.clone());
        }
        if is_unannounced {
            self.unannounced.push(name.clone());
        }
    }

    fn update_all(&mut self, mut change: impl FnMut(&mut Holding)) {
        for name in self.holdings.keys().cloned().collect::<Vec<_>>() {
            self.update(name.as_str(), |holding, _| change(holding));
        }
    }

    /// Stops all replicas and fails the writes in flight. Called when the event loop ends.
    pub(crate) fn end(&mut self) {
        self.writing.clear();
        self.long.clear();
        self.spaces.end();
        self.holdings.clear();
        self.schedule.clear();
    }

    /// Invalidates the changed keys in the caches of decoded values.
    fn show(&mut self, registry: &Registry) {
        while let Some(name) = self.changed.pop_first() {
            let Some(holding) = self.holdings.get_mut(&name) else { continue };
            let was_cleared = take(&mut holding.was_cleared);
            if let Some(cache) = registry.cache_named(name.as_str()) {
                let all = Invalidation::ALL;
                cache.apply(if was_cleared { all } else { Invalidation::Keys(&holding.changed) });
            }
            holding.changed.clear();
        }
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        self.end();
    }
}
