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

use super::{DELAYS, Link, Size, World};
use crate::publish::Publisher;
use crate::region::{Compared, OtherSide};
use crate::replicated::{ReplicatedError, Spaces, answer};
use crate::sim::options::PeerAt;
use crate::sim::rng::Draw;

pub(super) const NAMESPACE: &str = "carts";
pub(super) const HELD_BYTES: usize = 64 << 20;
const KEYS: usize = 30;
/// The per-tick probability of a write in each region.
const WRITES: f64 = 0.02;
/// The fractions of writes that delete (if the key is deletable), and that exceed one record.
const DELETIONS: f64 = 0.4;
const LONG: f64 = 0.03;
const LONG_BYTES: usize = 70_000;
/// The interval of anti-entropy over a link, even if no record is known to be missing.
const COMPARE_EVERY: Duration = Duration::from_secs(20);

type Writing = std::pin::Pin<Box<dyn Future<Output = Result<(), ReplicatedError>>>>;

/// A write or deletion.
pub(super) struct Change {
    region: usize,
    at: PeerAt,
    key: usize,
    /// The write number of the value that the writer observed.
    saw: Option<u64>,
    /// The write number of the new value, or `None` for a deletion.
    now: Option<u64>,
    /// The call in flight, or `None` once it has completed.
    writing: Option<Writing>,
}

/// The state of anti-entropy over a link.
#[derive(Default)]
pub(super) struct Compares {
    is_due: bool,
    at: Duration,
    under_way: Option<std::pin::Pin<Box<dyn Future<Output = bool>>>>,
}

/// A gateway of another region, reached with link latency.
struct Far {
    spaces: Arc<Spaces>,
    publisher: Publisher,
    now: Arc<AtomicU64>,
    draw: Draw,
    question: Option<Vec<u8>>,
    answers: VecDeque<Vec<u8>>,
}

impl Far {
    async fn travel(&mut self) {
        let (now, time) = (Arc::clone(&self.now), self.draw.time(DELAYS));
        // Nanoseconds fit in a `u64` for centuries.
        let arrives = now.load(Relaxed) + time.as_nanos() as u64;
        poll_fn(|_| if now.load(Relaxed) < arrives { Poll::Pending } else { Poll::Ready(()) })
            .await;
    }
}

impl OtherSide for Far {
    async fn ask(&mut self, question: Vec<u8>) -> io::Result<()> {
        self.question = Some(question);
        Ok(())
    }

    async fn next(&mut self) -> Option<Vec<u8>> {
        if let Some(question) = self.question.take() {
            self.travel().await;
            self.answers = answer(&self.spaces, &self.publisher, &question).await.into();
            self.travel().await;
        }
        self.answers.pop_front()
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
    fn value(&self, region: usize, at: PeerAt, number: usize) -> Option<u64> {
        let found = self.regions[region].carts[at.0].get(key(number));
        let found = found.expect("raw values always decode")?;
        Some(u64::from_le_bytes(*found.first_chunk().expect("value starts with its write number")))
    }

    /// Runs one tick of the replicated workload in every region.
    pub(super) fn change_values(&mut self) {
        for region in 0..self.regions.len() {
            let Some(at) = self.regions[region].any_writer(&mut self.draw) else { continue };
            let is_whole = self.regions[region].carts[at.0].state().is_whole;
            if !is_whole || !self.draw.chance(WRITES) {
                continue;
            }
            let number = self.draw.below(KEYS);
            let may_delete = is_deletable(number) && self.draw.chance(DELETIONS);
            self.change_value((region, at), number, may_delete);
        }
        self.end_writes();
    }

    /// Starts a write that sets a key, or deletes it if `may_delete` and it has a value.
    pub(super) fn change_value(
        &mut self,
        (region, at): (usize, PeerAt),
        number: usize,
        may_delete: bool,
    ) {
        let saw = self.value(region, at, number);
        let deletes = may_delete && saw.is_some();
        let now = (!deletes).then_some(self.changes.len() as u64);
        let mut bytes = now.unwrap_or_default().to_le_bytes().to_vec();
        if self.size == Size::Whole && self.draw.chance(LONG) {
            bytes.resize(LONG_BYTES, 0);
        }
        let held = self.regions[region].carts[at.0].clone();
        let writing = async move {
            if deletes {
                held.delete(key(number)).await
            } else {
                held.set(key(number), &bytes).await
            }
        };
        let writing: Option<Writing> = Some(Box::pin(writing));
        self.changes.push(Change { region, at, key: number, saw, now, writing });
        self.end_writes();
    }

    /// Returns the indices of a writer's completed changes to keys that are never deleted.
    pub(super) fn completed_sets(&self, writer: (usize, PeerAt)) -> Vec<usize> {
        let is_one = |change: &Change| {
            (change.region, change.at) == writer
                && change.writing.is_none()
                && !is_deletable(change.key)
        };
        (0..self.changes.len()).filter(|&at| is_one(&self.changes[at])).collect()
    }

    /// Checks that a replica has neither nothing nor the overwritten value for any of `sets`.
    pub(super) fn check_sets_applied(&mut self, sets: &[usize], region: usize, at: PeerAt) {
        for &set in sets {
            let Change { key: number, saw, .. } = self.changes[set];
            let value = self.value(region, at, number);
            if value.is_none() || value == saw {
                let (name, key) = (&self.regions[region].name, key(number));
                self.findings.push(format!(
                    "{name} {at:?} reported write {set} of {key} as applied but has {value:?}"
                ));
            }
        }
    }

    pub(super) fn end_writes(&mut self) {
        for change in &mut self.changes {
            let Some(writing) = &mut change.writing else { continue };
            if !self.regions[change.region].runs(change.at) {
                continue;
            }
            if let Poll::Ready(done) =
                writing.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            {
                assert!(done.is_ok(), "{done:?}");
                change.writing = None;
            }
            self.regions[change.region].sim.wake(change.at);
        }
    }

    /// Starts or advances anti-entropy between the two ends of a link.
    pub(super) fn compare_values(&mut self, link: &mut Link) {
        let ((from, exporter), (to, importer)) = (link.from, link.to);
        link.compares.is_due |= !link.gaps.take_due().is_empty() && !self.planted.lacks_ignored;
        let is_time = self.now >= link.compares.at + COMPARE_EVERY && !self.planted.lacks_ignored;
        if link.compares.under_way.is_none() && (link.compares.is_due || is_time) {
            (link.compares.is_due, link.compares.at) = (false, self.now);
            let into = self.regions[to].importers[importer.0].clone();
            let there = &self.regions[from].importers[exporter.0];
            let mut other = Far {
                spaces: Arc::clone(&there.spaces),
                publisher: there.publisher.clone(),
                now: Arc::clone(&self.clock),
                draw: Draw::new(self.draw.bits()),
                question: None,
                answers: VecDeque::new(),
            };
            let (neighbour, gaps) = (self.neighbour(from, &link.others), Arc::clone(&link.gaps));
            link.compares.under_way = Some(Box::pin(async move {
                let compared = into.compare(&neighbour, &gaps, NAMESPACE, &mut other).await;
                matches!(compared, Ok(Compared::Same(_)))
            }));
        }
        if let Some(task) = &mut link.compares.under_way {
            let polled = task.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            self.regions[to].sim.wake(importer);
            self.regions[from].sim.wake(exporter);
            if let Poll::Ready(is_same) = polled {
                link.compares.under_way = None;
                link.compares.is_due |= !is_same;
            }
        }
    }

    /// Returns the violations in the final state of the replicas.
    pub(super) fn judge_values(&self) -> Vec<String> {
        let mut findings = Vec::new();
        let done = || self.changes.iter().filter(|change| change.writing.is_none());
        for number in 0..KEYS {
            let of_key = || done().filter(|change| change.key == number);
            let replaced: BTreeSet<u64> = of_key().filter_map(|change| change.saw).collect();
            let mut found = BTreeSet::new();
            for (at, region) in self.regions.iter().enumerate() {
                for &peer in &region.names {
                    let value = self.value(at, peer, number);
                    found.insert(value);
                    let is_back = value.is_some_and(|value| replaced.contains(&value));
                    let was_set = of_key().any(|change| change.now.is_some());
                    let is_lost = value.is_none() && was_set && !is_deletable(number);
                    if is_back || is_lost {
                        let (name, key) = (&region.name, key(number));
                        findings.push(format!("{name} {peer:?} has {key} = {value:?}; lost: {is_lost}, resurrected: {is_back}"));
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
