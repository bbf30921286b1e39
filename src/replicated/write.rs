//! Writes to a replicated namespace: options, validation and publishing.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot;
use weft_cache::TAGS_MAX;
use weft_cache::sync::woken;
use weft_proto::id::{KeyHash, KeyHasher};
use weft_proto::wire::note::Priority;
use weft_proto::wire::record::RecordKind;
use weft_proto::wire::value::{
    RecordRanges, Tags, VALUE_BYTES_MAX, VALUE_KEY_BYTES_MAX, ValueChange, ValueRecord,
};

use super::capacity::admit;
use super::causal_context::Noted;
use super::crdt::{self, Own, hash_of, hashes_of, print_of, records_of};
use super::entry::{Content, Entry, Stamp, tags_of};
use super::error::ReplicatedError;
use super::expiry::{self, NEVER, gone_until};
use super::namespace::{Opened, Space, Standing};
use super::storage::Map;
use crate::publish::{
    Call, Change, Changed, Expected, Outgoing, Portion, Publisher, Publishing, Room,
};
use crate::registry::{Invalidation, Registry};
use crate::types::{PublishError, check_tag};

/// The part of a handle that does not depend on the value type.
pub(super) struct Place {
    pub(super) opened: Arc<Opened>,
    pub(super) publisher: Publisher,
    pub(super) registry: Arc<Registry>,
}

impl Place {
    pub(super) fn now(&self) -> u64 {
        self.registry.time().now().as_nanos()
    }

    pub(super) fn space(&self) -> &Space {
        &self.opened.space
    }

    /// Returns the storage. Fails in a forked child process, where its locks may never be released.
    pub(super) fn map(&self) -> Result<&Map, ReplicatedError> {
        if self.publisher.is_here() { Ok(&self.space().map) } else { Err(ReplicatedError::Over) }
    }

    /// Returns the replica's causal state, which the event loop owns.
    pub(super) async fn noted(&self) -> Result<Noted, ReplicatedError> {
        self.map()?;
        let space = self.space();
        if !self.publisher.has_queue() {
            let greatest = *space.alone.lock().unwrap_or_else(PoisonError::into_inner);
            return Ok(Noted { greatest, ..Noted::default() });
        }
        let (asks, noted) = oneshot::channel();
        space.asking.lock().unwrap_or_else(PoisonError::into_inner).push(asks);
        // Check after registering the request. If the event loop stops later, it drops the request.
        if *space.standing.borrow() == Standing::Over {
            return Err(ReplicatedError::Over);
        }
        self.opened.touch();
        self.publisher.wake();
        woken(noted).await.map_err(|_| ReplicatedError::Over)
    }

    /// Has the event loop merge `state` into the replica's causal state.
    #[cfg(feature = "regions")]
    pub(super) fn learn(&self, noted: Noted) {
        self.space().learned.lock().unwrap_or_else(PoisonError::into_inner).push(noted);
        self.opened.touch();
        self.publisher.wake();
    }

    /// Invalidates the cache of decoded values. A standalone mesh has no event loop to do that.
    fn forget(&self, dropped: Invalidation<'_>) {
        if let Some(cache) = self.registry.cache_named(self.space().name.as_str()) {
            cache.apply(dropped);
        }
    }

    /// Publishes a write to the entries with `hash`, and waits until it is visible locally. Returns
    /// `false` if the precondition `expects` did not hold.
    ///
    /// The flag paired with `expects` is whether the write keeps the deadline of the expected
    /// value. `acks` is the number of acknowledgements to wait for and their timeout.
    async fn write(
        &self,
        hash: u64,
        key: &[u8],
        change: ValueChange<'_>,
        (expects, copies): ((Option<Expected>, bool), (usize, Duration)),
    ) -> Result<bool, ReplicatedError> {
        let (space, publisher) = (self.space(), &self.publisher);
        let (field, value) = match change {
            ValueChange::Share { field, value, .. } => (field, value),
            ValueChange::Remove { field: Some(field), .. } => (field, &[][..]),
            ValueChange::Set { value, .. } => (&[][..], value),
            _ => (&[][..], &[][..]),
        };
        let (len, max) = (key.len().max(field.len()), VALUE_KEY_BYTES_MAX);
        if len > max {
            return Err(ReplicatedError::KeyLength { len, max });
        }
        let Some(text) = (ValueRecord { version: 1, key, of: None, change }).text() else {
            return Err(ReplicatedError::TooLong {
                len: key.len() + value.len(),
                max: VALUE_BYTES_MAX,
            });
        };
        let changed = if publisher.has_queue() {
            let (change, outcome) = Change::new(expects, copies);
            let record = Outgoing {
                kind: RecordKind::Value,
                namespace: space.name.clone(),
                hash: KeyHash(hash),
                text: Some(text.into()),
                note: None,
                others: Box::default(),
                change: Some(Arc::new(change)),
            };
            Publishing::new(Queueing { publisher, record: Some(record) }).await?;
            woken(outcome).await.map_err(|_| ReplicatedError::Over)?
        } else {
            if copies.0 > 0 {
                return Err(ReplicatedError::TooFewHolders { wanted: copies.0, holders: 0 });
            }
            let changed = alone(space, publisher.hasher(), (hash, &text), expects, self.now());
            let (clears, keys) = (change == ValueChange::Clear, [publisher.hash(key).0]);
            self.forget(if clears { Invalidation::ALL } else { Invalidation::Keys(&keys) });
            changed
        };
        match changed {
            Changed::Done => Ok(true),
            Changed::Conflict => Ok(false),
            Changed::Full => {
                Err(ReplicatedError::Full { bytes: space.map.bytes(), limit: space.limit })
            }
            Changed::Uncopied(holders) => {
                Err(ReplicatedError::Uncopied { wanted: copies.0, holders })
            }
            Changed::TooFewHolders(holders) => {
                Err(ReplicatedError::TooFewHolders { wanted: copies.0, holders })
            }
        }
    }
}

/// The operation that a write performs.
pub(super) enum What<'a> {
    Set(Vec<u8>),
    Delete,
    Clear,
    Shares(Shares<'a>),
}

/// A write of shares. It is computed from the current shares, and recomputed if they change before
/// it is published.
pub(super) struct Shares<'a> {
    /// The field whose shares are written, or `None` for all fields.
    pub(super) field: Option<Vec<u8>>,
    pub(super) make: Box<Make<'a>>,
}

impl<'a> Shares<'a> {
    /// Returns a write to a key without fields.
    pub(super) fn new(
        make: impl Fn(&[Entry], &Own) -> Result<Made, ReplicatedError> + Send + Sync + 'a,
    ) -> Self {
        Self { field: Some(Vec::new()), make: Box::new(make) }
    }

    /// Returns a write that replaces all current shares with `value`, or deletes them if it is
    /// `None`.
    pub(super) fn instead_of_all(value: Option<Vec<u8>>) -> Self {
        Self::new(move |there, _| {
            Ok(Made { value: value.clone(), replaced: there.to_vec(), is_merged: false })
        })
    }
}

/// Computes an update from the current shares and the set of shares that belong to this writer.
type Make<'a> = dyn Fn(&[Entry], &Own) -> Result<Made, ReplicatedError> + Send + Sync + 'a;

/// A new share, and the shares that it supersedes.
pub(super) struct Made {
    /// The encoded share, or `None` for a removal.
    pub(super) value: Option<Vec<u8>>,
    pub(super) replaced: Vec<Entry>,
    /// Whether the share inherits the current deadline and the tags of the shares that it
    /// supersedes, unless the caller sets them.
    pub(super) is_merged: bool,
}

/// The default for [`ReplicatedWrite::timeout`].
const COPIES_PATIENCE: Duration = Duration::from_secs(30);
/// The most ranges of shares that one record removes.
const REMOVED_MAX: usize = 1_024;
const _: () = assert!(REMOVED_MAX * RecordRanges::RANGE_BYTES < u16::MAX as usize);

/// A pending write to a replicated namespace. Await it to perform the write.
///
/// The future waits while the publish queue is full, and then until the write is visible on this
/// peer. If it is dropped after the first poll, the write may or may not take effect.
///
/// # Errors
///
/// Nothing was changed after these errors:
///
/// - [`ReplicatedError::Encode`], [`ReplicatedError::KeyLength`], [`ReplicatedError::TooLong`] or
///   [`ReplicatedError::Ttl`] if the value, key or time to live is invalid.
/// - [`ReplicatedError::Full`] if the namespace has reached its size limit.
/// - [`ReplicatedError::Publish`] if a tag is invalid or the write cannot be queued.
/// - [`ReplicatedError::Decode`] or [`ReplicatedError::Merge`] if merging fails.
/// - [`ReplicatedError::TooFewHolders`] if there are too few replicas for [`acked`](Self::acked).
///
/// After [`ReplicatedError::Uncopied`] the write has taken effect, and after
/// [`ReplicatedError::Over`] it may have.
#[doc(alias = "HeldWrite")]
#[must_use = "nothing is written until the write is awaited"]
pub struct ReplicatedWrite<'a> {
    place: &'a Place,
    key: Box<[u8]>,
    lives: Option<Duration>,
    /// Whether `ttl` is what remains of the current value's time to live.
    keeps_deadline: bool,
    tags: Vec<Box<[u8]>>,
    /// The number of acknowledgements to wait for, and their timeout.
    copies: (usize, Duration),
    what: Result<What<'a>, ReplicatedError>,
    expects: Option<Expected>,
}

impl<'a> ReplicatedWrite<'a> {
    pub(super) fn new(
        place: &'a Place,
        key: &[u8],
        what: Result<What<'a>, ReplicatedError>,
    ) -> Self {
        let (key, copies) = (key.into(), (0, COPIES_PATIENCE));
        let (lives, keeps_deadline) = (None, false);
        Self { place, key, lives, keeps_deadline, tags: Vec::new(), copies, what, expects: None }
    }

    /// Sets the time to live, in whole milliseconds up to 49 days.
    ///
    /// By default a value does not expire, and a merged write keeps the expiry of the current
    /// value. With a time to live, a merged write sets the deadline of the whole value. The value
    /// has the same deadline on every replica, regardless of their wall clocks.
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.lives = Some(ttl);
        self
    }

    /// Adds a tag for [`Replicated::delete_tag`](crate::Replicated::delete_tag).
    ///
    /// A tag is 1 to 256 bytes long. A value can have up to 64 tags.
    pub fn tag(mut self, tag: impl AsRef<[u8]>) -> Self {
        self.tags.push(tag.as_ref().into());
        self
    }

    /// Also waits until `replicas` other replicas have the write.
    ///
    /// The write then survives as long as one of them runs. Only current replicas are asked. Fails
    /// with [`ReplicatedError::TooFewHolders`] if there are not enough of them, and with
    /// [`ReplicatedError::Uncopied`] after the [`timeout`](Self::timeout).
    pub const fn acked(mut self, holders: usize) -> Self {
        self.copies.0 = holders;
        self
    }

    /// Sets how long [`acked`](Self::acked) waits. Defaults to 30 seconds.
    ///
    /// A timeout does not roll the write back.
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.copies.1 = timeout;
        self
    }

    /// Copies the remaining time to live and the tags of `entries`.
    pub(super) fn like(mut self, entries: &[Entry]) -> Self {
        let ends = entries.iter().map(|entry| entry.ends).max().filter(|&ends| ends != NEVER);
        let left = ends.map(|ends| ends.saturating_sub(self.place.now()));
        self.lives = left.map(Duration::from_nanos);
        self.keeps_deadline = left.is_some();
        self.tags = tags_of(entries);
        self
    }

    /// Makes the write conditional on the key's entries being unchanged.
    pub(super) const fn expecting(mut self, expected: Expected) -> Self {
        self.expects = Some(expected);
        self
    }

    /// Performs the write. Returns `false` if its precondition did not hold.
    pub(super) async fn run(self) -> Result<bool, ReplicatedError> {
        let Self { place, key, lives, keeps_deadline, tags, copies, what, expects } = self;
        let terms = ((expects, keeps_deadline), copies);
        let (hash, hasher) = (place.publisher.hash(&key).0, place.publisher.hasher());
        let Shares { field, make } = match what? {
            What::Set(value) => {
                let (lives_ms, tags) = (lives.map_or(Ok(0), millis)?, tags_bytes(&tags)?);
                let change = ValueChange::Set { lives_ms, tags: own_tags(&tags), value: &value };
                return place.write(hash, &key, change, terms).await;
            }
            What::Delete => {
                return place.write(hash, &key, ValueChange::Delete, terms).await;
            }
            What::Clear => {
                return place.write(hash, &key, ValueChange::Clear, terms).await;
            }
            What::Shares(shares) => shares,
        };
        let one = field.as_ref().map(|field| hash_of(hasher, hash, field));
        let hashes = one.map_or_else(|| hashes_of(hash), |hash| (hash, hash));
        loop {
            let (own, now) = (place.space().own(), place.now());
            let there = place.map()?.all(hashes, &key, now);
            let made = make(&there, &own)?;
            let replaced = records_of(&made.replaced);
            // Only a limited number of ranges fit in the record with the value. The rest are
            // removed afterwards, so readers may briefly see too many shares, but never too few.
            let beside = made.value.as_ref().map_or(0, |_| replaced.len().min(REMOVED_MAX));
            let (beside, rest) = replaced.split_at(beside);
            let mut expected = expects;
            if let Some(value) = &made.value {
                let expected = expected.take().unwrap_or_else(|| Expected::of(hashes, &there));
                let (lives_ms, keeps_time, tags) = made.terms(&there, now, (lives, &tags))?;
                let keeps_time = keeps_time || keeps_deadline;
                let (writer, field) = (own.writer, field.as_deref().unwrap_or_default());
                let (tags, replaced) = (own_tags(&tags), RecordRanges::bytes(beside));
                let replaced = own_ranges(&replaced);
                let change = ValueChange::Share {
                    lives_ms,
                    tags,
                    keeps_time,
                    writer,
                    field,
                    value,
                    replaced,
                };
                let terms = ((Some(expected), keeps_time), copies);
                if !place.write(hashes.0, &key, change, terms).await? {
                    if expects.is_some() {
                        return Ok(false);
                    }
                    continue;
                }
            }
            for some in rest.chunks(REMOVED_MAX) {
                let replaced = RecordRanges::bytes(some);
                let (field, replaced) = (field.as_deref(), own_ranges(&replaced));
                let change = ValueChange::Remove { field, replaced };
                if !place.write(hashes.0, &key, change, ((expected.take(), false), copies)).await? {
                    return Ok(false);
                }
            }
            return Ok(true);
        }
    }
}

impl Made {
    /// Returns the share's time to live in milliseconds, whether that keeps the current deadline,
    /// and its encoded tags. `overrides` is the time to live and the tags that the caller set.
    fn terms(
        &self,
        there: &[Entry],
        now: u64,
        given: (Option<Duration>, &[Box<[u8]>]),
    ) -> Result<(u32, bool, Vec<u8>), ReplicatedError> {
        let ends = there.iter().map(|entry| entry.ends).max().filter(|&ends| ends != NEVER);
        let left = ends.map(|ends| Duration::from_nanos(ends.saturating_sub(now)));
        let left = left.filter(|_| self.is_merged && given.0.is_none());
        let tags = if self.is_merged && given.1.is_empty() {
            tags_bytes(&tags_of(&self.replaced))
        } else {
            tags_bytes(given.1)
        };
        Ok((left.or(given.0).map_or(Ok(0), millis)?, left.is_some(), tags?))
    }
}

fn own_tags(bytes: &[u8]) -> Tags<'_> {
    Tags::read(bytes).expect("invariant: the tags were just encoded")
}

fn own_ranges(bytes: &[u8]) -> RecordRanges<'_> {
    RecordRanges::read(bytes).expect("invariant: the ranges were just encoded")
}

/// Validates and encodes tags.
fn tags_bytes(tags: &[Box<[u8]>]) -> Result<Vec<u8>, PublishError> {
    if tags.len() > TAGS_MAX {
        return Err(PublishError::TooManyTags { tags: tags.len(), max: TAGS_MAX });
    }
    tags.iter().try_for_each(|tag| check_tag(tag))?;
    Ok(Tags::bytes(tags).unwrap_or_default())
}

/// Returns a time to live in milliseconds, rounded up so that the value never expires early.
fn millis(ttl: Duration) -> Result<u32, ReplicatedError> {
    let max = Duration::from_millis(u32::MAX.into());
    u32::try_from(ttl.as_nanos().div_ceil(1_000_000))
        .map(|millis| millis.max(1))
        .map_err(|_| ReplicatedError::Ttl { ttl, max })
}

impl<'a> IntoFuture for ReplicatedWrite<'a> {
    type Output = Result<(), ReplicatedError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.run().await.map(drop) })
    }
}

impl fmt::Debug for ReplicatedWrite<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicatedWrite").finish_non_exhaustive()
    }
}

/// A call that pushes one record onto the publish queue.
struct Queueing<'a> {
    publisher: &'a Publisher,
    record: Option<Outgoing>,
}

impl Call for Queueing<'_> {
    type Done = ();

    fn attempt(&mut self, _: Portion) -> Result<(), PublishError> {
        if let Some(mut slots) = self.publisher.try_reserve(1, Priority::Normal)? {
            self.record.take().into_iter().for_each(|record| slots.push(record));
            self.publisher.drop_changes();
        }
        Ok(())
    }

    fn room(&self) -> Option<Room> {
        self.publisher.room()
    }
}

/// A standalone mesh has no event loop, so each write removes this many expired values or
/// tombstones. A write causes at most two.
const EXPIRED_PER_WRITE: usize = 8;

/// Applies a write in a standalone mesh.
fn alone(
    space: &Space,
    hasher: &KeyHasher,
    (held_under, text): (u64, &[u8]),
    (expects, keeps_deadline): (Option<Expected>, bool),
    now: u64,
) -> Changed {
    let mut last = space.alone.lock().unwrap_or_else(PoisonError::into_inner);
    let record = ValueRecord::read(text).expect("invariant: the caller just encoded the record");
    let ValueRecord { key, change, .. } = record;
    if expects.is_some_and(|expected| !expected.holds(&space.map, key, now)) {
        return Changed::Conflict;
    }
    space.map.expire(now, EXPIRED_PER_WRITE, drop);
    if admit(space, (held_under, &record), (0, now), drop).is_none() {
        return Changed::Full;
    }
    let version = expiry::mark_version(*last + 1, keeps_deadline);
    *last = version;
    let stamp = Stamp { version, origin: space.alone_as };
    let hash = hasher.hash(key).0;
    let entry = |tags: Tags<'_>, value, ends| {
        let content = Content { key, share: &[], tags: tags.as_bytes(), value };
        Entry::new(hash, stamp, version, content, ends)
    };
    match change {
        ValueChange::Clear => space.map.clear(version),
        ValueChange::Set { lives_ms, tags, value } => {
            // This write has the highest version, so it cannot lose.
            let _ = space.map.put(entry(tags, value, expiry::deadline(now, lives_ms)));
        }
        ValueChange::Delete => {
            let _ = space.map.put(entry(Tags::default(), &[], NEVER).gone(gone_until(now)));
        }
        _ => {
            let times = (now, crdt::UNDER_WAY);
            crdt::apply(&space.map, hasher, (hash, key), (stamp, version), change, (true, times));
        }
    }
    Changed::Done
}

impl Expected {
    /// Returns the precondition that `entries` are still the key's only entries in the hash range.
    pub(super) fn of(hashes: (u64, u64), entries: &[Entry]) -> Self {
        Self { hashes, print: print_of(entries) }
    }

    /// Returns whether the precondition is met.
    pub(super) fn holds(&self, map: &Map, key: &[u8], now: u64) -> bool {
        print_of(&map.all(self.hashes, key, now)) == self.print
    }
}
