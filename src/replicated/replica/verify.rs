//! Detects values whose time to live was counted from too late a moment, and corrects them.
//!
//! A record that was repaired, or that waited for a suspended process, is older than its arrival
//! suggests. Its timestamp reveals that, but clock skew looks the same, and a deadline that is too
//! early would delete the value on every replica. The wall clock therefore only selects the values
//! to verify. Their deadlines come from the writer, by an anti-entropy round over just those
//! hashes. If the writer is not a replica, every other replica is asked. Responses flag unverified
//! values, so that a replica that copies one verifies it too.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_proto::id::{Origin, PeerId};
use weft_proto::range_set::RangeSet;
use weft_proto::time::Instant;

use crate::replicated::anti_entropy::round::Verification;
use crate::replicated::message::Message;
use crate::replicated::storage::{leaf_of, leaf_range};

/// A record that arrives within this time of its timestamp is not verified. This bounds the
/// difference between replicas' deadlines, and exceeds the skew of synchronized clocks.
pub(super) const LATE_AFTER: Duration = Duration::from_millis(250);
/// After a late record, those that follow from the same writer are verified for this long. If the
/// writer's clock is ahead, some late records have a timestamp that looks current.
const SUSPECT_DURATION: Duration = Duration::from_secs(1);
/// The shortest interval between verification rounds.
const VERIFY_INTERVAL: Duration = Duration::from_millis(100);
/// The most hashes that are tracked for one writer. Beyond this, the whole namespace is verified.
const HASHES_MAX: usize = 16_384;
/// The most hashes that are requested individually. Beyond this, whole leaves take fewer round
/// trips.
const SINGLE_HASHES_MAX: usize = 1_024;
/// The most writers that are tracked. The values of other writers are removed when another replica
/// reports their expiry.
const WRITERS_MAX: usize = 256;

/// The values whose deadlines are not verified yet.
#[derive(Debug, Default)]
pub(super) struct Unverified {
    writers: BTreeMap<Origin, Writer>,
    /// Increases with each added value, so that a round verifies only those added before it began.
    serial: u64,
    next_at: Instant,
}

/// The unverified values of one writer.
#[derive(Debug, Default)]
struct Writer {
    /// The serial number at which each hash was added.
    hashes: BTreeMap<u64, u64>,
    /// The serial number at which `hashes` last overflowed, or zero.
    overflowed: u64,
    /// The serial number of the most recently added hash, or zero if all are verified.
    latest: u64,
    /// The serial number up to which each replica has been asked.
    queried: BTreeMap<PeerId, u64>,
    suspect_until: Instant,
    /// Whether the writer has reopened the namespace, and has only unverified copies itself.
    is_unreliable: bool,
    /// The latest of the unverified deadlines, after which nothing is left to verify.
    last_deadline: u64,
}

impl Unverified {
    /// Records that a record of `writer` arrived late.
    pub(super) fn mark_suspect(&mut self, writer: Origin, now: Instant) {
        self.writer(writer).suspect_until = now + SUSPECT_DURATION;
    }

    pub(super) fn is_suspect(&self, writer: Origin, now: Instant) -> bool {
        self.writers.get(&writer).is_some_and(|writer| now < writer.suspect_until)
    }

    /// Adds a value whose true deadline is no later than `deadline`.
    pub(super) fn add(&mut self, writer: Origin, hash: u64, deadline: u64) {
        self.serial += 1;
        let serial = self.serial;
        let writer = self.writer(writer);
        (writer.latest, writer.last_deadline) = (serial, writer.last_deadline.max(deadline));
        writer.hashes.insert(hash, serial);
        if writer.hashes.len() > HASHES_MAX {
            writer.hashes.clear();
            writer.overflowed = serial;
        }
    }

    /// Marks a response that contains an unverified value.
    pub(super) fn flag(&self, response: &mut Message) {
        let contains = |hash| {
            let mut writers = self.writers.values();
            writers.any(|writer| writer.overflowed > 0 || writer.hashes.contains_key(&hash))
        };
        match response {
            Message::EntriesResponse { header, entries, .. } => {
                header.is_unverified = entries.iter().any(|entry| contains(entry.hash));
            }
            Message::EntriesFragment { header, hash, .. } => header.is_unverified = contains(*hash),
            _ => {}
        }
    }

    /// Removes the writers that have nothing left to verify, and the replicas that have left.
    pub(super) fn prune(&mut self, now: Instant, is_member: impl Fn(PeerId) -> bool) {
        self.writers.retain(|_, writer| {
            writer.queried.retain(|&peer, _| is_member(peer));
            now.as_nanos() < writer.last_deadline || now < writer.suspect_until
        });
    }

    /// Returns the earliest time for the next round, if any value is unverified.
    pub(super) fn next_at(&self) -> Option<Instant> {
        self.writers.values().any(|writer| writer.last_deadline > 0).then_some(self.next_at)
    }

    /// Returns the next round with one of the synchronized `replicas`, and the hashes to fetch.
    pub(super) fn plan(
        &mut self,
        replicas: &[Origin],
        now: Instant,
    ) -> Option<(Verification, RangeSet)> {
        let (responder, writers) = replicas.iter().find_map(|&replica| {
            let is_due = |(origin, writer): &(&Origin, &Writer)| {
                let is_source =
                    **origin == replica || writer.is_unreliable || !replicas.contains(origin);
                is_source && writer.latest > writer.queried_serial(replica)
            };
            let due = self.writers.iter().filter(is_due).map(|(&origin, _)| origin);
            Some((replica, due.collect::<Vec<_>>())).filter(|(_, due)| !due.is_empty())
        })?;
        let mut scope = RangeSet::new();
        for writer in writers.iter().filter_map(|origin| self.writers.get(origin)) {
            let queried = writer.queried_serial(responder);
            if writer.overflowed > queried {
                scope.insert(0, u64::MAX);
            }
            let due = || writer.hashes.iter().filter(|&(_, &serial)| serial > queried);
            let is_many = due().count() > SINGLE_HASHES_MAX;
            for (&hash, _) in due() {
                let (lo, hi) = if is_many { leaf_range(leaf_of(hash)) } else { (hash, hash) };
                scope.insert(lo, hi);
            }
        }
        self.next_at = now + VERIFY_INTERVAL;
        Some((
            Verification { responder, writers, serial: self.serial, is_inconclusive: false },
            scope,
        ))
    }

    /// Records that a round has completed.
    pub(super) fn complete(&mut self, round: Verification) {
        let Verification { responder, writers, serial, is_inconclusive } = round;
        for origin in writers {
            let Some(writer) = self.writers.get_mut(&origin) else { continue };
            writer.queried.insert(responder.peer, serial);
            writer.is_unreliable |= origin == responder && is_inconclusive;
            if origin == responder && !writer.is_unreliable {
                writer.hashes.retain(|_, added| *added > serial);
                if writer.overflowed <= serial {
                    writer.overflowed = 0;
                }
                if writer.latest <= serial {
                    (writer.latest, writer.last_deadline) = (0, 0);
                }
            }
        }
    }

    fn writer(&mut self, origin: Origin) -> &mut Writer {
        if self.writers.len() >= WRITERS_MAX && !self.writers.contains_key(&origin) {
            self.writers.pop_first();
        }
        self.writers.entry(origin).or_default()
    }
}

impl Writer {
    fn queried_serial(&self, replica: Origin) -> u64 {
        self.queried.get(&replica.peer).copied().unwrap_or(0)
    }
}
