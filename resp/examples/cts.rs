//! Runs the Redis compatibility test suite against one or more servers, and prints each score.
//!
//! ```text
//! cargo run -p weft-resp --example cts -- cts.json 127.0.0.1:6380 127.0.0.1:6381
//! ```
//!
//! **Every case starts with `FLUSHALL`.** The suite is the file `cts.json` of
//! <https://github.com/tair-opensource/resp-compatibility> (MIT licence, by tair-opensource). The
//! runner takes its cases for a standalone Redis 7.0. It exits with 1 if a case fails for any other
//! reason than a command that the server does not have, and with 2 if it cannot run.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::ExitCode;
use std::time::Duration;

use redis_protocol::resp2::decode::decode;
use redis_protocol::resp2::types::OwnedFrame;
use serde::Deserialize;
use serde_json::{Value, json};

const REDIS_VERSION: [u32; 3] = [7, 0, 0];
/// Longer than the blocking timeouts in the suite, and than an agent's wait for a leader.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[derive(Deserialize)]
struct Case {
    name: String,
    #[serde(rename = "command")]
    commands: Vec<String>,
    #[serde(rename = "result")]
    replies: Vec<Value>,
    since: String,
    tags: Option<String>,
    #[serde(default)]
    skipped: bool,
    #[serde(default, rename = "command_binary")]
    has_escapes: bool,
    #[serde(default, rename = "sort_result")]
    ignores_order: bool,
}

enum Outcome {
    Passed,
    Failed(String),
    /// The server does not know this command or subcommand.
    Unsupported(String),
}

fn main() -> ExitCode {
    match run() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(2)
        }
    }
}

/// Returns whether every server passed all the cases that it supports.
fn run() -> Result<bool> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let Some((path, addresses @ [_, ..])) = args.split_first() else {
        return Err("usage: cts FILE HOST:PORT... (deletes all data on these servers)".into());
    };
    let file = std::fs::read(path).map_err(|error| format!("cannot read {path}: {error}"))?;
    let mut cases: Vec<Case> =
        serde_json::from_slice(&file).map_err(|error| format!("cannot parse {path}: {error}"))?;
    cases.retain(Case::applies);
    if cases.is_empty() {
        return Err(format!("{path} has no cases for a standalone Redis 7.0").into());
    }
    let mut has_passed = true;
    for address in addresses {
        has_passed &= score(&cases, address).map_err(|error| format!("{address}: {error}"))?;
    }
    Ok(has_passed)
}

fn score(cases: &[Case], address: &str) -> Result<bool> {
    let (mut passed, mut failed) = (0, 0);
    let mut unsupported = BTreeMap::<String, usize>::new();
    for case in cases {
        let mut connection = Connection::open(address)?;
        let reply = connection.call(&split("FLUSHALL", false)?)?;
        if reply != "OK" {
            return Err(format!("FLUSHALL replied {reply}").into());
        }
        match case.run(&mut connection).unwrap_or_else(|error| Outcome::Failed(error.to_string())) {
            Outcome::Passed => passed += 1,
            Outcome::Unsupported(command) => *unsupported.entry(command).or_default() += 1,
            Outcome::Failed(reason) => {
                failed += 1;
                println!("{address}: FAILED {}: {reason}", case.name);
            }
        }
    }
    let (total, left_out) = (cases.len(), unsupported.values().sum::<usize>());
    println!("{address}: {passed} of {total} passed, {failed} failed, {left_out} unsupported");
    if left_out > 0 {
        let counts: Vec<_> =
            unsupported.iter().map(|(command, cases)| format!("{command} ({cases})")).collect();
        println!("{address}: cases by first unsupported command: {}", counts.join(", "));
    }
    Ok(failed == 0)
}

impl Case {
    fn applies(&self) -> bool {
        let since = self.since.split('.').map(|part| part.parse().unwrap_or(0));
        !self.skipped && self.tags.as_deref() != Some("cluster") && since.le(REDIS_VERSION)
    }

    fn run(&self, connection: &mut Connection) -> Result<Outcome> {
        // Some cases list more replies than commands, but none may list fewer.
        for (index, command) in self.commands.iter().enumerate() {
            let mut expected = self.replies.get(index).ok_or("the case lacks a reply")?.clone();
            let mut actual = connection.call(&split(command, self.has_escapes)?)?;
            let error = actual["error"].as_str().unwrap_or_default();
            let unknown = ["ERR unknown command", "ERR unknown subcommand"];
            if let Some(depth) = unknown.iter().position(|prefix| error.starts_with(prefix)) {
                let words: Vec<_> = command.split(' ').take(depth + 1).collect();
                return Ok(Outcome::Unsupported(words.join(" ").to_uppercase()));
            }
            if self.ignores_order {
                sort(&mut expected);
                sort(&mut actual);
            }
            if actual != expected {
                return Ok(Outcome::Failed(format!("`{command}` gave {actual}, not {expected}")));
            }
        }
        Ok(Outcome::Passed)
    }
}

/// Sorts the innermost arrays, which leaves a cursor in front of its elements.
fn sort(value: &mut Value) {
    match value {
        Value::Array(items) if items.iter().any(Value::is_array) => items.iter_mut().for_each(sort),
        Value::Array(items) => items.sort_by_key(Value::to_string),
        _ => {}
    }
}

/// Splits a command at the spaces outside double quotes.
fn split(command: &str, has_escapes: bool) -> Result<Vec<Vec<u8>>> {
    let (mut args, mut arg, mut is_quoted) = (Vec::new(), Vec::new(), false);
    let mut bytes = command.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_quoted = !is_quoted,
            b' ' if !is_quoted => args.push(std::mem::take(&mut arg)),
            b'\\' if has_escapes => match bytes.next().ok_or("incomplete escape")? {
                b'x' => arg.extend(hex::decode(bytes.by_ref().take(2).collect::<Vec<_>>())?),
                b'a' => arg.push(0x07),
                b'b' => arg.push(0x08),
                b'n' => arg.push(b'\n'),
                b'r' => arg.push(b'\r'),
                b't' => arg.push(b'\t'),
                other => arg.push(other),
            },
            _ => arg.push(byte),
        }
    }
    args.push(arg);
    Ok(args)
}

/// A plain RESP2 connection. Client libraries send a handshake and reinterpret some replies.
struct Connection {
    stream: TcpStream,
    input: Vec<u8>,
}

impl Connection {
    fn open(address: &str) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
        Ok(Self { stream, input: Vec::new() })
    }

    fn call(&mut self, args: &[Vec<u8>]) -> Result<Value> {
        self.stream.write_all(&redis::pack_command(args))?;
        loop {
            if let Some((frame, len)) = decode(&self.input)? {
                self.input.drain(..len);
                return Ok(to_json(frame));
            }
            let mut chunk = [0; 4096];
            match self.stream.read(&mut chunk)? {
                0 => return Err("the server closed the connection".into()),
                len => self.input.extend_from_slice(&chunk[..len]),
            }
        }
    }
}

/// Converts a reply to the suite's notation. An error becomes an object, which no case expects.
fn to_json(frame: OwnedFrame) -> Value {
    match frame {
        OwnedFrame::SimpleString(bytes) | OwnedFrame::BulkString(bytes) => {
            String::from_utf8_lossy(&bytes).into()
        }
        OwnedFrame::Error(text) => json!({ "error": text }),
        OwnedFrame::Integer(number) => number.into(),
        OwnedFrame::Array(frames) => frames.into_iter().map(to_json).collect(),
        OwnedFrame::Null => Value::Null,
    }
}
