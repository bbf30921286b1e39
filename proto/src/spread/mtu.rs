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

use super::multiset::Multiset;
use crate::id::PeerId;
use crate::limits::{
    MTU_DOUBT_PAUSE, MTU_PROBE_EVERY, MTU_PROBE_RETRY, MTU_PROBE_TRIES, MTU_REST_BLOCKED_MAX,
    MTU_REST_MIN, PACKET_BYTES_LEAST, PACKET_BYTES_SAFE, PROBE_BYTES_LEAST,
};
use crate::time::Instant;

/// Number of initial attempts in a round that probe only the full size, which usually succeeds or
/// was lost at random.
const FULL_SIZE_TRIES: u8 = 2;
const _: () = assert!(FULL_SIZE_TRIES < MTU_PROBE_TRIES);

/// A probe to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MtuProbe {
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
    largest_acked: usize,
    /// Whether small packets arrive but those of [`PACKET_BYTES_LEAST`] do not.
    blocked: bool,
    /// Whether a probe has reported that the path is narrow or blocked. If so, another one must
    /// report the recovery.
    fault_reported: bool,
    /// The delay after a round that did not confirm the normal packet size.
    backoff: Duration,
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
            largest_acked: 0,
            blocked: false,
            fault_reported: false,
            backoff: MTU_REST_MIN,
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
    pub(super) fn due(&mut self, now: Instant, periodic: bool) -> Vec<usize> {
        if now < self.due_at {
            return Vec::new();
        }
        let Some(tries) = self.tries else {
            let wanted = self.is_narrow() || periodic && self.bytes_max > PACKET_BYTES_SAFE;
            if wanted {
                self.start_round(now);
            } else {
                self.due_at = now + MTU_PROBE_EVERY;
            }
            return Vec::new();
        };
        if tries == MTU_PROBE_TRIES {
            self.finish_round(now);
            return Vec::new();
        }
        self.tries = Some(tries + 1);
        self.due_at = now + MTU_PROBE_RETRY;
        if tries < FULL_SIZE_TRIES {
            return vec![self.bytes_max];
        }
        self.fault_reported |= self.is_narrow();
        // Ascending order keeps the probes from reaching the kernel as one run of datagrams, which
        // would be rejected or lost as a whole.
        let mut sizes =
            vec![PROBE_BYTES_LEAST, PACKET_BYTES_LEAST, PACKET_BYTES_SAFE, self.bytes_max];
        sizes.dedup();
        sizes
    }

    fn start_round(&mut self, now: Instant) {
        (self.tries, self.largest_acked, self.due_at) = (Some(0), 0, now);
    }

    /// Ends a round in which the full size was not acknowledged.
    fn finish_round(&mut self, now: Instant) {
        // If no probe was acknowledged, the receiver is silent and the round says nothing about the
        // path.
        if self.largest_acked > 0 {
            self.bytes = self.largest_acked.clamp(PACKET_BYTES_LEAST, self.bytes_max);
            self.blocked = self.largest_acked < PACKET_BYTES_LEAST;
            self.fault_reported |= self.blocked;
        }
        if self.largest_acked >= PACKET_BYTES_SAFE {
            self.on_round_success(now);
        } else {
            self.due_at = now + self.backoff;
            let backoff_max = if self.blocked { MTU_REST_BLOCKED_MAX } else { MTU_PROBE_EVERY };
            self.backoff = (self.backoff * 2).min(backoff_max);
        }
        self.tries = None;
    }

    fn on_round_success(&mut self, now: Instant) {
        self.tries = None;
        self.backoff = MTU_REST_MIN;
        self.due_at = now + MTU_PROBE_EVERY;
        self.trusted_until = now + MTU_DOUBT_PAUSE;
        if std::mem::take(&mut self.fault_reported) {
            // The report may still be in flight and arrive after the successful probe, so
            // probe again.
            self.start_round(now + MTU_PROBE_RETRY);
        }
    }

    /// Records an acknowledged probe from this or an earlier round.
    pub(super) fn on_probe_acked(&mut self, bytes: usize, now: Instant) {
        let bytes = bytes.min(self.bytes_max);
        self.largest_acked = self.largest_acked.max(bytes);
        if bytes >= PACKET_BYTES_LEAST {
            self.bytes = self.bytes.max(bytes);
            self.blocked = false;
        }
        if bytes == self.bytes_max {
            self.on_round_success(now);
        }
    }

    /// Starts a round because the data that the receiver pulls may have exceeded the path MTU.
    pub(super) fn on_suspected_loss(&mut self, now: Instant) {
        if self.tries.is_none() && !self.is_narrow() && now >= self.trusted_until {
            self.start_round(now);
        }
    }

    /// Handles the kernel's rejection of a packet of `bytes`, which exceeds the MTU of the first
    /// link.
    pub(super) fn on_too_large(&mut self, bytes: usize, now: Instant) {
        if bytes <= self.bytes && bytes > PACKET_BYTES_LEAST {
            let safe = bytes > PACKET_BYTES_SAFE;
            self.bytes = if safe { PACKET_BYTES_SAFE } else { PACKET_BYTES_LEAST };
            if self.tries.is_none() {
                self.start_round(now);
            }
        }
    }
}

/// An index of all paths by probe deadline and packet size, which avoids scanning them.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct PathIndex {
    probes: BTreeSet<(Instant, PeerId)>,
    sizes: Multiset<usize>,
}

impl PathIndex {
    /// Indexes a path. Call this after changing it.
    pub(super) fn add(&mut self, peer: PeerId, path: &PathMtu) {
        self.probes.insert((path.due_at, peer));
        self.sizes.insert(path.bytes);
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
    pub(super) fn min_bytes(&self) -> Option<usize> {
        self.sizes.first()
    }

    /// Returns the smallest packet size of any path that is not narrow.
    pub(super) fn min_normal_bytes(&self) -> Option<usize> {
        self.sizes.first_from(PACKET_BYTES_SAFE)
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

    const PROBED_MAX: u64 = MTU_PROBED_MEMBERS_MAX as u64;
    const SECOND: Duration = Duration::from_secs(1);

    /// A `Spread` whose probes are answered by a simulated network.
    struct Harness {
        spread: Spread,
        rng: Rng,
        now: Instant,
        /// The largest probe that is acknowledged.
        mtu: usize,
    }

    impl Harness {
        fn new(peers: u64) -> Self {
            let spread = Spread::new(LOG_BYTES_MIN, PACKET_BYTES_MAX);
            let (rng, now) = (Rng::new(1), Instant::ZERO);
            let mut harness = Self { spread, rng, now, mtu: PACKET_BYTES_MAX };
            (0..peers).for_each(|peer| harness.add(peer));
            harness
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
                    for &bytes in probe.sizes.iter().filter(|&&bytes| bytes <= self.mtu) {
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
    fn large_mesh_skips_periodic_probes_and_uses_safe_size() {
        let mut mesh = Harness::new(PROBED_MAX + 1);
        let first_round = MTU_PROBE_SPACING * u32::try_from(PROBED_MAX + 1).unwrap();
        assert_eq!(
            mesh.probes(first_round).len() as u64,
            PROBED_MAX + 1,
            "every path is probed once"
        );
        assert!(mesh.probes(3 * MTU_PROBE_EVERY).is_empty(), "no periodic probes in a large mesh");
        assert_eq!(mesh.spread.packet_bytes(), PACKET_BYTES_SAFE);

        mesh.remove(7);
        let sent = mesh.probes(MTU_PROBE_EVERY);
        assert_eq!(sent.len() as u64, PROBED_MAX);
        let largest_burst = sent.chunk_by(|a, b| a == b).map(<[_]>::len).max();
        assert!(largest_burst < Some(10), "{largest_burst:?} at once");
        assert_eq!(mesh.spread.packet_bytes(), PACKET_BYTES_MAX);

        mesh.add(7);
        assert_eq!(mesh.spread.packet_bytes(), PACKET_BYTES_SAFE);
        mesh.remove(7);
        assert_eq!(mesh.spread.packet_bytes(), PACKET_BYTES_MAX);
    }

    #[test]
    fn readded_peer_is_still_probed() {
        let mut mesh = Harness::new(1);
        for _ in 0..20 {
            mesh.add(0);
            mesh.spread.check_invariants();
        }
        assert_eq!(mesh.probes(SECOND).len(), 1);
    }

    #[test]
    fn suspected_loss_updates_mtu_unless_receiver_is_silent() {
        let mut path = Harness::new(1);
        path.probes(SECOND);
        assert_eq!(path.bytes(), PACKET_BYTES_MAX);
        path.mtu = 0;
        path.spread.doubt_path(PeerId(0), path.now);
        path.probes(SECOND);
        assert_eq!(path.bytes(), PACKET_BYTES_MAX, "a silent receiver does not lower the MTU");
        for (mtu, bytes) in [(1_400, PACKET_BYTES_SAFE), (1_100, PACKET_BYTES_LEAST)] {
            path.mtu = mtu;
            path.spread.doubt_path(PeerId(0), path.now);
            path.probes(SECOND);
            assert_eq!(path.bytes(), bytes);
        }
        assert!(path.spread.path_faults().eq([(PeerId(0), PathFault::Narrow)]));
        path.mtu = 300;
        path.probes(5 * SECOND);
        assert!(path.spread.path_faults().eq([(PeerId(0), PathFault::Blocked)]));
        path.mtu = PACKET_BYTES_MAX;
        path.probes(20 * SECOND);
        assert_eq!((path.bytes(), path.spread.path_faults().next()), (PACKET_BYTES_MAX, None));
    }

    #[test]
    fn narrow_path_probes_back_off() {
        let mut path = Harness::new(1);
        path.mtu = 1_000;
        let first = path.probes(60 * SECOND).len();
        assert!((20..60).contains(&first), "{first}");
        path.probes(2 * MTU_PROBE_EVERY);
        assert!(path.probes(2 * MTU_PROBE_EVERY).len() <= 3 * usize::from(MTU_PROBE_TRIES));
    }
}
