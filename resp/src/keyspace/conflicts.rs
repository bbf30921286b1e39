//! Reports the elements that were lost in a conflict between two leaders, and the memory that it
//! costs to prepare for one.

use weft::status::{Finding, Severity, code};
use weft::text::excerpt;

use super::Keyspace;
use super::collection::StreamId;
use super::database::Database;

/// How long the finding outlasts the latest loss, which the log keeps for longer.
const REPORTED_MS: u64 = 60 * 60 * 1_000;
/// Producers in two regions can collide in every millisecond.
const LOG_INTERVAL_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct Conflicts {
    count: u64,
    /// The latest finding of each kind, and until when it is reported.
    stream: Option<(Finding, u64)>,
    lone_start: Option<(Finding, u64)>,
    next_log_at: u64,
    /// Whether half or more of the agents are missing, and their return would allow packing.
    awaits_majority: bool,
    /// The finding for edits that have filled the memory since then.
    unpacked: Option<Finding>,
}

impl Keyspace {
    /// Returns the findings for recent losses.
    pub(crate) fn conflicts(&self) -> impl Iterator<Item = Finding> {
        let all = self.conflicts.stream.iter().chain(&self.conflicts.lone_start);
        let recent = all.filter(|&&(_, until)| self.now < until).map(|(finding, _)| finding);
        recent.chain(&self.conflicts.unpacked).cloned()
    }

    /// Sets whether only the absence of a majority keeps edited collections from being packed.
    pub(crate) fn set_awaits_majority(&mut self, awaits_majority: bool) {
        self.conflicts.awaits_majority = awaits_majority;
        self.conflicts.unpacked.take_if(|_| !awaits_majority);
    }

    /// Notes that the memory is full, and that nothing more can be packed.
    pub(super) fn report_unpacked(&mut self) {
        let has_edits = |it: &Database| it.loose.last().is_some_and(|&(has_base, _)| has_base);
        if self.conflicts.awaits_majority
            && self.conflicts.unpacked.is_none()
            && self.databases.iter().any(has_edits)
        {
            let finding = Finding::new(
                code::REDIS_UNPACKED,
                Severity::Warning,
                "Redis keys are evicted, or writes get -OOM, sooner than usual: edits of small \
                 collections take extra memory while half or more of the agents are missing",
                "restart the missing agents under their names, or make room with `CONFIG SET \
                 maxmemory`; run three agents, so that one crash leaves a majority",
            );
            tracing::warn!("{finding}");
            self.conflicts.unpacked = Some(finding);
        }
    }

    /// Notes that this agent may have lost other agents' changes while it was alone.
    pub(super) fn report_lone_start(&mut self, message: String) {
        let remedy = "write the affected keys again, and set --min-members so that an agent does \
                      not serve alone";
        let finding = Finding::new(code::REDIS_LONE_START, Severity::Warning, message, remedy);
        tracing::warn!("{finding}");
        self.conflicts.lone_start = Some((finding, self.now + REPORTED_MS));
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
        let finding = Finding::new(code::REDIS_STREAM_CONFLICT, Severity::Warning, message, remedy);
        if self.now >= conflicts.next_log_at {
            conflicts.next_log_at = self.now + LOG_INTERVAL_MS;
            tracing::warn!("{finding}");
        }
        conflicts.stream = Some((finding, self.now + REPORTED_MS));
    }
}
