//! Writes *in doubt*: those that were dropped, and that the source may still commit.
//!
//! A reader can cache the old value between the drop and that commit, so the writer invalidates the
//! keys again until the commit can no longer be expected. It publishes ordinary records, which
//! protect peers of every release, later joiners and other regions.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use weft_proto::wire::note::Priority;

use super::doubt_schedule::{Schedule, widened};
use super::{AnyCache, ChangeGuard, Entry, Record, Registry};
use crate::bugs::StalenessBug;
use crate::mailbox::Intent;
use crate::publish::{Outgoing, Publisher};
use crate::types::PublishError;

/// The pause after finding the publish queue full.
const RETRY: Duration = Duration::from_millis(2);

/// The writes in doubt of one mesh.
#[derive(Default)]
pub(super) struct Doubts {
    dropped: Schedule,
    /// The records of the invalidations that the application holds during their commits.
    held: BTreeMap<u64, Vec<Outgoing>>,
    /// The number of held invalidations so far.
    serial: u64,
    /// The mesh's publisher, without its membership.
    publisher: Option<Publisher>,
    /// The intents of the writes that were still in doubt when the peer left. They stay open, so that
    /// the other peers continue their rounds.
    abandoned: Vec<Option<Arc<Intent>>>,
}

impl Doubts {
    fn set_publisher(&mut self, publisher: &Publisher) {
        self.publisher.get_or_insert_with(|| publisher.clone().with_membership(None));
    }
}

/// Identifies an invalidation that guards a commit. `None` if a leaving peer need not publish it.
#[derive(Clone, Copy)]
pub(crate) struct Held(Option<u64>);

fn apply(cache: &dyn AnyCache, record: &Outgoing) {
    if record.note.as_ref().is_some_and(|it| it.targets.is_some()) {
        cache.mark_local_invalidation();
    }
    Record::with_queued(record, |record| record.apply(cache));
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
    pub(crate) fn doubt(
        self: &Arc<Self>,
        record: Outgoing,
        publisher: Option<&Publisher>,
        intent: Option<Arc<Intent>>,
    ) {
        // In a fork, the lock may be held forever.
        if !self.mailbox.is_here() || StalenessBug::ForgetsDoubts.is_injected() {
            return;
        }
        let mut doubts = self.doubts();
        publisher.into_iter().for_each(|it| doubts.set_publisher(it));
        let due = |doubts: &Doubts| doubts.dropped.next().map_or(u64::MAX, |(due, _)| due);
        let before = due(&doubts);
        let intent = intent.filter(|_| !StalenessBug::DropResolves.is_injected());
        doubts.dropped.add(record, publisher.is_some(), intent, self.time.now().as_nanos());
        let is_earlier = due(&doubts) < before;
        drop(doubts);
        if is_earlier {
            self.wake_housekeeper();
        }
    }

    /// Applies a record that the event loop is about to publish itself.
    pub(crate) fn apply_published(&self, record: &Outgoing) {
        match self.cache_named(record.namespace.as_str()) {
            Some(cache) => apply(&*cache, record),
            None => self.resumption.mark_missed(record.namespace.as_str()),
        }
    }

    /// Runs the invalidations that are due, and returns the time until the next one.
    pub(super) fn resolve_doubts(&self) -> Option<Duration> {
        let (now, publisher) = (self.time.now().as_nanos(), self.doubts().publisher.clone());
        loop {
            let mut doubts = self.doubts();
            let (due, next) = doubts.dropped.next()?;
            if due > now {
                return Some(Duration::from_nanos(due - now));
            }
            let publisher = publisher.as_ref().filter(|_| next.is_published);
            let keys = next.record.keys();
            let slots = publisher.map_or(Ok(None), |it| it.try_reserve(keys, Priority::Normal));
            if matches!(slots, Err(PublishError::Backpressure)) {
                return Some(RETRY);
            }
            let (record, _intent) = doubts.dropped.advance()?;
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
        let mut published = Vec::new();
        for doubt in doubts.dropped.take_published() {
            doubts.abandoned.push(doubt.intent);
            published.push(doubt.record);
        }
        drop(doubts);
        let mut held = self.held_records();
        // Their order is unknown, so a second pass puts each outer cache after its inner one.
        held.extend_from_within(..);
        for record in published.into_iter().chain(held) {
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
        doubts.abandoned.len() + doubts.held.len() + doubts.dropped.published()
    }

    fn doubts(&self) -> MutexGuard<'_, Doubts> {
        self.doubts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
