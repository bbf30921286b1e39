//! The write workload, which is the same for Weft and Redis.

/// Number of replicas other than the writer.
pub(super) const OTHER_REPLICAS: usize = 4;
/// Number of batches in flight: Weft tasks or Redis connections. With more than one, neither system
/// is idle while a client prepares its next batch.
pub(super) const BATCH_WRITERS: usize = 4;
pub(super) const KEY_BYTES: usize = size_of::<u64>();

/// Writes per Weft batch or Redis pipeline, unless the values are large.
const BATCH_ENTRIES_MAX: usize = 1_000;
/// Weft's size limit for one batch.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Upper bound of what a key and its framing add to a value in a batch.
const ENTRY_OVERHEAD_BYTES: usize = 64;
/// Distance between verified values. Prime, so that it visits every position within a batch.
const SAMPLE_STRIDE: usize = 97;

/// Returns the key of value `number`.
pub(super) const fn key(number: usize) -> [u8; KEY_BYTES] {
    (number as u64).to_be_bytes()
}

/// Returns the number of writes per batch for `values`, which all have the same size.
pub(super) fn batch_len(values: &[Vec<u8>]) -> usize {
    let entry_bytes = values.first().map_or(0, Vec::len) + ENTRY_OVERHEAD_BYTES;
    BATCH_ENTRIES_MAX.min(BATCH_BYTES_MAX / entry_bytes)
}

/// Returns the numbered values that are verified on every replica, starting with the last one.
pub(super) fn sample(values: &[Vec<u8>]) -> impl Iterator<Item = (usize, &Vec<u8>)> {
    values.iter().enumerate().rev().step_by(SAMPLE_STRIDE)
}
