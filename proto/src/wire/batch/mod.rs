//! Batch encoding: consecutive records in a columnar rkyv archive.
//!
//! A batch is immutable once its origin has numbered it, so every peer logs and serves the same
//! bytes. The columnar layout stores a hash in eight bytes and allows zero-copy reads. Full keys
//! are prefix-compressed against the previous key, and the archive is compressed with LZ4 if that
//! saves at least 10%. Notes follow the archive, and cost nothing when there are none.
//!
//! [`BatchBuilder`] produces a [`Batch`]. The receiver validates it once into a [`Body`], which can
//! be iterated any number of times.

mod body;

use std::slice;
use std::sync::Arc;

use rkyv::api::high::to_bytes_in;
use rkyv::rancor::Failure;
use rkyv::{Archive, Serialize};

pub(crate) use self::body::Body;
use self::body::validate;
pub use self::body::{Records, Run, TextPool};
use crate::clock::hlc::Hlc;
use crate::error::DropReason;
use crate::id::{KeyHash, KeyHasher, Namespace, Seq};
use crate::limits::{BATCH_BYTES_MAX, BATCH_NAMESPACES_MAX, BATCH_RECORDS_MAX, KEY_BYTES_MAX};
use crate::wire::note::{Note, Notes, put_note};
use crate::wire::push::PushRecord;
use crate::wire::record::{Record, RecordKind};
use crate::wire::seal::BodyBuffer;
use crate::wire::value::ValueRecord;

/// Consecutive records of one kind in one namespace, with the same note.
#[derive(Archive, Serialize, Clone, Copy, Debug)]
struct RunHead {
    count: u32,
    namespace: u16,
    kind: u8,
    /// Nonzero if the run's records have texts rather than hashes.
    named: u8,
}

/// The columns of a batch (W-10).
#[derive(Archive, Serialize, Debug, Default)]
struct Columns {
    runs: Vec<RunHead>,
    /// Namespace names separated by spaces, which names cannot contain.
    namespaces: Vec<u8>,
    /// One hash for each record of the runs without texts.
    hashes: Vec<u64>,
    /// For each record with a text, the length of the prefix that it shares with the previous text.
    prefixes: Vec<u8>,
    /// For each record with a text, the number of bytes after the shared prefix.
    suffixes: Vec<u32>,
    /// The suffix bytes, concatenated.
    text: Vec<u8>,
}

/// Minimum archive size for which compression is attempted, in bytes.
const COMPRESS_BYTES_MIN: usize = 128;
/// After an archive of this size has failed to compress, the next few of that size are not tried.
/// Only a busy peer has them, and the attempts would take a fifth of its event loop's time.
const BULK_BYTES_MIN: usize = 4 << 10;
const BULK_SKIPS: u8 = 7;
/// Size of an archive beyond its columns, in bytes: the root, and padding between columns.
const ARCHIVE_OVERHEAD: usize = 72;
const RUN_BYTES: usize = 8;

/// Accumulates records for the next batch.
#[derive(Debug, Default)]
pub(crate) struct BatchBuilder {
    columns: Columns,
    names: Vec<Namespace>,
    last_text: Vec<u8>,
    /// The encoded notes of all runs so far.
    notes: Vec<u8>,
    /// The note of the last run.
    note: Option<Note>,
    /// How many more large archives stay uncompressed.
    skips: u8,
    records: u32,
    bytes: usize,
}

impl BatchBuilder {
    /// Returns the number of records added so far.
    #[must_use]
    pub(crate) const fn len(&self) -> u32 {
        self.records
    }

    /// Returns `true` if no records have been added.
    #[must_use]
    pub(crate) const fn is_empty(&self) -> bool {
        self.records == 0
    }

    /// Returns the current size of the batch before compression, in bytes.
    #[must_use]
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes + ARCHIVE_OVERHEAD
    }

    /// Adds a record if the batch stays within `limit` bytes, and returns whether it was added. The
    /// first record always fits.
    pub(crate) fn push(&mut self, record: &Record<'_>, limit: usize) -> bool {
        self.push_group(slice::from_ref(record), limit)
    }

    /// Like [`push`](Self::push), but adds all records or none.
    ///
    /// Several records form an atomic group with its own run. They must differ only in their keys,
    /// and either all or none must have a text.
    pub(crate) fn push_group(&mut self, records: &[Record<'_>], limit: usize) -> bool {
        let Some(&first) = records.first() else { return true };
        let group_note = (records.len() > 1)
            .then(|| Note { group: true, ..first.note.cloned().unwrap_or_default() });
        let first = Record { note: group_note.as_ref().or(first.note), ..first };
        let Record { kind, namespace, text, note, .. } = first;
        let run = self.columns.runs.last().filter(|_| group_note.is_none());
        // Comparing addresses first avoids reading the name, whose cache line publishers write to
        // when they clone it.
        let is_namespace =
            |name: &Namespace| std::ptr::eq(name.as_str(), namespace.as_str()) || name == namespace;
        let same_run = run.is_some_and(|run| {
            run.kind == kind.to_wire()
                && (run.named != 0) == text.is_some()
                && self.names.get(usize::from(run.namespace)).is_some_and(is_namespace)
                && self.note.as_ref() == note
        });
        let has_namespace = same_run || self.names.contains(namespace);
        let cost_of = |record: &Record<'_>| record.text.map_or(8, |text| 5 + text.len());
        let cost = records.iter().map(cost_of).sum::<usize>()
            + if same_run { 0 } else { RUN_BYTES + note.map_or(0, Note::wire_bytes_max) }
            + if has_namespace { 0 } else { namespace.as_str().len() + 1 };
        let full = self.bytes() + cost > limit
            || self.records as usize + records.len() > BATCH_RECORDS_MAX
            || (!has_namespace && self.names.len() >= BATCH_NAMESPACES_MAX);
        if full && !self.is_empty() {
            return false;
        }
        if !same_run {
            self.start_run(&first);
        }
        let count = u32::try_from(records.len()).expect("invariant: a group fits in a batch");
        if let Some(run) = self.columns.runs.last_mut() {
            run.count += count;
        }
        self.records += count;
        self.bytes += cost;
        for record in records {
            match record.text {
                None => self.columns.hashes.push(record.hash.0),
                Some(text) => self.push_text(text),
            }
        }
        true
    }

    fn start_run(&mut self, &Record { kind, namespace, text, note, .. }: &Record<'_>) {
        let index = self.names.iter().position(|name| name == namespace).unwrap_or_else(|| {
            self.names.push(namespace.clone());
            if self.names.len() > 1 {
                self.columns.namespaces.push(b' ');
            }
            self.columns.namespaces.extend_from_slice(namespace.as_str().as_bytes());
            self.names.len() - 1
        });
        let namespace =
            u16::try_from(index).expect("invariant: at most BATCH_NAMESPACES_MAX names");
        self.columns.runs.push(RunHead {
            count: 0,
            namespace,
            kind: kind.to_wire(),
            named: u8::from(text.is_some()),
        });
        if let Some(note) = note {
            let run = (self.columns.runs.len() - 1, kind == RecordKind::Value);
            put_note(run, note, &mut self.notes);
        }
        self.note = note.cloned();
    }

    fn push_text(&mut self, text: &[u8]) {
        debug_assert!(text.len() <= KEY_BYTES_MAX, "the caller must reject oversized texts");
        let shared = self.last_text.iter().zip(text).take(255).take_while(|(a, b)| a == b).count();
        let prefix = u8::try_from(shared).expect("invariant: at most 255 bytes are compared");
        let suffix =
            u32::try_from(text.len() - shared).expect("invariant: texts are at most 64 KiB");
        self.columns.prefixes.push(prefix);
        self.columns.suffixes.push(suffix);
        self.columns.text.extend_from_slice(&text[shared..]);
        self.bytes -= shared;
        self.last_text.clear();
        self.last_text.extend_from_slice(&text[..text.len().min(255)]);
    }

    /// Finishes the batch with the sequence numbers `first..first + len()`, and resets the builder.
    pub(crate) fn finish(&mut self, first: Seq, base: Hlc) -> Batch {
        let capacity = self.bytes();
        let archive = to_bytes_in::<_, Failure>(&self.columns, BodyBuffer::with_capacity(capacity))
            .expect("invariant: serializing plain columns to memory cannot fail");
        let has_texts = !self.columns.text.is_empty();
        let raw_len = u32::try_from(archive.len()).expect("invariant: a batch is far below 4 GiB");
        let is_bulk = archive.len() >= BULK_BYTES_MIN;
        let is_tried = has_texts && !(is_bulk && self.skips > 0);
        let compressed = is_tried.then(|| compress(&archive)).flatten();
        if is_bulk && compressed.is_none() {
            self.skips = self.skips.checked_sub(1).unwrap_or(BULK_SKIPS);
        }
        let (mut wire, lz4) = match compressed {
            Some(compressed) => (compressed, true),
            None => (archive, false),
        };
        let has_notes = !self.notes.is_empty();
        if has_notes {
            let notes_offset = u32::try_from(wire.len())
                .expect("invariant: the encoded batch is no larger than the archive");
            wire.extend_from_slice(&self.notes);
            wire.extend_from_slice(&notes_offset.to_le_bytes());
        }
        let form = Form { lz4, noted: has_notes };
        let batch = Batch { first, count: self.records, base, raw_len, form, wire: Arc::new(wire) };
        let Columns { runs, namespaces, hashes, prefixes, suffixes, text } = &mut self.columns;
        runs.clear();
        namespaces.clear();
        hashes.clear();
        prefixes.clear();
        suffixes.clear();
        text.clear();
        self.names.clear();
        self.last_text.clear();
        self.notes.clear();
        self.note = None;
        self.records = 0;
        self.bytes = 0;
        batch
    }
}

/// Compresses an archive. Returns `None` unless that saves at least 10% (W-13).
fn compress(archive: &BodyBuffer) -> Option<BodyBuffer> {
    if archive.len() < COMPRESS_BYTES_MIN {
        return None;
    }
    let compressed = lz4_flex::block::compress(archive);
    if compressed.len() > archive.len() - archive.len() / 10 {
        return None;
    }
    let mut aligned = BodyBuffer::with_capacity(compressed.len());
    aligned.extend_from_slice(&compressed);
    Some(aligned)
}

/// Buffers that [`Batch::with_keys_hashed`] reuses, because a full log compacts every batch.
#[derive(Debug, Default)]
pub(crate) struct Scratch {
    builder: BatchBuilder,
    pool: TextPool,
    stripped: Vec<u8>,
}

/// The encoding flags of a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Form {
    /// Whether the archive is an LZ4 block.
    pub lz4: bool,
    /// Whether notes follow the archive. The last four bytes then hold their offset.
    pub noted: bool,
}

/// An encoded, numbered batch, as stored in logs and sent in packets.
#[derive(Clone, Debug)]
pub struct Batch {
    /// The sequence number of the first record.
    pub first: Seq,
    /// The number of records, at least 1.
    pub count: u32,
    /// The timestamp of all its records.
    pub base: Hlc,
    /// The size of the archive before compression, in bytes.
    pub raw_len: u32,
    /// The encoding of `wire`.
    pub form: Form,
    /// The encoded bytes.
    pub wire: Arc<BodyBuffer>,
}

impl Batch {
    /// Returns the sequence number of the last record.
    #[must_use]
    pub const fn last(&self) -> Seq {
        Seq(self.first.0 + self.count as u64 - 1)
    }

    /// Decompresses the batch if necessary, and validates it.
    ///
    /// # Errors
    /// Returns [`DropReason::BadBatch`] if the batch is malformed.
    pub fn open(&self) -> Result<Body, DropReason> {
        self.decode().ok_or(DropReason::BadBatch)
    }

    fn decode(&self) -> Option<Body> {
        let body = self.reopen()?;
        let columns = body.columns()?;
        validate(columns, self.count)?;
        body.notes.validate(columns.runs.len())?;
        Some(body)
    }

    /// Returns a compacted copy of the batch, with full keys replaced by their hashes and values
    /// removed. Caches invalidate the same entries for it, and replicas detect that a value is
    /// missing.
    ///
    /// Returns `None` if that saves less than half, or if the batch has a record kind that this
    /// version does not know.
    pub(crate) fn with_keys_hashed(
        &self,
        hasher: &KeyHasher,
        scratch: &mut Scratch,
    ) -> Option<Self> {
        let body = self.reopen()?;
        let is_known =
            |run: &ArchivedRunHead| RecordKind::from_wire(run.kind).to_wire() == run.kind;
        body.columns()?.runs.iter().all(is_known).then_some(())?;
        let Scratch { builder, pool, stripped } = scratch;
        body.for_each_run_in(pool, |&Run { namespace, kind, ref note, ref records }| {
            let Ok(namespace) = Namespace::new(namespace) else { return };
            let key = Record { kind, note: note.as_ref(), ..Record::key(&namespace, KeyHash(0)) };
            match records {
                Records::Texts(texts) if kind == RecordKind::Push => {
                    texts.iter().for_each(|text| {
                        let record = match PushRecord::read(text) {
                            Some(PushRecord { key: pushed_key, .. }) => Record {
                                kind: RecordKind::Key,
                                hash: hasher.hash(pushed_key),
                                ..key
                            },
                            None => Record { text: Some(text), ..key },
                        };
                        builder.push(&record, usize::MAX);
                    })
                }
                Records::Texts(texts) if kind.needs_text() => texts.iter().for_each(|text| {
                    let is_stripped =
                        kind == RecordKind::Value && ValueRecord::strip_value(text, stripped);
                    let text = if is_stripped { &*stripped } else { text };
                    builder.push(&Record { text: Some(text), ..key }, usize::MAX);
                }),
                keys => keys.for_each_hash(hasher, |hash| {
                    builder.push(&Record { hash, ..key }, usize::MAX);
                }),
            }
        });
        let compacted = builder.finish(self.first, self.base);
        (compacted.count == self.count && compacted.wire.len() * 2 <= self.wire.len())
            .then_some(compacted)
    }

    /// Decompresses a batch that [`open`](Self::open) has already validated, skipping validation.
    /// Iterating over a body that was never validated may panic.
    pub(crate) fn reopen(&self) -> Option<Body> {
        let raw_len = usize::try_from(self.raw_len).ok().filter(|&len| len <= BATCH_BYTES_MAX)?;
        let (encoded, notes) = if self.form.noted {
            let (rest, notes_offset) = self.wire.split_last_chunk::<4>()?;
            let (encoded, notes) =
                rest.split_at_checked(u32::from_le_bytes(*notes_offset) as usize)?;
            (encoded, Notes::new(notes.into()))
        } else {
            (&self.wire[..], Notes::default())
        };
        let len = if self.form.lz4 { raw_len } else { encoded.len() };
        let archive = if self.form.lz4 {
            let mut raw = BodyBuffer::with_capacity(raw_len);
            raw.resize(raw_len, 0);
            (lz4_flex::block::decompress_into(encoded, &mut raw).ok()? == raw_len).then_some(())?;
            Arc::new(raw)
        } else {
            Arc::clone(&self.wire)
        };
        Some(Body { archive, len, notes })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::id::{Label, PeerId};
    use crate::wire::note::{Priority, Targets};

    fn ns(name: &str) -> Namespace {
        Namespace::new(name).unwrap()
    }

    fn key(namespace: &Namespace, hash: u64) -> Record<'_> {
        Record::key(namespace, KeyHash(hash))
    }

    fn named<'a>(namespace: &'a Namespace, text: &'a [u8]) -> Record<'a> {
        Record { text: Some(text), ..key(namespace, 0) }
    }

    type Flat = Vec<(String, RecordKind, Option<Note>, Option<Vec<u8>>, u64)>;

    fn flatten(body: &Body) -> Flat {
        let mut out = Vec::new();
        body.for_each_run(|Run { namespace, kind, note, records }| {
            let mut add =
                |text, hash| out.push((namespace.to_owned(), kind, note.clone(), text, hash));
            match records {
                Records::Hashes(run) => run.hashes.iter().for_each(|h| add(None, h.to_native())),
                Records::Texts(texts) => texts.into_iter().for_each(|text| add(Some(text), 0)),
            }
        });
        out
    }

    #[test]
    fn hashed_record_costs_little_more_than_eight_bytes() {
        let mut builder = BatchBuilder::default();
        let users = ns("users");
        let mut n = 0_u64;
        while builder.push(&key(&users, n), 1_336) {
            n += 1;
        }
        let batch = builder.finish(Seq(1), Hlc(0));
        assert!(batch.wire.len() <= 1_336, "{} bytes", batch.wire.len());
        assert!(n >= 155, "only {n} records fit");
        assert!(builder.is_empty());
    }

    #[test]
    fn only_values_carry_the_regions_part_that_old_gateways_skip() {
        let (users, regions) = (ns("users"), Some([Label::new("eu").unwrap()].into()));
        let note = Note { regions, ..Note::default() };
        let has_part_12 = |kind| {
            let mut builder = BatchBuilder::default();
            assert!(
                builder.push(&Record { kind, note: Some(&note), ..named(&users, b"k") }, 1_000)
            );
            builder.notes.ends_with(b"\x0c\0\0\x02\0eu")
        };
        assert_eq!([RecordKind::Value, RecordKind::Key].map(has_part_12), [true, false]);
    }

    #[test]
    fn similar_keys_compress_to_under_a_third() {
        let mut builder = BatchBuilder::default();
        let users = ns("users");
        let mut raw = 0;
        for n in 0..1_000_u64 {
            let text = format!("user:{:010}", n * 37);
            raw += text.len();
            assert!(builder.push(&named(&users, text.as_bytes()), 1 << 20));
        }
        let batch = builder.finish(Seq(1), Hlc(0));
        assert!(batch.form.lz4);
        assert!(batch.wire.len() * 10 < raw * 3, "{} of {raw} bytes", batch.wire.len());
        assert_eq!(flatten(&batch.open().unwrap()).len(), 1_000);
    }

    #[test]
    fn maximum_size_key_fits_in_its_own_batch() {
        let mut builder = BatchBuilder::default();
        let (a, text) = (ns("a"), vec![7_u8; KEY_BYTES_MAX]);
        assert!(builder.push(&named(&a, &text), 1_000));
        assert!(!builder.push(&named(&a, b"k"), 1_000));
        let batch = builder.finish(Seq(1), Hlc(0));
        assert_eq!(flatten(&batch.open().unwrap())[0].3.as_deref(), Some(&*text));
    }

    #[test]
    fn pooled_walk_restores_prefixes_across_runs_and_batches() {
        let [users, pages] = ["users", "pages"].map(|name| Namespace::new(name).unwrap());
        let long = [b'k'; 600];
        let keys: [(&Namespace, &[u8]); 5] = [
            (&users, &long),
            (&pages, &long[..300]),
            (&pages, b"key"),
            (&users, b"keys"),
            (&users, b""),
        ];
        let mut pool = TextPool::default();
        for skipped in 0..keys.len() {
            let mut builder = BatchBuilder::default();
            for &(namespace, key) in &keys[skipped..] {
                let record = Record { text: Some(key), ..Record::key(namespace, KeyHash(0)) };
                assert!(builder.push(&record, usize::MAX));
            }
            let mut found = Vec::new();
            builder.finish(Seq(1), Hlc(0)).open().unwrap().for_each_run_in(&mut pool, |run| {
                let Records::Texts(texts) = &run.records else { panic!("expected texts") };
                found.extend_from_slice(texts);
            });
            assert!(found.iter().eq(keys[skipped..].iter().map(|(_, key)| key)));
        }
    }

    #[test]
    fn with_keys_hashed_replaces_keys_and_preserves_other_records() {
        let (users, pages) = (ns("users"), ns("pages"));
        let long: Vec<u8> = (0..500).map(|n| crate::rng::mix(n).to_le_bytes()[0]).collect();
        let hasher = crate::id::ClusterName::new("test").unwrap().key_hasher();
        let note = Note { reason: Some("moved".into()), ..Note::default() };
        let records = [
            key(&users, 7),
            Record { kind: RecordKind::Cascade, note: Some(&note), ..named(&users, &long) },
            Record { kind: RecordKind::Tag, ..named(&pages, b"front") },
            Record { kind: RecordKind::Message, ..named(&pages, b"\x04\0homenews") },
            Record { kind: RecordKind::Namespace, ..key(&pages, 0) },
            named(&pages, &long),
        ];
        let batch = |unknown: bool| {
            let mut builder = BatchBuilder::default();
            assert!(records.iter().all(|record| builder.push(record, 1 << 20)));
            if unknown {
                builder.columns.runs[0].kind = u8::try_from(RecordKind::ALL.len()).unwrap();
            }
            builder.finish(Seq(3), Hlc(4))
        };
        let compacted = batch(false)
            .with_keys_hashed(&hasher, &mut Scratch::default())
            .expect("hashing the keys saves more than half");
        assert_eq!((compacted.first, compacted.count, compacted.base), (Seq(3), 6, Hlc(4)));
        let hash = hasher.hash(&long).0;
        let want = |record: &Record<'_>| {
            let (name, note) = (record.namespace.to_string(), record.note.cloned());
            match record.text.filter(|_| record.kind.needs_text()) {
                Some(text) => (name, record.kind, note, Some(text.to_vec()), 0),
                None if record.text.is_some() => (name, record.kind, note, None, hash),
                None => (name, record.kind, note, None, record.hash.0),
            }
        };
        assert_eq!(flatten(&compacted.open().unwrap()), records.each_ref().map(want));
        assert!(
            compacted.with_keys_hashed(&hasher, &mut Scratch::default()).is_none(),
            "a compacted batch cannot shrink further"
        );
        assert!(
            batch(true).with_keys_hashed(&hasher, &mut Scratch::default()).is_none(),
            "unknown record kinds must not be re-encoded"
        );
    }

    #[test]
    fn w10_group_is_never_split_and_has_its_own_run() {
        let users = ns("users");
        let group: Vec<_> = (10..14).map(|hash| key(&users, hash)).collect();
        let mut builder = BatchBuilder::default();
        assert!(builder.push(&key(&users, 1), 4_000));
        let limit_for_three = builder.bytes() + RUN_BYTES + Note::default().wire_bytes_max() + 24;
        assert!(!builder.push_group(&group, limit_for_three));
        assert_eq!(builder.len(), 1, "a rejected group must add no records");
        assert!(builder.push_group(&group, 4_000) && builder.push_group(&group, 4_000));
        assert!(builder.push(&key(&users, 2), 4_000));
        let mut runs = Vec::new();
        builder.finish(Seq(1), Hlc(0)).open().unwrap().for_each_run(|run| {
            runs.push((run.note.is_some_and(|note| note.group), run.records.len()));
        });
        assert_eq!(runs, [(false, 1), (true, 4), (true, 4), (false, 1)]);
    }

    #[test]
    fn decompression_bomb_is_rejected_before_allocation() {
        let mut batch = BatchBuilder::default().finish_with_one_key();
        batch.raw_len = u32::MAX;
        batch.form.lz4 = true;
        assert_eq!(batch.open().map(|_| ()), Err(DropReason::BadBatch));
    }

    impl BatchBuilder {
        fn finish_with_one_key(mut self) -> Batch {
            self.push(&key(&ns("a"), 1), 1_000);
            self.finish(Seq(1), Hlc(0))
        }
    }

    proptest! {
        #[test]
        fn batch_round_trips(
            records in prop::collection::vec(
                (0_usize..3, 0..RecordKind::ALL.len(), 0_usize..4, prop::option::of(prop::collection::vec(any::<u8>(), 0..40)), any::<u64>()),
                1..200,
            ),
        ) {
            let names = [ns("users"), ns("a"), ns("orders/eu")];
            let notes = [
                None,
                Some(Note { reason: Some("price change".into()), ..Note::default() }),
                Some(Note { reason: Some("sold out".into()), soft: true, ..Note::default() }),
                Some(Note {
                    urgent: true,
                    priority: Priority::High,
                    targets: Some(Arc::new(Targets {
                        peers: vec![PeerId(7), PeerId(u64::MAX)],
                        zones: ["a", "b/c"].map(|zone| Label::new(zone).unwrap()).into(),
                    })),
                    ..Note::default()
                }),
            ];
            let mut builder = BatchBuilder::default();
            let mut want: Flat = Vec::new();
            for (name, kind, note, text, hash) in records {
                let (kind, note) = (RecordKind::ALL[kind], &notes[note]);
                let text = if kind.needs_text() { Some(text.unwrap_or_default()) } else { text };
                let record = Record {
                    kind,
                    namespace: &names[name],
                    hash: KeyHash(hash),
                    text: text.as_deref(),
                    note: note.as_ref(),
                };
                prop_assert!(builder.push(&record, 1 << 20));
                let hash = if text.is_some() { 0 } else { hash };
                want.push((names[name].to_string(), kind, note.clone(), text, hash));
            }
            let estimate = builder.bytes();
            let batch = builder.finish(Seq(9), Hlc(3));
            let bytes = if batch.form.lz4 { batch.raw_len as usize } else { batch.wire.len() };
            prop_assert!(bytes <= estimate, "{} > {}", bytes, estimate);
            prop_assert_eq!(batch.last().0, 9 + want.len() as u64 - 1);
            let body = batch.open().unwrap();
            let urgent = want.iter().any(|(_, _, note, ..)| note.as_ref().is_some_and(|n| n.urgent));
            prop_assert_eq!(body.is_urgent(), urgent);
            prop_assert_eq!(flatten(&body), want);
        }

        #[test]
        fn w11_arbitrary_bytes_are_rejected_or_readable(bytes in prop::collection::vec(any::<u8>(), 0..400), count in 0_u32..50, lz4: bool, noted: bool) {
            let mut wire = BodyBuffer::new();
            wire.extend_from_slice(&bytes);
            let raw_len = if lz4 { 300 } else { u32::try_from(bytes.len()).unwrap() };
            let form = Form { lz4, noted };
            let batch = Batch { first: Seq(1), count, base: Hlc(0), raw_len, form, wire: Arc::new(wire) };
            if let Ok(body) = batch.open() {
                flatten(&body);
            }
        }

        #[test]
        fn w11_corrupted_archive_is_rejected_or_readable(at in 0_usize..2_000, bit in 0_u8..8) {
            let mut builder = BatchBuilder::default();
            let users = ns("users");
            for n in 0..20_u64 {
                let text = format!("key-{n}");
                let note = Note { reason: Some(text.as_str().into()), urgent: true, ..Note::default() };
                let noted = Record { note: Some(&note), ..named(&users, text.as_bytes()) };
                builder.push(&if n % 2 == 0 { noted } else { key(&users, n) }, 4_000);
            }
            let mut batch = builder.finish(Seq(1), Hlc(0));
            let mut wire = (*batch.wire).clone();
            let at = at % wire.len();
            wire[at] ^= 1 << bit;
            batch.wire = Arc::new(wire);
            if let Ok(body) = batch.open() {
                flatten(&body);
            }
        }
    }
}
