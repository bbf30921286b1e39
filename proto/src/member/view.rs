//! The member list that the rest of Weft sees, updated from foca's notifications.
//!
//! Translates notifications into [`MemberEvent`]s. A restart under the same name is one `Renamed`
//! event rather than a failure, a higher rejoin count is not a restart, and a graceful leave is
//! reported as `Left` before foca considers the member down.

use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::net::SocketAddr;

use super::identity::{FocaIdentity, Identity, MemberState};
use super::outbox::Notice;
use crate::id::{Boot, PeerId};
use crate::time::Instant;

/// A change in the mesh's membership, or in this peer's own status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberEvent {
    /// A member joined or became reachable again.
    Up(Identity),
    /// A live member was declared down. Its stream stays open, because it may only be partitioned.
    Down(Identity),
    /// A live member left gracefully. Its stream ends at the head that it announced.
    Left(Identity),
    /// A newer generation took over the name, or the same generation changed its address.
    ///
    /// A replaced generation has ended, whether or not its failure was detected. This event does
    /// not change liveness: if the member was down, `Up` follows.
    Renamed {
        /// The previous identity.
        old: Identity,
        /// The current identity.
        new: Identity,
    },
    /// This peer was declared down and has rejoined, with the same stream.
    Rejoined {
        /// The new rejoin count.
        bump: u32,
    },
    /// This peer advertises a new address, with the same stream.
    Moved {
        /// The new advertised address.
        addr: SocketAddr,
    },
    /// Another live process has this peer's name. Both report the conflict, and the older one
    /// should call [`set_name`](super::Membership::set_name).
    NameConflict {
        /// The other process.
        other: Identity,
    },
    /// The mesh remembers a higher generation of this peer, which supersedes the current one. Call
    /// [`set_boot`](super::Membership::set_boot) with a generation above `seen`.
    BootBehind {
        /// The generation that the mesh remembers.
        seen: Boot,
    },
}

#[derive(Clone, Debug)]
pub(super) struct MemberEntry {
    pub(super) id: FocaIdentity,
    /// The member's state. Suspects are `Alive`, because foca does not report suspicions.
    pub(super) state: MemberState,
    /// When the member entered this state.
    pub(super) since: Instant,
}

/// All members except this peer, by peer ID.
#[derive(Debug, Default)]
pub(super) struct View {
    members: BTreeMap<PeerId, MemberEntry>,
    live: usize,
}

impl View {
    pub(super) fn get(&self, peer: PeerId) -> Option<&MemberEntry> {
        self.members.get(&peer)
    }

    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    /// Returns the number of live members.
    pub(super) const fn live_len(&self) -> usize {
        self.live
    }

    pub(super) fn live(&self) -> impl Iterator<Item = &FocaIdentity> {
        self.members.values().filter(|entry| entry.state.is_live()).map(|entry| &entry.id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &MemberEntry> {
        self.members.values()
    }

    /// Adds a member that was never live on this peer, so that it is eventually removed.
    pub(super) fn insert_inactive(&mut self, now: Instant, id: &FocaIdentity) {
        let state = if id.leaving() { MemberState::Left } else { MemberState::Down };
        self.members.entry(id.peer()).or_insert_with(|| MemberEntry {
            id: id.clone(),
            state,
            since: now,
        });
    }

    pub(super) fn remove(&mut self, peer: PeerId) {
        if let Some(entry) = self.members.remove(&peer)
            && entry.state.is_live()
        {
            self.live -= 1;
        }
    }

    /// Applies a notification from foca, and appends the resulting changes to `events`.
    pub(super) fn apply(
        &mut self,
        now: Instant,
        notice: Notice,
        events: &mut VecDeque<MemberEvent>,
    ) {
        match notice {
            Notice::Up(id) if id.leaving() => self.update(now, id, MemberState::Left, events),
            Notice::Up(id) => self.update(now, id, MemberState::Alive, events),
            Notice::Down(id) if id.leaving() => self.update(now, id, MemberState::Left, events),
            Notice::Down(id) => self.update(now, id, MemberState::Down, events),
            Notice::Renamed(old, new) => self.rename(now, &old, new, events),
            Notice::Defunct => {}
        }
    }

    fn rename(
        &mut self,
        now: Instant,
        old: &FocaIdentity,
        new: FocaIdentity,
        events: &mut VecDeque<MemberEvent>,
    ) {
        if !old.identity().eq_ignoring_rejoins(new.identity()) {
            let (old, new) = (old.identity().clone(), new.identity().clone());
            events.push_back(MemberEvent::Renamed { old, new });
        }
        let state = match self.members.get(&new.peer()) {
            _ if new.leaving() => MemberState::Left,
            Some(entry) => entry.state,
            None => MemberState::Down,
        };
        self.update(now, new, state, events);
    }

    fn update(
        &mut self,
        now: Instant,
        id: FocaIdentity,
        state: MemberState,
        events: &mut VecDeque<MemberEvent>,
    ) {
        let previous = self.members.get(&id.peer());
        let old_state = previous.map(|entry| entry.state);
        let since = previous.filter(|entry| entry.state == state).map_or(now, |entry| entry.since);
        let was_live = old_state.is_some_and(MemberState::is_live);
        if state.is_live() && !was_live {
            self.live += 1;
            events.push_back(MemberEvent::Up(id.identity().clone()));
        } else if !state.is_live() && was_live {
            self.live -= 1;
            events.push_back(match state {
                MemberState::Left => MemberEvent::Left(id.identity().clone()),
                _ => MemberEvent::Down(id.identity().clone()),
            });
        }
        self.members.insert(id.peer(), MemberEntry { id, state, since });
    }
}
