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
use super::workload::Act;
use crate::cache::Cache;
use crate::publish::EntryOptions;
use crate::sim::checker::GROUPED;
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
const KEPT_ALIVE: u32 = 3;
/// The probabilities that a renewal is replaced by a revocation, or by a lapse.
const REVOKED: f64 = 0.05;
const FORGOTTEN: f64 = 0.15;
/// The maximum length of a lapse, in lifetimes.
const FORGOTTEN_FOR_MAX: usize = 3;

/// The namespace of the directed check, which nothing else uses.
const ASIDE: &str = "logins";
const LOGIN: &str = "login";
const LIFETIME: Duration = Duration::from_secs(1);
/// Enough rounds to last longer than one lifetime.
const ROUNDS: u32 = 6;

/// Returns the leases that a key is attached to. One key in eight has one, and another has two.
fn leases_of(key: u32) -> impl Iterator<Item = usize> {
    let count = match key % 8 {
        _ if key >= GROUPED => 0,
        3 => 1,
        7 => 2,
        _ => 0,
    };
    (0..count).map(move |more| (key as usize / 8 + more) % LIFETIMES.len())
}

fn name(lease: usize) -> [u8; 1] {
    [b'a' + lease as u8]
}

/// Adds the leases of `key` to `options`.
pub(super) fn hang(options: EntryOptions, key: u32) -> EntryOptions {
    leases_of(key).fold(options, |options, lease| options.lease(name(lease)))
}

impl Run {
    /// Starts the periodic renewal of each lease.
    pub(super) fn plan_leases(&mut self) {
        for lease in 0..LIFETIMES.len() {
            self.at(self.sim.now(), Act::Tend(lease));
        }
    }

    /// Renews or revokes a lease, or lets it lapse, and schedules the next step.
    pub(super) fn tend(&mut self, lease: usize) {
        let mut rest = LIFETIMES[lease] / KEPT_ALIVE;
        if self.draw.chance(FORGOTTEN) {
            rest = LIFETIMES[lease] * (1 + self.draw.below(FORGOTTEN_FOR_MAX) as u32);
        } else if let Some(at) = self.any_peer() {
            if self.draw.chance(REVOKED) {
                self.revoke(at, lease);
            } else {
                self.keep_alive(at, lease);
            }
        }
        self.at(self.sim.now() + rest, Act::Tend(lease));
    }

    fn keep_alive(&mut self, at: PeerAt, lease: usize) {
        let lifetime = LIFETIMES[lease];
        let handle = self.caches[at.0].lease(name(lease));
        let done = match handle.keep_alive().try_now() {
            Err(PublishError::NoLease) => handle.grant(lifetime).try_now(),
            done => done,
        };
        if done.is_ok() {
            self.has_said(at, lifetime, &name(lease), |_| false);
        }
    }

    /// Changes the keys attached to a lease at the source, then revokes the lease.
    fn revoke(&mut self, at: PeerAt, lease: usize) {
        let hangs = |key: u32| leases_of(key).any(|other| other == lease);
        for key in (0..self.plan.keys).filter(|&key| hangs(key)) {
            self.judge.commit(key);
        }
        if self.caches[at.0].lease(name(lease)).revoke().try_now().is_ok() {
            self.has_said(at, Duration::ZERO, &name(lease), hangs);
        }
    }

    /// Informs the checker of a lease record that was just published, and of the keys it
    /// invalidates.
    fn has_said(
        &mut self,
        at: PeerAt,
        lifetime: Duration,
        name: &[u8],
        drops: impl Fn(u32) -> bool,
    ) {
        self.judge.published_broad(at, RecordKind::Lease, drops);
        let lifetime_ms = u32::try_from(lifetime.as_millis()).unwrap_or(u32::MAX);
        self.judge.leases.arrived(&self.sim, at, LeaseRecord { lifetime_ms, name });
        self.sim.wake(at);
    }

    /// Checks the leases of an entry that a peer returned and had stored at `stored_at`.
    pub(super) fn check_leases(&mut self, at: PeerAt, key: u32, since: Instant) {
        let complaint = |lease| self.judge.leases.complaint(&self.sim, at, &name(lease), since);
        if let Some(complaint) = leases_of(key).find_map(complaint) {
            let key = &self.spelt[key as usize];
            let text = format!("{at:?} served {key}, which is attached to {complaint}");
            self.judge.find(&self.sim, &text);
        }
    }

    /// Checks that, in a healthy mesh, an entry stays while its lease is renewed and expires
    /// afterwards.
    pub(super) fn hang_on(&mut self, keeper: PeerAt, holder: PeerAt) {
        let [kept, held] = [keeper, holder].map(|at| self.sim.cache::<u32>(at, ASIDE));
        let options = EntryOptions::new().lease(LOGIN);
        let flushes = self.judge.flushes;
        let is_there = |held: &Cache<u32>| held.get(LOGIN).is_some();
        for round in 0..ROUNDS {
            let lease = kept.lease(LOGIN);
            let call = if round == 0 { lease.grant(LIFETIME) } else { lease.keep_alive() };
            let done = call.try_now();
            if done.is_ok() {
                self.has_said(keeper, LIFETIME, LOGIN.as_bytes(), |_| false);
            }
            self.play(self.sim.now() + LIFETIME / 4);
            let stays = if round == 0 {
                held.reserve(LOGIN).fill_with_options(1, &options)
            } else {
                is_there(&held)
            };
            if !(done.is_ok() && stays) && self.judge.flushes == flushes {
                let text = format!(
                    "{holder:?} lost an entry whose lease {keeper:?} is renewing: {done:?}"
                );
                self.judge.find(&self.sim, &text);
                return;
            }
        }
        self.play(self.sim.now() + LIFETIME);
        if is_there(&held) {
            let text = format!("{holder:?} served an entry whose lease has expired");
            self.judge.find(&self.sim, &text);
        }
    }
}
