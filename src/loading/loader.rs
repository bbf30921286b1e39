//! The [`Loader`] trait and its type-erased form.

use std::error::Error;
use std::fmt;
use std::future::Future;
use std::pin::Pin;

pub(super) use crate::cache::LoaderError;
use crate::cache::{Answer, Load};

/// Loads the values of a [`LoadingCache`](crate::LoadingCache) from their source.
///
/// Any `'static` closure that takes a [`Load`] and returns a future of a `Result` is a loader.
/// Implement the trait yourself to load keys in batches.
pub trait Loader<V: Send>: Send + Sync + 'static {
    /// The error returned by a failed load.
    type Error: Into<Box<dyn Error + Send + Sync>> + Send;

    /// The maximum number of keys per call to [`load_many`](Self::load_many).
    ///
    /// Defaults to 1, which disables batching. Raising it has no effect without `load_many`.
    const BATCH: usize = 1;

    /// Loads the value of one key.
    fn load(&self, load: Load<V>) -> impl Future<Output = Result<Answer<V>, Self::Error>> + Send;

    /// Loads up to [`BATCH`](Self::BATCH) keys and returns one result per key, in the same order.
    ///
    /// A batch counts as one load, with one timeout. This method must not fetch other keys of the
    /// same cache, because they may be part of the same batch.
    ///
    /// If it returns no results at all, as the default implementation does, the cache loads each
    /// key separately with [`load`](Self::load).
    fn load_many(
        &self,
        loads: Vec<Load<V>>,
    ) -> impl Future<Output = Vec<Result<Answer<V>, Self::Error>>> + Send {
        let _ = loads;
        async { Vec::new() }
    }
}

impl<V, F, L, A, E> Loader<V> for F
where
    V: Send,
    F: Fn(Load<V>) -> L + Send + Sync + 'static,
    L: Future<Output = Result<A, E>> + Send,
    A: Into<Answer<V>>,
    E: Into<Box<dyn Error + Send + Sync>> + Send,
{
    type Error = E;

    async fn load(&self, load: Load<V>) -> Result<Answer<V>, E> {
        self(load).await.map(Into::into)
    }
}

pub(super) type LoadResult<V> = Result<Answer<V>, LoaderError>;
pub(super) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A type-erased [`Loader`].
pub(super) trait AnyLoader<V>: Send + Sync {
    fn load(&self, load: Load<V>) -> BoxFuture<'_, LoadResult<V>>;
    fn load_many(&self, loads: Vec<Load<V>>) -> BoxFuture<'_, Vec<LoadResult<V>>>;
    /// Returns the maximum number of keys per `load_many` call, which is at least 1.
    fn batch_size(&self) -> usize;
}

impl<V: Send + 'static, T: Loader<V>> AnyLoader<V> for T {
    fn load(&self, load: Load<V>) -> BoxFuture<'_, LoadResult<V>> {
        Box::pin(async move { Loader::load(self, load).await.map_err(source_error) })
    }

    fn load_many(&self, loads: Vec<Load<V>>) -> BoxFuture<'_, Vec<LoadResult<V>>> {
        Box::pin(async move {
            let answers = Loader::load_many(self, loads).await.into_iter();
            answers.map(|answer| answer.map_err(source_error)).collect()
        })
    }

    fn batch_size(&self) -> usize {
        T::BATCH.max(1)
    }
}

fn source_error(error: impl Into<Box<dyn Error + Send + Sync>>) -> LoaderError {
    LoaderError::Source(error.into().into())
}

impl<V> fmt::Debug for dyn AnyLoader<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Loader")
    }
}
