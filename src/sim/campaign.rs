//! Runs a range of seeds in parallel and aggregates the results.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use super::findings::catch_panic;
use super::injected_bugs::Plant;
use super::random_run::{self, Merged, Outcome, Plan};

/// The log retention for injected bugs that show only after records have been evicted.
const LOG_AGE_SHORT: Duration = Duration::from_millis(500);

/// The number of failed seeds to keep. Further failures tend to repeat the same bug.
const FAILED_MAX: usize = 100;
/// The number of 1 ms buckets in the horizon lag histogram. The last one also counts larger lags.
const LAG_BUCKETS: usize = 10_000;

/// The range of seeds to run, and the conditions for stopping early.
#[derive(Clone, Debug)]
pub struct Seeds {
    /// The first seed.
    pub from: u64,
    /// The number of consecutive seeds.
    pub count: u64,
    /// The real time after which no new run starts, or `None` for no limit.
    pub most: Option<Duration>,
    /// The number of runs to execute in parallel.
    pub threads: usize,
    /// Whether to stop after the first failure.
    pub until_failure: bool,
}

impl Seeds {
    /// Calls `play` with each seed, in parallel, and returns whether every call returned true.
    pub fn play(&self, play: impl Fn(u64) -> bool + Sync) -> bool {
        let next = AtomicU64::new(0);
        let all_passed = AtomicBool::new(true);
        let start = Instant::now();
        let work = || {
            // Relaxed: these atomics guard no other data.
            while (all_passed.load(Ordering::Relaxed) || !self.until_failure)
                && self.most.is_none_or(|most| start.elapsed() < most)
            {
                let index = next.fetch_add(1, Ordering::Relaxed);
                if index >= self.count {
                    break;
                }
                if !play(self.from.wrapping_add(index)) {
                    all_passed.store(false, Ordering::Relaxed);
                }
            }
        };
        thread::scope(|scope| {
            for _ in 1..self.threads.max(1) {
                scope.spawn(work);
            }
            work();
        });
        all_passed.into_inner()
    }
}

/// A seed whose run violated an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedSeed {
    /// The seed, which replays the run.
    pub seed: u64,
    /// A description of each violation.
    pub findings: Vec<String>,
}

/// The aggregated results of many runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CampaignResults {
    /// The number of completed runs.
    pub runs: u64,
    /// The total virtual time simulated.
    pub virtual_time: Duration,
    /// The number of packet arrivals plus iterations of the peers' event loops.
    pub steps: u64,
    /// The number of records published.
    pub published: u64,
    /// The number of cache entries restored from snapshots after restarts.
    pub restored: u64,
    /// The number of records that a live peer neither applied nor covered with a flush.
    pub lost: u64,
    /// The number of flushes by joining peers, and of flushes caused by unrecoverable records.
    pub flushes: [u64; 2],
    /// The number of cache hits that violated the staleness bound.
    pub bound_violations: u64,
    /// The number of reads that returned a value older than their consistency token.
    pub tokens_broken: u64,
    /// A histogram of the horizon lag in healthy meshes, in 1 ms buckets.
    lags: Vec<u64>,
    /// The number of cache hits older than an invalidation that the peer had already applied.
    pub stale_fills: u64,
    /// The longest time a mesh took to converge after its faults were healed.
    pub healed_after_most: Duration,
    /// The failed seeds in ascending order, at most 100.
    pub failed: Vec<FailedSeed>,
}

impl CampaignResults {
    /// Returns the 99th percentile of the horizon lag sampled in healthy meshes.
    #[must_use]
    pub fn horizon_lag_p99(&self) -> Duration {
        let samples: u64 = self.lags.iter().sum();
        let mut remaining = samples - samples / 100;
        let bucket = self.lags.iter().position(|&count| {
            remaining = remaining.saturating_sub(count);
            remaining == 0
        });
        Duration::from_millis(bucket.map_or(0, |index| index as u64 + 1))
    }

    fn add(&mut self, seed: u64, outcome: Outcome) {
        self.runs += 1;
        self.virtual_time += outcome.virtual_time;
        self.steps += outcome.steps;
        self.published += outcome.published;
        self.restored += outcome.restored;
        self.lost += outcome.lost;
        self.flushes[0] += outcome.flushes[0];
        self.flushes[1] += outcome.flushes[1];
        self.bound_violations += outcome.bound_violations;
        self.tokens_broken += outcome.tokens_broken;
        self.lags.resize(LAG_BUCKETS, 0);
        for lag in outcome.lags {
            self.lags[(lag as usize).min(LAG_BUCKETS - 1)] += 1;
        }
        self.stale_fills += outcome.stale_fills;
        self.healed_after_most = self.healed_after_most.max(outcome.healed_after);
        if !outcome.findings.is_empty() && self.failed.len() < FAILED_MAX {
            self.failed.push(FailedSeed { seed, findings: outcome.findings });
        }
    }
}

/// Runs one seed, optionally with an injected bug. A panic is caught and reported as a finding.
#[must_use]
pub fn play(seed: u64, plant: Option<Plant>) -> Outcome {
    let mut plan = Plan { plant, ..Plan::new(seed) };
    plan.holds |= plant.is_some_and(Plant::is_of_holders);
    plan.loads_once |= plant == Some(Plant::AnswersHasty);
    match plant {
        Some(Plant::PushesBlind) => plan.pushes = true,
        Some(Plant::SharesOfOthers) => plan.merges = Some(Merged::Lists),
        Some(Plant::GoneIsSeen) => plan.log_age = Some(LOG_AGE_SHORT),
        _ => {}
    }
    catch_panic(|| random_run::run(plan))
        .unwrap_or_else(|finding| Outcome { findings: vec![finding], ..Outcome::default() })
}

/// Runs all `seeds`, optionally with an injected bug, and aggregates the results.
///
/// The worker threads call `progress` with the running totals after each run.
pub fn run(
    seeds: &Seeds,
    plant: Option<Plant>,
    progress: impl Fn(&CampaignResults) + Sync,
) -> CampaignResults {
    let results = Mutex::new(CampaignResults::default());
    seeds.play(|seed| {
        let outcome = play(seed, plant);
        let passed = outcome.findings.is_empty();
        let mut results = results.lock().unwrap_or_else(PoisonError::into_inner);
        results.add(seed, outcome);
        progress(&results);
        passed
    });
    let mut results = results.into_inner().unwrap_or_else(PoisonError::into_inner);
    results.failed.sort_by_key(|failed| failed.seed);
    results
}
