//! One anti-entropy round: copies missing values from another replica and removes deleted ones.
//!
//! The requester fetches the other replica's causal context first and its values second, because
//! that replica keeps accepting writes. A value that is in the context but absent was deleted. A
//! requester that already has values compares leaf fingerprints and fetches only the leaves that
//! differ. It records completed hash ranges, so a retry after a lost response asks only for the
//! rest.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use weft_proto::id::Origin;
use weft_proto::range_set::RangeSet;
use weft_proto::rng::mix;
use weft_proto::time::Instant;
use weft_proto::wire::value::RecordRange;

use crate::replicated::causal_context::{Dot, Seen};
use crate::replicated::entry::{Entry, is_same_value};
use crate::replicated::message::{Answers, HASHES_MAX, PRINTS, Says, take_entries};
use crate::replicated::storage::{LEAVES, Map, hashes_of, leaf_of};

/// The initial response timeout, in addition to an allowance for the round-trip time. The timeout
/// doubles with each retry.
const PATIENCE_MIN: Duration = Duration::from_millis(20);
const PATIENCE_MAX: Duration = Duration::from_secs(1);
/// The number of consecutive unanswered requests after which the round is abandoned, so that
/// another replica can be tried.
const TRIES_MAX: u32 = 12;
/// The memory limit for fragment reassembly is the larger of this and the namespace's size limit.
/// Beyond it, the buffers with the highest hashes are dropped and fetched again later.
const PARTS_BYTES_LEAST: usize = 8 << 20;
/// How often differing fingerprints are compared again, in a round that expects no difference.
const RECHECKS_MAX: u32 = 3;
/// The number of requests whose send time is remembered. A response to an older one counts as late.
const ASKED_KEPT: usize = 16;

/// The stage of a round, which determines the next request.
#[derive(Debug)]
enum Stage {
    /// Fetching the remote causal context, continuing after the given record.
    Seen(Option<Dot>),
    /// Fetching the group fingerprints (`None`), and then the leaf fingerprints of the groups that
    /// differ (a bitmap of those still outstanding).
    Prints(Option<u64>),
    /// Fetching the entries in the lowest hash ranges that are not yet covered.
    Values,
}

/// Reassembly buffer for the entries with one hash, if they do not fit in a packet.
#[derive(Debug)]
struct Parts {
    print: u64,
    bytes: Vec<u8>,
    /// The byte offsets that have arrived.
    arrived: RangeSet,
    /// The arrival time of the first fragment, which contains the remaining time to live.
    began: Instant,
}

/// The requester's state for one anti-entropy round.
#[derive(Debug)]
pub(in crate::replicated) struct Round {
    pub(in crate::replicated) with: Origin,
    pub(in crate::replicated) number: u32,
    /// Whether this replica may have missed a write since the round began, so that another round
    /// must follow.
    pub(in crate::replicated) is_outdated: bool,
    /// The responder's instance, once known. Its causal context is not valid for a later instance.
    life: Option<u32>,
    /// The causal context that the responder reported before listing its entries.
    pub(in crate::replicated) shown: Seen,
    stage: Stage,
    /// The hash ranges that are done, because their fingerprints matched or their entries were
    /// merged.
    covered: RangeSet,
    /// The hashes that a partial round fetches. A full round has none.
    scope: Option<RangeSet>,
    /// Fingerprint comparisons that may still be repeated.
    rechecks: u32,
    /// How many leaves were covered when the current comparison began, unless it is the first.
    covered_before: Option<u64>,
    /// The send times of the latest entries requests, newest first.
    asked: VecDeque<Instant>,
    /// Incomplete fragmented transfers, by hash.
    parts: BTreeMap<u64, Parts>,
    parts_bytes_max: usize,
    asked_at: Instant,
    patience: Duration,
    /// The number of requests sent since the round last made progress.
    tries: u32,
    /// The ID of the latest entries request.
    question: u32,
    /// Whether any new data has arrived since the latest entries request.
    has_news: bool,
}

/// Returns the leaf fingerprints of `group`, or the group fingerprints if it is `None`, as sent on
/// the wire.
///
/// They are salted with the round number, so a collision hides a difference for one round only.
pub(in crate::replicated) fn prints(map: &Map, round: u32, group: Option<u8>) -> Vec<u32> {
    let of_group = |group| map.prints(group).into_iter().fold(0, |all, leaf| mix(all ^ leaf));
    let prints = group.map_or_else(|| std::array::from_fn(of_group), |at| map.prints(at.into()));
    // Truncation is intended: 32 bits are enough.
    prints.into_iter().map(|print| mix(print ^ u64::from(round)) as u32).collect()
}

const _: () = assert!(PRINTS * PRINTS == LEAVES);

impl Round {
    pub(in crate::replicated) fn new(
        with: Origin,
        number: u32,
        trip: Duration,
        limit: usize,
    ) -> Self {
        Self {
            with,
            number,
            is_outdated: false,
            life: None,
            shown: Seen::default(),
            stage: Stage::Seen(None),
            covered: RangeSet::new(),
            scope: None,
            rechecks: 0,
            covered_before: None,
            asked: VecDeque::new(),
            parts: BTreeMap::new(),
            parts_bytes_max: limit.max(PARTS_BYTES_LEAST),
            asked_at: Instant::ZERO,
            patience: PATIENCE_MIN + 4 * trip,
            tries: 0,
            question: 0,
            has_news: false,
        }
    }

    /// Restricts the round to these hashes, and fetches them without comparing fingerprints.
    pub(in crate::replicated) fn only(self, scope: RangeSet) -> Self {
        Self { scope: Some(scope), ..self }
    }

    /// Compares differing fingerprints again before fetching their leaves.
    ///
    /// A write in flight, or a value that expires between the two replicas' computations, makes a
    /// leaf differ for a moment. Fetching it would transfer all of its unrelated values.
    pub(in crate::replicated) fn rechecking(self) -> Self {
        Self { rechecks: RECHECKS_MAX, ..self }
    }

    /// Returns whether the round is comparing differing fingerprints again.
    pub(in crate::replicated) const fn is_rechecking(&self) -> bool {
        matches!(self.stage, Stage::Prints(_)) && self.covered_before.is_some()
    }

    /// Returns how long ago the entries request that `header` refers to was sent.
    ///
    /// The timeout follows twice that time. Otherwise a busy replica would be asked for every
    /// range several times, and become busier still.
    pub(in crate::replicated) fn measure(&mut self, answers: Answers, now: Instant) -> Duration {
        let asked = self.asked.get(self.question.wrapping_sub(answers.question) as usize);
        let elapsed = asked.map_or(Duration::MAX, |&at| now.saturating_since(at));
        let decayed = (self.patience * 15 / 16).max(PATIENCE_MIN);
        self.patience = decayed.max(elapsed.saturating_mul(2).min(PATIENCE_MAX));
        elapsed
    }

    /// Returns whether this round has already merged the effect of record `dot` on `hash`.
    pub(in crate::replicated) fn reflects(&self, hash: u64, dot: Dot) -> bool {
        self.covered.contains(hash) && self.shown.contains(dot)
    }

    /// Returns when the current request times out.
    pub(in crate::replicated) fn deadline(&self) -> Instant {
        let patience = self.patience * 2_u32.saturating_pow(self.tries.saturating_sub(1).min(8));
        self.asked_at + patience.min(PATIENCE_MAX)
    }

    /// Returns the next request.
    ///
    /// Returns `Err(true)` if the round is complete, and `Err(false)` if the responder has stopped
    /// responding.
    pub(in crate::replicated) fn ask(
        &mut self,
        now: Instant,
        is_empty: bool,
    ) -> Result<Says, bool> {
        if self.tries >= TRIES_MAX {
            return Err(false);
        }
        self.tries += 1;
        self.asked_at = now;
        let (round, life) = (self.number, self.life.unwrap_or_default());
        if matches!(self.stage, Stage::Prints(groups) if groups == Some(0) || is_empty)
            || matches!(self.stage, Stage::Prints(_)) && self.scope.is_some()
        {
            self.stage = Stage::Values;
        }
        match &self.stage {
            Stage::Seen(after) => Ok(Says::AskSeen { round, life, after: *after }),
            Stage::Prints(groups) => {
                Ok(Says::AskPrints { round, life, groups: groups.unwrap_or_default() })
            }
            Stage::Values => {
                let hashes: Vec<_> = match &self.scope {
                    None => self.covered.gaps(0, u64::MAX).take(HASHES_MAX).collect(),
                    Some(scope) => {
                        let gaps = scope.iter().flat_map(|(lo, hi)| self.covered.gaps(lo, hi));
                        gaps.take(HASHES_MAX).collect()
                    }
                };
                if hashes.is_empty() {
                    return Err(true);
                }
                (self.question, self.has_news) = (self.question + 1, false);
                self.asked.truncate(ASKED_KEPT - 1);
                self.asked.push_front(now);
                let (question, small) = (self.question, self.tries > 1);
                let parts = self.parts.get(&hashes[0].0);
                let missing = parts.and_then(|parts| parts.arrived.gaps(0, u64::MAX).next());
                // The cast is lossless, because a transfer is far smaller than 4 GiB.
                let offset = missing.map_or(0, |(first, _)| first as u32);
                Ok(Says::AskValues { round, life, question, small, offset, hashes })
            }
        }
    }

    /// Returns whether all hashes are covered.
    #[cfg(feature = "regions")]
    pub(in crate::replicated) fn is_done(&self) -> bool {
        self.takes_values() && self.covered.gaps(0, u64::MAX).next().is_none()
    }

    /// Returns whether `instance` matches the first response, or records it if this is the first.
    pub(in crate::replicated) fn is_of(&mut self, life: u32) -> bool {
        *self.life.get_or_insert(life) == life
    }

    /// Handles a causal context response. Returns whether to send the next request.
    pub(in crate::replicated) fn seen(&mut self, ranges: Vec<RecordRange>, is_last: bool) -> bool {
        let Stage::Seen(after) = &mut self.stage else { return false };
        let last = ranges.last().map(|&(origin, lo, _)| Dot { origin, seq: lo });
        ranges.into_iter().for_each(|range| self.shown.insert(range));
        if is_last {
            self.stage = Stage::Prints(None);
        } else if last > *after {
            *after = last;
        } else {
            return false; // a duplicate response
        }
        self.tries = 0;
        true
    }

    /// Handles a fingerprint response. Returns whether to send the next request, which is the case
    /// once all requested fingerprints have arrived.
    pub(in crate::replicated) fn prints(
        &mut self,
        group: Option<u8>,
        theirs: &[u32],
        map: &Map,
    ) -> bool {
        let Stage::Prints(groups) = &mut self.stage else { return false };
        let is_wanted = match (group, &groups) {
            (None, None) => true,
            (Some(group), Some(groups)) => *groups & 1 << group != 0,
            _ => false,
        };
        if !is_wanted {
            return false;
        }
        let left = groups.get_or_insert(0);
        group.iter().for_each(|group| *left &= !(1 << group));
        let mine = prints(map, self.number, group);
        for (at, print) in mine.iter().enumerate() {
            let (first, last) = match group {
                Some(group) => (usize::from(group) * PRINTS + at, usize::from(group) * PRINTS + at),
                None => (at * PRINTS, (at + 1) * PRINTS - 1),
            };
            if theirs.get(at) == Some(print) {
                self.covered.insert(hashes_of(first).0, hashes_of(last).1);
            } else if group.is_none() {
                *left |= 1 << at;
            }
        }
        self.tries = 0;
        let is_complete = *left == 0;
        if is_complete && group.is_some() {
            self.recheck();
        }
        group.is_none() || is_complete
    }

    /// Starts another comparison of the leaves that differ, while that reduces their number.
    fn recheck(&mut self) {
        let covered =
            self.covered.iter().map(|(lo, hi)| (leaf_of(hi) - leaf_of(lo) + 1) as u64).sum();
        if self.rechecks == 0 || self.covered_before.replace(covered) == Some(covered) {
            self.covered_before = None;
            return;
        }
        self.rechecks -= 1;
        let group_of = |hash| leaf_of(hash) / PRINTS;
        let differing =
            self.covered.gaps(0, u64::MAX).flat_map(|(lo, hi)| group_of(lo)..=group_of(hi));
        self.stage = Stage::Prints(Some(differing.fold(0, |groups, group| groups | 1 << group)));
    }

    /// Returns whether remote entries can be merged, which requires the complete remote causal
    /// context.
    pub(in crate::replicated) const fn takes_values(&self) -> bool {
        matches!(self.stage, Stage::Values)
    }

    /// Marks a hash range as done.
    pub(in crate::replicated) fn cover(&mut self, (lo, hi): (u64, u64)) {
        self.covered.insert(lo, hi);
        (self.tries, self.has_news) = (0, true);
    }

    /// Returns whether to send the next request immediately. After a response that brought nothing
    /// new or belongs to an earlier request, the round waits for the timeout instead.
    pub(in crate::replicated) const fn goes_on(&self, answers: Answers) -> bool {
        answers.is_last && answers.question == self.question && self.has_news
    }

    /// Handles a fragment of the entries with one hash. Returns the entries once all fragments have
    /// arrived.
    pub(in crate::replicated) fn part(
        &mut self,
        (hash, print): (u64, u64),
        (offset, whole): (usize, usize),
        bytes: &[u8],
        now: Instant,
    ) -> Option<Vec<Entry>> {
        let end = offset.checked_add(bytes.len()).filter(|&end| end <= whole)?;
        if whole > self.parts_bytes_max || bytes.is_empty() || !self.takes_values() {
            return None;
        }
        let is_it = |parts: &Parts| (parts.print, parts.bytes.len()) == (print, whole);
        if !self.parts.get(&hash).is_some_and(is_it) {
            let (bytes, arrived) = (vec![0; whole], RangeSet::new());
            self.parts.insert(hash, Parts { print, bytes, arrived, began: now });
            let all = |parts: &BTreeMap<u64, Parts>| -> usize {
                parts.values().map(|parts| parts.bytes.len()).sum()
            };
            while all(&self.parts) > self.parts_bytes_max {
                self.parts.pop_last();
            }
        }
        let parts = self.parts.get_mut(&hash)?;
        parts.bytes[offset..end].copy_from_slice(bytes);
        if offset == 0 {
            parts.began = now;
        }
        let before = parts.arrived.count();
        parts.arrived.insert(offset as u64, end as u64 - 1);
        if parts.arrived.count() > before {
            (self.tries, self.has_news) = (0, true);
        }
        if parts.arrived.count() < whole as u64 {
            return None;
        }
        let parts = self.parts.remove(&hash)?;
        let mut entries = take_entries(&parts.bytes, parts.began.as_nanos()).ok()?;
        // The times to live of later entries were computed for later fragments.
        if let Some((first, rest)) = entries.split_first_mut() {
            let shares = rest.iter_mut().filter(|entry| is_same_value(entry, first));
            shares.for_each(|share| share.ends = first.ends);
        }
        entries.iter().all(|entry| entry.hash == hash).then_some(entries)
    }
}
