//! Injected bugs in causal namespaces, which the simulator must detect.
//!
//! The switch is per thread, because clocks are computed by functions that have no replica at hand.
//! A simulation runs all of its peers on one thread.

use std::cell::Cell;

thread_local! {
    static INJECTED: Cell<Option<CausalBug>> = const { Cell::new(None) };
}

/// A bug that can be injected into causal namespaces, to test the invariant checker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CausalBug {
    /// The clock of a write with `after` also covers the siblings that its caller did not see.
    ClaimsUnseen,
    /// The clock of a write leaves out the writes that it follows.
    OmitsSeen,
    /// Readers return stored writes that another stored write follows.
    KeepsDominated,
    /// Readers return only the newest sibling, as with last-writer-wins.
    DropsSiblings,
    /// A write that replaces another counts as a conflict.
    CountsOverwrites,
    /// A write with `after` removes only the writes that have reached its replica, and hides the rest.
    IgnoresReceipts,
    /// The latest write sets the deadline of all siblings.
    SharesDeadline,
}

impl CausalBug {
    /// Injects `bug` into all causal namespaces that this thread uses, in place of any earlier one.
    pub(crate) fn inject(bug: Option<Self>) {
        INJECTED.set(bug);
    }

    pub(super) fn is_injected(self) -> bool {
        INJECTED.get() == Some(self)
    }
}
