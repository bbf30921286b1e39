//! Workload of key groups, which are always written, loaded and read atomically.
//!
//! Reports reads that return only part of a group. A group load stores nothing if any of its keys
//! was invalidated in flight, so the workload itself never creates a partial group.

use std::ops::Range;
use std::time::Duration;

use super::Run;
use super::actions::{Action, COMMIT_DELAY, Handle, LOAD_DELAY, Pending};
use super::items::Item;
use crate::cache::{GroupWrite, Reservation, Written};
use crate::sim::checker::FIRST_GROUP_KEY;
use crate::sim::options::PeerAt;

/// Few enough that most groups are cached somewhere when they change.
const GROUPS: u32 = 3;
const GROUP_KEYS: u32 = 3;
/// One past the highest key number.
pub(super) const KEYS_END: u32 = FIRST_GROUP_KEY + GROUPS * GROUP_KEYS;
/// The number of group writes and reads in a run.
const WRITES: u32 = 60;
const READS: u32 = 1_500;

/// Returns the keys that change together with `first`: its group, or only itself if it has none.
pub(super) const fn group_keys(first: u32) -> Range<u32> {
    first..first + if first < FIRST_GROUP_KEY { 1 } else { GROUP_KEYS }
}

impl Run {
    /// Schedules the group writes and reads over the next `span` nanoseconds.
    pub(super) fn schedule_groups(&mut self, now: Duration, span: u64) {
        for (count, action) in [(WRITES, Action::WriteGroup), (READS, Action::ReadGroup)] {
            for _ in 0..count {
                let when = now + Duration::from_nanos(self.rng.within(0..span));
                self.schedule(when, action);
            }
        }
    }

    fn pick_group(&mut self) -> u32 {
        FIRST_GROUP_KEY + GROUP_KEYS * self.rng.below(GROUPS as usize) as u32
    }

    fn group_key_names(&self, first: u32) -> &[String] {
        let Range { start, end } = group_keys(first);
        &self.key_names[start as usize..end as usize]
    }

    /// Begins a group write, which then goes through the same steps as a single-key write.
    pub(super) fn write_group(&mut self) {
        let (Some(peer), key) = (self.pick_peer(), self.pick_group()) else { return };
        let handle = self.caches[peer.0].begin_write_all(self.group_key_names(key)).try_now();
        // If the queue is full, the source is left unchanged.
        let Ok(write) = handle else { return };
        let id =
            self.add_pending(Pending { peer, key, version: 0, handle: Handle::GroupWrite(write) });
        let later = self.sim.now() + self.rng.time(COMMIT_DELAY);
        self.schedule(later, Action::Commit(id));
    }

    pub(super) fn insert_group(
        &mut self,
        peer: PeerAt,
        first: u32,
        version: u32,
        write: GroupWrite<Item>,
    ) {
        let items = group_keys(first).map(|_| Some(self.misbehaving_item(peer, version)));
        let written = write.insert(items);
        if written == Written::Unpublished {
            return;
        }
        for key in group_keys(first) {
            self.checker.published(&self.sim, peer, key, version);
        }
        self.sim.wake(peer);
        if written == Written::Stored {
            group_keys(first)
                .for_each(|key| self.checker.check_stored(&self.sim, peer, key, version));
        }
    }

    /// Reads a group, and loads it on a miss.
    pub(super) fn read_group(&mut self) {
        let (Some(peer), first) = (self.pick_peer(), self.pick_group()) else { return };
        if self.get_group(peer, first) {
            return;
        }
        let loads = self.group_key_names(first).iter().map(|key| self.caches[peer.0].reserve(key));
        let handle = Handle::GroupLoad(loads.collect());
        let id = self.add_pending(Pending { peer, key: first, version: 0, handle });
        let later = self.sim.now() + self.rng.time(LOAD_DELAY);
        self.schedule(later, Action::LoadRead(id));
    }

    pub(super) fn fill_group(
        &mut self,
        peer: PeerAt,
        first: u32,
        version: u32,
        group: Vec<Reservation<Item>>,
    ) {
        if group.iter().any(Reservation::is_overtaken) {
            return;
        }
        for (key, load) in group_keys(first).zip(group) {
            if load.fill(self.misbehaving_item(peer, version)) {
                self.checker.check_stored(&self.sim, peer, key, version);
            }
        }
    }

    pub(super) fn read_all_groups(&mut self, peer: PeerAt) {
        for first in (FIRST_GROUP_KEY..KEYS_END).step_by(GROUP_KEYS as usize) {
            self.get_group(peer, first);
        }
    }

    /// Checks that all keys of a group have the same version or are all absent. Only a flush may
    /// remove part of a group.
    fn check_atomicity(&mut self, peer: PeerAt, first: u32, found: &[Option<u32>]) {
        let flushes = self.checker.flush_count(peer);
        let is_uniform = found.iter().all(|&version| version == found[0]);
        if is_uniform && found[0].is_some() {
            self.group_flush_counts.insert((peer, first), flushes);
        } else if !is_uniform
            && flushes == self.group_flush_counts.get(&(peer, first)).copied().unwrap_or(0)
        {
            let group = &self.group_key_names(first)[0];
            let text = format!("{peer:?} served only part of group {group}: {found:?}");
            self.checker.report(&self.sim, &text);
        }
    }

    /// Reads and checks a group. Returns whether all of its keys were hits.
    fn get_group(&mut self, peer: PeerAt, first: u32) -> bool {
        let found = self.caches[peer.0].get_many(self.group_key_names(first));
        let found = group_keys(first).zip(found);
        let found: Vec<Option<u32>> =
            found.map(|(key, item)| self.check_expiry(peer, key, item)).collect();
        self.check_atomicity(peer, first, &found);
        for (key, version) in group_keys(first).zip(&found) {
            if let Some(version) = *version {
                self.checker.check_hit(&self.sim, peer, key, version);
            }
        }
        found.iter().all(Option::is_some)
    }
}
