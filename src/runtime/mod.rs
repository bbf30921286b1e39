//! Time and tasks for services that run on a mesh.
//!
//! Gateways, sinks and loaders take their clock, timers and tasks from [`Mesh::runtime`]. That is
//! tokio in production and virtual time in the simulator, so the same code runs in both. Write your
//! own services in this way if you want to simulate their timers too.
//!
//! [`Mesh::runtime`]: crate::Mesh::runtime
//!
//! # Examples
//!
//! ```
//! use std::time::Duration;
//!
//! async fn expire_prices_hourly(mesh: weft::Mesh) {
//!     while mesh.invalidate_all("prices").await.is_ok() {
//!         mesh.runtime().sleep(Duration::from_secs(3_600)).await;
//!     }
//! }
//! ```

mod identity;
#[cfg(feature = "regions")]
pub(crate) mod streams;
mod task;

use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant, UNIX_EPOCH};
use std::{fmt, io, thread};

use futures_util::future::{BoxFuture, Either, select};
use tokio::runtime::Handle;
use tokio::task::unconstrained;
use weft_cache::BootTime;
use weft_proto::time::{Now, Wall};

#[cfg(feature = "sim")]
pub(crate) use self::identity::SIMULATED_TASK;
pub(crate) use self::identity::current_task;
pub use self::task::Task;
pub(crate) use self::task::{AbortHandle, TaskSet};

/// Longer waits are shortened to this, so that adding one to the time cannot overflow.
const WAIT_MAX: Duration = Duration::from_secs(30 * 365 * 24 * 60 * 60);

/// The source of time, tasks, randomness and connections for one peer.
pub(crate) trait Scheduler: Send + Sync {
    fn now(&self) -> Instant;

    /// Reads the clock of views and watch events.
    fn monotonic_nanos(&self) -> u64;

    /// Returns the time since the Unix epoch.
    fn wall(&self) -> Duration;

    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()>;

    fn spawn(&self, task: BoxFuture<'static, ()>);

    fn random(&self) -> u64;

    /// Returns `true` if it runs tasks without tokio.
    fn runs_tasks(&self) -> bool {
        false
    }

    #[cfg(feature = "regions")]
    fn streams(&self) -> &dyn streams::Streams;
}

/// Spawns on the given tokio runtime, or else on the caller's.
struct Tokio(Option<Handle>);

impl Scheduler for Tokio {
    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }

    fn monotonic_nanos(&self) -> u64 {
        crate::net::monotonic_nanos()
    }

    fn wall(&self) -> Duration {
        wall_clock()
    }

    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep_until(deadline.into()))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.0.clone().unwrap_or_else(Handle::current).spawn(task);
    }

    fn random(&self) -> u64 {
        RandomState::new().build_hasher().finish()
    }

    #[cfg(feature = "regions")]
    fn streams(&self) -> &dyn streams::Streams {
        &streams::Tcp
    }
}

/// Returns the system's time since the Unix epoch.
pub(crate) fn wall_clock() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// Reads the system's monotonic and wall clocks.
pub(crate) fn now() -> Now {
    let wall = wall_clock();
    Now {
        // Cache reads use the same clock. It advances during suspend, so the ages reported to other
        // peers are never too low.
        at: weft_proto::time::Instant::from_nanos(BootTime::now().as_nanos()),
        wall: Wall::from_micros(u64::try_from(wall.as_micros()).unwrap_or(u64::MAX)),
    }
}

/// A handle to a peer's clock, timers and tasks. See the [module documentation](self).
///
/// Outside the simulator, timers and tasks use the caller's tokio runtime, and panic without one.
#[derive(Clone)]
pub struct Runtime {
    scheduler: Arc<dyn Scheduler>,
    is_simulated: bool,
}

/// The error of a future that did not complete in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("timed out")]
#[non_exhaustive]
pub struct Elapsed;

impl From<Elapsed> for io::Error {
    fn from(_: Elapsed) -> Self {
        io::ErrorKind::TimedOut.into()
    }
}

impl Runtime {
    /// Returns a runtime that spawns on `handle`, or else on the tokio runtime of each caller.
    pub(crate) fn tokio(handle: Option<Handle>) -> Self {
        Self { scheduler: Arc::new(Tokio(handle)), is_simulated: false }
    }

    #[cfg(feature = "sim")]
    pub(crate) fn simulated(scheduler: Arc<dyn Scheduler>) -> Self {
        Self { scheduler, is_simulated: true }
    }

    /// Returns a handle that can later spawn from any thread, or `None` if that needs a tokio
    /// runtime and the caller is in none.
    pub(crate) fn current(&self) -> Option<Self> {
        if self.scheduler.runs_tasks() {
            return Some(self.clone());
        }
        Handle::try_current().ok().map(|handle| Self::tokio(Some(handle)))
    }

    /// Returns `true` in the simulator, where a service must start no thread and open no socket.
    #[must_use]
    pub const fn is_simulated(&self) -> bool {
        self.is_simulated
    }

    /// Reads the monotonic clock. Readings of different simulated peers are not comparable.
    #[must_use]
    pub fn now(&self) -> Instant {
        self.scheduler.now()
    }

    /// Returns the time since `earlier`. Use it in place of [`Instant::elapsed`].
    #[must_use]
    pub fn since(&self, earlier: Instant) -> Duration {
        self.now().saturating_duration_since(earlier)
    }

    pub(crate) fn monotonic_nanos(&self) -> u64 {
        self.scheduler.monotonic_nanos()
    }

    /// Reads the wall clock, as the time since the Unix epoch.
    #[must_use]
    pub fn wall(&self) -> Duration {
        self.scheduler.wall()
    }

    /// Returns a random number, which follows from the seed in the simulator. It is not suitable
    /// for secrets.
    #[must_use]
    pub fn random(&self) -> u64 {
        self.scheduler.random()
    }

    /// Waits until `deadline`.
    pub async fn sleep_until(&self, deadline: Instant) {
        self.scheduler.sleep_until(deadline).await;
    }

    /// Waits for `duration`, counted from this call.
    pub fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        self.sleep_until(self.now() + duration.min(WAIT_MAX))
    }

    /// Runs `future` until `deadline`. It is polled at least once, and before the timer.
    ///
    /// # Errors
    ///
    /// Returns [`Elapsed`] if the deadline comes first.
    pub fn timeout_at<F: IntoFuture>(
        &self,
        deadline: Instant,
        future: F,
    ) -> impl Future<Output = Result<F::Output, Elapsed>> {
        let future = future.into_future();
        async move {
            // A future that always exhausts tokio's budget must not keep the timer from firing.
            match select(pin!(future), pin!(unconstrained(self.sleep_until(deadline)))).await {
                Either::Left((output, _)) => Ok(output),
                Either::Right(_) => Err(Elapsed),
            }
        }
    }

    /// Runs `future` for at most `limit`, counted from this call.
    ///
    /// # Errors
    ///
    /// Returns [`Elapsed`] if it takes longer.
    pub fn timeout<F: IntoFuture>(
        &self,
        limit: Duration,
        future: F,
    ) -> impl Future<Output = Result<F::Output, Elapsed>> {
        self.timeout_at(self.now() + limit.min(WAIT_MAX), future)
    }

    /// Runs `future` in the background. A simulated task ends with its process.
    pub fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Task<T> {
        let (task, run) = Task::new(future);
        self.scheduler.spawn(run);
        task
    }

    /// Lets other tasks and timers run.
    pub async fn yield_now(&self) {
        let mut has_yielded = false;
        std::future::poll_fn(|context| {
            if std::mem::replace(&mut has_yielded, true) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
    }

    /// Starts `work` on a new thread. The simulator runs it at once instead.
    pub(crate) fn run_blocking(
        &self,
        name: &str,
        work: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        if self.is_simulated {
            work();
            return Ok(());
        }
        thread::Builder::new().name(name.to_owned()).spawn(work).map(drop)
    }

    #[cfg(feature = "regions")]
    pub(crate) fn streams(&self) -> &dyn streams::Streams {
        self.scheduler.streams()
    }
}

impl fmt::Debug for Runtime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Runtime").field("is_simulated", &self.is_simulated).finish_non_exhaustive()
    }
}

/// Returns `true` if the calling thread is within a tokio runtime.
#[cfg(feature = "sim")]
pub(crate) fn is_within_tokio() -> bool {
    Handle::try_current().is_ok()
}
