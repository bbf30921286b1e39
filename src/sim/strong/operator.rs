//! An operator that wipes, adds, removes and replaces voters, one at a time, during other faults.

use std::collections::BTreeSet;

use weft_strong::limits::CALL_TIMEOUT;
use weft_strong::{Error, Request, Status, VoterChange};

use super::hosts::{Hosts, NAMES};

/// The most voters that the operator creates.
const VOTERS_MAX: usize = 5;

/// Changes the voters until the workload ends. As the runbook demands, each change waits until the
/// previous one has settled.
pub(super) async fn change_voters(hosts: &Hosts) {
    let run = &hosts.run;
    loop {
        run.sleep_ms(512..4_096).await;
        let voters = voters_of(&wait_until_settled(hosts).await);
        if !run.is_working() {
            return;
        }
        let (inside, outside): (Vec<_>, Vec<_>) =
            hosts.all().into_iter().partition(|&host| voters.contains(NAMES[host]));
        let old = hosts.leader().filter(|host| inside.contains(host) && run.chance(0.4));
        let old = old.unwrap_or_else(|| run.pick(&inside));
        let name = |host: usize| NAMES[host].to_owned();
        let mut target = voters.clone();
        let choice = run.rng().below(4);
        let change = match choice {
            0 if voters.len() >= 3 => {
                restart(hosts, old, &voters, true).await;
                None
            }
            _ if outside.is_empty() || choice == 1 && voters.len() >= 2 => {
                target.remove(NAMES[old]);
                Some(VoterChange::Remove(name(old)))
            }
            _ => {
                let new = run.pick(&outside);
                target.insert(name(new));
                restart(hosts, new, &target, run.chance(0.5)).await;
                if choice == 2 || target.len() > VOTERS_MAX {
                    target.remove(NAMES[old]);
                    Some(VoterChange::Replace(name(old), name(new)))
                } else {
                    Some(VoterChange::Add(name(new)))
                }
            }
        };
        if let Some(change) = change {
            complete(hosts, change, &target).await;
        }
        run.outcome.borrow_mut().voter_changes += 1;
    }
}

/// Asks random peers for the status until one reports that all voters work and are up to date.
pub(super) async fn wait_until_settled(hosts: &Hosts) -> Status {
    loop {
        if let Some(status) = status(hosts).await.filter(|status| status.is_settled) {
            return status;
        }
        hosts.run.sleep_ms(256..512).await;
    }
}

/// Restarts a host as a voter with this list.
async fn restart(hosts: &Hosts, host: usize, voters: &BTreeSet<String>, is_wiped: bool) {
    hosts.crash(host);
    hosts.voters.borrow_mut()[host] = voters.iter().cloned().collect();
    if is_wiped {
        hosts.run.sim().disk_mut(host).wipe();
    }
    hosts.run.sleep_ms(16..1_024).await;
    hosts.start(host);
}

/// Repeats a change until it succeeds, or the status shows that an attempt has taken effect.
async fn complete(hosts: &Hosts, change: VoterChange, target: &BTreeSet<String>) {
    loop {
        if let Some(client) = hosts.client(hosts.run.pick(&hosts.all())) {
            match client.call(Request::Change(change.clone()), CALL_TIMEOUT).await {
                Ok(_) => return,
                Err(Error::Refused(_)) => {}
                Err(error) => hosts.run.check_error(&error),
            }
        }
        hosts.run.sleep_ms(256..512).await;
        if status(hosts).await.is_some_and(|it| it.is_settled && voters_of(&it) == *target) {
            return;
        }
    }
}

async fn status(hosts: &Hosts) -> Option<Status> {
    let host = hosts.run.pick(&hosts.all());
    let status = hosts.client(host)?.status().await.ok()?;
    hosts.problems.replace(status.problems.clone());
    Some(status)
}

fn voters_of(status: &Status) -> BTreeSet<String> {
    status.voters.iter().filter(|voter| voter.is_voter).map(|voter| voter.name.clone()).collect()
}
