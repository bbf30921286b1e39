//! What the node does for the horizon: routes questions and answers, tells it of members and of
//! what was applied, and keeps the order on which proofs rest.

use super::Node;
use super::receive::PacketSource;
use crate::error::DropReason;
use crate::horizon::HorizonView;
use crate::id::{Origin, PeerName, Seq};
use crate::limits::DIRECT_RECEIVERS_MAX;
use crate::stream::Advanced;
use crate::time::{Instant, Now};
use crate::wire::note::Priority;
use crate::wire::section::{Farewell, FreshnessQuery, FreshnessReply, Head, Listing, Section};

impl Node {
    /// Tells how many records wait in the driver's queue, by [priority](Priority); those of one priority
    /// will come by [`Node::publish`] in their order. To be called in each turn after the last datagram was handed in and before
    /// `poll_transmit`; `queued` and `now` are read after that datagram too, or what this peer
    /// vouches for may be newer than the truth. Questions how fresh this peer is are answered once
    /// so many records were published: a driver that never calls this proves nothing to others.
    pub fn handle_queued(&mut self, now: Now, queued: [usize; Priority::COUNT]) {
        #[cfg(feature = "planted")]
        let queued = if self.config.planted.queue_ignored { [0, queued[1]] } else { queued };
        self.horizon.replies.queued(now.at, queued);
    }

    /// Everything that members issued before this moment has been given out as
    /// [`Output::Apply`](crate::event::Output::Apply) or [`Output::Flush`](crate::event::Output::Flush); `None` while nothing is proven. A driver that has
    /// carried out all outputs may rely on it. It never moves back.
    #[must_use]
    pub const fn horizon(&self) -> Option<Instant> {
        self.horizon.view().proven
    }

    /// How the horizon stands, for people.
    #[must_use]
    pub const fn horizon_view(&self) -> HorizonView {
        self.horizon.view()
    }

    /// Whether the horizon leaves this stream out, as its origin could not be reached and has not been
    /// caught up with: then what it says does not hold for that one. A stream nobody here has heard of
    /// counts as left out while any is.
    #[must_use]
    pub fn leaves_out(&self, origin: Origin) -> bool {
        self.horizon.leaves_out(origin, &self.streams)
    }

    /// Everything up to here is applied of a stream, or was before it was forgotten. A joiner has
    /// applied nothing of others before the flush that ends joining: it takes up streams at their
    /// heads, and what its caches hold until then may be older.
    #[must_use]
    pub fn applied_of(&self, origin: Origin) -> Seq {
        if !self.streams.joined() && origin != self.streams.own() {
            return Seq(0);
        }
        let applied = self.streams.marks(origin).0;
        applied.max(self.streams.forgotten(origin).unwrap_or_default())
    }

    /// The streams for which [`applied_of`](Self::applied_of) may say more than at the last call.
    pub fn take_advanced(&mut self) -> Advanced {
        self.streams.take_advanced()
    }

    /// The greatest number of each stream whose record is applied here, whatever is missing below it: who has all up to these has
    /// whatever this peer's caches reflect.
    pub fn greatest_applied(&self) -> impl Iterator<Item = (Origin, Seq)> {
        self.streams.greatest_applied().filter(|(_, seq)| seq.0 > 0)
    }

    /// Of these, streams whose heads rose since `since`, and when that was.
    pub fn moved_lately(&self, since: Instant) -> impl Iterator<Item = (Instant, (Origin, Seq))> {
        let marks = self.greatest_applied();
        let marks = marks.map(|(origin, seq)| (self.streams.moved_at(origin), (origin, seq)));
        marks.filter(move |&(at, _)| at >= since)
    }

    /// An operator says that a peer is gone for good: what is known of its streams is all there
    /// will be, and they no longer hold the horizon back. Others hear of it. Returns how many
    /// streams that was: none for a live member, or one whose streams are over or not known.
    pub fn forget_peer(&mut self, now: Now, peer: &PeerName) -> usize {
        let forgotten = self.horizon.forget(peer.id(), &self.streams);
        self.drive_horizon(now);
        forgotten
    }

    /// A member is live.
    pub(super) fn count_member(&mut self, origin: Origin, now: Now) {
        self.horizon.up(origin, &self.streams, now.at);
    }

    /// Whether it is the life of a live member that is on record.
    pub(super) fn is_live_origin(&self, origin: Origin) -> bool {
        self.membership.member(origin.peer).is_some_and(|identity| identity.origin() == origin)
            && self.spread.addr_of(origin.peer).is_some()
    }

    pub(super) fn on_freshness_query(
        &mut self,
        from: PacketSource,
        section: &Section<'_>,
    ) -> Result<(), DropReason> {
        let query = FreshnessQuery::take(section)?;
        // Members only, and at the address they are known by: an answer can be long.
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
        let answer = FreshnessReply::take(section)?;
        if self.horizon.expects(from.origin.peer, answer.nonce) && self.is_live_origin(from.origin)
        {
            self.hear_of(now, from, from.origin, answer.head)?;
            self.horizon.answered(from.origin, answer, &self.streams, now.at);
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
                self.hear_of(now, from, origin, head)?;
            }
            self.horizon.listed(from.origin, &listing, &self.streams, now.at);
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
        if self.is_live_origin(from.origin) {
            self.hear_of(now, from, from.origin, head)?;
            self.horizon.learn(from.origin, now.at);
            self.horizon.close(from.origin, head);
        }
        Ok(())
    }

    /// A stream reaches up to `head` at whoever says so.
    fn hear_of(
        &mut self,
        now: Now,
        from: PacketSource,
        origin: Origin,
        head: Seq,
    ) -> Result<(), DropReason> {
        #[cfg(feature = "planted")]
        if self.config.planted.digests_off {
            return Ok(());
        }
        self.hear(now, from.origin.peer, Head { origin, head, floor: Seq(1) })
    }

    /// Tells the members where the own stream ends. Those that miss it hear it from the others.
    pub(super) fn say_farewell(&mut self) {
        let head = self.streams.own_head().head;
        for &peer in self.spread.members().iter().take(DIRECT_RECEIVERS_MAX) {
            if let Some(addr) = self.spread.addr_of(peer) {
                self.control.farewell(addr, head);
            }
        }
    }

    /// Answers the questions before which everything queued has come.
    pub(super) fn reply(&mut self, now: Now) {
        if !self.horizon.replies.are_ready() {
            return;
        }
        self.close_batch(now);
        let Some((at, questions)) = self.horizon.replies.take_ready() else { return };
        for (asker, query) in questions {
            let Some(addr) = self.spread.addr_of(asker.peer) else { continue };
            let (answer, listings) = self.horizon.answer(asker, &query, &self.streams, at);
            self.control.freshness_reply(addr, &answer, &listings);
        }
    }

    /// Asks what is due, and reckons.
    pub(super) fn drive_horizon(&mut self, now: Now) {
        let due = self.horizon.due(now.at, &self.streams, &mut self.rng);
        // Looked at now and then: a stream that seems to follow ours, and never ends, would hold
        // all horizons back.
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
