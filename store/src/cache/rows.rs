//! Conversion between values and stored rows, and the loader that reads from the store.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::task::JoinSet;
use weft::codec::CodecError;
use weft::loading::Loader;
use weft::{Answer, Codec, EntryOptions, Load};

use super::write_behind::WriteQueue;
use crate::client::StoreClient;
use crate::store::{StoreError, Stored};

/// Computes the invalidation tags of a value.
pub(super) type TagsFn<V> = Box<dyn Fn(&V) -> Vec<String> + Send + Sync>;

/// A typed view of the store, which encodes, decodes and tags the values of one cache.
pub(super) struct Rows<V> {
    client: Arc<StoreClient>,
    codec: Box<dyn Codec<V>>,
    tags: Option<TagsFn<V>>,
    unreadable: AtomicU64,
    /// Aborted on drop. It is kept here, because handles of the cache can outlive the `StoredCache`.
    pub(super) replica_task: OnceLock<JoinSet<()>>,
}

impl<V: 'static> Rows<V> {
    pub(super) fn new(client: StoreClient, codec: impl Codec<V>, tags: Option<TagsFn<V>>) -> Self {
        let client = Arc::new(client);
        Self {
            client,
            codec: Box::new(codec),
            tags,
            unreadable: AtomicU64::new(0),
            replica_task: OnceLock::new(),
        }
    }

    pub(super) const fn client(&self) -> &Arc<StoreClient> {
        &self.client
    }

    /// Returns the number of stored values that could not be decoded.
    pub(super) fn unreadable(&self) -> u64 {
        self.unreadable.load(Relaxed)
    }

    pub(super) fn tags(&self, value: &V) -> impl Iterator<Item = String> {
        self.tags.as_ref().map(|tags| tags(value)).unwrap_or_default().into_iter()
    }

    pub(super) fn encode(&self, value: &V, ttl: Option<Duration>) -> Result<Stored, CodecError> {
        let (bytes, codec) = (self.codec.encode(value)?, self.codec.name().to_owned());
        Ok(Stored { bytes, codec, ttl })
    }

    /// Decodes a row. Returns `None`, and counts the row as unreadable, if it has another codec's
    /// name or is malformed.
    pub(super) fn decode(&self, stored: &Stored) -> Option<V> {
        let codec_matches = stored.codec == self.codec.name();
        let value = codec_matches.then(|| self.codec.decode(&stored.bytes).ok()).flatten();
        self.unreadable.fetch_add(value.is_none().into(), Relaxed);
        value
    }

    /// Returns the cache options for a value that was read from the store.
    pub(super) fn options(&self, value: &V, ttl: Option<Duration>) -> EntryOptions {
        let options = self.tags(value).fold(EntryOptions::new().exhaustive(), EntryOptions::tag);
        match ttl {
            Some(ttl) => options.ttl(ttl),
            None => options,
        }
    }
}

/// Loads cache misses from the write-behind queue, or else from the store.
pub(super) struct StoreLoader<V> {
    pub(super) rows: Arc<Rows<V>>,
    pub(super) queue: Arc<WriteQueue>,
}

impl<V: Send + Sync + 'static> StoreLoader<V> {
    fn to_answer(&self, stored: Option<Stored>) -> Answer<Option<V>> {
        let Some(stored) = stored else { return Answer::from(None) };
        match self.rows.decode(&stored) {
            Some(value) => {
                let options = self.rows.options(&value, stored.ttl);
                Answer::with_options(Some(value), options)
            }
            // Do not cache the miss, because a process that can decode the row may rewrite it.
            None => Answer::not_stored(None),
        }
    }
}

impl<V: Send + Sync + 'static> Loader<Option<V>> for StoreLoader<V> {
    type Error = StoreError;
    const BATCH: usize = 100;

    async fn load(&self, load: Load<Option<V>>) -> Result<Answer<Option<V>>, StoreError> {
        if let Some(queued) = self.queue.get(load.key()) {
            return Ok(self.to_answer(queued));
        }
        let rows = self.rows.client.get_many(&[load.key()]).await?;
        Ok(self.to_answer(rows.into_iter().next().flatten()))
    }

    async fn load_many(
        &self,
        loads: Vec<Load<Option<V>>>,
    ) -> Vec<Result<Answer<Option<V>>, StoreError>> {
        // Check the queue first: a write leaves it only after the store has applied it.
        let queued: Vec<_> = loads.iter().map(|load| self.queue.get(load.key())).collect();
        let unqueued = loads.iter().zip(&queued).filter(|(_, queued)| queued.is_none());
        let keys: Vec<&[u8]> = unqueued.map(|(load, _)| load.key()).collect();
        let rows = match keys.is_empty() {
            true => Ok(Vec::new()),
            false => self.rows.client.get_many(&keys).await,
        };
        let mut rows = rows.map(Vec::into_iter);
        let mut answers = Vec::with_capacity(loads.len());
        for (load, queued) in loads.into_iter().zip(queued) {
            answers.push(match (queued, &mut rows) {
                (Some(queued), _) => Ok(self.to_answer(queued)),
                (None, Ok(rows)) => Ok(self.to_answer(rows.next().flatten())),
                (None, Err(StoreError::Transient(cause))) => {
                    Err(StoreError::Transient(cause.to_string().into()))
                }
                // One key may have caused the error, so each is read on its own.
                (None, Err(StoreError::Permanent(_))) => self.load(load).await,
            });
        }
        answers
    }
}
