//! Warm restart: catches up from the stream positions that a previous process saved.
//!
//! The new process behaves like a peer recovering from a partition, but no member remembers it, so
//! it must prove that it has caught up. The proof needs a live *witness* that the previous process
//! knew and that has seen everything issued since, a watermark later than this process's start, and
//! every stream applied up to the head known at that time. If all peers have restarted, there is no
//! witness and no proof.

use std::collections::BTreeMap;

use super::Node;
use crate::id::{Origin, PeerId, Seq};
use crate::member::Identity;
use crate::stream::Marks;
use crate::time::{Instant, Now};

/// The progress of catching up after a warm restart.
#[derive(Debug)]
pub(super) struct Resume {
    since: Instant,
    /// A live peer that the previous process knew, and when it was chosen.
    witness: Option<(PeerId, Instant)>,
    /// The heads that must be applied, once they are known.
    heads: Option<BTreeMap<Origin, Seq>>,
    is_done: bool,
}

impl Node {
    pub(super) fn resume(&mut self, now: Now) {
        if let Some(positions) = &self.config.resume {
            self.streams.resume(positions);
            self.resume =
                Some(Resume { since: now.at, witness: None, heads: None, is_done: false });
        }
    }

    /// Returns the applied stream positions to save for a warm restart. They are valid once the
    /// driver has processed all outputs.
    ///
    /// Returns `None` while joining, because the caches may be older than the adopted positions.
    #[must_use]
    pub fn marks_to_resume(&self) -> Option<Marks> {
        let mut positions = self.streams.joined().then(|| self.streams.marks_to_resume())?;
        // A member that has issued nothing can still be a witness.
        for member in self.spread.members().iter().filter_map(|&peer| self.membership.member(peer))
        {
            positions.applied.entry(member.origin()).or_default();
        }
        Some(positions)
    }

    /// Returns `true` once every record between the
    /// [saved positions](crate::event::NodeConfig::resume) and this process's start has been
    /// emitted as [`Output::Apply`](crate::event::Output::Apply) or covered by an
    /// [`Output::Flush`](crate::event::Output::Flush). Always `false` without saved positions.
    pub fn has_caught_up(&mut self) -> bool {
        let (Some(resume), Some(positions)) = (&mut self.resume, &self.config.resume) else {
            return false;
        };
        if resume.is_done || self.config.bugs().saved_is_trusted {
            return true;
        }
        if resume.heads.is_none() {
            let is_known = |peer: &PeerId| {
                let member = self.membership.member(*peer).map(Identity::origin);
                let is_covered = |origin| !self.horizon.leaves_out(origin, &self.streams);
                member.is_some_and(|origin| {
                    positions.applied.contains_key(&origin) && is_covered(origin)
                })
            };
            let live = self.spread.members();
            let is_valid = |(peer, _): &(PeerId, Instant)| live.contains(peer) && is_known(peer);
            let find_witness =
                || live.iter().copied().find(is_known).map(|peer| (peer, self.driven_at));
            resume.witness = resume.witness.filter(is_valid).or_else(find_witness);
            // The witness's heads are known only after a query sent since it was chosen.
            let since = resume.witness.map(|(_, since)| since.max(resume.since));
            let is_proven = since
                .zip(self.horizon.view().proven)
                .is_some_and(|(since, proven)| proven >= since);
            if !self.streams.joined() || !is_proven {
                return false;
            }
            let heads = self.streams.all_marks().map(|(origin, _, head)| (origin, head));
            resume.heads = Some(heads.collect());
        }
        let streams = &self.streams;
        if let Some(heads) = &mut resume.heads {
            // A stream that has since been forgotten was fully applied.
            heads.retain(|&origin, head| {
                let (applied, known) = streams.marks(origin);
                known > Seq(0) && applied < *head
            });
            resume.is_done = heads.is_empty();
        }
        if resume.is_done {
            self.streams.finish_resuming();
        }
        resume.is_done
    }
}
