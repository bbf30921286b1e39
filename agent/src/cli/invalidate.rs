//! `weft invalidate`: publishes invalidations, splitting long key lists into several requests.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgGroup, Args};
use serde::Serialize;
use weft::Stage;
use weft::region::Wait;

use super::client::{Client, ClientArgs, PostError, check_response, list};
use super::exit::{self, EXIT_CODES_HELP, Failure, NEGATIVE, USAGE};
use super::key_list::KeyListArgs;
use super::op::{self, WaitArgs};
use super::output::{self, Format};
use super::{hints, namespace};
use crate::http::types::{
    AcksReport, ErrorBody, InvalidateRequest, InvalidateResponse, MissingRow, OperationRequest,
    OperationResponse, PriorityName, WaitRequest,
};
use crate::http::{ACK_TIMEOUT_MAX, BODY_BYTES_MAX, INVALIDATE_KEYS_MAX};

/// Worst-case JSON expansion of one byte of a key (`\u0000`).
const JSON_BYTES_PER_BYTE_MAX: usize = 6;
/// The agent waits at most 3 s for acknowledgements, so a much longer `--timeout` would mislead.
const ACKED_TIMEOUT_MAX: Duration = Duration::from_secs(5);
/// JSON overhead per key: two quotes and a comma.
const JSON_BYTES_PER_KEY: usize = 3;
/// Space reserved for the rest of the request: field names, namespace, reason and target lists.
const JSON_ENVELOPE_BYTES: usize = 64 * 1024;

/// Invalidate cache entries on all peers.
///
/// Returns once the agent has published the invalidations. Other peers apply them asynchronously;
/// an unreachable peer catches up when it reconnects. With --acked or --wait, the command also
/// waits for confirmation and exits 1 on timeout. A timeout does not undo the invalidation.
///
/// KEY is literal: use --pattern for wildcards. To remove replicated values, use `weft delete`.
/// If no live peer has opened a cache of that name, the command warns on stderr and still succeeds.
///
/// --stdin reads UTF-8 or UTF-16 text with any line endings. It stops at a key with surrounding
/// whitespace, a control character or invalid UTF-8, unless --trim or --verbatim says how to read it.
///
/// Long key lists are sent in several requests. If one fails, the error says how many keys were
/// published, and repeating the command is safe. The command fails if the agent replicates the
/// namespace. The JSON output is that of POST /v1/invalidate, with `namespaces` and `warnings`.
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
    ///
    /// Each target is invalidated in each namespace. --wait needs a single one.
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
    /// Send the keys, even if no sink or watcher has requested them
    #[arg(long)]
    full_keys: bool,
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
    ///
    /// The agent waits for 80% of --timeout, up to 3 s. --timeout must be at most 5s unless --wait
    /// is also given, and then limits each of the two waits. If fewer peers are live, the command
    /// still publishes, and then fails.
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
            full_keys: self.full_keys,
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
    answer: InvalidateResponse,
    namespaces: Vec<String>,
}

pub(super) fn run(args: &InvalidateArgs) -> Result<ExitCode, Failure> {
    if args.acked.is_some() && args.wait.timeout() > ACKED_TIMEOUT_MAX {
        let max_secs = ACKED_TIMEOUT_MAX.as_secs();
        return Err(Failure::new(
            USAGE,
            format!("--timeout must be at most {max_secs}s with --acked"),
        ));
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
        total: InvalidateResponse::new(0),
        wildcard: None,
        id: None,
        destinations: BTreeSet::new(),
        failed_wait: None,
    };
    sender
        .publish(args)
        .map_err(|failure| with_published_count(sender.total.published, failure))?;
    if let Some(wait) = wait {
        let operation = sender.wait(args, wait);
        sender.total.operation =
            operation.map_err(|failure| with_published_count(sender.total.published, failure))?;
    }
    let Sender { client, total: mut response, namespaces, wildcard, .. } = sender;
    let empty = (response.published == 0).then(|| "stdin contained no keys".to_owned());
    response.warnings.extend(empty.into_iter().chain(wildcard).chain(args.warnings()));
    response.warnings.iter().for_each(|warning| output::warn(warning));
    if response.published > 0 {
        namespace::warn_if_unused(&client, &namespaces);
    }
    let has_enough = response.acks.as_ref().is_none_or(|acks| acks.enough)
        && !response.operation.as_ref().is_some_and(OperationResponse::timed_out);
    let text = match args.client.output {
        Format::Table => {
            let acks = response.acks.as_ref().map_or(String::new(), describe_acks);
            let operation = response.operation.as_ref().map_or(String::new(), op::table);
            format!("{} published{acks}\n{operation}", response.published)
        }
        Format::Json => {
            let json = serde_json::to_string(&Report { answer: response, namespaces });
            json.expect("invariant: the report serialises") + "\n"
        }
    };
    output::print_as(args.client.output, &text)?;
    Ok(if has_enough { ExitCode::SUCCESS } else { exit::code(NEGATIVE) })
}

/// Appends the number of invalidations already published to a failure's message.
fn with_published_count(published: usize, mut failure: Failure) -> Failure {
    if published > 0 {
        failure.message += &format!(" (after {published} were published)");
    }
    failure
}

/// Returns how long the agent may wait for acknowledgements, leaving it time to respond before
/// `timeout`.
pub(super) fn ack_timeout_ms(timeout: Duration) -> u64 {
    let ack_timeout = timeout.mul_f64(0.8).min(ACK_TIMEOUT_MAX);
    u64::try_from(ack_timeout.as_millis()).unwrap_or(u64::MAX).max(1)
}

/// Describes which peers have and have not acknowledged the invalidation.
fn describe_acks(acks: &AcksReport) -> String {
    let confirmed =
        acks.by.iter().map(|ack| format!("{} after {:.1} ms", ack.peer, ack.after_us as f64 / 1e3));
    let confirmed = confirmed.collect::<Vec<_>>().join(", ");
    let cause = |missing: &MissingRow| match missing {
        MissingRow { live: false, .. } => " (down)",
        MissingRow { link_cut: true, .. } => " (its link with this agent is cut)",
        _ => "",
    };
    let missing = acks.missing.iter().map(|missing| format!("{}{}", missing.peer, cause(missing)));
    let missing = missing.collect::<Vec<_>>().join(", ");
    match (confirmed.is_empty(), missing.is_empty()) {
        (true, true) => String::new(),
        (false, true) => format!("; applied by {confirmed}"),
        (true, false) => format!("; not confirmed by {missing}"),
        (false, false) => format!("; applied by {confirmed}; not confirmed by {missing}"),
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
    total: InvalidateResponse,
    /// A warning about the first key that looks like a pattern.
    wildcard: Option<String>,
    /// The ID of the last operation, which covers the earlier ones.
    id: Option<String>,
    /// The distinct sets of regions that the requests went to.
    destinations: BTreeSet<BTreeSet<String>>,
    /// The first failure of a request that published all of its keys. The others are still sent.
    failed_wait: Option<Failure>,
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
        self.flush()?;
        self.failed_wait.take().map_or(Ok(()), Err)
    }

    /// Waits for the published invalidations in other regions. Returns `None` if there were none.
    fn wait(
        &self,
        args: &InvalidateArgs,
        wait: WaitRequest,
    ) -> Result<Option<OperationResponse>, Failure> {
        if self.id.is_none() {
            return Ok(None);
        }
        let awaited = Wait::combine(self.destinations.iter().cloned(), wait.quorum.is_some());
        if awaited.is_empty() {
            let problem = "cannot reach a quorum: no region receives all of the keys";
            return Err(Failure::new(NEGATIVE, problem));
        }
        let regions = awaited.into_iter().collect();
        let wait = WaitRequest { regions, namespace: Some(self.request.namespace.clone()), ..wait };
        let request = OperationRequest { id: self.id.clone(), wait: Some(wait) };
        args.wait.client(&args.client)?.post("/v1/operations", &request)?.read().map(Some)
    }

    fn add(&mut self, key: Vec<u8>) -> Result<(), Failure> {
        let bytes = key.len() * JSON_BYTES_PER_BYTE_MAX + JSON_BYTES_PER_KEY;
        let count = self.request.keys.len() + self.request.keys_hex.len();
        if count == INVALIDATE_KEYS_MAX || self.bytes + bytes > BODY_BYTES_MAX - JSON_ENVELOPE_BYTES
        {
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
            self.post()?;
        }
        let InvalidateRequest { keys, keys_hex, tags, prefixes, patterns, .. } = &mut self.request;
        [keys, keys_hex, tags, prefixes, patterns].into_iter().for_each(Vec::clear);
        self.bytes = 0;
        Ok(())
    }

    fn post(&mut self) -> Result<(), Failure> {
        let response = self.client.post_any("/v1/invalidate", &self.request);
        let response = response.map_err(|error| match error {
            PostError::NotSent(failure) => failure,
            PostError::MaybeSent(Failure { code, message }) => {
                Failure::new(code, format!("{message}; the request may still take effect"))
            }
        })?;
        let published = response.read::<ErrorBody>().ok().and_then(|error| error.published);
        match check_response(response) {
            Ok(response) => self.record(response.read()?),
            Err(failure) => {
                self.total.published += published.unwrap_or(0);
                if published != Some(self.request.text_count() + usize::from(self.request.all)) {
                    return Err(failure);
                }
                self.failed_wait.get_or_insert(failure);
            }
        }
        Ok(())
    }

    fn record(&mut self, response: InvalidateResponse) {
        if let Some(OperationResponse { id, regions, .. }) = response.operation {
            self.id = Some(id);
            self.destinations.insert(regions.into_keys().collect());
        }
        self.total.published += response.published;
        if self.total.acks.as_ref().is_none_or(|acks| acks.enough) {
            self.total.acks = response.acks;
        }
        for warning in response.warnings {
            if !self.total.warnings.contains(&warning) {
                self.total.warnings.push(warning);
            }
        }
    }
}
