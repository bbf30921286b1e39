//! Receipts, which tie a clock to the key and the writes that it was read from.
//!
//! A clock alone names no record, so a replica could not remove a write that has yet to arrive, and
//! could not tell such a clock from another key's or an invented one. A receipt detects mistakes. It
//! is no defence against a client that may write anyway.

use weft_proto::clock::vector::VectorClock;
use weft_proto::id::{Boot, KeyHasher, Origin, PeerId};
use weft_proto::rng::mix;

use super::causal::{CausalWrite, clock_of};
use super::causal_context::Dot;
use super::error::ReplicatedError;

/// The high bits of the actors whose writes get receipts. The clocks of values that earlier releases
/// wrote thus read exactly as they did there.
const ACTOR_MARK: u64 = 0x7e57 << 48;
const ACTOR_MARK_MASK: u64 = u64::MAX << 48;

/// Returns the actor for a writer ID.
pub(super) const fn actor_of(writer: u64) -> u64 {
    ACTOR_MARK | writer & !ACTOR_MARK_MASK
}

/// Identifies a key and its namespace, equally on all peers of all regions.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyId(u64);

impl KeyId {
    pub(super) fn new(hasher: &KeyHasher, namespace: &str, key: &[u8]) -> Self {
        Self(mix(hasher.hash(namespace.as_bytes()).0) ^ hasher.hash(key).0)
    }

    /// Returns the clock of a read that found `writes`, with a receipt for each.
    pub(super) fn clock_of_read(self, writes: &[CausalWrite<'_>]) -> VectorClock {
        let mut clock = clock_of(writes);
        for write in writes.iter().filter(|write| write.dot().0 & ACTOR_MARK_MASK == ACTOR_MARK) {
            let (dot, version) = (write.entry.dot(), write.entry.stamp.version);
            clock.add_receipt([
                dot.origin.peer.0,
                dot.origin.boot.0,
                dot.seq,
                self.check(dot, version),
            ]);
        }
        clock
    }

    /// Returns the records that a caller's clock was read from. `stored` is the key's writes here.
    ///
    /// A clock without receipts, as earlier releases return it, must not exceed that of `stored`.
    pub(super) fn verify(
        self,
        clock: &VectorClock,
        stored: &[CausalWrite<'_>],
    ) -> Result<Vec<Dot>, ReplicatedError> {
        // A write follows only lower versions, so the highest counter is that of a write it found.
        let highest = clock.iter().map(|(_, counter)| counter).max().unwrap_or(0);
        let (mut dots, mut is_issued) = (Vec::new(), false);
        for &[peer, boot, seq, check] in clock.receipts() {
            let dot = Dot { origin: Origin { peer: PeerId(peer), boot: Boot(boot) }, seq };
            let difference = check ^ self.check(dot, highest);
            if difference >> u32::BITS != 0 {
                return Err(ReplicatedError::UnknownClock);
            }
            is_issued |= difference == 0;
            dots.push(dot);
        }
        (is_issued || *clock <= clock_of(stored))
            .then_some(dots)
            .ok_or(ReplicatedError::UnknownClock)
    }

    /// Returns a checksum of the key and the record, followed by one that also covers `version`.
    const fn check(self, Dot { origin, seq }: Dot, version: u64) -> u64 {
        let record = mix(self.0 ^ mix(origin.peer.0 ^ mix(origin.boot.0 ^ mix(seq))));
        record ^ (mix(record ^ version) >> u32::BITS)
    }
}
