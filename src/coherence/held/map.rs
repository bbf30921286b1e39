//! Storage of one replicated namespace: encoded values, ordered by key hash and split into leaves.
//!
//! Only the event loop writes, applying versioned writes and anti-entropy results. Any thread can
//! read. Each leaf has a fingerprint, which two replicas compare to find where they differ.
//!
//! A deleted or expired value leaves a tombstone for one minute, so that older writes that arrive
//! late lose against it. Correctness does not depend on tombstones: see `seen`.
//!
//! A leaf is locked only to look up one key or walk its entries. No application code runs under
//! the lock.

use std::cmp::Ordering::{Greater, Less};
use std::mem;
use std::ops::{Deref, Range};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use triomphe::ThinArc;
use weft_proto::id::Origin;
use weft_proto::rng::mix;
use weft_proto::wire::value::Tags;

use super::history::History;
use super::seen::{Dot, Seen};
use weft_cache::TAGS_MAX;
use weft_cache::sync::drop_later;

/// Parts of a map, by the uppermost bits of the hash: of a million entries 250 each.
const LEAF_BITS: u32 = 12;
pub(super) const LEAVES: usize = 1 << LEAF_BITS;
/// What an entry takes beside its key and value, as `weft-bench held` measures it.
pub(super) const ENTRY_BYTES: usize = 120;
/// How long it is kept in mind what is gone.
const GONE_KEPT: Duration = Duration::from_secs(60);
/// Bytes that this may take. Beyond it what is gone is forgotten at once.
const GONE_BYTES_MAX: usize = 16 << 20;
/// How far an entry mostly is, at most, from the place that its hash suggests.
const NEAR: usize = 16;
/// The end of what has none.
pub(super) const NEVER: u64 = u64::MAX;

/// Which of two writes of a key stays: the greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stamp {
    pub(super) version: u64,
    pub(super) origin: Origin,
}

/// A value, or that there is none any more. A million of them are searched and moved, so all but the hash is
/// elsewhere.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) hash: u64,
    /// What is written, then the bytes of [`Content`].
    written: ThinArc<Written, u8>,
}

/// What belongs to a key and its value.
#[derive(Clone, Copy, Debug)]
pub(super) struct Written {
    pub(super) stamp: Stamp,
    /// The number of its record in the stream of the stamp's origin.
    pub(super) seq: u64,
    /// When it expires, in nanoseconds on this process's clock. Of what is gone: until when that is kept in mind.
    pub(super) ends: u64,
    pub(super) is_gone: bool,
    key_len: u16,
    share_len: u16,
    tags_len: u16,
}

/// The bytes of an entry. All but the value have less than 64 KiB each.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Content<'a> {
    pub(super) key: &'a [u8],
    /// The name of a share; empty for a value that has none.
    pub(super) share: &'a [u8],
    /// As [`Tags`] has them.
    pub(super) tags: &'a [u8],
    pub(super) value: &'a [u8],
}

impl Deref for Entry {
    type Target = Written;

    fn deref(&self) -> &Written {
        &self.written.header.header
    }
}

impl Entry {
    /// What a record has set, until then.
    pub(super) fn new(hash: u64, stamp: Stamp, seq: u64, content: Content<'_>, ends: u64) -> Self {
        let Content { key, share, tags, value } = content;
        let [key_len, share_len, tags_len] = [key, share, tags]
            .map(|bytes| u16::try_from(bytes.len()).expect("invariant: records have no longer"));
        let written = Written { stamp, seq, ends, is_gone: false, key_len, share_len, tags_len };
        let bytes = [key, share, tags, value].concat();
        Self { hash, written: ThinArc::from_header_and_slice(written, &bytes) }
    }

    /// The same without its value, to be kept in mind until then.
    pub(super) fn gone(&self, ends: u64) -> Self {
        let written = Written { ends, is_gone: true, tags_len: 0, ..**self };
        let Content { key, share, .. } = self.content();
        let name = [key, share].concat();
        Self { hash: self.hash, written: ThinArc::from_header_and_slice(written, &name) }
    }

    /// Bytes of its content.
    pub(super) fn len(&self) -> usize {
        self.written.slice.len()
    }

    pub(super) fn content(&self) -> Content<'_> {
        let bytes = &self.written.slice;
        let (key, rest) = bytes.split_at(self.key_len.into());
        let (share, rest) = rest.split_at(self.share_len.into());
        let (tags, value) = rest.split_at(self.tags_len.into());
        Content { key, share, tags, value }
    }

    pub(super) fn key(&self) -> &[u8] {
        &self.written.slice[..self.key_len.into()]
    }

    /// What there is one of.
    fn name(&self) -> (&[u8], &[u8]) {
        let Content { key, share, .. } = self.content();
        (key, share)
    }

    /// What there is one of, in the order of a map.
    pub(super) fn place(&self) -> (u64, (&[u8], &[u8])) {
        (self.hash, self.name())
    }

    pub(super) fn value(&self) -> &[u8] {
        self.content().value
    }

    pub(super) fn has_tag(&self, tag: &[u8]) -> bool {
        let tags = Tags::read(self.content().tags).unwrap_or_default();
        tags.iter().any(|one| one == tag)
    }

    pub(super) fn dot(&self) -> Dot {
        Dot { origin: self.stamp.origin, seq: self.seq }
    }

    fn is_there(&self, now: u64, cleared: u64) -> bool {
        !self.is_gone && self.ends > now && self.stamp.version > cleared
    }

    /// What stands for it in its leaf's print.
    pub(super) fn print(&self) -> u64 {
        let Origin { peer, boot } = self.stamp.origin;
        mix(self.hash ^ mix(self.seq ^ mix(peer.0 ^ boot.0.rotate_left(29))))
    }

    fn size(&self) -> usize {
        ENTRY_BYTES + self.len()
    }
}

/// The tags that any of these has.
pub(super) fn tags_of(entries: &[Entry]) -> Vec<Box<[u8]>> {
    let of = |entry: &Entry| {
        Tags::read(entry.content().tags)
            .unwrap_or_default()
            .iter()
            .map(Box::from)
            .collect::<Vec<_>>()
    };
    let mut all: Vec<Box<[u8]>> = entries.iter().flat_map(of).collect();
    all.sort_unstable();
    all.dedup();
    all.truncate(TAGS_MAX);
    all
}

#[derive(Debug, Default)]
struct Leaf {
    /// By hash, then by key and share.
    entries: Vec<Entry>,
    /// Of those that are there.
    print: u64,
}

impl Leaf {
    fn find(&self, hash: u64, name: (&[u8], &[u8])) -> Result<usize, usize> {
        // Hashes are spread evenly, so it is near this place: fewer lines of memory are touched.
        let guess = ((u128::from(hash << LEAF_BITS) * self.entries.len() as u128) >> 64) as usize;
        let order = |entry: &Entry| entry.hash.cmp(&hash).then_with(|| entry.name().cmp(&name));
        let (lo, hi) = (guess.saturating_sub(NEAR), guess + NEAR);
        let from = self.entries.get(lo).filter(|entry| order(entry) == Less).map_or(0, |_| lo);
        let to = self
            .entries
            .get(hi)
            .filter(|entry| order(entry) == Greater)
            .map_or(self.entries.len(), |_| hi);
        let found = self.entries[from..to].binary_search_by(order);
        found.map(|at| from + at).map_err(|at| from + at)
    }

    /// Where entries with these hashes are.
    fn within(&self, (lo, hi): (u64, u64)) -> Range<usize> {
        let from = self.entries.partition_point(|entry| entry.hash < lo);
        from..from + self.entries[from..].partition_point(|entry| entry.hash <= hi)
    }
}

#[derive(Debug)]
pub(super) struct Map {
    leaves: Box<[RwLock<Leaf>]>,
    /// A bit for each leaf that was ever written to. In a small map most never are, and walks pass them without their locks.
    /// Relaxed: entries are read under the lock, and a reader that knows of a write sees the bit that was set before it.
    used: [AtomicU64; LEAVES / 64],
    /// What has this version or a lower one is gone.
    cleared: AtomicU64,
    count: AtomicUsize,
    bytes: AtomicUsize,
    /// Bytes of what is gone.
    gone: AtomicUsize,
    history: Option<History>,
}

const fn leaf_of(hash: u64) -> usize {
    (hash >> (u64::BITS - LEAF_BITS)) as usize
}

/// The first and the last hash of a leaf.
pub(super) const fn hashes_of(leaf: usize) -> (u64, u64) {
    let first = (leaf as u64) << (u64::BITS - LEAF_BITS);
    (first, first | (u64::MAX >> LEAF_BITS))
}

impl Map {
    pub(super) fn new(history: Option<History>) -> Self {
        Self {
            leaves: (0..LEAVES).map(|_| RwLock::default()).collect(),
            used: [const { AtomicU64::new(0) }; LEAVES / 64],
            cleared: AtomicU64::new(0),
            count: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            gone: AtomicUsize::new(0),
            history,
        }
    }

    pub(super) const fn history(&self) -> Option<&History> {
        self.history.as_ref()
    }

    /// Entries that take memory as values: what expired or was cleared may count for some seconds more.
    pub(super) fn len(&self) -> usize {
        self.count.load(Relaxed)
    }

    /// Bytes of these.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    pub(super) fn cleared(&self) -> u64 {
        self.cleared.load(Relaxed)
    }

    fn is_used(&self, leaf: usize) -> bool {
        self.used[leaf / 64].load(Relaxed) & (1 << (leaf % 64)) != 0
    }

    fn read(&self, leaf: usize) -> RwLockReadGuard<'_, Leaf> {
        self.leaves[leaf].read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self, leaf: usize) -> RwLockWriteGuard<'_, Leaf> {
        if !self.is_used(leaf) {
            self.used[leaf / 64].fetch_or(1 << (leaf % 64), Relaxed);
        }
        self.leaves[leaf].write().unwrap_or_else(PoisonError::into_inner)
    }

    fn count_in(&self, leaf: &mut Leaf, entry: &Entry) {
        if entry.is_gone {
            self.gone.fetch_add(entry.size(), Relaxed);
            return;
        }
        leaf.print ^= entry.print();
        self.count.fetch_add(1, Relaxed);
        self.bytes.fetch_add(entry.size(), Relaxed);
    }

    fn count_out(&self, leaf: &mut Leaf, entry: &Entry) {
        if entry.is_gone {
            self.gone.fetch_sub(entry.size(), Relaxed);
            return;
        }
        leaf.print ^= entry.print();
        self.count.fetch_sub(1, Relaxed);
        self.bytes.fetch_sub(entry.size(), Relaxed);
    }

    /// A key has this now.
    fn remember(&self, entry: &Entry) {
        self.history.iter().for_each(|history| history.note(entry));
    }

    /// Whether one more may be kept in mind that is gone.
    fn has_room_for_gone(&self) -> bool {
        self.gone.load(Relaxed) < GONE_BYTES_MAX
    }

    /// All that is there of a key with these hashes, which are of one leaf.
    pub(super) fn all(&self, hashes: (u64, u64), key: &[u8], now: u64) -> Vec<Entry> {
        let leaf = self.read(leaf_of(hashes.0));
        let of_key = leaf.entries[leaf.within(hashes)].iter().filter(|entry| entry.key() == key);
        of_key.filter(|entry| entry.is_there(now, self.cleared())).cloned().collect()
    }

    /// Takes out what these records have set of a key, with hashes as for [`all`](Self::all).
    pub(super) fn take(&self, hashes: (u64, u64), key: &[u8], is_it: impl Fn(Dot) -> bool) {
        let mut leaf = self.write(leaf_of(hashes.0));
        let within = leaf.within(hashes);
        let goes = |entry: &mut Entry| entry.key() == key && is_it(entry.dot());
        let gone: Vec<Entry> = leaf.entries.extract_if(within, goes).collect();
        gone.iter().for_each(|entry| self.count_out(&mut leaf, entry));
    }

    /// A write. Returns the record of what it replaced, or the stamp of a greater write that is here and stays.
    pub(super) fn put(&self, entry: Entry) -> Result<Option<Dot>, Stamp> {
        if entry.stamp.version <= self.cleared() {
            return Ok(None);
        }
        let mut leaf = self.write(leaf_of(entry.hash));
        let found = leaf.find(entry.hash, entry.name());
        if found.is_err() || found.is_ok_and(|at| leaf.entries[at].stamp < entry.stamp) {
            self.remember(&entry);
        }
        match found {
            Ok(at) if leaf.entries[at].stamp >= entry.stamp => Err(leaf.entries[at].stamp),
            Ok(at) if entry.is_gone && !self.has_room_for_gone() => {
                let before = leaf.entries.remove(at);
                self.count_out(&mut leaf, &before);
                Ok(Some(before.dot()))
            }
            Err(_) if entry.is_gone && !self.has_room_for_gone() => Ok(None),
            Ok(at) => {
                self.count_in(&mut leaf, &entry);
                let before = mem::replace(&mut leaf.entries[at], entry);
                self.count_out(&mut leaf, &before);
                Ok(Some(before.dot()))
            }
            Err(at) => {
                self.count_in(&mut leaf, &entry);
                leaf.entries.insert(at, entry);
                Ok(None)
            }
        }
    }

    /// All that has this version or a lower one is gone, for good.
    pub(super) fn clear(&self, version: u64) {
        if version <= self.cleared.fetch_max(version, Relaxed) {
            return;
        }
        self.history.iter().for_each(|history| history.note_clear(version));
        let mut gone = Vec::new();
        for at in (0..LEAVES).filter(|&at| self.is_used(at)) {
            let mut leaf = self.write(at);
            let (gone_here, kept): (Vec<_>, Vec<_>) = mem::take(&mut leaf.entries)
                .into_iter()
                .partition(|entry| entry.stamp.version <= version);
            gone_here.iter().for_each(|entry| self.count_out(&mut leaf, entry));
            leaf.entries = kept;
            gone.push(gone_here);
        }
        // A million values take longer to free than the loop may stand still.
        drop_later(gone);
    }

    /// Takes out what has expired in some leaves, and forgets what has been gone for long; returns the records of
    /// the latter.
    pub(super) fn sweep(&self, leaves: impl Iterator<Item = usize>, now: u64) -> Vec<Dot> {
        let mut forgotten = Vec::new();
        for at in leaves.filter(|&at| self.is_used(at)) {
            if self.read(at).entries.iter().all(|entry| entry.ends > now) {
                continue;
            }
            let mut leaf = self.write(at);
            let mut entries = mem::take(&mut leaf.entries);
            entries.retain_mut(|entry| {
                if entry.ends > now {
                    return true;
                }
                self.count_out(&mut leaf, entry);
                if entry.is_gone || !self.has_room_for_gone() {
                    forgotten.push(entry.dot());
                    return false;
                }
                *entry = entry.gone(after(now, GONE_KEPT));
                self.count_in(&mut leaf, entry);
                true
            });
            leaf.entries = entries;
        }
        forgotten
    }

    /// Takes over what another holder has with hashes `lo..=hi`: `theirs`, by hash and name, and what it has
    /// `shown` to have seen before. Tells of each key that changed, by its hash.
    pub(super) fn join(
        &self,
        (lo, hi): (u64, u64),
        theirs: Vec<Entry>,
        (seen, shown): (&mut Seen, &Seen),
        mut changed: impl FnMut(u64),
    ) {
        let mut theirs = theirs.into_iter().peekable();
        for at in leaf_of(lo)..=leaf_of(hi) {
            let last = hashes_of(at).1;
            if !self.is_used(at) && theirs.peek().is_none_or(|one| one.hash > last) {
                continue;
            }
            let mut leaf = self.write(at);
            let within = leaf.within((lo, hi));
            let begin = within.start;
            let mine: Vec<Entry> = leaf.entries.drain(within).collect();
            let mut joined = Vec::with_capacity(mine.len());
            let mut mine = mine.into_iter().peekable();
            loop {
                let next = theirs.peek().filter(|one| one.hash <= last);
                let order = match (mine.peek(), next) {
                    (None, None) => break,
                    (Some(_), None) => Less,
                    (None, Some(_)) => Greater,
                    (Some(a), Some(b)) => a.place().cmp(&b.place()),
                };
                let a = if order == Greater { None } else { mine.next() };
                let b = if order == Less { None } else { theirs.next() };
                let (hash, before) =
                    (a.as_ref().or(b.as_ref()).map(|e| e.hash), a.as_ref().map(Entry::dot));
                if let Some(a) = &a {
                    self.count_out(&mut leaf, a);
                }
                let stays = decide(a, b, seen, shown).filter(|e| e.stamp.version > self.cleared());
                if let Some(entry) = &stays {
                    self.count_in(&mut leaf, entry);
                }
                if stays.as_ref().map(Entry::dot) != before {
                    stays.iter().for_each(|entry| self.remember(entry));
                    hash.into_iter().for_each(&mut changed);
                }
                joined.extend(stays);
            }
            leaf.entries.splice(begin..begin, joined);
        }
    }

    /// The print of a leaf.
    pub(super) fn print(&self, leaf: usize) -> u64 {
        if self.is_used(leaf) { self.read(leaf).print } else { 0 }
    }

    /// Shows what is there from a hash on, hash by hash, while `take` says yes; nothing behind `hi`.
    pub(super) fn walk(
        &self,
        (lo, hi): (u64, u64),
        now: u64,
        mut take: impl FnMut(u64, &[Entry]) -> bool,
    ) {
        for at in (leaf_of(lo)..=leaf_of(hi)).filter(|&at| self.is_used(at)) {
            let leaf = self.read(at);
            let from = leaf.entries.partition_point(|entry| entry.hash < lo);
            let mut rest = leaf.entries[from..].iter().peekable();
            let mut alike = Vec::new();
            while let Some(entry) = rest.next().filter(|entry| entry.hash <= hi) {
                alike.extend(entry.is_there(now, self.cleared()).then(|| entry.clone()));
                if rest.peek().is_some_and(|next| next.hash == entry.hash) || alike.is_empty() {
                    continue;
                }
                if !take(entry.hash, &alike) {
                    return;
                }
                alike.clear();
            }
        }
    }
}

impl Drop for Map {
    fn drop(&mut self) {
        // As above: the loop may be the last to have it.
        drop_later(mem::take(&mut self.leaves));
    }
}

/// A moment so much later, in nanoseconds.
pub(super) fn after(now: u64, time: Duration) -> u64 {
    now.saturating_add(u64::try_from(time.as_nanos()).unwrap_or(NEVER))
}

/// When what was just deleted is forgotten.
pub(super) fn gone_until(now: u64) -> u64 {
    after(now, GONE_KEPT)
}

/// Which of two holders' entries of a key stays at the first one, if any: see `seen`.
fn decide(
    mine: Option<Entry>,
    theirs: Option<Entry>,
    seen: &mut Seen,
    shown: &Seen,
) -> Option<Entry> {
    // What I keep in mind as gone is no value that they could lack.
    let mine_stays = mine.as_ref().is_some_and(|mine| mine.is_gone || !shown.contains(mine.dot()));
    let theirs_comes = theirs.as_ref().is_some_and(|theirs| !seen.contains(theirs.dot()));
    let (stays, goes) = match (mine, theirs) {
        (Some(mine), Some(theirs)) if mine.dot() == theirs.dot() => (Some(mine), None),
        (Some(mine), Some(theirs)) if mine_stays && theirs_comes => {
            if theirs.stamp > mine.stamp {
                (Some(theirs), Some(mine))
            } else {
                (Some(mine), Some(theirs))
            }
        }
        (mine, theirs) if mine_stays => (mine, theirs),
        (mine, theirs) if theirs_comes => (theirs, mine),
        (mine, _) => (None, mine),
    };
    // It can come by its record yet, and must find that it is over.
    if let Some(goes) = goes {
        seen.note(goes.dot());
    }
    stays
}
