//! The results of the broker benchmarks, with their tables and targets.

use serde::Serialize;

use super::check::Delivery;
use super::peer::RepairWork;
use super::service::Broker;
use crate::report::Measurements;
use crate::stats::to_f64;
use crate::summary::Summary;
use crate::target::{RatioRange, Target};

const CATCH_UP_SECONDS_MAX: f64 = 3.0;
/// Minimum throughput relative to plain Pub/Sub.
const THROUGHPUT_RATIO_MIN: f64 = 2.0;
const BYTES_PER_RECORD_MAX: f64 = 12.0;

/// The result of one benchmark on one broker.
#[derive(Debug, Serialize)]
pub(super) struct Results {
    pub(super) broker: Broker,
    #[serde(flatten)]
    pub(super) outcome: Outcome,
}

#[derive(Debug, Serialize)]
#[serde(tag = "benchmark", rename_all = "lowercase")]
pub(super) enum Outcome {
    Outage(Faults),
    Throughput(Box<Throughput>),
    Regions(Faults),
    Skipped { skipped: String },
}

/// The result of a fault scenario.
#[derive(Debug, Serialize)]
pub(super) struct Faults {
    pub(super) rate: u64,
    pub(super) outage_seconds: u64,
    #[serde(flatten)]
    pub(super) delivery: Delivery,
    /// The sum over the application peers.
    pub(super) repair: RepairWork,
}

/// Medians of Weft and of plain Pub/Sub at full speed.
#[derive(Debug, Serialize)]
pub(super) struct Throughput {
    pub(super) rounds: u16,
    pub(super) weft: Measurements,
    pub(super) plain: Measurements,
    /// The median over rounds of Weft's throughput divided by the baseline's.
    pub(super) ratio: Option<f64>,
    #[serde(skip)]
    pub(super) range: Option<RatioRange>,
}

impl Outcome {
    /// Returns `false` if records were lost. Between regions, a flush may replace records.
    pub(super) fn is_complete(&self) -> bool {
        match self {
            Self::Outage(Faults { delivery, .. }) => delivery.lost + delivery.stale_entries == 0,
            Self::Regions(Faults { delivery, .. }) => {
                delivery.lost_silently + delivery.stale_entries == 0
            }
            Self::Throughput(result) => result.weft.is_complete() && result.plain.is_complete(),
            Self::Skipped { .. } => true,
        }
    }
}

type Row = (&'static str, f64, &'static str);

fn delivery_rows(delivery: &Delivery, times: [(&'static str, f64); 2]) -> Vec<Row> {
    let counts = [
        ("records published", delivery.records),
        ("records lost, over all peers", delivery.lost),
        ("  without a later flush", delivery.lost_silently),
        ("stale cache entries", delivery.stale_entries),
        ("flushes", delivery.flushes),
        ("duplicates", delivery.duplicates),
    ];
    let counts = counts.map(|(label, count)| (label, to_f64(count), ""));
    counts.into_iter().chain(times.map(|(label, seconds)| (label, seconds * 1e3, "ms"))).collect()
}

impl Summary for Results {
    fn title(&self) -> String {
        let describe = |Faults { rate, outage_seconds, .. }: &Faults| {
            format!("{rate} records/s, broker killed for {outage_seconds} s")
        };
        let scenario = match &self.outcome {
            Outcome::Outage(faults) => format!("five peers, {}", describe(faults)),
            Outcome::Regions(faults) => {
                format!("two regions, {}, then both importing gateways killed", describe(faults))
            }
            Outcome::Throughput(result) => {
                let (records, rounds) = (result.weft.records, result.rounds);
                format!("{records} records to four receivers at full speed, rounds: {rounds}")
            }
            Outcome::Skipped { skipped } => format!("skipped: {skipped}"),
        };
        format!("\n{}: {scenario}", self.broker.title())
    }

    fn rows(&self) -> Vec<Row> {
        let backlog = "broker's return until backlog applied";
        match &self.outcome {
            Outcome::Outage(Faults { delivery, repair, .. }) => {
                let caught_up = ("broker's return until caught up", delivery.catch_up_seconds);
                let mut rows =
                    delivery_rows(delivery, [(backlog, delivery.backlog_seconds), caught_up]);
                rows.extend([
                    ("repair requests", to_f64(repair.requests), ""),
                    ("batches repaired", to_f64(repair.batches), ""),
                    ("batches received twice", to_f64(repair.duplicate_batches), ""),
                    ("reconnections", to_f64(repair.reconnects), ""),
                ]);
                rows
            }
            Outcome::Regions(Faults { delivery, .. }) => {
                let delay = ("longest delay of a later record", delivery.later_delay_seconds);
                delivery_rows(delivery, [(backlog, delivery.backlog_seconds), delay])
            }
            Outcome::Throughput(result) => {
                let systems = [("Weft, encrypted", &result.weft), ("plain Pub/Sub", &result.plain)];
                let rows = systems.into_iter().flat_map(|(name, run)| {
                    [
                        (name, run.records_per_second, "/s"),
                        ("  bytes per record and receiver", bytes_per_record(run), ""),
                        ("  CPU per record, all processes", run.cpu_us_per_record, "us"),
                        ("  records lost", to_f64(run.lost), ""),
                    ]
                });
                rows.collect()
            }
            Outcome::Skipped { .. } => Vec::new(),
        }
    }

    fn targets(&self) -> Vec<Target> {
        let none = |what, count| Target::at_most(what, 0.0, to_f64(count));
        match &self.outcome {
            Outcome::Outage(Faults { delivery, .. }) => vec![
                none("records lost", delivery.lost),
                none("flushes", delivery.flushes),
                Target::at_most("catch-up, s", CATCH_UP_SECONDS_MAX, delivery.catch_up_seconds),
            ],
            Outcome::Regions(Faults { delivery, .. }) => vec![
                none("records lost without a later flush", delivery.lost_silently),
                none("stale cache entries", delivery.stale_entries),
            ],
            Outcome::Throughput(result) => {
                let (ratio, bytes) =
                    (result.ratio.unwrap_or(f64::NAN), bytes_per_record(&result.weft));
                vec![
                    Target::at_least(
                        "records/s: weft / plain Pub/Sub",
                        THROUGHPUT_RATIO_MIN,
                        ratio,
                    )
                    .with_range(result.range),
                    Target::at_most("bytes per record and receiver", BYTES_PER_RECORD_MAX, bytes),
                ]
            }
            Outcome::Skipped { .. } => Vec::new(),
        }
    }
}

/// Returns NaN, which meets no target, if the traffic could not be measured.
fn bytes_per_record(run: &Measurements) -> f64 {
    run.wire_bytes_per_record.unwrap_or(f64::NAN)
}
