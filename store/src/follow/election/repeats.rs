//! The published invalidations that a database's standbys have yet to replay.
//!
//! A load from a lagging standby can cache the old row after its invalidation. Each invalidation
//! therefore gets a position in the primary's log that is not before its commit, and is published
//! again whenever a standby reaches that position.

use std::collections::VecDeque;

use super::{BATCH_CHANGES_MAX, Invalidation};

/// One bit for each standby.
type Standbys = u16;
pub(in crate::follow) const STANDBYS_MAX: usize = Standbys::BITS as usize;

/// A change counts once more towards the limit for each such part of its text.
const WEIGHT_BYTES: usize = 256;

#[derive(Debug)]
pub(in crate::follow) struct Repeats {
    standbys: Standbys,
    /// In the order of publication, and so of position.
    queue: VecDeque<Repeat>,
    weight: usize,
    weight_max: usize,
    /// How many repeats are due.
    due: usize,
    /// The latest heartbeat before which everything is repeated.
    checkpoint: u64,
}

#[derive(Debug)]
struct Repeat {
    invalidation: Invalidation,
    position: Position,
    /// The standbys that have not reached the position.
    waiting: Standbys,
    is_due: bool,
    /// The latest heartbeat that waits for this repeat and the earlier ones, or 0.
    checkpoint: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Position {
    Unknown,
    Requested,
    Known(u64),
}

impl Repeats {
    pub(super) const fn new(standbys: usize, weight_max: usize) -> Self {
        let standbys = if standbys == 0 { 0 } else { Standbys::MAX >> (STANDBYS_MAX - standbys) };
        Self { standbys, queue: VecDeque::new(), weight: 0, weight_max, due: 0, checkpoint: 0 }
    }

    /// Returns whether the caller must read the primary's position, and pass it to `set_position`.
    /// That position does not apply to invalidations that are published in the meantime.
    pub(in crate::follow) fn request_position(&mut self) -> bool {
        self.advance(Position::Unknown, Position::Requested)
    }

    pub(in crate::follow) fn set_position(&mut self, position: u64) {
        self.advance(Position::Requested, Position::Known(position));
    }

    /// Records the position that each standby has replayed.
    pub(in crate::follow) fn set_replayed(&mut self, replayed: &[u64]) {
        for repeat in &mut self.queue {
            let Position::Known(position) = repeat.position else { break };
            let reached = replayed.iter().enumerate().filter(|(_, it)| **it >= position);
            let reached: Standbys = reached.map(|(index, _)| 1 << index).sum();
            if repeat.waiting & reached != 0 {
                repeat.waiting &= !reached;
                self.due += usize::from(!std::mem::replace(&mut repeat.is_due, true));
            }
        }
    }

    /// Returns whether a flush is waiting, which another follower's buffer would not contain.
    pub(in crate::follow) fn has_flush(&self) -> bool {
        self.queue.iter().any(|it| !matches!(it.invalidation, Invalidation::Changes(_)))
    }

    /// Records the first publication of `invalidation`. No repeat may be due.
    pub(super) fn push(&mut self, invalidation: &Invalidation) {
        if self.standbys == 0 {
            return;
        }
        self.weight += weight(invalidation);
        let open = self.queue.back_mut().filter(|it| it.position == Position::Unknown);
        if !open.is_some_and(|it| merge(&mut it.invalidation, invalidation)) {
            self.append(invalidation.clone(), self.standbys);
        }
        if self.weight > self.weight_max {
            self.shed();
        }
    }

    /// Makes `heartbeat` the checkpoint once all invalidations so far are repeated.
    pub(super) fn defer_checkpoint(&mut self, heartbeat: u64) {
        *self.queue.back_mut().map_or(&mut self.checkpoint, |it| &mut it.checkpoint) = heartbeat;
    }

    /// Returns the checkpoint. The caller has published all results of `next`.
    pub(super) fn checkpoint(&mut self) -> u64 {
        while let Some(first) = self.queue.front().filter(|it| it.waiting == 0 && !it.is_due) {
            self.weight -= weight(&first.invalidation);
            self.checkpoint = self.checkpoint.max(first.checkpoint);
            self.queue.pop_front();
        }
        self.checkpoint
    }

    /// Returns the oldest repeats that are due. They share a batch, so that the backlog of a long
    /// pause does not delay new changes.
    pub(super) fn next(&mut self) -> Option<Invalidation> {
        let mut next: Option<Invalidation> = None;
        for repeat in self.queue.iter_mut().filter(|it| it.is_due).take(self.due) {
            match &mut next {
                None => next = Some(repeat.invalidation.clone()),
                Some(batch) => {
                    if !merge(batch, &repeat.invalidation) {
                        break;
                    }
                }
            }
            repeat.is_due = false;
            self.due -= 1;
        }
        next
    }

    fn append(&mut self, invalidation: Invalidation, waiting: Standbys) {
        let position = Position::Unknown;
        let repeat = Repeat { invalidation, position, waiting, is_due: false, checkpoint: 0 };
        self.queue.push_back(repeat);
    }

    fn advance(&mut self, from: Position, to: Position) -> bool {
        let open = self.queue.iter_mut().rev();
        let open = open.take_while(|it| !matches!(it.position, Position::Known(_)));
        open.filter(|it| it.position == from).map(|it| it.position = to).count() > 0
    }

    /// Replaces the backlog of the slowest standbys with one soft flush.
    fn shed(&mut self) {
        let is_flush = |repeat: &Repeat| repeat.invalidation == Invalidation::CatchUp;
        let oldest = self.queue.iter().find(|it| it.waiting != 0 && !is_flush(it));
        let slowest = oldest.map_or(self.standbys, |it| it.waiting);
        // A standby keeps its oldest flush, or else one that always lags would never reach any.
        let mut flushed = 0;
        self.queue.retain_mut(|repeat| {
            let kept = if is_flush(repeat) { repeat.waiting & !flushed } else { 0 };
            flushed |= kept;
            repeat.waiting &= !slowest | kept;
            repeat.checkpoint = 0;
            repeat.waiting != 0
        });
        self.append(Invalidation::CatchUp, slowest);
        self.weight = self.queue.iter().map(|it| weight(&it.invalidation)).sum();
    }
}

/// Adds `other` to `batch`, and returns whether that was possible.
fn merge(batch: &mut Invalidation, other: &Invalidation) -> bool {
    match (batch, other) {
        (Invalidation::Changes(batch), Invalidation::Changes(other))
            if batch.len() + other.len() <= BATCH_CHANGES_MAX =>
        {
            batch.extend_from_slice(other);
            true
        }
        _ => false,
    }
}

fn weight(invalidation: &Invalidation) -> usize {
    let Invalidation::Changes(changes) = invalidation else { return 1 };
    changes.iter().map(|change| 1 + change.text.len() / WEIGHT_BYTES).sum()
}
