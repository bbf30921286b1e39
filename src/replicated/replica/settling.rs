//! Tracks whether a replica's values are a state that its writers have produced.

use weft_proto::node::Node;
use weft_proto::time::Instant;

use super::Replica;
use crate::replicated::causal_context::CausalState;
use crate::replicated::contiguous::Contiguous;

impl Replica {
    /// Returns whether storage has no write without the earlier ones, as far as this peer can tell.
    pub(in crate::replicated) fn is_settled(&self, node: &Node) -> bool {
        let has_caught_up =
            |at| self.replica_count() == 0 || node.horizon() > Some(at) && !self.awaits_group();
        !self.lifecycle.is_synced()
            || !self.may_lack_values() && self.disordered_at.is_none_or(has_caught_up)
    }

    /// Returns the causal state that matches storage, unless the replica must not be saved.
    pub(in crate::replicated) fn checkpoint(
        &mut self,
        contiguous: &Contiguous,
    ) -> Option<CausalState> {
        self.disordered_at = None;
        self.lifecycle.is_synced().then(|| self.causal_state(contiguous))
    }

    /// Stops or resumes the requests of the rounds that expect no difference.
    pub(in crate::replicated) const fn pause_rounds(&mut self, pauses: bool, now: Instant) {
        self.pauses_rounds = pauses;
        if !pauses {
            self.wake_at = now;
        }
    }

    /// A paused round would hold up the ones that recover missed writes.
    pub(super) fn is_round_paused(&self) -> bool {
        self.pauses_rounds && self.lifecycle.is_synced() && !self.may_lack_values()
    }
}
