//! Starts and stops the processes of a run, with their clients.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use weft_strong::limits::CALL_TIMEOUT;
use weft_strong::{Role, VoterMetrics};

use super::locks::{LockClient, Resource};
use super::run::{Run, SLEW_PPM_MAX};
use super::values::ValueClient;
use crate::sim::options::{PeerAt, StartOptions};
use crate::sim::strong_api::StrongOptions;
use crate::strong::Client;

/// The name of the peer on each host.
pub(super) const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

pub(super) struct Hosts {
    pub(super) run: Rc<Run>,
    /// The list of voters with which each host starts, which is empty for a mere client.
    pub(super) voters: RefCell<Vec<Vec<String>>>,
    /// The problems in the latest status, which explain a run that does not end.
    pub(super) problems: RefCell<Vec<String>>,
    /// Whether the operator may have created a second group.
    pub(super) may_give_way: Cell<bool>,
    resource: Rc<RefCell<Resource>>,
}

impl Hosts {
    pub(super) fn new(run: Rc<Run>) -> Self {
        let first: Vec<_> = NAMES[..run.plan.voters].iter().map(|&name| name.to_owned()).collect();
        let mut voters = vec![first; run.plan.voters];
        voters.resize(run.plan.hosts, Vec::new());
        Self {
            run,
            voters: RefCell::new(voters),
            problems: RefCell::default(),
            may_give_way: Cell::new(false),
            resource: Rc::default(),
        }
    }

    pub(super) fn all(&self) -> Vec<usize> {
        (0..self.run.plan.hosts).collect()
    }

    pub(super) fn peer(&self, host: usize) -> Option<PeerAt> {
        let sim = self.run.sim();
        sim.live().find(|&peer| sim.host(peer) == host)
    }

    pub(super) fn client(&self, host: usize) -> Option<Client> {
        self.peer(host).map(|peer| self.run.sim().strong_client(peer))
    }

    /// Returns the host of the leader with the highest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let voters = self.all().into_iter().filter_map(|host| Some((host, self.voter(host)?)));
        let leaders = voters.filter(|(_, voter)| voter.role == Role::Leader);
        leaders.max_by_key(|(_, voter)| voter.term).map(|(host, _)| host)
    }

    /// Returns the host that acquired the lock last.
    pub(super) fn lock_holder(&self) -> Option<usize> {
        self.resource.borrow().last_host
    }

    /// Starts a process and its clients, unless the host has one.
    pub(super) fn start(&self, host: usize) {
        if self.peer(host).is_some() {
            return;
        }
        let run = &self.run;
        let options = StartOptions { host: Some(host), ..StartOptions::new(NAMES[host]) };
        let peer = run.sim().start_with(options);
        if !run.plan.has_relays {
            run.sim().stop_relaying(peer);
        }
        if run.plan.has_slewed_clocks {
            self.slew(peer);
        }
        let voters = self.voters.borrow()[host].clone();
        run.sim()
            .start_strong(peer, StrongOptions { voters, tuning: run.plan.tuning, bug: run.bug });
        let client = run.sim().strong_client(peer);
        let timeout = run.pick(&[Duration::from_millis(300), Duration::from_secs(1), CALL_TIMEOUT]);
        let is_leased = run.plan.has_leases && run.chance(0.5);
        let values =
            |is_leased| ValueClient::new(Rc::clone(run), client.clone(), timeout, is_leased);
        run.executor.spawn("values", Some(peer), values(is_leased).work());
        if is_leased || run.chance(0.3) {
            run.executor.spawn("reads", Some(peer), values(is_leased).keep_reading(is_leased));
        }
        if run.chance(0.3) {
            run.executor.spawn("expiring values", Some(peer), values(false).work_with_expiry());
        }
        if run.chance(0.7) {
            run.executor.spawn("locks", Some(peer), self.lock_client(host).work());
        }
    }

    /// Kills the process of a host, if it has one.
    pub(super) fn crash(&self, host: usize) {
        if let Some(peer) = self.peer(host) {
            self.inspect(host);
            self.run.sim().crash(peer);
        }
    }

    pub(super) fn slew(&self, peer: PeerAt) {
        let ppm =
            self.run.pick(&[-SLEW_PPM_MAX, -SLEW_PPM_MAX / 9, SLEW_PPM_MAX / 7, SLEW_PPM_MAX]);
        self.run.sim().drift(peer, ppm);
    }

    pub(super) fn lock_client(&self, host: usize) -> LockClient {
        let client = self.client(host).expect("a running process");
        LockClient { run: Rc::clone(&self.run), host, client, resource: Rc::clone(&self.resource) }
    }

    /// Reads and writes through each host, until that succeeds.
    pub(super) async fn use_everywhere(&self) {
        for host in self.all() {
            let client = self.client(host).expect("every fault has ended");
            let values =
                ValueClient::new(Rc::clone(&self.run), client.clone(), CALL_TIMEOUT, false);
            // This peer may still have to rejoin the mesh.
            while !values.read_all_and_write().await {
                self.problems.replace(client.status().await.unwrap_or_default().problems);
                self.run.sleep_ms(256..512).await;
            }
        }
    }

    /// Checks a voter, and counts its snapshots. Call this at the end of its process.
    pub(super) fn inspect(&self, host: usize) {
        self.run.outcome.borrow_mut().snapshots +=
            self.voter(host).map_or(0, |voter| voter.snapshots_installed);
        self.check_running(host);
    }

    /// Checks that a voter has stopped for no other reason than an injected I/O error or a mistake.
    pub(super) fn check_running(&self, host: usize) {
        let Some(voter) = self.voter(host) else { return };
        let problem = voter.problem.unwrap_or_default();
        let has_given_way = self.may_give_way.get() && problem.contains("join the current group");
        if voter.role == Role::Stopped && !problem.contains("simulated disk") && !has_given_way {
            self.run.report(format_args!("voter {} has stopped: {problem}", NAMES[host]));
        }
    }

    pub(super) fn voter(&self, host: usize) -> Option<VoterMetrics> {
        let peer = self.peer(host)?;
        self.run.sim().strong_metrics(peer)?.voter
    }
}
