//! The snapshots and backups that a leader is sending, one chunk at a time.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::context::Context;
use crate::error::Error;
use crate::message::{Chunk, Link, ToClient, ToVoter};
use crate::state::{Outcome, State};
use crate::timeline::Timeline;
use crate::transfer::Sender;
use crate::voter::consensus::Consensus;

/// A transfer fails if a chunk is not acknowledged within this time.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that a member has to install a snapshot and to catch up from the log.
const CATCH_UP_TIME: Duration = Duration::from_secs(60);
/// Each backup keeps the values that it has yet to send in memory.
const BACKUPS_MAX: usize = 4;

pub(super) struct Transfers {
    group: u64,
    chunk_bytes: usize,
    /// Each transfer has the time of its last chunk.
    snapshots: BTreeMap<u64, (Link, Sender, Duration)>,
    backups: BTreeMap<(Link, u64), (Sender, Duration)>,
    catch_up_until: Duration,
}

impl Transfers {
    pub(super) fn new(group: u64, chunk_bytes: usize) -> Self {
        let (snapshots, backups) = (BTreeMap::new(), BTreeMap::new());
        Self { group, chunk_bytes, snapshots, backups, catch_up_until: Duration::ZERO }
    }

    /// Returns whether a member may still need the entries that follow a recent snapshot.
    pub(super) fn is_catching_up(&self, now: Duration) -> bool {
        now < self.catch_up_until
    }

    pub(super) fn start_snapshot(
        &mut self,
        to: u64,
        state: &State,
        consensus: &mut Consensus,
        cx: &mut Context,
    ) {
        let Some(link) = cx.link_of(self.group, to) else {
            return consensus.report_snapshot(to, false);
        };
        self.snapshots.insert(to, (link, Sender::new(state.snapshot()), cx.now));
        self.continue_snapshot(to, consensus, cx);
    }

    pub(super) fn continue_snapshot(
        &mut self,
        to: u64,
        consensus: &mut Consensus,
        cx: &mut Context,
    ) {
        let Some((link, sender, sent_at)) = self.snapshots.get_mut(&to) else { return };
        if let Some(chunk) = sender.next_chunk(self.chunk_bytes) {
            (*sent_at, self.catch_up_until) = (cx.now, cx.now + CATCH_UP_TIME);
            let (from, term) = (consensus.id(), consensus.term());
            cx.send_to_voter(*link, self.group, ToVoter::Snapshot { from, to, term, chunk });
        } else {
            self.snapshots.remove(&to);
            consensus.report_snapshot(to, true);
        }
    }

    /// Starts a backup, and returns its first chunk.
    pub(super) fn start_backup(
        &mut self,
        caller: (Link, u64),
        state: &State,
        timeline: &Timeline,
        now: Duration,
    ) -> Result<Chunk, Error> {
        if self.backups.len() >= BACKUPS_MAX {
            return Err(Error::Full(format!(
                "{BACKUPS_MAX} backups are in progress; try again later"
            )));
        }
        let timeline = timeline.clone();
        let rows = state.snapshot().map(move |row| timeline.deduct(row, now));
        self.backups.insert(caller, (Sender::new(rows), now));
        Ok(self.continue_backup(caller, now).expect("invariant: a state has at least one row"))
    }

    pub(super) fn continue_backup(&mut self, caller: (Link, u64), now: Duration) -> Option<Chunk> {
        let (sender, sent_at) = self.backups.get_mut(&caller)?;
        *sent_at = now;
        sender.next_chunk(self.chunk_bytes)
    }

    /// Ends a backup. Its client also cancels it once it is complete.
    pub(super) fn cancel_backup(&mut self, caller: (Link, u64)) {
        self.backups.remove(&caller);
    }

    pub(super) fn expire(&mut self, consensus: &mut Consensus, cx: &mut Context) {
        self.snapshots.retain(|&to, (link, _, sent_at)| {
            let is_alive = cx.now < *sent_at + CHUNK_TIMEOUT && cx.voters.contains_key(link);
            if !is_alive {
                consensus.report_snapshot(to, false);
            }
            is_alive
        });
        self.backups.retain(|&(link, attempt), (_, sent_at)| {
            let is_alive = cx.now < *sent_at + CHUNK_TIMEOUT;
            if !is_alive {
                cx.send_to_client(link, ToClient::Outcome(attempt, Outcome::Deferred));
            }
            is_alive
        });
    }

    pub(super) fn into_callers(self) -> impl Iterator<Item = (Link, u64)> {
        self.backups.into_keys()
    }
}
