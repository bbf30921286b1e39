//! `weft invalidate`: drops keys everywhere, one by one or many at once.

use std::collections::BTreeMap;
use std::io::BufRead as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{ArgGroup, Args};
use serde::Serialize;

use super::client::{Client, ClientArgs, TimeoutArgs};
use super::exit::{self, EXIT_CODES_HELP, Failure, NO, USAGE};
use super::output::{self, Format};
use super::regions::ask_region;
use crate::http::types::{
    AcksAnswer, InvalidateAnswer, InvalidateRequest, MissingLine, PriorityName, RegionsDocument,
    SCHEMA, WaitRegionAnswer,
};
use crate::http::{ACK_TIMEOUT_MAX, INVALIDATE_BODY_BYTES_MAX, INVALIDATE_KEYS_MAX, to_hex};

/// A byte of a key takes at most six in JSON (as `\u0000`).
const JSON_BYTES_PER_BYTE_MAX: usize = 6;
/// An agent waits for 3 seconds until others have applied something, and this program a little longer.
const ACKED_TIMEOUT_MAX: Duration = Duration::from_secs(5);
/// Quotes and comma.
const JSON_BYTES_PER_KEY: usize = 3;
/// The rest of the request: braces, field names and the namespace.
const JSON_BYTES_AROUND: usize = 1024;

/// Drop keys from the caches of all peers.
///
/// Returns when the agent has published that; the others apply it within moments, and a peer that is
/// unreachable as soon as it is back. With --acked it returns when so many others have applied it, and
/// with 1 if they don't in time; nothing is undone then.
#[derive(Debug, Args)]
// So that who names none of them is told of all.
#[command(group = ArgGroup::new("what").args(["keys", "tag", "prefix", "pattern", "all", "stdin"]).required(true).multiple(true))]
#[command(after_long_help = format!(
    "Examples:
  weft invalidate --namespace users 42 43
  weft invalidate --namespace users --tag staff --reason 'roles were changed'
  weft invalidate --namespace pages --prefix /blog/ --pattern '/shop/*/price'
  weft invalidate --namespace pages --all --soft
  weft invalidate --namespace prices 42 --cascade --priority high --only-zone eu-1
  weft invalidate --namespace prices 42 --acked 2 --zones 2 --timeout 1s
  weft invalidate --namespace prices 42 --arrived-in us --arrived-in ap --timeout 30s
  psql -Atc 'select id from changed' | weft invalidate --namespace users --stdin

{EXIT_CODES_HELP}"
))]
pub(super) struct InvalidateArgs {
    /// Name of the cache
    #[arg(short, long, value_name = "NAME", default_value = "default")]
    namespace: String,
    /// Drop everything in the cache
    #[arg(long, conflicts_with_all = ["stdin", "keys", "tag", "prefix", "pattern"])]
    all: bool,
    /// Drop what was stored with this tag
    #[arg(long, value_name = "TAG")]
    tag: Vec<String>,
    /// Drop every key that begins so
    // An unset variable of a shell must not drop everything.
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    prefix: Vec<String>,
    /// Drop every key that matches: * is any text, ? any byte, and \ takes their meaning away
    #[arg(long, value_name = "TEXT")]
    pattern: Vec<String>,
    /// Also drop what was stored as depending on the keys
    #[arg(long)]
    cascade: bool,
    /// Let caches that can show the old values, marked, while they load new ones
    #[arg(long)]
    soft: bool,
    /// Whether it goes ahead of what waits to be sent
    #[arg(long, value_enum, value_name = "WHICH", default_value_t)]
    priority: PriorityName,
    /// Only on this peer, and others that are named
    #[arg(long, value_name = "PEER")]
    only_peer: Vec<String>,
    /// Only on the peers in this zone, and others that are named
    #[arg(long, value_name = "ZONE")]
    only_zone: Vec<String>,
    /// Only here and in this region, and in others that are named
    #[arg(long, value_name = "REGION", conflicts_with = "only_here")]
    only_region: Vec<String>,
    /// Only in the agent's own region
    #[arg(long, conflicts_with = "arrived_in")]
    only_here: bool,
    /// Say why, to whoever watches
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Read keys from stdin too, one a line
    #[arg(long)]
    stdin: bool,
    /// Keys to drop
    #[arg(value_name = "KEY")]
    keys: Vec<String>,
    /// Wait until so many other peers have applied it
    #[arg(long, value_name = "PEERS")]
    acked: Option<usize>,
    /// These others are in so many zones
    #[arg(long, value_name = "ZONES", requires = "acked")]
    zones: Option<usize>,
    /// Wait until this region has it, and others that are named
    #[arg(long, value_name = "REGION")]
    arrived_in: Vec<String>,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    timeout: TimeoutArgs,
}

/// Refuses to wait for what never gets to another region.
fn check_crosses(args: &InvalidateArgs) -> Result<(), Failure> {
    if args.arrived_in.is_empty() {
        return Ok(());
    }
    let client = Client::new(&args.client, args.timeout.timeout)?;
    let RegionsDocument { carried, regions, .. } = client.get("/v1/regions")?.read()?;
    let is_there = |name: &&String| regions.iter().any(|row| row.region == **name);
    if let Some(region) = args.arrived_in.iter().find(|name| !is_there(name)) {
        let message = format!("no gateway here has a link with region {region:?}");
        return Err(Failure::new(USAGE, message));
    }
    if carried.contains(&args.namespace) {
        return Ok(());
    }
    let carried = carried.into_iter().collect::<Vec<_>>().join(", ");
    let message = format!("{:?} does not cross between regions, only {carried}", args.namespace);
    Err(Failure::new(USAGE, message))
}

pub(super) fn run(args: &InvalidateArgs) -> Result<ExitCode, Failure> {
    if args.acked.is_some() && args.timeout.timeout > ACKED_TIMEOUT_MAX {
        let most = ACKED_TIMEOUT_MAX.as_secs();
        return Err(Failure::new(USAGE, format!("with --acked the --timeout is at most {most}s")));
    }
    check_crosses(args)?;
    let mut sender = Sender {
        client: Client::new(&args.client, args.timeout.timeout)?,
        request: InvalidateRequest {
            namespace: args.namespace.clone(),
            tags: args.tag.clone(),
            prefixes: args.prefix.clone(),
            patterns: args.pattern.clone(),
            reason: args.reason.clone(),
            soft: args.soft,
            cascade: args.cascade,
            priority: args.priority,
            only_peers: args.only_peer.clone(),
            only_zones: args.only_zone.clone(),
            only_regions: (args.only_here || !args.only_region.is_empty())
                .then(|| args.only_region.clone()),
            acked: args.acked,
            zones: args.zones,
            timeout_ms: args.acked.map(|_| patience(args.timeout.timeout)),
            ..Default::default()
        },
        bytes: 0,
        published: 0,
        acks: None,
    };
    if args.all || !(args.tag.is_empty() && args.prefix.is_empty() && args.pattern.is_empty()) {
        sender.request.all = args.all;
        sender.send()?;
    }
    for key in &args.keys {
        sender.add(key.clone().into_bytes())?;
    }
    if args.stdin {
        for line in std::io::stdin().lock().split(b'\n') {
            let read_failed = |error| Failure::new(USAGE, format!("cannot read stdin: {error}"));
            let mut key = line.map_err(read_failed)?;
            if key.last() == Some(&b'\r') {
                key.pop();
            }
            if !key.is_empty() {
                sender.add(key)?;
            }
        }
    }
    sender.flush()?;
    let Sender { client, published, acks, .. } = sender;
    let until = Instant::now() + args.timeout.timeout;
    let arrived = args.arrived_in.iter().map(|region| {
        let has = has_arrived(&client, region, until)?;
        Ok((region.clone(), has))
    });
    let arrived = arrived.collect::<Result<BTreeMap<String, bool>, Failure>>()?;
    let has_enough =
        acks.as_ref().is_none_or(|acks| acks.enough) && arrived.values().all(|&has| has);
    let shown = match args.client.output {
        Format::Table => {
            let acks = acks.as_ref().map_or(String::new(), who);
            format!("{published} published{acks}{}\n", where_(&arrived))
        }
        Format::Json => {
            let answer = InvalidateAnswer { schema: SCHEMA, published, acks };
            let json = serde_json::to_string(&Shown { answer, arrived })
                .expect("invariant: our own types serialise");
            format!("{json}\n")
        }
    };
    output::write(&shown).map(|done| if has_enough { done } else { exit::code(NO) })
}

/// What the agent has answered, and whether each region that was waited for has it.
#[derive(Serialize)]
struct Shown {
    #[serde(flatten)]
    answer: InvalidateAnswer,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    arrived: BTreeMap<String, bool>,
}

/// How long the agent is to wait for other peers, in milliseconds: less than this program waits for it.
pub(super) fn patience(timeout: Duration) -> u64 {
    let most = timeout.mul_f64(0.8).min(ACK_TIMEOUT_MAX);
    u64::try_from(most.as_millis()).unwrap_or(u64::MAX).max(1)
}

/// Who has applied it, for people.
fn who(acks: &AcksAnswer) -> String {
    let by =
        acks.by.iter().map(|ack| format!("{} after {:.1} ms", ack.peer, ack.after_us as f64 / 1e3));
    let by = by.collect::<Vec<_>>().join(", ");
    let down = |missing: &MissingLine| if missing.live { "" } else { " (down)" };
    let missing = acks.missing.iter().map(|missing| format!("{}{}", missing.peer, down(missing)));
    let missing = missing.collect::<Vec<_>>().join(", ");
    match (by.is_empty(), missing.is_empty()) {
        (true, true) => String::new(),
        (false, true) => format!("; applied by {by}"),
        (true, false) => format!("; not confirmed by {missing}"),
        (false, false) => format!("; applied by {by}; not confirmed by {missing}"),
    }
}

/// Whether another region has, by then, what the agent has published.
fn has_arrived(client: &Client, region: &str, until: Instant) -> Result<bool, Failure> {
    loop {
        let left = until.saturating_duration_since(Instant::now());
        let has = ask_region(client, region, left)?.read::<WaitRegionAnswer>()?.arrived;
        if has || left.is_zero() {
            return Ok(has);
        }
    }
}

/// Which regions have it, for people.
fn where_(arrived: &BTreeMap<String, bool>) -> String {
    let those = |which: bool| {
        let those = arrived.iter().filter(|&(_, &has)| has == which);
        those.map(|(region, _)| region.as_str()).collect::<Vec<_>>().join(", ")
    };
    let [there, late] = [true, false].map(those);
    let there = if there.is_empty() { there } else { format!("; arrived in {there}") };
    if late.is_empty() { there } else { format!("{there}; not yet in {late}") }
}

/// Gathers keys into requests that the agent takes.
struct Sender {
    client: Client,
    request: InvalidateRequest,
    /// The most that the gathered keys can take in JSON.
    bytes: usize,
    published: usize,
    /// Of the last request; those before it had enough.
    acks: Option<AcksAnswer>,
}

impl Sender {
    fn add(&mut self, key: Vec<u8>) -> Result<(), Failure> {
        let bytes = key.len() * JSON_BYTES_PER_BYTE_MAX + JSON_BYTES_PER_KEY;
        let count = self.request.keys.len() + self.request.keys_hex.len();
        let room = INVALIDATE_BODY_BYTES_MAX - JSON_BYTES_AROUND;
        if count == INVALIDATE_KEYS_MAX || self.bytes + bytes > room {
            self.flush()?;
        }
        self.bytes += bytes;
        match String::from_utf8(key) {
            Ok(text) => self.request.keys.push(text),
            Err(error) => self.request.keys_hex.push(to_hex(error.as_bytes())),
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Failure> {
        let empty = self.request.keys.is_empty() && self.request.keys_hex.is_empty();
        if empty { Ok(()) } else { self.send() }
    }

    fn send(&mut self) -> Result<(), Failure> {
        let sent = self.client.post("/v1/invalidate", &self.request).map_err(|mut failure| {
            if self.published > 0 {
                failure.message += &format!(" (after {} were published)", self.published);
            }
            failure
        })?;
        let answer = sent.read::<InvalidateAnswer>()?;
        self.published += answer.published;
        // An answer that was not enough stays the answer.
        if self.acks.as_ref().is_none_or(|acks| acks.enough) {
            self.acks = answer.acks;
        }
        let InvalidateRequest { keys, tags, prefixes, patterns, .. } = &mut self.request;
        [keys, tags, prefixes, patterns].into_iter().for_each(Vec::clear);
        self.request.keys_hex.clear();
        self.bytes = 0;
        Ok(())
    }
}
