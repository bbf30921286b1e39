//! Manual loads. A reservation taken before reading the source fences the fill against
//! invalidations that arrive in between.

use std::fmt;

use smallvec::SmallVec;
use weft_cache::{EntryMeta, Store, Ticket};
use weft_proto::id::KeyHash;

use super::counted::OperationHandle;
use crate::publish::EntryOptions;
use crate::types::check_key;

/// The longest key that is stored without allocating. Most keys are shorter.
const INLINE_KEY_BYTES: usize = 40;

/// A key and the fence ticket taken when its load or write began.
pub(super) struct FencedKey<V: Clone + Send + Sync + 'static> {
    pub(super) shared: OperationHandle<V>,
    pub(super) key: SmallVec<[u8; INLINE_KEY_BYTES]>,
    pub(super) hash: KeyHash,
    pub(super) ticket: Ticket,
    /// The tags of the entry that the new value replaces.
    pub(super) kept_tags: Box<[u32]>,
}

impl<V: Clone + Send + Sync + 'static> FencedKey<V> {
    /// Takes a fence ticket for `key`, which must be within the length limit, and calls `prefetch`
    /// with its hash.
    ///
    /// The key is read last. If it is not in the CPU cache, that miss and the prefetches then
    /// overlap with the caller's next accesses.
    #[inline]
    pub(super) fn new(
        shared: OperationHandle<V>,
        key: &[u8],
        prefetch: impl FnOnce(&Store<V>, KeyHash),
    ) -> Self {
        let (ticket, hash) = (shared.store.begin_fill(), shared.hash(key));
        prefetch(&shared.store, hash);
        let kept_tags = shared.store.tags_to_keep(hash, key);
        Self { shared, key: SmallVec::from_slice(key), hash, ticket, kept_tags }
    }

    pub(super) fn is_overtaken(&self) -> bool {
        self.shared.store.overtaken(self.hash, &self.key, self.ticket)
    }
}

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
    fenced: FencedKey<V>,
    /// `false` if the key exceeds the length limit, in which case it is not retained.
    is_key_valid: bool,
}

impl<V: Clone + Send + Sync + 'static> Reservation<V> {
    #[inline]
    pub(super) fn new(shared: OperationHandle<V>, key: &[u8]) -> Self {
        let is_key_valid = check_key(key).is_ok();
        let key = if is_key_valid { key } else { &[] };
        Self { fenced: FencedKey::new(shared, key, Store::prefetch_fill), is_key_valid }
    }

    /// Makes hits on the value count as federation hits.
    pub(crate) const fn mark_from_other_region(&mut self) {
        self.fenced.ticket = self.fenced.ticket.for_other_region();
    }

    /// Stores the value in the local cache, and returns whether it was stored.
    ///
    /// Returns `false` if the key was invalidated after the reservation, the key is longer than
    /// [64 KiB](weft_proto::limits::KEY_BYTES_MAX), the value alone exceeds the cache's maximum
    /// weight, the cache's [drop backlog](crate::Cache#dropping-values) is full, or the peer has
    /// left the mesh.
    pub fn fill(self, value: V) -> bool {
        self.finish(value, None)
    }

    /// Like [`fill`](Self::fill), with a time to live, tags or leases for the entry.
    ///
    /// Also returns `false` if a tag was invalidated after the reservation, the options are
    /// [invalid](EntryOptions::check), or a lease has not been active since the reservation.
    pub fn fill_with_options(self, value: V, options: &EntryOptions) -> bool {
        self.finish(value, Some(options))
    }

    fn finish(self, value: V, options: Option<&EntryOptions>) -> bool {
        let FencedKey { shared, key, hash, ticket, kept_tags } = &self.fenced;
        if !self.is_key_valid || shared.rejects_values() {
            // Drop the reservation first: the value's destructor must run last.
            let _value = shared.store.hold(value);
            drop(self);
            return false;
        }
        let store =
            |ticket, meta: EntryMeta<'_>| shared.store.fill(ticket, *hash, key, value, meta);
        let stored = shared.with_load_meta((options, kept_tags), (*ticket, *hash), store);
        stored.inspect_err(|&error| shared.trace_fill(*hash, error)).is_ok()
    }

    /// Returns `true` if [`fill`](Self::fill) would be rejected because the key was invalidated or
    /// is too long.
    ///
    /// A fill can still be rejected after this returns `false`.
    #[must_use]
    pub fn is_overtaken(&self) -> bool {
        !self.is_key_valid || self.fenced.is_overtaken()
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
        reservation.fenced.ticket = self.ticket;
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
            .field("hash", &self.fenced.hash)
            .field("overtaken", &self.is_overtaken())
            .finish_non_exhaustive()
    }
}
