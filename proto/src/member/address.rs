//! Selection of the address that this peer advertises.
//!
//! A peer bound to all interfaces cannot know which of its addresses is reachable, and they may
//! change while it runs. The driver supplies the candidates, and each hello names the address it
//! was sent to.
//!
//! An address from a hello is adopted only if it belongs to this host and no peer has reached the
//! current one. A forged or NAT-translated address therefore cannot redirect peers to another host,
//! and a working mesh is not disturbed.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use super::Membership;
use super::hello::Hello;
use super::identity::{Identity, MemberState};
use super::view::MemberEvent;
use crate::time::Instant;

/// Maximum number of candidate host addresses. Further addresses are ignored.
pub(crate) const ADDRESSES_MAX: usize = 64;
/// Time that a peer which sent a hello is given to reach the advertised address, before this peer
/// switches addresses. Shorter than the interval between the first two hellos to a seed, so that
/// the second reply decides.
const MISMATCH_TIMEOUT: Duration = Duration::from_millis(600);
/// Maximum number of unreachable members tracked. At the limit, the oldest is evicted.
const UNREACHED_MAX: usize = 8;
/// How long hello replies and unreachable members are reported. Hellos repeat every 15 seconds, so
/// a lasting condition is refreshed in time.
const DIAGNOSTIC_TTL: Duration = Duration::from_secs(60);
/// How long a member must be unreachable before it is reported. A brief outage is normal while a
/// partition heals.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(5);

/// The latest hello reply, kept to diagnose why a peer is isolated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answered {
    /// The responder, including its advertised address.
    pub by: Identity,
    /// The reply's source address.
    pub from: SocketAddr,
    /// The reply's destination address, which is this peer's address as the responder sees it.
    pub to: SocketAddr,
    /// When the reply arrived.
    at: Instant,
}

/// A member that is trying to join but is unreachable at its advertised address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreached {
    /// The member, including its advertised address.
    pub who: Identity,
    /// The source address of its requests.
    pub from: SocketAddr,
    since: Instant,
    at: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Addresses {
    /// The host's addresses, most preferred first. Empty if the advertised address was configured.
    host_addrs: Vec<SocketAddr>,
    /// Since when peers have reached this one only at a host address other than the advertised one.
    mismatch_since: Option<Instant>,
    answered: Option<Answered>,
    unreached: VecDeque<Unreached>,
}

impl Membership {
    /// Sets the host addresses that this peer listens on, in order of preference. At most
    /// [`ADDRESSES_MAX`] are used.
    ///
    /// If the advertised address is not in the list, the first one is advertised instead. Do not
    /// call this if an advertised address was configured.
    pub fn set_addresses(&mut self, now: Instant, mut host_addrs: Vec<SocketAddr>) {
        // Ignore an empty list: a host that lost its network usually gets the same address back.
        let Some(&first) = host_addrs.first().filter(|_| !self.has_left()) else { return };
        host_addrs.truncate(ADDRESSES_MAX);
        let is_still_valid = host_addrs.contains(&self.identity().addr);
        self.addresses.host_addrs = host_addrs;
        if !is_still_valid {
            self.move_to(now, first);
        }
        // The network changed, so previously unreachable peers may be reachable now.
        self.contacts.retry_seeds(now);
        self.contacts.retry_down(now, &mut self.rng);
    }

    /// Records that a hello reached this peer at `addr`, and switches to that address if the
    /// advertised one stays unreachable.
    pub(super) fn observe_destination(&mut self, now: Instant, addr: SocketAddr) {
        let is_advertised = addr == self.identity().addr;
        if is_advertised || self.live_len() > 0 || !self.addresses.host_addrs.contains(&addr) {
            self.addresses.mismatch_since = None;
        } else {
            let since = self.addresses.mismatch_since.filter(|&since| now < since + DIAGNOSTIC_TTL);
            self.addresses.mismatch_since = since.or(Some(now));
            if since.is_some_and(|since| now >= since + MISMATCH_TIMEOUT) {
                self.move_to(now, addr);
            }
        }
    }

    fn move_to(&mut self, now: Instant, addr: SocketAddr) {
        self.addresses.mismatch_since = None;
        let local = self.identity();
        // Peers prefer the identity with the higher rejoin count. If the count is exhausted, keep
        // the current address.
        let Some(bump) = self.max_rejoin_count.max(local.bump).checked_add(1) else { return };
        self.change_identity(now, Identity { addr, bump, ..local.clone() });
        self.events.push_back(MemberEvent::Moved { addr });
    }

    pub(super) fn record_reply(&mut self, now: Instant, hello: &Hello, from: SocketAddr) {
        let Some(to) = hello.to else { return };
        self.addresses.answered = Some(Answered { by: hello.from.clone(), from, to, at: now });
    }

    /// Returns the latest hello reply, if it arrived in the last minute.
    #[must_use]
    pub fn answered(&self, now: Instant) -> Option<&Answered> {
        self.addresses.answered.as_ref().filter(|answered| now < answered.at + DIAGNOSTIC_TTL)
    }

    /// Records a hello from a down member whose source address differs from its advertised address.
    pub(super) fn record_unreachable(&mut self, now: Instant, member: &Identity, from: SocketAddr) {
        let is_down = |entry: &super::view::MemberEntry| {
            entry.state == MemberState::Down && entry.id.identity().boot == member.boot
        };
        if from == member.addr || !self.view.get(member.peer()).is_some_and(is_down) {
            return;
        }
        let unreached = &mut self.addresses.unreached;
        let previous = unreached.iter().position(|entry| entry.who.name == member.name);
        let previous = previous.and_then(|index| unreached.remove(index));
        let since = previous
            .filter(|entry| now < entry.at + DIAGNOSTIC_TTL)
            .map_or(now, |entry| entry.since);
        if unreached.len() >= UNREACHED_MAX {
            unreached.pop_front();
        }
        unreached.push_back(Unreached { who: member.clone(), from, since, at: now });
    }

    /// Returns the members that sent a hello in the last minute but are unreachable at their
    /// advertised address.
    pub fn unreached(&self, now: Instant) -> impl Iterator<Item = &Unreached> {
        self.addresses.unreached.iter().filter(move |entry| {
            let is_lasting = entry.at >= entry.since + UNREACHABLE_AFTER;
            is_lasting && now < entry.at + DIAGNOSTIC_TTL && !self.alive(entry.who.peer())
        })
    }
}
