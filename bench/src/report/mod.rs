//! Cluster benchmark results, rendered as JSON or as a table.
//!
//! Results are medians over rounds, with one JSON object per rate. The JSON field names are a
//! stable interface, pinned by a test.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use serde::Serialize;

use crate::baseline::Baseline;
use crate::machine::Machine;
use crate::network;
use crate::stats::{Latency, NANOS_PER_MICRO, median, rounded, to_f64};
use crate::target::{self, RatioRange, Target};
use crate::task::{Quantiles, System, Traffic};

/// Minimum full-speed throughput of encrypted Weft, relative to NATS.
const THROUGHPUT_RATIO_MIN: f64 = 2.2;
/// Maximum bytes per record and receiver in that run.
const BYTES_PER_RECORD_MAX: f64 = 10.0;
/// Maximum p50 latency of encrypted Weft between hosts, relative to the best broker. A broker adds
/// a second hop, so the limit that the network allows is about 0.5.
const LATENCY_RATIO_MAX: f64 = 0.6;
/// Maximum CPU time of encrypted Weft with a send interval, relative to Redis Pub/Sub.
const CPU_RATIO_MAX: f64 = 1.0;

/// Returns the bytes per record.
#[must_use]
pub(crate) fn per_record(bytes: u64, records: u64) -> f64 {
    rounded(to_f64(bytes) / to_f64(records.max(1)), 2)
}

/// Returns the combined traffic of two processes.
#[must_use]
pub(crate) const fn add_traffic(a: Traffic, b: Traffic) -> Traffic {
    Traffic {
        bytes_in: a.bytes_in + b.bytes_in,
        packets_in: a.packets_in + b.packets_in,
        bytes_out: a.bytes_out + b.bytes_out,
        packets_out: a.packets_out + b.packets_out,
    }
}

/// A receiver that missed records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct IncompleteReceiver {
    /// The process index.
    pub(crate) receiver: usize,
    /// Number of missing records.
    pub(crate) records: u64,
}

/// One system's results for one run, or the medians of several runs.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Measurements {
    /// Number of processes, excluding servers.
    pub(crate) peers: usize,
    /// Number of publishing processes.
    pub(crate) publishers: usize,
    /// Number of distinct keys published.
    pub(crate) records: u64,
    /// Keys that had not been published at the timeout, summed over rounds.
    pub(crate) unpublished: u64,
    /// Time from the first publish until every receiver had applied every record.
    pub(crate) seconds: f64,
    /// Throughput, or 0 if any receiver missed a record.
    pub(crate) records_per_second: f64,
    /// Records not applied, summed over receivers and rounds.
    pub(crate) lost: u64,
    /// Records of a killed origin that no survivor has. Always 0, because no publisher is killed.
    pub(crate) untold: u64,
    /// Records applied more than once, summed over receivers and rounds.
    pub(crate) duplicates: u64,
    /// Records that were applied but never published, summed over receivers and rounds.
    pub(crate) extra: u64,
    /// The receivers that missed records.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) lacking: Vec<IncompleteReceiver>,
    /// Keys still in receivers' caches at the end.
    pub(crate) left_in_caches: u64,
    /// Publish-to-apply latency over all records and receivers.
    pub(crate) latency_us: Latency,
    /// Bytes that a receiver received and sent per record, including headers and control traffic.
    pub(crate) wire_bytes_per_record: Option<f64>,
    /// The received part of `wire_bytes_per_record`.
    pub(crate) wire_bytes_received_per_record: Option<f64>,
    /// Bytes sent between regions in both directions per record, including headers and control
    /// traffic. `None` on loopback.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) link_bytes_per_record: Option<f64>,
    /// Packets that a receiver received and sent per record.
    pub(crate) packets_per_record: Option<f64>,
    /// CPU time of all processes, including servers, from the start of publishing until completion.
    pub(crate) cpu_seconds: f64,
    /// CPU time per record.
    pub(crate) cpu_us_per_record: f64,
    /// Duration of a publish call, including removal from the local cache, for the slowest
    /// publisher.
    pub(crate) publish_ns: Option<Quantiles>,
}

impl Measurements {
    /// Computes the throughput and the per-record costs from the counts.
    pub(crate) fn derive_rates(&mut self, traffic: Option<Traffic>, receivers: u64) {
        let records = to_f64(self.records.max(1));
        if self.seconds > 0.0 && self.is_complete() {
            self.records_per_second = rounded(records / self.seconds, 1);
        }
        self.cpu_us_per_record = rounded(self.cpu_seconds * 1e6 / records, 3);
        let received = records * to_f64(receivers.max(1));
        let per_record = |count: u64, digits| rounded(to_f64(count) / received, digits);
        self.wire_bytes_per_record =
            traffic.map(|traffic| per_record(traffic.bytes_in + traffic.bytes_out, 3));
        self.wire_bytes_received_per_record =
            traffic.map(|traffic| per_record(traffic.bytes_in, 3));
        self.packets_per_record =
            traffic.map(|traffic| per_record(traffic.packets_in + traffic.packets_out, 5));
    }

    /// Combines rounds by taking the median of each measurement and the sum of each error count.
    #[must_use]
    pub(crate) fn median(rounds: &[Self]) -> Option<Self> {
        let optional_median =
            |value: fn(&Self) -> Option<f64>| median(rounds.iter().filter_map(value));
        let median_of =
            |value: fn(&Self) -> f64| median(rounds.iter().map(value)).unwrap_or_default();
        let sum = |value: fn(&Self) -> u64| rounds.iter().map(value).sum();
        let first = rounds.first()?;
        Some(Self {
            peers: first.peers,
            publishers: first.publishers,
            records: first.records,
            seconds: median_of(|run| run.seconds),
            records_per_second: median_of(|run| run.records_per_second),
            lost: sum(|run| run.lost),
            unpublished: sum(|run| run.unpublished),
            untold: sum(|run| run.untold),
            duplicates: sum(|run| run.duplicates),
            extra: sum(|run| run.extra),
            lacking: rounds.iter().flat_map(|run| run.lacking.clone()).collect(),
            left_in_caches: sum(|run| run.left_in_caches),
            latency_us: Latency {
                p50: median_of(|run| run.latency_us.p50),
                p99: median_of(|run| run.latency_us.p99),
                p999: median_of(|run| run.latency_us.p999),
                max: median_of(|run| run.latency_us.max),
            },
            wire_bytes_per_record: optional_median(|run| run.wire_bytes_per_record),
            wire_bytes_received_per_record: optional_median(|run| {
                run.wire_bytes_received_per_record
            }),
            link_bytes_per_record: optional_median(|run| run.link_bytes_per_record),
            packets_per_record: optional_median(|run| run.packets_per_record),
            cpu_seconds: median_of(|run| run.cpu_seconds),
            cpu_us_per_record: median_of(|run| run.cpu_us_per_record),
            publish_ns: optional_median(|run| run.publish_ns.map(|cost| cost.p50))
                .zip(optional_median(|run| run.publish_ns.map(|cost| cost.p99)))
                .map(|(p50, p99)| Quantiles { p50, p99 }),
        })
    }

    /// Returns whether every record was published and reached every receiver.
    #[must_use]
    pub(crate) const fn is_complete(&self) -> bool {
        self.lost == 0 && self.untold == 0 && self.unpublished == 0
    }
}

/// Returns the median over rounds of `system`'s throughput divided by `base`'s.
#[must_use]
pub(crate) fn throughput_ratio(system: &[Measurements], base: &[Measurements]) -> Option<f64> {
    let pairs = system.iter().zip(base).filter(|(_, base)| base.records_per_second > 0.0);
    let ratios = pairs.map(|(system, base)| system.records_per_second / base.records_per_second);
    Some(rounded(median(ratios)?, 4))
}

/// Returns the median over rounds of `system`'s p50 time until all receivers acknowledge a record,
/// divided by `base`'s p50 publish-to-apply latency.
#[must_use]
pub(crate) fn acked_latency_ratio(system: &[Measurements], base: &[Measurements]) -> Option<f64> {
    let pairs = system.iter().zip(base).filter(|(_, base)| base.latency_us.p50 > 0.0);
    let ratio = |(system, base): (&Measurements, &Measurements)| {
        Some(system.publish_ns?.p50 / NANOS_PER_MICRO / base.latency_us.p50)
    };
    Some(rounded(median(pairs.filter_map(ratio))?, 2))
}

/// The results of a compared system, or the reason why it was skipped.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub(crate) enum Compared {
    Measured(Box<Measurements>),
    Skipped { skipped: String },
}

/// The results at one rate, printed as one JSON object.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Report {
    /// Requested records per second, or 0 for full speed.
    pub(crate) rate: u64,
    /// Keys in each publish call and broker message, if there are several.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) keys_per_call: Option<u16>,
    /// Weft's least interval between packets, if one was set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) send_interval_us: Option<u128>,
    /// Number of rounds over which medians were taken.
    pub(crate) rounds: usize,
    /// Weft's results, flattened into the top level. `None` if Weft was not selected.
    #[serde(flatten)]
    pub(crate) weft: Option<Measurements>,
    /// The results of the other systems, by name.
    pub(crate) peers_compared: BTreeMap<&'static str, Compared>,
    /// Each system's results per round, by name.
    #[serde(skip)]
    pub(crate) runs: BTreeMap<&'static str, Vec<Measurements>>,
    /// Median over rounds of encrypted throughput divided by unencrypted throughput. `None` unless
    /// both were measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sealed_share: Option<f64>,
    /// Median over rounds of the p50 time until all receivers acknowledge a record, divided by the
    /// p50 publish-to-apply latency. `None` unless both were measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) acked_share: Option<f64>,
    /// The raw UDP baseline, measured in the same rounds.
    pub(crate) floor: Baseline,
    /// Delay statistics of the simulated network. `None` on loopback.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) network: Option<network::DelayStats>,
    /// The performance targets that apply to this rate and these systems.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) ratios: Vec<Target>,
    pub(crate) machine: Machine,
    /// The commit this was built from, if known.
    pub(crate) commit: Option<String>,
    /// The command line.
    pub(crate) command: String,
}

impl Report {
    /// Returns whether every system delivered every record.
    #[must_use]
    pub(crate) fn is_complete(&self) -> bool {
        self.weft.as_ref().is_none_or(Measurements::is_complete)
            && self.peers_compared.values().all(|compared| match compared {
                Compared::Measured(measurements) => measurements.is_complete(),
                Compared::Skipped { .. } => true,
            })
    }

    /// Evaluates the targets of encrypted Weft: throughput at full speed on loopback, and at a
    /// limited rate, latency if the network has a simulated `delay` or CPU time with a send
    /// interval.
    #[must_use]
    pub(crate) fn targets(&self, delay: Option<Duration>) -> Vec<Target> {
        let targets = match (self.rate, delay) {
            (0, None) if self.keys_per_call.is_some() => {
                [System::Nats, System::Redis].map(|broker| {
                    self.paired("records/s at full speed", broker, |run| run.records_per_second)
                })
            }
            (0, None) => [self.throughput_target(), self.bytes_target()],
            (1.., None) if self.send_interval_us.is_some() => [self.cpu_target(), None],
            (1.., Some(delay)) => [self.latency_target(delay), None],
            _ => [None, None],
        };
        targets.into_iter().flatten().collect()
    }

    fn cpu_target(&self) -> Option<Target> {
        let Target { what, measured, range, .. } =
            self.paired("CPU per record", System::Redis, |run| run.cpu_us_per_record)?;
        Some(Target::at_most(what, CPU_RATIO_MAX, measured).with_range(range))
    }

    fn bytes_target(&self) -> Option<Target> {
        let bytes = self.complete(System::WeftSealed)?.wire_bytes_per_record?;
        let what = "bytes per record and receiver at full speed: weft-sealed";
        Some(Target::at_most(what, BYTES_PER_RECORD_MAX, bytes))
    }

    fn throughput_target(&self) -> Option<Target> {
        let (weft, nats) = (self.complete(System::WeftSealed)?, self.complete(System::Nats)?);
        let receivers = weft.peers - weft.publishers;
        let what = format!("records/s at full speed, {receivers} receivers: weft-sealed / nats");
        let ratio = weft.records_per_second / nats.records_per_second;
        let range = self.range(System::Nats.name(), |run| run.records_per_second);
        Some(Target::at_least(what, THROUGHPUT_RATIO_MIN, ratio).with_range(range))
    }

    /// Reports the median over rounds of encrypted Weft's `value` divided by `base`'s.
    fn paired(&self, what: &str, base: System, value: fn(&Measurements) -> f64) -> Option<Target> {
        let runs =
            |system: System| self.complete(system).and_then(|_| self.runs.get(system.name()));
        let pairs = runs(System::WeftSealed)?.iter().zip(runs(base)?);
        let ratio = median(pairs.map(|(weft, base)| value(weft) / value(base)))?;
        let what = format!("{what}: weft-sealed / {}", base.name());
        Some(Target::reported(what, ratio).with_range(self.range(base.name(), value)))
    }

    /// Returns the range over rounds of encrypted Weft's `value` relative to `base`'s.
    fn range(&self, base: &str, value: fn(&Measurements) -> f64) -> Option<RatioRange> {
        let (weft, base) = (self.runs.get(System::WeftSealed.name())?, self.runs.get(base)?);
        RatioRange::of(weft, base, value)
    }

    /// Returns the broker with the lowest p50, and encrypted Weft's p50 relative to it.
    fn latency_ratio(&self) -> Option<(&'static str, f64)> {
        let p50 = |system| Some((system, self.complete(system)?.latency_us.p50));
        let (_, weft) = p50(System::WeftSealed)?;
        let brokers = [System::Nats, System::Redis].into_iter().filter_map(p50);
        let (broker, best) = brokers.min_by(|(_, a), (_, b)| a.total_cmp(b))?;
        Some((broker.name(), weft / best))
    }

    fn latency_target(&self, delay: Duration) -> Option<Target> {
        let (micros, (broker, ratio)) = (delay.as_micros(), self.latency_ratio()?);
        let what =
            format!("p50 with {micros} us one-way delay: weft-sealed / best broker ({broker})");
        let range = self.range(broker, |run| run.latency_us.p50);
        Some(Target::at_most(what, LATENCY_RATIO_MAX, ratio).with_range(range))
    }

    /// Returns the results of a compared system if it ran and delivered every record.
    fn complete(&self, system: System) -> Option<&Measurements> {
        match self.peers_compared.get(system.name())? {
            Compared::Measured(measurements) if measurements.is_complete() => Some(measurements),
            _ => None,
        }
    }

    /// Renders the report as a human-readable table.
    #[must_use]
    pub(crate) fn table(&self) -> String {
        let mut text = String::new();
        let mut rate_label = match self.rate {
            0 => "full speed".to_owned(),
            rate => format!("{} records/s", thousands(to_f64(rate))),
        };
        if let Some(keys) = self.keys_per_call {
            write!(rate_label, ", {keys} keys per call and message").ok();
        }
        if let Some(micros) = self.send_interval_us {
            write!(rate_label, ", send interval of {micros} us").ok();
        }
        let rounds = match self.rounds {
            1 => "1 round".to_owned(),
            count => format!("medians of {count} rounds"),
        };
        writeln!(text, "{rate_label}, {rounds}; {ENCRYPTION_NOTE}").ok();
        writeln!(text, "{TABLE_HEAD}").ok();
        if let Some(measurements) = &self.weft {
            row(&mut text, "weft", measurements);
        }
        for (name, compared) in &self.peers_compared {
            match compared {
                Compared::Measured(measurements) => row(&mut text, name, measurements),
                Compared::Skipped { skipped } => {
                    writeln!(text, "{name:<12} skipped: {skipped}").ok();
                }
            }
        }
        if let Some(share) = self.sealed_share {
            let percent = 100.0 * share;
            writeln!(
                text,
                "weft-sealed reaches {percent:.1} % of weft's records/s (paired rounds)"
            )
            .ok();
        }
        if let Some(share) = self.acked_share {
            writeln!(
                text,
                "weft-acked: acknowledgement by all receivers takes {share} times weft's p50 latency"
            )
            .ok();
        }
        // On loopback a broker's second hop costs almost nothing, so there is no target.
        if let (1.., None, Some((broker, ratio))) = (self.rate, &self.network, self.latency_ratio())
        {
            writeln!(
                text,
                "weft-sealed's p50 on loopback is {ratio:.2} times {broker}'s (no target)"
            )
            .ok();
        }
        let baseline = &self.floor;
        writeln!(
            text,
            "floor       raw UDP fan-out p50 {} us, p99 {} us; {} packets/s with sendmmsg, {} with offload",
            baseline.fanout_us.p50,
            baseline.fanout_us.p99,
            thousands(baseline.sendmmsg_packets_per_second),
            baseline.gso_packets_per_second.map_or_else(|| "none".into(), thousands),
        )
        .ok();
        if let Some(network) = &self.network {
            writeln!(
                text,
                "network     {} us one-way delay; extra switch delay p50 {} us, p99 {} us",
                network.delay_us, network.late_us.p50, network.late_us.p99,
            )
            .ok();
        }
        text + &target::table(&self.ratios)
    }
}

const ENCRYPTION_NOTE: &str = "weft-sealed is encrypted, while weft and the brokers are not";
const TABLE_HEAD: &str = "system        records/s    p50 us    p99 us  p99.9 us    max us  B/record  \
                          packets/record  cpu us/record  publish ns p50/p99    lost  duplicates";

fn row(text: &mut String, name: &str, measurements: &Measurements) {
    let latency = &measurements.latency_us;
    let format_optional = |value: Option<f64>, digits: usize| {
        value.map_or_else(|| "-".to_owned(), |value| format!("{value:.digits$}"))
    };
    let publish = measurements.publish_ns.map_or_else(
        || "-".to_owned(),
        |cost| format!("{}/{}", thousands(cost.p50), thousands(cost.p99)),
    );
    writeln!(
        text,
        "{name:<12}{:>11}{:>10.1}{:>10.1}{:>10.1}{:>10.0}{:>10}{:>16}{:>15.2}{publish:>20}{:>8}{:>12}",
        thousands(measurements.records_per_second),
        latency.p50,
        latency.p99,
        latency.p999,
        latency.max,
        format_optional(measurements.wire_bytes_per_record, 1),
        format_optional(measurements.packets_per_record, 4),
        measurements.cpu_us_per_record,
        measurements.lost,
        measurements.duplicates,
    )
    .ok();
    if let Some(bytes) = measurements.link_bytes_per_record {
        writeln!(text, "       {bytes:.2} bytes per record between regions").ok();
    }
    if measurements.unpublished > 0 {
        writeln!(text, "       incomplete: {} keys were not published", measurements.unpublished)
            .ok();
    }
    for IncompleteReceiver { receiver, records } in &measurements.lacking {
        writeln!(text, "       incomplete: process {receiver} is missing {records} records").ok();
    }
}

/// Formats `1234567.8` as `1,234,568`.
#[must_use]
pub(crate) fn thousands(value: f64) -> String {
    let digits = format!("{value:.0}");
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests;
