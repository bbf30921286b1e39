//! Applies the records of other peers to the caches and services of this process.

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_cache::KeyRemoval;
use weft_proto::event::Arrival;
use weft_proto::id::KeyHasher;
use weft_proto::node::Node;
use weft_proto::wire::batch::{Records, Run};
use weft_proto::wire::lease::LeaseRecord;
use weft_proto::wire::note::Note;
use weft_proto::wire::push::PushRecord;
use weft_proto::wire::record::RecordKind;

use super::{Driver, Event, Peer};
use crate::bugs::{Bug, Bugs, StalenessBug};
use crate::registry::{AnyCache, Invalidation, Record, Registry};
use crate::{log, trace};

impl Peer {
    pub(super) fn apply_arrivals(&mut self, is_last_output: bool, driver: &mut impl Driver) {
        self.services.order(&self.node, &mut self.arrivals, is_last_output);
        if !self.arrivals.is_empty() && !Bug::AppliesLate.is(self.bugs) {
            self.apply_now(is_last_output, driver);
        }
    }

    /// Applies all pending batches.
    pub(super) fn apply_now(&mut self, is_last_output: bool, driver: &mut impl Driver) {
        if self.arrivals.is_empty() {
            return;
        }
        self.traced_keys.record_transfers(&mut self.node, &self.registry);
        // Update the services first, so that a cache miss cannot reload an old value from a replica.
        let is_done = self.services.apply(&self.node, &self.arrivals, || driver.now());
        let Self { node, registry, hasher, hashes, text_pool, bugs, held_intents, .. } = self;
        let mut receiver = Receiver { node, registry, hasher, bugs: *bugs, current: None, hashes };
        for (index, arrival) in self.arrivals.iter().enumerate() {
            if is_done.get(index) == Some(&true) {
                continue;
            }
            let mut first = arrival.first;
            arrival.body.for_each_run_in(text_pool, |run| {
                if run.note.as_ref().is_some_and(|note| note.intent.is_some()) {
                    held_intents.receive((arrival, first), run, (node, hasher), driver.now().at);
                }
                // The cast widens.
                first.0 += run.records.len() as u64;
                receiver.handle_run(arrival, run);
            });
        }
        receiver.close();
        driver.on_event(&self.node, Event::Applied(&self.arrivals));
        self.overtakers.note_batches(&mut self.arrivals, is_last_output, &self.node);
    }
}

/// Passes runs of records to their caches. Consecutive key invalidations in one namespace are
/// combined into a single call.
struct Receiver<'a> {
    node: &'a Node,
    registry: &'a Registry,
    hasher: &'a KeyHasher,
    bugs: Bugs,
    /// The namespace of the last run, if it has a cache.
    current: Option<(&'a str, Arc<dyn AnyCache>)>,
    /// The keys that the current cache has yet to invalidate.
    hashes: &'a mut Vec<u64>,
}

impl<'a> Receiver<'a> {
    #[inline]
    fn handle_run(&mut self, arrival: &Arrival, run: &Run<'a>) {
        let &Run { namespace, kind, ref records, ref note } = run;
        let is_skipped = |note: &Note| {
            note.is_pending() && !StalenessBug::IntentsInvalidate.is_injected()
                || !self.is_targeted(note)
        };
        if kind == RecordKind::Message || note.as_ref().is_some_and(is_skipped) {
            return;
        }
        if let Some(note) = note {
            report(arrival, run, note);
        }
        if self.current.as_ref().is_none_or(|(name, _)| *name != namespace) {
            self.close();
            self.current = self.registry.cache_named(namespace).map(|cache| (namespace, cache));
        }
        let Some((_, cache)) = &self.current else {
            return self.registry.resumption().mark_missed(namespace);
        };
        if note.as_ref().is_some_and(|it| it.targets.is_some()) {
            cache.mark_local_invalidation();
        }
        if kind == RecordKind::Key && note.as_ref().is_none_or(|it| !it.soft && !it.group) {
            records.hashes_into(self.hasher, self.hashes);
        } else if kind == RecordKind::Key || !Bug::IgnoresBroad.is(self.bugs) {
            self.apply_other(arrival, run);
        }
    }

    /// During a warm restart, any record may have targeted the previous process.
    fn is_targeted(&self, note: &Note) -> bool {
        let (id, zone) = (self.node.origin().peer, &self.node.config().zone);
        note.targets.as_ref().is_none_or(|targets| targets.include(id, zone))
            || self.registry.resumption().is_pending()
    }

    /// Applies a run other than one of plain keys to the current cache.
    fn apply_other(&mut self, arrival: &Arrival, run: &Run<'_>) {
        let Self { node, hasher, current: Some((_, cache)), hashes, .. } = self else { return };
        if let (RecordKind::Value, Records::Texts(texts)) = (run.kind, &run.records) {
            for text in texts {
                Record::of_text(run.kind, text, None).translate(&**cache, |it| match it {
                    Invalidation::Keys(keys) => hashes.extend(keys),
                    _ => cache.apply(it),
                });
            }
            return;
        }
        // Apply pending keys first. Otherwise a value derived from a key's old value would survive
        // the invalidation below, and a pushed value would be removed.
        cache.receive(hashes, KeyRemoval::Separate);
        hashes.clear();
        if let (RecordKind::Push, Records::Texts(texts)) = (run.kind, &run.records) {
            return apply_pushes(cache, texts, run.note.as_ref(), hasher);
        }
        Record::for_each_in(run, hasher, hashes, |record| {
            // A lease renewed before this peer joined may have expired since. Skip such renewals
            // and wait for the next one.
            let is_stale_renewal = record.kind == RecordKind::Lease
                && LeaseRecord::only_keeps(record.text)
                && node.is_past(arrival.origin, arrival.first);
            if !is_stale_renewal {
                record.receive(&**cache);
            }
        });
    }

    /// Applies the pending keys to the current cache, and releases it.
    #[inline]
    fn close(&mut self) {
        if let Some((_, cache)) = self.current.take() {
            cache.receive(self.hashes, KeyRemoval::Separate);
        }
        self.hashes.clear();
    }
}

/// Logs the reason of a run, and continues its trace.
fn report(arrival: &Arrival, run: &Run<'_>, note: &Note) {
    if let Some(reason) = note.reason.clone() {
        let (origin, first, kind) = (arrival.origin, arrival.first.0, run.kind.label());
        let namespace = run.namespace.to_owned();
        log::debug!(%origin, first, namespace, kind, reason = &*reason, "invalidated");
    }
    trace::applied(note, arrival.origin, run.namespace, run.kind);
}

/// Passes pushed values to the cache, which invalidates or replaces their keys.
fn apply_pushes(
    cache: &Arc<dyn AnyCache>,
    texts: &[Vec<u8>],
    note: Option<&Note>,
    hasher: &KeyHasher,
) {
    // If a key changed several times, push only its newest value, while the cache still has an
    // older one to replace.
    let mut newest: BTreeMap<&[u8], PushRecord<'_>> = BTreeMap::new();
    for text in texts {
        let Some(push) = PushRecord::read(text) else {
            cache.apply(Invalidation::ALL);
            continue;
        };
        let latest = newest.entry(push.key).or_insert(push);
        if latest.version < push.version {
            *latest = push;
        }
    }
    let other_region = note.and_then(|note| Some(note.region.as_ref()?.as_str()));
    let _frozen = (newest.len() > 1).then(|| cache.freeze());
    for push in newest.into_values() {
        Arc::clone(cache).push(hasher.hash(push.key), &push, other_region);
    }
}
