//! Timers for the callers of loads, which may have neither a tokio runtime nor an event loop.
//!
//! The housekeeper wakes them. Each belongs to a waiting caller, which bounds their number.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use weft_cache::sync::contained;

use super::Registry;

/// Times are in nanoseconds since boot.
#[derive(Default)]
pub(super) struct Timers {
    /// By deadline and ID.
    wakers: BTreeMap<(u64, u64), Waker>,
    last_id: u64,
    /// When the housekeeper will look again. Later deadlines need not wake it.
    next_check: Option<u64>,
}

struct Sleep {
    registry: Arc<Registry>,
    deadline: u64,
    id: Option<u64>,
}

impl Registry {
    /// Waits for `duration` on any executor.
    pub(crate) fn sleep(self: &Arc<Self>, duration: Duration) -> BoxFuture<'static, ()> {
        let registry = Arc::clone(self);
        if self.housekeeper.is_none() {
            return Box::pin(async move { registry.runtime.sleep(duration).await });
        }
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        let deadline = self.time.now().as_nanos().saturating_add(nanos);
        Box::pin(Sleep { registry, deadline, id: None })
    }

    /// Like [`sleep`](Self::sleep), but follows tokio's clock if a test has paused or advanced it.
    pub(crate) fn timeout(self: &Arc<Self>, duration: Duration) -> BoxFuture<'static, ()> {
        let (before, now) = (Instant::now(), tokio::time::Instant::now().into_std());
        if self.housekeeper.is_none() || (before..=Instant::now()).contains(&now) {
            return self.sleep(duration);
        }
        Box::pin(tokio::time::sleep(duration))
    }

    /// Wakes the timers that are due, and returns the delay until this must be called again.
    pub(super) fn wake_timers(&self) -> Option<Duration> {
        let (now, mut timers) = (self.time.now().as_nanos(), self.timers());
        let later = timers.wakers.split_off(&(now, u64::MAX));
        let first = later.keys().next().map(|&(deadline, _)| deadline);
        let next_check = timers.next_check.filter(|&at| at > now).or(first);
        timers.next_check = next_check;
        let due = std::mem::replace(&mut timers.wakers, later);
        drop(timers);
        due.into_values().for_each(Waker::wake);
        next_check.map(|at| Duration::from_nanos(at - now))
    }

    fn timers(&self) -> MutexGuard<'_, Timers> {
        self.timers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Self { registry, deadline, id } = self.get_mut();
        if registry.time.now().as_nanos() >= *deadline {
            return Poll::Ready(());
        }
        let (waker, mut timers) = (contained(context.waker()), registry.timers());
        timers.last_id += 1;
        let id = *id.get_or_insert(timers.last_id);
        let _dropped_after_unlocking = timers.wakers.insert((*deadline, id), waker);
        let is_first = timers.next_check.is_none_or(|at| *deadline < at);
        if is_first {
            timers.next_check = Some(*deadline);
        }
        drop(timers);
        if is_first {
            registry.wake_housekeeper();
        }
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        // In a fork, the lock may be held forever.
        if let Some(id) = self.id.filter(|_| self.registry.mailbox.is_here()) {
            let _dropped_after_unlocking =
                self.registry.timers().wakers.remove(&(self.deadline, id));
        }
    }
}
