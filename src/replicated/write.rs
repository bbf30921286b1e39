//! Writes to a replicated namespace: options, validation and publishing.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{TryFutureExt as _, try_join_all};
use smallvec::SmallVec;
use tokio::sync::oneshot;
use weft_cache::TAGS_MAX;
use weft_cache::sync::woken;
use weft_proto::clock::vector::VectorClock;
use weft_proto::id::KeyHash;
use weft_proto::wire::note::Priority;
use weft_proto::wire::record::RecordKind;
use weft_proto::wire::value::{
    RecordRanges, Tags, VALUE_BYTES_MAX, VALUE_KEY_BYTES_MAX, ValueChange, ValueRecord,
};

use super::batch::{Batch, EncodedBatch};
use super::causal_context::CausalState;
use super::causal_write::CausalChange;
use super::crdt::{OwnShares, ShareUpdate, field_hash, field_range, fingerprint_of, records_of};
use super::entry::{Entry, tags_of};
use super::error::ReplicatedError;
use super::expiry::NEVER;
use super::lifecycle::SyncState;
use super::namespace::{ReplicaGuard, ReplicaShared};
use super::receipt::KeyId;
use super::standalone::{apply_batch_standalone, apply_standalone};
use super::storage::Storage;
use crate::publish::{
    Addition, Call, CapacityWait, Change, Expected, Outgoing, Portion, Publisher, Publishing,
    RIDER_BYTES_MAX, Riders, WriteOutcome,
};
use crate::registry::{Invalidation, Registry};
use crate::types::{PublishError, check_tag};

/// The part of a handle that does not depend on the value type.
pub(super) struct LocalReplica {
    pub(super) guard: Arc<ReplicaGuard>,
    pub(super) publisher: Publisher,
    pub(super) registry: Arc<Registry>,
}

impl LocalReplica {
    pub(super) fn now(&self) -> u64 {
        self.registry.time().now().as_nanos()
    }

    pub(super) fn shared(&self) -> &ReplicaShared {
        &self.guard.shared
    }

    pub(super) fn key_id(&self, key: &[u8]) -> KeyId {
        KeyId::new(self.publisher.hasher(), self.shared().name.as_str(), key)
    }

    /// Returns the storage. Fails in a forked child process, where its locks may never be released.
    pub(super) fn storage(&self) -> Result<&Storage, ReplicatedError> {
        if self.publisher.is_here() {
            Ok(&self.shared().storage)
        } else {
            Err(ReplicatedError::Over)
        }
    }

    /// Returns the replica's causal state, which the event loop owns.
    pub(super) async fn causal_state(&self) -> Result<CausalState, ReplicatedError> {
        self.storage()?;
        let shared = self.shared();
        if !self.publisher.has_queue() {
            let highest_version =
                *shared.standalone_version.lock().unwrap_or_else(PoisonError::into_inner);
            return Ok(CausalState { highest_version, ..CausalState::default() });
        }
        let (sender, receiver) = oneshot::channel();
        shared.state_requests.lock().unwrap_or_else(PoisonError::into_inner).push(sender);
        // Check after registering the request. If the event loop stops later, it drops the request.
        if *shared.sync_state.borrow() == SyncState::Stopped {
            return Err(ReplicatedError::Over);
        }
        self.guard.touch();
        self.publisher.wake();
        woken(receiver).await.map_err(|_| ReplicatedError::Over)
    }

    /// Has the event loop merge `state` into the replica's causal state.
    #[cfg(feature = "regions")]
    pub(super) fn import_causal_state(&self, state: CausalState) {
        self.shared().imported_states.lock().unwrap_or_else(PoisonError::into_inner).push(state);
        self.guard.touch();
        self.publisher.wake();
    }

    /// Invalidates the cache of decoded values. A standalone mesh has no event loop to do that.
    fn invalidate_cache(&self, invalidation: Invalidation<'_>) {
        if let Some(cache) = self.registry.cache_named(self.shared().name.as_str()) {
            cache.apply(invalidation);
        }
    }

    /// Publishes a write to the entries with `hash`, and waits until it is visible locally. Returns
    /// `false` if the precondition `expects` did not hold.
    ///
    /// The flag paired with `expects` is whether the write keeps the deadline of the expected
    /// value. `acks` is the number of acknowledgements to wait for and their timeout.
    fn write<'a>(
        &'a self,
        hash: u64,
        key: &'a [u8],
        change: ValueChange<'a>,
        options: ((Option<Expected>, bool), (usize, Duration)),
    ) -> impl Future<Output = Result<bool, ReplicatedError>> {
        self.write_adding(hash, key, (change, None), options)
    }

    /// Like [`write`](Self::write), and logs what a folded share adds.
    ///
    /// Every write allocates and copies this future, so its rarer parts are boxed.
    fn write_adding<'a>(
        &'a self,
        hash: u64,
        key: &'a [u8],
        (change, addition): (ValueChange<'_>, Option<Box<Addition>>),
        (expects, acks): ((Option<Expected>, bool), (usize, Duration)),
    ) -> impl Future<Output = Result<bool, ReplicatedError>> + use<'a> {
        let (text, is_clear) = (encode(key, change), change == ValueChange::Clear);
        let is_plain = matches!(change, ValueChange::Set { .. } | ValueChange::Delete)
            && matches!((expects, acks.0), ((None, false), 0));
        async move {
            let text = text?;
            let outcome = if self.publisher.has_queue() {
                self.guard.wait_writable().await?;
                let can_ride = is_plain && text.len() <= RIDER_BYTES_MAX;
                let join = |context: &mut Context<'_>| {
                    self.publisher.riders()?.join(
                        &self.shared().name,
                        (hash, &text),
                        context.waker(),
                    )
                };
                if can_ride && let Some(ride) = poll_fn(|context| Poll::Ready(join(context))).await
                {
                    drop(text);
                    return self.result_of(ride.await.ok_or(ReplicatedError::Over)?, 0);
                }
                let publishing = {
                    let (mut change, receiver) = Change::new(expects, acks);
                    change.addition = addition;
                    change.riders =
                        can_ride.then(|| Riders::new(self.shared().name.clone()).into());
                    Box::pin(self.publish(hash, text, (change, receiver)))
                };
                publishing.await?
            } else if acks.0 > 0 {
                WriteOutcome::TooFewReplicas(0)
            } else {
                Box::pin(self.write_standalone((hash, text), (!is_clear).then_some(key), expects))
                    .await?
            };
            self.result_of(outcome, acks.0)
        }
    }

    /// Applies a write of `key`, or of all keys, without an event loop.
    async fn write_standalone(
        &self,
        (hash, mut text): (u64, Vec<u8>),
        key: Option<&[u8]>,
        expects: (Option<Expected>, bool),
    ) -> Result<WriteOutcome, PublishError> {
        let (hasher, times) = (self.publisher.hasher(), (self.now(), self.registry.runtime.wall()));
        let outcome = apply_standalone(self.shared(), hasher, (hash, &mut text), expects, times);
        match key {
            Some(key) => self.invalidate_cache(Invalidation::Keys(&[self.publisher.hash(key).0])),
            None => self.invalidate_cache(Invalidation::ALL),
        }
        if matches!(outcome, WriteOutcome::Done) && self.publisher.takes_records() {
            self.enqueue(hash, text, None).await?;
        }
        Ok(outcome)
    }

    /// Publishes a batch, and waits until all of it is visible locally.
    async fn write_batch(
        &self,
        EncodedBatch { mut texts, records }: EncodedBatch,
        acks: (usize, Duration),
    ) -> Result<bool, ReplicatedError> {
        let outcome = if records.is_empty() {
            WriteOutcome::Done
        } else if self.publisher.has_queue() {
            self.guard.wait_writable().await?;
            let (mut change, receiver) = Change::new((None, false), acks);
            change.batch = records;
            self.publish(0, texts, (change, receiver)).await?
        } else if acks.0 > 0 {
            WriteOutcome::TooFewReplicas(0)
        } else {
            let hasher = self.publisher.hasher();
            let outcome = apply_batch_standalone(
                self.shared(),
                hasher,
                (&records, &mut texts),
                (self.now(), self.registry.runtime.wall()),
            );
            let hashes: Vec<u64> = records.iter().map(|&(hash, _)| hash).collect();
            self.invalidate_cache(Invalidation::Keys(&hashes));
            if matches!(outcome, WriteOutcome::Done) && self.publisher.takes_records() {
                for (hash, range) in records {
                    self.enqueue(hash, texts[range].to_vec(), None).await?;
                }
            }
            outcome
        };
        self.result_of(outcome, acks.0)
    }

    /// Deletes the values that this replica of a causal namespace has. A record that cleared it by
    /// version would also delete concurrent writes.
    async fn clear_causal(&self, acks: (usize, Duration)) -> Result<bool, ReplicatedError> {
        self.guard.wait_writable().await?;
        let mut next = Some(0);
        while let Some(from) = next.take() {
            let mut keys = Vec::new();
            self.storage()?.walk((from, u64::MAX), self.now(), |hash, entries| {
                keys.extend(entries.iter().map(|entry| entry.key().to_vec()));
                next = hash.checked_add(1).filter(|_| keys.len() >= CLEARED_AT_ONCE);
                next.is_none()
            });
            keys.dedup();
            let options = ((None, false), acks);
            let deletions = keys
                .iter()
                .map(|key| ShareWrite::replace_all(None).run(self, key, (None, &[]), options));
            try_join_all(deletions).await?;
        }
        Ok(true)
    }

    /// Queues a write for the event loop, and waits for its outcome.
    async fn publish(
        &self,
        hash: u64,
        text: Vec<u8>,
        (change, receiver): (Change, oneshot::Receiver<WriteOutcome>),
    ) -> Result<WriteOutcome, ReplicatedError> {
        self.enqueue(hash, text, Some(Arc::new(change))).await?;
        woken(receiver).await.map_err(|_| ReplicatedError::Over)
    }

    /// Queues a record. Without `change`, it is a write that has already been applied.
    fn enqueue(
        &self,
        hash: u64,
        text: Vec<u8>,
        change: Option<Arc<Change>>,
    ) -> impl Future<Output = Result<(), PublishError>> {
        let record = Outgoing {
            kind: RecordKind::Value,
            namespace: self.shared().name.clone(),
            hash: KeyHash(hash),
            text: Some(text.into()),
            note: self.shared().residency.as_ref().map(|regions| Arc::new(regions.note())),
            others: Box::default(),
            change,
        };
        Publishing::new(Enqueue { publisher: &self.publisher, record: Some(record) })
    }

    fn result_of(&self, outcome: WriteOutcome, wanted: usize) -> Result<bool, ReplicatedError> {
        let shared = self.shared();
        match outcome {
            WriteOutcome::Done => Ok(true),
            WriteOutcome::Conflict => Ok(false),
            WriteOutcome::Full => {
                Err(ReplicatedError::Full { bytes: shared.storage.bytes(), limit: shared.limit })
            }
            WriteOutcome::UnderReplicated(holders) => {
                Err(ReplicatedError::Uncopied { wanted, holders })
            }
            WriteOutcome::TooFewReplicas(holders) => {
                Err(ReplicatedError::TooFewHolders { wanted, holders })
            }
        }
    }
}

/// The operation that a write performs.
pub(super) enum Operation<'a> {
    Set(Vec<u8>),
    Delete,
    Clear,
    Shares(ShareWrite<'a>),
    Causal(CausalChange),
    Batch(Batch),
}

/// A write of shares. It is computed from the current shares, and recomputed if they change before
/// it is published.
pub(super) struct ShareWrite<'a> {
    /// The field whose shares are written, or `None` for all fields.
    pub(super) field: Option<Vec<u8>>,
    pub(super) compute: Box<ComputeUpdate<'a>>,
}

impl<'a> ShareWrite<'a> {
    /// Returns a write to a key without fields.
    pub(super) fn new(
        compute: impl Fn(&[Entry], &OwnShares) -> Result<ShareUpdate, ReplicatedError>
        + Send
        + Sync
        + 'a,
    ) -> Self {
        Self { field: Some(Vec::new()), compute: Box::new(compute) }
    }

    /// Returns a write that replaces all current shares with `value`, or deletes them if it is
    /// `None`.
    pub(super) fn replace_all(value: Option<Vec<u8>>) -> Self {
        Self::new(move |current, _| Ok(ShareUpdate::new(value.clone(), current.to_vec())))
    }
}

/// Computes an update from the current shares and the set of shares that belong to this writer.
type ComputeUpdate<'a> =
    dyn Fn(&[Entry], &OwnShares) -> Result<ShareUpdate, ReplicatedError> + Send + Sync + 'a;

/// The default for [`ReplicatedWrite::timeout`].
const ACK_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// The number of keys that `clear` deletes at a time in a causal namespace.
const CLEARED_AT_ONCE: usize = 1_024;
/// The most ranges of shares that one record removes.
const REMOVED_RANGES_MAX: usize = 1_024;
const _: () = assert!(REMOVED_RANGES_MAX * RecordRanges::RANGE_BYTES < u16::MAX as usize);

/// A pending write to a replicated namespace. Await it to perform the write.
///
/// The future waits while the publish queue is full, and then until the write is visible on this
/// peer. Dropping it withdraws the write, unless the event loop has already begun to publish it.
///
/// # Errors
///
/// Nothing was changed after these errors:
///
/// - [`ReplicatedError::Encode`], [`ReplicatedError::KeyLength`], [`ReplicatedError::TooLong`] or
///   [`ReplicatedError::Ttl`] if the value, key or time to live is invalid.
/// - [`ReplicatedError::Full`] if the namespace has reached its size limit.
/// - [`ReplicatedError::Publish`] if a tag is invalid or the write cannot be queued.
/// - [`ReplicatedError::Unavailable`] if this peer cannot join its mesh, or started alone and has
///   been copying the others' values for more than five seconds.
/// - [`ReplicatedError::Decode`] or [`ReplicatedError::Merge`] if merging fails.
/// - [`ReplicatedError::TooFewHolders`] if there are too few replicas for [`acked`](Self::acked).
/// - [`ReplicatedError::NotCausal`], [`ReplicatedError::UnknownClock`] or
///   [`ReplicatedError::TooManySiblings`] with [`after`](Self::after).
///
/// After [`ReplicatedError::Uncopied`] the write has taken effect, and after
/// [`ReplicatedError::Over`] it may have.
#[must_use = "nothing is written until the write is awaited"]
pub struct ReplicatedWrite<'a> {
    replica: &'a LocalReplica,
    key: SmallVec<u8, 32>,
    ttl: Option<Duration>,
    /// Whether `ttl` is what remains of the current value's time to live.
    keeps_deadline: bool,
    tags: Vec<Box<[u8]>>,
    /// The number of acknowledgements to wait for, and their timeout.
    acks: (usize, Duration),
    operation: Result<Operation<'a>, ReplicatedError>,
    expects: Option<Expected>,
}

impl<'a> ReplicatedWrite<'a> {
    pub(super) fn new(
        replica: &'a LocalReplica,
        key: &[u8],
        operation: Result<Operation<'a>, ReplicatedError>,
    ) -> Self {
        let (key, acks) = (SmallVec::from(key), (0, ACK_TIMEOUT_DEFAULT));
        let (ttl, keeps_deadline) = (None, false);
        Self { replica, key, ttl, keeps_deadline, tags: Vec::new(), acks, operation, expects: None }
    }

    /// Sets the time to live, in whole milliseconds up to 49 days.
    ///
    /// By default a value does not expire, and a merged write keeps the expiry of the current
    /// value. With a time to live, a merged write sets the deadline of the whole value, and a causal
    /// write only its own.
    ///
    /// The value has the same deadline on every replica, regardless of their wall clocks, within
    /// 250 ms plus transit time and monotonic clock drift. There are three exceptions:
    ///
    /// - If every replica received the write late and the writer is gone, the time counts from the
    ///   earliest arrival, so the value lives longer by that delay.
    /// - A replica computes the age of a restored snapshot from its wall clock. If that is wrong,
    ///   its values expire early or late until it meets a replica that kept running. Two restored
    ///   replicas keep the later deadline.
    /// - If a partition hides the extension of a merged value, the value expires on the side that
    ///   missed it, and returns when the partition heals. For this, replicas remember expired
    ///   contributions for a day after losing contact, in up to 16 MiB by default. Beyond either
    ///   limit, the value can return without the contributions of other peers.
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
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
    pub const fn acked(mut self, replicas: usize) -> Self {
        self.acks.0 = replicas;
        self
    }

    /// Sets how long [`acked`](Self::acked) waits. Defaults to 30 seconds.
    ///
    /// A timeout does not roll the write back.
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.acks.1 = timeout;
        self
    }

    /// Replaces or deletes only the siblings that `clock` covers, in a
    /// [causal](crate::replicated::ReplicatedBuilder::causal) namespace.
    ///
    /// Pass the clock that [`get_with_clock`](crate::Replicated::get_with_clock) returned for this
    /// key, or an empty one if it found no value. Writes made since that read then survive as
    /// siblings, even those made through this peer. By default, a write replaces all siblings that
    /// this peer has at the time of the write.
    ///
    /// The clock may come from another peer or region, and then also removes the writes that have yet
    /// to reach this one. Store it as text; a clock that is rebuilt from its entries is accepted only
    /// while this peer has the writes that it names, or their successors.
    ///
    /// A clock of another key, or one with a raised counter, fails with `UnknownClock`. One process
    /// can add 32 siblings to a key by writing after outdated clocks. The next such write fails
    /// with `TooManySiblings`.
    pub fn after(mut self, clock: &VectorClock) -> Self {
        match &mut self.operation {
            Ok(Operation::Causal(change)) => change.seen = Some(clock.clone()),
            Ok(_) => self.operation = Err(ReplicatedError::NotCausal),
            Err(_) => {}
        }
        self
    }

    /// Copies the remaining time to live and the tags of `entries`.
    pub(super) fn inherit_from(mut self, entries: &[Entry]) -> Self {
        let deadline =
            entries.iter().map(|entry| entry.deadline).max().filter(|&deadline| deadline != NEVER);
        let remaining = deadline.map(|deadline| deadline.saturating_sub(self.replica.now()));
        self.ttl = remaining.map(Duration::from_nanos);
        self.keeps_deadline = remaining.is_some();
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
        let Self { replica, key, ttl, keeps_deadline, tags, acks, operation, expects } = self;
        let options = ((expects, keeps_deadline), acks);
        let (hash, hasher) = (replica.publisher.hash(&key).0, replica.publisher.hasher());
        let shares = match operation? {
            Operation::Set(value) => {
                let (ttl_ms, tags) = (ttl.map_or(Ok(0), ttl_millis)?, encode_tags(&tags)?);
                let change =
                    ValueChange::Set { lives_ms: ttl_ms, tags: as_tags(&tags), value: &value };
                return replica.write(hash, &key, change, options).await;
            }
            Operation::Delete => {
                return replica.write(hash, &key, ValueChange::Delete, options).await;
            }
            Operation::Clear if replica.shared().storage.is_causal() => {
                return Box::pin(replica.clear_causal(acks)).await;
            }
            Operation::Clear => {
                return replica.write(hash, &key, ValueChange::Clear, options).await;
            }
            Operation::Batch(batch) => {
                let (ttl_ms, tags) = (ttl.map_or(Ok(0), ttl_millis)?, encode_tags(&tags)?);
                let encoded = batch.encode(hasher, ttl_ms, as_tags(&tags))?;
                return Box::pin(replica.write_batch(encoded, acks)).await;
            }
            Operation::Shares(shares) => shares,
            Operation::Causal(change) => {
                let (id, region) = (replica.key_id(&key), replica.shared().region.as_deref());
                ShareWrite::new(move |current, own| {
                    change.compute((id, current), own.writer, region)
                })
            }
        };
        // Boxed, so that the far more frequent plain writes have a small future.
        Box::pin(shares.run(replica, &key, (ttl, &tags), options)).await
    }
}

impl ShareWrite<'_> {
    /// Performs the write, recomputing it after each conflict. Returns `false` if the caller's
    /// precondition did not hold.
    async fn run(
        self,
        replica: &LocalReplica,
        key: &[u8],
        (ttl, tags): (Option<Duration>, &[Box<[u8]>]),
        ((expects, keeps_deadline), acks): ((Option<Expected>, bool), (usize, Duration)),
    ) -> Result<bool, ReplicatedError> {
        let Self { field, compute } = self;
        let (hash, hasher) = (replica.publisher.hash(key).0, replica.publisher.hasher());
        let single_hash = field.as_ref().map(|field| field_hash(hasher, hash, field));
        let hashes = single_hash.map_or_else(|| field_range(hash), |hash| (hash, hash));
        loop {
            let (own_shares, now) = (replica.shared().own_shares(), replica.now());
            let current = replica.storage()?.live_entries(hashes, key, now);
            let mut update = compute(&current, &own_shares)?;
            let replaced = records_of(&update.replaced, &update.absent);
            let addition = update.addition.take().map(Box::new);
            // Only a limited number of ranges fit in the record with the value. The rest are
            // removed afterwards, so readers may briefly see too many shares, but never too few.
            let inline_count =
                update.value.as_ref().map_or(0, |_| replaced.len().min(REMOVED_RANGES_MAX));
            let (inline, rest) = replaced.split_at(inline_count);
            let mut expected = expects;
            if let Some(value) = &update.value {
                let expected =
                    expected.take().unwrap_or_else(|| Expected::from_entries(hashes, &current));
                let (ttl_ms, keeps_time, tags) = update.ttl_and_tags(&current, now, (ttl, tags))?;
                let keeps_time = keeps_time || keeps_deadline;
                let writer = update.writer.unwrap_or(own_shares.writer);
                let field = field.as_deref().unwrap_or_default();
                let (tags, replaced) = (as_tags(&tags), RecordRanges::bytes(inline));
                let replaced = as_ranges(&replaced);
                let change = ValueChange::Share {
                    lives_ms: ttl_ms,
                    tags,
                    keeps_time,
                    writer,
                    field,
                    value,
                    replaced,
                };
                let options = ((Some(expected), keeps_time), acks);
                if !replica.write_adding(hashes.0, key, (change, addition), options).await? {
                    if expects.is_some() {
                        return Ok(false);
                    }
                    continue;
                }
            }
            for chunk in rest.chunks(REMOVED_RANGES_MAX) {
                let replaced = RecordRanges::bytes(chunk);
                let (field, replaced) = (field.as_deref(), as_ranges(&replaced));
                let change = ValueChange::Remove { field, replaced };
                if !replica.write(hashes.0, key, change, ((expected.take(), false), acks)).await? {
                    return Ok(false);
                }
            }
            return Ok(true);
        }
    }
}

impl ShareUpdate {
    /// Returns the share's time to live in milliseconds, whether that keeps the current deadline,
    /// and its encoded tags. `overrides` is the time to live and the tags that the caller set.
    fn ttl_and_tags(
        &self,
        current: &[Entry],
        now: u64,
        overrides: (Option<Duration>, &[Box<[u8]>]),
    ) -> Result<(u32, bool, Vec<u8>), ReplicatedError> {
        let deadline =
            current.iter().map(|entry| entry.deadline).max().filter(|&deadline| deadline != NEVER);
        let remaining = deadline.map(|deadline| Duration::from_nanos(deadline.saturating_sub(now)));
        let remaining = remaining.filter(|_| self.is_merged && overrides.0.is_none());
        let tags = if self.is_merged && overrides.1.is_empty() {
            encode_tags(&tags_of(&self.replaced))
        } else {
            encode_tags(overrides.1)
        };
        Ok((remaining.or(overrides.0).map_or(Ok(0), ttl_millis)?, remaining.is_some(), tags?))
    }
}

/// Returns the text of a record, whose version the event loop fills in.
fn encode(key: &[u8], change: ValueChange<'_>) -> Result<Vec<u8>, ReplicatedError> {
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
    let text = ValueRecord { version: 1, key, of: None, change }.text();
    text.ok_or(ReplicatedError::TooLong { len: key.len() + value.len(), max: VALUE_BYTES_MAX })
}

fn as_tags(bytes: &[u8]) -> Tags<'_> {
    Tags::read(bytes).expect("invariant: the tags were just encoded")
}

fn as_ranges(bytes: &[u8]) -> RecordRanges<'_> {
    RecordRanges::read(bytes).expect("invariant: the ranges were just encoded")
}

/// Validates and encodes tags.
fn encode_tags(tags: &[Box<[u8]>]) -> Result<Vec<u8>, PublishError> {
    if tags.len() > TAGS_MAX {
        return Err(PublishError::TooManyTags { tags: tags.len(), max: TAGS_MAX });
    }
    tags.iter().try_for_each(|tag| check_tag(tag))?;
    Ok(Tags::bytes(tags).unwrap_or_default())
}

/// Returns a time to live in milliseconds, rounded up so that the value never expires early.
pub(super) fn ttl_millis(ttl: Duration) -> Result<u32, ReplicatedError> {
    let max = Duration::from_millis(u32::MAX.into());
    u32::try_from(ttl.as_nanos().div_ceil(1_000_000))
        .map(|millis| millis.max(1))
        .map_err(|_| ReplicatedError::Ttl { ttl, max })
}

impl<'a> IntoFuture for ReplicatedWrite<'a> {
    type Output = Result<(), ReplicatedError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run().map_ok(drop))
    }
}

impl fmt::Debug for ReplicatedWrite<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicatedWrite").finish_non_exhaustive()
    }
}

/// A call that pushes one record onto the publish queue.
struct Enqueue<'a> {
    publisher: &'a Publisher,
    record: Option<Outgoing>,
}

impl Call for Enqueue<'_> {
    type Done = ();

    fn attempt(&mut self, _: Portion) -> Result<(), PublishError> {
        if let Some(mut slots) = self.publisher.try_reserve(1, Priority::Normal)? {
            self.record.take().into_iter().for_each(|record| slots.push(record));
            self.publisher.drop_changes();
        }
        Ok(())
    }

    fn wait_for_capacity(&self) -> Option<CapacityWait> {
        self.publisher.wait_for_capacity()
    }
}

impl Expected {
    /// Returns the precondition that `entries` are still the key's only entries in the hash range.
    pub(super) fn from_entries(hashes: (u64, u64), entries: &[Entry]) -> Self {
        Self { hashes, fingerprint: fingerprint_of(entries) }
    }

    /// Returns whether the precondition is met.
    pub(super) fn is_met(&self, storage: &Storage, key: &[u8], now: u64) -> bool {
        fingerprint_of(&storage.live_entries(self.hashes, key, now)) == self.fingerprint
    }
}
