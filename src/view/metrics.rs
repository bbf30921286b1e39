//! Mesh metrics and their conversion to Prometheus-style metric families.
//!
//! One table declares each metric's field, type, exported name and help text.

use std::time::Duration;

use weft_cache::CacheStats;
use weft_proto::error::DropReason;
use weft_proto::event::{FlushReason, NodeStats, Queue};
use weft_proto::time::Times;

use crate::region_traffic::RegionTraffic;

/// The type of a metric, as in Prometheus.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// A cumulative value that never decreases.
    Counter,
    /// A value that can increase and decrease.
    Gauge,
    /// A distribution of durations.
    Histogram,
}

/// One sample of a metric: its `(name, value)` label pairs and its value.
pub type Sample = (Vec<(&'static str, String)>, f64);

/// A metric family: a named metric with its help text, type and samples.
///
/// Returned by [`Metrics::families`].
#[doc(alias = "MetricFamily")]
#[derive(Clone, Debug)]
pub struct Family {
    /// The full metric name, including the `weft_` prefix.
    pub name: &'static str,
    /// A short description, suitable for a Prometheus `HELP` line.
    pub help: &'static str,
    /// Whether the metric is a counter, a gauge or a histogram.
    pub kind: MetricKind,
    /// The samples of a counter or gauge. Empty for a histogram.
    pub samples: Vec<Sample>,
    /// The distributions of a histogram, each with its labels. Empty for other metric types.
    pub times: Vec<(Vec<(&'static str, String)>, Times)>,
}

/// A pair of counters for inbound and outbound traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Traffic {
    /// The inbound count.
    pub received: u64,
    /// The outbound count.
    pub sent: u64,
}

/// Counters distinguished by one label, as `(label value, count)` pairs.
type Labelled = Vec<(&'static str, u64)>;

/// Defines [`Metrics`] from a table with one row per metric:
///
/// ```text
/// /// Help text, which is also the field's documentation.
/// field: Type, Kind "exported_name" [by "label"] [from node_stats_field];
/// ```
///
/// `by` names the label of a metric with several samples. `from` names the [`NodeStats`] field that
/// supplies the value. Without `from`, the component that measures the value sets the field.
macro_rules! metrics {
    ($(
        $(#[doc = $help:literal])+
        $field:ident: $type:ty, $kind:ident $name:literal $(by $label:literal)? $(from $stat:ident)?;
    )+) => {
        /// A snapshot of a peer's metrics, returned by [`Mesh::metrics`](crate::Mesh::metrics).
        ///
        /// Counters start at zero when the peer starts and never decrease. Sizes are in bytes. Use
        /// [`families`](Self::families) to export the metrics; `docs/reference/metrics.md` lists
        /// their exported names.
        #[derive(Clone, Debug, Default)]
        #[cfg_attr(feature = "serde", derive(serde::Serialize))]
        #[non_exhaustive]
        pub struct Metrics {
            $($(#[doc = $help])+ pub $field: $type,)+
            /// The statistics of each cache, by namespace.
            pub caches: Vec<(String, CacheStats)>,
            /// Additional metrics [registered](crate::Cache::show_figures) on each cache, by
            /// namespace, as `(name, value, help)`.
            pub figures: Vec<(String, Vec<(&'static str, u64, &'static str)>)>,
            /// The metrics of each replicated namespace.
            #[doc(alias = "replicated")]
            pub held: Vec<ReplicatedMetrics>,
            /// The traffic of this peer's gateway, by linked region.
            pub regions: Vec<(String, RegionTraffic)>,
            /// Time that publishers spent waiting because the publish queue was full.
            #[cfg_attr(feature = "serde", serde(skip))]
            pub publish_wait_times: Times,
            /// Time taken to recover missing records by repair.
            #[cfg_attr(feature = "serde", serde(skip))]
            pub repair_times: Times,
        }

        impl Metrics {
            /// Returns the metrics as named families, for use in an exporter.
            ///
            /// Label cardinality is bounded: values come from fixed sets, such as reasons and
            /// directions, or are the namespaces of this process.
            #[must_use]
            pub fn families(&self) -> Vec<Family> {
                let mut families = vec![$(Family {
                    name: $name,
                    help: concat!($($help),+).trim_start(),
                    kind: MetricKind::$kind,
                    samples: self.$field.samples(concat!($($label)?)),
                    times: Vec::new(),
                }),+];
                families.extend(self.cache_families());
                families.extend(self.replicated_families());
                families.extend(self.region_families());
                families.extend(self.histogram_families());
                families
            }

            /// Returns the metrics of the rows that have `from`, with defaults for all others.
            fn from_table(stats: &NodeStats) -> Self {
                Self { $($($field: stats.$stat,)?)+ ..Self::default() }
            }
        }
    };
}

metrics! {
    /// Records published by this peer that were assigned a sequence number.
    records_issued: u64, Counter "weft_records_issued_total" from records_issued;
    /// Records from other peers applied by this peer.
    records_applied: u64, Counter "weft_records_applied_total" from records_applied;
    /// Batches of records published by this peer.
    batches_issued: u64, Counter "weft_batches_issued_total" from batches_issued;
    /// Batches from other peers applied by this peer.
    batches_applied: u64, Counter "weft_batches_applied_total" from batches_applied;
    /// Batches received again after they had been applied.
    batches_duplicate: u64, Counter "weft_batches_duplicate_total" from batches_duplicate;
    /// Batches forwarded on behalf of other peers.
    batches_relayed: u64, Counter "weft_batches_relayed_total" from batches_relayed;
    /// Batches retransmitted in response to repair requests.
    batches_repaired: u64, Counter "weft_batches_repaired_total" from batches_repaired;
    /// Bytes of batches published by this peer, before compression.
    batch_bytes_raw: u64, Counter "weft_batch_raw_bytes_total" from bytes_raw;
    /// Bytes of batches published by this peer, after compression.
    batch_bytes_wire: u64, Counter "weft_batch_wire_bytes_total" from bytes_wire;
    /// Repair requests sent for missing records.
    pulls_sent: u64, Counter "weft_pulls_sent_total" from pulls_sent;
    /// Repair requests from other peers that this peer answered.
    pulls_answered: u64, Counter "weft_pulls_answered_total" from pulls_answered;
    /// Streams with records that are known to exist but have not been applied yet.
    repairs_open: u64, Gauge "weft_repairs_open";
    /// Full or partial cache flushes caused by records that could not be recovered.
    flushes: Labelled, Counter "weft_flushes_total" by "reason";
    /// Streams of departed peers that were applied completely and then forgotten or retired.
    streams_forgotten: u64, Counter "weft_streams_forgotten_total" from streams_forgotten;
    /// Received timestamps that were too far in the future to advance this peer's logical clock.
    stamps_ahead: u64, Counter "weft_stamps_ahead_total" from stamps_ahead;
    /// Received packets or packet sections that were discarded.
    drops: Labelled, Counter "weft_packets_dropped_total" by "reason";
    /// Outgoing packet sections and relayed batches dropped at a full queue, to be resent or
    /// repaired.
    unsaid: Labelled, Counter "weft_sections_unsaid_total" by "queue";
    /// UDP datagrams received and sent.
    packets: Traffic, Counter "weft_packets_total" by "direction";
    /// Bytes received and sent, including IP and UDP headers.
    packet_bytes: Traffic, Counter "weft_packet_bytes_total" by "direction";
    /// Receive and send system calls on the mesh sockets.
    socket_calls: Traffic, Counter "weft_socket_calls_total" by "direction";
    /// Datagrams that the operating system refused to send.
    send_errors: u64, Counter "weft_send_errors_total";
    /// Datagrams dropped because the socket send buffer stayed full. Repair recovers their records.
    packets_unsent: u64, Counter "weft_packets_unsent_total";
    /// Datagrams dropped by the kernel at a full receive buffer. Repair recovers their records.
    kernel_drops: u64, Counter "weft_kernel_drops_total";
    /// 1 while this peer's mesh runs over a broker that it cannot reach, otherwise 0.
    broker_disconnected: bool, Gauge "weft_broker_disconnected";
    /// Connections to the broker after the first.
    broker_reconnects: u64, Counter "weft_broker_reconnects_total";
    /// Messages received from the broker and sent to it. A message carries one or more packets.
    broker_messages: Traffic, Counter "weft_broker_messages_total" by "direction";
    /// Broker messages dropped at a full or slow queue, or while disconnected. Repair recovers
    /// their records.
    broker_dropped: Traffic, Counter "weft_broker_dropped_total" by "direction";
    /// Size of the queues of broker messages in bytes.
    broker_queued_bytes: Traffic, Gauge "weft_broker_queued_bytes" by "direction";
    /// Ignored messages on this peer's broker channels that were not written by Weft.
    broker_foreign: u64, Counter "weft_broker_foreign_total";
    /// Live members, including this peer.
    members_live: u64, Gauge "weft_members";
    /// 1 while this peer participates in the mesh, 0 after it has left or its event loop has
    /// failed.
    running: bool, Gauge "weft_mesh_running";
    /// Age of the horizon: all records issued longer ago than this have been applied. +Inf until a
    /// horizon is established.
    horizon_lag: Option<Duration>, Gauge "weft_horizon_lag_seconds";
    /// 1 if the horizon excludes unreachable peers, otherwise 0.
    horizon_among_reachable: bool, Gauge "weft_horizon_among_reachable";
    /// 1 if this peer has joined a multicast group, otherwise 0.
    multicast: bool, Gauge "weft_multicast";
    /// Flow-control window: the maximum bytes that the slowest receiver may leave unacknowledged.
    window_bytes: u64, Gauge "weft_window_bytes";
    /// Bytes not yet acknowledged by the slowest receiver that is not lagging.
    outstanding_bytes: u64, Gauge "weft_outstanding_bytes";
    /// Receivers excluded from flow control because they made no progress. They catch up by repair.
    receivers_lagging: u64, Gauge "weft_receivers_lagging";
    /// Size of the repair log in bytes.
    log_bytes: u64, Gauge "weft_log_bytes";
    /// Maximum size of the repair log in bytes.
    log_bytes_max: u64, Gauge "weft_log_limit_bytes";
    /// Bytes used by summaries of records evicted from the repair log.
    log_summary_bytes: u64, Gauge "weft_log_summaries_bytes";
    /// Records waiting in the publish queue.
    queue_records: u64, Gauge "weft_queue_records";
    /// Capacity of the publish queue in records. Publishers wait while it is full.
    queue_records_max: u64, Gauge "weft_queue_limit_records";
    /// Keys and groups whose writes were dropped unfinished and are still being invalidated again,
    /// and invalidations that are held for a commit.
    writes_in_doubt: u64, Gauge "weft_writes_in_doubt";
    /// Writes that continued although no peer had acknowledged their intent.
    announcements_failed: u64, Counter "weft_announcements_failed_total";
    /// Records that are known to exist but have not been applied yet.
    records_missing: u64, Gauge "weft_records_missing";
    /// Member metadata messages or fragments that were dropped. Gossip resends them.
    directory_drops: Labelled, Counter "weft_directory_dropped_total" by "reason";
    /// Time by which cache maintenance is overdue. Memory of removed entries is not freed until it
    /// runs.
    housekeeping_late: Duration, Gauge "weft_housekeeping_late_seconds";
    /// Cached values whose destructor panicked.
    drop_panics: u64, Counter "weft_value_drop_panics_total";
    /// Log events lost because the tracing subscriber was too slow or panicked.
    log_events_lost: Labelled, Counter "weft_log_events_lost_total" by "reason";
    /// Finished waits for acknowledgements, by outcome. The result late counts peers that
    /// acknowledged after the timeout.
    acks: Labelled, Counter "weft_acks_total" by "result";
    /// Callers currently waiting for acknowledgements.
    acks_waiting: u64, Gauge "weft_acks_waiting";
    /// Finished waits for other regions, by outcome.
    operations: Labelled, Counter "weft_operations_total" by "result";
    /// Callers currently waiting for other regions.
    operations_pending: u64, Gauge "weft_operations_pending";
    /// Total time spent in successful waits for other regions.
    operations_waited: Duration, Counter "weft_operations_waited_seconds_total";
    /// Active watchers on this peer.
    watchers: u64, Gauge "weft_watchers";
    /// Repair log pages read for watchers that fell behind, resumed from a cursor or had a gap to
    /// fill.
    watch_pages: u64, Counter "weft_watch_pages_total";
    /// Records requested by watchers that the repair log did not have.
    watch_records_missing: u64, Counter "weft_watch_records_missing_total";
}

/// The metrics of this peer's replica of one [replicated](crate::Replicated) namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct ReplicatedMetrics {
    /// The name of the namespace.
    pub namespace: String,
    /// Whether the replica is synchronised: as far as it knows, it has every value.
    #[doc(alias = "synchronised")]
    pub is_whole: bool,
    /// The number of values in the replica.
    pub entries: u64,
    /// The size of the replica in bytes, including keys and per-entry overhead.
    pub bytes: u64,
    /// The maximum size of the replica in bytes.
    pub limit: u64,
    /// The number of conflicts between concurrent writes. See
    /// [`ReplicatedState::conflicts`](crate::replicated::ReplicatedState::conflicts).
    pub conflicts: u64,
    /// The number of writes ignored because a newer write of the key had been applied. See
    /// [`ReplicatedState::ignored`](crate::replicated::ReplicatedState::ignored).
    pub ignored: u64,
    /// The size of the [history](crate::replicated::ReplicatedBuilder::history) in bytes.
    pub history_bytes: u64,
    /// See [`ReplicatedState::history_hits`](crate::replicated::ReplicatedState::history_hits).
    pub history_hits: u64,
    /// See [`ReplicatedState::history_misses`](crate::replicated::ReplicatedState::history_misses).
    pub history_misses: u64,
    /// See [`ReplicatedState::history_evictions`](crate::replicated::ReplicatedState::history_evictions).
    pub history_evictions: u64,
}

impl Metrics {
    /// Returns the metrics that the protocol counts, with defaults for all others.
    pub(crate) fn from_node_stats(stats: &NodeStats) -> Self {
        let drops = |reason: &DropReason| (reason.label(), stats.drops[*reason as usize]);
        Self {
            flushes: FlushReason::LABELS.into_iter().zip(stats.flushes).collect(),
            drops: DropReason::ALL.iter().map(drops).collect(),
            unsaid: Queue::LABELS.into_iter().zip(stats.unsaid).collect(),
            repair_times: stats.repair_times,
            ..Self::from_table(stats)
        }
    }

    fn replicated_families(&self) -> Vec<Family> {
        if self.held.is_empty() {
            return Vec::new();
        }
        let family = |kind, name, help, value: fn(&ReplicatedMetrics) -> u64| {
            let sample = |replica: &ReplicatedMetrics| {
                (vec![("namespace", replica.namespace.clone())], to_f64(value(replica)))
            };
            let samples = self.held.iter().map(sample).collect();
            Family { name, help, kind, samples, times: Vec::new() }
        };
        let gauge = |name, help, value| family(MetricKind::Gauge, name, help, value);
        vec![
            gauge(
                "weft_held_whole",
                "1 if this replica is synchronised (has every value it knows of), otherwise 0.",
                |replica| replica.is_whole.into(),
            ),
            gauge("weft_held_entries", "Values in this replica.", |replica| replica.entries),
            gauge(
                "weft_held_bytes",
                "Size of this replica in bytes, including keys and per-entry overhead.",
                |replica| replica.bytes,
            ),
            gauge("weft_held_limit_bytes", "Maximum size of this replica in bytes.", |replica| {
                replica.limit
            }),
            family(
                MetricKind::Counter,
                "weft_held_conflicts_total",
                "Concurrent writes that lost to a write by this peer or, in a causal namespace, became siblings.",
                |replica| replica.conflicts,
            ),
            family(
                MetricKind::Counter,
                "weft_held_ignored_total",
                "Writes ignored because a newer write of the same key had been applied.",
                |replica| replica.ignored,
            ),
            gauge(
                "weft_held_history_bytes",
                "Size of this replica's history in bytes.",
                |replica| replica.history_bytes,
            ),
            family(
                MetricKind::Counter,
                "weft_held_history_hits_total",
                "History reads that found a version.",
                |replica| replica.history_hits,
            ),
            family(
                MetricKind::Counter,
                "weft_held_history_misses_total",
                "History reads that found no version.",
                |replica| replica.history_misses,
            ),
            family(
                MetricKind::Counter,
                "weft_held_history_evictions_total",
                "Versions discarded to stay within the limits of the history.",
                |replica| replica.history_evictions,
            ),
        ]
    }

    fn region_families(&self) -> Vec<Family> {
        let Some((_, first)) = self.regions.first() else { return Vec::new() };
        let family = |(index, (name, help, _)): (usize, _)| {
            let sample = |(region, traffic): &(String, RegionTraffic)| {
                (vec![("region", region.clone())], to_f64(traffic.metrics()[index].2))
            };
            let samples = self.regions.iter().map(sample).collect();
            Family { name, help, kind: MetricKind::Counter, samples, times: Vec::new() }
        };
        first.metrics().into_iter().enumerate().map(family).collect()
    }

    fn histogram_families(&self) -> Vec<Family> {
        let histogram = |name, help, times| Family {
            name,
            help,
            kind: MetricKind::Histogram,
            samples: Vec::new(),
            times,
        };
        let mut families = vec![
            histogram(
                "weft_publish_wait_seconds",
                "Time that publishers spent waiting because the publish queue was full.",
                vec![(Vec::new(), self.publish_wait_times)],
            ),
            histogram(
                "weft_repair_seconds",
                "Time taken to recover missing records by repair.",
                vec![(Vec::new(), self.repair_times)],
            ),
        ];
        let load_times = |(namespace, stats): &(String, CacheStats)| {
            (vec![("namespace", namespace.clone())], stats.load_times)
        };
        let loads: Vec<_> = self.caches.iter().map(load_times).collect();
        if !loads.is_empty() {
            families.push(histogram("weft_cache_load_seconds", "Duration of cache loads.", loads));
        }
        families
    }

    fn cache_families(&self) -> Vec<Family> {
        let mut families: Vec<Family> = Vec::new();
        let built_in = self.caches.iter().flat_map(|(namespace, stats)| {
            stats.figures().into_iter().map(move |metric| (namespace, metric))
        });
        let registered = self.figures.iter().flat_map(|(namespace, figures)| {
            figures.iter().map(move |metric| (namespace, *metric))
        });
        for (namespace, (name, value, help)) in built_in.chain(registered) {
            let index = families.iter().position(|family| family.name == name);
            let index = index.unwrap_or_else(|| {
                let is_counter = name.ends_with("_total");
                let kind = if is_counter { MetricKind::Counter } else { MetricKind::Gauge };
                families.push(Family { name, help, kind, samples: Vec::new(), times: Vec::new() });
                families.len() - 1
            });
            let labels = vec![("namespace", namespace.clone())];
            families[index].samples.push((labels, to_f64(value)));
        }
        families
    }
}

/// Converts a field to samples. `label` is used only by types that have several samples.
trait Samples {
    fn samples(&self, label: &'static str) -> Vec<Sample>;
}

impl Samples for f64 {
    fn samples(&self, _: &'static str) -> Vec<Sample> {
        vec![(Vec::new(), *self)]
    }
}

impl Samples for u64 {
    fn samples(&self, label: &'static str) -> Vec<Sample> {
        to_f64(*self).samples(label)
    }
}

impl Samples for bool {
    fn samples(&self, label: &'static str) -> Vec<Sample> {
        u64::from(*self).samples(label)
    }
}

impl Samples for Duration {
    fn samples(&self, label: &'static str) -> Vec<Sample> {
        self.as_secs_f64().samples(label)
    }
}

impl Samples for Option<Duration> {
    fn samples(&self, label: &'static str) -> Vec<Sample> {
        self.map_or(f64::INFINITY, |time| time.as_secs_f64()).samples(label)
    }
}

impl Samples for Labelled {
    fn samples(&self, label: &'static str) -> Vec<Sample> {
        let sample =
            |&(value, count): &(&str, u64)| (vec![(label, value.to_owned())], to_f64(count));
        self.iter().map(sample).collect()
    }
}

impl Samples for Traffic {
    fn samples(&self, label: &'static str) -> Vec<Sample> {
        vec![("in", self.received), ("out", self.sent)].samples(label)
    }
}

#[expect(clippy::cast_precision_loss, reason = "exporters use floats; exact up to 2^53")]
const fn to_f64(value: u64) -> f64 {
    value as f64
}
