//! One request to each of several peers, with retries.

use std::mem;
use std::time::Duration;

use super::message::{Reply, Request};
use crate::inspect::message::InspectError;

/// The attempts that a busy or silent peer gets. The RPC layer also retries within each.
const ATTEMPTS_MAX: u32 = 4;
/// Long enough for a peer's rate limit to admit more requests.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The result of a request to the peer with an index.
pub(crate) type Answer = (usize, Result<Reply, InspectError>);

/// The requests of one step of an audit.
#[derive(Debug, Default)]
pub(super) struct Exchange {
    pub(super) unanswered: Vec<(usize, Request)>,
    /// When the first attempt began.
    pub(super) sent_at: Duration,
    attempts: u32,
    answers: Vec<Answer>,
}

impl Exchange {
    pub(super) fn new(requests: Vec<(usize, Request)>, sent_at: Duration) -> Self {
        Self { unanswered: requests, sent_at, ..Self::default() }
    }

    /// Records the results of an attempt. Returns all results, by peer, unless another attempt is
    /// needed.
    pub(super) fn handle(&mut self, answers: Vec<Answer>) -> Option<Vec<Answer>> {
        self.attempts += 1;
        for (peer, result) in answers {
            let Some(index) = self.unanswered.iter().position(|(asked, _)| *asked == peer) else {
                continue;
            };
            let is_idempotent = !matches!(self.unanswered[index].1, Request::Count { .. });
            let may_retry = match result {
                Err(InspectError::Busy) => true,
                Err(InspectError::NoReply) => is_idempotent,
                _ => false,
            };
            if !may_retry || self.attempts >= ATTEMPTS_MAX {
                self.unanswered.remove(index);
                self.answers.push((peer, result));
            }
        }
        self.unanswered.is_empty().then(|| {
            self.answers.sort_by_key(|(peer, _)| *peer);
            mem::take(&mut self.answers)
        })
    }
}
