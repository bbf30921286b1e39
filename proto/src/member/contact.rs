//! The discovery schedule: when to send hellos to seeds, down members, the multicast group, and
//! processes that appear to have this peer's name.
//!
//! Seeds and down members are retried indefinitely with backoff, so a partition of any duration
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
pub const SEEDS_MAX: usize = 256;
/// Maximum number of down members to retry. At the limit, the one down longest is dropped.
pub const DEAD_MAX: usize = 1_024;
/// Maximum number of outstanding hello requests. At the limit, the oldest nonce is dropped and its
/// reply is ignored.
const NONCES_MAX: usize = 256;
/// How long a reply may take. Allows for a delayed reply to a multicast request over a slow link.
const NONCE_LIFE: Duration = Duration::from_secs(5);
/// Maximum number of requests per poll. The rest are deferred by up to a second, which bounds the
/// burst after a pause.
const ASKS_PER_TURN: usize = 32;
/// Maximum number of suspected name conflicts that are checked at a time.
const RIVALS_MAX: usize = 4;

/// Seed retries back off from one second to 15, so that a mesh forms soon after its last peer
/// starts. An isolated peer does not back off during the eager period, because at 40% packet loss
/// only one request in three gets a reply.
const SEED_FIRST: Duration = Duration::from_secs(1);
const SEED_EAGER: Duration = Duration::from_secs(20);
const SEED_LAST: Duration = Duration::from_secs(15);
/// Down members are retried more than once a second during the eager period, so that a one-minute
/// partition heals within a second of the network. Retries then back off to 30 seconds, or longer
/// if there are enough down members to cause load.
const DEAD_FIRST: Duration = Duration::from_millis(600);
const DEAD_EAGER: Duration = Duration::from_secs(120);
const DEAD_LAST: Duration = Duration::from_secs(30);
/// Every member retries the same down members, so the minimum delay grows with the mesh size.
const DEAD_PER_MEMBER: Duration = Duration::from_millis(10);
/// Limits requests to down members to ten per second.
const DEAD_SPACING: Duration = Duration::from_millis(100);
/// When one down member returns, a partition is probably healing. The others are retried within
/// this time.
const HEALING_SPREAD: Duration = Duration::from_millis(200);
/// Delays between the first multicast requests. They are short because a peer that has just started
/// knows no members.
const MULTICAST_FIRST: [Duration; 3] =
    [Duration::from_millis(100), Duration::from_millis(200), Duration::from_millis(700)];
/// Every member sends multicast requests, so the later interval grows with the mesh size.
const MULTICAST_PER_MEMBER: Duration = Duration::from_millis(60);
const MULTICAST_MIN: Duration = Duration::from_secs(2);
const MULTICAST_MAX: Duration = Duration::from_secs(60);
/// Number of requests to a suspected duplicate of this peer's name. If none gets a reply, the
/// record is outdated.
const RIVAL_TRIES: u32 = 3;
const RIVAL_PERIOD: Duration = Duration::from_millis(500);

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
    Rival(SocketAddr, Boot),
    Seed(SocketAddr),
    Dead(PeerId),
}

#[derive(Clone, Copy, Debug)]
struct Contact {
    to: Target,
    next: Instant,
    delay: Duration,
    tries: u32,
    added: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Nonce {
    number: u64,
    until: Instant,
    many: bool,
}

/// An action that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Send a hello request to the target.
    Ask(Target),
    /// No process replied for the record with this peer's name and this generation, so it belongs
    /// to an earlier process.
    RivalSilent(Boot),
}

/// The schedule of hello requests, and the nonces that await a reply.
#[derive(Debug, Default)]
pub(super) struct Contacts {
    contacts: BTreeMap<ContactKey, Contact>,
    /// Index of `contacts` by deadline.
    due: BTreeSet<(Instant, ContactKey)>,
    nonces: VecDeque<Nonce>,
}

impl Contacts {
    pub(super) fn next(&self) -> Option<Instant> {
        self.due.first().map(|(at, _)| *at)
    }

    fn put(&mut self, key: ContactKey, contact: Contact) {
        self.remove(key);
        self.due.insert((contact.next, key));
        self.contacts.insert(key, contact);
    }

    fn remove(&mut self, key: ContactKey) -> bool {
        let Some(contact) = self.contacts.remove(&key) else { return false };
        self.due.remove(&(contact.next, key));
        true
    }

    fn add(&mut self, now: Instant, key: ContactKey, to: Target, first: Duration, delay: Duration) {
        self.put(key, Contact { to, next: now + first, delay, tries: 0, added: now });
    }

    /// Replaces the seeds. New seeds are contacted immediately, and existing ones keep their
    /// schedule.
    pub(super) fn set_seeds(&mut self, now: Instant, mut seeds: Vec<SocketAddr>, own: SocketAddr) {
        seeds.sort_unstable();
        seeds.dedup();
        seeds.retain(|seed| *seed != own);
        seeds.truncate(SEEDS_MAX);
        let is_gone = |key: &ContactKey| matches!(key, ContactKey::Seed(addr) if seeds.binary_search(addr).is_err());
        let gone: Vec<ContactKey> = self.contacts.keys().copied().filter(is_gone).collect();
        for key in gone {
            self.remove(key);
        }
        for addr in seeds {
            let key = ContactKey::Seed(addr);
            if !self.contacts.contains_key(&key) {
                self.add(now, key, Target::Addr(addr), Duration::ZERO, SEED_FIRST);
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
    pub(super) fn remember(&mut self, now: Instant, peer: PeerId, addr: SocketAddr) {
        let key = ContactKey::Dead(peer);
        if !self.contacts.contains_key(&key) && self.dead_len() >= DEAD_MAX {
            let dead = self.contacts.iter().filter(|(key, _)| matches!(key, ContactKey::Dead(_)));
            let oldest = dead.min_by_key(|(_, contact)| contact.added).map(|(key, _)| *key);
            if let Some(oldest) = oldest {
                self.remove(oldest);
            }
        }
        self.add(now, key, Target::Addr(addr), DEAD_FIRST, DEAD_FIRST);
    }

    /// Stops retrying a member that returned or left gracefully. Returns `true` if it was being
    /// retried.
    pub(super) fn forget(&mut self, peer: PeerId) -> bool {
        self.remove(ContactKey::Dead(peer))
    }

    /// Contacts all seeds immediately and resets their backoff.
    pub(super) fn ask_seeds(&mut self, now: Instant) {
        let is_seed = |(key, _): &(&ContactKey, &Contact)| matches!(key, ContactKey::Seed(_));
        let seeds: Vec<(ContactKey, Target)> =
            self.contacts.iter().filter(is_seed).map(|(key, seed)| (*key, seed.to)).collect();
        for (key, to) in seeds {
            self.add(now, key, to, Duration::ZERO, SEED_FIRST);
        }
    }

    /// Retries all down members soon and resets their backoff.
    pub(super) fn heal(&mut self, now: Instant, rng: &mut Xoshiro256PlusPlus) {
        let dead: Vec<(ContactKey, Contact)> = self.dead().map(|(k, c)| (*k, *c)).collect();
        // With many down members, the rate limit determines the spread.
        let spread = HEALING_SPREAD.max(DEAD_SPACING * u32::try_from(dead.len()).unwrap_or(1));
        for (key, mut contact) in dead {
            let soon = now + random_below(rng, spread);
            if soon < contact.next {
                contact.next = soon;
                contact.delay = DEAD_FIRST;
                self.put(key, contact);
            }
        }
    }

    /// Starts checking whether a record with this peer's name belongs to a live process.
    pub(super) fn suspect_rival(&mut self, now: Instant, addr: SocketAddr, boot: Boot) {
        let key = ContactKey::Rival(addr, boot);
        let rivals =
            self.contacts.keys().filter(|key| matches!(key, ContactKey::Rival(..))).count();
        if rivals < RIVALS_MAX && !self.contacts.contains_key(&key) {
            self.add(now, key, Target::Addr(addr), Duration::ZERO, RIVAL_PERIOD);
        }
    }

    /// Cancels all name conflict checks.
    pub(super) fn forget_rivals(&mut self) {
        let is_rival = |key: &ContactKey| matches!(key, ContactKey::Rival(..));
        let rivals: Vec<ContactKey> = self.contacts.keys().copied().filter(is_rival).collect();
        for key in rivals {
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
        live: impl Fn(SocketAddr) -> bool,
        members: usize,
    ) -> Vec<Step> {
        let mut steps = Vec::new();
        while let Some((at, key)) = self.due.first().copied()
            && at <= now
        {
            let mut contact = self.contacts[&key];
            if steps.len() >= ASKS_PER_TURN {
                contact.next =
                    now + Duration::from_millis(1) + random_below(rng, Duration::from_secs(1));
                self.put(key, contact);
                continue;
            }
            steps.extend(self.step(now, rng, key, contact, &live, members));
        }
        steps
    }

    fn step(
        &mut self,
        now: Instant,
        rng: &mut Xoshiro256PlusPlus,
        key: ContactKey,
        mut contact: Contact,
        live: &impl Fn(SocketAddr) -> bool,
        members: usize,
    ) -> Option<Step> {
        let mut ask = true;
        match key {
            ContactKey::Multicast => {
                let tries = usize::try_from(contact.tries).unwrap_or(usize::MAX);
                contact.next = now
                    + MULTICAST_FIRST
                        .get(tries)
                        .copied()
                        .unwrap_or_else(|| jitter(rng, multicast_period(members)));
            }
            ContactKey::Rival(_, boot) => {
                if contact.tries >= RIVAL_TRIES {
                    self.remove(key);
                    return Some(Step::RivalSilent(boot));
                }
                contact.next = now + contact.delay;
            }
            ContactKey::Seed(addr) => {
                ask = !live(addr);
                let delay = if ask { contact.delay } else { SEED_LAST };
                let is_eager = members <= 1 && now < contact.added + SEED_EAGER;
                let last = if is_eager { SEED_FIRST } else { SEED_LAST };
                contact.delay = if ask { grow(delay, last) } else { SEED_FIRST };
                contact.next = now + jitter(rng, delay);
            }
            ContactKey::Dead(_) => {
                let dead = u32::try_from(self.dead_len()).unwrap_or(u32::MAX);
                let members = u32::try_from(members).unwrap_or(u32::MAX);
                let eager = now < contact.added + DEAD_EAGER;
                let least =
                    DEAD_SPACING.saturating_mul(dead).max(DEAD_PER_MEMBER.saturating_mul(members));
                contact.delay = contact.delay.max(least);
                contact.next = now + jitter(rng, contact.delay);
                let last = if eager { DEAD_FIRST } else { DEAD_LAST };
                contact.delay = grow(contact.delay, last.max(least));
            }
        }
        contact.tries = contact.tries.saturating_add(1);
        self.put(key, contact);
        ask.then_some(Step::Ask(contact.to))
    }

    /// Generates and records the nonce for a new request to `to`.
    pub(super) fn nonce(&mut self, now: Instant, rng: &mut Xoshiro256PlusPlus, to: Target) -> u64 {
        self.expire(now);
        if self.nonces.len() >= NONCES_MAX {
            self.nonces.pop_front();
        }
        let number = rng.random();
        let many = to == Target::Multicast;
        self.nonces.push_back(Nonce { number, until: now + NONCE_LIFE, many });
        number
    }

    /// Returns `true` if a request with this nonce is outstanding. A unicast nonce is consumed,
    /// while a multicast nonce accepts many replies.
    pub(super) fn answered(&mut self, now: Instant, number: u64) -> bool {
        self.expire(now);
        let Some(at) = self.nonces.iter().position(|nonce| nonce.number == number) else {
            return false;
        };
        if !self.nonces[at].many {
            self.nonces.remove(at);
        }
        true
    }

    /// Returns `true` if this peer generated the nonce, which identifies a request that looped
    /// back.
    pub(super) fn is_own(&self, number: u64) -> bool {
        self.nonces.iter().any(|nonce| nonce.number == number)
    }

    fn expire(&mut self, now: Instant) {
        while self.nonces.front().is_some_and(|nonce| nonce.until < now) {
            self.nonces.pop_front();
        }
    }

    fn dead(&self) -> impl Iterator<Item = (&ContactKey, &Contact)> {
        self.contacts.iter().filter(|(key, _)| matches!(key, ContactKey::Dead(_)))
    }

    fn dead_len(&self) -> usize {
        self.dead().count()
    }

    pub(super) fn is_remembered(&self, peer: PeerId) -> bool {
        self.contacts.contains_key(&ContactKey::Dead(peer))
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
            assert!(self.due.contains(&(contact.next, *key)), "{key:?} is not in the schedule");
        }
        assert!(self.dead_len() <= DEAD_MAX && self.nonces.len() <= NONCES_MAX);
        assert!(self.contacts.len() <= 1 + RIVALS_MAX + SEEDS_MAX + DEAD_MAX);
    }
}

fn grow(delay: Duration, most: Duration) -> Duration {
    (delay * 3 / 2).min(most)
}

/// Varies `delay` by up to 25% either way, to desynchronize peers that started together.
fn jitter(rng: &mut Xoshiro256PlusPlus, delay: Duration) -> Duration {
    delay * 3 / 4 + random_below(rng, delay / 2)
}

/// Returns a uniformly random duration in `0..=max`.
pub(super) fn random_below(rng: &mut Xoshiro256PlusPlus, most: Duration) -> Duration {
    let nanos = u64::try_from(most.as_nanos()).unwrap_or(u64::MAX);
    Duration::from_nanos(rng.random_range(0..=nanos))
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn who_is_alone_asks_its_seeds_each_second_at_first() {
        let asks = |members: usize| {
            let (mut contacts, mut rng) =
                (Contacts::default(), Xoshiro256PlusPlus::seed_from_u64(1));
            let [seed, own] = [1, 2].map(|port| SocketAddr::from(([10, 0, 0, 1], port)));
            contacts.set_seeds(Instant::ZERO, vec![seed], own);
            let mut asks = 0;
            while let Some(now) = contacts.next().filter(|&now| now < Instant::ZERO + SEED_EAGER) {
                asks += contacts.poll(now, &mut rng, |_| false, members).len();
            }
            asks
        };
        assert!((15..30).contains(&asks(1)) && asks(5) < 10, "{} and {}", asks(1), asks(5));
    }
}
