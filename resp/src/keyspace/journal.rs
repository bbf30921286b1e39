//! Collects the effects of commands: entries to replicate, and the keys that changed.

use std::time::Duration;

use smallvec::SmallVec;
use weft::extension::{BatchMark, ELEMENT_PREFIX, HIDDEN_TAG, SetOptions, TTL_MAX, WriteBatch};

use super::collection::packed;
use super::contents::Contents;
use super::layout::{Element, Kind, MEMBER_BYTES_MAX, Metadata, VALUE_BYTES_MAX, element_key};
use super::parts::{PART_BYTES, PART_TAG, Stub, part_key};
use super::record::{NEVER, Record};
use super::{messages, witness};

const CHECKED: &str = "invariant: commands limit keys, and large elements are split";
/// Channels belong to no database. Their messages travel in the namespace of this one.
pub(crate) const CHANNEL_DATABASE: usize = 0;
/// The same for shard channels, whose names are separate.
pub(crate) const SHARD_CHANNEL_DATABASE: usize = 1;

/// The writes that have not been submitted to the mesh yet.
pub(super) struct Journal {
    pub(super) batch: WriteBatch,
    /// The last serial number of a large element or a message. The first is random.
    serial: u64,
    /// The ID of the large string from which the next one derives.
    pub(super) source: Option<u64>,
    /// Reset it when the batch is replaced, marked or truncated.
    pub(super) last_element: Option<LastElement>,
}

/// The latest write that another can [supersede](Journal::supersede).
pub(super) struct LastElement {
    db: usize,
    key: SmallVec<u8, 64>,
    start: BatchMark,
    end: usize,
}

impl Journal {
    pub(super) fn new(serial: u64) -> Self {
        Self { batch: WriteBatch::default(), serial, source: None, last_element: None }
    }

    /// Writes a string or a header. With `keeps_version`, any concurrent write wins against it.
    pub(super) fn write(&mut self, db: usize, record: &Record, keeps_version: bool, now: u64) {
        // Computed from the fixed deadline, so that rewriting a key does not move it. Beyond the
        // mesh's limit, agents enforce the deadline in the tag.
        let ttl = Duration::from_millis(record.deadline.saturating_sub(now).max(1));
        let ttl = (record.deadline != NEVER && ttl <= TTL_MAX).then_some(ttl);
        let written = record.metadata().with_tags(|tags| {
            let options = SetOptions { ttl, tags, keeps_version };
            self.batch.set(db, record.key(), record.value(), options)
        });
        written.expect(CHECKED);
        self.announce_if_ambiguous(db, record.key());
    }

    /// Like [`write`](Self::write), for a change of an existing key. Of consecutive changes of a
    /// header, only the last is sent.
    pub(super) fn rewrite(&mut self, db: usize, record: &Record, keeps_version: bool, now: u64) {
        // What replaces a write with a fresh version needs one too.
        let keeps_version = keeps_version && self.superseded(db, record.key()).is_none();
        let write = |journal: &mut Self| {
            journal.write(db, record, keeps_version, now);
            journal.batch.derive_from(record.key());
        };
        if keeps_version { write(self) } else { self.supersede(db, record.key(), write) }
    }

    pub(super) fn delete(&mut self, db: usize, key: &[u8]) {
        self.batch.delete(db, key).expect(CHECKED);
        self.announce_if_ambiguous(db, key);
    }

    /// Tells watchers and sinks that `key` has changed. They do not see the writes of elements.
    pub(super) fn announce(&mut self, db: usize, key: &[u8]) {
        self.batch.invalidate(db, key).expect(CHECKED);
    }

    /// Announces a client's key that a watcher could take for that of an element.
    fn announce_if_ambiguous(&mut self, db: usize, key: &[u8]) {
        if key.starts_with(ELEMENT_PREFIX) {
            self.announce(db, key);
        }
    }

    /// Sets or deletes one element of a collection.
    pub(super) fn edit(
        &mut self,
        db: usize,
        target: (Kind, u64),
        name: &[u8],
        element: Element<'_>,
    ) {
        self.edit_with(db, target, (name, element), None);
    }

    /// Like [`edit`](Self::edit). The base of a restored collection gives the entry a [witness].
    pub(super) fn edit_with(
        &mut self,
        db: usize,
        (kind, id): (Kind, u64),
        (name, element): (&[u8], Element<'_>),
        restored_base: Option<&[u8]>,
    ) {
        let base = restored_base.filter(|_| packed::len_max(kind) > 0);
        let (key, witness) = (element_key(id, name), base.map(|base| witness::tag(base, name)));
        let witness = witness.as_deref();
        match element {
            Element::Value(value)
                if name.len() > MEMBER_BYTES_MAX || value.len() > VALUE_BYTES_MAX =>
            {
                let long_name = if name.len() > MEMBER_BYTES_MAX { name } else { &[] };
                self.set_large(db, (kind, id), &key, (long_name, value), witness);
            }
            Element::Value(_) | Element::Removal => {
                self.supersede(db, &key, |it| {
                    it.set_element(db, (kind, &key), element, witness, false)
                });
            }
            Element::Absent => self.batch.delete(db, &key).expect(CHECKED),
        }
    }

    /// Replaces the entry of an element with one that loses against any concurrent edit.
    pub(super) fn overrule(
        &mut self,
        db: usize,
        (kind, id): (Kind, u64),
        (name, element): (&[u8], Element<'_>),
        witness: &[u8],
    ) {
        self.set_element(db, (kind, &element_key(id, name)), element, Some(witness), true);
    }

    /// Calls `write` to set an entry. If the last write was such a call for the same entry, only
    /// this one is sent, and the groups of the two become one.
    ///
    /// No earlier write can be withdrawn, because a replica could then see later ones without it.
    pub(super) fn supersede(&mut self, db: usize, key: &[u8], write: impl FnOnce(&mut Self)) {
        if let Some(start) = self.superseded(db, key) {
            self.batch.truncate(start);
        }
        let (start, key) = (self.batch.mark(), SmallVec::from(key));
        write(self);
        self.last_element = Some(LastElement { db, key, start, end: self.batch.bytes() });
    }

    /// Returns the start of the write that another of this entry would supersede.
    fn superseded(&self, db: usize, key: &[u8]) -> Option<BatchMark> {
        let last = self.last_element.as_ref()?;
        ((last.end, last.db, &last.key[..]) == (self.batch.bytes(), db, key)).then_some(last.start)
    }

    /// Overwrites one part of the large string with this ID.
    pub(super) fn replace_part(&mut self, db: usize, id: u64, index: u32, part: &[u8]) {
        let key = part_key(!id, index);
        self.supersede(db, &key, |journal| {
            journal.set_hidden(db, (&key, part), &[HIDDEN_TAG, &PART_TAG]);
            journal.batch.derive_from(&key);
        });
    }

    /// Writes the parts of an element, and then its stub.
    fn set_large(
        &mut self,
        db: usize,
        collection: (Kind, u64),
        key: &[u8],
        (name, value): (&[u8], &[u8]),
        witness: Option<&[u8]>,
    ) {
        // Edits of a large string, and its successor, must be able to name its parts.
        let serial =
            if collection.0 == Kind::LargeString { !collection.1 } else { self.next_serial() };
        let (source, mut count) = (self.source.take(), 0);
        // With a margin for the keys, and for the writes that follow.
        self.batch.reserve((name.len() + value.len()) / 16 * 17);
        for part in name.chunks(PART_BYTES).chain(value.chunks(PART_BYTES)) {
            self.set_hidden(db, (&part_key(serial, count), part), &[HIDDEN_TAG, &PART_TAG]);
            source.into_iter().for_each(|id| self.batch.derive_from(&part_key(!id, count)));
            count += 1;
        }
        let stub = Stub { collection, serial, count: count.into(), name_len: name.len() as u64 };
        let tag = stub.tag();
        let tags = Vec::from_iter([HIDDEN_TAG, &tag].into_iter().chain(witness));
        self.set_hidden(db, (key, &stub.value()), &tags);
    }

    fn set_hidden(&mut self, db: usize, (key, value): (&[u8], &[u8]), tags: &[&[u8]]) {
        let options = SetOptions { tags, ..SetOptions::default() };
        self.batch.set(db, key, value, options).expect(CHECKED);
    }

    pub(super) fn delete_hidden(&mut self, db: usize, key: &[u8]) {
        self.batch.delete(db, key).expect(CHECKED);
    }

    const fn next_serial(&mut self) -> u64 {
        self.serial = self.serial.wrapping_add(1);
        self.serial
    }

    /// Gives an element of a header's base its own entry, which loses against any edit of it.
    pub(super) fn unpack(
        &mut self,
        db: usize,
        ((kind, id), header): ((Kind, u64), &[u8]),
        name: &[u8],
        value: &[u8],
    ) {
        self.set_element(db, (kind, &element_key(id, name)), Element::Value(value), None, true);
        self.batch.derive_from(header);
    }

    /// Writes a value or a removal.
    fn set_element(
        &mut self,
        db: usize,
        (kind, key): (Kind, &[u8]),
        element: Element<'_>,
        witness: Option<&[u8]>,
        keeps_version: bool,
    ) {
        let value = if let Element::Value(value) = element { value } else { &[] };
        let metadata =
            Metadata { is_packed: element == Element::Removal, ..Metadata::element(kind) };
        let written = metadata.with_tags(|tags| {
            let with_witness = witness.map(|witness| [tags, &[witness]].concat());
            let tags = with_witness.as_deref().unwrap_or(tags);
            self.batch.set(db, key, value, SetOptions { ttl: None, tags, keeps_version })
        });
        written.expect(CHECKED);
    }

    pub(super) fn write_elements(
        &mut self,
        db: usize,
        id: u64,
        contents: &Contents,
        is_restored: bool,
    ) {
        let (target, base) =
            ((contents.collection.kind(), id), is_restored.then(|| contents.base()));
        contents.for_each_entry(|name, element| self.edit_with(db, target, (name, element), base));
    }

    pub(super) fn delete_elements(&mut self, db: usize, id: u64, contents: &Contents) {
        let target = (contents.collection.kind(), id);
        contents.for_each_entry(|name, _| self.edit(db, target, name, Element::Absent));
    }

    pub(super) fn publish(&mut self, channel: &[u8], is_shard: bool, message: &[u8]) {
        let db = if is_shard { SHARD_CHANNEL_DATABASE } else { CHANNEL_DATABASE };
        let serial = self.next_serial();
        messages::publish(&mut self.batch, (db, serial), channel, message);
    }
}

/// The keys that have changed, for client tracking, `WATCH` and blocked clients.
///
/// The engine drains it after every command and every group of replicated changes.
#[derive(Debug, Default)]
pub(crate) struct Touched {
    keys: Vec<u8>,
    /// The database and the length of each key, or `None` for the whole database.
    entries: Vec<(usize, Option<usize>)>,
    pub(super) has_evictions: bool,
    /// The streams whose groups or history have changed. As in Redis, that breaks no watch.
    pub(crate) streams: Vec<(usize, Box<[u8]>)>,
}

/// The length of a [`Touched`] at some time.
#[derive(Clone, Copy)]
pub(super) struct TouchedMark {
    keys: usize,
    entries: usize,
    streams: usize,
}

impl Touched {
    /// Buffers beyond this size are freed after use.
    const RETAINED_MAX: usize = 64 << 10;

    pub(super) fn key(&mut self, db: usize, key: &[u8]) {
        self.keys.extend_from_slice(key);
        self.entries.push((db, Some(key.len())));
    }

    pub(super) fn database(&mut self, db: usize) {
        self.entries.push((db, None));
    }

    pub(super) const fn mark(&self) -> TouchedMark {
        TouchedMark {
            keys: self.keys.len(),
            entries: self.entries.len(),
            streams: self.streams.len(),
        }
    }

    pub(super) fn truncate(&mut self, mark: TouchedMark) {
        self.keys.truncate(mark.keys);
        self.entries.truncate(mark.entries);
        self.streams.truncate(mark.streams);
    }

    /// Iterates over the changed keys of one database.
    pub(super) fn keys_of(&self, db: usize) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.keys[..];
        let keys =
            self.entries.iter().filter_map(move |&(db, len)| Some((db, rest.split_off(..len?)?)));
        keys.filter(move |&(key_db, _)| key_db == db).map(|(_, key)| key)
    }

    /// Returns whether some of the keys were evicted rather than written.
    pub(crate) const fn has_evictions(&self) -> bool {
        self.has_evictions
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.streams.is_empty()
    }

    /// Passes each key to `visit` with its database. `None` stands for all keys of a database.
    pub(crate) fn drain(&mut self, mut visit: impl FnMut(usize, Option<&[u8]>)) {
        let mut rest = &self.keys[..];
        for (db, len) in self.entries.drain(..) {
            let key;
            (key, rest) = rest.split_at(len.unwrap_or(0));
            visit(db, len.map(|_| key));
        }
        self.has_evictions = false;
        self.keys.clear();
        self.keys.shrink_to(Self::RETAINED_MAX);
        self.entries.shrink_to(Self::RETAINED_MAX);
    }
}
