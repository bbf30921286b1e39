//! Acknowledged writes survive the loss of the leader and a rolling restart.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use weft_test_support::wait_until;

use super::{addr, connect, connect_to, query, resp_agent, run, start_all, wait_for_leader};
use crate::agents::Agent;
use crate::support::TIMEOUT;

/// The pause between a writer's commands. It keeps the data small however long a restart takes.
const PACE: Duration = Duration::from_millis(5);
/// Writes that each writer must complete between two faults.
const WRITES_PER_STEP: usize = 20;

/// Appends unique items to one list, whose length numbers the writes of all writers.
struct Writer {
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
    fn start((id, agent): (usize, &Agent)) -> Self {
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
                match query(&mut open, &format!("RPUSH log {item}")) {
                    Ok(len) => {
                        lock(&shared).acknowledged.insert(item, len);
                        connection = Some(open);
                    }
                    Err(_) => lock(&shared).failed += 1,
                }
            }
        });
        Self { state, is_stopped, thread }
    }
}

fn wait_for_progress(writers: &[Writer]) {
    let count = |writer: &Writer| lock(&writer.state).acknowledged.len();
    for writer in writers {
        let target = count(writer) + WRITES_PER_STEP;
        wait_until("the writer makes progress", TIMEOUT, || count(writer) >= target);
    }
}

/// Stops the writers, and checks that every agent has each acknowledged item once, at the position
/// that its reply gave.
fn assert_nothing_lost(writers: Vec<Writer>, agents: &[Agent]) {
    let (mut acknowledged, mut failed) = (BTreeMap::new(), 0);
    for Writer { state, is_stopped, thread } in writers {
        is_stopped.store(true, Relaxed);
        thread.join().expect("the writer does not panic");
        acknowledged.append(&mut lock(&state).acknowledged);
        failed += lock(&state).failed;
    }
    let list = |agent| run::<Vec<String>>(&mut connect(agent), "LRANGE log 0 -1");
    let leader = &agents[wait_for_leader(agents)];
    wait_until("the agents converge", TIMEOUT, || agents.iter().all(|a| list(a) == list(leader)));
    let log = list(leader);
    for (item, len) in &acknowledged {
        assert_eq!(log.get(len - 1), Some(item), "position {len} of {}", log.len());
    }
    assert!(log.len() <= acknowledged.len() + failed, "a write was executed twice");
}

#[test]
fn resp_writes_through_followers_survive_a_killed_leader() {
    let mut agents = start_all(["a", "b", "c"].map(resp_agent));
    let leader = agents.remove(wait_for_leader(&agents));
    let writers: Vec<_> = agents.iter().enumerate().map(Writer::start).collect();
    wait_for_progress(&writers);
    leader.kill();
    for agent in &agents {
        assert!(run::<usize>(&mut connect(agent), "LLEN log") >= WRITES_PER_STEP, "reads continue");
    }
    wait_for_progress(&writers);
    assert_nothing_lost(writers, &agents);
    assert!(agents[0].metric("weft_resp_leader_changes_total").unwrap() >= 1.0);
}

#[test]
fn resp_rolling_restart_of_two_agents_loses_no_acknowledged_write() {
    restart_in_turn(&["a", "b"]);
}

#[test]
fn resp_rolling_restart_of_three_agents_loses_no_acknowledged_write() {
    restart_in_turn(&["a", "b", "c"]);
}

fn restart_in_turn(names: &[&str]) {
    let mut agents = start_all(names.iter().copied().map(resp_agent));
    // A restarted agent ranks last, so starting with the leader makes for several handovers.
    let leader = wait_for_leader(&agents);
    agents.rotate_left(leader);
    let writers: Vec<_> = agents.iter().enumerate().map(Writer::start).collect();
    for (index, writer) in writers.iter().enumerate() {
        wait_for_progress(&writers);
        let old = agents.remove(index);
        let spec = old.spec().clone().with("--seed", agents[0].mesh());
        // Another test's agent may get the old port, so the writer must not reconnect to it.
        lock(&writer.state).addr = None;
        assert!(old.terminate(TIMEOUT).success());
        let new = Agent::start(spec);
        wait_until("the new agent is ready", TIMEOUT, || new.get("/readyz").is_ok());
        lock(&writer.state).addr = Some(addr(&new));
        agents.insert(index, new);
    }
    wait_for_progress(&writers);
    assert_nothing_lost(writers, &agents);
}
