//! Acknowledged writes survive the loss of the leader and a rolling restart.

use super::writers::{WRITES_PER_STEP, Writer, assert_nothing_lost, wait_for_progress};
use super::{connect, resp_agent, run, start_all, wait_for_leader};

#[test]
fn resp_writes_through_followers_survive_a_killed_leader() {
    let mut agents = start_all(["a", "b", "c"].map(resp_agent));
    let leader = agents.remove(wait_for_leader(&agents));
    let writers = Writer::start_all(&agents, |_| "log");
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
    let writers = Writer::start_all(&agents, |_| "log");
    for (index, writer) in writers.iter().enumerate() {
        wait_for_progress(&writers);
        let old = agents.remove(index);
        let spec = old.spec().clone().with("--seed", agents[0].mesh());
        agents.insert(index, writer.restart_agent(old, spec));
    }
    wait_for_progress(&writers);
    assert_nothing_lost(writers, &agents);
}
