//! Server settings and limits.

use std::fmt::{self, Write};
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::acl::Users;

/// The number of databases, which SELECT numbers from 0.
pub const DATABASES: usize = 16;

const MIB: usize = 1024 * 1024;
pub(crate) const REQUEST_BYTES_DEFAULT: usize = 32 * MIB;
pub(crate) const OUTPUT_BYTES_DEFAULT: usize = 64 * MIB;
pub(crate) const SCRIPT_MEMORY_BYTES_DEFAULT: usize = 64 * MIB;

/// Settings of a server. Start from [`Config::default`] and change fields.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The users that may connect. By default no password is needed.
    pub users: Users,
    /// The maximum number of connections; further ones get an error. Defaults to 10,000.
    pub max_clients: usize,
    /// The maximum size of one request, and so of a value. A larger request gets a protocol error,
    /// which closes its connection. Defaults to 32 MiB.
    pub max_request_bytes: usize,
    /// The maximum size of one client's unsent replies and messages. Defaults to 64 MiB.
    ///
    /// Unless it is lowered, one reply may exceed it by the size of the stored data, up to half of
    /// [`Config::max_buffer_bytes`].
    pub max_output_bytes: usize,
    /// The maximum size of all clients' input and output buffers together. Defaults to 512 MiB.
    pub max_buffer_bytes: usize,
    /// The maximum number of keys that client tracking remembers. A full table invalidates the keys
    /// that it forgets. Defaults to 1,000,000.
    pub max_tracked_keys: usize,
    /// The size of the data, in bytes, above which [`Config::eviction`] applies. By default only
    /// each database's own limit applies.
    pub max_memory: Option<usize>,
    /// The behaviour when the data exceeds [`Config::max_memory`]. By default writes fail.
    pub eviction: Eviction,
    /// How far this replica may lag before the server refuses reads and flushes its clients'
    /// caches. Unbounded by default, which keeps reads available during a partition.
    pub max_staleness: Option<Duration>,
    /// The number of other agents that must be reachable for a write to be accepted. Use it to stop
    /// writes on the small side of a partition. Defaults to 0.
    pub min_replicas_to_write: usize,
    /// The keyspace events to publish. None by default.
    pub keyspace_events: Events,
    /// The processor time after which a Lua script is stopped and rolled back. Other clients of the
    /// agent wait while a script runs. Defaults to one second.
    pub script_timeout: Duration,
    /// The maximum memory of the Lua interpreter. Defaults to 64 MiB.
    ///
    /// Unless it is lowered, the data that a script reads may exceed it by as much as a reply may
    /// exceed [`Config::max_output_bytes`].
    pub script_memory_bytes: usize,
    /// Whether each database is strong. None is by default.
    ///
    /// A strong database is stored by the mesh's Raft group, and its commands are linearizable even
    /// in a partition. This needs the feature `strong`, and the same setting on every server. The
    /// settings for memory, staleness, replicas and keyspace events do not apply to it.
    pub strong_databases: [bool; DATABASES],
    /// The execution time from which `SLOWLOG` records a command. Defaults to 10 ms.
    pub slow_log_threshold: Option<Duration>,
    /// The number of commands that `SLOWLOG` keeps. Defaults to 128.
    pub slow_log_len: usize,
}

impl Config {
    /// Returns whether two databases differ and one of them is strong.
    pub(crate) const fn separates(&self, first: usize, second: usize) -> bool {
        first != second && (self.strong_databases[first] || self.strong_databases[second])
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            users: Users::default(),
            max_clients: 10_000,
            max_request_bytes: REQUEST_BYTES_DEFAULT,
            max_output_bytes: OUTPUT_BYTES_DEFAULT,
            max_buffer_bytes: 512 * MIB,
            max_tracked_keys: 1_000_000,
            max_memory: None,
            eviction: Eviction::default(),
            max_staleness: None,
            min_replicas_to_write: 0,
            keyspace_events: Events::default(),
            script_timeout: Duration::from_secs(1),
            script_memory_bytes: SCRIPT_MEMORY_BYTES_DEFAULT,
            strong_databases: [false; DATABASES],
            slow_log_threshold: Some(Duration::from_millis(10)),
            slow_log_len: 128,
        }
    }
}

/// A set of database numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DatabaseSet(u16);

const _: () = assert!(DATABASES <= u16::BITS as usize);

impl DatabaseSet {
    pub(crate) fn of(is_member: impl Fn(usize) -> bool) -> Self {
        Self((0..DATABASES).fold(0, |bits, db| bits | u16::from(is_member(db)) << db))
    }

    pub(crate) const fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(crate) const fn insert(&mut self, db: usize) {
        self.0 |= 1 << db;
    }

    pub(crate) const fn contains(self, db: usize) -> bool {
        self.0 & 1 << db != 0
    }
}

/// An invalid [`Eviction`] or [`Events`] value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ParseSettingError(&'static str);

/// The eviction policy. Parses from, and displays as, a value of Redis' `maxmemory-policy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Eviction {
    /// `noeviction`: commands that add data fail with `-OOM`.
    #[default]
    NoEviction,
    /// `allkeys-lru`: evicts the least recently used keys.
    AllKeysLru,
    /// `volatile-lru`: evicts the least recently used keys that have a TTL.
    VolatileLru,
}

impl Eviction {
    /// Returns the policy that evicts only the keys that both policies evict.
    pub(crate) const fn within(self, other: Self) -> Self {
        match (self, other) {
            (Self::AllKeysLru, _) | (_, Self::NoEviction) => other,
            _ => self,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::NoEviction => "noeviction",
            Self::AllKeysLru => "allkeys-lru",
            Self::VolatileLru => "volatile-lru",
        }
    }
}

impl FromStr for Eviction {
    type Err = ParseSettingError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Self::NoEviction, Self::AllKeysLru, Self::VolatileLru]
            .into_iter()
            .find(|policy| policy.name().eq_ignore_ascii_case(text))
            .ok_or(ParseSettingError(
                "unsupported eviction policy; use noeviction, allkeys-lru or volatile-lru",
            ))
    }
}

impl fmt::Display for Eviction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A set of keyspace event classes and channels. Parses from, and displays as, a value of Redis'
/// `notify-keyspace-events`, such as `KEA`.
///
/// The class `d` (modules) is accepted, and has no events. The class `m` (key misses) is refused,
/// because only the leader publishes events and reads do not reach it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Events(u16);

impl Events {
    /// `K`: publishes the event's name on `__keyspace@DB__:KEY`.
    pub const KEYSPACE: Self = Self(1);
    /// `E`: publishes the key on `__keyevent@DB__:EVENT`.
    pub const KEYEVENT: Self = Self(1 << 1);
    /// `g`: commands for any type, such as DEL, EXPIRE and RENAME.
    pub const GENERIC: Self = Self(1 << 2);
    /// `$`: string commands.
    pub const STRING: Self = Self(1 << 3);
    /// `l`: list commands.
    pub const LIST: Self = Self(1 << 4);
    /// `s`: set commands.
    pub const SET: Self = Self(1 << 5);
    /// `h`: hash commands.
    pub const HASH: Self = Self(1 << 6);
    /// `z`: sorted set commands.
    pub const ZSET: Self = Self(1 << 7);
    /// `x`: expired keys.
    pub const EXPIRED: Self = Self(1 << 8);
    /// `e`: evicted keys.
    pub const EVICTED: Self = Self(1 << 9);
    /// `t`: stream commands.
    pub const STREAM: Self = Self(1 << 10);
    const MODULE: Self = Self(1 << 11);
    /// `n`: new keys. `A` does not include this class.
    pub const NEW: Self = Self(1 << 12);
    /// `A`: the classes from `GENERIC` to `MODULE`.
    const ALL: Self = Self(Self::NEW.0 - Self::GENERIC.0);

    /// In the order in which Redis prints them.
    const LETTERS: [(char, Self); 14] = [
        ('A', Self::ALL),
        ('g', Self::GENERIC),
        ('$', Self::STRING),
        ('l', Self::LIST),
        ('s', Self::SET),
        ('h', Self::HASH),
        ('z', Self::ZSET),
        ('x', Self::EXPIRED),
        ('e', Self::EVICTED),
        ('t', Self::STREAM),
        ('d', Self::MODULE),
        ('n', Self::NEW),
        ('K', Self::KEYSPACE),
        ('E', Self::KEYEVENT),
    ];

    /// Returns whether this set includes all of `other`.
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

impl FromStr for Events {
    type Err = ParseSettingError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.chars().try_fold(Self::default(), |events, letter| {
            let (_, added) = Self::LETTERS
                .iter()
                .find(|(known, _)| *known == letter)
                .ok_or(ParseSettingError("Invalid event class character. Use 'Ag$lshzxeKEtdn'."))?;
            Ok(Self(events.0 | added.0))
        })
    }
}

impl fmt::Display for Events {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut remaining = *self;
        for (letter, events) in Self::LETTERS {
            if remaining.contains(events) {
                f.write_char(letter)?;
                remaining.0 &= !events.0;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_display_in_canonical_order() {
        for (text, expected) in
            [("", ""), ("KEA", "AKE"), ("Egxx", "gxE"), ("dtexzhsl$g", "A"), ("nAK", "AnK")]
        {
            assert_eq!(text.parse::<Events>().unwrap().to_string(), expected);
        }
        let all: Events = "A".parse().unwrap();
        assert!(all.contains(Events::EVICTED) && !all.contains(Events::NEW));
        assert!("Km".parse::<Events>().is_err());
    }

    #[test]
    fn eviction_parses_only_supported_policies() {
        for policy in [Eviction::NoEviction, Eviction::AllKeysLru, Eviction::VolatileLru] {
            assert_eq!(policy.to_string().to_uppercase().parse(), Ok(policy));
        }
        assert!("allkeys-lfu".parse::<Eviction>().unwrap_err().to_string().contains("allkeys-lru"));
    }
}
