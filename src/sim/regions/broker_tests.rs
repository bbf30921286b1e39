//! Runs of regions whose links pass through a faulty broker.

use std::collections::VecDeque;
use std::time::Duration;

use weft_test_support::seeds::long_sweep;

use super::{BrokerFaults, PipeBug, Planted, Size, catch_panic, play_over_broker};

#[test]
fn regions_converge_over_a_faulty_broker() {
    for seed in long_sweep(0..2, 0..4) {
        let findings = play_over_broker(seed, Planted::NONE, None, Size::Small);
        assert!(findings.is_empty(), "seed {seed}: {findings:#?}");
    }
}

#[test]
fn bugs_in_the_pipe_are_detected() {
    for (bug, expected) in [
        (PipeBug::GapIgnored, "the bytes read differ"),
        (PipeBug::DuplicateDelivered, "the bytes read differ"),
        (PipeBug::CreditIgnored, "exceeded its credit"),
    ] {
        let mut runs =
            (0..40).map(|seed| play_over_broker(seed, Planted::NONE, Some(bug), Size::Small));
        let findings = runs.find(|findings| !findings.is_empty()).unwrap_or_default().join("\n");
        assert!(findings.contains(expected), "{bug:?}: {findings}");
    }
}

/// Small runs are too short to contain five seconds of silence.
#[test]
fn stalled_pipe_ends_after_five_seconds() {
    let ends_at = |bug| {
        let mut path = BrokerFaults::new(1, bug).open(Duration::ZERO, false);
        let mut is_open = |now| path.advance(now, [true; 2], Duration::MAX, &mut VecDeque::new());
        (0..10).map(Duration::from_secs).find(|&now| !is_open(now))
    };
    assert_eq!(ends_at(None), Some(Duration::from_secs(5)));
    let finding = catch_panic(|| ends_at(Some(PipeBug::SilenceIgnored))).unwrap_err();
    assert!(finding.contains("a silent pipe is still open"), "{finding}");
}
