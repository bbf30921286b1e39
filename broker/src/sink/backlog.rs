//! [`Backlog`]: the state machine, shared by the runner's tasks and its handles.

use std::pin::pin;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use weft::runtime::Runtime;

use super::machine::Machine;
use super::rules::Rules;

/// The machine's time at the start, which leaves room for changes that were made earlier.
const START: Duration = Duration::from_secs(365 * 24 * 3_600);

#[derive(Debug)]
pub(super) struct Backlog {
    machine: Mutex<Machine>,
    changed: Notify,
    runtime: Runtime,
    started_at: Instant,
}

impl Backlog {
    pub(super) fn new(rules: Rules, runtime: Runtime) -> Self {
        let machine = Mutex::new(Machine::new(rules, runtime.random()));
        Self { machine, changed: Notify::new(), started_at: runtime.now(), runtime }
    }

    /// Passes the machine and its time to a function that gives no task new work.
    pub(super) fn with<T>(&self, call: impl FnOnce(&mut Machine, Duration) -> T) -> T {
        let mut machine = self.machine.lock().unwrap_or_else(PoisonError::into_inner);
        call(&mut machine, START + self.runtime.since(self.started_at))
    }

    /// Like [`with`](Self::with), but also wakes the waiting tasks.
    pub(super) fn update<T>(&self, call: impl FnOnce(&mut Machine, Duration) -> T) -> T {
        let result = self.with(call);
        self.changed.notify_waiters();
        result
    }

    /// Calls `poll` after each update until it succeeds. Its error can give a time to try again.
    pub(super) async fn wait<T>(
        &self,
        mut poll: impl FnMut(&mut Machine, Duration) -> Result<T, Option<Duration>>,
    ) -> T {
        loop {
            if self.with(Machine::handle_timeout) {
                self.changed.notify_waiters();
            }
            let changed = pin!(self.changed.notified());
            match self.with(&mut poll) {
                Ok(value) => return value,
                Err(None) => changed.await,
                Err(Some(at)) => {
                    let deadline = self.started_at + at.saturating_sub(START);
                    // Both outcomes lead to another call.
                    let _ = self.runtime.timeout_at(deadline, changed).await;
                }
            }
        }
    }

    pub(super) async fn wait_until(&self, condition: impl Fn(&Machine) -> bool) {
        self.wait(move |machine, _| condition(machine).then_some(()).ok_or(None)).await;
    }
}
