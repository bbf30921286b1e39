//! Validation of received batches, and zero-copy iteration over their runs of records.

use std::mem;
use std::sync::Arc;

use rkyv::api::high::access;
use rkyv::rancor::Failure;

use super::ArchivedColumns;
use crate::id::{KeyHash, KeyHasher};
use crate::limits::{BATCH_NAMESPACES_MAX, BATCH_RECORDS_MAX, KEY_BYTES_MAX, NAMESPACE_BYTES_MAX};
use crate::wire::note::{Note, Notes};
use crate::wire::record::RecordKind;
use crate::wire::seal::BodyBuffer;

/// Validates the columns against W-11, which [`Body`] relies on. Returns `None` if a check fails.
pub(super) fn validate(columns: &ArchivedColumns, count: u32) -> Option<()> {
    let names = columns.namespaces.as_slice();
    let mut name_count = 0;
    for name in names.split(|&b| b == b' ') {
        name_count += 1;
        let valid = !name.is_empty()
            && name.len() <= NAMESPACE_BYTES_MAX
            && name.iter().all(u8::is_ascii_graphic);
        (valid && name_count <= BATCH_NAMESPACES_MAX).then_some(())?;
    }
    let (mut hash_count, mut text_count) = (0_usize, 0_usize);
    for run in columns.runs.iter() {
        let records = usize::try_from(run.count.to_native()).ok()?;
        let in_range = records > 0 && usize::from(run.namespace.to_native()) < name_count;
        let has_text = run.named != 0 || !RecordKind::from_wire(run.kind).needs_text();
        (in_range && has_text).then_some(())?;
        let sum = if run.named == 0 { &mut hash_count } else { &mut text_count };
        *sum = sum.checked_add(records).filter(|&n| n <= BATCH_RECORDS_MAX)?;
    }
    let is_consistent = hash_count + text_count == usize::try_from(count).ok()?
        && hash_count == columns.hashes.len()
        && text_count == columns.prefixes.len()
        && text_count == columns.suffixes.len()
        && count > 0;
    is_consistent.then_some(())?;
    let (mut text_len, mut previous_len) = (0_usize, 0_usize);
    for (prefix, suffix) in columns.prefixes.iter().zip(columns.suffixes.iter()) {
        let (prefix, suffix) = (usize::from(*prefix), usize::try_from(suffix.to_native()).ok()?);
        let len = prefix.checked_add(suffix).filter(|&n| n <= KEY_BYTES_MAX)?;
        (prefix <= previous_len).then_some(())?;
        previous_len = len;
        text_len += suffix;
    }
    (text_len == columns.text.len()).then_some(())
}

/// The records of a validated batch.
#[derive(Clone, Debug)]
pub struct Body {
    pub(super) archive: Arc<BodyBuffer>,
    /// Length of the archive, in bytes. Notes may follow it in the same buffer.
    pub(super) len: usize,
    pub(super) notes: Notes,
}

/// Consecutive records of one kind in one namespace, with the same note.
#[derive(Clone, Debug)]
pub struct Run<'a> {
    /// The namespace's name.
    pub namespace: &'a str,
    /// The kind of the records.
    pub kind: RecordKind,
    /// Optional metadata, such as priority and targets.
    pub note: Option<Note>,
    /// The records' hashes or texts.
    pub records: Records<'a>,
}

impl Run<'_> {
    /// Returns `true` if the records invalidate nothing. See [`Note::is_pending`].
    #[inline]
    #[must_use]
    pub fn is_pending(&self) -> bool {
        self.note.as_ref().is_some_and(Note::is_pending)
    }
}

impl Body {
    pub(super) fn columns(&self) -> Option<&ArchivedColumns> {
        access::<ArchivedColumns, Failure>(&self.archive[..self.len]).ok()
    }

    /// Returns the size of the archive in memory, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.archive.len()
    }

    /// Returns `true` if the origin is waiting for acknowledgements of this batch (W-10).
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        self.notes.is_urgent()
    }

    /// Calls `visit` with each run, in order.
    pub fn for_each_run<'a>(&'a self, mut visit: impl FnMut(Run<'a>)) {
        self.walk(&mut TextPool::default(), |run, _| visit(run));
    }

    /// Like [`for_each_run`](Self::for_each_run), but lends each run and returns the buffers of its
    /// texts to `pool`, so that a caller that keeps the pool does not allocate for each record.
    pub fn for_each_run_in<'a>(&'a self, pool: &mut TextPool, mut visit: impl FnMut(&Run<'a>)) {
        self.walk(pool, |run, pool| {
            visit(&run);
            if let Records::Texts(texts) = run.records {
                pool.recycle(texts);
            }
        });
    }

    fn walk<'a>(&'a self, pool: &mut TextPool, mut visit: impl FnMut(Run<'a>, &mut TextPool)) {
        let columns = self.columns().expect("invariant: the body was validated");
        let names = |index: usize| {
            let name = columns.namespaces.as_slice().split(|&b| b == b' ').nth(index);
            let name = name.expect("invariant: namespace indices were validated");
            std::str::from_utf8(name).expect("invariant: namespace names were validated as ASCII")
        };
        let mut hash_count = 0;
        let mut texts = TextCursor { columns, index: 0, offset: 0, prefix: Vec::new() };
        let mut notes = self.notes.iter();
        for (run_index, run) in columns.runs.iter().enumerate() {
            let count = run.count.to_native() as usize;
            let records = if run.named == 0 {
                let hashes = &columns.hashes.as_slice()[hash_count..hash_count + count];
                hash_count += count;
                Records::Hashes(Hashes { hashes })
            } else {
                Records::Texts(texts.take(count, pool))
            };
            let run = Run {
                namespace: names(usize::from(run.namespace.to_native())),
                kind: RecordKind::from_wire(run.kind),
                note: notes.note_for(run_index),
                records,
            };
            visit(run, pool);
        }
    }
}

/// The records of one run.
#[derive(Clone, Debug)]
pub enum Records<'a> {
    /// Key hashes only.
    Hashes(Hashes<'a>),
    /// Full keys, tags, prefixes or patterns. The reader computes any hashes it needs.
    Texts(Vec<Vec<u8>>),
}

impl Records<'_> {
    /// Returns the number of records in the run.
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Self::Hashes(run) => run.hashes.len(),
            Self::Texts(texts) => texts.len(),
        }
    }

    /// Returns `true` if the run is empty, which is never the case in a validated batch.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Calls `visit` with the hash of each record.
    pub fn for_each_hash(&self, hasher: &KeyHasher, mut visit: impl FnMut(KeyHash)) {
        match self {
            Self::Hashes(run) => {
                run.hashes.iter().for_each(|hash| visit(KeyHash(hash.to_native())))
            }
            Self::Texts(texts) => texts.iter().for_each(|text| visit(hasher.hash(text))),
        }
    }

    /// Appends the hash of each record.
    pub fn hashes_into(&self, hasher: &KeyHasher, out: &mut Vec<u64>) {
        match self {
            Self::Hashes(run) => out.extend(run.hashes.iter().map(|hash| hash.to_native())),
            Self::Texts(texts) => out.extend(texts.iter().map(|text| hasher.hash(text).0)),
        }
    }
}

/// A column of hashes, read in place.
#[derive(Clone, Copy, Debug)]
pub struct Hashes<'a> {
    pub(super) hashes: &'a [rkyv::rend::u64_le],
}

/// Spare buffers for [`Body::for_each_run_in`].
///
/// A pool keeps at most [`BATCH_RECORDS_MAX`] buffers of up to 512 bytes each.
#[derive(Debug, Default)]
pub struct TextPool {
    list: Vec<Vec<u8>>,
    buffers: Vec<Vec<u8>>,
}

impl TextPool {
    /// Beyond this size, copying a text costs more than allocating for it.
    const BUFFER_BYTES_MAX: usize = 512;

    fn recycle(&mut self, mut texts: Vec<Vec<u8>>) {
        self.buffers
            .extend(texts.drain(..).filter(|text| text.capacity() <= Self::BUFFER_BYTES_MAX));
        self.list = texts;
    }
}

/// Expands prefix-compressed texts in order.
struct TextCursor<'a> {
    columns: &'a ArchivedColumns,
    index: usize,
    offset: usize,
    /// The bytes that the next text shares with the last one of the previous run.
    prefix: Vec<u8>,
}

impl TextCursor<'_> {
    fn take(&mut self, count: usize, pool: &mut TextPool) -> Vec<Vec<u8>> {
        let ArchivedColumns { prefixes, suffixes, text, .. } = self.columns;
        let mut texts = mem::take(&mut pool.list);
        texts.reserve(count);
        for index in self.index..self.index + count {
            let prefix = &texts.last().unwrap_or(&self.prefix)[..usize::from(prefixes[index])];
            let suffix = &text[self.offset..][..suffixes[index].to_native() as usize];
            self.offset += suffix.len();
            let mut buffer = pool.buffers.pop().unwrap_or_default();
            buffer.clear();
            buffer.reserve_exact(prefix.len() + suffix.len());
            buffer.extend_from_slice(prefix);
            buffer.extend_from_slice(suffix);
            texts.push(buffer);
        }
        self.index += count;
        if let (Some(last), Some(&shared)) = (texts.last(), prefixes.get(self.index)) {
            self.prefix.clear();
            self.prefix.extend_from_slice(&last[..usize::from(shared)]);
        }
        texts
    }
}
