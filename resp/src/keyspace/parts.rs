//! Stores an element that is too large for one entry as *parts*, and a *stub* that names them.
//!
//! | Entry | Key after [`ELEMENT_PREFIX`] | Value | Role |
//! | --- | --- | --- | --- |
//! | Part | The serial number, the index as a `u32` | The next bytes of a long name, then of the value | [`PART`] |
//! | Stub | As for any [element](super::layout::element_key) | The collection ID, the serial number, the number of parts and the length of a long name or zero, each a `u64` | [`STUB`] plus the kind |
//!
//! Each write takes a new serial number, so the parts of concurrent writes never mix, and the stub
//! alone decides which wins. The element changes once its stub and all its parts are there. The leader
//! deletes parts once it has seen their stub go. Only [edits of a string](super::string_edits)
//! overwrite parts.

use std::collections::{BTreeMap, BTreeSet};

use weft::extension::{ELEMENT_PREFIX, Entry};

use super::layout::{Kind, TAG_PREFIX, split_element_key};

/// With its key and tags, a part fits in one record and in an allocation of 64 KiB.
pub(super) const PART_BYTES: usize = 63 << 10;
const VERSION: u8 = 3;
const STUB: u8 = 0x40;
const PART: u8 = 0x7f;
pub(super) const PART_TAG: [u8; 4] = tag(PART);

#[derive(Clone, Copy, Debug)]
pub(super) struct Stub {
    pub(super) collection: (Kind, u64),
    pub(super) serial: u64,
    pub(super) count: u64,
    pub(super) name_len: u64,
}

/// A change of a large element.
#[derive(Debug)]
pub(super) struct Edit {
    pub(super) collection: (Kind, u64),
    pub(super) name: Vec<u8>,
    pub(super) value: Option<Vec<u8>>,
}

/// The stubs and parts in the replica of one database. Unlike the index, it is never ahead of it.
#[derive(Debug, Default)]
pub(super) struct Parts {
    by_serial: BTreeMap<u64, Whole>,
    /// The serial number in each stub, by the stub's key.
    stubs: BTreeMap<Box<[u8]>, u64>,
    /// The serial numbers that lack an entry, each with the time of its last change.
    incomplete: BTreeMap<u64, u64>,
    /// Those whose stub was deleted or replaced.
    dead: BTreeSet<u64>,
    /// The elements of which the index may have a [previous value](super::fallback), by the stub's
    /// key: the edit that removes it, and since when.
    pub(super) stale: BTreeMap<Box<[u8]>, (Edit, u64)>,
    /// Whether a stub is enough for an element, which is an injected bug.
    pub(super) ignores_gaps: bool,
}

/// The entries of one write.
#[derive(Debug, Default)]
struct Whole {
    stub: Option<(Stub, Entry)>,
    parts: BTreeMap<u32, Entry>,
}

impl Stub {
    pub(super) const fn tag(self) -> [u8; 4] {
        tag(STUB | self.collection.0 as u8)
    }

    pub(super) fn value(self) -> Vec<u8> {
        [self.collection.1, self.serial, self.count, self.name_len].map(u64::to_be_bytes).concat()
    }

    fn of(entry: &Entry) -> Option<Self> {
        let kind = Kind::from_byte(role(entry)? & !STUB)?;
        let numbers: [[u8; 8]; 4] = entry.value().as_chunks().0.try_into().ok()?;
        let [id, serial, count, name_len] = numbers.map(u64::from_be_bytes);
        Some(Self { collection: (kind, id), serial, count, name_len })
    }
}

impl Whole {
    fn is_complete(&self) -> bool {
        self.stub.as_ref().is_some_and(|(stub, _)| stub.count == self.parts.len() as u64)
    }

    /// Returns the edit that sets or removes the element, unless its name is unknown.
    fn edit(&self, sets: bool) -> Option<Edit> {
        let (stub, entry) = self.stub.as_ref()?;
        let join = || Vec::from_iter(self.parts.values().map(Entry::value)).concat();
        let (name, value) = if stub.name_len == 0 {
            (split_element_key(entry.key())?.1.to_vec(), sets.then(join))
        } else {
            let mut name = self.is_complete().then(join)?;
            let len = usize::try_from(stub.name_len).ok().filter(|&len| len <= name.len())?;
            let value = name.split_off(len);
            (name, sets.then_some(value))
        };
        Some(Edit { collection: stub.collection, name, value })
    }
}

impl Parts {
    /// Notes that an entry was set or removed. Returns the effect on a large element, if it `is_wanted`.
    pub(super) fn observe(
        &mut self,
        (entry, is_set): (&Entry, bool),
        is_wanted: bool,
        now: u64,
    ) -> Option<Edit> {
        let (serial, rest) = split_element_key(entry.key())?;
        let role = role(entry);
        if role == Some(PART) {
            let index = u32::from_be_bytes(rest.try_into().ok()?);
            let whole = self.by_serial.entry(serial).or_default();
            whole.parts.insert(index, entry.clone());
            let mut edit = None;
            if let Some((_, stub)) =
                whole.stub.as_ref().filter(|_| is_wanted && whole.is_complete())
            {
                self.stale.remove(stub.key());
                edit = whole.edit(is_set);
                self.stale
                    .extend(edit.take_if(|_| !is_set).map(|it| (stub.key().into(), (it, now))));
            }
            if !is_set {
                whole.parts.remove(&index);
            }
            self.settle(serial, now);
            return edit;
        }
        // An ordinary element simply takes the place of a large one.
        let is_wanted = is_wanted && role.is_some();
        let mut removal = self.stale.remove(entry.key()).map(|(removal, _)| removal);
        if let Some(serial) = self.stubs.remove(entry.key()) {
            let whole = self.by_serial.entry(serial).or_default();
            removal = removal.or_else(|| is_wanted.then(|| whole.edit(false))?);
            whole.stub = None;
            self.dead.insert(serial);
            self.settle(serial, now);
        }
        let Some(stub) = role.filter(|_| is_set).and_then(|_| Stub::of(entry)) else {
            return removal.filter(|_| is_wanted);
        };
        self.stubs.insert(entry.key().into(), stub.serial);
        self.dead.remove(&stub.serial);
        let whole = self.by_serial.entry(stub.serial).or_default();
        whole.stub = Some((stub, entry.clone()));
        let sets = whole.is_complete() || self.ignores_gaps;
        let mut edit = is_wanted.then(|| whole.edit(sets).or(removal)).flatten();
        self.stale.extend(edit.take_if(|_| !sets).map(|it| (entry.key().into(), (it, now))));
        self.settle(stub.serial, now);
        edit
    }

    /// If `entry` replaces a part of a complete large string, returns the stub and its index.
    pub(super) fn replaced_by(&self, entry: &Entry) -> Option<(Stub, u32)> {
        let (serial, rest) = split_element_key(entry.key())?;
        let whole = self.by_serial.get(&serial).filter(|whole| whole.is_complete())?;
        let (stub, index) = (whole.stub.as_ref()?.0, u32::from_be_bytes(rest.try_into().ok()?));
        let is_part = role(entry) == Some(PART) && whole.parts.contains_key(&index);
        (is_part && stub.collection.0 == Kind::LargeString).then_some((stub, index))
    }

    /// Returns the parts of one element that no longer exists, for the caller to delete.
    pub(super) fn take_dead(&mut self) -> Option<impl Iterator<Item = &Entry>> {
        Some(self.by_serial.get(&self.dead.pop_first()?)?.parts.values())
    }

    /// Returns the entries of the writes that have been incomplete since before a time, for the
    /// caller to delete.
    pub(super) fn take_incomplete(&mut self, before: u64) -> Vec<Entry> {
        let mut entries = Vec::new();
        self.incomplete.retain(|serial, since| {
            let Some(whole) = self.by_serial.get(serial).filter(|_| *since < before) else {
                return true;
            };
            entries.extend(whole.stub.iter().map(|it| &it.1).chain(whole.parts.values()).cloned());
            false
        });
        entries
    }

    fn settle(&mut self, serial: u64, now: u64) {
        self.incomplete.remove(&serial);
        let whole = &self.by_serial[&serial];
        if whole.stub.is_none() && whole.parts.is_empty() {
            self.by_serial.remove(&serial);
            self.dead.remove(&serial);
        } else if !whole.is_complete() {
            self.incomplete.insert(serial, now);
        }
    }
}

pub(super) fn part_key(serial: u64, index: u32) -> Vec<u8> {
    [ELEMENT_PREFIX, &serial.to_be_bytes(), &index.to_be_bytes()].concat()
}

/// Returns the role of a stub or part, and `None` for any other entry.
pub(super) fn role(entry: &Entry) -> Option<u8> {
    entry.tags().find_map(|tag| match tag.strip_prefix(TAG_PREFIX)? {
        &[VERSION, role @ STUB..=PART] => Some(role),
        _ => None,
    })
}

const fn tag(role: u8) -> [u8; 4] {
    [TAG_PREFIX[0], TAG_PREFIX[1], VERSION, role]
}
