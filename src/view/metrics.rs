//! The metrics of a mesh: one table, with a row for each, of which its field and what exporters show
//! of it are made.

use std::time::Duration;

use weft_cache::CacheStats;
use weft_proto::time::Times;

/// Whether a metric only rises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricKind {
    /// Only rises.
    Counter,
    /// Rises and falls.
    Gauge,
    /// How long things took.
    Histogram,
}

/// One sample: its labels and its value.
pub type Sample = (Vec<(&'static str, String)>, f64);

/// One metric: name, help text, kind and samples.
#[derive(Clone, Debug)]
pub struct Family {
    /// The full name, with the `weft_` prefix.
    pub name: &'static str,
    /// One sentence.
    pub help: &'static str,
    /// Counter or gauge.
    pub kind: MetricKind,
    /// At least one, unless it is a histogram.
    pub samples: Vec<Sample>,
    /// Those of a histogram, with their labels.
    pub times: Vec<(Vec<(&'static str, String)>, Times)>,
}

/// A count for each direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct Traffic {
    /// In.
    pub received: u64,
    /// Out.
    pub sent: u64,
}

/// Counts that a label tells apart: its values, and how often each.
type Labelled = Vec<(&'static str, u64)>;

/// A row is the help text, which documents the field too; the field and its type; kind and name of the
/// metric, and the label of one that has several samples.
macro_rules! metrics {
    ($($(#[doc = $help:literal])+ $field:ident: $type:ty, $kind:ident $name:literal $(by $label:literal)?;)+) => {
        /// Counters and gauges since the start. Counters only rise; sizes are in bytes.
        #[derive(Clone, Debug, Default)]
        #[cfg_attr(feature = "serde", derive(serde::Serialize))]
        #[non_exhaustive]
        pub struct Metrics {
            $($(#[doc = $help])+ pub $field: $type,)+
            /// What each cache holds and has done, by its namespace.
            pub caches: Vec<(String, CacheStats)>,
            /// What is [shown](crate::Cache::show_figures) with those of each cache.
            pub figures: Vec<(String, Vec<(&'static str, u64, &'static str)>)>,
            /// What each held namespace takes.
            pub held: Vec<ReplicatedMetrics>,
            /// How long publishers waited that found the queue full.
            #[cfg_attr(feature = "serde", serde(skip))]
            pub publish_wait_times: Times,
            /// How long it took until records were here that had to be asked for.
            #[cfg_attr(feature = "serde", serde(skip))]
            pub repair_times: Times,
        }

        impl Metrics {
            /// The metrics as families, for exporters. Labels are bounded: reasons, directions, and the
            /// namespaces of this process.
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
                families.extend(self.held_families());
                families.extend(self.times());
                families
            }
        }
    };
}

metrics! {
    /// Records of this peer that were numbered.
    records_issued: u64, Counter "weft_records_issued_total";
    /// Records of other peers that were applied.
    records_applied: u64, Counter "weft_records_applied_total";
    /// Batches of this peer.
    batches_issued: u64, Counter "weft_batches_issued_total";
    /// Batches of other peers that were applied.
    batches_applied: u64, Counter "weft_batches_applied_total";
    /// Batches that arrived though they were applied before.
    batches_duplicate: u64, Counter "weft_batches_duplicate_total";
    /// Batches passed on for other peers.
    batches_relayed: u64, Counter "weft_batches_relayed_total";
    /// Batches sent in answer to pulls.
    batches_repaired: u64, Counter "weft_batches_repaired_total";
    /// Bytes of own batches before compression.
    batch_bytes_raw: u64, Counter "weft_batch_raw_bytes_total";
    /// Bytes of own batches after compression.
    batch_bytes_wire: u64, Counter "weft_batch_wire_bytes_total";
    /// Requests for missing records.
    pulls_sent: u64, Counter "weft_pulls_sent_total";
    /// Requests of other peers that were answered.
    pulls_answered: u64, Counter "weft_pulls_answered_total";
    /// Streams with records known to exist and not applied.
    repairs_open: u64, Gauge "weft_repairs_open";
    /// Times caches, or the parts of them that were touched, were flushed because records could not
    /// be had.
    flushes: Labelled, Counter "weft_flushes_total" by "reason";
    /// Streams of peers that are gone, forgotten because everyone had all of them.
    streams_forgotten: u64, Counter "weft_streams_forgotten_total";
    /// Stamps too far in the future to be followed.
    stamps_ahead: u64, Counter "weft_stamps_ahead_total";
    /// Packets or sections without effect, by reason.
    drops: Labelled, Counter "weft_packets_dropped_total" by "reason";
    /// Sections and relayed batches that found a full queue; repeated or repaired.
    unsaid: Labelled, Counter "weft_sections_unsaid_total" by "queue";
    /// Datagrams, by direction.
    packets: Traffic, Counter "weft_packets_total" by "direction";
    /// Bytes of datagrams with their IP and UDP headers, by direction.
    packet_bytes: Traffic, Counter "weft_packet_bytes_total" by "direction";
    /// System calls on the sockets, by direction.
    socket_calls: Traffic, Counter "weft_socket_calls_total" by "direction";
    /// Datagrams the system refused to send.
    send_errors: u64, Counter "weft_send_errors_total";
    /// Datagrams not taken by a full send buffer in time; repaired.
    packets_unsent: u64, Counter "weft_packets_unsent_total";
    /// Datagrams the kernel dropped at a full receive buffer; repaired.
    kernel_drops: u64, Counter "weft_kernel_drops_total";
    /// Live members, this peer included.
    members_live: u64, Gauge "weft_members";
    /// 1 while this peer takes part; 0 once it has left, or its loop has failed.
    running: bool, Gauge "weft_mesh_running";
    /// Everything members issued longer ago is applied; +Inf while nothing is proven.
    horizon_lag: Option<Duration>, Gauge "weft_horizon_lag_seconds";
    /// Whether the horizon leaves out peers that can't be reached.
    horizon_among_reachable: bool, Gauge "weft_horizon_among_reachable";
    /// Whether a multicast group was joined.
    multicast: bool, Gauge "weft_multicast";
    /// Most bytes that may be outstanding to the slowest receiver.
    window_bytes: u64, Gauge "weft_window_bytes";
    /// Bytes not yet confirmed by the slowest receiver that counts.
    outstanding_bytes: u64, Gauge "weft_outstanding_bytes";
    /// Receivers left to pull because they made no progress.
    receivers_lagging: u64, Gauge "weft_receivers_lagging";
    /// Bytes in the log.
    log_bytes: u64, Gauge "weft_log_bytes";
    /// Most bytes the log may hold.
    log_bytes_max: u64, Gauge "weft_log_limit_bytes";
    /// Bytes of summaries of what the log dropped.
    log_summary_bytes: u64, Gauge "weft_log_summaries_bytes";
    /// Records waiting to be sent.
    queue_records: u64, Gauge "weft_queue_records";
    /// Most records that may wait before publishers do.
    queue_records_max: u64, Gauge "weft_queue_limit_records";
    /// Records known to exist and not applied.
    records_missing: u64, Gauge "weft_records_missing";
    /// Directory messages, or parts of them, that were dropped, by reason; gossip repeats them.
    directory_drops: Labelled, Counter "weft_directory_dropped_total" by "reason";
    /// How long the caches' housekeeping has been due; memory waits for it.
    housekeeping_late: Duration, Gauge "weft_housekeeping_late_seconds";
    /// Values that panicked as this process dropped them.
    drop_panics: u64, Counter "weft_value_drop_panics_total";
    /// Log events that the program's subscriber never got to, or panicked at, by reason.
    log_events_lost: Labelled, Counter "weft_log_events_lost_total" by "reason";
    /// Callers who waited for acknowledgements, by how that ended; and peers that confirmed late.
    acks: Labelled, Counter "weft_acks_total" by "result";
    /// Callers who wait for acknowledgements now.
    acks_waiting: u64, Gauge "weft_acks_waiting";
    /// Callers who waited for other regions, by how that ended.
    operations: Labelled, Counter "weft_operations_total" by "result";
    /// Callers who wait for other regions now.
    operations_pending: u64, Gauge "weft_operations_pending";
    /// How long those waited whose writes came far enough.
    operations_waited: Duration, Counter "weft_operations_waited_seconds_total";
    /// Watchers of what is applied here.
    watchers: u64, Gauge "weft_watchers";
    /// Pages of the log read for watchers that were slow, came back, or lacked something.
    watch_pages: u64, Counter "weft_watch_pages_total";
    /// Records that watchers asked for, and that the log did not have.
    watch_records_missing: u64, Counter "weft_watch_records_missing_total";
}

/// A namespace whose values this process holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct ReplicatedMetrics {
    /// Its name.
    pub namespace: String,
    /// Whether it has all values, as far as it knows.
    pub is_whole: bool,
    /// Values.
    pub entries: u64,
    /// Their bytes, with those of their keys and entries.
    pub bytes: u64,
    /// How many there may be.
    pub limit: u64,
    /// See [`ReplicatedState::conflicts`](crate::ReplicatedState::conflicts).
    pub conflicts: u64,
    /// See [`ReplicatedState::ignored`](crate::ReplicatedState::ignored).
    pub ignored: u64,
}

impl Metrics {
    fn held_families(&self) -> Vec<Family> {
        if self.held.is_empty() {
            return Vec::new();
        }
        let family = |kind, name, help, value: fn(&ReplicatedMetrics) -> u64| {
            let sample = |held: &ReplicatedMetrics| {
                (vec![("namespace", held.namespace.clone())], to_f64(value(held)))
            };
            let samples = self.held.iter().map(sample).collect();
            Family { name, help, kind, samples, times: Vec::new() }
        };
        let gauge = |name, help, value| family(MetricKind::Gauge, name, help, value);
        vec![
            gauge(
                "weft_held_whole",
                "1 when this peer holds all values, as far as it knows.",
                |held| held.is_whole.into(),
            ),
            gauge("weft_held_entries", "Values held.", |held| held.entries),
            gauge("weft_held_bytes", "Bytes of held values, with keys and entries.", |held| {
                held.bytes
            }),
            gauge("weft_held_limit_bytes", "Most bytes they may take.", |held| held.limit),
            family(
                MetricKind::Counter,
                "weft_held_conflicts_total",
                "Writes of others that one of this peer won against, where neither had seen the other.",
                |held| held.conflicts,
            ),
            family(
                MetricKind::Counter,
                "weft_held_ignored_total",
                "Writes that came after a newer one of their key, and changed nothing.",
                |held| held.ignored,
            ),
        ]
    }

    fn times(&self) -> Vec<Family> {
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
                "How long publishers waited that found the queue full.",
                vec![(Vec::new(), self.publish_wait_times)],
            ),
            histogram(
                "weft_repair_seconds",
                "How long it took until records were here that had to be asked for.",
                vec![(Vec::new(), self.repair_times)],
            ),
        ];
        let of_cache = |(namespace, stats): &(String, CacheStats)| {
            (vec![("namespace", namespace.clone())], stats.load_times)
        };
        let loads: Vec<_> = self.caches.iter().map(of_cache).collect();
        if !loads.is_empty() {
            families.push(histogram("weft_cache_load_seconds", "How long loads took.", loads));
        }
        families
    }

    fn cache_families(&self) -> Vec<Family> {
        let mut families: Vec<Family> = Vec::new();
        let of_caches = self.caches.iter().flat_map(|(namespace, stats)| {
            stats.figures().map(|figure| (namespace, figure)).into_iter()
        });
        let of_others = self.figures.iter().flat_map(|(namespace, figures)| {
            figures.iter().map(move |figure| (namespace, *figure))
        });
        for (namespace, (name, value, help)) in of_caches.chain(of_others) {
            let at = families.iter().position(|family| family.name == name);
            let at = at.unwrap_or_else(|| {
                let is_counter = name.ends_with("_total");
                let kind = if is_counter { MetricKind::Counter } else { MetricKind::Gauge };
                families.push(Family { name, help, kind, samples: Vec::new(), times: Vec::new() });
                families.len() - 1
            });
            let labels = vec![("namespace", namespace.clone())];
            families[at].samples.push((labels, to_f64(value)));
        }
        families
    }
}

/// What a field shows to exporters; `label` is for those with several samples.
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

#[expect(clippy::cast_precision_loss, reason = "exporters speak floating point; exact to 2^53")]
const fn to_f64(value: u64) -> f64 {
    value as f64
}
