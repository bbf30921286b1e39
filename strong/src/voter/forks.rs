//! Detects that a voter and its leader have applied different entries.
//!
//! Voters whose directories were replaced with older copies use terms and indexes again, and Raft
//! then takes different entries for equal. The voter stops before its writes are overwritten, and
//! the leader serves nothing while it sees that voter.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::Duration;

use super::consensus::Consensus;
use crate::bugs::Bug;
use crate::context::Context;
use crate::lineage::{self, Lineage, Start};
use crate::message::{Condition, Digest, Link, ToVoter};
use crate::row::Row;
use crate::state::State;
use crate::status::Role;

const PULSE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Forks {
    pub(super) lineage: Lineage,
    /// This leader's current term and last applied term when it last sent each link its lineage.
    informed: BTreeMap<Link, (u64, u64)>,
    /// The members that have had a pulse in this interval, and whether it was a leader's.
    pulsed: BTreeSet<(Link, bool)>,
    interval_ends_at: Duration,
    /// The leader's digest at an index that this voter has yet to apply.
    expected: Option<Digest>,
}

impl Forks {
    pub(super) fn new(lineage: Lineage) -> Self {
        Self { lineage, ..Self::default() }
    }

    /// Sends the pulses that are due. A new link or leader does not wait for the next interval.
    pub(super) fn pulse(
        &mut self,
        group: u64,
        (consensus, state): (&Consensus, &State),
        cx: &mut Context,
    ) {
        if cx.now >= self.interval_ends_at {
            self.interval_ends_at = cx.now + PULSE_INTERVAL;
            self.pulsed.clear();
            self.informed.retain(|link, _| cx.voters.contains_key(link));
        }
        let digest = (consensus.role() == Role::Leader).then(|| Digest {
            term: consensus.term(),
            last_index: consensus.last_index(),
            applied: state.meta().index,
            hash: state.digest(),
        });
        let terms = (consensus.term(), state.meta().term);
        for member in state.meta().membership.all().filter(|it| it.id != consensus.id()) {
            let Some(link) = cx.link_of(group, member.id) else { continue };
            if digest.is_some() && self.informed.insert(link, terms) != Some(terms) {
                let lineage = ToVoter::Lineage(consensus.term(), self.lineage.terms().clone());
                cx.send_to_voter(link, group, lineage);
            }
            if self.pulsed.insert((link, digest.is_some())) {
                cx.send_to_voter(link, group, ToVoter::Pulse(digest));
            }
        }
    }

    /// Fails if a message shows that its sender has another history.
    pub(super) fn check_message(
        &mut self,
        message: &ToVoter,
        (consensus, state): (&Consensus, &State),
        cx: &Context,
    ) -> Result<(), String> {
        let own = state.meta();
        let replaces_applied = |index, term| index <= own.index && term > own.term;
        let is_forked = match message {
            _ if cx.has_bug(Bug::IgnoresForks) => false,
            ToVoter::Raft(append) => {
                append.entries.iter().any(|it| replaces_applied(it.index, it.term))
            }
            ToVoter::Snapshot { chunk, .. } => {
                matches!(chunk.rows.first(), Some(Row::Meta(it)) if replaces_applied(it.index, it.term))
            }
            ToVoter::Pulse(Some(digest)) if digest.term >= consensus.term() => {
                // A voter that always lags would never reach the newest digest.
                self.expected.get_or_insert(*digest);
                let shares_term =
                    digest.term == consensus.term() && consensus.role() == Role::Leader;
                shares_term || own.index > digest.last_index
            }
            ToVoter::Lineage(term, terms) if *term >= consensus.term() => {
                if self.lineage.contradicts(terms, own) {
                    return Err(forked());
                }
                lineage::check_covered(terms, own)?;
                self.lineage.learn(terms, own);
                false
            }
            _ => false,
        };
        if is_forked { Err(forked()) } else { self.check_state(state) }
    }

    /// Checks the state after the entry that follows the index and term `after`.
    pub(super) fn check_applied(
        &mut self,
        after: (u64, u64),
        (consensus, state): (&Consensus, &State),
        cx: &mut Context,
    ) -> Result<(), String> {
        let own = state.meta();
        if own.term != after.1 {
            let is_own = consensus.role() == Role::Leader && consensus.term() == own.term;
            let nonce = is_own.then(|| cx.new_id()).and_then(NonZeroU64::new);
            self.lineage.begin(Start { after, nonce }, own);
        }
        self.check_state(state)
    }

    /// Fails if the state has reached the leader's digest, and differs from it.
    fn check_state(&mut self, state: &State) -> Result<(), String> {
        let index = state.meta().index;
        match self.expected.take_if(|digest| digest.applied <= index) {
            Some(digest) if digest.applied == index && digest.hash != state.digest() => {
                Err(forked())
            }
            _ => Ok(()),
        }
    }
}

/// Returns the problem of a group in which a running peer's voter has stopped with a fork.
pub(super) fn halt(group: u64, cx: &Context) -> Option<String> {
    let name =
        &cx.voters_of(group).find(|(_, voter)| voter.reports(Condition::Forked))?.1.member.name;
    Some(Condition::Halted.problem(&format!(
        ", because voter {name} has another history; to keep the group's, stop {name} and \
         move its directory away, or to keep that of {name}, stop all voters and run `weft strong \
         recover` on its directory"
    )))
}

/// The remedy reported for a voter whose log does not match the group's.
pub(super) const REMEDY: &str = "if its directory was restored from a copy, move that away and \
    restart it, but if the others' were, stop all voters and run `weft strong recover` on this one";

fn forked() -> String {
    Condition::Forked.problem(&format!("; {REMEDY}"))
}
