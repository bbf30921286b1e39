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
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between attempts. Each attempt repeats the request to peers that have not responded.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of pending changes. Operators make changes one at a time, so this is ample. An
/// excess change is decided at once from the reports already received.
const CHANGES_MAX: usize = 16;

type Reply = oneshot::Sender<Result<(), KeyRefusal>>;

struct Change {
    command: KeyCommand,
    deadline: Instant,
    reply: Reply,
}

/// Keyring changes that are waiting for responses from other peers.
#[derive(Default)]
pub(super) struct KeyChanges {
    pending: Vec<Change>,
    next_attempt: Instant,
}

impl KeyChanges {
    /// Queues a command, and requests the peers' keys if the command depends on them.
    pub(super) fn submit(
        &mut self,
        node: &mut Node,
        now: Instant,
        command: KeyCommand,
        reply: Reply,
    ) {
        let mut deadline = now;
        if !matches!(command, KeyCommand::Add(_)) && self.pending.len() < CHANGES_MAX {
            node.ask_keys();
            deadline = now + RESPONSE_TIMEOUT;
        }
        self.pending.push(Change { command, deadline, reply });
        self.next_attempt = now;
    }

    /// Returns the time of the next attempt, if any change is pending.
    pub(super) fn deadline(&self) -> Option<Instant> {
        (!self.pending.is_empty()).then_some(self.next_attempt)
    }

    /// Attempts the pending changes if they are due. Returns `true` if any was completed or
    /// cancelled.
    pub(super) fn poll(&mut self, node: &mut Node, now: Instant) -> bool {
        if self.deadline().is_none_or(|at| at > now) {
            return false;
        }
        self.next_attempt = now + RETRY_INTERVAL;
        let before = self.pending.len();
        for change in std::mem::take(&mut self.pending) {
            // The caller has stopped waiting, which cancels the change.
            if change.reply.is_closed() {
                continue;
            }
            let outcome = match &change.command {
                KeyCommand::Add(key) => node.add_key(key.clone()).map_err(KeyRefusal::from),
                KeyCommand::Use(id) => node.use_key(*id),
                KeyCommand::Drop(id) => node.drop_key(*id),
            };
            let can_retry =
                matches!(outcome, Err(KeyRefusal::Lacking { .. } | KeyRefusal::StillUsed { .. }));
            if can_retry && now < change.deadline {
                self.pending.push(change);
            } else {
                // The caller may have stopped waiting since the check above.
                let _ = change.reply.send(outcome);
            }
        }
        self.pending.len() < before
    }
}
