//! `GET /metrics`: mesh, agent and process metrics in the Prometheus text format.

use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use weft::status::{Family, MetricKind};

use crate::http::state::Admin;
use crate::http::types::{RespStatus, SinkStatus, SnapshotStatus};
use crate::telemetry::{peer, process, prometheus};

pub(super) async fn metrics(State(admin): State<Admin>) -> impl IntoResponse {
    admin.refresh().await;
    // Scrapes take turns, because an older counter that follows a newer one would look like a reset.
    let mut namespace_cap = admin.namespace_cap.lock().await;
    let mut families = agent_families(admin.gates().iter().all(|gate| gate.open));
    families.extend(peer::families(&admin.mesh.inspector().local(), &admin.mesh.members()));
    families.extend(snapshot_families(&admin.namespaces.snapshots()));
    let sinks = admin.sinks();
    #[cfg(feature = "brokers")]
    let sinks = with_stopped_sinks(&admin, sinks);
    families.extend(sink_families(&sinks));
    families.extend(admin.resp_status().iter().flat_map(resp_families));
    #[cfg(feature = "strong")]
    families.extend(admin.mesh.strong_metrics().iter().flat_map(super::strong::metrics::families));
    families.extend(admin.mesh.metrics().families());
    families.extend(process::families());
    namespace_cap.apply(&mut families);
    ([(CONTENT_TYPE, prometheus::CONTENT_TYPE)], prometheus::render(&families))
}

fn agent_families(ready: bool) -> Vec<Family> {
    let version = env!("CARGO_PKG_VERSION").to_owned();
    let gauge = |name, help, labels, value| {
        let samples = vec![(labels, value)];
        Family { name, help, kind: MetricKind::Gauge, samples, times: Vec::new() }
    };
    vec![
        gauge(
            "weft_build_info",
            "Always 1. The label gives the version of the running build.",
            vec![("version", version)],
            1.0,
        ),
        gauge(
            "weft_ready",
            "1 if every readiness check of /readyz passes, otherwise 0.",
            Vec::new(),
            f64::from(u8::from(ready)),
        ),
    ]
}

fn snapshot_families(snapshots: &[SnapshotStatus]) -> Vec<Family> {
    if snapshots.is_empty() {
        return Vec::new();
    }
    let family = |name, kind, help, value: fn(&SnapshotStatus) -> f64| {
        let sample =
            |file: &SnapshotStatus| (vec![("namespace", file.namespace.clone())], value(file));
        Family {
            name,
            help,
            kind,
            samples: snapshots.iter().map(sample).collect(),
            times: Vec::new(),
        }
    };
    vec![
        family(
            "weft_snapshot_unsaved",
            MetricKind::Gauge,
            "1 if this process has not saved the replica's current values, otherwise 0.",
            |file| f64::from(u8::from(file.unsaved)),
        ),
        family(
            "weft_snapshot_age_seconds",
            MetricKind::Gauge,
            "Time since the snapshot file was last known to be up to date, or since startup.",
            |file| file.age_ms as f64 / 1_000.0,
        ),
        family(
            "weft_snapshot_failures_total",
            MetricKind::Counter,
            "Failed attempts to save the snapshot file.",
            |file| file.failures as f64,
        ),
    ]
}

/// Adds the sinks that no peer runs as inactive, because an absent series raises no alert.
#[cfg(feature = "brokers")]
fn with_stopped_sinks(admin: &Admin, mut sinks: Vec<SinkStatus>) -> Vec<SinkStatus> {
    for (name, _) in admin.sink_roster.iter().flat_map(|roster| roster.stopped()) {
        if sinks.iter().all(|sink| sink.name != name) {
            sinks.push(SinkStatus { name, ..SinkStatus::default() });
        }
    }
    sinks
}

fn sink_families(sinks: &[SinkStatus]) -> Vec<Family> {
    if sinks.is_empty() {
        return Vec::new();
    }
    let family = |name, kind, help, value: fn(&SinkStatus) -> u64| {
        let sample = |sink: &SinkStatus| (vec![("sink", sink.name.clone())], value(sink) as f64);
        Family { name, help, kind, samples: sinks.iter().map(sample).collect(), times: Vec::new() }
    };
    vec![
        family(
            "weft_sink_active",
            MetricKind::Gauge,
            "1 if this agent is the candidate that delivers, otherwise 0.",
            |sink| sink.active.into(),
        ),
        family(
            "weft_sink_failing",
            MetricKind::Gauge,
            "1 if the target accepted nothing in this agent's last attempt, otherwise 0.",
            |sink| sink.failing.into(),
        ),
        family(
            "weft_sink_pending",
            MetricKind::Gauge,
            "Keys, prefixes and events that await delivery.",
            |sink| sink.pending,
        ),
        family(
            "weft_sink_lag_seconds",
            MetricKind::Gauge,
            "How long the oldest pending change has waited.",
            |sink| sink.lag_ms / 1_000,
        ),
        family(
            "weft_sink_set_aside",
            MetricKind::Gauge,
            "Keys and prefixes that keep failing and are retried separately.",
            |sink| sink.set_aside,
        ),
        family(
            "weft_sink_incomplete",
            MetricKind::Gauge,
            "1 if any candidate reported a gap or a refusal that was not dismissed, otherwise 0.",
            |sink| sink.incomplete.into(),
        ),
        family(
            "weft_sink_delivered_total",
            MetricKind::Counter,
            "Keys, prefixes and events that the target has applied.",
            |sink| sink.delivered,
        ),
        family(
            "weft_sink_failures_total",
            MetricKind::Counter,
            "Delivery attempts that failed and were retried.",
            |sink| sink.failures,
        ),
        family(
            "weft_sink_refused_total",
            MetricKind::Counter,
            "Keys and events that the target can never accept.",
            |sink| sink.refused,
        ),
        family(
            "weft_sink_gaps_total",
            MetricKind::Counter,
            "Changes that could not be mapped to keys of the target.",
            |sink| sink.gaps,
        ),
    ]
}

fn resp_families(resp: &RespStatus) -> Vec<Family> {
    let family = |name, help, kind, value| Family {
        name,
        help,
        kind,
        samples: vec![(Vec::new(), value)],
        times: Vec::new(),
    };
    let counter = |name, help, value: u64| family(name, help, MetricKind::Counter, value as f64);
    let gauge = |name, help, value: usize| family(name, help, MetricKind::Gauge, value as f64);
    let flag = |name, help, value: bool| gauge(name, help, value.into());
    vec![
        counter("weft_resp_commands_total", "Commands received from Redis clients.", resp.commands),
        counter("weft_resp_errors_total", "Error replies sent to Redis clients.", resp.errors),
        counter("weft_resp_forwarded_total", "Requests forwarded to the leader.", resp.forwarded),
        gauge("weft_resp_connections", "Open connections of Redis clients.", resp.connections),
        counter(
            "weft_resp_connections_accepted_total",
            "Connections accepted.",
            resp.connections_total,
        ),
        counter(
            "weft_resp_connections_rejected_total",
            "Connections refused at the client limit.",
            resp.connections_rejected,
        ),
        counter("weft_resp_hits_total", "Reads that found their key.", resp.hits),
        counter("weft_resp_misses_total", "Reads that did not find their key.", resp.misses),
        gauge("weft_resp_keys", "Keys in all databases.", resp.keys),
        gauge(
            "weft_resp_used_bytes",
            "Size of all databases, as counted against maxmemory.",
            resp.used_bytes,
        ),
        gauge(
            "weft_resp_max_bytes",
            "Limit on the size of all databases, or 0 for none.",
            resp.max_bytes,
        ),
        counter("weft_resp_expired_keys_total", "Keys that have expired.", resp.expired),
        counter(
            "weft_resp_evicted_keys_total",
            "Keys that this agent has evicted as the leader.",
            resp.evicted,
        ),
        gauge("weft_resp_tracked_keys", "Keys that client tracking remembers.", resp.tracked_keys),
        gauge(
            "weft_resp_agents",
            "Live agents that serve Redis clients, including this one.",
            resp.agents,
        ),
        counter(
            "weft_resp_leader_changes_total",
            "Changes of the leader that this agent follows.",
            resp.leader_changes,
        ),
        flag(
            "weft_resp_has_leader",
            "1 if this agent knows a leader, otherwise 0.",
            resp.leader.is_some(),
        ),
        flag("weft_resp_is_leader", "1 if this agent is the leader, otherwise 0.", resp.is_leader),
        flag("weft_resp_loading", "1 until the databases have loaded, then 0.", resp.loading),
        flag(
            "weft_resp_stale",
            "1 while the staleness bound is exceeded, otherwise 0.",
            resp.stale,
        ),
    ]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::io::Write as _;
    use std::process::{Command, Stdio};

    use serde_json::json;

    use super::*;
    use crate::reference;
    use crate::telemetry::namespace_cap::NamespaceCap;
    use weft::CacheStats;
    use weft::inspect::{LinkSummary, RoleSummary, Summary};
    use weft::status::Metrics;
    use weft::status::ReplicatedMetrics;

    const PAGE: &str = "docs/reference/metrics.md";

    /// The tables of the reference, each with the prefixes of its metrics after `weft_`. The
    /// longest matching prefix decides.
    const TABLES: &[(&str, &[&str])] = &[
        ("health", &["ready", "health", "findings", "members", "mesh_", "horizon_", "stamps_"]),
        ("caches", &["cache_", "housekeeping_", "value_", "writes_"]),
        (
            "publishing",
            &["records_", "batch", "publish_", "window_", "outstanding_", "receivers_", "queue_"],
        ),
        (
            "repair",
            &[
                "repair",
                "batches_repaired",
                "records_missing",
                "pulls_",
                "flushes_",
                "streams_",
                "log_",
            ],
        ),
        (
            "network",
            &["packet", "sections_", "socket_", "send_", "kernel_", "multicast", "directory_"],
        ),
        ("broker", &["broker_"]),
        ("sinks", &["sink_"]),
        ("sources", &["source_"]),
        ("acknowledgements", &["acks_", "announcements_"]),
        ("watchers", &["watch"]),
        ("replicated", &["held_", "snapshot_"]),
        ("redis", &["resp_"]),
        #[cfg(feature = "strong")]
        ("strong", &["strong_"]),
        ("regions", &["operations_", "region_"]),
        ("process", &["process_", "build_", "log_events_", "namespaces_"]),
    ];

    /// Returns every metric family that a process with a cache can export.
    fn all_families() -> Vec<Family> {
        let mut metrics = Metrics::default();
        metrics.caches = vec![("users".to_owned(), CacheStats::default())];
        metrics.held = vec![ReplicatedMetrics::default()];
        metrics.regions = vec![("us".to_owned(), weft::status::RegionTraffic::default())];
        for by_reason in [
            &mut metrics.flushes,
            &mut metrics.drops,
            &mut metrics.unsaid,
            &mut metrics.directory_drops,
            &mut metrics.log_events_lost,
            &mut metrics.acks,
            &mut metrics.operations,
        ] {
            by_reason.push(("any", 1));
        }
        let mut families = agent_families(true);
        families.extend(snapshot_families(&[SnapshotStatus::default()]));
        families.extend(sink_families(&[SinkStatus::default()]));
        families.extend(resp_families(&RespStatus::default()));
        #[cfg(feature = "strong")]
        families.extend(strong_families());
        families.extend(metrics.families());
        families.extend(process::families());
        let (mut summary, mut link) = (Summary::default(), LinkSummary::default());
        link.lag_ms = Some(1);
        summary.links.push(link);
        summary.roles.push(RoleSummary::new("source db", "active", &[("flushes_table", 1)]));
        families.extend(peer::families(&summary, &[]));
        NamespaceCap::default().apply(&mut families);
        families
    }

    /// Returns the families of a voter.
    #[cfg(feature = "strong")]
    fn strong_families() -> Vec<Family> {
        let mesh = pollster::block_on(weft::Mesh::standalone("test").start()).expect("start");
        let _client = mesh.strong_client();
        weft_test_support::wait_until(
            "the voter starts",
            std::time::Duration::from_secs(20),
            || mesh.strong_metrics().is_some_and(|metrics| metrics.voter.is_some()),
        );
        crate::http::routes::strong::metrics::families(&mesh.strong_metrics().expect("in use"))
    }

    #[test]
    #[ignore = "needs promtool"]
    fn exposition_passes_promtool() {
        let mut command = Command::new("promtool");
        command.args(["check", "metrics"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut promtool = command.stderr(Stdio::piped()).spawn().expect(
            "promtool is required; run scripts/install-tools.sh, and add target/tools/bin to PATH",
        );
        let mut input = promtool.stdin.take().expect("stdin is piped");
        input
            .write_all(prometheus::render(&all_families()).as_bytes())
            .expect("failed to write to promtool");
        drop(input);
        let output = promtool.wait_with_output().expect("failed to wait for promtool");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && stderr.is_empty(), "{stderr}");
    }

    #[test]
    #[ignore = "needs promtool"]
    fn documented_expressions_pass_promtool() {
        let page = reference::read(PAGE);
        let tables = page.split_once("## Rates").expect("the reference has a Rates section").1;
        let expressions = tables.lines().filter(|line| line.starts_with('|')).filter_map(|line| {
            let code = line.split('`').nth(1)?;
            Some(code.replace("\\|", "|")) // Markdown tables escape pipes
        });
        let rules: Vec<_> = expressions
            .enumerate()
            .map(|(number, expr)| json!({"record": format!("weft:rule{number}"), "expr": expr}))
            .collect();
        assert!(rules.len() > 10, "{rules:?}");
        let file = tempfile::NamedTempFile::new().expect("failed to create a temporary file");
        let groups = json!({"groups": [{"name": "weft", "rules": rules}]});
        fs::write(&file, groups.to_string()).expect("failed to write the rules");
        let output = Command::new("promtool").args(["check", "rules"]).arg(file.path()).output();
        let output = output.expect("promtool must be installed");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    /// Formats a metric family as its row in the reference.
    fn row(family: &Family) -> [String; 3] {
        let kind = match family.kind {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Histogram => "histogram",
        };
        let samples = family.samples.iter().map(|(labels, _)| labels);
        let labels = samples.chain(family.times.iter().map(|(labels, _)| labels)).flatten();
        let labels: BTreeSet<&str> = labels.map(|(label, _)| *label).collect();
        let labels: Vec<String> = labels.iter().map(|label| format!("`{label}`")).collect();
        let by = if labels.is_empty() { "" } else { ", by " };
        let meaning = reference::markdown(family.help.trim_end_matches('.'));
        [format!("`{}`", family.name), format!("{kind}{by}{}", labels.join(" and ")), meaning]
    }

    fn table_of(family: &Family) -> &'static str {
        let name = family.name.trim_start_matches("weft_");
        let matches = TABLES.iter().flat_map(|&(table, prefixes)| {
            let matching = prefixes.iter().filter(move |&&prefix| name.starts_with(prefix));
            matching.map(move |prefix| (prefix.len(), table))
        });
        matches.max().unwrap_or_else(|| panic!("add a prefix of {name} to TABLES")).1
    }

    #[test]
    fn metrics_reference_is_current() {
        let families = all_families();
        for &(name, _) in TABLES {
            let rows = families.iter().filter(|family| table_of(family) == name).map(row);
            let table = reference::table(["Name", "Type", "Description"], rows);
            reference::assert_block_current(PAGE, name, &table);
        }
        // tests/compat takes any such row as proof that the metric is exported.
        let page = reference::read(PAGE);
        let kinds = ["` | counter", "` | gauge", "` | histogram"];
        let rows = page.lines().filter(|line| kinds.iter().any(|&kind| line.contains(kind)));
        let rows = rows.filter(|line| cfg!(feature = "strong") || !line.contains("`weft_strong_"));
        assert_eq!(rows.count(), families.len(), "{PAGE} has rows outside its generated tables");
    }

    #[test]
    fn metric_names_follow_conventions() {
        for family in all_families() {
            let name = family.name;
            assert!(
                name.starts_with("weft_") || name.starts_with("process_"),
                "{name} lacks the prefix"
            );
            let counter = family.kind == MetricKind::Counter;
            assert_eq!(name.ends_with("_total"), counter, "{name}: counters end in _total");
        }
    }
}
