//! The cache workload: writes, reads, and loads after a miss.
//!
//! Operations are split into steps with random delays, so that they race. A write begins, commits
//! to the source, then stores its value. A plain invalidation follows some time after the commit. A
//! load begins, reads the source, then stores the value.
//!
//! Even keys are read through the cache, so their loads are shared. Odd keys are loaded manually
//! and have tags, and some have leases. Occasionally, many keys are invalidated at once.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use weft_proto::wire::note::Priority;
use weft_proto::wire::record::RecordKind;

use super::actions::{Action, COMMIT_DELAY, Handle, LOAD_DELAY, Pending};
use super::calls::Expected;
use super::leases::attach_leases;
use super::{NAMESPACE, Run, groups};
use crate::cache::Written;
use crate::publish::EntryOptions;
use crate::sim::checker::{FIRST_GROUP_KEY, InvalidateOptions, key_text};
use crate::sim::faults::FaultKind;
use crate::sim::injected_bugs::Plant;
use crate::sim::links::nanos;
use crate::sim::options::PeerAt;
use crate::types::PublishError;

/// The number of snapshots saved per peer.
const SNAPSHOTS_PER_PEER: usize = 4;
/// The number of reads per write.
const READS_PER_WRITE: u64 = 2;
/// The number of writes in a burst, in runs that have bursts.
const BURST_WRITES: u64 = 64;
/// The delay before retrying a write that met backpressure, or an action of a paused process.
const RETRY_DELAY: Duration = Duration::from_millis(5);
/// The fractions of writes that store a value, and that cover many keys. The rest invalidate one
/// key.
const INSERT_RATE: f64 = 0.5;
const BULK_RATE: f64 = 0.004;
/// In runs with a send interval, the fraction of writes that invalidate several keys in one call.
const KEY_LIST_RATE: f64 = 0.05;
/// The number of distinct tags.
const TAGS: u32 = 8;
/// The fraction of writes that are abandoned after the source may have changed.
const ABANDON_RATE: f64 = 0.05;
/// The fraction of writes that request a token, and of reads that present one.
const TOKEN_RATE: f64 = 0.1;
/// The fractions of invalidations that have high priority, and that are soft. A soft invalidation
/// acts like any other on a cache that keeps no stale values.
const HIGH_PRIORITY_RATE: f64 = 0.2;
const SOFT_RATE: f64 = 0.3;
/// The fraction of writes that only invalidate an unchanged key in one zone.
const ZONE_RATE: f64 = 0.01;
/// The fraction of reads that accept a stale value, if the caches keep them.
const STALE_READ_RATE: f64 = 0.3;
/// The fraction of writes that wait for acknowledgements.
const ACK_RATE: f64 = 0.1;

/// Returns whether a key's entries have a tag. Entries that are read through the cache cannot.
const fn has_tag(key: u32) -> bool {
    key < FIRST_GROUP_KEY && !key.is_multiple_of(2)
}

fn tag_of(key: u32) -> [u8; 1] {
    [b'0' + (key % TAGS) as u8]
}

/// Returns the key that a tagged key declares as its dependency.
const fn depends_on(key: u32) -> u32 {
    key / 2
}

/// Returns the entry options of a key.
pub(super) fn options_of(key: u32) -> EntryOptions {
    if has_tag(key) {
        let options = EntryOptions::new().tag(tag_of(key));
        attach_leases(options.depends_on(key_text(depends_on(key))), key)
    } else {
        EntryOptions::new()
    }
}

impl Run {
    /// Schedules all writes and reads until `end`.
    pub(super) fn schedule_workload(&mut self, end: Duration) {
        let now = self.sim.now();
        let span = nanos(end - now);
        let bursts = self.plan.has(FaultKind::FullQueues);
        let mut remaining = self.plan.records;
        while remaining > 0 {
            let when = now + Duration::from_nanos(self.rng.within(0..span));
            let burst =
                if bursts && self.rng.chance(0.05) { BURST_WRITES.min(remaining) } else { 1 };
            for _ in 0..burst {
                self.schedule(when, Action::Write);
            }
            remaining -= burst;
        }
        for _ in 0..READS_PER_WRITE * self.plan.records {
            let when = now + Duration::from_nanos(self.rng.within(0..span));
            self.schedule(when, Action::Read);
        }
        for name in 0..self.plan.peers {
            for _ in 0..SNAPSHOTS_PER_PEER {
                let when = now + Duration::from_nanos(self.rng.within(0..span));
                self.schedule(when, Action::SaveSnapshot(name));
            }
        }
        self.schedule_groups(now, span);
        self.schedule_replicated(end);
    }

    pub(super) fn perform(&mut self, action: Action) {
        match action {
            Action::Write => self.write(),
            Action::Read => self.read(),
            Action::WriteGroup => self.write_group(),
            Action::ReadGroup => self.read_group(),
            Action::Commit(id) => self.commit(id),
            Action::Insert(id) => self.insert(id),
            Action::Publish(id) => self.publish(id),
            Action::LoadRead(id) => self.load_read(id),
            Action::LoadFill(id) => self.load_fill(id),
            Action::BeginFault(fault) => self.begin_fault(fault),
            Action::EndFault(fault) => self.end_fault(fault),
            Action::Flap(fault) => self.flap(fault),
            Action::Started(peer) => self.sim.pause(peer, false),
            Action::MaintainLease(lease) => self.maintain_lease(lease),
            Action::WriteReplicated => self.write_replicated(),
            Action::WriteCrdt => self.write_crdt(),
            Action::WriteExpiring => self.write_expiring(),
            Action::OpenReplicas(peer) => self.open_replicas(peer),
            Action::SaveSnapshot(name) => self.save_snapshot(name),
        }
    }

    /// Picks a peer that is running and neither paused nor leaving, if there is one.
    pub(super) fn pick_peer(&mut self) -> Option<PeerAt> {
        let start = self.rng.below(self.named_peers.len());
        let rotated =
            self.named_peers[start..].iter().chain(&self.named_peers[..start]).copied().flatten();
        let can_act = |&peer: &PeerAt| {
            self.sim.is_alive(peer) && !self.sim.is_paused(peer) && !self.leaving.contains(&peer)
        };
        let mut candidates = rotated.filter(can_act);
        candidates.next()
    }

    pub(super) fn pick_key(&mut self) -> u32 {
        // Taking the smaller of two draws makes low keys hot.
        let keys = self.plan.keys as usize;
        let key = self.rng.below(keys).min(self.rng.below(keys));
        u32::try_from(key).expect("key number fits in u32")
    }

    pub(super) fn add_pending(&mut self, pending: Pending) -> u32 {
        let id = self.free_pending.pop().unwrap_or_else(|| {
            self.pending.push(None);
            u32::try_from(self.pending.len() - 1).expect("pending operation count fits in u32")
        });
        self.pending[id as usize] = Some(pending);
        id
    }

    fn take_pending(&mut self, id: u32) -> Pending {
        self.free_pending.push(id);
        self.pending[id as usize].take().expect("operation is scheduled only once")
    }

    fn write(&mut self) {
        let Some(peer) = self.pick_peer() else { return };
        if self.rng.chance(BULK_RATE) {
            return self.write_bulk(peer);
        }
        if self.rng.chance(ZONE_RATE) {
            return self.invalidate_in_zone(peer);
        }
        if !self.send_interval.is_zero() && self.rng.chance(KEY_LIST_RATE) {
            return self.write_key_list(peer);
        }
        let key = self.pick_key();
        let delay = self.rng.time(COMMIT_DELAY);
        let later = self.sim.now() + delay;
        if self.rng.chance(INSERT_RATE)
            && let Ok(write) =
                self.caches[peer.0].begin_write(&self.key_names[key as usize]).try_now()
        {
            let id =
                self.add_pending(Pending { peer, key, version: 0, handle: Handle::Write(write) });
            self.schedule(later, Action::Commit(id));
            return;
        }
        // A plain invalidation, by choice or because the queue was too full to begin a write.
        let version = self.checker.commit(key);
        let id = self.add_pending(Pending { peer, key, version, handle: Handle::Nothing });
        self.schedule(later, Action::Publish(id));
    }

    /// Changes a few keys at the source and invalidates them in one call, which forms a run.
    fn write_key_list(&mut self, peer: PeerAt) {
        let keys = Vec::from_iter((0..2 + self.rng.below(6)).map(|_| self.pick_key()));
        let names = keys.iter().map(|&key| &self.key_names[key as usize]);
        if self.caches[peer.0].invalidate_keys(names).try_now().is_ok() {
            // No time passes during the call, so the source can change after it.
            for key in keys {
                let version = self.checker.commit(key);
                self.checker.published(&self.sim, peer, key, version);
            }
            self.sim.wake(peer);
        }
    }

    /// Changes many keys at the source and invalidates them at once: by tag, prefix, pattern or
    /// cascade, or by clearing the cache. May instead publish a message, which changes no key.
    fn write_bulk(&mut self, peer: PeerAt) {
        let (cache, target) =
            (&self.caches[peer.0], self.rng.below(self.plan.keys as usize) as u32);
        let (prefix, digit) = (key_text(target), target % 10);
        // These kinds have their own workloads.
        let excluded = [RecordKind::Key, RecordKind::Lease, RecordKind::Value, RecordKind::Push];
        let kinds = RecordKind::ALL.into_iter().filter(|kind| !excluded.contains(kind));
        let kind = kinds.collect::<Vec<_>>()[self.rng.below(6)];
        let key_names = &self.key_names;
        let covers = |key: u32| match kind {
            RecordKind::Tag => has_tag(key) && tag_of(key) == tag_of(target),
            RecordKind::Prefix => key_names[key as usize].starts_with(&prefix),
            RecordKind::Pattern => key < FIRST_GROUP_KEY && key % 10 == digit,
            RecordKind::Cascade => key == target || (has_tag(key) && depends_on(key) == target),
            RecordKind::Message => false,
            _ => true,
        };
        for key in (0..self.plan.keys).filter(|&key| covers(key)) {
            self.checker.commit(key);
        }
        let result = match kind {
            RecordKind::Tag => cache.invalidate_tag(tag_of(target)).try_now(),
            RecordKind::Prefix => cache.invalidate_prefix(&prefix).try_now(),
            RecordKind::Pattern => cache.invalidate_pattern(format!("item-*{digit}")).try_now(),
            RecordKind::Cascade => cache.invalidate(&prefix).cascade().try_now(),
            RecordKind::Message => self.sim.publish(peer, NAMESPACE, &prefix, "news").try_now(),
            _ => cache.invalidate_all().try_now(),
        };
        if result.is_err() {
            return;
        }
        self.checker.published_bulk(peer, kind, covers);
        self.sim.wake(peer);
    }

    /// Commits a write. The source is remote, so this happens even if the process is paused or
    /// dead.
    fn commit(&mut self, id: u32) {
        if let Some(pending) = &mut self.pending[id as usize] {
            for key in groups::group_keys(pending.key) {
                pending.version = self.checker.commit(key);
            }
        }
        let delay = self.rng.time(COMMIT_DELAY);
        self.schedule(self.sim.now() + delay, Action::Insert(id));
    }

    fn insert(&mut self, id: u32) {
        let Some(pending) = self.take_runnable(id, Action::Insert) else { return };
        let Pending { peer, key, version, handle } = pending;
        let mut write = match handle {
            Handle::Write(write) => write,
            Handle::GroupWrite(write) => return self.insert_group(peer, key, version, write),
            _ => return,
        };
        if self.plan.plant == Some(Plant::WritesUnfenced)
            && let Ok(late) =
                self.caches[peer.0].begin_write(&self.key_names[key as usize]).try_now()
        {
            std::mem::replace(&mut write, late).cancel();
        }
        let is_abandoned = !self.leaving.contains(&peer) && self.rng.chance(ABANDON_RATE);
        let written = if is_abandoned {
            write.invalidate();
            None
        } else {
            Some(write.insert_with_options(
                self.misbehaving_item(peer, version),
                &self.entry_options[key as usize],
            ))
        };
        if written == Some(Written::Unpublished) {
            return; // the peer left before the write finished
        }
        self.checker.published(&self.sim, peer, key, version);
        self.sim.wake(peer);
        if written == Some(Written::Stored) {
            self.checker.check_stored(&self.sim, peer, key, version);
        }
        if self.rng.chance(TOKEN_RATE) {
            self.request_token(peer, key);
        }
        if self.rng.chance(ACK_RATE) {
            self.wait_for_acks(peer);
        }
    }

    /// Takes a pending operation if its process can run. Drops it if the process is dead, and
    /// reschedules it if the process is paused.
    fn take_runnable(&mut self, id: u32, retry: fn(u32) -> Action) -> Option<Pending> {
        let pending = self.take_pending(id);
        if !self.sim.is_alive(pending.peer) {
            return None;
        }
        if self.sim.is_paused(pending.peer) {
            let id = self.add_pending(pending);
            self.schedule(self.sim.now() + RETRY_DELAY, retry(id));
            return None;
        }
        Some(pending)
    }

    fn publish(&mut self, id: u32) {
        let Some(pending) = self.take_runnable(id, Action::Publish) else { return };
        let Pending { peer, key, version, .. } = pending;
        if self.rng.chance(ACK_RATE) && self.invalidate_acked(peer, key, version) {
            return;
        }
        let high_priority = self.rng.chance(HIGH_PRIORITY_RATE);
        let priority = if high_priority { Priority::High } else { Priority::Normal };
        let mut invalidate = self.caches[peer.0].invalidate(&self.key_names[key as usize]);
        let is_soft = self.rng.chance(SOFT_RATE);
        if is_soft || self.plan.plant == Some(Plant::AllSoft) {
            invalidate = invalidate.soft();
        }
        match invalidate.priority(priority).try_now() {
            Ok(()) => {
                let options = InvalidateOptions { high_priority, is_soft, zone: None };
                self.checker.published_with(&self.sim, peer, (key, version), options);
                self.sim.wake(peer);
            }
            Err(PublishError::Backpressure) => {
                let id = self.add_pending(pending);
                self.schedule(self.sim.now() + RETRY_DELAY, Action::Publish(id));
            }
            // The peer has left, so its application is exiting and abandons the write.
            Err(_) => {}
        }
    }

    fn read(&mut self) {
        let Some(peer) = self.pick_peer() else { return };
        if self.rng.chance(TOKEN_RATE)
            && let Some((token, key)) = self.pick_token()
        {
            self.read_at_least(peer, &token, key, (Expected::Any, None));
            return;
        }
        let key = self.pick_key();
        if self.plan.keeps_stale && self.rng.chance(STALE_READ_RATE) {
            return self.get_stale(peer, key);
        }
        if let Some(version) = self.get(peer, key) {
            self.checker.check_hit(&self.sim, peer, key, version);
            return;
        }
        self.load(peer, key);
    }

    /// Starts a load after a cache miss.
    pub(super) fn load(&mut self, peer: PeerAt, key: u32) {
        if key.is_multiple_of(2) && self.load_single_flight(peer, key) {
            return;
        }
        let handle = if key.is_multiple_of(2) {
            let source_read = Arc::default();
            self.read_through(peer, key, Arc::clone(&source_read));
            Handle::SharedLoad(source_read)
        } else {
            Handle::Load(self.caches[peer.0].reserve(&self.key_names[key as usize]))
        };
        let id = self.add_pending(Pending { peer, key, version: 0, handle });
        let delay = self.rng.time(LOAD_DELAY);
        self.schedule(self.sim.now() + delay, Action::LoadRead(id));
    }

    fn load_read(&mut self, id: u32) {
        if let Some(pending) = &mut self.pending[id as usize] {
            pending.version = self.checker.read_source(pending.key);
            if let Handle::SharedLoad(source_read) = &pending.handle {
                source_read.has_read.store(true, Relaxed);
            }
        }
        let delay = self.rng.time(LOAD_DELAY);
        self.schedule(self.sim.now() + delay, Action::LoadFill(id));
    }

    fn load_fill(&mut self, id: u32) {
        let Some(pending) = self.take_runnable(id, Action::LoadFill) else { return };
        let Pending { peer, key, version, handle } = pending;
        let mut reservation = match handle {
            Handle::Load(reservation) => reservation,
            Handle::SharedLoad(source_read) => {
                return source_read.complete(self.item(peer, version));
            }
            Handle::GroupLoad(group) => return self.fill_group(peer, key, version, group),
            Handle::Nothing | Handle::Write(_) | Handle::GroupWrite(_) => return,
        };
        if self.plan.plant == Some(Plant::FenceOff) {
            reservation = self.caches[peer.0].reserve(&self.key_names[key as usize]);
        }
        if reservation.fill_with_options(
            self.misbehaving_item(peer, version),
            &self.entry_options[key as usize],
        ) {
            self.checker.check_stored(&self.sim, peer, key, version);
        }
    }

    /// Reads and checks every key at every running peer.
    pub(super) fn read_all_keys(&mut self) {
        for peer in self.live() {
            for key in 0..self.plan.keys {
                if let Some(version) = self.get(peer, key) {
                    self.checker.check_hit(&self.sim, peer, key, version);
                }
            }
            self.read_all_groups(peer);
        }
    }

    /// Commits and invalidates one key immediately.
    pub(super) fn write_now(&mut self, peer: PeerAt, key: u32) {
        let version = self.checker.commit(key);
        if self.caches[peer.0].invalidate(&self.key_names[key as usize]).try_now().is_ok() {
            self.checker.published(&self.sim, peer, key, version);
            self.sim.wake(peer);
        }
    }
}
