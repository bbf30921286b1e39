//! [`Strong`]: the typed values of one namespace.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use weft_cache::{CAPACITY_MAX, Settings, is_foreign};
use weft_strong::limits::CALL_TIMEOUT;
use weft_strong::{
    Bytes, CallId, Command, Compare, Error, Expiry, Key, Op, OpResult, Reply, Request, Txn,
    TxnResult, Value,
};

use super::client::{Client, unexpected_reply};
use super::inbox::Input;
use super::lease::LeasedCache;
use crate::types::Codec;

/// A value, and the revision at which it was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned<V> {
    /// The value.
    pub value: V,
    /// The revision of the write. Revisions increase across all keys of a group, and are never
    /// zero.
    pub revision: u64,
}

/// Configures a [`Strong`] handle. Created by [`Mesh::strong`](crate::Mesh::strong).
#[must_use = "call `build` to get the handle"]
pub struct StrongBuilder<V> {
    client: Client,
    namespace: String,
    codec: Box<dyn Codec<V>>,
    timeout: Duration,
    leased_capacity: Option<usize>,
}

/// A namespace of linearizable values: a read returns the latest write that completed before it
/// began, on any peer.
///
/// A write completes once a majority of the voters has it on disk. Strong namespaces are separate
/// from caches and replicated namespaces of the same name. Keys are byte strings of at most 1 KiB,
/// and a call carries at most 512 KiB; see [`limits`](super::limits). Cloning is cheap.
///
/// Every method can fail with the errors described in the [module](super#errors-and-cancellation).
///
/// # Examples
///
/// ```
/// use weft::strong::Error;
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mesh = weft::Mesh::standalone("shop").start().await?;
/// let counters = mesh.strong::<u64>("counters", weft::Raw).build()?;
///
/// // Increment a counter that other peers may be changing too.
/// loop {
///     let old = counters.get("orders").await?;
///     let (count, revision) = old.map_or((0, 0), |old| (old.value, old.revision));
///     match counters.compare_and_swap("orders", revision, &(count + 1)).await {
///         Ok(_) => break,
///         Err(Error::Conflict(_)) => continue,
///         Err(error) => return Err(error.into()),
///     }
/// }
/// assert_eq!(counters.get("orders").await?.map(|count| count.value), Some(1));
/// # Ok(()) }
/// ```
#[doc(alias("linearizable", "raft"))]
pub struct Strong<V>(Arc<Shared<V>>);

struct Shared<V> {
    client: Client,
    namespace: String,
    codec: Box<dyn Codec<V>>,
    timeout: Duration,
    leased: Option<Leased<V>>,
}

struct Leased<V> {
    cache: Arc<LeasedCache<Option<Versioned<V>>>>,
    subscription: CallId,
}

impl Client {
    /// Returns a builder for a namespace of values, like [`Mesh::strong`](crate::Mesh::strong).
    pub fn strong<V>(&self, namespace: &str, codec: impl Codec<V>) -> StrongBuilder<V>
    where
        V: Clone + Send + Sync + 'static,
    {
        StrongBuilder {
            client: self.clone(),
            namespace: namespace.to_owned(),
            codec: Box::new(codec),
            timeout: CALL_TIMEOUT,
            leased_capacity: None,
        }
    }
}

impl<V: Clone + Send + Sync + 'static> StrongBuilder<V> {
    /// Sets how long a call is retried before it fails. Defaults to 5 seconds.
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Serves repeated [`get`](Strong::get) calls from a local cache of up to `capacity` keys.
    /// Disabled by default.
    ///
    /// The cache holds decoded values and the absence of values, and is shared by the clones of the
    /// handle. Reads stay linearizable, because the leader completes a write only after every
    /// leased reader has dropped the key or lost its lease. This has three costs:
    ///
    /// - Writes to the namespace take an additional round trip.
    /// - A reader that stops without [leaving](crate::Mesh::leave), or a change of the leader,
    ///   stalls the group for up to a second.
    /// - A reader whose monotonic clock stops, as in a frozen virtual machine, can read stale
    ///   values.
    ///
    /// At most 64 processes get a lease. Without one, reads go to the leader.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let mesh = weft::Mesh::standalone("shop").start().await?;
    /// let flags = mesh.strong::<String>("flags", weft::Raw).leased_reads(10_000).build()?;
    /// assert_eq!(flags.get("checkout").await?, None);
    /// flags.put("checkout", &"on".to_owned()).await?;
    /// assert!(flags.get("checkout").await?.is_some());
    /// # Ok(()) }
    /// ```
    pub const fn leased_reads(mut self, capacity: usize) -> Self {
        self.leased_capacity = Some(capacity);
        self
    }

    /// Creates the handle, without contacting the group.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Invalid`] if the name or the capacity is out of range. With leased reads,
    /// returns [`Error::Full`] if this process has them in 256 other namespaces or has no memory
    /// for the cache, and [`Error::Stopped`] if the peer has left.
    pub fn build(self) -> Result<Strong<V>, Error> {
        Key::new(&self.namespace, b"")?;
        let leased = self.leased_capacity.map(|capacity| self.subscribe(capacity)).transpose()?;
        let Self { client, namespace, codec, timeout, .. } = self;
        Ok(Strong(Arc::new(Shared { client, namespace, codec, timeout, leased })))
    }

    fn subscribe(&self, capacity: usize) -> Result<Leased<V>, Error> {
        if !(1..=CAPACITY_MAX).contains(&capacity) {
            return Err(Error::Invalid(format!(
                "the capacity for leased reads is {capacity}; use 1 to {CAPACITY_MAX}"
            )));
        }
        let inbox = &self.client.inbox;
        let settings = Settings {
            capacity,
            is_foreign: is_foreign::<V>(),
            ..Settings::new(inbox.time.clone())
        };
        let cache = LeasedCache::new(settings).map_err(|_| {
            Error::Full(format!(
                "no memory to cache {capacity} leased reads; raise the memory limit"
            ))
        })?;
        let input = Input::Subscribe(self.namespace.clone(), cache.subscriber());
        Ok(Leased { cache, subscription: inbox.start(input)? })
    }
}

impl<V: Clone + Send + Sync + 'static> Strong<V> {
    /// Returns the value of `key`, or `None` if it has none.
    ///
    /// With [leased reads](StrongBuilder::leased_reads), a hit completes on the first poll.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Codec`] if the stored value cannot be decoded.
    #[inline]
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Versioned<V>>, Error> {
        let key = key.as_ref();
        if let Some(hit) = self.0.leased.as_ref().and_then(|leased| leased.cache.get(key)) {
            return Ok(hit);
        }
        // Boxed, so that the future of a hit is small.
        Box::pin(self.read(key)).await
    }

    /// Sets the value of `key`, and returns the revision of the write.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Invalid`] if the key or the value is too large, and [`Error::Full`] if the
    /// group's state is.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: &V) -> Result<u64, Error> {
        let put = Op::Put(self.key(key.as_ref())?, self.encode(value)?, Expiry::Never);
        Ok(self.run_one(put).await?.revision)
    }

    /// Deletes `key`, and returns whether it had a value.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Invalid`] if the key is too long.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let delete = Op::Delete(self.key(key.as_ref())?);
        match self.run_one(delete).await?.results[..] {
            [OpResult::Deleted(count)] => Ok(count > 0),
            _ => Err(unexpected_reply()),
        }
    }

    /// Sets the value of `key` if it was last written at `revision`, and returns the new revision.
    /// Revision zero stands for a key without a value.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Conflict`] with the key's revision if that is a different one.
    #[doc(alias = "cas")]
    pub async fn compare_and_swap(
        &self,
        key: impl AsRef<[u8]>,
        revision: u64,
        value: &V,
    ) -> Result<u64, Error> {
        let key = self.key(key.as_ref())?;
        let txn = Txn {
            when: vec![Compare::Revision(key.clone(), revision)],
            then: vec![Op::Put(key.clone(), self.encode(value)?, Expiry::Never)],
            otherwise: vec![Op::Get(key)],
        };
        let result = self.run(txn).await?;
        match &result.results[..] {
            [OpResult::Written] => Ok(result.revision),
            [OpResult::Value(found)] => {
                Err(Error::Conflict(found.as_ref().map_or(0, |found| found.revision)))
            }
            _ => Err(unexpected_reply()),
        }
    }

    /// Returns the name of the namespace.
    #[must_use]
    pub fn namespace(&self) -> &str {
        &self.0.namespace
    }

    pub(super) fn key(&self, key: &[u8]) -> Result<Key, Error> {
        Key::new(&self.0.namespace, key)
    }

    pub(super) fn encode(&self, value: &V) -> Result<Bytes, Error> {
        let bytes = self.0.codec.encode(value);
        bytes.map(Bytes::from).map_err(|e| Error::Codec(format!("cannot encode the value: {e}")))
    }

    pub(super) fn decode(&self, stored: &Value) -> Result<Versioned<V>, Error> {
        let Value { bytes, revision } = stored;
        let value = self.0.codec.decode(bytes).map_err(|error| {
            let codec = self.0.codec.name();
            Error::Codec(format!(
                "cannot decode the value of revision {revision} as {codec}: {error}"
            ))
        })?;
        Ok(Versioned { value, revision: *revision })
    }

    pub(super) async fn run(&self, txn: Txn) -> Result<TxnResult, Error> {
        match self.0.client.call(Request::Command(Command::Txn(txn)), self.0.timeout).await? {
            Reply::Txn(result) => Ok(result),
            _ => Err(unexpected_reply()),
        }
    }

    async fn run_one(&self, op: Op) -> Result<TxnResult, Error> {
        self.run(Txn { then: vec![op], ..Txn::default() }).await
    }

    /// Reads from the leader, and caches the result if reads are leased.
    async fn read(&self, key: &[u8]) -> Result<Option<Versioned<V>>, Error> {
        let reserved = self.0.leased.as_ref().map(|leased| (&leased.cache, leased.cache.reserve()));
        let result = self.run_one(Op::Get(self.key(key)?)).await?;
        let [OpResult::Value(stored)] = &result.results[..] else { return Err(unexpected_reply()) };
        let value = stored.as_ref().map(|stored| self.decode(stored)).transpose()?;
        if let Some((cache, ticket)) = reserved {
            cache.fill(ticket, key, &value);
        }
        Ok(value)
    }
}

impl<V> Drop for Shared<V> {
    fn drop(&mut self) {
        if let Some(Leased { subscription, .. }) = self.leased {
            // A stopped service has no subscribers.
            let _ = self.client.inbox.end(subscription, Input::Unsubscribe(self.namespace.clone()));
        }
    }
}

impl<V> Clone for Strong<V> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<V> fmt::Debug for Strong<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Strong").field("namespace", &self.0.namespace).finish_non_exhaustive()
    }
}

impl<V> fmt::Debug for StrongBuilder<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StrongBuilder").field("namespace", &self.namespace).finish_non_exhaustive()
    }
}
