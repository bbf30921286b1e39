//! Hello handling, and detection of name conflicts and outdated generations.
//!
//! Two processes with one name would declare each other down forever, so other identities with this
//! peer's name never reach foca. Such an identity is an earlier process with a lower generation
//! (ignored), an earlier process with a higher generation (the clock went back, so this peer takes
//! a higher one), or another live process. Only a live process answers a hello, which distinguishes
//! the cases. The caller decides which of two live processes keeps the name.

use std::net::SocketAddr;
use std::time::Duration;

use rand::RngExt;

use super::Membership;
use super::contact::random_below;
use super::hello::{Hello, HelloKind, Seen};
use super::identity::{FocaIdentity, Identity};
use super::timers::TimerEvent;
use super::transmit::{MemberBody, MemberTransmit, Target};
use super::view::MemberEvent;
use crate::id::Boot;
use crate::time::Instant;

/// Interval after which an ongoing conflict is reported again.
const CONFLICT_REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of reported conflicts that are remembered.
const CONFLICTS_MAX: usize = 8;
/// Expected number of members that reply to a multicast request. In a smaller mesh, all reply.
const MULTICAST_RESPONDERS: usize = 8;
/// Replies to a multicast request are randomly delayed by up to this time for every ten members.
const REPLY_JITTER: Duration = Duration::from_millis(20);
/// Maximum number of delayed replies. Further replies are dropped, and the requesters retry.
const DELAYED_REPLIES_MAX: usize = 64;

impl Membership {
    /// Processes a hello received from `from` by multicast or unicast.
    pub(crate) fn handle_hello(
        &mut self,
        now: Instant,
        hello: Hello,
        from: SocketAddr,
        multicast: bool,
    ) {
        if self.has_left() {
            return;
        }
        match hello.kind {
            HelloKind::Request => self.handle_request(now, &hello, from, multicast),
            HelloKind::Reply => self.handle_reply(now, &hello, from),
        }
    }

    fn handle_request(&mut self, now: Instant, hello: &Hello, from: SocketAddr, multicast: bool) {
        let requester = &hello.from;
        let local = self.identity();
        if requester.name == local.name {
            let is_loopback =
                requester.addr == local.addr || self.contacts.is_local_nonce(hello.nonce);
            if !is_loopback {
                self.check_conflict(now, from, requester.boot);
                self.send_reply(hello, from, Duration::ZERO, now);
            }
            return;
        }
        if !multicast {
            if let Some(addr) = hello.to {
                self.observe_destination(now, addr);
            }
            self.record_unreachable(now, requester, from);
            self.send_reply(hello, from, Duration::ZERO, now);
            return;
        }
        let entry = self.view.get(requester.peer());
        if entry.is_some_and(|entry| entry.state.is_live() && entry.id.identity() == requester) {
            return;
        }
        let members = self.view.live_len() + 1;
        if members > MULTICAST_RESPONDERS
            && self.rng.random_range(0..members) >= MULTICAST_RESPONDERS
        {
            return;
        }
        let tens = u32::try_from(members / 10).unwrap_or(u32::MAX).max(1);
        let delay = random_below(&mut self.rng, REPLY_JITTER.saturating_mul(tens));
        self.send_reply(hello, from, delay, now);
    }

    fn send_reply(&mut self, hello: &Hello, to: SocketAddr, delay: Duration, now: Instant) {
        let requester = &hello.from;
        let seen = self.view.get(requester.peer()).and_then(|entry| {
            let recorded = entry.id.identity();
            let live = entry.state.is_live();
            let newer = (recorded.boot, recorded.bump) > (requester.boot, requester.bump);
            let same = (recorded.boot, recorded.bump) == (requester.boot, requester.bump);
            (newer || same && !live).then_some(Seen {
                boot: recorded.boot,
                bump: recorded.bump,
                addr: recorded.addr,
                live,
            })
        });
        let reply = Hello {
            kind: HelloKind::Reply,
            nonce: hello.nonce,
            from: self.identity().clone(),
            seen,
            to: Some(to),
        };
        let transmit = MemberTransmit {
            to: Target::Addr(to),
            peer: Some(requester.peer()),
            body: MemberBody::Hello(reply),
        };
        if delay.is_zero() {
            self.transmits.push(transmit);
        } else if self.timers.count(|due| matches!(due, TimerEvent::DelayedReply(_)))
            < DELAYED_REPLIES_MAX
        {
            self.timers.set(now + delay, TimerEvent::DelayedReply(Box::new(transmit)));
        }
    }

    fn handle_reply(&mut self, now: Instant, hello: &Hello, from: SocketAddr) {
        if !self.contacts.accept_reply(now, hello.nonce) {
            return;
        }
        let local = self.identity();
        if hello.from.name == local.name {
            // A seed may be another address of this very process.
            if hello.from.boot != local.boot || hello.from.addr != local.addr {
                self.contacts.cancel_conflict_checks();
                self.report_conflict(now, &hello.from);
            }
            return;
        }
        self.record_reply(now, hello, from);
        if let Some(addr) = hello.to {
            self.observe_destination(now, addr);
        }
        if let Some(seen) = hello.seen {
            self.handle_seen(now, seen);
        }
        self.announce(now, &hello.from);
    }

    /// Handles a member record or sender that has this peer's name but another identity.
    pub(super) fn handle_duplicate_name(&mut self, now: Instant, id: &FocaIdentity, live: bool) {
        let Identity { addr, boot, bump, .. } = *id.identity();
        self.handle_seen(now, Seen { boot, bump, addr, live: live && !id.leaving() });
    }

    fn handle_seen(&mut self, now: Instant, seen: Seen) {
        let local = self.identity();
        if (seen.boot, seen.bump) < (local.boot, local.bump) {
            // An outdated record of this peer, or a duplicate that will learn of this peer from
            // others.
            return;
        }
        if seen.live && seen.addr != local.addr {
            self.check_conflict(now, seen.addr, seen.boot);
        } else if seen.boot > local.boot {
            self.report_higher_generation(seen.boot);
        } else {
            self.max_rejoin_count = self.max_rejoin_count.max(seen.bump);
        }
    }

    fn check_conflict(&mut self, now: Instant, addr: SocketAddr, boot: Boot) {
        let reported = self.conflicts.iter().any(|(known_addr, known_boot, at)| {
            (*known_addr, *known_boot) == (addr, boot)
                && now.saturating_since(*at) < CONFLICT_REPORT_INTERVAL
        });
        if !reported {
            self.contacts.check_conflict(now, addr, boot);
        }
    }

    fn report_conflict(&mut self, now: Instant, other: &Identity) {
        let is_same = |(addr, boot, _): &(SocketAddr, Boot, Instant)| {
            (*addr, *boot) == (other.addr, other.boot)
        };
        let existing = self.conflicts.iter().position(is_same);
        if let Some(index) = existing {
            if now.saturating_since(self.conflicts[index].2) < CONFLICT_REPORT_INTERVAL {
                return;
            }
            self.conflicts.remove(index);
        } else if self.conflicts.len() >= CONFLICTS_MAX {
            self.conflicts.pop_front();
        }
        self.conflicts.push_back((other.addr, other.boot, now));
        self.events.push_back(MemberEvent::NameConflict { other: other.clone() });
    }

    /// Reports a stream with this peer's name and a higher generation, even if no member remembers
    /// that process. If another live process has this name, the stream is attributed to it.
    pub fn outlived(&mut self, boot: Boot) {
        if self.conflicts.is_empty() {
            self.report_higher_generation(boot);
        }
    }

    /// Reports a generation higher than this peer's, unless it has already been reported.
    pub(super) fn report_higher_generation(&mut self, seen: Boot) {
        if seen > self.identity().boot
            && self.reported_generation.is_none_or(|reported| seen > reported)
        {
            self.reported_generation = Some(seen);
            self.events.push_back(MemberEvent::BootBehind { seen });
        }
    }
}
