//! The keys of writes in flight, which a peer invalidates if it leaves before they end.
//!
//! `process::exit` runs no destructors, so such a write may have committed and will never publish.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use weft_proto::id::KeyHash;
use weft_proto::wire::note::Note;
use weft_proto::wire::record::RecordKind;

use super::Registry;
use crate::publish::Outgoing;

/// The reason of a record that cascades only because its write might still do so. Peers
/// recognise it by this text, and do not conclude that the application uses dependencies.
pub(crate) const OPEN_WRITE_REASON: &str = "the writer left during a write";
/// Enough for about a thousand concurrent writes to one cache, in 16 KiB.
const CELLS: usize = 2_048;
/// The cells that a write tries, which bounds its cost in a full table.
const PROBES_MAX: usize = 32;

/// The key hashes of one cache's open writes. Relaxed ordering is enough, because a leaving peer
/// reads them half a second after it has refused new writes.
#[derive(Default)]
pub(crate) struct OpenWrites {
    /// Zero is free.
    cells: OnceLock<Box<[AtomicU64]>>,
    /// The number of writes that found no cell, for which the whole namespace is invalidated.
    unlisted: AtomicUsize,
}

/// The cell of an open write, if it found one.
pub(crate) struct Listed(Option<usize>);

impl OpenWrites {
    #[inline]
    pub(crate) fn add(&self, KeyHash(hash): KeyHash) -> Listed {
        let cells = self.cells.get_or_init(|| (0..CELLS).map(|_| AtomicU64::new(0)).collect());
        // Truncation only selects the first cell.
        let mut probes = (0..PROBES_MAX).map(|step| (hash as usize).wrapping_add(step) % CELLS);
        let index = probes
            .find(|&at| hash != 0 && cells[at].compare_exchange(0, hash, Relaxed, Relaxed).is_ok());
        if index.is_none() {
            self.unlisted.fetch_add(1, Relaxed);
        }
        Listed(index)
    }

    #[inline]
    pub(crate) fn remove(&self, listed: &Listed) {
        match listed.0.zip(self.cells.get()) {
            Some((index, cells)) => cells[index].store(0, Relaxed),
            None => _ = self.unlisted.fetch_sub(1, Relaxed),
        }
    }
}

impl Registry {
    /// Returns records that cover all open writes, whatever their options, and held invalidations.
    pub(crate) fn records_for_open_writes(&self) -> Vec<Outgoing> {
        let mut records = self.held_records();
        for (name, cache) in self.caches() {
            let (open, Ok(namespace)) = (cache.open_writes(), self.namespace(name.as_str())) else {
                continue;
            };
            let note = Note { reason: Some(OPEN_WRITE_REASON.into()), ..Note::default() };
            let note = self.scopes.for_one(name.as_str(), None, Some(note.into()));
            let record =
                |kind| Outgoing { note: note.clone(), ..namespace.broad_record(kind, None) };
            if open.unlisted.load(Relaxed) > 0 {
                records.push(record(RecordKind::Namespace));
                continue;
            }
            let hashes = open.cells.get().into_iter().flatten().map(|cell| cell.load(Relaxed));
            let hashes = hashes.filter(|&hash| hash != 0).map(KeyHash);
            records.extend(hashes.map(|hash| Outgoing { hash, ..record(RecordKind::Cascade) }));
        }
        // Their order is unknown, so a second pass puts each outer cache after its inner one.
        records.extend_from_within(..);
        records
    }
}
