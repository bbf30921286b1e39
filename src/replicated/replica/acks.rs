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

/// How often who has not answered is asked again.
const ASK_EVERY: Duration = Duration::from_millis(50);
/// Writes that are waited for. Whoever comes when there are so many is told at once that nobody has it yet.
const WAITING_MAX: usize = 65_536;
/// How long it is kept in mind that somebody asked for what has not arrived.
const OWED_FOR: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Waiting {
    record: Dot,
    change: Arc<Change>,
    /// Who has it.
    by: BTreeSet<PeerId>,
    until: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Copies {
    waiting: Vec<Waiting>,
    ask_at: Option<Instant>,
    /// By the origin that asked: what of it may not have arrived.
    owed: BTreeMap<Origin, Owed>,
}

/// Records that another holder asked for.
#[derive(Debug)]
struct Owed {
    lo: u64,
    hi: u64,
    /// What it was told to be here.
    told: RangeSet,
    /// It asks again after that.
    until: Instant,
}

impl Holding {
    /// A write has its number. Its writer is told when enough others have it.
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

    /// Another holder wants to know whether it is copied.
    pub(super) fn asked_for_copies(&mut self, from: Origin, (lo, hi): (u64, u64), now: Instant) {
        self.copies.owed.retain(|_, owed| now < owed.until);
        let (told, until) = (RangeSet::new(), now + OWED_FOR);
        self.copies.owed.insert(from, Owed { lo, hi, told, until });
        self.look_at = now;
    }

    /// Whether one of these records may be what somebody waits for.
    pub(super) fn is_owed(&self, origin: Origin) -> bool {
        self.copies.owed.contains_key(&origin)
    }

    /// Another holder has records of ours.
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

    /// Answers those who asked for what has arrived, and asks.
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

    /// When there is something to do for them.
    pub(super) fn copies_due(&self) -> Option<Instant> {
        let ask_at = self.copies.ask_at.filter(|_| !self.copies.waiting.is_empty());
        self.copies.waiting.iter().map(|one| one.until).chain(ask_at).min()
    }
}
