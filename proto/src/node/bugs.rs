//! Bugs that tests inject into a running node.

use super::Node;
use super::introduction::Introduction;

impl Node {
    /// Injects a bug: this peer forwards proofs without waiting for the origins' replies.
    #[doc(hidden)]
    pub const fn vouch_early(&mut self) {
        self.horizon.vouch_early();
    }

    /// Injects a bug: this peer takes its first member list for complete, and greets no member.
    #[doc(hidden)]
    pub const fn skip_introduction(&mut self) {
        self.introduction = Introduction::Done;
    }
}
