//! `weft status`: renders an agent's status document as text.

use std::fmt::Write as _;
use std::process::ExitCode;

use clap::Args;

use super::client::{Client, ClientArgs, TimeoutArgs};
use super::exit::{EXIT_CODES_HELP, Failure};
use super::output::printable;
use super::table::{Align, Table};
use super::{broker, fleet};
use crate::http::types::{Link, RespStatus, SinkStatus, SnapshotStatus, StatusDocument, Stream};

/// Horizon age from which the status names the peer that delays it. A healthy mesh stays below
/// this.
const HORIZON_LATE_MS: u64 = 5_000;

/// Show an agent's health, replication progress and warnings.
///
/// The horizon is the time up to which the agent has applied all invalidations. The table has one
/// row per stream: the numbered records that one peer has published since it started.
///
/// With --all, shows the verdict on the whole region, one row per peer, and the findings. A peer
/// that is down or does not answer keeps its row.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Stream columns:
  BOOT       generation of the peer; increases when it restarts
  STATE      state of the peer; 'ended' once it is gone and all its records are applied
  APPLIED    highest sequence number applied with no gaps before it
  HEAD       highest sequence number known to exist
  MISSING    records known to exist but not yet applied
  FLOOR      lowest sequence number this agent can still resend
  LOG BYTES  size of the records kept for resending
An ended stream is removed once every peer has all of it.

Columns of --all:
  STATE      alive, suspect, down or left, as the agent sees the peer
  REPORT     ok, pending (not asked yet, or busy), silent or unsupported (older release), and age
  RTT        round-trip time from the agent
  STALENESS  age of the peer's horizon; * means that it excludes unreachable peers
  MISSING    records that the peer knows of but has not applied
  ISSUED/S   records published per second
  APPLIED/S  records applied per second
  HITS       recent hit ratio of its caches
  QUEUE      share of its send queue in use

Examples:
  weft status
  weft status --all
  weft status --output json | jq '[.streams[].missing] | add'

{EXIT_CODES_HELP}"
))]
pub(super) struct StatusArgs {
    /// Show one row for every peer in the region
    ///
    /// The exit code does not depend on the verdict. The JSON output is that of GET /v1/fleet.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    timeout: TimeoutArgs,
}

pub(super) fn run(args: &StatusArgs) -> Result<ExitCode, Failure> {
    let client = Client::new(&args.client, args.timeout.timeout)?;
    if args.all {
        fleet::fetch(&client)?.print(args.client.output, fleet::render_peers)?;
    } else {
        client.get("/v1/status")?.print(args.client.output, render)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn render(status: &StatusDocument) -> String {
    let mut out = String::new();
    write_status(&mut out, status).expect("invariant: writing to a String cannot fail");
    out
}

/// Lists the unmet readiness conditions, with their reasons.
pub(super) fn closed_gates(status: &StatusDocument) -> String {
    let closed = status.gates.iter().filter(|gate| !gate.open);
    let reasons = closed
        .map(|gate| format!("{} ({})", gate.name, gate.reason.as_deref().unwrap_or("closed")));
    reasons.collect::<Vec<_>>().join(", ")
}

fn write_status(out: &mut String, status: &StatusDocument) -> std::fmt::Result {
    let ready =
        if status.ready { "yes".to_owned() } else { format!("no: {}", closed_gates(status)) };
    let location = [status.region.as_str(), status.zone.as_str()]
        .map(|label| if label.is_empty() { "-" } else { label })
        .join(" / ");
    let uptime_s = status.uptime_ms / 1000;
    let socket = &status.socket;
    let mut line = |title: &str, value: String| writeln!(out, "{title:<14}{}", printable(&value));
    line("peer", format!("{} at {}, boot {}", status.name, status.addr, status.boot))?;
    line("cluster", status.cluster.clone())?;
    line("region / zone", location)?;
    line("version", format!("{}, up {uptime_s} s", status.version))?;
    line("ready", ready)?;
    line("members", format!("{} alive", status.members_alive))?;
    line("encryption", encryption(status))?;
    match &status.broker {
        Some(broker) => line("broker", broker::describe(broker))?,
        None => line("multicast", status.multicast.clone())?,
    }
    line("horizon", horizon(status))?;
    if let Some(addr) = status.gateway {
        line("gateway", format!("listens at {addr}"))?;
    }
    if let Some(broker) = &status.gateway_broker {
        line("gateway", format!("uses the broker {}", broker::describe(broker)))?;
    }
    for link in &status.links {
        line("link", describe_link(link))?;
    }
    if let Some(resp) = &status.resp {
        line("redis", describe_resp(resp))?;
        line("redis leader", describe_leader(resp))?;
    }
    for sink in &status.sinks {
        line("sink", describe_sink(sink))?;
    }
    if !status.requested_keys.is_empty() {
        line("full keys", status.requested_keys.join(", "))?;
    }
    line("published", format!("{} records", status.head))?;
    line("queue", format!("{} of {} records", status.queue.records, status.queue.capacity))?;
    let buffers = format!(
        "receive {} of {} bytes, send {} of {} bytes, {} dropped by the kernel",
        socket.recv_buffer_granted_bytes,
        socket.recv_buffer_asked_bytes,
        socket.send_buffer_granted_bytes,
        socket.send_buffer_asked_bytes,
        socket.kernel_drops
    );
    if status.broker.is_none() {
        line("socket", buffers)?;
    }
    line("flushes", flushes(status))?;
    // Most of the 16 Redis databases are usually unused.
    for snapshot in status
        .snapshots
        .iter()
        .filter(|it| !it.empty || it.error.is_some() || status.resp.is_none())
    {
        line("snapshot", snapshot_state(snapshot))?;
    }
    for warning in &status.warnings {
        line("warning", warning.clone())?;
    }
    if !status.streams.is_empty() {
        write!(out, "\n{}", streams(status).render())?;
    }
    Ok(())
}

fn describe_sink(sink: &SinkStatus) -> String {
    let SinkStatus { name, namespace, target, delivered, pending, refused, gaps, .. } = sink;
    let detail = match (&sink.last_error, &sink.elected) {
        (Some(error), elected) if sink.failing || elected.is_none() => format!(" ({error})"),
        (_, Some(peer)) if !sink.active => format!(" for {peer}"),
        _ => String::new(),
    };
    format!(
        "{name}: {namespace} to {target}, {}{detail}; {delivered} delivered, {pending} pending, \
         {refused} refused, {gaps} gaps, {} set aside, {} s behind",
        sink.state(),
        sink.set_aside,
        sink.lag_ms / 1_000
    )
}

fn describe_resp(resp: &RespStatus) -> String {
    let state = match (resp.loading, resp.stale) {
        (true, _) => "loading".to_owned(),
        (false, true) => "too stale to serve reads".to_owned(),
        (false, false) => format!("{} keys", resp.keys),
    };
    format!("listens at {}; {} clients, {state}", resp.listen.join(", "), resp.connections)
}

fn describe_leader(resp: &RespStatus) -> String {
    let Some(leader) = &resp.leader else { return "none".to_owned() };
    let here = if resp.is_leader { " (this agent)" } else { "" };
    format!("{leader}{here}, 1 of {}", resp.agents)
}

fn snapshot_state(snapshot: &SnapshotStatus) -> String {
    let state = match (&snapshot.error, snapshot.unsaved) {
        (Some(_), _) => "unsaved, the last save failed",
        (None, true) => "unsaved until the next save",
        (None, false) => "saved",
    };
    format!("{}: {state}", snapshot.namespace)
}

/// Describes the horizon: its age, the peers it covers and, if it is late, the peer that delays it.
fn horizon(status: &StatusDocument) -> String {
    let horizon = &status.horizon;
    let age = horizon.age_ms.map_or_else(
        || "not established yet".to_owned(),
        |age| format!("{}.{:03} s ago", age / 1_000, age % 1_000),
    );
    let coverage = if horizon.among_reachable { ", among reachable peers" } else { "" };
    let late = horizon.age_ms.is_none_or(|age| age >= HORIZON_LATE_MS);
    let waiting_for = horizon.held_back_by.as_ref().filter(|_| late);
    let waiting_for = waiting_for.map(|peer| format!(", waits for {peer}")).unwrap_or_default();
    format!("{age} ({}{coverage}{waiting_for})", horizon.policy)
}

/// Describes a link to another region: its connections, its lag, and whether this gateway imports.
fn describe_link(link: &Link) -> String {
    let Link { region, connections, imports, age_ms, carries_others, paused, trouble, .. } = link;
    let behind = age_ms.map(|age| format!(", {}.{:03} s behind", age / 1_000, age % 1_000));
    let behind = behind.unwrap_or_default();
    if *connections == 0 {
        let reason = trouble.as_ref().map(|reason| format!(" ({reason})")).unwrap_or_default();
        return format!("{region}: not connected{reason}{behind}");
    }
    let imports = match (paused, imports) {
        (true, _) => "paused",
        (false, true) => "imports",
        (false, false) => "does not import",
    };
    let mismatch = if *carries_others { "; the gateways forward different namespaces" } else { "" };
    format!("{region}: {connections} connected, {imports}{behind}{mismatch}")
}

fn encryption(status: &StatusDocument) -> String {
    match (status.keys.split_first(), status.insecure) {
        (Some((primary, [])), _) => {
            format!("{} with key {primary}", status.encryption)
        }
        (Some((primary, others)), _) => {
            format!("{} with key {primary}, accepts {} too", status.encryption, others.join(", "))
        }
        (None, true) => "off (insecure)".to_owned(),
        (None, false) => "off".to_owned(),
    }
}

fn streams(status: &StatusDocument) -> Table<8> {
    let mut table = Table::new([
        ("STREAM", Align::Left),
        ("BOOT", Align::Right),
        ("STATE", Align::Left),
        ("APPLIED", Align::Right),
        ("HEAD", Align::Right),
        ("MISSING", Align::Right),
        ("FLOOR", Align::Right),
        ("LOG BYTES", Align::Right),
    ]);
    for stream in &status.streams {
        table.row([
            stream.peer.clone(),
            stream.boot.to_string(),
            stream_state(stream),
            stream.applied.to_string(),
            stream.head.to_string(),
            stream.missing.to_string(),
            stream.floor.to_string(),
            stream.log_bytes.to_string(),
        ]);
    }
    table
}

fn stream_state(stream: &Stream) -> String {
    let state = match stream.state.as_str() {
        _ if stream.alive => "alive",
        // The origin is not a live member, but its stream has not been closed.
        "open" => "gone",
        state => state,
    };
    if stream.ended { format!("{state}, ended") } else { state.to_owned() }
}

fn flushes(status: &StatusDocument) -> String {
    let nonzero = status.flushes.iter().filter(|(_, count)| **count > 0);
    let parts: Vec<String> = nonzero.map(|(reason, count)| format!("{count} {reason}")).collect();
    if parts.is_empty() { "none".to_owned() } else { parts.join(", ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_renders_as_text() {
        let json = r#"{"schema":1,"version":"9.9.9","name":"a","cluster":"c","addr":"127.0.0.1:7946","boot":1,
            "region":"eu","zone":"","insecure":false,"encryption":"off","keys":[],"multicast":"off","uptime_ms":61234,"ready":false,
            "gates":[{"name":"joined","open":true},{"name":"caught-up","open":false,"reason":"5 records missing"}],
            "head":10,"members_alive":2,"queue":{"records":0,"capacity":65536},
            "horizon":{"age_ms":6042,"policy":"strict","among_reachable":false,"held_back_by":"c"},
            "gateway":"10.1.0.1:7990","links":[
                {"region":"us","connections":2,"imports":true,"age_ms":412,"carries_others":true,"paused":false,
                 "traffic":{"invalidations_sent":0,"invalidations_received":0,"values_sent":0,"values_received":0,"possible_repeats":0}},
                {"region":"ap","connections":0,"imports":false,"trouble":"no route","carries_others":false,"paused":false,
                 "traffic":{"invalidations_sent":0,"invalidations_received":0,"values_sent":0,"values_received":0,"possible_repeats":0}},
                {"region":"sa","connections":1,"imports":false,"carries_others":false,"paused":true,
                 "traffic":{"invalidations_sent":0,"invalidations_received":0,"values_sent":0,"values_received":0,"possible_repeats":0}}],
            "streams":[{"peer":"b","boot":7,"applied":95,"head":100,"missing":5,"floor":1,"log_bytes":4096,"alive":true,"state":"open","sealed":false},
                       {"peer":"c","boot":3,"applied":9,"head":9,"missing":0,"floor":1,"log_bytes":0,"alive":false,"state":"left","sealed":true}],
            "flushes":{"away":0,"gone_shards":2,"joined":1},
            "socket":{"recv_buffer_asked_bytes":8,"recv_buffer_granted_bytes":4,"send_buffer_asked_bytes":2,
                      "send_buffer_granted_bytes":2,"kernel_drops":0,"packet_bytes":1200},
            "snapshots":[{"namespace":"carts","unsaved":true,"empty":false,"age_ms":61234,"failures":1,"error":"disk full"},
                         {"namespace":"users","unsaved":false,"empty":false,"age_ms":1234,"failures":0,"error":null}],
            "resp":{"listen":["127.0.0.1:6380","unix:/run/r"],"connections":4,"keys":12,"leader":"a","is_leader":true,"agents":2},
            "warnings":["small receive buffer"],"findings":[]}"#;
        let status: StatusDocument = serde_json::from_str(json).expect("valid");
        assert_eq!(
            render(&status),
            "\
peer          a at 127.0.0.1:7946, boot 1
cluster       c
region / zone eu / -
version       9.9.9, up 61 s
ready         no: caught-up (5 records missing)
members       2 alive
encryption    off
multicast     off
horizon       6.042 s ago (strict, waits for c)
gateway       listens at 10.1.0.1:7990
link          us: 2 connected, imports, 0.412 s behind; the gateways forward different namespaces
link          ap: not connected (no route)
link          sa: 1 connected, paused
redis         listens at 127.0.0.1:6380, unix:/run/r; 4 clients, 12 keys
redis leader  a (this agent), 1 of 2
published     10 records
queue         0 of 65536 records
socket        receive 4 of 8 bytes, send 2 of 2 bytes, 0 dropped by the kernel
flushes       2 gone_shards, 1 joined
snapshot      carts: unsaved, the last save failed
snapshot      users: saved
warning       small receive buffer

STREAM  BOOT  STATE        APPLIED  HEAD  MISSING  FLOOR  LOG BYTES
b          7  alive             95   100        5      1       4096
c          3  left, ended        9     9        0      1          0
"
        );
    }
}
