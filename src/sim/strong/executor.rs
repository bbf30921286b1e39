//! A deterministic executor that runs tasks in virtual time, between the simulation's events.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::sim::options::PeerAt;
use crate::sim::wake_flag::WakeFlag;
use crate::sim::world::Sim;

pub(super) struct Executor {
    sim: RefCell<Sim>,
    /// The sleeping tasks, by deadline and order of arrival.
    timers: RefCell<BTreeMap<(Duration, u64), Waker>>,
    last_timer: Cell<u64>,
    spawned: RefCell<Vec<Task>>,
}

struct Task {
    name: &'static str,
    /// The process with which the task pauses and dies.
    peer: Option<PeerAt>,
    future: Pin<Box<dyn Future<Output = ()>>>,
    woken: Arc<WakeFlag>,
    waker: Waker,
}

impl Executor {
    pub(super) fn new(sim: Sim) -> Self {
        Self {
            sim: RefCell::new(sim),
            timers: RefCell::default(),
            last_timer: Cell::new(0),
            spawned: RefCell::default(),
        }
    }

    pub(super) fn sim(&self) -> RefMut<'_, Sim> {
        self.sim.borrow_mut()
    }

    pub(super) fn now(&self) -> Duration {
        self.sim().now()
    }

    pub(super) fn spawn(
        &self,
        name: &'static str,
        peer: Option<PeerAt>,
        future: impl Future<Output = ()> + 'static,
    ) {
        let (woken, waker) = WakeFlag::new();
        self.spawned.borrow_mut().push(Task { name, peer, future: Box::pin(future), woken, waker });
    }

    /// Waits until `time` of true time has passed since this call.
    pub(super) fn sleep(&self, time: Duration) -> impl Future<Output = ()> {
        let key = (self.now() + time, self.last_timer.replace(self.last_timer.get() + 1));
        poll_fn(move |cx| {
            if self.now() >= key.0 {
                return Poll::Ready(());
            }
            self.timers.borrow_mut().insert(key, cx.waker().clone());
            Poll::Pending
        })
    }

    /// Runs until all tasks have ended or `deadline` has passed. Returns the unfinished tasks.
    pub(super) fn run(&self, deadline: Duration) -> Vec<String> {
        let mut tasks = Vec::new();
        loop {
            tasks.append(&mut self.spawned.borrow_mut());
            let mut has_polled = false;
            tasks.retain_mut(|task| !task.woken.is_set() || self.poll(task, &mut has_polled));
            if has_polled {
                self.sim().wake_publishers();
            } else if tasks.is_empty() || self.now() > deadline {
                let describe = |task: &Task| match task.peer {
                    Some(peer) => format!("{} on host {}", task.name, self.sim().host(peer)),
                    None => task.name.to_owned(),
                };
                return tasks.iter().map(describe).collect();
            } else {
                self.advance(deadline);
            }
        }
    }

    /// Polls a task unless its process is paused. Returns whether the task is unfinished.
    fn poll(&self, task: &mut Task, has_polled: &mut bool) -> bool {
        match task.peer {
            Some(peer) if !self.sim().is_alive(peer) => return false,
            Some(peer) if self.sim().is_paused(peer) => return true,
            _ => *has_polled = true,
        }
        task.woken.clear();
        task.future.as_mut().poll(&mut Context::from_waker(&task.waker)).is_pending()
    }

    /// Advances to the next event or timer.
    fn advance(&self, deadline: Duration) {
        let (mut sim, mut timers) = (self.sim(), self.timers.borrow_mut());
        match (timers.first_entry(), sim.next_at()) {
            (Some(timer), event) if event.is_none_or(|event| timer.key().0 < event) => {
                sim.run_to(timer.key().0);
                timer.remove().wake();
            }
            (_, Some(_)) => sim.step(),
            (_, None) => sim.run_to(deadline * 2),
        }
    }
}
