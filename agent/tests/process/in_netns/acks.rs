//! Acknowledged writes under packet loss and when a peer is killed.
//!
//! The writer is an in-process mesh on the first host, and agents run on the others.
//! Acknowledgements are checked against each agent's own status.

use std::thread::{self, JoinHandle};
use std::time::Duration;

use pollster::block_on;
use weft::Mesh;
use weft::invalidation::{AckError, Acks};
use weft_test_support::wait_until;

use super::measurement::{alive, mesh_on};
use super::{PORT, agent_on};
use crate::agents::Agent;
use crate::netns::Net;
use crate::support::{NAMESPACE, TIMEOUT, wait_for_convergence};

/// Number of concurrent callers that wait for the killed peer.
const CALLERS: usize = 50;
/// Far longer than it takes for all callers to start waiting.
const ACK_TIMEOUT: Duration = Duration::from_secs(8);

type AckResult = Result<Acks, AckError>;

fn writer_among_agents(net: &Net) -> (Vec<Agent>, Mesh) {
    let (writer, seed) = (mesh_on(net, 0, None), net.hosts()[0].addr(PORT));
    let start = |host| Agent::start(agent_on(net, host).with("--seed", seed));
    let agents: Vec<Agent> = (1..net.hosts().len()).map(start).collect();
    wait_for_members(&agents, &writer);
    (agents, writer)
}

fn wait_for_members(agents: &[Agent], writer: &Mesh) {
    let members = agents.len() + 1;
    wait_until("membership converges", TIMEOUT, || {
        alive(writer) == members && agents.iter().all(|agent| agent.alive() == members)
    });
}

/// Returns the agents' names, sorted.
fn names(net: &Net) -> Vec<String> {
    net.hosts()[1..].iter().map(|host| format!("host-{}", host.ip)).collect()
}

/// Returns the names of the peers that acknowledged, sorted.
fn acked_names(acks: &Acks) -> Vec<String> {
    let mut by: Vec<String> = acks.by.iter().map(|ack| ack.peer.clone()).collect();
    by.sort_unstable();
    by
}

/// Returns the agent's applied position in the writer's stream, according to its status.
fn applied(agent: &Agent, writer: &Mesh) -> Option<u64> {
    let status = agent.status().expect("fetch the status");
    let mut streams = status["streams"].as_array()?.iter();
    streams.find(|stream| stream["peer"] == writer.name())?["applied"].as_u64()
}

#[test]
#[ignore = "needs root"]
fn acks_are_truthful_at_20_percent_loss() {
    /// Writes overlap, so that a later record reveals the loss of earlier ones.
    const CONCURRENT_WRITES: usize = 8;
    const ROUNDS: usize = 50;
    let net = Net::new(5);
    let (agents, writer) = writer_among_agents(&net);
    let all_names = names(&net);
    net.drop_random(20);
    thread::scope(|scope| {
        for caller in 0..CONCURRENT_WRITES {
            let (agents, writer, all_names) = (&agents, &writer, &all_names);
            scope.spawn(move || {
                for round in 0..ROUNDS {
                    let write = writer.invalidate(NAMESPACE, format!("{caller}-{round}"));
                    let acks = block_on(write.acked(4).timeout(TIMEOUT));
                    let acks = acks.expect("four peers acknowledge");
                    for agent in agents {
                        let (applied, seq) = (applied(agent, writer), acks.seq);
                        assert!(applied >= Some(seq), "{applied:?} of {seq}: {}", agent.mesh());
                    }
                    assert_eq!(&acked_names(&acks), all_names);
                }
            });
        }
    });
    wait_for_convergence(&agents, (CONCURRENT_WRITES * ROUNDS) as u64, TIMEOUT);
}

/// Spawns callers that each invalidate a key and wait for `peers` acknowledgements.
fn spawn_callers(writer: &Mesh, peers: usize) -> Vec<JoinHandle<AckResult>> {
    let call = |n: usize| {
        let writer = writer.clone();
        let write = move || {
            let write = writer.invalidate(NAMESPACE, n.to_le_bytes());
            block_on(write.acked(peers).timeout(ACK_TIMEOUT))
        };
        thread::spawn(write)
    };
    (0..CALLERS).map(call).collect()
}

/// Collects the callers' results, and asserts that none of them hangs.
fn join_callers(callers: Vec<JoinHandle<AckResult>>) -> Vec<AckResult> {
    wait_until("all callers return", TIMEOUT, || callers.iter().all(JoinHandle::is_finished));
    callers.into_iter().map(|caller| caller.join().expect("caller does not panic")).collect()
}

#[test]
#[ignore = "needs root"]
fn killed_peer_fails_only_the_callers_that_need_its_ack() {
    let net = Net::new(5);
    let (mut agents, writer) = writer_among_agents(&net);
    let all_names = names(&net);
    let (killed, survivors) = all_names.split_last().expect("four agents");
    let victim = agents.pop().expect("four agents");
    // Pause it first, so that all callers are still waiting when it is killed.
    victim.pause();
    let for_all = spawn_callers(&writer, 4);
    wait_until("all callers are waiting", TIMEOUT, || {
        writer.metrics().acks_waiting == CALLERS as u64
    });
    let spec = victim.kill();

    for result in join_callers(spawn_callers(&writer, 3)) {
        assert_eq!(acked_names(&result.expect("three peers acknowledge")), survivors);
    }
    for result in join_callers(for_all) {
        let Err(AckError::Unconfirmed { acks, missing }) = &result else { panic!("{result:?}") };
        let missing: Vec<&String> = missing.iter().map(|missing| &missing.peer).collect();
        assert_eq!((acked_names(acks).as_slice(), missing), (survivors, vec![killed]));
    }

    agents.push(Agent::start(spec));
    wait_for_members(&agents, &writer);
    for result in join_callers(spawn_callers(&writer, 4)) {
        assert_eq!(acked_names(&result.expect("four peers acknowledge")), all_names);
    }
    wait_for_convergence(&agents, 3 * CALLERS as u64, TIMEOUT);
}
