//! The entries that the application caches for each row of the database.

use std::ops::Range;

use crate::cache::Versioned;

/// The namespaces: the inner cache, and the outer one whose loader reads it.
pub(super) const CACHES: [&str; 2] = ["users", "pages"];

pub(super) type Row = u64;
/// The number of a row, and the version of it that an entry was made from.
pub(super) type Value = Versioned<Row>;
/// Plus the index of a change that will roll back, the version of its rows within its transaction.
pub(super) const UNCOMMITTED: u64 = 1 << 63;

/// A kind of entry. Each is derived from the previous kind that the run uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Loaded from the database.
    User,
    /// Derived within the inner cache.
    Summary,
    /// Derived in the outer cache.
    Page,
}

impl Kind {
    /// Returns an index into [`CACHES`].
    pub(super) fn cache(self) -> usize {
        usize::from(self == Self::Page)
    }

    pub(super) fn key(self, row: Row) -> String {
        format!("{}{row}", self.prefix(row))
    }

    /// Returns the prefix that the keys of a team share.
    pub(super) fn prefix(self, row: Row) -> String {
        format!("{self:?}/{}/", team_name(row))
    }

    pub(super) fn parse(key: &str) -> Option<(Self, Row)> {
        let row = key.rsplit('/').next()?.parse().ok()?;
        let kind =
            [Self::User, Self::Summary, Self::Page].into_iter().find(|it| it.key(row) == key);
        Some((kind?, row))
    }
}

/// Returns the rows that share a tag, a lease and a prefix with `row`.
pub(super) const fn team(row: Row) -> Range<Row> {
    let first = row / 2 * 2;
    first..first + 2
}

/// Returns the name of that tag and that lease.
pub(super) fn team_name(row: Row) -> String {
    format!("team-{}", team(row).start)
}

/// The calls with which a service invalidates the entries of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    WriteThrough,
    Write,
    WriteCascade,
    Group,
    // These invalidate after the commit.
    Keys,
    Cascade,
    Prefix,
    Tag,
    Revoke,
    // These are mistakes of the application.
    /// Invalidates the keys only before the commit.
    Early,
    /// Invalidates nothing.
    Bypass,
}
