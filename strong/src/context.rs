//! The inputs and outputs that a peer's client and voter share during a pass.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use crate::bugs::Bug;
use crate::event::{Now, Output};
use crate::group::Membership;
use crate::holders::Holders;
use crate::message::{Announcement, Link, Message, Report, ToClient, ToVoter};

/// The most voters whose versions are remembered. Only former members add to the real ones.
const VERSIONS_MAX: usize = 64;

/// The part of a peer's last [`Report`] that concerns time.
pub(crate) struct Reading {
    /// The Unix time, by that peer, at which this one's monotonic clock was zero.
    pub(crate) origin: Duration,
    pub(crate) undated: Option<u64>,
    pub(crate) received_at: Duration,
}

pub(crate) struct Context {
    pub(crate) now: Duration,
    pub(crate) wall_us: u64,
    /// Identifies the run of the monotonic clock, which continues while this peer is stopped.
    pub(crate) boot_id: Option<u128>,
    pub(crate) is_discovering: bool,
    /// Whether the host has ever looked for peers, which that of a standalone mesh does not.
    pub(crate) is_networked: bool,
    /// Whether this peer has seeds, but has met no other peer.
    pub(crate) awaits_seeds: bool,
    /// Why this peer cannot find any other, with the remedy.
    pub(crate) isolation: Option<Arc<String>>,
    pub(crate) rng: fastrand::Rng,
    pub(crate) bug: Option<Bug>,
    /// The last announcement of each connected peer that has a voter, including this peer.
    pub(crate) voters: BTreeMap<Link, Announcement>,
    /// On a voter, the last reading from each connected peer.
    pub(crate) readings: BTreeMap<Link, Reading>,
    /// On a voter, the holders that any peer has reported.
    pub(crate) holders: Holders,
    /// The links whose messages arrive only through a third peer.
    pub(crate) relayed: Vec<Link>,
    /// The last version that each voter has announced, which outlives its link.
    versions: BTreeMap<u64, u32>,
    pub(crate) messages: Vec<(Link, Message)>,
    pub(crate) outputs: Vec<Output<Infallible>>,
}

impl Context {
    pub(crate) fn new(seed: u64, bug: Option<Bug>, now: Now) -> Self {
        Self {
            now: now.at,
            wall_us: now.wall_us,
            boot_id: None,
            is_discovering: true,
            is_networked: false,
            awaits_seeds: false,
            isolation: None,
            rng: fastrand::Rng::with_seed(seed),
            bug,
            voters: BTreeMap::new(),
            readings: BTreeMap::new(),
            holders: Holders::default(),
            relayed: Vec::new(),
            versions: BTreeMap::new(),
            messages: Vec::new(),
            outputs: Vec::new(),
        }
    }

    pub(crate) fn has_bug(&self, bug: Bug) -> bool {
        bug.is(self.bug)
    }

    /// Returns the Unix time, by this peer, at which its monotonic clock was zero.
    pub(crate) const fn origin(&self) -> Duration {
        Duration::from_micros(self.wall_us).saturating_sub(self.now)
    }

    /// Returns a random ID, which is never zero.
    pub(crate) fn new_id(&mut self) -> u64 {
        self.rng.u64(1..)
    }

    pub(crate) fn note_announcement(&mut self, from: Link, announcement: Announcement) {
        if self.versions.len() >= VERSIONS_MAX {
            self.versions.retain(|&id, _| self.voters.values().any(|it| it.member.id == id));
        }
        self.versions.insert(announcement.member.id, announcement.version);
        self.voters.insert(from, announcement);
    }

    pub(crate) fn note_report(&mut self, from: Link, report: Report) {
        let origin = Duration::from_micros(report.wall_us).saturating_sub(self.now);
        self.readings
            .insert(from, Reading { origin, undated: report.undated, received_at: self.now });
        for (group, remaining) in report.holders {
            self.holders.extend(group, remaining, self.now);
        }
    }

    pub(crate) fn all_have_version(&self, members: &Membership, version: u32) -> bool {
        members.all().all(|member| self.versions.get(&member.id) >= Some(&version))
    }

    /// Iterates over the connected voters of a group, oldest link first.
    pub(crate) fn voters_of(
        &self,
        group: u64,
    ) -> impl DoubleEndedIterator<Item = (Link, &Announcement)> + Clone {
        self.voters
            .iter()
            .filter(move |(_, voter)| voter.is_in(group))
            .map(|(link, it)| (*link, it))
    }

    /// Returns the newest link to the voter with this ID.
    pub(crate) fn link_of(&self, group: u64, id: u64) -> Option<Link> {
        self.voters_of(group).rfind(|(_, voter)| voter.member.id == id).map(|(link, _)| link)
    }

    pub(crate) fn send(&mut self, to: Link, message: Message) {
        self.messages.push((to, message));
    }

    pub(crate) fn send_to_client(&mut self, to: Link, message: ToClient) {
        self.send(to, Message::ToClient(message));
    }

    pub(crate) fn send_to_voter(&mut self, to: Link, group: u64, message: ToVoter) {
        self.send(to, Message::ToVoter(group, message));
    }

    pub(crate) fn emit(&mut self, output: Output<Infallible>) {
        self.outputs.push(output);
    }
}

impl Output<Infallible> {
    pub(crate) fn cast<P>(self) -> Output<P> {
        match self {
            Self::Write(write) => Output::Write(write),
            Self::Reply(id, result) => Output::Reply(id, result),
            Self::Status(id, status) => Output::Status(id, status),
            Self::Backup(id, result) => Output::Backup(id, result),
            Self::Lock(id, event) => Output::Lock(id, event),
            Self::Lease(event) => Output::Lease(event),
            Self::Info(text) => Output::Info(text),
            Self::Problem(text) => Output::Problem(text),
        }
    }
}
