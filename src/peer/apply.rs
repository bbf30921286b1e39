//! Applies the records of other peers to the caches and replicas of this process.

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_cache::KeyRemoval;
use weft_proto::id::{KeyHash, KeyHasher};
use weft_proto::wire::batch::{Records, Run};
use weft_proto::wire::lease::LeaseRecord;
use weft_proto::wire::note::Note;
use weft_proto::wire::push::PushRecord;
use weft_proto::wire::record::RecordKind;
use weft_proto::wire::value::{ValueChange, ValueRecord};

use super::{Driver, Event, Peer};
use crate::bugs::Bug;
use crate::registry::{AnyCache, Invalidation};
use crate::{log, trace};

impl Peer {
    pub(super) fn apply_arrivals(&mut self, is_last_output: bool, driver: &mut impl Driver) {
        self.replicas.order_arrivals(&self.node, (&mut self.arrivals, is_last_output));
        if !self.arrivals.is_empty() && !Bug::AppliesLate.is(self.bugs) {
            self.apply_now(is_last_output, driver);
        }
    }

    /// Applies all pending batches. Consecutive key invalidations in one namespace are combined
    /// into a single call to its cache.
    pub(super) fn apply_now(&mut self, is_last_output: bool, driver: &mut impl Driver) {
        if self.arrivals.is_empty() {
            return;
        }
        self.traced_keys.record_transfers(&mut self.node, &self.registry);
        // Update replicas first, so that a cache miss cannot reload the old value from them.
        let mut is_done = Vec::new();
        if !self.replicas.is_idle() {
            // Times to live count from this reading. An earlier one would end them early.
            is_done = self.replicas.apply_remote(&self.node, &self.arrivals, driver.now());
        }
        let (own_id, zone) = (self.node.origin().peer, &self.node.config().zone);
        let Self { registry, hasher, hashes, text_pool, .. } = self;
        let mut current: Option<(&str, Arc<dyn AnyCache>)> = None;
        for (index, arrival) in self.arrivals.iter().enumerate() {
            if is_done.get(index) == Some(&true) {
                continue;
            }
            // A lease renewed before this peer joined may have expired since. Skip such renewals
            // and wait for the next one.
            let is_past = self.node.is_past(arrival.origin, arrival.first);
            let is_stale_renewal = |text: &[u8]| is_past && LeaseRecord::only_keeps(text);
            arrival.body.for_each_run_in(
                text_pool,
                |&Run { namespace, kind, ref records, ref note }| {
                    if kind == RecordKind::Message {
                        return;
                    }
                    let targets = note.as_ref().and_then(|note| note.targets.as_ref());
                    let is_targeted = targets.is_none_or(|targets| targets.include(own_id, zone));
                    // During a warm restart, the record may have targeted the previous process.
                    if !is_targeted && !registry.resumption().is_pending() {
                        return;
                    }
                    if let Some(reason) = note.as_ref().and_then(|note| note.reason.clone()) {
                        let (origin, first, kind) = (arrival.origin, arrival.first.0, kind.label());
                        let namespace = namespace.to_owned();
                        log::debug!(%origin, first, namespace, kind, reason = &*reason, "invalidated");
                    }
                    if let Some(note) = note {
                        trace::applied(note, arrival.origin, namespace, kind);
                    }
                    let has_targets = targets.is_some();
                    let (soft, group) =
                        note.as_ref().map_or((false, false), |note| (note.soft, note.group));
                    if current.as_ref().is_none_or(|(name, _)| *name != namespace) {
                        apply_pending_keys(current.take(), hashes);
                        current = registry.cache_named(namespace).map(|cache| (namespace, cache));
                    }
                    let Some((_, cache)) = &current else {
                        return registry.resumption().mark_missed(namespace);
                    };
                    if has_targets {
                        cache.mark_local_invalidation();
                    }
                    if Bug::IgnoresBroad.is(self.bugs) && kind != RecordKind::Key {
                        return;
                    }
                    if kind == RecordKind::Key && !soft && !group {
                        return records.hashes_into(hasher, hashes);
                    }
                    match (kind, records) {
                        (RecordKind::Value, Records::Texts(texts)) => {
                            return invalidate_value_keys(&**cache, texts, hasher, hashes);
                        }
                        (RecordKind::Push, Records::Texts(texts)) => {
                            return apply_pushes(cache, texts, note.as_ref(), hasher, hashes);
                        }
                        _ => {}
                    }
                    // Apply pending keys first. Otherwise a value derived from a key's old value, after
                    // the invalidation below, would survive.
                    cache.receive(hashes, KeyRemoval::Separate);
                    hashes.clear();
                    match (kind, records) {
                        (RecordKind::Key, records) => {
                            records.hashes_into(hasher, hashes);
                            if soft {
                                cache.receive(hashes, KeyRemoval::Soft);
                            } else {
                                cache.receive(hashes, KeyRemoval::Atomic);
                            }
                            hashes.clear();
                        }
                        (RecordKind::Cascade, records) => {
                            records.hashes_into(hasher, hashes);
                            cache.apply_cascades(hashes.drain(..).map(KeyHash), note.as_ref());
                        }
                        (RecordKind::Namespace, _) | (_, Records::Hashes(_)) => {
                            cache.apply_all(note.as_ref());
                        }
                        (_, Records::Texts(texts)) => {
                            let texts = texts.iter();
                            let texts = texts.filter(|text| {
                                kind != RecordKind::Lease || !is_stale_renewal(text)
                            });
                            texts.for_each(|text| cache.apply_text(soft, kind, text));
                        }
                    }
                },
            );
        }
        apply_pending_keys(current.take(), hashes);
        driver.on_event(&self.node, Event::Applied(&self.arrivals));
        self.overtakers.note_batches(&mut self.arrivals, is_last_output, &self.node);
    }
}

/// Applies the key hashes collected for one namespace to its cache, if there is one.
fn apply_pending_keys(current: Option<(&str, Arc<dyn AnyCache>)>, hashes: &mut Vec<u64>) {
    if let Some((_, cache)) = current {
        cache.receive(hashes, KeyRemoval::Separate);
    }
    hashes.clear();
}

/// Invalidates the keys that replicated value records change.
fn invalidate_value_keys(
    cache: &dyn AnyCache,
    texts: &[Vec<u8>],
    hasher: &KeyHasher,
    hashes: &mut Vec<u64>,
) {
    for text in texts {
        match ValueRecord::read(text) {
            Some(value) if value.change != ValueChange::Clear => {
                hashes.push(hasher.hash(value.key).0);
            }
            _ => cache.apply(Invalidation::ALL),
        }
    }
}

/// Passes pushed values to the cache, which invalidates or replaces their keys.
fn apply_pushes(
    cache: &Arc<dyn AnyCache>,
    texts: &[Vec<u8>],
    note: Option<&Note>,
    hasher: &KeyHasher,
    hashes: &mut Vec<u64>,
) {
    // Apply pending keys first, because a key invalidated earlier may have been written again.
    cache.receive(hashes, KeyRemoval::Separate);
    hashes.clear();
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
