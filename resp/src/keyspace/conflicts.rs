//! Reports stream entries that were lost because two leaders used the same IDs.

use weft::text::excerpt;
use weft::{Finding, Severity};

use super::Keyspace;
use super::collection::StreamId;

/// How long the finding outlasts the latest loss, which the log keeps for longer.
const REPORTED_MS: u64 = 60 * 60 * 1_000;
/// Producers in two regions can collide in every millisecond.
const LOG_INTERVAL_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Conflicts {
    count: u64,
    latest: Option<Finding>,
    reported_until: u64,
    next_log_at: u64,
}

impl Keyspace {
    /// Returns the finding for the latest loss, if that was recent.
    pub(crate) fn stream_conflict(&self) -> Option<Finding> {
        self.conflicts.latest.as_ref().filter(|_| self.now < self.conflicts.reported_until).cloned()
    }

    /// Notes that the stream with this collection ID has lost the entry `lost`.
    #[cold]
    pub(super) fn report_conflict(&mut self, db: usize, id: u64, lost: StreamId) {
        let key = self.databases[db].bodies.get(&id).and_then(|body| body.owners.first());
        let Some(key) = key.map(|key| excerpt(&String::from_utf8_lossy(key))) else { return };
        let conflicts = &mut self.conflicts;
        conflicts.count += 1;
        let message = format!(
            "the Redis stream {key} in database {db} has lost entry {lost}, and perhaps later ones \
             of that millisecond, because two leaders used the same IDs (conflict {} on this \
             agent)",
            conflicts.count
        );
        let remedy = "add the lost entries again; write each stream in one region, and set \
                      --resp-min-replicas to stop the smaller side of a partition";
        let finding = Finding::new("redis_stream_conflict", Severity::Warning, message, remedy);
        if self.now >= conflicts.next_log_at {
            conflicts.next_log_at = self.now + LOG_INTERVAL_MS;
            tracing::warn!("{finding}");
        }
        (conflicts.latest, conflicts.reported_until) = (Some(finding), self.now + REPORTED_MS);
    }
}
