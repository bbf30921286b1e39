//! Changes to this peer's identity: rejoining, taking a new generation or name, and leaving.

use std::net::SocketAddr;
use std::time::Duration;

use foca::{Header, Member, Message};
use rand::RngExt;

use super::Membership;
use super::codec::Packet;
use super::identity::{FocaIdentity, Identity};
use super::timers::TimerEvent;
use super::transmit::Target;
use super::view::MemberEvent;
use crate::id::{Boot, PeerName};
use crate::time::Instant;

/// Maximum number of live members that a leaving peer notifies directly. They gossip to the rest.
const LEAVE_FANOUT_MAX: usize = 32;
/// The intervals after which the leave notification is repeated, in case of packet loss. Members
/// respond only to a repeat, so the first one is early.
const LEAVE_INTERVALS: [Duration; 3] =
    [Duration::from_millis(5), Duration::from_millis(145), Duration::from_millis(150)];
/// Bounds of the backoff for a peer that is declared down soon after rejoining. The cause is then a
/// duplicate name or an outdated generation, which rejoining does not fix.
const REJOIN_DELAY_MIN: Duration = Duration::from_secs(1);
const REJOIN_DELAY_MAX: Duration = Duration::from_secs(30);
/// Time since the last rejoin after which the backoff is reset.
const REJOIN_RESET_AFTER: Duration = Duration::from_secs(60);
/// Number of members that are sent a hello when this peer is declared down. Their replies reveal
/// any newer record of its name.
const DEFUNCT_HELLOS: usize = 3;

impl Membership {
    /// Switches to a new generation. Does nothing unless `boot` exceeds the current one.
    pub(crate) fn set_boot(&mut self, now: Instant, boot: Boot) {
        if self.left || boot <= self.identity().boot {
            return;
        }
        let identity = Identity { boot, bump: 0, ..self.identity().clone() };
        self.max_rejoin_count = 0;
        self.change_identity(now, identity);
    }

    /// Switches to a new name and generation to resolve a name conflict. Other peers see a new
    /// member.
    pub fn set_name(&mut self, now: Instant, name: PeerName, boot: Boot) {
        if self.left || name == self.identity().name {
            return;
        }
        // Conflicts over the old name do not apply to the new one.
        self.contacts.cancel_conflict_checks();
        self.conflicts.clear();
        (self.max_rejoin_count, self.reported_generation) = (0, None);
        let identity = Identity { name, boot, bump: 0, ..self.identity().clone() };
        self.change_identity(now, identity);
    }

    /// Leaves the mesh permanently and notifies other members at once.
    ///
    /// Keep polling for half a second, while the notification is repeated. The state machine sends
    /// nothing after that.
    pub fn leave(&mut self, now: Instant) {
        if self.left {
            return;
        }
        self.left = true;
        self.id = FocaIdentity::new(self.identity().clone(), true);
        self.timers.clear();
        self.contacts.clear();
        self.send_leave(now, 0);
    }

    /// Returns when a member first showed that it knows that this peer has left.
    pub(crate) const fn departure_known_at(&self) -> Option<Instant> {
        self.departure_known_at
    }

    /// Handles a message after leaving. A member that knows of the departure responds to further
    /// notifications as it does to any sender that is down.
    pub(super) fn handle_after_leaving(&mut self, now: Instant, bytes: &[u8]) {
        if let Ok(Packet { header, .. }) = Packet::decode(bytes)
            && header.message == Message::TurnUndead
            && header.dst == self.id
        {
            self.departure_known_at.get_or_insert(now);
        }
    }

    pub(super) fn send_leave(&mut self, now: Instant, repeats: u8) {
        let live: Vec<FocaIdentity> = self.view.live().cloned().collect();
        let start = if live.is_empty() { 0 } else { self.rng.random_range(0..live.len()) };
        for id in live.iter().cycle().skip(start).take(live.len().min(LEAVE_FANOUT_MAX)) {
            let header = Header {
                src: self.id.clone(),
                src_incarnation: 0,
                dst: id.clone(),
                message: Message::Gossip,
            };
            let packet = Packet { header, members: vec![Member::down(self.id.clone())] };
            self.send_swim(id, packet.encode());
        }
        if let Some(&interval) = LEAVE_INTERVALS.get(usize::from(repeats)) {
            self.timers.set(now + interval, TimerEvent::RepeatLeave(repeats + 1));
        }
    }

    pub(super) const fn has_left(&self) -> bool {
        self.left
    }

    /// Handles being declared down: sends hellos to find the cause, and rejoins with backoff.
    pub(super) fn handle_defunct(&mut self, now: Instant) {
        if self.defunct {
            return;
        }
        self.defunct = true;
        let live: Vec<SocketAddr> = self.view.live().map(|id| id.identity().addr).collect();
        let start = if live.is_empty() { 0 } else { self.rng.random_range(0..live.len()) };
        for addr in live.iter().cycle().skip(start).take(live.len().min(DEFUNCT_HELLOS)) {
            self.send_request(now, Target::Addr(*addr));
        }
        let was_stable =
            self.rejoined_at.is_none_or(|at| now.saturating_since(at) >= REJOIN_RESET_AFTER);
        if was_stable {
            self.rejoin_delay = Duration::ZERO;
            self.rejoin(now);
        } else {
            self.rejoin_delay = (self.rejoin_delay * 2).clamp(REJOIN_DELAY_MIN, REJOIN_DELAY_MAX);
            self.timers.set(now + self.rejoin_delay, TimerEvent::Rejoin);
        }
    }

    pub(super) fn rejoin(&mut self, now: Instant) {
        if !self.defunct {
            return;
        }
        let local = self.identity();
        let Some(bump) = self.max_rejoin_count.max(local.bump).checked_add(1) else {
            // The rejoin count is exhausted, so a new generation is needed.
            self.events.push_back(MemberEvent::BootBehind { seen: local.boot });
            return;
        };
        self.rejoined_at = Some(now);
        self.change_identity(now, Identity { bump, ..self.identity().clone() });
        self.events.push_back(MemberEvent::Rejoined { bump });
    }

    pub(super) fn change_identity(&mut self, now: Instant, identity: Identity) {
        self.defunct = false;
        self.max_rejoin_count = self.max_rejoin_count.max(identity.bump);
        self.id = FocaIdentity::new(identity, false);
        // Fails only if the identity is unchanged. The change stops foca's probing until it next
        // examines its members, which the empty update triggers.
        let _ = self.foca.change_identity(self.id.clone(), &mut self.outbox);
        let _ = self.foca.apply_many(std::iter::empty(), false, &mut self.outbox);
        self.drain_outbox(now);
    }
}
