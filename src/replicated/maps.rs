//! Replicated maps and sets: keys with independently written fields.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use super::crdt::{ShareUpdate, field_hash, field_range};
use super::entry::{Entry, field_of};
use super::error::ReplicatedError;
use super::handle::Inner;
use super::namespace::ReplicatedState;
use super::write::{Operation, ReplicatedWrite, ShareWrite};

/// A [replicated](crate::Replicated) namespace in which each key holds a map from fields to values.
///
/// Created by [`ReplicatedBuilder::open_maps`](crate::replicated::ReplicatedBuilder::open_maps). Use `()` as
/// the value type for sets. Peers write the fields of a key independently, and a write sends only
/// the field that changed. The handle is cheap to clone.
///
/// Each map is an observed-remove CRDT: a removal affects only the writes that this peer has seen,
/// so a concurrent `set` wins over it. Concurrent writes to one field resolve by last-writer-wins.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let mesh = weft::Mesh::standalone("shop").start().await?;
/// let followers = mesh.replicated::<()>("followers", weft::Raw).open_maps().await?;
/// followers.set("ann", "bob", &()).await?;
/// followers.set("ann", "eve", &()).await?;
/// followers.remove("ann", "bob").await?;
/// assert!(followers.get("ann", "eve")?.is_some());
/// assert_eq!(followers.fields("ann")?.into_keys().collect::<Vec<_>>(), [b"eve"]);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct ReplicatedMaps<V: Clone + Send + Sync + 'static> {
    inner: Arc<Inner<V>>,
}

impl<V: Clone + Send + Sync + 'static> fmt::Debug for ReplicatedMaps<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicatedMaps").field("state", &self.state()).finish_non_exhaustive()
    }
}

impl<V: Clone + Send + Sync + 'static> ReplicatedMaps<V> {
    pub(super) const fn new(inner: Arc<Inner<V>>) -> Self {
        Self { inner }
    }

    /// Returns the value of a field from the local replica, without waiting for other peers.
    ///
    /// # Errors
    ///
    /// Returns [`ReplicatedError::Decode`] if the codec cannot decode the value, or
    /// [`ReplicatedError::Over`] if the mesh has shut down.
    pub fn get(
        &self,
        key: impl AsRef<[u8]>,
        field: impl AsRef<[u8]>,
    ) -> Result<Option<V>, ReplicatedError> {
        let (key, field) = (key.as_ref(), field.as_ref());
        let publisher = &self.inner.replica.publisher;
        let hash = field_hash(publisher.hasher(), publisher.hash(key).0, field);
        let entries = self.find(key, (hash, hash))?;
        let shares = entries.iter().filter(|entry| field_of(entry) == field);
        shares.max_by_key(|entry| entry.stamp).map(|entry| self.decode(entry)).transpose()
    }

    /// Returns all fields of `key` with their values.
    ///
    /// # Errors
    ///
    /// Same as [`get`](Self::get).
    pub fn fields(&self, key: impl AsRef<[u8]>) -> Result<BTreeMap<Vec<u8>, V>, ReplicatedError> {
        let key = key.as_ref();
        let mut entries = self.find(key, field_range(self.inner.replica.publisher.hash(key).0))?;
        // The newest entry of each field sorts last, so it overwrites the others in the map.
        entries.sort_unstable_by_key(|entry| entry.stamp);
        let decode = |entry: &Entry| Ok((field_of(entry).to_vec(), self.decode(entry)?));
        entries.iter().map(decode).collect()
    }

    /// Sets a field of `key`. The write starts when it is awaited.
    pub fn set(
        &self,
        key: impl AsRef<[u8]>,
        field: impl AsRef<[u8]>,
        value: &V,
    ) -> ReplicatedWrite<'_> {
        let value = self.inner.codec.encode(value).map_err(ReplicatedError::Encode);
        let operation = value.map(|value| replace_field(field.as_ref().to_vec(), Some(value)));
        self.inner.write(key.as_ref(), operation)
    }

    /// Removes a field of `key`. The write starts when it is awaited.
    pub fn remove(&self, key: impl AsRef<[u8]>, field: impl AsRef<[u8]>) -> ReplicatedWrite<'_> {
        self.inner.write(key.as_ref(), Ok(replace_field(field.as_ref().to_vec(), None)))
    }

    /// Deletes all fields of `key` that this peer has seen. The write starts when it is awaited.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> ReplicatedWrite<'_> {
        let all = ShareWrite { field: None, ..ShareWrite::replace_all(None) };
        self.inner.write(key.as_ref(), Ok(Operation::Shares(all)))
    }

    /// Deletes all keys on all replicas. The write starts when it is awaited.
    pub fn clear(&self) -> ReplicatedWrite<'_> {
        self.inner.write(&[], Ok(Operation::Clear))
    }

    /// Returns the synchronization state and statistics of this replica.
    #[must_use]
    pub fn state(&self) -> ReplicatedState {
        self.inner.replica.shared().state()
    }

    fn find(&self, key: &[u8], hashes: (u64, u64)) -> Result<Vec<Entry>, ReplicatedError> {
        self.inner.check_running()?;
        let replica = &self.inner.replica;
        let entries = replica.storage()?.live_entries(hashes, key, replica.now());
        if entries.is_empty() {
            self.inner.check_sync_state(&replica.shared().sync_state.borrow())?;
        }
        Ok(entries)
    }

    fn decode(&self, entry: &Entry) -> Result<V, ReplicatedError> {
        self.inner.codec.decode(entry.value()).map_err(ReplicatedError::Decode)
    }
}

/// Returns an operation that replaces all shares of a field with `value`, or removes the field.
fn replace_field<'a>(field: Vec<u8>, value: Option<Vec<u8>>) -> Operation<'a> {
    let target = field.clone();
    let compute = move |current: &[Entry], _: &_| {
        let replaced = current.iter().filter(|entry| field_of(entry) == target).cloned().collect();
        Ok(ShareUpdate::new(value.clone(), replaced))
    };
    Operation::Shares(ShareWrite { field: Some(field), compute: Box::new(compute) })
}
