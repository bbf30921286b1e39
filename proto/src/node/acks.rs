//! Acknowledgements: sending them to origins, and reporting those received for this peer's stream
//! to callers that wait for delivery.

use std::net::SocketAddr;

use super::{Node, PacketSource};
use crate::id::{Origin, PeerId, Seq};
use crate::member::Identity;
use crate::time::Now;
use crate::wire::section::Ack;

impl Node {
    /// Returns the sequence number up to which each live member has acknowledged this peer's
    /// stream. Positions that a joining member merely adopted do not count, nor do those that a
    /// member reports while leaving.
    pub fn confirmations(&self) -> impl Iterator<Item = (PeerId, Seq)> + '_ {
        self.spread.window.confirmations()
    }

    /// Returns the number of records that this process has issued, across all its streams.
    #[must_use]
    pub const fn records_issued(&self) -> u64 {
        self.stats.records_issued
    }

    /// Makes the next batch take more of the send window, for a record that costs its receivers more
    /// than its size suggests.
    #[doc(hidden)]
    pub const fn surcharge(&mut self, bytes: usize) {
        self.spread.window.surcharge_bytes += bytes as u64;
    }

    /// Returns the members whose acknowledgements advanced since the last call, each with its
    /// previous and current position.
    pub fn take_risen(&mut self) -> Vec<(PeerId, Seq, Seq)> {
        self.spread.window.take_risen()
    }

    /// Requests acknowledgements from members that are behind. Call this in every loop iteration
    /// while a caller is waiting.
    ///
    /// Requests start in a few milliseconds, or now if `immediately` is set,
    /// and are repeated.
    pub fn ask_for_confirmations(&mut self, now: Now, immediately: bool) {
        if immediately {
            self.spread.beacon_now(now.at);
        } else {
            self.spread.keep_beacon(now.at);
        }
    }

    /// Returns the identity of a current or former member.
    #[must_use]
    pub fn member(&self, peer: PeerId) -> Option<&Identity> {
        self.membership.member(peer)
    }

    /// Handles an acknowledgement of the local stream or of a previous generation's stream.
    pub(super) fn on_ack(&mut self, now: Now, from: PacketSource, ack: Ack) {
        let applied = if self.config.bugs().gaps_confirmed { ack.highest } else { ack.applied };
        let adopted = ack.adopted && !self.config.bugs().adopted_confirmed;
        // Only the member's current generation can confirm records, not an earlier process or a
        // duplicate of its name.
        let adopted = adopted || !self.is_live_origin(from.origin);
        let ack = Ack { applied, adopted, ..ack };
        if ack.boot == self.streams.own().boot {
            self.on_announcement_acked(from.origin.peer);
            self.spread.on_ack(from.origin.peer, &ack, now.at);
            if !adopted {
                self.handover.accept(self.streams.own(), applied);
            }
        } else {
            self.previous_streams.ack(&ack);
        }
    }

    /// Sends the acknowledgements that are due, once the driver has applied all pending outputs.
    pub(super) fn send_due_acks(&mut self, now: Now) {
        if !self.outputs.are_applied() {
            return;
        }
        for origin in self.spread.acks.due(now.at) {
            if let Some(addr) = self.spread.addr_of(origin.peer) {
                self.send_ack(addr, origin);
            }
        }
        for (addr, origin) in self.spread.acks.take_asked() {
            self.send_ack(addr, origin);
        }
    }

    fn send_ack(&mut self, addr: SocketAddr, origin: Origin) {
        let applied = self.streams.position(origin);
        let highest = applied.max(self.streams.marks(origin).1);
        let (boot, buffer) = (origin.boot, self.config.socket_buffer);
        // A leaving peer may take the only copy with it.
        let adopted = !(self.lifecycle.is_staying() && self.streams.vouch(origin, applied));
        self.control.ack(addr, &Ack { boot, applied, highest, buffer, adopted });
    }
}
