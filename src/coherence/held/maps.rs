//! Keys that have fields with a value each.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use super::error::ReplicatedError;
use super::handle::Inner;
use super::map::Entry;
use super::share::{field_of, hash_of, hashes_of};
use super::space::ReplicatedState;
use super::write::{Made, ReplicatedWrite, Shares, What};

/// A [held](crate::Replicated) namespace whose keys have fields with a value each, from
/// [`ReplicatedBuilder::open_maps`](crate::ReplicatedBuilder::open_maps): maps, and sets if the values are `()`. Peers write the
/// fields of one key independently, and each write travels alone, however many there are. Cheap to clone.
///
/// What is removed is what this peer shows. So of a field that one peer removes while another one sets it, the new
/// value stays; and of two that are set at the same time, the newer one.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let mesh = weft::Mesh::standalone("shop").start().await?;
/// let followers = mesh.held::<()>("followers", weft::Raw).open_maps().await?;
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

    /// The value of a field. Never waits, and asks no other peer.
    ///
    /// # Errors
    /// [`ReplicatedError::Decode`] when what is there was written by another program, [`ReplicatedError::Over`].
    pub fn get(
        &self,
        key: impl AsRef<[u8]>,
        field: impl AsRef<[u8]>,
    ) -> Result<Option<V>, ReplicatedError> {
        let (key, field) = (key.as_ref(), field.as_ref());
        let publisher = &self.inner.place.publisher;
        let hash = hash_of(publisher.hasher(), publisher.hash(key).0, field);
        let entries = self.find(key, (hash, hash))?;
        let newest = entries.iter().filter(|entry| field_of(entry) == field);
        newest.max_by_key(|entry| entry.stamp).map(|entry| self.read(entry)).transpose()
    }

    /// All fields of a key, and their values.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub fn fields(&self, key: impl AsRef<[u8]>) -> Result<BTreeMap<Vec<u8>, V>, ReplicatedError> {
        let key = key.as_ref();
        let mut entries = self.find(key, hashes_of(self.inner.place.publisher.hash(key).0))?;
        // The newest of each is the last, and so the one that stays.
        entries.sort_unstable_by_key(|entry| entry.stamp);
        let read = |entry: &Entry| Ok((field_of(entry).to_vec(), self.read(entry)?));
        entries.iter().map(read).collect()
    }

    /// Sets a field of a key. Nothing happens until it is awaited.
    pub fn set(
        &self,
        key: impl AsRef<[u8]>,
        field: impl AsRef<[u8]>,
        value: &V,
    ) -> ReplicatedWrite<'_> {
        let value = self.inner.codec.encode(value).map_err(ReplicatedError::Encode);
        let what = value.map(|value| instead_of(field.as_ref().to_vec(), Some(value)));
        self.inner.write(key.as_ref(), what)
    }

    /// Removes a field of a key. Nothing happens until it is awaited.
    pub fn remove(&self, key: impl AsRef<[u8]>, field: impl AsRef<[u8]>) -> ReplicatedWrite<'_> {
        self.inner.write(key.as_ref(), Ok(instead_of(field.as_ref().to_vec(), None)))
    }

    /// Deletes a key, with all its fields. Nothing happens until it is awaited.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> ReplicatedWrite<'_> {
        let all = Shares { field: None, ..Shares::instead_of_all(None) };
        self.inner.write(key.as_ref(), Ok(What::Shares(all)))
    }

    /// Deletes all that is there. Nothing happens until it is awaited.
    pub fn clear(&self) -> ReplicatedWrite<'_> {
        self.inner.write(&[], Ok(What::Clear))
    }

    /// How it stands.
    #[must_use]
    pub fn state(&self) -> ReplicatedState {
        self.inner.place.space().state()
    }

    fn find(&self, key: &[u8], hashes: (u64, u64)) -> Result<Vec<Entry>, ReplicatedError> {
        let place = &self.inner.place;
        let entries = place.map()?.all(hashes, key, place.now());
        if entries.is_empty() {
            self.inner.check(&place.space().standing.borrow())?;
        }
        Ok(entries)
    }

    fn read(&self, entry: &Entry) -> Result<V, ReplicatedError> {
        self.inner.codec.decode(entry.value()).map_err(ReplicatedError::Decode)
    }
}

/// This, or nothing, in the place of what a field has.
fn instead_of<'a>(field: Vec<u8>, value: Option<Vec<u8>>) -> What<'a> {
    let of_field = field.clone();
    let make = move |there: &[Entry], _: &_| {
        let replaced = there.iter().filter(|entry| field_of(entry) == of_field).cloned().collect();
        Ok(Made { value: value.clone(), replaced, is_merged: false })
    };
    What::Shares(Shares { field: Some(field), make: Box::new(make) })
}
