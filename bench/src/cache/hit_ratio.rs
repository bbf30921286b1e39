//! Hit ratios on access traces, compared with the optimal policy.
//!
//! One thread replays each trace (get, then insert on a miss) at capacities given as a share of the
//! trace's distinct keys. Contenders use a single shard where configurable, so the result reflects
//! the eviction policy and not the shard balance. The final entry count is reported too, because
//! some contenders exceed their capacity.
//!
//! Weft and moka also run with entries of varied sizes, and a weight limit that suffices for as
//! many entries of average size. The optimum does not bound those two rows.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::thread;

use anyhow::anyhow;
use serde::Serialize;

use super::contender::{self, Capacity, ContenderSpec, Kind, WEIGHTED};
use super::policy;
use super::trace::Trace;
use crate::sys;

/// Row name of the optimal policy.
pub(crate) const OPTIMUM: &str = "optimum";
/// Row name of the reference SIEVE simulation.
pub(crate) const SIEVE: &str = "sieve-simulated";
/// Row name of the reference S3-FIFO simulation.
pub(crate) const S3FIFO: &str = "s3fifo-simulated";

/// Results of replaying one trace at one capacity.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct ReplayResult {
    /// The trace's name.
    pub(crate) trace: String,
    /// Capacity as a percentage of the trace's distinct keys.
    pub(crate) percent: f64,
    /// Configured capacity in entries.
    pub(crate) capacity: usize,
    /// Number of accesses in the trace.
    pub(crate) accesses: usize,
    /// Hit ratio by contender.
    pub(crate) ratios: BTreeMap<String, f64>,
    /// Final entry count by contender.
    pub(crate) resident: BTreeMap<String, usize>,
}

impl ReplayResult {
    /// Returns a label such as `OLTP@1%`.
    #[must_use]
    pub(crate) fn label(&self) -> String {
        format!("{}@{}%", self.trace, self.percent)
    }

    /// Returns whether a contender exceeded its capacity by more than 1 %.
    #[must_use]
    pub(crate) fn exceeds_capacity(&self, name: &str) -> bool {
        self.resident
            .get(name)
            .is_some_and(|&resident| resident > self.capacity + self.capacity / 100)
    }
}

/// One replay of a trace at one capacity.
struct Job<'a> {
    result: usize,
    trace: &'a Trace,
    capacity: usize,
    subject: Subject,
}

#[derive(Clone, Copy)]
enum Subject {
    Simulated(&'static str, Policy),
    Contender(usize),
}

/// A simulated policy. Takes a trace and a capacity, and returns the number of hits.
type Policy = fn(&[u32], usize) -> u64;

/// Reference policies, which are simulated instead of run as contenders.
const SIMULATED: [(&str, Policy); 3] =
    [(OPTIMUM, policy::optimum), (SIEVE, policy::sieve), (S3FIFO, policy::s3fifo)];

/// Replays every trace at every capacity. Hit ratios do not depend on timing, so replays run in
/// parallel.
pub(crate) fn measure(
    traces: &[Trace],
    percents: &[f64],
    step: &(dyn Fn(&str) + Sync),
) -> anyhow::Result<Vec<ReplayResult>> {
    let specs: Vec<_> = contender::all().into_iter().chain(contender::weighted()).collect();
    let bounded =
        |spec: &ContenderSpec<u64, u64>| matches!(spec.kind, Kind::Weft | Kind::Competitor);
    let (mut results, mut jobs) = (Vec::new(), Vec::new());
    for trace in traces {
        for &percent in percents {
            let capacity = ((trace.distinct as f64 * percent / 100.0).round() as usize).max(1);
            let result = results.len();
            let name = trace.name.clone();
            let accesses = trace.accesses.len();
            results.push(ReplayResult {
                trace: name,
                percent,
                capacity,
                accesses,
                ..Default::default()
            });
            let contenders = (0..specs.len()).filter(|&index| bounded(&specs[index]));
            let simulated =
                SIMULATED.map(|(name, policy)| Subject::Simulated(name, policy)).into_iter();
            let job = |subject| Job { result, trace, capacity, subject };
            jobs.extend(simulated.chain(contenders.map(Subject::Contender)).map(job));
        }
    }
    // Workers pop the longest jobs first, so that no long job is left running alone at the end.
    jobs.sort_by_key(|job| job.trace.accesses.len());
    let (jobs, done) = (Mutex::new(jobs), Mutex::new(results));
    let failed = Mutex::new(None);
    let next = || {
        let poisoned = "lock should not be poisoned";
        jobs.lock().expect(poisoned).pop().filter(|_| failed.lock().expect(poisoned).is_none())
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some(job) = next() {
                    if let Err(error) = replay(&job, &specs, &done, step) {
                        *failed.lock().expect("lock should not be poisoned") = Some(error);
                    }
                }
            });
        }
    });
    match failed.into_inner() {
        Ok(None) => Ok(done.into_inner().map_err(|_| anyhow!("a worker panicked"))?),
        Ok(Some(error)) => Err(error),
        Err(_) => Err(anyhow!("a worker panicked")),
    }
}

fn replay(
    job: &Job<'_>,
    specs: &[ContenderSpec<u64, u64>],
    done: &Mutex<Vec<ReplayResult>>,
    step: &(dyn Fn(&str) + Sync),
) -> anyhow::Result<()> {
    if sys::interrupted() {
        return Err(anyhow!("interrupted"));
    }
    let accesses = &job.trace.accesses;
    let (name, hits, resident) = match job.subject {
        Subject::Simulated(name, policy) => (name, policy(accesses, job.capacity), None),
        Subject::Contender(index) => {
            let ContenderSpec { name, build: make, .. } = specs[index];
            let cache = make(Capacity { entries: job.capacity, single_shard: true })?;
            let hits = cache.replay(accesses, u64::from, &0);
            let mut keys: Vec<u64> = accesses.iter().copied().map(u64::from).collect();
            keys.sort_unstable();
            keys.dedup();
            (name, hits, (!WEIGHTED.contains(&name)).then(|| cache.resident(&keys)))
        }
    };
    let mut done = done.lock().map_err(|_| anyhow!("a worker panicked"))?;
    let result = &mut done[job.result];
    result.ratios.insert(name.to_owned(), hits as f64 / accesses.len() as f64);
    result.resident.extend(resident.map(|resident| (name.to_owned(), resident)));
    step(&format!("{} {name}", result.label()));
    Ok(())
}

/// Returns each contender's mean hit ratio over all traces at one capacity.
#[must_use]
pub(crate) fn mean(replays: &[ReplayResult], percent: f64) -> BTreeMap<String, f64> {
    let rows: Vec<_> = replays.iter().filter(|row| row.percent == percent).collect();
    let mut sums = BTreeMap::new();
    for (name, ratio) in rows.iter().flat_map(|row| &row.ratios) {
        *sums.entry(name.clone()).or_default() += ratio / rows.len() as f64;
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contenders_within_capacity_do_not_beat_optimum() {
        let accesses: Vec<u32> = (0..30_000_u32).map(|n| n.wrapping_mul(n) % 997).collect();
        let trace = Trace::new("squares".into(), accesses);
        let replays = measure(&[trace], &[10.0, 50.0], &|_| {}).expect("replay should succeed");
        assert_eq!(replays.len(), 2);
        for row in &replays {
            assert_eq!(row.ratios.len(), SIMULATED.len() + WEIGHTED.len() + 7);
            for (name, &ratio) in row.ratios.iter().filter(|it| !WEIGHTED.contains(&&**it.0)) {
                let within_capacity =
                    row.resident.get(name).is_none_or(|&resident| resident <= row.capacity);
                assert!(!within_capacity || ratio <= row.ratios[OPTIMUM] + 1e-9, "{name}: {row:?}");
            }
        }
        assert!(mean(&replays, 10.0)[OPTIMUM] < mean(&replays, 50.0)[OPTIMUM]);
    }
}
