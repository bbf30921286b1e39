//! Clients that write during faults, and the check that no acknowledged write was lost.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use weft_test_support::wait_until;

use super::{addr, connect, connect_to, query, run, wait_for_leader};
use crate::agents::{Agent, AgentSpec};
use crate::support::TIMEOUT;

/// The pause between a writer's commands. It keeps the data small however long a restart takes.
const PACE: Duration = Duration::from_millis(5);
/// Writes that each writer must complete between two faults.
pub(crate) const WRITES_PER_STEP: usize = 20;

/// Appends unique items to a list, whose length numbers the writes of all its writers.
pub(crate) struct Writer {
    list: &'static str,
    state: Arc<Mutex<State>>,
    is_stopped: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

#[derive(Default)]
struct State {
    /// Where to connect next. `None` while the writer's agent restarts.
    addr: Option<String>,
    /// Each acknowledged item, with the list length that its RPUSH returned.
    acknowledged: BTreeMap<String, usize>,
    /// Commands that failed, and may or may not have been executed.
    failed: usize,
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().expect("no writer has panicked")
}

impl Writer {
    /// Starts a writer on each agent. `list` names the list of the writer with an index.
    pub(crate) fn start_all(agents: &[Agent], list: fn(usize) -> &'static str) -> Vec<Self> {
        agents.iter().enumerate().map(|(id, agent)| Self::start(id, agent, list(id))).collect()
    }

    fn start(id: usize, agent: &Agent, list: &'static str) -> Self {
        let state = Arc::new(Mutex::new(State { addr: Some(addr(agent)), ..State::default() }));
        let is_stopped = Arc::new(AtomicBool::new(false));
        let (shared, stop) = (Arc::clone(&state), Arc::clone(&is_stopped));
        let thread = thread::spawn(move || {
            let mut connection = None;
            for number in (0_u64..).take_while(|_| !stop.load(Relaxed)) {
                thread::sleep(PACE);
                let url = lock(&shared).addr.as_ref().map(|addr| format!("redis://{addr}"));
                let Some(mut open) = connection.take().or_else(|| connect_to(&url?).ok()) else {
                    continue;
                };
                let item = format!("{id}-{number}");
                match query(&mut open, &format!("RPUSH {list} {item}")) {
                    Ok(len) => {
                        lock(&shared).acknowledged.insert(item, len);
                        connection = Some(open);
                    }
                    Err(_) => lock(&shared).failed += 1,
                }
            }
        });
        Self { list, state, is_stopped, thread }
    }

    /// Shuts down this writer's agent, and continues on its successor once that is ready.
    pub(crate) fn restart_agent(&self, old: Agent, spec: AgentSpec) -> Agent {
        // Another test's agent may get the old port, so the writer must not reconnect to it.
        lock(&self.state).addr = None;
        assert!(old.terminate(TIMEOUT).success());
        let new = Agent::start(spec);
        wait_until("the new agent is ready", TIMEOUT, || new.get("/readyz").is_ok());
        lock(&self.state).addr = Some(addr(&new));
        new
    }
}

pub(crate) fn wait_for_progress(writers: &[Writer]) {
    let count = |writer: &Writer| lock(&writer.state).acknowledged.len();
    let targets: Vec<_> = writers.iter().map(|writer| count(writer) + WRITES_PER_STEP).collect();
    for (writer, target) in writers.iter().zip(targets) {
        wait_until("the writer makes progress", TIMEOUT, || count(writer) >= target);
    }
}

/// Stops the writers, and checks that every agent has each acknowledged item once, at the position
/// that its reply gave.
pub(crate) fn assert_nothing_lost(writers: Vec<Writer>, agents: &[Agent]) {
    let mut lists = BTreeMap::<_, State>::new();
    for Writer { list, state, is_stopped, thread } in writers {
        is_stopped.store(true, Relaxed);
        thread.join().expect("the writer does not panic");
        let total = lists.entry(list).or_default();
        total.acknowledged.append(&mut lock(&state).acknowledged);
        total.failed += lock(&state).failed;
    }
    let leader = &agents[wait_for_leader(agents)];
    for (name, State { acknowledged, failed, .. }) in lists {
        let list = |agent| run::<Vec<String>>(&mut connect(agent), &format!("LRANGE {name} 0 -1"));
        wait_until("the agents converge", TIMEOUT, || {
            agents.iter().all(|a| list(a) == list(leader))
        });
        let log = list(leader);
        for (item, len) in &acknowledged {
            assert_eq!(log.get(len - 1), Some(item), "position {len} of {}", log.len());
        }
        assert!(log.len() <= acknowledged.len() + failed, "a write was executed twice");
    }
}
