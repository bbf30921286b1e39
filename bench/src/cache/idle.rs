//! The CPU time of a cache whose entries have a time to live, while nothing uses it.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use tokio::runtime::Builder;
use weft::Mesh;

use super::hash::CLUSTER;
use super::paired::Estimate;
use crate::sys;

/// Two intervals between sweeps, so that every period has about the same work.
pub(crate) const PERIOD: Duration = Duration::from_secs(10);
const PERIODS: usize = 5;
/// Longer than the measurement, so that nothing expires.
const TTL: Duration = Duration::from_secs(60 * 60);

/// Returns the percentage of one core that this process uses with an idle cache of `entries`.
pub(crate) fn measure(entries: usize, period: Duration) -> anyhow::Result<Estimate> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let mesh = runtime.block_on(Mesh::standalone(CLUSTER).start()).context("cannot start Weft")?;
    let cache = mesh.cache_builder("idle").capacity(entries / 4 * 5).time_to_live(TTL).build()?;
    for number in 0..entries {
        cache.reserve(number.to_le_bytes()).fill(number);
    }
    let mut percents = Vec::new();
    for _ in 0..PERIODS {
        let (start, before) = (Instant::now(), sys::process_cpu_nanos());
        thread::sleep(period);
        let used = Duration::from_nanos(sys::process_cpu_nanos() - before);
        percents.push(100.0 * used.div_duration_f64(start.elapsed()));
        if sys::interrupted() {
            bail!("interrupted");
        }
    }
    Estimate::of(percents).context("no period was measured")
}
