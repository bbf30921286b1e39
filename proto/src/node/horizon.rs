//! Connects the node to the freshness watermark: routes requests and responses, reports membership
//! and applied records, and preserves the ordering that freshness proofs depend on.

use std::time::Duration;

use super::{Node, PacketSource, RetirementBug};
use crate::error::DropReason;
use crate::horizon::HorizonView;
use crate::id::{Origin, PeerId, PeerName, Seq};
use crate::limits::DIRECT_RECEIVERS_MAX;
use crate::stream::Advanced;
use crate::time::{Instant, Now};
use crate::wire::note::Priority;
use crate::wire::section::{Farewell, FreshnessQuery, FreshnessReply, Head, Listing, Section};

impl Node {
    /// Reports how many records of each [priority](Priority) are waiting in the driver's queue.
    /// Records of one priority must reach [`Node::publish`] in queue order.
    ///
    /// Call this in every loop iteration, after the last datagram and before `poll_transmit`. Read
    /// `queued` and `now` after that datagram too, or the node may overstate its freshness.
    /// Freshness requests are answered once the reported records have been published, so a driver
    /// that never calls this proves nothing to other peers.
    pub fn handle_queued(&mut self, now: Now, queued: [usize; Priority::COUNT]) {
        let queued = if self.config.bugs().queue_ignored { [0, queued[1]] } else { queued };
        self.horizon.replies.queued(now.at, queued);
    }

    /// Returns the freshness watermark, or `None` before the first proof. It never moves backwards.
    ///
    /// Every record that members issued before this instant has been emitted as
    /// [`Output::Apply`](crate::event::Output::Apply) or covered by an
    /// [`Output::Flush`](crate::event::Output::Flush). The driver may rely on it after processing
    /// all outputs.
    #[must_use]
    pub const fn horizon(&self) -> Option<Instant> {
        self.horizon.view().proven
    }

    /// Returns the state of the watermark, for diagnostics.
    #[must_use]
    pub const fn horizon_view(&self) -> HorizonView {
        self.horizon.view()
    }

    /// Returns `true` if the watermark does not cover this stream, because its origin was
    /// unreachable and this peer has not caught up with it.
    ///
    /// An unknown stream counts as excluded while any stream is excluded.
    #[must_use]
    pub fn leaves_out(&self, origin: Origin) -> bool {
        self.horizon.leaves_out(origin, &self.streams)
    }

    /// Returns the position up to which a stream is applied, or was applied before it was
    /// forgotten.
    ///
    /// Other peers' streams count as unapplied until the flush that completes joining, because the
    /// caches may predate the adopted heads.
    #[must_use]
    pub fn applied_of(&self, origin: Origin) -> Seq {
        if !self.streams.joined() && origin != self.streams.own() {
            return Seq(0);
        }
        self.streams.position(origin).max(Seq(self.streams.resumed_position(origin)))
    }

    /// Returns the streams whose [`applied_of`](Self::applied_of) may have advanced since the last
    /// call.
    pub fn take_advanced(&mut self) -> Advanced {
        self.streams.take_advanced()
    }

    /// Returns the highest applied sequence number of each stream, ignoring gaps. A peer that has
    /// applied everything up to these positions has seen all that this peer's caches reflect.
    pub fn greatest_applied(&self) -> impl Iterator<Item = (Origin, Seq)> {
        self.streams.greatest_applied().filter(|(_, seq)| seq.0 > 0)
    }

    /// Like [`greatest_applied`](Self::greatest_applied), but only for streams whose heads advanced
    /// after `since`, with the time of the advance.
    pub fn moved_lately(&self, since: Instant) -> impl Iterator<Item = (Instant, (Origin, Seq))> {
        let positions = self.greatest_applied();
        let positions =
            positions.map(|(origin, seq)| (self.streams.moved_at(origin), (origin, seq)));
        positions.filter(move |&(at, _)| at >= since)
    }

    /// Marks a peer as permanently gone, at an operator's request, and notifies other members.
    ///
    /// Its streams end at their known heads and stop holding back the watermark. Returns the number
    /// of streams ended, which is 0 if the peer is live or its streams are unknown or have ended.
    /// A peer whose name is no longer known can be given by its ID, in 16 hexadecimal digits.
    pub fn forget_peer(&mut self, now: Now, peer: &PeerName) -> usize {
        let id = u64::from_str_radix(peer.as_str(), 16).ok().map(PeerId);
        let id = id.filter(|id| id.to_string() == peer.as_str());
        let ids = id.into_iter().chain([peer.id()]);
        let forgotten = ids.map(|id| self.horizon.forget(id, &self.streams)).sum();
        self.drive_horizon(now);
        forgotten
    }

    /// Returns `true` if this generation of a peer may still publish: it has been seen, and has
    /// neither left nor been [forgotten](Self::forget_peer).
    #[must_use]
    pub fn may_publish(&self, origin: Origin) -> bool {
        self.horizon.is_open(origin)
    }

    /// Returns the peers that the watermark excludes or waits for although they are not in the
    /// member list, and for how long each has been absent.
    pub fn absent_strangers(&self, now: Now) -> impl Iterator<Item = (PeerId, Duration)> {
        let absent = self.horizon.absent(now.at).map(|(origin, absence)| (origin.peer, absence));
        absent.filter(|&(peer, _)| peer != self.origin().peer && self.name_of(peer).is_none())
    }

    /// Returns the live members that keep leaving some freshness queries unanswered.
    pub fn lossy_members(&self, now: Now) -> impl Iterator<Item = PeerId> {
        self.horizon.lossy(now.at)
    }

    /// Returns the live members that have been answering other peers, but not this one, for longer
    /// than packet loss explains.
    pub fn cut_links(&self) -> impl Iterator<Item = PeerId> {
        self.horizon.cut_links()
    }

    /// Returns `true` if a live member has answered another peer since it stopped answering this
    /// one. Unlike [`cut_links`](Self::cut_links), this can be due to a few lost packets.
    #[must_use]
    pub fn answers_only_others(&self, peer: PeerId) -> bool {
        self.horizon.answers_only_others(peer)
    }

    /// Tests the links to a few members that have not acknowledged `seq`, so that
    /// [`answers_only_others`](Self::answers_only_others) covers them.
    pub fn check_unconfirmed_links(&mut self, now: Now, seq: Seq) {
        let behind = self.spread.window.confirmations().filter(|&(_, upto)| upto < seq);
        self.horizon.check_links(behind.map(|(peer, _)| peer), now.at);
    }

    /// Returns the members that cannot respond, because a newer process answers at their address.
    /// There are none under the strict policy.
    #[doc(hidden)]
    #[must_use]
    pub fn displaced_members(&self) -> &[PeerId] {
        self.horizon.displaced()
    }

    pub(super) fn review_displaced(&mut self, now: Now) {
        if self.horizon.must_review_displaced(now.at) && self.streams.joined() {
            let route = |origin: Origin, addr| {
                self.membership.member(origin.peer).filter(|it| it.origin() == origin)?;
                if self.retirements.has_bug(RetirementBug::DisplacesAny) {
                    return Some(self.config.addr);
                }
                self.spread.addr_of(origin.peer).or(Some(addr))
            };
            self.horizon.review_displaced((self.streams.own(), self.config.addr), route, now.at);
        }
    }

    /// Adds a live member to the watermark.
    pub(super) fn track_member(&mut self, origin: Origin, now: Now) {
        self.horizon.up(origin, &self.streams, now.at);
    }

    /// Returns `true` if `origin` is the current generation of a live member.
    #[must_use]
    pub fn is_live_origin(&self, origin: Origin) -> bool {
        self.membership.member(origin.peer).is_some_and(|identity| identity.origin() == origin)
            && self.spread.addr_of(origin.peer).is_some()
    }

    pub(super) fn on_freshness_query(
        &mut self,
        from: PacketSource,
        section: &Section<'_>,
    ) -> Result<(), DropReason> {
        let query = FreshnessQuery::take(section)?;
        // A reply can be large, so answer only members, at their known addresses.
        if self.is_live_origin(from.origin) {
            self.horizon.replies.asked(from.origin, query);
        }
        Ok(())
    }

    pub(super) fn on_freshness_reply(
        &mut self,
        now: Now,
        from: PacketSource,
        section: &Section<'_>,
    ) -> Result<(), DropReason> {
        let reply = FreshnessReply::take(section)?;
        if self.horizon.expects(from.origin.peer, reply.nonce) && self.is_live_origin(from.origin) {
            self.on_reported_head(now, from, from.origin, reply.head)?;
            self.horizon.answered(from.origin, reply, &self.streams, now.at);
            self.introduction.on_response();
        }
        Ok(())
    }

    pub(super) fn on_listing(
        &mut self,
        now: Now,
        from: PacketSource,
        section: &Section<'_>,
    ) -> Result<(), DropReason> {
        let listing = Listing::take(section)?;
        if self.horizon.expects(from.origin.peer, listing.nonce) {
            for &(origin, head) in &listing.entries {
                self.on_reported_head(now, from, origin, head)?;
            }
            self.horizon.listed(from.origin, &listing, &self.streams, now.at);
            self.introduction.on_response();
            let origins = listing.entries.iter().map(|&(origin, _)| origin);
            let retired = Vec::from_iter(origins.filter(|&it| self.streams.is_retired(it)));
            self.send_forgotten(from, retired);
        }
        Ok(())
    }

    pub(super) fn on_farewell(
        &mut self,
        now: Now,
        from: PacketSource,
        section: &Section<'_>,
    ) -> Result<(), DropReason> {
        let Farewell { head } = Farewell::take(section)?;
        // The news that the member has left may overtake its farewell.
        if self.is_live_origin(from.origin) || self.horizon.is_departed(from.origin) {
            self.on_reported_head(now, from, from.origin, head)?;
            self.horizon.farewell(from.origin, head, now.at);
        }
        Ok(())
    }

    /// Records a head reported in a freshness message.
    fn on_reported_head(
        &mut self,
        now: Now,
        from: PacketSource,
        origin: Origin,
        head: Seq,
    ) -> Result<(), DropReason> {
        if self.config.bugs().digests_off {
            return Ok(());
        }
        self.on_head(now, from.origin.peer, Head { origin, head, floor: Seq(1) })
    }

    /// Announces the local stream's final head. Members that miss it learn it from other peers.
    pub(super) fn send_farewell(&mut self) {
        let head = self.streams.own_head().head;
        for &peer in self.spread.members().iter().take(DIRECT_RECEIVERS_MAX) {
            if let Some(addr) = self.spread.addr_of(peer) {
                self.control.farewell(addr, head);
            }
        }
    }

    /// Answers the freshness queries whose preceding records have all been published.
    pub(super) fn send_freshness_replies(&mut self, now: Now) {
        if !self.horizon.replies.are_ready() {
            return;
        }
        self.close_batch(now);
        let Some((at, queries)) = self.horizon.replies.take_ready() else { return };
        for (requester, query) in queries {
            let Some(addr) = self.spread.addr_of(requester.peer) else { continue };
            let (reply, listings) = self.horizon.answer(requester, &query, &self.streams, at);
            self.control.freshness_reply(addr, &reply, &listings);
        }
    }

    /// Sends the queries that are due, and recomputes the watermark.
    pub(super) fn drive_horizon(&mut self, now: Now) {
        if self.streams.joined() {
            // The failure detector probes each member at least once in this time.
            let probes = u32::try_from(2 * self.spread.members().len()).unwrap_or(u32::MAX);
            let time = self.config.member.probe_period.saturating_mul(probes);
            let heard_at = |peer| self.spread.path(peer, now.at, Duration::ZERO)?.heard_at;
            self.horizon.check_silent_link(heard_at, time, now.at);
        }
        let due = self.horizon.due(now.at, &self.streams, &mut self.rng);
        // Check periodically for a higher generation of this peer's name. Its stream would seem to
        // supersede the local one and never end, which would stall every peer's watermark.
        if !due.is_empty()
            && let Some(boot) = self.horizon.later_life(self.streams.own())
        {
            self.membership.outlived(boot);
        }
        for (peer, query) in due {
            if let Some(addr) = self.spread.addr_of(peer) {
                self.control.freshness_query(addr, &query);
            }
        }
        self.horizon.reckon(&self.streams, now.at);
    }
}
