//! Workload of key groups, which are always written, loaded and read atomically.
//!
//! Reports reads that return only part of a group. A group load stores nothing if any of its keys
//! was invalidated in flight, so the workload itself never creates a partial group.

use std::ops::Range;
use std::time::Duration;

use super::Run;
use super::items::Item;
use super::workload::{Act, Begun, COMMIT, LOAD, Pending};
use crate::cache::{GroupWrite, Reservation, Written};
use crate::sim::checker::GROUPED;
use crate::sim::options::PeerAt;

/// Few enough that most groups are cached somewhere when they change.
const GROUPS: u32 = 3;
const GROUP_KEYS: u32 = 3;
/// One past the highest key number.
pub(super) const KEYS_END: u32 = GROUPED + GROUPS * GROUP_KEYS;
/// The number of group writes and reads in a run.
const WRITES: u32 = 60;
const READS: u32 = 1_500;

/// Returns the keys that change together with `first`: its group, or only itself if it has none.
pub(super) const fn together(first: u32) -> Range<u32> {
    first..first + if first < GROUPED { 1 } else { GROUP_KEYS }
}

impl Run {
    /// Schedules the group writes and reads over the next `span` nanoseconds.
    pub(super) fn plan_groups(&mut self, now: Duration, span: u64) {
        for (count, act) in [(WRITES, Act::WriteGroup), (READS, Act::ReadGroup)] {
            for _ in 0..count {
                let when = now + Duration::from_nanos(self.draw.within(0..span));
                self.at(when, act);
            }
        }
    }

    fn any_group(&mut self) -> u32 {
        GROUPED + GROUP_KEYS * self.draw.below(GROUPS as usize) as u32
    }

    fn spelt_group(&self, first: u32) -> &[String] {
        let Range { start, end } = together(first);
        &self.spelt[start as usize..end as usize]
    }

    /// Begins a group write, which then goes through the same steps as a single-key write.
    pub(super) fn write_group(&mut self) {
        let (Some(at), key) = (self.any_peer(), self.any_group()) else { return };
        let begun = self.caches[at.0].begin_write_all(self.spelt_group(key)).try_now();
        // If the queue is full, the source is left unchanged.
        let Ok(write) = begun else { return };
        let id = self.put(Pending { at, key, version: 0, begun: Begun::GroupWrite(write) });
        let later = self.sim.now() + self.draw.time(COMMIT);
        self.at(later, Act::Commit(id));
    }

    pub(super) fn insert_group(
        &mut self,
        at: PeerAt,
        first: u32,
        version: u32,
        write: GroupWrite<Item>,
    ) {
        let items = together(first).map(|_| Some(self.unruly_item(at, version)));
        let written = write.insert(items);
        if written == Written::Unpublished {
            return;
        }
        for key in together(first) {
            self.judge.published(&self.sim, at, key, version);
        }
        self.sim.wake(at);
        if written == Written::Stored {
            together(first).for_each(|key| self.judge.stored(&self.sim, at, key, version));
        }
    }

    /// Reads a group, and loads it on a miss.
    pub(super) fn read_group(&mut self) {
        let (Some(at), first) = (self.any_peer(), self.any_group()) else { return };
        if self.look_up_group(at, first) {
            return;
        }
        let loads = self.spelt_group(first).iter().map(|key| self.caches[at.0].reserve(key));
        let begun = Begun::GroupLoad(loads.collect());
        let id = self.put(Pending { at, key: first, version: 0, begun });
        let later = self.sim.now() + self.draw.time(LOAD);
        self.at(later, Act::LoadRead(id));
    }

    pub(super) fn fill_group(
        &mut self,
        at: PeerAt,
        first: u32,
        version: u32,
        group: Vec<Reservation<Item>>,
    ) {
        if group.iter().any(Reservation::is_overtaken) {
            return;
        }
        for (key, load) in together(first).zip(group) {
            if load.fill(self.unruly_item(at, version)) {
                self.judge.stored(&self.sim, at, key, version);
            }
        }
    }

    pub(super) fn look_up_groups(&mut self, at: PeerAt) {
        for first in (GROUPED..KEYS_END).step_by(GROUP_KEYS as usize) {
            self.look_up_group(at, first);
        }
    }

    /// Checks that all keys of a group have the same version or are all absent. Only a flush may
    /// remove part of a group.
    fn check_together(&mut self, at: PeerAt, first: u32, found: &[Option<u32>]) {
        let flushes = self.judge.flushes_of(at);
        let is_one = found.iter().all(|&one| one == found[0]);
        if is_one && found[0].is_some() {
            self.whole.insert((at, first), flushes);
        } else if !is_one && flushes == self.whole.get(&(at, first)).copied().unwrap_or(0) {
            let group = &self.spelt_group(first)[0];
            let text = format!("{at:?} served only part of group {group}: {found:?}");
            self.judge.find(&self.sim, &text);
        }
    }

    /// Reads and checks a group. Returns whether all of its keys were hits.
    fn look_up_group(&mut self, at: PeerAt, first: u32) -> bool {
        let found = self.caches[at.0].get_many(self.spelt_group(first));
        let found = together(first).zip(found);
        let found: Vec<Option<u32>> =
            found.map(|(key, item)| self.returned(at, key, item)).collect();
        self.check_together(at, first, &found);
        for (key, version) in together(first).zip(&found) {
            if let Some(version) = *version {
                self.judge.hit(&self.sim, at, key, version);
            }
        }
        found.iter().all(Option::is_some)
    }
}
