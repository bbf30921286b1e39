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

/// How far above a boot that was met the next one may lie: 17 s of calendar.
const BOOT_LEAP_MAX: usize = 1 << 24;
/// How often a process takes a boot above another of its name before it takes another name: parts of a
/// mesh that were split may remember different lives.
const BOOTS_TAKEN_MAX: u8 = 8;
/// Earlier streams that are remembered: a boot or name changes once or twice in the life of a process.
const FORMER_MAX: usize = 16;
/// How often members are asked what they have of them, while the peer leaves.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// Streams that ended with a change of this peer's boot or name before anybody had confirmed them.
#[derive(Debug, Default)]
pub(super) struct Former {
    /// Boots taken above others of our name since it was taken.
    boots_taken: u8,
    unconfirmed: Vec<(Origin, Seq)>,
    /// There was no room for one more: it counts as unconfirmed for good.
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

    /// A member tells how far it has applied one of them. A process never takes a boot twice.
    pub(super) fn ack(&mut self, ack: &Ack) {
        let has = |&(origin, head): &(Origin, Seq)| {
            origin.boot == ack.boot && ack.applied >= head && !ack.adopted
        };
        self.unconfirmed.retain(|stream| !has(stream));
    }
}

impl Node {
    /// The mesh remembers a later life of ours: goes on as one above it. When that happens again and
    /// again, it is no memory: a process that can't be found has our name, and does the same.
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

    /// Another live process has our name. The younger one keeps it: all others hold it for the newer
    /// life, and confirm our records to it. The older one takes a name of its own, and goes on there.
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
        // A confirmation names the boot alone: one for the old stream must not count for the new one.
        self.config.boot = self.boot_above(self.config.boot);
        self.config.name = name.clone();
        self.membership.set_name(now.at, name, self.config.boot);
        self.begin_stream(now);
    }

    /// Begins the stream of the boot and name that this peer has now.
    fn begin_stream(&mut self, now: Now) {
        // Nothing follows in the stream before: peers that ask how fresh we are hear so, and wait
        // for no sign that it is over.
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

    /// A boot above one that was met for our name. Not the next one: where a calendar falls back
    /// with each start and a split hides the life in between, two lives would take the same, and
    /// number different records alike.
    fn boot_above(&mut self, seen: Boot) -> Boot {
        let leap = 1 + self.rng.below(BOOT_LEAP_MAX) as u64;
        Boot(seen.0.saturating_add(leap).max(self.config.boot.0))
    }

    /// Whether somebody has what this process issued under earlier boots and names.
    pub(super) fn former_confirmed(&mut self) -> bool {
        // What is forgotten here was applied by all.
        self.former.unconfirmed.retain(|(origin, _)| self.streams.origin_state(*origin).is_some());
        self.former.unconfirmed.is_empty() && !self.former.too_many
    }

    /// Asks some members what they have of it.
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
