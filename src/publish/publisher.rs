//! The handle through which API calls reach the publish queue. A standalone mesh has no queue
//! of its own, but feeds one once it has been watched.

use std::fmt;
use std::sync::{Arc, OnceLock};

use weft_proto::id::{KeyHash, KeyHasher};
use weft_proto::wire::note::Priority;

use super::queue::{CapacityWait, Outgoing, PublishQueue, Slots, WriteSlot};
use super::riders::Riders;
use crate::types::PublishError;

/// Keeps the peer in the mesh. The peer leaves in the background when the last clone is dropped.
///
/// Dropping it never blocks and runs no application code, so any thread may do so. The event loop
/// must not own one, or the peer would never leave.
pub(crate) type Membership = Arc<dyn Send + Sync>;

/// The queue of the watchers of a standalone mesh, and the owner of the peer that drains it.
pub(crate) type FeedQueue = Arc<OnceLock<(Arc<PublishQueue>, Membership)>>;

/// The key hasher and the publish queue of one mesh. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Publisher {
    queue: Option<Arc<PublishQueue>>,
    feed: Option<FeedQueue>,
    hasher: KeyHasher,
    membership: Option<Membership>,
}

impl Publisher {
    /// Creates a publisher. Without a queue, nothing is published and calls never wait or fail.
    pub(crate) const fn new(queue: Option<Arc<PublishQueue>>, hasher: KeyHasher) -> Self {
        Self { queue, feed: None, hasher, membership: None }
    }

    /// Creates the publisher of a standalone mesh.
    pub(crate) const fn standalone(feed: FeedQueue, hasher: KeyHasher) -> Self {
        Self { queue: None, feed: Some(feed), hasher, membership: None }
    }

    /// Returns the queue that takes records, if there is one. A fork does not feed its parent's.
    #[inline]
    fn queue(&self) -> Option<&Arc<PublishQueue>> {
        let feed = || Some(&self.feed.as_ref()?.get()?.0).filter(|queue| queue.is_here());
        self.queue.as_ref().or_else(feed)
    }

    /// Returns whether any queue takes records.
    pub(crate) fn takes_records(&self) -> bool {
        self.queue().is_some()
    }

    /// Makes this publisher and its clones keep the peer in the mesh.
    pub(crate) fn with_membership(self, membership: Option<Membership>) -> Self {
        Self { membership, ..self }
    }

    /// Takes the membership, for an owner that releases it earlier than the publisher.
    pub(crate) const fn take_membership(&mut self) -> Option<Membership> {
        self.membership.take()
    }

    /// Reserves queue slots, or returns `None` if there is no queue. Call this before applying the
    /// change locally.
    #[inline]
    pub(crate) fn try_reserve(
        &self,
        records: usize,
        priority: Priority,
    ) -> Result<Option<Slots<'_>>, PublishError> {
        let Some(queue) = self.queue() else { return Ok(None) };
        Ok(Some(queue.try_reserve(records, priority)?))
    }

    /// See [`PublishQueue::try_reserve_for_dropped`].
    pub(crate) fn try_reserve_for_dropped(
        &self,
        records: usize,
    ) -> Result<Option<Slots<'_>>, PublishError> {
        let Some(queue) = self.queue() else { return Ok(None) };
        Ok(Some(queue.try_reserve_for_dropped(records)?))
    }

    /// See [`PublishQueue::push_flush`].
    pub(crate) fn push_flush(&self, flush: Outgoing) -> Result<(), PublishError> {
        let Some(queue) = self.queue() else { return Ok(()) };
        Ok(queue.push_flush(flush)?)
    }

    pub(crate) const fn hasher(&self) -> &KeyHasher {
        &self.hasher
    }

    /// Returns `true` if records are published to other peers.
    pub(crate) const fn has_queue(&self) -> bool {
        self.queue.is_some()
    }

    /// See [`PublishQueue::riders`].
    pub(crate) fn riders(&self) -> Option<Arc<Riders>> {
        self.queue.as_ref()?.riders()
    }

    /// See [`PublishQueue::drop_changes`].
    pub(crate) fn drop_changes(&self) {
        self.queue.iter().for_each(|queue| queue.drop_changes());
    }

    /// Returns `false` in a fork of the process that runs the event loop.
    pub(crate) fn is_here(&self) -> bool {
        self.queue.as_ref().is_none_or(|queue| queue.is_here())
    }

    /// Returns the capacity of the queue in records.
    #[cfg(feature = "regions")]
    pub(crate) fn capacity(&self) -> usize {
        self.queue.as_ref().map_or(usize::MAX, |queue| queue.capacity())
    }

    /// Wakes the event loop.
    pub(crate) fn wake(&self) {
        self.queue.iter().for_each(|queue| queue.wake());
    }

    /// Returns a publisher for a local cache, which does not depend on the mesh.
    pub(crate) fn without_queue(self) -> Self {
        Self::new(None, self.hasher)
    }

    /// Like [`try_reserve`](Self::try_reserve), for a write of `keys` keys. Can also fail with
    /// [`PublishError::TooManyWrites`].
    #[inline]
    pub(crate) fn try_begin(&self, keys: usize) -> Result<Option<WriteSlot>, PublishError> {
        let Some(queue) = self.queue() else { return Ok(None) };
        Ok(Some(queue.try_begin(keys)?))
    }

    /// See [`PublishQueue::wait_for_capacity`].
    pub(crate) fn wait_for_capacity(&self) -> Option<CapacityWait> {
        self.queue().map(|queue| queue.wait_for_capacity())
    }

    #[inline]
    pub(crate) fn hash(&self, key: &[u8]) -> KeyHash {
        self.hasher.hash(key)
    }

    /// Returns the tag hash of the entries that depend on `key`. The tag starts with a zero byte,
    /// which application tags are unlikely to do.
    pub(crate) fn dependents(&self, key: KeyHash) -> u32 {
        let mut tag = [0; 1 + size_of::<KeyHash>()];
        tag[1..].copy_from_slice(&key.0.to_le_bytes());
        self.tag(&tag)
    }

    /// Returns the hash under which the table stores `tag`.
    pub(crate) fn tag(&self, tag: &[u8]) -> u32 {
        // Truncated to 31 bits, which is enough and leaves the remaining values for leases. Tags
        // that collide are invalidated together.
        (self.hasher.hash(tag).0 >> (u32::BITS + 1)) as u32
    }
}

impl fmt::Debug for Publisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Publisher").field("queue", &self.queue).finish_non_exhaustive()
    }
}
