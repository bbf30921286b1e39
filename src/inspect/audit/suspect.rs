//! A key whose copies differed, and the rules that decide whether the difference is a mismatch.
//!
//! Two coherent copies can differ only if the source changed between their loads. The change is
//! followed by an invalidation, which removes the older copy. A difference is therefore a mismatch
//! if both entries still exist once both peers have applied every invalidation that was issued up
//! to the last recheck. Each [`Doubt`] is a way in which that argument can fail.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::message::Sample;

/// The reason why a copy proves nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Doubt {
    /// The peer did not answer the final read.
    Unread,
    /// The peer may not have received the invalidation yet.
    Behind,
    /// The replica is waiting for anti-entropy.
    Recovering,
    /// The entry was replaced by an equal one, so the value may have changed and changed back.
    Replaced,
    /// The copy is older than an invalidation that deliberately reached only some peers.
    Excluded,
}

/// One peer's copy, as first sampled.
#[derive(Clone, Copy, Debug)]
pub(super) struct Witness {
    pub(super) peer: usize,
    generation: u64,
    digest: u64,
    entry: u64,
    /// A time before its load, in milliseconds on the auditor's clock.
    loaded_after: i64,
    is_replaced: bool,
    doubt: Option<Doubt>,
}

/// The copies of a key that have kept their digests.
#[derive(Debug)]
pub(super) struct Suspect(pub(super) Vec<Witness>);

/// The outcome for a difference that lasted through all rechecks.
#[derive(Debug)]
pub(super) struct Verdict {
    /// The peers by value, with the largest group first.
    pub(super) groups: Vec<Vec<usize>>,
    /// Unless the difference is a mismatch, a peer and the doubt about its copy.
    pub(super) doubt: Option<(usize, Doubt)>,
}

impl Doubt {
    pub(super) fn explain(self, peer: &str) -> String {
        match self {
            Self::Unread => format!("{peer} did not return its copy at the last recheck"),
            Self::Behind => format!(
                "{peer} may be missing invalidations, because it is behind or a member is \
                 unreachable; restore that member, or run `weft forget` if it is gone"
            ),
            Self::Recovering => format!("the replica on {peer} is still synchronising"),
            Self::Replaced => format!(
                "{peer} loaded the same value again or restarted, so the value may have changed \
                 and changed back"
            ),
            Self::Excluded => format!(
                "the copy on {peer} is older than a local or targeted invalidation in this \
                 namespace, which may have caused the difference"
            ),
        }
    }
}

impl Witness {
    /// `sent_at` is the time of the request, in milliseconds on the auditor's clock.
    pub(super) fn new(peer: usize, generation: u64, sample: Sample, sent_at: i64) -> Self {
        let age = i64::try_from(sample.age_ms).unwrap_or(i64::MAX);
        Self {
            peer,
            generation,
            digest: sample.digest,
            entry: sample.entry,
            loaded_after: sent_at.saturating_sub(age.saturating_add(clock_error(age))),
            is_replaced: false,
            doubt: Some(Doubt::Unread),
        }
    }
}

/// Returns the most by which a duration that another host measured can be wrong, in milliseconds.
/// Two slewed clocks can differ by a quarter, and an entry's age has a resolution of 20 ms.
pub(super) const fn clock_error(duration: i64) -> i64 {
    duration / 4 + 50
}

impl Suspect {
    pub(super) fn differs(&self) -> bool {
        self.0.iter().any(|witness| witness.digest != self.0[0].digest)
    }

    /// Records a later sample from `peer`, and the doubt that its reply leaves.
    pub(super) fn observe(
        &mut self,
        (peer, generation): (usize, u64),
        sample: Option<Sample>,
        doubt: Option<Doubt>,
    ) {
        let Some(index) = self.0.iter().position(|witness| witness.peer == peer) else { return };
        let witness = &mut self.0[index];
        match sample.filter(|sample| sample.digest == witness.digest) {
            Some(sample) => {
                witness.is_replaced |=
                    (generation, sample.entry) != (witness.generation, witness.entry);
                witness.doubt = doubt;
            }
            None => drop(self.0.remove(index)),
        }
    }

    /// Decides the difference. No local or targeted invalidation happened after `partial_before`.
    pub(super) fn judge(self, partial_before: Option<i64>) -> Verdict {
        let doubt_about = |witness: &Witness| {
            let is_excluded = partial_before.is_some_and(|at| witness.loaded_after <= at);
            let replaced = witness.is_replaced.then_some(Doubt::Replaced);
            replaced.or(witness.doubt).or_else(|| is_excluded.then_some(Doubt::Excluded))
        };
        let certain = Self(self.0.iter().filter(|w| doubt_about(w).is_none()).copied().collect());
        if certain.differs() {
            return Verdict { groups: certain.groups(), doubt: None };
        }
        let doubt = self.0.iter().find_map(|witness| Some((witness.peer, doubt_about(witness)?)));
        Verdict { groups: self.groups(), doubt }
    }

    fn groups(&self) -> Vec<Vec<usize>> {
        let mut by_digest = BTreeMap::<u64, Vec<usize>>::new();
        for witness in &self.0 {
            by_digest.entry(witness.digest).or_default().push(witness.peer);
        }
        let mut groups: Vec<_> = by_digest.into_values().collect();
        groups.sort_by_key(|peers| (Reverse(peers.len()), peers[0]));
        groups
    }
}

impl Verdict {
    /// Returns the peers that count a violation: all but the largest group, or all in a tie.
    pub(super) fn dissenters(&self) -> impl Iterator<Item = usize> {
        let has_majority = matches!(&self.groups[..], [a, b, ..] if a.len() > b.len());
        self.groups.iter().skip(usize::from(has_majority)).flatten().copied()
    }
}
