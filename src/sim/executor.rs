//! The tasks and timers of one simulated process.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use tokio::task::unconstrained;
use weft_proto::time::Instant as LocalTime;

use super::clock::SharedClock;
use super::links::nanos;
use super::rng::Draw;
#[cfg(feature = "regions")]
use super::streams::HostStreams;
use super::wake_flag::lock;
use crate::runtime::{SIMULATED_TASK, Scheduler};

/// The [`Instant`] that stands for zero on every simulated clock.
static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);
/// The number of polls after which the event loop gets its turn.
const POLLS_PER_ITERATION: usize = 256;
/// More polls and empty sleeps than this at one instant mean that a real task would spin.
const POLLS_PER_INSTANT_MAX: u32 = 1_000_000;

/// A single-threaded executor that runs tasks in the order in which they were woken.
pub(super) struct Executor {
    clock: Arc<SharedClock>,
    queues: Arc<Queues>,
    rng: Mutex<Draw>,
    /// Whether the process runs services. Until then, its loaders use the caller's tokio runtime.
    pub(super) is_started: AtomicBool,
    #[cfg(feature = "regions")]
    pub(super) streams: HostStreams,
}

/// The part of an executor that wakers and timers refer to.
struct Queues {
    state: Mutex<State>,
    /// Schedules an iteration of the process.
    process: Waker,
}

#[derive(Default)]
struct State {
    tasks: BTreeMap<u64, Arc<Task>>,
    ready: VecDeque<Arc<Task>>,
    /// By deadline and ID.
    timers: BTreeMap<(LocalTime, u64), Waker>,
    last_id: u64,
    is_stopped: bool,
    /// The time of the last poll, and the number of polls at that time.
    polls: (LocalTime, u32),
}

impl State {
    fn count_poll(&mut self, now: LocalTime) {
        self.polls = (now, if self.polls.0 == now { self.polls.1 + 1 } else { 1 });
        assert!(
            self.polls.1 <= POLLS_PER_INSTANT_MAX,
            "a task never lets virtual time advance; make its loop sleep for more than zero"
        );
    }
}

struct Task {
    id: u64,
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    /// Relaxed, because a simulation runs on one thread.
    is_ready: AtomicBool,
    queues: Weak<Queues>,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        if let Some(queues) = self.queues.upgrade()
            && !self.is_ready.swap(true, Relaxed)
        {
            lock(&queues.state).ready.push_back(self);
            queues.process.wake_by_ref();
        }
    }
}

/// A timer, which is cancelled when dropped.
struct Timer {
    key: (LocalTime, u64),
    queues: Arc<Queues>,
}

impl Timer {
    fn register(&self, waker: &Waker) {
        if lock(&self.queues.state).timers.insert(self.key, waker.clone()).is_none() {
            self.queues.process.wake_by_ref();
        }
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        lock(&self.queues.state).timers.remove(&self.key);
    }
}

impl Executor {
    pub(super) fn new(clock: Arc<SharedClock>, process: Waker, seed: u64) -> Self {
        Self {
            clock,
            queues: Arc::new(Queues { state: Mutex::default(), process }),
            is_started: AtomicBool::new(false),
            rng: Mutex::new(Draw::new(seed)),
            #[cfg(feature = "regions")]
            streams: HostStreams::default(),
        }
    }

    /// Fires the timers that are due, and polls the tasks that are ready.
    pub(super) fn run(&self) {
        let now = self.clock.now().at;
        let due = {
            let timers = &mut self.state().timers;
            let later = timers.split_off(&(now, u64::MAX));
            std::mem::replace(timers, later)
        };
        due.into_values().for_each(Waker::wake);
        for _ in 0..POLLS_PER_ITERATION {
            let mut state = self.state();
            let Some(task) = state.ready.pop_front() else { return };
            state.count_poll(now);
            drop(state);
            task.is_ready.store(false, Relaxed);
            let Some(mut future) = lock(&task.future).take() else { continue };
            SIMULATED_TASK.set(Some(task.id));
            let polled = poll(&mut future, &Arc::clone(&task).into());
            SIMULATED_TASK.set(None);
            if polled.is_ready() {
                self.state().tasks.remove(&task.id);
            } else {
                *lock(&task.future) = Some(future);
            }
        }
    }

    /// Returns when [`run`](Self::run) next has work.
    pub(super) fn deadline(&self) -> Option<LocalTime> {
        let state = self.state();
        let timer = state.timers.first_key_value().map(|(key, _)| key.0);
        if state.ready.is_empty() { timer } else { Some(LocalTime::ZERO) }
    }

    /// Drops all tasks, and those that are spawned later.
    pub(super) fn stop(&self) {
        let stopped = State { is_stopped: true, ..State::default() };
        let state = std::mem::replace(&mut *self.state(), stopped);
        // Destructors may use the executor, so no lock is held while they run.
        for task in state.tasks.values() {
            let future = take(&mut *lock(&task.future));
            drop(future);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.queues.state)
    }

    fn next_id(&self) -> u64 {
        let mut state = self.state();
        state.last_id += 1;
        state.last_id
    }
}

/// Polls a future without the budget of a tokio runtime that the caller may be running in. That
/// runtime cannot renew the budget while the simulation runs.
pub(super) fn poll<F: Future + Unpin>(future: &mut F, waker: &Waker) -> Poll<F::Output> {
    pin!(unconstrained(future)).poll(&mut Context::from_waker(waker))
}

impl Scheduler for Executor {
    fn now(&self) -> Instant {
        *EPOCH + Duration::from_nanos(self.monotonic_nanos())
    }

    fn monotonic_nanos(&self) -> u64 {
        self.clock.now().at.as_nanos()
    }

    fn wall(&self) -> Duration {
        Duration::from_micros(self.clock.now().wall.as_micros())
    }

    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()> {
        let deadline = LocalTime::from_nanos(nanos(deadline.saturating_duration_since(*EPOCH)));
        let timer = Timer { key: (deadline, self.next_id()), queues: Arc::clone(&self.queues) };
        let (clock, now) = (Arc::clone(&self.clock), self.clock.now().at);
        if now >= deadline {
            self.state().count_poll(now);
        }
        Box::pin(std::future::poll_fn(move |context| {
            if clock.now().at >= deadline {
                return Poll::Ready(());
            }
            timer.register(context.waker());
            Poll::Pending
        }))
    }

    fn spawn(&self, future: BoxFuture<'static, ()>) {
        if self.state().is_stopped {
            return;
        }
        let (id, queues) = (self.next_id(), Arc::downgrade(&self.queues));
        let task =
            Arc::new(Task { id, future: Mutex::new(Some(future)), is_ready: false.into(), queues });
        self.state().tasks.insert(id, Arc::clone(&task));
        task.wake();
    }

    fn runs_tasks(&self) -> bool {
        self.is_started.load(Relaxed)
    }

    fn random(&self) -> u64 {
        lock(&self.rng).bits()
    }

    #[cfg(feature = "regions")]
    fn streams(&self) -> &dyn crate::runtime::streams::Streams {
        &self.streams
    }
}
