//! Rolls back a transaction or script that a limit of the server has interrupted.
//!
//! While a savepoint is open, every change of the index keeps what it has replaced. The journal and
//! the changed keys are only truncated, because the engine takes them between requests.

use weft::extension::BatchMark;

use super::Keyspace;
use super::collection::Reversal;
use super::contents::{Contents, Overlay};
use super::database::Database;
use super::journal::TouchedMark;
use super::layout::Kind;
use super::record::Record;
use crate::bugs::Bug;
use crate::config::DATABASES;

/// Room for more steps than this is freed after use.
const RETAINED_STEPS_MAX: usize = 1_024;

/// The changes since the savepoint. They hold only data that the index had before or that is in the
/// journal, so the limits of those two bound their size.
#[derive(Default)]
pub(super) struct UndoLog {
    savepoint: Option<Savepoint>,
    /// Each with its database.
    steps: Vec<(usize, Step)>,
}

/// A change of one database, with what is needed to reverse it.
pub(super) enum Step {
    AddedKey(Box<[u8]>),
    RemovedKey(Record),
    AddedBody(u64),
    RemovedBody(u64, Contents),
    Edited(Kind, u64, Vec<Reversal>),
    /// The overlay before the previous step.
    Overlaid(Kind, u64, Option<Box<Overlay>>),
    /// The bytes that a large string had at an offset, and its length.
    Overwritten {
        id: u64,
        offset: usize,
        bytes: Box<[u8]>,
        len: usize,
    },
    Flushed(Box<Database>),
    SwappedWith(usize),
}

struct Savepoint {
    journal: BatchMark,
    touched: TouchedMark,
    selected: usize,
    expired: u64,
    /// The databases that a step restores as a whole, so that their later changes need none.
    is_flushed: [bool; DATABASES],
    #[cfg(test)]
    emitted: usize,
}

impl UndoLog {
    /// Returns whether changes of a database must be recorded.
    pub(super) fn covers(&self, db: usize) -> bool {
        self.savepoint.as_ref().is_some_and(|savepoint| !savepoint.is_flushed[db])
    }

    #[cfg(test)]
    pub(super) const fn len(&self) -> usize {
        self.steps.len()
    }

    /// Records a step, if a savepoint needs it.
    pub(super) fn record(&mut self, db: usize, step: impl FnOnce() -> Step) {
        if self.covers(db) {
            self.steps.push((db, step()));
        }
    }

    /// Records that `key` was inserted, in place of `old`.
    pub(super) fn record_insertion(&mut self, db: usize, key: &[u8], old: Option<Record>) {
        // The journal may keep only the last of consecutive versions, so it would not bound these.
        if matches!(self.steps.last(), Some((its, Step::RemovedKey(it))) if (*its, it.key()) == (db, key))
            && old.is_some()
        {
            return;
        }
        self.record(db, || old.map_or_else(|| Step::AddedKey(key.into()), Step::RemovedKey));
    }

    /// Records the edits of a collection since it was borrowed.
    pub(super) fn record_edits(&mut self, db: usize, id: u64, contents: &mut Contents) {
        let Contents { collection, overlay } = contents;
        if let Some(reversals) = collection.elements_mut().log_mut().take_reversals() {
            self.steps.push((db, Step::Edited(collection.kind(), id, reversals)));
            self.steps.push((db, Step::Overlaid(collection.kind(), id, overlay.clone())));
        }
    }

    pub(super) fn record_flush(&mut self, db: usize, old: Database) {
        if self.covers(db) {
            self.steps.push((db, Step::Flushed(Box::new(old))));
        } else {
            old.discard();
        }
        self.savepoint.iter_mut().for_each(|savepoint| savepoint.is_flushed[db] = true);
    }

    pub(super) fn record_swap(&mut self, a: usize, b: usize) {
        if let Some(savepoint) = &mut self.savepoint {
            savepoint.is_flushed.swap(a, b);
            self.steps.push((a, Step::SwappedWith(b)));
        }
    }
}

impl Keyspace {
    /// Opens a savepoint between two commands. Returns `false` if one is open already, and then
    /// only its owner may close it.
    pub(crate) fn open_savepoint(&mut self) -> bool {
        if self.has_savepoint() {
            return false;
        }
        // A rollback must not withdraw the postponed edits of earlier commands.
        self.commit();
        self.journal.last_element = None;
        self.undo.savepoint = Some(Savepoint {
            journal: self.journal.batch.mark(),
            touched: self.touched.mark(),
            selected: self.selected,
            expired: self.counters.expired,
            is_flushed: [false; DATABASES],
            #[cfg(test)]
            emitted: self.emitted.len(),
        });
        true
    }

    pub(crate) const fn has_savepoint(&self) -> bool {
        self.undo.savepoint.is_some()
    }

    /// Closes the savepoint, and keeps the changes since.
    pub(crate) fn release_savepoint(&mut self) {
        self.undo.savepoint = None;
        for (_, step) in self.undo.steps.drain(..) {
            if let Step::Flushed(old) = step {
                old.discard();
            }
        }
        self.undo.steps.shrink_to(RETAINED_STEPS_MAX);
        self.fold_edited();
    }

    /// Closes the savepoint, and withdraws all writes, events and messages since.
    pub(crate) fn roll_back(&mut self) {
        if Bug::SkipsRollback.is(self.bug) {
            return self.release_savepoint();
        }
        let Some(savepoint) = self.undo.savepoint.take() else { return };
        while let Some((db, step)) = self.undo.steps.pop() {
            self.reverse(db, step);
        }
        self.journal.batch.truncate(savepoint.journal);
        self.journal.last_element = None;
        self.touched.truncate(savepoint.touched);
        (self.selected, self.counters.expired) = (savepoint.selected, savepoint.expired);
        #[cfg(test)]
        self.emitted.truncate(savepoint.emitted);
        self.release_savepoint();
    }

    fn reverse(&mut self, db: usize, step: Step) {
        let database = &mut self.databases[db];
        match step {
            Step::AddedKey(key) => drop(database.remove(&key)),
            Step::RemovedKey(record) => drop(database.insert(record, self.now)),
            Step::AddedBody(id) => drop(database.take_orphan(id)),
            Step::RemovedBody(id, contents) => {
                database.put_body(id, contents);
                // It may have been, and this only delays the deletion of its header.
                database.bodies.entry(id).and_modify(|body| body.is_inherited = true);
            }
            Step::Edited(kind, id, reversals) => {
                let Some(body) = database.body(kind, id) else { return };
                let elements = body.contents.collection.elements_mut();
                reversals.into_iter().rev().for_each(|reversal| reversal.apply_to(elements));
                elements.log_mut().drain(|_, _| {});
                database.settle(id);
            }
            Step::Overlaid(kind, id, overlay) => {
                let Some(body) = database.body(kind, id) else { return };
                body.contents.overlay = overlay;
            }
            Step::Overwritten { id, offset, bytes, len } => {
                let Some(string) = database.large_string(id) else { return };
                string.overwrite(offset, &bytes, len);
                database.settle(id);
            }
            Step::Flushed(old) => *database = *old,
            Step::SwappedWith(other) => self.databases.swap(db, other),
        }
    }
}
