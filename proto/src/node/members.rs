//! Handling of membership events: adds and removes receivers, and tracks this peer's identity.

use super::Node;
use crate::event::Output;
use crate::limits::DIRECT_RECEIVERS_MAX;
use crate::member::{Identity, MemberEvent};
use crate::time::Now;

impl Node {
    /// Moves what the membership wants sent and said, and follows its changes.
    pub(super) fn drain_members(&mut self, now: Now) {
        while let Some(transmit) = self.membership.poll_transmit() {
            self.control.member(self.routes.direct(transmit));
        }
        while let Some(event) = self.membership.poll_event() {
            self.on_member_event(&event, now);
            self.outputs.push(Output::Member(event));
        }
    }

    fn on_member_event(&mut self, event: &MemberEvent, now: Now) {
        match event {
            MemberEvent::Up(identity) => {
                self.on_member_back(identity.peer(), now);
                self.on_member_up(identity, now);
            }
            MemberEvent::Down(identity) | MemberEvent::Left(identity) => {
                self.spread.remove(identity.peer());
                self.repair.forget_peer(identity.peer());
                self.peer_keys.forget(identity.peer());
                if matches!(event, MemberEvent::Down(_)) {
                    // The way to it stays known: it may be across a split, and has to hear of it.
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
                    // Its cache went with the old life.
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
            MemberEvent::BootBehind { seen } => self.take_boot_above(*seen, now),
            MemberEvent::NameConflict { other } => self.give_way_to(other, now),
            MemberEvent::Rejoined { .. } => {}
        }
    }

    /// A member is live: serve it, and compare heads with it at once, so that a healed split or a
    /// restart is repaired without waiting for chance. In a large mesh chance is quick enough, and
    /// asking everyone at once would be too much.
    fn on_member_up(&mut self, identity: &Identity, now: Now) {
        self.streams.reopen(identity.origin(), now.at);
        self.count_member(identity.origin(), now);
        let addr = self.route_to(identity);
        self.spread.add(identity.peer(), addr, now.at, &mut self.rng);
        if !self.streams.joined() {
            self.meet_member(now);
        } else if self.spread.members().len() <= DIRECT_RECEIVERS_MAX {
            #[cfg(feature = "planted")]
            if self.config.planted.digests_off {
                return;
            }
            let digest =
                self.repair.digests.ask(identity.peer(), self.streams.fingerprint(), now.at);
            self.control.digest(addr, &digest);
        }
    }
}
