//! A client that moves units between two accounts of each type, and often reaches a limit midway.

use std::time::Duration;

use weft::sim::Draw;

use super::super::checkers::Property;
use super::super::cluster::{Cluster, ConnectionId};
use super::super::history::History;
use super::super::millis;
use super::super::value::Value;

const PAUSE_MAX: Duration = millis(60);
const UNITS: usize = 4;

/// The commands that take the unit `#` from the account `$` and add it to another, and that read
/// the balance. The units of sets and lists have names, so only scripts can move them.
const ACCOUNTS: [[&str; 3]; 5] = [
    ["DECR string:$", "INCR string:$", "GET string:$"],
    ["HINCRBY hash:$ n -1", "HINCRBY hash:$ n 1", "HGET hash:$ n"],
    ["ZINCRBY zset:$ -1 n", "ZINCRBY zset:$ 1 n", "ZSCORE zset:$ n"],
    ["SPOP set:$", "SADD set:$ #", "SCARD set:$"],
    ["LPOP list:$", "RPUSH list:$ #", "LLEN list:$"],
];
/// Commands that Redis runs, and that exceed a limit here.
const EXCESSES: [&str; 4] = [
    "SETRANGE padding 40000000 x",
    "SETBIT padding 999999999 1",
    "SRANDMEMBER padding -99999999",
    "EVAL return(string.rep('x',1e9)) 0",
];
const SCRIPT_EXCESSES: [&str; 4] = [
    "string.rep('x', 1e9)",
    "redis.pcall('SADD', ('k'):rep(32001), 'm')",
    "redis.call('SETRANGE', 'padding', 4e7, 'x')",
    "redis.call('SET', ('k'):rep(40000), 1)",
];

pub(in crate::engine::simulation) struct Transfers {
    rng: Draw,
    /// The connection of the transfer in flight, and the number of replies that it awaits.
    pending: Option<(ConnectionId, usize)>,
    next_at: Duration,
    completed: usize,
    interrupted: usize,
}

impl Transfers {
    /// Opens the accounts, if the settings ask for transfers.
    pub(in crate::engine::simulation) fn start(
        cluster: &mut Cluster,
        rng: &mut Draw,
    ) -> Option<Self> {
        let rng = cluster.settings.has_transfers.then(|| rng.fork())?;
        let deposits = ACCOUNTS.iter().flat_map(|[_, add, _]| {
            (0..UNITS).map(|unit| fill(add, unit % 2).replace('#', &unit.to_string()))
        });
        cluster.pipeline(cluster.agents()[0], &deposits.collect::<Vec<_>>());
        Some(Self { rng, pending: None, next_at: Duration::ZERO, completed: 0, interrupted: 0 })
    }

    /// Takes in replies, and starts a transfer if one is due.
    pub(in crate::engine::simulation) fn step(&mut self, cluster: &mut Cluster, is_draining: bool) {
        if let Some((id, awaited)) = &mut self.pending {
            while let Some(reply) = cluster.receive(*id) {
                *awaited -= 1;
                self.completed += usize::from(matches!(reply, Value::Array(_)));
                self.interrupted += usize::from(reply.is_error("EXECABORT"));
            }
            if *awaited > 0 && !cluster.is_closed(*id) {
                return;
            }
            cluster.close(*id);
            self.pending = None;
            self.next_at = cluster.now() + self.rng.time(Duration::ZERO..PAUSE_MAX);
        }
        if !is_draining && cluster.now() >= self.next_at {
            let id = cluster.connect(*self.rng.pick(&cluster.agents()));
            self.pending = Some((id, self.send(cluster, id)));
        }
    }

    /// Sends a transfer, and returns the number of its replies.
    fn send(&mut self, cluster: &mut Cluster, id: ConnectionId) -> usize {
        let ([take, add, _], from) = (self.rng.pick(&ACCOUNTS), usize::from(self.rng.chance(0.5)));
        let (take, add, exceeds) = (fill(take, from), fill(add, 1 - from), self.rng.chance(0.4));
        if add.contains('#') || self.rng.chance(0.3) {
            let call = |command: &str| format!("redis.call('{}')", command.replace(' ', "','"));
            let (take, add) = (call(&take), call(&add).replace("'#'", "unit"));
            let excess = if exceeds { self.rng.pick(&SCRIPT_EXCESSES) } else { "" };
            let source = format!("local unit = {take} if unit then {excess} {add} end");
            cluster.send_args(id, &["EVAL", &source, "0"]);
            return 1;
        }
        let middle = if exceeds { self.rng.pick(&EXCESSES) } else { "PING" };
        let commands = ["MULTI", &take, middle, &add, "EXEC"];
        commands.iter().for_each(|command| cluster.send(id, command));
        commands.len()
    }

    /// Returns a violation unless each pair of accounts still has all its units.
    pub(in crate::engine::simulation) fn check(
        &self,
        cluster: &mut Cluster,
        history: &History,
    ) -> Option<(Property, String)> {
        assert!(self.completed > 0 && self.interrupted > 0, "too few transfers have run");
        // Two leaders can both move one unit.
        if history.was_partitioned {
            return None;
        }
        ACCOUNTS.iter().find_map(|[_, _, read]| {
            let balances = cluster.pipeline(cluster.agents()[0], &[fill(read, 0), fill(read, 1)]);
            let is_conserved = balances.iter().map(Value::number).sum::<i64>() == UNITS as i64;
            (!is_conserved).then(|| (Property::Atomic, format!("{read}: {balances:?}")))
        })
    }
}

fn fill(template: &str, account: usize) -> String {
    template.replace('$', &account.to_string())
}
