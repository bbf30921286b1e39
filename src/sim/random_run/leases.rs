//! Leases: who keeps them alive, who ends them, and what hangs on them.
//!
//! Whoever is there keeps a lease alive, and now and then nobody does, as when its keeper has died: then
//! it is granted again, perhaps after it has ended. At the end of each run nothing is wrong, and a value must
//! stay for as long as its lease is kept alive, and no longer.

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

/// How long each lease lives: some end between two looks at a key, others outlive most faults.
const LIFETIMES: [Duration; 4] = [
    Duration::from_millis(300),
    Duration::from_millis(700),
    Duration::from_millis(1_500),
    Duration::from_secs(3),
];
/// It is kept alive so many times in each.
const KEPT_ALIVE: u32 = 3;
/// Shares of the times at which it is ended, or forgotten, and for how many of its lifetimes at most.
const REVOKED: f64 = 0.05;
const FORGOTTEN: f64 = 0.15;
const FORGOTTEN_FOR_MAX: usize = 3;

/// The namespace of the last check, in which nothing else happens.
const ASIDE: &str = "logins";
const LOGIN: &str = "login";
const LIFETIME: Duration = Duration::from_secs(1);
/// Together longer than a lifetime.
const ROUNDS: u32 = 6;

/// The leases that values of a key hang on: of every eighth key one, of every other eighth two.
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

/// The same, with the leases of a key.
pub(super) fn hang(options: EntryOptions, key: u32) -> EntryOptions {
    leases_of(key).fold(options, |options, lease| options.lease(name(lease)))
}

impl Run {
    /// From now on somebody looks after each lease.
    pub(super) fn plan_leases(&mut self) {
        for lease in 0..LIFETIMES.len() {
            self.at(self.sim.now(), Act::Tend(lease));
        }
    }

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

    /// The source changes what hangs on a lease, which is then ended.
    fn revoke(&mut self, at: PeerAt, lease: usize) {
        let hangs = |key: u32| leases_of(key).any(|other| other == lease);
        for key in (0..self.plan.keys).filter(|&key| hangs(key)) {
            self.judge.commit(key);
        }
        if self.caches[at.0].lease(name(lease)).revoke().try_now().is_ok() {
            self.has_said(at, Duration::ZERO, &name(lease), hangs);
        }
    }

    /// Tells the judge what was just published, and which keys it drops.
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

    /// A peer has returned a value of a key that it stored `since`.
    pub(super) fn check_leases(&mut self, at: PeerAt, key: u32, since: Instant) {
        let complaint = |lease| self.judge.leases.complaint(&self.sim, at, &name(lease), since);
        if let Some(complaint) = leases_of(key).find_map(complaint) {
            let key = &self.spelt[key as usize];
            let text = format!("{at:?} served {key}, which is attached to {complaint}");
            self.judge.find(&self.sim, &text);
        }
    }

    /// In a mesh that is well a value stays while somebody keeps its lease alive, and goes after that.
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
