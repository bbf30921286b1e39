//! Finds other groups in the mesh, which arise from recoveries and from mistakes with directories.

use crate::bugs::Bug;
use crate::context::Context;
use crate::group::Group;
use crate::message::Announcement;
use crate::status::Role;

impl Group {
    /// Returns whether an operator has recovered this group since `old` was created.
    pub(crate) fn supersedes(&self, old: &Self) -> bool {
        self.ancestors.contains(&old.id) || !self.ancestors.is_empty() && old.precedes(self)
    }

    /// Orders groups by creation. A recovered group always comes after its ancestors.
    pub(crate) fn precedes(&self, other: &Self) -> bool {
        (self.first_revision, self.id) < (other.first_revision, other.id)
    }
}

impl Context {
    /// Iterates over the running voters of groups other than `own`.
    pub(crate) fn rivals(&self, own: u64) -> impl Iterator<Item = (&Group, &Announcement)> {
        let running = self.voters.values().filter(|voter| voter.role != Role::Stopped);
        running.filter_map(move |it| Some((it.group.as_ref().filter(|it| it.id != own)?, it)))
    }

    pub(crate) fn has_leader(&self, group: u64) -> bool {
        self.voters_of(group).any(|(_, voter)| voter.role == Role::Leader)
    }

    /// Returns whether a group has a leader, or enough running voters to elect one.
    pub(crate) fn is_working(&self, group: u64) -> bool {
        let running = self.voters_of(group).map(|it| it.1).filter(|it| it.role != Role::Stopped);
        let has_majority = running.clone().max_by_key(|it| it.applied).is_some_and(|newest| {
            let voters = &newest.membership.voters;
            let present = voters.iter().filter(|&it| running.clone().any(|v| v.member == *it));
            present.count() * 2 > voters.len()
        });
        (has_majority || self.has_leader(group)) && !self.has_bug(Bug::IgnoresRivals)
    }

    /// Returns the problem if both `own` and another group have a leader. Neither may serve then.
    pub(crate) fn standoff(&self, own: u64) -> Option<String> {
        let (rival, _) = self.rivals(own).find(|(_, voter)| voter.role == Role::Leader)?;
        (self.has_leader(own) && !self.has_bug(Bug::IgnoresRivals)).then(|| {
            let [one, other] = [own.min(rival.id), own.max(rival.id)].map(|it| self.describe(it));
            format!(
                "the mesh has two groups, {one} and {other}, so neither serves; stop the voters of \
                 the unwanted one, and keep their directories"
            )
        })
    }

    /// Names a group and its connected voters.
    pub(crate) fn describe(&self, group: u64) -> String {
        let mut names = Vec::from_iter(self.voters_of(group).map(|(_, it)| &*it.member.name));
        names.sort_unstable();
        format!("{group:016x} (on {})", names.join(", "))
    }
}
