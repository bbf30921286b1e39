//! Workload and checks of a replicated namespace that is limited to some regions.
//!
//! Every value contains a marker. The checker searches all bytes that travel to another region for
//! it, without decoding them. Peers in those regions also open the namespace, so
//! that only the gateways' checks keep the values from them.

use std::collections::BTreeSet;

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use weft_proto::id::Label;

use super::{NAMES, Region, Size, World};
use crate::bugs::Bug;
use crate::replicated::{ReplicatedBuilder, ReplicatedError};
use crate::sim::options::PeerAt;
use crate::sim::rng::Draw;
use crate::types::Raw;

pub(super) const NAMESPACE: &str = "vault";
pub(super) const MARKER: &[u8] = b"restricted value";
/// The per-tick probability of a write in each listed region.
const WRITE_RATE: f64 = 0.005;
/// The fractions of writes that delete an earlier value, and that exceed one record.
const DELETE_RATE: f64 = 0.3;
const LARGE_RATE: f64 = 0.03;
const LARGE_BYTES: usize = 70_000;

/// The regions that the namespace lists, with one bit for each of [`NAMES`]. If there are none, the
/// run does not use the namespace.
#[derive(Clone, Copy, Default)]
pub(super) struct Listed(pub(super) usize);

impl Listed {
    pub(super) fn draw(rng: &mut Draw) -> Self {
        Self(if rng.chance(0.5) { rng.below(1 << NAMES.len()) } else { 0 })
    }

    pub(super) const fn is_used(self) -> bool {
        self.0 != 0
    }

    fn names(self) -> impl Iterator<Item = &'static str> {
        (0..NAMES.len()).filter(move |index| self.0 >> index & 1 == 1).map(|index| NAMES[index])
    }

    pub(super) fn contains(self, region: &Label) -> bool {
        self.names().any(|name| name == region.as_str())
    }
}

/// Records the paths on which a value has travelled to a region that is not listed.
#[derive(Default)]
pub(super) struct Wiretap(BTreeSet<String>);

impl Wiretap {
    pub(super) fn findings(&self) -> Vec<String> {
        self.0.iter().cloned().collect()
    }

    pub(super) fn inspect(&mut self, path: &str, to: &Label, bytes: &[u8]) {
        if bytes.windows(MARKER.len()).any(|window| window == MARKER) {
            let finding = format!("{path} carried a restricted value to {to}");
            self.0.insert(finding);
        }
    }
}

/// A write or deletion. Each key is set once.
pub(super) struct Change {
    region: usize,
    peer: PeerAt,
    key: usize,
    is_delete: bool,
    /// The call in flight, or `None` once it has completed.
    future: Option<LocalBoxFuture<'static, Result<(), ReplicatedError>>>,
}

impl Region {
    /// Opens the namespace in a new process, if the run uses it.
    pub(super) fn open_vault(&mut self, peer: PeerAt) {
        let listed = self.config.listed;
        if !listed.is_used() {
            return;
        }
        let bugs = &mut self.sim.processes[peer.0].station.peer.services.replicas.bugs;
        bugs.add(Bug::IgnoresOtherLists, self.config.other_lists_ignored);
        let open = |mut builder: ReplicatedBuilder<_>| {
            builder.bugs.add(Bug::OpensAnywhere, true);
            builder.regions(listed.names()).open_unsynced()
        };
        let vault = self.sim.open_replicated_with(peer, NAMESPACE, Raw, open);
        self.vaults.push(vault.expect("valid region names"));
    }

    /// Returns whether values must stay out of this region.
    pub(super) fn is_unlisted(&self) -> bool {
        self.config.listed.is_used() && !self.config.listed.contains(&self.name)
    }

    fn has_in_vault(&self, peer: PeerAt, key: usize) -> bool {
        self.vaults[peer.0].get(key.to_string()).expect("raw values always decode").is_some()
    }
}

impl World {
    /// Runs one tick of the workload in every listed region.
    pub(super) fn run_vault_workload(&mut self) {
        for index in 0..self.regions.len() {
            let region = &self.regions[index];
            if region.config.listed.contains(&region.name)
                && self.rng.chance(WRITE_RATE)
                && let Some(peer) = region.pick_writer(&mut self.rng)
                && region.vaults[peer.0].state().is_whole
            {
                let earlier = self.rng.below(self.vault_changes.len() + 1);
                let deletes = self.rng.chance(DELETE_RATE) && region.has_in_vault(peer, earlier);
                self.change_vault((index, peer), deletes.then_some(earlier));
            }
        }
    }

    /// Starts a write that deletes the key `deleted`, or else sets a new key.
    pub(super) fn change_vault(&mut self, (region, peer): (usize, PeerAt), deleted: Option<usize>) {
        let (key, is_delete) = (deleted.unwrap_or(self.vault_changes.len()), deleted.is_some());
        let (vault, mut value) = (self.regions[region].vaults[peer.0].clone(), MARKER.to_vec());
        if self.size == Size::Whole && self.rng.chance(LARGE_RATE) {
            value.resize(LARGE_BYTES, 0);
        }
        let future = Box::pin(async move {
            let key = key.to_string();
            let write = || if is_delete { vault.delete(&key) } else { vault.set(&key, &value) };
            super::retry::write_until_accepted(write).await
        });
        self.vault_changes.push(Change { region, peer, key, is_delete, future: Some(future) });
    }

    pub(super) fn poll_vault_writes(&mut self) {
        for change in &mut self.vault_changes {
            let region = &mut self.regions[change.region];
            if let Some(future) = change.future.as_mut().filter(|_| region.is_running(change.peer))
            {
                if let Some(result) = future.now_or_never() {
                    assert!(result.is_ok(), "{result:?}");
                    change.future = None;
                }
                region.sim.wake(change.peer);
            }
        }
    }

    /// Returns the values that have left the listed regions, and those that a listed region lacks
    /// or should have deleted.
    pub(super) fn check_residency(&self) -> Vec<String> {
        let mut findings = self.wiretap.findings();
        let is_divided = self.is_star && self.regions[super::HUB].is_unlisted();
        let completed = || self.vault_changes.iter().filter(|change| change.future.is_none());
        for (index, region) in self.regions.iter().enumerate() {
            let reaches =
                |change: &Change| change.region == index || !(is_divided || region.is_unlisted());
            for set in completed().filter(|change| !change.is_delete) {
                let deletes = |other: &Change| other.is_delete && other.key == set.key;
                let is_expected = reaches(set) && !completed().any(deletes);
                for &peer in &region.named_peers {
                    if region.has_in_vault(peer, set.key) != is_expected {
                        let (name, key) = (&region.name, set.key);
                        let verb = if is_expected { "lacks" } else { "has" };
                        findings.push(format!("{name} {peer:?} {verb} restricted key {key}"));
                    }
                }
            }
        }
        findings
    }
}
