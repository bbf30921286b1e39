//! `weft invalidate`: publishes invalidations, splitting long key lists into several requests.

use std::collections::BTreeSet;
use std::io::BufRead as _;
use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgGroup, Args};
use weft::Stage;

use super::client::{Client, ClientArgs};
use super::exit::{self, EXIT_CODES_HELP, Failure, NO, USAGE};
use super::op::{self, WaitArgs};
use super::output::{self, Format};
use crate::http::types::{
    AcksAnswer, InvalidateAnswer, InvalidateRequest, MissingLine, OperationAnswer,
    OperationRequest, PriorityName, SCHEMA, WaitRequest,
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

/// Invalidate cache entries on all peers.
///
/// Returns once the agent has published the invalidations. Other peers apply them asynchronously;
/// an unreachable peer catches up when it reconnects. With --acked or --wait, the command also
/// waits for confirmation and exits 1 on timeout. A timeout does not undo the invalidation.
///
/// KEY is literal: use --pattern for wildcards. To remove replicated values, use `weft delete`.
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
  weft invalidate --namespace prices 42 --regions us,ap --wait applied
  psql -Atc 'select id from changed' | weft invalidate --namespace users --stdin

{EXIT_CODES_HELP}"
))]
pub(super) struct InvalidateArgs {
    /// Namespace (cache name)
    #[arg(short, long, value_name = "NAME", default_value = "default")]
    namespace: String,
    /// Invalidate every entry in the namespace
    #[arg(long, conflicts_with_all = ["stdin", "keys", "tag", "prefix", "pattern"])]
    all: bool,
    /// Invalidate entries with this tag; repeatable
    #[arg(long, value_name = "TAG")]
    tag: Vec<String>,
    /// Invalidate keys with this prefix; repeatable
    // An unset variable of a shell must not drop everything.
    #[arg(long, value_name = "TEXT", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    prefix: Vec<String>,
    /// Invalidate keys matching a glob (* any bytes, ? one byte, \ escapes); repeatable
    #[arg(long, value_name = "TEXT")]
    pattern: Vec<String>,
    /// Also invalidate entries that depend on the keys
    #[arg(long)]
    cascade: bool,
    /// Mark entries stale, so that caches configured for it can serve them while reloading
    #[arg(long)]
    soft: bool,
    /// Send priority; high goes ahead of queued records
    #[arg(long, value_enum, value_name = "WHICH", default_value_t)]
    priority: PriorityName,
    /// Apply only on this peer and any other listed peers or zones; repeatable
    #[arg(long, value_name = "PEER")]
    only_peer: Vec<String>,
    /// Apply only in this zone and any other listed peers or zones; repeatable
    #[arg(long, value_name = "ZONE")]
    only_zone: Vec<String>,
    /// Apply only in the agent's region and these regions (comma-separated)
    #[arg(long, value_name = "REGIONS", value_delimiter = ',', conflicts_with = "only_here")]
    regions: Vec<String>,
    /// Apply only in the agent's region
    #[arg(long, conflicts_with = "wait")]
    only_here: bool,
    /// Reason to show to watchers
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Also read keys from stdin, one per line
    #[arg(long)]
    stdin: bool,
    /// Keys to invalidate
    #[arg(value_name = "KEY")]
    keys: Vec<String>,
    /// Wait until this many other peers have applied the invalidation
    #[arg(long, value_name = "PEERS")]
    acked: Option<usize>,
    /// Require the acknowledgements to come from this many zones
    #[arg(long, value_name = "ZONES", requires = "acked")]
    zones: Option<usize>,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) fn run(args: &InvalidateArgs) -> Result<ExitCode, Failure> {
    if args.acked.is_some() && args.wait.timeout() > ACKED_TIMEOUT_MAX {
        let most = ACKED_TIMEOUT_MAX.as_secs();
        return Err(Failure::new(USAGE, format!("--timeout must be at most {most}s with --acked")));
    }
    let mut sender = Sender {
        client: Client::new(&args.client, args.wait.timeout())?,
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
            only_regions: (args.only_here || !args.regions.is_empty())
                .then(|| args.regions.clone()),
            // It is waited for once, when all is published.
            wait: args.wait.request().map(|wait| WaitRequest { stage: Stage::Sent, ..wait }),
            acked: args.acked,
            zones: args.zones,
            timeout_ms: args.acked.map(|_| patience(args.wait.timeout())),
            ..Default::default()
        },
        bytes: 0,
        published: 0,
        acks: None,
        id: None,
        awaited: BTreeSet::new(),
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
    let Sender { published, acks, id, awaited, .. } = sender;
    let mut operation = None::<OperationAnswer>;
    if let Some(wait) = args.wait.request().filter(|_| id.is_some()) {
        if awaited.is_empty() {
            return Err(after(
                published,
                Failure::new(
                    NO,
                    "cannot reach a quorum: no region receives all of the keys".to_owned(),
                ),
            ));
        }
        let (regions, namespace) = (awaited.into_iter().collect(), Some(args.namespace.clone()));
        let wait = Some(WaitRequest { regions, namespace, ..wait });
        let client = args.wait.client(&args.client)?;
        let answer = client.post("/v1/operations", &OperationRequest { id, wait });
        operation = Some(answer.map_err(|failure| after(published, failure))?.read()?);
    }
    let has_enough = acks.as_ref().is_none_or(|acks| acks.enough)
        && !operation.as_ref().is_some_and(OperationAnswer::is_late);
    let shown = match args.client.output {
        Format::Table => {
            let acks = acks.as_ref().map_or(String::new(), who);
            format!(
                "{published} published{acks}\n{}",
                operation.as_ref().map_or(String::new(), op::table)
            )
        }
        Format::Json => {
            let answer = InvalidateAnswer { schema: SCHEMA, published, acks, operation };
            let json = serde_json::to_string(&answer).expect("invariant: our own types serialise");
            format!("{json}\n")
        }
    };
    output::write(&shown).map(|done| if has_enough { done } else { exit::code(NO) })
}

/// Says what was done before a failure.
fn after(published: usize, mut failure: Failure) -> Failure {
    if published > 0 {
        failure.message += &format!(" (after {published} were published)");
    }
    failure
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

/// Gathers keys into requests that the agent takes.
struct Sender {
    client: Client,
    request: InvalidateRequest,
    /// The most that the gathered keys can take in JSON.
    bytes: usize,
    published: usize,
    /// Of the last request; those before it had enough.
    acks: Option<AcksAnswer>,
    /// The last operation, which includes those before it, and the regions of all.
    id: Option<String>,
    awaited: BTreeSet<String>,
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
        let sent = self.client.post("/v1/invalidate", &self.request);
        let answer: InvalidateAnswer =
            sent.map_err(|failure| after(self.published, failure))?.read()?;
        if let Some(OperationAnswer { id, regions, .. }) = answer.operation {
            let is_quorum = self.request.wait.as_ref().is_some_and(|wait| wait.quorum.is_some());
            if self.id.replace(id).is_some() && is_quorum {
                self.awaited.retain(|region| regions.contains_key(region));
            } else {
                self.awaited.extend(regions.into_keys());
            }
        }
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
