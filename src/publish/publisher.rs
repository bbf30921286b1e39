//! The handle through which API calls reach the publish queue. A standalone mesh has no queue.

use std::fmt;
use std::sync::Arc;

use weft_proto::id::{KeyHash, KeyHasher};
use weft_proto::wire::note::Priority;

use super::queue::{Outgoing, Place, PublishQueue, Room, Slots};
use crate::types::PublishError;

/// Keeps the peer in the mesh. The peer leaves in the background when the last clone is dropped.
///
/// Dropping it never blocks and runs no application code, so any thread may do so. The event loop
/// must not own one, or the peer would never leave.
pub(crate) type Membership = Arc<dyn Send + Sync>;

/// The key hasher and the publish queue of one mesh. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Publisher {
    queue: Option<Arc<PublishQueue>>,
    hasher: KeyHasher,
    membership: Option<Membership>,
}

impl Publisher {
    /// Without a queue nothing is published, and no call waits or is refused.
    pub(crate) const fn new(queue: Option<Arc<PublishQueue>>, hasher: KeyHasher) -> Self {
        Self { queue, hasher, membership: None }
    }

    /// Makes this publisher and its clones keep the peer in the mesh.
    pub(crate) fn with_membership(self, membership: Option<Membership>) -> Self {
        Self { membership, ..self }
    }

    /// Takes the membership, for an owner that releases it earlier than the publisher.
    pub(crate) const fn take_membership(&mut self) -> Option<Membership> {
        self.membership.take()
    }

    /// Places in the queue, if there is a queue. To be taken before the change is applied here.
    ///
    /// # Errors
    /// [`PublishError::Closed`], or [`PublishError::Backpressure`] while the queue has no room.
    #[inline]
    pub(crate) fn try_reserve(
        &self,
        records: usize,
        priority: Priority,
    ) -> Result<Option<Slots<'_>>, PublishError> {
        let Some(queue) = &self.queue else { return Ok(None) };
        Ok(Some(queue.try_reserve(records, priority)?))
    }

    /// See [`PublishQueue::try_reserve_for_dropped`].
    pub(crate) fn try_reserve_for_dropped(
        &self,
        records: usize,
    ) -> Result<Option<Slots<'_>>, PublishError> {
        let Some(queue) = &self.queue else { return Ok(None) };
        Ok(Some(queue.try_reserve_for_dropped(records)?))
    }

    /// See [`PublishQueue::push_flush`].
    pub(crate) fn push_flush(&self, flush: Outgoing) -> Result<(), PublishError> {
        let Some(queue) = &self.queue else { return Ok(()) };
        Ok(queue.push_flush(flush)?)
    }

    pub(crate) const fn hasher(&self) -> &KeyHasher {
        &self.hasher
    }

    /// Whether there is a loop that publishes.
    pub(crate) const fn has_queue(&self) -> bool {
        self.queue.is_some()
    }

    /// See [`PublishQueue::drop_changes`].
    pub(crate) fn drop_changes(&self) {
        self.queue.iter().for_each(|queue| queue.drop_changes());
    }

    /// Whether the loop is in this process.
    pub(crate) fn is_here(&self) -> bool {
        self.queue.as_ref().is_none_or(|queue| queue.is_here())
    }

    /// Records that can wait at a time.
    #[cfg(feature = "regions")]
    pub(crate) fn capacity(&self) -> usize {
        self.queue.as_ref().map_or(usize::MAX, |queue| queue.capacity())
    }

    /// Has the loop look what there is to do.
    pub(crate) fn wake(&self) {
        self.queue.iter().for_each(|queue| queue.wake());
    }

    /// Returns a publisher for a local cache, which does not depend on the mesh.
    pub(crate) fn without_queue(self) -> Self {
        Self::new(None, self.hasher)
    }

    /// As [`try_reserve`](Self::try_reserve), for a write of so many keys that begins.
    ///
    /// # Errors
    /// As there, and [`PublishError::TooManyWrites`].
    pub(crate) fn try_begin(&self, keys: usize) -> Result<Option<Place>, PublishError> {
        let Some(queue) = &self.queue else { return Ok(None) };
        Ok(Some(queue.try_begin(keys)?))
    }

    /// See [`PublishQueue::room`].
    pub(crate) fn room(&self) -> Option<Room> {
        self.queue.as_ref().map(|queue| queue.room())
    }

    #[inline]
    pub(crate) fn hash(&self, key: &[u8]) -> KeyHash {
        self.hasher.hash(key)
    }

    /// The tag of everything that was stored as depending on a key. It begins with a byte that no tag of an
    /// application need have.
    pub(crate) fn dependents(&self, key: KeyHash) -> u32 {
        let mut tag = [0; 1 + size_of::<KeyHash>()];
        tag[1..].copy_from_slice(&key.0.to_le_bytes());
        self.tag(&tag)
    }

    /// What stands for a tag.
    pub(crate) fn tag(&self, tag: &[u8]) -> u32 {
        // Truncation: 31 bits will do, and the cache has its leases in the others. Two tags with one hash are
        // invalidated together.
        (self.hasher.hash(tag).0 >> (u32::BITS + 1)) as u32
    }
}

impl fmt::Debug for Publisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Publisher").field("queue", &self.queue).finish_non_exhaustive()
    }
}
