//! `weft invalidate`: publishes invalidations, splitting long key lists into several requests.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgGroup, Args};
use serde::Serialize;
use weft::{Stage, Wait};

use super::client::{Client, ClientArgs, list};
use super::exit::{self, EXIT_CODES_HELP, Failure, NO, USAGE};
use super::key_list::KeyListArgs;
use super::op::{self, WaitArgs};
use super::output::{self, Format};
use super::{hints, namespace};
use crate::http::types::{
    AcksAnswer, InvalidateAnswer, InvalidateRequest, MissingLine, OperationAnswer,
    OperationRequest, PriorityName, WaitRequest,
};
use crate::http::{ACK_TIMEOUT_MAX, BODY_BYTES_MAX, INVALIDATE_KEYS_MAX};

/// Worst-case JSON expansion of one byte of a key (`\u0000`).
const JSON_BYTES_PER_BYTE_MAX: usize = 6;
/// The agent waits at most 3 s for acknowledgements, so a much longer `--timeout` would mislead.
const ACKED_TIMEOUT_MAX: Duration = Duration::from_secs(5);
/// JSON overhead per key: two quotes and a comma.
const JSON_BYTES_PER_KEY: usize = 3;
/// Space reserved for the rest of the request: field names, namespace, reason and target lists.
const JSON_BYTES_AROUND: usize = 64 * 1024;

/// Invalidate cache entries on all peers.
///
/// Returns once the agent has published the invalidations. Other peers apply them asynchronously;
/// an unreachable peer catches up when it reconnects. With --acked or --wait, the command also
/// waits for confirmation and exits 1 on timeout. A timeout does not undo the invalidation.
///
/// KEY is literal: use --pattern for wildcards. To remove replicated values, use `weft delete`.
///
/// --stdin reads UTF-8 or UTF-16 text with any line endings. It stops at a key with surrounding
/// whitespace, a control character or invalid UTF-8, unless --trim or --verbatim says how to read it.
#[derive(Debug, Args)]
// A required group makes the error for a missing selector list all of them.
#[command(group = ArgGroup::new("what").args(["keys", "tag", "prefix", "pattern", "all", "stdin"]).required(true).multiple(true))]
#[command(after_long_help = format!(
    "Examples:
  weft invalidate --namespace users 42 43
  weft invalidate --namespace users,profiles 42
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
    /// Namespaces (cache names), comma-separated [default: default]
    #[arg(short, long, value_name = "NAMES")]
    namespace: Vec<String>,
    /// Invalidate every entry in the namespace
    #[arg(long, conflicts_with_all = ["stdin", "keys", "tag", "prefix", "pattern"])]
    all: bool,
    /// Invalidate entries with this tag; repeatable
    #[arg(long, value_name = "TAG")]
    tag: Vec<String>,
    /// Invalidate keys with this prefix; repeatable
    // Rejects the empty prefix, so that an unset shell variable cannot invalidate every key.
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
    /// Apply only on these peers (comma-separated) and in any listed zones
    #[arg(long, value_name = "PEER")]
    only_peer: Vec<String>,
    /// Apply only in these zones (comma-separated) and on any listed peers
    #[arg(long, value_name = "ZONE")]
    only_zone: Vec<String>,
    /// Apply only in the agent's region and these regions (comma-separated)
    #[arg(long, value_name = "REGIONS", conflicts_with = "only_here")]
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
    #[command(flatten)]
    key_list: KeyListArgs,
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

impl InvalidateArgs {
    fn namespaces(&self) -> Result<Vec<String>, Failure> {
        let mut names = list("--namespace", &self.namespace)?;
        let mut seen = BTreeSet::new();
        names.retain(|name| seen.insert(name.clone()));
        if names.is_empty() {
            names.push(namespace::DEFAULT.to_owned());
        }
        Ok(names)
    }

    /// Returns the request without its namespace and keys.
    fn request(&self) -> Result<InvalidateRequest, Failure> {
        let regions = list("--regions", &self.regions)?;
        Ok(InvalidateRequest {
            all: self.all,
            tags: self.tag.clone(),
            prefixes: self.prefix.clone(),
            patterns: self.pattern.clone(),
            reason: self.reason.clone(),
            soft: self.soft,
            cascade: self.cascade,
            priority: self.priority,
            only_peers: list("--only-peer", &self.only_peer)?,
            only_zones: list("--only-zone", &self.only_zone)?,
            only_regions: (self.only_here || !regions.is_empty()).then_some(regions),
            // The requested stage is awaited once, after the last request.
            wait: self.wait.request()?.map(|wait| WaitRequest { stage: Stage::Sent, ..wait }),
            acked: self.acked,
            zones: self.zones,
            timeout_ms: self.acked.map(|_| ack_timeout_ms(self.wait.ack_timeout())),
            ..Default::default()
        })
    }

    /// Describes the ways in which the flags may not mean what the user intended.
    fn warnings(&self) -> impl Iterator<Item = String> {
        const REPEAT: &str = "repeat the flag for each value";
        let warnings = [
            self.namespace.is_empty().then(namespace::default_warning),
            hints::wildcard("--prefix", &self.prefix, hints::OMIT_WILDCARD),
            hints::wildcard("--tag", &self.tag, "tags are matched exactly"),
            hints::comma("--tag", &self.tag, REPEAT),
            hints::comma("--prefix", &self.prefix, REPEAT),
            hints::comma("--pattern", &self.pattern, REPEAT),
        ];
        warnings.into_iter().flatten()
    }
}

/// The output of `--output json`.
#[derive(Serialize)]
struct Report {
    #[serde(flatten)]
    answer: InvalidateAnswer,
    namespaces: Vec<String>,
}

pub(super) fn run(args: &InvalidateArgs) -> Result<ExitCode, Failure> {
    if args.acked.is_some() && args.wait.timeout() > ACKED_TIMEOUT_MAX {
        let most = ACKED_TIMEOUT_MAX.as_secs();
        return Err(Failure::new(USAGE, format!("--timeout must be at most {most}s with --acked")));
    }
    let (namespaces, wait) = (args.namespaces()?, args.wait.request()?);
    if wait.is_some() && namespaces.len() > 1 {
        let problem = "--wait takes one namespace, because namespaces can be forwarded to \
                       different regions: run the command once for each";
        return Err(Failure::new(USAGE, problem));
    }
    let mut sender = Sender {
        client: Client::new(&args.client, args.wait.timeout())?,
        namespaces,
        request: args.request()?,
        bytes: 0,
        total: InvalidateAnswer::new(0),
        wildcard: None,
        id: None,
        destinations: BTreeSet::new(),
    };
    sender.publish(args).map_err(|failure| after(sender.total.published, failure))?;
    if let Some(wait) = wait {
        let operation = sender.wait(args, wait);
        sender.total.operation =
            operation.map_err(|failure| after(sender.total.published, failure))?;
    }
    let Sender { total: mut answer, namespaces, wildcard, .. } = sender;
    let empty = (answer.published == 0).then(|| "stdin contained no keys".to_owned());
    answer.warnings.extend(empty.into_iter().chain(wildcard).chain(args.warnings()));
    answer.warnings.iter().for_each(|warning| output::warn(warning));
    let has_enough = answer.acks.as_ref().is_none_or(|acks| acks.enough)
        && !answer.operation.as_ref().is_some_and(OperationAnswer::is_late);
    let text = match args.client.output {
        Format::Table => {
            let acks = answer.acks.as_ref().map_or(String::new(), who);
            let operation = answer.operation.as_ref().map_or(String::new(), op::table);
            format!("{} published{acks}\n{operation}", answer.published)
        }
        Format::Json => {
            let json = serde_json::to_string(&Report { answer, namespaces });
            json.expect("invariant: the report serialises") + "\n"
        }
    };
    output::put_as(args.client.output, &text)?;
    Ok(if has_enough { ExitCode::SUCCESS } else { exit::code(NO) })
}

/// Appends the number of invalidations already published to a failure's message.
fn after(published: usize, mut failure: Failure) -> Failure {
    if published > 0 {
        failure.message += &format!(" (after {published} were published)");
    }
    failure
}

/// Returns how long the agent may wait for acknowledgements, leaving it time to respond before
/// `timeout`.
pub(super) fn ack_timeout_ms(timeout: Duration) -> u64 {
    let most = timeout.mul_f64(0.8).min(ACK_TIMEOUT_MAX);
    u64::try_from(most.as_millis()).unwrap_or(u64::MAX).max(1)
}

/// Describes which peers have and have not acknowledged the invalidation.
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

/// Batches keys into requests that fit the agent's limits, and sends each to every namespace.
struct Sender {
    client: Client,
    namespaces: Vec<String>,
    request: InvalidateRequest,
    /// An upper bound on the size of the batched keys in JSON.
    bytes: usize,
    /// The combined responses. `acks` is from the first request with too few, or else the last.
    total: InvalidateAnswer,
    /// A warning about the first key that looks like a pattern.
    wildcard: Option<String>,
    /// The ID of the last operation, which covers the earlier ones.
    id: Option<String>,
    /// The distinct sets of regions that the requests went to.
    destinations: BTreeSet<BTreeSet<String>>,
}

impl Sender {
    fn publish(&mut self, args: &InvalidateArgs) -> Result<(), Failure> {
        if args.all || !(args.tag.is_empty() && args.prefix.is_empty() && args.pattern.is_empty()) {
            self.send()?;
        }
        for key in &args.keys {
            self.add(key.clone().into_bytes())?;
        }
        if args.stdin {
            let invalid = |problem| Failure::new(USAGE, format!("cannot read stdin: {problem}"));
            for key in args.key_list.read(std::io::stdin().lock()) {
                self.add(key.map_err(invalid)?)?;
            }
        }
        self.flush()
    }

    /// Waits for the published invalidations in other regions. Returns `None` if there were none.
    fn wait(
        &self,
        args: &InvalidateArgs,
        wait: WaitRequest,
    ) -> Result<Option<OperationAnswer>, Failure> {
        if self.id.is_none() {
            return Ok(None);
        }
        let awaited = Wait::combine(self.destinations.iter().cloned(), wait.quorum.is_some());
        if awaited.is_empty() {
            let problem = "cannot reach a quorum: no region receives all of the keys";
            return Err(Failure::new(NO, problem));
        }
        let regions = awaited.into_iter().collect();
        let wait = WaitRequest { regions, namespace: Some(self.request.namespace.clone()), ..wait };
        let request = OperationRequest { id: self.id.clone(), wait: Some(wait) };
        args.wait.client(&args.client)?.post("/v1/operations", &request)?.read().map(Some)
    }

    fn add(&mut self, key: Vec<u8>) -> Result<(), Failure> {
        let bytes = key.len() * JSON_BYTES_PER_BYTE_MAX + JSON_BYTES_PER_KEY;
        let count = self.request.keys.len() + self.request.keys_hex.len();
        if count == INVALIDATE_KEYS_MAX || self.bytes + bytes > BODY_BYTES_MAX - JSON_BYTES_AROUND {
            self.flush()?;
        }
        self.bytes += bytes;
        match String::from_utf8(key) {
            Ok(text) => {
                if self.wildcard.is_none() {
                    self.wildcard = hints::wildcard("key", [&text], hints::USE_PATTERN);
                }
                self.request.keys.push(text);
            }
            Err(error) => self.request.keys_hex.push(hex::encode(error.as_bytes())),
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), Failure> {
        let empty = self.request.keys.is_empty() && self.request.keys_hex.is_empty();
        if empty { Ok(()) } else { self.send() }
    }

    fn send(&mut self) -> Result<(), Failure> {
        for namespace in self.namespaces.clone() {
            self.request.namespace = namespace;
            let answer = self.client.post("/v1/invalidate", &self.request)?.read()?;
            self.record(answer);
        }
        let InvalidateRequest { keys, keys_hex, tags, prefixes, patterns, .. } = &mut self.request;
        [keys, keys_hex, tags, prefixes, patterns].into_iter().for_each(Vec::clear);
        self.bytes = 0;
        Ok(())
    }

    fn record(&mut self, answer: InvalidateAnswer) {
        if let Some(OperationAnswer { id, regions, .. }) = answer.operation {
            self.id = Some(id);
            self.destinations.insert(regions.into_keys().collect());
        }
        self.total.published += answer.published;
        if self.total.acks.as_ref().is_none_or(|acks| acks.enough) {
            self.total.acks = answer.acks;
        }
        for warning in answer.warnings {
            if !self.total.warnings.contains(&warning) {
                self.total.warnings.push(warning);
            }
        }
    }
}
