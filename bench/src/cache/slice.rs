//! Benchmark loops that drive one contender for a fixed time (a "slice").
//!
//! A loop follows a pregenerated access sequence and measures throughput, hit ratio and
//! per-operation latency. Its own overhead (reading four bytes of the sequence and the key, plus
//! one hash) is reported as the contender `driver`. Threads are not pinned to cores. The stop flag
//! is checked every [`BATCH`] operations, and keys and results are opaque to the optimiser.

use std::hint::black_box;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam::utils::CachePadded;
use hdrhistogram::Histogram;

use super::contender::Contender;
use super::types::{Key, Value};
use super::workload::{Sequence, WRITE_MARK};
use crate::sys;

/// Operations between checks of the stop flag. A batch takes a few microseconds.
const RUN: usize = 1_024;
/// One in this many operations is timed. Prime, to avoid aliasing with patterns in the workload.
const SAMPLE_EVERY: usize = 37;
/// Longer latencies are clamped to this value.
const LATENCY_NANOS_MAX: u64 = 10_000_000_000;
/// Maximum removals between two clock reads.
const REMOVES_AT_ONCE: u64 = 4;

/// The operation that a slice repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// Read without cloning.
    Borrow,
    /// Read and clone the value's handle.
    Clone,
    /// Read, and fill after a miss. Steps marked with [`WRITE_FLAG`] overwrite instead.
    GetOrInsert,
}

/// The parameters of one slice.
#[derive(Clone, Copy)]
pub(crate) struct Plan<'a, K: Key, V: Value> {
    pub(crate) keys: &'a [K],
    pub(crate) values: &'a [V],
    pub(crate) sequence: &'a Sequence,
    /// The first thread's starting position in the sequence.
    pub(crate) start: usize,
    pub(crate) work: Work,
    pub(crate) threads: usize,
    pub(crate) time: Duration,
    /// Whether to time single operations. Hot-key reads are so fast that timing lowers their
    /// throughput.
    pub(crate) timed: bool,
}

/// The results of one slice.
#[derive(Clone, Debug)]
pub(crate) struct Slice {
    /// Millions of operations per second, summed over all threads.
    pub(crate) mops: f64,
    pub(crate) operations: u64,
    /// CPU time, which is less than the elapsed time if a thread was blocked.
    pub(crate) cpu_nanos: u64,
    pub(crate) reads: u64,
    pub(crate) hits: u64,
    /// Latencies of single operations, if they were timed.
    pub(crate) nanos: Histogram<u64>,
}

impl Slice {
    /// Returns the CPU nanoseconds per operation.
    #[must_use]
    pub(crate) fn cpu_per_operation(&self) -> f64 {
        self.cpu_nanos as f64 / self.operations as f64
    }
}

/// The results of a slice with concurrent removals.
#[derive(Clone, Debug)]
pub(crate) struct Storm {
    pub(crate) reader: Slice,
    /// Millions of removals per second.
    pub(crate) removes: f64,
}

/// Returns an empty histogram for latencies in nanoseconds.
#[must_use]
pub(crate) fn nanos() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_NANOS_MAX, 3).expect("invariant: the bounds are valid")
}

/// `None` for a write, or whether a read was a hit.
type Outcome = Option<bool>;

/// Runs one slice on `plan.threads` threads.
pub(super) fn run<K: Key, V: Value, C: Contender<K, V> + ?Sized>(
    contender: &C,
    plan: &Plan<'_, K, V>,
) -> Slice {
    let stop = CachePadded::new(AtomicBool::new(false));
    let ready = Barrier::new(plan.threads + 1);
    thread::scope(|scope| {
        let threads: Vec<_> = (0..plan.threads)
            .map(|thread| {
                let (stop, ready) = (&stop, &ready);
                let start = plan.start + thread * plan.sequence.len() / plan.threads;
                scope.spawn(move || {
                    ready.wait();
                    work(contender, plan, start, stop)
                })
            })
            .collect();
        ready.wait();
        thread::sleep(plan.time);
        // Relaxed: the threads only need to see the flag eventually.
        stop.store(true, Ordering::Relaxed);
        let parts =
            threads.into_iter().map(|thread| thread.join().expect("worker thread panicked"));
        parts.reduce(add).expect("invariant: a plan has at least one thread")
    })
}

fn add(mut sum: Slice, part: Slice) -> Slice {
    sum.mops += part.mops;
    sum.operations += part.operations;
    sum.cpu_nanos += part.cpu_nanos;
    sum.reads += part.reads;
    sum.hits += part.hits;
    sum.nanos.add(part.nanos).expect("invariant: the histograms have the same bounds");
    sum
}

/// Runs one thread's loop. Each operation has its own monomorphised loop.
fn work<K: Key, V: Value, C: Contender<K, V> + ?Sized>(
    contender: &C,
    plan: &Plan<'_, K, V>,
    start: usize,
    stop: &AtomicBool,
) -> Slice {
    let (keys, values, sequence) = (plan.keys, plan.values, plan.sequence);
    let place = |step| sequence.at(step);
    match plan.work {
        Work::Borrow => spin(plan.timed, start, stop, |step| {
            let key = black_box(&keys[place(step) as usize]);
            Some(black_box(contender.borrow(key)).is_some())
        }),
        Work::Clone => spin(plan.timed, start, stop, |step| {
            let key = black_box(&keys[place(step) as usize]);
            Some(black_box(contender.cloned(key)).is_some())
        }),
        Work::GetOrInsert => spin(plan.timed, start, stop, |step| {
            let drawn = place(step);
            let index = (drawn & !WRITE_MARK) as usize;
            let key = black_box(&keys[index]);
            if drawn & WRITE_MARK != 0 {
                contender.overwrite(key, &values[index]);
                return None;
            }
            let hit = black_box(contender.borrow(key)).is_some();
            if !hit {
                contender.fill(key, &values[index]);
            }
            Some(hit)
        }),
    }
}

#[inline]
fn spin(
    timed: bool,
    start: usize,
    stop: &AtomicBool,
    operation: impl Fn(usize) -> Outcome,
) -> Slice {
    let (mut operations, mut reads, mut hits) = (0_usize, 0, 0);
    let mut nanos = nanos();
    let mut count = |outcome: Outcome| {
        reads += u64::from(outcome.is_some());
        hits += u64::from(outcome == Some(true));
    };
    let (began, cpu_began) = (Instant::now(), sys::thread_cpu_nanos());
    // Run at least one batch, even if the slice ended before this thread was scheduled.
    loop {
        let first = start + operations;
        if timed {
            for step in first..first + RUN {
                if step % SAMPLE_EVERY == 0 {
                    let before = Instant::now();
                    count(operation(step));
                    nanos.saturating_record(nanos_since(before));
                } else {
                    count(operation(step));
                }
            }
        } else {
            for step in first..first + RUN {
                count(operation(step));
            }
        }
        operations += RUN;
        if stop.load(Ordering::Relaxed) {
            break;
        }
    }
    let seconds = began.elapsed().as_secs_f64();
    let cpu_nanos = sys::thread_cpu_nanos() - cpu_began;
    let mops = operations as f64 / seconds / 1e6;
    Slice { mops, operations: operations as u64, cpu_nanos, reads, hits, nanos }
}

#[inline]
fn nanos_since(before: Instant) -> u64 {
    u64::try_from(before.elapsed().as_nanos()).unwrap_or(LATENCY_NANOS_MAX)
}

/// Runs one reader that fills after misses, and one thread that removes keys at a fixed rate.
pub(super) fn storm<K: Key, V: Value, C: Contender<K, V> + ?Sized>(
    contender: &C,
    plan: &Plan<'_, K, V>,
    removes_per_second: u64,
) -> Storm {
    let stop = CachePadded::new(AtomicBool::new(false));
    let ready = Barrier::new(2);
    thread::scope(|scope| {
        let (stop, ready) = (&stop, &ready);
        let remover = scope.spawn(move || {
            // Start half a sequence away, so that keys are not removed just before the reader needs
            // them.
            let start = plan.start + plan.sequence.len() / 2;
            let at = |step| &plan.keys[(plan.sequence.at(start + step) & !WRITE_MARK) as usize];
            ready.wait();
            paced(removes_per_second, stop, |step| contender.remove(black_box(at(step))))
        });
        let timer = scope.spawn(move || {
            thread::sleep(plan.time);
            stop.store(true, Ordering::Relaxed);
        });
        ready.wait();
        let reader = work(contender, plan, plan.start, stop);
        timer.join().expect("timer thread panicked");
        Storm { reader, removes: remover.join().expect("remover thread panicked") }
    })
}

/// Calls `action` at up to `per_second` calls per second. Returns the achieved rate in millions per
/// second.
fn paced(per_second: u64, stop: &AtomicBool, action: impl Fn(usize)) -> f64 {
    let began = Instant::now();
    let mut done = 0_u64;
    loop {
        let elapsed = began.elapsed().as_secs_f64();
        if stop.load(Ordering::Relaxed) {
            return done as f64 / elapsed / 1e6;
        }
        // The count stays below about 10^9, which both types represent exactly.
        let due = (elapsed * per_second as f64) as u64;
        for _ in 0..due.saturating_sub(done).min(REMOVES_AT_ONCE) {
            action(done as usize);
            done += 1;
        }
    }
}

/// Returns the median cost of two clock reads, which is included in every timed operation.
#[must_use]
pub(crate) fn timer_nanos() -> u64 {
    let mut nanos = nanos();
    for _ in 0..100_000 {
        let before = Instant::now();
        nanos.saturating_record(nanos_since(before));
    }
    nanos.value_at_quantile(0.5)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_paced_thread_never_runs_ahead_of_its_pace() {
        let stop = AtomicBool::new(false);
        let (began, count) = (Instant::now(), std::cell::Cell::new(0_u64));
        paced(100_000, &stop, |_| {
            count.set(count.get() + 1);
            let allowed = began.elapsed().as_secs_f64() * 100_000.0;
            assert!(count.get() as f64 <= allowed + 1.0);
            stop.store(count.get() >= 500, Ordering::Relaxed);
        });
        assert!((500..505).contains(&count.get()));
    }

    #[test]
    fn every_operation_is_counted_and_one_in_37_timed() {
        let stop = AtomicBool::new(false);
        let steps = std::cell::Cell::new(0_u64);
        let slice = spin(true, 0, &stop, |step| {
            steps.set(steps.get() + 1);
            stop.store(step >= 36 * RUN, Ordering::Relaxed);
            [None, Some(false), Some(true), Some(true)][step % 4]
        });
        assert_eq!(steps.get(), 37 * RUN as u64);
        assert_eq!((slice.reads, slice.hits), (steps.get() * 3 / 4, steps.get() / 2));
        assert_eq!(slice.nanos.len(), RUN as u64);
    }
}
