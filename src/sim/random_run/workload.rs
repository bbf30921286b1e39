//! What the applications do: write through their cache, read, load what they miss.
//!
//! A write begins, the source changes some time later, and the write ends some time after that; what
//! only invalidates does so some time after the source has changed. A load reads the source some time
//! after it began and stores the value some time after that. Keys with even numbers are read through
//! the cache, so that their loads are shared; the others are loaded by hand, and their values have tags,
//! some of them leases.
//! Now and then many keys are invalidated at once.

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

/// How often each cache is saved.
const SAVES: usize = 4;
/// Reads for each write.
const READS: u64 = 2;
/// Writes in a burst, when bursts are part of the run.
const BURST: u64 = 64;
/// A refused write is published after this, and what a stopped process wants to do waits as long.
const RETRY: Duration = Duration::from_millis(5);
/// How long a load may take to read its source, and again to store it.
pub(super) const LOAD: std::ops::Range<Duration> =
    Duration::from_micros(20)..Duration::from_millis(200);
/// From a change of the source to telling the cache, and from the beginning of a write to the change.
pub(super) const COMMIT: std::ops::Range<Duration> =
    Duration::from_micros(1)..Duration::from_millis(50);
/// Shares of writes that store a value, and that cover many keys. The rest invalidates one.
const INSERTS: f64 = 0.5;
const BROAD: f64 = 0.004;
/// Tags that values have.
const TAGS: u32 = 8;
/// Share of writes that are given up, after the source may have changed.
const FAILS: f64 = 0.05;
/// Shares of writes that ask for a token, and of reads that bring one.
const TOKENS: f64 = 0.1;
/// Shares of invalidations that go ahead of others, and that are soft: to caches that keep nothing stale
/// that is all the same.
const AHEAD: f64 = 0.2;
const SOFT: f64 = 0.3;
/// Share of writes that are none: the peers in one zone are to load a key anew.
const TARGETED: f64 = 0.01;
/// Share of reads that take a stale value, where caches keep such.
const STALE: f64 = 0.3;
/// Share of writes that wait for acknowledgements.
const ACKS: f64 = 0.1;

/// What happens next beside the peers' own doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Act {
    Write,
    Read,
    WriteGroup,
    ReadGroup,
    /// The source takes the change of a write that began.
    Commit(u32),
    /// A write whose source has changed ends.
    Insert(u32),
    /// The source has changed, and the key is invalidated.
    Publish(u32),
    LoadRead(u32),
    LoadFill(u32),
    Begin(u32),
    End(u32),
    /// A fault that comes and goes does.
    Flap(u32),
    /// A process that was long in starting runs.
    Started(PeerAt),
    /// Somebody looks after a lease, or nobody does.
    Tend(usize),
    /// Somebody writes a value that the mesh holds.
    Hold,
    /// Somebody writes a value that others write too.
    Share,
    /// An application writes or updates a replicated value that expires.
    Expire,
    /// A peer begins to hold them.
    Open(PeerAt),
    /// A cache is saved for the next process.
    Save(usize),
}

/// A load or a write under way, or a change that is not published yet.
pub(super) struct Pending {
    pub(super) at: PeerAt,
    /// Of a group the first.
    pub(super) key: u32,
    pub(super) version: u32,
    pub(super) begun: Begun,
}

/// Whether values of a key have a tag: those that are read through the cache can't.
const fn has_tag(key: u32) -> bool {
    key < GROUPED && !key.is_multiple_of(2)
}

fn tag_of(key: u32) -> [u8; 1] {
    [b'0' + (key % TAGS) as u8]
}

/// What a key's value is said to be made of, if it has a tag.
const fn depends_on(key: u32) -> u32 {
    key / 2
}

/// How values of a key are kept.
pub(super) fn options_of(key: u32) -> EntryOptions {
    if has_tag(key) {
        let options = EntryOptions::new().tag(tag_of(key));
        hang(options.depends_on(key_text(depends_on(key))), key)
    } else {
        EntryOptions::new()
    }
}

/// What the cache gave at the beginning.
pub(super) enum Begun {
    Nothing,
    Load(Reservation<Item>),
    /// Ends the load that waits for it, if that did not find another to share.
    Shared(Arc<Reading>),
    Write(Write<Item>),
    GroupLoad(Vec<Reservation<Item>>),
    GroupWrite(GroupWrite<Item>),
}

impl Run {
    /// Plans all writes and reads until `end`.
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

    /// A peer whose application can act, if there is one.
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
        // Some keys are hot: the lesser of two draws.
        let keys = self.plan.keys as usize;
        let key = self.draw.below(keys).min(self.draw.below(keys));
        u32::try_from(key).expect("invariant: keys are numbered in 32 bits")
    }

    pub(super) fn put(&mut self, pending: Pending) -> u32 {
        let id = self.free.pop().unwrap_or_else(|| {
            self.pending.push(None);
            u32::try_from(self.pending.len() - 1).expect("invariant: far fewer are pending")
        });
        self.pending[id as usize] = Some(pending);
        id
    }

    fn take(&mut self, id: u32) -> Pending {
        self.free.push(id);
        self.pending[id as usize].take().expect("invariant: an act is on the agenda once")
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
        // It only invalidates, or there was no room to begin.
        let version = self.judge.commit(key);
        let id = self.put(Pending { at, key, version, begun: Begun::Nothing });
        self.at(later, Act::Publish(id));
    }

    /// The source changes many keys, which are then invalidated at once: all with one tag, prefix, or
    /// last digit, or everything. Or there is a message for those who watch, and no key changes.
    fn write_broad(&mut self, at: PeerAt) {
        let (cache, one) = (&self.caches[at.0], self.draw.below(self.plan.keys as usize) as u32);
        let (prefix, digit) = (key_text(one), one % 10);
        // Keys, leases and held values have their own ways.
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

    /// The source is elsewhere: it takes the change of a process that is stopped, or dies, too.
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
            return; // the peer has left, and its application was too slow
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

    /// Takes what is pending, if its application lives; if that is stopped, it is tried again later.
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
            // The peer has left: its application is ending, and with it the write.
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

    /// Loads a key from the source.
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

    /// Reads every key at every peer that runs.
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

    /// One lone write at a peer, now.
    pub(super) fn write_alone(&mut self, at: PeerAt, key: u32) {
        let version = self.judge.commit(key);
        if self.caches[at.0].invalidate(&self.spelt[key as usize]).try_now().is_ok() {
            self.judge.published(&self.sim, at, key, version);
            self.sim.wake(at);
        }
    }
}
