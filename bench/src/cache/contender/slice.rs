//! Benchmark loops that drive one contender for a fixed time (a "slice").
//!
//! A loop follows a pregenerated access sequence and measures throughput, hit ratio and
//! per-operation latency. Its own overhead (reading four bytes of the sequence and the key, plus
//! one hash) is reported as the contender `driver`. Threads are not pinned to cores. The clock is
//! read every [`BATCH`] operations, and keys and results are opaque to the optimiser.
//!
//! Other contenders have run since a contender's last slice, so each begins with a warm-up of the
//! same duration, on the same threads.

use std::hint::black_box;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam::utils::CachePadded;
use hdrhistogram::Histogram;

use super::Contender;
use crate::cache::types::{Key, Value};
use crate::cache::workload::{Sequence, WRITE_FLAG};
use crate::sys;

/// Operations between two reads of the clock, which then cost under 1 % of the fastest loop.
const BATCH: usize = 1_024;
/// One in this many operations is timed. Prime, to avoid aliasing with patterns in the workload.
const SAMPLE_EVERY: usize = 37;
/// The values that loads cycle through, which is the least number of keys in a run.
const LOADED_VALUES: usize = 1_000;
/// Longer latencies are clamped to this value.
const LATENCY_NANOS_MAX: u64 = 10_000_000_000;
/// Maximum removals between two clock reads.
const REMOVE_BURST_MAX: u64 = 4;

/// The operation that a slice repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    /// Read without cloning.
    Borrow,
    /// Read and clone the value's handle.
    Clone,
    /// Like `Clone`, with [`Contender::read_through`].
    ReadThrough,
    /// Read, and fill after a miss. Steps marked with [`WRITE_FLAG`] overwrite instead.
    GetOrInsert,
    /// Get or load, with the contender's protection against concurrent loads.
    Load,
    /// Remove the key, and then load it like [`Load`](Self::Load).
    Reload,
}

/// The parameters of one slice.
#[derive(Clone, Copy)]
pub(crate) struct Plan<'a, K: Key, V: Value> {
    pub(crate) keys: &'a [K],
    pub(crate) values: &'a [V],
    pub(crate) sequence: &'a Sequence,
    /// The first thread's starting position in the sequence.
    pub(crate) start: usize,
    pub(crate) operation: Operation,
    pub(crate) threads: usize,
    pub(crate) duration: Duration,
    /// Whether to time single operations. Hot-key reads are so fast that timing lowers their
    /// throughput.
    pub(crate) timed: bool,
}

/// The results of one slice.
#[derive(Clone, Debug)]
pub(crate) struct SliceResult {
    /// Millions of operations per second, summed over all threads.
    pub(crate) mops: f64,
    pub(crate) operations: u64,
    /// The steps of the sequence that the first thread took, including its warm-up.
    pub(crate) steps: usize,
    /// CPU time of the process, including the contender's background threads. In a storm, that of
    /// the reader alone.
    pub(crate) cpu_nanos: u64,
    pub(crate) reads: u64,
    pub(crate) hits: u64,
    /// Latencies of single operations, if they were timed.
    pub(crate) latency_ns: Vec<u64>,
}

impl SliceResult {
    /// Returns the CPU nanoseconds per operation.
    #[must_use]
    pub(crate) fn cpu_per_operation(&self) -> f64 {
        self.cpu_nanos as f64 / self.operations as f64
    }
}

/// The results of a slice with concurrent removals.
#[derive(Clone, Debug)]
pub(crate) struct StormResult {
    pub(crate) reader: SliceResult,
    /// Millions of removals per second.
    pub(crate) removes_mops: f64,
}

/// Returns an empty histogram for latencies in nanoseconds.
#[must_use]
pub(crate) fn latency_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_NANOS_MAX, 3).expect("invariant: the bounds are valid")
}

/// `None` for a write or a load, or whether a read was a hit.
type Outcome = Option<bool>;

/// Runs one slice on `plan.threads` threads.
pub(super) fn run<K: Key, V: Value, C: Contender<K, V> + ?Sized>(
    contender: &C,
    plan: &Plan<'_, K, V>,
) -> SliceResult {
    let all = Barrier::new(plan.threads);
    // The last thread to arrive reads the process's clock. Each reads its own first, which makes
    // the kernel add its latest time to the process's.
    let process_clock = || {
        black_box(sys::thread_cpu_nanos());
        all.wait().is_leader().then(sys::process_cpu_nanos).unwrap_or_default()
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..plan.threads)
            .map(|thread| {
                let start = plan.start + thread * plan.sequence.len() / plan.threads;
                scope.spawn(move || run_warm(contender, plan, start, process_clock))
            })
            .collect();
        let results =
            threads.into_iter().map(|thread| thread.join().expect("worker thread panicked"));
        results.reduce(merge).expect("invariant: a plan has at least one thread")
    })
}

/// Warms up, and then measures between two readings of `cpu_clock`. If different threads take the
/// two, their results wrap around and add up to the difference.
fn run_warm<K: Key, V: Value, C: Contender<K, V> + ?Sized>(
    contender: &C,
    plan: &Plan<'_, K, V>,
    start: usize,
    cpu_clock: impl Fn() -> u64,
) -> SliceResult {
    let warm_up = run_thread(contender, plan, start).steps;
    let before = cpu_clock();
    let result = run_thread(contender, plan, start + warm_up);
    let cpu_nanos = cpu_clock().wrapping_sub(before);
    SliceResult { cpu_nanos, steps: warm_up + result.steps, ..result }
}

fn merge(mut sum: SliceResult, other: SliceResult) -> SliceResult {
    sum.mops += other.mops;
    sum.operations += other.operations;
    sum.cpu_nanos = sum.cpu_nanos.wrapping_add(other.cpu_nanos);
    sum.reads += other.reads;
    sum.hits += other.hits;
    sum.latency_ns.extend(other.latency_ns);
    sum
}

/// Runs one thread's loop. Each operation has its own monomorphised loop.
fn run_thread<K: Key, V: Value, C: Contender<K, V> + ?Sized>(
    contender: &C,
    plan: &Plan<'_, K, V>,
    start: usize,
) -> SliceResult {
    let (keys, values, sequence, duration) = (plan.keys, plan.values, plan.sequence, plan.duration);
    let access_at = |step| sequence.at(step);
    match plan.operation {
        Operation::Borrow => run_loop(plan.timed, start, duration, |step| {
            let key = black_box(&keys[access_at(step) as usize]);
            Some(black_box(contender.borrow(key)).is_some())
        }),
        Operation::Clone => run_loop(plan.timed, start, duration, |step| {
            let key = black_box(&keys[access_at(step) as usize]);
            Some(black_box(contender.cloned(key)).is_some())
        }),
        Operation::ReadThrough => run_loop(plan.timed, start, duration, |step| {
            let key = black_box(&keys[access_at(step) as usize]);
            Some(black_box(contender.read_through(key)).is_some())
        }),
        Operation::GetOrInsert => run_loop(plan.timed, start, duration, |step| {
            let access = access_at(step);
            let index = (access & !WRITE_FLAG) as usize;
            let key = black_box(&keys[index]);
            if access & WRITE_FLAG != 0 {
                contender.overwrite(key, &values[index]);
                return None;
            }
            let hit = black_box(contender.borrow(key)).is_some();
            if !hit {
                contender.fill(key, &values[index]);
            }
            Some(hit)
        }),
        Operation::Load => run_loop(plan.timed, start, duration, |step| {
            let key = black_box(&keys[access_at(step) as usize]);
            // A loader's value is new, and so is in the CPU cache.
            black_box(contender.load(key, values[step % LOADED_VALUES].clone()));
            None
        }),
        Operation::Reload => run_loop(plan.timed, start, duration, |step| {
            let key = black_box(&keys[access_at(step) as usize]);
            contender.remove(key);
            black_box(contender.load(key, values[step % LOADED_VALUES].clone()));
            None
        }),
    }
}

#[inline]
fn run_loop(
    timed: bool,
    start: usize,
    duration: Duration,
    operation: impl Fn(usize) -> Outcome,
) -> SliceResult {
    let (mut operations, mut reads, mut hits) = (0_usize, 0, 0);
    let mut latency_ns = Vec::new();
    let mut count = |outcome: Outcome| {
        reads += u64::from(outcome.is_some());
        hits += u64::from(outcome == Some(true));
    };
    let started_at = Instant::now();
    loop {
        let first = start + operations;
        if timed {
            for step in first..first + BATCH {
                if step % SAMPLE_EVERY == 0 {
                    let before = Instant::now();
                    count(operation(step));
                    latency_ns.push(nanos_since(before));
                } else {
                    count(operation(step));
                }
            }
        } else {
            for step in first..first + BATCH {
                count(operation(step));
            }
        }
        operations += BATCH;
        if started_at.elapsed() >= duration {
            break;
        }
    }
    let seconds = started_at.elapsed().as_secs_f64();
    let mops = operations as f64 / seconds / 1e6;
    let steps = operations;
    SliceResult { mops, operations: steps as u64, steps, cpu_nanos: 0, reads, hits, latency_ns }
}

#[inline]
fn nanos_since(before: Instant) -> u64 {
    u64::try_from(before.elapsed().as_nanos()).unwrap_or(LATENCY_NANOS_MAX)
}

/// Runs one reader that fills after misses, and one thread that removes keys at a fixed rate.
/// Afterwards, the removed keys are stored again.
pub(super) fn storm<K: Key, V: Value, C: Contender<K, V> + ?Sized>(
    contender: &C,
    plan: &Plan<'_, K, V>,
    removes_per_second: u64,
) -> StormResult {
    let stop = CachePadded::new(AtomicBool::new(false));
    let ready = Barrier::new(2);
    // Start half a sequence away, so that keys are not removed just before the reader needs them.
    let start = plan.start + plan.sequence.len() / 2;
    let index_at = |step| (plan.sequence.at(start + step) & !WRITE_FLAG) as usize;
    let (reader, (removes, removes_mops)) = thread::scope(|scope| {
        let remover = scope.spawn(|| {
            ready.wait();
            let remove = |step| contender.remove(black_box(&plan.keys[index_at(step)]));
            paced(removes_per_second, &stop, remove)
        });
        ready.wait();
        let reader = run_warm(contender, plan, plan.start, sys::thread_cpu_nanos);
        // Relaxed: the remover only needs to see the flag eventually.
        stop.store(true, Ordering::Relaxed);
        (reader, remover.join().expect("remover thread panicked"))
    });
    for index in (0..removes).map(index_at) {
        if contender.borrow(&plan.keys[index]).is_none() {
            contender.fill(&plan.keys[index], &plan.values[index]);
        }
    }
    StormResult { reader, removes_mops }
}

/// Calls `action` at up to `per_second` calls per second. Returns the number of calls, and their
/// rate in millions per second.
fn paced(per_second: u64, stop: &AtomicBool, action: impl Fn(usize)) -> (usize, f64) {
    let started_at = Instant::now();
    let mut done = 0_u64;
    loop {
        let elapsed = started_at.elapsed().as_secs_f64();
        if stop.load(Ordering::Relaxed) {
            return (done as usize, done as f64 / elapsed / 1e6);
        }
        // The count stays below about 10^9, which both types represent exactly.
        let due = (elapsed * per_second as f64) as u64;
        for _ in 0..due.saturating_sub(done).min(REMOVE_BURST_MAX) {
            action(done as usize);
            done += 1;
        }
    }
}

/// Returns the median cost of two clock reads, which is included in every timed operation.
#[must_use]
pub(crate) fn timer_nanos() -> u64 {
    let mut latency_ns = latency_histogram();
    for _ in 0..100_000 {
        let before = Instant::now();
        latency_ns.saturating_record(nanos_since(before));
    }
    latency_ns.value_at_quantile(0.5)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paced_never_exceeds_its_rate() {
        let stop = AtomicBool::new(false);
        let (started_at, count) = (Instant::now(), std::cell::Cell::new(0_u64));
        paced(100_000, &stop, |_| {
            count.set(count.get() + 1);
            let allowed = started_at.elapsed().as_secs_f64() * 100_000.0;
            assert!(count.get() as f64 <= allowed + 1.0);
            stop.store(count.get() >= 500, Ordering::Relaxed);
        });
        assert!((500..505).contains(&count.get()));
    }

    #[test]
    fn loop_counts_every_operation_and_samples_one_in_37() {
        let steps = std::cell::Cell::new(0_u64);
        let slice = run_loop(true, 0, Duration::ZERO, |step| {
            steps.set(steps.get() + 1);
            [None, Some(false), Some(true), Some(true)][step % 4]
        });
        assert_eq!((steps.get(), slice.operations), (BATCH as u64, BATCH as u64));
        assert_eq!((slice.reads, slice.hits), (steps.get() * 3 / 4, steps.get() / 2));
        assert_eq!(slice.latency_ns.len(), BATCH.div_ceil(37));
    }
}
