//! Callers who wait until agents have applied a write: under loss, and when one of the agents is killed.
//!
//! The writer is a mesh of this process on the first host, and the agents are on the others. What an
//! answer says is held against what the agents say of themselves.

use std::thread::{self, JoinHandle};
use std::time::Duration;

use pollster::block_on;
use weft::{AckError, Acks, Mesh};
use weft_test_support::wait_until;

use super::measurement::{alive, mesh_on};
use super::{PORT, agent_on};
use crate::agents::Agent;
use crate::netns::Net;
use crate::support::{NAMESPACE, SOON, wait_for_convergence};

/// Callers who wait at the same time for one peer that is killed.
const CALLERS: usize = 50;
/// Far longer than it takes until all of them wait.
const PATIENCE: Duration = Duration::from_secs(8);

type Answer = Result<Acks, AckError>;

fn writer_among_agents(net: &Net) -> (Vec<Agent>, Mesh) {
    let (writer, seed) = (mesh_on(net, 0, None), net.hosts()[0].addr(PORT));
    let start = |host| Agent::start(agent_on(net, host).with("--seed", seed));
    let agents: Vec<Agent> = (1..net.hosts().len()).map(start).collect();
    wait_until_all_are_there(&agents, &writer);
    (agents, writer)
}

fn wait_until_all_are_there(agents: &[Agent], writer: &Mesh) {
    let everyone = agents.len() + 1;
    wait_until("all see each other", SOON, || {
        alive(writer) == everyone && agents.iter().all(|agent| agent.alive() == everyone)
    });
}

/// The agents' names, ascending.
fn names(net: &Net) -> Vec<String> {
    net.hosts()[1..].iter().map(|host| format!("host-{}", host.ip)).collect()
}

/// Who has confirmed, ascending.
fn confirmed(acks: &Acks) -> Vec<String> {
    let mut by: Vec<String> = acks.by.iter().map(|ack| ack.peer.clone()).collect();
    by.sort_unstable();
    by
}

/// Up to which record an agent has applied the writer's stream, as it says itself.
fn applied(agent: &Agent, writer: &Mesh) -> Option<u64> {
    let status = agent.status().expect("the agent answers");
    let mut streams = status["streams"].as_array()?.iter();
    streams.find(|stream| stream["peer"] == writer.name())?["applied"].as_u64()
}

#[test]
fn at_20_percent_loss_every_peer_that_is_said_to_have_applied_a_write_has() {
    /// At the same time: a record that arrives tells of those that were lost before it.
    const WRITES_AT_ONCE: usize = 8;
    const ROUNDS: usize = 50;
    let net = Net::new(5);
    let (agents, writer) = writer_among_agents(&net);
    let everyone = names(&net);
    net.drop_random(20);
    thread::scope(|scope| {
        for caller in 0..WRITES_AT_ONCE {
            let (agents, writer, everyone) = (&agents, &writer, &everyone);
            scope.spawn(move || {
                for round in 0..ROUNDS {
                    let write = writer.invalidate(NAMESPACE, format!("{caller}-{round}"));
                    let acks = block_on(write.acked(4).timeout(SOON));
                    let acks = acks.expect("four others are live");
                    for agent in agents {
                        let (applied, seq) = (applied(agent, writer), acks.seq);
                        assert!(applied >= Some(seq), "{applied:?} of {seq}: {}", agent.mesh());
                    }
                    assert_eq!(&confirmed(&acks), everyone);
                }
            });
        }
    });
    wait_for_convergence(&agents, (WRITES_AT_ONCE * ROUNDS) as u64, SOON);
}

/// Callers who each publish a key, and wait for so many peers to apply it.
fn callers(writer: &Mesh, peers: usize) -> Vec<JoinHandle<Answer>> {
    let call = |n: usize| {
        let writer = writer.clone();
        let write = move || {
            let write = writer.invalidate(NAMESPACE, n.to_le_bytes());
            block_on(write.acked(peers).timeout(PATIENCE))
        };
        thread::spawn(write)
    };
    (0..CALLERS).map(call).collect()
}

/// What they were told; none of them is left waiting.
fn answers(callers: Vec<JoinHandle<Answer>>) -> Vec<Answer> {
    wait_until("each caller has an answer", SOON, || callers.iter().all(JoinHandle::is_finished));
    callers.into_iter().map(|caller| caller.join().expect("it does not panic")).collect()
}

#[test]
fn callers_who_wait_for_a_killed_peer_are_told_and_those_who_need_fewer_have_their_answer() {
    let net = Net::new(5);
    let (mut agents, writer) = writer_among_agents(&net);
    let everyone = names(&net);
    let (killed, living) = everyone.split_last().expect("there are four");
    let victim = agents.pop().expect("there are four");
    // It confirms nothing from now on, so that all of them wait as it is killed.
    victim.pause();
    let for_all = callers(&writer, 4);
    wait_until("they wait", SOON, || writer.metrics().acks_waiting == CALLERS as u64);
    let spec = victim.kill();

    for answer in answers(callers(&writer, 3)) {
        assert_eq!(confirmed(&answer.expect("three others are live")), living);
    }
    for answer in answers(for_all) {
        let Err(AckError::Unconfirmed { acks, missing }) = &answer else { panic!("{answer:?}") };
        let missing: Vec<&String> = missing.iter().map(|missing| &missing.peer).collect();
        assert_eq!((confirmed(acks).as_slice(), missing), (living, vec![killed]));
    }

    agents.push(Agent::start(spec));
    wait_until_all_are_there(&agents, &writer);
    for answer in answers(callers(&writer, 4)) {
        assert_eq!(confirmed(&answer.expect("four others are live")), everyone);
    }
    wait_for_convergence(&agents, 3 * CALLERS as u64, SOON);
}
