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

/// How long a joiner looks for an established member before it takes the word of another joiner.
const JOIN_PATIENCE: Duration = Duration::from_secs(1);
/// How often a joiner asks for heads.
const JOIN_RETRY: Duration = Duration::from_millis(200);
/// How often who has not confirmed is asked again: members may hear of the joiner after it.
const INTRODUCTION_RETRY: Duration = Duration::from_millis(100);
/// How long leaving waits for a peer to confirm the head: with the goodbyes that follow, leaving
/// takes two seconds at most.
const LEAVE_PATIENCE: Duration = Duration::from_millis(1_650);

/// What a node is about. The states follow one another; but it may leave from any of them, and
/// introduces itself once more when its boot or name changes.
#[derive(Debug)]
pub(super) enum Life {
    /// It looks for a member that tells it all heads. Publishers wait until `held_until`, if there is
    /// a member to introduce the stream to.
    Joining { joining: Joining, held_until: Option<Instant> },
    /// It knows all heads, and `waiting` are to confirm that they know its stream. Publishers wait.
    Introducing { until: Instant, retry_at: Instant, waiting: BTreeSet<PeerId> },
    /// It is a member like others.
    Running,
    /// Another peer is to confirm its last record. If it has not joined, it goes on joining: its own
    /// confirmations count only afterwards, and others that leave at the same time wait for them.
    Leaving { until: Instant, joining: Option<Joining> },
    /// It has said goodbye.
    Left,
}

/// How far joining has come.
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

    /// Whether records are to wait.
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

    /// When it has something to do next. A peer that is alone has nobody to ask for heads.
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
    /// A joiner sees a live member. Publishers are held back from the first one on, unless there is
    /// something in the stream already.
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

    /// All heads of a member were heard. Another joiner's word counts only when nobody else was
    /// found for a while: it may know less than the mesh.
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

    /// The live members have to confirm that they know the own stream.
    fn introduce(&mut self, now: Now, until: Instant) {
        let mut live = self.spread.members().to_vec();
        while live.len() > DIRECT_RECEIVERS_MAX {
            live.swap_remove(self.rng.below(live.len()));
        }
        let waiting = live.into_iter().collect();
        self.life = Life::Introducing { until, retry_at: now.at, waiting };
    }

    /// The own stream is another one from now on. A joiner introduces it when it has joined.
    pub(super) fn introduce_again(&mut self, now: Now) {
        if matches!(self.life, Life::Introducing { .. } | Life::Running) {
            self.introduce(now, now.at + INTRODUCTION_PATIENCE);
        }
    }

    /// A member confirms that it knows the own stream.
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

    /// Asks a member for its heads, or those that don't know the own stream to confirm it, as it falls
    /// due. Publishers are held back no longer than they may be.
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

    /// Ends leaving when somebody has what was issued, or nobody can be waited for.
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
        // Nobody could confirm anything to a peer that was alone and issued nothing.
        let confirmed = confirmed && !(is_alone && self.stats.records_issued == 0);
        self.outputs.push(Output::Left(confirmed));
    }
}
