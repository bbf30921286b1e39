//! Group commit: small unconditional writes that join the last queued one of their namespace.
//!
//! A rider needs no queue entry and no channel of its own. It is still admitted, refused and
//! withdrawn separately. Wakers are application code, so none is called or dropped under the lock.

use std::mem::{replace, take};
use std::ops::Range;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use weft_cache::sync::contain;
use weft_proto::id::Namespace;

use super::outcome::WriteOutcome;

/// A longer text gains little from riding.
pub(crate) const RIDER_BYTES_MAX: usize = 2 << 10;
/// The texts of one group. They are published at once, and may exceed the send window.
const GROUP_BYTES_MAX: usize = 32 << 10;

/// The writes that ride with one entry of the publish queue.
#[derive(Debug)]
pub(crate) struct Riders {
    namespace: Namespace,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    phase: Phase,
    texts: Vec<u8>,
    writes: Vec<RidingWrite>,
    /// One for each write, unless it has been dropped.
    wakers: Vec<Option<Waker>>,
    /// The writes for which the replica had no room, in ascending order.
    refused: Vec<usize>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Open,
    Publishing,
    Applied,
    Abandoned,
}

#[derive(Debug)]
pub(crate) struct RidingWrite {
    pub(crate) index: usize,
    pub(crate) hash: u64,
    pub(crate) text: Range<usize>,
}

impl Riders {
    pub(crate) fn new(namespace: Namespace) -> Self {
        Self { namespace, state: Mutex::default() }
    }

    /// Adds a write, unless the group is closed, full or for another namespace.
    pub(crate) fn join(
        self: Arc<Self>,
        namespace: &Namespace,
        (hash, text): (u64, &[u8]),
        waker: &Waker,
    ) -> Option<Ride> {
        // By address, because a namespace that was reopened may have other regions.
        let waker =
            std::ptr::eq(self.namespace.as_str(), namespace.as_str()).then(|| waker.clone())?;
        let mut state = self.state();
        let (index, start) = (state.writes.len(), state.texts.len());
        if state.phase != Phase::Open || start + text.len() > GROUP_BYTES_MAX {
            return None;
        }
        if index == 1 {
            // Growing in steps would copy the group several times, under the lock.
            let count = GROUP_BYTES_MAX / text.len();
            state.texts.reserve_exact(GROUP_BYTES_MAX - start);
            state.writes.reserve(count);
            state.wakers.reserve(count);
        }
        state.texts.extend_from_slice(text);
        state.writes.push(RidingWrite { index, hash, text: start..start + text.len() });
        state.wakers.push(Some(waker));
        drop(state);
        Some(Ride { riders: self, index, is_done: false })
    }

    /// Admits no further writes. Returns the texts, and the writes that are still awaited.
    pub(crate) fn close(&self) -> (Vec<u8>, Vec<RidingWrite>) {
        let mut state = self.state();
        state.phase = Phase::Publishing;
        let mut writes = take(&mut state.writes);
        writes.retain(|write| state.wakers[write.index].is_some());
        (take(&mut state.texts), writes)
    }

    pub(crate) fn refuse(&self, write: &RidingWrite) {
        self.state().refused.push(write.index);
    }

    /// Wakes the writers. Only the first call has an effect.
    pub(crate) fn finish(&self, is_applied: bool) {
        let mut state = self.state();
        if matches!(state.phase, Phase::Open | Phase::Publishing) {
            state.phase = if is_applied { Phase::Applied } else { Phase::Abandoned };
        }
        let wakers = take(&mut state.wakers);
        drop(state);
        for waker in wakers.into_iter().flatten() {
            // The panic hook has already printed the message.
            let _ = contain(|| waker.wake());
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Resolves to the outcome of a rider, or to `None` if the event loop has ended. Dropping it
/// withdraws the write while its group is open.
#[derive(Debug)]
pub(crate) struct Ride {
    riders: Arc<Riders>,
    index: usize,
    is_done: bool,
}

impl Ride {
    /// Returns `false` if the group has finished.
    fn set_waker(&self, mut waker: Option<Waker>) -> bool {
        let mut state = self.riders.state();
        let old = state.wakers.get_mut(self.index).map(|slot| replace(slot, waker.take()));
        drop(state);
        old.is_some()
    }
}

impl Future for Ride {
    type Output = Option<WriteOutcome>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let state = self.riders.state();
        if let Some(waker) = state.wakers.get(self.index) {
            let is_current = waker.as_ref().is_some_and(|it| it.will_wake(context.waker()));
            drop(state);
            let is_waiting = is_current || self.set_waker(Some(context.waker().clone()));
            return if is_waiting { Poll::Pending } else { self.poll(context) };
        }
        let outcome = match state.refused.binary_search(&self.index) {
            Ok(_) => Some(WriteOutcome::Full),
            Err(_) => (state.phase == Phase::Applied).then_some(WriteOutcome::Done),
        };
        drop(state);
        self.is_done = true;
        Poll::Ready(outcome)
    }
}

impl Drop for Ride {
    fn drop(&mut self) {
        if !self.is_done {
            self.set_waker(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::publish::Change;

    #[test]
    fn group_is_bounded_and_fails_when_its_write_is_discarded() {
        let [name, other] = ["carts", "users"].map(|name| Namespace::new(name).unwrap());
        let riders = Arc::new(Riders::new(name.clone()));
        let (mut change, _) = Change::new((None, false), (0, Duration::ZERO));
        change.riders = Some(Arc::clone(&riders));
        let join = |name| Arc::clone(&riders).join(name, (0, &[0; 1_024]), Waker::noop());
        assert!(join(&other).is_none());
        let rides = Vec::from_iter((0..100).filter_map(|_| join(&name)));
        assert_eq!(rides.len(), GROUP_BYTES_MAX / 1_024);
        drop(change);
        assert!(rides.into_iter().all(|ride| ride.now_or_never() == Some(None)));
    }
}
