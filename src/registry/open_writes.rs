//! The keys of writes in flight.
//!
//! A load of such a key may read the write's uncommitted row, so it is kept from other callers. A
//! peer that leaves invalidates the keys: `process::exit` runs no destructors, so such a write may
//! have committed and will never publish.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize};

use weft_proto::id::KeyHash;
use weft_proto::wire::note::Note;
use weft_proto::wire::record::RecordKind;

use super::Registry;
use crate::bugs::StalenessBug;
use crate::publish::Outgoing;
use crate::reserved::OPEN_WRITE_REASON;
use crate::runtime::current_task;

/// Enough for about a thousand concurrent writes to one cache, in 32 KiB.
const CELLS: usize = 2_048;
/// The cells that a write tries, which bounds its cost in a full table.
const PROBES_MAX: u8 = 32;

/// Set in the state of a write that is not published.
const LOCAL: u32 = 1;
/// Set once a loaded value of the key may have been cached.
const FILLED: u32 = 2;
/// The next four bits count the loads in other tasks, up to [`PRIVATE_LOADS`].
const ONE_LOAD: u32 = 4;
/// The other bits identify the task that began the write. A collision only costs a load.
const TASK_SHIFT: u32 = 6;

/// A transaction can move to another task, so the first loads in other tasks are private too. If all
/// were, a hot key under overlapping writes would hardly be cached.
pub(super) const PRIVATE_LOADS: u32 = 8;
const _: () = assert!(PRIVATE_LOADS * ONE_LOAD < 1 << TASK_SHIFT);

/// The key hashes of one cache's open writes. Relaxed ordering is enough: a load within a write's
/// transaction is ordered between its beginning and its end, and a leaving peer reads the cells half
/// a second after it has refused new writes.
#[derive(Default)]
pub(crate) struct OpenWrites {
    cells: OnceLock<Box<[Cell; CELLS]>>,
    /// The number of writes that found no cell, for which the whole namespace is invalidated.
    unlisted: AtomicUsize,
}

#[derive(Default)]
struct Cell {
    /// Zero is free.
    hash: AtomicU64,
    state: AtomicU32,
    /// The number of writes that tried this cell first and found it taken.
    displaced: AtomicU32,
}

/// The number of taken cells that an open write has passed, or [`PROBES_MAX`] if it has none.
#[derive(Clone, Copy)]
pub(crate) struct Listed(u8);

fn cell(cells: &[Cell; CELLS], KeyHash(hash): KeyHash, step: u8) -> &Cell {
    // Truncation only selects the first cell.
    &cells[(hash as usize).wrapping_add(step.into()) % CELLS]
}

fn is_own(state: u32) -> bool {
    state >> TASK_SHIFT == current_task() << TASK_SHIFT >> TASK_SHIFT
}

impl OpenWrites {
    #[inline]
    pub(crate) fn add(&self, hash: KeyHash, is_local: bool) -> Listed {
        let cells = self.cells.get_or_init(|| Box::new(std::array::from_fn(|_| Cell::default())));
        let state = current_task() << TASK_SHIFT | u32::from(is_local);
        let take = |&step: &u8| {
            let cell = cell(cells, hash, step);
            let is_free =
                hash.0 != 0 && cell.hash.compare_exchange(0, hash.0, Relaxed, Relaxed).is_ok();
            is_free.then(|| cell.state.store(state, Relaxed)).is_some()
        };
        if take(&0) {
            return Listed(0);
        }
        cell(cells, hash, 0).displaced.fetch_add(1, Relaxed);
        let step = (1..PROBES_MAX).find(take);
        self.unlisted.fetch_add(step.is_none().into(), Relaxed);
        Listed(step.unwrap_or(PROBES_MAX))
    }

    #[inline]
    pub(crate) fn remove(&self, hash: KeyHash, Listed(step): Listed) {
        let Some(cells) = self.cells.get() else { return };
        if step > 0 {
            cell(cells, hash, 0).displaced.fetch_sub(1, Relaxed);
        }
        if step == PROBES_MAX {
            self.unlisted.fetch_sub(1, Relaxed);
        } else {
            cell(cells, hash, step).hash.store(0, Relaxed);
        }
    }

    /// Records that the current task loads a key. Returns `true` if that may happen within the
    /// transaction of an open write, in which case the value must not reach other callers.
    #[inline]
    pub(crate) fn begin_load(&self, hash: KeyHash) -> bool {
        self.visit(hash, |state| {
            let count = |state: u32| {
                let loads = state % (1 << TASK_SHIFT) / ONE_LOAD;
                (loads < PRIVATE_LOADS).then_some(state + ONE_LOAD)
            };
            is_own(state.load(Relaxed))
                || StalenessBug::AllLoadsPrivate.is_injected()
                || state.try_update(Relaxed, Relaxed, count).is_ok()
                    && !StalenessBug::TrustsOtherTasks.is_injected()
        })
    }

    /// Records that a loaded value is about to be cached. Returns `true` if the current task has an
    /// open write of the key, which may have begun after the load.
    #[inline]
    pub(crate) fn end_load(&self, hash: KeyHash) -> bool {
        self.visit(hash, |state| is_own(state.fetch_or(FILLED, Relaxed)))
    }

    /// Returns `true` if a loaded value of the key may have been stored during this write.
    pub(crate) fn was_filled(&self, hash: KeyHash, Listed(step): Listed) -> bool {
        let cells = self.cells.get().filter(|_| step < PROBES_MAX);
        cells.is_some_and(|cells| cell(cells, hash, step).state.load(Relaxed) & FILLED != 0)
    }

    /// Calls `test` with the state of each open write of a key. Returns `true` if it holds for any,
    /// or if one may be unlisted.
    #[inline]
    fn visit(&self, hash: KeyHash, test: impl Fn(&AtomicU32) -> bool) -> bool {
        let Some(cells) = self.cells.get() else { return false };
        let first = cell(cells, hash, 0);
        let is_crowded = first.displaced.load(Relaxed) > 0;
        if !is_crowded && first.hash.load(Relaxed) != hash.0 {
            return false;
        }
        let probes = (0..PROBES_MAX).map(|step| cell(cells, hash, step));
        let own = probes.filter(|cell| cell.hash.load(Relaxed) == hash.0);
        let may_be_unlisted = is_crowded && self.unlisted.load(Relaxed) > 0;
        own.fold(may_be_unlisted, |any, cell| test(&cell.state) || any)
    }
}

impl Registry {
    /// Returns records that cover all open writes, whatever their options, and held invalidations.
    pub(crate) fn records_for_open_writes(&self) -> Vec<Outgoing> {
        let mut records = self.held_records();
        for (name, cache) in self.caches().into_iter().filter(|(_, cache)| !cache.is_local()) {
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
            let cells = open.cells.get().into_iter().flat_map(|cells| cells.iter());
            let published = cells.filter(|cell| cell.state.load(Relaxed) & LOCAL == 0);
            let hashes = published.map(|cell| cell.hash.load(Relaxed));
            let hashes = hashes.filter(|&hash| hash != 0).map(KeyHash);
            records.extend(hashes.map(|hash| Outgoing { hash, ..record(RecordKind::Cascade) }));
        }
        // Their order is unknown, so a second pass puts each outer cache after its inner one.
        records.extend_from_within(..);
        records
    }
}
