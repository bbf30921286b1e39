//! Holds each transaction's changes back until readers can see its commit.
//!
//! The server sends a commit once it is flushed. It stays invisible for a moment longer, or until a
//! synchronous standby has it, and a load in that time would cache the old row for good. Later
//! commits and heartbeats overtake it.

use std::collections::{BTreeMap, VecDeque};

use crate::follow::feed::{Change, ChangeKind, Message};

/// The memory for held changes. A transaction that exceeds it flushes its tables instead.
const BYTES_MAX: usize = 16 << 20;
/// The heartbeats that wait to be settled. Omitting one only delays a checkpoint.
const HEARTBEATS_MAX: usize = 64;

#[derive(Default)]
pub(in crate::follow) struct Gate {
    /// The transactions that have changes and have not ended.
    open: BTreeMap<u32, Vec<Change>>,
    /// In the order of the log. The first is never a heartbeat.
    held: VecDeque<Held>,
    bytes: usize,
    ready: VecDeque<Message>,
}

enum Held {
    Commit(u32, Vec<Change>),
    Heartbeat(String),
}

impl Gate {
    pub(in crate::follow) fn change(&mut self, transaction: u32, changes: Vec<Change>) {
        if changes.is_empty() {
            return;
        }
        self.bytes += size(&changes);
        let all = self.open.entry(transaction).or_default();
        all.extend(changes);
        if self.bytes > BYTES_MAX {
            self.bytes -= size(all);
            let flush = |it: &Change| Change { kind: ChangeKind::All, text: Vec::new(), ..*it };
            let flushes = BTreeMap::from_iter(all.iter().map(|it| (it.target, flush(it))));
            *all = flushes.into_values().collect();
            self.bytes += size(all);
        }
    }

    /// Returns whether the transaction has changes.
    pub(in crate::follow) fn commit(&mut self, transaction: u32) -> bool {
        let changes = self.open.remove(&transaction);
        changes.map(|it| self.held.push_back(Held::Commit(transaction, it))).is_some()
    }

    pub(super) fn abort(&mut self, transaction: u32) {
        self.bytes -= self.open.remove(&transaction).map_or(0, |changes| size(&changes));
    }

    pub(in crate::follow) fn heartbeat(&mut self, text: String) {
        if self.held.is_empty() {
            return self.ready.push_back(Message::Heartbeat(text));
        }
        if self.held.iter().filter(|it| matches!(it, Held::Heartbeat(_))).count() < HEARTBEATS_MAX {
            self.held.push_back(Held::Heartbeat(text.clone()));
        }
        self.ready.push_back(Message::EarlyHeartbeat(text));
    }

    /// Returns whether a commit needs a snapshot.
    pub(super) fn is_waiting(&self) -> bool {
        !self.held.is_empty()
    }

    pub(in crate::follow) fn release(&mut self, is_visible: impl Fn(u32) -> bool) {
        for held in std::mem::take(&mut self.held) {
            match held {
                Held::Commit(transaction, changes) if is_visible(transaction) => {
                    self.bytes -= size(&changes);
                    self.ready.push_back(Message::Changes(changes));
                }
                Held::Heartbeat(text) if self.held.is_empty() => {
                    self.ready.push_back(Message::Settled(text));
                }
                held => self.held.push_back(held),
            }
        }
    }

    /// Returns the next message to deliver. The caller takes all before it reads more of the log.
    pub(in crate::follow) fn next(&mut self) -> Option<Message> {
        self.ready.pop_front()
    }
}

fn size(changes: &[Change]) -> usize {
    changes.iter().map(|change| size_of::<Change>() + change.text.len()).sum()
}
