//! Memory of full caches, and of caches with default settings.
//!
//! [`measure`] fills each contender with 8-byte keys and 8-byte values, divides the allocated bytes
//! by the number of resident entries, and subtracts the key and value. Capacity is 5 % above the
//! entry count. Memory allocated before the first insert is included.
//!
//! [`measure_defaults`] leaves most of the capacity unused, so what counts is the pages that a
//! cache touches. It reports how much a new process grows, including keys and values.

use std::env;
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use serde::Serialize;

use super::allocator::AllocationCounter;
use super::contender::{self, Capacity, DEFAULT_CAPACITY, Kind};
use super::speed::MANY_ENTRIES;
use super::workload;
use crate::stats::median;
use crate::sys;

/// Combined size of the key and the value.
const PAYLOAD_BYTES: f64 = 16.0;

/// The hidden subcommand that runs a [`MemoryRound`].
pub(crate) const CHILD_COMMAND: &str = "memory-child";
/// Rounds differ by only a few pages.
pub(crate) const ROUNDS_MAX: usize = 5;
/// The number of small caches in one process, and of entries in each.
const SMALL_CACHES: (usize, usize) = (100, 100);

/// Resident memory of one contender at the default capacity, as medians over rounds.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Footprint {
    /// The contender's name.
    #[serde(skip)]
    pub(crate) name: &'static str,
    /// A cache of 10,000 entries, including its fixed cost, divided by that number.
    pub(crate) bytes_per_entry: f64,
    /// The first cache of a process, without entries.
    pub(crate) empty_bytes: f64,
    /// A hundred caches of a hundred entries each.
    pub(crate) small_caches_bytes: f64,
}

/// One measurement of resident memory. It needs a new process, whose allocator has no freed pages
/// to use again.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct MemoryRound {
    contender: String,
    caches: usize,
    /// Entries in each cache.
    entries: usize,
    seed: u64,
}

impl MemoryRound {
    /// Builds and fills the caches, and prints the bytes by which this process has grown.
    pub(crate) fn child(&self) -> anyhow::Result<()> {
        let keys = workload::text_keys(self.seed, self.entries);
        let values = workload::number_keys(self.seed, self.entries);
        let build = contender::shared_factory(&self.contender)?;
        let mut caches = Vec::with_capacity(self.caches);
        let before = anonymous_bytes()?;
        for _ in 0..self.caches {
            let mut cache = build(Capacity { entries: DEFAULT_CAPACITY, single_shard: false })?;
            cache.preload(&keys, &values);
            cache.run_pending_tasks();
            caches.push(cache);
        }
        let bytes = anonymous_bytes()? - before;
        let is_complete = caches.iter().all(|cache| cache.resident(&keys) == self.entries);
        ensure!(is_complete, "{} did not keep all {} entries", self.contender, self.entries);
        println!("{bytes}");
        Ok(())
    }

    fn run_in_new_process(&self) -> anyhow::Result<f64> {
        let mut command = Command::new(env::current_exe()?);
        command.args([CHILD_COMMAND, &self.contender]);
        command.args([self.caches.to_string(), self.entries.to_string(), self.seed.to_string()]);
        sys::kill_on_parent_exit(&mut command);
        let output = command.stderr(Stdio::inherit()).output().context("cannot start a process")?;
        ensure!(output.status.success(), "cannot measure {}: {}", self.contender, output.status);
        let bytes = String::from_utf8_lossy(&output.stdout).trim().parse();
        bytes.context("cannot parse the result of a memory round")
    }
}

/// Returns the resident size of this process without its code, which is paged in on first use.
fn anonymous_bytes() -> anyhow::Result<f64> {
    // Unlike the counters in `status`, this file is exact.
    let totals = std::fs::read_to_string("/proc/self/smaps_rollup")?;
    let kib = totals.lines().find_map(|line| line.strip_prefix("Anonymous:")?.strip_suffix("kB"));
    Ok(kib.context("smaps_rollup has no anonymous size")?.trim().parse::<f64>()? * 1024.0)
}

/// Measures the resident memory of the caches that support loading, at the default capacity.
pub(crate) fn measure_defaults(
    seed: u64,
    rounds: usize,
    step: &dyn Fn(&str),
) -> anyhow::Result<Vec<Footprint>> {
    let measure = |name: &'static str| {
        step(name);
        let bytes = |(caches, entries)| {
            let round = MemoryRound { contender: name.to_owned(), caches, entries, seed };
            let samples = (0..rounds).map(|_| round.run_in_new_process());
            median(samples.collect::<anyhow::Result<Vec<_>>>()?).context("no memory round ran")
        };
        Ok(Footprint {
            name,
            bytes_per_entry: bytes((1, MANY_ENTRIES))? / MANY_ENTRIES as f64,
            empty_bytes: bytes((1, 0))?,
            small_caches_bytes: bytes(SMALL_CACHES)?,
        })
    };
    contender::loading::<u64>().iter().map(|spec| measure(spec.name)).collect()
}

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
