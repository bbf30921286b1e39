//! Delayed acknowledgements to the origins of received streams.
//!
//! An acknowledgement is sent after [`ACK_BYTES`] of a stream, after a delay, or when the stream
//! pauses, so flow control does not need one per packet. Receivers in a large mesh acknowledge only
//! after the delay, which grows with the mesh.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use crate::id::Origin;
use crate::limits::{ACK_BYTES, ACK_DELAY, BEACON_DELAYS, DIRECT_RECEIVERS_MAX};
use crate::time::Instant;

/// The pause in a stream after which it is acknowledged. Within a data centre, that arrives before
/// the origin's first beacon, and so takes one packet instead of two.
const PAUSE: Duration = BEACON_DELAYS[0].saturating_sub(Duration::from_millis(3));
/// A pause may be this much shorter, so that a fast stream does not move its deadline every time.
const PAUSE_SLACK: Duration = Duration::from_millis(3);
/// Acknowledgement delay per member, so that an origin with 1,000 receivers gets at most 1,000
/// acknowledgements per second.
const DELAY_PER_MEMBER: Duration = Duration::from_millis(1);
/// Spacing of urgent acknowledgements per member. An origin gets at most 50,000 per second,
/// regardless of the number of members and waiting callers.
const URGENT_SPACING: Duration = Duration::from_micros(20);
/// Maximum number of queued requests that are answered by address. Requesters retry.
const REQUESTS_MAX: usize = 64;

#[derive(Clone, Copy, Debug)]
struct PendingAck {
    bytes: usize,
    deadline: Instant,
    /// The time beyond which further batches cannot postpone the deadline.
    latest: Instant,
}

impl PendingAck {
    const fn at(deadline: Instant) -> Self {
        Self { bytes: 0, deadline, latest: deadline }
    }
}

/// The pending acknowledgements for each origin.
#[derive(Debug, Default)]
pub struct Acks {
    pending: BTreeMap<Origin, PendingAck>,
    /// An index of `pending` by deadline.
    by_deadline: BTreeSet<(Instant, Origin)>,
    /// The deadline of the last urgent acknowledgement.
    urgent_at: Instant,
    /// Requests answered by address: from peers that are not members yet, or for the stream of a
    /// previous generation.
    requests: Vec<(SocketAddr, Origin)>,
}

impl Acks {
    /// Records that a batch of `bytes` arrived from a live origin.
    pub fn received(&mut self, origin: Origin, bytes: usize, members: usize, now: Instant) {
        let is_small = members <= DIRECT_RECEIVERS_MAX;
        let members = u32::try_from(members).unwrap_or(u32::MAX);
        let delay = ACK_DELAY.max(DELAY_PER_MEMBER * members);
        let pending = self.pending.get(&origin).copied();
        let mut pending = pending.unwrap_or_else(|| PendingAck::at(now + delay));
        pending.bytes += bytes;
        if is_small {
            if pending.bytes >= ACK_BYTES {
                pending.latest = now;
            }
            let deadline = pending.latest.min(now + PAUSE);
            if !(pending.deadline..pending.deadline + PAUSE_SLACK).contains(&deadline) {
                pending.deadline = deadline;
            }
        }
        self.put(origin, pending);
    }

    /// Schedules an early acknowledgement because a publisher is waiting. The delay grows with the
    /// mesh size, and still allows 50 rounds per second with 1,000 members.
    pub fn urgent(&mut self, origin: Origin, members: usize, now: Instant) {
        let members = u32::try_from(members).unwrap_or(u32::MAX);
        let due = now.max(self.urgent_at + URGENT_SPACING * members);
        let pending = self.take(origin).unwrap_or_else(|| PendingAck::at(due));
        if pending.deadline >= due {
            self.urgent_at = due;
        }
        let at = PendingAck::at(pending.deadline.min(due));
        self.put(origin, PendingAck { bytes: pending.bytes, ..at });
    }

    /// Records that the origin requested an acknowledgement.
    pub fn wanted(&mut self, origin: Origin, now: Instant) {
        self.put(origin, PendingAck::at(now));
    }

    /// Schedules an immediate acknowledgement to `by`, for a stream of a former or future member.
    pub fn asked(&mut self, by: SocketAddr, origin: Origin) {
        if self.requests.len() < REQUESTS_MAX && !self.requests.contains(&(by, origin)) {
            self.requests.push((by, origin));
        }
    }

    /// Removes and returns the requests recorded by [`asked`](Self::asked).
    pub(crate) fn take_asked(&mut self) -> Vec<(SocketAddr, Origin)> {
        std::mem::take(&mut self.requests)
    }

    fn put(&mut self, origin: Origin, pending: PendingAck) {
        let before = self.pending.insert(origin, pending).map(|before| before.deadline);
        if before != Some(pending.deadline) {
            if let Some(due) = before {
                self.by_deadline.remove(&(due, origin));
            }
            self.by_deadline.insert((pending.deadline, origin));
        }
    }

    fn take(&mut self, origin: Origin) -> Option<PendingAck> {
        let pending = self.pending.remove(&origin)?;
        self.by_deadline.remove(&(pending.deadline, origin));
        Some(pending)
    }

    /// Removes and returns the origins whose acknowledgements are due, in ascending order.
    pub fn due(&mut self, now: Instant) -> Vec<Origin> {
        let mut due = Vec::new();
        while let Some(&(at, origin)) = self.by_deadline.first()
            && at <= now
        {
            self.take(origin);
            due.push(origin);
        }
        due.sort_unstable();
        due
    }

    /// Checks the internal invariants, and panics if one is violated.
    pub(super) fn check_invariants(&self) {
        let pending: BTreeSet<_> =
            self.pending.iter().map(|(&origin, pending)| (pending.deadline, origin)).collect();
        assert_eq!(pending, self.by_deadline, "deadline index out of sync");
        assert!(self.requests.len() <= REQUESTS_MAX, "too many ack requests");
    }

    /// Returns when the next acknowledgement is due.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let immediate = (!self.requests.is_empty()).then_some(Instant::ZERO);
        immediate.or_else(|| self.by_deadline.first().map(|&(due, _)| due))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Boot, PeerId};

    #[test]
    fn urgent_acks_are_immediate_but_spaced_by_mesh_size() {
        let (mut acks, mut sent) = (Acks::default(), 0);
        let (origin, start) =
            (Origin { peer: PeerId(1), boot: Boot(1) }, Instant::ZERO + ACK_DELAY);
        acks.received(origin, 100, 4, start);
        acks.urgent(origin, 4, start);
        assert_eq!(acks.due(start), [origin]);
        for micros in 1..=100_000 {
            let now = start + Duration::from_micros(micros);
            acks.received(origin, 100, 1_000, now);
            acks.urgent(origin, 1_000, now);
            sent += acks.due(now).len();
            acks.check_invariants();
        }
        assert_eq!(sent, 5, "expected 50 acks per second");
    }
}
