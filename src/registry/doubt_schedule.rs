//! Decides when the records of [dropped writes](super::doubts) are invalidated again.
//!
//! A record that is dropped again restarts its rounds, so a key that keeps failing needs one entry.
//! Times are in nanoseconds since boot.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use weft_proto::id::{KeyHash, Namespace};
use weft_proto::wire::note::Note;
use weft_proto::wire::record::RecordKind;

use crate::bugs::{StalenessBug, limited};
use crate::log;
use crate::mailbox::Intent;
use crate::publish::{ALLOCATION_BYTES, Outgoing};
use crate::tree::CollectTree as _;

const SECOND: u64 = 1_000_000_000;
/// The seconds from a drop to each invalidation. The last two cover 30 s on a clock that runs a
/// tenth too fast. There are two because guards drop in reverse, an outer cache's before the inner.
pub(crate) const ROUNDS: [u64; 7] = [1, 2, 4, 8, 16, 34, 36];
const LAST: usize = ROUNDS.len() - 1;
/// The drops of a record within this time share one invalidation when its rounds have restarted.
/// That falls between their last two rounds, and so precedes the last one of an outer cache.
const SLOT: u64 = 3 * SECOND / 2;
const _: () = assert!(ROUNDS[LAST - 1] * SECOND + SLOT < ROUNDS[LAST] * SECOND);
/// The memory for the writes in doubt of one namespace: about 12,000 hashed keys.
const BYTES_MAX: usize = 4 << 20;
/// Beyond that, the namespace's writes that are dropped within this time become one flush.
const OVERFLOW_PERIOD: u64 = 10 * SECOND;

/// A due time, and the number of the drop that it covers.
type Turn = (u64, u64);

#[derive(Default)]
pub(super) struct Schedule {
    /// Boxed, because a tree's nodes may be less than half full.
    pending: BTreeMap<Turn, Box<Doubt>>,
    /// The turn of each record, by its fingerprint.
    turns: BTreeMap<u64, Turn>,
    bytes: BTreeMap<Namespace, usize>,
    drops: u64,
    /// The end of the latest overflow, and the flushes that it has queued.
    overflow: (u64, BTreeSet<(Namespace, bool)>),
}

pub(super) struct Doubt {
    pub(super) record: Outgoing,
    /// `false` for a local cache or key.
    pub(super) is_published: bool,
    /// Lets other peers continue the rounds if this one dies.
    pub(super) intent: Option<Arc<Intent>>,
    fingerprint: u64,
    /// The time and number of the latest drop.
    dropped: (u64, u64),
    /// The index of the next of the [`ROUNDS`].
    round: usize,
    /// The end of an overflow. The last round follows its flushes, which may be of inner caches.
    overflow_end: u64,
    /// One turn for each [`SLOT`] with earlier drops, of which there are at most 24.
    earlier: VecDeque<Turn>,
}

impl Doubt {
    fn new(record: Outgoing, is_published: bool, dropped: (u64, u64)) -> Box<Self> {
        let Outgoing { kind, namespace, hash, text, others, .. } = &record;
        let parts = (namespace, kind.label(), hash, text, others);
        let fingerprint = BuildHasherDefault::<DefaultHasher>::new().hash_one(parts);
        let (intent, round, overflow_end, earlier) = Default::default();
        Box::new(Self {
            record,
            is_published,
            intent,
            fingerprint,
            dropped,
            round,
            overflow_end,
            earlier,
        })
    }

    /// Returns all that determines which entries the record reaches. Reasons and traces do not.
    fn reach(&self) -> impl PartialEq {
        let Outgoing { kind, namespace, hash, text, note, others, .. } = &self.record;
        let note = note.as_deref().cloned().unwrap_or_default();
        let note = Note { reason: None, trace: None, ..note };
        (self.is_published, kind, namespace, hash, text, others, note)
    }

    fn turn(&self) -> Turn {
        let (at, number) = self.dropped;
        let at = if self.round == LAST { at.max(self.overflow_end) } else { at };
        let own = (at + ROUNDS[self.round] * SECOND, number);
        self.earlier.front().map_or(own, |&earlier| earlier.min(own))
    }

    fn bytes(&self) -> usize {
        // Both trees' nodes may be less than half full.
        (size_of::<Self>() + ALLOCATION_BYTES + 5 * size_of::<(Turn, u64)>())
            + self.record.heap_bytes()
            + self.earlier.capacity() * size_of::<Turn>()
    }
}

/// Returns a record that invalidates the whole namespace of `record`, in every region.
pub(crate) fn widened(record: Outgoing) -> Outgoing {
    let (kind, hash, others) = (RecordKind::Namespace, KeyHash(0), Box::default());
    Outgoing { kind, hash, text: None, note: None, others, ..record }
}

impl Schedule {
    pub(super) fn add(
        &mut self,
        record: Outgoing,
        is_published: bool,
        intent: Option<Arc<Intent>>,
        now: u64,
    ) {
        self.drops += 1;
        let mut doubt = Doubt::new(record, is_published, (now, self.drops));
        doubt.intent = intent;
        let bytes = match self.bytes.get(&doubt.record.namespace) {
            _ if StalenessBug::SharesOverflow.is_injected() => self.bytes.values().sum(),
            own => own.copied().unwrap_or(0),
        };
        if bytes + doubt.bytes() > limited(BYTES_MAX) {
            return self.overflow(*doubt, now);
        }
        let same = self.turns.get(&doubt.fingerprint).copied();
        let same = same.filter(|turn| self.pending[turn].reach() == doubt.reach());
        let same = same.filter(|_| !StalenessBug::RepeatsEachDrop.is_injected());
        if let Some(old) = same.and_then(|turn| self.remove(turn)) {
            let Doubt { dropped: (at, number), earlier, round, .. } = *old;
            let due = (at / SLOT + 1) * SLOT + ROUNDS[LAST - 1] * SECOND;
            doubt.earlier = earlier;
            if round < LAST && doubt.earlier.back().is_none_or(|last| last.0 < due) {
                doubt.earlier.push_back((due, number));
            }
        }
        self.insert(doubt);
    }

    fn overflow(&mut self, Doubt { record, is_published, intent, .. }: Doubt, now: u64) {
        if now >= self.overflow.0 {
            self.overflow = (now + OVERFLOW_PERIOD, BTreeSet::new());
        }
        let namespace = record.namespace.clone();
        if self.overflow.1.insert((namespace.clone(), is_published)) {
            log::warn!(
                %namespace,
                "too many writes were dropped unfinished, so the whole cache will be invalidated; \
                 end a write with `invalidate` or `cancel` if its outcome is known"
            );
            let mut flush =
                Doubt::new(widened(record), is_published, (self.overflow.0, self.drops));
            let widen = |intent: Arc<Intent>| intent.open_another(flush.record.clone());
            flush.intent = intent.and_then(widen).map(Intent::doubt);
            // Its time lies ahead, so no drop may take its place.
            (flush.round, flush.fingerprint) = (LAST - 1, !flush.fingerprint);
            self.insert(flush);
        }
    }

    /// Returns the next invalidation and when it is due.
    pub(super) fn next(&self) -> Option<(u64, &Doubt)> {
        self.pending.first_key_value().map(|((due, _), doubt)| (*due, &**doubt))
    }

    /// Takes the record of the next invalidation, and schedules the one after it. The intent must
    /// stay open until that record is queued.
    pub(super) fn advance(&mut self) -> Option<(Outgoing, Option<Arc<Intent>>)> {
        let turn = *self.pending.first_key_value()?.0;
        let mut doubt = self.remove(turn)?;
        if doubt.round == 0 {
            doubt.overflow_end = self.overflow.0;
        }
        if doubt.earlier.front() == Some(&turn) {
            doubt.earlier.pop_front();
        } else {
            doubt.round += 1;
        }
        let next = (doubt.record.clone(), doubt.intent.clone());
        if doubt.round <= LAST {
            self.insert(doubt);
        }
        Some(next)
    }

    /// Returns the number of records that other peers still need.
    pub(super) fn published(&self) -> usize {
        self.pending.values().filter(|doubt| doubt.is_published).count()
    }

    /// Removes those records, and returns them in the order of their drops.
    pub(super) fn take_published(&mut self) -> Vec<Doubt> {
        let published = self.pending.iter().filter(|(_, doubt)| doubt.is_published);
        let turns: BTreeMap<_, _> =
            published.map(|(turn, it)| (it.dropped.1, *turn)).collect_tree();
        turns.into_values().filter_map(|turn| Some(*self.remove(turn)?)).collect()
    }

    fn insert(&mut self, doubt: Box<Doubt>) {
        *self.bytes.entry(doubt.record.namespace.clone()).or_default() += doubt.bytes();
        self.turns.insert(doubt.fingerprint, doubt.turn());
        self.pending.insert(doubt.turn(), doubt);
    }

    fn remove(&mut self, turn: Turn) -> Option<Box<Doubt>> {
        let doubt = self.pending.remove(&turn)?;
        if self.turns.get(&doubt.fingerprint) == Some(&turn) {
            self.turns.remove(&doubt.fingerprint);
        }
        let bytes = self.bytes.get_mut(&doubt.record.namespace)?;
        *bytes -= doubt.bytes();
        if *bytes == 0 {
            self.bytes.remove(&doubt.record.namespace);
        }
        Some(doubt)
    }
}
