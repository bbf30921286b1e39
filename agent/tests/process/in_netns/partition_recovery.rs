//! Benchmark of the time to recover from a partition. Ignored by default, because it needs an idle
//! machine.
//!
//! Five in-process meshes on separate hosts are partitioned into groups of two and three. Both
//! sides publish until the partition heals.
//!
//! Run `cargo test --release --test process -- --ignored --nocapture partition_recovery`.
//! `WEFT_SPLIT_SECONDS` sets the duration of the partition, and `WEFT_SPLIT_RATE` the records per
//! second.

use std::time::{Duration, Instant};

use weft::mesh::monotonic_nanos;

use super::measurement::{Load, Meshes, alive, env_number};
use crate::netns::{Direction, Net};

const PEERS: usize = 5;
/// Two on one side of the partition, and one on the other.
const PUBLISHERS: usize = 3;
/// Time from the last publish call until the partition heals.
const PAUSE: Duration = Duration::from_secs(1);
/// Polling interval for membership.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[test]
#[ignore = "benchmark; see the module documentation"]
fn recovery_is_measured_from_heal_to_convergence() {
    let seconds = env_number("WEFT_SPLIT_SECONDS", 60);
    let rate = env_number("WEFT_SPLIT_RATE", 3_000);
    let load = |seconds: u32| {
        let records = (rate * seconds) as usize / PUBLISHERS * PUBLISHERS;
        Load { publishers: PUBLISHERS, rate, records }
    };
    let mut meshes = Meshes::start(Net::new(PEERS), PEERS, None);
    meshes.publish(load(1));
    let workload = load(seconds);
    let (latencies, (healed_at, agreed)) = meshes.publish_with(workload, |net, meshes| {
        let start = Instant::now();
        net.partition(&[0, 1], &[2, 3, 4], Direction::Both);
        std::thread::sleep(
            (Duration::from_secs(seconds.into()) + PAUSE).saturating_sub(start.elapsed()),
        );
        let alive_counts: Vec<usize> = meshes.iter().map(alive).collect();
        assert_eq!(alive_counts, [2, 2, 3, 3, 3], "each side has declared the other down");
        net.heal();
        let healed_at = monotonic_nanos();
        let healed = Instant::now();
        while meshes.iter().any(|mesh| alive(mesh) < PEERS) {
            std::thread::sleep(POLL_INTERVAL);
        }
        (healed_at, healed.elapsed())
    });
    let mut after: Vec<f64> = latencies
        .applied_at
        .iter()
        .filter(|&&at| at > healed_at)
        .map(|&at| (at - healed_at) as f64 / 1e6)
        .collect();
    after.sort_unstable_by(f64::total_cmp);
    let (first, last) = (after[0], after[after.len() - 1]);
    println!(
        "a split of {seconds} s, {} records: members agreed after {:.0} ms, the first record from \
         across was applied after {first:.0} ms, the last after {last:.0} ms; {} applications, \
         {:.0} a second",
        workload.records,
        agreed.as_secs_f64() * 1e3,
        after.len(),
        after.len() as f64 / (last - first) * 1e3
    );
}
