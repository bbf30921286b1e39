//! Writes *in doubt*: those that were dropped, and that the source may still commit.
//!
//! A reader can cache the old value between the drop and that commit, so the writer invalidates the
//! keys again until the commit can no longer be expected. It publishes ordinary records, which
//! protect peers of every release, later joiners and other regions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use weft_proto::id::{KeyHash, Namespace};
use weft_proto::wire::note::{Note, Priority};
use weft_proto::wire::record::RecordKind;

use super::repeats::ALLOCATION_BYTES;
use super::{AnyCache, ChangeGuard, Entry, Invalidation, Registry};
use crate::bugs::StalenessBug;
use crate::log;
use crate::publish::{Outgoing, Publisher};
use crate::types::PublishError;

const SECOND: u64 = 1_000_000_000;
/// The seconds from a drop to each invalidation. The last two cover 30 s on a clock that runs a
/// tenth too fast. There are two because guards drop in reverse, an outer cache's before the inner.
const ROUNDS: [u64; 7] = [1, 2, 4, 8, 16, 34, 36];
/// The memory for all writes in doubt of one mesh: about 12,000 writes of one hashed key.
const BYTES_MAX: usize = 7 << 19;
/// Beyond that, the writes that are dropped within this time become one flush per namespace.
const OVERFLOW_PERIOD: u64 = 10 * SECOND;
/// The pause after finding the publish queue full.
const RETRY: Duration = Duration::from_millis(2);

/// The writes in doubt of one mesh. Times are in nanoseconds since boot.
#[derive(Default)]
pub(super) struct Doubts {
    /// By due time, and then in the order of their drops.
    pending: BTreeMap<(u64, u64), Doubt>,
    /// The records of the invalidations that the application holds during their commits.
    held: BTreeMap<u64, Vec<Outgoing>>,
    /// The number of drops and held invalidations so far.
    serial: u64,
    bytes: usize,
    /// The end of the latest overflow, and the flushes that it has queued.
    overflow: (u64, BTreeSet<(Namespace, bool)>),
    /// The mesh's publisher, without its membership.
    publisher: Option<Publisher>,
    /// The number of writes that were still in doubt when the peer left.
    abandoned: usize,
}

impl Doubts {
    fn set_publisher(&mut self, publisher: &Publisher) {
        self.publisher.get_or_insert_with(|| publisher.clone().with_membership(None));
    }
}

/// Identifies an invalidation that guards a commit. `None` if a leaving peer need not publish it.
#[derive(Clone, Copy)]
pub(crate) struct Held(Option<u64>);

struct Doubt {
    record: Outgoing,
    /// `false` for a local cache or key.
    is_published: bool,
    /// The index of the next of the [`ROUNDS`].
    round: usize,
}

impl Doubt {
    fn bytes(&self) -> usize {
        let Outgoing { text, note, others, .. } = &self.record;
        let texts = text.iter().chain(others.iter().flat_map(|(_, text)| text));
        // A tree's nodes may be less than half full, and a note may own a reason.
        size_of::<((u64, u64), Self)>() * 5 / 2
            + texts.map(|text| text.len() + ALLOCATION_BYTES).sum::<usize>()
            + size_of_val(&**others)
            + note.as_ref().map_or(0, |_| 3 * size_of::<Note>())
    }
}

/// Returns a record that invalidates the whole namespace of `record`, in every region.
fn widened(record: Outgoing) -> Outgoing {
    let (kind, hash, others) = (RecordKind::Namespace, KeyHash(0), Box::default());
    Outgoing { kind, hash, text: None, note: None, others, ..record }
}

fn apply(cache: &dyn AnyCache, record: &Outgoing) {
    let note = record.note.as_deref();
    if note.is_some_and(|it| it.targets.is_some()) {
        cache.mark_local_invalidation();
    }
    let soft = note.is_some_and(|it| it.soft);
    match record.kind {
        RecordKind::Key | RecordKind::Cascade => {
            Invalidation::of_write(record, |it| cache.apply_as(soft, it));
        }
        kind => cache.apply_text(soft, kind, record.text.as_deref().unwrap_or_default()),
    }
}

impl Registry {
    /// Keeps `records` for the case that the peer leaves before they are [released](Self::release).
    pub(crate) fn hold(&self, records: Vec<Outgoing>, publisher: &Publisher) -> Held {
        if records.is_empty() || !self.mailbox.is_here() {
            return Held(None);
        }
        let doubts = &mut *self.doubts();
        doubts.set_publisher(publisher);
        doubts.serial += 1;
        doubts.held.insert(doubts.serial, records);
        Held(Some(doubts.serial))
    }

    pub(crate) fn release(&self, Held(serial): Held) {
        if let Some(serial) = serial.filter(|_| self.mailbox.is_here()) {
            self.doubts().held.remove(&serial);
        }
    }

    pub(super) fn held_records(&self) -> Vec<Outgoing> {
        self.doubts().held.values().flatten().cloned().collect()
    }

    /// Schedules the later invalidations of a dropped write. Without a `publisher`, they are local.
    pub(crate) fn doubt(self: &Arc<Self>, record: Outgoing, publisher: Option<&Publisher>) {
        // In a fork, the lock may be held forever.
        if !self.mailbox.is_here() || StalenessBug::ForgetsDoubts.is_injected() {
            return;
        }
        let mut doubt = Doubt { record, is_published: publisher.is_some(), round: 0 };
        let mut doubts = self.doubts();
        let mut since = self.time.now().as_nanos();
        publisher.into_iter().for_each(|it| doubts.set_publisher(it));
        if since >= doubts.overflow.0 && doubts.bytes + doubt.bytes() > BYTES_MAX {
            doubts.overflow = (since + OVERFLOW_PERIOD, BTreeSet::new());
        }
        if since < doubts.overflow.0 {
            let namespace = doubt.record.namespace.clone();
            if !doubts.overflow.1.insert((namespace.clone(), doubt.is_published)) {
                return;
            }
            log::warn!(
                %namespace,
                "too many writes were dropped unfinished, so the whole cache will be invalidated; \
                 end a write with `invalidate` or `cancel` if its outcome is known"
            );
            doubt = Doubt { record: widened(doubt.record), round: ROUNDS.len() - 2, ..doubt };
            since = doubts.overflow.0;
        }
        doubts.serial += 1;
        doubts.bytes += doubt.bytes();
        let key = (since + ROUNDS[doubt.round] * SECOND, doubts.serial);
        let is_next = doubts.pending.first_key_value().is_none_or(|(next, _)| key < *next);
        doubts.pending.insert(key, doubt);
        drop(doubts);
        if is_next {
            self.wake_housekeeper();
        }
    }

    /// Runs the invalidations that are due, and returns the time until the next one.
    pub(super) fn resolve_doubts(&self) -> Option<Duration> {
        let (now, publisher) = (self.time.now().as_nanos(), self.doubts().publisher.clone());
        loop {
            let mut doubts = self.doubts();
            let next = doubts.pending.first_entry()?;
            let (due, serial) = *next.key();
            if due > now {
                return Some(Duration::from_nanos(due - now));
            }
            let publisher = publisher.as_ref().filter(|_| next.get().is_published);
            let keys = next.get().record.keys();
            let slots = publisher.map_or(Ok(None), |it| it.try_reserve(keys, Priority::Normal));
            if matches!(slots, Err(PublishError::Backpressure)) {
                return Some(RETRY);
            }
            let doubt = next.remove();
            let (record, round) = (doubt.record.clone(), doubt.round + 1);
            if let Some(seconds) = ROUNDS.get(round) {
                let due = due + (seconds - ROUNDS[doubt.round]) * SECOND;
                doubts.pending.insert((due, serial), Doubt { round, ..doubt });
            } else {
                doubts.bytes -= doubt.bytes();
            }
            drop(doubts);
            let cache = self.read().get(record.namespace.as_str()).and_then(Entry::cache);
            let cache = cache.filter(|it| publisher.is_none() || !it.is_local());
            let _changing = cache.as_deref().map(ChangeGuard::begin);
            cache.iter().for_each(|cache| apply(&**cache, &record));
            if let Ok(Some(mut slots)) = slots {
                slots.push(record);
            }
        }
    }

    /// Publishes the writes in doubt a last time, because the publish queue is about to close.
    pub(crate) fn abandon_doubts(&self) {
        let mut doubts = self.doubts();
        let Some(publisher) = doubts.publisher.clone() else { return };
        let pending = std::mem::take(&mut doubts.pending).into_iter();
        let (published, local): (BTreeMap<_, _>, _) = pending.partition(|(_, it)| it.is_published);
        doubts.bytes = local.values().map(Doubt::bytes).sum();
        doubts.pending = local;
        doubts.abandoned += published.len();
        drop(doubts);
        let mut published = Vec::from_iter(published);
        published.sort_unstable_by_key(|((_, serial), _)| *serial);
        let mut held = self.held_records();
        // Their order is unknown, so a second pass puts each outer cache after its inner one.
        held.extend_from_within(..);
        for record in published.into_iter().map(|(_, doubt)| doubt.record).chain(held) {
            match publisher.try_reserve_for_dropped(record.keys()) {
                Ok(Some(mut slots)) => slots.push(record),
                // If this fails too, the write is still reported as in doubt.
                _ => drop(publisher.push_flush(widened(record))),
            }
        }
    }

    /// Returns the number of dropped writes and held invalidations that other peers still need.
    pub(crate) fn writes_in_doubt(&self) -> usize {
        if !self.mailbox.is_here() {
            return 0;
        }
        let doubts = self.doubts();
        let pending = doubts.pending.values().filter(|doubt| doubt.is_published);
        doubts.abandoned + doubts.held.len() + pending.count()
    }

    fn doubts(&self) -> MutexGuard<'_, Doubts> {
        self.doubts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
