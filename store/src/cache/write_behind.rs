//! The write path, and the write-behind queue for store outages.
//!
//! The queue keeps failed writes, and replays each of them whole when the store recovers. A
//! queued write keeps its claims, so it neither overtakes an earlier write nor is overtaken by a
//! later one. A write that keeps failing is isolated by halving the batch, and moves to the back.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use weft::Cache;

use super::Saved;
use super::in_doubt::InDoubtTracker;
use super::order::{Order, wait_for_turn};
use super::queue::{BATCH_CHANGES_MAX, Batch, Queue, QueuedWrite, size};
use crate::client::{RETRY_AFTER, StoreClient};
use crate::key_set::KeySet;
use crate::store::{Change, StoreError, Stored};

/// Total bytes of queued keys and values.
const BYTES_MAX: usize = 64 << 20;

/// A queued write that times out on a reachable store gets twice the time, up to this limit.
const REPLAY_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// The pause after a single write has failed, or when all queued writes wait for earlier ones.
const REPLAY_PAUSE: Duration = Duration::from_millis(100);

/// The write-behind queue of one cache.
pub(super) struct WriteQueue {
    /// The maximum number of queued changes. Zero disables write-behind.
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

/// A write that was neither stored nor queued.
pub(super) struct Unsaved {
    pub(super) error: StoreError,
    /// Whether the write has provably changed nothing, and never will.
    pub(super) is_harmless: bool,
}

#[derive(Default)]
struct State {
    queue: Queue,
    lost: u64,
    /// The replay task has taken work and not yet finished it.
    is_busy: bool,
    /// No more writes will be queued.
    is_closed: bool,
}

impl State {
    const fn has_work(&self) -> bool {
        self.queue.changes() > 0
    }
}

impl WriteQueue {
    pub(super) fn new(keys_max: usize) -> Self {
        Self { keys_max, state: watch::Sender::default() }
    }

    /// Returns the number of queued writes and of discarded ones.
    pub(super) fn counts(&self) -> (usize, u64) {
        let state = self.state.borrow();
        (state.queue.changes(), state.lost)
    }

    /// Returns the queued write of `key`, if there is one. `Some(None)` is a deletion.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Stored>> {
        if self.keys_max == 0 {
            return None;
        }
        self.state.borrow().queue.get(key)
    }

    /// Lets the replay task end once the queue is empty.
    pub(super) fn close(&self) {
        self.state.send_modify(|state| state.is_closed = true);
    }

    fn can_fit(&self, changes: &[Change]) -> bool {
        changes.len() <= self.keys_max && size(changes) <= BYTES_MAX
    }

    fn contains_any(&self, changes: &[Change]) -> bool {
        let state = self.state.borrow();
        changes.iter().any(|change| state.queue.contains(&change.key))
    }

    fn push(&self, write: QueuedWrite) -> Result<(), StoreError> {
        let limits = (self.keys_max, BYTES_MAX);
        if self.state.send_if_modified(|state| state.queue.push(write, limits)) {
            return Ok(());
        }
        let error = "the write-behind queue is full; restore the store, or raise `owed_writes`";
        Err(StoreError::Transient(error.into()))
    }

    async fn wait_until(&self, condition: impl FnMut(&State) -> bool) {
        // The channel cannot close, because `self` owns the sender.
        let _ = self.state.subscribe().wait_for(condition).await;
    }
}

impl Writer {
    /// Fails if [`save`](Self::save) would refuse `changes` at once.
    pub(super) fn check(&self, changes: &[Change]) -> Result<(), StoreError> {
        if self.queue.can_fit(changes) { Ok(()) } else { self.client.check_breaker(changes) }
    }

    /// Sends `changes` after all earlier writes of their keys, or queues them.
    pub(super) async fn save(&self, changes: Vec<Change>) -> Result<Saved, Unsaved> {
        let (changes, start): (Arc<[Change]>, _) = (changes.into(), Instant::now());
        let claims = self.order.claim(&changes);
        let can_queue = self.queue.can_fit(&changes);
        // Counts as in flight until it is queued, so that `wait_until_idle` cannot miss it.
        let write = self.in_doubt.track(&changes, claims.clone());
        let unsaved = |error| Unsaved { error, is_harmless: write.is_harmless() };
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
                Err(error) => return Err(unsaved(error)),
            }
        }
        self.queue.push(QueuedWrite::new(changes, claims, start)).map_err(unsaved)?;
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
            self.queue.state.send_modify(|state| state.is_busy = state.has_work());
            if !self.queue.state.borrow().is_busy {
                return self.in_doubt.close();
            }
            let batch = self.queue.state.borrow().queue.next_batch(batch_max);
            if batch.changes.is_empty() {
                sleep(REPLAY_PAUSE).await;
            } else {
                // The intents of these writes ended when they were queued.
                let keys = batch.changes.iter().map(|change| change.key.clone());
                let guard = cache.invalidate_keys(keys).begin().await;
                batch_max = self.replay_batch(batch, batch_max, &cache).await;
                // The batch has invalidated its keys, or has left that to `in_doubt`.
                drop(guard.cancel_on_drop());
            }
            self.queue.state.send_modify(|state| state.is_busy = false);
        }
    }

    /// Sends one batch, and returns the most writes for the next.
    async fn replay_batch<V: Clone + Send + Sync + 'static>(
        &self,
        Batch { tickets, changes, claims, timeout }: Batch,
        batch_max: usize,
        cache: &Cache<V>,
    ) -> usize {
        let (changes, timeout): (Arc<[Change]>, _) =
            (changes.into(), timeout.max(self.client.timeout));
        let response =
            self.client.replay(self.in_doubt.track(&changes, claims.clone()), timeout).await;
        let is_single = tickets.len() == 1;
        match &response {
            Some(Ok(())) => claims.iter().for_each(|claim| claim.record_stored()),
            Some(Err(error @ StoreError::Permanent(_))) if is_single => {
                let namespace = cache.namespace();
                tracing::error!(namespace, %error, "discarded a queued write");
            }
            Some(Err(StoreError::Permanent(_))) => return tickets.len() / 2,
            None | Some(Err(StoreError::Transient(_))) => {
                let is_reachable = self.client.is_reachable().await;
                if is_single {
                    let doubled = timeout.saturating_mul(2).min(REPLAY_TIMEOUT_MAX);
                    let is_slow = is_reachable && response.is_none();
                    self.requeue(tickets[0], is_slow.then_some(doubled));
                }
                drop(claims);
                if !is_reachable {
                    sleep(RETRY_AFTER).await;
                    return batch_max;
                }
                if is_single {
                    sleep(REPLAY_PAUSE).await;
                }
                return (tickets.len() / 2).max(1);
            }
        }
        let is_lost = matches!(response, Some(Err(_)));
        let mut keys = KeySet::default();
        changes.iter().for_each(|change| keys.insert(change.key.clone()));
        self.queue.state.send_modify(|state| {
            for write in tickets.iter().filter_map(|&ticket| state.queue.remove(ticket)) {
                state.lost += if is_lost { write.changes.len() as u64 } else { 0 };
            }
        });
        drop(claims);
        keys.invalidate(cache).await;
        (2 * batch_max).min(BATCH_CHANGES_MAX)
    }

    /// Moves a failed write to the back of the queue, so that it does not block the others.
    fn requeue(&self, ticket: u64, timeout: Option<Duration>) {
        self.queue.state.send_modify(|state| {
            if let Some(mut write) = state.queue.remove(ticket) {
                write.timeout = timeout.unwrap_or_default();
                state.queue.push(write, (usize::MAX, usize::MAX));
            }
        });
    }
}
