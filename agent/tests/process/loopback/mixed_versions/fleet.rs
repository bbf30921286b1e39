//! A rolling upgrade and a rollback under writes.

use std::net::SocketAddr;

use weft_test_support::ports;

use super::{released, spec};
use crate::agents::{Agent, AgentSpec};
use crate::loopback::resp::writers::{Writer, assert_nothing_lost, wait_for_progress};
use crate::support::{WEFT, wait_for_agreement};

pub(super) const NAMES: [&str; 3] = ["a", "b", "c"];

/// Three sidecars that keep their addresses across restarts and have each other as seeds.
pub(super) struct Fleet<F> {
    addresses: [SocketAddr; 3],
    /// Adds the settings of the agent with this name.
    configure: F,
    pub(super) agents: Vec<Agent>,
}

impl<F: Fn(AgentSpec, &str) -> AgentSpec> Fleet<F> {
    pub(super) fn start_released(configure: F) -> Self {
        let addresses = NAMES.map(|_| ports::reserve());
        let mut fleet = Self { addresses, configure, agents: Vec::new() };
        fleet.agents =
            (0..NAMES.len()).map(|at| Agent::start(fleet.spec(&released(), at))).collect();
        wait_for_agreement(&fleet.agents);
        fleet
    }

    fn spec(&self, binary: &str, index: usize) -> AgentSpec {
        // On a busy machine, the `lan` profile could declare a live leader down, which loses
        // writes in any version.
        let sidecar = spec(binary, NAMES[index], &["--resp=127.0.0.1:0", "--failure-detector=wan"])
            .with("--bind", self.addresses[index])
            .with("--seed", self.addresses.map(|address| address.to_string()).join(","));
        (self.configure)(sidecar, NAMES[index])
    }

    /// Upgrades each agent and then rolls one back, while clients write through all of them.
    /// `settle` waits until the next agent may stop, and returns the index of the leader.
    pub(super) fn upgrade_and_roll_back(
        &mut self,
        list: fn(usize) -> &'static str,
        mut settle: impl FnMut(&[Agent]) -> usize,
    ) {
        let leader = settle(&self.agents);
        let writers = Writer::start_all(&self.agents, list);
        wait_for_progress(&writers);
        let mut restart = |index: usize, binary: &str| {
            let spec = self.spec(binary, index);
            let new = writers[index].restart_agent(self.agents.remove(index), spec);
            self.agents.insert(index, new);
            wait_for_agreement(&self.agents);
            let leader = settle(&self.agents);
            wait_for_progress(&writers);
            leader
        };
        // In this order, each version leads the other, and the released leader hands over to a
        // current one.
        restart((leader + 1) % NAMES.len(), WEFT);
        restart((leader + 2) % NAMES.len(), WEFT);
        let successor = restart(leader, WEFT);
        restart(successor, &released());
        assert_nothing_lost(writers, &self.agents);
    }
}
