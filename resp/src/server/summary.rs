//! Describes the databases in a peer's summary as their clients see them, instead of as replicas.

use weft::inspect::Summary;
use weft::status::Finding;

use crate::engine::Stats;

/// `namespaces` is empty until the databases are open.
pub(super) fn annotate(summary: &mut Summary, stats: Stats, namespaces: &[String]) {
    summary.counters.hits += stats.hits;
    summary.counters.misses += stats.misses;
    summary.caches.retain_mut(|cache| {
        let number = namespaces.iter().position(|namespace| *namespace == cache.namespace);
        let Some(database) = number.map(|number| stats.databases[number]) else { return true };
        (cache.entries, cache.bytes) = (database.keys as u64, database.bytes as u64);
        if let Some(max) = stats.max_bytes {
            // The databases share the limit, so each can grow by whatever is free.
            cache.bytes_limit = cache.bytes + max.saturating_sub(stats.used_bytes) as u64;
        }
        cache.hits += database.hits;
        cache.misses += database.misses;
        cache.evictions = database.evicted;
        cache.entries + cache.hits + cache.misses > 0
    });
    let mut findings = stats.findings;
    findings.retain(|own| !summary.findings.iter().any(|other| follows_from(own, other)));
    summary.findings.extend(findings);
}

/// Returns whether `own` reports a difference in `resp-maxmemory` between the same two values that
/// `other` reports for the replicas' limit, which is its default.
fn follows_from(own: &Finding, other: &Finding) -> bool {
    let words = Vec::from_iter(own.message.split('"'));
    let ["resp-maxmemory is ", here, _, there, _] = words[..] else { return false };
    other.message.contains(&format!(" limited to {here} bytes here but {there} "))
}
