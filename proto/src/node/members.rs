//! Handling of membership events: adds and removes receivers, and tracks this peer's identity.

use super::Node;
use crate::event::Output;
use crate::limits::DIRECT_RECEIVERS_MAX;
use crate::member::{Identity, MemberEvent, Target};
use crate::time::{Instant, Now};

impl Node {
    /// Returns when a member first showed that it knows that this peer has left. That member tells
    /// the others, so the driver need not wait for the remaining notifications.
    #[must_use]
    pub const fn departure_known_at(&self) -> Option<Instant> {
        self.membership.departure_known_at()
    }

    /// Queues the membership's outgoing messages and handles its events.
    pub(super) fn drain_members(&mut self, now: Now) {
        while let Some(transmit) = self.membership.poll_transmit() {
            let transmit = self.routes.redirect(transmit);
            // A member that got only the notification would wait for the stream as after a crash.
            if let (true, Target::Addr(addr)) = (self.lifecycle.has_left(), transmit.to) {
                self.control.farewell(addr, self.streams.own_head().head);
            }
            self.control.member(transmit);
        }
        while let Some(event) = self.membership.poll_event() {
            self.on_member_event(&event, now);
            self.outputs.push(Output::Member(event));
        }
    }

    fn on_member_event(&mut self, event: &MemberEvent, now: Now) {
        match event {
            MemberEvent::Up(identity) => {
                self.on_member_returned(identity.peer(), now);
                self.on_member_up(identity, now);
            }
            MemberEvent::Down(identity) | MemberEvent::Left(identity) => {
                self.spread.remove(identity.peer());
                self.repair.forget_peer(identity.peer());
                self.peer_keys.forget(identity.peer());
                if matches!(event, MemberEvent::Down(_)) {
                    // Keep the route: the peer may be partitioned, and must still learn that it was
                    // declared down.
                    self.repair.endings.lost(identity.peer(), now.at);
                } else {
                    self.routes.forget(identity.peer());
                    self.repair.endings.found(identity.peer());
                }
                self.horizon.down(identity.peer(), now.at);
            }
            MemberEvent::Renamed { old, new } => {
                let is_restart = old.boot != new.boot;
                if is_restart {
                    // Its cache was lost in the restart.
                    self.repair.endings.found(new.peer());
                }
                if self.spread.addr_of(new.peer()).is_some() {
                    if is_restart {
                        self.spread.remove(new.peer());
                    }
                    self.on_member_up(new, now);
                }
            }
            MemberEvent::Moved { addr } => self.config.addr = *addr,
            MemberEvent::BootBehind { seen } => self.advance_generation(*seen, now),
            MemberEvent::NameConflict { other } => self.resolve_name_conflict(other, now),
            MemberEvent::Rejoined { .. } => {}
        }
    }

    /// Adds a live member as a receiver and compares heads with it, so that repair starts
    /// immediately after a healed partition or a restart.
    ///
    /// A large mesh relies on periodic anti-entropy instead, which is fast enough there and avoids
    /// querying every member at once.
    fn on_member_up(&mut self, identity: &Identity, now: Now) {
        self.futile_hellos.forget(identity.peer());
        let expected_others = self.expects_others();
        // The watermark reads the stream's marker, which reopening removes.
        self.track_member(identity.origin(), now);
        self.horizon.set_address(identity.origin(), identity.addr, now.at);
        self.horizon.doubt_revival(identity.origin(), now.at);
        self.streams.reopen(identity.origin(), now.at);
        if self.spread.members().is_empty() {
            self.repair.on_first_member(now.at);
        }
        let addr = self.route_to(identity);
        self.spread.add(identity.peer(), addr, now.at, &mut self.rng);
        if !self.streams.joined() {
            self.on_member_while_joining(now, expected_others);
        } else if self.spread.members().len() <= DIRECT_RECEIVERS_MAX {
            if self.config.bugs().digests_off {
                return;
            }
            let digest =
                self.repair.digests.ask(identity.peer(), self.streams.fingerprint(), now.at);
            self.control.digest(addr, &digest);
        }
    }
}
