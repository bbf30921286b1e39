//! The [`Store`] trait: a key-value backend that is independent of caching.

use std::error::Error;
use std::future::Future;
use std::time::Duration;

use thiserror::Error;

/// The bytes of keys and values at which a page of results is cut short.
pub(crate) const PAGE_BYTES_MAX: usize = 4 << 20;

/// An encoded value in a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The codec's output, without any framing, so that other programs can read it.
    pub bytes: Vec<u8>,
    /// The name of the codec, 1 to 32 bytes long.
    pub codec: String,
    /// The remaining time to live, or `None` for no expiry. Stores have millisecond precision.
    pub ttl: Option<Duration>,
}

/// A write or deletion of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key to change.
    pub key: Vec<u8>,
    /// The new value, or `None` to delete the key.
    pub value: Option<Stored>,
}

/// One page of results from [`Store::scan`].
///
/// The built-in stores return pages of about 4 MiB at most.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The keys and their values, in unspecified order.
    pub entries: Vec<(Vec<u8>, Stored)>,
    /// The cursor for the next page, or `None` if this is the last page.
    pub next: Option<Vec<u8>>,
}

/// An error from a store operation.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The store is unreachable, slow or busy, and a retry may succeed. A write may have been
    /// applied despite the error.
    #[error("the store is temporarily unavailable: {0}")]
    Transient(Box<dyn Error + Send + Sync>),
    /// The store rejected the operation, and a retry would fail too. Nothing was written.
    #[error("the store rejected the operation: {0}")]
    Permanent(Box<dyn Error + Send + Sync>),
}

impl StoreError {
    /// Returns `true` if a retry may succeed.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        matches!(self, Self::Transient(_))
    }
}

/// A key-value backend for a [`StoredCache`](crate::StoredCache).
///
/// All peers that cache a namespace must reach the same store. Test an implementation with
/// `weft_store::suite`, which requires the `suite` feature.
///
/// A cache invalidates the keys of every write that a custom store fails, whatever the error.
///
/// A store that wraps a built-in one should await its calls directly, without spawning a task.
/// Otherwise Weft cannot tell which cache a replica has answered, and suspects the values that any
/// cache on a custom store read at that moment. They are invalidated once a primary answers, or
/// after ten minutes. Their shared or saved copies expire after five to ten minutes.
#[doc(alias = "backend")]
pub trait Store: Send + Sync + 'static {
    /// Returns one result per key, in the same order. Missing and expired keys yield `None`.
    fn get_many(
        &self,
        keys: &[&[u8]],
    ) -> impl Future<Output = Result<Vec<Option<Stored>>, StoreError>> + Send;

    /// Applies all changes atomically. Each key appears at most once in `changes`.
    ///
    /// A cache starts the next write of a key only after this future has completed. A write that
    /// has failed must therefore never be applied after a later write of the same key, even if its
    /// request was still in the network. The future should complete in bounded time, unless
    /// [`fences_writes`](Self::fences_writes) allows the cache to cancel it.
    fn write(&self, changes: &[Change]) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Returns a page of about `limit` entries whose keys start with `prefix`.
    ///
    /// A page may be shorter, or empty, and should be cut short when its values are large.
    /// `from` is `None` for the first page, and then the previous page's [`Page::next`]. A key that
    /// exists throughout the scan must appear at least once, and may appear twice.
    fn scan(
        &self,
        prefix: &[u8],
        from: Option<&[u8]>,
        limit: usize,
    ) -> impl Future<Output = Result<Page, StoreError>> + Send;

    /// Removes expired values. Called once a minute.
    ///
    /// The default does nothing, which suits stores that remove expired values themselves.
    fn sweep(&self) -> impl Future<Output = Result<(), StoreError>> + Send {
        async { Ok(()) }
    }

    /// Returns `true` if dropping a [`write`](Self::write) future is safe: the dropped write is
    /// applied before any later write of its keys, or never.
    ///
    /// A cache cancels the timed-out writes of such a store. By default it lets them run, and their
    /// keys cannot be written until they complete. With 65,536 hung writes, all writes are blocked.
    fn fences_writes(&self) -> bool {
        false
    }

    /// Waits until no write that has already failed or been dropped can still be applied.
    ///
    /// A cache calls this before it invalidates the keys of writes with an unknown outcome, and
    /// retries after a transient error. The default returns immediately.
    fn settle_writes(&self) -> impl Future<Output = Result<(), StoreError>> + Send {
        async { Ok(()) }
    }

    /// Returns a name for the data that this handle writes to, such as a server address and table.
    ///
    /// All caches of a process whose stores return the same name keep their writes to each key in
    /// order. By default, only the caches of one namespace in one mesh do.
    fn write_scope(&self) -> Option<String> {
        None
    }

    /// Returns `true` if no read is passed to a built-in store in another task.
    #[doc(hidden)]
    fn reads_in_task(&self) -> bool {
        false
    }
}
