//! A whole [write](super::write) in one call.

use thiserror::Error;

use super::confirm::Unconfirmed;
use super::handle::Cache;
use crate::bugs::StalenessBug;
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
    /// Updating the source failed and changed nothing, so all copies were kept. Only
    /// [`Cache::write_through_or_cancel`] returns this.
    #[error("failed to write to the source, which is unchanged")]
    Unchanged(#[source] E),
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Updates the source by calling `change`, then caches and returns the new value.
    ///
    /// This is shorthand for [`begin_write`](Self::begin_write), `change` and [`Write::commit`],
    /// so it waits for other peers if the key's tier is [`Tier::Immediate`]. If `change` fails or
    /// panics, or this future is dropped while it runs, the write is [dropped](Write#dropping).
    /// [`write_through_or_cancel`](Self::write_through_or_cancel) avoids that cost where it can.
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
    pub fn write_through<K, F, L, E>(
        &self,
        key: K,
        change: F,
    ) -> impl Future<Output = Result<V, WriteError<E>>>
    where
        K: AsRef<[u8]>,
        F: FnOnce() -> L,
        L: Future<Output = Result<V, E>>,
    {
        self.write_through_or_cancel(key, change, |_| false)
    }

    /// Like [`write_through`](Self::write_through), but [cancels](Write::cancel) the write if
    /// `is_unchanged` says that an error proves that the source did not change.
    ///
    /// Cached copies then survive an outage of the source. A refused connection or a violated
    /// constraint is such a proof, but a timeout or a lost connection is not.
    ///
    /// # Examples
    ///
    /// ```
    /// # use std::io::{Error, ErrorKind};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let users = weft::Mesh::standalone("shop").start().await?.cache::<&str>("users")?;
    /// # let save = async || Err(Error::from(ErrorKind::ConnectionRefused));
    /// users.reserve("ann").fill("Ann");
    /// let is_refused = |error: &Error| error.kind() == ErrorKind::ConnectionRefused;
    /// assert!(users.write_through_or_cancel("ann", save, is_refused).await.is_err());
    /// assert_eq!(users.get("ann"), Some("Ann"));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Those of `write_through`, and [`WriteError::Unchanged`] if the write was cancelled.
    pub async fn write_through_or_cancel<K, F, L, E>(
        &self,
        key: K,
        change: F,
        is_unchanged: impl FnOnce(&E) -> bool,
    ) -> Result<V, WriteError<E>>
    where
        K: AsRef<[u8]>,
        F: FnOnce() -> L,
        L: Future<Output = Result<V, E>>,
    {
        let write = self.begin_write(key).await?;
        let value = match change().await {
            Ok(value) => value,
            Err(error) => {
                if !is_unchanged(&error) || StalenessBug::DoubtsRefusals.is_injected() {
                    return Err(WriteError::Source(error));
                }
                write.cancel();
                return Err(WriteError::Unchanged(error));
            }
        };
        // Wrap the value so that, if `clone` panics, the write ends before the value is dropped.
        let value = self.shared.store.hold(value);
        let committed = write.commit_value(value.value().clone());
        committed.await.map_err(WriteError::Unconfirmed)?;
        Ok(value.into_value())
    }
}
