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
const WRITES: f64 = 0.02;
const READS: f64 = 0.05;

/// A key, the region that writes it, and the regions that receive its invalidations.
pub(super) struct Scope {
    key: String,
    from: usize,
    to: BTreeSet<usize>,
    version: u32,
}

/// Detects records that a region publishes although it is outside their scope.
pub(super) struct Astray {
    /// For each out-of-scope key hash, whether it may pass through in transit. A key without
    /// destinations must never leave its region.
    keys: BTreeMap<u64, bool>,
    unpacker: Unpacker,
    found: BTreeSet<u64>,
}

fn hasher() -> KeyHasher {
    ClusterName::new(CLUSTER).expect("valid cluster name").key_hasher()
}

impl Astray {
    pub(super) fn new() -> Self {
        let (keys, found) = (BTreeMap::new(), BTreeSet::new());
        Self { keys, unpacker: Unpacker::new(hasher()), found }
    }

    pub(super) fn look(&mut self, sim: &Sim, here: &Label, note: &Note) {
        if let Note::Issued(at, arrival) = note {
            let batch = self.unpacker.unpack(sim.node(*at), arrival, 0, true);
            for run in &batch.runs {
                let is_astray = |hash: &&u64| {
                    self.keys.get(hash).is_some_and(|&may_pass| !(may_pass && run.is_in_transit()))
                };
                self.found.extend(batch.hashes[run.records.clone()].iter().filter(is_astray));
                // No region may repeat, so a record crosses fewer links than there are regions.
                let via = run.via.iter().flat_map(|via| via.iter().map(Label::as_str));
                let way: Vec<&str> =
                    run.region.as_deref().into_iter().chain(via).chain([here.as_str()]).collect();
                let regions: BTreeSet<_> = way.iter().collect();
                assert_eq!(regions.len(), way.len(), "routing loop: {way:?}");
            }
        }
    }
}

/// Draws the writing region and the destinations of each scoped key.
pub(super) fn draw(regions: &mut [Region], draw: &mut Draw) -> Vec<Scope> {
    let hasher = hasher();
    let mut scopes = Vec::new();
    for number in 0..KEYS {
        let (key, from) = (format!("some-{number}"), draw.below(regions.len()));
        let to = (0..regions.len()).filter(|&to| to != from && draw.chance(0.5)).collect();
        for (place, region) in regions.iter_mut().enumerate() {
            if place != from && !BTreeSet::contains(&to, &place) {
                region.astray.keys.insert(hasher.hash(key.as_bytes()).0, !to.is_empty());
            }
        }
        scopes.push(Scope { key, from, to, version: 0 });
    }
    scopes
}

impl World {
    /// Runs one tick of the scoped workload.
    pub(super) fn change_some(&mut self) {
        let scope = self.draw.below(KEYS);
        let scope = &mut self.scopes[scope];
        let names: Vec<Label> = scope.to.iter().map(|&to| self.regions[to].name.clone()).collect();
        let region = &mut self.regions[scope.from];
        if self.draw.chance(WRITES)
            && let Some(writer) = region.any_writer(&mut self.draw)
        {
            let dropped = region.caches[writer.0].invalidate(&scope.key);
            if dropped.only_regions(names.iter().map(Label::as_str)).try_now().is_ok() {
                scope.version += 1;
            }
            region.sim.wake(writer);
        }
        for region in &mut self.regions {
            region.may_read(READS, (&scope.key, scope.version), self.now, &mut self.draw);
        }
    }

    /// Returns the violations in the final state of the scoped keys.
    pub(super) fn judge_scopes(&self) -> Vec<String> {
        let mut findings = Vec::new();
        for (place, region) in self.regions.iter().enumerate() {
            let (name, found) = (&region.name, &region.astray.found);
            if !found.is_empty() {
                findings.push(format!("{name} imported out-of-scope records {found:x?}"));
            }
            for Scope { key, from, to, version } in &self.scopes {
                if place != *from && !to.contains(&place) {
                    continue;
                }
                for &at in &region.names {
                    let found = region.caches[at.0].get(key);
                    if let Some(old) = found.filter(|found| found != version) {
                        findings.push(format!(
                            "{name} {at:?} caches version {old} of {key}; latest is {version}"
                        ));
                    }
                }
            }
        }
        findings
    }
}
