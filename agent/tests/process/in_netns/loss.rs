//! Benchmark of invalidation latency and traffic under packet loss. Ignored by default, because it
//! needs an idle machine.
//!
//! Five in-process meshes each have their own host. A round has two arms: no loss, and random loss
//! of inbound packets at every host.
//!
//! Run `cargo test --release --test process -- --ignored --nocapture loss_is_measured`, with these
//! optional variables:
//!
//! - `WEFT_LOSS`: packet loss in percent
//! - `WEFT_LOSS_RATE`: records per second
//! - `WEFT_LOSS_PUBLISHERS`: how many of the five peers publish
//! - `WEFT_LOSS_ROUNDS`: number of rounds

use std::time::{Duration, Instant};

use super::measurement::{Load, Meshes, env_number, median, quantile};
use super::sleep_until_elapsed;
use crate::netns::Net;

const PEERS: usize = 5;
/// Duration of each arm, long enough that hundreds of records lie above the p99.
const SECONDS: u32 = 5;

struct Stats {
    p50: f64,
    p99: f64,
    /// Bytes sent by all peers, per record.
    bytes: f64,
}

#[test]
#[ignore = "benchmark; see the module documentation"]
fn loss_is_measured_against_baseline() {
    let percent = u8::try_from(env_number("WEFT_LOSS", 20)).expect("a percentage");
    let rate = env_number("WEFT_LOSS_RATE", 10_000);
    let publishers = env_number("WEFT_LOSS_PUBLISHERS", 1) as usize;
    let records = (rate * SECONDS) as usize / publishers * publishers;
    let load = Load { publishers, rate, records };
    let mut meshes = Meshes::start(Net::new(PEERS), PEERS, None);
    // Warm up: a new peer's first record is delayed until all members know its stream.
    meshes.publish(Load { records: publishers * 100, ..load });
    let mut results: Vec<(u8, Stats)> = Vec::new();
    for round in 0..env_number("WEFT_LOSS_ROUNDS", 5) {
        for loss in if round % 2 == 0 { [0, percent] } else { [percent, 0] } {
            meshes.net.drop_random(loss);
            let stats = measure(&mut meshes, load);
            println!(
                "round {round}, {loss} %: to everywhere p50 {:.2} ms, p99 {:.2} ms, {:.0} bytes a record",
                stats.p50 / 1e3,
                stats.p99 / 1e3,
                stats.bytes
            );
            results.push((loss, stats));
            assert!(meshes.all_alive(), "no member is declared down");
        }
    }
    let median_of = |loss: u8, value: fn(&Stats) -> f64| {
        median(results.iter().filter(|(arm, _)| *arm == loss).map(|(_, f)| value(f)).collect())
    };
    for loss in [0, percent] {
        println!(
            "{loss} %: to everywhere p50 {:.2} ms, p99 {:.2} ms, {:.0} bytes a record",
            median_of(loss, |f| f.p50) / 1e3,
            median_of(loss, |f| f.p99) / 1e3,
            median_of(loss, |f| f.bytes)
        );
    }
    println!(
        "traffic: {:.2} times that without loss",
        median_of(percent, |f| f.bytes) / median_of(0, |f| f.bytes)
    );
}

fn measure(meshes: &mut Meshes, load: Load) -> Stats {
    let before = meshes.bytes_sent();
    let start = Instant::now();
    let latencies = meshes.publish(load);
    // Count traffic over the full duration, even if the last record arrived earlier.
    sleep_until_elapsed(start, Duration::from_secs(SECONDS.into()));
    let sent = (meshes.bytes_sent() - before) as f64;
    Stats {
        p50: quantile(0.5, latencies.slowest_host.clone()),
        p99: quantile(0.99, latencies.slowest_host),
        bytes: sent / load.records as f64,
    }
}
