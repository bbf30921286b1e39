//! `weft keys`: generates encryption keys and rotates the keyring of a running agent.
//!
//! Keys are read from a file or stdin, never from arguments, which other users on the host can see.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use weft::text::{may_be_secret, trim};
use weft::{Key, new_key};

use super::client::{Client, ConnectionArgs};
use super::exit::{AGENT, CONFIG, EXIT_CODES_HELP, Failure, USAGE};
use super::output;
use crate::config::{Secret, parse_keys, read_secret, secret_file_name};
use crate::http::types::{AddKeyRequest, KeyIdRequest, KeysDocument};

/// Time that the agent waits for other peers to report which keys they have.
const PEER_QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Size limit of stdin, which fits several keys with comments.
const INPUT_BYTES_MAX: u64 = 64 * 1024;

/// Generate and rotate encryption keys.
///
/// To rotate a key without downtime, `add` the new key on every agent, then `use` it on every
/// agent, then `drop` the old key on every agent. An agent refuses to use a key that a live peer
/// has not announced, or to drop one that a live peer still uses, and names those peers. Changes
/// last only until the agent exits, so update its key file as well.
///
/// The request timeout of these commands is at least 4 s.
#[derive(Debug, Args)]
#[command(arg_required_else_help = true, after_long_help = format!(
    "Examples:
  (umask 077; weft keys new > new.key)
  weft keys add new.key
  weft keys list
  weft keys use 127547f7
  weft keys drop 0a1b2c3d

{EXIT_CODES_HELP}"
))]
pub(super) struct KeysArgs {
    #[command(subcommand)]
    command: KeysCommand,
}

#[derive(Debug, Subcommand)]
enum KeysCommand {
    /// Generate a key.
    ///
    /// Prints the key to stdout in key file format, and its ID to stderr. Needs no agent.
    #[command(after_long_help = example("(umask 077; weft keys new > new.key)"))]
    New,
    /// List the IDs of the keys in an agent's keyring.
    ///
    /// The first key encrypts outgoing packets.
    #[command(after_long_help = example("weft keys list"))]
    List {
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Add keys to an agent's keyring, skipping those it already has.
    #[command(after_long_help = example("weft keys add new.key"))]
    Add {
        /// Key file with one key per line, or `-` for stdin
        file: PathBuf,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Encrypt outgoing packets with a key; fails unless every live peer has it.
    #[command(after_long_help = example("weft keys use 127547f7"))]
    Use {
        /// Key ID, as shown by `weft keys list`
        id: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Remove a key from an agent's keyring; fails if a live peer still uses it.
    #[command(after_long_help = example("weft keys drop 0a1b2c3d"))]
    Drop {
        /// Key ID, as shown by `weft keys list`
        id: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

/// Returns the trailing section of a subcommand's long help.
fn example(command: &str) -> String {
    format!("Examples:\n  {command}\n\n{EXIT_CODES_HELP}")
}

pub(super) fn run(args: &KeysArgs) -> Result<ExitCode, Failure> {
    match &args.command {
        KeysCommand::New => {
            let key = new_key().map_err(|error| Failure::new(AGENT, error.to_string()))?;
            let code = output::write(&format!("{}\n", *key.to_text()))?;
            eprintln!("the key's id is {}", key.id());
            Ok(code)
        }
        KeysCommand::List { connection } => {
            client(connection)?.get("/v1/keys")?.print(connection.client.output, table)?;
            Ok(ExitCode::SUCCESS)
        }
        KeysCommand::Add { file, connection } => add(file, connection),
        KeysCommand::Use { id, connection } => change("use", id, connection),
        KeysCommand::Drop { id, connection } => change("drop", id, connection),
    }
}

fn client(connection: &ConnectionArgs) -> Result<Client, Failure> {
    Client::new(&connection.client, connection.timeout.timeout.max(2 * PEER_QUERY_TIMEOUT))
}

fn add(file: &Path, connection: &ConnectionArgs) -> Result<ExitCode, Failure> {
    let problem = |problem| Failure::new(CONFIG, format!("{}: {problem}", secret_file_name(file)));
    let secret = if file == Path::new("-") { read_stdin() } else { read_secret(file) };
    let keys = secret.and_then(|secret| parse_keys(secret.text())).map_err(problem)?;
    let agent = client(connection)?;
    let mut response = agent.get("/v1/keys")?;
    for key in &keys {
        let known = response.read::<KeysDocument>()?.keys;
        if !known.contains(&key.id().to_string()) {
            response = agent.post("/v1/keys/add", &request(key))?;
        }
    }
    response.print(connection.client.output, table)?;
    Ok(ExitCode::SUCCESS)
}

fn request(key: &Key) -> AddKeyRequest {
    AddKeyRequest { key: key.to_text().to_string() }
}

fn read_stdin() -> Result<Secret, String> {
    Secret::read(std::io::stdin(), INPUT_BYTES_MAX)
}

fn change(action: &str, id: &str, connection: &ConnectionArgs) -> Result<ExitCode, Failure> {
    // The agent's error would repeat a key that was given in place of its ID.
    if may_be_secret(id) {
        return Err(Failure::new(USAGE, "expected a key ID, as shown by `weft keys list`"));
    }
    let request = KeyIdRequest { id: trim(id).to_owned() };
    let response = client(connection)?.post(&format!("/v1/keys/{action}"), &request)?;
    response.print(connection.client.output, table)?;
    Ok(ExitCode::SUCCESS)
}

fn table(document: &KeysDocument) -> String {
    if document.keys.is_empty() {
        return "no keys: packets are not encrypted\n".to_owned();
    }
    let line = |(index, id): (usize, &String)| {
        let role = if index == 0 {
            format!("  encrypts outgoing packets, {}", document.encryption)
        } else {
            String::new()
        };
        format!("{id}{role}\n")
    };
    document.keys.iter().enumerate().map(line).collect()
}
