//! Delayed acknowledgements to the origins of received streams.
//!
//! An acknowledgement is sent after [`ACK_BYTES`] of a stream or after a delay, so flow control
//! does not need one per packet. Receivers in a large mesh acknowledge less often.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use crate::id::Origin;
use crate::limits::{ACK_BYTES, ACK_DELAY};
use crate::time::Instant;

/// Acknowledgement delay per member, so that an origin with 1,000 receivers gets at most 1,000
/// acknowledgements per second.
const DELAY_PER_MEMBER: Duration = Duration::from_millis(1);
/// Spacing of urgent acknowledgements per member. An origin gets at most 50,000 per second,
/// regardless of the number of members and waiting callers.
const URGENT_SPACING: Duration = Duration::from_micros(20);
/// Maximum number of queued requests that are answered by address. Requesters retry.
const ASKED_MAX: usize = 64;

#[derive(Clone, Copy, Debug)]
struct Owed {
    bytes: usize,
    due: Instant,
}

/// The pending acknowledgements for each origin.
#[derive(Debug, Default)]
pub struct Acks {
    owed: BTreeMap<Origin, Owed>,
    /// An index of `pending` by deadline.
    by_due: BTreeSet<(Instant, Origin)>,
    /// The deadline of the last urgent acknowledgement.
    urgent_at: Instant,
    /// Requests answered by address: from peers that are not members yet, or for the stream of a
    /// previous generation.
    asked: Vec<(SocketAddr, Origin)>,
}

impl Acks {
    /// Records that a batch of `bytes` arrived from a live origin.
    pub fn received(&mut self, origin: Origin, bytes: usize, members: usize, now: Instant) {
        let members = u32::try_from(members).unwrap_or(u32::MAX);
        let delay = ACK_DELAY.max(DELAY_PER_MEMBER * members);
        let owed = self.owed.get(&origin).copied();
        let mut owed = owed.unwrap_or(Owed { bytes: 0, due: now + delay });
        owed.bytes += bytes;
        if owed.bytes >= ACK_BYTES && members <= 64 {
            owed.due = now;
        }
        self.put(origin, owed);
    }

    /// Schedules an early acknowledgement because a publisher is waiting. The delay grows with the
    /// mesh size, and still allows 50 rounds per second with 1,000 members.
    pub fn urgent(&mut self, origin: Origin, members: usize, now: Instant) {
        let members = u32::try_from(members).unwrap_or(u32::MAX);
        let due = now.max(self.urgent_at + URGENT_SPACING * members);
        let owed = self.take(origin).unwrap_or(Owed { bytes: 0, due });
        if owed.due >= due {
            self.urgent_at = due;
        }
        self.put(origin, Owed { due: owed.due.min(due), ..owed });
    }

    /// Records that the origin requested an acknowledgement.
    pub fn wanted(&mut self, origin: Origin, now: Instant) {
        self.put(origin, Owed { bytes: 0, due: now });
    }

    /// Schedules an immediate acknowledgement to `by`, for a stream of a former or future member.
    pub fn asked(&mut self, by: SocketAddr, origin: Origin) {
        if self.asked.len() < ASKED_MAX && !self.asked.contains(&(by, origin)) {
            self.asked.push((by, origin));
        }
    }

    /// Removes and returns the requests recorded by [`asked`](Self::asked).
    pub fn take_asked(&mut self) -> Vec<(SocketAddr, Origin)> {
        std::mem::take(&mut self.asked)
    }

    fn put(&mut self, origin: Origin, owed: Owed) {
        let before = self.owed.insert(origin, owed).map(|before| before.due);
        if before != Some(owed.due) {
            if let Some(due) = before {
                self.by_due.remove(&(due, origin));
            }
            self.by_due.insert((owed.due, origin));
        }
    }

    fn take(&mut self, origin: Origin) -> Option<Owed> {
        let owed = self.owed.remove(&origin)?;
        self.by_due.remove(&(owed.due, origin));
        Some(owed)
    }

    /// Removes and returns the origins whose acknowledgements are due, in ascending order.
    pub fn due(&mut self, now: Instant) -> Vec<Origin> {
        let mut due = Vec::new();
        while let Some(&(at, origin)) = self.by_due.first()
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
        let owed: BTreeSet<_> =
            self.owed.iter().map(|(&origin, owed)| (owed.due, origin)).collect();
        assert_eq!(owed, self.by_due, "deadline index out of sync");
        assert!(self.asked.len() <= ASKED_MAX, "too many ack requests");
    }

    /// Returns when the next acknowledgement is due.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        let asked = (!self.asked.is_empty()).then_some(Instant::ZERO);
        asked.or_else(|| self.by_due.first().map(|&(due, _)| due))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Boot, PeerId};

    #[test]
    fn confirmations_that_callers_wait_for_come_at_once_and_are_spaced_by_the_members() {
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
