//! Saved stream positions for a warm restart.

use std::collections::BTreeMap;

use super::Streams;
use crate::id::{Origin, Seq};
use crate::limits::{FORGOTTEN_MAX, STREAMS_MAX};

/// A snapshot of a peer's applied position in every stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Marks {
    /// The position up to which each tracked stream is applied.
    pub applied: BTreeMap<Origin, Seq>,
    /// The final sequence numbers of forgotten streams, which are fully applied.
    pub forgotten: BTreeMap<Origin, Seq>,
}

impl Marks {
    /// Returns the positions that both snapshots have reached. Streams that either one lacks are
    /// omitted.
    #[must_use]
    pub fn least(&self, other: &Self) -> Self {
        let all = |marks: &Self| -> BTreeMap<Origin, Seq> {
            marks
                .applied
                .iter()
                .chain(&marks.forgotten)
                .map(|(&origin, &seq)| (origin, seq))
                .collect()
        };
        let (left, right) = (all(self), all(other));
        let common =
            left.iter().filter_map(|(origin, &seq)| Some((*origin, seq.min(*right.get(origin)?))));
        let is_forgotten = |origin: &Origin, seq: &Seq| {
            [self, other].iter().all(|marks| marks.forgotten.get(origin) == Some(seq))
        };
        let (forgotten, applied) = common.partition(|(origin, seq)| is_forgotten(origin, seq));
        Self { applied, forgotten }
    }
}

impl Streams {
    /// Resumes from saved positions instead of adopting streams at their heads. Call this first.
    ///
    /// A position takes effect only when another peer mentions its stream, so streams that the mesh
    /// has forgotten are not revived.
    pub(crate) fn resume(&mut self, marks: &Marks) {
        let all = marks.applied.iter().chain(&marks.forgotten).take(STREAMS_MAX + FORGOTTEN_MAX);
        self.resumed = Some(all.map(|(&origin, &Seq(applied))| (origin, applied)).collect());
    }

    /// Returns the position up to which the previous process had applied a stream.
    pub(crate) fn resumed_position(&self, origin: Origin) -> u64 {
        let resumed = self.resumed.as_ref().and_then(|resumed| resumed.get(&origin));
        resumed.copied().unwrap_or_default()
    }

    /// Stops saving the positions of the previous process, which would otherwise accumulate over
    /// restarts. Call this after catching up, when every listed stream has been mentioned.
    pub(crate) const fn finish_resuming(&mut self) {
        self.has_resumed = true;
    }

    /// Returns the positions applied by this process, or by the process that it resumed from.
    #[must_use]
    pub(crate) fn marks_to_resume(&self) -> Marks {
        let saved = self.resumed.iter().filter(|_| !self.has_resumed).flatten();
        let saved = saved.map(|(&origin, &applied)| (origin, Seq(applied)));
        let applied = self.all_marks().map(|(origin, applied, _)| (origin, applied));
        let forgotten = self.all_forgotten().map(|(origin, last, _)| (origin, last));
        let forgotten: BTreeMap<Origin, Seq> = forgotten.collect();
        // A forgotten stream's final position supersedes the one saved by the previous process.
        let is_tracked = |(origin, _): &(Origin, Seq)| !forgotten.contains_key(origin);
        let applied = saved.chain(applied).filter(is_tracked).collect();
        Marks { applied, forgotten }
    }
}
