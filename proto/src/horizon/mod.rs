//! The freshness watermark (horizon): the time before which every issued record is applied locally.
//!
//! The watermark is an instant on this peer's monotonic clock, and no clocks are compared. B
//! queries A at B's time t0. A assigns sequence numbers to everything that was queued when the
//! query arrived, and replies with its head. Once B has applied that head, everything that A issued
//! before t0 is applied at B. If C relays such a proof, it reports the proof's age on its own
//! clock, and B uses t0 minus that age once it has applied the heads that C knows.
//!
//! A reply counts only if the requester knows every stream that the responder knows. A joining peer
//! that one member knows therefore cannot be overlooked by any peer that relies on that member,
//! directly or indirectly.
//!
//! The watermark is the minimum over all streams, except those that are both closed and fully
//! applied. A stream is closed when its origin leaves gracefully, is superseded by a newer
//! generation, or is forgotten by an operator. Being declared down does not close a stream.
//!
//! This module sends nothing itself, and knows only the length of the driver's queue.

mod aggregators;
mod proofs;
mod queries;
mod reply;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::id::{Boot, Origin, PeerId, Seq};
use crate::limits::STREAMS_MAX;
use crate::member::MEMBERS_MAX;
use crate::rng::Rng;
use crate::stream::Streams;
use crate::time::{Instant, SLEW_ONE_IN};
use crate::wire::section::{
    AGE_UNKNOWN, Class, FreshnessQuery, FreshnessReply, Listed, Listing, PartReply,
};

use self::aggregators::{keepers, part_of, parts_for, period_for, targets};
use self::proofs::Track;
use self::queries::{OpenQueries, OpenQuery};

pub use self::reply::Replies;

/// Maximum number of tracked streams: a full stream table, plus members that have issued nothing.
const TRACKS_MAX: usize = STREAMS_MAX + MEMBERS_MAX;
/// How long a superseded, fully applied stream must be quiet before it is closed. Allows for
/// several anti-entropy rounds between any two peers.
const SUPERSEDED_SETTLE: Duration = Duration::from_secs(3);
/// How long a closed, empty stream is remembered, so that it is not repeatedly relearned from peers
/// that still count it.
const EMPTY_KEPT: Duration = Duration::from_secs(60);
/// Minimum interval between recomputations of the watermark.
const RECKON_EVERY: Duration = Duration::from_millis(5);
/// Relayed ages are increased by a quarter, because the fastest clock may measure five units while
/// the slowest measures four.
const AGE_MARGIN_ONE_IN: u32 = 4;
const _: () = assert!(
    (SLEW_ONE_IN + 1) * AGE_MARGIN_ONE_IN < (SLEW_ONE_IN - 1) * (AGE_MARGIN_ONE_IN + 1),
    "the age margin must cover clock slew"
);
/// Maximum mesh size at which every peer queries a new member immediately. Larger meshes wait for
/// the aggregators' next round.
const ASKED_AT_ONCE_MAX: usize = 64;

/// How a peer that was declared down affects the watermark.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    /// The peer is excluded after a grace period, and included again once it has returned and its
    /// stream is caught up.
    #[default]
    Available,
    /// The watermark stops advancing, because the peer may be alive beyond a partition.
    Strict,
}

/// Configuration of the freshness watermark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HorizonConfig {
    /// How down peers affect the watermark.
    pub policy: Policy,
    /// How long a down peer still holds back the watermark under [`Policy::Available`].
    pub grace: Duration,
}

impl Default for HorizonConfig {
    fn default() -> Self {
        // Short compared with failure detection, but long enough for a partition of a few seconds.
        Self { policy: Policy::Available, grace: Duration::from_secs(5) }
    }
}

/// A snapshot of the watermark's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HorizonView {
    /// Every record issued before this instant is applied locally. `None` before the first proof.
    pub proven: Option<Instant>,
    /// How down peers affect the watermark.
    pub policy: Policy,
    /// Number of streams excluded because their origins are unreachable. After a day, such an
    /// origin is treated as gone.
    pub excluded: usize,
    /// Number of streams that the watermark covers.
    pub counted: usize,
    /// The stream that holds the watermark back the most.
    pub held_by: Option<Origin>,
}

/// Returns a stream's applied position and head, or zeros if the stream is unknown.
fn marks_of(streams: &Streams, origin: Origin) -> (Seq, Seq) {
    let marks = streams.marks(origin);
    if marks.1 > Seq(0) { marks } else { forgotten(streams, origin) }
}

/// Returns the positions of an untracked stream. A forgotten stream was fully applied.
fn forgotten(streams: &Streams, origin: Origin) -> (Seq, Seq) {
    let last = streams.forgotten(origin).unwrap_or_default();
    (last, last)
}

/// A cursor that looks up stream positions in ascending origin order, in one pass.
struct Marks<'a, I: Iterator>(std::iter::Peekable<I>, &'a Streams);

impl<'a> Marks<'a, std::iter::Empty<()>> {
    fn new(streams: &'a Streams) -> Marks<'a, impl Iterator<Item = (Origin, Seq, Seq)> + 'a> {
        Marks(streams.all_marks().peekable(), streams)
    }
}

impl<I: Iterator<Item = (Origin, Seq, Seq)>> Marks<'_, I> {
    /// Like [`positions_of`]. Origins must be passed in ascending order.
    fn of(&mut self, origin: Origin) -> (Seq, Seq) {
        while self.0.next_if(|&(other, _, _)| other < origin).is_some() {}
        let found = self.0.next_if(|&(other, _, _)| other == origin);
        found.map_or_else(|| forgotten(self.1, origin), |(_, applied, head)| (applied, head))
    }
}

/// The state machine that computes the freshness watermark from per-stream proofs.
#[derive(Debug)]
pub struct Horizon {
    /// Queries from other peers that are waiting for the publish queue.
    pub replies: Replies,
    config: HorizonConfig,
    tracks: BTreeMap<Origin, Track>,
    live: BTreeMap<PeerId, Boot>,
    /// The cached aggregators of each part. Cleared when the membership changes.
    keepers: Vec<[PeerId; 2]>,
    queries: OpenQueries,
    newcomers: BTreeSet<PeerId>,
    next_serial: u64,
    next_ask: Instant,
    reckoned_at: Instant,
    /// Whether the watermark must be recomputed.
    stale: bool,
    /// Whether a stream could not be tracked, which prevents the watermark from advancing.
    blind: bool,
    /// The value of [`Streams::taken_up`] at the last scan of the stream table.
    followed: u64,
    /// Whether seeds or multicast are configured, or another member has been live.
    expects_others: bool,
    /// Whether this peer had joined when the watermark was last computed.
    joined: bool,
    view: HorizonView,
}

impl Horizon {
    /// Creates a watermark with no proofs.
    #[must_use]
    pub fn new(config: HorizonConfig) -> Self {
        let view = HorizonView {
            proven: None,
            policy: config.policy,
            excluded: 0,
            counted: 0,
            held_by: None,
        };
        Self {
            replies: Replies::default(),
            config,
            tracks: BTreeMap::new(),
            live: BTreeMap::new(),
            keepers: Vec::new(),
            queries: OpenQueries::new(),
            newcomers: BTreeSet::new(),
            next_serial: 1,
            next_ask: Instant::ZERO,
            reckoned_at: Instant::ZERO,
            stale: false,
            blind: false,
            followed: 0,
            expects_others: false,
            joined: false,
            view,
        }
    }

    /// Returns a snapshot of the current state.
    #[must_use]
    pub const fn view(&self) -> HorizonView {
        self.view
    }

    /// Returns `true` if the watermark excludes this stream: its origin was unreachable and the
    /// stream has not been fully applied since, even if it is now closed.
    ///
    /// While any stream is excluded, unknown streams may be excluded too.
    #[must_use]
    pub fn leaves_out(&self, origin: Origin, streams: &Streams) -> bool {
        let is_excluded =
            |track: &Track| !track.counted && !track.is_done(marks_of(streams, origin).0);
        self.tracks.get(&origin).map_or(self.view.excluded > 0, is_excluded)
    }

    // Members.

    /// Declares that other peers exist, so that an empty member list does not prove freshness.
    pub const fn expect_others(&mut self) {
        self.expects_others = true;
    }

    /// Returns `true` if other peers were declared to exist, or any member has been live.
    #[must_use]
    pub const fn expects_others(&self) -> bool {
        self.expects_others
    }

    /// Records that this generation of a member is live.
    pub fn up(&mut self, origin: Origin, streams: &Streams, now: Instant) {
        self.expects_others = true;
        let before = self.live.insert(origin.peer, origin.boot);
        self.keepers.clear();
        if let Some(boot) = before.filter(|&boot| boot != origin.boot) {
            self.gone(Origin { boot, ..origin }, now);
        }
        self.learn(origin, now);
        if let Some(track) = self.tracks.get_mut(&origin) {
            if track.closed.take().is_some() {
                // The stream was closed prematurely. Exclude it until its newer records are
                // applied.
                track.counted = false;
            }
            track.live = true;
        }
        if self.live.len() <= ASKED_AT_ONCE_MAX && streams.joined() {
            self.newcomers.insert(origin.peer);
        }
    }

    /// Records that a member is no longer live.
    pub fn down(&mut self, peer: PeerId, now: Instant) {
        if let Some(boot) = self.live.remove(&peer) {
            self.gone(Origin { peer, boot }, now);
        }
        self.newcomers.remove(&peer);
        self.keepers.clear();
    }

    fn gone(&mut self, origin: Origin, now: Instant) {
        if let Some(track) = self.tracks.get_mut(&origin) {
            track.live = false;
            track.gone_since = now;
        }
    }

    /// Returns the highest known generation of this peer's name, if it exceeds the current one.
    ///
    /// This happens if the wall clock went back between restarts. That stream may be empty.
    #[must_use]
    pub fn later_life(&self, own: Origin) -> Option<Boot> {
        let newest = Origin { boot: Boot(u64::MAX), ..own };
        let (last, _) = self.tracks.range(..=newest).next_back()?;
        (last.peer == own.peer && last.boot > own.boot).then_some(last.boot)
    }

    /// Selects the aggregators again after this peer has changed its name.
    pub fn renamed(&mut self) {
        self.keepers.clear();
    }

    /// Closes a stream at `head`, as reported by its origin or by another peer.
    pub fn close(&mut self, origin: Origin, head: Seq) {
        if let Some(track) = self.tracks.get_mut(&origin) {
            track.closed = track.closed.max(Some(head));
            self.stale = true;
        }
    }

    /// Closes a peer's streams at their known heads, at an operator's request, and returns their
    /// number. Has no effect on a live member.
    pub fn forget(&mut self, peer: PeerId, streams: &Streams) -> usize {
        let of_peer = Origin { peer, boot: Boot(0) }..=Origin { peer, boot: Boot(u64::MAX) };
        let mut forgotten = 0;
        for (&origin, track) in self.tracks.range_mut(of_peer) {
            if !track.live && track.closed.is_none() && origin != streams.own() {
                track.closed = Some(marks_of(streams, origin).1);
                forgotten += 1;
            }
        }
        self.stale |= forgotten > 0;
        forgotten
    }

    // Streams.

    /// Records that a stream exists, even if none of its records has been received.
    pub fn learn(&mut self, origin: Origin, now: Instant) {
        if self.tracks.contains_key(&origin) {
            return;
        }
        if self.tracks.len() >= TRACKS_MAX {
            self.blind = true;
            return;
        }
        // The first peer to know this stream knew it before it issued anything, and a proof covers
        // only the streams that its source knows. The stream therefore issued nothing before the
        // current watermark, unless it was among the excluded streams.
        let partial = self.view.excluded > 0;
        // A watermark computed before joining covers only this peer.
        let proven = self.view.proven.filter(|_| !partial && self.joined);
        let counted = !partial || self.config.policy == Policy::Strict;
        let serial = self.next_serial;
        self.next_serial += 1;
        self.tracks.insert(origin, Track::new(serial, proven, counted, now));
    }

    /// Starts tracking the streams added to the stream table since the last call.
    fn follow(&mut self, streams: &Streams, now: Instant) {
        if streams.taken_up() != self.followed {
            self.followed = streams.taken_up();
            for (origin, _, _) in streams.all_marks() {
                self.learn(origin, now);
            }
        }
    }

    /// Drops finished streams that are empty or have left the stream table.
    fn sweep(&mut self, streams: &Streams, now: Instant) {
        self.followed = 0;
        self.follow(streams, now);
        let mut marks = Marks::new(streams);
        let available = self.config.policy == Policy::Available;
        self.tracks.retain(|&origin, track| {
            let empty = marks.of(origin).1 == Seq(0) && !track.live;
            let over = track.closed.is_some() || available && !track.is_awaited(now);
            !over || !empty || now < track.gone_since + EMPTY_KEPT
        });
        if self.tracks.len() < TRACKS_MAX {
            self.blind = false;
        }
    }

    // Queries.

    /// Returns the queries that are due, with their recipients.
    pub fn due(
        &mut self,
        now: Instant,
        streams: &Streams,
        rng: &mut Rng,
    ) -> Vec<(PeerId, FreshnessQuery)> {
        if now < self.next_ask && self.newcomers.is_empty() {
            return Vec::new();
        }
        let own = streams.own();
        let parts = parts_for(self.live.len());
        let everything = (1 << parts) - 1;
        let mut whom: BTreeMap<PeerId, u32> = std::mem::take(&mut self.newcomers)
            .into_iter()
            .map(|peer| (peer, everything))
            .collect();
        if now >= self.next_ask {
            let period = period_for(self.live.len());
            let jitter = u32::try_from(rng.below(20)).unwrap_or(0);
            self.next_ask = now + period * 9 / 10 + period / 100 * jitter;
            self.stale = true;
            if streams.joined() {
                if self.keepers.is_empty() {
                    self.keepers = keepers(own.peer, &self.live);
                }
                for (peer, wanted) in targets(own.peer, &self.live, &self.keepers, rng) {
                    *whom.entry(peer).or_insert(0) |= wanted;
                }
            }
        }
        if whom.is_empty() {
            return Vec::new();
        }
        self.follow(streams, now);
        let (prints, heads) = self.prints(parts, streams);
        let ask = |(peer, wanted): (PeerId, u32)| {
            let nonce = self.queries.begin(OpenQuery {
                peer,
                sent_at: now,
                serial: self.next_serial - 1,
                wanted,
                parts,
                answer: None,
                listed: BTreeMap::new(),
            });
            let heads = (0..parts).filter(|part| wanted & (1 << part) != 0).map(|part| heads[part]);
            (
                peer,
                FreshnessQuery { nonce, wanted, streams: prints.clone(), heads: heads.collect() },
            )
        };
        whom.into_iter().map(ask).collect()
    }

    /// Returns `true` if a listing belongs to an outstanding query. Other listings are ignored.
    #[must_use]
    pub fn expects(&self, from: PeerId, nonce: u64) -> bool {
        self.queries.is_under_way(from, nonce)
    }

    /// Processes a reply. The caller must first pass its head to `streams`.
    pub fn answered(
        &mut self,
        from: Origin,
        answer: FreshnessReply,
        streams: &Streams,
        now: Instant,
    ) {
        if let Some(asked) = self.queries.answered(from.peer, answer) {
            self.accept(from, asked, streams, now);
        }
    }

    /// Processes a listing. The caller must first pass its entries to `streams`.
    pub fn listed(&mut self, from: Origin, listing: &Listing, streams: &Streams, now: Instant) {
        self.follow(streams, now);
        for &(origin, head) in &listing.entries {
            if listing.class == Class::Closed {
                let heard = marks_of(streams, origin).1;
                let live = self.live.get(&origin.peer) == Some(&origin.boot);
                if !live && origin.peer != streams.own().peer && heard <= head {
                    self.close(origin, head);
                }
            } else {
                self.learn(origin, now);
            }
        }
        if let Some(asked) = self.queries.listed(from.peer, listing) {
            self.accept(from, asked, streams, now);
        }
    }

    /// Applies the proofs in a complete response.
    fn accept(&mut self, from: Origin, asked: OpenQuery, streams: &Streams, now: Instant) {
        let Some(answer) = asked.answer else { return };
        self.follow(streams, now);
        let known = |(&origin, &(class, head)): (&Origin, &(Class, Seq))| {
            class == Class::Closed
                || (self.tracks.contains_key(&origin) && marks_of(streams, origin).1 >= head)
                || origin == streams.own()
        };
        let untold = answer.parts.iter().any(|part| part.listed == Listed::Untold);
        if untold || !asked.listed.iter().all(known) {
            return;
        }
        self.prove(from, answer.head, asked.sent_at, streams);
        let moment = |told: &PartReply| {
            let age = Duration::from_micros(told.age.into());
            asked.sent_at - (age + age / AGE_MARGIN_ONE_IN + Duration::from_micros(1))
        };
        let usable = |part: usize| {
            let told = &answer.parts[part];
            (asked.wanted & (1 << part) != 0 && told.age != AGE_UNKNOWN).then_some(told)
        };
        // Prove the streams of all unchanged parts in one pass.
        let mut marks = Marks::new(streams);
        for (&origin, track) in &mut self.tracks {
            let told = usable(part_of(origin, asked.parts));
            if let Some(told) = told.filter(|told| told.listed == Listed::Same)
                && track.serial <= asked.serial
            {
                let (applied, head) = marks.of(origin);
                track.prove(head, moment(told), applied);
                self.stale = true;
            }
        }
        for (&origin, &(class, head)) in &asked.listed {
            if let Some(told) = usable(part_of(origin, asked.parts))
                && matches!(told.listed, Listed::Entries(_))
                && class != Class::Excluded
            {
                self.prove(origin, head, moment(told), streams);
            }
        }
    }

    fn prove(&mut self, origin: Origin, head: Seq, moment: Instant, streams: &Streams) {
        if let Some(track) = self.tracks.get_mut(&origin) {
            track.prove(head, moment, marks_of(streams, origin).0);
            self.stale = true;
        }
    }

    // Computing the watermark.

    /// Records that more of a stream was applied, which may complete pending proofs.
    pub fn applied(&mut self, origin: Origin) {
        self.stale |= self.tracks.get(&origin).is_some_and(Track::is_waiting);
    }

    /// Recomputes the watermark if its inputs have changed.
    pub fn reckon(&mut self, streams: &Streams, now: Instant) {
        if !self.stale || now < self.reckoned_at + RECKON_EVERY {
            return;
        }
        (self.stale, self.reckoned_at) = (false, now);
        self.sweep(streams, now);
        let own = streams.own();
        let mut least: Option<(Instant, Origin)> = None;
        let mut unproven: Option<Origin> = None;
        let (mut excluded, mut counted) = (0, 0);
        let (policy, grace, proven) = (self.config.policy, self.config.grace, self.view.proven);
        let mut marks = Marks::new(streams);
        let others = self.tracks.iter_mut().filter(|(origin, _)| **origin != own);
        let mut others = others.peekable();
        while let Some((&origin, track)) = others.next() {
            let (applied, head) = marks.of(origin);
            track.settle(applied);
            // A peer's generations are adjacent, with the newest last.
            let newer = others.peek().is_some_and(|(next, _)| next.peer == origin.peer);
            let older_self = origin.peer == own.peer && origin.boot < own.boot;
            if !track.live && (newer || older_self) {
                let since = *track.superseded_since.get_or_insert(now);
                let quiet = since.max(streams.moved_at(origin)) + SUPERSEDED_SETTLE <= now;
                if quiet && applied == head {
                    track.closed = track.closed.max(Some(head));
                }
            }
            if track.is_done(applied) {
                continue;
            }
            if policy == Policy::Available && !track.live && now >= track.gone_since + grace {
                track.counted = false;
            }
            let caught_up = track.live && track.closed.is_none() && track.proven >= proven;
            track.counted |= caught_up;
            if !track.counted {
                excluded += usize::from(track.is_awaited(now));
                continue;
            }
            counted += 1;
            match track.proven {
                None => unproven = Some(origin),
                Some(at) if least.is_none_or(|(least, _)| at < least) => least = Some((at, origin)),
                Some(_) => {}
            }
        }
        // A peer that has not joined yet cannot know all streams.
        let blind = self.blind || (!streams.joined() && self.expects_others);
        let moment = match (unproven, least) {
            _ if blind => None,
            (Some(_), _) => None,
            (None, Some((at, _))) => Some(at),
            (None, None) => Some(now),
        };
        self.view = HorizonView {
            proven: proven.max(moment),
            policy,
            excluded,
            counted,
            held_by: unproven.or_else(|| least.map(|(_, origin)| origin)),
        };
        self.joined = streams.joined();
    }

    /// Returns the next deadline.
    #[must_use]
    pub fn poll_timeout(&self) -> Instant {
        let newcomers = (!self.newcomers.is_empty()).then_some(Instant::ZERO);
        let reckon = self.stale.then(|| self.reckoned_at + RECKON_EVERY);
        [Some(self.next_ask), newcomers, reckon]
            .into_iter()
            .flatten()
            .min()
            .unwrap_or(self.next_ask)
    }

    /// Checks the internal invariants, and panics if one is violated.
    pub fn check_invariants(&self) {
        self.queries.check_invariants();
        assert!(self.tracks.len() <= TRACKS_MAX, "too many tracked streams");
        for track in self.tracks.values() {
            track.check_invariants();
        }
    }
}

#[cfg(test)]
mod tests;
