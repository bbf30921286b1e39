//! Confirmations from other agents that they have this agent's writes, for `WAIT` and for pacing.
//!
//! By the time that a client has a reply, its agent has the write. A `Sync` is delivered after
//! everything that its sender has, so the response to it confirms that write.

use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use weft::extension::{After, MemberId};

use super::client::{Activity, ClientId};
use super::{Engine, SessionSpec};
use crate::acl::Categories;
use crate::command::Error;
use crate::command::args::integer;
use crate::leader::Message;

pub(super) const COMMANDS: &[SessionSpec] =
    &[SessionSpec::with_handler("wait", 3, Categories::CONNECTION, wait)];

/// How long a step of a large deletion waits for the agents to apply the previous ones. One that is
/// stuck must not keep the memory from being freed.
const DELETION_WAIT_MAX: Duration = Duration::from_millis(100);

/// The state of confirmations. Each covers all lower numbers.
#[derive(Debug, Default)]
pub(super) struct Syncs {
    last_number: u64,
    /// For each agent, the last number that was sent to it and the last that it has confirmed.
    agents: BTreeMap<MemberId, (u64, u64)>,
    /// The numbers that other agents wait for this one to confirm.
    owed: BTreeMap<MemberId, u64>,
    waiting: Vec<ClientId>,
    /// The number that the next step of a large deletion waits for, and until when.
    deletion: (u64, Duration),
}

impl Syncs {
    pub(super) fn on_sync(&mut self, from: MemberId, number: u64) {
        self.owed.insert(from, number);
    }

    pub(super) fn on_synced(&mut self, from: MemberId, number: u64) {
        self.agents.entry(from).or_default().1 = number;
    }

    pub(super) fn forget(&mut self, member: MemberId) {
        self.agents.remove(&member);
        self.owed.remove(&member);
    }
}

fn wait(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let wanted = usize::try_from(integer(args[1])?).unwrap_or(0);
    let millis = integer(args[2])
        .map_err(|_| Error::fixed("ERR timeout is not an integer or out of range"))?;
    let millis = u64::try_from(millis).map_err(|_| Error::fixed("ERR timeout is negative"))?;
    let deadline = (millis > 0).then(|| engine.now + Duration::from_millis(millis));
    engine.clients[id].activity = Activity::Syncing { wanted, number: None, deadline };
    engine.syncs.waiting.push(id);
    Ok(())
}

impl Engine {
    /// Asks the other agents to confirm what this one has now. Returns the number to wait for.
    pub(super) fn start_sync(&mut self) -> u64 {
        self.syncs.last_number += 1;
        self.send_syncs();
        self.syncs.last_number
    }

    /// Returns the number of agents that have confirmed `number`.
    pub(super) fn confirmations(&self, number: u64) -> usize {
        let confirmed = |member| self.syncs.agents.get(&member).map_or(0, |agent| agent.1);
        self.election.ranked().filter(|&member| confirmed(member) >= number).count()
    }

    /// Deletes further elements of large collections, at the pace of the slowest agent. The send
    /// window does not cover a command thread, whose clients would wait behind its backlog.
    pub(super) fn step_deletions(&mut self) {
        let (number, until) = self.syncs.deletion;
        let is_due =
            self.now >= until || self.confirmations(number) == self.election.ranked().count();
        if is_due && self.keyspace.delete_some() {
            self.syncs.deletion = (self.start_sync(), self.now + DELETION_WAIT_MAX);
        }
    }

    /// Sends requests and confirmations, and completes the `WAIT` commands that are done.
    pub(super) fn step_syncs(&mut self) {
        // A replica that waits for anti-entropy has skipped records without having their values.
        if self.progress.is_loaded && self.progress.recovering_since.is_none() {
            for (to, number) in take(&mut self.syncs.owed) {
                self.send(to, &Message::Synced { number }, After::Nothing);
            }
        }
        if self.syncs.waiting.is_empty() && !self.progress.is_leaving() {
            return;
        }
        self.send_syncs();
        let mut started = None;
        for id in take(&mut self.syncs.waiting) {
            let Some(client) = self.clients.get(id) else { continue };
            let Activity::Syncing { wanted, mut number, deadline } = client.activity else {
                continue;
            };
            if number.is_none() && !client.output.is_held() {
                number = Some(*started.get_or_insert_with(|| self.start_sync()));
            }
            let count = number.map_or(0, |number| self.confirmations(number));
            let client = &mut self.clients[id];
            if count < wanted && deadline.is_none_or(|deadline| self.now < deadline) {
                client.activity = Activity::Syncing { wanted, number, deadline };
                self.syncs.waiting.push(id);
                continue;
            }
            if !client.is_muted {
                client.output.reply.integer(count);
            }
            client.activity = Activity::Idle;
            self.runnable.push(id);
        }
    }

    /// Ends a client's `WAIT` with an error, or as a timeout. Returns whether it was waiting.
    pub(super) fn interrupt_wait(&mut self, id: ClientId, error: Option<&Error>) -> bool {
        let Activity::Syncing { number, .. } = self.clients[id].activity else { return false };
        let count = number.map_or(0, |number| self.confirmations(number));
        match error {
            _ if self.clients[id].is_muted => {}
            Some(error) => self.reply_error(id, error),
            None => self.clients[id].output.reply.integer(count),
        }
        self.clients[id].activity = Activity::Idle;
        self.syncs.waiting.retain(|&other| other != id);
        self.runnable.push(id);
        true
    }

    fn send_syncs(&mut self) {
        let number = self.syncs.last_number;
        for member in self.election.ranked() {
            let (sent, _) = self.syncs.agents.entry(member).or_default();
            if std::mem::replace(sent, number) < number {
                self.extension.send(member, Message::Sync { number }.encode(), After::AllWrites);
            }
        }
    }
}
