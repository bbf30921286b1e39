//! Validation of received batches, and zero-copy iteration over their runs of records.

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
pub(super) fn check(columns: &ArchivedColumns, count: u32) -> Option<()> {
    let names = columns.namespaces.as_slice();
    let mut names_seen = 0;
    for name in names.split(|&b| b == b' ') {
        names_seen += 1;
        let valid = !name.is_empty()
            && name.len() <= NAMESPACE_BYTES_MAX
            && name.iter().all(u8::is_ascii_graphic);
        (valid && names_seen <= BATCH_NAMESPACES_MAX).then_some(())?;
    }
    let (mut hashed, mut named) = (0_usize, 0_usize);
    for run in columns.runs.iter() {
        let records = usize::try_from(run.count.to_native()).ok()?;
        let in_range = records > 0 && usize::from(run.namespace.to_native()) < names_seen;
        let has_text = run.named != 0 || !RecordKind::from_wire(run.kind).needs_text();
        (in_range && has_text).then_some(())?;
        let sum = if run.named == 0 { &mut hashed } else { &mut named };
        *sum = sum.checked_add(records).filter(|&n| n <= BATCH_RECORDS_MAX)?;
    }
    let agree = hashed + named == usize::try_from(count).ok()?
        && hashed == columns.hashes.len()
        && named == columns.prefixes.len()
        && named == columns.suffixes.len()
        && count > 0;
    agree.then_some(())?;
    let (mut text, mut last) = (0_usize, 0_usize);
    for (prefix, suffix) in columns.prefixes.iter().zip(columns.suffixes.iter()) {
        let (prefix, suffix) = (usize::from(*prefix), usize::try_from(suffix.to_native()).ok()?);
        let len = prefix.checked_add(suffix).filter(|&n| n <= KEY_BYTES_MAX)?;
        (prefix <= last).then_some(())?;
        last = len;
        text += suffix;
    }
    (text == columns.text.len()).then_some(())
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
        let columns = self.columns().expect("invariant: the body was validated");
        let names = |index: usize| {
            let name = columns.namespaces.as_slice().split(|&b| b == b' ').nth(index);
            let name = name.expect("invariant: namespace indices were validated");
            std::str::from_utf8(name).expect("invariant: namespace names were validated as ASCII")
        };
        let (mut hashed, mut named) = (0, 0);
        let mut texts = TextCursor { columns, at: 0, text: 0, last: Vec::new() };
        let mut notes = self.notes.iter();
        for (number, run) in columns.runs.iter().enumerate() {
            let count = run.count.to_native() as usize;
            let records = if run.named == 0 {
                let hashes = &columns.hashes.as_slice()[hashed..hashed + count];
                hashed += count;
                Records::Hashes(Hashes { hashes })
            } else {
                named += count;
                let mut run_texts = Vec::with_capacity(count);
                while texts.at < named {
                    run_texts.push(texts.next_text());
                }
                Records::Texts(run_texts)
            };
            visit(Run {
                namespace: names(usize::from(run.namespace.to_native())),
                kind: RecordKind::from_wire(run.kind),
                note: notes.of(number),
                records,
            });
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

struct TextCursor<'a> {
    columns: &'a ArchivedColumns,
    at: usize,
    text: usize,
    last: Vec<u8>,
}

impl TextCursor<'_> {
    fn next_text(&mut self) -> Vec<u8> {
        let suffix = self.columns.suffixes[self.at].to_native() as usize;
        self.last.truncate(usize::from(self.columns.prefixes[self.at]));
        self.last.extend_from_slice(&self.columns.text.as_slice()[self.text..self.text + suffix]);
        self.at += 1;
        self.text += suffix;
        self.last.clone()
    }
}
