//! Event-loop state of all replicated namespaces in a process.
//!
//! Applies local writes, remote records and messages from other replicas to each namespace's map,
//! which any thread can read. A local write is applied once it has a sequence number, like a remote
//! one, and its writer is notified afterwards.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use weft_proto::event::{Arrival, Flush};
use weft_proto::id::{Namespace, Origin};
use weft_proto::limits::KEY_BYTES_MAX;
use weft_proto::node::Node;
use weft_proto::time::{Instant, Now};
use weft_proto::wire::batch::Records;
use weft_proto::wire::record::{Record, RecordKind};
use weft_proto::wire::value::{ValueChange, ValueRecord};

use super::change::{Change, Changed};
use super::holding::Holding;
use super::map::ENTRY_BYTES;
use super::says::Says;
use super::seen::Dot;
use super::space::Spaces;
use crate::coherence::queue::Outgoing;
use crate::coherence::registry::{Invalidation, Registry};

/// A write that is published, and has no number yet.
struct Write {
    change: Arc<Change>,
    hash: u64,
    clears: bool,
    /// Bytes that it will take.
    bytes: usize,
    /// Its text, if that was too long for one record.
    text: Option<Box<[u8]>>,
}

/// A record that travels in pieces.
struct Long {
    record: Outgoing,
    write: Write,
    /// The stream that its pieces are in, the text's number there, and the next piece.
    origin: Origin,
    number: u32,
    at: usize,
}

/// Pieces that are published in one turn, beside all other records.
const PIECES_PER_TURN: usize = 4;
/// Long records that are under way. While there are so many, no more records are taken.
const LONG_MAX: usize = 16;

/// What a peer holds.
pub(crate) struct Holder {
    spaces: Arc<Spaces>,
    /// What the loop has seen of the changes among them.
    known: u64,
    holdings: BTreeMap<Namespace, Holding>,
    /// Writes that are published and have no numbers yet.
    writing: VecDeque<Write>,
    /// Records whose texts are too long for one, and what of them is not published yet.
    long: VecDeque<Long>,
    longs: u32,
    #[cfg(feature = "planted")]
    pub(crate) planted: super::Planted,
}

impl Holder {
    pub(crate) fn new(registry: &Registry) -> Self {
        Self {
            spaces: Arc::clone(registry.spaces()),
            known: 0,
            holdings: BTreeMap::new(),
            writing: VecDeque::new(),
            long: VecDeque::new(),
            longs: 0,
            #[cfg(feature = "planted")]
            planted: super::Planted::default(),
        }
    }

    /// Looks whether namespaces were opened or closed.
    pub(crate) fn look(&mut self, node: &Node, now: Instant) {
        let changes = self.spaces.changes();
        if changes == self.known {
            return;
        }
        self.known = changes;
        let spaces = self.spaces.all();
        let is_open =
            |holding: &Holding| spaces.iter().any(|space| Arc::ptr_eq(space, &holding.space));
        self.holdings.retain(|_, holding| is_open(holding));
        for space in spaces {
            if !self.holdings.contains_key(&space.name) {
                let name = space.name.clone();
                #[cfg_attr(not(feature = "planted"), expect(unused_mut, reason = "planted below"))]
                let mut holding = Holding::new(space, node, now);
                #[cfg(feature = "planted")]
                holding.plant(self.planted, node);
                self.holdings.insert(name, holding);
            }
        }
        self.holdings.values_mut().for_each(Holding::tell);
    }

    /// Does what is due.
    pub(crate) fn drive(&mut self, node: &mut Node, registry: &Registry, now: Instant) {
        self.holdings.values_mut().for_each(|holding| holding.drive(node, now));
        self.show(registry);
    }

    /// When something is due by itself.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.holdings.values().map(|holding| holding.look_at).min()
    }

    /// Whether a long record is published in part.
    pub(crate) fn is_publishing(&self) -> bool {
        !self.long.is_empty()
    }

    /// Whether more records can be taken.
    pub(crate) fn has_room(&self) -> bool {
        self.long.len() < LONG_MAX
    }

    /// Goes on with long records, while there is room for more. Other records may come between their pieces.
    pub(crate) fn publish_pieces(&mut self, node: &mut Node, now: Now) {
        for _ in 0..PIECES_PER_TURN {
            let Some(long) = self.long.front_mut() else { return };
            if !node.has_room_for(long.record.priority()) {
                return;
            }
            if long.origin != node.origin() {
                // What is in another stream belongs to no text here.
                (long.origin, long.at) = (node.origin(), 0);
            }
            let text = long.record.text.as_deref().unwrap_or_default();
            let Some(piece) = ValueRecord::piece(text, long.number, long.at) else {
                self.long.pop_front(); // nobody could read it
                continue;
            };
            node.publish_more(now, &Record { text: Some(&piece), ..long.record.record() });
            long.at += 1;
            if long.at == ValueRecord::pieces(text.len())
                && let Some(Long { record, write, .. }) = self.long.pop_front()
            {
                self.writing.push_back(Write { text: record.text, ..write });
            }
        }
    }

    /// Publishes a write, if what it depends on holds.
    pub(crate) fn publish(&mut self, node: &mut Node, now: Now, mut record: Outgoing) {
        let (hash, priority) = (record.hash.0, record.priority());
        let Some(change) = record.change.take() else { return self.pass_on(node, now, record) };
        let Some(text) = &mut record.text else { return node.skip(priority) };
        let Some(holding) = self.holdings.get_mut(&record.namespace) else {
            return node.skip(priority); // the writer is told, as nobody will answer
        };
        let Some(ValueRecord { key, change: what, .. }) = ValueRecord::read(text) else {
            return node.skip(priority);
        };
        if holding.has_new_name(node) && matches!(what, ValueChange::Share { .. }) {
            change.tell(Changed::Conflict); // its writer goes on under another number
            return node.skip(priority);
        }
        let holders = holding.count_of_holders();
        if change.copies > holders {
            change.tell(Changed::TooFewHolders(holders));
            return node.skip(priority);
        }
        let (space, pending) = (&holding.space, &mut holding.pending);
        let adds = what.adds();
        if let Some(expected) = &change.expects {
            let is_written = pending.clears > 0 || pending.hashes.contains_key(&hash);
            if is_written || !expected.holds(&space.map, key, now.at.as_nanos()) {
                change.tell(Changed::Conflict);
                return node.skip(priority);
            }
        }
        if adds && space.map.bytes() + pending.bytes + text.len() > space.limit {
            change.tell(Changed::Full);
            return node.skip(priority);
        }
        let clears = what == ValueChange::Clear;
        let bytes = if adds { text.len() + ENTRY_BYTES } else { 0 };
        pending.begin(hash, clears, bytes);
        let version = holding.next_version(now);
        ValueRecord::stamp(text, version);
        self.go(node, now, record, Write { change, hash, clears, bytes, text: None });
    }

    /// Publishes what another region has said, as it was said there.
    fn pass_on(&mut self, node: &mut Node, now: Now, record: Outgoing) {
        let what = record.text.as_deref().and_then(ValueRecord::read).map(|record| record.change);
        let Some(what) = what else { return node.skip(record.priority()) };
        let (change, hash) = (Arc::new(Change::unawaited()), record.hash.0);
        let clears = what == ValueChange::Clear;
        if let Some(Holding { pending, .. }) = self.holdings.get_mut(&record.namespace) {
            pending.begin(hash, clears, 0);
        }
        self.go(node, now, record, Write { change, hash, clears, bytes: 0, text: None });
    }

    fn go(&mut self, node: &mut Node, now: Now, record: Outgoing, write: Write) {
        let priority = record.priority();
        if record.text.as_ref().is_some_and(|text| text.len() > KEY_BYTES_MAX) {
            self.longs = self.longs.wrapping_add(1);
            let (origin, number) = (node.origin(), self.longs);
            node.skip(priority);
            return self.long.push_back(Long { record, write, origin, number, at: 0 });
        }
        node.publish(now, &record.record());
        self.writing.push_back(write);
    }

    /// Own records have their numbers: they show from now on, and who wrote them is told.
    pub(crate) fn issued(&mut self, registry: &Registry, arrival: &Arrival, now: Instant) {
        if self.holdings.is_empty() && self.writing.is_empty() {
            return;
        }
        self.holdings.values_mut().for_each(|holding| holding.apply(arrival, true, now));
        let Self { writing, holdings, .. } = self;
        let (mut seq, mut done) = (arrival.first.0, Vec::new());
        arrival.body.for_each_run(|run| {
            let first = seq;
            seq += run.records.len() as u64;
            let (RecordKind::Value, Records::Texts(texts)) = (run.kind, run.records) else {
                return;
            };
            for (seq, _) in (first..).zip(&texts).filter(|(_, text)| ValueRecord::ends_write(text))
            {
                let Some(write) = writing.pop_front() else { return };
                let record = Dot { origin: arrival.origin, seq };
                let Some(holding) = holdings.get_mut(run.namespace) else {
                    done.push(write.change);
                    continue;
                };
                holding.pending.end(write.hash, write.clears, write.bytes);
                write.text.iter().for_each(|text| holding.apply_text(record, text, now));
                if write.change.copies > 0 {
                    holding.wait_for_copies(record, write.change, now);
                } else {
                    done.push(write.change);
                }
            }
        });
        self.show(registry);
        done.iter().for_each(|change| change.tell(Changed::Done));
    }

    /// Records of others arrived. Their keys are dropped from the caches next, as all are.
    pub(crate) fn applied(&mut self, arrivals: &[Arrival], now: Instant) {
        for holding in self.holdings.values_mut() {
            arrivals.iter().for_each(|arrival| holding.apply(arrival, false, now));
            holding.changed.clear();
            holding.was_cleared = false;
        }
    }

    pub(crate) fn flushed(&mut self, flush: &Flush, now: Instant) {
        self.holdings.values_mut().for_each(|holding| holding.flushed(flush, now));
    }

    pub(crate) fn members_changed(&mut self, node: &Node, now: Instant) {
        self.holdings.values_mut().for_each(|holding| holding.meet(node, now));
    }

    /// A member says something.
    pub(crate) fn heard(
        &mut self,
        node: &mut Node,
        registry: &Registry,
        (from, bytes): (Origin, &[u8]),
        now: Instant,
    ) {
        let Ok((name, says)) = Says::read(bytes, now.as_nanos()) else { return };
        match self.holdings.get_mut(name) {
            Some(holding) => holding.heard(node, now, from, says),
            None if says.is_question() => {
                node.send_holding(from.peer, &Says::Nothing.bytes(name, now.as_nanos()));
            }
            None => {}
        }
        self.show(registry);
    }

    /// The loop is over: nobody is told of anything any more.
    pub(crate) fn end(&mut self) {
        self.writing.clear();
        self.long.clear();
        self.spaces.end();
        self.holdings.clear();
    }

    /// Has the caches in front of the values drop what has changed.
    fn show(&mut self, registry: &Registry) {
        for (name, holding) in &mut self.holdings {
            let was_cleared = std::mem::take(&mut holding.was_cleared);
            if holding.changed.is_empty() && !was_cleared {
                continue;
            }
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
