//! Builds the group's status from the announcements that answered a probe.

use std::time::Duration;

use super::discovery::Discovery;
use crate::context::Context;
use crate::error::Error;
use crate::group::Membership;
use crate::message::{Announcement, Condition};
use crate::status::{Role, Status, VoterStatus};

/// Reports on the answers since `asked_at`. Every voter must have applied the index `committed`.
pub(super) fn status(
    discovery: &Discovery,
    asked_at: Duration,
    committed: u64,
    cx: &Context,
) -> Status {
    let (group, membership) = (discovery.group_id(), discovery.membership());
    let fresh = cx.voters.iter().filter(|(link, _)| discovery.has_heard_since(**link, asked_at));
    let (answers, foreign): (Vec<&Announcement>, Vec<_>) =
        fresh.map(|(_, voter)| voter).partition(|it| it.group.is_none() || it.is_in(group));
    let leader = answers.iter().filter(|it| it.role == Role::Leader).max_by_key(|it| it.term);
    let newest = answers.iter().max_by_key(|it| it.applied);

    let mut voters: Vec<_> = answers.iter().map(|it| answered(it, discovery)).collect();
    let silent = membership.all().filter(|it| answers.iter().all(|a| a.member.id != it.id));
    voters.extend(silent.map(|member| VoterStatus {
        name: member.name.clone(),
        id: member.id,
        role: Role::Unreachable,
        is_voter: membership.is_voter(member.id),
        applied: None,
    }));
    voters.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));

    let mut problems: Vec<String> = answers
        .iter()
        .chain(&foreign)
        .filter_map(|it| Some(format!("voter {}: {}", it.member.name, it.problem.as_ref()?)))
        .collect();
    let faults: Vec<_> = voters.iter().filter_map(|it| fault(it, committed, &voters)).collect();
    let works =
        |it: &&VoterStatus| it.is_voter && !matches!(it.role, Role::Unreachable | Role::Stopped);
    let working = voters.iter().filter(works).count();
    let has_majority = working * 2 > membership.voters.len();
    let is_member = |it: &&&Announcement| membership.is_voter(it.member.id);
    // A voter that has not applied the end of a change still needs a majority of the former voters.
    let is_behind = |it: &&Announcement| it.role != Role::Stopped && it.membership != *membership;
    let is_changing = membership.learner.is_some()
        || !membership.outgoing.is_empty()
        || answers.iter().filter(is_member).any(is_behind);
    let is_troubled = answers.iter().filter(is_member).any(|it| it.problem.is_some());
    let is_available = has_majority
        && leader.is_some_and(|it| !it.reports(Condition::Halted))
        && discovery.refusal.is_none();
    let is_settled = is_available && faults.is_empty() && !is_changing && !is_troubled;
    let hazards = hazards(&answers, &foreign, membership);
    let is_healthy = is_settled && hazards.is_empty();

    problems.extend(faults.into_iter().chain(hazards));
    let overall = match discovery.group {
        None if answers.is_empty() => Some(Error::NotConfigured.to_string()),
        None => None,
        Some(_) if !has_majority => Some(
            "no majority of the voters is reachable; start or reconnect them, or if their \
             directories are lost, run `weft strong recover`"
                .into(),
        ),
        Some(_) if leader.is_none() => Some(discovery.explain_missing_leader(cx).into()),
        Some(_) => is_changing.then(|| "a change of the voters is in progress".into()),
    };
    // A voter that is forming the group has given the isolation as its own problem.
    if overall.is_some() && !has_majority {
        problems.extend(cx.isolation.as_deref().cloned());
    }
    problems.extend(overall);
    // The other remedies assume that the group is the right one.
    if let Some(refusal) = &discovery.refusal {
        problems = vec![refusal.clone()];
    }
    Status {
        group: discovery.group.as_ref().map(|group| group.id),
        term: answers.iter().map(|it| it.term).max().unwrap_or(0),
        leader: leader.map(|it| it.member.name.clone()),
        is_available,
        is_settled,
        is_healthy,
        voters,
        usage: newest.map(|it| it.usage).unwrap_or_default(),
        problems,
    }
}

/// Returns what keeps a settled group from serving every kind of call, or from losing any voter.
fn hazards(own: &[&Announcement], foreign: &[&Announcement], members: &Membership) -> Vec<String> {
    let mut hazards =
        Vec::from_iter(own.iter().filter_map(|it| members.check_list(&it.member, &it.voters)));
    hazards.extend(foreign.iter().filter(|it| it.problem.is_none()).map(|it| {
        format!(
            "voter {} belongs to another group; a mesh must have one, so stop the voters of the \
             unwanted one, and keep their directories",
            it.member.name
        )
    }));
    let Some(leader) = own.iter().find(|it| it.role == Role::Leader) else { return hazards };
    let (usage, count) = (leader.usage, members.voters.len());
    let conditions = [
        (count == 2, "the group has two voters, so neither can stop; run `weft strong add NAME`"),
        (
            count == 1 && leader.voters.len() > 1,
            "only one of the listed voters votes; run `weft strong add NAME` for the others, or \
             restart it with only itself in --voters",
        ),
    ];
    hazards.extend(conditions.into_iter().filter(|it| it.0).map(|it| it.1.to_owned()));
    hazards.extend(usage.reached_limits().map(str::to_owned));
    hazards
}

fn answered(voter: &Announcement, discovery: &Discovery) -> VoterStatus {
    let (id, membership) = (voter.member.id, discovery.membership());
    // A voter does not always learn that it was added or removed, so the group's view counts.
    let role = match voter.role {
        Role::Forming | Role::Stopped => voter.role,
        Role::Standby | Role::Learner if membership.is_voter(id) => Role::Follower,
        role if membership.is_voter(id) => role,
        _ if membership.all().any(|member| member.id == id) => Role::Learner,
        _ => Role::Standby,
    };
    let (name, is_voter) = (voter.member.name.clone(), membership.is_voter(id));
    VoterStatus { name, id, role, is_voter, applied: Some(voter.applied) }
}

/// Returns the reason why a voter cannot be relied on, if there is one.
fn fault(voter: &VoterStatus, committed: u64, all: &[VoterStatus]) -> Option<String> {
    let VoterStatus { name, id, .. } = voter;
    let has_namesake = all.iter().any(|other| other.name == *name && other.id != *id);
    match voter.applied {
        _ if !voter.is_voter => None,
        None if has_namesake => Some(format!(
            "voter {name} has a new directory, which a majority must accept before it votes"
        )),
        None => Some(format!(
            "voter {name} is unreachable; start it as a voter or check the network, or if it is \
             lost for good and a majority works, run `weft strong replace {name} NEW`"
        )),
        Some(applied) if applied < committed && voter.role != Role::Stopped => {
            Some(format!("voter {name} is {} entries behind; let it catch up", committed - applied))
        }
        Some(_) => (voter.role == Role::Candidate).then(|| format!("voter {name} has no leader")),
    }
}
