//! The node's lifecycle: joining, announcing its stream, running and leaving.
//!
//! A joining peer adopts a member's heads. Its first record waits until the members it has found
//! know its stream, because until then they could not detect the record's loss and would overstate
//! their freshness. Publishing is blocked from the first contact until every live member has
//! acknowledged, for at most [`INTRODUCTION_PATIENCE`].
//!
//! In a larger mesh, only [`DIRECT_RECEIVERS_MAX`] random members are asked, so that a thousand
//! peers starting together do not send a million announcements. The others discover the stream in
//! the usual ways.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Node;
use crate::event::{FlushReason, Output};
use crate::id::PeerId;
use crate::limits::{DIRECT_RECEIVERS_MAX, INTRODUCTION_PATIENCE};
use crate::time::{Instant, Now};

/// How long a joining peer waits for an established member before it accepts heads from another
/// joining peer.
const JOIN_PATIENCE: Duration = Duration::from_secs(1);
/// Interval between a joining peer's requests for heads.
const JOIN_RETRY: Duration = Duration::from_millis(200);
/// Interval between announcements to members that have not acknowledged. A member may not yet know
/// of the joining peer when the first one arrives.
const INTRODUCTION_RETRY: Duration = Duration::from_millis(100);
/// How long a leaving peer waits for an acknowledgement of its head. Chosen so that leaving takes
/// at most two seconds, including the notifications that follow.
const LEAVE_PATIENCE: Duration = Duration::from_millis(1_650);

/// The lifecycle state of a node.
///
/// The states are entered in order, except that a node can leave from any state, and announces its
/// stream again when its generation or name changes.
#[derive(Debug)]
pub(super) enum Life {
    /// Requesting all heads from a member. Once there is a member to announce the stream to,
    /// publishing is blocked until `blocked_until`.
    Joining { joining: Joining, held_until: Option<Instant> },
    /// Waiting for the members in `waiting` to acknowledge the local stream. Publishing is blocked.
    Introducing { until: Instant, retry_at: Instant, waiting: BTreeSet<PeerId> },
    /// Operating normally.
    Running,
    /// Waiting for a peer to acknowledge the last record.
    ///
    /// An unfinished join continues, because this peer's acknowledgements count only after it has
    /// joined, and peers that leave at the same time wait for them.
    Leaving { until: Instant, joining: Option<Joining> },
    /// The node has announced its departure.
    Left,
}

/// The progress of joining.
#[derive(Clone, Copy, Debug)]
pub(super) struct Joining {
    /// When a live member was first seen.
    since: Option<Instant>,
    retry_at: Instant,
}

impl Life {
    pub(super) const fn begin(now: Instant) -> Self {
        Self::Joining { joining: Joining { since: None, retry_at: now }, held_until: None }
    }

    /// Returns `true` if publishing is blocked in this state.
    pub(super) const fn holds_publishers(&self) -> bool {
        match self {
            Self::Joining { held_until, .. } => held_until.is_some(),
            Self::Introducing { .. } | Self::Left => true,
            Self::Running | Self::Leaving { .. } => false,
        }
    }

    pub(super) const fn has_left(&self) -> bool {
        matches!(self, Self::Left)
    }

    const fn joining(&mut self) -> Option<&mut Joining> {
        match self {
            Self::Joining { joining, .. } => Some(joining),
            Self::Leaving { joining, .. } => joining.as_mut(),
            Self::Introducing { .. } | Self::Running | Self::Left => None,
        }
    }

    /// Returns the next deadline. Without members, no request for heads is scheduled.
    pub(super) fn poll_timeout(&self, is_alone: bool) -> Option<Instant> {
        let ask = |joining: &Joining| (!is_alone).then_some(joining.retry_at);
        let due = match self {
            Self::Joining { joining, held_until } => [ask(joining), *held_until],
            Self::Introducing { until, retry_at, .. } => [Some(*until), Some(*retry_at)],
            Self::Leaving { until, joining } => [Some(*until), joining.as_ref().and_then(ask)],
            Self::Running | Self::Left => [None, None],
        };
        due.into_iter().flatten().min()
    }
}

impl Node {
    /// Handles the discovery of a live member while joining. The first one blocks publishing,
    /// unless the local stream already has records.
    pub(super) fn meet_member(&mut self, now: Now) {
        let is_new = self.streams.own_head().head.0 == 0 && !self.spread.is_gathering();
        if let Some(joining) = self.life.joining()
            && joining.since.is_none()
        {
            *joining = Joining { since: Some(now.at), retry_at: now.at };
            if let Life::Joining { held_until, .. } = &mut self.life {
                *held_until = is_new.then_some(now.at + INTRODUCTION_PATIENCE);
            }
        }
    }

    /// Completes joining after receiving all of a member's heads.
    ///
    /// Heads from another joining peer may be incomplete, so they are accepted only after
    /// [`JOIN_TIMEOUT`].
    pub(super) fn finish_joining(&mut self, now: Now, from_joiner: bool) {
        let Some(joining) = self.life.joining() else { return };
        let is_patient = joining.since.is_none_or(|since| now.at < since + JOIN_PATIENCE);
        if from_joiner && is_patient {
            return;
        }
        match &mut self.life {
            Life::Leaving { joining, .. } => *joining = None,
            Life::Joining { held_until: Some(until), .. } => {
                let until = *until;
                self.introduce(now, until);
            }
            life => *life = Life::Running,
        }
        if self.streams.finish_joining() {
            self.flush_everything(FlushReason::Joined, now);
        }
    }

    /// Starts announcing the local stream to the live members.
    fn introduce(&mut self, now: Now, until: Instant) {
        let mut live = self.spread.members().to_vec();
        while live.len() > DIRECT_RECEIVERS_MAX {
            live.swap_remove(self.rng.below(live.len()));
        }
        let waiting = live.into_iter().collect();
        self.life = Life::Introducing { until, retry_at: now.at, waiting };
    }

    /// Announces a new local stream after a change of identity. A joining peer does so once it has
    /// joined.
    pub(super) fn introduce_again(&mut self, now: Now) {
        if matches!(self.life, Life::Introducing { .. } | Life::Running) {
            self.introduce(now, now.at + INTRODUCTION_PATIENCE);
        }
    }

    /// Records that a member has acknowledged the local stream.
    pub(super) fn introduced(&mut self, to: PeerId) {
        if let Life::Introducing { waiting, .. } = &mut self.life {
            waiting.remove(&to);
        }
    }

    /// Starts a graceful leave, which ends with [`Output::Left`].
    ///
    /// The node sends its published records, waits up to 1.65 seconds for one peer to acknowledge
    /// them, and then notifies the other members.
    pub fn leave(&mut self, now: Now) {
        if !matches!(self.life, Life::Leaving { .. } | Life::Left) {
            self.close_batch(now);
            let joining = self.life.joining().copied();
            self.life = Life::Leaving { until: now.at + LEAVE_PATIENCE, joining };
            self.spread.restart_beacon(now.at);
        }
        self.drive(now);
    }

    /// Sends the requests for heads and the stream announcements that are due, and unblocks
    /// publishing at its deadline.
    pub(super) fn drive_life(&mut self, now: Now) {
        let live = self.spread.members();
        if let Some(joining) = self.life.joining()
            && joining.retry_at <= now.at
            && !live.is_empty()
        {
            joining.retry_at = now.at + JOIN_RETRY;
            let peer = live[self.rng.below(live.len())];
            if let Some(addr) = self.spread.addr_of(peer) {
                self.control.want_heads(addr, &self.streams);
            }
        }
        match &mut self.life {
            Life::Joining { held_until, .. } => {
                held_until.take_if(|until| now.at >= *until);
            }
            Life::Introducing { until, retry_at, waiting } => {
                waiting.retain(|&peer| self.spread.addr_of(peer).is_some());
                if now.at >= *retry_at {
                    *retry_at = now.at + INTRODUCTION_RETRY;
                    for addr in waiting.iter().filter_map(|&peer| self.spread.addr_of(peer)) {
                        self.control.beacon(addr, self.streams.own_head());
                    }
                }
                if now.at >= *until || waiting.is_empty() {
                    self.life = Life::Running;
                }
            }
            Life::Running | Life::Leaving { .. } | Life::Left => {}
        }
    }

    /// Completes leaving once a peer has acknowledged all records, no member is live, or the
    /// deadline has passed.
    pub(super) fn finish_leaving(&mut self, now: Now) {
        let Life::Leaving { until, .. } = self.life else { return };
        let is_whole = self.former_confirmed();
        let confirmed = is_whole && self.spread.window.head_confirmed() && !self.spread.has_jobs();
        let is_alone = self.live_members() == 0;
        if !confirmed && !is_alone && now.at < until {
            if !is_whole || self.spread.window.behind().next().is_some() {
                self.spread.keep_beacon(now.at);
            }
            self.ask_for_former(now);
            return;
        }
        self.life = Life::Left;
        self.say_farewell();
        self.membership.leave(now.at);
        self.drain_members(now);
        // A peer that was alone and issued nothing received no acknowledgement.
        let confirmed = confirmed && !(is_alone && self.stats.records_issued == 0);
        self.outputs.push(Output::Left(confirmed));
    }
}
