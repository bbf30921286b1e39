//! Scripted scenarios for strong mode, in virtual time.
//!
//! Most reproduce a failure that has been reported for another consensus system, or an interleaving
//! that the design must exclude. `injected_bugs` shows that they fail when a rule is broken.

mod cluster;
mod durability;
mod failover;
mod history;
mod injected_bugs;
mod locks;
mod membership;
mod reads;
mod recovery;
mod sessions;
