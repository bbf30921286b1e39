//! Assertions about a replica's state, which the simulator checks between iterations.

use std::sync::atomic::Ordering::Relaxed;

use super::Replica;

impl Replica {
    /// Panics if the replica's fields contradict each other, or the state that its readers see.
    pub(in crate::replicated) fn check_invariants(&self) {
        let shared = &self.shared;
        assert_eq!(*shared.sync_state.borrow(), self.lifecycle.state(), "handles see the phase");
        assert_eq!(shared.is_refused.load(Relaxed), self.lifecycle.is_refused());
        assert!(
            !(self.is_provisional() && shared.storage.is_causal()),
            "causal writes need ordinary versions"
        );
        assert!(
            self.highest_version >= shared.storage.cleared_version(),
            "the next write must survive the last clear"
        );
        if let Some(round) = &self.round {
            let boot = self.members.get(&round.responder.peer).map(|member| member.boot);
            assert_eq!(boot, Some(round.responder.boot), "a round's responder must be a member");
            assert_eq!(round.number, self.round_number, "only the latest round may run");
        }
        assert!(self.is_ordered || self.groups.open.is_empty(), "groups need ordered records");
        assert!(
            !self.pending.hashes.is_empty() || self.pending.clears + self.pending.bytes == 0,
            "only pending writes may reserve capacity"
        );
    }
}
