//! The same sequences in a strong database, without the commands that it documents as refused.

use std::fmt::Write as _;
use std::ops::Range;

use crate::generate::Command;
use crate::reference::Reference;
use crate::servers::Servers;
use crate::{Outcome, Pair, check_seeds, compare_contents};

/// Fewer than for replicated databases, because every write waits for the disk.
const DEFAULT_SEEDS: Range<u64> = 0..12;

#[test]
fn random_sequences_in_a_strong_database_agree_with_redis() {
    check_seeds(&Servers::start_strong(Reference::Redis7), DEFAULT_SEEDS, run);
}

#[test]
fn streams_in_a_strong_database_agree_with_redis_8() {
    check_seeds(&Servers::start_strong(Reference::Redis8), 0..1, run);
}

/// Runs a sequence with one client on each agent, so that both must see each other's writes at once.
fn run(servers: &Servers, seed: u64, transcript: &mut String) -> Outcome {
    let protocol = if seed % 4 < 2 { "2" } else { "3" };
    let mut agents = [servers.leader, servers.follower];
    agents.rotate_left(usize::from(seed % 2 == 1));
    let connect = |index: usize| Pair::connect(servers, agents[index], protocol);
    let mut clients = [connect(0)?, connect(1)?];
    clients[0].call(&["FLUSHDB"])?;

    let mut is_queueing = [false; 2];
    for batch in servers.reference.sequence(seed) {
        let is_queueing = &mut is_queueing[batch.client];
        for command in &batch.commands {
            // These sequences change many consumer groups, which only here breaks a watch.
            let may_abort = servers.reference == Reference::Redis8 && command.name() == "WATCH";
            if may_abort || is_refused(command, *is_queueing) {
                continue;
            }
            writeln!(transcript, "  client {}: {command}", batch.client)?;
            let reply = clients[batch.client].pipeline(std::slice::from_ref(command))?.remove(0);
            match &*command.name() {
                "MULTI" if reply.is("+OK") => *is_queueing = true,
                "DISCARD" if reply.is("+OK") => *is_queueing = false,
                "EXEC" => *is_queueing = false,
                _ => {}
            }
        }
    }
    compare_contents(&mut connect(1)?, &["0"])
}

fn is_refused(command: &Command, is_queueing: bool) -> bool {
    let has = |test: fn(&str) -> bool| command.0.iter().any(|arg| test(arg));
    match &*command.name() {
        "SELECT" | "MOVE" | "SWAPDB" | "FLUSHALL" => true,
        "KEYS" | "SCAN" | "DBSIZE" | "RANDOMKEY" | "FLUSHDB" => is_queueing,
        "COPY" => has(|arg| arg.eq_ignore_ascii_case("db")),
        "SORT" | "SORT_RO" => has(|arg| arg.contains('*')),
        "EVAL" => has(|arg| arg.contains("SELECT")),
        // The generator can watch all arguments of a command.
        "WATCH" => command.0.len() > 100,
        _ => false,
    }
}
