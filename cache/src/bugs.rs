//! The test for bugs that the simulator injects, to show that its checkers detect them.

/// Returns whether the bug behind `switch` is injected. Always false without the feature `planted`.
#[inline]
pub(crate) const fn is_injected(switch: bool) -> bool {
    cfg!(feature = "planted") && switch
}
