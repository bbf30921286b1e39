//! Recent read and write counts per key, for the automatic tier and for strategies.
//!
//! Entries have no room for counts, so caches that need them get a direct-mapped table. A write
//! always takes its key's slot. A read takes it only from a key that has not been written, so a
//! scan of many keys cannot displace the ones whose counts matter.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use weft_proto::id::KeyHash;

/// The number of keys tracked. The table takes 128 KiB.
const SLOTS: usize = 16_384;
/// Both counts are halved at this many writes. A key that is no longer read then stops being pushed
/// within 16 writes.
const WRITES_MAX: u8 = 8;

/// The counts of one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    fingerprint: u32,
    /// The size of the last value plus one, or 0 if it is unknown.
    size: u16,
    pub(super) reads: u8,
    pub(super) writes: u8,
}

impl Usage {
    fn unused(hash: KeyHash) -> Self {
        // Keeps the upper half. The lower half selects the slot.
        Self { fingerprint: (hash.0 >> u32::BITS) as u32, ..Self::default() }
    }

    pub(super) fn value_bytes(self) -> Option<usize> {
        usize::from(self.size).checked_sub(1)
    }

    /// Returns these counts if they belong to `hash`, and otherwise empty ones.
    fn of(self, hash: KeyHash) -> Self {
        let unused = Self::unused(hash);
        if self.fingerprint == unused.fingerprint { self } else { unused }
    }

    const fn unpack(word: u64) -> Self {
        let [a, b, c, d, low, high, reads, writes] = word.to_le_bytes();
        let (fingerprint, size) =
            (u32::from_le_bytes([a, b, c, d]), u16::from_le_bytes([low, high]));
        Self { fingerprint, size, reads, writes }
    }

    const fn pack(self) -> u64 {
        let ([a, b, c, d], [low, high]) = (self.fingerprint.to_le_bytes(), self.size.to_le_bytes());
        u64::from_le_bytes([a, b, c, d, low, high, self.reads, self.writes])
    }
}

/// A fixed-size table of [`Usage`]. All accesses are relaxed, because each slot stands alone.
pub(super) struct UsageTable(Box<[AtomicU64]>);

impl UsageTable {
    pub(super) fn new() -> Self {
        Self((0..SLOTS).map(|_| AtomicU64::new(0)).collect())
    }

    pub(super) fn get(&self, hash: KeyHash) -> Usage {
        Usage::unpack(self.slot(hash).load(Relaxed)).of(hash)
    }

    /// Counts a read. A saturated count is not written again, so a hot key causes no contention.
    pub(super) fn record_read(&self, hash: KeyHash) {
        self.update(hash, |occupant| {
            let usage = occupant.of(hash);
            let reads = usage.reads.checked_add(1)?;
            (usage == occupant || occupant.writes == 0).then_some(Usage { reads, ..usage })
        });
    }

    /// Counts a write, and records the size of its value if that was encoded.
    pub(super) fn record_write(&self, hash: KeyHash, value_bytes: Option<usize>) {
        let size = value_bytes.map(|bytes| u16::try_from(bytes + 1).unwrap_or(u16::MAX));
        self.update(hash, |occupant| {
            let mut usage = occupant.of(hash);
            usage.size = size.unwrap_or(usage.size);
            usage.writes += 1;
            if usage.writes == WRITES_MAX {
                (usage.reads, usage.writes) = (usage.reads / 2, usage.writes / 2);
            }
            Some(usage)
        });
    }

    fn update(&self, hash: KeyHash, change: impl Fn(Usage) -> Option<Usage>) {
        let change = |word| change(Usage::unpack(word)).map(Usage::pack);
        // An error only means that `change` left the slot as it was.
        let _ = self.slot(hash).try_update(Relaxed, Relaxed, change);
    }

    fn slot(&self, hash: KeyHash) -> &AtomicU64 {
        // The remainder is below `SLOTS`, so the cast is lossless.
        &self.0[(hash.0 % SLOTS as u64) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_of_a_written_key_is_displaced_only_by_a_write() {
        let (table, [ann, bob]) = (UsageTable::new(), [1, 2].map(|n: u64| KeyHash(n << 32)));
        let counts = |hash| (table.get(hash).reads, table.get(hash).writes);
        table.record_read(bob);
        (0..300).for_each(|_| table.record_read(ann));
        assert_eq!([counts(ann), counts(bob)], [(255, 0), (0, 0)]);
        table.record_write(ann, Some(1 << 20));
        table.record_read(bob);
        assert_eq!([counts(ann), counts(bob)], [(255, 1), (0, 0)]);
        assert_eq!(table.get(ann).value_bytes(), Some(65_534));
        table.record_write(bob, None);
        assert_eq!([counts(ann), counts(bob)], [(0, 0), (0, 1)]);
        assert_eq!(table.get(bob).value_bytes(), None);
    }
}
