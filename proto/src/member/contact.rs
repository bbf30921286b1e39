//! The discovery schedule: when to send hellos to seeds, down members, the multicast group, and
//! processes that appear to have this peer's name.
//!
//! Seeds and down members are retried indefinitely, so a partition of any duration
//! heals without a restart. This table holds only the schedule and the outstanding nonces. The
//! state machine sends what [`poll`](Contacts::poll) returns.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;

use super::transmit::Target;
use crate::id::{Boot, PeerId};
use crate::time::Instant;

/// Maximum number of seeds. Further addresses, for example from a large DNS record, are ignored.
pub(crate) const SEEDS_MAX: usize = 256;
/// Maximum number of down members to retry. At the limit, the one down longest is dropped.
pub(crate) const DEAD_MAX: usize = 1_024;
/// Maximum number of outstanding hello requests. At the limit, the oldest nonce is dropped and its
/// reply is ignored.
const NONCES_MAX: usize = 256;
/// How long a reply may take. Allows for a delayed reply to a multicast request over a slow link.
const NONCE_TTL: Duration = Duration::from_secs(5);
/// Maximum number of requests per poll. The rest are deferred by up to a second, which bounds the
/// burst after a pause.
const REQUESTS_PER_POLL_MAX: usize = 32;
/// Maximum number of suspected name conflicts that are checked at a time.
const CONFLICT_CHECKS_MAX: usize = 4;

/// A seed that is not a live member is retried this often, however long it has been absent. A seed
/// that has no seeds itself then learns of its mesh within a second of restarting.
const SEED_DELAY_MIN: Duration = Duration::from_millis(400);
/// How often to check that a seed is still a live member. Its departure is usually noticed at once.
const SEED_CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// Down members are retried more than once a second during the eager period, so that a one-minute
/// partition heals within a second of the network. Retries then back off to 30 seconds, or longer
/// if there are enough down members to cause load.
const DOWN_DELAY_MIN: Duration = Duration::from_millis(600);
const DOWN_EAGER_PERIOD: Duration = Duration::from_secs(120);
const DOWN_DELAY_MAX: Duration = Duration::from_secs(30);
/// Every member retries the same down members, so the minimum delay grows with the mesh size.
const DOWN_DELAY_PER_MEMBER: Duration = Duration::from_millis(10);
/// Limits requests to down members to ten per second.
const DOWN_SPACING: Duration = Duration::from_millis(100);
/// The same limit for members that have been down for long, which in most fleets never return. It
/// applies gradually, and never delays a retry by more than half of the time since the failure.
const LONG_DOWN_SPACING: Duration = Duration::from_secs(1);
/// When one down member returns, a partition is probably healing. The others are retried within
/// this time.
const HEALING_SPREAD: Duration = Duration::from_millis(200);
/// Delays between the first multicast requests. They are short because a peer that has just started
/// knows no members.
const MULTICAST_INITIAL_DELAYS: [Duration; 3] =
    [Duration::from_millis(100), Duration::from_millis(200), Duration::from_millis(700)];
/// Every member sends multicast requests, so the later interval grows with the mesh size.
const MULTICAST_PER_MEMBER: Duration = Duration::from_millis(60);
const MULTICAST_MIN: Duration = Duration::from_secs(2);
const MULTICAST_MAX: Duration = Duration::from_secs(60);
/// Number of requests to a suspected duplicate of this peer's name. If none gets a reply, the
/// record is outdated.
const CONFLICT_CHECK_ATTEMPTS: u32 = 3;
const CONFLICT_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the steady-state interval between multicast hellos in a mesh of `members` peers.
pub(super) fn multicast_period(members: usize) -> Duration {
    let members = u32::try_from(members).unwrap_or(u32::MAX);
    MULTICAST_PER_MEMBER.saturating_mul(members).clamp(MULTICAST_MIN, MULTICAST_MAX)
}

/// Identifies a contact. The variant order breaks ties between contacts that are due together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ContactKey {
    Multicast,
    /// A record with this peer's name, but with another address and generation.
    Conflict(SocketAddr, Boot),
    Seed(SocketAddr),
    Down(PeerId),
}

#[derive(Clone, Copy, Debug)]
struct Contact {
    to: Target,
    deadline: Instant,
    delay: Duration,
    attempts: u32,
    added: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Nonce {
    value: u64,
    expires_at: Instant,
    is_multicast: bool,
}

/// An action that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Send a hello request to the target.
    SendRequest(Target),
    /// No process replied for the record with this peer's name and this generation, so it belongs
    /// to an earlier process.
    ConflictTimedOut(Boot),
}

/// The schedule of hello requests, and the nonces that await a reply.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    contacts: BTreeMap<ContactKey, Contact>,
    /// Index of `contacts` by deadline.
    due: BTreeSet<(Instant, ContactKey)>,
    nonces: VecDeque<Nonce>,
    /// The number of seeds in `contacts`.
    seeds: usize,
}

impl Contacts {
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.due.first().map(|(at, _)| *at)
    }

    fn insert(&mut self, key: ContactKey, contact: Contact) {
        self.remove(key);
        self.due.insert((contact.deadline, key));
        self.contacts.insert(key, contact);
    }

    fn remove(&mut self, key: ContactKey) -> bool {
        let Some(contact) = self.contacts.remove(&key) else { return false };
        self.due.remove(&(contact.deadline, key));
        true
    }

    fn add(
        &mut self,
        now: Instant,
        key: ContactKey,
        to: Target,
        initial_delay: Duration,
        delay: Duration,
    ) {
        self.insert(
            key,
            Contact { to, deadline: now + initial_delay, delay, attempts: 0, added: now },
        );
    }

    /// Replaces the seeds. New seeds are contacted immediately, and existing ones keep their
    /// schedule.
    pub(super) fn set_seeds(
        &mut self,
        now: Instant,
        mut seeds: Vec<SocketAddr>,
        local_addr: SocketAddr,
    ) {
        seeds.sort_unstable();
        seeds.dedup();
        seeds.retain(|seed| *seed != local_addr);
        seeds.truncate(SEEDS_MAX);
        self.seeds = seeds.len();
        let is_removed = |key: &ContactKey| matches!(key, ContactKey::Seed(addr) if seeds.binary_search(addr).is_err());
        let removed: Vec<ContactKey> = self.contacts.keys().copied().filter(is_removed).collect();
        for key in removed {
            self.remove(key);
        }
        for addr in seeds {
            let key = ContactKey::Seed(addr);
            if !self.contacts.contains_key(&key) {
                self.add(now, key, Target::Addr(addr), Duration::ZERO, Duration::ZERO);
            }
        }
    }

    pub(super) fn is_seed(&self, addr: SocketAddr) -> bool {
        self.contacts.contains_key(&ContactKey::Seed(addr))
    }

    pub(super) fn set_multicast(&mut self, now: Instant, on: bool) {
        if !on {
            self.remove(ContactKey::Multicast);
        } else if !self.contacts.contains_key(&ContactKey::Multicast) {
            let target = Target::Multicast;
            self.add(now, ContactKey::Multicast, target, Duration::ZERO, Duration::ZERO);
        }
    }

    /// Starts retrying a member that was declared down.
    pub(super) fn add_down(&mut self, now: Instant, peer: PeerId, addr: SocketAddr) {
        let key = ContactKey::Down(peer);
        if !self.contacts.contains_key(&key) && self.down_len() >= DEAD_MAX {
            let down = self.contacts.iter().filter(|(key, _)| matches!(key, ContactKey::Down(_)));
            let oldest = down.min_by_key(|(_, contact)| contact.added).map(|(key, _)| *key);
            if let Some(oldest) = oldest {
                self.remove(oldest);
            }
        }
        self.add(now, key, Target::Addr(addr), DOWN_DELAY_MIN, DOWN_DELAY_MIN);
    }

    /// Stops retrying a member that returned or left gracefully. Returns `true` if it was being
    /// retried.
    pub(super) fn remove_down(&mut self, peer: PeerId) -> bool {
        self.remove(ContactKey::Down(peer))
    }

    /// Returns the interval between requests to an absent seed. Every member sends them, so it grows
    /// with the mesh size, and with the number of seeds.
    fn seed_delay(&self, members: usize) -> Duration {
        let [seeds, members] = [self.seeds, members].map(|n| u32::try_from(n).unwrap_or(u32::MAX));
        let per_member = DOWN_DELAY_PER_MEMBER.saturating_mul(members);
        SEED_DELAY_MIN.max(DOWN_SPACING.saturating_mul(seeds)).max(per_member)
    }

    /// Starts to retry a seed whose member has left or was declared down.
    pub(super) fn retry_seed(&mut self, now: Instant, addr: SocketAddr) {
        if self.is_seed(addr) {
            self.add(
                now,
                ContactKey::Seed(addr),
                Target::Addr(addr),
                SEED_DELAY_MIN,
                Duration::ZERO,
            );
        }
    }

    /// Contacts all seeds immediately.
    pub(super) fn retry_seeds(&mut self, now: Instant) {
        let is_seed = |(key, _): &(&ContactKey, &Contact)| matches!(key, ContactKey::Seed(_));
        let seeds: Vec<(ContactKey, Target)> =
            self.contacts.iter().filter(is_seed).map(|(key, seed)| (*key, seed.to)).collect();
        for (key, to) in seeds {
            self.add(now, key, to, Duration::ZERO, Duration::ZERO);
        }
    }

    /// Retries all down members soon and resets their backoff.
    pub(super) fn retry_down(&mut self, now: Instant, rng: &mut Xoshiro256PlusPlus) {
        let down: Vec<(ContactKey, Contact)> =
            self.down_contacts().map(|(k, c)| (*k, *c)).collect();
        // With many down members, the rate limit determines the spread.
        let spread = HEALING_SPREAD.max(DOWN_SPACING * u32::try_from(down.len()).unwrap_or(1));
        for (key, mut contact) in down {
            let soon = now + random_below(rng, spread);
            if soon < contact.deadline {
                contact.deadline = soon;
                contact.delay = DOWN_DELAY_MIN;
                self.insert(key, contact);
            }
        }
    }

    /// Starts checking whether a record with this peer's name belongs to a live process.
    pub(super) fn check_conflict(&mut self, now: Instant, addr: SocketAddr, boot: Boot) {
        let key = ContactKey::Conflict(addr, boot);
        let checks =
            self.contacts.keys().filter(|key| matches!(key, ContactKey::Conflict(..))).count();
        if checks < CONFLICT_CHECKS_MAX && !self.contacts.contains_key(&key) {
            self.add(now, key, Target::Addr(addr), Duration::ZERO, CONFLICT_CHECK_INTERVAL);
        }
    }

    /// Cancels all name conflict checks.
    pub(super) fn cancel_conflict_checks(&mut self) {
        let is_conflict = |key: &ContactKey| matches!(key, ContactKey::Conflict(..));
        let checks: Vec<ContactKey> = self.contacts.keys().copied().filter(is_conflict).collect();
        for key in checks {
            self.remove(key);
        }
    }

    /// Returns the actions that are due and reschedules their contacts.
    ///
    /// `is_live` tests whether an address belongs to a live member. `members` is the mesh size,
    /// including this peer.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        rng: &mut Xoshiro256PlusPlus,
        is_live: impl Fn(SocketAddr) -> bool,
        members: usize,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        while let Some((at, key)) = self.due.first().copied()
            && at <= now
        {
            let mut contact = self.contacts[&key];
            if actions.len() >= REQUESTS_PER_POLL_MAX {
                contact.deadline =
                    now + Duration::from_millis(1) + random_below(rng, Duration::from_secs(1));
                self.insert(key, contact);
                continue;
            }
            actions.extend(self.advance(now, rng, key, contact, &is_live, members));
        }
        actions
    }

    fn advance(
        &mut self,
        now: Instant,
        rng: &mut Xoshiro256PlusPlus,
        key: ContactKey,
        mut contact: Contact,
        is_live: &impl Fn(SocketAddr) -> bool,
        members: usize,
    ) -> Option<Action> {
        let mut should_send = true;
        match key {
            ContactKey::Multicast => {
                let attempts = usize::try_from(contact.attempts).unwrap_or(usize::MAX);
                contact.deadline = now
                    + MULTICAST_INITIAL_DELAYS
                        .get(attempts)
                        .copied()
                        .unwrap_or_else(|| jitter(rng, multicast_period(members)));
            }
            ContactKey::Conflict(_, boot) => {
                if contact.attempts >= CONFLICT_CHECK_ATTEMPTS {
                    self.remove(key);
                    return Some(Action::ConflictTimedOut(boot));
                }
                contact.deadline = now + contact.delay;
            }
            ContactKey::Seed(addr) => {
                should_send = !is_live(addr);
                let delay =
                    if should_send { self.seed_delay(members) } else { SEED_CHECK_INTERVAL };
                contact.deadline = now + jitter(rng, delay);
            }
            ContactKey::Down(_) => {
                let down_count = u32::try_from(self.down_len()).unwrap_or(u32::MAX);
                let members = u32::try_from(members).unwrap_or(u32::MAX);
                let eager = now < contact.added + DOWN_EAGER_PERIOD;
                let min_delay = DOWN_SPACING
                    .saturating_mul(down_count)
                    .max(DOWN_DELAY_PER_MEMBER.saturating_mul(members));
                contact.delay = contact.delay.max(min_delay);
                let long_delay = LONG_DOWN_SPACING.saturating_mul(down_count);
                if !eager && long_delay > DOWN_DELAY_MAX {
                    let age = now.saturating_since(contact.added);
                    contact.delay = contact.delay.max(long_delay.min(age / 2));
                }
                contact.deadline = now + jitter(rng, contact.delay);
                let max_delay = if eager { DOWN_DELAY_MIN } else { DOWN_DELAY_MAX };
                contact.delay = back_off(contact.delay, max_delay.max(min_delay));
            }
        }
        contact.attempts = contact.attempts.saturating_add(1);
        self.insert(key, contact);
        should_send.then_some(Action::SendRequest(contact.to))
    }

    /// Generates and records the nonce for a new request to `to`.
    pub(super) fn new_nonce(
        &mut self,
        now: Instant,
        rng: &mut Xoshiro256PlusPlus,
        to: Target,
    ) -> u64 {
        self.expire(now);
        if self.nonces.len() >= NONCES_MAX {
            self.nonces.pop_front();
        }
        let value = rng.random();
        let is_multicast = to == Target::Multicast;
        self.nonces.push_back(Nonce { value, expires_at: now + NONCE_TTL, is_multicast });
        value
    }

    /// Returns `true` if a request with this nonce is outstanding. A unicast nonce is consumed,
    /// while a multicast nonce accepts many replies.
    pub(super) fn accept_reply(&mut self, now: Instant, value: u64) -> bool {
        self.expire(now);
        let Some(index) = self.nonces.iter().position(|nonce| nonce.value == value) else {
            return false;
        };
        if !self.nonces[index].is_multicast {
            self.nonces.remove(index);
        }
        true
    }

    /// Returns `true` if this peer generated the nonce, which identifies a request that looped
    /// back.
    pub(super) fn is_local_nonce(&self, value: u64) -> bool {
        self.nonces.iter().any(|nonce| nonce.value == value)
    }

    fn expire(&mut self, now: Instant) {
        while self.nonces.front().is_some_and(|nonce| nonce.expires_at < now) {
            self.nonces.pop_front();
        }
    }

    fn down_contacts(&self) -> impl Iterator<Item = (&ContactKey, &Contact)> {
        self.contacts.iter().filter(|(key, _)| matches!(key, ContactKey::Down(_)))
    }

    fn down_len(&self) -> usize {
        self.down_contacts().count()
    }

    pub(super) fn is_down(&self, peer: PeerId) -> bool {
        self.contacts.contains_key(&ContactKey::Down(peer))
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(super) fn check_invariants(&self) {
        assert_eq!(
            self.contacts.len(),
            self.due.len(),
            "every contact must have exactly one deadline"
        );
        for (key, contact) in &self.contacts {
            assert!(self.due.contains(&(contact.deadline, *key)), "{key:?} is not in the schedule");
        }
        assert!(self.down_len() <= DEAD_MAX && self.nonces.len() <= NONCES_MAX);
        assert!(self.contacts.len() <= 1 + CONFLICT_CHECKS_MAX + SEEDS_MAX + DEAD_MAX);
    }
}

fn back_off(delay: Duration, max: Duration) -> Duration {
    (delay * 3 / 2).min(max)
}

/// Varies `delay` by up to 25% either way, to desynchronize peers that started together.
fn jitter(rng: &mut Xoshiro256PlusPlus, delay: Duration) -> Duration {
    delay * 3 / 4 + random_below(rng, delay / 2)
}

/// Returns a uniformly random duration in `0..=max`.
pub(super) fn random_below(rng: &mut Xoshiro256PlusPlus, max: Duration) -> Duration {
    let nanos = u64::try_from(max.as_nanos()).unwrap_or(u64::MAX);
    Duration::from_nanos(rng.random_range(0..=nanos))
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    /// Returns the number of requests to absent seeds in the tenth minute.
    fn late_requests(seeds: u16, members: usize) -> usize {
        let (mut contacts, mut rng) = (Contacts::default(), Xoshiro256PlusPlus::seed_from_u64(1));
        let addr = |port| SocketAddr::from(([10, 0, 0, 1], port));
        contacts.set_seeds(Instant::ZERO, (1..=seeds).map(addr).collect(), addr(0));
        let [start, end] = [9, 10].map(|minutes| Instant::ZERO + Duration::from_secs(60 * minutes));
        let mut requests = 0;
        while let Some(now) = contacts.next_deadline().filter(|&now| now < end) {
            let sent = contacts.poll(now, &mut rng, |_| false, members).len();
            requests += if now >= start { sent } else { 0 };
        }
        requests
    }

    #[test]
    fn absent_seed_is_retried_at_a_steady_and_bounded_rate() {
        for (seeds, members, expected) in
            [(1, 1, 120..200), (1, 5, 120..200), (1, 1_000, 4..9), (200, 5, 500..700)]
        {
            let requests = late_requests(seeds, members);
            assert!(expected.contains(&requests), "{seeds} seeds, {members} members: {requests}");
        }
    }
}
