//! The state machine that decides whether this agent may execute writes. It does no I/O.
//!
//! 1. An agent that has loaded its databases takes a rank above all that it knows. The live agent
//!    with the lowest rank leads, and member IDs break ties.
//! 2. The leader first runs a barrier: each agent promises to follow it, after finishing its own
//!    writes, and the promise arrives only after that agent's records. An agent that stays silent
//!    counts as partitioned.
//! 3. The leader repeats the barrier when an agent joins or returns, and after a pause.
//! 4. A leaving agent withdraws its rank, and a leaving leader waits for its successor.

use std::collections::BTreeMap;
use std::time::Duration;

use weft::extension::{After, MemberId};

use super::message::Message;

/// How long an agent may be silent before a barrier proceeds without it. One bad link must not stop
/// all writes.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// How often a barrier asks again, which tells an agent that disagrees from a silent one.
const PREPARE_INTERVAL: Duration = Duration::from_millis(500);

/// The agent's state that the election depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Conditions {
    pub(crate) own: MemberId,
    pub(crate) is_loaded: bool,
    /// Whether all own writes have their sequence numbers and the index reflects the replica.
    pub(crate) is_idle: bool,
    /// Whether a replica may lack values until anti-entropy has run.
    pub(crate) is_recovering: bool,
    /// Whether some members have not said yet if they are agents.
    pub(crate) is_discovering: bool,
}

/// Another live agent.
#[derive(Debug)]
struct Agent {
    name: String,
    /// `None` until its status arrives.
    rank: Option<Option<u64>>,
    /// When it last sent anything, or when the wait for it began.
    heard_at: Duration,
    /// The epoch for which it has asked this agent to promise.
    requested_epoch: Option<u64>,
    /// Whether it has promised in this agent's latest barrier.
    has_promised: bool,
    /// Whether it has announced that it leads.
    has_begun: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// This agent follows another, or none if no agent has a rank.
    Follower(Option<MemberId>),
    /// This agent runs a barrier. It last asked for promises at this time.
    Candidate(Option<Duration>),
    Leader,
}

#[derive(Debug)]
pub(crate) struct Election {
    agents: BTreeMap<MemberId, Agent>,
    rank: Option<u64>,
    role: Role,
    /// Numbers this agent's barriers.
    epoch: u64,
    is_leaving: bool,
    /// Messages to send. The engine empties it in every pass.
    pub(crate) outbox: Vec<(MemberId, Message, After)>,
    #[cfg(test)]
    pub(crate) bugs: super::InjectedBugs,
}

impl Election {
    pub(crate) fn new() -> Self {
        Self {
            agents: BTreeMap::new(),
            rank: None,
            role: Role::Follower(None),
            epoch: 0,
            is_leaving: false,
            outbox: Vec::new(),
            #[cfg(test)]
            bugs: super::InjectedBugs::default(),
        }
    }

    /// Returns whether this agent may execute writes.
    pub(crate) fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    /// Returns whether this agent leads, or will once its barrier is complete.
    pub(crate) const fn is_chosen(&self) -> bool {
        !matches!(self.role, Role::Follower(_))
    }

    /// Returns the other agent that this one forwards its writes to.
    pub(crate) const fn followed(&self) -> Option<MemberId> {
        if let Role::Follower(leader) = self.role { leader } else { None }
    }

    /// Returns the name of the followed agent, once it has completed its barrier.
    pub(crate) fn followed_name(&self) -> Option<&str> {
        let leader = self.agents.get(&self.followed()?)?;
        leader.has_begun.then_some(&leader.name)
    }

    /// Returns all other agents, including those that are loading or leaving.
    pub(crate) fn members(&self) -> impl Iterator<Item = MemberId> {
        self.agents.keys().copied()
    }

    /// Returns the other agents that have loaded their databases and are not leaving.
    pub(crate) fn ranked(&self) -> impl Iterator<Item = MemberId> {
        self.agents.iter().filter(|(_, agent)| agent.rank.flatten().is_some()).map(|(&id, _)| id)
    }

    /// Returns how many of those follow this agent.
    pub(crate) fn followers(&self) -> usize {
        self.ranked().filter(|id| self.agents[id].has_promised).count()
    }

    pub(crate) fn on_up(&mut self, member: MemberId, name: String, now: Duration) {
        let agent = Agent {
            name,
            rank: None,
            heard_at: now,
            requested_epoch: None,
            has_promised: false,
            has_begun: false,
        };
        self.agents.insert(member, agent);
        self.on_reset(member);
    }

    /// Handles a possible loss of messages. The agent may have followed another leader meanwhile.
    pub(crate) fn on_reset(&mut self, member: MemberId) {
        self.outbox.push((member, Message::Status { rank: self.rank }, After::Nothing));
        #[cfg(test)]
        if self.bugs.ignores_returns {
            return;
        }
        self.repeat_barrier();
    }

    pub(crate) fn on_down(&mut self, member: MemberId) {
        self.agents.remove(&member);
    }

    /// Handles a pause of this process, during which another agent may have led.
    pub(crate) fn on_pause(&mut self) {
        #[cfg(test)]
        if self.bugs.ignores_pauses {
            return;
        }
        self.repeat_barrier();
    }

    /// Handles any message from another agent.
    pub(crate) fn on_message(&mut self, from: MemberId, message: &Message, now: Duration) {
        let Some(agent) = self.agents.get_mut(&from) else { return };
        agent.heard_at = now;
        match *message {
            Message::Status { rank } => agent.rank = Some(rank),
            Message::Prepare { epoch } => {
                agent.requested_epoch = Some(epoch);
                self.outbox.push((from, Message::Wait { epoch }, After::Nothing));
            }
            Message::Begin => agent.has_begun = true,
            // The barrier had given up on this agent.
            Message::Wait { epoch } | Message::Promise { epoch }
                if epoch == self.epoch && self.role == Role::Leader && !agent.has_promised =>
            {
                self.repeat_barrier();
            }
            Message::Promise { epoch } if epoch == self.epoch => {
                (agent.has_promised, agent.has_begun) = (true, false);
            }
            _ => {}
        }
    }

    /// Withdraws this agent's rank.
    pub(crate) fn leave(&mut self) {
        self.is_leaving = true;
        self.set_rank(None);
        if self.is_chosen() {
            self.role = Role::Follower(None);
        }
    }

    /// Returns whether another agent leads, or there is none that could.
    pub(crate) fn has_successor(&self) -> bool {
        self.ranked().next().is_none() || self.followed_name().is_some()
    }

    /// Advances the election. Call it after delivering events, and when `conditions` change.
    pub(crate) fn step(&mut self, now: Duration, conditions: Conditions) {
        self.take_rank(now, conditions);
        let others = self.agents.iter().filter_map(|(&id, agent)| Some((agent.rank??, id)));
        let chosen = others.chain(self.rank.map(|rank| (rank, conditions.own))).min();
        match chosen.map(|(_, id)| id) {
            Some(id) if id == conditions.own => self.run_barrier(now, conditions),
            leader => {
                self.role = Role::Follower(leader);
                #[cfg(test)]
                let conditions = Conditions {
                    is_idle: conditions.is_idle || self.bugs.promises_early,
                    ..conditions
                };
                if let Some(leader) = leader.filter(|_| conditions.is_idle)
                    && let Some(agent) = self.agents.get_mut(&leader)
                    && let Some(epoch) = agent.requested_epoch.take()
                {
                    self.outbox.push((leader, Message::Promise { epoch }, After::AllWrites));
                }
            }
        }
    }

    fn take_rank(&mut self, now: Duration, conditions: Conditions) {
        if self.rank.is_some() || self.is_leaving {
            return;
        }
        #[cfg(test)]
        if self.bugs.ranks_while_loading {
            return self.set_rank(Some(0));
        }
        let is_known = |agent: &Agent| agent.rank.is_some() || now >= agent.heard_at + SILENCE_MAX;
        if conditions.is_loaded && !conditions.is_discovering && self.agents.values().all(is_known)
        {
            let highest = self.agents.values().filter_map(|agent| agent.rank?).max();
            self.set_rank(Some(highest.unwrap_or(0).saturating_add(1)));
        }
    }

    fn set_rank(&mut self, rank: Option<u64>) {
        self.rank = rank;
        let status = |&id: &MemberId| (id, Message::Status { rank }, After::Nothing);
        self.outbox.extend(self.agents.keys().map(status));
    }

    fn repeat_barrier(&mut self) {
        if self.is_chosen() {
            self.role = Role::Candidate(None);
        }
    }

    fn run_barrier(&mut self, now: Duration, conditions: Conditions) {
        let asked_at = match self.role {
            Role::Leader => return,
            Role::Candidate(asked_at) => asked_at,
            Role::Follower(_) => None,
        };
        if asked_at.is_none() {
            self.epoch += 1;
            for agent in self.agents.values_mut() {
                (agent.has_promised, agent.heard_at) = (false, now);
            }
        }
        if asked_at.is_none_or(|at| now >= at + PREPARE_INTERVAL) {
            self.role = Role::Candidate(Some(now));
            let pending = self.agents.iter().filter(|(_, agent)| !agent.has_promised);
            let prepare = |(&id, _)| (id, Message::Prepare { epoch: self.epoch }, After::Nothing);
            self.outbox.extend(pending.map(prepare));
        }
        let is_settled = |agent: &Agent| agent.has_promised || now >= agent.heard_at + SILENCE_MAX;
        let is_complete =
            conditions.is_idle && !conditions.is_recovering && self.agents.values().all(is_settled);
        #[cfg(test)]
        let is_complete = match self.bugs {
            bugs if bugs.ranks_while_loading => is_complete && conditions.is_loaded,
            bugs if bugs.waits_for_silent => {
                is_complete && self.agents.values().all(|agent| agent.has_promised)
            }
            bugs => is_complete || bugs.skips_barrier,
        };
        if is_complete {
            self.role = Role::Leader;
            self.outbox
                .extend(self.agents.keys().map(|&id| (id, Message::Begin, After::AllWrites)));
        }
    }
}
