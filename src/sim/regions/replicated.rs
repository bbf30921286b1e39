//! Workload and checks of replicated values that are written in every region.
//!
//! Each change records the value that its writer had observed. Reports regions that diverge,
//! overwritten values that reappear, and values that disappear without a deletion.

use std::collections::BTreeSet;
use std::task::{Context, Poll, Waker};

use super::retry::write_until_accepted;
use super::{Size, World};
use crate::replicated::ReplicatedError;
use crate::sim::options::PeerAt;

pub(super) const NAMESPACE: &str = "carts";
pub(super) const LIMIT_BYTES: usize = 64 << 20;
const KEYS: usize = 30;
/// The per-tick probability of a write in each region.
const WRITE_RATE: f64 = 0.02;
/// The fractions of writes that delete (if the key is deletable), and that exceed one record.
const DELETE_RATE: f64 = 0.4;
const LARGE_RATE: f64 = 0.03;
const LARGE_BYTES: usize = 70_000;

type WriteFuture = std::pin::Pin<Box<dyn Future<Output = Result<(), ReplicatedError>>>>;

/// A write or deletion.
pub(super) struct Change {
    region: usize,
    peer: PeerAt,
    key: usize,
    /// The write number of the value that the writer observed.
    observed: Option<u64>,
    /// The write number of the new value, or `None` for a deletion.
    written: Option<u64>,
    /// The call in flight, or `None` once it has completed.
    future: Option<WriteFuture>,
}

fn key(number: usize) -> String {
    format!("cart-{number}")
}

/// Returns whether the workload may delete a key.
const fn is_deletable(key: usize) -> bool {
    key.is_multiple_of(2)
}

impl World {
    fn value(&self, region: usize, peer: PeerAt, number: usize) -> Option<u64> {
        let found = self.regions[region].replicas[peer.0].get(key(number));
        let found = found.expect("raw values always decode")?;
        Some(u64::from_le_bytes(*found.first_chunk().expect("value starts with its write number")))
    }

    /// Runs one tick of the replicated workload in every region.
    pub(super) fn run_replicated_workload(&mut self) {
        for region in 0..self.regions.len() {
            let Some(peer) = self.regions[region].pick_writer(&mut self.rng) else { continue };
            let is_synced = self.regions[region].replicas[peer.0].state().is_whole;
            if !is_synced || !self.rng.chance(WRITE_RATE) {
                continue;
            }
            let number = self.rng.below(KEYS);
            let may_delete = is_deletable(number) && self.rng.chance(DELETE_RATE);
            self.change_value((region, peer), number, may_delete);
        }
        self.poll_writes();
    }

    /// Starts a write that sets a key, or deletes it if `may_delete` and it has a value.
    pub(super) fn change_value(
        &mut self,
        (region, peer): (usize, PeerAt),
        number: usize,
        may_delete: bool,
    ) {
        let observed = self.value(region, peer, number);
        let deletes = may_delete && observed.is_some();
        let written = (!deletes).then_some(self.changes.len() as u64);
        let mut bytes = written.unwrap_or_default().to_le_bytes().to_vec();
        if self.size == Size::Whole && self.rng.chance(LARGE_RATE) {
            bytes.resize(LARGE_BYTES, 0);
        }
        let replica = self.regions[region].replicas[peer.0].clone();
        let future = async move {
            let write = || {
                if deletes { replica.delete(key(number)) } else { replica.set(key(number), &bytes) }
            };
            write_until_accepted(write).await
        };
        let future: Option<WriteFuture> = Some(Box::pin(future));
        self.changes.push(Change { region, peer, key: number, observed, written, future });
        self.poll_writes();
    }

    /// Returns the indices of a writer's completed changes to keys that are never deleted.
    pub(super) fn completed_sets(&self, writer: (usize, PeerAt)) -> Vec<usize> {
        let matches = |change: &Change| {
            (change.region, change.peer) == writer
                && change.future.is_none()
                && !is_deletable(change.key)
        };
        (0..self.changes.len()).filter(|&index| matches(&self.changes[index])).collect()
    }

    /// Checks that a replica has neither nothing nor the overwritten value for any of `sets`.
    pub(super) fn check_sets_applied(&mut self, sets: &[usize], region: usize, peer: PeerAt) {
        for &set in sets {
            let Change { key: number, observed, .. } = self.changes[set];
            let value = self.value(region, peer, number);
            if value.is_none() || value == observed {
                let (name, key) = (&self.regions[region].name, key(number));
                self.findings.push(format!(
                    "{name} {peer:?} reported write {set} of {key} as applied but has {value:?}"
                ));
            }
        }
    }

    pub(super) fn poll_writes(&mut self) {
        self.poll_vault_writes();
        for change in &mut self.changes {
            let Some(future) = &mut change.future else { continue };
            if !self.regions[change.region].is_running(change.peer) {
                continue;
            }
            if let Poll::Ready(result) =
                future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            {
                assert!(result.is_ok(), "{result:?}");
                change.future = None;
            }
            self.regions[change.region].sim.wake(change.peer);
        }
    }

    /// Returns the violations in the final state of the replicas.
    pub(super) fn check_replicated(&self) -> Vec<String> {
        let mut findings = Vec::new();
        let completed = || self.changes.iter().filter(|change| change.future.is_none());
        let is_stuck =
            |it: &&Change| it.future.is_some() && self.regions[it.region].is_running(it.peer);
        let stuck = self.changes.iter().find(is_stuck);
        findings.extend(stuck.map(|it| format!("a write of {} never completed", key(it.key))));
        for number in 0..KEYS {
            let of_key = || completed().filter(|change| change.key == number);
            let replaced: BTreeSet<u64> = of_key().filter_map(|change| change.observed).collect();
            let mut found = BTreeSet::new();
            for (index, region) in self.regions.iter().enumerate() {
                for &peer in &region.named_peers {
                    let value = self.value(index, peer, number);
                    found.insert(value);
                    let is_resurrected = value.is_some_and(|value| replaced.contains(&value));
                    let was_set = of_key().any(|change| change.written.is_some());
                    let is_lost = value.is_none() && was_set && !is_deletable(number);
                    if is_resurrected || is_lost {
                        let (name, key) = (&region.name, key(number));
                        findings.push(format!("{name} {peer:?} has {key} = {value:?}; lost: {is_lost}, resurrected: {is_resurrected}"));
                    }
                }
            }
            if found.len() > 1 {
                findings.push(format!("regions diverged: {found:?} for {}", key(number)));
            }
        }
        findings
    }
}
