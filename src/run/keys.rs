//! Key rotation commands that wait for confirmation from the other peers.
//!
//! The event loop retries each command until it succeeds or times out, so callers need no timer.

use std::time::Duration;

use tokio::sync::oneshot;
use weft_proto::node::{KeyRefusal, Node};
use weft_proto::time::Instant;

use super::KeyCommand;

/// How long to wait for peers to report their keys. A peer that has not responded by then is down
/// or lacks the key.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);
/// Interval between attempts. Each attempt repeats the request to peers that have not responded.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Maximum number of pending changes. Operators make changes one at a time, so this is ample. An
/// excess change is decided at once from the reports already received.
const CHANGES_MAX: usize = 16;

type Answer = oneshot::Sender<Result<(), KeyRefusal>>;

struct Change {
    command: KeyCommand,
    until: Instant,
    answer: Answer,
}

/// Keyring changes that are waiting for responses from other peers.
#[derive(Default)]
pub(super) struct KeyChanges {
    waiting: Vec<Change>,
    look_at: Instant,
}

impl KeyChanges {
    /// Queues a command, and requests the peers' keys if the command depends on them.
    pub(super) fn begin(
        &mut self,
        node: &mut Node,
        now: Instant,
        command: KeyCommand,
        answer: Answer,
    ) {
        let mut until = now;
        if !matches!(command, KeyCommand::Add(_)) && self.waiting.len() < CHANGES_MAX {
            node.ask_keys();
            until = now + ANSWERS_WITHIN;
        }
        self.waiting.push(Change { command, until, answer });
        self.look_at = now;
    }

    /// Returns the time of the next attempt, if any change is pending.
    pub(super) fn due(&self) -> Option<Instant> {
        (!self.waiting.is_empty()).then_some(self.look_at)
    }

    /// Attempts the pending changes if they are due. Returns `true` if any was completed or
    /// cancelled.
    pub(super) fn look(&mut self, node: &mut Node, now: Instant) -> bool {
        if self.due().is_none_or(|at| at > now) {
            return false;
        }
        self.look_at = now + LOOK_EVERY;
        let before = self.waiting.len();
        for change in std::mem::take(&mut self.waiting) {
            // The caller has stopped waiting, which cancels the change.
            if change.answer.is_closed() {
                continue;
            }
            let outcome = match &change.command {
                KeyCommand::Add(key) => node.add_key(key.clone()).map_err(KeyRefusal::from),
                KeyCommand::Use(id) => node.use_key(*id),
                KeyCommand::Drop(id) => node.drop_key(*id),
            };
            let is_open =
                matches!(outcome, Err(KeyRefusal::Lacking { .. } | KeyRefusal::StillUsed { .. }));
            if is_open && now < change.until {
                self.waiting.push(change);
            } else {
                // The caller may have stopped waiting since the check above.
                let _ = change.answer.send(outcome);
            }
        }
        self.waiting.len() < before
    }
}
