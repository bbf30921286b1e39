//! The standard Prometheus `process_*` metrics.
//!
//! Values are read from `/proc` on each scrape. A metric is omitted if its source is unreadable.

use std::sync::LazyLock;

use weft::{Family, MetricKind};

/// The unit of CPU times in `/proc/self/stat` (`USER_HZ`). It is the same on every supported
/// architecture, regardless of the kernel's timer frequency.
const TICKS_PER_SECOND: f64 = 100.0;

/// Fields of `/proc/self/stat`, counted from the one after the command's closing parenthesis.
const FIELD_USER_TICKS: usize = 11;
const FIELD_SYSTEM_TICKS: usize = 12;
const FIELD_THREADS: usize = 17;
const FIELD_START_TICKS: usize = 19;

/// Read once: the kernel's boot time moves when the clock is set, which would look like a restart.
static START_TIME: LazyLock<Option<f64>> =
    LazyLock::new(|| start_time(&read("/proc/self/stat"), &read("/proc/stat")));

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
    if let Some((cpu_seconds, threads)) = parse_stat(&read("/proc/self/stat")) {
        add(
            "process_cpu_seconds_total",
            "Total user and system CPU time, in seconds.",
            MetricKind::Counter,
            cpu_seconds,
        );
        add("process_threads", "Number of OS threads.", MetricKind::Gauge, threads);
    }
    if let Some(bytes) = resident_bytes(&read("/proc/self/status")) {
        add(
            "process_resident_memory_bytes",
            "Resident memory size, in bytes.",
            MetricKind::Gauge,
            bytes,
        );
    }
    if let Ok(entries) = std::fs::read_dir("/proc/self/fd") {
        let open = f64::from(u32::try_from(entries.count()).unwrap_or(u32::MAX));
        add("process_open_fds", "Number of open file descriptors.", MetricKind::Gauge, open);
    }
    families
}

fn read(path: &str) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// Parses `/proc/self/stat` into CPU seconds and the number of threads.
fn parse_stat(text: &str) -> Option<(f64, f64)> {
    // The command name may contain spaces and parentheses; the fields after it cannot.
    let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
    let number = |index: usize| fields.get(index)?.parse::<u32>().ok();
    let ticks = f64::from(number(FIELD_USER_TICKS)?) + f64::from(number(FIELD_SYSTEM_TICKS)?);
    Some((ticks / TICKS_PER_SECOND, f64::from(number(FIELD_THREADS)?)))
}

/// Returns the start time in Unix seconds, given `/proc/self/stat` and `/proc/stat`.
fn start_time(process: &str, system: &str) -> Option<f64> {
    let ticks = process.rsplit_once(')')?.1.split_whitespace().nth(FIELD_START_TICKS)?;
    let boot = system.lines().find_map(|line| line.strip_prefix("btime "))?;
    Some(boot.parse::<f64>().ok()? + ticks.parse::<f64>().ok()? / TICKS_PER_SECOND)
}

fn resident_bytes(text: &str) -> Option<f64> {
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kibibytes: f64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kibibytes * 1024.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_parses_command_name_with_parentheses() {
        let text = "42 (a) b) S 1 2 3 4 5 6 7 8 9 10 150 50 0 0 20 0 7 0 100";
        assert_eq!(parse_stat(text), Some((2.0, 7.0)));
        assert_eq!(parse_stat("nonsense"), None);
    }

    #[test]
    fn start_time_counts_from_boot() {
        // More ticks than fit in 32 bits: the host had been up for 500 days.
        let process = "42 (a) b) S 1 2 3 4 5 6 7 8 9 10 150 50 0 0 20 0 7 0 4320000050 9";
        assert_eq!(start_time(process, "ctxt 5\nbtime 1700000000\n"), Some(1_743_200_000.5));
        assert_eq!(start_time(process, ""), None);
    }

    #[test]
    fn resident_memory_is_in_bytes() {
        assert_eq!(resident_bytes("VmPeak:\t 9 kB\nVmRSS:\t  12 kB\n"), Some(12_288.0));
        assert_eq!(resident_bytes(""), None);
    }
}
