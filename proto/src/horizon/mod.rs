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
mod bugs;
mod departed;
mod detour;
mod displaced;
mod links;
mod loss;
mod proofs;
mod queries;
mod replaced;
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

use self::aggregators::{part_of, parts_for, period_for, targets};
use self::detour::Detours;
use self::displaced::Displaced;
use self::links::Links;
use self::loss::Loss;
use self::proofs::StreamProofs;
use self::queries::{OpenQueries, OpenQuery};

pub(crate) use self::departed::Departed;
pub(crate) use self::reply::Replies;

/// Maximum number of tracked streams: a full stream table, plus members that have issued nothing.
const TRACKED_MAX: usize = STREAMS_MAX + MEMBERS_MAX;
/// How long a superseded, fully applied stream must be quiet before it is closed. Allows for
/// several anti-entropy rounds between any two peers.
const SUPERSEDED_QUIET_PERIOD: Duration = Duration::from_secs(3);
/// How long a closed, empty stream is remembered, so that it is not repeatedly relearned from peers
/// that still count it.
const EMPTY_RETENTION: Duration = Duration::from_secs(60);
/// How long outdated gossip can keep a departed member in the list: longer than failure detection
/// takes with any profile.
const REVIVAL_MAX: Duration = Duration::from_secs(120);
/// Minimum interval between recomputations of the watermark.
const RECOMPUTE_INTERVAL: Duration = Duration::from_millis(5);
/// Relayed ages are increased by a quarter, because the fastest clock may measure five units while
/// the slowest measures four.
const AGE_MARGIN_ONE_IN: u32 = 4;
const _: () = assert!(
    (SLEW_ONE_IN + 1) * AGE_MARGIN_ONE_IN < (SLEW_ONE_IN - 1) * (AGE_MARGIN_ONE_IN + 1),
    "the age margin must cover clock slew"
);
/// Maximum mesh size at which every peer queries a new member immediately. Larger meshes wait for
/// the aggregators' next round.
const EAGER_QUERY_MEMBERS_MAX: usize = 64;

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
fn positions_of(streams: &Streams, origin: Origin) -> (Seq, Seq) {
    let positions = streams.marks(origin);
    if positions.1 > Seq(0) { positions } else { forgotten_positions(streams, origin) }
}

/// Returns the positions of an untracked stream. A forgotten stream was fully applied.
fn forgotten_positions(streams: &Streams, origin: Origin) -> (Seq, Seq) {
    let last = streams.forgotten(origin).unwrap_or_default();
    (last, last)
}

/// A cursor that looks up stream positions in ascending origin order, in one pass.
struct PositionCursor<'a, I: Iterator>(std::iter::Peekable<I>, &'a Streams);

impl<'a> PositionCursor<'a, std::iter::Empty<()>> {
    fn new(
        streams: &'a Streams,
    ) -> PositionCursor<'a, impl Iterator<Item = (Origin, Seq, Seq)> + 'a> {
        PositionCursor(streams.all_marks().peekable(), streams)
    }
}

impl<I: Iterator<Item = (Origin, Seq, Seq)>> PositionCursor<'_, I> {
    /// Like [`positions_of`]. Origins must be passed in ascending order.
    fn get(&mut self, origin: Origin) -> (Seq, Seq) {
        while self.0.next_if(|&(other, _, _)| other < origin).is_some() {}
        let found = self.0.next_if(|&(other, _, _)| other == origin);
        found.map_or_else(
            || forgotten_positions(self.1, origin),
            |(_, applied, head)| (applied, head),
        )
    }
}

/// The state machine that computes the freshness watermark from per-stream proofs.
#[derive(Debug)]
pub(crate) struct Horizon {
    /// Queries from other peers that are waiting for the publish queue.
    pub replies: Replies,
    config: HorizonConfig,
    tracked: BTreeMap<Origin, StreamProofs>,
    live: BTreeMap<PeerId, Boot>,
    /// The cached aggregators of each part. Cleared when the membership changes.
    aggregators: Vec<[PeerId; 2]>,
    queries: OpenQueries,
    /// The live members that have been queried.
    losses: BTreeMap<PeerId, Loss>,
    links: Links,
    detours: Detours,
    displaced: Displaced,
    new_members: BTreeSet<PeerId>,
    /// The live members to query at once, for their own streams only.
    extra_queries: BTreeSet<PeerId>,
    next_serial: u64,
    next_query_at: Instant,
    recomputed_at: Instant,
    /// Whether the watermark must be recomputed.
    dirty: bool,
    /// Whether a stream could not be tracked, which prevents the watermark from advancing.
    incomplete: bool,
    /// The value of [`Streams::taken_up`] at the last scan of the stream table.
    streams_seen: u64,
    /// Whether seeds or multicast are configured, or another member has been live.
    expects_others: bool,
    /// Whether this peer's network is or just was down, so that it may not know every member.
    is_cut_off: bool,
    /// Whether this peer had joined when the watermark was last computed.
    joined: bool,
    view: HorizonView,
}

impl Horizon {
    /// Creates a watermark with no proofs.
    #[must_use]
    pub(crate) fn new(config: HorizonConfig) -> Self {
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
            tracked: BTreeMap::new(),
            live: BTreeMap::new(),
            aggregators: Vec::new(),
            queries: OpenQueries::new(),
            losses: BTreeMap::new(),
            links: Links::default(),
            detours: Detours::default(),
            displaced: Displaced::default(),
            new_members: BTreeSet::new(),
            extra_queries: BTreeSet::new(),
            next_serial: 1,
            next_query_at: Instant::ZERO,
            recomputed_at: Instant::ZERO,
            dirty: false,
            incomplete: false,
            streams_seen: 0,
            expects_others: false,
            is_cut_off: false,
            joined: false,
            view,
        }
    }

    /// Returns a snapshot of the current state.
    #[must_use]
    pub(crate) const fn view(&self) -> HorizonView {
        self.view
    }

    /// Returns `true` if the watermark excludes this stream: its origin was unreachable and the
    /// stream has not been fully applied since, even if it is now closed.
    ///
    /// While any stream is excluded, unknown streams may be excluded too.
    #[must_use]
    pub(crate) fn leaves_out(&self, origin: Origin, streams: &Streams) -> bool {
        let is_excluded = |proofs: &StreamProofs| {
            !proofs.counted && !proofs.is_done(positions_of(streams, origin).0)
        };
        let has_ended = streams.marker(origin).is_some_and(|it| it.is_retired && !it.is_presumed);
        self.tracked.get(&origin).map_or(self.view.excluded > 0 && !has_ended, is_excluded)
    }

    /// Returns `true` if this stream is known and not closed, and its origin is not replaced.
    #[must_use]
    pub(crate) fn is_open(&self, origin: Origin) -> bool {
        self.tracked.get(&origin).is_some_and(|it| it.closed.is_none() && !it.is_replaced())
    }

    // Members.

    pub(crate) fn lossy(&self, now: Instant) -> impl Iterator<Item = PeerId> {
        self.losses.iter().filter(move |(_, loss)| loss.is_sustained(now)).map(|(&peer, _)| peer)
    }

    /// Declares that other peers exist, so that an empty member list does not prove freshness.
    pub(crate) const fn expect_others(&mut self) {
        self.expects_others = true;
    }

    /// Returns `true` if other peers were declared to exist, or any member has been live.
    #[must_use]
    pub(crate) const fn expects_others(&self) -> bool {
        self.expects_others
    }

    /// Declares whether this peer's network is down. If so, only proofs advance the watermark.
    pub(crate) const fn set_cut_off(&mut self, is_cut_off: bool) {
        self.is_cut_off = is_cut_off;
    }

    /// Records that this generation of a member is live.
    pub(crate) fn up(&mut self, origin: Origin, streams: &Streams, now: Instant) {
        self.expects_others = true;
        let before = self.live.insert(origin.peer, origin.boot);
        self.links.add(origin.peer, now);
        self.aggregators.clear();
        if let Some(boot) = before.filter(|&boot| boot != origin.boot) {
            self.mark_down(Origin { boot, ..origin }, now);
        }
        self.learn(origin, now);
        if let Some(proofs) = self.tracked.get_mut(&origin) {
            let retired = streams.marker(origin).filter(|it| it.is_retired && !it.is_presumed);
            let last = proofs.closed.or_else(|| retired.map(|marker| marker.last));
            proofs.revived = last.map(|last| (last, now)).or(proofs.revived);
            if proofs.closed.take().is_some() {
                // The stream was closed prematurely. Exclude it until its newer records are
                // applied.
                proofs.counted = false;
            }
            proofs.live = true;
        }
        if self.live.len() <= EAGER_QUERY_MEMBERS_MAX && streams.joined() {
            self.new_members.insert(origin.peer);
        }
    }

    /// Records that a member is no longer live.
    pub(crate) fn down(&mut self, peer: PeerId, now: Instant) {
        if let Some(boot) = self.live.remove(&peer) {
            self.mark_down(Origin { peer, boot }, now);
        }
        self.new_members.remove(&peer);
        self.extra_queries.remove(&peer);
        self.losses.remove(&peer);
        self.links.remove(peer);
        self.aggregators.clear();
    }

    fn mark_down(&mut self, origin: Origin, now: Instant) {
        if let Some(proofs) = self.tracked.get_mut(&origin) {
            proofs.live = false;
            let revived = proofs.revived.take().filter(|&(_, at)| now < at + REVIVAL_MAX);
            proofs.closed = proofs.closed.max(revived.map(|(last, _)| last));
            (proofs.down_since, proofs.absent_before) = (now, Duration::ZERO);
        }
    }

    /// Returns the highest known generation of this peer's name, if it exceeds the current one.
    ///
    /// This happens if the wall clock went back between restarts. That stream may be empty.
    #[must_use]
    pub(crate) fn later_life(&self, own: Origin) -> Option<Boot> {
        let newest = Origin { boot: Boot(u64::MAX), ..own };
        let (last, _) = self.tracked.range(..=newest).next_back()?;
        (last.peer == own.peer && last.boot > own.boot).then_some(last.boot)
    }

    /// Selects the aggregators again after this peer has changed its name.
    pub(crate) fn renamed(&mut self) {
        self.aggregators.clear();
    }

    /// Closes a stream at `head`, as reported by its origin or by another peer.
    pub(crate) fn close(&mut self, origin: Origin, head: Seq) {
        if let Some(proofs) = self.tracked.get_mut(&origin) {
            proofs.closed = proofs.closed.max(Some(head));
            self.dirty = true;
        }
    }

    /// Closes a peer's streams at their known heads, at an operator's request, and returns their
    /// number. Has no effect on a live member.
    pub(crate) fn forget(&mut self, peer: PeerId, streams: &Streams) -> usize {
        let peer_streams = Origin { peer, boot: Boot(0) }..=Origin { peer, boot: Boot(u64::MAX) };
        let mut forgotten = 0;
        for (&origin, proofs) in self.tracked.range_mut(peer_streams) {
            if !proofs.live && proofs.closed.is_none() && origin != streams.own() {
                proofs.closed = Some(positions_of(streams, origin).1);
                // Other strict peers learn of this from listings.
                proofs.is_listed = true;
                forgotten += 1;
            }
        }
        self.dirty |= forgotten > 0;
        forgotten
    }

    // Streams.

    /// Records that a stream exists, even if none of its records has been received.
    pub(crate) fn learn(&mut self, origin: Origin, now: Instant) {
        if let Some(proofs) = self.tracked.get_mut(&origin) {
            if !std::mem::replace(&mut proofs.is_listed, true) {
                // The outstanding queries do not cover it.
                proofs.serial = self.next_serial;
                self.next_serial += 1;
            }
            return;
        }
        if self.tracked.len() >= TRACKED_MAX {
            self.incomplete = true;
            return;
        }
        // The first peer to know this stream knew it before it issued anything, and a proof covers
        // only the streams that its source knows. The stream therefore issued nothing before the
        // current watermark, unless it was among the excluded streams.
        let partial = self.view.excluded > 0;
        // A watermark computed before joining covers only this peer.
        let proven = self.view.proven.filter(|_| !partial && self.joined);
        let counted =
            !partial || self.view.proven.is_none() || self.config.policy == Policy::Strict;
        let serial = self.next_serial;
        self.next_serial += 1;
        let mut proofs = StreamProofs::new(serial, proven, counted, now);
        proofs.closed = origin.is_retirement().then_some(Seq(1));
        self.tracked.insert(origin, proofs);
    }

    /// Returns the streams that fingerprints and listings cover.
    fn listable(&self) -> impl Iterator<Item = (Origin, &StreamProofs)> {
        self.tracked.iter().filter(|(_, it)| it.is_listed).map(|(&origin, it)| (origin, it))
    }

    pub(crate) fn listed_count(&self) -> usize {
        self.listable().count()
    }

    /// Starts tracking the streams added to the stream table since the last call.
    fn sync_streams(&mut self, streams: &Streams, now: Instant) {
        if streams.taken_up() != self.streams_seen {
            self.streams_seen = streams.taken_up();
            for (origin, _, _) in streams.all_marks() {
                self.learn(origin, now);
            }
        }
    }

    /// Drops finished streams that are empty or have left the stream table.
    fn sweep(&mut self, streams: &Streams, now: Instant) {
        self.streams_seen = 0;
        self.sync_streams(streams, now);
        let mut positions = PositionCursor::new(streams);
        let available = self.config.policy == Policy::Available;
        self.tracked.retain(|&origin, proofs| {
            let empty = positions.get(origin).1 == Seq(0) && !proofs.live;
            let is_finished =
                proofs.closed.is_some() || available && !proofs.is_live_or_may_return(now);
            !is_finished || !empty || now < proofs.down_since + EMPTY_RETENTION
        });
        if self.tracked.len() < TRACKED_MAX {
            self.incomplete = false;
        }
    }

    // Queries.

    /// Returns the live members that have never answered a query in full, and are not displaced.
    pub(crate) fn silent_members(&self) -> Vec<PeerId> {
        let origins = self.live.iter().map(|(&peer, &boot)| Origin { peer, boot });
        let is_silent = |it: &Origin| self.tracked.get(it).is_none_or(|it| !it.has_responded);
        let silent = origins.filter(is_silent).map(|origin| origin.peer);
        silent.filter(|peer| !self.displaced().contains(peer)).collect()
    }

    /// Makes a query to a live member due at once.
    pub(crate) fn query_now(&mut self, peer: PeerId) {
        self.new_members.insert(peer);
    }

    fn query_deadline(&self) -> Instant {
        if !self.new_members.is_empty() || !self.extra_queries.is_empty() {
            return Instant::ZERO;
        }
        self.detour_deadline().map_or(self.next_query_at, |at| at.min(self.next_query_at))
    }

    /// Returns the queries that are due, with their recipients.
    pub(crate) fn due(
        &mut self,
        now: Instant,
        streams: &Streams,
        rng: &mut Rng,
    ) -> Vec<(PeerId, FreshnessQuery)> {
        if now < self.query_deadline() {
            return Vec::new();
        }
        let own = streams.own();
        let parts = parts_for(self.live.len());
        // A response lists each requested part whose heads differ, which under load is all of them.
        // Greetings in a large mesh request none, or a join would take quadratic traffic.
        let wanted = if self.live.len() <= EAGER_QUERY_MEMBERS_MAX { (1 << parts) - 1 } else { 0 };
        let mut recipients: BTreeMap<PeerId, u32> =
            std::mem::take(&mut self.new_members).into_iter().map(|peer| (peer, wanted)).collect();
        if now >= self.next_query_at {
            let period = period_for(self.live.len());
            let jitter = u32::try_from(rng.below(20)).unwrap_or(0);
            self.next_query_at = now + period * 9 / 10 + period / 100 * jitter;
            self.dirty = true;
            if streams.joined() {
                self.select_aggregators(own.peer);
                let targets = targets(own.peer, &self.live, &self.aggregators, rng);
                for (&peer, wanted) in &targets {
                    *recipients.entry(peer).or_insert(0) |= wanted;
                }
                self.detours.start_round(targets, now);
            }
        }
        let extra = std::mem::take(&mut self.extra_queries).into_iter().map(|peer| (peer, 0));
        for (peer, wanted) in extra.chain(self.detours_due(own.peer, now)) {
            *recipients.entry(peer).or_insert(0) |= wanted;
        }
        if recipients.is_empty() {
            return Vec::new();
        }
        self.sync_streams(streams, now);
        let (fingerprints, heads) = self.fingerprints(parts, streams);
        let build_query = |(peer, wanted): (PeerId, u32)| {
            self.links.on_query(peer, now);
            let nonce = self.queries.insert(OpenQuery {
                peer,
                number: self.losses.entry(peer).or_default().on_query(),
                sent_at: now,
                serial: self.next_serial - 1,
                wanted,
                parts,
                reply: None,
                listed: BTreeMap::new(),
            });
            let heads = (0..parts).filter(|part| wanted & (1 << part) != 0).map(|part| heads[part]);
            (
                peer,
                FreshnessQuery {
                    nonce,
                    wanted,
                    streams: fingerprints.clone(),
                    heads: heads.collect(),
                },
            )
        };
        recipients.into_iter().map(build_query).collect()
    }

    /// Returns `true` if a listing belongs to an outstanding query. Other listings are ignored.
    #[must_use]
    pub(crate) fn expects(&self, from: PeerId, nonce: u64) -> bool {
        self.queries.is_in_flight(from, nonce)
    }

    /// Processes a reply. The caller must first pass its head to `streams`.
    pub(crate) fn answered(
        &mut self,
        from: Origin,
        reply: FreshnessReply,
        streams: &Streams,
        now: Instant,
    ) {
        self.tracked.entry(from).and_modify(|proofs| proofs.revived = None);
        if let Some(query) = self.queries.on_reply(from.peer, reply) {
            self.accept(from, query, streams, now);
        }
    }

    /// Processes a listing. The caller must first pass its entries to `streams`.
    pub(crate) fn listed(
        &mut self,
        from: Origin,
        listing: &Listing,
        streams: &Streams,
        now: Instant,
    ) {
        self.sync_streams(streams, now);
        for &(origin, head) in &listing.entries {
            if listing.class == Class::Closed {
                let known_head = positions_of(streams, origin).1;
                let live = self.live.get(&origin.peer) == Some(&origin.boot);
                if !live && origin.peer != streams.own().peer && known_head <= head {
                    self.close(origin, head);
                }
            } else if !streams.is_retired(origin) {
                self.learn(origin, now);
            }
        }
        if let Some(query) = self.queries.on_listing(from.peer, listing) {
            self.accept(from, query, streams, now);
        }
    }

    /// Applies the proofs in a complete response.
    fn accept(&mut self, from: Origin, query: OpenQuery, streams: &Streams, now: Instant) {
        let Some(reply) = query.reply else { return };
        self.losses.entry(from.peer).and_modify(|loss| loss.on_reply(query.number, now));
        self.links.on_response(from.peer, now.saturating_since(query.sent_at));
        self.sync_streams(streams, now);
        let known = |(&origin, &(class, head)): (&Origin, &(Class, Seq))| {
            class == Class::Closed
                || ((self.tracked.contains_key(&origin) || streams.is_retired(origin))
                    && positions_of(streams, origin).1 >= head)
                || origin == streams.own()
        };
        let is_truncated = reply.parts.iter().any(|part| part.listed == Listed::Untold);
        if is_truncated || !query.listed.iter().all(known) {
            return;
        }
        self.tracked.entry(from).and_modify(|proofs| proofs.has_responded = true);
        self.prove(from, reply.head, query.sent_at, streams);
        if query.wanted == 0 {
            return;
        }
        let proven_at = |part_reply: &PartReply| {
            let age = Duration::from_micros(part_reply.age.into());
            query.sent_at - (age + age / AGE_MARGIN_ONE_IN + Duration::from_micros(1))
        };
        let usable = |part: usize| {
            let part_reply = &reply.parts[part];
            (query.wanted & (1 << part) != 0 && part_reply.age != AGE_UNKNOWN).then_some(part_reply)
        };
        // Prove the streams of all unchanged parts in one pass.
        let mut positions = PositionCursor::new(streams);
        for (&origin, proofs) in &mut self.tracked {
            let part_reply = usable(part_of(origin, query.parts));
            if let Some(part_reply) =
                part_reply.filter(|part_reply| part_reply.listed == Listed::Same)
                && proofs.serial <= query.serial
                && proofs.is_listed
            {
                let (applied, head) = positions.get(origin);
                proofs.prove(head, proven_at(part_reply), applied);
                self.dirty = true;
            }
        }
        for (&origin, &(class, head)) in &query.listed {
            if let Some(part_reply) = usable(part_of(origin, query.parts))
                && matches!(part_reply.listed, Listed::Entries(_))
                && class != Class::Excluded
            {
                self.prove(origin, head, proven_at(part_reply), streams);
            }
        }
    }

    fn prove(&mut self, origin: Origin, head: Seq, proven_at: Instant, streams: &Streams) {
        if let Some(proofs) = self.tracked.get_mut(&origin) {
            proofs.prove(head, proven_at, positions_of(streams, origin).0);
            self.dirty = true;
        }
    }

    // Computing the watermark.

    /// Records that more of a stream was applied, which may complete pending proofs.
    pub(crate) fn applied(&mut self, origin: Origin) {
        self.dirty |= self.tracked.get(&origin).is_some_and(StreamProofs::has_pending);
    }

    /// Recomputes the watermark if its inputs have changed.
    pub(crate) fn reckon(&mut self, streams: &Streams, now: Instant) {
        if !self.dirty || now < self.recomputed_at + RECOMPUTE_INTERVAL {
            return;
        }
        (self.dirty, self.recomputed_at) = (false, now);
        self.sweep(streams, now);
        let own = streams.own();
        let mut oldest: Option<(Instant, Origin)> = None;
        let mut unproven: Option<Origin> = None;
        let (mut excluded, mut counted) = (0, 0);
        let (policy, grace, proven) = (self.config.policy, self.config.grace, self.view.proven);
        let mut positions = PositionCursor::new(streams);
        let others = self.tracked.iter_mut().filter(|(origin, _)| **origin != own);
        let mut others = others.peekable();
        while let Some((&origin, proofs)) = others.next() {
            let (applied, head) = positions.get(origin);
            proofs.advance(applied);
            proofs.revived.take_if(|(last, _)| head > *last);
            // A peer's generations are adjacent, with the newest last.
            let newer = others.peek().is_some_and(|(next, _)| next.peer == origin.peer);
            let older_self = origin.peer == own.peer && origin.boot < own.boot;
            if !proofs.live && (newer || older_self) {
                let since = *proofs.superseded_since.get_or_insert(now);
                let quiet = since.max(streams.moved_at(origin)) + SUPERSEDED_QUIET_PERIOD <= now;
                if quiet && applied == head {
                    proofs.closed = proofs.closed.max(Some(head));
                }
            }
            if proofs.is_done(applied) || proofs.is_replaced() {
                continue;
            }
            if policy == Policy::Available && !proofs.live && proofs.absence(now) >= grace {
                proofs.counted = false;
            }
            let caught_up = proofs.live && proofs.closed.is_none() && proofs.proven >= proven;
            proofs.counted |= caught_up;
            if !proofs.counted {
                excluded += usize::from(proofs.is_live_or_may_return(now));
                continue;
            }
            counted += 1;
            match proofs.proven {
                None => unproven = Some(origin),
                Some(at) if oldest.is_none_or(|(oldest, _)| at < oldest) => {
                    oldest = Some((at, origin))
                }
                Some(_) => {}
            }
        }
        // A peer that has not joined yet cannot know all streams.
        let incomplete = self.incomplete || (!streams.joined() && self.expects_others);
        let proven_at = match (unproven, oldest) {
            _ if incomplete => None,
            (Some(_), _) => None,
            (None, Some((at, _))) => Some(at),
            (None, None) => (!self.is_cut_off).then_some(now),
        };
        self.view = HorizonView {
            proven: proven.max(proven_at),
            policy,
            excluded,
            counted,
            held_by: unproven.or_else(|| oldest.map(|(_, origin)| origin)),
        };
        self.joined = streams.joined();
    }

    /// Returns the next deadline.
    #[must_use]
    pub(crate) fn poll_timeout(&self) -> Instant {
        let query_at = self.query_deadline();
        if self.dirty { query_at.min(self.recomputed_at + RECOMPUTE_INTERVAL) } else { query_at }
    }

    /// Checks the internal invariants, and panics if one is violated.
    pub(crate) fn check_invariants(&self) {
        self.queries.check_invariants();
        assert!(self.tracked.len() <= TRACKED_MAX, "too many tracked streams");
        for proofs in self.tracked.values() {
            proofs.check_invariants();
        }
    }
}

#[cfg(test)]
mod tests;
