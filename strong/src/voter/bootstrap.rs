//! Finds or creates the group of a voter whose directory has none.
//!
//! Only the alphabetically first voter creates a group, and only after each of the others has told
//! this process that it has the same list and no group. A surviving voter therefore prevents a second
//! group. Every other voter joins the first group that it hears of.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::bugs::Bug;
use crate::context::Context;
use crate::group::{Group, Member};
use crate::message::{Announcement, Link, ToVoter};
use crate::status::Role;

const INVITE_INTERVAL: Duration = Duration::from_millis(200);
/// How long each founder of a networked group runs first. The peers of a lost group contact its
/// voters again within about a second, and must report its locks before a new group grants any.
const LISTEN_TIME: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Bootstrap {
    /// Identifies the latest invitation. All answers must be to the same one.
    nonce: u64,
    accepted: BTreeMap<String, Member>,
    invite_at: Duration,
    started_at: Duration,
    pub(super) problem: Option<String>,
}

impl Bootstrap {
    pub(super) const fn new(now: Duration) -> Self {
        Self { nonce: 0, accepted: BTreeMap::new(), invite_at: now, started_at: now, problem: None }
    }

    pub(super) const fn deadline(&self) -> Duration {
        self.invite_at
    }

    pub(super) fn handle_message(
        &mut self,
        (own, voters): (&Member, &[String]),
        (from, message): (Link, ToVoter),
        cx: &mut Context,
    ) {
        match message {
            ToVoter::Invite { nonce, voters: list } if list == voters && !self.is_listening(cx) => {
                cx.send_to_voter(from, 0, ToVoter::Accept { nonce, member: own.clone() });
            }
            ToVoter::Accept { nonce, member }
                if nonce == self.nonce && voters.contains(&member.name) =>
            {
                self.accepted.insert(member.name.clone(), member);
            }
            _ => {}
        }
    }

    /// Returns the group to join, once there is one.
    pub(super) fn advance(
        &mut self,
        own: &Member,
        voters: &[String],
        cx: &mut Context,
    ) -> Option<Group> {
        let running = cx.voters.values().filter(|voter| voter.role != Role::Stopped);
        let existing = running.filter_map(|voter| voter.group.as_ref());
        if let Some(group) = existing.max_by_key(|group| group.ancestors.len()) {
            return Some(group.clone());
        }
        let is_ready = !self.is_listening(cx) && !cx.is_discovering && !cx.awaits_seeds;
        let is_creator = is_ready && voters.first() == Some(&own.name);
        self.accepted.insert(own.name.clone(), own.clone());
        if is_creator && (self.accepted.len() == voters.len() || cx.has_bug(Bug::BootstrapsAlone)) {
            let founders = self.accepted.values().cloned().collect();
            let first_revision = cx.wall_us.max(1);
            return Some(Group {
                id: cx.new_id(),
                ancestors: Vec::new(),
                founders,
                first_revision,
            });
        }
        self.problem = Some(obstacle(own, voters, cx));
        if cx.now >= self.invite_at {
            self.invite_at = cx.now + INVITE_INTERVAL;
            if is_creator {
                self.invite(voters, cx);
            }
        }
        None
    }

    fn is_listening(&self, cx: &Context) -> bool {
        cx.is_networked && cx.now < self.started_at + LISTEN_TIME
    }

    fn invite(&mut self, voters: &[String], cx: &mut Context) {
        let others =
            cx.voters.iter().filter(|(link, it)| **link != Link::LOCAL && it.voters == voters);
        let links: Vec<_> = others.map(|(link, _)| *link).collect();
        if links.len() + 1 < voters.len() {
            self.nonce = 0;
            return self.accepted.clear();
        }
        // The nonce lasts while all are connected, so that slow links need not answer in time.
        if self.nonce == 0 {
            self.nonce = cx.new_id();
        }
        for link in links {
            cx.send_to_voter(
                link,
                0,
                ToVoter::Invite { nonce: self.nonce, voters: voters.to_vec() },
            );
        }
    }
}

/// Describes why the group has not formed.
fn obstacle(own: &Member, voters: &[String], cx: &Context) -> String {
    let is_rival = |it: &&Announcement| voters.contains(&it.member.name) && it.voters != voters;
    if let Some(other) = cx.voters.values().find(is_rival) {
        return format!(
            "voter {} was started with the voters {}, and this one with {}; use the same list",
            other.member.name,
            other.voters.join(","),
            voters.join(",")
        );
    }
    let is_present = |name: &String| {
        *name == own.name
            || cx.voters.values().any(|it| it.member.name == *name && it.role != Role::Stopped)
    };
    let missing: Vec<_> =
        voters.iter().filter(|name| !is_present(name)).map(String::as_str).collect();
    if missing.is_empty() && cx.awaits_seeds {
        return "it creates no group until a seed answers, because the mesh may have one; start or \
                connect a seed, or start the first voter of a new mesh without seeds"
            .into();
    }
    if missing.is_empty() {
        return "the group is forming".into();
    }
    let missing = missing.join(", ");
    if let Some(isolation) = &cx.isolation {
        return format!("the group cannot form without {missing}, and {isolation}");
    }
    format!("the group forms once all its voters are in one mesh; start or connect {missing}")
}

/// Returns whether every founder has joined the group.
///
/// The first election waits for this. Otherwise two founders could commit, lose their directories,
/// and create a second group with the third.
pub(super) fn have_all_joined(group: &Group, cx: &Context) -> bool {
    group.founders.iter().all(|founder| {
        cx.voters_of(group.id)
            .any(|(_, it)| it.member.name == founder.name && it.role != Role::Stopped)
    })
}
