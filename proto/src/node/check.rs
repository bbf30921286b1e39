//! Invariant checks across a node's state machines.

use super::Node;
use crate::id::Seq;

/// Members up to which each is looked at, every so many packets: what is wrong between them stays wrong,
/// and to look each time took a quarter of a simulated run.
const MEMBERS_CHECKED: usize = 16;
const CHECKED_EVERY: u64 = 16;

impl Node {
    /// Checks all invariants, and panics if one is violated. For tests and simulators.
    ///
    /// This walks the log and every member. Use [`Node::check_cheap_invariants`] after each step.
    pub fn check_invariants(&self) {
        self.membership.check_invariants();
        self.spread.check_invariants();
        self.gate.check_invariants();
        self.streams.check_invariants();
        self.horizon.check_invariants();
        self.reassembly.check_invariants();
        self.check_cheap_invariants();
    }

    /// Runs the checks of [`Node::check_invariants`] that cost less than handling one input at any
    /// mesh size. In a small mesh, it occasionally checks everything except the log.
    pub fn check_cheap_invariants(&self) {
        let is_due = self.sending.packets.is_multiple_of(CHECKED_EVERY);
        if is_due && self.spread.members().len() <= MEMBERS_CHECKED {
            self.spread.check_invariants();
            self.gate.check_invariants();
        }
        self.repair.check_invariants();
        self.control.check_invariants();
        self.pulls.check_invariants();
        let head: Seq = self.streams.own_head().head;
        assert_eq!(head.0, self.streams.marks(self.streams.own()).0.0, "own records are applied");
    }
}
