//! The write path, and the write-behind queue for store outages.
//!
//! The queue keeps the newest failed write of each key and replays it when the store recovers. A
//! queued write keeps its [`Claim`], so it neither overtakes an earlier write nor is overtaken by a
//! later one. A write that keeps failing is isolated by halving the batch, and moves to the back.

use std::collections::{BTreeMap, HashMap};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use weft::Cache;

use super::Saved;
use super::in_doubt::{InDoubtTracker, KeySet};
use super::order::{Claim, Order, wait_for_turn};
use crate::client::{RETRY_AFTER, StoreClient};
use crate::store::{Change, StoreError, Stored};

/// Total bytes of queued keys and values.
const BYTES_MAX: usize = 64 << 20;

/// The maximum number of changes and of bytes that are replayed in one store call.
const BATCH_CHANGES_MAX: usize = 100;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// A queued write that times out on a reachable store gets twice the time, up to this limit.
const REPLAY_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// The pause after a single write has failed, or when all queued writes wait for earlier ones.
const REPLAY_PAUSE: Duration = Duration::from_millis(100);

/// The write-behind queue of one cache.
pub(super) struct WriteQueue {
    /// The maximum number of queued keys. Zero disables write-behind.
    keys_max: usize,
    state: watch::Sender<State>,
}

/// Sends one cache's writes to the store in order, or queues them.
#[derive(Clone)]
pub(super) struct Writer {
    pub(super) client: Arc<StoreClient>,
    pub(super) order: Arc<Order>,
    pub(super) queue: Arc<WriteQueue>,
    pub(super) in_doubt: InDoubtTracker,
}

#[derive(Default)]
struct State {
    entries: HashMap<Vec<u8>, Entry>,
    /// The keys by [`Entry::position`].
    queue: BTreeMap<u64, Vec<u8>>,
    next_position: u64,
    bytes: usize,
    /// Keys that were evicted from the full queue and are still to be invalidated.
    evicted: KeySet,
    lost: u64,
    /// The replay task has taken work and not yet finished it.
    is_busy: bool,
    /// No more writes will be queued.
    is_closed: bool,
}

struct Entry {
    position: u64,
    claim: Arc<Claim>,
    value: Option<Stored>,
    expires_at: Option<Instant>,
    /// The timeout of the next attempt, if longer than the configured one.
    timeout: Duration,
}

/// Queued writes that are replayed in one store call.
#[derive(Default)]
struct Batch {
    changes: Vec<Change>,
    claims: Vec<Arc<Claim>>,
    timeout: Duration,
}

impl Entry {
    /// Returns the value with its remaining time to live, or `None` if it has expired.
    fn value(&self) -> Option<Stored> {
        let remaining = self.expires_at.map(|at| at.saturating_duration_since(Instant::now()));
        let value =
            self.value.clone().filter(|_| remaining.is_none_or(|remaining| !remaining.is_zero()));
        value.map(|value| Stored { ttl: remaining, ..value })
    }

    /// Returns `true` if neither an earlier write nor an attempt of this one is unfinished.
    fn is_ready(&self) -> bool {
        Arc::strong_count(&self.claim) == 1 && self.claim.is_first()
    }
}

impl State {
    fn push(&mut self, key: Vec<u8>, mut entry: Entry) {
        self.remove(&key);
        entry.position = self.next_position;
        self.next_position += 1;
        self.bytes += size(&key, entry.value.as_ref());
        self.queue.insert(entry.position, key.clone());
        self.entries.insert(key, entry);
    }

    fn remove(&mut self, key: &[u8]) -> Option<Entry> {
        let entry = self.entries.remove(key)?;
        self.queue.remove(&entry.position);
        self.bytes -= size(key, entry.value.as_ref());
        Some(entry)
    }

    /// Removes the entry of `claim`, unless it was evicted or replaced by a newer write.
    fn remove_claimed(&mut self, key: &[u8], claim: &Claim) -> Option<Entry> {
        self.entries.get(key).filter(|entry| entry.claim.ticket() == claim.ticket())?;
        self.remove(key)
    }

    fn next_batch(&self, max: usize) -> Batch {
        let (mut batch, mut bytes) = (Batch::default(), 0);
        let entries = self.queue.values().map(|key| (key, &self.entries[key]));
        for (key, entry) in entries.filter(|(_, entry)| entry.is_ready()).take(max) {
            bytes += size(key, entry.value.as_ref());
            if bytes > BATCH_BYTES_MAX && !batch.changes.is_empty() {
                break;
            }
            batch.changes.push(Change { key: key.clone(), value: entry.value() });
            batch.claims.push(Arc::clone(&entry.claim));
            batch.timeout = entry.timeout;
        }
        if batch.changes.len() > 1 {
            batch.timeout = Duration::ZERO;
        }
        batch
    }

    fn has_work(&self) -> bool {
        !self.entries.is_empty() || !self.evicted.is_empty()
    }
}

/// Returns the bytes that an entry counts towards the limit. The queue stores each key twice.
fn size(key: &[u8], value: Option<&Stored>) -> usize {
    2 * key.len() + value.map_or(0, |value| value.bytes.len())
}

impl WriteQueue {
    pub(super) fn new(keys_max: usize) -> Self {
        Self { keys_max, state: watch::Sender::default() }
    }

    /// Returns the number of queued writes and of discarded ones.
    pub(super) fn counts(&self) -> (usize, u64) {
        let state = self.state.borrow();
        (state.entries.len(), state.lost)
    }

    /// Returns the queued write of `key`, if there is one. `Some(None)` is a deletion.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Stored>> {
        if self.keys_max == 0 {
            return None;
        }
        self.state.borrow().entries.get(key).map(Entry::value)
    }

    /// Lets the replay task end once the queue is empty.
    pub(super) fn close(&self) {
        self.state.send_modify(|state| state.is_closed = true);
    }

    fn can_fit(&self, changes: &[Change]) -> bool {
        let sizes = changes.iter().map(|change| size(&change.key, change.value.as_ref()));
        changes.len() <= self.keys_max && sizes.sum::<usize>() <= BYTES_MAX
    }

    fn contains_any(&self, changes: &[Change]) -> bool {
        let state = self.state.borrow();
        changes.iter().any(|change| state.entries.contains_key(&change.key))
    }

    /// Queues a write that began at `start`, and evicts the oldest writes beyond the limits.
    fn push(&self, changes: &[Change], claims: Vec<Arc<Claim>>, start: Instant) {
        self.state.send_modify(|state| {
            for (Change { key, value }, claim) in changes.iter().cloned().zip(claims) {
                // A later write may have failed sooner than this one.
                if state
                    .entries
                    .get(&key)
                    .is_some_and(|entry| entry.claim.ticket() > claim.ticket())
                {
                    continue;
                }
                let ttl = value.as_ref().and_then(|value| value.ttl);
                let expires_at = ttl.and_then(|ttl| start.checked_add(ttl));
                let timeout = Duration::ZERO;
                state.push(key, Entry { position: 0, claim, value, expires_at, timeout });
            }
            while state.entries.len() > self.keys_max || state.bytes > BYTES_MAX {
                let Some((_, oldest)) = state.queue.pop_first() else { break };
                state.remove(&oldest);
                state.evicted.insert(oldest);
                state.lost += 1;
            }
        });
    }

    async fn wait_until(&self, condition: impl FnMut(&State) -> bool) {
        // The channel cannot close, because `self` owns the sender.
        let _ = self.state.subscribe().wait_for(condition).await;
    }
}

impl Writer {
    /// Sends `changes` after all earlier writes of their keys, or queues them.
    pub(super) async fn save(&self, changes: Vec<Change>) -> Result<Saved, StoreError> {
        let (changes, start): (Arc<[Change]>, _) = (changes.into(), Instant::now());
        let claims = self.order.claim(&changes);
        let can_queue = self.queue.can_fit(&changes);
        // Counts as in flight until it is queued, so that `wait_until_idle` cannot miss it.
        let write = self.in_doubt.track(&changes, claims.clone());
        if !(can_queue && self.queue.contains_any(&changes)) {
            let send = async {
                self.client.check_breaker(&changes)?;
                wait_for_turn(&claims, self.client.timeout).await?;
                self.client.write(Arc::clone(&write)).await
            };
            match send.await {
                Ok(()) => {
                    claims.iter().for_each(|claim| claim.record_stored());
                    return Ok(Saved::Stored);
                }
                Err(StoreError::Transient(_)) if can_queue => {}
                Err(error) => return Err(error),
            }
        }
        self.queue.push(&changes, claims, start);
        Ok(Saved::Owed)
    }

    /// Waits until no write is queued, in flight or in doubt, and all invalidations were issued.
    pub(super) async fn wait_until_idle(&self) {
        let is_idle = |state: &State| !state.has_work() && !state.is_busy;
        loop {
            self.queue.wait_until(is_idle).await;
            self.in_doubt.wait_until_idle().await;
            if is_idle(&self.queue.state.borrow()) {
                return;
            }
        }
    }

    /// Replays queued writes until the queue is closed and empty.
    pub(super) async fn replay<V: Clone + Send + Sync + 'static>(self, cache: Cache<V>) {
        let mut batch_max = BATCH_CHANGES_MAX;
        loop {
            self.queue.wait_until(|state| state.has_work() || state.is_closed).await;
            let mut work = None;
            self.queue.state.send_modify(|state| {
                state.is_busy = state.has_work();
                work = state.is_busy.then(|| (mem::take(&mut state.evicted), state.lost));
            });
            let Some((evicted, lost)) = work else { return self.in_doubt.close() };
            if !evicted.is_empty() {
                let namespace = cache.namespace();
                tracing::warn!(namespace, lost, "write-behind queue is full; discarded its oldest");
                evicted.invalidate(&cache).await;
            }
            let batch = self.queue.state.borrow().next_batch(batch_max);
            if batch.changes.is_empty() {
                sleep(REPLAY_PAUSE).await;
            } else {
                batch_max = self.replay_batch(batch, batch_max, &cache).await;
            }
            self.queue.state.send_modify(|state| state.is_busy = false);
        }
    }

    /// Sends one batch, and returns the size limit of the next.
    async fn replay_batch<V: Clone + Send + Sync + 'static>(
        &self,
        Batch { changes, claims, timeout }: Batch,
        batch_max: usize,
        cache: &Cache<V>,
    ) -> usize {
        let (changes, timeout): (Arc<[Change]>, _) =
            (changes.into(), timeout.max(self.client.timeout));
        let response =
            self.client.replay(self.in_doubt.track(&changes, claims.clone()), timeout).await;
        let is_single = changes.len() == 1;
        match &response {
            Some(Ok(())) => claims.iter().for_each(|claim| claim.record_stored()),
            Some(Err(error @ StoreError::Permanent(_))) if is_single => {
                let namespace = cache.namespace();
                tracing::error!(namespace, %error, "discarded a queued write");
            }
            Some(Err(StoreError::Permanent(_))) => return changes.len() / 2,
            None | Some(Err(StoreError::Transient(_))) => {
                let is_reachable = self.client.is_reachable().await;
                if is_single {
                    let doubled = timeout.saturating_mul(2).min(REPLAY_TIMEOUT_MAX);
                    let is_slow = is_reachable && response.is_none();
                    self.requeue(&changes[0].key, &claims[0], is_slow.then_some(doubled));
                }
                drop(claims);
                if !is_reachable {
                    sleep(RETRY_AFTER).await;
                    return batch_max;
                }
                if is_single {
                    sleep(REPLAY_PAUSE).await;
                }
                return (changes.len() / 2).max(1);
            }
        }
        let is_lost = matches!(response, Some(Err(_)));
        let mut keys = KeySet::default();
        self.queue.state.send_modify(|state| {
            for (change, claim) in changes.iter().zip(claims) {
                let was_queued = state.remove_claimed(&change.key, &claim).is_some();
                state.lost += u64::from(was_queued && is_lost);
                keys.insert(change.key.clone());
            }
        });
        keys.invalidate(cache).await;
        (2 * batch_max).min(BATCH_CHANGES_MAX)
    }

    /// Moves a failed write to the back of the queue, so that it does not block the others.
    fn requeue(&self, key: &[u8], claim: &Claim, timeout: Option<Duration>) {
        self.queue.state.send_modify(|state| {
            if let Some(entry) = state.remove_claimed(key, claim) {
                state.push(key.to_vec(), Entry { timeout: timeout.unwrap_or_default(), ..entry });
            }
        });
    }
}
