//! The type-erased interface through which records are applied to a cache.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use weft_cache::{CacheStats, LeaseRefused, Pattern};
use weft_proto::id::KeyHash;
use weft_proto::shards::ShardSet;
use weft_proto::wire::lease::LeaseRecord;
use weft_proto::wire::push::PushRecord;
use weft_proto::wire::record::RecordKind;

use crate::types::Figure;

/// Which entries of a cache are dropped. Loads and writes of them that are under way are not stored.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Invalidation<'a> {
    /// Those with one of these key hashes.
    Keys(&'a [u64]),
    /// Those that were stored with this tag.
    Tag(&'a [u8]),
    /// That with this key hash, and then those that were stored as depending on its key.
    Cascade(KeyHash),
    /// Those that hang on this lease, which is over.
    Lease(&'a [u8]),
    /// Those whose keys begin with these bytes.
    Prefix(&'a [u8]),
    /// As `Keys`, for the keys of a group: who looks several up finds all of them, or none.
    Group(&'a [u64]),
    /// Those whose keys it matches.
    Pattern(&'a Pattern),
    /// Those whose key hash falls into one of these shards.
    Shards(&'a ShardSet),
}

impl Invalidation<'_> {
    /// Everything.
    pub(crate) const ALL: Self = Self::Shards(&ShardSet::ALL);
}

/// A cache of any type, as the loop sees it.
pub(crate) trait AnyCache: Any + Send + Sync {
    /// Asks for the memory that removing this hash will need, without waiting for it.
    fn prefetch(&self, hash: KeyHash);
    /// Drops what is named.
    fn apply(&self, invalidation: Invalidation<'_>);
    /// Marks what is named as stale; drops it where the cache keeps nothing stale.
    fn soften(&self, invalidation: Invalidation<'_>);
    /// Another peer has changed a key, and its new value came with that.
    fn push(self: Arc<Self>, hash: KeyHash, push: &PushRecord<'_>);
    /// What is dropped next may stay at other peers.
    fn drops_alone(&self);
    /// A change is applied here, and its record is not queued yet. Returns whether the end of that is to be told.
    fn begin_change(&self) -> bool;
    /// It is.
    fn end_change(&self);
    /// Keeps a lease alive: see `Store::keep_lease`.
    fn keep_lease(&self, name: &[u8], lifetime: Option<Duration>)
    -> Result<Duration, LeaseRefused>;
    /// Ends all leases: see `Store::end_leases`.
    fn end_leases(&self);
    /// Whether writes of a key alone are published.
    fn publishes(&self, key: &[u8]) -> bool;
    /// Counts one more handle, unless the last is gone. It is made with one.
    fn add_handle(&self) -> bool;
    /// Counts one less.
    fn drop_handle(&self);
    /// Does what is due, about a millisecond's work at most. Returns when to come again.
    fn housekeep(&self) -> Duration;
    /// See [`CacheStats`].
    fn stats(&self) -> CacheStats;
    /// What whoever builds on the cache has to show.
    fn figures(&self) -> Vec<Figure>;
    /// The type of its values, for messages.
    fn value_type(&self) -> &'static str;
    /// Whether other peers have nothing to do with it.
    fn is_local(&self) -> bool;
}

impl dyn AnyCache {
    /// Applies an invalidation, soft or hard.
    pub(crate) fn apply_as(&self, soft: bool, invalidation: Invalidation<'_>) {
        if soft {
            self.soften(invalidation);
        } else {
            self.apply(invalidation);
        }
    }

    /// Does what another peer's record says, which is not about one key. Drops everything, where its text means
    /// nothing to this version.
    pub(crate) fn apply_text(&self, soft: bool, kind: RecordKind, text: &[u8]) {
        let invalidation = match kind {
            RecordKind::Tag => Invalidation::Tag(text),
            RecordKind::Prefix => Invalidation::Prefix(text),
            RecordKind::Pattern => match Pattern::new(text) {
                Ok(pattern) => return self.apply_as(soft, Invalidation::Pattern(&pattern)),
                Err(_) => Invalidation::ALL,
            },
            RecordKind::Message => return,
            RecordKind::Lease => match LeaseRecord::read(text) {
                Some(LeaseRecord { lifetime_ms: 0, name }) => Invalidation::Lease(name),
                Some(LeaseRecord { lifetime_ms, name }) => {
                    // Where there is no room it is counted, and what is to hang on it is refused.
                    let lifetime = Duration::from_millis(lifetime_ms.into());
                    let _ = self.keep_lease(name, Some(lifetime));
                    return;
                }
                None => Invalidation::ALL,
            },
            // What is said of keys and values comes by their hashes.
            RecordKind::Key
            | RecordKind::Cascade
            | RecordKind::Namespace
            | RecordKind::Value
            | RecordKind::Push => Invalidation::ALL,
        };
        self.apply_as(soft, invalidation);
    }
}

/// A change of a cache, from before it is applied here until its record is queued: no token covers it meanwhile.
pub(crate) struct Changing<'a>(Option<&'a dyn AnyCache>);

impl<'a> Changing<'a> {
    pub(crate) fn begin(cache: &'a dyn AnyCache) -> Self {
        Self(cache.begin_change().then_some(cache))
    }
}

impl Drop for Changing<'_> {
    fn drop(&mut self) {
        self.0.iter().for_each(|cache| cache.end_change());
    }
}

/// The same, where the cache can't be borrowed for so long.
pub(crate) struct OwnChange(Option<Arc<dyn AnyCache>>);

impl OwnChange {
    pub(crate) fn begin(cache: &Arc<impl AnyCache>) -> Self {
        Self(cache.begin_change().then(|| Arc::clone(cache) as Arc<dyn AnyCache>))
    }
}

impl Drop for OwnChange {
    fn drop(&mut self) {
        self.0.iter().for_each(|cache| cache.end_change());
    }
}
