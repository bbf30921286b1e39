//! `weft get`, `set`, `delete` and `dump`: access to replicated and strong namespaces.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use weft::VectorClock;
use weft_proto::wire::value::VALUE_BYTES_MAX;

use super::client::{ApiResponse, Client, ConnectionArgs};
use super::exit::{self, AGENT, EXIT_CODES_HELP, Failure, NEGATIVE, USAGE};
use super::invalidate::ack_timeout_ms;
use super::output::{self, Format, PipeState};
use super::query::Target;
#[cfg(feature = "strong")]
use super::strong::values::{self as strong, WriteArgs};
use super::{hints, namespace, siblings};
use crate::http::types::{DeleteRequest, SetRequest, ValueLine, ValueResponse, WriteResponse};

/// The remedy for `--after` with `--strong`.
#[cfg(feature = "strong")]
const USE_REVISION: &str = "strong values have no clocks, so use --if-revision";

/// Returns `lines` if this build has strong mode.
const fn strong_examples(lines: &str) -> &str {
    if cfg!(feature = "strong") { lines } else { "" }
}

/// The namespace and the agent that serves it.
#[derive(Debug, Args)]
struct ReplicaArgs {
    /// Namespace; unless it is strong, the agent must replicate it (see `weft agent --replicated`)
    #[arg(short, long, value_name = "NAME", value_parser = namespace::parse_one)]
    namespace: String,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl ReplicaArgs {
    fn target(&self, path: &str) -> Target {
        Target::new(path).param("namespace", &*self.namespace)
    }

    fn is_table_output(&self) -> bool {
        self.connection.client.output == Format::Table
    }
}

/// Print a replicated or strong value.
///
/// Reads the agent's own replica, or with --strong the latest value that the voters have committed.
/// Prints the value and a newline, in hexadecimal if it is not valid UTF-8. On a terminal, control
/// characters are escaped. Exits 1 if the key does not exist.
///
/// In a causal namespace, --output json also gives the clock for `weft set --after`. Of several
/// concurrent values the newest is printed, with a warning. If the namespace has a resolver, which
/// the agent cannot run, the command exits 4 instead.
#[derive(Debug, Args)]
#[command(after_long_help = format!("Examples:\n  weft get -n carts ann\n  weft get -n carts ann --siblings\n  weft get -n pictures logo --raw > logo.png\n{}\n{EXIT_CODES_HELP}", strong_examples("  weft get --strong -n config mode --output json\n")))]
pub(super) struct GetArgs {
    #[command(flatten)]
    replica: ReplicaArgs,
    /// Key to read
    #[arg(value_name = "KEY")]
    key: String,
    /// Print the exact bytes, without hexadecimal encoding, escaping or a trailing newline
    #[arg(long, conflicts_with = "output")]
    raw: bool,
    /// List the concurrent values of a key in a causal namespace, and the clock that covers them
    ///
    /// They are listed oldest first, with times in UTC. The clock of a missing key is 0.
    #[arg(long, conflicts_with = "raw")]
    siblings: bool,
    /// Read a strong value; --output json also shows its revision
    #[cfg(feature = "strong")]
    #[arg(long)]
    strong: bool,
}

impl GetArgs {
    fn fetch(&self) -> Result<ApiResponse, Failure> {
        #[cfg(feature = "strong")]
        if self.strong {
            strong::refuse("--siblings", self.siblings, "strong values have none, so omit it")?;
            return strong::get(&self.replica.connection, &self.replica.namespace, &self.key);
        }
        let path = if self.siblings { "/v1/values/siblings" } else { "/v1/values" };
        let target = self.replica.target(path).key("key", &*self.key)?;
        self.replica.connection.client()?.get(target.as_str())
    }
}

pub(super) fn get(args: &GetArgs) -> Result<ExitCode, Failure> {
    let response = args.fetch()?;
    if args.siblings {
        return siblings::print(&response, args.replica.connection.client.output);
    }
    let body: ValueResponse = response.read()?;
    if let Some(count @ 2..) = body.siblings.filter(|_| args.replica.is_table_output()) {
        output::warn(&format!("this is the newest of {count} concurrent values; see --siblings"));
    }
    if !body.found && args.replica.is_table_output() {
        return Ok(exit::code(NEGATIVE));
    }
    if args.raw {
        let bytes = body.value.map(String::into_bytes);
        let decoded = body.value_hex.as_deref().and_then(|digits| hex::decode(digits).ok());
        output::print_raw(bytes.or(decoded).unwrap_or_default())?;
        return Ok(if body.found { ExitCode::SUCCESS } else { exit::code(NEGATIVE) });
    }
    response.print(args.replica.connection.client.output, |response: &ValueResponse| {
        let text = response.value.as_deref().or(response.value_hex.as_deref());
        format!("{}\n", text.unwrap_or_default())
    })?;
    Ok(if body.found { ExitCode::SUCCESS } else { exit::code(NEGATIVE) })
}

/// Set a replicated or strong value.
///
/// The write is visible on this agent immediately and reaches the other replicas asynchronously.
/// With --acked, exits 1 if too few replicas confirm it in time; the write is not rolled back.
///
/// In a causal namespace, the write replaces all siblings that the agent has. With --after, it
/// replaces only those that you have read, and a value that arrived since stays as a sibling.
///
/// With --strong, the command returns once a majority of the voters has stored the write. It exits
/// 1 if the comparison of --if-revision fails, and 5 if the outcome is unknown. After any other
/// error the write did not happen.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft set -n carts ann '3 apples'
  weft set -n carts ann '3 apples, 1 pear' --after \"$clock\"
  weft set -n sessions 42 --ttl 30m --tag ann --acked 1 < session.json
{}
{EXIT_CODES_HELP}",
    strong_examples("  weft set --strong -n config mode active --if-revision 0\n")
))]
pub(super) struct SetArgs {
    #[command(flatten)]
    replica: ReplicaArgs,
    /// Key to write
    #[arg(value_name = "KEY")]
    key: String,
    /// Value to store [default: read from stdin]
    #[arg(value_name = "VALUE")]
    value: Option<String>,
    /// Time to live [default: no expiry]
    ///
    /// At most about 49 days for a replicated value. A strong value is deleted after at least this
    /// long.
    #[arg(long, value_name = "DURATION", value_parser = crate::config::duration::parse_ttl)]
    ttl: Option<Duration>,
    /// Tag for use with `weft delete --tag`; repeatable
    #[arg(long = "tag", value_name = "TAG")]
    tags: Vec<String>,
    /// Wait until this many other replicas have the value
    ///
    /// The wait lasts up to 2 s.
    #[arg(long, value_name = "N")]
    acked: Option<usize>,
    /// Replace only the siblings that this clock from `weft get` covers
    #[arg(long, value_name = "CLOCK")]
    after: Option<VectorClock>,
    #[cfg(feature = "strong")]
    #[command(flatten)]
    write: WriteArgs,
}

impl SetArgs {
    fn read_value(&self) -> Result<Vec<u8>, Failure> {
        if let Some(text) = &self.value {
            return Ok(text.clone().into_bytes());
        }
        let mut value = Vec::new();
        // Read one byte past the limit to detect oversized input.
        let read = std::io::stdin().lock().take(VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut value);
        read.map_err(|error| Failure::new(USAGE, format!("cannot read stdin: {error}")))?;
        Ok(value)
    }
}

pub(super) fn set(args: &SetArgs) -> Result<ExitCode, Failure> {
    #[cfg(feature = "strong")]
    if args.write.strong {
        strong::refuse("--tag", !args.tags.is_empty(), "strong values have no tags, so omit it")?;
        let remedy = "a strong write always waits for a majority of the voters, so omit it";
        strong::refuse("--acked", args.acked.is_some(), remedy)?;
        strong::refuse("--after", args.after.is_some(), USE_REVISION)?;
        let ReplicaArgs { namespace, connection } = &args.replica;
        return args.write.set(connection, namespace, &args.key, &args.read_value()?, args.ttl);
    }
    let value = args.read_value()?;
    if args.key.len() + value.len() > VALUE_BYTES_MAX {
        let message = format!("key and value together exceed the limit of {VALUE_BYTES_MAX} bytes");
        return Err(Failure::new(USAGE, message));
    }
    let mut request = SetRequest {
        namespace: args.replica.namespace.clone(),
        key: Some(args.key.clone()),
        ttl_ms: args.ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)),
        tags: args.tags.clone(),
        acked: args.acked,
        after: args.after.as_ref().map(VectorClock::to_string),
        timeout_ms: args.acked.map(|_| ack_timeout_ms(args.replica.connection.timeout.timeout)),
        ..SetRequest::default()
    };
    match String::from_utf8(value) {
        // JSON takes up to six bytes for a control character, which could exceed the body limit.
        Ok(text) if !text.contains(|c: char| c.is_ascii_control()) => request.value = Some(text),
        Ok(text) => request.value_hex = Some(hex::encode(text.as_bytes())),
        Err(error) => request.value_hex = Some(hex::encode(error.as_bytes())),
    }
    let response = args.replica.connection.client()?.post("/v1/values/set", &request)?;
    let written: WriteResponse = response.read()?;
    response.print(
        args.replica.connection.client.output,
        |response: &WriteResponse| match response.acked_only {
            Some(replicas) => {
                format!("set, but only {replicas} of the other replicas confirmed it in time\n")
            }
            None => "set\n".to_owned(),
        },
    )?;
    if let Some(warning) = hints::comma("--tag", &args.tags, "repeat the flag for each tag") {
        output::warn(&warning);
    }
    Ok(if written.acked_only.is_none() { ExitCode::SUCCESS } else { exit::code(NEGATIVE) })
}

/// Delete replicated or strong values.
///
/// Deletes by key, by tag, or the whole namespace, on every replica.
///
/// With --strong, deletes up to 128 keys in one transaction. It exits 1 if the comparison of
/// --if-revision fails, and 5 if the outcome is unknown. After any other error nothing was deleted.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft delete -n carts ann bob
  weft delete -n sessions --tag ann
  weft delete -n carts --all
{}
{EXIT_CODES_HELP}",
    strong_examples("  weft delete --strong -n config mode\n")
))]
pub(super) struct DeleteArgs {
    #[command(flatten)]
    replica: ReplicaArgs,
    /// Keys to delete
    #[arg(value_name = "KEY", required_unless_present_any = ["all", "tag"], conflicts_with_all = ["all", "tag"])]
    keys: Vec<String>,
    /// Delete every value in the namespace
    #[arg(long)]
    all: bool,
    /// Delete every value with this tag
    #[arg(long, value_name = "TAG", conflicts_with = "all")]
    tag: Option<String>,
    /// Delete only the siblings of one key that this clock from `weft get` covers
    #[arg(long, value_name = "CLOCK", conflicts_with_all = ["all", "tag"])]
    after: Option<VectorClock>,
    #[cfg(feature = "strong")]
    #[command(flatten)]
    write: WriteArgs,
}

pub(super) fn delete(args: &DeleteArgs) -> Result<ExitCode, Failure> {
    #[cfg(feature = "strong")]
    if args.write.strong {
        strong::refuse(
            "--tag",
            args.tag.is_some(),
            "strong values have no tags, so name the keys",
        )?;
        strong::refuse("--all", args.all, "name the keys to delete")?;
        strong::refuse("--after", args.after.is_some(), USE_REVISION)?;
        return args.write.delete(&args.replica.connection, &args.replica.namespace, &args.keys);
    }
    if args.after.is_some() && args.keys.len() > 1 {
        return Err(Failure::new(
            USAGE,
            "a clock belongs to one key: give exactly one with --after",
        ));
    }
    let after = args.after.as_ref().map(VectorClock::to_string);
    let (namespace, keys) = (args.replica.namespace.clone(), args.keys.clone());
    let (all, tag) = (args.all, args.tag.clone());
    let request = DeleteRequest { namespace, keys, all, tag, after, ..DeleteRequest::default() };
    let response = args.replica.connection.client()?.post("/v1/values/delete", &request)?;
    response
        .print(args.replica.connection.client.output, |_: &WriteResponse| "deleted\n".to_owned())?;
    let key = hints::wildcard("key", &args.keys, "use --tag or --all to delete several values");
    let tag = hints::wildcard("--tag", &args.tag, "tags are matched exactly");
    let list = hints::comma("--tag", &args.tag, "run the command once for each tag");
    [key, tag, list].iter().flatten().for_each(|warning| output::warn(warning));
    Ok(ExitCode::SUCCESS)
}

/// Print all keys and values of a replicated namespace.
///
/// Prints one entry per line in unspecified order: key and value separated by a tab, or one JSON
/// object with --output json.
///
/// If the agent cannot read a value, for example because its siblings need a resolver, the JSON
/// object has an error instead. Text output omits the key with a warning, and the command exits 4.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft dump -n carts
  weft dump -n sessions --prefix user: --output json

{EXIT_CODES_HELP}"
))]
pub(super) struct DumpArgs {
    #[command(flatten)]
    replica: ReplicaArgs,
    /// Print only keys with this prefix
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    prefix: String,
}

pub(super) fn dump(args: &DumpArgs) -> Result<ExitCode, Failure> {
    let client = Client::streaming(
        &args.replica.connection.client,
        args.replica.connection.timeout.timeout,
    )?;
    let target = args.replica.target("/v1/values/dump").key("prefix", &*args.prefix)?;
    let body = client.stream(target.as_str(), &[])?;
    if let Some(warning) = hints::wildcard("--prefix", [&args.prefix], hints::OMIT_WILDCARD) {
        output::warn(&warning);
    }
    let mut omitted = 0_u64;
    for line in BufReader::new(body.into_reader()).lines() {
        let incomplete = |error| Failure::new(AGENT, format!("the dump is incomplete: {error}"));
        let line = line.map_err(incomplete)?;
        let rendered = if args.replica.is_table_output() {
            let invalid = |error| Failure::new(AGENT, format!("invalid agent response: {error}"));
            let ValueLine { key, key_hex, value, value_hex, error } =
                serde_json::from_str(&line).map_err(invalid)?;
            let (key, value) = (key.or(key_hex), value.or(value_hex));
            let text = |text: Option<String>| output::field(&text.unwrap_or_default());
            if let Some(error) = error {
                output::warn(&format!("omitted {}: {error}", text(key)));
                omitted += 1;
                continue;
            }
            format!("{}\t{}\n", text(key), text(value))
        } else {
            format!("{line}\n")
        };
        if output::print_as(args.replica.connection.client.output, &rendered)? == PipeState::Closed
        {
            break;
        }
    }
    if omitted > 0 {
        let message = format!("the dump is incomplete: {omitted} of the values cannot be read");
        return Err(Failure::new(AGENT, message));
    }
    Ok(ExitCode::SUCCESS)
}
