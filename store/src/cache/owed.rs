//! Write-behind during store outages, and recovery from writes with an unknown outcome.
//!
//! Queues the newest failed write of each key and replays it when the store recovers. Also
//! invalidates again the keys that the store may have changed after their writer gave up.
//!
//! A write that the store rejects while accepting others is retried for a minute and does not block
//! the queue.
//!
//! Invariant: while a key has a queued write, all later writes to it are queued too, so that they
//! do not overtake it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use weft::LoadingCache;

use super::Saved;
use super::rows::Rows;
use crate::calls::{Calls, RETRY_AFTER};
use crate::store::{Change, StoreError, Stored};

/// Bytes of keys and values that are owed together at most.
const BYTES_MAX: usize = 64 << 20;

/// Keys that are in doubt. With more of them all keys are.
const DOUBTS_MAX: usize = 65_536;

/// Changes that go to the store in one call, and their bytes.
const BATCH: usize = 100;
const BATCH_BYTES: usize = 1 << 20;

/// How long a change that is owed may take. Nobody waits for it, and a second try beside it could end before it.
const PATIENCE: Duration = Duration::from_secs(60);

/// How long a change is tried that fails while the store makes others.
const REFUSED_MAX: Duration = Duration::from_secs(60);

pub(super) struct Owed {
    /// How many changes; none where writes fail with the store.
    max: usize,
    state: Mutex<State>,
    more: Notify,
    paid: Notify,
}

#[derive(Default)]
struct State {
    changes: HashMap<Vec<u8>, OwedChange>,
    /// The keys, by the numbers of their changes.
    order: BTreeMap<u64, Vec<u8>>,
    next: u64,
    bytes: usize,
    /// What will never reach the store, and is in this process's cache.
    given_up: Vec<Vec<u8>>,
    /// What may have reached it.
    doubts: Doubts,
    lost: u64,
    /// Something is being done about them.
    is_busy: bool,
    /// Changes that go in the next call at most: fewer, while these fail.
    most: usize,
    /// No more will come.
    is_closed: bool,
    /// Writes that are not at their end, whether anybody waits for them or not.
    under_way: usize,
    /// When the store has last made a change.
    written: Option<Instant>,
    /// A change was refused: doubts come before the next.
    was_refused: bool,
}

struct OwedChange {
    number: u64,
    value: Option<Stored>,
    /// When the value is over.
    until: Option<Instant>,
    /// Since when it has failed alone.
    refused_since: Option<Instant>,
}

#[derive(Default)]
enum Doubts {
    #[default]
    None,
    Keys(BTreeSet<Vec<u8>>),
    All,
}

impl OwedChange {
    /// By now.
    fn value(&self) -> Option<Stored> {
        let left = self.until.map(|until| until.saturating_duration_since(Instant::now()));
        let value = self.value.clone().filter(|_| left.is_none_or(|left| !left.is_zero()));
        value.map(|value| Stored { ttl: left, ..value })
    }
}

impl State {
    fn insert(&mut self, Change { key, value }: Change) {
        self.remove(&key);
        let number = self.next;
        self.next += 1;
        self.bytes += size(&key, value.as_ref());
        self.order.insert(number, key.clone());
        let ttl = value.as_ref().and_then(|value| value.ttl);
        let until = ttl.and_then(|ttl| Instant::now().checked_add(ttl));
        self.changes.insert(key, OwedChange { number, value, until, refused_since: None });
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some(OwedChange { number, value, .. }) = self.changes.remove(key) {
            self.order.remove(&number);
            self.bytes -= size(key, value.as_ref());
        }
    }

    fn give_up(&mut self, key: Vec<u8>) {
        self.remove(&key);
        self.given_up.push(key);
        self.lost += 1;
    }
}

fn size(key: &[u8], value: Option<&Stored>) -> usize {
    2 * key.len() + value.map_or(0, |value| value.bytes.len())
}

/// What a task has to do next.
enum Task {
    Invalidate(Vec<Vec<u8>>),
    /// With the numbers of the changes.
    Write(Vec<(u64, Change)>),
    /// After the store has answered.
    Resolve,
    Wait,
    End,
}

impl Owed {
    pub(super) fn new(max: usize) -> Self {
        let state = State { most: BATCH, ..State::default() };
        Self { max, state: Mutex::new(state), more: Notify::new(), paid: Notify::new() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes that are owed, and those that were given up.
    pub(super) fn counts(&self) -> (usize, u64) {
        let state = self.lock();
        (state.changes.len(), state.lost)
    }

    /// What a key will have, if a change of it is owed.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Stored>> {
        if self.max == 0 {
            return None;
        }
        self.lock().changes.get(key).map(OwedChange::value)
    }

    /// Has the store make the changes, now or later.
    pub(super) async fn save(
        self: &Arc<Self>,
        calls: &Arc<Calls>,
        changes: Vec<Change>,
    ) -> Result<Saved, StoreError> {
        let bytes: usize =
            changes.iter().map(|change| size(&change.key, change.value.as_ref())).sum();
        let fits = changes.len() <= self.max && bytes <= BYTES_MAX;
        let mut changes = changes;
        if fits {
            match self.owe_if_any_is(changes) {
                None => return Ok(Saved::Owed),
                Some(returned) => changes = returned,
            }
        }
        if !fits && self.max > 0 && changes.iter().any(|change| self.get(&change.key).is_some()) {
            let late = "earlier writes to these keys are queued, and this write is too large for the write-behind queue";
            return Err(StoreError::Transient(late.into()));
        }
        let changes: Arc<[Change]> = changes.into();
        match calls.write(Arc::clone(&changes), calls.timeout, self.begin(&changes)).await {
            Err(StoreError::Transient(_)) if fits => {
                self.owe(&mut self.lock(), changes.to_vec());
                Ok(Saved::Owed)
            }
            Ok(()) => {
                self.lock().written = Some(Instant::now());
                Ok(Saved::Stored)
            }
            Err(error) => Err(error),
        }
    }

    /// A write begins. What is returned is to be called when it has ended for good, with whether the store may have made changes of
    /// which their writer does not know.
    fn begin(self: &Arc<Self>, changes: &Arc<[Change]>) -> impl Fn(bool) + Send + Sync + 'static {
        let (owed, changes) = (Arc::clone(self), Arc::clone(changes));
        self.lock().under_way += 1;
        move |is_doubtful| {
            let mut state = owed.lock();
            state.under_way -= 1;
            if is_doubtful {
                let keys = changes.iter().map(|change| change.key.clone());
                match &mut state.doubts {
                    Doubts::All => {}
                    Doubts::None => state.doubts = Doubts::Keys(keys.collect()),
                    Doubts::Keys(doubts) => {
                        doubts.extend(keys);
                        if doubts.len() > DOUBTS_MAX {
                            state.doubts = Doubts::All;
                        }
                    }
                }
            }
            if is_doubtful || state.is_closed {
                owed.more.notify_one();
            }
            owed.paid.notify_waiters();
        }
    }

    /// Gives the changes back if none of their keys is owed.
    fn owe_if_any_is(&self, changes: Vec<Change>) -> Option<Vec<Change>> {
        let mut state = self.lock();
        if !changes.iter().any(|change| state.changes.contains_key(&change.key)) {
            return Some(changes);
        }
        self.owe(&mut state, changes);
        None
    }

    fn owe(&self, state: &mut State, changes: Vec<Change>) {
        changes.into_iter().for_each(|change| state.insert(change));
        while state.changes.len() > self.max || state.bytes > BYTES_MAX {
            let Some((_, oldest)) = state.order.pop_first() else { break };
            state.give_up(oldest);
        }
        self.more.notify_one();
    }

    /// No more will come: what is owed is still paid.
    pub(super) fn close(&self) {
        self.lock().is_closed = true;
        self.more.notify_one();
    }

    /// Returns when nothing is owed or in doubt, and the caches were told.
    pub(super) async fn wait_until_paid(&self) {
        loop {
            let mut paid = std::pin::pin!(self.paid.notified());
            paid.as_mut().enable();
            let is_paid = |state: MutexGuard<'_, State>| {
                let is_sure = matches!(state.doubts, Doubts::None);
                state.changes.is_empty() && is_sure && !state.is_busy && state.under_way == 0
            };
            if is_paid(self.lock()) {
                return;
            }
            paid.await;
        }
    }

    fn next_task(&self) -> Task {
        let mut state = self.lock();
        state.is_busy = true;
        if !state.given_up.is_empty() {
            return Task::Invalidate(mem::take(&mut state.given_up));
        }
        let is_doubtful = !matches!(state.doubts, Doubts::None);
        if mem::take(&mut state.was_refused) && is_doubtful {
            return Task::Resolve;
        }
        if !state.changes.is_empty() {
            let (mut changes, mut bytes) = (Vec::new(), 0);
            for (&number, key) in &state.order {
                let value = state.changes.get(key).and_then(OwedChange::value);
                bytes += size(key, value.as_ref());
                if !changes.is_empty() && (changes.len() >= state.most || bytes > BATCH_BYTES) {
                    break;
                }
                changes.push((number, Change { key: key.clone(), value }));
            }
            return Task::Write(changes);
        }
        if is_doubtful {
            return Task::Resolve;
        }
        state.is_busy = false;
        self.paid.notify_waiters();
        if state.is_closed && state.under_way == 0 { Task::End } else { Task::Wait }
    }

    /// The store has these. What was changed since is owed yet.
    fn note_paid(&self, changes: &[(u64, Change)]) {
        let mut state = self.lock();
        state.written = Some(Instant::now());
        for (number, Change { key, .. }) in changes {
            if state.changes.get(key).is_some_and(|owed| owed.number == *number) {
                state.remove(key);
            }
        }
    }

    /// Does what is to be done, until this is closed and nothing is left.
    pub(super) async fn pay<V: Clone + Send + Sync + 'static>(
        self: Arc<Self>,
        rows: Arc<Rows<V>>,
        cache: LoadingCache<Option<V>>,
    ) {
        let calls = rows.calls();
        loop {
            let gone = match self.next_task() {
                Task::End => return,
                Task::Wait => {
                    self.more.notified().await;
                    continue;
                }
                Task::Invalidate(keys) => Doubts::Keys(keys.into_iter().collect()),
                Task::Write(changes) => self.write(calls, changes).await,
                Task::Resolve => self.resolve(calls).await,
            };
            // When the mesh was left nobody can be told any more. The store is to have what is owed to it all the same.
            let _ = match gone {
                Doubts::None => Ok(()),
                Doubts::Keys(keys) => cache.invalidate_keys(keys).await,
                Doubts::All => cache.invalidate_all().await,
            };
        }
    }

    /// Has the store make some changes. Returns the keys whose change it has now, or will never have.
    async fn write(self: &Arc<Self>, calls: &Arc<Calls>, changes: Vec<(u64, Change)>) -> Doubts {
        let all: Arc<[Change]> = changes.iter().map(|(_, change)| change.clone()).collect();
        let written = calls.write(Arc::clone(&all), PATIENCE, self.begin(&all)).await;
        let keys = || Doubts::Keys(all.iter().map(|change| change.key.clone()).collect());
        let Err(error) = written else {
            self.note_paid(&changes);
            let mut state = self.lock();
            state.most = (2 * state.most).min(BATCH);
            return keys();
        };
        if changes.len() > 1 {
            // It may be one of them, or all together.
            self.lock().most = changes.len() / 2;
        }
        let answers = calls.get_many(&[b"?"]).await.is_ok();
        if changes.len() == 1 && self.is_refused_for_good(&changes, answers) {
            tracing::warn!(%error, "discarded a queued write that the store keeps rejecting");
            return keys();
        }
        if !answers {
            sleep(RETRY_AFTER).await;
        } else if changes.len() == 1 {
            sleep(RETRY_AFTER / 10).await;
        }
        Doubts::None
    }

    /// A change has failed alone. If the store `answers`, the others come first now, and it is given up when the store has made some
    /// of them, and not this one, for so long.
    fn is_refused_for_good(&self, changes: &[(u64, Change)], answers: bool) -> bool {
        let mut state = self.lock();
        let state = &mut *state;
        state.was_refused = answers;
        for (number, Change { key, .. }) in changes {
            let Some(owed) = state.changes.get_mut(key).filter(|owed| owed.number == *number)
            else {
                continue;
            };
            if !answers {
                owed.refused_since = None;
                continue;
            }
            let since = *owed.refused_since.get_or_insert_with(Instant::now);
            if since.elapsed() > REFUSED_MAX && state.written.is_some_and(|written| written > since)
            {
                state.remove(key);
                state.lost += 1;
                return true;
            }
            state.order.remove(number);
            owed.number = state.next;
            state.order.insert(state.next, key.clone());
            state.next += 1;
        }
        false
    }

    /// What was in doubt, once the store has answered, and has had time to end what it had begun before that.
    async fn resolve(&self, calls: &Calls) -> Doubts {
        if calls.get_many(&[b"?"]).await.is_err_and(|error| error.is_transient()) {
            sleep(RETRY_AFTER).await;
            return Doubts::None;
        }
        let doubts = mem::take(&mut self.lock().doubts);
        sleep(calls.timeout).await;
        doubts
    }
}
