//! Simulated operator errors: runs one runbook procedure incorrectly, then applies its remedy.
//!
//! Every peer reads and writes during the mistake and after it. Those calls may fail at first, but
//! they are part of the history, which must stay linearizable.

use std::rc::Rc;
use std::time::Duration;

use weft_strong::{Role, Stored};

use super::hosts::{Hosts, NAMES};
use super::operator::wait_until_settled;
use super::plan::Mistake;
use super::values::ValueClient;

/// Longer than a restarted peer takes to join, and its voter to hold an election.
const PAUSE: Duration = Duration::from_secs(5);
/// A refused call waits for its whole timeout.
const TIMEOUT: Duration = Duration::from_millis(300);

pub(super) async fn commit(hosts: Rc<Hosts>) {
    let run = &hosts.run;
    let status = wait_until_settled(&hosts).await;
    let votes =
        |host: &usize| status.voters.iter().any(|it| it.is_voter && it.name == NAMES[*host]);
    let (voters, others): (Vec<_>, Vec<_>) = hosts.all().into_iter().partition(votes);
    let copies = Vec::from_iter(voters.iter().map(|&host| content(&hosts, host)));
    hosts.may_give_way.set(true);
    hosts.use_everywhere().await;
    // Followers receive the last write in this time, so a recovery from any of them loses nothing.
    run.executor.sleep(TIMEOUT).await;
    // The group has a majority without this host.
    let spare = run.pick(&if voters.len() >= 3 { hosts.all() } else { others.clone() });
    match run.plan.mistake {
        Mistake::RestoresBesideGroup => {
            hosts.crash(spare);
            recover(&hosts, spare, copies[0].clone());
        }
        Mistake::WipesLoneFounder => {
            hosts.crash(spare);
            run.sim().split(&[spare], &hosts.all(), true);
            start_alone(&hosts, spare, Stored::default());
            try_everywhere(&hosts).await;
            run.sim().mend();
        }
        Mistake::RestoresCopies if !others.is_empty() => {
            let newest = content(&hosts, voters[0]);
            voters.iter().for_each(|&host| hosts.crash(host));
            for (&host, copy) in voters.iter().zip(copies) {
                run.sim().disk_mut(host).restore(copy);
                hosts.start(host);
            }
            try_everywhere(&hosts).await;
            voters.iter().for_each(|&host| hosts.crash(host));
            recover(&hosts, voters[0], newest);
            // The other voters return with their directories, which the runbook says to move away.
            run.executor.sleep(PAUSE).await;
            while !values(&hosts, voters[0]).read_all_and_write().await {}
            voters.iter().for_each(|&host| hosts.start(host));
        }
        Mistake::RecoversEverywhere | Mistake::RestoresCopies => {
            voters.iter().for_each(|&host| hosts.crash(host));
            for &host in &voters {
                recover(&hosts, host, content(&hosts, host));
                run.sleep_ms(1..2_048).await;
            }
        }
    }
    try_everywhere(&hosts).await;
    hosts.use_everywhere().await;
    let leads = |host: &usize| hosts.voter(*host).is_some_and(|voter| voter.role == Role::Leader);
    if hosts.all().into_iter().filter(leads).count() > 1 {
        run.report("two groups remain");
    }
}

fn content(hosts: &Hosts, host: usize) -> Stored {
    hosts.run.sim().disk_mut(host).stored().clone()
}

fn values(hosts: &Hosts, host: usize) -> ValueClient {
    let client = hosts.client(host).expect("a running process");
    ValueClient::new(Rc::clone(&hosts.run), client, TIMEOUT, false)
}

/// Starts a stopped host as the only voter of a successor of `source`.
fn recover(hosts: &Hosts, host: usize, source: Stored) {
    let group = source.identity.as_ref().and_then(|it| it.group.as_ref());
    // The group was created after the run began, so this is a little ahead of the wall clocks.
    let elapsed_us = u64::try_from(hosts.run.now().as_micros()).unwrap_or(0);
    let wall_us = group.map_or(0, |group| group.first_revision) + elapsed_us;
    let seed = hosts.run.rng().bits();
    start_alone(
        hosts,
        host,
        source.recovered(NAMES[host], seed, wall_us).expect("a voter's state"),
    );
}

fn start_alone(hosts: &Hosts, host: usize, stored: Stored) {
    hosts.run.sim().disk_mut(host).restore(stored);
    hosts.voters.borrow_mut()[host] = vec![NAMES[host].to_owned()];
    hosts.start(host);
}

async fn try_everywhere(hosts: &Hosts) {
    hosts.run.executor.sleep(PAUSE).await;
    for host in hosts.all() {
        values(hosts, host).read_all_and_write().await;
    }
}
