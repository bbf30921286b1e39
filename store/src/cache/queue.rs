//! The contents of the write-behind queue.
//!
//! A write is queued, replayed and discarded as a whole, so the store never holds a part of one.
//! Writes that share a key all stay queued, and their [`Claim`]s order them. A write is dropped
//! only if the next write of each of its keys is one and the same.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::order::Claim;
use crate::store::{Change, Stored};

/// A store call takes no further write beyond this many changes or bytes.
pub(super) const BATCH_CHANGES_MAX: usize = 100;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// A batch looks this far for further writes, since a long queue can consist of writes that wait
/// for each other.
const LOOKAHEAD_MAX: usize = 1_000;

/// Writes by their tickets.
#[derive(Default)]
pub(super) struct Queue {
    writes: HashMap<u64, QueuedWrite>,
    /// The tickets in the order of replay, by [`QueuedWrite::position`].
    order: BTreeMap<u64, u64>,
    tickets_by_key: HashMap<Vec<u8>, BTreeSet<u64>>,
    next_position: u64,
    changes: usize,
    bytes: usize,
}

/// One call's changes, of which there is at least one.
pub(super) struct QueuedWrite {
    pub(super) changes: Arc<[Change]>,
    claims: Vec<Arc<Claim>>,
    /// Times to live count from here.
    started_at: Instant,
    /// The timeout of the next attempt, if longer than the configured one.
    pub(super) timeout: Duration,
    position: u64,
}

/// Queued writes that are replayed in one store call.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) tickets: Vec<u64>,
    pub(super) changes: Vec<Change>,
    pub(super) claims: Vec<Arc<Claim>>,
    pub(super) timeout: Duration,
}

impl QueuedWrite {
    pub(super) fn new(
        changes: Arc<[Change]>,
        claims: Vec<Arc<Claim>>,
        started_at: Instant,
    ) -> Self {
        Self { changes, claims, started_at, timeout: Duration::ZERO, position: 0 }
    }

    /// Returns a change's value with its remaining time to live, or `None` if it has expired.
    fn value(&self, change: &Change) -> Option<Stored> {
        let value = change.value.as_ref()?;
        let ttl = value.ttl.map(|ttl| ttl.saturating_sub(self.started_at.elapsed()));
        (ttl != Some(Duration::ZERO)).then(|| Stored { ttl, ..value.clone() })
    }

    /// Returns `true` if neither an earlier write nor an attempt of this one is unfinished.
    fn is_ready(&self) -> bool {
        self.claims.iter().all(|claim| Arc::strong_count(claim) == 1 && claim.is_first())
    }
}

impl Queue {
    /// Returns the number of changes in all writes.
    pub(super) const fn changes(&self) -> usize {
        self.changes
    }

    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.tickets_by_key.contains_key(key)
    }

    /// Returns the newest value of `key`, if it is queued. `Some(None)` is a deletion.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Stored>> {
        let write = &self.writes[self.tickets_by_key.get(key)?.last()?];
        Some(write.value(write.changes.iter().find(|change| change.key == key)?))
    }

    /// Adds a write at the back, and drops those that have become redundant. Changes nothing and
    /// returns `false` if the queue would then exceed a limit.
    pub(super) fn push(
        &mut self,
        mut write: QueuedWrite,
        (changes_max, bytes_max): (usize, usize),
    ) -> bool {
        let Some(ticket) = write.claims.first().map(|claim| claim.ticket()) else { return true };
        // The write itself is a candidate, because a later one may have failed sooner.
        let mut candidates = BTreeSet::from([ticket]);
        for change in write.changes.iter() {
            let tickets = self.tickets_by_key.entry(change.key.clone()).or_default();
            candidates.extend(tickets.range(..ticket).next_back());
            tickets.insert(ticket);
        }
        self.changes += write.changes.len();
        self.bytes += size(&write.changes);
        write.position = self.next_position;
        self.next_position += 1;
        self.order.insert(write.position, ticket);
        self.writes.insert(ticket, write);
        candidates.retain(|&candidate| self.is_superseded(candidate));
        let freed = candidates.iter().map(|candidate| &*self.writes[candidate].changes);
        let fits = self.changes - freed.clone().map(<[_]>::len).sum::<usize>() <= changes_max
            && self.bytes - freed.map(size).sum::<usize>() <= bytes_max;
        for redundant in if fits { candidates } else { BTreeSet::from([ticket]) } {
            self.remove(redundant);
        }
        fits
    }

    /// Removes a write, unless it was superseded.
    pub(super) fn remove(&mut self, ticket: u64) -> Option<QueuedWrite> {
        let write = self.writes.remove(&ticket)?;
        self.order.remove(&write.position);
        self.changes -= write.changes.len();
        self.bytes -= size(&write.changes);
        for Change { key, .. } in write.changes.iter() {
            if let Some(tickets) = self.tickets_by_key.get_mut(key)
                && tickets.remove(&ticket)
                && tickets.is_empty()
            {
                self.tickets_by_key.remove(key);
            }
        }
        Some(write)
    }

    /// Returns up to `writes_max` writes that can be sent now. No two of them share a key.
    pub(super) fn next_batch(&self, writes_max: usize) -> Batch {
        let (mut batch, mut bytes) = (Batch::default(), 0);
        let writes = self.order.values().map(|ticket| (*ticket, &self.writes[ticket]));
        let nearby = writes.skip_while(|(_, write)| !write.is_ready()).take(LOOKAHEAD_MAX);
        for (ticket, write) in nearby.filter(|(_, write)| write.is_ready()).take(writes_max) {
            bytes += size(&write.changes);
            let count = batch.changes.len() + write.changes.len();
            if (bytes > BATCH_BYTES_MAX || count > BATCH_CHANGES_MAX) && !batch.tickets.is_empty() {
                break;
            }
            let current =
                |change: &Change| Change { key: change.key.clone(), value: write.value(change) };
            batch.changes.extend(write.changes.iter().map(current));
            batch.claims.extend(write.claims.iter().cloned());
            batch.timeout = if batch.tickets.is_empty() { write.timeout } else { Duration::ZERO };
            batch.tickets.push(ticket);
        }
        batch
    }

    fn is_superseded(&self, ticket: u64) -> bool {
        let successor =
            |change: &Change| self.tickets_by_key[&change.key].range(ticket + 1..).next();
        let mut successors = self.writes[&ticket].changes.iter().map(successor);
        let first = successors.next().flatten();
        first.is_some() && successors.all(|other| other == first)
    }
}

/// Returns the bytes that changes count towards the limit. The queue stores each key twice.
pub(super) fn size(changes: &[Change]) -> usize {
    let value_len = |change: &Change| change.value.as_ref().map_or(0, |value| value.bytes.len());
    changes.iter().map(|change| 2 * change.key.len() + value_len(change)).sum()
}
