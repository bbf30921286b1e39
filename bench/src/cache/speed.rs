//! Throughput and latency scenarios, with contenders interleaved in rounds.
//!
//! In each round, every contender runs one short slice per thread count, in a new random order. A
//! contender keeps its entries and its position in the access sequence between rounds. Speeds are
//! medians over rounds. Weft runs twice, as a check of the method.
//!
//! The speed of a small cache depends on where it happens to lie in memory, by several percent.
//! Small caches are therefore rebuilt in each round.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;
use hdrhistogram::Histogram;

use super::contender::slice::{Operation, Plan, SliceResult, latency_histogram};
use super::contender::{
    Benchmark, BuildResult, COPY, Capacity, ContenderSpec, DEFAULT_CAPACITY, Kind,
};
use super::row::Row;
use super::scenario::Scenario;
use super::types::{Key, Value};
use super::workload::{Sequence, shuffled};
use crate::stats::median;
use crate::sys;

/// Number of entries in the hot-key scenarios.
const HOT_ENTRIES: usize = 1_000;
/// Number of entries in the scenarios whose keys outgrow the CPU's nearest caches.
pub(crate) const MANY_ENTRIES: usize = 10_000;
/// Capacity relative to the key count when all keys must stay resident. The headroom allows for
/// unevenly filled shards.
const CAPACITY_PERCENT: usize = 125;
/// Eviction scenarios have capacity for one tenth of the keys.
const SMALL_CAPACITY_DIVISOR: usize = 10;
/// One round in this many also times individual operations.
const LATENCY_ROUND_EVERY: usize = 4;
/// Removals per second in the storm scenario.
pub(crate) const STORM_REMOVES: u64 = 1_000_000;

/// Round count, slice duration, thread counts and seed of a run.
#[derive(Clone, Debug)]
pub(crate) struct RunConfig {
    pub(crate) rounds: usize,
    pub(crate) slice: Duration,
    pub(crate) threads: Vec<usize>,
    pub(crate) seed: u64,
}

/// Keys and their values.
pub(crate) struct Dataset<K, V> {
    pub(crate) keys: Vec<K>,
    pub(crate) values: Vec<V>,
}

/// A contender and its accumulated measurements.
struct Subject<K: Key, V: Value> {
    spec: ContenderSpec<K, V>,
    cache: Box<dyn Benchmark<K, V>>,
    mops: BTreeMap<usize, Vec<f64>>,
    cpu: BTreeMap<usize, Vec<f64>>,
    latency_ns: Histogram<u64>,
    removes: Vec<f64>,
    baseline_mops: Vec<f64>,
    reads: u64,
    hits: u64,
    /// Position in the sequence at which the next slice starts, so that no accesses are repeated
    /// until the sequence wraps.
    cursor: usize,
}

/// The workload and cache size of one scenario.
struct Setup<'a, K: Key, V: Value> {
    dataset: &'a Dataset<K, V>,
    sequence: Sequence,
    scenario: Scenario,
    operation: Operation,
    capacity: usize,
    /// Number of keys to preload.
    preloaded: usize,
}

/// Runs one scenario and returns a row per contender. The first of `specs` must be Weft.
pub(crate) fn measure<K: Key, V: Value>(
    scenario: Scenario,
    mut specs: Vec<ContenderSpec<K, V>>,
    dataset: &Dataset<K, V>,
    config: &RunConfig,
    step: &dyn Fn(&str),
) -> anyhow::Result<Vec<(&'static str, Row)>> {
    let setup = setup(scenario, dataset, config.seed);
    let mut subjects = Vec::new();
    specs.insert(1, ContenderSpec { name: COPY, ..specs[0] });
    for spec in specs {
        if is_eligible(scenario, spec.kind) {
            subjects.push(prepare(spec, &setup)?);
        }
    }
    for round in 0..config.rounds {
        step(&format!("{} {}/{}", scenario.name(), round + 1, config.rounds));
        for index in shuffled(config.seed.wrapping_add(round as u64), subjects.len()) {
            if sys::interrupted() {
                bail!("interrupted");
            }
            let subject = &mut subjects[index as usize];
            if scenario != Scenario::Storm && (1..=MANY_ENTRIES).contains(&setup.preloaded) {
                subject.cache = build(&subject.spec, &setup)?;
            }
            run_round(subject, &setup, config, round);
        }
    }
    Ok(subjects.into_iter().map(|subject| (subject.spec.name, subject.row(&setup))).collect())
}

/// Returns whether a contender supports the writes or eviction that a scenario needs.
fn is_eligible(scenario: Scenario, kind: Kind) -> bool {
    match scenario {
        Scenario::Mixed95 | Scenario::Mixed80 => {
            matches!(kind, Kind::Weft | Kind::Competitor | Kind::Prototype)
        }
        Scenario::Storm => kind != Kind::ReadOnly,
        _ => true,
    }
}

fn setup<K: Key, V: Value>(
    scenario: Scenario,
    dataset: &Dataset<K, V>,
    seed: u64,
) -> Setup<'_, K, V> {
    let keys = dataset.keys.len();
    let hot = HOT_ENTRIES.min(keys);
    let with_headroom = |entries: usize| entries * CAPACITY_PERCENT / 100;
    let small_capacity = (keys / SMALL_CAPACITY_DIVISOR).max(1);
    let many = MANY_ENTRIES.min(keys);
    let (operation, writes, preloaded, capacity) = match scenario {
        Scenario::TtlHit1k => (Operation::Clone, 0.0, hot, with_headroom(hot)),
        Scenario::TtlHit10k => (Operation::Clone, 0.0, many, with_headroom(many)),
        Scenario::DefaultHit1k => (Operation::Clone, 0.0, hot, DEFAULT_CAPACITY),
        Scenario::DefaultHit10k | Scenario::TtlHit10kDefault => {
            (Operation::Clone, 0.0, many, DEFAULT_CAPACITY)
        }
        Scenario::DefaultReadThrough => (Operation::ReadThrough, 0.0, many, DEFAULT_CAPACITY),
        Scenario::DefaultReload => (Operation::Reload, 0.0, many, DEFAULT_CAPACITY),
        Scenario::DefaultMixed => (Operation::GetOrInsert, 0.2, many, DEFAULT_CAPACITY),
        Scenario::LoadMiss => (Operation::Load, 0.0, 0, small_capacity),
        Scenario::HotClone | Scenario::HotCloneU64 => {
            (Operation::Clone, 0.0, hot, with_headroom(hot))
        }
        Scenario::HotBorrow | Scenario::HotBorrowU64 | Scenario::TtlCost => {
            (Operation::Borrow, 0.0, hot, with_headroom(hot))
        }
        Scenario::Mixed95 => (Operation::GetOrInsert, 0.05, 0, small_capacity),
        Scenario::Mixed80 | Scenario::Mixed80Struct => {
            (Operation::GetOrInsert, 0.2, 0, small_capacity)
        }
        Scenario::Storm => (Operation::GetOrInsert, 0.0, keys, with_headroom(keys)),
        _ => (Operation::Borrow, 0.0, keys, with_headroom(keys)),
    };
    let sequence = match scenario {
        Scenario::HotBorrow
        | Scenario::HotBorrowU64
        | Scenario::HotClone
        | Scenario::HotCloneU64
        | Scenario::TtlCost => Sequence::hot(),
        Scenario::DefaultHit1k
        | Scenario::DefaultHit10k
        | Scenario::DefaultReadThrough
        | Scenario::DefaultReload
        | Scenario::TtlHit1k
        | Scenario::TtlHit10k
        | Scenario::TtlHit10kDefault => Sequence::uniform(seed, preloaded),
        Scenario::DefaultMixed => Sequence::zipf(seed, preloaded, writes),
        Scenario::LoadMiss => Sequence::uniform(seed, keys),
        _ => Sequence::zipf(seed, keys, writes),
    };
    Setup { dataset, sequence, scenario, operation, capacity, preloaded }
}

fn build<K: Key, V: Value>(
    spec: &ContenderSpec<K, V>,
    setup: &Setup<'_, K, V>,
) -> BuildResult<K, V> {
    let mut cache = (spec.build)(Capacity { entries: setup.capacity, single_shard: false })?;
    let Dataset { keys, values } = setup.dataset;
    cache.preload(&keys[..setup.preloaded], &values[..setup.preloaded]);
    cache.run_pending_tasks();
    if setup.preloaded == 0 {
        // Warm up until the contents no longer depend on the cache having started empty.
        let warm = (0..setup.sequence.len() / 2).map(|step| setup.sequence.at(step));
        for index in warm.map(|access| (access & !super::workload::WRITE_FLAG) as usize) {
            if cache.borrow(&keys[index]).is_none() {
                cache.fill(&keys[index], &values[index]);
            }
        }
    }
    Ok(cache)
}

fn prepare<K: Key, V: Value>(
    spec: ContenderSpec<K, V>,
    setup: &Setup<'_, K, V>,
) -> anyhow::Result<Subject<K, V>> {
    Ok(Subject {
        cache: build(&spec, setup)?,
        spec,
        mops: BTreeMap::new(),
        cpu: BTreeMap::new(),
        latency_ns: latency_histogram(),
        removes: Vec::new(),
        baseline_mops: Vec::new(),
        reads: 0,
        hits: 0,
        cursor: setup.sequence.len() / 2,
    })
}

/// Runs one contender's slices for one round.
fn run_round<K: Key, V: Value>(
    subject: &mut Subject<K, V>,
    setup: &Setup<'_, K, V>,
    config: &RunConfig,
    round: usize,
) {
    let plan = |start, threads, timed| Plan {
        keys: &setup.dataset.keys,
        values: &setup.dataset.values,
        sequence: &setup.sequence,
        start,
        operation: setup.operation,
        threads,
        duration: config.slice,
        timed,
    };
    if setup.scenario == Scenario::Storm {
        let slice = subject.cache.slice(&plan(subject.cursor, 1, false));
        subject.cursor += slice.steps;
        subject.baseline_mops.push(slice.mops);
        let storm = subject.cache.storm(&plan(subject.cursor, 1, true), STORM_REMOVES);
        subject.cursor += storm.reader.steps;
        subject.removes.push(storm.removes_mops);
        subject.record_throughput(1, &storm.reader);
        subject.record_latency(&storm.reader);
        return;
    }
    for &threads in &config.threads {
        let slice = subject.cache.slice(&plan(subject.cursor, threads, false));
        subject.cursor += slice.steps;
        subject.record_throughput(threads, &slice);
    }
    if round.is_multiple_of(LATENCY_ROUND_EVERY) {
        let max_threads = config.threads.iter().copied().max().unwrap_or(1);
        let slice = subject.cache.slice(&plan(subject.cursor, max_threads, true));
        subject.cursor += slice.steps;
        subject.record_latency(&slice);
    }
}

impl<K: Key, V: Value> Subject<K, V> {
    fn record_throughput(&mut self, threads: usize, slice: &SliceResult) {
        self.mops.entry(threads).or_default().push(slice.mops);
        self.cpu.entry(threads).or_default().push(slice.cpu_per_operation());
        self.reads += slice.reads;
        self.hits += slice.hits;
    }

    fn record_latency(&mut self, slice: &SliceResult) {
        slice.latency_ns.iter().for_each(|&nanos| self.latency_ns.saturating_record(nanos));
    }

    fn row(self, setup: &Setup<'_, K, V>) -> Row {
        let evicts = setup.operation == Operation::GetOrInsert;
        let nanos = |quantile| Some(self.latency_ns.value_at_quantile(quantile));
        let medians = |by_threads: &BTreeMap<usize, Vec<f64>>| {
            let entries = by_threads.iter();
            entries
                .filter_map(|(threads, samples)| {
                    Some((threads.to_string(), median(samples.iter().copied())?))
                })
                .collect()
        };
        Row {
            kind: self.spec.kind.into(),
            mops: medians(&self.mops),
            cpu_ns: medians(&self.cpu),
            round_cpu_ns: self.cpu,
            p50_ns: nanos(0.5),
            p99_ns: nanos(0.99),
            p999_ns: nanos(0.999),
            hit_ratio: (evicts && self.reads > 0).then(|| self.hits as f64 / self.reads as f64),
            resident: (self.spec.name != "driver")
                .then(|| self.cache.resident(&setup.dataset.keys)),
            capacity: setup.capacity,
            removes_mops: median(self.removes),
            calm_mops: median(self.baseline_mops),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::{contender, workload};

    #[test]
    fn default_scenarios_give_every_cache_the_default_capacity() {
        let keys = workload::text_keys(1, 2_000);
        let dataset = Dataset { values: workload::users(keys.len()), keys };
        let config =
            RunConfig { rounds: 1, slice: Duration::from_millis(2), threads: vec![1], seed: 1 };
        for scenario in crate::cache::DEFAULT_SCENARIOS {
            let rows = measure(scenario, contender::loading(), &dataset, &config, &|_| {});
            let entries = if scenario == Scenario::DefaultHit1k { 1_000 } else { 2_000 };
            for (name, row) in rows.expect("measurement should succeed") {
                let expected = (DEFAULT_CAPACITY, Some(entries));
                assert_eq!((row.capacity, row.resident), expected, "{scenario:?} {name}");
            }
        }
    }

    #[test]
    fn scenarios_measure_every_eligible_contender() {
        let keys = workload::text_keys(1, 2_000);
        let dataset = Dataset { values: workload::blocks(keys.len()), keys };
        let config =
            RunConfig { rounds: 1, slice: Duration::from_millis(2), threads: vec![1, 2], seed: 1 };
        for scenario in [
            Scenario::HotBorrow,
            Scenario::HotClone,
            Scenario::ZipfResident,
            Scenario::Mixed80,
            Scenario::Storm,
            Scenario::TtlCost,
            Scenario::TtlHit10kDefault,
            Scenario::LoadMiss,
        ] {
            let specs = match scenario {
                Scenario::TtlCost => contender::weft_variants(),
                Scenario::TtlHit10kDefault | Scenario::LoadMiss => contender::loading(),
                _ => contender::all(),
            };
            let rows = measure(scenario, specs, &dataset, &config, &|_| {});
            let rows = rows.expect("measurement should succeed");
            assert_eq!((rows[0].0, rows[1].0), (contender::WEFT, COPY));
            for (name, row) in rows {
                assert!(row.mops.values().all(|&mops| mops > 0.0), "{scenario:?} {name}: {row:?}");
                // A sum of clock readings that failed to cancel would be enormous.
                assert!(row.cpu_ns.values().all(|nanos| (0.0..1e9).contains(nanos)), "{row:?}");
                assert!(row.p50_ns.is_some() && row.p999_ns >= row.p50_ns);
                assert_eq!(
                    row.hit_ratio.is_some(),
                    matches!(scenario, Scenario::Mixed80 | Scenario::Storm)
                );
                assert_eq!(row.removes_mops.is_some(), scenario == Scenario::Storm);
            }
        }
    }
}
