//! Write acknowledgements: asks other replicas to confirm once they have applied a record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use weft_proto::id::{Boot, Origin, PeerId};
use weft_proto::node::Node;
use weft_proto::range_set::RangeSet;
use weft_proto::time::Instant;

use super::Holding;
use crate::publish::{Change, Changed};
use crate::replicated::causal_context::Dot;
use crate::replicated::message::Says;

/// How often a request is repeated to replicas that have not acknowledged.
const ASK_EVERY: Duration = Duration::from_millis(50);
/// The most writes that can wait for acknowledgements. Further writes immediately report that they
/// have none.
const WAITING_MAX: usize = 65_536;
/// How long a request for records that have not arrived yet is remembered.
const OWED_FOR: Duration = Duration::from_secs(1);

/// A local write that is waiting for acknowledgements.
#[derive(Debug)]
struct Waiting {
    record: Dot,
    change: Arc<Change>,
    /// The replicas that have acknowledged the write.
    by: BTreeSet<PeerId>,
    until: Instant,
}

/// Acknowledgement state, for both local writes and requests from other replicas.
#[derive(Debug, Default)]
pub(super) struct Copies {
    waiting: Vec<Waiting>,
    ask_at: Option<Instant>,
    /// Requests for records that may not have arrived yet, by requester.
    owed: BTreeMap<Origin, Owed>,
}

/// Another replica's request to acknowledge a range of its records.
#[derive(Debug)]
struct Owed {
    lo: u64,
    hi: u64,
    /// The records that were already acknowledged.
    told: RangeSet,
    /// When the request is dropped. The requester repeats it if necessary.
    until: Instant,
}

impl Holding {
    /// Tracks a write that has its sequence number, and notifies its writer once enough replicas
    /// have acknowledged it.
    pub(in crate::replicated) fn wait_for_copies(
        &mut self,
        record: Dot,
        change: Arc<Change>,
        now: Instant,
    ) {
        if self.copies.waiting.len() >= WAITING_MAX {
            return change.tell(Changed::Uncopied(0));
        }
        let until = now + change.patience;
        self.copies.waiting.push(Waiting { record, change, by: BTreeSet::new(), until });
        (self.copies.ask_at, self.look_at) = (Some(now), now);
    }

    /// Handles another replica's request to acknowledge its records.
    pub(super) fn asked_for_copies(&mut self, from: Origin, (lo, hi): (u64, u64), now: Instant) {
        self.copies.owed.retain(|_, owed| now < owed.until);
        let (told, until) = (RangeSet::new(), now + OWED_FOR);
        self.copies.owed.insert(from, Owed { lo, hi, told, until });
        self.look_at = now;
    }

    /// Returns whether `origin` is waiting for this replica to acknowledge records.
    pub(super) fn is_owed(&self, origin: Origin) -> bool {
        self.copies.owed.contains_key(&origin)
    }

    /// Handles another replica's acknowledgement of local records.
    pub(super) fn is_copied(&mut self, by: PeerId, boot: Boot, (lo, hi): (u64, u64)) {
        self.copies.waiting.retain_mut(|one| {
            if one.record.origin.boot == boot && (lo..=hi).contains(&one.record.seq) {
                one.by.insert(by);
            }
            let is_enough = one.by.len() >= one.change.copies;
            if is_enough {
                one.change.tell(Changed::Done);
            }
            !is_enough
        });
    }

    /// Acknowledges requested records that have arrived, times out waiting writes, and sends
    /// requests for the rest.
    pub(super) fn drive_copies(&mut self, node: &mut Node, now: Instant) {
        let (seen, mut answers) = (&self.seen, Vec::new());
        self.copies.owed.retain(|&origin, Owed { lo, hi, told, until }| {
            for (lo, hi) in seen.within((origin, *lo, *hi)) {
                if told.gaps(lo, hi).next().is_some() {
                    answers.push((origin.peer, Says::Has { boot: origin.boot, lo, hi }));
                    told.insert(lo, hi);
                }
            }
            told.gaps(*lo, *hi).next().is_some() && now < *until
        });
        answers.into_iter().for_each(|(to, says)| self.say(node, to, &says, now));
        self.copies.waiting.retain(|one| {
            let is_there = one.record.origin == node.origin() && one.change.is_awaited();
            let goes_on = now < one.until && is_there;
            if !goes_on {
                one.change.tell(Changed::Uncopied(one.by.len()));
            }
            goes_on
        });
        if self.copies.waiting.is_empty() || self.copies.ask_at.is_none_or(|at| now < at) {
            return;
        }
        self.copies.ask_at = Some(now + ASK_EVERY);
        let holders: Vec<PeerId> = self.holders().collect();
        for peer in holders {
            let lacks = self.copies.waiting.iter().filter(|one| !one.by.contains(&peer));
            let seqs = lacks.map(|one| one.record.seq);
            if let (Some(lo), Some(hi)) = (seqs.clone().min(), seqs.max()) {
                self.say(node, peer, &Says::AskHas { lo, hi }, now);
            }
        }
    }

    /// Returns when [`drive_acks`](Self::drive_acks) has to run next.
    pub(super) fn copies_due(&self) -> Option<Instant> {
        let ask_at = self.copies.ask_at.filter(|_| !self.copies.waiting.is_empty());
        self.copies.waiting.iter().map(|one| one.until).chain(ask_at).min()
    }
}
