//! A request for the status, which waits until each voter has what was committed when it began.

use std::time::Duration;

use super::discovery::Discovery;
use super::report;
use crate::context::Context;
use crate::status::{Role, Status};

/// How long a status waits for the voters.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The pause before voters are asked again. A follower learns of a commit up to 100 ms late.
const REPEAT_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Inquiry {
    asked_at: Duration,
    /// The highest applied index in the first answers, once the leader's is among them.
    committed: Option<u64>,
    repeat_at: Duration,
}

impl Inquiry {
    pub(super) fn new(now: Duration) -> Self {
        Self { asked_at: now, committed: None, repeat_at: now + REPEAT_INTERVAL }
    }

    pub(super) fn deadline(&self) -> Duration {
        self.repeat_at.min(self.asked_at + TIMEOUT)
    }

    /// Returns the status once it is complete, or must end.
    pub(super) fn poll(
        &mut self,
        discovery: &mut Discovery,
        must_end: bool,
        cx: &mut Context,
    ) -> Option<Status> {
        let answers = cx.voters_of(discovery.group_id()).filter(|(link, voter)| {
            discovery.has_heard_since(*link, self.asked_at)
                && discovery.membership().is_voter(voter.member.id)
                && voter.role != Role::Stopped
        });
        let answers = Vec::from_iter(answers.map(|(_, voter)| (voter.applied, voter.role)));
        let applied = || answers.iter().map(|&(applied, _)| applied);
        if self.committed.is_none() && answers.iter().any(|&(_, role)| role == Role::Leader) {
            self.committed = applied().max();
        }
        let is_lagging = applied().min() < self.committed;
        let is_complete = !is_lagging && discovery.has_all_answers(cx);
        if is_complete || must_end || cx.now >= self.asked_at + TIMEOUT {
            return Some(report::status(discovery, self.asked_at, self.committed.unwrap_or(0), cx));
        }
        if cx.now >= self.repeat_at {
            self.repeat_at = cx.now + REPEAT_INTERVAL;
            if is_lagging {
                discovery.probe(cx);
            }
        }
        None
    }
}
