//! The event loop's end of the publish queue.
//!
//! Publishers write to the permit count and the namespace's reference count for every entry. A loop
//! that did the same would move those cache lines between cores each time, so it updates them once
//! for many key invalidations.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, PoisonError};

use weft_proto::id::Namespace;
use weft_proto::wire::note::Priority;
use weft_proto::wire::record::RecordKind;

use super::{Entry, Lane, Outgoing, PublishQueue, TEXT_BYTES_MAX};

/// The keys whose permits and namespaces are released together: a few microseconds of work.
const RELEASE_KEYS: usize = 64;

/// Dequeues records. The permits of all of them are free once this is dropped.
pub(crate) struct Drain<'a> {
    queue: &'a PublishQueue,
    /// Permits of the normal lane that belong to dequeued records.
    unreleased: usize,
    /// The namespaces of finished records, fewer than [`RELEASE_KEYS`].
    namespaces: Vec<Namespace>,
}

impl PublishQueue {
    /// Starts to dequeue records. Only the event loop may call this.
    pub(crate) const fn drain(&self) -> Drain<'_> {
        Drain { queue: self, unreleased: 0, namespaces: Vec::new() }
    }

    /// Dequeues a single entry, and returns its records.
    #[cfg(test)]
    pub(crate) fn pop(&self, accepts: impl Fn(Priority) -> bool) -> Option<Vec<Outgoing>> {
        let Entry { record, run } = self.drain().pop(accepts)?;
        let key = |hash| Outgoing { hash: weft_proto::id::KeyHash(hash), ..record.clone() };
        Some(std::iter::once(record.clone()).chain(run.into_iter().map(key)).collect())
    }

    /// Releases the permits of `keys` dequeued keys, and wakes the oldest waiters if that is due.
    fn release_dequeued(&self, lane: &Lane, keys: usize) {
        self.release(lane, keys as u64); // the cast widens
        let popped = self.popped.load(Relaxed) + keys;
        self.popped.store(popped % self.wake_batch, Relaxed); // single writer
        for _ in 0..popped / self.wake_batch {
            let waiters = Arc::strong_count(&self.waiters) - 1;
            (0..waiters.min(self.wake_batch)).for_each(|_| self.capacity_freed.notify_one());
        }
    }
}

impl Drain<'_> {
    /// Dequeues the next entry whose priority the event loop `accepts`.
    pub(crate) fn pop(&mut self, accepts: impl Fn(Priority) -> bool) -> Option<Entry> {
        let queue = self.queue;
        let high = &queue.lanes[Priority::High as usize];
        let priority = match high.records.len() > 0 && accepts(Priority::High) {
            true => Priority::High,
            // `len` would read the tail, which `pop` does only if the lane seems empty.
            false => accepts(Priority::Normal).then_some(Priority::Normal)?,
        };
        let lane = &queue.lanes[priority as usize];
        let entry = lane.records.pop()?;
        let (record, keys) = (&entry.record, entry.record.keys() + entry.run.len());
        if record.kind == RecordKind::Namespace && priority == Priority::Normal {
            // If this is not the listed flush, unlisting only permits one redundant flush.
            queue.flushes.lock().unwrap_or_else(PoisonError::into_inner).remove(&record.namespace);
        }
        let bytes = record.text_bytes();
        if bytes > 0 {
            let before = queue.text_bytes.fetch_sub(bytes, SeqCst);
            if before > TEXT_BYTES_MAX && before - bytes <= TEXT_BYTES_MAX {
                queue.capacity_freed.notify_waiters();
            }
        }
        if priority == Priority::High {
            queue.release_dequeued(lane, keys);
            return Some(entry);
        }
        self.unreleased += keys;
        // The caller of a replicated write may resume before the drain ends, and expects its slot
        // to be free.
        if self.unreleased >= RELEASE_KEYS || record.kind != RecordKind::Key {
            self.release();
        }
        Some(entry)
    }

    /// Drops a record that has been published.
    pub(crate) fn finish(&mut self, record: Outgoing) {
        // A single record is not worth an allocation.
        if self.unreleased > 1 {
            self.namespaces.push(record.namespace);
        }
        if self.namespaces.len() >= RELEASE_KEYS {
            self.namespaces.clear();
        }
    }

    fn release(&mut self) {
        self.queue.release_dequeued(self.queue.writes_lane(), std::mem::take(&mut self.unreleased));
    }
}

impl Drop for Drain<'_> {
    fn drop(&mut self) {
        if self.unreleased > 0 {
            self.release();
        }
    }
}
