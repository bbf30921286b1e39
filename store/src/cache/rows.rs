//! Conversion between values and stored rows, and the loader that reads from the store.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use weft::{Answer, Codec, CodecError, EntryOptions, Load, Loader};

use super::write_behind::Owed;
use crate::client::Calls;
use crate::store::{StoreError, Stored};

/// Computes the invalidation tags of a value.
pub(super) type TagsOf<V> = Box<dyn Fn(&V) -> Vec<String> + Send + Sync>;

/// A typed view of the store, which encodes, decodes and tags the values of one cache.
pub(super) struct Rows<V> {
    calls: Arc<Calls>,
    codec: Box<dyn Codec<V>>,
    tags: Option<TagsOf<V>>,
    unreadable: AtomicU64,
}

impl<V: 'static> Rows<V> {
    pub(super) fn new(calls: Calls, codec: impl Codec<V>, tags: Option<TagsOf<V>>) -> Self {
        let calls = Arc::new(calls);
        Self { calls, codec: Box::new(codec), tags, unreadable: AtomicU64::new(0) }
    }

    pub(super) const fn calls(&self) -> &Arc<Calls> {
        &self.calls
    }

    /// Returns the number of stored values that could not be decoded.
    pub(super) fn unreadable(&self) -> u64 {
        self.unreadable.load(Relaxed)
    }

    pub(super) fn tags(&self, value: &V) -> impl Iterator<Item = String> {
        self.tags.as_ref().map(|tags| tags(value)).unwrap_or_default().into_iter()
    }

    pub(super) fn write(&self, value: &V, ttl: Option<Duration>) -> Result<Stored, CodecError> {
        let (bytes, codec) = (self.codec.encode(value)?, self.codec.name().to_owned());
        Ok(Stored { bytes, codec, ttl })
    }

    /// Decodes a row. Returns `None`, and counts the row as unreadable, if it has another codec's
    /// name or is malformed.
    pub(super) fn read(&self, stored: &Stored) -> Option<V> {
        let is_ours = stored.codec == self.codec.name();
        let value = is_ours.then(|| self.codec.decode(&stored.bytes).ok()).flatten();
        self.unreadable.fetch_add(value.is_none().into(), Relaxed);
        value
    }

    /// Returns the cache options for a value that was read from the store.
    pub(super) fn options(&self, value: &V, ttl: Option<Duration>) -> EntryOptions {
        let options = self.tags(value).fold(EntryOptions::new(), EntryOptions::tag);
        match ttl {
            Some(ttl) => options.ttl(ttl),
            None => options,
        }
    }
}

/// Loads cache misses from the write-behind queue, or else from the store.
pub(super) struct FromStore<V> {
    pub(super) rows: Arc<Rows<V>>,
    pub(super) owed: Arc<Owed>,
}

impl<V: Send + Sync + 'static> FromStore<V> {
    fn answer(&self, stored: Option<Stored>) -> Answer<Option<V>> {
        let Some(stored) = stored else { return Answer::from(None) };
        match self.rows.read(&stored) {
            Some(value) => {
                let options = self.rows.options(&value, stored.ttl);
                Answer::with_options(Some(value), options)
            }
            // Do not cache the miss, because a process that can decode the row may rewrite it.
            None => Answer::not_stored(None),
        }
    }
}

impl<V: Send + Sync + 'static> Loader<Option<V>> for FromStore<V> {
    type Error = StoreError;
    const BATCH: usize = 100;

    async fn load(&self, load: Load<Option<V>>) -> Result<Answer<Option<V>>, StoreError> {
        if let Some(owed) = self.owed.get(load.key()) {
            return Ok(self.answer(owed));
        }
        let rows = self.rows.calls.get_many(&[load.key()]).await?;
        Ok(self.answer(rows.into_iter().next().flatten()))
    }

    async fn load_many(
        &self,
        loads: Vec<Load<Option<V>>>,
    ) -> Vec<Result<Answer<Option<V>>, StoreError>> {
        // Check the queue first: a write leaves it only after the store has applied it.
        let owed: Vec<_> = loads.iter().map(|load| self.owed.get(load.key())).collect();
        let asked = loads.iter().zip(&owed).filter(|(_, owed)| owed.is_none());
        let keys: Vec<&[u8]> = asked.map(|(load, _)| load.key()).collect();
        let rows = match keys.is_empty() {
            true => Ok(Vec::new()),
            false => self.rows.calls.get_many(&keys).await,
        };
        let mut rows = rows.map(Vec::into_iter);
        let mut answers = Vec::with_capacity(loads.len());
        for (load, owed) in loads.into_iter().zip(owed) {
            answers.push(match (owed, &mut rows) {
                (Some(owed), _) => Ok(self.answer(owed)),
                (None, Ok(rows)) => Ok(self.answer(rows.next().flatten())),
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
