//! Loss recovery by retransmission requests (pulls), and loss detection by anti-entropy.
//!
//! Each stream has at most one outstanding pull. A lost pull is retried indefinitely, first at a
//! fixed interval and then with backoff. Pulls go first to the peer that revealed the gap, then to
//! the nearest other peer, then to the origin, and then to any member.
//!
//! A range is unrecoverable once [`GONE_WITNESSES`] peers (or all, if fewer are live) report that
//! they have evicted it, including the origin if it is live. The caches are then flushed in parts.
//! If one of those peers has a summary of the range, the flush covers only the affected shards. A
//! peer that is alone flushes once the stream has been silent for as long as a witness would need.

mod digest;
mod endings;
mod flush;
mod losses;
mod suppression;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::id::{Origin, PeerId, Seq};
use crate::limits::{
    GONE_WITNESSES, PULL_BYTES_MAX, PULL_RANGES_MAX, PULL_TIMEOUT_MAX, PULL_TIMEOUT_MIN,
    PULLS_LOST_BY_CHANCE, REORDER_MAX, REORDER_MIN,
};
use crate::rng::Rng;
use crate::shards::Touched;
use crate::stream::{OriginState, Streams};
use crate::time::{Instant, Times};
use crate::wire::section::{Pull, Pulled, StreamRange, Summary};

pub(crate) use self::digest::Digests;
pub(crate) use self::endings::EndingReports;
pub(crate) use self::flush::FlushPart;
pub(crate) use self::suppression::{Serve, Suppression};

use self::flush::Flushes;
use self::losses::Losses;
pub(crate) use self::losses::{FLUSH_DELAY_MAX, Loss};

/// Retry delay for a gap while there is no live peer to ask.
const NO_PEERS_RETRY_DELAY: Duration = Duration::from_secs(1);
/// One in this many unsuccessful pulls requests a single range. The path may be too narrow for a
/// full request, and the responder can only detect that once a request reaches it.
const SINGLE_RANGE_ONE_IN: u32 = 4;
/// How long a stream must be silent before a range that no live peer has received is abandoned, if
/// the origin has left or restarted and the range is lost with it, or if a peer has evicted it.
const CLOSED_ORIGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The same timeout for an origin that was declared down. After a shorter partition, the origin
/// supplies the range itself and no flush is needed.
const PARTITION_TIMEOUT: Duration = Duration::from_secs(120);

/// The repair state of one stream with missing records.
#[derive(Debug, Default)]
struct GapRepair {
    since: Instant,
    due: Instant,
    /// The number of pulls since the last progress.
    tries: u32,
    /// The nonce, recipient and send time of the outstanding pull.
    in_flight: Option<(u64, PeerId, Instant)>,
    /// Whether any pull has been sent.
    was_pulled: bool,
    /// The ranges that the last pull requested.
    requested: Vec<(Seq, Seq)>,
    /// The lowest missing sequence number, which the reports in `gone` and `absent` refer to.
    lowest: u64,
    /// Peers that have evicted `lowest`, each with the end of the evicted range and its summary.
    gone: BTreeMap<PeerId, (Seq, Option<Touched>)>,
    /// Peers that never received `lowest`, each with the end of the range that they lack.
    absent: BTreeMap<PeerId, Seq>,
    /// The summary received for the outstanding pull, ahead of the end of its response.
    summary: Option<Summary>,
    /// Whether the gap has been filled. The entry stays until it is due, because a response may
    /// still be in flight.
    is_filled: bool,
    /// Whether the stream is known to be closed, whatever the member list says.
    is_closed: bool,
}

impl GapRepair {
    /// Returns `true` if any requested record has arrived since the last pull. New gaps do not
    /// affect this.
    fn made_progress(&self, origin: Origin, streams: &Streams) -> bool {
        let arrived = |&(lo, hi): &(Seq, Seq)| !streams.applied_within(origin, lo, hi).is_empty();
        self.requested.iter().any(arrived)
    }

    /// Returns `true` if no peer can supply the requested range.
    ///
    /// A peer that has evicted the range counts as a witness at once. A peer that never received it
    /// counts only after a timeout, because many peers lack records that are in flight or behind a
    /// healing partition. If the origin itself has evicted the range, nothing is in flight, and
    /// waiting would only delay the flush: indefinitely, if the origin keeps publishing.
    fn is_unrecoverable(
        &self,
        origin: Origin,
        streams: &Streams,
        live: &[PeerId],
        now: Instant,
    ) -> bool {
        let state = streams.origin_state(origin).unwrap_or_default();
        let is_closed = self.is_closed || state.is_over();
        // If another process has taken the origin's name, it counts as an ordinary witness.
        let is_live = state == OriginState::Open && live.contains(&origin.peer);
        let evicted = is_live && self.gone.contains_key(&origin.peer);
        if is_live && !evicted {
            return false;
        }
        // Only a peer that once logged the range has its summary. The range is then so old that the
        // origin is unlikely to bring it back, and the flush is narrow.
        let is_old = self.gone.values().any(|(_, summary)| summary.is_some());
        let timeout = if is_closed || is_old { CLOSED_ORIGIN_TIMEOUT } else { PARTITION_TIMEOUT };
        let silent = now.saturating_since(streams.moved_at(origin)) > timeout;
        let witness = |peer: &&PeerId| {
            self.gone.contains_key(peer) || ((silent || evicted) && self.absent.contains_key(peer))
        };
        live.iter().filter(witness).count() >= GONE_WITNESSES.min(live.len())
            && (silent || !live.is_empty())
    }

    /// Returns the end of the range from `lowest` that all witnesses cover, and the shards to
    /// flush: those in a witness's summary, or else everything.
    fn lost_range(&self) -> (Seq, Touched) {
        let range_ends = self.gone.values().map(|(hi, _)| hi).chain(self.absent.values());
        let common_end = range_ends.min().copied().unwrap_or(Seq(self.lowest));
        let known = self.gone.values().filter_map(|(hi, touched)| Some((*hi, touched.as_ref()?)));
        match known.max_by_key(|(hi, _)| *hi) {
            Some((hi, touched)) => (hi.min(common_end), touched.clone()),
            None => (common_end, Touched::everything()),
        }
    }

    fn clear_witnesses(&mut self) {
        self.gone.clear();
        self.absent.clear();
    }
}

/// Returns the delay before asking the next peer after an unhelpful response. The first retries are
/// quick, because another peer may have the records.
fn retry_delay(tries: u32) -> Duration {
    let tries = tries.clamp(1, 100);
    (REORDER_MIN * tries * tries).min(PULL_TIMEOUT_MAX)
}

/// Returns the timeout for a pull.
///
/// A lossy path drops a few consecutive pulls at random, and backing off would only delay repair.
/// Exponential backoff starts after [`PULLS_LOST_BY_CHANCE`] attempts.
fn pull_timeout(tries: u32, round_trip: Duration) -> Duration {
    let first = (round_trip * 3).clamp(PULL_TIMEOUT_MIN, PULL_TIMEOUT_MAX);
    let doublings = tries.saturating_sub(PULLS_LOST_BY_CHANCE).min(10);
    (first * 2_u32.pow(doublings)).min(PULL_TIMEOUT_MAX)
}

/// A pull and its recipient.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The peer to ask.
    pub to: PeerId,
    /// The pull to send.
    pub pull: Pull,
}

/// The state of gap repair, and the round-trip times measured during it.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    /// Anti-entropy comparisons of heads with random peers.
    pub digests: Digests,
    /// Garbage collection of ended streams.
    pub endings: EndingReports,
    gaps: BTreeMap<Origin, GapRepair>,
    flushes: Flushes,
    losses: Losses,
    next_nonce: u64,
    round_trips: BTreeMap<PeerId, Duration>,
    /// Raises the timeout of every pull to this value.
    pull_timeout_min: Duration,
    pulls: u64,
    times: Times,
}

impl Repair {
    /// Schedules a pull for a gap in a stream, after the reordering delay.
    ///
    /// `percent` is a random number below 100. It extends the delay by up to half, so that peers
    /// that lost the same packet do not pull at the same time.
    pub(crate) fn want(
        &mut self,
        origin: Origin,
        from: Option<PeerId>,
        now: Instant,
        percent: usize,
    ) {
        let window = from.map_or(REORDER_MIN, |peer| self.reorder_window(peer));
        let wait = window + window / 200 * u32::try_from(percent.min(99)).unwrap_or(0);
        if self.gaps.get(&origin).is_none_or(|gap| gap.is_filled) {
            self.gaps
                .insert(origin, GapRepair { since: now, due: now + wait, ..GapRepair::default() });
        }
    }

    /// Records that a stream has no gaps left, and resets its backoff.
    pub(crate) fn gap_closed(&mut self, origin: Origin, now: Instant) {
        if let Some(gap) = self.gaps.get_mut(&origin).filter(|gap| !gap.is_filled) {
            gap.is_filled = true;
            // Gaps that closed without a pull were only reordering.
            if gap.was_pulled {
                self.times.note(now.saturating_since(gap.since));
            }
        }
    }

    /// Ends the delay of the gaps that had no peer to ask.
    pub(crate) fn on_first_member(&mut self, now: Instant) {
        let idle = self.gaps.values_mut().filter(|gap| gap.in_flight.is_none());
        idle.for_each(|gap| gap.due = gap.due.min(now + REORDER_MIN));
    }

    /// Records that a stream with a gap is closed, so that its origin will not supply the records.
    pub(crate) fn on_closed(&mut self, origin: Origin) {
        self.gaps.entry(origin).and_modify(|gap| gap.is_closed = true);
    }

    fn reorder_window(&self, peer: PeerId) -> Duration {
        // The delay stays within the maximum after the random extension in `want`, even on a clock
        // that is being slewed.
        (self.round_trip(peer) * 2).clamp(REORDER_MIN, REORDER_MAX / 2)
    }

    /// Returns the smoothed round-trip time to a peer, or zero before the first sample.
    #[must_use]
    pub(crate) fn round_trip(&self, peer: PeerId) -> Duration {
        self.round_trips.get(&peer).copied().unwrap_or_default()
    }

    /// Sets the least time to wait for the response to a pull.
    pub(crate) const fn set_pull_timeout_min(&mut self, timeout: Duration) {
        self.pull_timeout_min = timeout;
    }

    /// Records a round-trip time sample.
    pub(crate) fn measured(&mut self, peer: PeerId, sample: Duration) {
        let smoothed = self.round_trips.entry(peer).or_insert(sample);
        *smoothed = (*smoothed * 7 + sample) / 8;
    }

    /// Discards the state kept for a departed peer.
    pub(crate) fn forget_peer(&mut self, peer: PeerId) {
        self.round_trips.remove(&peer);
    }

    /// Discards the state kept for a stream.
    pub(crate) fn forget_stream(&mut self, origin: Origin) {
        self.gaps.remove(&origin);
    }

    /// Omits the remaining parts of a stream's flush, because another flush has covered them.
    pub(crate) fn cancel_flush(&mut self, origin: Origin) {
        self.flushes.cancel(origin);
    }

    /// Returns the number of streams under repair.
    #[must_use]
    pub(crate) fn open(&self) -> usize {
        self.gaps.len() + self.losses.origins().filter(|it| !self.gaps.contains_key(it)).count()
    }

    /// Returns the number of pulls sent.
    #[must_use]
    pub(crate) const fn pulls(&self) -> u64 {
        self.pulls
    }

    /// Returns a histogram of the time taken to recover missing records.
    #[must_use]
    pub(crate) const fn times(&self) -> Times {
        self.times
    }

    /// Returns the next pull that is due. `live` lists the candidate peers in ascending order.
    pub(crate) fn next_request(
        &mut self,
        now: Instant,
        streams: &Streams,
        live: &[PeerId],
        rng: &mut Rng,
    ) -> Option<Request> {
        loop {
            let flushes = &self.flushes;
            let due = |(origin, gap): &(&Origin, &mut GapRepair)| {
                gap.due <= now && !flushes.is_active(**origin)
            };
            let (&origin, gap) = self.gaps.iter_mut().find(due)?;
            let mut missing = self.losses.missing(streams, origin, PULL_RANGES_MAX);
            if missing.is_empty() {
                self.gaps.remove(&origin);
                continue;
            }
            if gap.in_flight.take().is_some() {
                // If some records arrived, only the rest of the response was lost.
                gap.tries = if gap.made_progress(origin, streams) { 0 } else { gap.tries + 1 };
            }
            if gap.tries % SINGLE_RANGE_ONE_IN == SINGLE_RANGE_ONE_IN - 1 {
                missing.truncate(1);
            }
            let Some(to) = select_peer(origin, gap, streams, live, &self.round_trips, rng) else {
                gap.due = now + NO_PEERS_RETRY_DELAY;
                if gap.is_unrecoverable(origin, streams, live, now) {
                    let range = StreamRange { origin, lo: missing[0].0, hi: missing[0].1 };
                    self.flushes.start(range, Touched::everything(), now, rng);
                }
                continue;
            };
            let nonce = self.next_nonce;
            self.next_nonce += 1;
            self.pulls += 1;
            let round_trip = self.round_trips.get(&to).copied().unwrap_or_default();
            let timeout = pull_timeout(gap.tries, round_trip).max(self.pull_timeout_min);
            // Up to a quarter of jitter, so that peers that lost the same packet spread out.
            let jitter = timeout / 400 * u32::try_from(rng.below(100)).unwrap_or(0);
            gap.in_flight = Some((nonce, to, now));
            gap.was_pulled = true;
            gap.summary = None;
            gap.due = now + timeout + jitter;
            gap.requested.clone_from(&missing);
            let ranges = missing.iter().map(|&(lo, hi)| StreamRange { origin, lo, hi }).collect();
            let budget = u32::try_from(PULL_BYTES_MAX).unwrap_or(u32::MAX);
            // Only on alternate retries, because a batch that exceeds one small packet is then not
            // multicast.
            let small = gap.tries % 2 == 1;
            return Some(Request { to, pull: Pull { nonce, budget, small, ranges } });
        }
    }

    /// Stores a peer's summary of the first evicted range in its response.
    pub(crate) fn told(&mut self, from: PeerId, summary: Summary) {
        let gap = self.gaps.get_mut(&summary.range.origin);
        let is_match = |gap: &&mut GapRepair| {
            gap.in_flight.is_some_and(|(nonce, to, _)| nonce == summary.nonce && to == from)
        };
        if let Some(gap) = gap.filter(is_match) {
            gap.summary = Some(summary);
        }
    }

    /// Processes the end of a pull response. If a range is now known to be unrecoverable, starts a
    /// flush, whose parts come from [`Repair::next_flush`].
    pub(crate) fn answered(
        &mut self,
        from: PeerId,
        response: &Pulled,
        streams: &Streams,
        live: &[PeerId],
        now: Instant,
        rng: &mut Rng,
    ) {
        let is_match = |gap: &&mut GapRepair| {
            gap.in_flight.is_some_and(|(nonce, to, _)| nonce == response.nonce && to == from)
        };
        let Some((&origin, _)) = self.gaps.iter_mut().find(|(_, gap)| is_match(gap)) else {
            return;
        };
        let sent_at = self.gaps[&origin].in_flight.map_or(now, |(_, _, at)| at);
        self.measured(from, now.saturating_since(sent_at));
        let Some(gap) = self.gaps.get_mut(&origin) else { return };
        gap.in_flight = None;
        let Some(&(lowest, _)) = self.losses.missing(streams, origin, 1).first() else {
            self.gaps.remove(&origin);
            return;
        };
        let covered_end = |ranges: &[StreamRange]| {
            ranges
                .iter()
                .find(|range| range.origin == origin && range.lo <= lowest && lowest <= range.hi)
                .map(|range| range.hi)
        };
        let (gone, absent) = (covered_end(&response.gone), covered_end(&response.absent));
        let progress = gap.made_progress(origin, streams);
        if progress {
            self.losses.progress_at = now;
        }
        if (gone.is_none() && absent.is_none()) || progress {
            // The response was partial or partly lost. Retry, immediately if it made progress.
            gap.tries = if progress { 0 } else { gap.tries + 1 };
            gap.due = now + if progress { Duration::ZERO } else { retry_delay(gap.tries) };
            return;
        }
        // Witnesses apply to the lowest missing record. Higher gaps are handled afterwards.
        if gap.lowest != lowest.0 {
            gap.lowest = lowest.0;
            gap.clear_witnesses();
        }
        if let Some(hi) = gone {
            let summary = gap.summary.take().filter(|summary| {
                summary.range.origin == origin
                    && summary.range.lo <= lowest
                    && hi <= summary.range.hi
            });
            gap.gone.insert(from, (hi, summary.map(|summary| summary.touched)));
        } else if let Some(hi) = absent {
            gap.absent.insert(from, hi);
        }
        gap.tries += 1;
        gap.due = now + retry_delay(gap.tries);
        if gap.is_unrecoverable(origin, streams, live, now) {
            let (hi, touched) = gap.lost_range();
            gap.clear_witnesses();
            (gap.tries, gap.due) = (0, now);
            let range = StreamRange { origin, lo: lowest, hi };
            self.flushes.start(range, touched, now, rng);
        }
    }

    /// Returns the next flush part that is due. After the last part, the caller abandons the range.
    pub(crate) fn next_flush(&mut self, now: Instant, rng: &mut Rng) -> Option<FlushPart> {
        self.flushes.next(now, rng)
    }

    /// Returns when the next pull is due.
    #[must_use]
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        let gaps = self.gaps.iter().filter(|(origin, _)| !self.flushes.is_active(**origin));
        let pull = gaps.map(|(_, gap)| gap.due).min();
        [pull, self.flushes.poll_timeout(), self.losses.poll_timeout()].into_iter().flatten().min()
    }

    /// Checks the internal invariants, and panics if one is violated.
    pub(crate) fn check_invariants(&self) {
        let nonces: BTreeSet<u64> =
            self.gaps.values().filter_map(|gap| gap.in_flight.map(|(nonce, ..)| nonce)).collect();
        let in_flight = self.gaps.values().filter(|gap| gap.in_flight.is_some()).count();
        assert_eq!(nonces.len(), in_flight, "outstanding pulls must have distinct nonces");
        self.endings.check_invariants();
    }
}

/// Selects the peer to pull from: the one that revealed the gap, then the nearest, then the origin,
/// then any.
fn select_peer(
    origin: Origin,
    gap: &GapRepair,
    streams: &Streams,
    live: &[PeerId],
    round_trips: &BTreeMap<PeerId, Duration>,
    rng: &mut Rng,
) -> Option<PeerId> {
    let usable = |peer: &PeerId| {
        live.binary_search(peer).is_ok()
            && !gap.gone.contains_key(peer)
            && !gap.absent.contains_key(peer)
    };
    let revealer = streams.revealed_by(origin).filter(usable);
    let source = Some(origin.peer).filter(usable);
    let nearest = || {
        let others = round_trips
            .iter()
            .filter(|&(peer, _)| usable(peer) && Some(*peer) != revealer && Some(*peer) != source);
        others.min_by_key(|&(_, rtt)| *rtt).map(|(&peer, _)| peer)
    };
    let preferred = match gap.tries {
        0 => revealer.or(source),
        1 => nearest().or(source).or(revealer),
        2 => source.or(revealer),
        _ => None,
    };
    preferred.or_else(|| {
        let mut others: Vec<PeerId> = live.iter().copied().filter(usable).collect();
        if others.is_empty() {
            others = live.to_vec();
        }
        (!others.is_empty()).then(|| others[rng.below(others.len())])
    })
}

#[cfg(test)]
mod tests;
