//! Bugs that tests inject into the watermark.

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bugs {
    pub(super) vouches_early: bool,
}

impl Bugs {
    /// Returns `true` if a helper vouches for its part before the origins have replied.
    pub(super) const fn vouches_early(self) -> bool {
        cfg!(feature = "planted") && self.vouches_early
    }
}
