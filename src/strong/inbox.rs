//! The bounded queue from the handles to the service.

use std::collections::BTreeMap;
use std::mem::{swap, take};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Duration;

use weft_cache::TimeSource;
use weft_cache::sync::Home;
use weft_strong::limits::{CALLS_MAX, LEASED_NAMESPACES_MAX};
use weft_strong::{Backup, CallId, Error, LockSpec, Metrics, Reply, Request, Status};

use super::lease::Subscriber;
use super::progress::Reporter;
use super::slot::Sender;

/// A request from a handle. Dropping one can wake a task, so it must not happen under the lock.
pub(super) enum Input {
    Call(Request, Duration, Sender<Reply>),
    Status(Sender<Status>),
    Backup(Duration, Sender<Backup>),
    Acquire(LockSpec, Duration, Reporter),
    Subscribe(String, Subscriber),
    /// Ends a `Call`, `Status` or `Backup`.
    Cancel,
    /// Ends an `Acquire`.
    Release,
    /// Stops renewing an `Acquire` whose deadline has passed, and lets the lock expire.
    Abandon,
    /// Ends a `Subscribe`.
    Unsubscribe(String),
}

#[derive(Default)]
struct State {
    inputs: Vec<(CallId, Input)>,
    last_id: CallId,
    /// The number of caches of each leased namespace.
    leased: BTreeMap<String, usize>,
    is_leaving: bool,
    /// The error of all further calls.
    closed: Option<Error>,
}

/// The state that a service shares with its handles.
pub(super) struct Inbox {
    state: Mutex<State>,
    metrics: Mutex<Option<Metrics>>,
    waker: Waker,
    /// A forked child has no service, and may have inherited locked mutexes.
    pub(super) home: Home,
    pub(super) time: TimeSource,
}

impl Inbox {
    pub(super) fn new(time: TimeSource, waker: Waker) -> Self {
        Self { state: Mutex::default(), metrics: Mutex::default(), waker, home: Home::here(), time }
    }

    pub(super) fn now(&self) -> Duration {
        Duration::from_nanos(self.time.now().as_nanos())
    }

    /// Queues an input that starts something, and returns its new ID.
    pub(super) fn start(&self, input: Input) -> Result<CallId, Error> {
        let mut state = self.open_state()?;
        if state.inputs.len() >= CALLS_MAX {
            return Err(Error::Full(format!(
                "this process has {CALLS_MAX} calls queued; wait for some to finish"
            )));
        }
        if let Input::Subscribe(namespace, _) = &input {
            if state.leased.len() >= LEASED_NAMESPACES_MAX && !state.leased.contains_key(namespace)
            {
                return Err(Error::Full(format!(
                    "this process already has leased reads in {LEASED_NAMESPACES_MAX} namespaces; \
                     use fewer namespaces, or read this one without a lease"
                )));
            }
            *state.leased.entry(namespace.clone()).or_default() += 1;
        }
        state.last_id += 1;
        let id = state.last_id;
        self.push(state, id, input);
        Ok(id)
    }

    /// Queues an input that ends `id`. These need no limit, because an ID gets at most two.
    pub(super) fn end(&self, id: CallId, input: Input) -> Result<(), Error> {
        let mut state = self.open_state()?;
        if let Input::Unsubscribe(namespace) = &input
            && let Some(count @ 2..) = state.leased.remove(namespace)
        {
            state.leased.insert(namespace.clone(), count - 1);
        }
        self.push(state, id, input);
        Ok(())
    }

    /// Asks the service to hand over and stop.
    pub(super) fn request_leave(&self) {
        if let Ok(mut state) = self.open_state() {
            state.is_leaving = true;
            drop(state);
            self.waker.wake_by_ref();
        }
    }

    /// Moves the queued inputs to the empty `inputs`. Returns whether the service should leave.
    pub(super) fn take(&self, inputs: &mut Vec<(CallId, Input)>) -> bool {
        let mut state = lock(&self.state);
        swap(&mut state.inputs, inputs);
        state.is_leaving
    }

    /// Ends the queued inputs, and refuses further ones with `error`.
    pub(super) fn close(&self, error: Error) {
        let mut state = lock(&self.state);
        state.closed = Some(error);
        let inputs = take(&mut state.inputs);
        drop(state);
        drop(inputs);
    }

    pub(super) fn metrics(&self) -> Option<Metrics> {
        self.home.is_here().then(|| lock(&self.metrics).clone())?
    }

    pub(super) fn set_metrics(&self, metrics: Metrics) {
        *lock(&self.metrics) = Some(metrics);
    }

    fn open_state(&self) -> Result<MutexGuard<'_, State>, Error> {
        if !self.home.is_here() {
            return Err(Error::Stopped);
        }
        let state = lock(&self.state);
        state.closed.clone().map_or(Ok(state), Err)
    }

    fn push(&self, mut state: MutexGuard<'_, State>, id: CallId, input: Input) {
        state.inputs.push((id, input));
        let is_first = state.inputs.len() == 1;
        drop(state);
        if is_first {
            self.waker.wake_by_ref();
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
