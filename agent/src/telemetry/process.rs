//! The standard Prometheus `process_*` metrics.
//!
//! Values are read on each scrape. A metric is omitted if its source is unreadable.

use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};
use weft::status::{Family, MetricKind};

const USES_PROC: bool = cfg!(all(target_os = "linux", not(feature = "portable")));

/// The unit of times in `/proc/self/stat` (`USER_HZ`). It is the same on every supported
/// architecture, regardless of the kernel's timer frequency.
const TICKS_PER_SECOND: f64 = 100.0;

/// A field of `/proc/self/stat`, counted from the one after the command's closing parenthesis.
const FIELD_START_TICKS: usize = 19;

/// Read once: the kernel's boot time moves when the clock is set, which would look like a restart.
static START_TIME: LazyLock<Option<f64>> = LazyLock::new(|| {
    if USES_PROC {
        start_time(&read("/proc/self/stat"), &read("/proc/stat"))
    } else {
        UNIX_EPOCH.elapsed().ok().map(|time| time.as_secs_f64())
    }
});

/// Fixes the start time. Without `/proc`, it is the time of the first call.
pub(crate) fn record_start() {
    LazyLock::force(&START_TIME);
}

/// Returns the metrics for start time, CPU time, memory, threads and open files.
pub(crate) fn families() -> Vec<Family> {
    let mut families = Vec::new();
    let mut add = |name, help, kind, value: f64| {
        families.push(Family {
            name,
            help,
            kind,
            samples: vec![(Vec::new(), value)],
            times: Vec::new(),
        });
    };
    if let Some(seconds) = *START_TIME {
        add(
            "process_start_time_seconds",
            "Start time of the process, in seconds since the Unix epoch.",
            MetricKind::Gauge,
            seconds,
        );
    }
    if let Ok(cpu_time) = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)) {
        add(
            "process_cpu_seconds_total",
            "Total user and system CPU time, in seconds.",
            MetricKind::Counter,
            cpu_time.as_secs_f64(),
        );
    }
    if let Some(threads) = num_threads::num_threads() {
        add("process_threads", "Number of OS threads.", MetricKind::Gauge, threads.get() as f64);
    }
    if let Some(memory) = memory_stats::memory_stats() {
        add(
            "process_resident_memory_bytes",
            "Resident memory size, in bytes.",
            MetricKind::Gauge,
            memory.physical_mem as f64,
        );
    }
    if let Ok(entries) = std::fs::read_dir(if USES_PROC { "/proc/self/fd" } else { "/dev/fd" }) {
        let open = f64::from(u32::try_from(entries.count()).unwrap_or(u32::MAX));
        add("process_open_fds", "Number of open file descriptors.", MetricKind::Gauge, open);
    }
    families
}

fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// Returns the start time in Unix seconds, given `/proc/self/stat` and `/proc/stat`.
fn start_time(process: &str, system: &str) -> Option<f64> {
    let ticks = process.rsplit_once(')')?.1.split_whitespace().nth(FIELD_START_TICKS)?;
    let boot = system.lines().find_map(|line| line.strip_prefix("btime "))?;
    Some(boot.parse::<f64>().ok()? + ticks.parse::<f64>().ok()? / TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_time_counts_from_boot() {
        // More ticks than fit in 32 bits: the host had been up for 500 days.
        let process = "42 (a) b) S 1 2 3 4 5 6 7 8 9 10 150 50 0 0 20 0 7 0 4320000050 9";
        assert_eq!(start_time(process, "ctxt 5\nbtime 1700000000\n"), Some(1_743_200_000.5));
        assert_eq!(start_time(process, ""), None);
    }
}
