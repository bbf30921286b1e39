//! Keeps gossip about departed members from growing with their number (W-20).
//!
//! foca queues an update until it has been sent about ten times. The queue therefore grows while
//! members come and go faster than that, and each joining peer would receive and repeat all of it.

use foca::{Header, Member, Message, State};

use super::Membership;
use super::codec::Packet;
use super::outbox::Outbox;

/// The number of queued updates, beyond two per live member, at which the queue is discarded. They
/// cost a joining peer about 15 kB.
const BACKLOG_MAX: usize = 32;

impl Membership {
    /// Discards the queued updates if most of them must be about departed members.
    ///
    /// A member that misses an update learns of a join from member lists, of a crash from its own
    /// probes, and of a leave through [`correct_suspicions`](Self::correct_suspicions).
    pub(super) fn trim_gossip(&mut self) {
        let (backlog, live) = (self.foca.updates_backlog(), self.view.live_len());
        if live == 0 || backlog <= BACKLOG_MAX + 2 * live {
            return;
        }
        // foca can empty its queue only by sending. Each round sends at least one update, and
        // counts its transmissions in a byte.
        for _ in 0..backlog * usize::from(u8::MAX) {
            if self.foca.updates_backlog() == 0 || self.foca.gossip(Outbox::default()).is_err() {
                break;
            }
        }
    }

    /// Tells the sender of a packet about the members that it suspects although they have left.
    pub(super) fn correct_suspicions(&mut self, packet: &Packet) {
        let suspects = packet.members.iter().filter(|member| member.state() == State::Suspect);
        let departed = suspects.filter_map(|suspect| {
            let known = &self.view.get(suspect.id().peer())?.id;
            let has_left = known.leaving() && known.identity() == suspect.id().identity();
            has_left.then(|| Member::down(known.clone()))
        });
        let members: Vec<_> = departed.collect();
        // The response has the same identities as the packet, so it is no longer.
        let Header { src, dst, .. } = &packet.header;
        if !members.is_empty() && *dst == self.id {
            let message = Message::Gossip;
            let header = Header { src: dst.clone(), src_incarnation: 0, dst: src.clone(), message };
            self.send_swim(src, Packet { header, members }.encode());
        }
    }
}
