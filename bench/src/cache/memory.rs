//! Per-entry memory overhead.
//!
//! Fills each contender with 8-byte keys and 8-byte values, divides the allocated bytes by the
//! number of resident entries, and subtracts the key and value. Capacity is 5 % above the entry
//! count. Memory allocated before the first insert is included.

use anyhow::{bail, ensure};
use serde::Serialize;

use super::allocator::AllocationCounter;
use super::contender::{self, Capacity, Kind};
use super::workload;
use crate::sys;

/// Combined size of the key and the value.
const PAYLOAD_BYTES: f64 = 16.0;

/// Memory overhead of one contender.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct MemoryUsage {
    /// The contender's name.
    #[serde(skip)]
    pub(crate) name: &'static str,
    /// Bytes per entry, excluding the key and the value.
    pub(crate) bytes: f64,
    /// Number of entries after filling.
    pub(crate) resident: usize,
}

/// Returns the resident size of the mappings that reserve no swap and refuse huge pages. Weft maps its
/// tables like that, bypassing the allocator.
fn mapped_bytes() -> anyhow::Result<f64> {
    let (mut total_kib, mut kib) = (0.0, 0.0);
    for line in std::fs::read_to_string("/proc/self/smaps")?.lines() {
        match Vec::from_iter(line.split_whitespace())[..] {
            ["Rss:", size, _] => kib = size.parse()?,
            ["VmFlags:", ref flags @ ..] if flags.contains(&"nr") && flags.contains(&"nh") => {
                total_kib += kib
            }
            _ => {}
        }
    }
    Ok(total_kib * 1024.0)
}

/// Fills each contender and measures its overhead.
pub(crate) fn measure(
    seed: u64,
    entries: usize,
    step: &dyn Fn(&str),
) -> anyhow::Result<Vec<MemoryUsage>> {
    let keys = workload::number_keys(seed, entries);
    let mut usages = Vec::new();
    for spec in contender::all::<u64, u64>() {
        if spec.name == "driver" {
            continue;
        }
        if sys::interrupted() {
            bail!("interrupted");
        }
        step(spec.name);
        let mapped_before = mapped_bytes()?;
        let counter = AllocationCounter::start();
        let capacity = Capacity { entries: entries + entries / 20, single_shard: false };
        let mut cache = (spec.build)(capacity)?;
        cache.preload(&keys, &keys);
        cache.run_pending_tasks();
        let resident = cache.resident(&keys);
        let bytes = counter.bytes() as f64;
        drop(counter);
        let bytes = bytes
            + if spec.kind == Kind::Weft {
                (mapped_bytes()? - mapped_before).max(0.0)
            } else {
                0.0
            };
        ensure!(resident > 0, "{} has no entries after being filled", spec.name);
        ensure!(
            spec.kind != Kind::Weft || resident * 10 >= entries * 9,
            "weft kept only {resident} of {entries} entries, although all fit its capacity"
        );
        let bytes = bytes / resident as f64 - PAYLOAD_BYTES;
        usages.push(MemoryUsage { name: spec.name, bytes, resident });
    }
    Ok(usages)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_map_overhead_matches_its_table_size() {
        let usages = measure(1, 20_000, &|_| {}).expect("measurement should succeed");
        let plain = usages
            .iter()
            .find(|row| row.name == contender::PLAIN)
            .expect("HashMap should have a row");
        assert_eq!(plain.resident, 20_000);
        // The table has a power-of-two number of slots and a maximum load factor of 7/8. Each slot
        // takes 16 bytes plus one control byte.
        let table = 32_768.0 * 17.0 / 20_000.0 - PAYLOAD_BYTES;
        assert!((plain.bytes - table).abs() < 1.0, "measured {}, expected {table}", plain.bytes);
        assert!(usages.iter().all(|row| row.bytes > 1.0 && row.bytes < 2_000.0), "{usages:?}");
    }
}
