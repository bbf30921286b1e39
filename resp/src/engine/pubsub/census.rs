//! Tells every agent how many subscribers the others have.
//!
//! An agent sends each other one the counts that have changed, one message at a time. A client gets
//! the confirmation of its subscription once all have acknowledged it, so any later `PUBLISH` or
//! `PUBSUB` counts it. An agent that answers late is not waited for.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::rc::Rc;
use std::time::Duration;

use weft::extension::{After, MemberId};

use super::SORTS;
use crate::bugs::Bug;
use crate::engine::Engine;
use crate::engine::client::ClientId;
use crate::leader::{Message, SubscriberCount};

const WAIT_MAX: Duration = Duration::from_millis(200);
/// A message ends after this many bytes of names, or this many names.
const MESSAGE_BYTES: usize = 256 << 10;
const MESSAGE_LEN_MAX: usize = 4_096;
/// Beyond this many bytes of changes, an agent gets all counts afresh instead.
const CHANGED_BYTES_MAX: usize = 4 << 20;
const OVERHEAD_BYTES: usize = 48;

/// A sort of subscription, and a name.
type Subject = (usize, Rc<[u8]>);

#[derive(Debug, Default)]
pub(super) struct Census {
    /// The sum of the other agents' counts, by sort and name.
    pub(super) totals: [BTreeMap<Rc<[u8]>, usize>; SORTS],
    agents: BTreeMap<MemberId, Agent>,
    /// The number of local changes so far.
    version: u64,
    /// The clients whose output waits, each with its last change and the time of its first.
    waiting: BTreeMap<ClientId, (u64, Duration)>,
}

#[derive(Debug, Default)]
struct Agent {
    /// Its own subscribers, which its buffer limit bounds.
    counts: BTreeMap<Subject, u32>,
    /// Whether it knows all local counts but the `changed` ones.
    has_baseline: bool,
    changed: BTreeSet<Subject>,
    changed_bytes: usize,
    /// The version that it has acknowledged.
    version: u64,
    /// The version that the unacknowledged message completes, and when it was sent.
    in_flight: Option<(u64, Duration)>,
}

impl Census {
    pub(super) fn note_change(&mut self, sort: usize, name: &Rc<[u8]>) {
        self.version += 1;
        for agent in self.agents.values_mut().filter(|agent| agent.has_baseline) {
            agent.changed.insert((sort, Rc::clone(name)));
            agent.changed_bytes += OVERHEAD_BYTES + name.len();
            agent.has_baseline = agent.changed_bytes <= CHANGED_BYTES_MAX;
        }
    }

    fn change_total(&mut self, (sort, name): &Subject, old: u32, new: u32) {
        let total = self.totals[*sort].entry(Rc::clone(name)).or_default();
        *total = *total + new as usize - old as usize;
        if *total == 0 {
            self.totals[*sort].remove(name);
        }
    }

    fn clear_counts(&mut self, member: MemberId) {
        let counts = self.agents.get_mut(&member).map(|agent| take(&mut agent.counts));
        counts.iter().flatten().for_each(|(subject, &old)| self.change_total(subject, old, 0));
    }
}

impl Engine {
    /// Includes an agent that has been heard from.
    pub(in crate::engine) fn add_to_census(&mut self, member: MemberId) {
        self.subscribers.census.agents.entry(member).or_default();
    }

    pub(in crate::engine) fn remove_from_census(&mut self, member: MemberId) {
        self.subscribers.census.clear_counts(member);
        self.subscribers.census.agents.remove(&member);
    }

    pub(in crate::engine) fn on_subscribers(
        &mut self,
        from: MemberId,
        replaces: bool,
        counts: Vec<SubscriberCount>,
    ) {
        let census = &mut self.subscribers.census;
        if replaces {
            census.clear_counts(from);
        }
        for (sort, name, new) in counts.into_iter().filter(|count| count.0 < SORTS) {
            let (known, subject) =
                (&mut census.agents.entry(from).or_default().counts, (sort, name.into()));
            let old =
                if new == 0 { known.remove(&subject) } else { known.insert(subject.clone(), new) };
            census.change_total(&subject, old.unwrap_or(0), new);
        }
        self.send(from, &Message::SubscribersCounted, After::Nothing);
    }

    pub(in crate::engine) fn on_subscribers_counted(&mut self, from: MemberId) {
        if let Some(agent) = self.subscribers.census.agents.get_mut(&from)
            && let Some((version, _)) = agent.in_flight.take()
        {
            agent.version = version;
        }
    }

    /// Holds a client's output until the other agents know of the changes so far.
    pub(super) fn await_census(&mut self, id: ClientId) {
        let census = &mut self.subscribers.census;
        if !census.agents.is_empty() && !Bug::ConfirmsSubscriptionsEarly.is(self.election.bug) {
            census.waiting.entry(id).or_insert((0, self.now)).0 = census.version;
            self.clients[id].awaits_census = true;
        }
    }

    /// Sends the changed counts, and releases the clients that need wait no longer.
    pub(in crate::engine) fn step_census(&mut self) {
        let (local, census) = (&self.subscribers.local, &mut self.subscribers.census);
        let is_due = |agent: &Agent| agent.in_flight.is_none() && agent.version < census.version;
        for (&member, agent) in census.agents.iter_mut().filter(|(_, agent)| is_due(agent)) {
            let replaces = !std::mem::replace(&mut agent.has_baseline, true);
            if replaces {
                let names =
                    |sort: usize| local[sort].keys().map(move |name| (sort, Rc::clone(name)));
                (agent.changed, agent.changed_bytes) = ((0..SORTS).flat_map(names).collect(), 0);
            }
            let (mut counts, mut bytes) = (Vec::new(), 0);
            while bytes < MESSAGE_BYTES
                && counts.len() < MESSAGE_LEN_MAX
                && let Some((sort, name)) = agent.changed.pop_first()
            {
                bytes += name.len();
                counts.push((
                    sort,
                    name.to_vec(),
                    local[sort].get(&name).map_or(0, BTreeSet::len) as u32,
                ));
            }
            agent.in_flight = Some((agent.version, self.now));
            if agent.changed.is_empty() {
                (agent.in_flight, agent.changed_bytes) = (Some((census.version, self.now)), 0);
            }
            self.extension.send(
                member,
                Message::Subscribers { replaces, counts }.encode(),
                After::Nothing,
            );
        }
        if census.waiting.is_empty() {
            return;
        }
        let now = self.now;
        let is_recent = |(_, since): (u64, Duration)| now < since + WAIT_MAX;
        let prompt = census.agents.values().filter(|agent| agent.in_flight.is_some_and(is_recent));
        let known = prompt.map(|agent| agent.version).min().unwrap_or(u64::MAX);
        for (id, wait) in take(&mut census.waiting) {
            if wait.0 > known && is_recent(wait) {
                self.subscribers.census.waiting.insert(id, wait);
            } else if let Some(client) = self.clients.get_mut(id) {
                client.awaits_census = false;
                self.mark_ready(id);
            }
        }
    }
}
