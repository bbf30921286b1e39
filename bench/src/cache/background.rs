//! CPU usage of other processes during a run, from the kernel's counters.
//!
//! The share is reported but never used to filter results: repeating runs that look disturbed would
//! favour contenders that wait less.

use std::fs;
use std::thread;
use std::time::Instant;

use crate::sys;

/// Columns of `/proc/stat` that count as busy time: user, nice, system, irq, softirq and steal.
const BUSY_COLUMNS: [usize; 6] = [0, 1, 2, 5, 6, 7];
/// Unit of `/proc/stat`. It is the same on every Linux target that Rust supports.
const TICKS_PER_SECOND: f64 = 100.0;

/// CPU counters at the start of a measurement interval.
pub(crate) struct BackgroundLoad {
    start: Instant,
    busy: f64,
    process: f64,
}

impl BackgroundLoad {
    /// Starts an interval. Returns `None` if the counters cannot be read.
    #[must_use]
    pub(crate) fn start() -> Option<Self> {
        Some(Self { start: Instant::now(), busy: busy_seconds()?, process: process_seconds() })
    }

    /// Returns the fraction of all cores that other processes have used during the interval.
    #[must_use]
    pub(crate) fn share(&self) -> Option<f64> {
        let cores = thread::available_parallelism().map_or(1, usize::from) as f64;
        let (busy, process) = (busy_seconds()? - self.busy, process_seconds() - self.process);
        Some(((busy - process) / cores / self.start.elapsed().as_secs_f64()).clamp(0.0, 1.0))
    }
}

fn process_seconds() -> f64 {
    sys::process_cpu_nanos() as f64 / 1e9
}

fn busy_seconds() -> Option<f64> {
    busy_ticks(&fs::read_to_string("/proc/stat").ok()?).map(|ticks| ticks / TICKS_PER_SECOND)
}

fn busy_ticks(stat: &str) -> Option<f64> {
    let line = stat.lines().find_map(|line| line.strip_prefix("cpu "))?;
    let columns: Vec<f64> = line.split_whitespace().filter_map(|text| text.parse().ok()).collect();
    BUSY_COLUMNS.iter().map(|&column| columns.get(column)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_ticks_exclude_idle_and_guest_time() {
        let stat = "cpu  1 2 4 1000 1000 8 16 32 1000 1000\ncpu0 9 9 9 9 9 9 9 9 9 9\n";
        assert_eq!(busy_ticks(stat), Some(63.0));
        assert_eq!(busy_ticks("cpu 1 2 3\n"), None);
        assert!(BackgroundLoad::start().and_then(|load| load.share()).is_some());
    }
}
