//! Path MTU discovery by probing: for new paths, after suspected loss, and periodically.
//!
//! IP fragmentation is disabled, so an oversized packet is dropped, usually silently. A path is
//! assumed to carry [`PACKET_BYTES_SAFE`] until a round of probes ends. A round ends when a
//! full-size probe is acknowledged, or after [`MTU_PROBE_TRIES`] attempts with the largest
//! acknowledged size. Small probes are included, to distinguish a small MTU from a silent receiver
//! or a lossy link.
//!
//! A pull for more data than fits in a small packet starts a round at once, because the original
//! packet may have been too large.
//!
//! With more than [`MTU_PROBED_MEMBERS_MAX`](crate::limits::MTU_PROBED_MEMBERS_MAX) members, all
//! paths use the safe size. The first round still runs, because it triggers the cookie exchange
//! that costs two peers their first packet.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use super::multiset::Counts;
use crate::id::PeerId;
use crate::limits::{
    MTU_DOUBT_PAUSE, MTU_PROBE_EVERY, MTU_PROBE_RETRY, MTU_PROBE_TRIES, MTU_REST_BLOCKED_MAX,
    MTU_REST_MIN, PACKET_BYTES_LEAST, PACKET_BYTES_SAFE, PROBE_BYTES_LEAST,
};
use crate::time::Instant;

/// Number of initial attempts in a round that probe only the full size, which usually succeeds or
/// was lost at random.
const TRIES_ALONE: u8 = 2;
const _: () = assert!(TRIES_ALONE < MTU_PROBE_TRIES);

/// A probe to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MtuProbe {
    /// The recipient.
    pub peer: PeerId,
    /// The recipient's address.
    pub to: SocketAddr,
    /// The UDP payload sizes to probe, in bytes.
    pub sizes: Vec<usize>,
    /// Whether to report to the recipient that no batch can reach it.
    pub is_blocked: bool,
}

/// An MTU problem on the path to or from a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathFault {
    /// Packets of [`PACKET_BYTES_SAFE`] do not reach the peer, so its batches are fragmented.
    Narrow,
    /// Packets of [`PACKET_BYTES_LEAST`] do not reach the peer, so it receives no batches.
    Blocked,
    /// The peer reports that its batches cannot reach this peer.
    BlockedFrom,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct PathMtu {
    /// The current maximum packet size for this receiver.
    bytes: usize,
    bytes_max: usize,
    /// The attempts made in the current round, or `None` between rounds.
    tries: Option<u8>,
    /// The largest size acknowledged in this round, or zero.
    arrived: usize,
    /// Whether small packets arrive but those of [`PACKET_BYTES_LEAST`] do not.
    blocked: bool,
    /// Whether the receiver was notified of the blockage, and so must learn when it ends.
    told: bool,
    /// The delay after a round that did not confirm the normal packet size.
    rest: Duration,
    /// When the next attempt or round is due.
    due_at: Instant,
    /// Suspected loss does not start a round before this time.
    trusted_until: Instant,
}

impl PathMtu {
    pub(super) fn new(bytes_max: usize, now: Instant) -> Self {
        Self {
            bytes: PACKET_BYTES_SAFE.min(bytes_max),
            bytes_max,
            tries: (bytes_max > PACKET_BYTES_SAFE).then_some(0),
            arrived: 0,
            blocked: false,
            told: false,
            rest: MTU_REST_MIN,
            due_at: now,
            trusted_until: Instant::ZERO,
        }
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) const fn is_blocked(&self) -> bool {
        self.blocked
    }

    pub(super) const fn fault(&self) -> Option<PathFault> {
        match (self.blocked, self.is_narrow()) {
            (true, _) => Some(PathFault::Blocked),
            (false, true) => Some(PathFault::Narrow),
            (false, false) => None,
        }
    }

    /// Returns `true` if normal packets are too large for the path.
    pub(super) const fn is_narrow(&self) -> bool {
        self.bytes < PACKET_BYTES_SAFE
    }

    /// Returns the sizes to probe now, if any.
    ///
    /// Unless `periodic` is set, the path is probed only until its first round ends, or while it is
    /// narrow.
    pub(super) fn due(&mut self, now: Instant, again: bool) -> Vec<usize> {
        if now < self.due_at {
            return Vec::new();
        }
        let Some(tries) = self.tries else {
            let wanted = self.is_narrow() || again && self.bytes_max > PACKET_BYTES_SAFE;
            if wanted {
                self.begin(now);
            } else {
                self.due_at = now + MTU_PROBE_EVERY;
            }
            return Vec::new();
        };
        if tries == MTU_PROBE_TRIES {
            self.conclude(now);
            return Vec::new();
        }
        self.tries = Some(tries + 1);
        self.due_at = now + MTU_PROBE_RETRY;
        if tries < TRIES_ALONE {
            return vec![self.bytes_max];
        }
        // Ascending order keeps the probes from reaching the kernel as one run of datagrams, which
        // would be rejected or lost as a whole.
        let mut sizes =
            vec![PROBE_BYTES_LEAST, PACKET_BYTES_LEAST, PACKET_BYTES_SAFE, self.bytes_max];
        sizes.dedup();
        sizes
    }

    fn begin(&mut self, now: Instant) {
        (self.tries, self.arrived, self.due_at) = (Some(0), 0, now);
    }

    /// Ends a round in which the full size was not acknowledged.
    fn conclude(&mut self, now: Instant) {
        // If no probe was acknowledged, the receiver is silent and the round says nothing about the
        // path.
        if self.arrived > 0 {
            self.bytes = self.arrived.clamp(PACKET_BYTES_LEAST, self.bytes_max);
            self.blocked = self.arrived < PACKET_BYTES_LEAST;
            self.told |= self.blocked;
        }
        if self.arrived >= PACKET_BYTES_SAFE {
            self.settle(now);
        } else {
            self.due_at = now + self.rest;
            let most = if self.blocked { MTU_REST_BLOCKED_MAX } else { MTU_PROBE_EVERY };
            self.rest = (self.rest * 2).min(most);
        }
        self.tries = None;
    }

    fn settle(&mut self, now: Instant) {
        self.tries = None;
        self.rest = MTU_REST_MIN;
        self.due_at = now + MTU_PROBE_EVERY;
        self.trusted_until = now + MTU_DOUBT_PAUSE;
        if std::mem::take(&mut self.told) {
            // The blockage report may still be in flight and arrive after the successful probe, so
            // probe again.
            self.begin(now + MTU_PROBE_RETRY);
        }
    }

    /// Records an acknowledged probe from this or an earlier round.
    pub(super) fn carried(&mut self, bytes: usize, now: Instant) {
        let bytes = bytes.min(self.bytes_max);
        self.arrived = self.arrived.max(bytes);
        if bytes >= PACKET_BYTES_LEAST {
            self.bytes = self.bytes.max(bytes);
            self.blocked = false;
        }
        if bytes == self.bytes_max {
            self.settle(now);
        }
    }

    /// Starts a round because the data that the receiver pulls may have exceeded the path MTU.
    pub(super) fn doubt(&mut self, now: Instant) {
        if self.tries.is_none() && !self.is_narrow() && now >= self.trusted_until {
            self.begin(now);
        }
    }

    /// Handles the kernel's rejection of a packet of `bytes`, which exceeds the MTU of the first
    /// link.
    pub(super) fn refused(&mut self, bytes: usize, now: Instant) {
        if bytes <= self.bytes && bytes > PACKET_BYTES_LEAST {
            let safe = bytes > PACKET_BYTES_SAFE;
            self.bytes = if safe { PACKET_BYTES_SAFE } else { PACKET_BYTES_LEAST };
            if self.tries.is_none() {
                self.begin(now);
            }
        }
    }
}

/// An index of all paths by probe deadline and packet size, which avoids scanning them.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Paths {
    probes: BTreeSet<(Instant, PeerId)>,
    sizes: Counts<usize>,
}

impl Paths {
    /// Indexes a path. Call this after changing it.
    pub(super) fn add(&mut self, peer: PeerId, path: &PathMtu) {
        self.probes.insert((path.due_at, peer));
        self.sizes.add(path.bytes);
    }

    /// Removes a path from the index. Call this before changing it.
    pub(super) fn remove(&mut self, peer: PeerId, path: &PathMtu) {
        self.probes.remove(&(path.due_at, peer));
        self.sizes.remove(path.bytes);
    }

    /// Returns when the next probe is due.
    pub(super) fn next_probe(&self) -> Option<Instant> {
        self.probes.first().map(|&(at, _)| at)
    }

    /// Returns the lowest peer ID whose probe is due.
    pub(super) fn due(&self, now: Instant) -> Option<PeerId> {
        self.probes.range(..=(now, PeerId(u64::MAX))).map(|&(_, peer)| peer).min()
    }

    /// Returns the smallest packet size of any path.
    pub(super) fn least(&self) -> Option<usize> {
        self.sizes.least()
    }

    /// Returns the smallest packet size of any path that is not narrow.
    pub(super) fn ordinary(&self) -> Option<usize> {
        self.sizes.least_from(PACKET_BYTES_SAFE)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddrV4};

    use super::super::Spread;
    use super::*;
    use crate::limits::{
        LOG_BYTES_MIN, MTU_PROBE_SPACING, MTU_PROBED_MEMBERS_MAX, PACKET_BYTES_MAX,
    };
    use crate::rng::Rng;

    const MOST: u64 = MTU_PROBED_MEMBERS_MAX as u64;
    const SECOND: Duration = Duration::from_secs(1);

    /// A `Spread` whose probes are answered by a simulated network.
    struct Probed {
        spread: Spread,
        rng: Rng,
        now: Instant,
        /// The largest probe that is acknowledged.
        carries: usize,
    }

    impl Probed {
        fn new(peers: u64) -> Self {
            let spread = Spread::new(LOG_BYTES_MIN, PACKET_BYTES_MAX);
            let (rng, now) = (Rng::new(1), Instant::ZERO);
            let mut probed = Self { spread, rng, now, carries: PACKET_BYTES_MAX };
            (0..peers).for_each(|peer| probed.add(peer));
            probed
        }

        fn add(&mut self, peer: u64) {
            let addr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 1));
            self.spread.add(PeerId(peer), addr, self.now, &mut self.rng);
        }

        fn remove(&mut self, peer: u64) {
            self.spread.remove(PeerId(peer));
        }

        /// Runs for `time` and returns when each probe was sent.
        fn probes(&mut self, time: Duration) -> Vec<Instant> {
            let end = self.now + time;
            let mut sent = Vec::new();
            while let Some(at) = self.spread.poll_timeout().filter(|&at| at <= end) {
                self.now = self.now.max(at);
                while let Some(probe) = self.spread.due_probe(self.now) {
                    assert!(probe.sizes.is_sorted(), "probe sizes must be ascending");
                    for &bytes in probe.sizes.iter().filter(|&&bytes| bytes <= self.carries) {
                        self.spread.probed(probe.peer, bytes, self.now);
                    }
                    sent.push(self.now);
                }
                self.spread.check_invariants();
            }
            self.now = end;
            sent
        }

        fn bytes(&self) -> usize {
            self.spread.packet_bytes_to(PeerId(0))
        }
    }

    #[test]
    fn paths_are_probed_while_few_and_the_safe_size_serves_many() {
        let mut mesh = Probed::new(MOST + 1);
        let first_round = MTU_PROBE_SPACING * u32::try_from(MOST + 1).unwrap();
        assert_eq!(mesh.probes(first_round).len() as u64, MOST + 1, "every path is probed once");
        assert!(mesh.probes(3 * MTU_PROBE_EVERY).is_empty(), "no periodic probes in a large mesh");
        assert_eq!(mesh.spread.packet_bytes(), PACKET_BYTES_SAFE);

        mesh.remove(7);
        let sent = mesh.probes(MTU_PROBE_EVERY);
        assert_eq!(sent.len() as u64, MOST);
        let most_at_once = sent.chunk_by(|a, b| a == b).map(<[_]>::len).max();
        assert!(most_at_once < Some(10), "{most_at_once:?} at once");
        assert_eq!(mesh.spread.packet_bytes(), PACKET_BYTES_MAX);

        mesh.add(7);
        assert_eq!(mesh.spread.packet_bytes(), PACKET_BYTES_SAFE);
        mesh.remove(7);
        assert_eq!(mesh.spread.packet_bytes(), PACKET_BYTES_MAX);
    }

    #[test]
    fn a_peer_that_is_added_again_at_once_is_still_probed() {
        let mut mesh = Probed::new(1);
        for _ in 0..20 {
            mesh.add(0);
            mesh.spread.check_invariants();
        }
        assert_eq!(mesh.probes(SECOND).len(), 1);
    }

    #[test]
    fn a_doubt_finds_what_a_path_still_carries_and_a_silent_receiver_proves_nothing() {
        let mut path = Probed::new(1);
        path.probes(SECOND);
        assert_eq!(path.bytes(), PACKET_BYTES_MAX);
        path.carries = 0;
        path.spread.doubt_path(PeerId(0), path.now);
        path.probes(SECOND);
        assert_eq!(path.bytes(), PACKET_BYTES_MAX, "a silent receiver does not lower the MTU");
        for (carries, bytes) in [(1_400, PACKET_BYTES_SAFE), (1_100, PACKET_BYTES_LEAST)] {
            path.carries = carries;
            path.spread.doubt_path(PeerId(0), path.now);
            path.probes(SECOND);
            assert_eq!(path.bytes(), bytes);
        }
        assert!(path.spread.path_faults().eq([(PeerId(0), PathFault::Narrow)]));
        path.carries = 300;
        path.probes(5 * SECOND);
        assert!(path.spread.path_faults().eq([(PeerId(0), PathFault::Blocked)]));
        path.carries = PACKET_BYTES_MAX;
        path.probes(20 * SECOND);
        assert_eq!((path.bytes(), path.spread.path_faults().next()), (PACKET_BYTES_MAX, None));
    }

    #[test]
    fn a_narrow_path_is_probed_ever_more_rarely() {
        let mut path = Probed::new(1);
        path.carries = 1_000;
        let first = path.probes(60 * SECOND).len();
        assert!((20..60).contains(&first), "{first}");
        path.probes(2 * MTU_PROBE_EVERY);
        assert!(path.probes(2 * MTU_PROBE_EVERY).len() <= 3 * usize::from(MTU_PROBE_TRIES));
    }
}
