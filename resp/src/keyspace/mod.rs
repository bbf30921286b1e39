//! The sixteen databases, as an index of their replicated namespaces.
//!
//! Commands read and change the index directly. On the leader, every change is also journalled as
//! replicated entries (`write`), and on every agent the mesh's change feed updates the index
//! (`replay`). `layout` defines the entries, and `undo` rolls changes back. This file holds the
//! state and the reads.

mod busy_lists;
mod collection;
mod commit;
mod conflicts;
mod contents;
#[cfg(test)]
mod cost_tests;
mod database;
mod displaced;
mod expiries;
mod fallback;
mod folded;
mod hollow;
#[cfg(feature = "strong")]
mod image;
mod journal;
mod layout;
mod memory;
mod messages;
mod parts;
mod reads;
mod reclaim;
mod record;
mod replay;
mod string_edits;
mod table;
#[cfg(test)]
mod tests;
mod trim;
mod undo;
#[cfg(test)]
mod undo_tests;
mod witness;
mod write;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use elsa::FrozenBTreeMap;
use smallvec::SmallVec;
use weft::extension::WriteBatch;

use self::busy_lists::BusyLists;
pub(crate) use self::collection::*;
pub(crate) use self::commit::Packing;
use self::conflicts::Conflicts;
use self::database::Database;
use self::expiries::Expiries;
use self::folded::Folded;
#[cfg(feature = "strong")]
pub(crate) use self::image::{image_deadline, with_image_deadline};
use self::journal::Journal;
pub(crate) use self::journal::{CHANNEL_DATABASE, SHARD_CHANNEL_DATABASE, Touched};
pub(crate) use self::layout::{KEY_BYTES_MAX, Kind, MEMBER_BYTES_MAX, VALUE_BYTES_MAX};
pub(crate) use self::messages::Fragments;
use self::parts::Parts;
pub(crate) use self::reads::Read;
pub(crate) use self::reclaim::Retention;
use self::record::{NEVER, Record};
pub(crate) use self::string_edits::Overwrite;
use self::table::SHARDS;
pub(crate) use self::table::WARMED_MAX;
use self::undo::UndoLog;
use crate::bugs::Bug;
use crate::config::{DATABASES, Events, Eviction, REQUEST_BYTES_DEFAULT};

/// The most that a writer's Unix deadline may differ from the local one and still be reported.
/// Beyond it the wall clocks disagree, and only the remaining time is meaningful.
const CLOCK_TOLERANCE_MS: u64 = 1_000;

/// The key holds another type than the command works on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WrongType;

/// The expiry of a string that is being set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ttl {
    None,
    /// That of the current value.
    Keep,
    /// A time in Unix milliseconds. One in the past deletes the key.
    At(i64),
}

/// The content of a key.
#[derive(Clone, Copy)]
pub(crate) enum Value<'a> {
    String(&'a [u8]),
    Collection(&'a AnyCollection),
}

/// Counts of events since the start.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    hits: [Cell<u64>; DATABASES],
    misses: [Cell<u64>; DATABASES],
    pub(crate) expired: u64,
    evicted: [u64; DATABASES],
}

/// The size and the counters of one database.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DatabaseStats {
    pub(crate) keys: usize,
    pub(crate) bytes: usize,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    pub(crate) evicted: u64,
}

/// All databases. Methods that take a key act on the [selected](Self::select) one.
pub(crate) struct Keyspace {
    databases: Vec<Database>,
    selected: usize,
    /// Milliseconds on the mesh's monotonic clock. Time stands still during a command.
    now: u64,
    unix_ms: i64,
    own_unix_ms: i64,
    rng: fastrand::Rng,
    journal: Journal,
    parts: [Parts; DATABASES],
    postponed: [BTreeMap<Box<[u8]>, fallback::Postponed>; DATABASES],
    displaced: displaced::Displaced,
    expiries: Expiries,
    /// The reads that the leader does not know of yet, and when it was last told.
    reads: RefCell<Vec<Read>>,
    reads_taken_at: u64,
    pub(crate) reports_reads: bool,
    /// The longest value, field or member that commands may split into parts.
    pub(crate) value_bytes_max: usize,
    /// Whether the current command changes only the groups or the history of streams.
    pub(crate) spares_watches: bool,
    touched: Touched,
    undo: UndoLog,
    /// The database, ID and key of each collection that may have changed since the last commit.
    open: Vec<OpenCollection>,
    /// Copies of the packed collections that the current command has read, by database and ID.
    unpacked: FrozenBTreeMap<(usize, u64), Box<AnyCollection>>,
    pub(crate) packing: Packing,
    /// Sets this leader's pushes to lists apart from those of a rival. Random and odd, so that the
    /// positions of two runs of pushes rarely meet.
    pub(crate) push_offset: u16,
    busy_lists: BusyLists,
    conflicts: Conflicts,
    /// When the index was built.
    loaded_at: u64,
    /// The number of sweeps so far, which selects the part that the next one visits.
    sweeps: usize,
    /// The memory limit and the eviction policy on which the agents agree, once they have compared.
    pub(crate) agreed_limit: Option<(usize, Eviction)>,
    /// For each database, the keys that the regions which share it let this one evict.
    pub(crate) allowed_eviction: [Eviction; DATABASES],
    pub(crate) retention: Retention,
    /// The keyspace events to publish.
    pub(crate) events: Events,
    /// Whether lookups count as hits and misses, as those of read-only commands do.
    pub(crate) counts_lookups: bool,
    /// Whether a lookup makes its key the most recently used.
    pub(crate) marks_access: bool,
    pub(crate) counters: Counters,
    /// Every event, published or not, as "event key".
    #[cfg(test)]
    pub(crate) emitted: Vec<String>,
    pub(crate) bug: Option<Bug>,
}

/// A collection that the current command has borrowed mutably.
#[derive(Debug)]
struct OpenCollection {
    db: usize,
    id: u64,
    key: Box<[u8]>,
    /// Whether its header has not been journalled yet.
    is_new: bool,
    /// Whether any of its elements was stored outside its header.
    had_entries: bool,
}

impl Keyspace {
    pub(crate) fn new(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        Self {
            databases: (0..DATABASES).map(|_| Database::new(rng.u64(..))).collect(),
            selected: 0,
            now: 0,
            unix_ms: 0,
            own_unix_ms: 0,
            rng,
            journal: Journal::new(fastrand::Rng::with_seed(!seed).u64(..)),
            parts: Default::default(),
            postponed: Default::default(),
            displaced: displaced::Displaced::default(),
            expiries: Expiries::default(),
            reads: RefCell::default(),
            reads_taken_at: 0,
            reports_reads: false,
            value_bytes_max: REQUEST_BYTES_DEFAULT,
            spares_watches: false,
            touched: Touched::default(),
            undo: UndoLog::default(),
            open: Vec::new(),
            unpacked: FrozenBTreeMap::new(),
            packing: Packing::default(),
            push_offset: 0,
            busy_lists: BusyLists::default(),
            conflicts: Conflicts::default(),
            loaded_at: 0,
            sweeps: 0,
            agreed_limit: None,
            allowed_eviction: [Eviction::AllKeysLru; DATABASES],
            retention: Retention::default(),
            events: Events::default(),
            counts_lookups: false,
            marks_access: true,
            counters: Counters::default(),
            #[cfg(test)]
            emitted: Vec::new(),
            bug: None,
        }
    }

    /// Sets the time on the mesh's monotonic clock and on the wall clock.
    pub(crate) const fn set_time(&mut self, now: Duration, unix_ms: i64) {
        (self.now, self.unix_ms, self.own_unix_ms) = (millis(now), unix_ms, unix_ms);
    }

    /// Runs the next commands with the wall clock of their client's agent.
    pub(crate) const fn borrow_time(&mut self, unix_ms: i64) {
        self.unix_ms = unix_ms;
    }

    /// Returns the time on this agent's own wall clock, so that one clock measures all idle times.
    pub(crate) const fn own_now_ms(&self) -> i64 {
        self.own_unix_ms
    }

    /// Returns the time in Unix milliseconds.
    pub(crate) const fn now_ms(&self) -> i64 {
        self.unix_ms
    }

    pub(crate) const fn selected(&self) -> usize {
        self.selected
    }

    pub(crate) const fn select(&mut self, db: usize) {
        self.selected = db;
    }

    pub(crate) fn kind(&self, key: &[u8]) -> Option<Kind> {
        self.kind_in(self.selected, key)
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.live(key).is_some()
    }

    /// Returns the number of keys. Expired ones may count for a moment longer.
    pub(crate) fn len(&self) -> usize {
        if Bug::CountsEmptyCollections.is(self.bug) {
            return self.database().table.len();
        }
        self.database().counts().0
    }

    /// Returns the number of keys in a database, and how many of them expire.
    pub(crate) fn counts(&self, db: usize) -> (usize, usize) {
        self.databases[db].counts()
    }

    pub(crate) fn stats(&self, db: usize) -> DatabaseStats {
        let Counters { hits, misses, evicted, .. } = &self.counters;
        let (keys, bytes) = (self.counts(db).0, self.databases[db].stored_bytes);
        DatabaseStats {
            keys,
            bytes,
            hits: hits[db].get(),
            misses: misses[db].get(),
            evicted: evicted[db],
        }
    }

    /// Returns the memory that the keys of all databases take.
    pub(crate) fn used_bytes(&self) -> usize {
        self.databases.iter().map(|database| database.stored_bytes).sum()
    }

    pub(crate) fn idle_ms(&self, key: &[u8]) -> Option<u64> {
        self.live(key).map(|record| record.idle_ms(self.now))
    }

    pub(crate) fn string(&self, key: &[u8]) -> Result<Option<&[u8]>, WrongType> {
        match self.access(key) {
            Some(record) if record.metadata().kind != Kind::String => {
                let header = Some(record).filter(|it| it.metadata().kind == Kind::LargeString);
                let string = header.and_then(|it| LargeString::downcast(self.collection_of(it)?));
                string.map(LargeString::value).ok_or(WrongType)
            }
            record => Ok(record.map(Record::value)),
        }
    }

    /// Returns the content of a key, which does not count as a use of it.
    pub(crate) fn value(&self, key: &[u8]) -> Option<Value<'_>> {
        let record = self.live(key)?;
        Some(
            self.collection_of(record)
                .map_or_else(|| Value::String(record.value()), Value::Collection),
        )
    }

    /// Returns a key's share of [`used_bytes`](Self::used_bytes).
    pub(crate) fn memory_usage(&self, key: &[u8]) -> Option<usize> {
        let record = self.live(key)?;
        let Some((_, id)) = record.collection() else { return Some(record.stored_bytes()) };
        let Database { bodies, folded, .. } = self.database();
        let in_body = bodies.get(&id).map_or(0, |it| it.counted_bytes + it.contents.edited_bytes());
        Some(record.stored_bytes() + in_body + folded.get(&id).map_or(0, Folded::memory_bytes))
    }

    /// Returns a stream of any database, which does not count as a use of it.
    pub(crate) fn stream_in(&self, db: usize, key: &[u8]) -> Option<&Stream> {
        let (_, id) = self.databases[db].live(key, self.now)?.collection()?;
        Stream::downcast(&self.databases[db].bodies.get(&id)?.contents.collection)
    }

    pub(crate) fn set_idle_ms(&self, key: &[u8], idle_ms: u64) {
        let at = self.now.wrapping_sub(idle_ms.min(record::IDLE_MAX_MS / 2));
        self.live(key).inspect(|record| record.mark_accessed(at));
    }

    pub(crate) fn get<C: Collection>(&self, key: &[u8]) -> Result<Option<&C>, WrongType> {
        Ok(self.header::<C>(key)?.and_then(|header| C::downcast(self.collection_of(header)?)))
    }

    /// Returns when a key expires, in Unix milliseconds, or `None` if it is missing or persistent.
    pub(crate) fn expires_at(&self, key: &[u8]) -> Option<i64> {
        let record = self.live(key).filter(|record| record.deadline != NEVER)?;
        let local = self.unix_ms.saturating_add_unsigned(record.deadline - self.now);
        let is_plausible =
            |at: &i64| at.abs_diff(local) <= CLOCK_TOLERANCE_MS && *at > self.unix_ms;
        Some(record.metadata().expires_at.filter(is_plausible).unwrap_or(local))
    }

    /// Visits whole shards from `cursor` until it has found `count` keys. Returns the next cursor,
    /// which is zero at the end.
    pub(crate) fn scan(
        &self,
        cursor: u64,
        count: usize,
        mut visit: impl FnMut(&[u8], Kind),
    ) -> u64 {
        let (database, mut found) = (self.database(), 0);
        for shard in usize::try_from(cursor).unwrap_or(SHARDS)..SHARDS {
            let mut records = database.table.shard(shard).peekable();
            // Skipping empty shards lets the last page end the iteration.
            if found >= count.max(1) && records.peek().is_some() {
                return shard as u64;
            }
            for record in records.filter(|record| database.is_live(record, self.now)) {
                visit(record.key(), record.visible_kind());
                found += 1;
            }
        }
        0
    }

    pub(crate) fn random_key(&self, rng: &mut fastrand::Rng) -> Option<&[u8]> {
        let database = self.database();
        let mut records = database.table.iter_from_random(rng);
        records.find(|record| database.is_live(record, self.now)).map(Record::key)
    }

    /// Prepares for lookups of up to [`WARMED_MAX`] keys. `list` passes each to its argument, with
    /// whether its value will be read, and is called only if the database is large enough to gain.
    pub(crate) fn warm(&self, db: usize, list: impl FnOnce(&mut dyn FnMut(&[u8], bool))) {
        let table = &self.databases[db].table;
        if table.is_large() {
            let mut locations = SmallVec::<_, WARMED_MAX>::new();
            list(&mut |key, is_read| locations.push((table.locate(key), is_read)));
            table.warm(&locations);
        }
    }

    /// Returns a hash of a string's value, or of a key's absence. A collection has none.
    pub(crate) fn digest(&self, key: &[u8]) -> Option<u64> {
        let Some(record) = self.live(key) else { return Some(0) };
        let digest = rapidhash::v3::rapidhash_v3(record.value());
        let expires_at = record.metadata().expires_at.unwrap_or(0).cast_unsigned();
        record.collection().is_none().then_some(digest ^ expires_at)
    }

    /// Returns the [digests](Self::digest) of the keys that have changed, unless some were evicted.
    pub(crate) fn touched_digests(&self) -> impl Iterator<Item = (Vec<u8>, u64)> {
        let keys = self.touched.keys_of(self.selected).filter(|_| !self.touched.has_evictions);
        keys.filter_map(|key| Some((key.to_vec(), self.digest(key)?)))
    }

    /// Returns the keys that have changed. The engine drains them after every command.
    pub(crate) const fn touched(&mut self) -> &mut Touched {
        &mut self.touched
    }

    pub(crate) const fn has_just_evicted(&self) -> bool {
        self.touched.has_evictions
    }

    /// Like [`kind`](Self::kind), for any database.
    pub(crate) fn kind_in(&self, db: usize, key: &[u8]) -> Option<Kind> {
        self.databases[db].live(key, self.now).map(Record::visible_kind)
    }

    /// Returns the size of the writes that have not been submitted to the mesh yet.
    pub(crate) fn journal_bytes(&self) -> usize {
        let is_empty = self.journal.batch.is_empty() && self.open.is_empty();
        if is_empty { 0 } else { self.journal.batch.bytes().max(1) }
    }

    /// Returns the writes that have not been submitted to the mesh yet.
    pub(crate) const fn journal(&mut self) -> &mut WriteBatch {
        &mut self.journal.batch
    }

    pub(crate) fn take_journal(&mut self) -> WriteBatch {
        self.journal.last_element = None;
        self.journal.batch.take()
    }

    fn database(&self) -> &Database {
        &self.databases[self.selected]
    }

    fn live(&self, key: &[u8]) -> Option<&Record> {
        self.database().live(key, self.now)
    }

    /// Like [`live`](Self::live), but counts as a use of the key.
    fn access(&self, key: &[u8]) -> Option<&Record> {
        let record = self.look_up(key);
        record.filter(|_| self.marks_access).inspect(|record| self.note_access(record));
        record
    }

    /// Like [`contains`](Self::contains), but counts as a hit or miss.
    pub(crate) fn probe(&self, key: &[u8]) -> bool {
        self.look_up(key).is_some()
    }

    fn look_up(&self, key: &[u8]) -> Option<&Record> {
        let record = self.live(key);
        let counter = if record.is_some() { &self.counters.hits } else { &self.counters.misses };
        let counter = &counter[self.selected];
        counter.set(counter.get() + u64::from(self.counts_lookups));
        record
    }

    fn collection_id<C: Collection>(&self, key: &[u8]) -> Result<Option<u64>, WrongType> {
        Ok(self.header::<C>(key)?.and_then(Record::collection).map(|(_, id)| id))
    }

    fn header<C: Collection>(&self, key: &[u8]) -> Result<Option<&Record>, WrongType> {
        match self.access(key) {
            Some(record) if record.metadata().kind != C::KIND => Err(WrongType),
            header => Ok(header),
        }
    }

    fn collection_of(&self, header: &Record) -> Option<&AnyCollection> {
        let (kind, id) = header.collection()?;
        let in_body = self.database().bodies.get(&id).map(|body| &body.contents.collection);
        in_body.or_else(|| self.unpacked.get(&(self.selected, id))).or_else(|| {
            let collection = if let Some(folded) = self.database().folded.get(&id) {
                folded.unfold(header.base()).collection
            } else {
                let mut collection = AnyCollection::new(kind)?;
                collection.elements_mut().load(header.base());
                collection
            };
            Some(self.unpacked.insert((self.selected, id), Box::new(collection)))
        })
    }

    fn forget_unpacked(&mut self) {
        while self.unpacked.as_mut().pop_last().is_some() {}
    }

    /// Converts a time in Unix milliseconds to a deadline on the monotonic clock.
    fn deadline_of(&self, expires_at: Option<i64>) -> u64 {
        let remaining = |at: i64| at.saturating_sub(self.unix_ms);
        expires_at.map_or(NEVER, |at| self.now.saturating_add_signed(remaining(at)))
    }
}

const fn millis(time: Duration) -> u64 {
    // A monotonic clock needs millions of years to overflow this.
    time.as_millis() as u64
}
