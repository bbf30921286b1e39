//! Differential test against Redis 7.0, Redis 8.8 and Valkey 9.1.
//!
//! Each seed yields a sequence of commands, which two clients send both to Redis and to one of two
//! Weft agents. The replies must agree. So must the keyspace events and the final contents, both as
//! seen through the other agent. The seed also selects the protocol and the agent.
//!
//! `TEST_SEEDS=1000..5000` selects other seeds than the default ones.

mod client;
#[path = "../common/mod.rs"]
pub mod common;
mod compare;
mod generate;
mod reference;
mod serialized;
mod servers;
mod streams;
#[cfg(feature = "strong")]
mod strong;
mod templates;

use std::error::Error;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::ops::Range;

use weft_test_support::seeds::sweep;

use client::{Client, Value};
use compare::Comparer;
use generate::{Command, DATABASES};
use reference::Reference;
use servers::Servers;

const DEFAULT_SEEDS: Range<u64> = 0..120;

/// The test stops after this many failed seeds.
const FAILURES_MAX: usize = 20;

/// The deletion of this key is the last keyspace event of a sequence.
const END_MARKER: &str = "end-of-sequence";

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

#[test]
fn random_sequences_agree_with_redis() {
    check_seeds(&Servers::start(Reference::Redis7), DEFAULT_SEEDS, run);
}

#[test]
fn random_sequences_agree_with_redis_8() {
    check_seeds(&Servers::start(Reference::Redis8), 0..24, run);
}

#[test]
fn random_sequences_agree_with_valkey() {
    check_seeds(&Servers::start(Reference::Valkey), 24..36, run);
}

fn check_seeds(
    servers: &Servers,
    default: Range<u64>,
    run: fn(&Servers, u64, &mut String) -> Outcome,
) {
    let failed: Vec<u64> = sweep(default)
        .filter(|&seed| {
            let mut transcript = String::new();
            let outcome = run(servers, seed, &mut transcript);
            outcome.inspect_err(|error| eprintln!("{transcript}seed {seed}: {error}\n")).is_err()
        })
        .take(FAILURES_MAX)
        .collect();
    assert!(
        failed.is_empty(),
        "Weft differs from {:?} with the seeds {failed:?}",
        servers.reference
    );
}

fn run(servers: &Servers, seed: u64, transcript: &mut String) -> Outcome {
    let (role, agent, other_agent) = match seed % 2 {
        0 => ("leader", servers.leader, servers.follower),
        _ => ("follower", servers.follower, servers.leader),
    };
    let protocol = if seed % 4 < 2 { "2" } else { "3" };
    writeln!(transcript, "RESP{protocol} through the {role}")?;
    let connect = |agent| Pair::connect(servers, agent, protocol);

    let mut control = connect(agent)?;
    control.call(&["FLUSHALL"])?;
    control.wait_for_replica()?;
    let mut subscriber = connect(other_agent)?;
    subscriber.call(&["PSUBSCRIBE", "__key*"])?;

    let mut clients = [connect(agent)?, connect(agent)?];
    for batch in servers.reference.sequence(seed) {
        for command in &batch.commands {
            writeln!(transcript, "  client {}: {command}", batch.client)?;
        }
        clients[batch.client].pipeline(&batch.commands)?;
    }
    control.call(&["SET", END_MARKER, ""])?;
    control.call(&["DEL", END_MARKER])?;
    control.wait_for_replica()?;

    compare_contents(&mut connect(other_agent)?, &DATABASES)
        .map_err(|error| format!("the other agent's contents differ: {error}"))?;
    compare_events(&mut subscriber)
}

fn compare_contents(pair: &mut Pair, databases: &[&str]) -> Outcome {
    for &db in databases {
        let listing = [&["SELECT", db][..], &["DBSIZE"], &["KEYS", "*"]].map(Command::new);
        let keys: Vec<_> = pair.pipeline(&listing)?[2].items().iter().map(Value::text).collect();
        let types: Vec<_> = keys.iter().map(|key| Command::new(&["TYPE", key])).collect();
        let mut reads = Vec::new();
        for (key, kind) in keys.iter().zip(pair.pipeline(&types)?) {
            reads.push(Command::new(&["PEXPIRETIME", key]));
            reads.push(match &*kind.text() {
                "+hash" => Command::new(&["HGETALL", key]),
                "+set" => Command::new(&["SMEMBERS", key]),
                "+list" => Command::new(&["LRANGE", key, "0", "-1"]),
                "+zset" => Command::new(&["ZRANGE", key, "0", "-1", "WITHSCORES"]),
                "+stream" => Command::new(&["XINFO", "STREAM", key, "FULL", "COUNT", "0"]),
                _ => Command::new(&["GET", key]),
            });
        }
        pair.pipeline(&reads)?;
    }
    Ok(())
}

fn compare_events(subscriber: &mut Pair) -> Outcome {
    let last = ["__keyevent@0__:del", END_MARKER].map(|text| Value::Bulk(text.into()));
    let mut recent = Vec::new();
    loop {
        let (redis, weft) = (subscriber.redis.receive()?, subscriber.weft.receive()?);
        if !subscriber.comparer.reference.is_same_event(&redis, &weft) {
            let recent = recent[recent.len().saturating_sub(8)..].join("\n         ");
            let report = format!("after: {recent}\n  Redis: {redis}\n  Weft:  {weft}");
            return Err(format!("keyspace events differ\n  {report}").into());
        }
        if redis.items().ends_with(&last) {
            return Ok(());
        }
        recent.push(redis.to_string());
    }
}

/// A connection to Redis and one to Weft, which get the same commands.
struct Pair {
    redis: Client,
    weft: Client,
    comparer: Comparer,
}

impl Pair {
    fn connect(servers: &Servers, weft: SocketAddr, protocol: &str) -> Outcome<Self> {
        let (mut redis, mut weft) = (Client::connect(servers.redis)?, Client::connect(weft)?);
        redis.call(&["HELLO", protocol])?;
        weft.call(&["HELLO", protocol])?;
        Ok(Self { redis, weft, comparer: Comparer::new(servers.reference) })
    }

    /// Runs `commands` on both servers and returns Redis' replies, if Weft's agree.
    fn pipeline(&mut self, commands: &[Command]) -> Outcome<Vec<Value>> {
        self.redis.send(commands)?;
        self.weft.send(commands)?;
        let compare = |command| {
            let redis = self.redis.receive()?;
            let weft = self.weft.receive().map_err(|error| format!("{command}: {error}"))?;
            if !self.comparer.agree(command, &redis, &weft) {
                return Err(format!("{command}\n  Redis: {redis}\n  Weft:  {weft}").into());
            }
            Ok(redis)
        };
        commands.iter().map(compare).collect()
    }

    fn call(&mut self, args: &[&str]) -> Outcome<Value> {
        Ok(self.pipeline(&[Command::new(args)])?.remove(0))
    }

    /// Waits until the other agent has this connection's writes, and so all earlier ones.
    fn wait_for_replica(&mut self) -> Outcome {
        let reply = self.weft.call(&["WAIT", "1", "20000"])?;
        if reply.is(":1") { Ok(()) } else { Err(format!("WAIT replied {reply}").into()) }
    }
}
