//! Cost of Weft-specific operations: creating a cache, invalidating a tag or prefix that matches no
//! entry, invalidating a million entries at once, writing in a mesh, and growing a table.
//!
//! Results are microseconds per call, as medians over rounds.

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use serde::Serialize;
use tokio::runtime::Builder;
use weft::{Cache, EntryOptions, Mesh, PublishError};

use super::hash::CLUSTER;
use crate::stats::{self, median};
use crate::{local_mesh, sys};

/// A round takes seconds here, unlike one of the throughput scenarios.
pub(crate) const ROUNDS_MAX: usize = 5;
/// Caches created per round, as in a process with one namespace per database table.
const CACHES: usize = 1_000;
/// Tagged entries that remain cached while unrelated tags are invalidated.
const ENTRIES: u32 = 100_000;
/// Tags invalidated per round: the maximum that can await a sweep.
const TAGS: u32 = 1_000_000;
/// Prefixes invalidated per round: the maximum that can await a sweep, regardless of their length.
const PREFIXES: u32 = 10_000;
/// Entries that match one bulk invalidation.
const BULK_ENTRIES: u32 = 1_000_000;
/// Writes per round. The publish queue holds more, so none has to wait for capacity.
const WRITES: u32 = 10_000;

/// Cost per call of Weft-specific operations, in microseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct WeftOpCosts {
    /// Creating a cache with default settings.
    pub(crate) cache_us: f64,
    /// A local tag invalidation, averaged over a million calls with concurrent sweeps.
    pub(crate) tag_us: f64,
    /// A local prefix invalidation, averaged over ten thousand calls.
    pub(crate) prefix_us: f64,
    /// One local invalidation that matches a million entries, by tag, prefix and pattern. It wakes
    /// the sweeper thread, which may preempt the caller for milliseconds on a busy machine.
    pub(crate) million_us: [f64; 3],
    /// The p99 of `begin_write` and `insert` together, without an intent, in an encrypted mesh of two.
    pub(crate) write_p99_us: f64,
    /// The longest insertion while a cache grows to ten million entries, measured once.
    pub(crate) growth_pause_us: f64,
}

/// Measures each operation once per round and returns the medians. A table grows to ten times
/// `keys`.
pub(crate) fn measure(
    (rounds, keys): (usize, usize),
    step: &dyn Fn(&str),
) -> anyhow::Result<WeftOpCosts> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let mesh = runtime.block_on(Mesh::standalone(CLUSTER).start()).context("cannot start Weft")?;
    let (mut caches, mut tags, mut prefixes) = (Vec::new(), Vec::new(), Vec::new());
    let mut millions = [const { Vec::new() }; 3];
    let mut writes = Vec::new();
    for round in 0..rounds {
        if sys::interrupted() {
            bail!("interrupted");
        }
        step("caches");
        caches.push(time_cache_creation(&mesh, round, CACHES)?);
        step("tags");
        let tagged = mesh.cache("tagged")?;
        fill(&tagged, ENTRIES);
        tags.push(time_calls(TAGS, |tag| tagged.invalidate_tag(tag).local()));
        step("prefixes");
        fill(&tagged, ENTRIES);
        prefixes.push(time_calls(PREFIXES, |prefix| tagged.invalidate_prefix(prefix).local()));
        step("a million entries");
        let million = mesh.cache_builder("million").capacity(2 * BULK_ENTRIES as usize).build()?;
        for (invalidate, costs) in BULK_INVALIDATIONS.iter().zip(&mut millions) {
            fill(&million, BULK_ENTRIES);
            costs.push(time_calls(1, |_| invalidate(&million)));
        }
        step("writes");
        writes.push(runtime.block_on(time_writes())?);
    }
    let median_of =
        |costs: &[f64]| median(costs.iter().copied()).context("no rounds were measured");
    let [tag, prefix, pattern] = &millions;
    Ok(WeftOpCosts {
        cache_us: median_of(&caches)?,
        tag_us: median_of(&tags)?,
        prefix_us: median_of(&prefixes)?,
        million_us: [median_of(tag)?, median_of(prefix)?, median_of(pattern)?],
        write_p99_us: median_of(&writes)?,
        growth_pause_us: time_growth(&mesh, 10 * keys)?,
    })
}

type Invalidation = fn(&Cache<u32>) -> Result<(), PublishError>;

/// Invalidations that match every entry stored by [`fill`].
const BULK_INVALIDATIONS: [Invalidation; 3] = [
    |cache| cache.invalidate_tag("all").local(),
    |cache| cache.invalidate_prefix("key").local(),
    |cache| cache.invalidate_pattern("key*").local(),
];

/// Creates `count` caches that exist at the same time. Returns the microseconds per cache.
fn time_cache_creation(mesh: &Mesh, round: usize, count: usize) -> anyhow::Result<f64> {
    let names: Vec<String> = (0..count).map(|number| format!("own-{round}-{number}")).collect();
    let start = Instant::now();
    let caches: Result<Vec<Cache<u64>>, _> = names.iter().map(|name| mesh.cache(name)).collect();
    let micros = start.elapsed().as_secs_f64() * 1e6;
    drop(caches?);
    Ok(micros / count as f64)
}

/// Fills a cache with `entries` entries. Returns the longest insertion, in microseconds.
fn time_growth(mesh: &Mesh, entries: usize) -> anyhow::Result<f64> {
    // With this capacity the table doubles just before the end, which is the worst case.
    let builder = mesh.cache_builder("growing").time_to_live(Duration::MAX);
    let cache = builder.capacity(10 * entries).build()?;
    let insert = |number| {
        let start = Instant::now();
        cache.reserve(usize::to_le_bytes(number)).fill(number);
        start.elapsed()
    };
    let longest = (0..entries).map(insert).max().context("no entries were inserted")?;
    ensure!(cache.len() == entries, "the cache kept {} of {entries} entries", cache.len());
    Ok(longest.as_secs_f64() * 1e6)
}

/// Writes to a cache in a new mesh. Returns the p99 of the caller's time, in microseconds.
async fn time_writes() -> anyhow::Result<f64> {
    let (mesh, others) = local_mesh::start(1).await?;
    // With an intent, this would time a round trip instead of the caller's own work.
    let cache = mesh.cache_builder("written").write_intents(false).build()?;
    let mut latency_ns = stats::histogram();
    for number in 0..WRITES {
        let start = Instant::now();
        cache.begin_write(key(number)).await?.insert(number);
        latency_ns.saturating_record(u64::try_from(start.elapsed().as_nanos())?);
    }
    for mesh in others.into_iter().chain([mesh]) {
        mesh.leave().await;
    }
    Ok(stats::quantiles(&latency_ns, 1.0).p99 / 1e3)
}

/// Stores `entries` entries, each with one unique tag and one shared tag.
fn fill(cache: &Cache<u32>, entries: u32) {
    for number in 0..entries {
        let unique_tag = [&b"held"[..], &number.to_le_bytes()].concat();
        cache
            .reserve(key(number))
            .fill_with_options(number, &EntryOptions::new().tag(unique_tag).tag("all"));
    }
}

fn key(number: u32) -> [u8; 7] {
    let [a, b, c, d] = number.to_le_bytes();
    [b'k', b'e', b'y', a, b, c, d]
}

/// Calls `call` with distinct arguments. Returns the microseconds per call.
fn time_calls(calls: u32, call: impl Fn([u8; 4]) -> Result<(), PublishError>) -> f64 {
    let start = Instant::now();
    for number in 0..calls {
        call(number.to_le_bytes()).expect("invariant: four bytes are within the length limit");
    }
    start.elapsed().as_secs_f64() * 1e6 / f64::from(calls)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn writes_are_timed_in_a_mesh() {
        assert!(time_writes().await.expect("time the writes") > 0.0);
    }

    #[test]
    fn timed_invalidations_remove_only_matching_entries() {
        let runtime = Builder::new_current_thread().build().expect("build runtime");
        let mesh = runtime.block_on(Mesh::standalone(CLUSTER).start()).expect("start mesh");
        assert!(time_cache_creation(&mesh, 0, 10).expect("create caches") > 0.0);
        assert!(time_growth(&mesh, 1_000).expect("grow a cache") > 0.0);
        let cache = mesh.cache("tagged").expect("create cache");
        let remaining = || (0..1_000).filter(|&number| cache.get(key(number)).is_some()).count();
        fill(&cache, 1_000);
        assert!(time_calls(10_000, |tag| cache.invalidate_tag(tag).local()) > 0.0);
        assert!(time_calls(1_000, |prefix| cache.invalidate_prefix(prefix).local()) > 0.0);
        assert!(remaining() >= 990, "{}", remaining());
        for invalidate in BULK_INVALIDATIONS {
            fill(&cache, 1_000);
            assert!(remaining() >= 990 && time_calls(1, |_| invalidate(&cache)) > 0.0);
            assert_eq!(remaining(), 0);
        }
    }
}
