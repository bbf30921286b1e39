//! Key rotation commands that wait for confirmation from the other peers.
//!
//! The event loop retries each command until it succeeds or times out, so callers need no timer.

use std::time::Duration;

use tokio::sync::oneshot;
use weft_proto::node::{KeyRefusal, Node};
use weft_proto::time::Instant;

use super::KeyCommand;

/// How long peers may take to say which keys they have: one that does not answer for so long is
/// down, or does not have the key.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);
/// Between two looks at what they said. Those who have not answered are asked again at each.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Changes that wait at once: people make them, one after the other. One more is decided by what is
/// known when it comes.
const CHANGES_MAX: usize = 16;

type Answer = oneshot::Sender<Result<(), KeyRefusal>>;

struct Change {
    command: KeyCommand,
    until: Instant,
    answer: Answer,
}

/// Changes of keys that wait for the answers of other peers.
#[derive(Default)]
pub(super) struct KeyChanges {
    waiting: Vec<Change>,
    look_at: Instant,
}

impl KeyChanges {
    /// Carries a command out, now or when the others have answered.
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

    /// When to look again, if anything waits.
    pub(super) fn due(&self) -> Option<Instant> {
        (!self.waiting.is_empty()).then_some(self.look_at)
    }

    /// Carries out what can be by now. Returns whether anything was decided.
    pub(super) fn look(&mut self, node: &mut Node, now: Instant) -> bool {
        if self.due().is_none_or(|at| at > now) {
            return false;
        }
        self.look_at = now + LOOK_EVERY;
        let before = self.waiting.len();
        for change in std::mem::take(&mut self.waiting) {
            // A caller that no longer waits for a change does not want it any more.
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
                // The caller may have stopped waiting just now.
                let _ = change.answer.send(outcome);
            }
        }
        self.waiting.len() < before
    }
}
