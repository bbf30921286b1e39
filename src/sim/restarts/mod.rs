//! Randomised tests in which one replica at a time is in trouble, and must not harm the others.
//!
//! It restarts empty or from an old snapshot, behind a partition, with a wrong clock, another key or
//! too high a minimum of members, or it loses one link. Clients keep writing on every replica.

mod checker;
mod fleet;

use self::fleet::Fleet;
use super::findings::catch_panic;
use crate::bugs::{Bug, Bugs};

/// The number of faults in one run.
const FAULTS: usize = 6;

/// A bug that can be injected into the replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestartBug {
    /// A replica that starts alone uses ordinary versions.
    TrustsSilence,
    /// A restored value that expires early counts as deleted.
    TrustsClock,
    /// A replica that is alone replaces a restored value that has expired only on its side.
    ReplacesLapsed,
    /// A peer serves although it is shut out or has too few members.
    ServesUnjoined,
}

/// The bugs that can be injected, by their `weft-sim restarts --plant` names.
pub const BUGS: &[(&str, RestartBug)] = &[
    ("trusts-silence", RestartBug::TrustsSilence),
    ("trusts-clock", RestartBug::TrustsClock),
    ("replaces-lapsed", RestartBug::ReplacesLapsed),
    ("serves-unjoined", RestartBug::ServesUnjoined),
];

/// Runs one seed, and returns a description of each invariant violation.
#[must_use]
pub fn play(seed: u64, bug: Option<RestartBug>) -> Vec<String> {
    let bugs = Bugs::of(&[
        (Bug::TrustsSilence, bug == Some(RestartBug::TrustsSilence)),
        (Bug::TrustsRestoredDeadlines, bug == Some(RestartBug::TrustsClock)),
        (Bug::ReplacesLapsed, bug == Some(RestartBug::ReplacesLapsed)),
        (Bug::ServesUnjoined, bug == Some(RestartBug::ServesUnjoined)),
    ]);
    let run = || {
        let mut fleet = Fleet::start(seed, bugs)?;
        (0..FAULTS).try_for_each(|_| fleet.suffer_fault())
    };
    catch_panic(run).and_then(|result| result).err().into_iter().collect()
}

#[cfg(test)]
mod tests {
    use weft_test_support::seeds::sweep;

    use super::*;

    #[test]
    fn one_troubled_replica_harms_no_other() {
        for seed in sweep(1..4) {
            assert_eq!(play(seed, None), [""; 0], "seed {seed}");
        }
    }
}
