//! Manual loads. A reservation taken before reading the source fences the fill against
//! invalidations that arrive in between.

use std::fmt;

use smallvec::SmallVec;
use weft_cache::flight::Privacy;
use weft_cache::{EntryMeta, NotStored, Ticket};
use weft_proto::id::KeyHash;

use super::counted::OperationHandle;
use crate::publish::EntryOptions;
use crate::types::check_key;

/// A key that needs no allocation if it is as short as most.
pub(super) type InlineKey = SmallVec<u8, 40>;

/// A permit to cache a value that you read from the source yourself.
///
/// Take it with [`Cache::reserve`](crate::Cache::reserve) before reading the source, then call
/// [`fill`](Self::fill). The fill is rejected if the key was invalidated in between, because the
/// value could be stale.
///
/// A fill affects only the local cache and is never published. If you are changing the source, use
/// [`Cache::begin_write`](crate::Cache::begin_write) instead.
///
/// # Examples
///
/// ```no_run
/// # async fn example(users: weft::Cache<String>) {
/// let reservation = users.reserve("ann");
/// let value = String::from("read from the database");
/// if !reservation.fill(value) {
///     // The key changed during the read, so the value was not cached.
/// }
/// # }
/// ```
#[must_use = "a reservation stores nothing until you call `fill`"]
pub struct Reservation<V: Clone + Send + Sync + 'static> {
    shared: OperationHandle<V>,
    key: InlineKey,
    hash: KeyHash,
    ticket: Ticket,
    /// The tags of the entry that the new value replaces.
    kept_tags: Box<[u32]>,
    /// `false` if the key exceeds the length limit, in which case it is not retained.
    is_key_valid: bool,
    /// Whether the value may be read within an open write of the key.
    privacy: Privacy,
}

impl<V: Clone + Send + Sync + 'static> Reservation<V> {
    #[inline]
    pub(super) fn new(shared: OperationHandle<V>, key: &[u8]) -> Self {
        let is_key_valid = check_key(key).is_ok();
        let key = if is_key_valid { key } else { &[] };
        let (ticket, hash) = (shared.store.begin_fill(), shared.hash(key));
        shared.store.prefetch_fill(hash);
        let kept_tags = shared.store.tags_to_keep(hash, key);
        let privacy = shared.begin_load(hash, key);
        // The key is copied last, so that a CPU cache miss on it overlaps with the prefetches.
        Self { shared, key: InlineKey::from(key), hash, ticket, kept_tags, is_key_valid, privacy }
    }

    /// Makes hits on the value count as federation hits.
    pub(crate) const fn mark_from_other_region(&mut self) {
        self.ticket = self.ticket.for_other_region();
    }

    /// Stores the value in the local cache, and returns whether it was stored.
    ///
    /// Returns `false` if the key was invalidated after the reservation, the key is longer than
    /// [64 KiB](weft_proto::limits::KEY_BYTES_MAX), the value alone exceeds the cache's maximum
    /// weight, the cache's [drop backlog](crate::Cache#dropping-values) is full, the peer has
    /// left the mesh, or the value may come from an [open write](crate::Write#loads-during-a-write).
    pub fn fill(self, value: V) -> bool {
        self.finish(value, None) == Some(true)
    }

    /// Like [`fill`](Self::fill), with a time to live, tags or leases for the entry.
    ///
    /// Also returns `false` if a tag was invalidated after the reservation, the options are
    /// [invalid](EntryOptions::check), or a lease has not been active since the reservation.
    pub fn fill_with_options(self, value: V, options: &EntryOptions) -> bool {
        self.finish(value, Some(options)) == Some(true)
    }

    /// Like [`fill`](Self::fill) or `fill_with_options`, but returns `None` if the value may come from
    /// an open write, and so must not reach other callers either.
    #[doc(hidden)]
    pub fn finish(self, value: V, options: Option<&EntryOptions>) -> Option<bool> {
        let Self { shared, key, hash, ticket, kept_tags, .. } = &self;
        let is_private = shared.end_load((*hash, key), (options, kept_tags), self.privacy)
            || shared.open_writes.end_load(*hash);
        if !self.is_key_valid || shared.rejects_values() || is_private {
            // Drop the reservation first: the value's destructor must run last.
            let _value = shared.store.hold(value);
            if is_private {
                shared.trace_fill(*hash, NotStored::Overtaken);
            }
            drop(self);
            return (!is_private).then_some(false);
        }
        let store =
            |ticket, meta: EntryMeta<'_>| shared.store.fill(ticket, *hash, key, value, meta);
        let stored = shared.with_load_meta((options, kept_tags), (*ticket, *hash), store);
        Some(stored.inspect_err(|&error| shared.trace_fill(*hash, error)).is_ok())
    }

    /// Returns `true` if [`fill`](Self::fill) would be rejected because the key was invalidated or
    /// is too long.
    ///
    /// A fill can still be rejected after this returns `false`.
    #[must_use]
    pub fn is_overtaken(&self) -> bool {
        !self.is_key_valid || self.shared.store.overtaken(self.hash, &self.key, self.ticket)
    }
}

/// A [`Reservation`] for any number of keys that are not known until the source has been read.
///
/// Returned by [`Cache::reserve_any`](crate::Cache::reserve_any).
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # async fn newest_users() -> [(&'static str, u32); 2] { [("ann", 1), ("bob", 2)] }
/// # let mesh = weft::Mesh::standalone("shop").start().await?;
/// # let users = mesh.cache::<u32>("users")?;
/// let reserved = users.reserve_any(); // Reserve before reading the source.
/// for (name, user) in newest_users().await {
///     reserved.of(name).fill(user);
/// }
/// assert_eq!(users.get("bob"), Some(2));
/// # Ok(()) }
/// ```
#[must_use = "reservations store nothing until you call `of` and `fill`"]
pub struct Reservations<V: Clone + Send + Sync + 'static> {
    shared: OperationHandle<V>,
    ticket: Ticket,
}

impl<V: Clone + Send + Sync + 'static> Reservations<V> {
    pub(super) fn new(shared: OperationHandle<V>) -> Self {
        Self { ticket: shared.store.begin_fill(), shared }
    }

    /// Returns a reservation for `key` that dates from when `self` was created.
    pub fn of(&self, key: impl AsRef<[u8]>) -> Reservation<V> {
        let mut reservation = Reservation::new(self.shared.clone(), key.as_ref());
        reservation.ticket = self.ticket;
        reservation
    }
}

impl<V: Clone + Send + Sync + 'static> fmt::Debug for Reservations<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reservations").finish_non_exhaustive()
    }
}

impl<V: Clone + Send + Sync + 'static> fmt::Debug for Reservation<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reservation")
            .field("hash", &self.hash)
            .field("overtaken", &self.is_overtaken())
            .finish_non_exhaustive()
    }
}
