//! Lease workload: grants, renews and revokes leases, and attaches entries to them.
//!
//! A random peer renews each lease. Renewal sometimes lapses, as if the renewing process had
//! crashed, and the lease is then granted again, possibly after it has expired. A directed check on
//! the healthy mesh verifies that an entry lives exactly as long as its lease is renewed.

use std::time::Duration;

use weft_proto::time::Instant;
use weft_proto::wire::lease::LeaseRecord;
use weft_proto::wire::record::RecordKind;

use super::Run;
use super::actions::Action;
use crate::cache::Cache;
use crate::publish::EntryOptions;
use crate::sim::checker::FIRST_GROUP_KEY;
use crate::sim::options::PeerAt;
use crate::types::PublishError;

/// The lifetime of each lease. Some expire between two reads of a key, and others outlast most
/// faults.
const LIFETIMES: [Duration; 4] = [
    Duration::from_millis(300),
    Duration::from_millis(700),
    Duration::from_millis(1_500),
    Duration::from_secs(3),
];
/// The number of renewals per lifetime.
const RENEWALS_PER_LIFETIME: u32 = 3;
/// The probabilities that a renewal is replaced by a revocation, or by a lapse.
const REVOKE_RATE: f64 = 0.05;
const LAPSE_RATE: f64 = 0.15;
/// The maximum length of a lapse, in lifetimes.
const LAPSE_LIFETIMES_MAX: usize = 3;

/// The namespace of the directed check, which nothing else uses.
const CHECK_NAMESPACE: &str = "logins";
const LOGIN: &str = "login";
const LIFETIME: Duration = Duration::from_secs(1);
/// Enough rounds to last longer than one lifetime.
const ROUNDS: u32 = 6;

/// Returns the leases that a key is attached to. One key in eight has one, and another has two.
fn leases_of(key: u32) -> impl Iterator<Item = usize> {
    let count = match key % 8 {
        _ if key >= FIRST_GROUP_KEY => 0,
        3 => 1,
        7 => 2,
        _ => 0,
    };
    (0..count).map(move |offset| (key as usize / 8 + offset) % LIFETIMES.len())
}

fn name(lease: usize) -> [u8; 1] {
    [b'a' + lease as u8]
}

/// Adds the leases of `key` to `options`.
pub(super) fn attach_leases(options: EntryOptions, key: u32) -> EntryOptions {
    leases_of(key).fold(options, |options, lease| options.lease(name(lease)))
}

impl Run {
    /// Starts the periodic renewal of each lease.
    pub(super) fn schedule_leases(&mut self) {
        for lease in 0..LIFETIMES.len() {
            self.schedule(self.sim.now(), Action::MaintainLease(lease));
        }
    }

    /// Renews or revokes a lease, or lets it lapse, and schedules the next step.
    pub(super) fn maintain_lease(&mut self, lease: usize) {
        let mut delay = LIFETIMES[lease] / RENEWALS_PER_LIFETIME;
        if self.rng.chance(LAPSE_RATE) {
            delay = LIFETIMES[lease] * (1 + self.rng.below(LAPSE_LIFETIMES_MAX) as u32);
        } else if let Some(peer) = self.pick_peer() {
            if self.rng.chance(REVOKE_RATE) {
                self.revoke(peer, lease);
            } else {
                self.keep_alive(peer, lease);
            }
        }
        self.schedule(self.sim.now() + delay, Action::MaintainLease(lease));
    }

    fn keep_alive(&mut self, peer: PeerAt, lease: usize) {
        let lifetime = LIFETIMES[lease];
        let handle = self.caches[peer.0].lease(name(lease));
        let result = match handle.keep_alive().try_now() {
            Err(PublishError::NoLease) => handle.grant(lifetime).try_now(),
            result => result,
        };
        if result.is_ok() {
            self.record_lease_update(peer, lifetime, &name(lease), |_| false);
        }
    }

    /// Changes the keys attached to a lease at the source, then revokes the lease.
    fn revoke(&mut self, peer: PeerAt, lease: usize) {
        let is_attached = |key: u32| leases_of(key).any(|other| other == lease);
        for key in (0..self.plan.keys).filter(|&key| is_attached(key)) {
            self.checker.commit(key);
        }
        if self.caches[peer.0].lease(name(lease)).revoke().try_now().is_ok() {
            self.record_lease_update(peer, Duration::ZERO, &name(lease), is_attached);
        }
    }

    /// Informs the checker of a lease record that was just published, and of the keys it
    /// invalidates.
    fn record_lease_update(
        &mut self,
        peer: PeerAt,
        lifetime: Duration,
        name: &[u8],
        invalidates: impl Fn(u32) -> bool,
    ) {
        self.checker.published_bulk(peer, RecordKind::Lease, invalidates);
        let lifetime_ms = u32::try_from(lifetime.as_millis()).unwrap_or(u32::MAX);
        self.checker.leases.apply(&self.sim, peer, LeaseRecord { lifetime_ms, name });
        self.sim.wake(peer);
    }

    /// Checks the leases of an entry that a peer returned and had stored at `stored_at`.
    pub(super) fn check_leases(&mut self, peer: PeerAt, key: u32, stored_at: Instant) {
        let violation = |lease| self.checker.leases.check(&self.sim, peer, &name(lease), stored_at);
        if let Some(violation) = leases_of(key).find_map(violation) {
            let key = &self.key_names[key as usize];
            let text = format!("{peer:?} served {key}, which is attached to {violation}");
            self.checker.report(&self.sim, &text);
        }
    }

    /// Checks that, in a healthy mesh, an entry stays while its lease is renewed and expires
    /// afterwards.
    pub(super) fn check_lease_renewal(&mut self, renewer: PeerAt, reader: PeerAt) {
        let [renewer_cache, reader_cache] =
            [renewer, reader].map(|peer| self.sim.cache::<u32>(peer, CHECK_NAMESPACE));
        let options = EntryOptions::new().lease(LOGIN);
        let flushes = self.checker.flushes;
        let is_cached = |reader_cache: &Cache<u32>| reader_cache.get(LOGIN).is_some();
        for round in 0..ROUNDS {
            let lease = renewer_cache.lease(LOGIN);
            let call = if round == 0 { lease.grant(LIFETIME) } else { lease.keep_alive() };
            let result = call.try_now();
            if result.is_ok() {
                self.record_lease_update(renewer, LIFETIME, LOGIN.as_bytes(), |_| false);
            }
            self.run_until(self.sim.now() + LIFETIME / 4);
            let is_present = if round == 0 {
                reader_cache.reserve(LOGIN).fill_with_options(1, &options)
            } else {
                is_cached(&reader_cache)
            };
            if !(result.is_ok() && is_present) && self.checker.flushes == flushes {
                let text = format!(
                    "{reader:?} lost an entry whose lease {renewer:?} is renewing: {result:?}"
                );
                self.checker.report(&self.sim, &text);
                return;
            }
        }
        self.run_until(self.sim.now() + LIFETIME);
        if is_cached(&reader_cache) {
            let text = format!("{reader:?} served an entry whose lease has expired");
            self.checker.report(&self.sim, &text);
        }
    }
}
