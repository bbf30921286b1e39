//! Tracks the replicated namespaces in which an import may have missed values.
//!
//! A flush makes up for lost invalidations, but not for lost values. Whenever a link cannot be
//! shown to have delivered every value of a namespace, the namespace has a *gap*. Only an
//! anti-entropy round that began later closes it. Until then, the gateway does not report writes as
//! imported or applied.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::watch;
use weft_cache::BootTime;

/// The gaps of one import. Holds at most one entry per carried namespace.
#[derive(Debug, Default)]
pub(crate) struct Gaps(watch::Sender<State>);

/// A point in the history of an import: the number of losses so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mark(u64);

/// The outcome of an anti-entropy round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoundOutcome {
    /// This region now has everything that the remote replica had. Counts the recovered records.
    Reconciled(usize),
    /// The round was interrupted.
    Interrupted,
    /// The remote replica uses a different codec or merge function.
    Incompatible,
    /// The remote replica has values or versions that cannot be imported.
    Refused,
    /// This gateway has no replica.
    NoLocalReplica,
    /// The remote gateway has no synchronised replica.
    NoRemoteReplica,
}

#[derive(Debug, Default)]
struct State {
    open: BTreeMap<String, Gap>,
    /// Namespaces in which a round has succeeded, so both sides use the same codec.
    verified: BTreeSet<String>,
    /// Namespaces that need a round.
    due: BTreeSet<String>,
    now: Mark,
    /// When the import resumed from a cursor, until the remote gateway has caught up to that time.
    /// Before then its replica may lack values that the cursor skips, so rounds prove nothing.
    resumed_at: Option<BootTime>,
}

#[derive(Debug)]
struct Gap {
    /// The oldest and the newest loss that no round has repaired.
    first: Mark,
    last: Mark,
    /// Why the latest round failed.
    failure: Option<RoundOutcome>,
}

impl State {
    fn record_loss(&mut self, name: &str) -> &mut Gap {
        self.now.0 += 1;
        let new = Gap { first: self.now, last: self.now, failure: None };
        let gap = self.open.entry(name.to_owned()).or_insert(new);
        gap.last = self.now;
        gap
    }

    fn lose_and_schedule(&mut self, name: &str) {
        self.record_loss(name);
        self.due.insert(name.to_owned());
    }

    fn is_closed(&self, namespace: Option<&str>, mark: Mark) -> bool {
        let is_relevant = |name: &str| namespace.is_none_or(|only| only == name);
        !self.open.iter().any(|(name, gap)| gap.first <= mark && is_relevant(name))
    }
}

impl Gaps {
    /// Records that the import resumes from a cursor, whose importer may have left gaps in `names`.
    pub(super) fn resume(&self, now: BootTime, names: &[&str]) {
        self.0.send_modify(|state| {
            state.resumed_at = Some(now);
            for name in names {
                state.record_loss(name);
            }
        });
    }

    /// Records that the remote gateway has every record that its region published before
    /// `watermark`.
    pub(super) fn remote_caught_up(&self, watermark: BootTime) {
        self.0.send_if_modified(|state| {
            let has_caught_up = state.resumed_at.take_if(|at| *at <= watermark).is_some();
            if has_caught_up {
                state.due.extend(state.open.keys().cloned());
            }
            has_caught_up
        });
    }

    /// Records that values were lost, and schedules a round.
    pub(super) fn open(&self, name: &str) {
        self.0.send_modify(|state| state.lose_and_schedule(name));
    }

    /// Records that values arrived. They count only if this gateway has a replica, and a round has
    /// shown that it can decode them.
    pub(super) fn values_arrived(&self, name: &str, is_replicated: bool) {
        self.0.send_if_modified(|state| {
            if !is_replicated {
                state.verified.remove(name);
            }
            let opens = !state.verified.contains(name) && !state.open.contains_key(name);
            if opens {
                state.lose_and_schedule(name);
            }
            opens
        });
    }

    /// Schedules a round without opening a gap.
    pub(super) fn schedule(&self, name: &str) {
        self.0.send_if_modified(|state| state.due.insert(name.to_owned()));
    }

    /// Returns the namespaces that need a round, and forgets them.
    pub(crate) fn take_due(&self) -> BTreeSet<String> {
        let mut due = BTreeSet::new();
        self.0.send_if_modified(|state| {
            due = std::mem::take(&mut state.due);
            false
        });
        due
    }

    /// Waits until a namespace needs a round.
    pub(super) async fn due(&self) {
        // This cannot fail, because `self` is the sender.
        drop(self.0.subscribe().wait_for(|state| !state.due.is_empty()).await);
    }

    /// Returns the mark up to which a round that begins now repairs losses.
    pub(super) fn begin_round(&self) -> Mark {
        let state = self.0.borrow();
        if state.resumed_at.is_some() { Mark::default() } else { state.now }
    }

    /// Records the outcome of a round that began at `start`.
    pub(super) fn end_round(&self, name: &str, start: Mark, outcome: RoundOutcome) {
        self.0.send_modify(|state| match (outcome, state.open.get_mut(name)) {
            (RoundOutcome::Reconciled(_), gap) => {
                state.verified.insert(name.to_owned());
                match gap {
                    Some(gap) if gap.last > start => {
                        (gap.first, gap.failure) = (gap.first.max(Mark(start.0 + 1)), None);
                    }
                    _ => drop(state.open.remove(name)),
                }
            }
            (failure, Some(gap)) => gap.failure = Some(failure),
            (RoundOutcome::Incompatible | RoundOutcome::Refused, None) => {
                state.record_loss(name).failure = Some(outcome);
            }
            // A periodic round could not run, but nothing is known to be missing.
            (_, None) => {}
        });
    }

    /// Returns a mark that covers all losses so far.
    pub(crate) fn mark(&self) -> Mark {
        self.0.borrow().now
    }

    /// Returns whether all losses up to `mark` are repaired, in one namespace or in all.
    pub(crate) fn is_closed(&self, namespace: Option<&str>, mark: Mark) -> bool {
        self.0.borrow().is_closed(namespace, mark)
    }

    /// Waits until [`is_closed`](Self::is_closed) holds.
    pub(crate) async fn closed(&self, namespace: Option<&str>, mark: Mark) {
        // This cannot fail, because `self` is the sender.
        drop(self.0.subscribe().wait_for(|state| state.is_closed(namespace, mark)).await);
    }

    /// Returns a warning for each open gap in the import from `region`.
    pub(super) fn warnings(&self, region: &str) -> Vec<String> {
        let state = self.0.borrow();
        let warning = |(name, gap): (&String, &Gap)| {
            let cause = match gap.failure {
                Some(RoundOutcome::NoLocalReplica) => {
                    "this gateway does not replicate the namespace; replicate it on every gateway"
                }
                Some(RoundOutcome::NoRemoteReplica) => {
                    "the remote gateway has no synchronised replica; replicate the namespace on \
                     every gateway"
                }
                Some(RoundOutcome::Incompatible) => {
                    "that region uses a different codec or merge function, or names other regions; \
                     use the same in all regions"
                }
                Some(RoundOutcome::Refused) => {
                    "that region has values or versions that this gateway cannot import; check its \
                     version of Weft and its wall clocks"
                }
                _ if state.resumed_at.is_some() => {
                    "anti-entropy is waiting for the remote gateway's horizon; see its status"
                }
                _ => "anti-entropy has not finished",
            };
            format!(
                "values of {name} from region {region} may be missing here, so its writes are not \
                 reported as applied: {cause}"
            )
        };
        state.open.iter().map(warning).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUCCESS: RoundOutcome = RoundOutcome::Reconciled(0);

    #[test]
    fn gap_closes_only_for_losses_before_the_round() {
        let gaps = Gaps::default();
        gaps.open("carts");
        let (early, start) = (gaps.mark(), gaps.begin_round());
        gaps.open("carts");
        assert!(gaps.is_closed(Some("users"), gaps.mark()) && !gaps.is_closed(None, early));
        gaps.end_round("carts", start, SUCCESS);
        assert!(gaps.is_closed(None, early) && !gaps.is_closed(None, gaps.mark()));
        gaps.end_round("carts", gaps.begin_round(), SUCCESS);
        assert!(gaps.is_closed(None, gaps.mark()) && gaps.warnings("eu").is_empty());
    }

    #[test]
    fn gap_after_resume_stays_open_until_the_exporter_has_caught_up() {
        let (gaps, at) = (Gaps::default(), BootTime::from_nanos);
        gaps.resume(at(10), &["carts"]);
        gaps.remote_caught_up(at(9));
        let start = gaps.begin_round();
        gaps.remote_caught_up(at(10));
        gaps.end_round("carts", start, SUCCESS);
        assert!(!gaps.is_closed(None, gaps.mark()));
        assert_eq!(gaps.take_due(), ["carts".to_owned()].into());
        gaps.end_round("carts", gaps.begin_round(), SUCCESS);
        assert!(gaps.is_closed(None, gaps.mark()));
    }

    #[test]
    fn gap_opens_for_values_that_are_unverified_or_have_no_replica() {
        let gaps = Gaps::default();
        for is_replicated in [true, false] {
            gaps.values_arrived("carts", is_replicated);
            assert!(!gaps.is_closed(None, gaps.mark()));
            gaps.end_round("carts", gaps.begin_round(), SUCCESS);
            gaps.values_arrived("carts", true);
            assert!(gaps.is_closed(None, gaps.mark()));
        }
    }
}
