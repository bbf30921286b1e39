//! Frees memory on the leader: LRU eviction, and a sweep for entries that nothing else removes.

use std::time::Duration;

use super::record::NEVER;
use super::table::SHARDS;
use super::undo::Step;
use super::{Keyspace, millis};
use crate::config::{DATABASES, DatabaseSet, Events, Eviction};

/// The number of keys per database among which an eviction picks the least recently used.
const EVICTION_SAMPLES: usize = 10;
/// How long elements may lack a header before they are deleted. It may still be on its way.
const ORPHAN_GRACE_MS: u64 = 60_000;
/// How long the header of an emptied collection stays at least. A leader that has been cut off
/// knows so by then.
const HOLLOW_GRACE_MS: u64 = 5_000;
/// The number of unused collections per database that one sweep deletes, in a few milliseconds.
const GARBAGE_PER_SWEEP: usize = 8_192;
/// The number of collections per database that one sweep visits.
const BODIES_PER_SWEEP: usize = 256;
/// The number of elements of a deleted collection that one batch removes, in about a millisecond.
const ELEMENTS_PER_STEP: usize = 1_024;

/// How long what has expired here stays in the replica, because another agent may have extended it.
/// Deleting it would destroy it on that agent too.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Retention {
    pub(crate) all: Duration,
    /// For the elements of expired collections, if it is longer.
    pub(crate) elements: Duration,
    /// For what was already in the replica when the index was built, if it is longer.
    pub(crate) inherited: Duration,
    /// The databases that have opened alone, and have met no other replica since.
    pub(crate) alone: DatabaseSet,
    /// Whether there are other agents. They may have replaced this leader without its knowledge.
    pub(crate) is_shared: bool,
    /// Whether entries can arrive apart from their groups, by anti-entropy or from another region.
    pub(crate) awaits_entries: bool,
}

impl Keyspace {
    /// Deletes garbage, packs collections and then evicts keys until at most `max_bytes` are used.
    /// Returns `false` if that is not possible.
    pub(crate) fn make_room(&mut self, max_bytes: usize, policy: Eviction) -> bool {
        if self.used_bytes() > max_bytes {
            // Postponed edits may free memory, and their key may be evicted.
            self.commit();
        }
        while self.used_bytes() > max_bytes {
            if self.delete_some() {
                continue;
            }
            let orphans = self.databases.iter().enumerate();
            let oldest = orphans.filter_map(|(db, it)| Some((*it.orphans.first()?, db))).min();
            let is_due = |&((at, _), _): &((u64, u64), usize)| {
                at <= self.now || !self.retention.awaits_entries
            };
            if let Some(((_, id), db)) = oldest.filter(is_due) {
                self.delete_garbage(db, id);
                continue;
            }
            if self.pack_next() {
                continue;
            }
            self.report_unpacked();
            let Some((db, key)) = self.eviction_candidate(policy) else { return false };
            self.touched.has_evictions = true;
            if self.remove_from(db, &key) {
                self.counters.evicted[db] += 1;
                self.notify_in(db, Events::EVICTED, "evicted", &key);
            }
        }
        true
    }

    /// Journals the next part of the work that is too large for one batch, except for
    /// [deletions](Self::delete_some).
    pub(crate) fn continue_work(&mut self) {
        self.pack_quiet_lists();
        for (db, parts) in self.parts.iter_mut().enumerate() {
            while let Some(dead) = parts.take_dead() {
                dead.for_each(|part| self.journal.delete_hidden(db, part.key()));
            }
        }
    }

    /// Deletes what a failure or a conflict has left of large elements. The index must equal the
    /// replica, which must lack no values.
    pub(crate) fn delete_incomplete(&mut self) {
        let grace = ORPHAN_GRACE_MS + millis(self.retention.all.max(self.retention.inherited));
        let before = self.now.saturating_sub(grace);
        for db in 0..DATABASES {
            for entry in self.parts[db].take_incomplete(before) {
                self.journal.delete_hidden(db, entry.key());
            }
            self.restore_fallbacks(db, before);
        }
        self.journal.batch.end_group();
    }

    /// Deletes the elements of a collection, unless a key refers to it. Those of a large one go in
    /// steps.
    pub(super) fn delete_orphan(&mut self, db: usize, id: u64) {
        let database = &mut self.databases[db];
        match database.bodies.get(&id).filter(|body| body.owners.is_empty()) {
            Some(body) if body.contents.len() > ELEMENTS_PER_STEP => _ = database.doomed.insert(id),
            Some(_) => self.delete_orphan_now(db, id),
            None => {}
        }
    }

    pub(super) fn delete_orphan_now(&mut self, db: usize, id: u64) {
        // Elements that the current command has removed are still in the replica.
        self.write_edits(db, id);
        let Some(contents) = self.databases[db].take_orphan(id) else { return };
        self.journal.delete_elements(db, id, &contents);
        self.undo.record(db, || Step::RemovedBody(id, contents));
    }

    /// Takes one such step. Returns `false` if none is left.
    pub(crate) fn delete_some(&mut self) -> bool {
        let mut databases = self.databases.iter_mut().enumerate();
        let Some((db, id)) = databases.find_map(|(db, it)| Some((db, it.doomed.pop_first()?)))
        else {
            return false;
        };
        if let Some(body) = self.databases[db].bodies.get_mut(&id).filter(|it| it.owners.is_empty())
        {
            let elements = body.contents.collection.elements_mut();
            if self.undo.covers(db) {
                elements.log_mut().keep_reversals();
            }
            (0..ELEMENTS_PER_STEP.min(elements.len())).for_each(|_| elements.remove_last());
            self.write_edits(db, id);
            self.databases[db].settle(id);
            self.delete_orphan(db, id);
        }
        true
    }

    fn eviction_candidate(&mut self, policy: Eviction) -> Option<(usize, Box<[u8]>)> {
        let can_evict: [_; DATABASES] = std::array::from_fn(|db| self.can_evict(db, policy));
        let databases = self.databases.iter().enumerate().filter(|&(db, _)| can_evict[db]);
        let samples = databases.flat_map(|(db, database)| {
            let is_volatile_only =
                policy.within(self.allowed_eviction[db]) == Eviction::VolatileLru;
            let records = database.table.iter_from_random(&mut self.rng);
            let records =
                records.filter(move |record| !is_volatile_only || record.deadline != NEVER);
            records.take(EVICTION_SAMPLES).map(move |record| (db, record))
        });
        let (db, record) = samples.max_by_key(|(_, record)| record.idle_ms(self.now))?;
        Some((db, record.key().into()))
    }

    /// Returns whether the databases exceed `max_bytes`, and have no key that `policy` may evict.
    pub(crate) fn is_full(&self, max_bytes: usize, policy: Eviction) -> bool {
        self.used_bytes() > max_bytes && !(0..DATABASES).any(|db| self.can_evict(db, policy))
    }

    fn can_evict(&self, db: usize, policy: Eviction) -> bool {
        match policy.within(self.allowed_eviction[db]) {
            Eviction::NoEviction => false,
            Eviction::AllKeysLru => self.databases[db].table.len() > 0,
            Eviction::VolatileLru => self.databases[db].expiring > 0,
        }
    }

    /// Visits the next small part of each database, and deletes expired keys and orphaned elements.
    ///
    /// The mesh expires most keys itself, but not those whose time to live exceeded its limit.
    /// Orphans remain when a leader fails in the middle of a command, or a Rust peer overwrites a
    /// header.
    pub(crate) fn sweep(&mut self) {
        self.sweeps = self.sweeps.wrapping_add(1);
        for db in 0..DATABASES {
            let (database, now) = (&mut self.databases[db], self.now);
            let records = database.table.shard(self.sweeps % SHARDS);
            // The grace period leaves ordinary expiry to the mesh, which needs no deletion.
            let grace = 1_000 + millis(self.retention.all.max(self.retention.inherited));
            let expired = records.filter(|record| record.deadline < now.saturating_sub(grace));
            let expired: Vec<Box<[u8]>> = expired.map(|record| record.key().into()).collect();
            let parts = database.bodies.len().div_ceil(BODIES_PER_SWEEP).max(1);
            let bodies = database.bodies.iter().skip(self.sweeps % parts * BODIES_PER_SWEEP);
            let orphans = bodies.take(BODIES_PER_SWEEP).filter(|(_, body)| body.is_unused());
            for id in orphans.map(|(&id, _)| id).collect::<Vec<_>>() {
                self.databases[db].mark_orphan(id, now + ORPHAN_GRACE_MS);
                self.delete_if_garbage(db, id);
            }
            for _ in 0..GARBAGE_PER_SWEEP {
                let Some(&(at, id)) = self.databases[db].orphans.first() else { break };
                self.delete_if_garbage(db, id);
                if self.databases[db].orphans.first() == Some(&(at, id)) {
                    break;
                }
            }
            for key in expired {
                self.remove_from(db, &key);
            }
        }
    }

    /// Deletes what is left of a collection that has counted as garbage for the retention period.
    pub(super) fn delete_if_garbage(&mut self, db: usize, id: u64) {
        let Some(body) = self.databases[db].bodies.get(&id) else { return };
        let Retention { all, elements, inherited, .. } = self.retention;
        let retention = millis(if body.is_inherited { all.max(inherited) } else { all });
        let retention =
            retention.max(if body.is_empty() { HOLLOW_GRACE_MS } else { millis(elements) });
        if body.orphaned_at.is_some_and(|at| self.now >= at.saturating_add(retention)) {
            self.delete_garbage(db, id);
        }
    }

    fn delete_garbage(&mut self, db: usize, id: u64) {
        let hollow = self.databases[db].bodies.get(&id).filter(|body| body.is_empty());
        for key in hollow.map(|body| body.owners.clone()).unwrap_or_default() {
            self.delete_entries(db, &key);
        }
        self.delete_orphan(db, id);
        self.databases[db].settle(id);
    }
}
