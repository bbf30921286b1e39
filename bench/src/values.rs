//! Deterministic generation of random values.
//!
//! Constant values would flatter a system that compresses its traffic, so every value is different
//! and incompressible.

use crate::keys::SplitMix;

/// Fixed, so that every process and every compared system gets the same values.
const SEED: u64 = 0x7661_6c75_6573;

/// Generates `count` values of `bytes` bytes each.
#[must_use]
pub(crate) fn generate(count: usize, bytes: u16) -> Vec<Vec<u8>> {
    let mut random = SplitMix(SEED);
    let value = |_| {
        let mut value = vec![0; bytes.into()];
        for part in value.chunks_mut(size_of::<u64>()) {
            part.copy_from_slice(&random.next().to_le_bytes()[..part.len()]);
        }
        value
    };
    (0..count).map(value).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_repeatable_and_incompressible() {
        let values = generate(1_000, 100);
        assert_eq!(values, generate(1_000, 100));
        let compressed = zstd::encode_all(&values.concat()[..], 1).expect("compress the values");
        assert!(compressed.len() >= 100_000, "compressed to {} bytes", compressed.len());
    }
}
