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

use super::contact::random_below;
use super::hello::{Hello, HelloKind, Seen};
use super::identity::{FocaIdentity, Identity};
use super::machine::Membership;
use super::timers::Due;
use super::transmit::{MemberBody, MemberTransmit, Target};
use super::view::MemberEvent;
use crate::id::Boot;
use crate::time::Instant;

/// Interval after which an ongoing conflict is reported again.
const CONFLICT_REPEAT: Duration = Duration::from_secs(60);
/// Maximum number of reported conflicts that are remembered.
const CONFLICTS_MAX: usize = 8;
/// Expected number of members that reply to a multicast request. In a smaller mesh, all reply.
const MULTICAST_ANSWERS: usize = 8;
/// Replies to a multicast request are randomly delayed by up to this time for every ten members.
const ANSWER_SPREAD: Duration = Duration::from_millis(20);
/// Maximum number of delayed replies. Further replies are dropped, and the requesters retry.
const ANSWERS_HELD_MAX: usize = 64;

impl Membership {
    /// Processes a hello received from `from` by multicast or unicast.
    pub fn handle_hello(&mut self, now: Instant, hello: Hello, from: SocketAddr, multicast: bool) {
        if self.has_left() {
            return;
        }
        match hello.kind {
            HelloKind::Request => self.handle_request(now, &hello, from, multicast),
            HelloKind::Reply => self.handle_reply(now, &hello, from),
        }
    }

    fn handle_request(&mut self, now: Instant, hello: &Hello, from: SocketAddr, multicast: bool) {
        let asker = &hello.from;
        let own = self.identity();
        if asker.name == own.name {
            let echo = asker.addr == own.addr || self.contacts.is_own(hello.nonce);
            if !echo {
                self.suspect_rival(now, from, asker.boot);
                self.answer(hello, from, Duration::ZERO, now);
            }
            return;
        }
        if !multicast {
            if let Some(at) = hello.to {
                self.found_at(now, at);
            }
            self.note_unreached(now, asker, from);
            self.answer(hello, from, Duration::ZERO, now);
            return;
        }
        let known = self.view.get(asker.peer());
        if known.is_some_and(|known| known.state.is_live() && known.id.identity() == asker) {
            return;
        }
        let members = self.view.live_len() + 1;
        if members > MULTICAST_ANSWERS && self.rng.random_range(0..members) >= MULTICAST_ANSWERS {
            return;
        }
        let tens = u32::try_from(members / 10).unwrap_or(u32::MAX).max(1);
        let delay = random_below(&mut self.rng, ANSWER_SPREAD.saturating_mul(tens));
        self.answer(hello, from, delay, now);
    }

    fn answer(&mut self, hello: &Hello, to: SocketAddr, delay: Duration, now: Instant) {
        let asker = &hello.from;
        let seen = self.view.get(asker.peer()).and_then(|known| {
            let on_record = known.id.identity();
            let live = known.state.is_live();
            let newer = (on_record.boot, on_record.bump) > (asker.boot, asker.bump);
            let same = (on_record.boot, on_record.bump) == (asker.boot, asker.bump);
            (newer || same && !live).then_some(Seen {
                boot: on_record.boot,
                bump: on_record.bump,
                addr: on_record.addr,
                live,
            })
        });
        let answer = Hello {
            kind: HelloKind::Reply,
            nonce: hello.nonce,
            from: self.identity().clone(),
            seen,
            to: Some(to),
        };
        let transmit = MemberTransmit {
            to: Target::Addr(to),
            peer: Some(asker.peer()),
            body: MemberBody::Hello(answer),
        };
        if delay.is_zero() {
            self.transmits.push(transmit);
        } else if self.timers.count(|due| matches!(due, Due::Answer(_))) < ANSWERS_HELD_MAX {
            self.timers.set(now + delay, Due::Answer(Box::new(transmit)));
        }
    }

    fn handle_reply(&mut self, now: Instant, hello: &Hello, from: SocketAddr) {
        if !self.contacts.answered(now, hello.nonce) {
            return;
        }
        let own = self.identity();
        if hello.from.name == own.name {
            // A seed may be another address of this very process.
            if hello.from.boot != own.boot || hello.from.addr != own.addr {
                self.contacts.forget_rivals();
                self.report_conflict(now, &hello.from);
            }
            return;
        }
        self.note_answer(now, hello, from);
        if let Some(at) = hello.to {
            self.found_at(now, at);
        }
        if let Some(seen) = hello.seen {
            self.handle_seen(now, seen);
        }
        self.announce(now, &hello.from);
    }

    /// Handles a member record or sender that has this peer's name but another identity.
    pub(super) fn handle_namesake(&mut self, now: Instant, id: &FocaIdentity, live: bool) {
        let Identity { addr, boot, bump, .. } = *id.identity();
        self.handle_seen(now, Seen { boot, bump, addr, live: live && !id.leaving() });
    }

    fn handle_seen(&mut self, now: Instant, seen: Seen) {
        let own = self.identity();
        if (seen.boot, seen.bump) < (own.boot, own.bump) {
            // An outdated record of this peer, or a duplicate that will learn of this peer from
            // others.
            return;
        }
        if seen.live && seen.addr != own.addr {
            self.suspect_rival(now, seen.addr, seen.boot);
        } else if seen.boot > own.boot {
            self.report_behind(seen.boot);
        } else {
            self.bump_seen = self.bump_seen.max(seen.bump);
        }
    }

    fn suspect_rival(&mut self, now: Instant, addr: SocketAddr, boot: Boot) {
        let reported = self.conflicts.iter().any(|(known_addr, known_boot, at)| {
            (*known_addr, *known_boot) == (addr, boot)
                && now.saturating_since(*at) < CONFLICT_REPEAT
        });
        if !reported {
            self.contacts.suspect_rival(now, addr, boot);
        }
    }

    fn report_conflict(&mut self, now: Instant, other: &Identity) {
        let is_same = |(addr, boot, _): &(SocketAddr, Boot, Instant)| {
            (*addr, *boot) == (other.addr, other.boot)
        };
        let before = self.conflicts.iter().position(is_same);
        if let Some(at) = before {
            if now.saturating_since(self.conflicts[at].2) < CONFLICT_REPEAT {
                return;
            }
            self.conflicts.remove(at);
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
            self.report_behind(boot);
        }
    }

    /// Reports a generation higher than this peer's, unless it has already been reported.
    pub(super) fn report_behind(&mut self, seen: Boot) {
        if seen > self.identity().boot && self.behind.is_none_or(|reported| seen > reported) {
            self.behind = Some(seen);
            self.events.push_back(MemberEvent::BootBehind { seen });
        }
    }
}
