//! Clients that issue random operations, and reconnect to another agent when theirs goes away.

use std::ops::Range;
use std::time::Duration;

use weft::sim::{Draw, PeerAt};

use super::cluster::{Cluster, ConnectionId};
use super::history::{Action, History, Operation, Outcome};
use super::millis;
use super::value::Value;

/// Creates the keys that the workload expects.
pub(super) const SETUP: &[&str] =
    &["SET counter 0", "RPUSH log start", "MSET group:a 0 group:b 0", "HSET group:c token 0"];
/// The clients contend for a new lock at this interval.
const LOCK_INTERVAL: Duration = millis(100);
/// Long enough that a session can be extended on the other side of a partition that began after it.
pub(super) const SESSION_TTL: Duration = millis(6_000);
/// The longest pause between two operations, during a burst and otherwise. Bursts spend the CPU time
/// of a run where the races are: around faults and changes of leader.
const BURST_PAUSE_MAX: Duration = millis(20);
const PAUSE_MAX: Duration = millis(1_500);

pub(super) struct Client {
    /// Whether this client only reads the counter, through a cache that tracking keeps coherent.
    is_caching: bool,
    cached: Option<Value>,
    connection: Option<(PeerAt, ConnectionId)>,
    pending: Option<Pending>,
    /// The operation that must come next on this connection.
    follow_up: Option<(Action, Vec<String>)>,
    /// The session to extend, and when.
    session: Option<(String, Duration)>,
    next_at: Duration,
    burst_end: Duration,
    rng: Draw,
}

struct Pending {
    action: Action,
    started_at: Duration,
    replies: Vec<Value>,
    expected: usize,
    /// Whether the last command is `WAIT`.
    waits: bool,
}

impl Client {
    pub(super) const fn new(rng: Draw, is_caching: bool) -> Self {
        let (cached, connection, pending, follow_up) = (None, None, None, None);
        let (next_at, burst_end) = (Duration::ZERO, Duration::ZERO);
        Self {
            is_caching,
            cached,
            connection,
            pending,
            follow_up,
            session: None,
            next_at,
            burst_end,
            rng,
        }
    }

    /// Makes the client work at a high rate during a period that begins now.
    pub(super) fn burst(&mut self, period: Range<Duration>) {
        self.next_at =
            self.next_at.min(period.start + self.rng.time(Duration::ZERO..BURST_PAUSE_MAX / 10));
        self.burst_end = period.end;
    }

    /// Returns when the next operation starts, or `None` while one is in flight.
    pub(super) fn next_at(&self) -> Option<Duration> {
        self.pending.is_none().then_some(self.next_at)
    }

    /// Takes in replies, and records the operation that they complete.
    pub(super) fn receive(&mut self, cluster: &mut Cluster, history: &mut History) {
        let Some((agent, id)) = self.connection else { return };
        while let Some(value) = cluster.receive(id) {
            if matches!(value, Value::Push(_)) {
                self.cached = None;
                continue;
            }
            self.pending.as_mut().expect("every reply has a request").replies.push(value);
            if let Some(pending) = self.pending.take_if(|p| p.replies.len() == p.expected) {
                history.operations.push(self.finish(pending, agent, cluster));
            }
        }
        if cluster.is_closed(id) {
            let interrupted = self.pending.take();
            history.operations.extend(interrupted.map(|p| self.finish(p, agent, cluster)));
            (self.connection, self.cached, self.follow_up) = (None, None, None);
        }
    }

    /// Starts an operation, if one is due.
    pub(super) fn act(&mut self, cluster: &mut Cluster, history: &mut History) {
        let now = cluster.now();
        if self.next_at().is_none_or(|at| now < at) {
            return;
        }
        let (agent, id) = *self.connection.get_or_insert_with(|| {
            let agent = *self.rng.pick(&cluster.agents());
            let commands = vec!["HELLO 3".to_owned(), "CLIENT TRACKING ON".to_owned()];
            self.follow_up = self.is_caching.then_some((Action::Other, commands));
            (agent, cluster.connect(agent))
        });
        let (action, commands) = self.follow_up.take().unwrap_or_else(|| self.choose(now));
        let waits = commands.last().is_some_and(|command| command.starts_with("WAIT"));
        let (replies, expected) = (Vec::from_iter(self.cached.clone()), commands.len());
        let pending = Pending { action, started_at: now, replies, expected, waits };
        if self.cached.is_some() {
            history.operations.push(self.finish(pending, agent, cluster));
        } else {
            commands.iter().for_each(|command| cluster.send(id, command));
            self.pending = Some(pending);
        }
    }

    fn choose(&mut self, now: Duration) -> (Action, Vec<String>) {
        let token = format!("{:x}", self.rng.bits());
        if let Some((key, _)) = self.session.take_if(|(_, at)| now >= *at) {
            let command = format!("EXPIRE {key} 3600");
            return (Action::ExtendSession { key }, vec![command]);
        }
        let (action, commands) = match if self.is_caching { 0 } else { self.rng.below(18) } {
            0 => (Action::ReadCounter, "GET counter".to_owned()),
            1..3 => (Action::Increment, "INCR counter".to_owned()),
            3 => (Action::Increment, "INCR counter; WAIT 1 300".to_owned()),
            4 => {
                (Action::Increment, "EVAL return(redis.call('INCR',KEYS[1])) 1 counter".to_owned())
            }
            5 => (Action::WatchCounter, "WATCH counter; GET counter".to_owned()),
            6..8 => {
                let key = format!("lock:{}", now.as_millis() / LOCK_INTERVAL.as_millis());
                let command = format!("SET {key} {token} NX");
                (Action::Lock { key, token }, command)
            }
            8..10 => (Action::Append { token: token.clone() }, format!("RPUSH log {token}")),
            10 => {
                let wait = if self.rng.chance(0.5) { "; WAIT 1 300" } else { "" };
                (Action::Create { key: token.clone() }, format!("SET {token} 1{wait}"))
            }
            11 => (
                Action::WriteGroup,
                format!(
                    "MULTI; SET group:a {token}; HSET group:c token {token}; \
                     SET group:b {token}; EXEC"
                ),
            ),
            12 => (
                Action::ReadGroup,
                "MULTI; GET group:a; GET group:b; HGET group:c token; EXEC".to_owned(),
            ),
            13..15 if self.session.is_none() => {
                let key = format!("session:{token}");
                self.session = Some((key.clone(), now + SESSION_TTL * 2 / 3));
                let ttl = SESSION_TTL.as_secs();
                // Half of the sessions are too large to be packed.
                let value = "2".repeat(if self.rng.chance(0.5) { 1 } else { 5_000 });
                let commands = format!("MULTI; HSET {key} a 1 b {value}; EXPIRE {key} {ttl}; EXEC");
                (Action::StartSession { key }, commands)
            }
            _ => (Action::Other, [self.churn(), self.churn(), self.churn()].join("; ")),
        };
        (action, commands.split("; ").map(str::to_owned).collect())
    }

    /// Returns a change of a collection. The keys are few, so their types and lifetimes collide.
    fn churn(&mut self) -> String {
        let [n, m] = [(); 2].map(|()| self.rng.below(4));
        let key = format!("churn:{}", self.rng.below(4));
        match self.rng.below(20) {
            0..2 => format!("HSET churn:0 f{n} {m} g{m} {n}"),
            2 => format!("HDEL churn:0 f{n} g{m}"),
            3..5 => format!("SADD churn:1 {n} m{m}"),
            5 => "SPOP churn:1".to_owned(),
            6..8 => format!("LPUSH churn:2 {n} {m}"),
            8 => format!("LINSERT churn:2 AFTER {n} {m}"),
            9 => format!("LREM churn:2 1 {n}"),
            10 => "LMOVE churn:2 churn:4 RIGHT LEFT".to_owned(),
            11..13 => format!("ZINCRBY churn:3 {n} m{m}"),
            13 => "ZPOPMIN churn:3".to_owned(),
            14 => format!("DEL {key}"),
            15 => format!("RENAME {key} moved:{n}"),
            16 => format!("COPY {key} moved:{n} REPLACE"),
            17 => format!("PEXPIRE moved:{n} {}", 50 << m),
            18 => format!("PERSIST moved:{n}"),
            _ => format!("SET moved:{n} {m} KEEPTTL"),
        }
    }

    fn finish(&mut self, pending: Pending, agent: PeerAt, cluster: &mut Cluster) -> Operation {
        let Pending { action, started_at, replies, expected, waits } = pending;
        let own = &replies[..replies.len().min(expected - usize::from(waits))];
        let has_error = |prefix: &str| own.iter().any(|reply| reply.is_error(prefix));
        let outcome = match own.last() {
            _ if has_error("ERR contact with the leader was lost") => Outcome::Unknown,
            _ if ["TRYAGAIN", "LOADING", "STALE"].into_iter().any(has_error) => Outcome::Refused,
            // An aborted transaction.
            Some(Value::Null) if action == Action::Increment => Outcome::Refused,
            Some(reply) if own.len() + usize::from(waits) == expected => {
                Outcome::Done(reply.clone())
            }
            _ => Outcome::Disconnected,
        };
        let is_confirmed = waits && matches!(replies.get(expected - 1), Some(Value::Integer(1..)));
        self.follow_up = self.follow_up_for(&action, &outcome);
        match (&action, &outcome, self.connection) {
            (Action::ReadCounter, Outcome::Done(value), _) if self.is_caching => {
                self.cached = Some(value.clone());
            }
            // Moving now and then spreads the clients over the agents that join.
            (_, _, Some((_, id)))
                if self.follow_up.is_none() && !self.is_caching && self.rng.chance(0.1) =>
            {
                cluster.close(id);
            }
            _ => {}
        }
        let ended_at = cluster.now();
        let pause_max = match self.follow_up {
            Some(_) => millis(1) / 10,
            // Reading from the cache costs nothing.
            None if ended_at < self.burst_end || self.cached.is_some() => BURST_PAUSE_MAX,
            None => PAUSE_MAX,
        };
        self.next_at = ended_at + self.rng.time(Duration::from_micros(1)..pause_max);
        Operation { action, agent, started_at, ended_at, outcome, is_confirmed }
    }

    fn follow_up_for(
        &mut self,
        action: &Action,
        outcome: &Outcome,
    ) -> Option<(Action, Vec<String>)> {
        let (action, commands) = match (action, outcome) {
            (Action::Increment, Outcome::Done(_)) if self.rng.chance(0.5) => {
                (Action::ReadCounter, "GET counter".to_owned())
            }
            (Action::Lock { key, .. }, Outcome::Done(_)) => {
                (Action::ReadLock { key: key.clone() }, format!("GET {key}"))
            }
            // Writing the value back loses an increment unless the watch aborts the transaction.
            (Action::WatchCounter, Outcome::Done(Value::Text(value))) => {
                (Action::Increment, format!("MULTI; SET counter {value}; INCR counter; EXEC"))
            }
            (Action::WatchCounter, _) => (Action::Other, "UNWATCH".to_owned()),
            _ => return None,
        };
        Some((action, commands.split("; ").map(str::to_owned).collect()))
    }
}
