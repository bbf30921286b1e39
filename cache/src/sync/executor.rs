//! Dedicated threads for application ("foreign") code: value destructors, decoders and `tracing`
//! subscribers.
//!
//! Such code may panic, block, take a lock that the cache's caller holds, or call the cache itself.
//! It is therefore queued instead of run inline, and queueing takes no lock that it could hold.
//! Each kind of code has its own thread, so it can delay only itself.
//!
//! Callers are responsible for bounding the queues.

use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, fence};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam::queue::SegQueue;

use super::process::forks;
use super::worker::{Running, Worker};

type Job = Box<dyn FnOnce() + Send>;

/// The thread that runs the destructors of values.
pub(super) static DROPS: ForeignThread = ForeignThread::new("weft-drops");
/// The thread that runs the destructors of values that [`DROPS`] has no room for.
pub(super) static REJECTS: ForeignThread = ForeignThread::new("weft-rejects");
/// The thread that decodes values received from other peers.
pub static DECODES: ForeignThread = ForeignThread::new("weft-decodes");
/// The thread that emits `tracing` events.
pub static LOG: ForeignThread = ForeignThread::new("weft-tracing");

/// A process-wide thread that runs queued jobs one at a time.
pub struct ForeignThread {
    name: &'static str,
    /// One queue per fork depth. A child does not use its parent's queue, because those jobs are
    /// the parent's to run and the queue may have been copied mid-update. Deeper forks share the
    /// last queue.
    queues: [SegQueue<Job>; 8],
    worker: Worker,
    /// Whether the thread needs to be woken. Also `true` while there is no thread.
    asleep: AtomicBool,
    refused: AtomicBool,
    /// When the current job started.
    busy: Mutex<Option<Instant>>,
}

/// The locks of a [`ForeignThread`] that are held across a fork.
pub(super) struct ForkGuard {
    busy: MutexGuard<'static, Option<Instant>>,
    asleep: &'static AtomicBool,
    _worker: MutexGuard<'static, Option<Running>>,
}

impl ForeignThread {
    const fn new(name: &'static str) -> Self {
        Self {
            name,
            queues: [const { SegQueue::new() }; 8],
            worker: Worker::new(),
            asleep: AtomicBool::new(true),
            refused: AtomicBool::new(false),
            busy: Mutex::new(None),
        }
    }

    /// Queues a job without waiting for it. The first call also starts the thread.
    pub fn leave(&'static self, job: impl FnOnce() + Send + 'static) {
        self.queue().push(Box::new(job));
        fence(SeqCst); // pairs with the fence in `work`
        self.wake();
    }

    /// Starts the thread if necessary. Returns `false` if it cannot be started, or is the caller.
    pub(super) fn can_assist(&'static self) -> bool {
        self.wake();
        !self.is_refused() && thread::current().name() != Some(self.name)
    }

    /// Returns the number of queued jobs, excluding the running one.
    pub fn waiting(&self) -> usize {
        self.queue().len()
    }

    /// Returns how long the current job has been running.
    pub fn busy(&self) -> Duration {
        self.lock_busy().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Returns `true` if the operating system refused to start the thread.
    pub fn is_refused(&self) -> bool {
        self.refused.load(Relaxed)
    }

    /// Acquires the thread's locks. The caller must hold the result while it forks.
    pub(super) fn lock_for_fork(&'static self) -> ForkGuard {
        let _worker = self.worker.lock_for_fork();
        ForkGuard { busy: self.lock_busy(), asleep: &self.asleep, _worker }
    }

    fn wake(&'static self) {
        if self.asleep.load(Relaxed) && self.asleep.swap(false, Relaxed) {
            let refused = self.worker.wake(self.name, || self.work()).is_err();
            self.refused.store(refused, Relaxed);
            if refused {
                self.asleep.store(true, Relaxed); // retry on the next job
            }
        }
    }

    fn work(&self) {
        loop {
            while let Some(job) = self.queue().pop() {
                *self.lock_busy() = Some(Instant::now());
                // Jobs whose panics are counted catch them themselves.
                let _ = contain(job);
            }
            *self.lock_busy() = None;
            // Set the flag and then recheck the queue, whereas `leave` pushes a job and then checks
            // the flag. The two SeqCst fences guarantee that at least one side sees the other's
            // write.
            self.asleep.store(true, Relaxed);
            fence(SeqCst);
            if self.queue().is_empty() {
                thread::park();
            }
            self.asleep.store(false, Relaxed);
        }
    }

    fn queue(&self) -> &SegQueue<Job> {
        &self.queues[forks().min(self.queues.len() - 1)]
    }

    fn lock_busy(&self) -> MutexGuard<'_, Option<Instant>> {
        self.busy.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ForkGuard {
    /// Resets the state in a forked child, where the thread does not exist. The next job starts a
    /// new one.
    pub(super) fn reset_in_child(mut self) {
        *self.busy = None;
        self.asleep.store(true, Relaxed);
    }
}

/// Retries starting the threads that the operating system refused. Needed because callers may have
/// stopped queueing the jobs that would trigger a retry.
pub fn ask_again_for_threads() {
    [&DROPS, &DECODES, &LOG]
        .into_iter()
        .filter(|thread| thread.is_refused())
        .for_each(ForeignThread::wake);
}

/// The error returned when application code panicked.
#[derive(Clone, Copy, Debug)]
pub struct Panicked;

/// Runs application code and catches any panic.
///
/// # Errors
/// Returns `Panicked` if `run` panicked.
pub fn contain(run: impl FnOnce()) -> Result<(), Panicked> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| {
        // The panic payload is an application value too, so dropping it may panic.
        catch_unwind(AssertUnwindSafe(|| drop(panic))).unwrap_or_else(mem::forget);
        Panicked
    })
}
