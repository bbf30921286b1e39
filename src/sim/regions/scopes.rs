//! Workload and checks of invalidations that are scoped to some regions.
//!
//! Each scoped key is written in one region and cached in others. Reports stale values in a
//! destination region, and records that are applied outside their scope.

use std::collections::{BTreeMap, BTreeSet};

use weft_proto::id::{ClusterName, KeyHasher, Label};

use super::{Region, World};
use crate::sim::options::Note;
use crate::sim::rng::Draw;
use crate::sim::world::{CLUSTER, Sim};
use crate::watch::Unpacker;

const KEYS: usize = 12;
/// The per-tick probabilities of a write, and of a read in each region.
const WRITE_RATE: f64 = 0.02;
const READ_RATE: f64 = 0.05;

/// A key, the region that writes it, and the regions that receive its invalidations.
pub(super) struct Scope {
    key: String,
    from: usize,
    to: BTreeSet<usize>,
    version: u32,
}

/// Detects records that a region publishes although it is outside their scope.
pub(super) struct ScopeChecker {
    /// For each out-of-scope key hash, whether it may pass through in transit. A key without
    /// destinations must never leave its region.
    keys: BTreeMap<u64, bool>,
    unpacker: Unpacker,
    violations: BTreeSet<u64>,
}

fn hasher() -> KeyHasher {
    ClusterName::new(CLUSTER).expect("valid cluster name").key_hasher()
}

impl ScopeChecker {
    pub(super) fn new() -> Self {
        let (keys, found) = (BTreeMap::new(), BTreeSet::new());
        Self { keys, unpacker: Unpacker::new(hasher()), violations: found }
    }

    pub(super) fn observe(&mut self, sim: &Sim, region: &Label, note: &Note) {
        if let Note::Issued(peer, arrival) = note {
            let batch = self.unpacker.unpack(sim.node(*peer), arrival, 0, true);
            for run in &batch.runs {
                let is_out_of_scope = |hash: &&u64| {
                    self.keys
                        .get(hash)
                        .is_some_and(|&may_transit| !(may_transit && run.is_in_transit()))
                };
                self.violations
                    .extend(batch.hashes[run.records.clone()].iter().filter(is_out_of_scope));
                // No region may repeat, so a record crosses fewer links than there are regions.
                let via = run.via.iter().flat_map(|via| via.iter().map(Label::as_str));
                let route: Vec<&str> =
                    run.region.as_deref().into_iter().chain(via).chain([region.as_str()]).collect();
                let regions: BTreeSet<_> = route.iter().collect();
                assert_eq!(regions.len(), route.len(), "routing loop: {route:?}");
            }
        }
    }
}

/// Draws the writing region and the destinations of each scoped key.
pub(super) fn draw_scopes(regions: &mut [Region], rng: &mut Draw) -> Vec<Scope> {
    let hasher = hasher();
    let mut scopes = Vec::new();
    for number in 0..KEYS {
        let (key, from) = (format!("some-{number}"), rng.below(regions.len()));
        let to = (0..regions.len()).filter(|&to| to != from && rng.chance(0.5)).collect();
        for (index, region) in regions.iter_mut().enumerate() {
            if index != from && !BTreeSet::contains(&to, &index) {
                region.scope_checker.keys.insert(hasher.hash(key.as_bytes()).0, !to.is_empty());
            }
        }
        scopes.push(Scope { key, from, to, version: 0 });
    }
    scopes
}

impl World {
    /// Runs one tick of the scoped workload.
    pub(super) fn run_scoped_workload(&mut self) {
        let scope = self.rng.below(KEYS);
        let scope = &mut self.scopes[scope];
        let names: Vec<Label> = scope.to.iter().map(|&to| self.regions[to].name.clone()).collect();
        let region = &mut self.regions[scope.from];
        if self.rng.chance(WRITE_RATE)
            && let Some(writer) = region.pick_writer(&mut self.rng)
        {
            let invalidation = region.caches[writer.0].invalidate(&scope.key);
            if invalidation.only_regions(names.iter().map(Label::as_str)).try_now().is_ok() {
                scope.version += 1;
            }
            region.sim.wake(writer);
        }
        for region in &mut self.regions {
            region.maybe_read(READ_RATE, (&scope.key, scope.version), self.now, &mut self.rng);
        }
    }

    /// Returns the violations in the final state of the scoped keys.
    pub(super) fn check_scopes(&self) -> Vec<String> {
        let mut findings = Vec::new();
        for (index, region) in self.regions.iter().enumerate() {
            let (name, found) = (&region.name, &region.scope_checker.violations);
            if !found.is_empty() {
                findings.push(format!("{name} imported out-of-scope records {found:x?}"));
            }
            for Scope { key, from, to, version } in &self.scopes {
                if index != *from && !to.contains(&index) {
                    continue;
                }
                for &peer in &region.named_peers {
                    let found = region.caches[peer.0].get(key);
                    if let Some(old) = found.filter(|found| found != version) {
                        findings.push(format!(
                            "{name} {peer:?} caches version {old} of {key}; latest is {version}"
                        ));
                    }
                }
            }
        }
        findings
    }
}
