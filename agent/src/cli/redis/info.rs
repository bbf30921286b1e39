//! A server's reply to `INFO`.

use std::collections::BTreeSet;

pub(super) struct Info(pub(super) String);

impl Info {
    pub(super) fn get(&self, field: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))
    }

    pub(super) fn number(&self, field: &str) -> Option<i64> {
        self.get(field)?.parse().ok()
    }

    pub(super) fn is_agent(&self) -> bool {
        self.get("weft_version").is_some()
    }

    /// Returns whether streams count their entries, as they do from Redis 7 on.
    pub(super) fn has_stream_counters(&self) -> bool {
        let major = self.get("redis_version").and_then(|it| it.split('.').next()?.parse().ok());
        major >= Some(7_u32)
    }

    /// Returns the databases that have keys, or `None` if the server does not say.
    pub(super) fn databases(&self) -> Option<BTreeSet<i64>> {
        let number = |line: &str| line.strip_prefix("db")?.split_once(':')?.0.parse().ok();
        let all = BTreeSet::from_iter(self.0.lines().filter_map(number));
        (!all.is_empty() || self.0.contains("# Keyspace")).then_some(all)
    }

    /// Returns whether any hash of a database has a field with a TTL, if the server counts them.
    pub(super) fn has_field_ttls(&self, db: i64) -> Option<bool> {
        let mut counts =
            self.get(&format!("db{db}"))?.split(',').filter_map(|it| it.split_once('='));
        let (_, count) =
            counts.find(|it| matches!(it.0, "subexpiry" | "keys_with_volatile_items"))?;
        Some(count != "0")
    }

    /// Returns the memory limit in effect, if there is one.
    pub(super) fn limit(&self) -> Option<i64> {
        self.number("weft_maxmemory").or_else(|| self.number("maxmemory")).filter(|&it| it > 0)
    }

    pub(super) fn used(&self) -> i64 {
        self.number("used_memory").unwrap_or(0)
    }

    /// Returns whether a database is strong, and so outside the memory limit.
    pub(super) fn is_strong(&self, db: i64) -> bool {
        self.get("weft_strong_databases")
            .is_some_and(|all| all.split(' ').any(|it| it.parse() == Ok(db)))
    }
}
