//! Random runs of regions whose links pass through a faulty broker.

use super::{PipeBug, Planted, Size, play_over_broker};

/// Returns the findings of the first seed that has any.
fn first_findings(planted: Planted, bug: Option<PipeBug>) -> String {
    let mut runs = (0..40).map(|seed| play_over_broker(seed, planted, bug, Size::Small));
    runs.find(|findings| !findings.is_empty()).unwrap_or_default().join("\n")
}

#[test]
fn regions_converge_over_a_faulty_broker() {
    for seed in 0..8 {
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
        (PipeBug::SilenceIgnored, "a silent pipe is still open"),
    ] {
        let findings = first_findings(Planted::NONE, Some(bug));
        assert!(findings.contains(expected), "{bug:?}: {findings}");
    }
}
