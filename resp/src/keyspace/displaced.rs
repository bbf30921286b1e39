//! Gives a restored collection its header back if other agents turn out to have changed it.
//!
//! Adding an element does not rewrite the header. A lone starter that replaces or flushes a header,
//! or shortens its life, would therefore remove elements that it has never seen. It remembers such
//! headers, and writes one again when an unseen element arrives.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use weft::extension::Entry;

use super::Keyspace;
use super::database::Body;
use super::layout::{Kind, split_element_key};
use super::record::Record;
use crate::bugs::Bug;
use crate::config::{DATABASES, DatabaseSet};

/// The most memory for headers, which is enough for about 50,000.
const BYTES_MAX: usize = 8 << 20;

#[derive(Debug, Default)]
pub(super) struct Displaced {
    /// The headers without their bases, by database and ID.
    headers: BTreeMap<(usize, u64), Record>,
    bytes: usize,
    /// Those whose collections have received an unseen element.
    contested: BTreeSet<(usize, u64)>,
    /// For each database, the version above which writes were unseen.
    seen_versions: [u64; DATABASES],
    /// The databases that have been alone, and have not been reported on yet.
    alone: DatabaseSet,
    met_unseen: DatabaseSet,
    /// Those in which a header was not remembered, because of the limit.
    overflowed: DatabaseSet,
    /// Those in which memory has run out, so that a restored header was rewritten to pack its edits.
    pub(super) packed: DatabaseSet,
}

impl Displaced {
    /// Remembers a header, unless an earlier one is known. Returns `false` at the limit.
    fn remember(&mut self, db: usize, header: &Record) -> bool {
        if let Some((_, id)) = header.collection()
            && self.bytes < BYTES_MAX
        {
            self.headers.entry((db, id)).or_insert_with(|| {
                let (key, metadata) = (header.key(), header.metadata());
                let header = Record::owned(key, &id.to_be_bytes(), metadata, header.deadline);
                self.bytes += header.stored_bytes();
                header
            });
        }
        if self.bytes >= BYTES_MAX {
            self.overflowed.insert(db);
        }
        self.bytes < BYTES_MAX
    }

    /// Forgets the databases that are no longer alone.
    fn forget(&mut self, ended: DatabaseSet) {
        self.headers.retain(|&(db, _), _| !ended.contains(db));
        self.bytes = self.headers.values().map(Record::stored_bytes).sum();
        for set in [&mut self.alone, &mut self.met_unseen, &mut self.overflowed, &mut self.packed] {
            *set = DatabaseSet::of(|db| set.contains(db) && !ended.contains(db));
        }
    }

    /// Notes an entry that has been stored in the replica.
    #[inline]
    pub(super) fn observe(&mut self, db: usize, entry: &Entry) {
        if self.alone.contains(db)
            && entry.version() > self.seen_versions[db]
            && let Some((id, _)) = split_element_key(entry.key())
        {
            self.met_unseen.insert(db);
            // The keys of long names and of a string's parts have the complement of the ID.
            let ids = [(db, id), (db, !id)].into_iter();
            self.contested.extend(ids.filter(|it| self.headers.contains_key(it)));
        }
    }

    /// Notes an entry of another peer. If that is a remembered header, it has won against this
    /// agent's write, and must keep its TTL.
    #[inline]
    pub(super) fn yield_to(&mut self, db: usize, entry: &Entry) {
        if !self.headers.is_empty()
            && let Some(id) = entry.value().first_chunk().copied().map(u64::from_be_bytes)
            && self.headers.get(&(db, id)).is_some_and(|header| header.key() == entry.key())
        {
            self.headers.remove(&(db, id));
        }
    }
}

impl Keyspace {
    /// Notes that a command removes a header or shortens its life. Returns whether it may return.
    pub(super) fn displace(&mut self, db: usize, header: &Record) -> bool {
        self.remembers_headers(db)
            && is_doubtful(self, db, header)
            && self.displaced.remember(db, header)
    }

    /// Like [`displace`](Self::displace), for all headers of a database.
    pub(super) fn displace_all(&mut self, db: usize) {
        let database = &self.databases[db];
        if !self.remembers_headers(db) || database.packed + database.bodies.len() == 0 {
            return;
        }
        let mut displaced = take(&mut self.displaced);
        let mut headers = database.table.iter().filter(|it| is_doubtful(self, db, it));
        headers.all(|header| displaced.remember(db, header));
        self.displaced = displaced;
    }

    /// Sets the versions that this agent had seen alone. Call it before applying changes.
    pub(crate) fn set_seen_versions(&mut self, version_of: impl Fn(usize) -> u64) {
        let was_alone = self.displaced.alone;
        self.displaced.alone =
            DatabaseSet::of(|db| was_alone.contains(db) || self.remembers_headers(db));
        if !self.displaced.alone.is_empty() {
            self.displaced.seen_versions = std::array::from_fn(version_of);
        }
    }

    /// Journals the contested headers, and forgets the others once their database is no longer alone.
    /// The index must reflect all changes so far.
    pub(crate) fn restore_displaced(&mut self) {
        if self.displaced.alone.is_empty() {
            return;
        }
        for (db, id) in take(&mut self.displaced.contested) {
            if let Some(header) = self.displaced.headers.remove(&(db, id))
                && !self.restore_header(db, id, &header)
            {
                self.displaced.headers.insert((db, id), header);
            }
        }
        let was_alone = self.displaced.alone;
        let ended = DatabaseSet::of(|db| was_alone.contains(db) && !self.remembers_headers(db));
        if !ended.is_empty() {
            self.report_unrestored(ended);
            self.displaced.forget(ended);
        }
    }

    /// Reports what some databases may have lost for want of headers.
    fn report_unrestored(&mut self, ended: DatabaseSet) {
        let Displaced { met_unseen, overflowed, packed, .. } = self.displaced;
        let contested = (0..DATABASES).filter(|&db| ended.contains(db) && met_unseen.contains(db));
        let has_overflowed = contested.clone().any(|db| overflowed.contains(db));
        let has_packed = contested.clone().any(|db| packed.contains(db));
        let bodies = contested.flat_map(|db| self.databases[db].bodies.values());
        let headless =
            bodies.filter(|it| it.owners.is_empty() && !it.is_inherited && !it.is_empty());
        if has_overflowed {
            self.report_lone_start(
                "while it was alone, this agent expired, flushed or replaced too many restored \
                 Redis collections to keep what other agents had added to them"
                    .to_owned(),
            );
        } else if let count @ 1.. = headless.count() {
            // Headers do not survive a restart, and only the other agents know which have expired.
            self.report_lone_start(format!(
                "other agents have elements of {count} Redis collections that no key names; unless \
                 their keys had expired, this agent removed or replaced them while it was alone, \
                 and the elements are lost"
            ));
        } else if has_packed {
            // A newer header replaces the packed one, but not the entries that packing has deleted.
            self.report_lone_start(
                "while it was alone, this agent ran out of memory and packed restored Redis \
                 collections; those that other agents have changed too may have lost elements or \
                 a new TTL"
                    .to_owned(),
            );
        }
    }

    /// Writes a header again. Returns `false` if it is not needed yet.
    fn restore_header(&mut self, db: usize, id: u64, header: &Record) -> bool {
        let (key, database) = (header.key(), &self.databases[db]);
        let current = database.table.get(key);
        let same = current.filter(|it| it.collection() == header.collection());
        let is_renamed =
            same.is_none() && database.bodies.get(&id).is_some_and(|it| !it.owners.is_empty());
        if header.deadline <= self.now
            || is_renamed
            || same.is_some_and(|it| it.deadline >= header.deadline)
        {
            return true;
        }
        let is_empty = same.is_none() && database.bodies.get(&id).is_none_or(Body::is_empty);
        // The others have only removed elements.
        if is_empty && header.metadata().kind != Kind::LargeString {
            return false;
        }
        if is_empty || current.is_some_and(|it| it.version() > self.displaced.seen_versions[db]) {
            if same.is_none() {
                tracing::warn!(
                    db,
                    key = %key.escape_ascii(),
                    "this agent removed a key while it was alone, and cannot restore the changes \
                     that other agents had made to it"
                );
            }
            return true;
        }
        let value = same.unwrap_or(header).value();
        let record = Record::owned(key, value, header.metadata(), header.deadline);
        self.journal.write(db, &record, true, self.now);
        self.touched.key(db, key);
        let old = self.databases[db].insert(record, self.now);
        old.and_then(|old| old.collection())
            .into_iter()
            .for_each(|it| self.delete_orphan(db, it.1));
        self.journal.batch.end_group();
        true
    }

    fn remembers_headers(&self, db: usize) -> bool {
        self.retention.alone.contains(db) && !Bug::ForgetsDisplaced.is(self.bug)
    }
}

/// Returns whether other agents may have elements of a header's collection.
fn is_doubtful(keyspace: &Keyspace, db: usize, header: &Record) -> bool {
    let is_restored = |(_, id)| header.is_inherited() || keyspace.is_restored(db, id);
    keyspace.now < header.deadline && header.collection().is_some_and(is_restored)
}
