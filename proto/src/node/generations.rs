//! Streams that this process issued under previous generations or names.
//!
//! A process changes identity when the mesh remembers a higher generation, or on a name conflict.
//! Its earlier records are served from its log like those of any ended stream, and must also be
//! acknowledged when it leaves.

use std::net::SocketAddr;
use std::time::Duration;

use super::Node;
use crate::id::{Boot, Origin, Seq};
use crate::limits::DIRECT_RECEIVERS_MAX;
use crate::member::Identity;
use crate::time::{Instant, Now};
use crate::wire::section::Ack;

/// Maximum step above an observed generation: 17 seconds of wall-clock time.
const BOOT_LEAP_MAX: usize = 1 << 24;
/// Maximum number of generation changes before the process takes another name. Several are allowed,
/// because the sides of a partition may remember different generations.
const BOOTS_TAKEN_MAX: u8 = 8;
/// Maximum number of previous streams tracked. A process changes its identity only once or twice.
const FORMER_MAX: usize = 16;
/// Interval between acknowledgement requests for previous streams while leaving.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// Streams that ended with a change of generation or name before any peer had acknowledged them.
#[derive(Debug, Default)]
pub(super) struct Former {
    /// The number of generation changes under the current name.
    boots_taken: u8,
    unconfirmed: Vec<(Origin, Seq)>,
    /// Whether a stream could not be tracked. It then counts as unacknowledged permanently.
    too_many: bool,
    ask_at: Instant,
}

impl Former {
    fn add(&mut self, origin: Origin, head: Seq) {
        if self.unconfirmed.len() < FORMER_MAX {
            self.unconfirmed.push((origin, head));
        } else {
            self.too_many = true;
        }
    }

    /// Handles an acknowledgement of a previous stream. The generation identifies the stream,
    /// because a process never reuses one.
    pub(super) fn ack(&mut self, ack: &Ack) {
        let has = |&(origin, head): &(Origin, Seq)| {
            origin.boot == ack.boot && ack.applied >= head && !ack.adopted
        };
        self.unconfirmed.retain(|stream| !has(stream));
    }
}

impl Node {
    /// Switches to a generation above `seen`, which the mesh remembers for this name.
    ///
    /// If this keeps happening, an undiscovered process with the same name is doing the same, so
    /// this process takes another name instead.
    pub(super) fn take_boot_above(&mut self, seen: Boot, now: Now) {
        self.former.boots_taken += 1;
        if self.former.boots_taken > BOOTS_TAKEN_MAX {
            return self.take_another_name(now);
        }
        let boot = self.boot_above(seen);
        self.close_batch(now);
        self.config.boot = boot;
        self.membership.set_boot(now.at, boot);
        self.begin_stream(now);
    }

    /// Resolves a name conflict with another live process.
    ///
    /// The younger process keeps the name, because other peers treat it as the newer generation and
    /// send it the acknowledgements for that name. The older process takes a new name.
    pub(super) fn give_way_to(&mut self, other: &Identity, now: Now) {
        let own = self.membership.identity();
        if own.name != other.name || (own.boot, own.addr) > (other.boot, other.addr) {
            return;
        }
        self.take_another_name(now);
    }

    fn take_another_name(&mut self, now: Now) {
        #[cfg(feature = "planted")]
        if self.config.planted.names_kept {
            return;
        }
        self.former.boots_taken = 0;
        let name = self.config.name.numbered((self.rng.next() >> 32) as u32);
        self.close_batch(now);
        // An acknowledgement identifies its stream only by generation, so change that too.
        // Otherwise one for the old stream would count for the new one.
        self.config.boot = self.boot_above(self.config.boot);
        self.config.name = name.clone();
        self.membership.set_name(now.at, name, self.config.boot);
        self.begin_stream(now);
    }

    /// Starts the stream for the current generation and name.
    fn begin_stream(&mut self, now: Now) {
        // Close the old stream, so that freshness replies report it as closed and peers need not
        // wait for it to end.
        let before = self.streams.own_head();
        self.horizon.close(before.origin, before.head);
        self.horizon.renamed();
        if let Some(head) = self.spread.window.unconfirmed() {
            self.former.add(before.origin, head);
        }
        let own = Origin { peer: self.config.name.id(), boot: self.config.boot };
        self.streams.rename_own(own);
        self.spread.window.restart(now.at);
        self.introduce_again(now);
    }

    /// Returns a random generation above `seen`.
    ///
    /// Using `seen + 1` would be unsafe. If the wall clock resets on every start and a partition
    /// hides the previous generation, two processes would choose the same generation and give
    /// different records the same sequence numbers.
    fn boot_above(&mut self, seen: Boot) -> Boot {
        let leap = 1 + self.rng.below(BOOT_LEAP_MAX) as u64;
        Boot(seen.0.saturating_add(leap).max(self.config.boot.0))
    }

    /// Returns `true` if each previous stream has been acknowledged by some peer.
    pub(super) fn former_confirmed(&mut self) -> bool {
        // A forgotten stream has been applied by every peer.
        self.former.unconfirmed.retain(|(origin, _)| self.streams.origin_state(*origin).is_some());
        self.former.unconfirmed.is_empty() && !self.former.too_many
    }

    /// Requests acknowledgements of the previous streams from a sample of members.
    pub(super) fn ask_for_former(&mut self, now: Now) {
        if now.at < self.former.ask_at {
            return;
        }
        self.former.ask_at = now.at + ASK_EVERY;
        let live = self.spread.members();
        let first = self.rng.below(live.len().max(1));
        let some = live.iter().cycle().skip(first).take(live.len().min(DIRECT_RECEIVERS_MAX));
        let some: Vec<SocketAddr> = some.filter_map(|peer| self.spread.addr_of(*peer)).collect();
        for &(origin, _) in &self.former.unconfirmed {
            if let Some(head) = self.streams.heads(|_| true).find(|head| head.origin == origin) {
                some.iter().for_each(|addr| self.control.beacon(*addr, head));
            }
        }
    }
}
