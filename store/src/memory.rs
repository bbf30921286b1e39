//! An in-memory store for tests and single-process services.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::time::Instant;

use crate::store::{Change, Page, Store, StoreError, Stored};

/// Until when a value is there.
type Kept = (Stored, Option<Instant>);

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
    values: BTreeMap<Vec<u8>, Kept>,
    bytes: usize,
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
    /// Writes beyond the limit fail with [`StoreError::Permanent`].
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self { limit, state: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What a value is by now, if it is there.
fn now(kept: &Kept) -> Option<Stored> {
    let (stored, until) = kept;
    let left = until.map(|until| until.saturating_duration_since(Instant::now()));
    (left != Some(std::time::Duration::ZERO)).then(|| Stored { ttl: left, ..stored.clone() })
}

impl Store for MemoryStore {
    async fn get_many(&self, keys: &[&[u8]]) -> Result<Vec<Option<Stored>>, StoreError> {
        let state = self.lock();
        Ok(keys.iter().map(|key| state.values.get(*key).and_then(now)).collect())
    }

    async fn write(&self, changes: &[Change]) -> Result<(), StoreError> {
        let mut state = self.lock();
        let size = |key: &[u8], value: &Stored| key.len() + value.bytes.len();
        let (mut more, mut less) = (0, 0);
        for Change { key, value } in changes {
            more += value.as_ref().map_or(0, |value| size(key, value));
            less += state.values.get(key).map_or(0, |(value, _)| size(key, value));
        }
        let bytes = state.bytes + more - less;
        if bytes > self.limit && more > less {
            let full =
                format!("{bytes} bytes would exceed the memory limit of {} bytes", self.limit);
            return Err(StoreError::Permanent(full.into()));
        }
        state.bytes = bytes;
        for Change { key, value } in changes {
            match value {
                None => drop(state.values.remove(key)),
                Some(value) => {
                    let until = value.ttl.and_then(|ttl| Instant::now().checked_add(ttl));
                    state.values.insert(key.clone(), (value.clone(), until));
                }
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
        let mut found = state.values.range::<[u8], _>((from, Bound::Unbounded));
        let mut page = Page::default();
        for (key, kept) in found.by_ref().take(limit.max(1)) {
            if !key.starts_with(prefix) {
                return Ok(Page { next: None, ..page });
            }
            page.next = Some(key.clone());
            page.entries.extend(now(kept).map(|stored| (key.clone(), stored)));
        }
        if found.next().is_none() {
            page.next = None;
        }
        Ok(page)
    }

    async fn sweep(&self) -> Result<(), StoreError> {
        let mut state = self.lock();
        let before = Instant::now();
        state.values.retain(|_, (_, until)| until.is_none_or(|until| until > before));
        state.bytes =
            state.values.iter().map(|(key, (value, _))| key.len() + value.bytes.len()).sum();
        Ok(())
    }
}
