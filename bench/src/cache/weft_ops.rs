//! Cost of Weft-specific operations: creating a cache, invalidating a tag or prefix that matches no
//! entry, and invalidating a million entries at once.
//!
//! Results are microseconds per call, as medians over rounds.

use std::time::Instant;

use anyhow::{Context, bail};
use serde::Serialize;
use tokio::runtime::Builder;
use weft::{Cache, EntryOptions, Mesh, PublishError};

use super::hash::CLUSTER;
use super::speed::Effort;
use crate::stats::median;
use crate::sys;

/// Caches created per round, as in a process with one namespace per database table.
const CACHES: usize = 1_000;
/// Tagged entries that remain cached while unrelated tags are invalidated.
const ENTRIES: u32 = 100_000;
/// Tags invalidated per round: the maximum that can await a sweep.
const TAGS: u32 = 1_000_000;
/// Prefixes invalidated per round: the maximum that can await a sweep, regardless of their length.
const PREFIXES: u32 = 10_000;
/// Entries that match one bulk invalidation.
const COVERED: u32 = 1_000_000;

/// Cost per call of Weft-specific operations, in microseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct OwnCosts {
    /// Creating a cache with default settings.
    pub(crate) cache_us: f64,
    /// A local tag invalidation, averaged over a million calls with concurrent sweeps.
    pub(crate) tag_us: f64,
    /// A local prefix invalidation, averaged over ten thousand calls.
    pub(crate) prefix_us: f64,
    /// One local invalidation that matches a million entries, by tag, prefix and pattern. It wakes
    /// the sweeper thread, which may preempt the caller for milliseconds on a busy machine.
    pub(crate) million_us: [f64; 3],
}

/// Measures each operation once per round and returns the medians.
pub(crate) fn measure(effort: &Effort, step: &dyn Fn(&str)) -> anyhow::Result<OwnCosts> {
    let runtime = Builder::new_current_thread().build()?;
    let mesh = runtime.block_on(Mesh::standalone(CLUSTER).start()).context("cannot start Weft")?;
    let (mut caches, mut tags, mut prefixes) = (Vec::new(), Vec::new(), Vec::new());
    let mut millions = [const { Vec::new() }; 3];
    for round in 0..effort.rounds {
        if sys::interrupted() {
            bail!("interrupted");
        }
        step("caches");
        caches.push(make(&mesh, round, CACHES)?);
        step("tags");
        let tagged = mesh.cache("tagged")?;
        fill(&tagged, ENTRIES);
        tags.push(time(TAGS, |tag| tagged.invalidate_tag(tag).local()));
        step("prefixes");
        fill(&tagged, ENTRIES);
        prefixes.push(time(PREFIXES, |prefix| tagged.invalidate_prefix(prefix).local()));
        step("a million entries");
        let million = mesh.cache_builder("million").capacity(2 * COVERED as usize).build()?;
        for (way, costs) in WAYS.iter().zip(&mut millions) {
            fill(&million, COVERED);
            costs.push(time(1, |_| way(&million)));
        }
    }
    let middle = |costs: &[f64]| median(costs.iter().copied()).context("no rounds were measured");
    let [tag, prefix, pattern] = &millions;
    Ok(OwnCosts {
        cache_us: middle(&caches)?,
        tag_us: middle(&tags)?,
        prefix_us: middle(&prefixes)?,
        million_us: [middle(tag)?, middle(prefix)?, middle(pattern)?],
    })
}

type Way = fn(&Cache<u32>) -> Result<(), PublishError>;

/// Invalidations that match every entry stored by [`fill`].
const WAYS: [Way; 3] = [
    |cache| cache.invalidate_tag("all").local(),
    |cache| cache.invalidate_prefix("key").local(),
    |cache| cache.invalidate_pattern("key*").local(),
];

/// Creates `count` caches that exist at the same time. Returns the microseconds per cache.
fn make(mesh: &Mesh, round: usize, count: usize) -> anyhow::Result<f64> {
    let names: Vec<String> = (0..count).map(|number| format!("own-{round}-{number}")).collect();
    let begin = Instant::now();
    let made: Result<Vec<Cache<u64>>, _> = names.iter().map(|name| mesh.cache(name)).collect();
    let micros = begin.elapsed().as_secs_f64() * 1e6;
    drop(made?);
    Ok(micros / count as f64)
}

/// Stores `entries` entries, each with one unique tag and one shared tag.
fn fill(cache: &Cache<u32>, entries: u32) {
    for number in 0..entries {
        let own = [&b"held"[..], &number.to_le_bytes()].concat();
        cache
            .reserve(key(number))
            .fill_with_options(number, &EntryOptions::new().tag(own).tag("all"));
    }
}

fn key(number: u32) -> [u8; 7] {
    let [a, b, c, d] = number.to_le_bytes();
    [b'k', b'e', b'y', a, b, c, d]
}

/// Calls `call` with distinct arguments. Returns the microseconds per call.
fn time(calls: u32, call: impl Fn([u8; 4]) -> Result<(), PublishError>) -> f64 {
    let begin = Instant::now();
    for number in 0..calls {
        call(number.to_le_bytes()).expect("invariant: four bytes are within the length limit");
    }
    begin.elapsed().as_secs_f64() * 1e6 / f64::from(calls)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_take_some_time_and_leave_what_they_do_not_name() {
        let runtime = Builder::new_current_thread().build().expect("build runtime");
        let mesh = runtime.block_on(Mesh::standalone(CLUSTER).start()).expect("start mesh");
        assert!(make(&mesh, 0, 10).expect("create caches") > 0.0);
        let cache = mesh.cache("tagged").expect("create cache");
        let left = || (0..1_000).filter(|&number| cache.get(key(number)).is_some()).count();
        fill(&cache, 1_000);
        assert!(time(10_000, |tag| cache.invalidate_tag(tag).local()) > 0.0);
        assert!(time(1_000, |prefix| cache.invalidate_prefix(prefix).local()) > 0.0);
        assert!(left() >= 990, "{}", left());
        for way in WAYS {
            fill(&cache, 1_000);
            assert!(left() >= 990 && time(1, |_| way(&cache)) > 0.0);
            assert_eq!(left(), 0);
        }
    }
}
