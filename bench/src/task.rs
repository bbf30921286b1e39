//! Protocol between the coordinator and its child processes.
//!
//! A child receives its [`Task`] as one JSON argument and [`Instruction`]s as lines on stdin. It
//! reports [`Event`]s as JSON lines on stdout, and exits immediately when stdin closes.

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::sys::TcpStats;

/// Size of the IPv4 header plus the TCP header with timestamps.
const SEGMENT_HEADER_BYTES: u64 = 20 + 20 + 12;

/// A system under test.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub(crate) enum System {
    /// Weft without encryption.
    Weft,
    /// Weft with a mesh key: every packet is encrypted.
    #[value(name = "weft-sealed")]
    #[serde(rename = "weft-sealed")]
    WeftSealed,
    /// Weft, waiting after each record until every receiver has acknowledged it.
    #[value(name = "weft-acked")]
    #[serde(rename = "weft-acked")]
    WeftAcked,
    /// Weft with 10,000 single-key watchers on the last receiver (the only one with --peers 2).
    #[value(name = "weft-watched")]
    #[serde(rename = "weft-watched")]
    WeftWatched,
    /// Weft with an idle gateway on the last receiver.
    #[value(name = "weft-gateway")]
    #[serde(rename = "weft-gateway")]
    WeftGateway,
    /// Weft with publishers in one region, receivers in another, and a gateway in each.
    #[value(name = "weft-regions")]
    #[serde(rename = "weft-regions")]
    WeftRegions,
    /// Weft with a mesh key, over Redis Pub/Sub.
    #[value(name = "weft-redis")]
    #[serde(rename = "weft-redis")]
    WeftRedis,
    /// Weft with a mesh key, over NATS.
    #[value(name = "weft-nats")]
    #[serde(rename = "weft-nats")]
    WeftNats,
    /// NATS core publish and subscribe.
    Nats,
    /// Two NATS servers linked by NATS gateways: one for publishers, one for receivers.
    #[value(name = "nats-regions")]
    #[serde(rename = "nats-regions")]
    NatsRegions,
    /// Redis Pub/Sub.
    Redis,
}

impl System {
    /// Returns the name used in reports and on the command line.
    #[must_use]
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Weft => "weft",
            Self::WeftSealed => "weft-sealed",
            Self::WeftAcked => "weft-acked",
            Self::WeftWatched => "weft-watched",
            Self::WeftGateway => "weft-gateway",
            Self::WeftRegions => "weft-regions",
            Self::WeftRedis => "weft-redis",
            Self::WeftNats => "weft-nats",
            Self::Nats => "nats",
            Self::NatsRegions => "nats-regions",
            Self::Redis => "redis",
        }
    }

    /// Returns the URL scheme of the broker, if this system is Weft over one.
    #[must_use]
    pub(crate) const fn broker_scheme(self) -> Option<&'static str> {
        match self {
            Self::WeftRedis => Some("redis"),
            Self::WeftNats => Some("nats"),
            _ => None,
        }
    }

    /// Returns whether publishers and receivers are in different regions.
    #[must_use]
    pub(crate) const fn has_regions(self) -> bool {
        matches!(self, Self::WeftRegions | Self::NatsRegions)
    }
}

/// The role of a child process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    /// Invalidates its share of the keys.
    Publisher,
    /// Applies invalidations and records them in its journal.
    Receiver,
    /// A member that neither publishes nor keeps a journal: a gateway, or a peer of the `idle`
    /// benchmark.
    Idle,
}

/// The configuration of a child process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Task {
    pub(crate) system: System,
    pub(crate) role: Role,
    /// Zero-based index of this process. Publishers come first.
    pub(crate) index: usize,
    /// Total number of processes, excluding servers.
    pub(crate) peers: usize,
    /// Total number of keys. Every cache contains all of them.
    pub(crate) records: usize,
    /// Index of the first key that this process publishes.
    pub(crate) first: usize,
    /// Number of keys that this process publishes.
    pub(crate) count: usize,
    /// Records per second that this process publishes, or 0 for full speed.
    pub(crate) rate: u64,
    /// Keys in each publish call, and in each message of a broker.
    pub(crate) keys_per_call: usize,
    /// Weft's least interval between packets, unless it keeps the default.
    pub(crate) send_interval: Option<Duration>,
    /// Seed for generating the keys.
    pub(crate) seed: u64,
    /// Each region's server or, without servers, each peer's address in index order.
    pub(crate) addresses: Vec<SocketAddr>,
    /// The region (0 or 1) of each process. Empty if there are no regions.
    pub(crate) regions: Vec<usize>,
    /// Listen address of the second region's gateway.
    pub(crate) link: Option<SocketAddr>,
    /// Path of the journal to write.
    pub(crate) journal: PathBuf,
}

impl Task {
    /// Returns the region of process `index`.
    #[must_use]
    pub(crate) fn region(&self, index: usize) -> usize {
        self.regions.get(index).copied().unwrap_or_default()
    }
}

/// A message from the coordinator to a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Instruction {
    /// Receivers sample their traffic counters, and publishers start publishing.
    Go,
    /// Write the journal, report and exit.
    Finish,
}

impl Instruction {
    /// Returns the line that encodes this instruction.
    #[must_use]
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Go => "go",
            Self::Finish => "finish",
        }
    }

    /// Parses a line of input.
    #[must_use]
    pub(crate) fn parse(line: &str) -> Option<Self> {
        [Self::Go, Self::Finish].into_iter().find(|instruction| instruction.as_str() == line.trim())
    }
}

/// A message from a child to the coordinator.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum Event {
    /// The child is connected and its cache is filled.
    Ready,
    /// A receiver has sampled its counters after [`Instruction::Go`].
    Armed,
    /// A publisher has published all of its keys.
    Published,
    /// A receiver has applied the expected number of records.
    Complete,
    /// The child's results. This is its last event.
    Report(ChildReport),
    /// The child has failed.
    Failed { message: String },
    /// The child's output ended without a report. Generated by the coordinator's reader thread.
    Gone,
}

/// The measurements that a child takes itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ChildReport {
    /// A receiver's traffic since [`Instruction::Go`], or `None` if it is unavailable.
    pub(crate) wire: Option<Traffic>,
    /// Entries still in the cache.
    pub(crate) left: usize,
    /// Duration of a publish call, in nanoseconds.
    pub(crate) publish_ns: Option<Quantiles>,
}

/// Traffic of one process, including headers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Traffic {
    /// Bytes received.
    pub(crate) bytes_in: u64,
    /// Packets received.
    pub(crate) packets_in: u64,
    /// Bytes sent.
    pub(crate) bytes_out: u64,
    /// Packets sent.
    pub(crate) packets_out: u64,
}

impl Traffic {
    /// Returns the combined traffic of TCP connections.
    #[must_use]
    pub(crate) fn of_tcp(connections: &[TcpStats]) -> Self {
        connections.iter().fold(Self::default(), |sum, stats| Self {
            bytes_in: sum.bytes_in + stats.bytes_in + stats.segments_in * SEGMENT_HEADER_BYTES,
            packets_in: sum.packets_in + stats.segments_in,
            bytes_out: sum.bytes_out + stats.bytes_out + stats.segments_out * SEGMENT_HEADER_BYTES,
            packets_out: sum.packets_out + stats.segments_out,
        })
    }

    /// Returns the traffic since the sample `before`.
    #[must_use]
    pub(crate) const fn since(self, before: Self) -> Self {
        Self {
            bytes_in: self.bytes_in.saturating_sub(before.bytes_in),
            packets_in: self.packets_in.saturating_sub(before.packets_in),
            bytes_out: self.bytes_out.saturating_sub(before.bytes_out),
            packets_out: self.packets_out.saturating_sub(before.packets_out),
        }
    }
}

/// The median and the 99th percentile of a distribution.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Quantiles {
    pub p50: f64,
    pub p99: f64,
}

/// Sends an event to the coordinator. Ignores write errors, which mean that the coordinator has
/// exited.
pub(crate) fn emit(event: &Event) {
    let mut line = serde_json::to_string(event).expect("invariant: events always serialise");
    line.push('\n');
    io::stdout().lock().write_all(line.as_bytes()).ok();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instructions_and_events_round_trip() {
        assert_eq!(Instruction::parse("go\n"), Some(Instruction::Go));
        assert_eq!(Instruction::parse("gone"), None);
        let report = Event::Report(ChildReport { left: 3, ..ChildReport::default() });
        let line = serde_json::to_string(&report).expect("event should serialise");
        assert_eq!(serde_json::from_str::<Event>(&line).expect("event should parse"), report);
        assert_eq!(
            serde_json::to_string(&Event::Ready).expect("event should serialise"),
            r#"{"event":"ready"}"#
        );
    }
}
