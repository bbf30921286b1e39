//! The index of one database: its keys, and the elements of its collections.
//!
//! A header and its elements are separate entries, which can arrive in any order. Elements are
//! therefore kept by collection ID, whether or not a header refers to them yet. A collection that is
//! packed in its header, apart from a few [folded](Folded) entries, has such a body only while it
//! changes.

use std::collections::{BTreeMap, BTreeSet};

use indexmap::IndexMap;
use rapidhash::fast::RandomState;
use smallvec::SmallVec;

use super::collection::{AnyCollection, Collection, LargeString, packed};
use super::contents::Contents;
use super::folded::Folded;
use super::layout::Kind;
use super::record::{NEVER, Record};
use super::table::{Table, leads_to};

/// This many unfolded bodies stay so for up to this long, so that a busy key is not rebuilt for
/// every command. They take about a megabyte at most.
const WARM_BODIES_MAX: usize = 64;
const WARM_MS: u64 = 100;

#[derive(Debug)]
pub(super) struct Database {
    /// Change it only through [`insert`](Self::insert) and [`remove`](Self::remove), or in ways
    /// that keep a record's content.
    pub(super) table: Table,
    pub(super) bodies: IndexMap<u64, Body, RandomState>,
    /// The entries of collections without a body, by ID. Each ID leads to its only header.
    pub(super) folded: BTreeMap<u64, Folded>,
    /// The IDs of the bodies that [`fold_edited`](Self::fold_edited) has yet to visit.
    foldable: BTreeSet<u64>,
    /// The IDs of recently unfolded bodies, which it spares until `warm_until`.
    warm: BTreeSet<u64>,
    warm_until: u64,
    /// The [`orphaned_at`](Body::orphaned_at) and the ID of each body that has one.
    pub(super) orphans: BTreeSet<(u64, u64)>,
    /// The IDs of large collections whose keys are gone, and whose elements are being deleted.
    pub(super) doomed: BTreeSet<u64>,
    /// The IDs of collections that have entries but may be small enough to pack, each after whether
    /// it has a base.
    pub(super) loose: BTreeSet<(bool, u64)>,
    /// The collections with entries whose [witnesses](super::witness) a leader has yet to check.
    pub(super) contested: BTreeMap<u64, Kind>,
    /// The number of headers with a base.
    pub(super) packed: usize,
    /// The [memory](super::memory) that the keys take.
    pub(super) stored_bytes: usize,
    /// The number of keys that have a deadline.
    pub(super) expiring: usize,
    /// The headers without elements, which commands do not see. Either the elements have not
    /// arrived, or two leaders have each removed some.
    hollow: KeyCounts,
}

#[derive(Clone, Copy, Debug, Default)]
struct KeyCounts {
    keys: u32,
    expiring: u32,
}

/// The elements of a collection.
#[derive(Debug)]
pub(super) struct Body {
    pub(super) contents: Contents,
    /// The keys whose headers refer to it. There are several while a rename has partly arrived, or
    /// if two leaders have renamed it.
    pub(super) owners: SmallVec<Box<[u8]>, 1>,
    /// The time from which it counts as garbage, once it has been found [unused](Self::is_unused).
    pub(super) orphaned_at: Option<u64>,
    /// Whether it was already in the replica when the index was built.
    pub(super) is_inherited: bool,
    /// Its share of [`Database::stored_bytes`].
    pub(super) counted_bytes: usize,
    /// Its share of [`Database::hollow`].
    counted_hollow: KeyCounts,
}

impl Body {
    fn new(kind: Kind, header: Option<&Record>, folded: Option<Folded>) -> Option<Self> {
        let base = header.map_or(&[][..], Record::base);
        let contents = if let Some(folded) = &folded {
            folded.unfold(base)
        } else {
            let mut contents = Contents::new(AnyCollection::new(kind)?);
            contents.set_base(base);
            contents
        };
        Some(Self {
            contents,
            owners: header.iter().map(|header| header.key().into()).collect(),
            orphaned_at: None,
            is_inherited: header.is_some_and(Record::is_inherited),
            counted_bytes: folded.map_or(0, |folded| folded.memory_bytes()),
            counted_hollow: KeyCounts::default(),
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.contents.len() == 0
    }

    /// Returns whether it lacks either a header or elements, so that no command sees it.
    pub(super) fn is_unused(&self) -> bool {
        self.owners.is_empty() || self.is_empty()
    }
}

impl Database {
    pub(super) fn new(secret: u64) -> Self {
        let (table, hollow) = (Table::new(secret), KeyCounts::default());
        Self {
            table,
            bodies: IndexMap::default(),
            folded: BTreeMap::new(),
            foldable: BTreeSet::new(),
            warm: BTreeSet::new(),
            warm_until: 0,
            orphans: BTreeSet::new(),
            doomed: BTreeSet::new(),
            loose: BTreeSet::new(),
            contested: BTreeMap::new(),
            packed: 0,
            stored_bytes: 0,
            expiring: 0,
            hollow,
        }
    }

    /// Drops the database, on another thread if that takes long.
    pub(super) fn discard(self) {
        if self.stored_bytes > 1 << 20 {
            weft_cache::sync::drop_later(self);
        }
    }

    /// Returns the number of keys, and how many of them expire.
    pub(super) const fn counts(&self) -> (usize, usize) {
        let KeyCounts { keys, expiring } = self.hollow;
        (self.table.len() - keys as usize, self.expiring - expiring as usize)
    }

    /// Returns whether commands see `record`: it has not expired and is not an empty collection.
    pub(super) fn is_live(&self, record: &Record, now: u64) -> bool {
        now < record.deadline
            && record.collection().is_none_or(|(kind, id)| match self.bodies.get(&id) {
                Some(body) => body.contents.collection.kind() == kind && !body.is_empty(),
                None => !record.base().is_empty(),
            })
    }

    pub(super) fn live(&self, key: &[u8], now: u64) -> Option<&Record> {
        self.table.get(key).filter(|record| self.is_live(record, now))
    }

    /// Returns the record that this one replaces. The elements of its collection remain.
    pub(super) fn insert(&mut self, record: Record, now: u64) -> Option<Record> {
        record.mark_accessed(now);
        self.stored_bytes += record.stored_bytes();
        self.expiring += usize::from(record.deadline != NEVER);
        let Some((kind, id)) = record.collection() else {
            return self.table.insert(record).inspect(|old| self.release(old));
        };
        self.packed += usize::from(!record.base().is_empty());
        if self.table.header_of((kind, id)).is_some_and(Record::is_inherited) {
            record.mark_inherited();
        }
        let is_whole = !record.base().is_empty() && leads_to(id, record.key());
        if (!is_whole || self.bodies.contains_key(&id) || self.folded.contains_key(&id))
            && let Some(body) = self.body(kind, id)
        {
            body.owners.push(record.key().into());
            body.is_inherited |= record.is_inherited();
            let orphaned_at = body.orphaned_at.take();
            self.unmark_orphan(id, orphaned_at);
        }
        let old = self.table.insert(record).inspect(|old| self.release(old));
        self.settle_owners(id);
        old
    }

    /// Removes a record. The elements of its collection remain.
    pub(super) fn remove(&mut self, key: &[u8]) -> Option<Record> {
        self.table.remove(key).inspect(|old| self.release(old))
    }

    fn release(&mut self, record: &Record) {
        self.stored_bytes -= record.stored_bytes();
        self.expiring -= usize::from(record.deadline != NEVER);
        let Some((kind, id)) = record.collection() else { return };
        self.packed -= usize::from(!record.base().is_empty());
        if let Some(folded) = self.folded.remove(&id) {
            self.bodies.extend(Body::new(kind, Some(record), Some(folded)).map(|body| (id, body)));
        }
        if let Some(Body { owners, .. }) = self.bodies.get_mut(&id)
            && let Some(index) = owners.iter().position(|owner| **owner == *record.key())
        {
            owners.remove(index);
        }
        self.settle_owners(id);
    }

    /// Gives a body the base of its first owner, on which all agents agree, and settles it.
    fn settle_owners(&mut self, id: u64) {
        let Some(Body { owners, contents, .. }) = self.bodies.get_mut(&id) else { return };
        if let Some(header) = owners.iter().min().and_then(|owner| self.table.get(owner))
            && header.metadata().kind == contents.collection.kind()
        {
            contents.set_base(header.base());
        }
        self.settle(id);
    }

    /// Returns a collection's body, creating it if necessary. Call [`settle`](Self::settle) after
    /// changing its elements.
    pub(super) fn body(&mut self, kind: Kind, id: u64) -> Option<&mut Body> {
        if !self.bodies.contains_key(&id) {
            let folded = self.folded.remove(&id);
            if folded.is_some() {
                self.foldable.insert(id);
                self.warm.extend((self.warm.len() < WARM_BODIES_MAX).then_some(id));
            }
            let kind = folded.as_ref().map_or(kind, Folded::kind);
            self.bodies.insert(id, Body::new(kind, self.table.header_of((kind, id)), folded)?);
        }
        self.bodies.get_mut(&id)
    }

    /// Has the next leader check the entries of a collection against its base, if it has both.
    pub(super) fn contest(&mut self, (kind, id): (Kind, u64)) {
        if self.bodies.get(&id).is_some_and(|body| !body.contents.base().is_empty()) {
            self.contested.insert(id, kind);
        }
    }

    /// Call [`settle`](Self::settle) after changing the string.
    pub(super) fn large_string(&mut self, id: u64) -> Option<&mut LargeString> {
        LargeString::downcast_mut(&mut self.bodies.get_mut(&id)?.contents.collection)
    }

    /// Replaces the bodies that have changed with their folded entries, where possible.
    #[inline]
    pub(super) fn fold_edited(&mut self, now: u64) {
        if !self.warm.is_empty() && now >= self.warm_until {
            self.warm_until = now + WARM_MS;
            self.fold_warm();
        }
        while !self.foldable.is_empty()
            && let Some(id) = self.foldable.pop_first()
        {
            if !self.warm.contains(&id) {
                self.fold(id);
            }
        }
    }

    /// Folds the bodies that were spared. Returns `false` if there were none.
    pub(super) fn fold_warm(&mut self) -> bool {
        let warm = std::mem::take(&mut self.warm);
        warm.iter().for_each(|&id| self.fold(id));
        !warm.is_empty()
    }

    fn fold(&mut self, id: u64) {
        if let Some(body) = self.bodies.get(&id).filter(|body| body.owners.len() == 1)
            && let Some(header) = self.table.header_of((body.contents.collection.kind(), id))
            && leads_to(id, header.key())
            && let Some(folded) = Folded::new(&body.contents)
        {
            if body.is_inherited {
                header.mark_inherited();
            }
            self.remove_body(id);
            self.stored_bytes += folded.memory_bytes();
            self.folded.insert(id, folded);
        }
    }

    /// Sets the contents of a collection that has no entries.
    pub(super) fn put_body(&mut self, id: u64, contents: Contents) {
        if let Some(body) = self.body(contents.collection.kind(), id) {
            body.contents = contents;
        }
        self.settle(id);
    }

    /// Accounts for a body's current size. Drops it if it has no entries, and either no owner or
    /// one that holds all of it.
    pub(super) fn settle(&mut self, id: u64) {
        let Some(body) = self.bodies.get_mut(&id) else { return };
        let is_needless = !body.contents.has_entries()
            && match &body.owners[..] {
                [] => true,
                [owner] => !body.contents.base().is_empty() && leads_to(id, owner),
                _ => false,
            };
        if is_needless {
            return drop(self.take_body(id));
        }
        let bytes =
            body.contents.memory_bytes() + body.owners.iter().map(|it| it.len()).sum::<usize>();
        self.stored_bytes = self.stored_bytes + bytes - body.counted_bytes;
        body.counted_bytes = bytes;
        if body.contents.len() <= packed::len_max(body.contents.collection.kind()) {
            self.loose.insert((!body.contents.base().is_empty(), id));
        }
        if Folded::suits(&body.contents) && !self.warm.contains(&id) {
            self.foldable.insert(id);
        }
        let (is_empty, mut hollow) = (body.is_empty(), KeyCounts::default());
        if is_empty {
            for header in body.owners.iter().filter_map(|owner| self.table.get(owner)) {
                hollow.keys += 1;
                hollow.expiring += u32::from(header.deadline != NEVER);
            }
        }
        let old = std::mem::replace(&mut body.counted_hollow, hollow);
        self.hollow.keys = self.hollow.keys + hollow.keys - old.keys;
        self.hollow.expiring = self.hollow.expiring + hollow.expiring - old.expiring;
        if !body.is_unused() {
            let orphaned_at = body.orphaned_at.take();
            self.unmark_orphan(id, orphaned_at);
        }
    }

    /// Returns whether `old`, which has just been removed, was a header without elements.
    pub(super) fn was_hollow(&self, old: &Record) -> bool {
        let is_empty =
            |id: u64| self.bodies.get(&id).map_or_else(|| old.base().is_empty(), Body::is_empty);
        old.collection().is_some_and(|(_, id)| is_empty(id))
    }

    /// Makes a body count as garbage from the time `at`, unless it is in use or has a time already.
    pub(super) fn mark_orphan(&mut self, id: u64, at: u64) {
        let is_new = |body: &&mut Body| body.is_unused() && body.orphaned_at.is_none();
        if let Some(body) = self.bodies.get_mut(&id).filter(is_new) {
            body.orphaned_at = Some(at);
            self.orphans.insert((at, id));
        }
    }

    fn unmark_orphan(&mut self, id: u64, orphaned_at: Option<u64>) {
        if let Some(at) = orphaned_at {
            self.orphans.remove(&(at, id));
        }
    }

    /// Removes a body that has no owner.
    pub(super) fn take_orphan(&mut self, id: u64) -> Option<Contents> {
        self.bodies.get(&id).filter(|body| body.owners.is_empty())?;
        self.take_body(id)
    }

    /// Removes a body. Its header, if any, must hold the collection or be replaced next.
    pub(super) fn take_body(&mut self, id: u64) -> Option<Contents> {
        self.loose.remove(&(false, id));
        self.loose.remove(&(true, id));
        self.contested.remove(&id);
        self.remove_body(id)
    }

    fn remove_body(&mut self, id: u64) -> Option<Contents> {
        let body = self.bodies.swap_remove(&id)?;
        if self.bodies.len() + 16 < self.bodies.capacity() / 4 {
            self.bodies.shrink_to_fit();
        }
        self.stored_bytes -= body.counted_bytes;
        self.hollow.keys -= body.counted_hollow.keys;
        self.hollow.expiring -= body.counted_hollow.expiring;
        self.unmark_orphan(id, body.orphaned_at);
        Some(body.contents)
    }
}
