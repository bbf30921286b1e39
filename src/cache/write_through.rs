//! A whole [write](super::write) in one call.

use thiserror::Error;
use weft_cache::Usage;

use super::confirm::Unconfirmed;
use super::handle::Cache;
use crate::types::PublishError;
#[cfg(doc)]
use crate::{Tier, Write};

/// An error returned by [`Cache::write_through`]. With `anyhow`, see
/// [`FlattenErr`](super::FlattenErr).
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum WriteError<E> {
    /// The write could not begin. The source was not changed.
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// Updating the source failed. The key was invalidated, in case the source changed anyway.
    #[error("failed to write to the source; the key was invalidated")]
    Source(#[source] E),
    /// The source and the cache were updated, but an immediate write was not confirmed in time.
    #[error(transparent)]
    Unconfirmed(Unconfirmed),
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Updates the source by calling `change`, then caches and returns the new value.
    ///
    /// This is shorthand for [`begin_write`](Self::begin_write), `change` and [`Write::commit`],
    /// so it waits for other peers if the key's tier is [`Tier::Immediate`]. If `change` fails or
    /// panics, or this future is dropped while it runs, the write is [dropped](Write#dropping).
    ///
    /// # Examples
    ///
    /// ```
    /// # struct Db; impl Db { async fn save(&self, _: &str) -> Result<(), std::io::Error> { Ok(()) } }
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (mesh, db) = (weft::Mesh::standalone("shop").start().await?, Db);
    /// # let users = mesh.cache::<String>("users")?;
    /// let save = async || db.save("Ann").await.map(|()| "Ann".to_owned());
    /// assert_eq!(users.write_through("ann", save).await?, "Ann");
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// - [`WriteError::Publish`] if the write could not begin. `change` was not called.
    /// - [`WriteError::Source`] if `change` failed. The key was invalidated on all peers.
    /// - [`WriteError::Unconfirmed`] if the write succeeded but other peers did not confirm it.
    pub async fn write_through<K, F, L, E>(&self, key: K, change: F) -> Result<V, WriteError<E>>
    where
        K: AsRef<[u8]>,
        F: FnOnce() -> L,
        L: Future<Output = Result<V, E>>,
    {
        // This write cannot name tags, even in a cache whose other writes do.
        self.shared.store.note_usage(Usage::WritesOmit);
        let write = self.begin_write(key).await?;
        if self.announces_writes() {
            // A failure is counted and logged. Boxing keeps this future small for other caches.
            let _ = Box::pin(write.announce()).await;
        }
        let value = change().await.map_err(WriteError::Source)?;
        // Wrap the value so that, if `clone` panics, the write ends before the value is dropped.
        let value = self.shared.store.hold(value);
        let committed = write.commit_value(value.value().clone());
        committed.await.map_err(WriteError::Unconfirmed)?;
        Ok(value.into_value())
    }
}
