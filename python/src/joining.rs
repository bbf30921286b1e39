//! The thread `weft-python`, which decides when a process may cache, and contacts its siblings.
//!
//! A process that cached before the others knew it would miss their invalidations for a while, and
//! one that never reaches them would miss all.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use pollster::block_on;
use weft::status::Status;

use crate::peer::{Peer, lock};
use crate::process::{self, Level, log};
use crate::roster::{Sibling, Stage};

/// The namespace of the record that a joining process has the others acknowledge.
const GREETING_NAMESPACE: &str = "weft.python";
/// The interval between checks is an eighth of the uptime, within these limits.
const INTERVAL_MIN: Duration = Duration::from_millis(1);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// How long one check waits for acknowledgements.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(20);
/// How long to wait for a member that only another host knows. It may have crashed.
const GOSSIP_TIMEOUT: Duration = Duration::from_secs(2);
/// A process that takes longer than this to join logs why.
const WARNING_DELAY: Duration = Duration::from_secs(3);
/// How long the first process on a seed host looks for other hosts, as any first peer does.
const SEED_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a sibling that is not a live member, and not known to be stopped.
const SIBLING_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the first process waits for responses to its first multicast hellos.
const GROUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Siblings to contact directly. They introduce the rest.
const CONTACTS_MAX: usize = 64;

struct Joining {
    peer: Arc<Peer>,
    started_at: Instant,
    /// The time of the first contact with a peer on another host.
    met_at: Option<Instant>,
    /// The number of requests for another host's members, which go to each of its peers in turn.
    requests: usize,
    /// Since when this host has been a seed. The DNS answer that makes it one also lists others.
    seed_since: Option<Instant>,
    /// The addresses last passed to `Mesh::set_siblings`.
    contacts: Vec<SocketAddr>,
    /// The slots of the suspended siblings that this process joins without.
    excused: Vec<u32>,
    has_greeted: bool,
    has_warned: bool,
}

/// Starts the thread, which ends within a second of the peer.
pub(crate) fn spawn(peer: Arc<Peer>) -> io::Result<()> {
    let joining = Joining {
        started_at: Instant::now(),
        met_at: None,
        requests: 0,
        seed_since: None,
        contacts: Vec::new(),
        excused: Vec::new(),
        has_greeted: false,
        has_warned: false,
        peer,
    };
    let forks = process::forks();
    thread::Builder::new()
        .name("weft-python".to_owned())
        .spawn(move || joining.run(forks))
        .map(drop)
}

impl Joining {
    fn run(mut self, forks: usize) {
        loop {
            self.peer.leave_if_lost();
            let must_leave = self.peer.plan.leaves_after_fork && process::forks() != forks;
            if must_leave || !self.peer.mesh.is_running() {
                break;
            }
            self.peer.restore_registers();
            self.update_contacts();
            if !self.peer.is_ready() {
                let outcome = self.check().and_then(|()| self.peer.become_ready());
                self.report(outcome);
            }
            let interval = (self.started_at.elapsed() / 8).clamp(INTERVAL_MIN, INTERVAL_MAX);
            thread::sleep(if self.peer.is_ready() { INTERVAL_MAX } else { interval });
        }
        self.peer.leave();
    }

    fn update_contacts(&mut self) {
        // Later siblings contact this process, and one that has exited would delay its leave.
        // An excused sibling may never have heard of this process, so it stays a contact.
        let local = self.peer.with_roster(|roster| {
            if self.peer.is_ready() && self.excused.is_empty() {
                return Ok(Vec::new());
            }
            let mut siblings = roster.siblings(Stage::Listening)?;
            if self.peer.is_ready() {
                self.excused.retain(|&slot| siblings.iter().any(|it| it.slot == slot));
                siblings.retain(|it| self.excused.contains(&it.slot));
            }
            Ok(Vec::from_iter(siblings.iter().filter_map(|sibling| roster.address(sibling.slot))))
        });
        let contacts: Vec<_> = local.into_iter().flatten().take(CONTACTS_MAX).collect();
        if contacts != self.contacts {
            block_on(self.peer.mesh.set_siblings(contacts.clone()));
            self.contacts = contacts;
        }
    }

    /// Returns why the process must not cache yet.
    fn check(&mut self) -> Result<(), String> {
        let mesh = self.peer.mesh.clone();
        block_on(mesh.refresh());
        let status = mesh.status();
        let mut siblings = self.peer.with_roster(|roster| roster.siblings(Stage::Listening))?;
        self.excused =
            siblings.iter().filter(|it| self.is_suspended(it)).map(|it| it.slot).collect();
        siblings.retain(|it| !self.excused.contains(&it.slot));
        self.check_seeds(&status)?;
        if status.members_alive > 1 && !self.has_greeted {
            mesh.invalidate(GREETING_NAMESPACE, "")
                .blocking()
                .map_err(|error| error.to_string())?;
            self.has_greeted = true;
        }
        let members = self.peer.live_members();
        let is_member = |slot| members.iter().any(|name| self.peer.slot_of(name) == Some(slot));
        if let Some(sibling) = siblings.iter().find(|it| !(self.has_greeted && is_member(it.slot)))
        {
            return Err(format!(
                "no response from process {}, which may be stopped or have another key",
                sibling.pid
            ));
        }
        // Other hosts have no roster that would make them wait for this process.
        if !status.joined && !self.remote_members().is_empty() {
            return Err("the members on other hosts do not know this process yet".to_owned());
        }
        self.check_other_hosts()?;
        block_on(self.peer.confirm(true, CONFIRM_TIMEOUT, &self.excused))
    }

    /// Returns whether to join without a sibling. When it resumes, the roster makes its `flush`
    /// wait for this process.
    fn is_suspended(&self, sibling: &Sibling) -> bool {
        let is_down = || {
            let mut known = self.peer.mesh.members();
            known.retain(|member| self.peer.slot_of(&member.name) == Some(sibling.slot));
            // With configured keys, an unknown sibling may be running with another key.
            let has_same_key = !known.is_empty() || !self.peer.plan.is_networked;
            has_same_key && !known.iter().any(|member| member.state.is_live())
        };
        sibling.is_stopped() || (self.started_at.elapsed() >= SIBLING_TIMEOUT && is_down())
    }

    /// Checks that this peer knows every member that a peer of another host knows.
    fn check_other_hosts(&mut self) -> Result<(), String> {
        let (remote, mesh) = (self.remote_members(), &self.peer.mesh);
        if remote.is_empty()
            || self.met_at.get_or_insert_with(Instant::now).elapsed() >= GOSSIP_TIMEOUT
        {
            return Ok(());
        }
        self.requests += 1;
        let witness = &remote[self.requests % remote.len()];
        let report = block_on(mesh.inspector().links(witness))
            .map_err(|_| format!("no response from {witness}"))?;
        let known = mesh.members();
        let mut live = report.links.iter().filter(|link| link.is_live());
        let unmet = live.find(|link| !known.iter().any(|member| member.name == link.name));
        unmet.map_or(Ok(()), |link| Err(format!("no response from {}", link.name)))
    }

    /// Returns the live members that are not in this host's roster.
    fn remote_members(&self) -> Vec<String> {
        let mut members = self.peer.live_members();
        members.retain(|name| self.peer.slot_of(name).is_none());
        members
    }

    /// Checks that the seeds have been reached, by this process or by a sibling.
    fn check_seeds(&mut self, status: &Status) -> Result<(), String> {
        let peer = &self.peer;
        let caching = peer.with_roster(|roster| roster.siblings(Stage::Caching))?;
        let awaits_group = status.multicast.is_some() && self.started_at.elapsed() < GROUP_TIMEOUT;
        if peer.plan.seeds.is_empty() && !awaits_group
            || !self.remote_members().is_empty()
            || caching.iter().any(|sibling| !self.excused.contains(&sibling.slot))
        {
            return Ok(());
        }
        if let Some(reason) = &status.shut_out {
            return Err(reason.clone());
        }
        let cause = peer.mesh.silence().map(|cause| format!(": {cause}")).unwrap_or_default();
        self.seed_since = peer.mesh.is_seed().then(|| self.seed_since.unwrap_or_else(Instant::now));
        let has_greeted_seeds = self.seed_since.is_some_and(|at| at.elapsed() >= GOSSIP_TIMEOUT);
        if self.started_at.elapsed() >= SEED_TIMEOUT && has_greeted_seeds {
            let message = "no other host has responded, so this seed host caches on its own";
            log(Level::Warning, format!("{message}{cause}"));
            return Ok(());
        }
        Err(format!("no seed has responded ({}){cause}", peer.plan.seeds.join(", ")))
    }

    fn report(&mut self, outcome: Result<(), String>) {
        match outcome {
            Ok(()) if self.has_warned => log(Level::Info, "joined the mesh; caching".to_owned()),
            Ok(()) => {}
            Err(problem) => {
                if !self.has_warned && self.started_at.elapsed() >= WARNING_DELAY {
                    self.has_warned = true;
                    log(Level::Warning, format!("not caching until this process joins: {problem}"));
                }
                *lock(&self.peer.problem) = problem;
            }
        }
    }
}
