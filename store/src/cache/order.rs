//! Per-key FIFO ordering of one process's writes to a store.
//!
//! A write takes one ticket number for all its keys at once, and is sent when it has the lowest
//! ticket of each. Tickets are totally ordered, so writes of several keys cannot deadlock. A write
//! keeps its [`Claim`]s for as long as it can still reach the store: while an attempt is running,
//! even without a caller, and while it is in the write-behind queue.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use crate::store::{Change, StoreError};

/// The write order of each scope that is in use.
static ORDERS: Mutex<BTreeMap<Scope, Weak<Order>>> = Mutex::new(BTreeMap::new());

/// Identifies the data that a cache writes to. Caches with a common scope share one [`Order`].
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    /// The result of [`Store::write_scope`](crate::Store::write_scope).
    Store(String),
    /// The in-memory cache, which all builders of one namespace in one mesh share.
    Cache(usize),
}

/// The unfinished writes to one store.
#[derive(Default)]
pub(super) struct Order(Mutex<State>);

#[derive(Default)]
struct State {
    keys: HashMap<Arc<[u8]>, Waiters>,
    next_ticket: u64,
}

#[derive(Default)]
struct Waiters {
    tickets: BTreeMap<u64, Arc<Notify>>,
    /// The number of successful writes, which distinguishes a busy key from a stalled one.
    stored: u64,
}

/// A write's position in the order of one key. Dropping it admits the next write.
pub(super) struct Claim {
    order: Arc<Order>,
    key: Arc<[u8]>,
    ticket: u64,
    /// Shared by all claims of the write.
    wake: Arc<Notify>,
}

impl Order {
    /// Returns the order of the first of `scopes` that has one, or creates an order.
    pub(super) fn shared(scopes: Vec<Scope>) -> Arc<Self> {
        let mut orders = ORDERS.lock().unwrap_or_else(PoisonError::into_inner);
        orders.retain(|_, order| order.strong_count() > 0);
        let order = scopes.iter().find_map(|scope| orders.get(scope)?.upgrade());
        let order = order.unwrap_or_default();
        orders.extend(scopes.into_iter().map(|scope| (scope, Arc::downgrade(&order))));
        order
    }

    /// Places a write behind all unfinished writes of its keys. Returns one claim per change.
    pub(super) fn claim(self: &Arc<Self>, changes: &[Change]) -> Vec<Arc<Claim>> {
        let mut state = self.lock();
        let (ticket, wake) = (state.next_ticket, Arc::new(Notify::new()));
        state.next_ticket += 1;
        let claim = |change: &Change| {
            let key: Arc<[u8]> = change.key[..].into();
            let waiters = state.keys.entry(Arc::clone(&key)).or_default();
            waiters.tickets.insert(ticket, Arc::clone(&wake));
            Arc::new(Claim { order: Arc::clone(self), key, ticket, wake: Arc::clone(&wake) })
        };
        changes.iter().map(claim).collect()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Claim {
    pub(super) const fn ticket(&self) -> u64 {
        self.ticket
    }

    /// Returns `true` if no earlier write of the key is unfinished.
    pub(super) fn is_first(&self) -> bool {
        self.with_waiters(|waiters| waiters.tickets.keys().next() == Some(&self.ticket))
    }

    /// Records that the store has applied the write, which keeps later writes waiting.
    pub(super) fn record_stored(&self) {
        self.with_waiters(|waiters| waiters.stored += 1);
    }

    fn with_waiters<T>(&self, access: impl FnOnce(&mut Waiters) -> T) -> T {
        access(self.order.lock().keys.get_mut(&self.key).expect("invariant: the key is claimed"))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut state = self.order.lock();
        let Some(waiters) = state.keys.get_mut(&self.key) else { return };
        waiters.tickets.remove(&self.ticket);
        match waiters.tickets.values().next() {
            Some(next) => next.notify_one(),
            None => drop(state.keys.remove(&self.key)),
        }
    }
}

/// Waits until a write is first for all its keys.
///
/// Fails after a whole `limit` in which none of the writes ahead of it has succeeded.
pub(super) async fn wait_for_turn(
    claims: &[Arc<Claim>],
    limit: Duration,
) -> Result<(), StoreError> {
    let stored =
        || -> u64 { claims.iter().map(|claim| claim.with_waiters(|waiters| waiters.stored)).sum() };
    let turn = || async {
        for claim in claims {
            while !claim.is_first() {
                claim.wake.notified().await;
            }
        }
    };
    loop {
        let before = stored();
        if timeout(limit, turn()).await.is_ok() {
            return Ok(());
        }
        if stored() == before {
            let error = format!(
                "an earlier write of the same key is still pending after {limit:?}; \
                 this write was not sent"
            );
            return Err(StoreError::Transient(error.into()));
        }
    }
}
