//! `weft watch`: streams records as an agent applies them.

use std::io::{BufRead as _, BufReader};
use std::process::ExitCode;

use clap::Args;
use weft::Cursor;

use super::client::{Client, ClientArgs, TimeoutArgs};
use super::exit::{AGENT, EXIT_CODES_HELP, Failure, UNREACHABLE};
use super::output::{self, Format, PipeState, printable};
use super::query::Target;
use super::{hints, namespace};
use crate::http::types::{SCHEMA, WatchLine};

/// Stream invalidations and messages as an agent applies them.
///
/// Prints "watching PEER" to stderr once subscribed, then one line per record, in order for each
/// publishing peer. Stops when the agent leaves, after --count records, or when stdout is closed.
/// Exits 3 if the agent stops before --count is reached.
///
/// With --output json, each line is an object whose `type` is hello, applied, flushed, lagged,
/// keepalive or end. Pass the last `cursor` to --after to resume, at any agent of the mesh. Only
/// the last record of a batch has a cursor, so --count may stop before one is printed.
///
/// Key invalidations normally carry only a hash of the key. With --namespace, --prefix and
/// --pattern make the writers send keys. Remaining hashes are shown unless --named-only is given.
#[derive(Debug, Args)]
#[command(after_long_help = format!(
    "Examples:
  weft watch
  weft watch --namespace users --key 42
  weft watch --namespace users --prefix eu/
  weft watch --after \"$CURSOR\" --agent http://127.0.0.1:7981
  weft watch --count 10 --output json | jq -r 'select(.type == \"applied\") | .hash'

{EXIT_CODES_HELP}"
))]
pub(super) struct WatchArgs {
    /// Show only this namespace
    #[arg(short, long, value_name = "NAME", value_parser = namespace::parse_one)]
    namespace: Option<String>,
    /// Show only records that affect this key
    #[arg(short, long, value_name = "KEY", group = "keys")]
    key: Option<String>,
    /// Filter by key prefix; records with only a key hash match unless --named-only
    #[arg(long, value_name = "TEXT", group = "keys")]
    prefix: Option<String>,
    /// Filter by key glob (* any bytes, ? one byte); hashes are treated as for --prefix
    #[arg(long, value_name = "PATTERN", group = "keys")]
    pattern: Option<String>,
    /// Omit invalidations that carry only a key hash, even though their key may match
    #[arg(long, conflicts_with = "key")]
    named_only: bool,
    /// Filter by topic, such as invalidation.eu.users (* matches one word, # the rest)
    #[arg(long, value_name = "PATTERN")]
    topic: Option<String>,
    /// Resume after a cursor from --output json; 0 starts at the oldest retained record
    #[arg(long, value_name = "CURSOR")]
    after: Option<Cursor>,
    /// Exit after this many records
    #[arg(short = 'c', long, value_name = "N")]
    count: Option<u64>,
    #[command(flatten)]
    client: ClientArgs,
    #[command(flatten)]
    timeout: TimeoutArgs,
}

pub(super) fn run(args: &WatchArgs) -> Result<ExitCode, Failure> {
    let target = Target::new("/v1/watch")
        .param("namespace", args.namespace.as_deref())
        .key("key", args.key.as_deref())?
        .key("prefix", args.prefix.as_deref())?
        .param("pattern", args.pattern.as_deref())
        .param("named_only", args.named_only.then_some("true"))
        .param("topic", args.topic.as_deref());
    let client = Client::streaming(&args.client, args.timeout.timeout)?;
    // Send the cursor in a header, as browsers do. The cursor of a large mesh does not fit in a
    // URL.
    let headers: Vec<_> =
        args.after.iter().map(|cursor| ("last-event-id", cursor.to_string())).collect();
    let body = client.stream(target.as_str(), &headers)?;
    let mut applied = 0;
    for line in BufReader::new(body.into_reader()).lines() {
        if args.count.is_some_and(|count| applied >= count) {
            return Ok(ExitCode::SUCCESS);
        }
        let line = line.map_err(|error| args.connection_lost(applied, &format!(": {error}")))?;
        let parsed = serde_json::from_str(&line)
            .map_err(|error| Failure::new(AGENT, format!("invalid agent response: {error}")))?;
        let is_hidden = args.namespace.is_none() && is_internal(&parsed);
        applied += u64::from(!is_hidden && matches!(parsed, WatchLine::Applied(_)));
        let rendered = match args.client.output {
            Format::Json => Some(line),
            Format::Table if is_hidden => None,
            Format::Table => render_line(&parsed),
        };
        if let Some(rendered) = rendered
            && output::print_as(args.client.output, &format!("{rendered}\n"))? == PipeState::Closed
        {
            return Ok(ExitCode::SUCCESS);
        }
        match parsed {
            WatchLine::End if args.count.is_some() => return Err(args.connection_lost(applied, "")),
            WatchLine::End => return Ok(ExitCode::SUCCESS),
            WatchLine::Hello { schema, .. } if schema != SCHEMA => {
                let message =
                    format!("the stream has schema {schema}, but this client supports {SCHEMA}");
                return Err(Failure::new(AGENT, message));
            }
            // The agent subscribes before it sends `Hello`.
            WatchLine::Hello { peer, .. } => {
                output::diagnostic(&format!("watching {}", printable(&peer)));
                args.warnings().for_each(|warning| output::warn(&warning));
            }
            _ if args.count.is_some_and(|count| applied >= count) => {
                return Ok(ExitCode::SUCCESS);
            }
            _ => {}
        }
    }
    Err(args.connection_lost(applied, ""))
}

impl WatchArgs {
    /// Describes the ways in which the filters may not do what the user expects.
    fn warnings(&self) -> impl Iterator<Item = String> {
        let flag = self.prefix.as_ref().map(|_| "--prefix");
        let flag = flag.or_else(|| self.pattern.as_ref().map(|_| "--pattern"));
        let hashes = flag.filter(|_| !self.named_only && self.namespace.is_none()).map(|flag| {
            format!(
                "{flag} cannot filter invalidations that carry only a key hash, so all of those \
                 are shown; add --namespace, which requests its keys, or use --key or --named-only"
            )
        });
        let key = hints::wildcard("--key", &self.key, hints::USE_PATTERN);
        let prefix = hints::wildcard("--prefix", &self.prefix, hints::OMIT_WILDCARD);
        [hashes, key, prefix].into_iter().flatten()
    }

    /// Returns the failure for a stream that ended prematurely.
    fn connection_lost(&self, applied: u64, cause: &str) -> Failure {
        let progress = match self.count {
            Some(count) => format!(" after {applied} of {count} records"),
            None => String::new(),
        };
        Failure::new(UNREACHABLE, format!("lost the connection to the agent{progress}{cause}"))
    }
}

/// Returns whether the line is an internal record exchanged between gateways.
fn is_internal(line: &WatchLine) -> bool {
    matches!(line, WatchLine::Applied(record) if record.namespace.starts_with("weft."))
}

/// Renders a line as human-readable text. Returns `None` for lines that are not displayed.
fn render_line(line: &WatchLine) -> Option<String> {
    let text = match line {
        WatchLine::Applied(record) => {
            let subject = match (&record.key, &record.key_hex) {
                _ if record.kind == "namespace" => "all keys".to_owned(),
                (Some(text), _) => format!("{} {text}", record.kind),
                (None, Some(hex)) => format!("{} 0x{hex}", record.kind),
                (None, None) => format!("{} #{}", record.kind, record.hash),
            };
            let detail = record.reason.as_ref().or(record.message.as_ref());
            let detail = detail.map_or_else(String::new, |why| format!(": {why}"));
            let from =
                record.region.as_ref().map_or_else(String::new, |region| format!(" from {region}"));
            format!("{}/{} {} {subject}{from}{detail}", record.origin, record.seq, record.namespace)
        }
        WatchLine::Flushed(flushed) => format!("flushed: {}", flushed.reason),
        WatchLine::Lagged { missed, origin, from, to, .. } => {
            format!("lagged: {missed} records of {origin} missed, {from} to {to}")
        }
        WatchLine::End => "the agent is shutting down".to_owned(),
        WatchLine::Hello { .. } | WatchLine::Keepalive => return None,
    };
    Some(output::field(&text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watch_lines_render_as_text() {
        let rendered = |json: &str| render_line(&serde_json::from_str(json).expect("valid"));
        let applied = r#"{"type":"applied","namespace":"users","kind":"key","hash":"00000000000000ff",
            "origin":"a","boot":1,"seq":7,"version":"0000000000000001","applied_at_ns":1,"local":false}"#;
        assert_eq!(rendered(applied).as_deref(), Some("a/7 users key #00000000000000ff"));
        let is_hidden = |json: &str| is_internal(&serde_json::from_str(json).expect("valid"));
        assert!(!is_hidden(applied) && is_hidden(&applied.replace("users", "weft.regions")));
        let all_keys = applied.replace("\"kind\":\"key\"", "\"kind\":\"namespace\"");
        assert_eq!(rendered(&all_keys).as_deref(), Some("a/7 users all keys"));
        let tag = r#""kind":"tag","key":"sale","reason":"it is over""#;
        let tag = applied.replace(r#""kind":"key""#, tag);
        assert_eq!(rendered(&tag).as_deref(), Some("a/7 users tag sale: it is over"));
        assert_eq!(
            rendered(r#"{"type":"lagged","missed":3,"origin":"a","boot":1,"from":5,"to":7}"#)
                .as_deref(),
            Some("lagged: 3 records of a missed, 5 to 7")
        );
        for extra_fields in ["", r#","namespaces":[{"name":"users","whole":false}]"#] {
            let line = format!(
                r#"{{"type":"flushed","reason":"gone: some","cause":"gone"{extra_fields}}}"#
            );
            assert_eq!(rendered(&line).as_deref(), Some("flushed: gone: some"));
        }
        assert_eq!(rendered(r#"{"type":"keepalive"}"#), None);
        let heart = rendered(&tag.replace("sale", "\u{2764}\u{fe0f}")).expect("a line");
        assert!(heart.contains("tag \u{2764}\u{fe0f}:"), "scripts get the key unchanged: {heart}");
    }
}
