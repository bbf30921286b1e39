//! Workload and checks of replicated values that are written in every region.
//!
//! Each change records the value that its writer had observed. Reports regions that diverge,
//! overwritten values that reappear, and values that disappear without a deletion.

use std::collections::{BTreeSet, VecDeque};
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use weft_proto::id::Label;

use super::residency::{self, Wiretap};
use super::retry::write_until_accepted;
use super::{LINK_DELAY, Link, Size, World};
use crate::publish::Publisher;
use crate::region::{RemoteReplica, RoundOutcome};
use crate::replicated::{ReplicaTable, ReplicatedError, respond};
use crate::sim::options::PeerAt;
use crate::sim::rng::Draw;

pub(super) const NAMESPACE: &str = "carts";
pub(super) const LIMIT_BYTES: usize = 64 << 20;
const KEYS: usize = 30;
/// The per-tick probability of a write in each region.
const WRITE_RATE: f64 = 0.02;
/// The fractions of writes that delete (if the key is deletable), and that exceed one record.
const DELETE_RATE: f64 = 0.4;
const LARGE_RATE: f64 = 0.03;
const LARGE_BYTES: usize = 70_000;
/// The interval of anti-entropy over a link, even if no record is known to be missing.
const ANTI_ENTROPY_INTERVAL: Duration = Duration::from_secs(20);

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

/// The state of anti-entropy over a link.
#[derive(Default)]
pub(super) struct AntiEntropy {
    is_due: bool,
    started_at: Duration,
    task: Option<std::pin::Pin<Box<dyn Future<Output = bool>>>>,
}

/// A gateway of another region, reached with link latency.
struct RemoteGateway {
    spaces: Arc<ReplicaTable>,
    publisher: Publisher,
    /// The region that the gateway takes the requester to be in.
    requester: Label,
    /// Inspects the responses, if the requester is in this region that is not listed.
    wiretap: Option<(Wiretap, Label)>,
    now: Arc<AtomicU64>,
    rng: Draw,
    request: Option<Vec<u8>>,
    responses: VecDeque<Vec<u8>>,
}

impl RemoteGateway {
    async fn wait_latency(&mut self) {
        let (now, time) = (Arc::clone(&self.now), self.rng.time(LINK_DELAY));
        // Nanoseconds fit in a `u64` for centuries.
        let arrival_time = now.load(Relaxed) + time.as_nanos() as u64;
        poll_fn(|_| if now.load(Relaxed) < arrival_time { Poll::Pending } else { Poll::Ready(()) })
            .await;
    }
}

impl RemoteReplica for RemoteGateway {
    async fn send(&mut self, request: Vec<u8>) -> io::Result<()> {
        self.request = Some(request);
        Ok(())
    }

    async fn recv(&mut self) -> Option<Vec<u8>> {
        if let Some(request) = self.request.take() {
            self.wait_latency().await;
            let request = (self.requester.as_str(), &*request);
            self.responses = respond(&self.spaces, &self.publisher, request).await.into();
            if let Some((wiretap, to)) = &self.wiretap {
                self.responses.iter().for_each(|bytes| wiretap.inspect("anti-entropy", to, bytes));
            }
            self.wait_latency().await;
        }
        self.responses.pop_front()
    }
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

    /// Starts or advances anti-entropy between the two ends of a link.
    pub(super) fn drive_anti_entropy(&mut self, link: &mut Link) {
        let ((from, exporter), (to, importer)) = (link.from, link.to);
        link.anti_entropy.is_due |= !link.gaps.take_due().is_empty() && !self.planted.lacks_ignored;
        let is_time = self.now >= link.anti_entropy.started_at + ANTI_ENTROPY_INTERVAL
            && !self.planted.lacks_ignored;
        if link.anti_entropy.task.is_none() && (link.anti_entropy.is_due || is_time) {
            (link.anti_entropy.is_due, link.anti_entropy.started_at) = (false, self.now);
            let local = self.regions[to].importers[importer.0].clone();
            let exporter_state = &self.regions[from].importers[exporter.0];
            let (source, target) = (&self.regions[from], &self.regions[to]);
            let (has_vault, is_unlisted) = (target.config.listed.is_used(), target.is_unlisted());
            let requester = if source.config.requester_trusted { source } else { target };
            let mut remote = RemoteGateway {
                requester: requester.name.clone(),
                wiretap: is_unlisted.then(|| (self.wiretap.clone(), target.name.clone())),
                spaces: Arc::clone(&exporter_state.replicas),
                publisher: exporter_state.publisher.clone(),
                now: Arc::clone(&self.clock),
                rng: Draw::new(self.rng.bits()),
                request: None,
                responses: VecDeque::new(),
            };
            let (neighbour, gaps) = (self.neighbour(from, &link.others), Arc::clone(&link.gaps));
            link.anti_entropy.task = Some(Box::pin(async move {
                let mut reconciles = async |name| {
                    let outcome = local.run_anti_entropy(&neighbour, &gaps, name, &mut remote);
                    matches!(outcome.await, Ok(RoundOutcome::Reconciled(_)))
                };
                let is_same = reconciles(NAMESPACE).await;
                // A region that is not listed is refused, and tries again only in the next round.
                (!has_vault || reconciles(residency::NAMESPACE).await || is_unlisted) && is_same
            }));
        }
        if let Some(task) = &mut link.anti_entropy.task {
            let polled = task.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            self.regions[to].sim.wake(importer);
            self.regions[from].sim.wake(exporter);
            if let Poll::Ready(is_same) = polled {
                link.anti_entropy.task = None;
                link.anti_entropy.is_due |= !is_same;
            }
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
