//! Command categories, which a users file names as `+@read` or `-@dangerous`.

use serde::{Deserialize, Serialize};

/// A set of command categories. The bits are part of the format of forwarded requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Categories(u32);

impl Categories {
    pub(crate) const NONE: Self = Self(0);
    pub(crate) const KEYSPACE: Self = Self(1 << 0);
    pub(crate) const READ: Self = Self(1 << 1);
    pub(crate) const WRITE: Self = Self(1 << 2);
    pub(crate) const SET: Self = Self(1 << 3);
    pub(crate) const SORTEDSET: Self = Self(1 << 4);
    pub(crate) const LIST: Self = Self(1 << 5);
    pub(crate) const HASH: Self = Self(1 << 6);
    pub(crate) const STRING: Self = Self(1 << 7);
    pub(crate) const BITMAP: Self = Self(1 << 8);
    pub(crate) const HYPERLOGLOG: Self = Self(1 << 9);
    pub(crate) const GEO: Self = Self(1 << 10);
    pub(crate) const STREAM: Self = Self(1 << 11);
    pub(crate) const PUBSUB: Self = Self(1 << 12);
    pub(crate) const ADMIN: Self = Self(1 << 13);
    pub(crate) const FAST: Self = Self(1 << 14);
    pub(crate) const SLOW: Self = Self(1 << 15);
    pub(crate) const BLOCKING: Self = Self(1 << 16);
    pub(crate) const DANGEROUS: Self = Self(1 << 17);
    pub(crate) const CONNECTION: Self = Self(1 << 18);
    pub(crate) const TRANSACTION: Self = Self(1 << 19);
    pub(crate) const SCRIPTING: Self = Self(1 << 20);

    /// Every category of Redis, including those without commands here, so that its ACL files load.
    pub(crate) const NAMED: [(&str, Self); 21] = [
        ("keyspace", Self::KEYSPACE),
        ("read", Self::READ),
        ("write", Self::WRITE),
        ("set", Self::SET),
        ("sortedset", Self::SORTEDSET),
        ("list", Self::LIST),
        ("hash", Self::HASH),
        ("string", Self::STRING),
        ("bitmap", Self::BITMAP),
        ("hyperloglog", Self::HYPERLOGLOG),
        ("geo", Self::GEO),
        ("stream", Self::STREAM),
        ("pubsub", Self::PUBSUB),
        ("admin", Self::ADMIN),
        ("fast", Self::FAST),
        ("slow", Self::SLOW),
        ("blocking", Self::BLOCKING),
        ("dangerous", Self::DANGEROUS),
        ("connection", Self::CONNECTION),
        ("transaction", Self::TRANSACTION),
        ("scripting", Self::SCRIPTING),
    ];

    /// Looks up a category, ignoring case.
    pub(crate) fn from_name(name: &[u8]) -> Option<Self> {
        let found =
            Self::NAMED.iter().find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
        found.map(|&(_, category)| category)
    }

    /// Returns the union of two sets.
    pub(crate) const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(crate) const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the names of the categories in this set, without the `@`.
    pub(crate) fn names(self) -> impl Iterator<Item = &'static str> {
        Self::NAMED.into_iter().filter(move |&(_, one)| self.contains(one)).map(|(name, _)| name)
    }
}
