//! Checks bounded staleness: no hit may return a version that was overwritten longer ago than the
//! bound.
//!
//! The guarantee has exceptions that depend on which processes have been in contact, so this module
//! also tracks contacts and duplicate names.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft_proto::id::{Origin, PeerId};

use super::{Judge, Publish, bit, key_text};
use crate::sim::options::PeerAt;
use crate::sim::world::Sim;

/// The minimum time that peers wait for a process whose name was taken over: three seconds, as
/// measured by the fastest clock.
const REPLACED_AWAITED: Duration = Duration::from_millis(2_700);

/// A process that was still running when another started under its name.
#[derive(Debug)]
pub(super) struct Replaced {
    since: Duration,
    /// Its stream at that time.
    origin: Origin,
    /// The peers that have since seen it with a new stream, and when each first did.
    met_again: BTreeMap<PeerAt, Duration>,
}

impl Judge {
    /// Checks that no newer version was published longer ago than the staleness bound.
    pub(super) fn check_bound(&mut self, sim: &Sim, at: PeerAt, key: u32, version: u32) {
        let newer = self.overdue(sim, at, key, version);
        if let Some(Publish { at: when, version: newer, by, .. }) = newer {
            self.bound_violations += 1;
            let (key, max) = (key_text(key), self.max_staleness);
            let text = format!(
                "{at:?} served version {version} of {key}, though {by:?} published {newer} at \
                 {when:?} and the staleness bound is {max:?}"
            );
            self.find(sim, &text);
        }
    }

    /// Returns a write newer than `version` that is old enough for the bound to forbid `version`.
    pub(super) fn overdue(&self, sim: &Sim, at: PeerAt, key: u32, version: u32) -> Option<Publish> {
        let since = sim.now().checked_sub(self.max_staleness)?;
        self.newer(sim, at, (key, version), since)
    }

    /// Checks a version that a process may have restored from a snapshot: no newer one may have
    /// been published before the process started.
    pub(in crate::sim) fn restored(&mut self, sim: &Sim, at: PeerAt, key: u32, version: u32) {
        let since = self.known[at.0].born_at;
        if let Some(Publish { at: when, version: newer, by, .. }) =
            self.newer(sim, at, (key, version), since)
        {
            let key = key_text(key);
            let text = format!(
                "{at:?} restored version {version} of {key}, though {by:?} published {newer} at {when:?}, \
                 before it started"
            );
            self.find(sim, &text);
        }
    }

    /// Returns the latest write newer than `version` that was published before `since`.
    ///
    /// Ignores writes that were lost with the only processes that had them, and writes by an origin
    /// that the reader's horizon reports as excluded.
    fn newer(
        &self,
        sim: &Sim,
        at: PeerAt,
        (key, version): (u32, u32),
        since: Duration,
    ) -> Option<Publish> {
        let survives = |publish: &Publish| {
            let held = (0..self.known.len()).map(PeerAt);
            let mut held = held.filter(|&process| publish.held & bit(process) != 0);
            let left_out = || sim.node(at).leaves_out(publish.origin);
            held.any(|process| sim.is_alive(process))
                && publish.counts
                && !left_out()
                && !self.are_strangers(at, publish.by, publish.at)
                && !self.passes_for_dead(sim, at, publish)
        };
        let newer = self.by_key[key as usize].iter().rev().map(|&place| self.publishes[place]);
        newer.filter(|publish| publish.at < since && publish.version > version).find(survives)
    }

    /// Records that `peer` sees `member` as alive.
    pub(super) fn meet(&mut self, sim: &Sim, at: PeerAt, member: PeerId) {
        let now = sim.now();
        let is_it = |&by: &PeerAt| sim.is_alive(by) && sim.node(by).origin().peer == member;
        if let Some(by) = (0..self.known.len()).map(PeerAt).find(is_it) {
            self.known(at).met.entry(by).or_insert(now);
            self.known(by).met.entry(at).or_insert(now);
        }
    }

    /// Marks the running processes that have the same name as `new` as replaced.
    pub(super) fn replace_namesakes(&mut self, sim: &Sim, new: PeerAt) {
        for old in sim.live().filter(|&old| old != new) {
            let origin = sim.node(old).origin();
            if origin.peer == sim.node(new).origin().peer {
                let replaced = Replaced { since: sim.now(), origin, met_again: BTreeMap::new() };
                self.known(old).replaced.get_or_insert(replaced);
            }
        }
    }

    /// Records that `peer` has learned of `member`, in case that is a replaced process with a new
    /// stream.
    pub(super) fn meet_replaced(&mut self, sim: &Sim, at: PeerAt, member: Origin) {
        if let Some(by) = sim.live().find(|&by| sim.node(by).origin() == member)
            && let Some(replaced) = &mut self.known(by).replaced
            && replaced.origin != member
        {
            replaced.met_again.entry(at).or_insert_with(|| sim.now());
        }
    }

    /// Returns whether the writer was replaced, and then stayed silent until the reader had to
    /// assume a restart. Writes published after they are in contact again are not exempt.
    fn passes_for_dead(&self, sim: &Sim, at: PeerAt, publish: &Publish) -> bool {
        self.known[publish.by.0].replaced.as_ref().is_some_and(|replaced| {
            let unheard_until = replaced.met_again.get(&at).copied().unwrap_or_else(|| sim.now());
            at != publish.by
                && unheard_until >= replaced.since + REPLACED_AWAITED
                && publish.at < unheard_until
        })
    }

    /// Returns whether two processes were, at `time`, in separate meshes that had never been in
    /// contact. Peers that restart together behind a partition know no peer beyond it.
    fn are_strangers(&self, one: PeerAt, other: PeerAt, then: Duration) -> bool {
        let mut met = BTreeSet::from([one]);
        let mut new = vec![one];
        while let Some(at) = new.pop() {
            let by_then = self.known[at.0].met.iter().filter(|&(_, &since)| since <= then);
            new.extend(by_then.map(|(&by, _)| by).filter(|&by| met.insert(by)));
        }
        met.len() > 1 && !met.contains(&other)
    }
}
