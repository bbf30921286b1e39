//! Keeps the causal context small, and reports the limits that it reaches.
//!
//! A periodic sweep of storage finds the writers that have no value left. It only selects what to
//! prune: the [floor](crate::replicated::floor) keeps any choice from undoing a deletion.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_proto::id::Origin;
use weft_proto::node::Node;
use weft_proto::time::{Instant, Now};

use super::Replica;
use crate::bugs::Bug;
use crate::finding::{Finding, Severity, code};
use crate::replicated::floor::{Floor, Retention};
use crate::replicated::write_time::{ORDINARY_VERSION_MIN, VERSION_SHIFT};
use crate::tree::CollectTree as _;

/// The number of sweeps within the retention age, which gives one every ten minutes.
const SWEEPS_PER_AGE: u32 = 144;
/// The entries that one step of a sweep visits, as many as one of expiry, and the pause after it.
const ENTRIES_PER_STEP: usize = 4_096;
const STEP_INTERVAL: Duration = Duration::from_millis(20);
/// Sweeps begin once the context has this fraction of the retained writers.
const SWEPT_FROM_DIVISOR: usize = 8;
/// This multiple of the retained writers is reported.
const EXCESS_FACTOR: usize = 4;
/// The number of shares of one value that is reported. Reading the value decodes them all.
const SHARES_REPORTED: usize = 1_024;

#[derive(Debug, Default)]
pub(in crate::replicated) struct Pruning {
    pub(in crate::replicated) retention: Retention,
    sweep: Option<Sweep>,
    /// When the next sweep or step is due.
    next_at: Instant,
    reached: Reached,
}

#[derive(Debug, Default)]
struct Sweep {
    next_hash: u64,
    /// The writers of the entries so far.
    writers: BTreeSet<Origin>,
    shares_max: usize,
}

/// The limits that are currently reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Reached {
    is_full: bool,
    is_pruned_early: bool,
    has_excess: bool,
    has_many_shares: bool,
}

impl Pruning {
    /// Returns when the current sweep continues.
    pub(super) fn next_step_at(&self) -> Option<Instant> {
        self.sweep.as_ref().map(|_| self.next_at)
    }

    pub(super) fn findings(&self, name: &str) -> impl Iterator<Item = Finding> {
        let Reached { is_full, is_pruned_early, has_excess, has_many_shares } = self.reached;
        let findings = [
            (
                is_full,
                code::REPLICA_CONTEXT_FULL,
                Severity::Warning,
                "is near the limit of its causal context, beyond which an outdated replica can \
                 bring deleted values back",
                "check that anti-entropy completes, and start outdated replicas without their \
                 snapshots",
            ),
            (
                has_excess,
                code::REPLICA_WRITERS,
                Severity::Info,
                "remembers more departed writers than it can prune yet, which slows down joining",
                "write from fewer short-lived processes, and check the peers' wall clocks",
            ),
            (
                is_pruned_early && !has_excess,
                code::REPLICA_WRITERS,
                Severity::Info,
                "has so many departed writers that a replica's values can become doubtful after \
                 an absence of less than a day",
                "write from fewer short-lived processes",
            ),
            (
                has_many_shares,
                code::REPLICA_SHARES,
                Severity::Warning,
                "has a value with the separate contributions of 1,024 or more processes, which \
                 slows down its reads",
                "give the peers stable names, and reset the value",
            ),
        ];
        findings.into_iter().filter(|it| it.0).map(move |(_, code, severity, text, remedy)| {
            Finding::new(code, severity, format!("namespace {name} {text}"), remedy)
        })
    }
}

impl Replica {
    /// Drops the ended streams that never wrote to the namespace.
    pub(super) fn drop_bystanders(&mut self, node: &Node) {
        let has_writes = self.highest_version > 0;
        self.context.retain_bystanders(has_writes, |origin| node.tracks(origin));
        self.report(Reached { is_full: self.context.is_nearly_full(), ..self.pruning.reached });
    }

    /// Starts or continues a sweep, if that is due.
    pub(super) fn drive_pruning(&mut self, node: &Node, now: Now) {
        let is_ready = self.lifecycle.is_synced() && !self.may_lack_values();
        let Pruning { retention, sweep, next_at, reached } = &mut self.pruning;
        let is_needed = self.context.writer_count() > retention.writers / SWEPT_FROM_DIVISOR
            || self.shared.is_merged && self.shared.storage.len() >= SHARES_REPORTED
            || sweep.is_some()
            || *reached != Reached::default();
        if now.at < *next_at || !is_needed || !is_ready {
            return;
        }
        let (mut current, mut visited) = (sweep.take().unwrap_or_default(), 0);
        let mut is_complete = true;
        self.shared.storage.walk(
            (current.next_hash, u64::MAX),
            now.at.as_nanos(),
            |hash, bucket| {
                current.writers.extend(bucket.iter().map(|entry| entry.stamp.origin));
                (current.next_hash, current.shares_max) =
                    (hash, current.shares_max.max(bucket.len()));
                is_complete = visited < ENTRIES_PER_STEP;
                visited += bucket.len();
                is_complete
            },
        );
        if is_complete {
            *next_at = now.at + retention.age / SWEEPS_PER_AGE;
            self.prune(node, &current, now);
        } else {
            (*sweep, *next_at) = (Some(current), now.at + STEP_INTERVAL);
        }
    }

    fn prune(&mut self, node: &Node, sweep: &Sweep, now: Now) {
        let peers: BTreeSet<_> = sweep.writers.iter().map(|writer| writer.peer).collect_tree();
        let mut last_closed = None;
        self.context.mark_drained(self.highest_version, |origin, is_closed| {
            // Such a generation keeps its successors from building on the shares of earlier ones.
            let is_barrier =
                !is_closed && last_closed == Some(origin.peer) && peers.contains(&origin.peer);
            let is_live = origin == node.origin()
                || self.members.get(&origin.peer).is_some_and(|it| it.boot == origin.boot);
            last_closed = is_closed.then_some(origin.peer);
            !(is_barrier || sweep.writers.contains(&origin) || is_live)
        });
        let (retention, drained_at) = (self.pruning.retention, self.context.drained_versions());
        let excess = EXCESS_FACTOR * retention.writers;
        // Provisional versions say nothing about age.
        let must_wait = self.is_provisional() || self.highest_version < ORDINARY_VERSION_MIN;
        self.context.awaits_pruning = !must_wait && drained_at.len() > retention.writers;
        let present = self.highest_version.max(now.wall.as_millis() << VERSION_SHIFT);
        let (cutoff, is_pruned_early) =
            if must_wait { (0, false) } else { retention.cutoff(drained_at, present) };
        self.context.prune(cutoff);
        if Bug::PrunesWithoutFloor.is(self.bugs) {
            self.context.floor = Floor::default();
        }
        self.report(Reached {
            is_pruned_early,
            has_excess: self.context.drained_versions().len() > excess,
            has_many_shares: sweep.shares_max >= SHARES_REPORTED,
            ..self.pruning.reached
        });
    }

    fn report(&mut self, reached: Reached) {
        if std::mem::replace(&mut self.pruning.reached, reached) != reached {
            self.publish_findings();
        }
    }
}
