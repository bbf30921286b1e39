//! The cache workload: writes, reads, and loads after a miss.
//!
//! Operations are split into steps with random delays, so that they race. A write begins, commits
//! to the source, then stores its value. A plain invalidation follows some time after the commit. A
//! load begins, reads the source, then stores the value.
//!
//! Even keys are read through the cache, so their loads are shared. Odd keys are loaded manually
//! and have tags, and some have leases. Occasionally, many keys are invalidated at once.

use std::sync::Arc;
use std::time::Duration;

use weft_proto::wire::note::Priority;
use weft_proto::wire::record::RecordKind;

use super::calls::{Expects, Reading};
use super::items::Item;
use super::leases::hang;
use super::{NAMESPACE, Run, groups};
use crate::cache::{GroupWrite, Reservation, Write, Written};
use crate::publish::EntryOptions;
use crate::sim::checker::{GROUPED, Says, key_text};
use crate::sim::faults::FaultKind;
use crate::sim::injected_bugs::Plant;
use crate::sim::links::nanos;
use crate::sim::options::PeerAt;
use crate::types::PublishError;

/// The number of snapshots saved per peer.
const SAVES: usize = 4;
/// The number of reads per write.
const READS: u64 = 2;
/// The number of writes in a burst, in runs that have bursts.
const BURST: u64 = 64;
/// The delay before retrying a write that met backpressure, or an action of a paused process.
const RETRY: Duration = Duration::from_millis(5);
/// The time that a load takes to read the source, and again to store the value.
pub(super) const LOAD: std::ops::Range<Duration> =
    Duration::from_micros(20)..Duration::from_millis(200);
/// The time from the start of a write to its commit, and from a commit to the cache update.
pub(super) const COMMIT: std::ops::Range<Duration> =
    Duration::from_micros(1)..Duration::from_millis(50);
/// The fractions of writes that store a value, and that cover many keys. The rest invalidate one
/// key.
const INSERTS: f64 = 0.5;
const BROAD: f64 = 0.004;
/// The number of distinct tags.
const TAGS: u32 = 8;
/// The fraction of writes that are abandoned after the source may have changed.
const FAILS: f64 = 0.05;
/// The fraction of writes that request a token, and of reads that present one.
const TOKENS: f64 = 0.1;
/// The fractions of invalidations that have high priority, and that are soft. A soft invalidation
/// acts like any other on a cache that keeps no stale values.
const AHEAD: f64 = 0.2;
const SOFT: f64 = 0.3;
/// The fraction of writes that only invalidate an unchanged key in one zone.
const TARGETED: f64 = 0.01;
/// The fraction of reads that accept a stale value, if the caches keep them.
const STALE: f64 = 0.3;
/// The fraction of writes that wait for acknowledgements.
const ACKS: f64 = 0.1;

/// A scheduled step of the workload or the fault schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Act {
    Write,
    Read,
    WriteGroup,
    ReadGroup,
    /// A write commits to the source.
    Commit(u32),
    /// A committed write stores its value.
    Insert(u32),
    /// A key that changed at the source is invalidated.
    Publish(u32),
    LoadRead(u32),
    LoadFill(u32),
    Begin(u32),
    End(u32),
    /// A flapping fault toggles.
    Flap(u32),
    /// A process finishes its slow startup.
    Started(PeerAt),
    /// A lease is renewed, revoked or left to lapse.
    Tend(usize),
    /// An application writes a last-writer-wins replicated value.
    Hold,
    /// An application writes a merged (CRDT) value.
    Share,
    /// An application writes or updates a replicated value that expires.
    Expire,
    /// A peer opens or reopens the replicated namespaces.
    Open(PeerAt),
    /// A cache is saved for the next process of the same name.
    Save(usize),
}

/// A load or write in flight, or a source change that is not published yet.
pub(super) struct Pending {
    pub(super) at: PeerAt,
    /// The key, or the first key of a group.
    pub(super) key: u32,
    pub(super) version: u32,
    pub(super) begun: Begun,
}

/// Returns whether a key's entries have a tag. Entries that are read through the cache cannot.
const fn has_tag(key: u32) -> bool {
    key < GROUPED && !key.is_multiple_of(2)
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
        hang(options.depends_on(key_text(depends_on(key))), key)
    } else {
        EntryOptions::new()
    }
}

/// The handle that the cache returned when a pending operation began.
pub(super) enum Begun {
    Nothing,
    Load(Reservation<Item>),
    /// Completes the load that waits for this read, unless the caller joined another load.
    Shared(Arc<Reading>),
    Write(Write<Item>),
    GroupLoad(Vec<Reservation<Item>>),
    GroupWrite(GroupWrite<Item>),
}

impl Run {
    /// Schedules all writes and reads until `end`.
    pub(super) fn plan_load(&mut self, end: Duration) {
        let now = self.sim.now();
        let span = nanos(end - now);
        let bursts = self.plan.has(FaultKind::FullQueues);
        let mut left = self.plan.records;
        while left > 0 {
            let when = now + Duration::from_nanos(self.draw.within(0..span));
            let burst = if bursts && self.draw.chance(0.05) { BURST.min(left) } else { 1 };
            for _ in 0..burst {
                self.at(when, Act::Write);
            }
            left -= burst;
        }
        for _ in 0..READS * self.plan.records {
            let when = now + Duration::from_nanos(self.draw.within(0..span));
            self.at(when, Act::Read);
        }
        for name in 0..self.plan.peers {
            for _ in 0..SAVES {
                let when = now + Duration::from_nanos(self.draw.within(0..span));
                self.at(when, Act::Save(name));
            }
        }
        self.plan_groups(now, span);
        self.plan_held(end);
    }

    pub(super) fn act(&mut self, act: Act) {
        match act {
            Act::Write => self.write(),
            Act::Read => self.read(),
            Act::WriteGroup => self.write_group(),
            Act::ReadGroup => self.read_group(),
            Act::Commit(id) => self.commit(id),
            Act::Insert(id) => self.insert(id),
            Act::Publish(id) => self.publish(id),
            Act::LoadRead(id) => self.load_read(id),
            Act::LoadFill(id) => self.load_fill(id),
            Act::Begin(fault) => self.begin(fault),
            Act::End(fault) => self.end(fault),
            Act::Flap(fault) => self.flap(fault),
            Act::Started(at) => self.sim.pause(at, false),
            Act::Tend(lease) => self.tend(lease),
            Act::Hold => self.write_held(),
            Act::Share => self.write_shared(),
            Act::Expire => self.write_expiring(),
            Act::Open(at) => self.open_held(at),
            Act::Save(name) => self.save(name),
        }
    }

    /// Picks a peer that is running and neither paused nor leaving, if there is one.
    pub(super) fn any_peer(&mut self) -> Option<PeerAt> {
        let begin = self.draw.below(self.names.len());
        let rest = self.names[begin..].iter().chain(&self.names[..begin]).copied().flatten();
        let able = |&at: &PeerAt| {
            self.sim.is_alive(at) && !self.sim.is_paused(at) && !self.leaving.contains(&at)
        };
        let mut able = rest.filter(able);
        able.next()
    }

    pub(super) fn any_key(&mut self) -> u32 {
        // Taking the smaller of two draws makes low keys hot.
        let keys = self.plan.keys as usize;
        let key = self.draw.below(keys).min(self.draw.below(keys));
        u32::try_from(key).expect("key number fits in u32")
    }

    pub(super) fn put(&mut self, pending: Pending) -> u32 {
        let id = self.free.pop().unwrap_or_else(|| {
            self.pending.push(None);
            u32::try_from(self.pending.len() - 1).expect("pending operation count fits in u32")
        });
        self.pending[id as usize] = Some(pending);
        id
    }

    fn take(&mut self, id: u32) -> Pending {
        self.free.push(id);
        self.pending[id as usize].take().expect("operation is scheduled only once")
    }

    fn write(&mut self) {
        let Some(at) = self.any_peer() else { return };
        if self.draw.chance(BROAD) {
            return self.write_broad(at);
        }
        if self.draw.chance(TARGETED) {
            return self.drop_in_zone(at);
        }
        let key = self.any_key();
        let delay = self.draw.time(COMMIT);
        let later = self.sim.now() + delay;
        if self.draw.chance(INSERTS)
            && let Ok(write) = self.caches[at.0].begin_write(&self.spelt[key as usize]).try_now()
        {
            let id = self.put(Pending { at, key, version: 0, begun: Begun::Write(write) });
            self.at(later, Act::Commit(id));
            return;
        }
        // A plain invalidation, by choice or because the queue was too full to begin a write.
        let version = self.judge.commit(key);
        let id = self.put(Pending { at, key, version, begun: Begun::Nothing });
        self.at(later, Act::Publish(id));
    }

    /// Changes many keys at the source and invalidates them at once: by tag, prefix, pattern or
    /// cascade, or by clearing the cache. May instead publish a message, which changes no key.
    fn write_broad(&mut self, at: PeerAt) {
        let (cache, one) = (&self.caches[at.0], self.draw.below(self.plan.keys as usize) as u32);
        let (prefix, digit) = (key_text(one), one % 10);
        // These kinds have their own workloads.
        let own = [RecordKind::Key, RecordKind::Lease, RecordKind::Value, RecordKind::Push];
        let kinds = RecordKind::ALL.into_iter().filter(|kind| !own.contains(kind));
        let kind = kinds.collect::<Vec<_>>()[self.draw.below(6)];
        let spelt = &self.spelt;
        let covers = |key: u32| match kind {
            RecordKind::Tag => has_tag(key) && tag_of(key) == tag_of(one),
            RecordKind::Prefix => spelt[key as usize].starts_with(&prefix),
            RecordKind::Pattern => key < GROUPED && key % 10 == digit,
            RecordKind::Cascade => key == one || (has_tag(key) && depends_on(key) == one),
            RecordKind::Message => false,
            _ => true,
        };
        for key in (0..self.plan.keys).filter(|&key| covers(key)) {
            self.judge.commit(key);
        }
        let done = match kind {
            RecordKind::Tag => cache.invalidate_tag(tag_of(one)).try_now(),
            RecordKind::Prefix => cache.invalidate_prefix(&prefix).try_now(),
            RecordKind::Pattern => cache.invalidate_pattern(format!("item-*{digit}")).try_now(),
            RecordKind::Cascade => cache.invalidate(&prefix).cascade().try_now(),
            RecordKind::Message => self.sim.publish(at, NAMESPACE, &prefix, "news").try_now(),
            _ => cache.invalidate_all().try_now(),
        };
        if done.is_err() {
            return;
        }
        self.judge.published_broad(at, kind, covers);
        self.sim.wake(at);
    }

    /// Commits a write. The source is remote, so this happens even if the process is paused or
    /// dead.
    fn commit(&mut self, id: u32) {
        if let Some(pending) = &mut self.pending[id as usize] {
            for key in groups::together(pending.key) {
                pending.version = self.judge.commit(key);
            }
        }
        let delay = self.draw.time(COMMIT);
        self.at(self.sim.now() + delay, Act::Insert(id));
    }

    fn insert(&mut self, id: u32) {
        let Some(pending) = self.take_able(id, Act::Insert) else { return };
        let Pending { at, key, version, begun } = pending;
        let mut write = match begun {
            Begun::Write(write) => write,
            Begun::GroupWrite(write) => return self.insert_group(at, key, version, write),
            _ => return,
        };
        if self.plan.plant == Some(Plant::WritesUnfenced)
            && let Ok(late) = self.caches[at.0].begin_write(&self.spelt[key as usize]).try_now()
        {
            std::mem::replace(&mut write, late).cancel();
        }
        let fails = !self.leaving.contains(&at) && self.draw.chance(FAILS);
        let written = if fails {
            drop(write);
            None
        } else {
            Some(write.insert_with_options(self.unruly_item(at, version), &self.kept[key as usize]))
        };
        if written == Some(Written::Unpublished) {
            return; // the peer left before the write finished
        }
        self.judge.published(&self.sim, at, key, version);
        self.sim.wake(at);
        if written == Some(Written::Stored) {
            self.judge.stored(&self.sim, at, key, version);
        }
        if self.draw.chance(TOKENS) {
            self.ask_for_token(at, key);
        }
        if self.draw.chance(ACKS) {
            self.ask_for_acks(at);
        }
    }

    /// Takes a pending operation if its process can run. Drops it if the process is dead, and
    /// reschedules it if the process is paused.
    fn take_able(&mut self, id: u32, again: fn(u32) -> Act) -> Option<Pending> {
        let pending = self.take(id);
        if !self.sim.is_alive(pending.at) {
            return None;
        }
        if self.sim.is_paused(pending.at) {
            let id = self.put(pending);
            self.at(self.sim.now() + RETRY, again(id));
            return None;
        }
        Some(pending)
    }

    fn publish(&mut self, id: u32) {
        let Some(pending) = self.take_able(id, Act::Publish) else { return };
        let Pending { at, key, version, .. } = pending;
        if self.draw.chance(ACKS) && self.invalidate_acked(at, key, version) {
            return;
        }
        let goes_ahead = self.draw.chance(AHEAD);
        let priority = if goes_ahead { Priority::High } else { Priority::Normal };
        let mut invalidate = self.caches[at.0].invalidate(&self.spelt[key as usize]);
        let is_soft = self.draw.chance(SOFT);
        if is_soft || self.plan.plant == Some(Plant::AllSoft) {
            invalidate = invalidate.soft();
        }
        match invalidate.priority(priority).try_now() {
            Ok(()) => {
                let says = Says { goes_ahead, is_soft, zone: None };
                self.judge.published_saying(&self.sim, at, (key, version), says);
                self.sim.wake(at);
            }
            Err(PublishError::Backpressure) => {
                let id = self.put(pending);
                self.at(self.sim.now() + RETRY, Act::Publish(id));
            }
            // The peer has left, so its application is exiting and abandons the write.
            Err(_) => {}
        }
    }

    fn read(&mut self) {
        let Some(at) = self.any_peer() else { return };
        if self.draw.chance(TOKENS)
            && let Some((held, key)) = self.any_token()
        {
            self.read_at_least(at, &held, key, (Expects::Anything, None));
            return;
        }
        let key = self.any_key();
        if self.plan.keeps_stale && self.draw.chance(STALE) {
            return self.look_up_stale(at, key);
        }
        if let Some(version) = self.look_up(at, key) {
            self.judge.hit(&self.sim, at, key, version);
            return;
        }
        self.load(at, key);
    }

    /// Starts a load after a cache miss.
    pub(super) fn load(&mut self, at: PeerAt, key: u32) {
        if key.is_multiple_of(2) && self.load_once(at, key) {
            return;
        }
        let begun = if key.is_multiple_of(2) {
            let reading = Arc::default();
            self.read_through(at, key, Arc::clone(&reading));
            Begun::Shared(reading)
        } else {
            Begun::Load(self.caches[at.0].reserve(&self.spelt[key as usize]))
        };
        let id = self.put(Pending { at, key, version: 0, begun });
        let delay = self.draw.time(LOAD);
        self.at(self.sim.now() + delay, Act::LoadRead(id));
    }

    fn load_read(&mut self, id: u32) {
        if let Some(pending) = &mut self.pending[id as usize] {
            pending.version = self.judge.read_source(pending.key);
        }
        let delay = self.draw.time(LOAD);
        self.at(self.sim.now() + delay, Act::LoadFill(id));
    }

    fn load_fill(&mut self, id: u32) {
        let Some(pending) = self.take_able(id, Act::LoadFill) else { return };
        let Pending { at, key, version, begun } = pending;
        let mut reservation = match begun {
            Begun::Load(reservation) => reservation,
            Begun::Shared(reading) => return reading.end(self.item(at, version)),
            Begun::GroupLoad(group) => return self.fill_group(at, key, version, group),
            Begun::Nothing | Begun::Write(_) | Begun::GroupWrite(_) => return,
        };
        if self.plan.plant == Some(Plant::FenceOff) {
            reservation = self.caches[at.0].reserve(&self.spelt[key as usize]);
        }
        if reservation.fill_with_options(self.unruly_item(at, version), &self.kept[key as usize]) {
            self.judge.stored(&self.sim, at, key, version);
        }
    }

    /// Reads and checks every key at every running peer.
    pub(super) fn read_everything(&mut self) {
        for at in self.live() {
            for key in 0..self.plan.keys {
                if let Some(version) = self.look_up(at, key) {
                    self.judge.hit(&self.sim, at, key, version);
                }
            }
            self.look_up_groups(at);
        }
    }

    /// Commits and invalidates one key immediately.
    pub(super) fn write_alone(&mut self, at: PeerAt, key: u32) {
        let version = self.judge.commit(key);
        if self.caches[at.0].invalidate(&self.spelt[key as usize]).try_now().is_ok() {
            self.judge.published(&self.sim, at, key, version);
            self.sim.wake(at);
        }
    }
}
