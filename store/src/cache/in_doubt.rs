//! Invalidation of keys whose cached value may differ from the store after a failed write.
//!
//! A write that timed out or lost its connection is *in doubt*: the store may apply it after peers
//! have cached the old value again. Its keys are invalidated once the store responds and has
//! settled its pending writes. The keys of discarded queued writes are invalidated immediately.

use std::mem;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::sleep;
use weft::Cache;

use super::order::Claim;
use crate::client::{RETRY_AFTER, StoreClient, Write};
use crate::key_set::KeySet;
use crate::store::Change;

/// Tracks the writes in flight and the keys that they have left in doubt.
#[derive(Clone, Default)]
pub(super) struct InDoubtTracker(watch::Sender<State>);

#[derive(Default)]
struct State {
    keys: KeySet,
    /// Writes that are waiting or running, with or without a caller.
    in_flight: usize,
    is_resolving: bool,
    /// No more writes will begin.
    is_closed: bool,
}

impl State {
    fn is_idle(&self) -> bool {
        self.keys.is_empty() && self.in_flight == 0 && !self.is_resolving
    }
}

impl InDoubtTracker {
    /// Begins a write that holds `claims` until it can no longer reach the store.
    pub(super) fn track(&self, changes: &Arc<[Change]>, claims: Vec<Arc<Claim>>) -> Arc<Write> {
        let (state, written) = (self.0.clone(), Arc::clone(changes));
        state.send_if_modified(|state| {
            state.in_flight += 1;
            false
        });
        Write::new(Arc::clone(changes), move |is_in_doubt| {
            drop(claims);
            state.send_if_modified(|state| {
                state.in_flight -= 1;
                if is_in_doubt {
                    written.iter().for_each(|change| state.keys.insert(change.key.clone()));
                }
                is_in_doubt || state.in_flight == 0
            });
        })
    }

    /// Lets [`resolve`](Self::resolve) return once nothing is in flight or in doubt.
    pub(super) fn close(&self) {
        self.0.send_modify(|state| state.is_closed = true);
    }

    pub(super) async fn wait_until_idle(&self) {
        self.wait_until(State::is_idle).await;
    }

    /// Invalidates the keys in doubt, until closed.
    pub(super) async fn resolve<V: Clone + Send + Sync + 'static>(
        self,
        client: Arc<StoreClient>,
        cache: Cache<V>,
    ) {
        loop {
            self.wait_until(|state| !state.keys.is_empty() || (state.is_closed && state.is_idle()))
                .await;
            let mut keys = KeySet::default();
            self.0.send_modify(|state| {
                keys = mem::take(&mut state.keys);
                state.is_resolving = !keys.is_empty();
            });
            if keys.is_empty() {
                return;
            }
            while !client.is_reachable().await {
                sleep(RETRY_AFTER).await;
            }
            // A store that cannot settle its writes gets one timeout to finish them.
            let (settled, ()) = tokio::join!(client.settle_writes(), sleep(client.timeout));
            keys.invalidate(&cache).await;
            if let Err(error) = &settled {
                tracing::warn!(%error, "failed to settle writes with an unknown outcome");
            }
            self.0.send_modify(|state| {
                state.is_resolving = false;
                if settled.is_err_and(|error| error.is_transient()) {
                    state.keys.merge(keys);
                }
            });
        }
    }

    async fn wait_until(&self, condition: impl FnMut(&State) -> bool) {
        // The channel cannot close, because `self` is a sender.
        let _ = self.0.subscribe().wait_for(condition).await;
    }
}
