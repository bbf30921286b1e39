//! Optimistic multi-key transactions (compare-and-swap) on local caches.
//!
//! A transaction applies all of its changes atomically, or fails and names the condition that did
//! not hold. Shared namespaces reject transactions: without consensus, two peers could both commit
//! against the same version.

use std::fmt;

use thiserror::Error;
use weft_cache::{Change, Condition, Held, NotCommitted, Version};
use weft_proto::limits::GROUP_KEYS_MAX;

use super::group::check_group;
use super::handle::Cache;
use crate::types::{GroupKey, PublishError};

/// An atomic, conditional update of several keys in a local cache.
///
/// Created by [`Cache::transaction`]. Conditions are checked and changes are applied only by
/// [`commit`](Self::commit).
#[must_use = "a transaction has no effect until you call `commit`"]
pub struct Transaction<'a, V: Clone + Send + Sync + 'static> {
    cache: &'a Cache<V>,
    conditions: Vec<(GroupKey, Option<Version>)>,
    keys: Vec<GroupKey>,
    /// The new value for each of `keys`, or `None` to remove it.
    values: Vec<Option<Held<V>>>,
}

/// An error returned by [`Transaction::commit`]. The cache is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TransactionError {
    /// The cache is shared with other peers.
    ///
    /// A transaction across peers needs a strong namespace: see `Mesh::strong`, which requires the
    /// `strong` feature. Otherwise use a [local](crate::CacheBuilder::local) cache, or run the
    /// transaction in the source and use [`Cache::begin_write_all`].
    #[error(
        "cannot run a transaction on the shared namespace {namespace:?}; use a local cache, a \
         strong namespace (`Mesh::strong`), or `begin_write_all` around a transaction in the source"
    )]
    NeedsStrong {
        /// The namespace's name.
        namespace: String,
    },
    /// A condition did not hold. Read the key again and retry.
    #[error("transaction conflict on key \"{}\": {}", .key.escape_ascii(), ConflictReason(*.version))]
    Conflict {
        /// The key whose condition failed.
        key: Box<[u8]>,
        /// The key's current version, or `None` if it is absent.
        version: Option<Version>,
    },
    /// One value alone exceeds the cache's [`max_weight`](crate::CacheBuilder::max_weight).
    #[error("value is too heavy: its weight is {weight}, the cache's max_weight is {max}")]
    TooHeavy {
        /// The value's weight.
        weight: u32,
        /// The cache's maximum total weight.
        max: u64,
    },
    /// The backlog of removed values waiting to be dropped is full. See [`Cache`].
    #[error("cannot store values: too many removed values are waiting to be dropped; retry later")]
    Clogged,
    /// The keys or conditions exceed the limits of a group write, a key is changed twice, no key is
    /// changed, or the caller is a forked child of the process that created the cache.
    #[error(transparent)]
    Refused(#[from] PublishError),
}

/// Formats a key's current version as the reason for a conflict.
struct ConflictReason(Option<Version>);

impl fmt::Display for ConflictReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "its version has changed" } else { "it has no value" })
    }
}

impl<V: Clone + Send + Sync + 'static> Transaction<'_, V> {
    /// Requires that `key` still has the given [version](crate::cache::Entry::version).
    pub fn if_version(self, key: impl AsRef<[u8]>, version: Version) -> Self {
        self.only_if(key.as_ref(), Some(version))
    }

    /// Requires that `key` is absent.
    pub fn if_absent(self, key: impl AsRef<[u8]>) -> Self {
        self.only_if(key.as_ref(), None)
    }

    fn only_if(mut self, key: &[u8], version: Option<Version>) -> Self {
        self.conditions.push((self.hashed(key), version));
        self
    }

    /// Sets `key` to `value` on commit.
    pub fn put(self, key: impl AsRef<[u8]>, value: V) -> Self {
        let value = self.cache.shared.store.hold(value);
        self.change(key.as_ref(), Some(value))
    }

    /// Removes `key` on commit, if it is present.
    pub fn remove(self, key: impl AsRef<[u8]>) -> Self {
        self.change(key.as_ref(), None)
    }

    fn change(mut self, key: &[u8], value: Option<Held<V>>) -> Self {
        self.keys.push(self.hashed(key));
        self.values.push(value);
        self
    }

    fn hashed(&self, key: &[u8]) -> GroupKey {
        (self.cache.shared.hash(key), key.into())
    }

    /// Applies all changes atomically if all conditions hold, and returns the new values' version.
    ///
    /// This waits only for other threads that are currently modifying the cache.
    ///
    /// # Errors
    ///
    /// Returns [`TransactionError::Conflict`] if a condition does not hold. See
    /// [`TransactionError`] for the other cases. After any error the cache is unchanged.
    pub fn commit(self) -> Result<Version, TransactionError> {
        let Self { cache, conditions, keys, values } = self;
        let (store, namespace) = (&cache.shared.store, &cache.shared.namespace);
        if !namespace.is_local {
            let namespace = namespace.name.as_str().to_owned();
            return Err(TransactionError::NeedsStrong { namespace });
        }
        check_group(&keys)?;
        if conditions.len() > GROUP_KEYS_MAX {
            let (keys, max) = (conditions.len(), GROUP_KEYS_MAX);
            return Err(PublishError::GroupKeys { keys, max }.into());
        }
        if !store.is_here() {
            return Err(PublishError::Closed.into());
        }
        if store.is_clogged() {
            return Err(TransactionError::Clogged);
        }
        let required: Vec<Condition<'_>> = conditions
            .iter()
            .map(|((hash, key), version)| Condition { hash: *hash, key, version: *version })
            .collect();
        let changes = keys.iter().zip(values).map(|((hash, key), value)| {
            let value = value.map(Held::into_value);
            Change { hash: *hash, key, value }
        });
        store.commit(&required, changes.collect()).map_err(|error| match error {
            NotCommitted::Condition { place: index, found } => {
                TransactionError::Conflict { key: conditions[index].0.1.clone(), version: found }
            }
            NotCommitted::TooHeavy { weight, max } => TransactionError::TooHeavy { weight, max },
        })
    }
}

impl<V: Clone + Send + Sync + 'static> fmt::Debug for Transaction<'_, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction")
            .field("conditions", &self.conditions.len())
            .field("changes", &self.keys.len())
            .finish_non_exhaustive()
    }
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Starts an atomic, conditional update of several keys in a
    /// [local](crate::CacheBuilder::local) cache.
    ///
    /// A transaction can change 1 to 256 keys and have up to 256 conditions. On a shared cache, the
    /// commit fails with [`TransactionError::NeedsStrong`].
    ///
    /// Separate `get` calls can see a new value followed by an old one. Transactions are also
    /// serialized with invalidations by tag, prefix and pattern.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mesh = weft::Mesh::standalone("bank").start().await?;
    /// let seats = mesh.cache_builder::<u32>("seats").local().build()?;
    /// seats.transaction().if_absent("left").put("left", 20).put("sold", 0).commit()?;
    /// let (left, version) = seats.with("left", |left| (*left.value(), left.version())).unwrap();
    /// let sold = |left: u32| {
    ///     seats.transaction().if_version("left", version).put("left", left).put("sold", 20 - left)
    /// };
    /// assert!(sold(left - 1).commit().is_ok());
    /// assert!(sold(left - 2).commit().is_err(), "the first commit changed the version");
    /// assert_eq!(seats.get_many(["left", "sold"]), [Some(19), Some(1)]);
    /// # Ok(()) }
    /// ```
    ///
    /// # Guarantees
    ///
    /// Transactions are serialized: none sees or overwrites part of another. A key with a version
    /// condition cannot have changed since that version was read.
    ///
    /// [`get_many`](Self::get_many) sees all of a transaction or none of it. A key that is present
    /// before and after a transaction is never absent in between.
    #[doc(alias("compare_and_swap", "cas"))]
    pub const fn transaction(&self) -> Transaction<'_, V> {
        Transaction { cache: self, conditions: Vec::new(), keys: Vec::new(), values: Vec::new() }
    }
}
