//! The servers that Weft is compared with, and every point on which they contradict each other.
//!
//! Weft follows Redis 8.8 for streams and Redis 7.0 otherwise. An exception applies only to the
//! servers that Weft does not follow on that point, so one server still checks it exactly.

use crate::client::Value;
use crate::generate::{self, Batch, Command};
use crate::templates::{FAMILIES, STREAM_FAMILIES};

use self::Reference::{Redis7, Redis8, Valkey};

/// The fields of `XINFO` that describe commands which only Redis 8 has.
const REDIS_8_FIELDS: &[&str] = &[
    "idmp-duration",
    "idmp-maxsize",
    "pids-tracked",
    "iids-tracked",
    "iids-added",
    "iids-duplicates",
    "nacked-count",
];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Reference {
    Redis7,
    Redis8,
    Valkey,
}

impl Reference {
    /// Returns the command that `scripts/install-tools.sh` provides.
    pub(crate) const fn program(self) -> &'static str {
        match self {
            Redis7 => "redis-server",
            Redis8 => "redis-8.8",
            Valkey => "valkey-9.1",
        }
    }

    /// Returns the start of a line of `INFO`.
    pub(crate) const fn version(self) -> &'static str {
        match self {
            Redis7 => "redis_version:7.0.",
            Redis8 => "redis_version:8.8.",
            Valkey => "valkey_version:9.1.",
        }
    }

    /// Returns a seed's commands, changed so that this server's data stays equal to Weft's.
    pub(crate) fn sequence(self, seed: u64) -> Vec<Batch> {
        // Half of the commands are from any family in either case.
        let mut batches =
            generate::sequence(seed, if self == Redis7 { FAMILIES } else { STREAM_FAMILIES });
        let mut is_queueing = [false; 2];
        for Batch { client, commands } in &mut batches {
            for command in std::mem::take(commands) {
                let name = command.name();
                let args = Vec::from_iter(command.0[1..].iter().map(String::as_str));
                match &*name {
                    // Valkey aborts the transaction.
                    "MULTI" | "WATCH" if self == Valkey && is_queueing[*client] => continue,
                    "MULTI" | "EXEC" | "DISCARD" if args.is_empty() => {
                        is_queueing[*client] = name == "MULTI"
                    }
                    _ => {}
                }
                if self == Redis7 {
                    commands.extend(consumer_creations(&name, &args));
                }
                if !self.deviates(&name, &args) {
                    commands.push(command);
                }
            }
        }
        batches
    }

    /// Returns whether this server may accept a command that Weft refuses, or the reverse.
    fn deviates(self, name: &str, args: &[&str]) -> bool {
        let is_integer = |arg: &str| arg.parse::<i64>().is_ok_and(|it| it.to_string() == arg);
        let is_range = |args: &[&str]| match args {
            [start, end, unit] if ["BIT", "BYTE"].contains(&&*unit.to_uppercase()) => {
                is_integer(start) && is_integer(end)
            }
            _ => args.len() <= 2 && args.iter().all(|arg| is_integer(arg)),
        };
        match (self, name, args) {
            // It accepts an ID below a deleted one.
            (Redis7, ..) => name == "XSETID",
            // They check the range before the key, and Valkey needs no end.
            (_, "BITCOUNT", [_, range @ ..]) => range.len() == 1 || !is_range(range),
            (_, "BITPOS", [_, _, range @ ..]) => !is_range(range),
            // They truncate the index to 32 bits.
            (_, "LSET", [_, index, _]) => is_integer(index) && index.parse::<i32>().is_err(),
            // They do not read an empty string as the number zero.
            (_, "SORT" | "SORT_RO", [key, options @ ..]) => {
                let has = |word| options.iter().any(|it| it.eq_ignore_ascii_case(word));
                !has("alpha") && (has("w:*") || !key.starts_with("sort:"))
            }
            // It allows no space before a bound.
            (Valkey, ..) if name.starts_with('Z') => args.contains(&" 1"),
            // It refuses an unknown type.
            (Valkey, "SCAN", _) => args.contains(&"other"),
            _ => false,
        }
    }

    /// Removes from a reply of either side what this server is known to report differently.
    pub(crate) fn reconcile(self, name: &str, reply: &mut Value) {
        let has_scores =
            self != Redis7 && ["Z", "BZ", "EVAL"].iter().any(|it| name.starts_with(it));
        match reply {
            Value::Aggregate(_, items) => {
                let is_disputed = |item: &Value| {
                    matches!(item, Value::Bulk(_)) && self.stream_fields().contains(&&*item.text())
                };
                while name == "XINFO"
                    && let Some(index) = items.iter().position(is_disputed)
                {
                    items.drain(index..index + 2);
                }
                items.iter_mut().for_each(|item| self.reconcile(name, item));
            }
            Value::Bulk(bytes) if has_scores => {
                if let Some(score) = str::from_utf8(bytes).ok().and_then(shortest_score) {
                    *bytes = score.into();
                }
            }
            Value::Bulk(_) => {}
            Value::Line(line) => {
                let score = line.strip_prefix(',').filter(|_| has_scores).and_then(shortest_score);
                if let Some(new) = score.map(|it| format!(",{it}")).or_else(|| self.reword(line)) {
                    *line = new;
                }
            }
        }
    }

    /// Returns the fields of `XINFO` that are not compared. Only Redis 8.8 keeps a group's counters
    /// right when unread entries are removed.
    const fn stream_fields(self) -> &'static [&'static str] {
        match self {
            Redis7 => &["entries-read", "lag", "inactive", "active-time"],
            Redis8 => REDIS_8_FIELDS,
            Valkey => &["entries-read", "lag"],
        }
    }

    /// Returns the common part of an error whose wording differs.
    fn reword(self, line: &str) -> Option<String> {
        let ends: &[&str] = match self {
            Redis7 => &["-ERR Unbalanced"],
            Redis8 => return line.strip_suffix(", with args beginning with: ").map(str::to_owned),
            Valkey => &["-ERR Unbalanced 'xread'", " script: "],
        };
        ends.iter().find_map(|end| Some(line[..line.find(end)? + end.len()].to_owned()))
    }

    /// Returns whether two keyspace events agree. Valkey reports a past deadline as an expiry.
    pub(crate) fn is_same_event(self, own: &Value, weft: &Value) -> bool {
        own == weft
            || self == Valkey && own.to_string().replace("expired", "del") == weft.to_string()
    }
}

/// Redis 7.0 prints 17 digits of a score, and the others only as many as identify it.
fn shortest_score(text: &str) -> Option<String> {
    let score: f64 = text.parse().ok()?;
    (score.fract() != 0.0 || score.abs() >= 1e17).then(|| score.to_string())
}

/// Redis 7.0 creates a consumer only once it receives an entry, so these commands do that first.
fn consumer_creations(name: &str, args: &[&str]) -> Vec<Command> {
    let after = |word| args.splitn(2, move |it| it.eq_ignore_ascii_case(word)).nth(1);
    let (keys, names) = match name {
        "XREADGROUP" => (after("streams").map(|all| &all[..all.len() / 2]), after("group")),
        "XCLAIM" | "XAUTOCLAIM" => (args.get(..1), args.get(1..)),
        _ => (None, None),
    };
    let (Some(keys), Some([group, consumer, ..])) = (keys, names) else { return Vec::new() };
    keys.iter()
        .map(|key| Command::new(&["XGROUP", "CREATECONSUMER", key, group, consumer]))
        .collect()
}
