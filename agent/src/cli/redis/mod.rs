//! `weft redis`: copies keys between a Redis server and an agent.
//!
//! Both directions use ordinary commands, not `DUMP`, whose format depends on the version and whose
//! payload must fit in one request.

mod content;
mod copy;
mod endpoint;
mod failures;
mod info;
mod memory;
mod progress;
mod read;
mod server;
mod stream;
#[cfg(feature = "brokers")]
mod tls;
mod write;

use std::process::ExitCode;

use clap::{Args, Subcommand};

use self::server::Server;
use super::exit::{EXIT_CODES_HELP, Failure, NEGATIVE, USAGE, code};
use super::output::{self, Format};

const IMPORT: &str = "weft redis import redis://127.0.0.1:6379";
const EXPORT: &str = "weft redis export redis://127.0.0.1:6379/2 --resp 127.0.0.1:6381";

fn examples(lines: &[&str]) -> String {
    format!("Examples:\n  {}\n\n{EXIT_CODES_HELP}", lines.join("\n  "))
}

/// Copy keys from or to a Redis server.
///
/// Copies every type with its TTL, and then compares both sides. Keys of the same name are
/// replaced, other keys stay, and the source is only read. Exits 1 if any key was not copied, after
/// naming each that Weft does not support and ten for any other cause. Running it again copies only
/// what differs.
///
/// An import first estimates its memory, and copies nothing if that exceeds --resp-maxmemory. A
/// copy stops as soon as the target is full, evicts a key or refuses all writes. Both exit 1.
///
/// A URL is `redis://[[USER:]PASSWORD@]HOST:PORT[/DB]`, `rediss://...` or `unix:PATH[?db=DB]`.
/// Percent-encode special characters in the password, or put it in REDISCLI_AUTH. The options
/// `username` and `password` work too, and one that may select other data is refused. Set
/// SSL_CERT_FILE for a private certificate authority or a self-signed certificate. A server whose
/// own certificate is an authority in that file is accepted under any host name. The source's user
/// needs `+@read +info +select`. Redis Cluster, Sentinel and client certificates are not supported.
///
/// A large key is held in memory and first built as weft-copy:ID, which expires two minutes after
/// an interruption. The command waits up to 30 s for a server that is unreachable or loading. It
/// exits 3 if a server is unreachable, and 4 if it refuses the user, is a replica without a link to
/// its primary, or is a Redis source that has restarted. The JSON output counts the keys that were
/// `copied`, `verified` and `failed`, and the `other` keys in the target.
#[derive(Debug, Args)]
#[command(after_long_help = examples(&[IMPORT, EXPORT]))]
pub(super) struct RedisArgs {
    #[command(subcommand)]
    direction: Direction,
}

#[derive(Debug, Subcommand)]
enum Direction {
    /// Copy the keys of a Redis server to the agents.
    #[command(after_long_help = examples(&[IMPORT]))]
    Import(Servers),
    /// Copy the keys of the agents to a Redis server.
    #[command(after_long_help = examples(&[EXPORT]))]
    Export(Servers),
}

#[derive(Debug, Args)]
struct Servers {
    /// URL of the Redis server; with a database number, only that database is copied
    #[arg(value_name = "URL")]
    url: String,
    /// Address or URL at which an agent serves the Redis protocol
    ///
    /// If the server's URL names a database, this one can name another.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:6380")]
    resp: String,
    /// Output format of the summary
    #[arg(long, short, value_enum, value_name = "FORMAT", default_value = "table")]
    output: Format,
}

pub(super) fn run(args: &RedisArgs) -> Result<ExitCode, Failure> {
    let (Direction::Import(servers) | Direction::Export(servers)) = &args.direction;
    let redis = Server::connect(&servers.url, "Redis", "URL")?;
    let agent = Server::connect(&servers.resp, "the agent", "--resp")?;
    if !agent.info.is_agent() {
        return Err(Failure::new(
            USAGE,
            "--resp does not lead to an agent; give the address of `weft agent --resp`",
        ));
    }
    if agent.named_db.is_some() && redis.named_db.is_none() {
        return Err(Failure::new(
            USAGE,
            "only --resp names a database; name one in URL too, or in neither to copy all",
        ));
    }
    let summary = match args.direction {
        Direction::Import(_) => copy::run(redis, agent)?,
        Direction::Export(_) => copy::run(agent, redis)?,
    };
    let copy::Summary { copied, verified, failed, other } = summary;
    let text = match servers.output {
        Format::Json => serde_json::json!({
            "schema": 1, "copied": copied, "verified": verified, "failed": failed, "other": other
        })
        .to_string(),
        Format::Table => format!(
            "keys: {copied} copied, {verified} verified, {failed} failed, {other} others in the target"
        ),
    };
    output::print_as(servers.output, &(text + "\n"))?;
    Ok(if failed == 0 { ExitCode::SUCCESS } else { code(NEGATIVE) })
}
