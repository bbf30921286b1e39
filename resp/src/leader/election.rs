//! The state machine that decides whether this agent may execute writes. It does no I/O.
//!
//! 1. An agent that has loaded its databases takes a rank above all that it knows. The live agent
//!    with the lowest rank leads, and member IDs break ties.
//! 2. The leader first runs a barrier: each agent promises to follow it, after finishing its own
//!    writes, and the promise arrives only after that agent's records. An agent that stays silent
//!    counts as partitioned.
//! 3. The leader repeats the barrier when an agent joins or returns, and after a pause.
//! 4. An agent that returns from an outage moves behind the others, so its successor keeps leading.
//! 5. A leaving agent withdraws its rank, and a leaving leader waits for its successor.

use std::collections::BTreeMap;
use std::time::Duration;

use weft::extension::{After, MemberId};

use super::message::Message;
use super::missing::{FLAP_MAX, Missing};
use crate::bugs::Bug;

/// How long an agent may be silent before a barrier proceeds without it. One bad link must not stop
/// all writes.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// How often a barrier asks again, which tells an agent that disagrees from a silent one.
const PREPARE_INTERVAL: Duration = Duration::from_millis(500);
/// How long a follower's promise waits for anti-entropy, which may find deletions that the leader
/// has missed.
const PROMISE_DELAY_MAX: Duration = Duration::from_secs(2);
/// How far an agent moves behind the highest rank that it knows. It exceeds the number of agents
/// that can have joined without its knowledge.
const RANK_PENALTY: u64 = 1 << 16;

/// The agent's state that the election depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Conditions {
    pub(crate) own: MemberId,
    pub(crate) is_loaded: bool,
    /// Whether all own writes have their sequence numbers and the index reflects the replica.
    pub(crate) is_idle: bool,
    /// Since when a replica may lack values until anti-entropy has run.
    pub(crate) recovering_since: Option<Duration>,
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
    /// Whether it has responded to this agent's latest barrier, and whether it has promised.
    has_responded: bool,
    has_promised: bool,
    /// Whether it acknowledges messages.
    is_reachable: bool,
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
    missing: Missing,
    rank: Option<u64>,
    role: Role,
    /// When this agent stopped executing, if no other can have led its followers since.
    interrupted_at: Option<Duration>,
    /// Numbers this agent's barriers.
    epoch: u64,
    is_leaving: bool,
    /// Messages to send. The engine empties it in every pass.
    pub(crate) outbox: Vec<(MemberId, Message, After)>,
    pub(crate) bug: Option<Bug>,
}

impl Election {
    pub(crate) fn new() -> Self {
        Self {
            agents: BTreeMap::new(),
            missing: Missing::default(),
            rank: None,
            role: Role::Follower(None),
            interrupted_at: None,
            epoch: 0,
            is_leaving: false,
            outbox: Vec::new(),
            bug: None,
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
        self.present().filter(|agent| agent.has_promised).count()
    }

    /// Like [`followers`](Self::followers), but a follower assumes that its leader reaches as many
    /// agents as it does.
    pub(crate) fn expected_followers(&self) -> usize {
        if self.is_chosen() { self.followers() } else { self.present().count() }
    }

    /// Returns the ranked agents that acknowledge messages.
    fn present(&self) -> impl Iterator<Item = &Agent> {
        self.agents.values().filter(|agent| agent.is_reachable && agent.rank.flatten().is_some())
    }

    pub(crate) fn is_reachable(&self, member: MemberId) -> bool {
        self.agents.get(&member).is_some_and(|agent| agent.is_reachable)
    }

    pub(crate) fn name_of(&self, member: MemberId) -> Option<&str> {
        Some(&self.agents.get(&member)?.name)
    }

    /// Returns whether an agent with this name has fallen silent without leaving.
    pub(crate) fn is_missing(&self, name: &str) -> bool {
        self.missing.has_name(name)
    }

    /// Returns how long a write on another agent may remain unknown to this one.
    pub(crate) fn uncertainty(&self) -> Duration {
        if Bug::ReclaimsWhilePartitioned.is(self.bug) {
            return Duration::ZERO;
        }
        self.missing.wait(self.present().count() + 1)
    }

    /// Notes that a database has changed.
    pub(crate) const fn on_write(&mut self) {
        self.missing.has_written = true;
    }

    /// Records which agents have stopped acknowledging messages. Call it after delivering events.
    pub(crate) fn set_unreachable(&mut self, members: &[MemberId], now: Duration) {
        for (id, agent) in &mut self.agents {
            agent.is_reachable = !members.contains(id);
            if !agent.is_reachable && agent.rank.flatten().is_some() {
                self.missing.add(&agent.name, *id, now.saturating_sub(FLAP_MAX));
            }
        }
    }

    pub(crate) fn on_up(&mut self, member: MemberId, name: String, now: Duration) {
        let agent = Agent {
            name,
            rank: None,
            heard_at: now,
            requested_epoch: None,
            has_responded: false,
            has_promised: false,
            is_reachable: true,
            has_begun: false,
        };
        self.agents.insert(member, agent);
        self.on_reset(member, now);
    }

    /// Handles a possible loss of messages. The agent may have followed another leader meanwhile.
    pub(crate) fn on_reset(&mut self, member: MemberId, now: Duration) {
        let is_back = self.name_of(member).is_some_and(|name| self.missing.has(name, member));
        let others = self.present().filter(|agent| !self.missing.has_name(&agent.name)).count();
        if is_back && self.missing.outweighs(others + 1, now) {
            self.step_back();
        }
        self.agents.entry(member).and_modify(|agent| agent.has_promised = false);
        self.outbox.push((member, Message::Status { rank: self.rank }, After::Nothing));
        if !Bug::IgnoresReturns.is(self.bug) {
            self.repeat_barrier(now);
        }
    }

    pub(crate) fn on_down(&mut self, member: MemberId, now: Duration) {
        if let Some(agent) = self.agents.remove(&member).filter(|it| it.rank.flatten().is_some()) {
            self.missing.add(&agent.name, member, now);
        }
    }

    /// Moves behind all other agents, because they may have writes that this one must copy first.
    pub(crate) fn step_back(&mut self) {
        if Bug::KeepsRank.is(self.bug) || Bug::IgnoresPauses.is(self.bug) {
            return;
        }
        let Some(own) = self.rank else { return };
        let highest = self.agents.values().filter_map(|agent| agent.rank?).fold(own, u64::max);
        self.set_rank(Some(highest.saturating_add(RANK_PENALTY)));
        self.on_pause();
    }

    /// Handles a pause of this process, during which another agent may have led.
    pub(crate) fn on_pause(&mut self) {
        if Bug::IgnoresPauses.is(self.bug) {
            return;
        }
        self.repeat_barrier(Duration::ZERO);
        self.interrupted_at = None;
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
            // The barrier had taken this agent for partitioned.
            Message::Wait { epoch }
                if epoch == self.epoch && self.role == Role::Leader && !agent.has_responded =>
            {
                self.repeat_barrier(now);
            }
            Message::Wait { epoch } if epoch == self.epoch => agent.has_responded = true,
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
        self.review_missing(now, conditions);
        self.take_rank(now, conditions);
        let others = self.agents.iter().filter_map(|(&id, agent)| Some((agent.rank??, id)));
        let chosen = others.chain(self.rank.map(|rank| (rank, conditions.own))).min();
        match chosen.map(|(_, id)| id) {
            Some(id) if id == conditions.own => self.run_barrier(now, conditions),
            leader => {
                (self.role, self.interrupted_at) = (Role::Follower(leader), None);
                let is_idle = conditions.is_idle || Bug::PromisesEarly.is(self.bug);
                let is_copying = conditions.is_loaded
                    && conditions.recovering_since.is_some_and(|at| now < at + PROMISE_DELAY_MAX);
                if let Some(leader) = leader.filter(|_| is_idle && !is_copying)
                    && let Some(agent) = self.agents.get_mut(&leader)
                    && let Some(epoch) = agent.requested_epoch.take()
                {
                    self.outbox.push((leader, Message::Promise { epoch }, After::AllWrites));
                }
            }
        }
    }

    /// Forgets the missing agents whose writes have arrived, or that are gone for good.
    fn review_missing(&mut self, now: Duration, conditions: Conditions) {
        if self.missing.is_empty() {
            return;
        }
        let is_follower = !self.is_chosen();
        for agent in self.agents.values().filter(|_| conditions.recovering_since.is_none()) {
            if agent.is_reachable && (agent.has_promised || is_follower && agent.rank.is_some()) {
                self.missing.remove(&agent.name);
            }
        }
        self.missing.expire(self.present().count() + 1, now);
    }

    fn take_rank(&mut self, now: Duration, conditions: Conditions) {
        if self.rank.is_some() && !conditions.is_loaded && !Bug::RanksWhileLoading.is(self.bug) {
            // It has begun to refuse service, and as the leader would stop all writes.
            self.set_rank(None);
        }
        if self.rank.is_some() || self.is_leaving {
            return;
        }
        if Bug::RanksWhileLoading.is(self.bug) {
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

    fn repeat_barrier(&mut self, now: Duration) {
        if self.is_leader() {
            self.interrupted_at = Some(now);
        }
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
                (agent.has_responded, agent.has_promised, agent.heard_at) = (false, false, now);
            }
        }
        if asked_at.is_none_or(|at| now >= at + PREPARE_INTERVAL) {
            self.role = Role::Candidate(Some(now));
            let pending = self.agents.iter().filter(|(_, agent)| !agent.has_promised);
            let prepare = |(&id, _)| (id, Message::Prepare { epoch: self.epoch }, After::Nothing);
            self.outbox.extend(pending.map(prepare));
        }
        let is_settled = |agent: &Agent| agent.has_promised || now >= agent.heard_at + SILENCE_MAX;
        // A leader already has the writes of its followers. It stops them only briefly for those of
        // an agent that returns, as if the partition had lasted longer.
        let is_overdue = |since| self.interrupted_at.is_some() && now >= since + SILENCE_MAX;
        let is_complete = conditions.is_idle
            && (self.interrupted_at.is_some_and(is_overdue)
                || conditions.recovering_since.is_none_or(is_overdue)
                    && self.agents.values().all(is_settled));
        let is_held_up = Bug::RanksWhileLoading.is(self.bug) && !conditions.is_loaded
            || Bug::WaitsForSilent.is(self.bug) && self.agents.values().any(|it| !it.has_promised);
        if is_complete && !is_held_up || Bug::SkipsBarrier.is(self.bug) {
            self.role = Role::Leader;
            self.outbox
                .extend(self.agents.keys().map(|&id| (id, Message::Begin, After::AllWrites)));
        }
    }
}
