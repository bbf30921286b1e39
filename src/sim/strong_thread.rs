//! The simulated counterpart of the strong-mode thread, which drives the production [`Service`].

use std::sync::{Arc, Mutex};
use std::task::Waker;

use tokio::sync::watch;
use weft_proto::time::{Instant, Now};

use super::clock::SharedClock;
use super::disk::Disk;
use super::links::nanos;
use super::wake_flag::{WakeFlag, lock};
use crate::strong::{Launcher, Service};

/// More passes than this at one instant mean that a real thread would spin.
const PASSES_PER_INSTANT_MAX: u32 = 100_000;

pub(super) struct StrongThread {
    /// `None` once the thread has ended.
    pub(super) service: Option<Service>,
    /// Dropped when the thread ends.
    running: Option<watch::Sender<bool>>,
    /// The host's disk, which a voter owns while its process runs.
    pub(super) disk: Option<Disk>,
    woken: Arc<WakeFlag>,
    /// The service's deadline as of its last pass.
    due: Option<Instant>,
    /// The true time of the last pass, and the number of passes at that time.
    passes: (u64, u32),
}

/// Receives the thread that a mesh starts.
#[derive(Default)]
pub(super) struct Launched(Arc<Mutex<Option<Box<StrongThread>>>>);

impl Launched {
    /// Returns a launcher that passes its thread here, and then wakes the process.
    pub(super) fn launcher(&self, process: Waker) -> Launcher {
        let ((woken, waker), slot) = (WakeFlag::new(), Arc::clone(&self.0));
        let launch = move |service, running| {
            let (service, running, woken) = (Some(service), Some(running), Arc::clone(&woken));
            let thread =
                StrongThread { service, running, disk: None, woken, due: None, passes: (0, 0) };
            *lock(&slot) = Some(Box::new(thread));
            process.wake_by_ref();
        };
        Launcher { waker, launch: Box::new(launch) }
    }

    pub(super) fn take(&self) -> Option<Box<StrongThread>> {
        lock(&self.0).take()
    }
}

impl StrongThread {
    pub(super) fn is_woken(&self) -> bool {
        self.service.is_some() && self.woken.is_set()
    }

    pub(super) fn leave(&mut self) {
        self.service.iter_mut().for_each(Service::leave);
        self.due = Some(Instant::ZERO);
    }

    /// Runs one pass of the service, if the real thread would be awake. Returns whether the thread
    /// has just ended, so that the peer can go on to leave the mesh.
    pub(super) fn step(&mut self, now: Now, true_now: u64) -> bool {
        let Some(service) = &mut self.service else { return false };
        if let Some(result) = self.disk.as_mut().and_then(|disk| disk.poll_written(true_now)) {
            service.handle_written(result);
        } else if !self.woken.is_set() && self.due.is_none_or(|due| now.at < due) {
            return false;
        }
        self.passes = (true_now, if self.passes.0 == true_now { self.passes.1 + 1 } else { 1 });
        assert!(self.passes.1 <= PASSES_PER_INSTANT_MAX, "the strong-mode thread never sleeps");
        self.woken.clear();
        service.step(now.wall.as_micros());
        if let Some(write) = service.take_write() {
            self.disk.as_mut().expect("only a voter writes").begin_write(write, true_now);
        }
        self.due = service.deadline().map(|due| Instant::from_nanos(nanos(due)));
        self.service
            .take_if(|service| service.has_left())
            .and_then(|_| self.running.take())
            .is_some()
    }

    /// Returns the true time of the next pass, unless the thread is woken earlier.
    pub(super) fn deadline(&self, clock: &SharedClock) -> Option<u64> {
        self.service.as_ref()?;
        let due = self.due.map(|due| clock.true_time_of(due));
        due.into_iter().chain(self.disk.as_ref().and_then(Disk::deadline)).min()
    }
}
