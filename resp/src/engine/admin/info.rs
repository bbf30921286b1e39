//! `INFO` and `ROLE`. A field of Redis that has no counterpart here is left out.

use std::fmt::Display;

use weft::extension::MemberId;

use super::client_list::is_blocked;
use super::{REDIS_VERSION, WEFT_VERSION};
use crate::command::args::is;
use crate::command::{Error, Usage, memory_limit};
use crate::config::DATABASES;
use crate::engine::client::{Client, ClientId};
use crate::engine::{Engine, Stats};
use crate::keyspace::Packing;

/// The text of the reply, and the state that it describes.
struct Report<'a> {
    engine: &'a Engine,
    caller: &'a Client,
    stats: Stats,
    text: String,
}

type Section = (&'static str, fn(&mut Report<'_>));

/// The only section that is left out by default.
const COMMANDS: &str = "Commandstats";

const SECTIONS: [Section; 10] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", |report| report.field("loading", u8::from(report.stats.is_loading))),
    ("Stats", statistics),
    ("Replication", replication),
    (COMMANDS, commands),
    ("Errorstats", errors),
    ("Cluster", |report| report.field("cluster_enabled", 0)),
    ("Keyspace", keyspace),
];

impl Report<'_> {
    fn field(&mut self, name: &str, value: impl Display) {
        self.text += &format!("{name}:{value}\r\n");
    }

    /// Adds a size, in bytes and in a larger unit.
    fn size(&mut self, name: &str, bytes: usize) {
        let units = [(1 << 30, 'G'), (1 << 20, 'M'), (1 << 10, 'K')];
        let human = match units.into_iter().find(|&(unit, _)| bytes >= unit) {
            Some((unit, letter)) => format!("{:.2}{letter}", bytes as f64 / unit as f64),
            None => format!("{bytes}B"),
        };
        self.field(name, bytes);
        self.field(&format!("{name}_human"), human);
    }

    /// Adds the increase of a counter since `CONFIG RESETSTAT`.
    fn counter(&mut self, name: &str, read: fn(&Stats) -> u64) {
        self.field(name, read(&self.stats).saturating_sub(read(&self.engine.stats_at_reset)));
    }
}

pub(super) fn info(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let is_named = |name: &str| args[1..].iter().any(|arg| is(arg, name));
    let wants_default = args.len() == 1 || is_named("default");
    let is_wanted = |name| {
        wants_default && name != COMMANDS || [name, "all", "everything"].into_iter().any(is_named)
    };
    let mut report =
        Report { engine, caller: &engine.clients[id], stats: engine.stats(), text: String::new() };
    for (name, write) in SECTIONS.into_iter().filter(|(name, _)| is_wanted(name)) {
        let separator = if report.text.is_empty() { "" } else { "\r\n" };
        report.text += &format!("{separator}# {name}\r\n");
        write(&mut report);
    }
    let text = report.text;
    engine.clients[id].output.reply.verbatim(&text);
    Ok(())
}

/// Every agent accepts writes, so each is a master. None has a replication offset, or replicas that
/// a client could connect to.
pub(super) fn role(engine: &mut Engine, id: ClientId, _: &[&[u8]]) -> Result<(), Error> {
    let reply = &mut engine.clients[id].output.reply;
    reply.array(3);
    reply.bulk(b"master");
    reply.integer(0);
    reply.array(0);
    Ok(())
}

fn server(report: &mut Report<'_>) {
    let engine = report.engine;
    let uptime = engine.now.saturating_sub(engine.started_at).as_secs();
    let port = report.caller.local_addr.parse().map_or(0, |addr: std::net::SocketAddr| addr.port());
    report.field("redis_version", REDIS_VERSION);
    report.field("weft_version", WEFT_VERSION);
    report.field("weft_name", &engine.name);
    report.field("redis_mode", "standalone");
    report.field("os", format_args!("{} {}", std::env::consts::OS, std::env::consts::ARCH));
    report.field("arch_bits", usize::BITS);
    report.field("process_id", std::process::id());
    report.field("run_id", digest_of(engine.extension.id()));
    report.field("tcp_port", port);
    report.field("server_time_usec", engine.keyspace.now_ms().saturating_mul(1_000));
    report.field("uptime_in_seconds", uptime);
    report.field("uptime_in_days", uptime / 86_400);
    report.field("weft_config_overrides", engine.overrides.names().join(" "));
}

fn clients(report: &mut Report<'_>) {
    let engine = report.engine;
    let count =
        |test: fn(&Client) -> bool| engine.clients.iter().filter(|client| test(client)).count();
    report.field("connected_clients", report.stats.connections);
    report.field("maxclients", engine.config.max_clients);
    report.field("blocked_clients", count(is_blocked));
    report.field("tracking_clients", count(|client| client.tracking.is_some()));
    report.field("pubsub_clients", count(|client| client.subscription_count() > 0));
    report.field("watching_clients", count(|client| client.watches > 0));
}

fn memory(report: &mut Report<'_>) {
    let engine = report.engine;
    report.size("used_memory", report.stats.used_bytes);
    if let Some(process) = memory_stats::memory_stats() {
        report.size("used_memory_rss", process.physical_mem);
    }
    report.size("used_memory_peak", engine.monitor.peak_bytes.max(report.stats.used_bytes));
    report.field("used_memory_dataset", report.stats.used_bytes);
    report.field("number_of_cached_scripts", engine.scripts.len());
    report.size("maxmemory", engine.config.max_memory.unwrap_or(0));
    report.field("maxmemory_policy", engine.config.eviction);
    report.field("mem_clients_normal", engine.buffered_bytes);
    let limit = memory_limit(&engine.keyspace, &engine.config);
    report.field("weft_maxmemory", limit.map_or(0, |(bytes, _)| bytes));
    report.field("weft_is_packing", u8::from(engine.keyspace.packing != Packing::Never));
    let strong = (0..DATABASES).filter(|&db| engine.config.strong_databases[db]);
    report
        .field("weft_strong_databases", Vec::from_iter(strong.map(|db| db.to_string())).join(" "));
}

fn statistics(report: &mut Report<'_>) {
    let (channels, patterns) = report.engine.subscribers.totals();
    report.counter("total_connections_received", |stats| stats.connections_total);
    report.counter("total_commands_processed", |stats| stats.commands);
    report.field("instantaneous_ops_per_sec", report.engine.monitor.commands_per_second);
    report.field("total_net_input_bytes", report.engine.monitor.input_bytes);
    report.field("total_net_output_bytes", report.engine.monitor.output_bytes);
    report.counter("rejected_connections", |stats| stats.connections_rejected);
    report.counter("expired_keys", |stats| stats.expired);
    report.counter("evicted_keys", |stats| stats.evicted);
    report.counter("keyspace_hits", |stats| stats.hits);
    report.counter("keyspace_misses", |stats| stats.misses);
    report.field("pubsub_channels", channels);
    report.field("pubsub_patterns", patterns);
    report.field("tracking_total_keys", report.stats.tracked_keys);
    report.counter("total_error_replies", |stats| stats.errors);
    report.counter("weft_forwarded_commands", |stats| stats.forwarded);
}

fn replication(report: &mut Report<'_>) {
    let engine = report.engine;
    report.field("role", "master");
    // The most confirmations that `WAIT` can return.
    report.field("connected_slaves", engine.election.ranked().count());
    let leader = engine.election.followed().unwrap_or_else(|| engine.extension.id());
    report.field("master_replid", digest_of(leader));
    report.field("weft_leader", engine.leader_name().unwrap_or_default());
    report.field("weft_is_leader", u8::from(report.stats.is_leader));
    report.field("weft_agents", report.stats.agents);
    report.counter("weft_leader_changes", |stats| stats.leader_changes);
    report.field("weft_is_stale", u8::from(report.stats.is_stale));
}

fn commands(report: &mut Report<'_>) {
    for (name, &Usage { calls, time, failed, rejected }) in &report.engine.monitor.usages {
        let (micros, mean) = (time.as_micros(), time.as_secs_f64() * 1e6 / calls.max(1) as f64);
        let times = format!("usec={micros},usec_per_call={mean:.2}");
        let value =
            format!("calls={calls},{times},rejected_calls={rejected},failed_calls={failed}");
        report.field(&format!("cmdstat_{name}"), value);
    }
}

fn errors(report: &mut Report<'_>) {
    for (code, count) in &report.engine.monitor.errors {
        report.field(&format!("errorstat_{code}"), format_args!("count={count}"));
    }
}

/// Returns 40 hexadecimal digits that identify a process, as in Redis.
fn digest_of(member: MemberId) -> impl Display {
    sha1_smol::Sha1::from(member.to_string()).digest()
}

fn keyspace(report: &mut Report<'_>) {
    for db in 0..DATABASES {
        let (keys, expires) = report.engine.key_counts(db);
        if keys > 0 {
            // Parsers require `avg_ttl`. Zero means that there is no estimate, as on a Redis replica.
            report
                .field(&format!("db{db}"), format_args!("keys={keys},expires={expires},avg_ttl=0"));
        }
    }
}
