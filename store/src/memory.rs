//! An in-memory store for tests and single-process services.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

use crate::requests;
use crate::store::{Change, PAGE_BYTES_MAX, Page, Store, StoreError, Stored};

/// A value and its expiry time.
type Entry = (Stored, Option<Instant>);

/// An in-memory store for tests and single-process services.
///
/// Values are not shared with other processes and are lost when the process exits.
#[derive(Debug)]
pub struct MemoryStore {
    limit: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    values: BTreeMap<Vec<u8>, Entry>,
    /// The keys that expire, so that a sweep visits no others.
    expiry: BTreeSet<(Instant, Vec<u8>)>,
    bytes: usize,
}

impl State {
    fn insert(&mut self, key: &[u8], value: &Stored) {
        let expires_at = value.ttl.and_then(|ttl| Instant::now().checked_add(ttl));
        self.expiry.extend(expires_at.map(|expires_at| (expires_at, key.to_vec())));
        self.bytes += size(key, value);
        self.values.insert(key.to_vec(), (value.clone(), expires_at));
    }

    fn remove(&mut self, key: &[u8]) {
        let Some((key, (value, expires_at))) = self.values.remove_entry(key) else { return };
        self.bytes -= size(&key, &value);
        if let Some(expires_at) = expires_at {
            self.expiry.remove(&(expires_at, key));
        }
    }

    fn remove_expired(&mut self) {
        let now = Instant::now();
        while let Some((_, key)) =
            self.expiry.first().filter(|(expires_at, _)| *expires_at <= now).cloned()
        {
            self.remove(&key);
        }
    }
}

fn size(key: &[u8], value: &Stored) -> usize {
    key.len() + value.bytes.len()
}

impl Default for MemoryStore {
    /// Creates a store with a limit of 256 MiB.
    fn default() -> Self {
        Self::new(256 << 20)
    }
}

impl MemoryStore {
    /// Creates a store for up to `limit` bytes of keys and values.
    ///
    /// A write that does not fit fails with [`StoreError::Transient`], or with
    /// [`StoreError::Permanent`] if it would not fit into an empty store either.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self { limit, state: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the value with its remaining time to live, unless it has expired.
fn live_value(entry: &Entry) -> Option<Stored> {
    let (stored, expires_at) = entry;
    let remaining =
        expires_at.map(|expires_at| expires_at.saturating_duration_since(Instant::now()));
    (remaining != Some(std::time::Duration::ZERO))
        .then(|| Stored { ttl: remaining, ..stored.clone() })
}

impl Store for MemoryStore {
    async fn get_many(&self, keys: &[&[u8]]) -> Result<Vec<Option<Stored>>, StoreError> {
        let state = self.lock();
        Ok(keys.iter().map(|key| state.values.get(*key).and_then(live_value)).collect())
    }

    async fn write(&self, changes: &[Change]) -> Result<(), StoreError> {
        // Every error precedes the first change, so there is nothing to count.
        requests::counted_by::<Self>();
        let mut state = self.lock();
        state.remove_expired();
        let (mut added, mut removed) = (0, 0);
        for Change { key, value } in changes {
            added += value.as_ref().map_or(0, |value| size(key, value));
            removed += state.values.get(key).map_or(0, |(value, _)| size(key, value));
        }
        let bytes = state.bytes + added - removed;
        if bytes > self.limit && added > removed {
            let message =
                format!("{bytes} bytes would exceed the memory limit of {} bytes", self.limit);
            let kind =
                if added > self.limit { StoreError::Permanent } else { StoreError::Transient };
            return Err(kind(message.into()));
        }
        for Change { key, value } in changes {
            state.remove(key);
            if let Some(value) = value {
                state.insert(key, value);
            }
        }
        Ok(())
    }

    async fn scan(
        &self,
        prefix: &[u8],
        from: Option<&[u8]>,
        limit: usize,
    ) -> Result<Page, StoreError> {
        let state = self.lock();
        let from = from.map_or(Bound::Included(prefix), Bound::Excluded);
        let mut range = state.values.range::<[u8], _>((from, Bound::Unbounded));
        let (mut page, mut bytes) = (Page::default(), 0);
        for (key, entry) in range.by_ref().take(limit.max(1)) {
            if !key.starts_with(prefix) {
                return Ok(Page { next: None, ..page });
            }
            bytes += size(key, &entry.0);
            if bytes > PAGE_BYTES_MAX && page.next.is_some() {
                return Ok(page);
            }
            page.next = Some(key.clone());
            page.entries.extend(live_value(entry).map(|stored| (key.clone(), stored)));
        }
        if range.next().is_none() {
            page.next = None;
        }
        Ok(page)
    }

    async fn sweep(&self) -> Result<(), StoreError> {
        self.lock().remove_expired();
        Ok(())
    }

    fn reads_in_task(&self) -> bool {
        true
    }
}
