//! The agents that have fallen silent without leaving. They may still be serving clients.

use std::collections::BTreeMap;
use std::time::Duration;

use weft::extension::MemberId;

/// How long a majority of the agents reckons with a missing one.
pub(crate) const MAJORITY_WAIT: Duration = Duration::from_secs(60 * 60);
/// How long any agent does.
pub(crate) const MINORITY_WAIT: Duration = Duration::from_secs(24 * 60 * 60);
/// When a partition heals, rumours from the other side can briefly take healthy agents down. An
/// agent that has been missing for less than this is on this side.
pub(super) const FLAP_MAX: Duration = Duration::from_millis(500);
/// The most agents that are remembered. Further ones would not change any decision.
const AGENTS_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct Missing {
    /// Each agent's ID and when it fell silent, by name.
    agents: BTreeMap<String, (MemberId, Duration)>,
    /// Whether a database has changed since the first of them did.
    pub(super) has_written: bool,
}

impl Missing {
    pub(super) fn add(&mut self, name: &str, member: MemberId, now: Duration) {
        self.has_written &= !self.agents.is_empty();
        if self.agents.len() < AGENTS_MAX && !self.has(name, member) {
            self.agents.insert(name.to_owned(), (member, now));
        }
    }

    /// Forgets an agent, because it or a successor with its name is present.
    pub(super) fn remove(&mut self, name: &str) {
        self.agents.remove(name);
    }

    pub(super) fn has(&self, name: &str, member: MemberId) -> bool {
        self.agents.get(name).is_some_and(|&(id, _)| id == member)
    }

    pub(super) fn has_name(&self, name: &str) -> bool {
        self.agents.contains_key(name)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.agents.is_empty()
    }

    /// Returns how long to reckon with the missing agents, given the number of those `present`.
    pub(super) fn wait(&self, present: usize) -> Duration {
        match self.agents.len() {
            0 => Duration::ZERO,
            missing if missing < present => MAJORITY_WAIT,
            _ => MINORITY_WAIT,
        }
    }

    /// Forgets the agents that have been missing for that long.
    pub(super) fn expire(&mut self, present: usize, now: Duration) {
        let wait = self.wait(present);
        self.agents.retain(|_, &mut (_, since)| now < since + wait);
    }

    /// Returns whether the other side of a partition should keep its leader: it is larger, or as
    /// large and the only one that can have written. `others` is the number of agents that are not
    /// missing, including this one.
    pub(super) fn outweighs(&self, others: usize, now: Duration) -> bool {
        let far = self.agents.values().filter(|&&(_, since)| now >= since + FLAP_MAX).count();
        far + usize::from(!self.has_written) > others + (self.agents.len() - far)
    }
}
