//! One seeded run: a cluster under a workload, to which a scenario adds faults.

use std::ops::Range;
use std::time::Duration;

use weft::sim::{Draw, PeerAt};

use super::atomic::{Transfers, check_validity};
use super::checkers::{self, Property, Violations};
use super::cluster::{Cluster, Settings, WAIT_MAX};
use super::history::History;
use super::millis;
use super::value::Value;
use super::workload::{Client, SESSION_TTL, SETUP};

const BURST: Duration = millis(70);
const CLIENTS: usize = 6;
const CACHING_CLIENTS: usize = 3;
/// A run that completes fewer operations has tested too little to pass.
const COMPLETED_MIN: usize = 50;

pub(super) struct Run {
    pub(super) cluster: Cluster,
    pub(super) history: History,
    pub(super) rng: Draw,
    clients: Vec<Client>,
    transfers: Option<Transfers>,
    /// Whether the clients have stopped starting operations.
    is_draining: bool,
}

impl Run {
    pub(super) fn new(mut rng: Draw, agents: Range<u64>, settings: Settings) -> Self {
        let max_staleness = settings.config.max_staleness;
        let mut cluster = Cluster::new(rng.bits(), rng.within(agents) as usize, settings);
        let agents = cluster.agents();
        cluster.pipeline(agents[0], SETUP);
        let transfers = Transfers::start(&mut cluster, &mut rng);
        let others = agents.len() - 1;
        cluster.call(agents[0], &format!("WAIT {others} 0"));
        let count = CLIENTS + max_staleness.map_or(0, |_| CACHING_CLIENTS);
        let clients = (0..count).map(|index| Client::new(rng.fork(), index >= CLIENTS)).collect();
        let history = History { max_staleness, ..History::default() };
        Self { cluster, history, rng, clients, transfers, is_draining: false }
    }

    /// Makes the network lose, duplicate and reorder packets, each to a random degree.
    pub(super) fn degrade_network(&mut self) {
        let links = self.cluster.sim.links_mut();
        links.loss = *self.rng.pick(&[0.0, 0.02, 0.1]);
        links.doubled = *self.rng.pick(&[0.0, 0.1]);
        (links.held, links.held_by) = (*self.rng.pick(&[0.0, 0.2]), millis(20));
    }

    /// Makes the clients work at a high rate for a moment.
    pub(super) fn burst(&mut self) {
        let now = self.cluster.now();
        self.clients.iter_mut().for_each(|client| client.burst(now..now + BURST));
    }

    /// Works until the middle of a burst, which is the time for a fault.
    pub(super) fn work_into_burst(&mut self, range: Range<u64>) {
        self.work(range);
        self.burst();
        self.work(20..40);
    }

    /// Runs the workload for a random number of milliseconds in `range`.
    ///
    /// It stops at an event rather than at the exact time, so the next fault tends to find work in
    /// flight.
    pub(super) fn work(&mut self, range: Range<u64>) {
        let end = self.cluster.now() + millis(self.rng.within(range));
        self.work_until("the time has passed", |run| run.cluster.now() >= end);
    }

    #[track_caller]
    pub(super) fn work_until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        let deadline = self.cluster.now() + WAIT_MAX;
        while !is_done(self) {
            assert!(self.cluster.now() < deadline, "timed out until {what}");
            let mut limit = deadline;
            for client in self.clients.iter_mut().filter(|_| !self.is_draining) {
                client.act(&mut self.cluster, &mut self.history);
                limit = client.next_at().map_or(limit, |at| at.min(limit));
            }
            self.transfers.iter_mut().for_each(|it| it.step(&mut self.cluster, self.is_draining));
            let leaders = self.cluster.leaders();
            self.cluster.step(limit);
            if self.history.expects_success && self.history.alarm.is_none() {
                self.history.alarm = self.cluster.critical_finding();
            }
            if self.cluster.leaders() != leaders {
                self.burst();
            }
            for client in &mut self.clients {
                client.receive(&mut self.cluster, &mut self.history);
            }
        }
    }

    /// Works until the agents agree on a leader. Returns it, followed by the others.
    #[track_caller]
    pub(super) fn settle(&mut self) -> Vec<PeerAt> {
        self.work_until("the agents agree on a leader", |run| run.cluster.is_settled());
        self.cluster.by_role()
    }

    /// Notes that an agent is about to crash or to be suspended.
    pub(super) fn record_failure(&mut self, agent: PeerAt) {
        self.history.failures.push((agent, self.cluster.now()));
    }

    fn completed(&self) -> usize {
        self.history.operations.iter().filter(|it| it.reply().is_some()).count()
    }

    /// Ends the workload, waits for the agents to converge, and checks what the clients saw.
    pub(super) fn finish(&mut self) -> Violations {
        self.cluster.heal();
        self.settle();
        self.work_into_burst(0..100);
        // In a short run, the clients may have spent most of their time waiting for a stall to end.
        if self.completed() < COMPLETED_MIN {
            self.work_into_burst(2_000..3_000);
        }
        self.is_draining = true;
        self.work_until("all replies arrive", |run| {
            run.clients.iter().all(|c| c.next_at().is_some())
        });
        // Lets the keys with a short time to live expire.
        self.cluster.run_for(SESSION_TTL);
        let mut violations = match self.cluster.converge() {
            Ok(data) => checkers::check(&self.history, &data),
            Err(difference) => Violations::from([(Property::Convergent, difference)]),
        };
        for (agent, count) in self.cluster.agents().into_iter().zip(1..) {
            let reply = self.cluster.call(agent, "INCR recovered");
            if reply != Value::Integer(count) {
                violations.insert(Property::Available, format!("after the faults: {reply:?}"));
            }
        }
        violations.extend(
            self.transfers.iter().flat_map(|it| it.check(&mut self.cluster, &self.history)),
        );
        violations.extend(self.history.alarm.take().map(|alarm| (Property::Healthy, alarm)));
        violations.extend(check_validity(&mut self.cluster));
        let completed = self.completed();
        assert!(completed >= COMPLETED_MIN, "only {completed} operations completed");
        self.cluster.sim.check_invariants();
        violations
    }
}
