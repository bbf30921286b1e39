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

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Node;
use crate::event::{FlushReason, Output};
use crate::id::PeerId;
use crate::limits::{DIRECT_RECEIVERS_MAX, INTRODUCTION_PATIENCE};
use crate::time::{Instant, Now};

/// How long a joining peer waits for an established member before it accepts heads from another
/// joining peer.
pub(super) const JOIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between a joining peer's requests for heads.
const JOIN_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The first interval after a response from another joining peer, which may join at any moment. A
/// founder waits as long, so that it hears of the members which that peer has met.
const JOIN_RETRY_MIN: Duration = Duration::from_millis(10);
/// The number of incomplete responses after which a peer joins anyway. Their contents add up, and a
/// stream that is in none of them costs a pull or a flush.
const JOIN_RESPONSES_MAX: u32 = 4;
/// Interval between announcements to members that have not acknowledged. A member may not yet know
/// of the joining peer when the first one arrives.
const ANNOUNCE_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a leaving peer waits for an acknowledgement of its head. Chosen so that leaving takes
/// at most two seconds, including the notifications that follow.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(1_650);

/// The lifecycle state of a node.
///
/// The states are entered in order, except that a node can leave from any state, and announces its
/// stream again when its generation or name changes.
#[derive(Debug)]
pub(super) enum Lifecycle {
    /// Requesting all heads from a member. Once there is a member to announce the stream to,
    /// publishing is blocked until `blocked_until`.
    Joining { joining: Joining, blocked_until: Option<Instant> },
    /// Waiting for the members in `waiting` to acknowledge the local stream. Publishing is blocked.
    Announcing { deadline: Instant, retry_at: Instant, waiting: BTreeSet<PeerId> },
    /// Operating normally.
    Running,
    /// Waiting for a staying peer to acknowledge the last record and accept the handover. An
    /// unfinished join continues.
    Leaving { deadline: Instant, joining: Option<Joining> },
    /// The node has announced its departure.
    Left,
}

/// The progress of joining.
#[derive(Clone, Debug)]
pub(super) struct Joining {
    /// When a live member was first seen.
    since: Option<Instant>,
    retry_at: Instant,
    /// The number of sections from each peer since the last request, apart from the end of a
    /// response. Other members send the same kinds of section in response to digests.
    received: BTreeMap<PeerId, u32>,
    /// The sender of that end, its number of other sections, and whether it is joining.
    end: Option<(PeerId, (u32, bool))>,
    /// The number of responses whose end has arrived.
    responses: u32,
}

impl Joining {
    const fn new(since: Option<Instant>, retry_at: Instant) -> Self {
        Self { since, retry_at, received: BTreeMap::new(), end: None, responses: 0 }
    }
}

impl Lifecycle {
    pub(super) const fn new(now: Instant) -> Self {
        Self::Joining { joining: Joining::new(None, now), blocked_until: None }
    }

    /// Returns `true` if publishing is blocked in this state.
    pub(super) const fn blocks_publishing(&self) -> bool {
        match self {
            Self::Joining { blocked_until, .. } => blocked_until.is_some(),
            Self::Announcing { .. } | Self::Left => true,
            Self::Running | Self::Leaving { .. } => false,
        }
    }

    pub(super) const fn has_left(&self) -> bool {
        matches!(self, Self::Left)
    }

    pub(super) const fn is_staying(&self) -> bool {
        !matches!(self, Self::Leaving { .. } | Self::Left)
    }

    const fn joining(&mut self) -> Option<&mut Joining> {
        match self {
            Self::Joining { joining, .. } => Some(joining),
            Self::Leaving { joining, .. } => joining.as_mut(),
            Self::Announcing { .. } | Self::Running | Self::Left => None,
        }
    }

    /// Returns the next deadline. Without members, no request for heads is scheduled.
    pub(super) fn poll_timeout(&self, is_alone: bool) -> Option<Instant> {
        let next_request = |joining: &Joining| (!is_alone).then_some(joining.retry_at);
        let due = match self {
            Self::Joining { joining, blocked_until } => [next_request(joining), *blocked_until],
            Self::Announcing { deadline, retry_at, .. } => [Some(*deadline), Some(*retry_at)],
            Self::Leaving { deadline, joining } => {
                [Some(*deadline), joining.as_ref().and_then(next_request)]
            }
            Self::Running | Self::Left => [None, None],
        };
        due.into_iter().flatten().min()
    }
}

impl Node {
    /// Handles the discovery of a live member while joining. The first one blocks publishing,
    /// unless the local stream already has records.
    pub(super) fn on_member_while_joining(&mut self, now: Now, expected_others: bool) {
        let is_new = self.streams.own_head().head.0 == 0 && !self.spread.is_gathering();
        if let Some(joining) = self.lifecycle.joining()
            && joining.since.is_none()
        {
            self.founding.on_first_member(now.at, expected_others);
            *joining = Joining::new(Some(now.at), now.at);
            if let Lifecycle::Joining { blocked_until, .. } = &mut self.lifecycle {
                *blocked_until = is_new.then_some(now.at + INTRODUCTION_PATIENCE);
            }
        }
    }

    /// Counts a section of the response to a request for heads, whose `end` may overtake the rest.
    pub(super) fn on_join_response(&mut self, now: Now, from: PeerId, end: Option<(u32, bool)>) {
        let Some(joining) = self.lifecycle.joining() else { return };
        let count = if end.is_some() {
            &mut joining.responses
        } else {
            joining.received.entry(from).or_default()
        };
        *count = count.saturating_add(1);
        joining.end = end.map(|end| (from, end)).or(joining.end);
        if let Some((sender, (expected, from_joiner))) = joining.end
            && (joining.received.get(&sender).unwrap_or(&0) >= &expected
                || joining.responses >= JOIN_RESPONSES_MAX)
        {
            self.finish_joining(now, from_joiner);
        }
    }

    /// Completes joining after receiving all of a member's heads.
    ///
    /// Heads from another joining peer may be incomplete, so they are accepted only after
    /// [`JOIN_TIMEOUT`], unless this peer founds the mesh.
    fn finish_joining(&mut self, now: Now, from_joiner: bool) {
        let wait = if self.is_founder(now) { JOIN_RETRY_MIN } else { JOIN_TIMEOUT };
        let Some(joining) = self.lifecycle.joining() else { return };
        let elapsed = joining.since.map_or(Duration::ZERO, |since| now.at.saturating_since(since));
        if from_joiner && elapsed < wait {
            let delay = elapsed.max(JOIN_RETRY_MIN).min(wait - elapsed);
            joining.retry_at = joining.retry_at.min(now.at + delay);
            (joining.responses, joining.end) = (0, None);
            return;
        }
        match &mut self.lifecycle {
            Lifecycle::Leaving { joining, .. } => *joining = None,
            Lifecycle::Joining { blocked_until: Some(deadline), .. } => {
                let deadline = *deadline;
                self.announce_stream(now, deadline);
            }
            state => *state = Lifecycle::Running,
        }
        self.introduction.start(now.at);
        if self.streams.finish_joining() {
            self.flush_everything(FlushReason::Joined);
        }
    }

    /// Starts announcing the local stream to the live members.
    fn announce_stream(&mut self, now: Now, deadline: Instant) {
        let mut live = self.spread.members().to_vec();
        while live.len() > DIRECT_RECEIVERS_MAX {
            live.swap_remove(self.rng.below(live.len()));
        }
        let waiting = live.into_iter().collect();
        self.lifecycle = Lifecycle::Announcing { deadline, retry_at: now.at, waiting };
    }

    /// Announces a new local stream after a change of identity. A joining peer does so once it has
    /// joined.
    pub(super) fn announce_new_stream(&mut self, now: Now) {
        if matches!(self.lifecycle, Lifecycle::Announcing { .. } | Lifecycle::Running) {
            self.announce_stream(now, now.at + INTRODUCTION_PATIENCE);
        }
    }

    /// Records that a member has acknowledged the local stream.
    pub(super) fn on_announcement_acked(&mut self, peer: PeerId) {
        if let Lifecycle::Announcing { waiting, .. } = &mut self.lifecycle {
            waiting.remove(&peer);
        }
    }

    /// Starts a graceful leave, which ends with [`Output::Left`].
    ///
    /// The node sends its published records, and waits up to 1.65 seconds until a staying peer has
    /// them and those that this node has acknowledged. It then notifies the other members.
    pub fn leave(&mut self, now: Now) {
        if self.lifecycle.is_staying() {
            self.close_batch(now);
            let (deadline, joining) = (now.at + LEAVE_TIMEOUT, self.lifecycle.joining().cloned());
            self.lifecycle = Lifecycle::Leaving { deadline, joining };
            self.spread.restart_beacon(now.at);
            self.begin_handover();
        }
        self.drive(now);
    }

    /// Tells the node whether a seed has never answered. A leaving node that has no staying member
    /// to give its records to waits for that seed.
    pub const fn set_silent_seeds(&mut self, has_silent_seeds: bool) {
        self.has_silent_seeds = has_silent_seeds;
    }

    /// Sends the requests for heads and the stream announcements that are due, and unblocks
    /// publishing at its deadline.
    pub(super) fn drive_lifecycle(&mut self, now: Now) {
        let live = self.spread.members();
        if let Some(joining) = self.lifecycle.joining()
            && joining.retry_at <= now.at
            && !live.is_empty()
        {
            joining.retry_at = now.at + JOIN_RETRY_INTERVAL;
            (joining.received, joining.end) = (BTreeMap::new(), None);
            let (before, rest) = live.split_at(self.rng.below(live.len()));
            let mut addrs = rest.iter().chain(before).filter_map(|&it| self.spread.addr_of(it));
            // A crashed predecessor can still be listed at this peer's address.
            if let Some(addr) = addrs.find(|&addr| addr != self.config.addr) {
                self.control.request_heads(addr, &self.streams);
            }
        }
        match &mut self.lifecycle {
            Lifecycle::Joining { blocked_until, .. } => {
                blocked_until.take_if(|deadline| now.at >= *deadline);
            }
            Lifecycle::Announcing { deadline, retry_at, waiting } => {
                waiting.retain(|&peer| {
                    self.spread.addr_of(peer).is_some() && !self.horizon.displaced().contains(&peer)
                });
                if now.at >= *retry_at {
                    *retry_at = now.at + ANNOUNCE_RETRY_INTERVAL;
                    for addr in waiting.iter().filter_map(|&peer| self.spread.addr_of(peer)) {
                        self.control.beacon(addr, self.streams.own_head());
                    }
                }
                if now.at >= *deadline || waiting.is_empty() {
                    self.lifecycle = Lifecycle::Running;
                }
            }
            Lifecycle::Running | Lifecycle::Leaving { .. } | Lifecycle::Left => {}
        }
    }

    /// Completes leaving once staying peers have all records, no peer is left to wait for, or the
    /// deadline has passed.
    pub(super) fn finish_leaving(&mut self, now: Now) {
        let Lifecycle::Leaving { deadline, .. } = self.lifecycle else { return };
        let previous_acked = self.previous_streams_acked();
        let confirmed =
            previous_acked && self.spread.window.head_confirmed() && !self.spread.has_jobs();
        let is_alone = self.live_members() == 0;
        let may_meet_others = self.has_silent_seeds || self.expects_others() && !self.joined();
        let has_heir = may_meet_others || self.staying_members().next().is_some();
        if has_heir && !(confirmed && self.handover.is_done()) && now.at < deadline {
            if !previous_acked || self.spread.window.behind().next().is_some() {
                self.spread.keep_beacon(now.at);
            }
            self.request_previous_acks(now);
            self.request_handover(now);
            return;
        }
        self.end_handover(has_heir);
        // The peer that acknowledged the records may have left, and handed them back.
        let confirmed = confirmed && !self.handover.is_pending(self.streams.own());
        self.lifecycle = Lifecycle::Left;
        self.send_farewell();
        self.membership.leave(now.at);
        self.drain_members(now);
        // A peer that was alone and issued nothing received no acknowledgement.
        let confirmed = confirmed && !(is_alone && self.stats.records_issued == 0);
        self.outputs.push(Output::Left(confirmed));
    }
}
