//! Decides whether two replies agree, ignoring only what Redis leaves unspecified.

use crate::client::Value;
use crate::generate::Command;
use crate::reference::Reference;

/// How far the servers may disagree on a deadline that each computed from its own clock reading.
const CLOCK_TOLERANCE_SECONDS: u64 = 60;

/// Deadlines from this Unix time on were given explicitly, so they must be exact.
const EXPLICIT_DEADLINE_SECONDS: u64 = 7_000_000_000;

/// Compares the replies of one connection, in order.
pub(crate) struct Comparer {
    pub(crate) reference: Reference,
    /// The commands of the open transaction, which determine how to compare the items of EXEC.
    queued: Vec<Command>,
}

impl Comparer {
    pub(crate) const fn new(reference: Reference) -> Self {
        Self { reference, queued: Vec::new() }
    }

    pub(crate) fn agree(&mut self, command: &Command, redis: &Value, weft: &Value) -> bool {
        if redis.is("+QUEUED") {
            self.queued.push(command.clone());
        } else if command.name() == "MULTI" && redis.is("+OK") {
            self.queued.clear();
        } else if let ("EXEC", Value::Aggregate(_, redis), Value::Aggregate('*', weft)) =
            (&*command.name(), redis, weft)
        {
            let mut items = self.queued.iter().zip(redis.iter().zip(weft));
            return redis.len() == weft.len()
                && items
                    .all(|(command, (redis, weft))| agree(self.reference, command, redis, weft));
        }
        agree(self.reference, command, redis, weft)
    }
}

fn agree(reference: Reference, command: &Command, redis: &Value, weft: &Value) -> bool {
    let name = command.name();
    if let (Some(redis @ 1..), Some(weft @ 1..)) = (redis.integer(), weft.integer()) {
        let per_second = if name.starts_with('P') { 1000 } else { 1 };
        let depends_on_clock = match &*name {
            "TTL" | "PTTL" => true,
            "EXPIRETIME" | "PEXPIRETIME" => {
                redis.unsigned_abs() < EXPLICIT_DEADLINE_SECONDS * per_second
            }
            _ => false,
        };
        if depends_on_clock {
            return redis.abs_diff(weft) <= CLOCK_TOLERANCE_SECONDS * per_second;
        }
    }
    let [redis, weft] = [redis.clone(), weft.clone()].map(|mut reply| {
        reference.reconcile(&name, &mut reply);
        normalize(&name, reply)
    });
    redis == weft
}

fn normalize(name: &str, mut reply: Value) -> Value {
    match (name, &mut reply) {
        ("KEYS" | "HKEYS" | "HVALS" | "SMEMBERS" | "SINTER" | "SUNION" | "SDIFF", all) => {
            sort(all, 1);
        }
        ("HGETALL", all) => sort(all, 2),
        ("SCAN" | "SSCAN", Value::Aggregate(_, page)) => page.iter_mut().for_each(|it| sort(it, 1)),
        ("HSCAN" | "ZSCAN", Value::Aggregate(_, page)) => {
            page.iter_mut().for_each(|it| sort(it, 2))
        }
        ("RANDOMKEY" | "SPOP" | "SRANDMEMBER" | "HRANDFIELD" | "ZRANDMEMBER", all) => {
            keep_shape(all);
        }
        // The test `serialized` compares what the payloads mean.
        ("DUMP", all) => keep_shape(all),
        ("MEMORY", size) if size.integer() > Some(0) => erase(size),
        ("XINFO" | "XPENDING", all) => erase_times_and_nodes(all),
        _ => {}
    }
    reply
}

/// Erases the figures about a stream that depend on the clock or on its representation.
fn erase_times_and_nodes(value: &mut Value) {
    const FIELDS: [&str; 6] =
        ["radix-tree-keys", "radix-tree-nodes", "idle", "inactive", "seen-time", "active-time"];
    let Value::Aggregate(_, items) = value else { return };
    if let [Value::Bulk(_), .., time, count] = &mut items[..]
        && time.integer().and(count.integer()).is_some()
    {
        erase(time);
    }
    let mut follows_field = false;
    for item in items {
        if follows_field {
            erase(item)
        } else {
            erase_times_and_nodes(item)
        }
        follows_field = matches!(item, Value::Bulk(_)) && FIELDS.contains(&&*item.text());
    }
}

fn erase(integer: &mut Value) {
    if let Value::Line(line) = integer {
        line.truncate(1);
    }
}

/// Sorts an aggregate whose items belong together in groups of `width`.
fn sort(value: &mut Value, width: usize) {
    if let Value::Aggregate(_, items) = value {
        let mut groups: Vec<_> = items.chunks(width).collect();
        groups.sort();
        *items = groups.concat();
    }
}

/// Erases strings and doubles, and keeps types, lengths, nulls and errors.
fn keep_shape(value: &mut Value) {
    match value {
        Value::Bulk(bytes) => bytes.clear(),
        Value::Line(line) if line.starts_with(',') => line.truncate(1),
        Value::Line(_) => {}
        Value::Aggregate(_, items) => items.iter_mut().for_each(keep_shape),
    }
}

#[test]
fn comparison_ignores_only_unspecified_differences() {
    let array = |items: &[&str]| {
        Value::Aggregate(
            '*',
            items.iter().map(|item| Value::Bulk(item.as_bytes().into())).collect(),
        )
    };
    let line = |text: &str| Value::Line(text.to_owned());
    let cases = [
        ("KEYS", array(&["a", "b"]), array(&["b", "a"]), true),
        ("LRANGE", array(&["a", "b"]), array(&["b", "a"]), false),
        ("HGETALL", array(&["a", "1", "b", "2"]), array(&["a", "2", "b", "1"]), false),
        ("SPOP", array(&["a"]), array(&["b"]), true),
        ("SPOP", array(&["a"]), array(&[]), false),
        ("SPOP", line("$-1"), line("*-1"), false),
        ("ZSCORE", line(",0.1"), line(",0.10000000000000002"), false),
        ("XINFO", array(&["length", "1"]), array(&["length", "2"]), false),
        ("TTL", line(":1000"), line(":999"), true),
        ("TTL", line(":-1"), line(":-2"), false),
        ("PEXPIRETIME", line(":7000000000000"), line(":7000000000001"), false),
    ];
    for (name, redis, weft, expected) in cases {
        for reference in [Reference::Redis7, Reference::Redis8, Reference::Valkey] {
            let agrees = agree(reference, &Command::new(&[name]), &redis, &weft);
            assert_eq!(agrees, expected, "{reference:?} {name} {redis} {weft}");
        }
    }
}
