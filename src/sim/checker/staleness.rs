//! Checks bounded staleness: no hit may return a version that was overwritten longer ago than the
//! bound.
//!
//! The guarantee has exceptions that depend on which processes have been in contact, so this module
//! also tracks contacts and duplicate names.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft_proto::id::{Origin, PeerId};

use super::{Checker, Publish, bit, key_text};
use crate::sim::options::PeerAt;
use crate::sim::world::Sim;

/// The minimum time that peers wait for a process whose name was taken over: three seconds, as
/// measured by the fastest clock.
const REPLACED_GRACE: Duration = Duration::from_millis(2_700);

/// A process that was still running when another started under its name.
#[derive(Debug)]
pub(super) struct Replaced {
    since: Duration,
    /// Its stream at that time.
    origin: Origin,
    /// The peers that have since seen it with a new stream, and when each first did.
    rediscovered_by: BTreeMap<PeerAt, Duration>,
}

impl Checker {
    /// Checks that no newer version was published longer ago than the staleness bound.
    pub(super) fn check_staleness(&mut self, sim: &Sim, peer: PeerAt, key: u32, version: u32) {
        let newer = self.overdue_write(sim, peer, key, version);
        if let Some(Publish { time: when, version: newer, writer, .. }) = newer {
            self.bound_violations += 1;
            let (key, max) = (key_text(key), self.max_staleness);
            let text = format!(
                "{peer:?} served version {version} of {key}, though {writer:?} published {newer} at \
                 {when:?} and the staleness bound is {max:?}"
            );
            self.report(sim, &text);
        }
    }

    /// Returns a write newer than `version` that is old enough for the bound to forbid `version`.
    pub(super) fn overdue_write(
        &self,
        sim: &Sim,
        peer: PeerAt,
        key: u32,
        version: u32,
    ) -> Option<Publish> {
        let since = sim.now().checked_sub(self.max_staleness)?;
        self.newer_write(sim, peer, (key, version), since)
    }

    /// Checks a version that a process may have restored from a snapshot: no newer one may have
    /// been published before the process started.
    pub(in crate::sim) fn check_restored(
        &mut self,
        sim: &Sim,
        peer: PeerAt,
        key: u32,
        version: u32,
    ) {
        let since = self.peers[peer.0].started_at;
        if let Some(Publish { time: when, version: newer, writer, .. }) =
            self.newer_write(sim, peer, (key, version), since)
        {
            let key = key_text(key);
            let text = format!(
                "{peer:?} restored version {version} of {key}, though {writer:?} published {newer} at {when:?}, \
                 before it started"
            );
            self.report(sim, &text);
        }
    }

    /// Returns the latest write newer than `version` that was published before `since`.
    ///
    /// Ignores writes that were lost with the only processes that had them, and writes by an origin
    /// that the reader's horizon reports as excluded.
    fn newer_write(
        &self,
        sim: &Sim,
        peer: PeerAt,
        (key, version): (u32, u32),
        since: Duration,
    ) -> Option<Publish> {
        let survives = |publish: &Publish| {
            let processes = (0..self.peers.len()).map(PeerAt);
            let mut processes = processes.filter(|&process| publish.applied_by & bit(process) != 0);
            let is_excluded = || sim.node(peer).leaves_out(publish.origin);
            processes.any(|process| sim.is_alive(process))
                && publish.is_bounded
                && !is_excluded()
                && !self.in_separate_meshes(peer, publish.writer, publish.time)
                && !self.is_presumed_dead(sim, peer, publish)
        };
        let newer = self.by_key[key as usize].iter().rev().map(|&index| self.publishes[index]);
        newer.filter(|publish| publish.time < since && publish.version > version).find(survives)
    }

    /// Records that `peer` sees `member` as alive.
    pub(super) fn record_contact(&mut self, sim: &Sim, peer: PeerAt, member: PeerId) {
        let now = sim.now();
        let is_member =
            |&other: &PeerAt| sim.is_alive(other) && sim.node(other).origin().peer == member;
        if let Some(other) = (0..self.peers.len()).map(PeerAt).find(is_member) {
            self.state_mut(peer).contacts.entry(other).or_insert(now);
            self.state_mut(other).contacts.entry(peer).or_insert(now);
        }
    }

    /// Marks the running processes that have the same name as `new` as replaced.
    pub(super) fn mark_replaced(&mut self, sim: &Sim, new: PeerAt) {
        for old in sim.live().filter(|&old| old != new) {
            let origin = sim.node(old).origin();
            if origin.peer == sim.node(new).origin().peer {
                let replaced =
                    Replaced { since: sim.now(), origin, rediscovered_by: BTreeMap::new() };
                self.state_mut(old).replaced.get_or_insert(replaced);
            }
        }
    }

    /// Records that `peer` has learned of `member`, in case that is a replaced process with a new
    /// stream.
    pub(super) fn record_rediscovery(&mut self, sim: &Sim, peer: PeerAt, member: Origin) {
        if let Some(other) = sim.live().find(|&other| sim.node(other).origin() == member)
            && let Some(replaced) = &mut self.state_mut(other).replaced
            && replaced.origin != member
        {
            replaced.rediscovered_by.entry(peer).or_insert_with(|| sim.now());
        }
    }

    /// Returns whether the writer was replaced, and then stayed silent until the reader had to
    /// assume a restart. Writes published after they are in contact again are not exempt.
    fn is_presumed_dead(&self, sim: &Sim, peer: PeerAt, publish: &Publish) -> bool {
        self.peers[publish.writer.0].replaced.as_ref().is_some_and(|replaced| {
            let silent_until =
                replaced.rediscovered_by.get(&peer).copied().unwrap_or_else(|| sim.now());
            peer != publish.writer
                && silent_until >= replaced.since + REPLACED_GRACE
                && publish.time < silent_until
        })
    }

    /// Returns whether two processes were, at `time`, in separate meshes that had never been in
    /// contact. Peers that restart together behind a partition know no peer beyond it.
    fn in_separate_meshes(&self, start: PeerAt, target: PeerAt, time: Duration) -> bool {
        let mut reached = BTreeSet::from([start]);
        let mut frontier = vec![start];
        while let Some(peer) = frontier.pop() {
            let contacts = self.peers[peer.0].contacts.iter().filter(|&(_, &since)| since <= time);
            frontier
                .extend(contacts.map(|(&other, _)| other).filter(|&other| reached.insert(other)));
        }
        reached.len() > 1 && !reached.contains(&target)
    }
}
